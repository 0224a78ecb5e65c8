//! Passes a command's effects on to the log, to tracking and to the queue of keyspace events.

use super::{Call, Executor, Path};
use crate::message::Notice;
use crate::request::Command;
use crate::write_log::{Author, Log, Unit};
use coreslot_base::ids::Db;
use coreslot_base::limits;
use coreslot_base::notify::Class;
use coreslot_command::exec::{Effects, Event};
use coreslot_contract::audit;
use coreslot_contract::log::Audience;
use coreslot_contract::settings::Settings;
use coreslot_slot::Slot;
use coreslot_slot::owner::OwnerMap;
use coreslot_storage::origin::Origin;
use coreslot_storage::store::{Removed, Stores};
use std::collections::HashSet;

/// The keys that clients of a writable replica have given a TTL.
pub(crate) type LocalTtls = HashSet<(Db, Box<[u8]>)>;

/// Schedules a key for active expiry on a writable replica, unless too many are tracked already.
pub(crate) fn track_local_ttl(keys: &mut LocalTtls, db: Db, key: Box<[u8]>) {
    if keys.len() < limits::MAX_LOCAL_TTLS {
        keys.insert((db, key));
    }
}

impl Executor<'_> {
    /// Propagates a command's effects, and the expirations and evictions that occurred while it ran. Returns whether there may be
    /// invalidations or keyspace events to deliver. Without a `call`, all arguments of the command are keys.
    #[inline(always)]
    pub fn propagate(&mut self, db: Db, args: &[&[u8]], call: Option<&Call<'_>>) -> bool {
        if self.stores.has_pending_events() {
            self.reborrow().propagate_observed(db, args, call.map(caller_of));
            return true;
        }
        self.propagate_changes(db, args, || call.map(caller_of), &[]);
        !self.effects.events.is_empty()
    }

    /// The slow path of `propagate`, for tracked, expired or evicted keys.
    #[cold]
    #[inline(never)]
    fn propagate_observed(mut self, db: Db, args: &[&[u8]], caller: Option<Caller<'_>>) {
        let removed = self.stores.take_removed();
        self.propagate_changes(db, args, || caller, &removed);
        self.effects.events.splice(..0, removal_events(self.settings, removed));
    }

    #[inline(always)]
    fn propagate_changes<'c>(
        &mut self,
        db: Db,
        args: &[&[u8]],
        caller: impl FnOnce() -> Option<Caller<'c>>,
        removed: &[Removed],
    ) {
        if self.log.on && (self.effects.changed != 0 || !removed.is_empty()) {
            // A slot import shares the log with clients. Without a footprint, it would keep their commands from being reordered.
            if self.log.is_ordered() && !(*self.applying && self.role.state().replica) {
                self.log.author = author_of(self.stores, caller(), args);
            }
            log_effects(self.log, (self.settings, self.stores.owners()), self.effects, db, args, removed);
            self.log.author = Author::UNKNOWN;
        }
        if self.effects.changed != 0 {
            if !*self.applying {
                audit::report(|| audit::Event::Changed(args));
            }
            self.stats.counters.changed += self.effects.changed;
            self.effects.changed = 0;
        }
        if self.stores.has_lent() {
            self.wakeups.begin_command(self.stores);
        }
        // Clear these even if nothing changed, or they would be logged in place of the next command.
        if !self.effects.rewritten.is_empty() {
            self.effects.rewritten.clear();
        }
    }

    /// Logs the deletion of keys that expired or were evicted outside of a command. Returns their keyspace events.
    pub fn propagate_removed(self) -> Vec<Event> {
        let removed = self.stores.take_removed();
        if self.log.on {
            log_removed(self.log, (self.settings, self.stores.owners()), &removed);
        }
        removal_events(self.settings, removed)
    }

    /// Records `reader` in the tracking table for each key whose store this core holds.
    #[inline(never)]
    pub(super) fn remember_reader<'k>(self, reader: Origin, keys: impl Iterator<Item = &'k [u8]>) {
        for key in keys {
            if let Some(store) = self.stores.at(self.stores.owners().of(Slot::of_key(key))) {
                store.remember_reader(key, reader);
            }
        }
        self.invalidations.limit_readers(self.stores, self.settings.tracking_table_max_keys);
    }

    /// Records the keys that have a TTL after a client's write on a replica. The replica must expire them, because the primary
    /// will not.
    #[cold]
    #[inline(never)]
    pub(super) fn record_local_ttls(self, db: Db, command: &Command, args: &[&[u8]]) {
        for bytes in command.spec.keys_in(args) {
            let key = self.options.hasher.key(bytes);
            let core = self.stores.owners().of(key.slot);
            let Some(store) = self.stores.at(core) else { continue };
            if store.peek(db, &key, 0).is_none_or(|handle| store.deadline(handle).is_none()) {
                continue;
            }
            if core == self.options.core {
                track_local_ttl(self.local_ttls, db, bytes.into());
            } else {
                // The notice reaches the owner before its store does, so the slot cannot move to another core meanwhile.
                self.outbox.notify(core, Notice::LocalTtl(db, bytes.into()));
            }
        }
    }
}

/// A command, its client, and whether it was woken. Passing a whole [`Call`] would force the fast path to build it in memory.
type Caller<'c> = (&'c Command, Option<Origin>, bool);

#[inline(always)]
fn caller_of<'c>(call: &Call<'c>) -> Caller<'c> {
    (call.command, call.origin(), matches!(call.path, Path::Woken))
}

#[inline]
fn author_of(stores: &Stores, caller: Option<Caller<'_>>, args: &[&[u8]]) -> Author {
    let command = caller.map(|(command, ..)| command);
    Author {
        client: caller.and_then(|(_, client, _)| client),
        stores: if stores.has_lent() { stores_used(stores.owners(), command, args) } else { 1 << stores.home_core().0 },
        is_woken: caller.is_some_and(|(.., is_woken)| is_woken),
    }
}

/// Returns the bit set of the stores that a command may have read or written.
#[inline(never)]
fn stores_used(owners: &OwnerMap, command: Option<&Command>, args: &[&[u8]]) -> u128 {
    let add = |stores: u128, key: &[u8]| stores | 1 << owners.of(Slot::of_key(key)).0;
    let stores = match command {
        Some(command) if command.spec.reaches_any_key(args) => 0,
        Some(command) => command.spec.keys_in(args).into_iter().fold(0, add),
        None => args[1..].iter().copied().fold(0, add),
    };
    if stores == 0 { u128::MAX } else { stores }
}

/// Logs removed keys and then the command's effects, as one atomic unit if that takes several commands.
#[cold]
fn log_effects(
    log: &mut Log,
    node: (&Settings, &OwnerMap),
    effects: &mut Effects,
    db: Db,
    args: &[&[u8]],
    removed: &[Removed],
) {
    let own = match (effects.changed, effects.rewritten.len()) {
        (0, _) => 0,
        (_, 0) => 1,
        (_, rewritten) => rewritten,
    };
    let unit = own + removed.len() > 1 && log.unit.is_none();
    if unit {
        log.resume(Unit::default());
    }
    log_removed(log, node, removed);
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
fn log_removed(log: &mut Log, (settings, owners): (&Settings, &OwnerMap), removed: &[Removed]) {
    let stores = log.author.stores;
    for removed in removed {
        log.author.stores = 1 << owners.of(Slot::of_key(&removed.key)).0;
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
    log.author.stores = stores;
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
