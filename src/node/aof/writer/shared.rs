//! The AOF task queue, and the choice of the thread that processes it.
//!
//! One thread at a time *drives* the writer, that is, executes its tasks. The driver is normally the AOF thread. If the queue
//! holds only one small *append* (a chunk of commands to write) and recent I/O was fast, the data core that submitted the
//! append writes it instead.
//!
//! The commit log adds appends without a lock, because it holds its own. **Invariant:** they enter the queue before any later task.

use super::Task;
use super::thread::Thread;
use bytes::Bytes;
use coreslot_base::lock::{lock, wait_until};
use coreslot_base::simulation::{RarePath, Threshold};
use coreslot_cores::commit::GroupCommit;
use coreslot_mesh::intake::Intake;
use coreslot_plane::recorder::{Cause, Recorder};
use coreslot_replication::commit::disk::DiskSink;
use coreslot_replication::commit::{Effort, SharedLog, Sink};
use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

/// How often the AOF thread wakes up while a write or a periodic fsync is pending.
const TICK: Duration = Duration::from_millis(100);

/// After any I/O that takes longer than this, data cores leave all AOF writes to the AOF thread for [`SLOW_BACKOFF`].
const SLOW: Duration = Duration::from_millis(20);
const SLOW_BACKOFF: Duration = Duration::from_secs(5);

pub(super) struct Shared {
    /// The writer's state, locked by whichever thread currently drives the writer.
    state: Mutex<Thread>,
    queue: Mutex<Queue>,
    /// The appends that follow `queue`.
    appends: Intake<Append>,
    changed: Condvar,
    commit: Arc<GroupCommit>,
    recorder: OnceLock<Recorder>,
}

struct Append {
    chunks: Vec<Bytes>,
    number: u64,
    syncs: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Driver {
    #[default]
    None,
    DataCore,
    Thread,
}

#[derive(Default)]
struct Queue {
    tasks: VecDeque<Task>,
    driver: Driver,
    bytes: usize,
    /// Bytes that have left the queue, but are not in the file yet.
    buffered: usize,
    /// Whether so much AOF data is unwritten that client writes have to wait.
    is_behind: bool,
    /// Whether more tasks arrived while the previous ones were running. If so, data cores leave fsyncs to the AOF thread, where
    /// one fsync can cover several appends.
    is_contended: bool,
    /// Whether the AOF thread's timer expired while a data core was writing.
    is_timer_due: bool,
    slow_until: Option<Instant>,
}

impl Shared {
    pub fn new(state: Thread, commit: Arc<GroupCommit>) -> Shared {
        Shared {
            state: Mutex::new(state),
            queue: Mutex::default(),
            appends: Intake::default(),
            changed: Condvar::new(),
            commit,
            recorder: OnceLock::new(),
        }
    }

    pub fn set_recorder(&self, recorder: Recorder) {
        _ = self.recorder.set(recorder);
    }

    /// Tells the flight recorder of I/O that has just ended, if it could be part of a stall.
    pub fn record_io(&self, took: Duration) {
        if took > SLOW / 4
            && let Some(recorder) = self.recorder.get()
        {
            let now = coreslot_cores::clock::monotonic_ns();
            recorder.add_evidence(Cause::Fsync, now.saturating_sub(took.as_nanos() as u64)..now);
        }
    }

    /// Locks the queue, and moves the new appends into it.
    fn queue(&self) -> MutexGuard<'_, Queue> {
        let mut queue = lock(&self.queue);
        for Append { mut chunks, number, syncs } in self.appends.take() {
            queue.bytes += chunks.iter().map(Bytes::len).sum::<usize>();
            match queue.tasks.back_mut() {
                Some(Task::Append(earlier, last)) => {
                    earlier.append(&mut chunks);
                    *last = number;
                }
                _ => queue.tasks.push_back(Task::Append(chunks, number)),
            }
            queue.tasks.extend(syncs.then_some(Task::Sync(super::UNANSWERED)));
            self.update_backpressure(&mut queue);
        }
        queue
    }

    pub fn enqueue(&self, task: Task) {
        let mut queue = self.queue();
        queue.tasks.push_back(task);
        self.wake_thread(queue);
    }

    pub fn log(&self) -> SharedLog {
        self.commit.log().clone()
    }

