//! A data core's part in [group commit](crate::commit).
//!
//! A reply may reveal any write that its core has made or heard of. Positions are committed in order, so one number covers them all.
//! It accompanies each mesh message as its tag. Delaying the messages instead could deadlock the commit log.
//!
//! **Invariant:** a primary that knows of its replacement acknowledges no write that a hung disk has delayed. The fault sweep checks it.

use super::CoreState;
use crate::clock;
use coreslot_base::ids::ClientRef;
use coreslot_base::limits;
use coreslot_contract::log::LogEntry;
use coreslot_contract::replica_info::FOR_SLOTS;
use coreslot_plane::message::{Message, Notice};
use coreslot_replication::commit::{ConfirmRequest, Effort};

/// After this many turns in which no thread has absorbed this core's submissions, the core waits for the log's lock. That bounds
/// their memory while the holder is descheduled.
const MAX_UNABSORBED_TURNS: u32 = 4096;

impl CoreState {
    /// Submits this turn's writes to the commit log, along with any requests to be notified when an `ack-policy` is met.
    #[inline]
    pub(super) fn submit(&mut self) {
        if !self.plane.replication.log.is_empty() || self.plane.replication.confirmations.is_used() {
            self.submit_entries();
        }
    }

    /// Takes over the commit of a guest's submissions.
    #[inline]
    pub(super) fn commit_for(&mut self, guest: &mut CoreState) {
        if guest.commit_after.take().is_some() {
            self.commit_after.get_or_insert(self.revealed);
        }
    }

    /// Commits what this thread has submitted, unless another thread does.
    #[inline]
    pub(super) fn commit(&mut self, has_no_input: bool) {
        if let Some(earlier) = self.commit_after.take() {
            // Fsync on this thread only when serving a single client, because the fsync would delay any other work.
            let is_alone = self.inputs == 1 && has_no_input && earlier <= self.group_commit.committed();
            let is_absorbed = self.group_commit.try_commit(if is_alone { Effort::Sync } else { Effort::Write });
            self.unabsorbed_turns = if is_absorbed { 0 } else { self.unabsorbed_turns + 1 };
            if self.unabsorbed_turns > MAX_UNABSORBED_TURNS {
                self.group_commit.update(|_| ());
            }
        }
        if self.reply_gate.must_wait(self.revealed) {
            self.reply_gate.logged(self.group_commit.committed());
        }
    }

    fn submit_entries(&mut self) {
        let (core, now_ns, submitter) = (self.plane.core(), self.plane.now.mono_ns, self.group_commit.submitter());
        // A host's guests would look like a crowd, although one thread commits for all.
        let (earlier, may_be_crowded) = (self.revealed, !self.is_packed());
        let mut is_due = false;
        // The core that completes a round also interleaves it, which would make the keeper the bottleneck.
        let mut has_round = false;
        let mut position = 0;
        let mut bytes = 0;
        for entry in self.plane.replication.log.take() {
            has_round |= !matches!(entry, LogEntry::Batch(_));
            bytes += entry.batch().map_or(0, |batch| batch.bytes.len());
            let receipt = match may_be_crowded && self.crowding.is_crowded() && !has_round {
                true => submitter.submit_packed(entry, now_ns),
                false => submitter.submit(entry, now_ns),
            };
            position = position.max(receipt.position);
            (self.revealed, is_due) = (self.revealed.max(receipt.position), is_due || receipt.is_due);
        }
        self.plane.outbox.queue().retain(|(_, message)| {
            let Message::Notice(Notice::Confirm(ticket, policy)) = *message else { return true };
            if ticket & FOR_SLOTS != 0 {
                return true;
            }
            submitter.confirm(ConfirmRequest { core, ticket, policy, made_ms: now_ns / 1_000_000 });
            is_due = true;
            false
        });
        let is_left = position > 0
            && may_be_crowded
            && !has_round
            && self.crowding.record(position, bytes, self.group_commit.committed(), self.plane.options.cores)
            && self.group_commit.leave_to_keeper();
        if is_due && !is_left {
            self.commit_after.get_or_insert(earlier);
        }
    }

    /// Returns whether this thread's own commit took so long that a failover may be waiting in its inbox.
    #[inline]
    pub(super) fn was_commit_stuck(&self) -> bool {
        self.plane.has_elections() && clock::monotonic_ns().saturating_sub(self.plane.now.mono_ns) > limits::STOP_NS
    }

    /// Closes the clients whose replies were stuck in a commit while this primary was replaced.
    #[cold]
    pub(super) fn drop_stuck_replies(&mut self) {
        self.close_unanswered(
            self.reply_gate.stuck_since(self.plane.now.mono_ns.saturating_sub(limits::STOP_NS)).collect(),
        );
    }

    /// Answers what can be answered while a busy script may be blocking the log.
    pub(super) fn pass_busy_script(&mut self) {
        let over_limit = self.reply_gate.expedite_neutral();
        self.close_unanswered(over_limit);
    }

    fn close_unanswered(&mut self, clients: Vec<ClientRef>) {
        for client in clients {
            self.plane.output.truncated.insert(client);
            if self.plane.clients.get(client).is_some() {
                self.plane.close(client.index);
            }
        }
    }

    /// Records which writes the message that was just taken may reveal. A forwarded command reveals none.
    #[inline]
    pub(super) fn note_revealed(&mut self) {
        self.revealed = self.revealed.max(self.port.tag());
    }

    /// Returns the position that new replies must wait for, or 0 if none.
    #[inline]
    pub(super) fn awaited(&self) -> u64 {
        if self.plane.awaits_commits() { self.revealed } else { 0 }
    }

    /// Returns the next position at which replies can be released, if any wait for a commit.
    #[inline]
    pub(super) fn awaited_position(&self) -> Option<u64> {
        let has_replies = !self.plane.output.replies.segments.is_empty();
        self.plane.awaits_commits().then(|| self.reply_gate.next_position(has_replies.then_some(self.revealed)))?
    }
}
