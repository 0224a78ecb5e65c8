//! Group commit: locks the [commit log](coreslot_replication::commit), changes it, and does the resulting work outside the lock.
//!
//! At the end of its turn, a data core submits its log batch. If that batch is the last one of a round, the core also
//! *interleaves* the round: it sorts the commands from all cores back into input order. The AOF and each replica have a writer
//! with its own thread, which writes all pending data. If a writer is idle and little is pending, the core does the write
//! itself, which saves two context switches. Replies wait until their batch is *committed*: written to the AOF and sent to the
//! replicas.

use super::wake::Waker;
use coreslot_base::lock::lock;
use coreslot_base::simulation::{RarePath, Threshold};
use coreslot_mesh::watermark::Watermark;
use coreslot_replication::commit::{CommitLog, Effort, Progress, SharedLog, Work};
use smallvec::SmallVec;
use std::sync::{Arc, Mutex};

/// The maximum bytes of the log that the bus core sends on its own thread: enough for a PING or a REPLCONF GETACK.
const CONTROL_BYTES: usize = 64;

/// The commit log and its committed position, shared by all threads of a node.
pub struct GroupCommit {
    log: SharedLog,
    committed: Watermark,
    /// The wakers of sleeping data cores, each with the log position whose commit the core is waiting for.
    sleepers: Mutex<Vec<(u64, Arc<Waker>)>>,
    bus: Waker,
}

impl GroupCommit {
    /// Creates an empty log. `bus` wakes the bus core.
    pub fn new(bus: Waker) -> Arc<GroupCommit> {
        let (log, committed, sleepers) = Default::default();
        Arc::new(GroupCommit { log, committed, sleepers, bus })
    }

    /// Returns the log. A change through this handle takes effect with the next [`commit`](Self::commit).
    pub fn log(&self) -> &SharedLog {
        &self.log
    }

    /// Returns the committed position.
    #[inline]
    pub fn committed(&self) -> u64 {
        self.committed.get()
    }

    /// Wakes the bus core.
    pub fn wake_bus(&self) {
        self.bus.ring();
    }

    /// Applies `change` to the log, interleaves any completed rounds, and starts the writes to the sinks (the AOF and the
    /// replicas). `effort` limits how much of that I/O this thread does itself.
    pub fn commit<T>(&self, effort: Effort, change: impl FnOnce(&mut CommitLog) -> T) -> T {
        let (result, mut work) = self.update(|log| (change(log), log.take_work()));
        let mut sinks = std::mem::take(&mut work.sinks);
        while let Some(job) = work.jobs.pop() {
            let pieces = job.run();
            let Work { jobs, sinks: more } = self.update(|log| {
                log.finish(&job, pieces);
                log.take_work()
            });
            work.jobs.extend(jobs);
            sinks.extend(more);
        }
        let limit = if effort == Effort::Send { CONTROL_BYTES } else { Threshold::InlineCommit.get() };
        for (sink, size) in sinks {
            RarePath::CommitDelegated.reached_if(size > limit);
            sink.drive(if size > limit { Effort::Delegate } else { effort });
        }
        result
    }

    /// Applies `change` to the log, then wakes the threads that were waiting for the resulting progress. The AOF and replica
    /// writers call this to report what they have written.
    pub fn update<T>(&self, change: impl FnOnce(&mut CommitLog) -> T) -> T {
        let (result, Progress { committed, wakes_bus }) = self.serial_step(change);
        if let Some(position) = committed {
            self.committed.raise(position);
            let due: SmallVec<[_; 4]> = lock(&self.sleepers).extract_if(.., |(at, _)| *at <= position).collect();
            due.into_iter().for_each(|(_, waker)| waker.ring());
        }
        if wakes_bus {
            self.bus.ring();
        }
        result
    }

    /// Runs `change` under the log's lock. `scripts/bench` looks for this function's name to measure the time spent under the
    /// lock.
    #[inline(never)]
    fn serial_step<T>(&self, change: impl FnOnce(&mut CommitLog) -> T) -> (T, Progress) {
        let mut log = lock(&self.log);
        (change(&mut log), log.take_progress())
    }

    /// Arranges to ring `waker` once `position` is committed, replacing any earlier request for that waker. Returns false if
    /// `position` is already committed.
    pub fn wake_at(&self, position: u64, waker: &Arc<Waker>) -> bool {
        let mut sleepers = lock(&self.sleepers);
        sleepers.retain(|(_, other)| !Arc::ptr_eq(other, waker));
        // No wakeup is lost, because `update` raises `committed` before it locks `sleepers`: either this check sees the new
        // position, or `update` finds this waker.
        let waits = self.committed() < position;
        sleepers.extend(waits.then(|| (position, waker.clone())));
        waits
    }
}
