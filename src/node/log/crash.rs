//! Logs fatal signals, then lets the signal terminate the process.
//!
//! A signal handler must not allocate or lock, and it runs on the small alternate stack that the standard library gives
//! every thread. So it only sends a [`Crash`] to a reporter thread and waits for the acknowledgement. If none arrives, for
//! example because the crashed thread holds an allocator lock, the handler writes a minimal line itself.
#![allow(unsafe_code)] // Installing and running a signal handler.

use std::ffi::{CStr, CString, c_int, c_void};
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::sync::OnceLock;
use std::{fs, mem, ptr};

const SIGNALS: [c_int; 5] = [libc::SIGSEGV, libc::SIGBUS, libc::SIGILL, libc::SIGFPE, libc::SIGABRT];
/// How long the handler waits for the reporter thread.
const REPORT_TIMEOUT_MS: c_int = 3000;
/// A fault within this distance of the stack pointer is a stack overflow.
const STACK_MARGIN: usize = 64 * 1024;
const HEADLINE: &str = "coreslot crashed by signal: ";

static HANDLER: OnceLock<HandlerState> = OnceLock::new();

struct HandlerState {
    reporter: UnixStream,
    /// The value of `logfile`. A relative path stays correct because the working directory is always set to `dir`.
    log_file: CString,
}

/// The message from the signal handler to the reporter thread. It is sent as raw bytes, so all fields have the same type to avoid
/// padding.
#[repr(C)]
struct Crash {
    signal: usize,
    thread: usize,
    /// Nonzero if the kernel raised the signal for a faulting instruction.
    is_fault: usize,
    /// The faulting address, or the ID of the process that sent the signal.
    origin: usize,
    instruction: usize,
    stack: usize,
}

