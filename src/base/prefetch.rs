//! CPU prefetch hints.
//!
//! A prefetch affects only the caches, so it is safe for any address at any time.
#![allow(unsafe_code)] // The prefetch instruction has no safe wrapper.

/// Prefetches up to `lines` cache lines from the start of `bytes`.
#[inline(always)]
pub fn prefetch_lines(bytes: &[u8], lines: usize) {
    bytes.iter().step_by(64).take(lines).for_each(prefetch);
}

/// Prefetches the first cache line of `value`. Does nothing on unsupported architectures.
#[inline(always)]
pub fn prefetch<T: ?Sized>(value: &T) {
    prefetch_at(std::ptr::from_ref(value).cast());
}

/// Prefetches all cache lines of `value`, but nothing that it points to.
#[inline]
#[doc(hidden)]
pub fn prefetch_whole<T>(value: &T) {
    for offset in (0..size_of::<T>()).step_by(64) {
        prefetch_at(std::ptr::from_ref(value).cast::<u8>().wrapping_add(offset));
    }
}

#[inline(always)]
fn prefetch_at(address: *const u8) {
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    // SAFETY:
    // - a prefetch reads nothing the program can see and never faults, whatever the address;
    // - it is part of SSE, which every x86_64 processor has.
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(address.cast());
    }
    #[cfg(all(target_arch = "aarch64", not(miri)))]
    // SAFETY: PRFM is a hint: it reads nothing the program can see, touches no flags or stack, and never faults.
    unsafe {
        std::arch::asm!("prfm pldl1keep, [{0}]", in(reg) address, options(nostack, preserves_flags, readonly));
    }
    #[cfg(any(miri, not(any(target_arch = "x86_64", target_arch = "aarch64"))))]
    let _ = address;
}
