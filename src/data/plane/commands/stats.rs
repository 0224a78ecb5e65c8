//! What a core counts, and the sum over all cores that INFO is made of.

use crate::base::escape;
use crate::base::ids::{ClientSlot, CoreId};
use crate::data::command::latency;
use crate::data::command::slowlog::{Kind, SlowLog};
use crate::data::command::stats::{CommandStats, ErrorStats};
use crate::data::plane::Plane;
use crate::data::plane::message::query::Answer;
use crate::data::plane::message::stats::{
    Census, CoreShare, Counters, NodeReport, NodeState, Rates, SaveFacts, ScriptFacts, StatsReport, StoreReport,
};
use crate::data::plane::profile::Profile;
use crate::data::plane::request::StallReason;
use crate::data::plane::sampler::Sampler;
use crate::data::store::StoreStats;
use crate::mesh::shared_stats::Sequence;
use std::fmt::Write;

/// What this core counts and remembers of its commands.
pub struct Stats {
    /// Counters.
    pub counters: Counters,
    /// Figures of the store from before it was lent.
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
    /// Whether every command is timed for itself (a sharp slow log, a profile), or quick ones together.
    pub time_each_command: bool,
    /// Clients of all cores together, as last heard.
    pub node_clients: usize,
    /// Its clients, at the last look.
    pub(crate) census: Census,
    /// Whether the HTTP endpoint has ever asked for figures.
    pub(crate) is_scraped: bool,
    /// Slots of some commands, for the balancer.
    pub(crate) sampler: Sampler,
}

impl Stats {
    /// Returns counters at zero for so many commands.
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
            node_clients: 0,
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

/// How many databases are looked at before a store is lent, which is to be quick.
pub(crate) const QUICKLY: usize = 64;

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
    /// Sums up what the cores have told client `at`. One whose transaction or script has stores is told how these are now.
    pub(crate) fn sum_reports(&mut self, at: ClientSlot, mut answers: Vec<Answer>) -> StatsReport {
        if self.transacting(at) {
            let of_cores = answers.iter_mut().filter_map(|answer| match answer {
                Answer::StatsReport(report) => Some(report),
                _ => None,
            });
            for (core, report) in (0..).map(CoreId).zip(of_cores) {
                if let Some(store) = self.stores.at(core) {
                    report.store.look(store, usize::MAX);
                    report.tell_share();
                }
            }
        }
        StatsReport::merged(answers)
    }

    /// Remembers how this core's store is, if it is free: a script is about to use it.
    pub(crate) fn note_store(&mut self) {
        if !self.cross_core.lock.is_locked() {
            self.look_at_store(QUICKLY);
        }
    }

    /// Remembers how this core's store is, if it is here and no script uses it.
    pub(crate) fn look_at_store(&mut self, databases: usize) {
        let core = self.core();
        if self.scripts.job.is_none()
            && let Some(store) = self.stores.at(core)
        {
            self.stats.store_before.look(store, databases);
        }
    }

    /// Looks at all clients: for who asks by a command, and at each tick for the HTTP endpoint.
    pub(crate) fn take_census(&mut self) {
        self.stats.census = Census::default();
        for client in self.clients.iter() {
            self.stats.census.add(Census {
                blocked: u64::from(client.stall == Some(StallReason::Pause) || client.waiting.is_some()),
                bytes: client.memory() as u64,
                longest_input: client.input_bytes() as u64,
                longest_output: client.output_bytes() as u64,
            });
        }
    }

    /// This core's figures, with those of each command if they are wanted.
    pub(crate) fn report(&mut self, commands: bool) -> StatsReport {
        if !self.cross_core.lock.is_locked() {
            self.look_at_store(usize::MAX);
        }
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
                prefixes: self.push.invalidations.every_prefix().len(),
            },
        };
        self.note_memory(report.census.bytes);
        report.peak_bytes = self.cron.peak_memory;
        report.tell_share();
        report
    }

    pub(crate) fn reset_stats(&mut self) {
        // What has changed since the last snapshot stays so.
        self.stats.counters = Counters { changed: self.stats.counters.changed, ..Counters::default() };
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
