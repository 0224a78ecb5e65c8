//! Query handlers. The matches are exhaustive, so that no query goes unhandled.

use crate::base::ids::{CoreId, Db};
use crate::data::command::keyspace::{KeyBatch, ScanOptions};
use crate::data::command::{digest, keyspace};
use crate::data::plane::Plane;
use crate::data::plane::holds::{self, Reason};
use crate::data::plane::message::query::{
    Answer, DebugAction, Pause, Query, Scope, StatsQuery, StoreDebug, StoreQuery,
};
use crate::data::store::Store;
use crate::slot::Slot;

impl Plane {
    /// Answers for this core.
    pub(crate) fn answer(&mut self, query: &Query) -> Answer {
        match query {
            Query::Store(query) => self.answer_from_store(self.core(), query),
            Query::Stats(query) => self.answer_from_stats(query),
            Query::Debug(order) => self.apply_debug_action(order),
            Query::Ping => Answer::Done,
            Query::PubSub(question) => self.push.pubsub.answer(question),
            Query::ClientList(filter) => Answer::Clients(self.client_lines(filter)),
            Query::ClientKill(filter) => Answer::Counts(self.kill_clients(filter)),
            Query::AdoptUsers(users, asked_by) => {
                self.adopt_users(users.clone(), *asked_by);
                Answer::Done
            }
            Query::Monitor(core) => {
                self.monitored_by(*core, true);
                Answer::Done
            }
            Query::Denials => Answer::Denials(self.access.denials.entries()),
            Query::DenialsReset => {
                self.access.denials.reset();
                Answer::Done
            }
            Query::Pause(pause) => {
                let scope = |all| if all { holds::Scope::Commands } else { holds::Scope::Writes };
                self.set_pause(Reason::ClientPause, pause.map(|Pause { until, all }| (scope(all), until)))
            }
            Query::PauseWrites(until) => {
                self.set_pause(Reason::Failover, until.map(|until| (holds::Scope::Writes, until)))
            }
            Query::PauseSlots(slots) => {
                if slots.is_some() {
                    self.expect_next_step();
                }
                self.set_pause(
                    Reason::SlotMigration,
                    slots.clone().map(|slots| (holds::Scope::SlotWrites(slots), u64::MAX)),
                )
            }
            Query::LoadScript(body) => Answer::Reply(self.load_script(body)),
            Query::FlushScripts => {
                self.scripts.flush();
                Answer::Done
            }
            Query::KillScript { function } => Answer::Kill(self.kill_script(*function)),
            Query::Stand(node_state) => {
                self.set_node_state(node_state.clone());
                Answer::Done
            }
            Query::Unblock { id, with_error } => Answer::Count(u64::from(self.unblock_client(*id, *with_error))),
            Query::FindClient(id) => match self.find_client(*id) {
                Some(client) if self.is_relocating(client) => Answer::Done,
                found => Answer::Client(found.inspect(|client| self.clients[client.index].affinity.is_pinned = true)),
            },
            Query::TrackPrefixes(core, prefixes) => {
                self.push.invalidations.set_prefixes(&mut self.stores, *core, prefixes.clone());
                Answer::Done
            }
            Query::Adopt(settings, topology) => {
                self.adopt(settings.clone(), topology.clone());
                Answer::Done
            }
            Query::EvictClients => {
                self.evict_clients();
                self.publish_usage();
                Answer::Count(self.stats.counters.evicted_clients)
            }
            Query::Barrier | Query::Quiet | Query::Command(_) => Answer::Done,
        }
    }

    fn set_pause(&mut self, reason: Reason, pause: Option<(holds::Scope, u64)>) -> Answer {
        match pause {
            Some((scope, until)) => self.hold_until(reason, scope, until),
            None => self.lift(reason),
        }
        Answer::Done
    }

