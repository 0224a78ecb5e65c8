//! Decides when a core defragments its store, and how much CPU time it spends on defragmentation.
//!
//! A *cycle* consists of *passes* over the arena or the heap, which run in short steps. It starts when fragmentation reaches the
//! configured threshold, and uses the configured percentage of CPU time, its *effort*. If fragmentation pushes the node over
//! `maxmemory`, an *urgent* cycle starts even below the threshold. Its effort begins at [`URGENT_EFFORT`] and grows with the
//! excess memory. A higher effort leaves less time for clients, which slows down the writes that cause the fragmentation.

use coreslot_base::heap::{HeapStats, Relocator};
use coreslot_contract::settings::{DefragSettings, Settings};
use coreslot_mesh::shared_stats::{Counts, SharedStats};
use coreslot_storage::store::{HeapCursor, Store};

/// The percentage of CPU time spent on defragmentation when the node is above `maxmemory`, or after MEMORY PURGE.
pub const URGENT_EFFORT: u64 = 75;
/// Defragmentation becomes urgent once fragmentation pushes the node more than this percentage over `maxmemory`.
const TOLERATED_PERCENT: u64 = 3;
/// The minimum duration of a step, which applies on a lightly loaded core. A busy core takes longer steps, in proportion to the
/// duration of its turns.
const MIN_STEP_NS: u64 = 20_000;
const MAX_URGENT_STEP_NS: u64 = 5_000_000;
/// The maximum number of work units in a step. Ends the step even if the clock does not advance.
const MAX_UNITS_PER_STEP: usize = 4096;
const MS: u64 = 1_000_000;

/// Heap statistics shared by the data cores and the node's memory monitor.
#[derive(Clone)]
pub struct HeapGauge {
    stats: SharedStats<2>,
    limit: SharedStats<1>,
    purges: Counts,
    shortage: SharedStats<1>,
    is_watched: SharedStats<1>,
}

impl Default for HeapGauge {
    fn default() -> HeapGauge {
        HeapGauge {
            stats: SharedStats::new(1),
            limit: SharedStats::new(1),
            purges: Counts::new(1),
            shortage: SharedStats::new(1),
            is_watched: SharedStats::new(1),
        }
    }
}

impl HeapGauge {
    /// Publishes a measurement.
    pub fn publish(&self, stats: HeapStats) {
        self.stats.show(0, [stats.fragmented, stats.dirty]);
    }

    /// Returns the last measurement.
    pub fn stats(&self) -> HeapStats {
        let [fragmented, dirty] = self.stats.see(0);
        HeapStats { fragmented, dirty }
    }

    /// Returns `maxmemory`.
    pub fn limit(&self) -> u64 {
        self.limit.see(0)[0]
    }

    /// While the machine or the cgroup is nearly out of memory, returns the bytes that a snapshot may take nevertheless.
    #[doc(hidden)]
    pub fn shortage(&self) -> Option<u64> {
        self.shortage.see(0)[0].checked_sub(1)
    }

    #[doc(hidden)]
    pub fn set_shortage(&self, allowance: Option<u64>) {
        self.shortage.show(0, [allowance.map_or(0, |bytes| bytes + 1)]);
    }

    /// Returns whether a snapshot or transfer needs `shortage` to be current.
    #[doc(hidden)]
    pub fn is_watched(&self) -> bool {
        self.is_watched.see(0) == [1]
    }

    #[doc(hidden)]
    pub fn set_watched(&self, is_watched: bool) {
        self.is_watched.show(0, [is_watched.into()]);
    }

    /// Makes every core run a full defragmentation cycle, regardless of the settings.
    pub fn request_purge(&self) {
        self.purges.add(0, 1);
    }
}

/// Totals over all data cores.
#[derive(Clone, Copy)]
pub struct NodeSize {
    /// Bytes in use.
    pub bytes: u64,
    /// The number of data cores.
    pub cores: u64,
}

/// Fragmentation that a pass could not remove, because it lies in other cores' data, in buffers or in a snapshot.
#[derive(Default)]
struct Residue {
    bytes: u64,
    retry_at: u64,
}

impl Residue {
    fn subtract_from(&mut self, fragmented: u64, now: u64) -> u64 {
        self.bytes = if now < self.retry_at { self.bytes.min(fragmented) } else { 0 };
        fragmented - self.bytes
    }

    /// Treats the fragmentation found by the next measurement as unremovable until `retry_at`. That delay is long enough for
    /// repeated passes to use at most 0.1% of the CPU.
    fn accept(&mut self, now: u64, pass_ns: u64) {
        *self = Residue { bytes: u64::MAX, retry_at: now + (1000 * pass_ns).max(2000 * MS) };
    }
}

struct ArenaPass {
    cursor: usize,
    hits_before: u64,
}

#[derive(Default)]
struct HeapPass {
    cursor: HeapCursor,
    relocator: Relocator,
    /// The pass is considered ineffective if it moves no more than this many bytes.
    expected_bytes: u64,
}

