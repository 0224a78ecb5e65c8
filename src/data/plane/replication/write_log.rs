//! Logs the changes made by commands in the core's [write log](crate::write_log), and commits one batch per turn.
//!
//! A turn's replies wait until its batch has reached the replicas' sockets and the AOF ([`Plane::awaits_commits`]). Otherwise a
//! primary that is killed under load would lose a few acknowledged writes.

use crate::Plane;
use crate::holds::{self, Reason};
use crate::write_log::{Log, Unit};
use coreslot_base::ids::Db;
use coreslot_base::notify::Class;
use coreslot_command::exec::{Effects, Event};
use coreslot_command::spec::flag;
use coreslot_contract::audit;
use coreslot_contract::log::Audience;
use coreslot_contract::settings::Settings;
use coreslot_storage::origin::Origin;
use coreslot_storage::store::Removed;

impl Plane {
    /// Propagates a command's effects, and any expirations and evictions that occurred while it ran. `origin` is the command's
    /// client, if any.
    #[inline(always)]
    pub(crate) fn propagate_effects(&mut self, db: Db, args: &[&[u8]], origin: Option<Origin>) {
        if self.stores.has_pending_events() {
            self.collect_invalidations(origin);
            let removed = self.stores.take_removed();
            if !removed.is_empty() {
                return self.propagate_with_removed(db, args, removed, origin);
            }
        }
        self.propagate_changes(db, args, &[]);
        self.publish_command_events(origin);
    }

    /// The slow path of `propagate_effects`, for expired or evicted keys.
    #[cold]
    fn propagate_with_removed(&mut self, db: Db, args: &[&[u8]], removed: Vec<Removed>, origin: Option<Origin>) {
        self.propagate_changes(db, args, &removed);
        self.announce(removal_events(&self.settings, removed), origin);
        self.publish_command_events(origin);
    }

    /// Logs and counts what a command changed.
    #[inline(always)]
    fn propagate_changes(&mut self, db: Db, args: &[&[u8]], removed: &[Removed]) {
        if self.replication.log.on && (self.effects.changed != 0 || !removed.is_empty()) {
            log_effects(&mut self.replication.log, &self.settings, &mut self.effects, db, args, removed);
        }
        if self.effects.changed != 0 {
            if self.role.state().replica {
                self.record_local_ttls(db, args);
            }
            if !self.replication.applying {
                audit::report(|| audit::Event::Changed(args));
            }
            self.stats.counters.changed += self.effects.changed;
            self.effects.changed = 0;
        }
        if self.stores.has_lent() {
            self.cross_core.wakeups.begin_command(&mut self.stores);
        }
        // `rewritten` holds the commands to log in place of this one. Clear it even if nothing changed, or they would be logged
        // in place of the next command.
        if !self.effects.rewritten.is_empty() {
            self.effects.rewritten.clear();
        }
    }

    /// Publishes the command's keyspace events.
    #[inline(always)]
    fn publish_command_events(&mut self, origin: Option<Origin>) {
        if !self.effects.events.is_empty() {
            let events = std::mem::take(&mut self.effects.events);
            if !self.replication.importing {
                self.announce(events, origin);
            }
        }
    }

    /// Logs the deletion of keys that expired or were evicted outside of a command, and publishes their keyspace events.
    pub(crate) fn propagate_removed(&mut self) {
        if self.stores.has_pending_events() {
            let removed = self.stores.take_removed();
            if self.replication.log.on {
                log_removed(&mut self.replication.log, &self.settings, &removed);
            }
            self.announce(removal_events(&self.settings, removed), None);
        }
    }

    /// Logs a command verbatim, regardless of its effects.
    pub(crate) fn log_as_sent(&mut self, db: Db, args: &[impl AsRef<[u8]>]) {
        if self.replication.log.on {
            self.replication.log.command(db, args);
        }
    }

    /// Turns write backpressure from full mesh queues on or off.
    pub fn hold_writes(&mut self, hold: bool) {
        let flags = if self.replication.log.on { flag::WRITE | flag::MAY_REPLICATE } else { 0 };
        if hold { self.hold(Reason::MeshFull, holds::Scope::Backpressure(flags)) } else { self.lift(Reason::MeshFull) }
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
        self.replication.log.end(unit);
        if !self.replication.log.messages.is_empty() {
            let messages = std::mem::take(&mut self.replication.log.messages);
            self.publish_deferred(messages, origin);
        }
    }
}

