//! A monotonic counter that any thread may raise or read without a lock.

use super::sync::{AtomicU64, Ordering, Padded};

/// A monotonic counter. A thread's writes before it raises the counter are visible to any thread that reads the new value.
pub struct Watermark(Padded<AtomicU64>);

impl Default for Watermark {
    fn default() -> Watermark {
        Watermark(Padded(AtomicU64::new(0)))
    }
}

impl Watermark {
    /// Raises the counter to at least `value`.
    pub fn raise(&self, value: u64) {
        self.0.0.fetch_max(value, Ordering::Release);
    }

    /// Returns the current value.
    #[inline]
    pub fn get(&self) -> u64 {
        self.0.0.load(Ordering::Acquire)
    }
}