#[derive(Default)]
struct Cycle {
    arena: Option<ArenaPass>,
    heap: Option<HeapPass>,
    effort: u64,
    /// The CPU percentage of an urgent or forced cycle. While it is set, `effort` and `credit_ns` are ignored.
    urgent_effort: Option<u64>,
    is_forced: bool,
    credit_ns: i64,
    spent_ns: u64,
    started_at: u64,
    /// The time that this turn had already taken when the plane last read its clocks. Set by `extend_turn`.
    earlier_ns: u64,
}

/// One core's defragmentation schedule.
pub struct Defragmenter {
    gauge: HeapGauge,
    purges: u64,
    checked_at: u64,
    next_check: u64,
    arena_residue: Residue,
    heap_residue: Residue,
    /// The heap measurement that was current when the last heap pass ended. It does not reflect that pass, so it must not start
    /// another cycle.
    outdated: HeapStats,
    cycle: Option<Cycle>,
}

/// Returns the percentage of CPU time to spend on `fragmented` bytes, or `None` if they are below the configured thresholds.
fn effort_for(settings: &DefragSettings, fragmented: u64, used: u64) -> Option<u64> {
    let ([lower, upper], [min, max]) = (settings.thresholds, settings.efforts);
    let above = (fragmented * 100 / used.max(1)).checked_sub(lower).filter(|_| fragmented >= settings.ignore_bytes)?;
    Some((min + above * max.saturating_sub(min) / upper.saturating_sub(lower).max(1)).min(max))
}

/// Returns the percentage of CPU time for an urgent cycle, or `None` if `fragmented` is within `allowed`. The time left for
/// clients is inversely proportional to the square of `fragmented / allowed`.
fn urgent_effort_for(fragmented: u64, allowed: u64) -> Option<u64> {
    (fragmented > allowed).then(|| 100 - ((100 - URGENT_EFFORT) * allowed / fragmented * allowed / fragmented).max(1))
}

impl Defragmenter {
    /// Creates an idle defragmenter.
    pub fn new(gauge: HeapGauge) -> Defragmenter {
        let (purges, (arena_residue, heap_residue, outdated)) = (gauge.purges.get(0), Default::default());
        Defragmenter { gauge, purges, checked_at: 0, next_check: 0, arena_residue, heap_residue, outdated, cycle: None }
    }

    /// Returns whether it is time for [`check`](Self::check).
    #[inline]
    pub fn is_check_due(&self, now: u64) -> bool {
        now >= self.next_check
    }

    /// Returns whether it is time for [`step`](Self::step).
    #[inline]
    pub fn wants_time(&self) -> bool {
        self.cycle.as_ref().is_some_and(|cycle| cycle.urgent_effort.is_some() || cycle.credit_ns > 0)
    }

    /// Measures fragmentation, and starts, paces or stops a cycle.
    pub fn check(&mut self, store: &mut Store, settings: &Settings, node: NodeSize, now: u64) {
        if self.gauge.limit() != settings.maxmemory {
            self.gauge.limit.show(0, [settings.maxmemory]);
        }
        let is_forced = std::mem::replace(&mut self.purges, self.gauge.purges.get(0)) != self.purges;
        // Estimate the node's totals by multiplying this core's metrics by the number of cores.
        let (heap_used, vacant) = store.heap_usage();
        let arena = self.arena_residue.subtract_from(store.arena_fragmented() as u64 * node.cores, now);
        let heap = if heap_used == 0 { 0 } else { self.gauge.stats().fragmented + vacant as u64 * node.cores };
        let heap = self.heap_residue.subtract_from(heap, now);
        let heap = if self.cycle.is_none() && self.gauge.stats() == self.outdated { 0 } else { heap };
        let (limit, fragmented, enabled) = (settings.maxmemory, arena + heap, settings.defrag.enabled);
        let allowed = limit
            .saturating_sub(node.bytes)
            .saturating_add(limit / 100 * TOLERATED_PERCENT)
            .max(node.bytes / 100 * TOLERATED_PERCENT);
        let urgent_effort = urgent_effort_for(fragmented, allowed.max(1 << 20)).filter(|_| enabled && limit > 0);
        let effort = effort_for(&settings.defrag, fragmented, node.bytes).filter(|_| enabled);
        if is_forced || urgent_effort.or(effort).is_some() {
            let cycle = self.cycle.get_or_insert_with(|| Cycle { started_at: now, ..Cycle::default() });
            (cycle.effort, cycle.is_forced) =
                (cycle.effort.max(effort.unwrap_or(settings.defrag.efforts[1])), cycle.is_forced || is_forced);
            if is_forced || arena > fragmented / 8 {
                cycle.arena.get_or_insert(ArenaPass { cursor: 0, hits_before: store.stats.defrag.hits });
            }
            if is_forced || heap > fragmented / 2 {
                cycle
                    .heap
                    .get_or_insert_with(|| HeapPass { expected_bytes: heap / node.cores / 8, ..HeapPass::default() });
            }
        }
        let elapsed = now.saturating_sub(std::mem::replace(&mut self.checked_at, now)).min(1000 * MS);
        self.next_check = now + if limit > 0 || self.cycle.is_some() { 2 * MS } else { 50 * MS };
        let Some(cycle) = &mut self.cycle else { return };
        cycle.urgent_effort = urgent_effort.or(cycle.is_forced.then_some(URGENT_EFFORT));
        cycle.credit_ns = (cycle.credit_ns + (elapsed * cycle.effort / 100) as i64).min(100 * MS as i64);
        let stats = &mut store.stats.defrag;
        stats.effort = cycle.urgent_effort.unwrap_or(cycle.effort);
        stats.current_ms = now.saturating_sub(cycle.started_at) / MS;
        if !enabled && !cycle.is_forced {
            self.finish(store);
        }
    }

