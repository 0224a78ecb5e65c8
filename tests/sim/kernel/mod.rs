//! A deterministic kernel for many machines: clocks, threads, sockets, disks and randomness, on one thread and from one seed.
//!
//! The test binary defines the C library's functions itself ([`libc`](self::libc)). This kernel handles the calls from simulated
//! threads, and all other calls go to the real library. Unmodified programs can therefore run as simulated processes. A seccomp
//! filter ([`guard`]) stops the run if a system call bypasses this kernel.
//!
//! A real process can run only one simulation, because a simulated process leaks its memory and threads when it is killed.
#![allow(unsafe_code)] // Replaces C functions, and switches stacks.

pub mod disk;
mod fiber;
pub mod fork;
mod guard;
mod libc;
pub mod network;
mod poller;
mod process;
mod scheduler;

use crate::chance::Chance;
use ::libc::{EPOLLIN, EPOLLOUT};
use disk::{Disk, Inode};
use fiber::Fiber;
use network::{Network, SocketId};
use poller::{Events, Poller};
use process::Process;
use scheduler::{Scheduler, ThreadId, Wait};
use std::collections::BTreeMap;
use std::fmt;
use std::net::Ipv4Addr;
use std::sync::Mutex;

/// One microsecond. All times in this kernel are in nanoseconds.
pub const US: u64 = 1000;
pub const MS: u64 = 1000 * US;
pub const SECOND: u64 = 1000 * MS;

/// The Unix time at which every simulation starts.
pub const EPOCH: u64 = 1_800_000_000 * SECOND;
const MAIN_STACK: usize = 8 << 20;

pub type HostId = usize;
pub type Pid = usize;
type Errno = i32;
type Body = Box<dyn FnOnce() + Send>;

/// What a descriptor refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Object {
    Console,
    Random,
    Socket(SocketId),
    Poller(u64),
    Counter(u64),
    File(u64),
}

struct Host {
    name: String,
    disk: Disk,
    /// The skew of the host's wall clock, in nanoseconds.
    clock_offset: i64,
    /// The latest time that its wall clock showed before a jump.
    latest_time: u64,
}

