//! Collects the metrics of one core's subsystems, and sums the metrics of all cores for INFO.

use crate::Plane;
use crate::message::ThreadId;
use crate::message::query::{Answer, Query, StatsQuery};
use crate::message::stats::{Counters, NodeReport, NodeState, SaveFacts, StatsReport};
use crate::request::Done;
use coreslot_base::escape;
use coreslot_base::ids::{ClientSlot, CoreId};
use coreslot_command::stats::CommandStats;
use coreslot_resp::Reply;
use std::fmt::Write;

/// Adds a line of INFO: a field and its value.
pub(crate) fn field(out: &mut String, name: &str, value: impl std::fmt::Display) {
    out.extend([name, ":"]);
    let start = out.len();
    let _ = write!(out, "{value}");
    if !out.as_bytes()[start..].iter().all(|byte| matches!(byte, b' '..=b'~')) {
        let text = out.split_off(start);
        out.push_str(&escape::line(&text));
    }
    out.push_str("\r\n");
}

/// INFO reports cached key counts while the shard is locked or a script runs. The cache is refreshed before each lock and script,
/// but only for this many databases, so that the refresh stays fast.
const QUICK_SCAN_DATABASES: usize = 64;

impl StatsReport {
    /// Sums the cores' reports.
    #[doc(hidden)]
    pub fn merged(answers: Vec<Answer>) -> StatsReport {
        let mut parts = Vec::new();
        let mut of_bus = None;
        for answer in answers {
            match answer {
                Answer::StatsReport(report) => parts.push(*report),
                Answer::Replication(replication) => of_bus = Some(*replication),
                _ => {}
            }
        }
        let mut parts = parts.into_iter();
        let mut sum = parts.next().expect("this core always answers");
        parts.for_each(|part| sum.add(part));
        (sum.node, sum.saves) = of_bus.unwrap_or_default();
        sum
    }
}

impl Plane {
    /// Returns this core's metrics, optionally with per-command statistics.
    pub(crate) fn report(&mut self, commands: bool) -> StatsReport {
        if !self.cross_core.lock.is_locked()
            && let (None, Some(store)) = (&self.scripts.job, self.stores.at(self.options.core))
        {
            self.stats.store.update(store);
            self.stats.counters.search = coreslot_search::Totals::of(store);
            self.stats.store.snapshot_bytes += self.replication.snapshots.buffered_bytes() as u64;
        }
        self.stats.counters.hops += self.outbox.take_forwarded();
        self.stats.counters.active_cores = self.options.common.active.count(self.options.owners.active());

        let state = NodeState {
            facts: self.options.facts.clone(),
            settings: self.settings.clone(),
            topology: self.topology.clone(),
            owners: self.options.owners.clone(),
            unix_us: (self.options.wall_clock)(),
            mono_ms: self.now.mono_ns / 1_000_000,
            loading: self.role.state().loading,
            async_loading: self.role.state().loading_beside,
            pause: self.holds.node_pauses().next(),
            prefixes: self.push.invalidations.every_prefix().len(),
        };
        let mut report = StatsReport {
            counters: Counters { denied: self.access.denied(), ..self.stats.counters.clone() },
            rates: self.cron.rates(),
            clients: self.clients.len() as u64,
            census: self.stats.census(),
            local_ttls: self.replication.local_ttls.len() as u64,
            migrate_connections: self.cross_core.migrations.kept() as u64,
            proxy: self.proxy.stats(),
            acks: self.replication.confirmations.stats(),
            scripts: self.scripts.runtime.facts(),
            trackers: self.push.invalidations.client_count() as u64,
            peak_bytes: self.memory.usage.peak(),
            store: self.stats.store.clone(),
            // Only core 0 reports these node-wide counts, because the reports are summed.
            pubsub: if self.core().0 == 0 { self.options.common.subscribers.counts() } else { (0, 0, 0) },
            commands: if commands { self.stats.commands.clone() } else { CommandStats::new(0) },
            errors: self.stats.errors.clone(),
            node: NodeReport::default(),
            saves: SaveFacts::default(),
            cores: vec![self.stats.core_share()],
            state,
        };
        report.update_core_share();
        report
    }

    /// Caches the store's metrics before a script runs, unless the shard is locked.
    pub(crate) fn note_store(&mut self) {
        if !self.cross_core.lock.is_locked() {
            self.cache_store_metrics();
        }
    }

    /// Caches the metrics of this core's store, if the store is present and no script is running.
    pub(crate) fn cache_store_metrics(&mut self) {
        if let (None, Some(store)) = (&self.scripts.job, self.stores.at(self.options.core)) {
            self.stats.store.update_counts(store, QUICK_SCAN_DATABASES);
        }
    }

    /// Handles CONFIG RESETSTAT.
    pub(crate) fn reset_stats(&mut self) {
        self.stats.reset();
        self.access.reset_stats();
        self.proxy.reset_stats();
        self.replication.confirmations.reset_stats();
        self.outbox.take_forwarded();
        self.sync_store();
    }
}

/// Sums the reports of `threads` and replies with `write`. Includes per-command statistics if `commands` is set.
pub(super) fn reply_from_report(
    plane: &mut Plane,
    at: ClientSlot,
    threads: impl Iterator<Item = ThreadId>,
    commands: bool,
    write: impl FnOnce(&StatsReport, &mut Reply<'_>) + 'static,
) -> Done {
    collect(plane, at, threads, Query::Stats(StatsQuery::Report { commands }), move |plane, report| {
        plane.respond(at, |reply| write(report, reply))
    })
}

pub(super) fn collect(
    plane: &mut Plane,
    at: ClientSlot,
    threads: impl Iterator<Item = ThreadId>,
    query: Query,
    next: impl FnOnce(&mut Plane, &StatsReport) -> Done + 'static,
) -> Done {
    plane.ask(at, threads, query, move |plane, mut answers| {
        // A transaction or script sees current values for the shards it holds.
        for (answer, core) in answers.iter_mut().zip((0..).map(CoreId)) {
            if let (Answer::StatsReport(report), true) = (answer, plane.transacting(at))
                && let Some(store) = plane.stores.at(core)
            {
                report.store.update(store);
                report.counters.search = coreslot_search::Totals::of(store);
                report.update_core_share();
            }
        }
        next(plane, &StatsReport::merged(answers))
    })
}
