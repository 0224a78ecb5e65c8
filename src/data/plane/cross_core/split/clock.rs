//! The time that commands on a core's keys see.
//!
//! All parts of a split command run at the time of their round's stamp. A core that is slow to reach its part must not expire keys
//! at a later time before that, or the command would find them gone, and their peers on other cores alive. So while parts are on
//! their way to a core, it runs each command at the time when that was sent or read. Otherwise it uses the wall clock.
//! New TTLs always count from the wall clock, so that they do not end early.
//!
//! If parts are on their way, work under shard locks runs at the time of its cut. **Invariant:** that time is no earlier than any
//! command that has run on them, and no later than any part that is yet to run. `scripts/check/order` checks keys with one deadline.

use coreslot_base::ids::CoreId;
use coreslot_base::limits::MAX_CORES;
use coreslot_base::simulation::RarePath;
use coreslot_mesh::shared_stats::{Counts, SharedStats};
use std::collections::VecDeque;

/// Keeps the cores' counters on different cache lines.
const STRIDE: usize = 16;

/// The node-wide state of the clocks.
#[derive(Clone)]
pub(crate) struct SharedTime {
    /// For each core, the unfinished batches with parts for it. A batch is counted before it gets its stamp.
    expected: Counts,
    /// Unix time minus monotonic time, in nanoseconds. It changes only if the wall clock is set.
    offset: SharedStats<1>,
}

impl Default for SharedTime {
    fn default() -> SharedTime {
        SharedTime { expected: Counts::new(MAX_CORES * STRIDE), offset: SharedStats::new(1) }
    }
}

/// One core's time for keys, in Unix milliseconds.
pub(crate) struct KeyClock {
    core: CoreId,
    shared: SharedTime,
    /// The monotonic clock in nanoseconds, and the wall clock in microseconds.
    clocks: [fn() -> u64; 2],
    reached: u64,
    /// The start of the turn. The parts that the turn's first look does not find have a later time.
    fenced: u64,
    /// The value of `fenced` when the offset was last checked.
    calibrated: u64,
    /// The stamps of the expected batches that have arrived, oldest first.
    arrived: VecDeque<u64>,
    /// The time of the last cut.
    cut: u64,
    /// While a locked store catches up, the time of its cut. Only parts advance the clock beyond it.
    limit: u64,
}

impl KeyClock {
    pub(super) fn new(core: CoreId, shared: SharedTime, clocks: [fn() -> u64; 2]) -> KeyClock {
        KeyClock {
            core,
            shared,
            clocks,
            reached: 0,
            fenced: 0,
            calibrated: u64::MAX,
            arrived: VecDeque::new(),
            cut: 0,
            limit: u64::MAX,
        }
    }

    fn expects_parts(&self) -> bool {
        self.expects_parts_on(self.core)
    }

    #[inline(always)]
    pub(super) fn begin_turn(&mut self, now_ms: u64) -> bool {
        std::mem::replace(&mut self.fenced, now_ms) != now_ms && {
            let expects_parts = self.expects_parts();
            self.reached = if expects_parts { self.reached.min(now_ms) } else { now_ms };
            expects_parts
        }
    }

    /// Returns the time for the message or input with this stamp.
    #[inline(always)]
    pub fn time(&mut self, now_ms: u64, stamp: u64) -> u64 {
        if now_ms > self.reached {
            self.advance(now_ms, stamp);
        }
        self.reached
    }

    #[cold]
    fn advance(&mut self, now_ms: u64, stamp: u64) {
        let now_ms = now_ms.min(self.limit).max(self.reached);
        self.reached = match self.expects_parts() {
            true => {
                let oldest = self.arrived.front().map_or(stamp, |first| stamp.min(*first));
                self.time_of(oldest).min(self.fenced).min(self.limit).max(self.reached)
            }
            false => now_ms,
        };
        RarePath::ClockHeldForPart.reached_if(self.reached < now_ms);
    }

    fn time_of(&mut self, stamp: u64) -> u64 {
        let [mut offset] = self.shared.offset.see(0);
        if std::mem::replace(&mut self.calibrated, self.fenced) != self.fenced {
            let [clock, wall_clock] = self.clocks;
            let (before, wall_ns, after) = (clock(), wall_clock() * 1000, clock());
            // The true offset is between these bounds. Keep the highest lower bound, so that no key expires early.
            let (least, most) = (wall_ns.saturating_sub(after), (wall_ns + 1000).saturating_sub(before));
            if !(least..=most).contains(&offset) {
                offset = least;
                self.shared.offset.show(0, [offset]);
            }
        }
        (stamp + offset) / 1_000_000
    }

    /// Records the time of a cut. Returns whether the caller must first fence the mesh, so that later parts have a later time.
    pub fn begin_cut(&mut self, now_ms: u64) -> bool {
        std::mem::replace(&mut self.cut, now_ms) != now_ms
    }

    pub fn cut_time(&self) -> u64 {
        self.cut
    }

    /// Keeps the clock from passing the time of a cut, until `unpin`.
    pub fn pin(&mut self, time: u64) {
        self.reached = self.reached.min(time);
        self.limit = time;
    }

    pub fn unpin(&mut self) {
        self.limit = u64::MAX;
    }

    pub fn expects_parts_on(&self, core: CoreId) -> bool {
        self.shared.expected.get(core.index() * STRIDE) > 0
    }

    /// Advances to the time at which a lock holder has used the store.
    pub fn follow(&mut self, time: u64) {
        self.reached = self.reached.max(time);
    }

    /// Records that this turn sends `core` a batch with parts.
    pub(super) fn announce(&self, core: CoreId) {
        self.shared.expected.add(core.index() * STRIDE, 1);
    }

    /// Records the arrival of an announced batch.
    pub fn arrive(&mut self, stamp: u64) {
        self.arrived.push_back(stamp);
    }

    /// Advances to the time of the oldest batch, which is about to run.
    pub fn enter(&mut self, stamp: u64) {
        debug_assert_eq!(self.arrived.front(), Some(&stamp), "rounds run in order");
        self.reached = self.time_of(stamp).max(self.reached);
    }

    /// Records that a batch is finished or refused.
    pub fn leave(&mut self, stamp: Option<u64>) {
        self.arrived
            .remove(self.arrived.iter().position(|other| Some(*other) == stamp).expect("the batch has arrived"));
        self.shared.expected.add(self.core.index() * STRIDE, -1);
    }

    /// Returns the number of batches that have arrived and are not finished.
    pub(super) fn unfinished(&self) -> usize {
        self.arrived.len()
    }
}
