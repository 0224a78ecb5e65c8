//! Copies the whole simulation into a new real process. The original is unaffected: no simulated time passes.

use super::libc::real_system_call;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

/// Returns `None` in the copy. The original waits for the copy, and gets its status.
pub fn fork() -> Option<ExitStatus> {
    // The C library's `fork` would recycle the stacks of the donor threads, which hold the fibers' thread-local storage.
    // SAFETY: all other real threads sleep and hold no lock, so the copy does not need them.
    let child = unsafe { real_system_call(libc::SYS_clone, [libc::SIGCHLD as usize, 0]) };
    assert!(child >= 0, "cannot fork: raise ulimit -u");
    if child == 0 {
        limit_life();
        return None;
    }
    let mut status = 0;
    // SAFETY: the call only fills `status`.
    let reaped = unsafe { real_system_call(libc::SYS_wait4, [child as usize, &raw mut status as usize]) };
    assert_eq!(reaped, child);
    Some(ExitStatus::from_raw(status))
}

/// Makes the real process end with its parent, or when it has used so much CPU time that it must be in a livelock.
pub fn limit_life() {
    const CPU_SECONDS: i64 = 120;
    let time = libc::timeval { tv_sec: CPU_SECONDS, tv_usec: 0 };
    let timer = libc::itimerval { it_interval: time, it_value: time };
    // SAFETY: the calls only read `timer`.
    unsafe {
        real_system_call(libc::SYS_prctl, [libc::PR_SET_PDEATHSIG as usize, libc::SIGKILL as usize]);
        real_system_call(libc::SYS_setitimer, [libc::ITIMER_VIRTUAL as usize, &raw const timer as usize]);
    }
}