    /// Records that this turn had already taken `busy_ns` when the clocks were reread. The next [`step`](Self::step) counts that
    /// time as part of the turn, and so runs longer.
    pub fn extend_turn(&mut self, busy_ns: u64) {
        self.cycle.iter_mut().for_each(|cycle| cycle.earlier_ns = busy_ns);
    }

    /// Runs one defragmentation step. Its duration is proportional to the time since `turn_started`. Returns the new value of
    /// [`wants_time`](Self::wants_time).
    pub fn step(&mut self, store: &mut Store, settings: &Settings, turn_started: u64, clock: fn() -> u64) -> bool {
        let Some(cycle) = &mut self.cycle else { return false };
        let (effort, longest) = match cycle.urgent_effort {
            Some(effort) => (effort, MAX_URGENT_STEP_NS),
            None => (cycle.effort, settings.defrag.step_us * 1000),
        };
        let started = clock();
        let turn_ns = started.saturating_sub(turn_started) + std::mem::take(&mut cycle.earlier_ns);
        let length = (turn_ns * effort / (100 - effort)).max(MIN_STEP_NS).min(longest);
        for _ in 0..MAX_UNITS_PER_STEP {
            if let Some(pass) = cycle.arena.take_if(|pass| !store.defrag_arena(&mut pass.cursor)) {
                if store.stats.defrag.hits == pass.hits_before {
                    self.arena_residue.accept(turn_started, 0);
                } else if store.arena_fragmented() > store.used_bytes() / 100 {
                    cycle.arena = Some(ArenaPass { cursor: 0, hits_before: store.stats.defrag.hits });
                }
            }
            if let Some(pass) = cycle.heap.take_if(|pass| !store.defrag_heap(&mut pass.cursor, &mut pass.relocator)) {
                let (pass_ns, moved) = (std::mem::take(&mut cycle.spent_ns), pass.relocator.moved().1);
                self.outdated = self.gauge.stats();
                if moved <= pass.expected_bytes {
                    self.heap_residue.accept(turn_started, pass_ns);
                } else if moved > store.heap_usage().0 as u64 / 8 {
                    // The pass moved many bytes, so run another: this one skipped the allocator's slabs that were fuller than
                    // average, but even those are probably sparse.
                    cycle.heap = Some(HeapPass::default());
                }
            }
            if cycle.arena.is_none() && cycle.heap.is_none() {
                self.finish(store);
                return false;
            }
            if clock() >= started + length {
                break;
            }
        }
        let spent = clock().saturating_sub(started);
        cycle.spent_ns += spent;
        cycle.credit_ns -= if cycle.urgent_effort.is_some() { 0 } else { spent as i64 };
        self.wants_time()
    }

    fn finish(&mut self, store: &mut Store) {
        let stats = &mut store.stats.defrag;
        stats.total_ms += std::mem::take(&mut stats.current_ms);
        (stats.effort, self.cycle) = (0, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn effort_rises_between_the_thresholds() {
        let effort = |megabytes: u64| effort_for(&Settings::default().defrag, megabytes << 20, 100 << 20);
        assert_eq!([9, 10, 55, 100, 400].map(effort), [None, Some(1), Some(13), Some(25), Some(25)]);
        assert_eq!(effort_for(&Settings::default().defrag, 1000, 10), None);
    }

    #[test]
    fn a_residue_is_ignored_until_its_retry() {
        let mut residue = Residue::default();
        residue.accept(0, 0);
        assert_eq!([100, 130, 40, 100].map(|bytes| residue.subtract_from(bytes, MS)), [0, 30, 0, 60]);
        assert_eq!(residue.subtract_from(100, 2000 * MS), 100);
    }

    #[test]
    fn backpressure_grows_with_fragmentation_but_never_stops_clients() {
        let efforts = [1000, 1001, 2000, 1 << 40].map(|fragmented| urgent_effort_for(fragmented, 1000));
        assert_eq!(efforts, [None, Some(77), Some(94), Some(99)]);
    }
}
