//! Per-core statistics and their aggregation for INFO.

use crate::base::escape;
use crate::base::ids::{ClientSlot, CoreId};
use crate::data::command::latency;
use crate::data::command::slowlog::{Kind, SlowLog};
use crate::data::command::stats::{CommandStats, ErrorStats};
use crate::data::plane::Plane;
use crate::data::plane::holds::Reason;
use crate::data::plane::message::ThreadId;
use crate::data::plane::message::query::{Answer, Query, StatsQuery};
use crate::data::plane::message::stats::{
    Census, CoreShare, Counters, NodeReport, NodeState, Rates, SaveFacts, ScriptFacts, StatsReport, StoreReport,
};
use crate::data::plane::profile::Profile;
use crate::data::plane::request::{Done, StallReason};
use crate::data::plane::sampler::Sampler;
use crate::data::store::StoreStats;
use crate::mesh::shared_stats::Sequence;
use crate::resp::Reply;
use std::fmt::Write;

/// One core's statistics.
pub struct Stats {
    /// Counters.
    pub counters: Counters,
    /// Cached store metrics, reported while the shard is locked.
    pub(crate) store_before: StoreReport,
    /// Calls, time and errors by command.
    pub commands: CommandStats,
    /// Error replies by code.
    pub errors: ErrorStats,
    /// Slow commands, large requests, large replies.
    pub logs: [SlowLog; 3],
    /// What commands cost, by slot and by key.
    pub(crate) profile: Profile,
    /// Latency events.
    pub latency: latency::Monitor,
    /// Whether to time quick commands individually, for profiling or a low slow log threshold.
    pub time_each_command: bool,
    /// The result of the last client scan.
    pub(crate) census: Census,
    /// Whether the metrics endpoint has been scraped.
    pub(crate) is_scraped: bool,
    /// Slots of some commands, for the balancer.
    pub(crate) sampler: Sampler,
}

impl Stats {
    /// Creates zeroed statistics for `commands` command IDs.
    pub fn new(commands: usize, log_numbers: [Sequence; 3]) -> Stats {
        Stats {
            counters: Counters::default(),
            store_before: StoreReport::default(),
            commands: CommandStats::new(commands as u16),
            errors: ErrorStats::default(),
            logs: log_numbers.map(SlowLog::new),
            profile: Profile::default(),
            latency: latency::Monitor::default(),
            time_each_command: false,

            census: Census::default(),
            is_scraped: false,
            sampler: Sampler::default(),
        }
    }
}

/// Adds a line of INFO: a field and its value.
pub(crate) fn field(out: &mut String, name: &str, value: impl std::fmt::Display) {
    let _ = write!(out, "{name}:{}\r\n", escape::line(&value.to_string()));
}

/// Maximum databases recounted before a grant, which must be fast.
pub(crate) const QUICK_SCAN_DATABASES: usize = 64;

impl StatsReport {
    /// The sum of the cores' answers.
    pub(crate) fn merged(answers: Vec<Answer>) -> StatsReport {
        let mut parts = Vec::new();
        let mut told = None;
        for answer in answers {
            match answer {
                Answer::StatsReport(report) => parts.push(*report),
                Answer::Replication(replication) => told = Some(*replication),
                _ => {}
            }
        }
        let mut parts = parts.into_iter();
        let mut sum = parts.next().expect("this core always answers");
        parts.for_each(|part| sum.add(part));
        (sum.node, sum.saves) = told.unwrap_or_default();
        sum
    }
}

impl Plane {
    /// Caches the store's metrics before a script runs, unless the shard is locked.
    pub(crate) fn note_store(&mut self) {
        if !self.cross_core.lock.is_locked() {
            self.cache_store_metrics(QUICK_SCAN_DATABASES);
        }
    }

    /// Caches the store's metrics if it is present and no script is running.
    pub(crate) fn cache_store_metrics(&mut self, databases: usize) {
        let core = self.core();
        if self.scripts.job.is_none()
            && let Some(store) = self.stores.at(core)
        {
            self.stats.store_before.look(store, databases);
        }
    }

