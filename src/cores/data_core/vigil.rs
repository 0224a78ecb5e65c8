//! A core that stays awake for the next step of a move of slots ([`Plane::expect_next_step`](crate::data::plane::Plane)).
//!
//! It polls, and yields its CPU in between: the thread that takes the next step may want it. A thread that has yielded is not woken
//! by what comes, though. So where others keep the CPU for long, the core sleeps as ever.

/// A yield that takes longer than this, in ns, was to a thread with other work.
const LONGEST_YIELD_NS: u64 = 500_000;
/// For how long the core does not stay awake after that.
const SUSPENDED_NS: u64 = 50_000_000;

/// See the module's header. Times are in ns of the monotonic clock.
#[derive(Default)]
pub(super) struct Vigil {
    suspended_until: u64,
}

impl Vigil {
    /// Returns whether the core stays awake, if that is wanted `until` some time.
    #[inline]
    pub fn lasts(&self, until: u64, now: u64) -> bool {
        now < until && now >= self.suspended_until
    }

    /// Lets other threads run.
    pub fn give_way(&mut self, clock: impl Fn() -> u64) {
        let before = clock();
        std::thread::yield_now();
        let after = clock();
        if after.saturating_sub(before) > LONGEST_YIELD_NS {
            self.suspended_until = after + SUSPENDED_NS;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[test]
    fn a_core_that_shares_its_cpu_with_a_busy_thread_sleeps_for_a_while() {
        let (mut vigil, time) = (Vigil::default(), Cell::new(0));
        assert!(vigil.lasts(10, 9) && !vigil.lasts(10, 10));
        vigil.give_way(|| time.replace(time.get() + LONGEST_YIELD_NS));
        assert!(vigil.lasts(u64::MAX, time.get()));
        vigil.give_way(|| time.replace(time.get() + 2 * LONGEST_YIELD_NS));
        assert!(!vigil.lasts(u64::MAX, time.get()) && vigil.lasts(u64::MAX, time.get() + SUSPENDED_NS));
    }
}
