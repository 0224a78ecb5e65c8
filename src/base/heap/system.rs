//! Replaces `allocator.rs` under Miri and the fuzzers, which bring their own allocators.
#![allow(unsafe_code, missing_docs)] // These stubs mirror the functions in `allocator.rs`.

pub use libc::{free, malloc, realloc};

pub fn init() {}

pub fn give_back_in_background(_: bool) {}

pub fn in_shared_arena(work: impl FnOnce()) {
    work();
}

pub fn purge() {}

pub fn purge_some(_: u64) {}

pub fn thread_balance() -> isize {
    0
}

pub fn stats() -> super::HeapStats {
    super::HeapStats::default()
}

/// Reports every slab as sparse, so that Miri and the fuzzers exercise every relocation.
pub(super) unsafe fn is_in_sparse_slab(_: *const u8) -> bool {
    true
}

pub(super) fn without_cache(work: impl FnOnce()) {
    work();
}
