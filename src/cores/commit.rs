//! Group commit: changes the [commit log](coreslot_replication::commit), and does the resulting work outside its lock.
//!
//! At the end of its turn, a data core submits its writes and tries the lock. If another thread has it, that thread absorbs the
//! writes, and the core goes on ([`intake`](coreslot_mesh::intake)). The thread that absorbs the end of a round also *interleaves*
//! the round: it sorts the commands from all cores back into input order. The AOF and each replica have a writer with its own
//! thread, which writes all pending data. If a writer is idle and little is pending, the core does the write itself, which saves two
//! context switches. Replies wait until their position is *committed*: written to the AOF and sent to the replicas.
//!
//! When many cores write at once, they leave all this to the `keeper`.

mod keeper;

use super::wake::Waker;
use coreslot_base::ids::CoreId;
use coreslot_base::limits::MAX_CORES;
use coreslot_base::lock::lock;
use coreslot_base::simulation::{RarePath, Threshold};
use coreslot_mesh::sleepers::Sleepers;
use coreslot_replication::commit::{CommitLog, Effort, Progress, SharedLog, Submitter, Work};
pub(crate) use keeper::Crowding;
use keeper::Keeper;
use std::sync::{Arc, MutexGuard, OnceLock};

/// How often in a row one thread absorbs submissions. It leaves the rest to the next core or the bus core.
const MAX_STEPS: usize = 8;

/// The maximum bytes of the log that the bus core sends on its own thread: enough for a PING or a REPLCONF GETACK.
const CONTROL_BYTES: usize = 64;

/// How many sleeping cores are woken by the thread that commits, and by each core that [relays](Sleepers) the wake-up.
const DIRECT_WAKEUPS: usize = 2;
const RELAYED_WAKEUPS: usize = 8;

/// The commit log and its committed position, shared by all threads of a node.
pub struct GroupCommit {
    log: SharedLog,
    submitter: Submitter,
    /// The committed position, and the data cores that wait for it.
    sleepers: Sleepers,
    wakers: [OnceLock<Waker>; MAX_CORES],
    bus: Waker,
    /// Started when it is first needed. `None` if that has failed.
    keeper: OnceLock<Option<Keeper>>,
}

impl GroupCommit {
    /// Creates an empty log. `bus` wakes the bus core.
    pub fn new(bus: Waker) -> Arc<GroupCommit> {
        let log = SharedLog::default();
        let (submitter, wakers) = (lock(&log).submitter().clone(), std::array::from_fn(|_| OnceLock::new()));
        Arc::new(GroupCommit {
            log,
            submitter,
            sleepers: Sleepers::new(MAX_CORES),
            wakers,
            bus,
            keeper: OnceLock::new(),
        })
    }

    pub(crate) fn add_core(&self, core: CoreId, waker: Waker) {
        self.wakers[core.index()].set(waker).expect("a core starts once");
    }

    #[inline]
    pub(crate) fn submitter(&self) -> &Submitter {
        &self.submitter
    }

    /// Returns the log, for the bus core. A change through this handle takes effect with the next [`commit`](Self::commit), and so
    /// do the submissions of the cores that found it locked.
    pub fn log(&self) -> &SharedLog {
        &self.log
    }

    /// Returns the committed position.
    #[inline]
    pub fn committed(&self) -> u64 {
        self.sleepers.position()
    }

    /// Wakes the bus core.
    pub fn wake_bus(&self) {
        self.bus.ring();
    }

    /// Applies `change` to the log, interleaves any completed rounds, and starts the writes to the sinks (the AOF and the
    /// replicas). `effort` limits how much of that I/O this thread does itself.
    pub fn commit<T>(&self, effort: Effort, change: impl FnOnce(&mut CommitLog) -> T) -> T {
        self.commit_locked(lock(&self.log), effort, change)
    }

    /// Like [`commit`](Self::commit), but leaves all I/O to the writers' threads.
    pub fn update<T>(&self, change: impl FnOnce(&mut CommitLog) -> T) -> T {
        self.commit(Effort::Delegate, change)
    }

    /// Like [`update`](Self::update), unless the log is locked.
    pub(crate) fn try_update<T>(&self, change: impl FnOnce(&mut CommitLog) -> T) -> Option<T> {
        let log = self.log.try_lock().ok()?;
        let Some(keeper) = self.busy_keeper() else { return Some(self.commit_locked(log, Effort::Delegate, change)) };
        // The keeper does small writes itself, so leave the work in the log, and make it take another step.
        let result = self.step(log, None, change);
        self.submitter.defer(|_| ());
        keeper.wake();
        Some(result)
    }

    fn busy_keeper(&self) -> Option<&Keeper> {
        self.keeper.get()?.as_ref().filter(|keeper| keeper.is_busy())
    }