    pub fn queued_bytes(&self) -> usize {
        self.queue().bytes
    }

    pub fn is_behind(&self) -> bool {
        self.queue().is_behind
    }

    fn wake_thread(&self, mut queue: MutexGuard<'_, Queue>) {
        if queue.driver == Driver::None {
            queue.driver = Driver::Thread;
            drop(queue);
            self.changed.notify_one();
        }
    }

    fn update_backpressure(&self, queue: &mut Queue) {
        let limit = Threshold::LogUnwritten.get() / if queue.is_behind { 2 } else { 1 };
        if queue.is_behind != (queue.bytes + queue.buffered > limit) {
            queue.is_behind = !queue.is_behind;
            self.commit.wake_bus();
        }
    }

    /// Runs the loop of the AOF thread.
    pub fn run(&self) {
        let (mut has_timer, mut tasks) = (false, VecDeque::new());
        loop {
            let is_mine = |queue: &Queue| queue.driver == Driver::Thread;
            let mut queue = wait_until(&self.changed, self.queue(), has_timer.then_some(TICK), is_mine);
            if queue.driver == Driver::DataCore {
                queue.is_timer_due = true;
                continue;
            }
            queue.driver = Driver::Thread;
            std::mem::swap(&mut tasks, &mut queue.tasks);
            queue.buffered += std::mem::take(&mut queue.bytes);
            drop(queue);
            let (mut state, began) = (lock(&self.state), Instant::now());
            for task in tasks.drain(..) {
                let is_last = matches!(task, Task::End);
                state.execute(task);
                if is_last {
                    return;
                }
            }
            state.finish_round();
            has_timer = state.needs_timer();
            self.end_round(state, began, false);
        }
    }

    /// Reports the completed appends to the commit log, and gives up the driver role. The AOF thread becomes the next driver if
    /// tasks are queued, its timer is due, or `needs_thread` is set.
    fn end_round(&self, mut state: MutexGuard<'_, Thread>, began: Instant, needs_thread: bool) {
        let (written, buffered, now) = (state.report(), state.sizes().waiting as usize, Instant::now());
        drop(state);
        let mut queue = self.queue();
        (queue.buffered, queue.is_contended) = (buffered, !queue.tasks.is_empty());
        if now - began > SLOW {
            queue.slow_until = Some(now + SLOW_BACKOFF);
        }
        self.update_backpressure(&mut queue);
        let needs_thread = std::mem::take(&mut queue.is_timer_due) || needs_thread;
        let next = if queue.is_contended || needs_thread { Driver::Thread } else { Driver::None };
        let was_core = std::mem::replace(&mut queue.driver, next) == Driver::DataCore;
        drop(queue);
        if was_core && next == Driver::Thread {
            self.changed.notify_one();
        }
        if let Some(number) = written {
            self.commit.report(move |log| log.disk().mark_written(number));
        }
        self.record_io(now - began);
    }
}

impl DiskSink for Shared {
    fn push(&self, chunks: &mut Vec<Bytes>, number: u64, syncs: bool) {
        self.appends.push(Append { chunks: std::mem::take(chunks), number, syncs });
    }
}

impl Sink for Shared {
    fn drive(&self, effort: Effort) {
        let mut queue = self.queue();
        if queue.driver != Driver::None || queue.tasks.is_empty() {
            return;
        }
        let is_one_append = queue.tasks.len() == 1 && matches!(queue.tasks[0], Task::Append(..));
        if effort < Effort::Write || !is_one_append || queue.bytes > Threshold::InlineCommit.get() {
            return self.wake_thread(queue);
        }
        let (mut state, began) = (lock(&self.state), Instant::now());
        let is_fast = queue.slow_until.is_none_or(|until| began > until);
        if !is_fast || !state.may_append_directly(effort == Effort::Sync && !queue.is_contended) {
            drop(state);
            return self.wake_thread(queue);
        }
        RarePath::AofWrittenByDataCore.reached();
        let append = queue.tasks.pop_front().expect("the queue has exactly one task");
        queue.buffered += std::mem::take(&mut queue.bytes);
        queue.driver = Driver::DataCore;
        drop(queue);
        let has_failed = !state.append_directly(append);
        // If the write failed, hand over to the AOF thread, which retries it.
        self.end_round(state, began, has_failed);
    }
}