    /// Scans all clients: on demand for commands, and every tick for the metrics endpoint.
    pub(crate) fn take_census(&mut self) {
        self.stats.census = Census::default();
        for client in self.clients.iter() {
            self.stats.census.add(Census {
                blocked: u64::from(client.stall == Some(StallReason::Pause) || client.waiting.is_some()),
                subscribed: u64::from(client.session.subscriptions.is_some()),
                watching: u64::from(!client.session.watches.is_empty()),
                bytes: client.memory() as u64,
                longest_input: client.input_bytes() as u64,
                longest_output: client.output_bytes() as u64,
            });
        }
    }

    /// Returns this core's metrics, optionally with per-command statistics.
    pub(crate) fn report(&mut self, commands: bool) -> StatsReport {
        if !self.cross_core.lock.is_locked() {
            self.cache_store_metrics(usize::MAX);
        }
        self.stats.counters.hops += self.outbox.take_forwarded();
        let [lately, input, output] = self.cron.rates();
        let slow = &self.stats.logs[Kind::Slow as usize];
        let mut report = StatsReport {
            counters: self.stats.counters.clone(),
            rates: Rates { commands: lately, input, output },
            clients: self.clients.len() as u64,
            census: self.stats.census,
            own_deadlines: self.replication.own_deadlines.len() as u64,
            migrate_connections: self.cross_core.migrations.kept() as u64,
            scripts: ScriptFacts {
                scripts: self.scripts.known.len() as u64,
                bytes: self.scripts.known.bytes() as u64,
                interpreter_bytes: self.scripts.memory() as u64,
                libraries: self.scripts.libraries.libraries.len() as u64,
                functions: self.scripts.libraries.count() as u64,
            },
            trackers: self.push.invalidations.client_count() as u64,
            peak_bytes: 0,
            store: self.stats.store_before.clone(),
            pubsub: self.push.pubsub.counts(),
            commands: if commands { self.stats.commands.clone() } else { CommandStats::new(0) },
            errors: self.stats.errors.clone(),
            node: NodeReport::default(),
            saves: SaveFacts::default(),
            cores: vec![CoreShare {
                cpu_ns: (self.options.cpu_clock)(),
                slow_commands: slow.entries(usize::MAX).len(),
                last_slow: slow.entries(1).next().map(|entry| (entry.id, entry.amount)),
                ..CoreShare::default()
            }],
            state: NodeState {
                facts: self.options.facts.clone(),
                settings: self.settings.clone(),
                topology: self.topology.clone(),
                owners: self.options.owners.clone(),
                unix_us: (self.options.wall_clock)(),
                loading: self.replication.state.loading,
                loading_beside: self.replication.state.loading_beside,
                pause: [Reason::ClientPause, Reason::Failover, Reason::SlotMigration]
                    .into_iter()
                    .find_map(|reason| self.holds.get(reason))
                    .cloned(),
                prefixes: self.push.invalidations.every_prefix().len(),
            },
        };
        self.note_memory(report.census.bytes);
        report.peak_bytes = self.cron.peak_memory;
        report.update_core_share();
        report
    }

    pub(crate) fn reset_stats(&mut self) {
        // The count of unsaved changes survives a reset.
        self.stats.counters = Counters { changed: self.stats.counters.changed, ..Counters::default() };
        self.outbox.take_forwarded();
        self.stats.commands.reset();
        self.stats.errors.reset();
        self.stats.profile.slots.clear();
        let core = self.core();
        if let Some(store) = self.stores.at(core) {
            store.stats = StoreStats::default();
            store.forget_freed();
        }
    }
}

/// Replies from the sum of the reports of `threads`, optionally with the statistics of `commands`.
pub(super) fn reply_from_report(
    plane: &mut Plane,
    at: ClientSlot,
    threads: impl Iterator<Item = ThreadId>,
    commands: bool,
    write: impl FnOnce(&StatsReport, &mut Reply<'_>) + 'static,
) -> Done {
    plane.ask(at, threads, Query::Stats(StatsQuery::Report { commands }), move |plane, mut answers| {
        // A transaction or script sees current values for the shards it holds.
        for (answer, core) in answers.iter_mut().zip((0..).map(CoreId)) {
            if let (Answer::StatsReport(report), true) = (answer, plane.transacting(at))
                && let Some(store) = plane.stores.at(core)
            {
                report.store.look(store, usize::MAX);
                report.update_core_share();
            }
        }
        plane.respond(at, |reply| write(&StatsReport::merged(answers), reply))
    })
}
