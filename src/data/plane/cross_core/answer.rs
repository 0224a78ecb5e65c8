//! Query handlers. The matches are exhaustive, so that no query goes unhandled.

use crate::Plane;
use crate::audit::report_data;
use crate::holds::{self, Reason};
use crate::message::query::{Answer, Pause, Query, StatsQuery, StoreQuery};
use crate::shard::key_count;
use coreslot_base::ids::CoreId;
use coreslot_contract::audit::{self, Event, Occasion};
use coreslot_slot::Slot;

impl Plane {
    /// Executes a query on this core.
    pub(crate) fn answer(&mut self, query: &Query) -> Answer {
        match query {
            Query::Run(task) => return task(self, self.options.core),
            Query::Store(query) => return self.answer_from_store(self.core(), query),
            Query::Stats(StatsQuery::Report { commands }) => return self.answer_with_report(true, *commands),
            Query::Stats(StatsQuery::Scrape) => {
                let is_first = !std::mem::replace(&mut self.cron.is_scraped, true);
                self.update_peak_memory(self.stats.census().bytes);
                return self.answer_with_report(is_first, true);
            }
            Query::Command(info) => {
                let has =
                    |names: [&str; 2]| info.args.iter().any(|arg| names.iter().any(|name| name.as_bytes() == arg));
                return self.answer_with_report(has(["clients", "memory"]), has(["commandstats", "latencystats"]));
            }
            Query::Stats(StatsQuery::Changes) => return Answer::Count(self.stats.counters.changed),
            Query::Stats(StatsQuery::ResetStats) => self.reset_stats(),
            Query::Sleep(time) => {
                std::thread::sleep(*time);
                // This stands for a slow command, although it takes no CPU time.
                self.options.common.active.spread((self.options.clock)());
                self.stats.probe.note(
                    crate::recorder::Cause::Sleep,
                    None,
                    (self.options.clock)(),
                    time.as_nanos() as u64,
                );
            }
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
                self.cron.expect_next_step(self.now.mono_ns);
                self.hold(Reason::SlotMigration, holds::Scope::SlotWrites(slots.clone()));
            }
            Query::PauseSlots(None) => self.lift(Reason::SlotMigration),
            Query::KillScript { function } => return Answer::Kill(self.scripts.kill(*function)),
            Query::SetState(node_state) => self.set_node_state(node_state.clone()),
            Query::Adopt(settings, topology) => self.adopt(settings.clone(), topology.clone()),
            Query::EvictClients => {
                self.evict_clients();
                self.publish_usage();
                return Answer::Count(self.stats.counters.evicted_clients);
            }
            Query::Ping | Query::Barrier | Query::Drain => {}
        }
        Answer::Done
    }

    fn answer_with_report(&mut self, scans_clients: bool, has_commands: bool) -> Answer {
        if scans_clients {
            self.stats.take_census(&self.clients);
            self.update_peak_memory(self.stats.census().bytes);
        }
        Answer::StatsReport(Box::new(self.report(has_commands)))
    }

    /// Answers from the store of `core`, which this core must hold.
    pub(crate) fn answer_from_store(&mut self, core: CoreId, query: &StoreQuery) -> Answer {
        let Some(mut shard) = self.shard(core) else { return Answer::Done };
        match query {
            StoreQuery::Run(task) => {
                let answer = task(self, core);
                // Reads such as SCAN delete the expired keys that they find. Log that before the client's next command runs.
                self.propagate_removed();
                answer
            }
            StoreQuery::Watch(db, keys) => Answer::Counts(keys.iter().map(|key| shard.watch(*db, key)).collect()),
            StoreQuery::DropSlots(slots) => {
                self.drop_slots(core, slots);
                Answer::Done
            }
            StoreQuery::Size => Answer::Count(key_count(shard.store)),
            StoreQuery::SlotBytes(slots) => Answer::Count(shard.store.estimate_bytes(slots) as u64),
            StoreQuery::HideSlots(slots) => {
                let has_lost_keys = shard.store.hide(slots.clone());
                report_data(self, Occasion::Visibility);
                Answer::Count(has_lost_keys.into())
            }
            StoreQuery::Flush => {
                audit::report(|| Event::Untracked);
                shard.store.flush(None);
                Answer::Done
            }
            StoreQuery::SlotSize(slot) => Answer::Count(shard.store.slot_size(*slot) as u64),
            StoreQuery::PopulatedSlots => {
                let populated = Slot::all().filter(|slot| shard.store.slot_size(*slot) > 0);
                Answer::Counts(populated.map(|slot| u64::from(slot.number())).collect())
            }
        }
    }
}