/// Installs the handlers. `report` is called at most once, on an ordinary thread. Call this after daemonizing.
pub(super) fn install(log_file: &[u8], report: fn(&str)) -> io::Result<()> {
    let (reporter, mut socket) = UnixStream::pair()?;
    let log_file = CString::new(log_file)?;
    HANDLER.get_or_init(|| HandlerState { reporter, log_file });
    std::thread::Builder::new().name("crash-report".into()).spawn(move || {
        // Block the signals on this thread: a handler running here would wait for its own thread to write the report.
        SIGNALS.into_iter().for_each(|signal| mask(libc::SIG_BLOCK, signal));
        let mut bytes = [0; size_of::<Crash>()];
        if socket.read_exact(&mut bytes).is_ok() {
            // SAFETY: the buffer has the size of a `Crash`, for which every bit pattern is valid.
            let crash = unsafe { bytes.as_ptr().cast::<Crash>().read_unaligned() };
            report(&crash.describe());
            let _ = socket.write_all(&[1]);
        }
    })?;
    for signal in SIGNALS {
        // SAFETY: a zeroed `sigaction` is valid. `handle` has the SA_SIGINFO signature and is async-signal-safe.
        let result = unsafe {
            let mut action: libc::sigaction = mem::zeroed();
            action.sa_sigaction = handle as *const () as usize;
            action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
            libc::sigfillset(&raw mut action.sa_mask);
            libc::sigaction(signal, &raw const action, ptr::null_mut())
        };
        if result != 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}

extern "C" fn handle(signal: c_int, info: *mut libc::siginfo_t, context: *mut c_void) {
    // SAFETY: with SA_SIGINFO the kernel passes valid pointers, and `si_code` selects the union member that is read.
    let crash = unsafe {
        let is_fault = (*info).si_code > 0;
        let origin = if is_fault { (*info).si_addr() as usize } else { (*info).si_pid() as usize };
        let (instruction, stack) = registers(&(*context.cast::<libc::ucontext_t>()).uc_mcontext);
        // Use the raw system call, because glibc has no `gettid` wrapper before 2.30.
        let thread = libc::syscall(libc::SYS_gettid) as usize;
        Crash { signal: signal as usize, thread, is_fault: is_fault.into(), origin, instruction, stack }
    };
    if let Some(state) = HANDLER.get() {
        let mut reply = libc::pollfd { fd: state.reporter.as_raw_fd(), events: libc::POLLIN, revents: 0 };
        // SAFETY: both pointers refer to live locals of the stated size.
        let reported = unsafe {
            libc::write(reply.fd, (&raw const crash).cast(), size_of::<Crash>());
            libc::poll(&raw mut reply, 1, REPORT_TIMEOUT_MS) > 0
        };
        if !reported {
            write_fallback(&state.log_file, signal);
        }
    }
    // SAFETY: these calls take no pointers and are async-signal-safe.
    unsafe {
        libc::signal(signal, libc::SIG_DFL);
        mask(libc::SIG_UNBLOCK, signal);
        libc::raise(signal);
        // Only reached as PID 1, which cannot be killed by a signal that it sends to itself.
        libc::_exit(128 + signal);
    }
}

fn mask(how: c_int, signal: c_int) {
    // SAFETY: a zeroed `sigset_t` is the empty set, and it outlives both calls.
    unsafe {
        let mut set: libc::sigset_t = mem::zeroed();
        libc::sigaddset(&raw mut set, signal);
        libc::pthread_sigmask(how, &raw const set, ptr::null_mut());
    }
}

/// Writes the headline to the log file, or to standard error if there is none, without allocating.
fn write_fallback(log_file: &CStr, signal: c_int) {
    let flags = libc::O_WRONLY | libc::O_APPEND | libc::O_CREAT | libc::O_NONBLOCK;
    // SAFETY: the path is NUL-terminated.
    let file = unsafe { libc::open(log_file.as_ptr(), flags, 0o666) };
    let mut target =
        libc::pollfd { fd: if file < 0 { libc::STDERR_FILENO } else { file }, events: libc::POLLOUT, revents: 0 };
    // SAFETY: the pointer refers to one live `pollfd`.
    if unsafe { libc::poll(&raw mut target, 1, 0) } <= 0 {
        // Skip the message: blocking on a full pipe would keep the crashed process alive.
        return;
    }
    for part in [HEADLINE, itoa::Buffer::new().format(signal), "\n"] {
        // SAFETY: pointer and length describe a live string.
        unsafe { libc::write(target.fd, part.as_ptr().cast(), part.len()) };
    }
}

/// Returns the instruction pointer and the stack pointer.
#[cfg(target_arch = "x86_64")]
fn registers(context: &libc::mcontext_t) -> (usize, usize) {
    (context.gregs[libc::REG_RIP as usize] as usize, context.gregs[libc::REG_RSP as usize] as usize)
}

#[cfg(target_arch = "aarch64")]
fn registers(context: &libc::mcontext_t) -> (usize, usize) {
    (context.pc as usize, context.sp as usize)
}

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
fn registers(_: &libc::mcontext_t) -> (usize, usize) {
    (0, usize::MAX)
}

impl Crash {
    fn describe(&self) -> String {
        let Crash { signal, origin, instruction, .. } = *self;
        let name = signal_hook::low_level::signal_name(signal as c_int).unwrap_or("unknown");
        let thread = fs::read_to_string(format!("/proc/self/task/{}/comm", self.thread)).unwrap_or_default();
        let cause = if self.is_fault == 0 {
            format!("sent by process {origin}")
        } else if origin.abs_diff(self.stack) < STACK_MARGIN {
            format!("stack overflow at address {origin:#x}")
        } else {
            format!("fault at address {origin:#x}")
        };
        let location = locate(instruction).unwrap_or_else(|| format!("{instruction:#x}"));
        let (thread, version) = (thread.trim_end(), coreslot_base::version::describe());
        format!("{HEADLINE}{signal} ({name}), {cause}, thread '{thread}', instruction {location}, version {version}")
    }
}

/// Returns `file+offset` for a code address, as `addr2line` needs it.
fn locate(address: usize) -> Option<String> {
    let maps = fs::read_to_string("/proc/self/maps").ok()?;
    let mut files = maps.lines().filter_map(|line| {
        let (start, end) = line.split_once(' ')?.0.split_once('-')?;
        let range = usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?;
        Some((range, &line[line.find('/')?..]))
    });
    let (_, file) = files.clone().find(|(range, _)| range.contains(&address))?;
    let (first, _) = files.find(|(_, other)| *other == file)?;
    Some(format!("{file}+{:#x}", address - first.start))
}