/// Logs removed keys and then the command's effects, as one atomic unit if that takes several commands.
#[cold]
fn log_effects(log: &mut Log, settings: &Settings, effects: &mut Effects, db: Db, args: &[&[u8]], removed: &[Removed]) {
    let own = match (effects.changed, effects.rewritten.len()) {
        (0, _) => 0,
        (_, 0) => 1,
        (_, rewritten) => rewritten,
    };
    let unit = own + removed.len() > 1 && log.unit.is_none();
    if unit {
        log.resume(Unit::default());
    }
    log_removed(log, settings, removed);
    if let Some(deletion) = effects.implied_expiry.take() {
        log.command_for_excluded(db, &deletion);
    }
    if own > 0 && effects.rewritten.is_empty() {
        log.command(db, args);
    }
    for command in effects.rewritten.iter().take(own) {
        log.command(db, &command);
    }
    if unit {
        log.end_unit();
    }
}

/// Logs deletions for expired and evicted keys, because replicas do not expire or evict on their own. The deletions are logged
/// even if a script has turned replication off with `redis.set_repl`. Otherwise a replica would keep a key that expired during
/// the script.
fn log_removed(log: &mut Log, settings: &Settings, removed: &[Removed]) {
    for removed in removed {
        if !removed.fields.is_empty() {
            let fields = removed.fields.iter().map(|field| &**field);
            let arguments: Vec<&[u8]> = [&b"HDEL"[..], &removed.key].into_iter().chain(fields).collect();
            log.command_for(Audience::All, removed.db, &arguments);
            continue;
        }
        let lazy = if removed.evicted { settings.lazyfree_eviction } else { settings.lazyfree_expire };
        let name: &[u8] = if lazy { b"UNLINK" } else { b"DEL" };
        log.command_for(Audience::All, removed.db, &[name, &removed.key]);
    }
}

/// Returns the keyspace events for expired and evicted keys.
fn removal_events(settings: &Settings, removed: Vec<Removed>) -> Vec<Event> {
    let notify = settings.notify;
    let mut events = Vec::new();
    for removed in removed {
        let (class, event) = match (removed.evicted, removed.fields.is_empty()) {
            (true, _) => (Class::EVICTED, "evicted"),
            (false, true) => (Class::EXPIRED, "expired"),
            (false, false) => (Class::HASH, "hexpired"),
        };
        let emptied = removed.emptied.then(|| removed.key.clone());
        if notify.contains(class) {
            events.push(Event { event, key: removed.key, db: removed.db, fields: removed.fields });
        }
        if let Some(key) = emptied.filter(|_| notify.contains(Class::GENERIC)) {
            events.push(Event::new("del", removed.db, key));
        }
    }
    events
}

#[cfg(test)]
mod tests {
    use crate::message::query::Query;
    use crate::message::{Message, ThreadId};
    use crate::testing::Node;
    use coreslot_base::ids::QueryId;
    use coreslot_contract::node_state::NodeState;
    use coreslot_contract::settings::Settings;
    use std::sync::Arc;

    #[test]
    fn aof_backpressure_delays_only_new_writes() {
        for seed in 0..20 {
            let mut node = Node::new(3, seed, Settings::default());
            let (writer, reader) = (node.connect(0), node.connect(1));
            node.send(writer, b"SET a 1\r\nSET b 1\r\nSET c 1\r\n");
            node.planes.iter_mut().for_each(|plane| plane.set_aof_backpressure(true));
            node.send(writer, b"DEL a b c\r\n");
            node.settle();
            for key in ["a", "b", "c"] {
                assert_eq!(node.call(reader, &format!("EXISTS {key}")), ":1\r\n");
            }
            assert_eq!(node.call(reader, "EXISTS a b c"), ":3\r\n");
            node.planes.iter_mut().for_each(|plane| plane.set_aof_backpressure(false));
            node.settle();
            assert_eq!(node.take_replies(writer), b"+OK\r\n+OK\r\n+OK\r\n:3\r\n");
        }
    }

    #[test]
    fn replies_wait_for_the_batch_of_their_turn_while_replicas_follow() {
        let mut node = Node::new(1, 1, Settings::default());
        let client = node.connect(0);
        for (number, followed) in [false, true, false, true].into_iter().enumerate() {
            let node_state = NodeState { log: true, followed, ..NodeState::default() };
            node.send_from_bus(ThreadId(0), Message::Ask(QueryId(0), Query::SetState(Arc::new(node_state))));
            node.settle();
            node.call(client, "SET key value");
            assert_eq!((node.logs.len(), node.planes[0].awaits_commits()), (number + 1, followed));
            // A read may observe an uncommitted write, so its reply waits too.
            node.call(client, "GET key");
            assert_eq!(node.planes[0].awaits_commits(), followed);
        }
    }
}
