//! Spaces out full syncs that keep being aborted, because each costs the primary a snapshot.

/// The longest delay after a failed sync.
pub(super) const MAX_BACKOFF_MS: u64 = 60_000;
/// An attempt that ends sooner was cheap. It is repeated after `MIN_BACKOFF_MS`, and does not lengthen later delays.
const CHEAP_MS: u64 = 1000;
const MIN_BACKOFF_MS: u64 = 100;

#[derive(Default)]
pub(super) struct Backoff {
    began: u64,
    /// The delay after the next costly attempt, or 0 before the first abort.
    next_delay: u64,
    until: u64,
}

impl Backoff {
    /// Starts an attempt and returns true, unless it is too early.
    pub fn begin(&mut self, now: u64) -> bool {
        self.began = now;
        now >= self.until
    }

    pub fn abort(&mut self, now: u64) {
        if self.next_delay == 0 {
            self.next_delay = 1000;
        } else if now < self.began + CHEAP_MS {
            self.until = now + MIN_BACKOFF_MS;
        } else {
            log::warn!(
                "The full sync was aborted again; next try in {} s. See the primary's log.",
                self.next_delay / 1000
            );
            self.until = now + self.next_delay;
            self.next_delay = (2 * self.next_delay).min(MAX_BACKOFF_MS);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_after_costly_attempts() {
        let mut backoff = Backoff::default();
        let mut now = 0;
        let delays = [5, 5, 0, 5, 5, 5, 5, 5, 5, 5].map(|seconds| {
            let aborted = now + 1000 * seconds;
            backoff.abort(aborted);
            now = (aborted..).find(|time| backoff.begin(*time)).unwrap();
            now - aborted
        });
        assert_eq!(delays, [0, 1000, 100, 2000, 4000, 8000, 16_000, 32_000, 60_000, 60_000]);
    }
}
