//! The C library's functions, as simulated threads see them.
//!
//! The linker prefers these definitions to the library's. `replace!` declares variadic functions with fixed arguments. That
//! works on both x86-64 and AArch64, where variadic arguments are passed in the same registers as fixed ones. Each function's C
//! contract guarantees that its pointer arguments are valid.

use super::{Errno, Kernel, US, spend, with};
use libc::{c_char, c_int, c_void};
use std::ffi::CStr;
use std::sync::atomic::{AtomicPtr, Ordering};

/// The typical simulated duration of a system call.
const CALL: u64 = US;

/// Defines replacements for C functions. A simulated thread runs the given body, which returns a `Result` whose error becomes
/// `errno`. Any other thread calls the real function.
macro_rules! replace {
    ($(fn $name:ident($($argument:ident: $type:ty),*) -> $returned:ty $body:block)*) => {$(
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $name($($argument: $type),*) -> $returned {
            use $crate::kernel::libc::Returned;
            #[allow(unused_unsafe, unused_variables)] // Many bodies need neither all arguments nor `unsafe`.
            unsafe fn simulated($($argument: $type),*) -> Result<$returned, $crate::kernel::Errno> {
                // SAFETY: the caller upholds the function's C contract.
                unsafe { $body }
            }
            // SAFETY: the caller upholds the function's C contract.
            unsafe {
                if $crate::kernel::fiber::is_current() {
                    return simulated($($argument),*).unwrap_or_else(Returned::from_errno);
                }
                real!($name($($type),*) -> $returned)($($argument),*)
            }
        }
    )*};
}

/// Returns a pointer to the C library's real function. Needs an `unsafe` block, because the given signature is not checked.
macro_rules! real {
    ($name:ident($($type:ty),*) -> $returned:ty) => {{
        static ADDRESS: std::sync::atomic::AtomicPtr<libc::c_void> = std::sync::atomic::AtomicPtr::new(std::ptr::null_mut());
        let address = $crate::kernel::libc::look_up(&ADDRESS, concat!(stringify!($name), "\0"));
        std::mem::transmute::<*mut libc::c_void, unsafe extern "C" fn($($type),*) -> $returned>(address)
    }};
}

mod descriptors;
mod files;
mod sockets;
mod system;

fn look_up(cache: &AtomicPtr<c_void>, name: &str) -> *mut c_void {
    if cache.load(Ordering::Relaxed).is_null() {
        // SAFETY: `real!` appends a NUL terminator to `name`.
        cache.store(unsafe { libc::dlsym(libc::RTLD_NEXT, name.as_ptr().cast()) }, Ordering::Relaxed);
    }
    cache.load(Ordering::Relaxed)
}

pub fn write_to_real_stdout(bytes: &[u8]) -> isize {
    // SAFETY: this is the signature of `write`, and the slice is valid.
    unsafe { real!(write(c_int, *const u8, usize) -> isize)(libc::STDOUT_FILENO, bytes.as_ptr(), bytes.len()) }
}

/// Makes a real system call, even on a simulated thread.
///
/// # Safety
/// The arguments must be valid for that call.
pub unsafe fn real_system_call(number: libc::c_long, [a, b]: [usize; 2]) -> libc::c_long {
    // SAFETY: this is the signature of `syscall`, and the caller vouches for the arguments.
    unsafe { real!(syscall(libc::c_long, usize, usize, usize, usize, usize) -> libc::c_long)(number, a, b, 0, 0, 0) }
}

/// A return type that can report a failure.
trait Returned: Sized {
    const FAILURE: Self;

    fn from_errno(errno: Errno) -> Self {
        // SAFETY: the pointer is to this thread's `errno`.
        unsafe { *libc::__errno_location() = errno };
        Self::FAILURE
    }
}

impl Returned for c_int {
    const FAILURE: c_int = -1;
}

impl Returned for i64 {
    const FAILURE: i64 = -1;
}

impl Returned for isize {
    const FAILURE: isize = -1;
}

impl<T> Returned for *mut T {
    const FAILURE: *mut T = std::ptr::null_mut();
}

/// Runs a system call that does not block.
fn call<T>(work: impl FnOnce(&mut Kernel) -> Result<T, Errno>) -> Result<T, Errno> {
    spend(CALL);
    with(work)
}

/// # Safety
/// `pointer` must be valid for `length` bytes, unless `length` is 0.
unsafe fn bytes<'a>(pointer: *const u8, length: usize) -> &'a [u8] {
    // SAFETY: the caller guarantees that `pointer` is valid for `length` bytes.
    if length == 0 { &[] } else { unsafe { std::slice::from_raw_parts(pointer, length) } }
}

/// # Safety
/// As for [`bytes`], and nothing else may use the memory.
unsafe fn bytes_mut<'a>(pointer: *mut u8, length: usize) -> &'a mut [u8] {
    // SAFETY: the caller guarantees exclusive access to `length` valid bytes.
    if length == 0 { &mut [] } else { unsafe { std::slice::from_raw_parts_mut(pointer, length) } }
}

/// # Safety
/// `pointer` must be a C string.
unsafe fn text<'a>(pointer: *const c_char) -> &'a [u8] {
    // SAFETY: the caller guarantees that `pointer` is a C string.
    unsafe { CStr::from_ptr(pointer) }.to_bytes()
}
