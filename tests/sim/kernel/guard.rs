//! Stops the run when a system call bypasses the simulated kernel, so that a simulation can neither depend on the real machine
//! nor touch its files and sockets.

use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_K, BPF_LD, BPF_RET, BPF_W, c_int, c_long, c_void, siginfo_t, sock_filter};

/// The system calls that are needed by the allocators, by tracing, and by the real threads that lend their thread-local storage
/// to simulated threads (`fiber.rs`).
const ALLOWED: &[c_long] = &[
    libc::SYS_brk,
    libc::SYS_mmap,
    libc::SYS_mremap,
    libc::SYS_munmap,
    libc::SYS_mprotect,
    libc::SYS_madvise,
    libc::SYS_getrandom,
    libc::SYS_clock_gettime,
    libc::SYS_getcpu,
    libc::SYS_clone,
    libc::SYS_clone3,
    libc::SYS_set_robust_list,
    libc::SYS_rseq,
    libc::SYS_sched_getaffinity,
    libc::SYS_futex,
    libc::SYS_ppoll,
    libc::SYS_rt_sigaction,
    libc::SYS_rt_sigprocmask,
    libc::SYS_rt_sigreturn,
    libc::SYS_gettid,
    libc::SYS_getpid,
    libc::SYS_tgkill,
    libc::SYS_write,
    libc::SYS_exit_group,
    // For `fork.rs`.
    libc::SYS_wait4,
    libc::SYS_setitimer,
    libc::SYS_prctl,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_arch_prctl,
];

/// The offset of `si_syscall` in `siginfo_t`, in units of `c_int`.
const SI_SYSCALL: usize = 6;

extern "C" fn report(_: c_int, info: *mut siginfo_t, _: *mut c_void) {
    // SAFETY: the kernel passes the full structure for SIGSYS.
    let number = unsafe { info.cast::<c_int>().add(SI_SYSCALL).read() };
    let at = super::location();
    super::finish(
        &format!("{at} system call {number} is not simulated: add its function to tests/sim/kernel/libc"),
        false,
    );
}

/// Returns whether `SIM_BACKTRACE` is set. Setting it disables the seccomp filter, because producing a backtrace requires reading
/// the real executable file.
pub fn wants_backtrace() -> bool {
    std::env::var_os("SIM_BACKTRACE").is_some()
}

/// Applies the seccomp filter to the calling thread.
pub fn install() {
    if wants_backtrace() {
        return;
    }
    let instruction = |code: u32, jf, k| sock_filter { code: code as u16, jt: 0, jf, k };
    let mut filter = vec![instruction(BPF_LD | BPF_W | BPF_ABS, 0, 0)];
    for number in ALLOWED {
        filter.push(instruction(BPF_JMP | BPF_JEQ | BPF_K, 1, *number as u32));
        filter.push(instruction(BPF_RET | BPF_K, 0, libc::SECCOMP_RET_ALLOW));
    }
    filter.push(instruction(BPF_RET | BPF_K, 0, libc::SECCOMP_RET_TRAP));
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    // SAFETY: a zeroed `sigaction` is valid, and the kernel copies the program during the call.
    unsafe {
        // Limit the C library's allocator to one arena. Creating more would read /sys, which the filter forbids.
        libc::mallopt(libc::M_ARENA_MAX, 1);
        let mut action: libc::sigaction = std::mem::zeroed();
        (action.sa_sigaction, action.sa_flags) = (report as *const () as usize, libc::SA_SIGINFO);
        assert_eq!(libc::sigaction(libc::SIGSYS, &action, std::ptr::null_mut()), 0);
        assert_eq!(libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), 0);
        assert_eq!(libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &program), 0, "seccomp is required");
    }
}
