//! Executes separable commands, such as MGET, and transactions on the cores that own their keys, without shard locks.
//!
//! ```text
//! MSET a 1 b 2 c 3  -- plan.rs -->  core 1: MSET a 1, MSET c 3  -- gathers.rs -->  +OK
//!                                   core 2: MSET b 2  (run.rs)
//! ```
//!
//! Each key or queued command is a *step*, and one core's steps are a *part*. The parts are hops of one [round](super::round), so
//! other clients and snapshots see all of them or none. They also share:
//!
//! - **One time**, so that no key expires between them (`clock.rs`).
//! - **One verdict.** The first core to reach a write admits or refuses it for all. The bus core's state changes are ordered with
//!   the rounds, and a core finishes its admitted parts before it becomes a replica or begins a load.
//! - **One unit in the log**, where the sequencer joins their steps.

mod clock;
mod plan;
mod run;
#[cfg(test)]
mod tests;

pub(crate) use clock::{KeyClock, SharedTime};
pub(crate) use plan::Plan;
pub(crate) use run::PartRun;

use super::gathers::Gathers;
use crate::message::{Message, Stalled};
use coreslot_base::ids::CoreId;
use coreslot_mesh::shared_stats::Counts;

/// The node-wide state of split work.
#[derive(Clone)]
pub(crate) struct SharedSplits {
    time: SharedTime,
    /// The number of cores that could not promise to finish a write soon.
    unready: Counts,
}

impl Default for SharedSplits {
    fn default() -> SharedSplits {
        SharedSplits { time: SharedTime::default(), unready: Counts::new(1) }
    }
}

/// One core's state of split work.
pub struct Splits {
    /// The time at which this core's keys expire.
    pub(crate) clock: KeyClock,
    /// The unanswered commands of this core's clients.
    pub(crate) gathers: Gathers,
    unready: Counts,
    is_ready: bool,
    /// Whether a change of the node's state waits for admitted parts.
    delays_change: bool,
}

impl Splits {
    pub(crate) fn new(core: CoreId, shared: &SharedSplits, clocks: [fn() -> u64; 2]) -> Splits {
        let (clock, unready) = (KeyClock::new(core, shared.time.clone(), clocks), shared.unready.clone());
        Splits { clock, gathers: Gathers::default(), unready, is_ready: true, delays_change: false }
    }

    /// Begins a turn at this Unix time. Returns whether the caller must [fence](coreslot_mesh::Endpoint::fence) the mesh before it
    /// looks for messages.
    #[inline(always)]
    pub fn begin_turn(&mut self, now_ms: u64) -> bool {
        self.clock.begin_turn(now_ms)
    }

    /// While a core is not ready, writes across cores take shard locks.
    pub(crate) fn set_ready(&mut self, is_ready: bool) {
        if std::mem::replace(&mut self.is_ready, is_ready) != is_ready {
            self.unready.add(0, if is_ready { -1 } else { 1 });
        }
    }

    /// Prepares for a state in which this core cannot write: cancels the `deferred` writes, or else delays the change.
    pub(crate) fn stop_writing(&mut self, deferred: &[Stalled]) {
        let is_cancelled = |stalled: &&Stalled| match &stalled.message {
            Message::Hop(batch) => batch.envelope.shares_time && batch.work.parts().all(|part| part.try_cancel()),
            _ => false,
        };
        self.delays_change = deferred.iter().filter(is_cancelled).count() < self.clock.unfinished();
    }

    pub(crate) fn delays_change(&self) -> bool {
        self.delays_change
    }

    /// Returns whether a change was delayed. The caller must then try it again.
    pub(crate) fn take_delay(&mut self) -> bool {
        std::mem::take(&mut self.delays_change)
    }

    /// Panics if a command awaits parts although this core has no hops in flight.
    pub(crate) fn check_invariants(&self, has_hops: bool) {
        assert!(has_hops || self.gathers.is_empty(), "a split command has outlived its parts");
    }
}
