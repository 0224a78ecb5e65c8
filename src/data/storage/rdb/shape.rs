//! The layout of each RDB type, for skipping a value without building it.
//!
//! A [`Passage`] skips one value without buffering it. If the input runs out, even inside a string, skipping resumes there.

use super::input::{Fault, Input};
use super::{Error, kind};

/// A part of a value.
#[derive(Clone, Copy, Debug)]
pub enum Part {
    /// This many length-encoded numbers.
    Lengths(u8),
    /// A string in any encoding.
    Text,
    /// This many raw bytes.
    Bytes(u8),
    /// A float as length-prefixed text.
    Float,
    /// A count, then that many repetitions of these parts.
    Each(&'static [Part]),
    /// Module data: tagged values, terminated by tag 0.
    Marked,
    /// An array: the element count, an optional insert position, then each element with its index.
    Array,
    /// An array element: a tag, then a string or a number.
    Element,
}

use Part::{Array, Bytes, Each, Element, Float, Lengths, Marked, Text};

/// A raw stream ID.
const ID: Part = Bytes(16);
/// A timestamp.
const TIME: Part = Bytes(8);

/// The nodes of a stream.
const NODES: Part = Each(&[Text, Text]);
/// A group's pending entries: ID, delivery time and delivery count.
const PENDING: Part = Each(&[ID, TIME, Lengths(1)]);
/// Consumers: name, seen time, active time (since Redis 7.2) and pending IDs.
const CONSUMERS: Part = Each(&[Text, TIME, Each(&[ID])]);
const CONSUMERS_3: Part = Each(&[Text, TIME, TIME, Each(&[ID])]);
const GROUPS_3: Part = Each(&[Text, Lengths(3), PENDING, CONSUMERS_3]);
/// Consumer groups in the format of Redis 8.8, which adds the IDs of the entries released by XNACK.
const GROUPS_5: Part = Each(&[Text, Lengths(3), PENDING, CONSUMERS_3, Each(&[ID])]);
/// The recent idempotent IDs of each producer, which Redis 8.6 uses to detect duplicates.
const PRODUCERS: Part = Each(&[Text, Each(&[Text, Lengths(2)])]);

/// Returns the layout of type `kind`, if it is known.
#[inline]
pub fn of(kind: u8) -> Option<&'static [Part]> {
    Some(match kind {
        kind::STRING | kind::HASH_ZIPMAP | kind::LIST_ZIPLIST | kind::SET_INTSET => &[Text],
        kind::ZSET_ZIPLIST | kind::HASH_ZIPLIST | kind::HASH_LISTPACK => &[Text],
        kind::ZSET_LISTPACK | kind::SET_LISTPACK => &[Text],
        kind::LIST | kind::SET | kind::QUICKLIST => &[Each(&[Text])],
        kind::HASH => &[Each(&[Text, Text])],
        kind::ZSET => &[Each(&[Text, Float])],
        kind::ZSET_2 => &[Each(&[Text, Bytes(8)])],
        kind::QUICKLIST_2 => &[Each(&[Lengths(1), Text])],
        // An expiry time, or 0, precedes each field. The types without `_EARLY` also start with the earliest expiry time.
        kind::HASH_EXPIRING_EARLY => &[Each(&[Lengths(1), Text, Text])],
        kind::HASH_LISTPACK_EXPIRING_EARLY => &[Text],
        kind::HASH_EXPIRING => &[TIME, Each(&[Lengths(1), Text, Text])],
        kind::HASH_LISTPACK_EXPIRING => &[TIME, Text],
        kind::VALKEY_HASH_2 => &[Each(&[Text, Text, TIME])],
        kind::STREAM => &[NODES, Lengths(3), Each(&[Text, Lengths(2), PENDING, CONSUMERS])],
        kind::STREAM_2 => &[NODES, Lengths(8), Each(&[Text, Lengths(3), PENDING, CONSUMERS])],
        kind::STREAM_3 => &[NODES, Lengths(8), GROUPS_3],
        kind::STREAM_4 => &[NODES, Lengths(8), GROUPS_3, Lengths(2), PRODUCERS, Lengths(2)],
        kind::STREAM_5 => &[NODES, Lengths(8), GROUPS_5, Lengths(2), PRODUCERS, Lengths(2)],
        kind::ARRAY => &[Array],
        kind::MODULE_2 => &[Lengths(1), Marked],
        _ => return None,
    })
}

