//! The link's state while a snapshot is received and replaces the data.

use super::{MAX_BACKOFF_MS, Spool, State, Upstream};
use crate::Action;
use bytes::Bytes;
use coreslot_base::ids::Db;

impl Upstream {
    /// Passes snapshot data to the loader. Returns whether the snapshot has now been received in full.
    pub(crate) fn receive_snapshot(&mut self, bytes: Bytes, actions: &mut Vec<Action>) -> bool {
        let State::Receiving(transfer) = &mut self.state else { return false };
        let mut rest = Vec::new();
        let is_complete = transfer.receive(bytes, &mut rest, actions);
        rest.into_iter().for_each(|bytes| self.applier.push_early(bytes));
        if is_complete {
            self.state = State::Loading;
            actions.push(Action::EndLoad);
        }
        is_complete
    }

    /// Records that the spool file is complete. Returns false if the load has been aborted.
    pub(crate) fn spool_complete(&mut self) -> bool {
        let is_loading = matches!(self.state, State::Loading);
        if is_loading {
            self.spool = Spool::AwaitingFlush;
        }
        is_loading
    }

    /// Returns whether the old data must be flushed for a spooled snapshot, and clears that request.
    pub(crate) fn take_flush_request(&mut self) -> bool {
        let is_requested = self.spool == Spool::AwaitingFlush;
        if is_requested {
            self.spool = Spool::Flushed;
        }
        is_requested
    }

    pub(crate) fn flush_old_data(&mut self, actions: &mut Vec<Action>) {
        self.mark_flushed();
        log::info!("MASTER <-> REPLICA sync: Flushing old data");
        actions.push(Action::Empty);
        log::info!("MASTER <-> REPLICA sync: Loading DB in memory");
    }

    /// Sends a newline while a snapshot is loading, so that the primary does not disconnect this replica for a timeout. Also probes
    /// a sync that has gone silent: a rebooted primary waits for its outcome, and resets the old connection only if it gets data.
    pub(crate) fn send_keepalive(&self, actions: &mut Vec<Action>) {
        const PROBE_AFTER_MS: u64 = 1500;
        if matches!(self.state, State::Loading) || self.may_get_snapshot() && self.silence.exceeds(PROBE_AFTER_MS) {
            actions.extend(self.link.map(|link| Action::Send(link, "\n".into())));
        }
    }

    /// Records a successful load. Returns the snapshot's replication ID and offset, unless the load had been aborted.
    pub(crate) fn load_succeeded(&mut self, db: Db) -> Option<(String, u64)> {
        self.spool = Spool::Incomplete;
        let position = self.target.take().filter(|_| matches!(self.state, State::Loading))?;
        log::info!("MASTER <-> REPLICA sync: Finished with success");
        self.applier.clear_queue();
        self.applier.select(db);
        self.flushed = false;
        Some(position)
    }

    /// Records a failed load. Returns the message to log and the retry delay in ms, unless the load had been aborted.
    ///
    /// Snapshots are expensive for the primary and the next will probably fail too, so the delay grows exponentially.
    pub(crate) fn load_failed(&mut self, reason: String) -> Option<(String, u64)> {
        (self.spool, self.target) = (Spool::Incomplete, None);
        if !self.is_synchronising() {
            return None;
        }
        let failures = self.load_failure.as_ref().map_or(0, |(_, failures)| failures + 1);
        let delay = (1000 << failures.min(6)).min(MAX_BACKOFF_MS);
        let message = if self.load_failure.as_ref().is_some_and(|(previous, _)| *previous == reason) {
            format!("loading its snapshot failed again; next try in {} s", delay / 1000)
        } else {
            format!("Failed trying to load the MASTER synchronization DB: {reason}")
        };
        self.load_failure = Some((reason, failures));
        Some((message, delay))
    }

    pub(crate) fn defer_retry(&mut self, until: u64) {
        self.retry_at = until;
    }

    pub(crate) fn set_installing(&mut self, installing: bool) {
        self.installing = installing;
    }

    /// Records that the old data is gone.
    pub(crate) fn mark_flushed(&mut self) {
        self.consistent = false;
        self.flushed = true;
    }
}
