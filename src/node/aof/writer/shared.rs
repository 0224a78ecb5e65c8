//! Shares the AOF between its thread and the data core that leads a commit. A data core writes only while no task is queued or
//! running, so it never overtakes one and never waits for one.

use super::thread::Thread;
use super::{Sizes, Task};
use crate::contract::log::LogMark;
use crate::cores::commit::{AofAppender, lock};
use std::sync::Mutex;
use std::sync::mpsc::{Receiver, Sender};
use std::time::Duration;

/// How often the thread checks its timers, while any is running.
const TICK: Duration = Duration::from_millis(100);
/// Tasks that share one write.
const TOGETHER: usize = 64;

pub(super) struct Shared {
    state: Mutex<Thread>,
    tasks: Sender<Task>,
    queued: Mutex<Queued>,
}

#[derive(Default)]
struct Queued {
    tasks: usize,
    bytes: usize,
    /// Bytes that have left the queue, but are not in the file yet.
    buffered: usize,
}

fn bytes_of(task: &Task) -> usize {
    match task {
        Task::Append(bytes, _) => bytes.len(),
        Task::Sync(Some(before), _) => bytes_of(before),
        _ => 0,
    }
}

impl Shared {
    pub fn new(state: Thread, tasks: Sender<Task>) -> Shared {
        Shared { state: Mutex::new(state), tasks, queued: Mutex::default() }
    }

    pub fn give(&self, task: Task) {
        let mut queued = lock(&self.queued);
        queued.tasks += 1;
        queued.bytes += bytes_of(&task);
        drop(queued);
        // Without the thread there is no event either, so nobody assumes success.
        let _ = self.tasks.send(task);
    }

    pub fn queued_bytes(&self) -> usize {
        lock(&self.queued).bytes
    }

    pub fn unwritten_bytes(&self) -> usize {
        let queued = lock(&self.queued);
        queued.bytes + queued.buffered
    }

    fn publish_buffered(&self, state: &Thread) {
        lock(&self.queued).buffered = state.sizes().waiting as usize;
    }

    pub fn sizes(&self) -> Option<Sizes> {
        self.state.try_lock().ok().map(|state| state.sizes())
    }

    /// The loop of the AOF thread.
    pub fn run(&self, tasks: &Receiver<Task>) {
        let mut has_timer = false;
        loop {
            let first = if has_timer { tasks.recv_timeout(TICK).ok() } else { tasks.recv().ok() };
            let mut state = lock(&self.state);
            for task in first.into_iter().chain(tasks.try_iter().take(TOGETHER)) {
                let mut queued = lock(&self.queued);
                queued.tasks -= 1;
                queued.bytes -= bytes_of(&task);
                queued.buffered += bytes_of(&task);
                drop(queued);
                let is_last = matches!(task, Task::End);
                state.carry_out(task);
                if is_last {
                    return;
                }
            }
            state.finish_round();
            self.publish_buffered(&state);
            state.wake_bus_core();
            has_timer = state.has_something_due();
        }
    }
}

impl AofAppender for Shared {
    fn append(&self, bytes: Vec<u8>, marks: &[LogMark], ordered: &mut dyn FnMut()) -> bool {
        let state = self.state.try_lock().ok();
        let Some(mut state) = state.filter(|state| lock(&self.queued).tasks == 0 && state.may_append_directly()) else {
            self.give(Task::Append(bytes, marks.to_vec()));
            ordered();
            return false;
        };
        ordered();
        let buffered = state.sizes().waiting;
        let is_done = state.append_directly(bytes);
        if state.sizes().waiting != buffered {
            self.publish_buffered(&state);
        }
        if !is_done {
            // The thread retries, and the cores learn of the failure before the replies leave.
            self.give(Task::Append(Vec::new(), marks.to_vec()));
        }
        is_done
    }
}
