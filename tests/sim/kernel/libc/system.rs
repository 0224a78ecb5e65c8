//! Clocks, threads, futexes, randomness and process attributes.

use super::{CALL, bytes_mut, call, files, text};
use crate::kernel::scheduler::Wait;
use crate::kernel::{self, Errno, SECOND, block, now, spend, with};
use libc::{EAGAIN, EPERM, ETIMEDOUT, c_char, c_int, c_long, c_void, pthread_t, rlimit64, timespec};
use std::sync::atomic::{AtomicU32, Ordering};

const CLOCK_READ: u64 = 200;
const CPUS: usize = 8;
const MEMORY: u64 = 16 << 30;
const FIRST_PID: usize = 100;

pub fn nanoseconds(time: &timespec) -> u64 {
    (time.tv_sec as u64).saturating_mul(SECOND).saturating_add(time.tv_nsec as u64)
}

/// Returns the simulated monotonic time. It counts from the start of the calling process, as a real node's `monotonic_ns` does.
fn uptime() -> u64 {
    with(|kernel| kernel.scheduler.now() - kernel.process().started())
}

fn sleep(time: u64) -> Result<c_int, Errno> {
    const TIMER_SLACK: u64 = 50_000;
    kernel::sleep(time.min(u64::MAX / 2) + TIMER_SLACK);
    Ok(0)
}

fn futex(word: &AtomicU32, operation: c_int, value: u32, timeout: Option<&timespec>) -> Result<c_long, Errno> {
    let wait = Wait::Futex(word.as_ptr().addr());
    spend(CALL);
    let timeout = match operation & libc::FUTEX_CMD_MASK {
        libc::FUTEX_WAKE => return Ok(with(|kernel| kernel.scheduler.wake(wait, value as usize)) as c_long),
        libc::FUTEX_WAIT => timeout.map(nanoseconds),
        libc::FUTEX_WAIT_BITSET => timeout.map(|time| nanoseconds(time).saturating_sub(uptime())),
        other => panic!("futex operation {other} is not simulated"),
    };
    if word.load(Ordering::Relaxed) != value {
        return Err(EAGAIN);
    }
    let deadline = timeout.map(|timeout| now().saturating_add(timeout));
    block(&[wait], deadline);
    if deadline.is_some_and(|deadline| now() >= deadline) { Err(ETIMEDOUT) } else { Ok(0) }
}

pub fn fill_randomly(buffer: &mut [u8]) -> usize {
    with(|kernel| buffer.fill_with(|| kernel.chance.below(256) as u8));
    buffer.len()
}

fn limit(resource: u32) -> rlimit64 {
    let files = with(|kernel| kernel.process().open_files_limit()) as u64;
    let limit = if resource == libc::RLIMIT_NOFILE { files } else { libc::RLIM_INFINITY };
    rlimit64 { rlim_cur: limit, rlim_max: limit }
}

/// The start routine of a thread, and its argument.
struct Start(extern "C" fn(*mut c_void) -> *mut c_void, *mut c_void);

// SAFETY: the contract of `pthread_create` allows the routine and its argument to move to another thread.
unsafe impl Send for Start {}

