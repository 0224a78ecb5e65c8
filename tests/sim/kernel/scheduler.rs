//! Virtual time, and which thread runs next.
//!
//! Every thread has its own virtual CPU. Computation is free, and each system call or clock reading costs a random amount of
//! time, during which other threads run. Those calls are therefore the only points of preemption.

use super::{MS, Object, Pid, US};
use crate::chance::Chance;
use std::collections::{BTreeMap, BTreeSet};

pub type ThreadId = usize;

/// What a blocked thread waits for. Wake-ups can be spurious.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Wait {
    Futex(usize),
    Object(Object),
    Exit(ThreadId),
    Bell(usize),
}

struct Thread {
    process: Pid,
    name: String,
    /// The thread's key in the run queue, if it is scheduled.
    queued: Option<(u64, u64)>,
    waits: Vec<Wait>,
    /// The maximum extra delay of each system call or clock reading, which simulates a slow thread.
    lag: u64,
    /// The number of consecutive polls that found nothing.
    idle_polls: u32,
    has_exited: bool,
    usage: Usage,
}

/// What a thread has used.
#[derive(Clone, Copy, Default)]
pub struct Usage {
    /// The time of its system calls and clock readings, including stalls.
    pub cpu: u64,
    pub sleeps: u64,
}

pub struct Scheduler {
    now: u64,
    chance: Chance,
    threads: Vec<Thread>,
    current: ThreadId,
    /// The run queue, ordered by due time and then by insertion.
    queue: BTreeMap<(u64, u64), ThreadId>,
    insertions: u64,
    waiters: BTreeMap<Wait, Vec<ThreadId>>,
    /// For each paused process, the threads that became runnable during the pause.
    paused: BTreeMap<Pid, BTreeSet<ThreadId>>,
    /// The average number of system calls and clock readings between random stalls, which simulate a thread losing its CPU.
    preemption: u64,
}

impl Scheduler {
    pub fn new(mut chance: Chance) -> Scheduler {
        Scheduler {
            now: 0,
            preemption: chance.pick(&[30, 300, 3000, 100_000]),
            chance,
            threads: Vec::new(),
            current: 0,
            queue: BTreeMap::new(),
            insertions: 0,
            waiters: BTreeMap::new(),
            paused: BTreeMap::new(),
        }
    }

    pub fn now(&self) -> u64 {
        self.now
    }

    pub fn current(&self) -> ThreadId {
        self.current
    }

    pub fn process(&self) -> Pid {
        self.threads[self.current].process
    }

    pub fn name(&self) -> &str {
        &self.threads[self.current].name
    }

    pub fn usage(&self) -> Usage {
        self.threads[self.current].usage
    }

    pub fn set_name(&mut self, name: String) {
        self.threads[self.current].name = name;
    }

    pub fn add(&mut self, process: Pid) -> ThreadId {
        let (name, waits) = ("main".into(), Vec::new());
        self.threads.push(Thread {
            process,
            name,
            queued: None,
            waits,
            lag: 0,
            idle_polls: 0,
            has_exited: false,
            usage: Usage::default(),
        });
        let (thread, delay) = (self.threads.len() - 1, self.chance.below(100 * US));
        self.schedule(thread, Some(self.now + delay));
        thread
    }

    /// Makes a thread due now.
    pub fn hurry(&mut self, thread: ThreadId) {
        self.schedule(thread, Some(self.now));
    }

    pub fn calm(&mut self) {
        self.preemption = u64::MAX;
    }

    /// Charges the current thread about `cost` nanoseconds. Returns whether the thread must suspend itself, because another
    /// thread or the next network timer (`timer`) is due within that time.
    pub fn charge(&mut self, cost: u64, timer: Option<u64>) -> bool {
        let mut until = self.now + cost / 2 + self.chance.below(cost + self.threads[self.current].lag);
        if self.chance.once_in(self.preemption) {
            let longest = self.chance.pick(&[10 * US, 30 * US, 100 * US, 2 * MS]);
            until += self.chance.below(longest);
        }
        self.threads[self.current].usage.cpu += until - self.now;
        let must_suspend = self.next_due().into_iter().chain(timer).any(|due| due <= until);
        if must_suspend {
            self.schedule(self.current, Some(until))
        } else {
            self.now = until
        }
        must_suspend
    }

