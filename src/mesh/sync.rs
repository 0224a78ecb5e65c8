//! The mesh's synchronization primitives: those of `std::sync`, or loom's under `--cfg loom`.

#[cfg(loom)]
pub use loom::{
    cell::UnsafeCell,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering, fence},
    },
};
#[cfg(not(loom))]
pub use std::sync::{
    Arc, Mutex,
    atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering, fence},
};

/// A wrapper that gives `std`'s `UnsafeCell` loom's interface, in which each access passes a raw pointer to a closure.
#[cfg(not(loom))]
pub struct UnsafeCell<T>(std::cell::UnsafeCell<T>);

#[cfg(not(loom))]
impl<T> UnsafeCell<T> {
    /// Creates a cell that holds `value`.
    pub fn new(value: T) -> Self {
        UnsafeCell(std::cell::UnsafeCell::new(value))
    }

    /// Calls `access` with a pointer for reading.
    #[inline]
    pub fn with<R>(&self, access: impl FnOnce(*const T) -> R) -> R {
        access(self.0.get())
    }

    /// Calls `access` with a pointer for writing.
    #[inline]
    pub fn with_mut<R>(&self, access: impl FnOnce(*mut T) -> R) -> R {
        access(self.0.get())
    }
}

/// Aligns `T` to prevent false sharing. It uses two cache lines, because processors fetch them in pairs.
#[repr(align(128))]
pub struct Padded<T>(pub T);

/// Runs `check`. Under loom, runs it for every interleaving with at most three preemptions, which finds nearly all bugs and
/// finishes in seconds.
#[cfg(test)]
pub fn model(check: impl Fn() + Send + Sync + 'static) {
    #[cfg(loom)]
    {
        let mut builder = loom::model::Builder::new();
        builder.preemption_bound = Some(3);
        builder.check(check);
    }
    #[cfg(not(loom))]
    check();
}

#[cfg(all(test, loom))]
pub use loom::{sync::Condvar, thread};
#[cfg(all(test, not(loom)))]
pub use std::{sync::Condvar, thread};
