//! The mesh's synchronization primitives: those of `std::sync`, or loom's under `--cfg loom`.

#[cfg(loom)]
pub use loom::sync::{
    Arc,
    atomic::{AtomicBool, AtomicPtr, AtomicU64, Ordering, fence},
};
#[cfg(not(loom))]
pub use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicPtr, AtomicU64, Ordering, fence},
};

/// Aligns `T` to prevent false sharing. It uses two cache lines, because processors fetch them in pairs.
#[derive(Default)]
#[repr(align(128))]
pub struct Padded<T>(pub T);

/// Runs `check`. Under loom, runs it for every interleaving with at most three preemptions, which finds nearly all bugs and
/// finishes in seconds.
#[cfg(test)]
pub fn model(check: impl Fn() + Send + Sync + 'static) {
    #[cfg(loom)]
    {
        let mut builder = loom::model::Builder::new();
        // LOOM_MAX_PREEMPTIONS=2 gives a quick run.
        builder.preemption_bound.get_or_insert(3);
        builder.check(check);
    }
    #[cfg(not(loom))]
    check();
}

#[cfg(all(test, loom))]
pub use loom::{
    sync::{Condvar, Mutex},
    thread,
};
#[cfg(all(test, not(loom)))]
pub use std::{
    sync::{Condvar, Mutex},
    thread,
};