    /// Returns the simulated time that an empty poll takes. It grows with consecutive empty polls, so that a thread that spins
    /// while waiting for a slow one uses little real time.
    pub fn idle_poll_cost(&mut self) -> u64 {
        let polls = &mut self.threads[self.current].idle_polls;
        *polls += 1;
        US << (*polls / 8).min(10)
    }

    pub fn made_progress(&mut self) {
        self.threads[self.current].idle_polls = 0;
    }

    /// Blocks the current thread, which must then suspend itself.
    pub fn block(&mut self, waits: &[Wait], deadline: Option<u64>) {
        self.made_progress();
        self.threads[self.current].usage.sleeps += 1;
        self.schedule(self.current, deadline.map(|deadline| deadline.max(self.now)));
        waits.iter().for_each(|wait| self.waiters.entry(*wait).or_default().push(self.current));
        self.threads[self.current].waits = waits.to_vec();
    }

    /// Wakes at most `count` of the threads that are blocked on `wait`. Returns the number of threads woken.
    pub fn wake(&mut self, wait: Wait, count: usize) -> usize {
        let woken: Vec<_> = self.waiters.get(&wait).into_iter().flatten().take(count).copied().collect();
        for thread in &woken {
            let latency = self.chance.within(US..=30 * US);
            self.schedule(*thread, Some(self.now + latency));
        }
        woken.len()
    }

    /// Removes a thread from all wait queues, and schedules it to run at `time`. If `time` is `None`, the thread is unscheduled.
    fn schedule(&mut self, id: ThreadId, time: Option<u64>) {
        let thread = &mut self.threads[id];
        for wait in thread.waits.drain(..) {
            let waiters = self.waiters.get_mut(&wait).expect("registered by `block`");
            waiters.retain(|other| *other != id);
            if waiters.is_empty() {
                self.waiters.remove(&wait);
            }
        }
        self.insertions += 1;
        if let Some(key) = std::mem::replace(&mut thread.queued, time.map(|time| (time, self.insertions))) {
            self.queue.remove(&key);
        }
        self.queue.extend(thread.queued.map(|key| (key, id)));
    }

    pub fn next_due(&self) -> Option<u64> {
        self.queue.first_key_value().map(|((time, _), _)| *time)
    }

    pub fn advance(&mut self, time: u64) {
        assert!(time >= self.now, "time went backwards");
        self.now = time;
    }

    /// Advances the clock to when the next thread is due, and switches to that thread. Returns `None` if its process is paused.
    pub fn switch(&mut self) -> Option<ThreadId> {
        let (&(time, _), &thread) = self.queue.first_key_value().expect("deadlock: every thread is blocked");
        self.advance(time);
        self.schedule(thread, None);
        if let Some(due) = self.paused.get_mut(&self.threads[thread].process) {
            due.insert(thread);
            return None;
        }
        self.current = thread;
        Some(thread)
    }

    pub fn exit(&mut self, thread: ThreadId) {
        self.schedule(thread, None);
        self.threads[thread].has_exited = true;
        self.wake(Wait::Exit(thread), usize::MAX);
    }

    pub fn has_exited(&self, thread: ThreadId) -> bool {
        self.threads[thread].has_exited
    }

    fn threads_of(&self, process: Pid) -> Vec<ThreadId> {
        (0..self.threads.len()).filter(|id| self.threads[*id].process == process && !self.has_exited(*id)).collect()
    }

    pub fn kill(&mut self, process: Pid) {
        self.paused.remove(&process);
        self.threads_of(process).into_iter().for_each(|thread| self.exit(thread));
    }

    pub fn pause(&mut self, process: Pid) {
        self.paused.entry(process).or_default();
    }

    pub fn resume(&mut self, process: Pid) {
        for thread in self.paused.remove(&process).unwrap_or_default() {
            let delay = self.chance.below(200 * US);
            self.schedule(thread, Some(self.now + delay));
        }
    }

    /// Slows down each thread of `process` that has a name starting with `prefix`.
    pub fn set_lag(&mut self, process: Pid, prefix: &str, lag: u64) {
        for id in self.threads_of(process) {
            if self.threads[id].name.starts_with(prefix) {
                self.threads[id].lag = lag;
            }
        }
    }
}