    fn answer_from_stats(&mut self, query: &StatsQuery) -> Answer {
        match query {
            StatsQuery::Report { commands } => {
                self.take_census();
                Answer::StatsReport(Box::new(self.report(*commands)))
            }
            StatsQuery::Scrape => {
                if !std::mem::replace(&mut self.stats.is_scraped, true) {
                    self.take_census();
                }
                Answer::StatsReport(Box::new(self.report(true)))
            }
            StatsQuery::Changes => Answer::Count(self.stats.counters.changed),
            StatsQuery::ResetStats => {
                self.reset_stats();
                Answer::Done
            }
            StatsQuery::SlowLog(kind) => {
                Answer::SlowLog(self.stats.logs[*kind as usize].entries(usize::MAX).cloned().collect())
            }
            StatsQuery::Hotkeys => self.report_hotkeys(),
            StatsQuery::OrderHotkeys(order) => self.order_hotkeys(order),
            StatsQuery::SlowLogReset(kind) => {
                self.stats.logs[*kind as usize].reset();
                Answer::Done
            }
            StatsQuery::Latency => Answer::Latency(Box::new(self.stats.latency.clone())),
            StatsQuery::LatencyReset(events) => {
                let events: Vec<&[u8]> = events.iter().map(|event| &**event).collect();
                Answer::Names(self.stats.latency.reset(&events))
            }
        }
    }

    fn apply_debug_action(&mut self, order: &DebugAction) -> Answer {
        match order {
            DebugAction::Sleep(time) => {
                std::thread::sleep(*time);
                Answer::Done
            }
            DebugAction::ActiveExpire(on) => {
                self.cron.keeps_expired = !*on;
                Answer::Done
            }
            DebugAction::PauseCron(on) => {
                self.cron.paused = *on;
                Answer::Done
            }
            DebugAction::ScriptsMayAll(on) => {
                self.scripts.may_all = *on;
                Answer::Done
            }
        }
    }

    /// Answers from every store. This core must hold them all.
    pub(crate) fn answer_for_all(&mut self, query: &StoreQuery) -> Vec<Answer> {
        (0..self.options.cores).map(|core| self.answer_from_store(CoreId(core as u8), query)).collect()
    }

    /// Answers from the store of `core`, which this core must hold.
    pub(crate) fn answer_from_store(&mut self, core: CoreId, query: &StoreQuery) -> Answer {
        let now = self.now.unix_ms;
        let store = match query {
            StoreQuery::CheckKeys(service, db, keys) => {
                let keys: Vec<&[u8]> = keys.iter().map(|key| &**key).collect();
                return Answer::Reply(self.check_keys(*service, *db, &keys).map(|()| Vec::new()));
            }
            StoreQuery::Watch(db, keys) => return Answer::Counts(self.watch_here(core.index(), *db, keys)),
            StoreQuery::DropSlots(slots) => {
                self.drop_slots(core, slots);
                return Answer::Done;
            }
            StoreQuery::IgnoringExpiry(query) => {
                return self.ignoring_expiry(|plane| plane.answer_from_store(core, query));
            }
            StoreQuery::SlotStats => return self.report_slot_stats(core),
            StoreQuery::Debug(query) => return self.debug_store(core, query),
            _ => self.stores.at(core),
        };
        let Some(store) = store else { return Answer::Done };
        // A replica receives imported keys as ordinary writes, so it hides them by slot ownership.
        let hidden = || self.routes.hidden_slots(&self.topology);
        match query {
            StoreQuery::Size(Scope::One(db)) => {
                Answer::Count(store.while_hiding(hidden(), |store| store.len(*db)) as u64)
            }
            StoreQuery::Size(scope) => Answer::Count(size(store, *scope)),
            StoreQuery::SlotBytes(slots) => Answer::Count(store.estimate_bytes(slots) as u64),
            StoreQuery::HideSlots(slots) => Answer::Count(u64::from(store.hide(slots.clone()))),
            StoreQuery::Keys { db, pattern } => {
                Answer::Keys(store.while_hiding(hidden(), |store| keyspace::keys(store, *db, pattern, now)))
            }
            StoreQuery::Flush(scope) => {
                let keys = size(store, *scope);
                store.flush(match scope {
                    Scope::All => None,
                    Scope::One(db) => Some(*db),
                });
                Answer::Count(keys)
            }
            StoreQuery::Swap(a, b) => {
                store.swap(*a, *b, now);
                Answer::Done
            }
            StoreQuery::RandomKey { db } => {
                Answer::Sample(store.while_hiding(hidden(), |store| keyspace::random_key(store, *db, now)))
            }
            StoreQuery::Scan(part) => {
                let options = ScanOptions {
                    pattern: part.pattern.as_deref(),
                    count: part.count,
                    type_filter: part.type_filter.as_deref(),
                };
                let (cursor, keys) = store.while_hiding(hidden(), |store| {
                    keyspace::scan(store, part.db, (part.cursor, part.end), &options, now)
                });
                Answer::Scan(cursor, keys)
            }
            StoreQuery::SlotKeys { slot, scope, limit } => slot_keys(store, *slot, *scope, *limit),
            StoreQuery::PopulatedSlots => {
                let populated = Slot::all().filter(|slot| store.slot_size(*slot) > 0);
                Answer::Counts(populated.map(|slot| u64::from(slot.number())).collect())
            }
            StoreQuery::SlotStats
            | StoreQuery::IgnoringExpiry(_)
            | StoreQuery::CheckKeys(..)
            | StoreQuery::Watch(..)
            | StoreQuery::DropSlots(_)
            | StoreQuery::Debug(_) => Answer::Done,
        }
    }