/// A sequence of parts that is being skipped.
struct Frame {
    parts: &'static [Part],
    next: usize,
    /// The remaining repetitions, including the current one.
    remaining: u64,
}

/// The progress of skipping a value.
pub struct Passage {
    stack: Vec<Frame>,
    /// The bytes to skip before the next part.
    bytes: u64,
}

impl Passage {
    /// Starts skipping a value with this layout.
    pub fn over(parts: &'static [Part]) -> Passage {
        Passage { stack: vec![Frame { parts, next: 0, remaining: 1 }], bytes: 0 }
    }

    /// Continues skipping. Progress is kept if the input is incomplete.
    pub fn read(&mut self, input: &mut Input<'_>) -> Result<(), Fault> {
        loop {
            self.bytes -= input.pass(self.bytes);
            if self.bytes > 0 {
                return Err(Fault::Short(input.position() + 1));
            }
            let Some(frame) = self.stack.last_mut() else { return Ok(()) };
            let Some(part) = frame.parts.get(frame.next) else {
                (frame.next, frame.remaining) = (0, frame.remaining - 1);
                if frame.remaining == 0 {
                    self.stack.pop();
                }
                continue;
            };
            frame.next += 1;
            let start = input.position();
            if let Err(fault) = self.part(*part, input) {
                input.rewind(start);
                if let Some(frame) = self.stack.last_mut() {
                    frame.next -= 1;
                }
                return Err(fault);
            }
        }
    }

    fn part(&mut self, part: Part, input: &mut Input<'_>) -> Result<(), Fault> {
        match part {
            Lengths(count) => (0..count).try_for_each(|_| input.length().map(drop))?,
            Text => self.bytes = input.text_length()?,
            Bytes(count) => self.bytes = count.into(),
            // 253 to 255 denote NaN and the infinities, and no text follows.
            Float => self.bytes = Some(input.byte()?).filter(|length| *length < 253).unwrap_or(0).into(),
            Each(parts) => {
                let remaining = input.length()?;
                if remaining > 0 {
                    self.stack.push(Frame { parts, next: 0, remaining });
                }
            }
            Array => {
                let remaining = input.length()?;
                if input.length()? != 0 {
                    input.length()?;
                }
                self.stack.extend((remaining > 0).then_some(Frame {
                    parts: &[Lengths(1), Element],
                    next: 0,
                    remaining,
                }));
            }
            Element => match input.length()? {
                0 | 3 => self.bytes = input.text_length()?,
                1 | 2 => self.bytes = 8,
                _ => return Err(Error::Corrupt("an array element has an unknown tag").into()),
            },
            Marked => {
                let parts: &[Part] = match input.length()? {
                    0 => return Ok(()),
                    1 | 2 => &[Lengths(1), Marked],
                    3 => &[Bytes(4), Marked],
                    4 => &[Bytes(8), Marked],
                    5 if matches!(input.clone().length(), Err(Fault::Bad(_))) => &[Text, Marked],
                    // Bypass the length limit of `Text`, because the uncompressed bitmap of a Bloom filter may exceed it.
                    5 => {
                        self.bytes = input.length()?;
                        &[Marked]
                    }
                    _ => return Err(Error::Corrupt("a module value has an unknown tag").into()),
                };
                // Replace the finished frame, so that the stack does not grow with each tag.
                self.stack.pop_if(|frame| frame.next == frame.parts.len() && frame.remaining == 1);
                self.stack.push(Frame { parts, next: 0, remaining: 1 });
            }
        }
        Ok(())
    }
}