    /// Makes the keeper commit what has been submitted. Returns false if there is no keeper.
    pub(crate) fn leave_to_keeper(self: &Arc<GroupCommit>) -> bool {
        self.keeper.get_or_init(|| Keeper::start(self.clone())).as_ref().map(Keeper::wake).is_some()
    }

    /// Applies `change` before any later update, without waiting for the lock. Writers report their progress this way.
    pub fn report(&self, change: impl FnOnce(&mut CommitLog) + Copy + Send + 'static) {
        if let Some(keeper) = self.busy_keeper() {
            self.submitter.defer(change);
            keeper.wake();
        } else if self.try_update(change).is_none() {
            self.submitter.defer(change);
            self.try_commit(Effort::Delegate);
        }
    }

    /// Commits what has been submitted. Returns false if it was left to another thread.
    pub(crate) fn try_commit(&self, effort: Effort) -> bool {
        self.perform(&mut Work::default(), effort)
    }

    fn commit_locked<T>(
        &self,
        log: MutexGuard<'_, CommitLog>,
        effort: Effort,
        change: impl FnOnce(&mut CommitLog) -> T,
    ) -> T {
        let mut work = Work::default();
        let result = self.step(log, Some(&mut work), change);
        self.perform(&mut work, effort);
        result
    }

    /// Runs jobs and absorbs submissions until none are left or the log is locked, and then drives the sinks.
    fn perform(&self, work: &mut Work, effort: Effort) -> bool {
        let mut steps = 0;
        let has_absorbed = loop {
            while let Some(job) = work.jobs.pop() {
                self.submitter.run(job);
            }
            if !self.submitter.has_pending() {
                break true;
            }
            if steps == MAX_STEPS {
                self.bus.ring();
                break true;
            }
            let Ok(log) = self.log.try_lock() else { break steps > 0 };
            self.step(log, Some(work), |_| ());
            steps += 1;
        };
        RarePath::CommitCombined.reached_if(!has_absorbed);
        drive_sinks(work, effort);
        has_absorbed
    }

    /// Absorbs once, and does the resulting work. The caller must check for further submissions.
    fn commit_once(&self) {
        let mut work = Work::default();
        self.step(lock(&self.log), Some(&mut work), |_| ());
        work.jobs.drain(..).for_each(|job| self.submitter.run(job));
        drive_sinks(&work, Effort::Write);
    }

    /// Changes the log, unlocks it, and wakes the threads that were waiting for the resulting progress.
    #[inline]
    fn step<T>(
        &self,
        mut log: MutexGuard<'_, CommitLog>,
        work: Option<&mut Work>,
        change: impl FnOnce(&mut CommitLog) -> T,
    ) -> T {
        let (result, Progress { committed, wakes_bus }) = serial_step(&mut log, work, change);
        if cfg!(debug_assertions) {
            // The simulator switches threads only in calls like this one, and would otherwise never find the log locked.
            crate::clock::monotonic_ns();
        }
        drop(log);
        if let Some(position) = committed {
            let limit = Threshold::BusyCore.scale(DIRECT_WAKEUPS);
            self.sleepers.raise_and_wake(position, limit, |core| self.wake_core(core));
        }
        if wakes_bus {
            self.bus.ring();
        }
        result
    }

    /// Arranges to wake `core` once `position` is committed, replacing its earlier request. Returns false if it already is.
    /// Either way, the core must call [`end_wait`](Self::end_wait) before it does other work.
    pub(crate) fn wake_at(&self, position: u64, core: CoreId) -> bool {
        self.sleepers.wait_for(core.index(), position)
    }

    pub(crate) fn wake_core(&self, core: usize) {
        self.wakers[core].get().into_iter().for_each(Waker::ring);
    }

    /// Ends the wait of `core`, and calls `wake` for the other cores that it must wake.
    pub(crate) fn end_wait(&self, core: CoreId, wake: impl FnMut(usize)) {
        self.sleepers.end_wait(core.index(), Threshold::BusyCore.scale(RELAYED_WAKEUPS), wake);
    }
}

fn drive_sinks(work: &Work, effort: Effort) {
    let limit = if effort == Effort::Send { CONTROL_BYTES } else { Threshold::InlineCommit.get() };
    for (sink, size) in &work.sinks {
        RarePath::CommitDelegated.reached_if(*size > limit);
        sink.drive(if *size > limit { Effort::Delegate } else { effort });
    }
}

/// Everything that runs under the log's lock. The benchmarks look for this function's name.
#[inline(never)]
fn serial_step<T>(
    log: &mut CommitLog,
    work: Option<&mut Work>,
    change: impl FnOnce(&mut CommitLog) -> T,
) -> (T, Progress) {
    log.absorb();
    let result = change(log);
    work.into_iter().for_each(|work| log.add_work(work));
    (result, log.take_progress())
}
