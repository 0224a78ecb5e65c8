//! Query handlers. The matches are exhaustive, so that no query goes unhandled.

use crate::base::ids::{CoreId, Db};
use crate::data::command::keyspace::KeyBatch;
use crate::data::plane::Plane;
use crate::data::plane::holds::{self, Reason};
use crate::data::plane::message::query::{Answer, Pause, Query, Scope, StatsQuery, StoreQuery};
use crate::data::store::Store;
use crate::slot::Slot;

impl Scope {
    fn databases(self, store: &Store) -> impl Iterator<Item = Db> + use<> {
        Db::all(store.databases()).filter(move |db| self == Scope::All || self == Scope::One(*db))
    }

    pub(crate) fn size(self, store: &Store) -> u64 {
        self.databases(store).map(|db| store.len(db) as u64).sum()
    }

    /// Deletes the keys, and returns their number.
    pub(crate) fn flush(self, store: &mut Store) -> u64 {
        let keys = self.size(store);
        store.flush(if let Scope::One(db) = self { Some(db) } else { None });
        keys
    }
}

impl Plane {
    /// Answers for this core.
    pub(crate) fn answer(&mut self, query: &Query) -> Answer {
        match query {
            Query::Run(task) => return task(self, self.options.core),
            Query::Store(query) => return self.answer_from_store(self.core(), query),
            Query::Stats(StatsQuery::Report { commands }) => {
                self.stats.take_census(&self.clients);
                return Answer::StatsReport(Box::new(self.report(*commands)));
            }
            Query::Stats(StatsQuery::Scrape) => {
                if !std::mem::replace(&mut self.cron.is_scraped, true) {
                    self.stats.take_census(&self.clients);
                }
                return Answer::StatsReport(Box::new(self.report(true)));
            }
            Query::Stats(StatsQuery::Changes) => return Answer::Count(self.stats.counters.changed),
            Query::Stats(StatsQuery::ResetStats) => self.reset_stats(),
            Query::Sleep(time) => std::thread::sleep(*time),
            Query::ClientList(filter) => {
                let listed = self.clients.iter().filter(|client| client.matches(filter, self.now.unix_ms));
                return Answer::Clients(listed.map(|it| (it.session.id, it.describe(self.now.unix_ms))).collect());
            }
            Query::ClientKill(filter) => return Answer::Counts(self.kill_clients(filter)),
            Query::AdoptUsers(users, asked_by) => self.adopt_users(users.clone(), *asked_by),
            Query::Pause(Some(Pause { until, all })) => self.hold_until(
                Reason::ClientPause,
                if *all { holds::Scope::Commands } else { holds::Scope::Writes },
                *until,
            ),
            Query::Pause(None) => self.lift(Reason::ClientPause),
            Query::PauseWrites(Some(until)) => self.hold_until(Reason::Failover, holds::Scope::Writes, *until),
            Query::PauseWrites(None) => self.lift(Reason::Failover),
            Query::PauseSlots(Some(slots)) => {
                self.expect_next_step();
                self.hold(Reason::SlotMigration, holds::Scope::SlotWrites(slots.clone()));
            }
            Query::PauseSlots(None) => self.lift(Reason::SlotMigration),
            Query::KillScript { function } => return Answer::Kill(self.scripts.kill(*function)),
            Query::Stand(node_state) => self.set_node_state(node_state.clone()),
            Query::Adopt(settings, topology) => self.adopt(settings.clone(), topology.clone()),
            Query::EvictClients => {
                self.evict_clients();
                self.publish_usage();
                return Answer::Count(self.stats.counters.evicted_clients);
            }
            Query::Ping | Query::Barrier | Query::Quiet | Query::Command(_) => {}
        }
        Answer::Done
    }

    /// Answers from the store of `core`, which this core must hold.
    pub(crate) fn answer_from_store(&mut self, core: CoreId, query: &StoreQuery) -> Answer {
        let Some(mut shard) = self.shard(core) else { return Answer::Done };
        match query {
            StoreQuery::Run(task) => task(self, core),
            StoreQuery::Watch(db, keys) => Answer::Counts(keys.iter().map(|key| shard.watch(*db, key)).collect()),
            StoreQuery::DropSlots(slots) => {
                self.drop_slots(core, slots);
                Answer::Done
            }
            StoreQuery::Size(scope) => Answer::Count(scope.size(shard.store)),
            StoreQuery::SlotBytes(slots) => Answer::Count(shard.store.estimate_bytes(slots) as u64),
            StoreQuery::HideSlots(slots) => Answer::Count(u64::from(shard.store.hide(slots.clone()))),
            StoreQuery::Flush(scope) => Answer::Count(scope.flush(shard.store)),
            StoreQuery::SlotKeys { slot, scope, limit } => slot_keys(shard.store, *slot, *scope, *limit),
            StoreQuery::PopulatedSlots => {
                let populated = Slot::all().filter(|slot| shard.store.slot_size(*slot) > 0);
                Answer::Counts(populated.map(|slot| u64::from(slot.number())).collect())
            }
        }
    }
}

/// Counts the keys of a slot, and lists up to `limit` per database.
fn slot_keys(store: &Store, slot: u16, scope: Scope, limit: usize) -> Answer {
    let Some(slot) = Slot::new(slot) else { return Answer::Done };
    let (mut keys, mut count) = (KeyBatch::default(), 0);
    for db in scope.databases(store) {
        count += store.slot_len(db, slot) as u64;
        if limit > 0 {
            store.slot_keys(db, slot, limit, |key| keys.push(key));
        }
    }
    Answer::Scan(count, keys)
}
