//! Logs the changes made by commands in the core's [write log](crate::write_log), and commits one batch per turn.
//!
//! A turn's replies wait until its batch has reached the replicas' sockets and the AOF ([`Plane::awaits_commits`]). Otherwise a
//! primary that is killed under load would lose a few acknowledged writes.

use crate::Plane;
use crate::holds::{self, Reason};
use crate::write_log::Unit;
use coreslot_base::ids::Db;
use coreslot_command::spec::flag;
use coreslot_storage::origin::Origin;

impl Plane {
    /// Logs the deletion of keys that expired or were evicted outside of a command, and publishes their keyspace events.
    pub(crate) fn propagate_removed(&mut self) {
        if self.stores.has_pending_events() {
            let events = self.executor().propagate_removed();
            self.announce(events, None);
        }
    }

    /// Logs a command verbatim, regardless of its effects.
    pub(crate) fn log_as_sent(&mut self, db: Db, args: &[impl AsRef<[u8]>]) {
        if self.replication.log.on {
            self.replication.log.command(db, args);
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

    /// Logs a transaction or script of `origin`, and publishes the messages that were deferred until it was logged.
    pub(crate) fn end_unit(&mut self, unit: Unit, origin: Origin) {
        let shards = unit.shards;
        self.replication.log.end(unit);
        if !self.replication.log.messages.is_empty() {
            let messages = std::mem::take(&mut self.replication.log.messages);
            self.publish_deferred(messages, origin, shards);
        }
    }
}
