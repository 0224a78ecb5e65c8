//! Measures how long a peer has kept this node waiting.

/// The most that one tick adds. Ticks are 100 ms apart, so a longer gap means that this thread was blocked or suspended. The
/// peer's input may then be waiting in the socket.
const MAX_STEP_MS: u64 = 300;

/// The time since a peer last made progress, not counting time in which this node could not have noticed any.
///
/// Use it to give up on a peer. Leases and other limits that safety depends on must use real time instead.
#[derive(Default)]
pub struct Silence {
    ms: u64,
    ticked_at: Option<u64>,
}

impl Silence {
    /// Records that the peer has made progress.
    pub fn reset(&mut self) {
        self.ms = 0;
    }

    /// Must be called on every tick of the bus core. `awaits_peer` is false while the next step is up to this node.
    pub fn tick(&mut self, awaits_peer: bool, now: u64) {
        let step = self.ticked_at.replace(now).map_or(0, |last| now.saturating_sub(last).min(MAX_STEP_MS));
        self.ms = if awaits_peer { self.ms + step } else { 0 };
    }

    pub fn exceeds(&self, timeout_ms: u64) -> bool {
        self.ms > timeout_ms
    }
}