    fn debug_store(&mut self, core: CoreId, query: &StoreDebug) -> Answer {
        let now = self.now.unix_ms;
        let Some(store) = self.stores.at(core) else { return Answer::Done };
        match query {
            StoreDebug::DebugObject { db, key } => {
                let key = self.options.hasher.key(key);
                let line = crate::data::command::debug::object_line(store, *db, &key, &self.settings, now);
                Answer::Strings(line.into_iter().map(String::into_bytes).collect())
            }
            StoreDebug::DebugListpack { db, key } => {
                let text = crate::data::command::debug::listpack_text(store, *db, &self.options.hasher.key(key));
                Answer::Reply(text.map(String::into_bytes))
            }
            StoreDebug::TableLines(db) => Answer::Counts(store.table_lines(*db)),
            StoreDebug::Digest => {
                Answer::Digests(Db::all(store.databases()).map(|db| digest::database(store, db)).collect())
            }
            StoreDebug::DigestValues(db, keys) => {
                let mut digest = |key: &[u8]| {
                    let handle = store.peek(*db, &self.options.hasher.key(key), 0)?;
                    let mut digest = digest::Digest::default();
                    digest::value(store, handle, &mut digest);
                    Some(digest)
                };
                Answer::Digests(keys.iter().map(|key| digest(key)).collect())
            }
            StoreDebug::Populate(populate) => {
                let (routes, hasher) = (&self.routes, self.options.hasher);
                populate.fill(store, hasher, now, |slot| routes.owners().of(slot) == core);
                Answer::Done
            }
        }
    }
}

fn databases_of(store: &Store, scope: Scope) -> impl Iterator<Item = Db> + use<> {
    let is_meant = move |db: &Db| matches!(scope, Scope::All) || scope == Scope::One(*db);
    Db::all(store.databases()).filter(is_meant)
}

/// Counts the keys of a slot, and lists up to `limit` per database.
fn slot_keys(store: &Store, slot: u16, scope: Scope, limit: usize) -> Answer {
    let Some(slot) = Slot::new(slot) else { return Answer::Done };
    let (mut keys, mut count) = (KeyBatch::default(), 0);
    for db in databases_of(store, scope) {
        count += store.slot_len(db, slot) as u64;
        if limit > 0 {
            store.slot_keys(db, slot, limit, |key| keys.push(key));
        }
    }
    Answer::Scan(count, keys)
}

fn size(store: &Store, scope: Scope) -> u64 {
    databases_of(store, scope).map(|db| store.len(db) as u64).sum()
}
