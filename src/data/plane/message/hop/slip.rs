//! The *slip* of a hop batch: a copy of a few quick commands, and then of their replies, in consecutive cache lines.
//!
//! On many cores, most batches have one or two commands, and moving their five buffers between the cores would cost more than
//! running them. The owner instead unpacks the slip into a batch of its own, and packs that batch's replies.
//!
//! **Invariant:** the slip is only a copy. The sender's batch stays complete, so an owner that cannot run it at once ignores the
//! slip. `slips_change_no_batch` checks that both ways give the same batch.

use super::{HopBatch, HopCommand};
use coreslot_base::limits;
use coreslot_resp::parse::Span;
use std::mem::swap;

const MAX_COMMANDS: usize = 4;
const DATA_BYTES: usize = 320;

const _: () = assert!(MAX_COMMANDS <= limits::SHORT_BATCH);

/// What a slip holds: nothing, the commands or the replies. It fits into the batch's first cache line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Packed(u8);

impl Packed {
    pub const NOTHING: Packed = Packed(0);
    const REPLIES: Packed = Packed(u8::MAX);

    fn commands(count: usize) -> Packed {
        Packed(count as u8)
    }
}

#[repr(C, align(64))]
pub(super) struct Slip {
    /// Each argument or reply, after one byte with its length.
    data: [u8; DATA_BYTES],
    commands: [Option<HopCommand>; MAX_COMMANDS],
}

impl Default for Slip {
    fn default() -> Slip {
        Slip { data: [0; DATA_BYTES], commands: [None; MAX_COMMANDS] }
    }
}

/// Writes `item` to the front of `rest`, if it fits.
#[inline(always)]
fn write(rest: &mut &mut [u8], item: &[u8]) -> Option<()> {
    let (length, bytes) = rest.split_off_mut(..item.len() + 1)?.split_first_mut()?;
    *length = u8::try_from(item.len()).ok()?;
    bytes.copy_from_slice(item);
    Some(())
}

impl HopBatch {
    /// Copies the commands to the slip, if they are few, short and quick. Call this when the batch is complete.
    #[inline]
    pub(crate) fn pack_commands(&mut self) {
        if self.envelope.is_special || self.commands.len() > MAX_COMMANDS {
            return;
        }
        let mut rest = &mut self.slip.data[..];
        if self.arguments.spans.iter().all(|span| write(&mut rest, span.of(&self.arguments.bytes)).is_some()) {
            self.slip.commands.iter_mut().zip(&self.commands).for_each(|(copy, command)| *copy = Some(*command));
            self.envelope.packed = Packed::commands(self.commands.len());
        }
    }

    /// Returns the number of commands in the slip, and marks it as empty.
    #[inline(always)]
    pub(crate) fn take_packed_commands(&mut self) -> usize {
        debug_assert_ne!(self.envelope.packed, Packed::REPLIES, "the sender unpacks the replies");
        std::mem::take(&mut self.envelope.packed).0.into()
    }

    /// Fills the empty batch `copy` with the first `count` commands of the slip.
    #[inline]
    pub(crate) fn unpack_commands(&self, count: usize, copy: &mut HopBatch) {
        let mut end = 0;
        for command in self.slip.commands[..count].iter().flatten() {
            for _ in 0..command.argc {
                let span = Span { start: end + 1, len: self.slip.data[end].into() };
                end = span.start + span.len;
                copy.arguments.spans.push(span);
            }
            copy.commands.push(*command);
        }
        copy.arguments.bytes.extend_from_slice(&self.slip.data[..end]);
        copy.envelope.stamp = self.envelope.stamp;
        copy.envelope.round = self.envelope.round;
    }

    /// Takes the results of `copy`, and empties it. They go into the slip if they are only short replies.
    #[inline]
    pub(crate) fn pack_replies(&mut self, copy: &mut HopBatch) {
        let mut rest = &mut self.slip.data[..];
        let mut start = 0;
        let mut fits =
            |end: &usize| write(&mut rest, &copy.replies[std::mem::replace(&mut start, *end)..*end]).is_some();
        if !copy.envelope.is_special && copy.ends.iter().all(&mut fits) {
            debug_assert!(copy.is_done(), "only large replies interrupt a batch");
            self.envelope.packed = Packed::REPLIES;
        } else {
            swap(&mut self.replies, &mut copy.replies);
            swap(&mut self.ends, &mut copy.ends);
            if copy.envelope.is_special {
                self.envelope.is_special = true;
                swap(&mut self.work, &mut copy.work);
            }
        }
        copy.reset();
    }

    /// Returns whether the slip has the replies to all commands.
    #[inline(always)]
    pub(crate) fn has_packed_replies(&self) -> bool {
        self.envelope.packed == Packed::REPLIES
    }

    /// Moves any replies in the slip to `replies` and `ends`.
    #[inline]
    pub(crate) fn unpack_replies(&mut self) {
        if std::mem::take(&mut self.envelope.packed) != Packed::REPLIES {
            return;
        }
        let mut end = 0;
        for _ in &self.commands {
            let start = end + 1;
            end = start + usize::from(self.slip.data[end]);
            self.replies.extend_from_slice(&self.slip.data[start..end]);
            self.ends.push(self.replies.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bumpalo::Bump;
    use coreslot_base::ids::{ClientRef, ClientSlot};
    use coreslot_slot::Slot;

    fn command(number: u32) -> HopCommand {
        HopCommand {
            client: ClientRef { index: ClientSlot(0), generation: 0 },
            number,
            order: number,
            command: 0,
            db: Default::default(),
            argc: 2,
            slot: Slot::of_key(b"k"),
            hash: 0,
            key: 1,
            proto: coreslot_resp::Proto::Resp2,
            tracks: false,
            slot_access: Default::default(),
        }
    }

    #[test]
    fn slips_change_no_batch() {
        let bump = Bump::new();
        for (count, length, reply_length) in [(1, 0, 0), (1, 255, 255), (1, 1, 256), (4, 77, 79), (4, 77, 80)] {
            let mut batch = HopBatch::default();
            for number in 0..count {
                let text = vec![number as u8; 1 + length];
                batch.push_text(command(number), &text, &[Span { start: 0, len: 1 }, Span { start: 1, len: length }]);
            }
            batch.pack_commands();
            let mut copy = HopBatch::default();
            let packed = batch.take_packed_commands();
            batch.unpack_commands(packed, &mut copy);
            assert_eq!(copy.args(&bump), batch.args(&bump));
            assert!(copy.commands.iter().map(|command| command.number).eq(0..count));
            for number in 0..count {
                copy.replies.extend(vec![number as u8; reply_length]);
                copy.ends.push(copy.replies.len());
            }
            let expected = (copy.replies.clone(), copy.ends.clone());
            batch.pack_replies(&mut copy);
            assert_eq!(batch.has_packed_replies(), ![256, 80].contains(&reply_length));
            batch.unpack_replies();
            assert_eq!((batch.replies, batch.ends), expected);
            assert!(copy.commands.is_empty() && copy.replies.is_empty() && copy.ends.is_empty());
        }
    }

    #[test]
    fn long_or_many_commands_have_no_slip() {
        for (count, length) in [(1, 256), (4, 78), (5, 1)] {
            let mut batch = HopBatch::default();
            for number in 0..count {
                let spans = [Span { start: 0, len: 1 }, Span { start: 1, len: length }];
                batch.push_text(command(number), &vec![0; 1 + length], &spans);
            }
            batch.pack_commands();
            assert_eq!(batch.take_packed_commands(), 0);
        }
    }
}