/// Callbacks through which checkers see a machine's I/O. They run on the thread that does the I/O.
#[derive(Clone, Copy)]
pub struct Taps {
    pub after_fsync: fn(HostId),
    pub on_io: fn(HostId, Io<'_>),
}

/// I/O that a machine is about to do, or input that it has just read.
#[derive(Clone, Copy)]
pub enum Io<'a> {
    /// Bytes for a machine. A socket pair has none.
    Send(Option<HostId>, &'a [u8]),
    Received(&'a [u8]),
    Write(Inode, &'a [u8]),
    Sync(Inode),
    /// A change to this directory entry.
    Entry(&'a [u8]),
}

fn tap(io: Io<'_>) {
    let (taps, host) = with(|kernel| (kernel.taps, kernel.host()));
    (taps.on_io)(host, io);
}

pub struct Kernel {
    scheduler: Scheduler,
    pub network: Network,
    chance: Chance,
    hosts: Vec<Host>,
    processes: Vec<Process>,
    /// The stack size and body of each thread that has not run yet.
    unstarted: BTreeMap<ThreadId, (usize, Body)>,
    taps: Taps,
    is_tracing: bool,
    /// A hash of every scheduling decision.
    fingerprint: u64,
}

static KERNEL: Mutex<Option<Kernel>> = Mutex::new(None);

/// Runs `main` as the first process of a simulation. `main` must exit the real process by calling [`finish`].
pub fn run(seed: u64, is_tracing: bool, taps: Taps, main: impl FnOnce() + Send + 'static) -> ! {
    let mut chance = Chance::new(seed);
    let mut kernel = Kernel {
        scheduler: Scheduler::new(chance.split()),
        network: Network::new(chance.split()),
        chance,
        hosts: Vec::new(),
        processes: Vec::new(),
        unstarted: BTreeMap::new(),
        taps,
        is_tracing,
        fingerprint: 0,
    };
    let host = kernel.add_host("test", Ipv4Addr::new(10, 0, 0, 1), 16 << 20);
    kernel.spawn(host, 1 << 20, main);
    *KERNEL.lock().unwrap() = Some(kernel);
    guard::install();
    let mut fibers: BTreeMap<ThreadId, Fiber> = BTreeMap::new();
    loop {
        let (thread, unstarted) = with(Kernel::next_thread);
        fibers.extend(unstarted.map(|(stack, body)| (thread, Fiber::new(stack, body))));
        if !fibers.get_mut(&thread).expect("the thread has a fiber").resume() {
            fibers.remove(&thread);
            with(|kernel| kernel.scheduler.exit(thread));
        }
    }
}

/// Prints `report` and exits the real process.
pub fn finish(report: &str, succeeded: bool) -> ! {
    print(report);
    // SAFETY: `_exit` takes no pointer. Unlike `exit`, it runs no destructors, and is not simulated.
    unsafe { ::libc::_exit(i32::from(!succeeded)) }
}

/// Returns the calling thread's backtrace, if `SIM_BACKTRACE` is set. The thread must call [`finish`] next.
pub fn backtrace() -> Option<String> {
    fiber::leave_simulation();
    guard::wants_backtrace().then(|| std::backtrace::Backtrace::force_capture().to_string())
}

/// Writes a line to the real standard output.
pub fn print(line: &str) {
    let line = format!("{line}\n");
    let mut bytes = line.as_bytes();
    while let count @ 1.. = libc::write_to_real_stdout(bytes) {
        bytes = &bytes[count as usize..];
    }
}

/// Runs `work` with the kernel locked. `work` must make no system call, because the lock is not reentrant.
pub fn with<T>(work: impl FnOnce(&mut Kernel) -> T) -> T {
    let mut guard = KERNEL.try_lock().expect("the kernel is not reentrant");
    let kernel = guard.as_mut().expect("a simulation is running");
    kernel.network.set_time(kernel.scheduler.now());
    let result = work(kernel);
    kernel.dispatch_edges();
    result
}

/// Returns the time since the start of the simulation.
pub fn now() -> u64 {
    with(|kernel| kernel.scheduler.now())
}

pub fn sleep(time: u64) {
    block(&[], Some(now() + time));
}

/// Sleeps for `time`, or until the next [`Kernel::ring`] of this bell.
pub fn sleep_until_rung(bell: usize, time: u64) {
    block(&[Wait::Bell(bell)], Some(now() + time));
}

/// Starts `work` as a thread of the first process. The caller continues once that has blocked, unless it was killed or paused.
pub fn interrupt(work: impl FnOnce() + Send + 'static) {
    with(|kernel| {
        let thread = kernel.spawn_thread(0, MAIN_STACK, Box::new(work));
        kernel.scheduler.hurry(thread);
    });
    sleep(1);
}

/// Records that the calling thread did useful work, and so is not spinning. Otherwise, the scheduler charges more and more
/// simulated time for the thread's consecutive empty polls.
pub fn made_progress() {
    with(|kernel| kernel.scheduler.made_progress());
}

/// Prints a line if tracing is enabled. This takes no simulated time, so tracing does not change the run.
pub fn trace(line: fmt::Arguments<'_>) {
    if let Some(prefix) = with(|kernel| kernel.is_tracing.then(|| kernel.location())) {
        print(&format!("{prefix} {line}"));
    }
}

/// Returns the current time, host and thread, or an empty string if the kernel is locked or not running.
pub fn location() -> String {
    KERNEL.try_lock().ok().and_then(|kernel| kernel.as_ref().map(Kernel::location)).unwrap_or_default()
}

/// Charges the calling thread about `cost` nanoseconds of simulated time. Other threads may run meanwhile.
fn spend(cost: u64) {
    if with(|kernel| kernel.scheduler.charge(cost, kernel.network.next_timer())) {
        fiber::suspend();
    }
}

fn block(waits: &[Wait], deadline: Option<u64>) {
    with(|kernel| kernel.scheduler.block(waits, deadline));
    fiber::suspend();
}

/// Exits the calling thread's process.
pub fn exit(status: i32) -> ! {
    with(|kernel| kernel.terminate(kernel.scheduler.process(), status));
    fiber::suspend();
    unreachable!("a thread of a dead process was resumed")
}

impl Kernel {
    /// Adds a machine whose sockets have buffers of `socket_buffer` bytes.
    pub fn add_host(&mut self, name: &str, address: Ipv4Addr, socket_buffer: usize) -> HostId {
        self.network.add_host(address, socket_buffer);
        self.hosts.push(Host {
            name: name.to_owned(),
            disk: Disk::new(self.chance.split()),
            clock_offset: 0,
            latest_time: 0,
        });
        self.hosts.len() - 1
    }

    pub fn disk(&mut self, host: HostId) -> &mut Disk {
        let time = self.wall_clock(host);
        let disk = &mut self.hosts[host].disk;
        disk.set_time(time);
        disk
    }

    pub fn set_clock_offset(&mut self, host: HostId, offset: i64) {
        self.hosts[host].latest_time = self.latest_wall_clock(host);
        self.hosts[host].clock_offset = offset;
    }

    /// Returns the latest Unix time that a machine's clock has ever shown.
    pub fn latest_wall_clock(&self, host: HostId) -> u64 {
        self.hosts[host].latest_time.max(self.wall_clock(host))
    }

    /// Starts a process that may open `open_files` descriptors, and powers on its machine. The process exits when `main` returns.
    pub fn spawn(&mut self, host: HostId, open_files: usize, main: impl FnOnce() + Send + 'static) -> Pid {
        self.network.set_power(host, true);
        self.processes.push(Process::new(host, self.scheduler.now(), open_files));
        let pid = self.processes.len() - 1;
        let body = move || {
            main();
            exit(0)
        };
        self.spawn_thread(pid, MAIN_STACK, Box::new(body));
        pid
    }

    fn spawn_thread(&mut self, pid: Pid, stack: usize, body: Body) -> ThreadId {
        let thread = self.scheduler.add(pid);
        self.unstarted.insert(thread, (stack, body));
        thread
    }

    /// Returns the exit status of a process that has exited.
    pub fn status(&self, pid: Pid) -> Option<i32> {
        self.processes[pid].status()
    }

    /// Sends SIGKILL.
    pub fn kill(&mut self, pid: Pid) {
        self.terminate(pid, 128 + ::libc::SIGKILL);
    }

    /// Turns off a machine: its processes die without closing their connections, and its page cache is lost.
    pub fn cut_power(&mut self, host: HostId) {
        let loses_all = self.chance.once_in(2);
        self.cut_power_losing(host, loses_all);
    }

    /// Like [`cut_power`](Self::cut_power). With `loses_all`, no unsynced change survives by luck.
    pub fn cut_power_losing(&mut self, host: HostId, loses_all: bool) {
        self.network.set_power(host, false);
        for pid in 0..self.processes.len() {
            if self.processes[pid].host() == host {
                self.kill(pid);
            }
        }
        self.disk(host).lose_power(loses_all);
    }

    /// Sends SIGSTOP.
    pub fn pause(&mut self, pid: Pid) {
        self.scheduler.pause(pid);
    }

    /// Sends SIGCONT.
    pub fn resume(&mut self, pid: Pid) {
        self.scheduler.resume(pid);
    }

    /// Adds up to `lag` to each system call and clock reading of the threads whose name starts with `prefix`.
    pub fn set_lag(&mut self, pid: Pid, prefix: &str, lag: u64) {
        self.scheduler.set_lag(pid, prefix, lag);
    }

    /// Writes to the socket `fd` of process `pid`, as a signal handler in that process would.
    pub fn write_as(&mut self, pid: Pid, fd: i32, bytes: &[u8]) {
        if let Ok(Object::Socket(socket)) = self.processes[pid].object(fd) {
            self.network.send(socket, bytes).expect("room for a signal");
        }
    }

    pub fn ring(&mut self, bell: usize) {
        self.scheduler.wake(Wait::Bell(bell), usize::MAX);
    }

    /// Removes the slowness that the seed has chosen for the threads, the network and the existing disks.
    pub fn calm(&mut self) {
        self.scheduler.calm();
        self.network.calm();
        self.hosts.iter_mut().for_each(|host| host.disk.calm());
    }

    pub fn current_pid(&self) -> Pid {
        self.scheduler.process()
    }

    pub fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    fn location(&self) -> String {
        let (now, host) = (self.scheduler.now(), &self.hosts[self.host()].name);
        format!("{:>4}.{:06} {:<18}", now / SECOND, now % SECOND / US, format!("{host}/{}", self.scheduler.name()))
    }

    /// Returns the calling thread's machine.
    pub fn host(&self) -> HostId {
        self.processes[self.current_pid()].host()
    }

    fn process(&mut self) -> &mut Process {
        &mut self.processes[self.scheduler.process()]
    }

    fn wall_clock(&self, host: HostId) -> u64 {
        (EPOCH + self.scheduler.now()).saturating_add_signed(self.hosts[host].clock_offset)
    }

    fn terminate(&mut self, pid: Pid, status: i32) {
        self.scheduler.kill(pid);
        self.processes[pid].terminate(status).into_iter().for_each(|socket| self.network.close(socket));
    }

    /// Delivers packets until a thread is due to run, and returns that thread. If the thread has not started yet, also returns
    /// its stack size and body.
    fn next_thread(&mut self) -> (ThreadId, Option<(usize, Body)>) {
        loop {
            let due = self.scheduler.next_due().expect("deadlock: every thread is blocked");
            if let Some(time) = self.network.next_timer().filter(|time| *time <= due) {
                self.scheduler.advance(time);
                self.network.set_time(time);
                self.network.run_timer();
                self.dispatch_edges();
            } else if let Some(thread) = self.scheduler.switch() {
                self.fingerprint =
                    (self.fingerprint.rotate_left(5) ^ due ^ thread as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
                return (thread, self.unstarted.remove(&thread));
            }
        }
    }

    fn dispatch_edges(&mut self) {
        for (socket, events) in self.network.take_edges() {
            let object = Object::Socket(socket);
            if let Some(pid) = self.processes.iter().rposition(|process| process.owns(object)) {
                self.notify(pid, object, events);
            }
        }
    }

    /// Wakes the threads that wait for an object, directly or through pollers.
    fn notify(&mut self, pid: Pid, object: Object, events: Events) {
        self.scheduler.wake(Wait::Object(object), usize::MAX);
        for poller in self.processes[pid].notify_pollers(object, events) {
            self.notify(pid, poller, EPOLLIN);
        }
    }

    fn readiness(&self, object: Object) -> Events {
        let process = &self.processes[self.current_pid()];
        let is_readable = match object {
            Object::Socket(socket) => return self.network.readiness(socket),
            Object::Poller(id) => process.poller(id).has_events(|inner| self.readiness(inner)),
            Object::Counter(_) => process.is_signalled(object),
            Object::Console | Object::Random | Object::File(_) => true,
        };
        if is_readable { EPOLLIN | EPOLLOUT } else { EPOLLOUT }
    }

    /// Returns up to `limit` events of a poller of the current process.
    fn collect_events(&mut self, id: u64, limit: usize) -> Vec<(Events, u64)> {
        let mut poller: Poller = std::mem::take(self.process().poller_mut(id));
        let events = poller.collect(limit, |object| self.readiness(object));
        *self.process().poller_mut(id) = poller;
        events
    }
}
