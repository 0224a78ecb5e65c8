//! A data core's part in [group commit](crate::commit).

use super::DataCore;
use coreslot_plane::message::{Message, Notice};
use coreslot_replication::commit::{ConfirmRequest, Effort};
use coreslot_replication::sequencer::batch::Prepared;
use smallvec::SmallVec;

impl DataCore {
    /// Submits this turn's log batches to the commit log, along with any requests to be notified when an `ack-policy` is met.
    /// Then tells the reply gate which batches are committed.
    pub(super) fn commit(&mut self) {
        let (core, made_ms) = (self.plane.core(), self.plane.now.mono_ns / 1_000_000);
        let (mut batches, mut requests, mut number) = (SmallVec::<[Prepared; 1]>::new(), Vec::new(), None);
        let is_for_log = |message: &Message| matches!(message, Message::Log(_) | Message::Notice(Notice::Confirm(..)));
        for (_, message) in self.plane.outbox.queue().extract_if(.., |(_, message)| is_for_log(message)) {
            match message {
                Message::Log(batch) => {
                    number = Some(batch.number);
                    batches.push(Prepared::new(*batch));
                }
                Message::Notice(Notice::Confirm(ticket, policy)) => {
                    requests.push(ConfirmRequest { core, ticket, policy, made_ms })
                }
                _ => unreachable!("only log messages were extracted"),
            }
        }
        if number.is_some() || !requests.is_empty() {
            // Fsync on this thread only when serving a single client, because the fsync would delay any other work.
            let is_alone = self.inputs == 1 && self.completions.is_empty() && self.uncommitted.is_empty();
            let position = self.group_commit.commit(if is_alone { Effort::Sync } else { Effort::Write }, |log| {
                batches.into_iter().for_each(|batch| log.submit(batch));
                requests.into_iter().for_each(|request| log.confirm(request));
                log.position()
            });
            self.uncommitted.extend(number.map(|number| (position, number)));
        }
        while let Some((_, number)) = self.uncommitted.pop_front_if(|(at, _)| *at <= self.group_commit.committed()) {
            self.reply_gate.logged(number);
        }
    }

    /// Returns the log position of this core's oldest uncommitted batch, or `None` if no replies are waiting for a commit.
    pub(super) fn awaited_position(&self) -> Option<u64> {
        let &(first, _) = self.uncommitted.front()?;
        let has_replies = self.reply_gate.oldest_ns().is_some() || !self.plane.output.replies.segments.is_empty();
        (has_replies && self.plane.awaited_batch() > 0).then_some(first)
    }
}
