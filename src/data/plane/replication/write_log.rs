//! Logs the changes made by commands in the core's [write log](crate::write_log), and commits one batch per turn.
//!
//! A turn's replies wait until its batch has reached the replicas' sockets and the AOF ([`Plane::awaits_commits`]). Otherwise a
//! primary that is killed under load would lose a few acknowledged writes.

use crate::Plane;
use crate::holds::{self, Reason};
use coreslot_command::spec::flag;

impl Plane {
    /// Logs the deletion of keys that expired or were evicted outside of a command, and publishes their keyspace events.
    pub(crate) fn propagate_removed(&mut self) {
        if self.stores.has_pending_events() {
            let events = self.executor().propagate_removed();
            let notify = self.settings.notify;
            self.messenger().announce(events, notify, None);
        }
    }

    /// Turns write backpressure from the AOF on or off. This affects only clients' writes: the bus core delays the writes from a
    /// primary or a slot import.
    pub fn set_aof_backpressure(&mut self, is_on: bool) {
        self.hold_new_writes(Reason::LogFull, is_on);
    }

    pub(crate) fn hold_new_writes(&mut self, reason: Reason, is_on: bool) {
        let scope = holds::Scope::Admission(flag::WRITE | flag::MAY_REPLICATE);
        if is_on { self.hold(reason, scope) } else { self.lift(reason) }
    }

    /// Returns whether replies must wait until the writes that they may reveal are committed.
    #[inline]
    pub fn awaits_commits(&self) -> bool {
        self.replication.log.on && self.role.replies_wait()
    }
}
