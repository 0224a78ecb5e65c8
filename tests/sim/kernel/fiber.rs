//! Runs a simulated thread as a *fiber*: a coroutine with its own thread-local storage.
//!
//! The standard library, Tokio and jemalloc keep per-thread state, so coroutines cannot share one thread's storage. Each fiber
//! therefore borrows the storage of a real *donor* thread, which sleeps forever and never uses it. To do so, it runs with the
//! donor's *thread pointer*, the register value that locates a thread's storage.

use arch::{set_thread_pointer, sleep_forever, thread_pointer};
use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};
use std::cell::Cell;
use std::ffi::c_void;
use std::mem::{ManuallyDrop, MaybeUninit};
use std::ptr::null;

const DONOR_STACK: usize = 256 * 1024;

thread_local! {
    /// The current fiber's yielder. Null on a real thread.
    static YIELDER: Cell<*const Yielder<(), ()>> = const { Cell::new(null()) };
}

pub struct Fiber {
    /// Never dropped: a killed process runs no destructors.
    coroutine: ManuallyDrop<Coroutine<(), (), ()>>,
    thread_pointer: usize,
}

impl Fiber {
    pub fn new(stack_size: usize, body: impl FnOnce() + 'static) -> Fiber {
        let stack = DefaultStack::new(stack_size).expect("memory for a stack");
        let coroutine = Coroutine::with_stack(stack, |yielder: &Yielder<(), ()>, ()| {
            YIELDER.set(yielder);
            body();
        });
        Fiber { coroutine: ManuallyDrop::new(coroutine), thread_pointer: start_donor() }
    }

    /// Runs the fiber until it suspends itself. Returns false if it has finished instead.
    pub fn resume(&mut self) -> bool {
        let own = thread_pointer();
        // SAFETY: the donor never uses its storage again, and only this fiber borrows it.
        unsafe { set_thread_pointer(self.thread_pointer) };
        let result = self.coroutine.resume(());
        // SAFETY: this restores the caller's own storage.
        unsafe { set_thread_pointer(own) };
        matches!(result, CoroutineResult::Yield(()))
    }
}

/// Returns whether the caller is a simulated thread.
pub fn is_current() -> bool {
    !YIELDER.get().is_null()
}

/// Directs the calling thread's later C library calls to the real library instead of the simulated kernel.
pub fn leave_simulation() {
    YIELDER.set(null());
}

/// Suspends the current fiber, and returns control to the scheduler.
pub fn suspend() {
    // SAFETY: the yielder lives on this fiber's stack until its body returns.
    unsafe { YIELDER.get().as_ref() }.expect("only a fiber can be suspended").suspend(());
}

/// Starts a donor thread and returns its thread pointer. Uses `pthread_create` instead of `std::thread`, so that the donor's
/// thread-local storage is still unused.
fn start_donor() -> usize {
    extern "C" fn donate(slot: *mut c_void) -> *mut c_void {
        // SAFETY: `start_donor` passes a valid slot, and reads it only after the semaphore is posted.
        unsafe {
            let (pointer, ready) = &mut *slot.cast::<(usize, libc::sem_t)>();
            *pointer = thread_pointer();
            libc::sem_post(ready);
            loop {
                // Unlike the C library's `ppoll`, this raw system call touches no thread-local state. No signal is sent to a
                // donor.
                sleep_forever();
            }
        }
    }
    let (mut attributes, mut thread) = (MaybeUninit::uninit(), MaybeUninit::uninit());
    // SAFETY: each object is initialized by its C function before use. The slot is leaked, so the donor may keep using it.
    unsafe {
        let slot = Box::into_raw(Box::new((0_usize, std::mem::zeroed::<libc::sem_t>())));
        libc::sem_init(&raw mut (*slot).1, 0, 0);
        libc::pthread_attr_init(attributes.as_mut_ptr());
        libc::pthread_attr_setstacksize(attributes.as_mut_ptr(), DONOR_STACK);
        let error = libc::pthread_create(thread.as_mut_ptr(), attributes.as_ptr(), donate, slot.cast());
        assert_eq!(error, 0, "cannot start a thread: raise ulimit -u");
        while libc::sem_wait(&raw mut (*slot).1) != 0 {}
        (*slot).0
    }
}

#[cfg(target_arch = "x86_64")]
mod arch {
    use std::arch::asm;

    const HWCAP2_FSGSBASE: u64 = 2;
    const ARCH_SET_FS: usize = 0x1002;

    pub fn thread_pointer() -> usize {
        let pointer;
        // SAFETY: the x86-64 ABI guarantees that `fs:0` is readable and holds the thread pointer.
        unsafe { asm!("mov {}, fs:0", out(reg) pointer) };
        pointer
    }

    /// # Safety
    /// `pointer` must be the thread pointer of a live thread whose storage nothing else is using.
    pub unsafe fn set_thread_pointer(pointer: usize) {
        // SAFETY: the instruction is used only if the kernel has enabled it.
        unsafe {
            if libc::getauxval(libc::AT_HWCAP2) & HWCAP2_FSGSBASE != 0 {
                asm!("wrfsbase {}", in(reg) pointer);
            } else {
                asm!("syscall", inout("rax") libc::SYS_arch_prctl => _, in("rdi") ARCH_SET_FS, in("rsi") pointer,
                    out("rcx") _, out("r11") _);
            }
        }
    }

    pub fn sleep_forever() {
        // SAFETY: `ppoll` without descriptors and without a timeout accesses no memory.
        unsafe {
            asm!("syscall", inout("rax") libc::SYS_ppoll => _, in("rdi") 0, in("rsi") 0, in("rdx") 0, in("r10") 0,
                out("rcx") _, out("r11") _);
        }
    }
}

#[cfg(target_arch = "aarch64")]
mod arch {
    use std::arch::asm;

    pub fn thread_pointer() -> usize {
        let pointer;
        // SAFETY: reading this register has no effect.
        unsafe { asm!("mrs {}, tpidr_el0", out(reg) pointer) };
        pointer
    }

    /// # Safety
    /// `pointer` must be the thread pointer of a live thread whose storage nothing else is using.
    pub unsafe fn set_thread_pointer(pointer: usize) {
        // SAFETY: the caller guarantees that the storage is live and otherwise unused.
        unsafe { asm!("msr tpidr_el0, {}", in(reg) pointer) };
    }

    pub fn sleep_forever() {
        // SAFETY: `ppoll` without descriptors and without a timeout accesses no memory.
        unsafe { asm!("svc 0", in("x8") libc::SYS_ppoll, inout("x0") 0 => _, in("x1") 0, in("x2") 0, in("x3") 0) };
    }
}