impl Start {
    fn run(self) {
        self.0(self.1);
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn exit(status: c_int) -> ! {
    if kernel::fiber::is_current() {
        kernel::exit(status)
    }
    // SAFETY: this is the signature of `exit`.
    unsafe { real!(exit(c_int) -> !)(status) }
}

replace! {
    fn clock_gettime(clock: libc::clockid_t, time: *mut timespec) -> c_int {
        // Use the real coarse clock. jemalloc reads it with its locks held, at moments that depend on memory addresses, so
        // simulating it could suspend a lock holder and would make runs nondeterministic.
        if clock == libc::CLOCK_MONOTONIC_COARSE {
            return Ok(real!(clock_gettime(libc::clockid_t, *mut timespec) -> c_int)(clock, time));
        }
        spend(CLOCK_READ);
        let value = match clock {
            libc::CLOCK_REALTIME => with(|kernel| kernel.wall_clock(kernel.host())),
            libc::CLOCK_THREAD_CPUTIME_ID => with(|kernel| kernel.scheduler.usage().cpu),
            _ => uptime(),
        };
        time.write(timespec { tv_sec: (value / SECOND) as i64, tv_nsec: (value % SECOND) as i64 });
        Ok(0)
    }

    fn getrusage(who: c_int, usage: *mut libc::rusage) -> c_int {
        let sleeps = with(|kernel| kernel.scheduler.usage().sleeps);
        usage.write(libc::rusage { ru_nvcsw: sleeps as c_long, ..std::mem::zeroed() });
        Ok(0)
    }

    fn nanosleep(time: *const timespec, left: *mut timespec) -> c_int {
        sleep(nanoseconds(&*time))
    }

    fn clock_nanosleep(clock: libc::clockid_t, flags: c_int, time: *const timespec, left: *mut timespec) -> c_int {
        sleep(nanoseconds(&*time).saturating_sub(if flags == libc::TIMER_ABSTIME { uptime() } else { 0 }))
    }

    fn sched_yield() -> c_int {
        spend(with(|kernel| kernel.scheduler.idle_poll_cost()));
        Ok(0)
    }

    fn syscall(number: c_long, a: usize, b: usize, c: usize, d: usize, e: usize, f: usize) -> c_long {
        match number {
            libc::SYS_futex => futex(AtomicU32::from_ptr(a as *mut u32), b as c_int, c as u32, (d as *const timespec).as_ref()),
            libc::SYS_getrandom => Ok(fill_randomly(bytes_mut(a as *mut u8, b)) as c_long),
            libc::SYS_gettid => Ok(with(|kernel| kernel.scheduler.current()) as c_long),
            libc::SYS_renameat2 => files::rename_with(text(b as *const c_char), text(d as *const c_char), e as u32).map(c_long::from),
            libc::SYS_eventfd2 => super::descriptors::create_counter().map(c_long::from),
            _ => panic!("system call {number} is not simulated: add it here"),
        }
    }

    fn getrandom(buffer: *mut u8, length: usize, flags: u32) -> isize {
        Ok(fill_randomly(bytes_mut(buffer, length)) as isize)
    }

    fn pthread_create(
        thread: *mut pthread_t,
        attributes: *const libc::pthread_attr_t,
        routine: extern "C" fn(*mut c_void) -> *mut c_void,
        argument: *mut c_void
    ) -> c_int {
        let (start, mut stack) = (Start(routine, argument), 0);
        libc::pthread_attr_getstacksize(attributes, &mut stack);
        let id = call(|kernel| Ok(kernel.spawn_thread(kernel.current_pid(), stack, Box::new(|| start.run()))))?;
        thread.write(id as pthread_t);
        Ok(0)
    }

    fn pthread_join(thread: pthread_t, result: *mut *mut c_void) -> c_int {
        while !with(|kernel| kernel.scheduler.has_exited(thread as usize)) {
            block(&[Wait::Exit(thread as usize)], None);
        }
        Ok(0)
    }

    fn pthread_detach(thread: pthread_t) -> c_int {
        Ok(0)
    }

    fn pthread_setname_np(thread: pthread_t, name: *const c_char) -> c_int {
        with(|kernel| kernel.scheduler.set_name(String::from_utf8_lossy(text(name)).into_owned()));
        Ok(0)
    }

    // Reports that a signal stack is installed, so that `std` does not replace the real thread's signal stack.
    fn sigaltstack(new: *const libc::stack_t, old: *mut libc::stack_t) -> c_int {
        old.as_mut().into_iter().for_each(|old| old.ss_flags = 0);
        Ok(0)
    }

    // Treat `pause` as an exit. `std::process::exit` lets only its first caller in the real process call `exit`, and makes every
    // later caller wait in `pause`. All simulated processes share one real process, so their later exits arrive here.
    fn pause() -> c_int {
        kernel::exit(1)
    }

    fn getpid() -> c_int {
        Ok((FIRST_PID + with(|kernel| kernel.current_pid())) as c_int)
    }

    fn sched_getaffinity(pid: c_int, size: usize, set: *mut libc::cpu_set_t) -> c_int {
        (0..CPUS).for_each(|cpu| libc::CPU_SET(cpu, &mut *set));
        Ok(0)
    }

    fn sysinfo(info: *mut libc::sysinfo) -> c_int {
        ((*info).totalram, (*info).mem_unit) = (MEMORY, 1);
        Ok(0)
    }

    fn getrlimit64(resource: u32, old: *mut rlimit64) -> c_int {
        old.write(limit(resource));
        Ok(0)
    }

    // Never changes a limit: the soft limits already equal the hard limits, which an unprivileged process cannot raise.
    fn setrlimit64(resource: u32, new: *const rlimit64) -> c_int {
        if (*new).rlim_max > limit(resource).rlim_max { Err(EPERM) } else { Ok(0) }
    }
}
