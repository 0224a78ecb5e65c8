//! Time as an input: the control plane never reads a clock.

/// A reading of the wall clock and the monotonic clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// Unix time, for display and gossip. May jump.
    pub unix_ms: u64,
    /// Monotonic time, for all delays and timeouts.
    pub mono_ms: u64,
}

impl Now {
    /// Returns the milliseconds elapsed since `earlier`.
    pub fn since(self, earlier: Now) -> u64 {
        self.mono_ms.saturating_sub(earlier.mono_ms)
    }
}
