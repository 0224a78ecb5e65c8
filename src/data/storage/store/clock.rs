//! The access clock of an entry: 24 bits that record its last access time or its access frequency.
//!
//! With an LFU policy the upper 16 bits are a time in minutes and the lower 8 a logarithmic counter, as in Redis's `evict.c`;
//! otherwise all 24 bits are a time in seconds. Both times wrap around.

use coreslot_base::random::Random;

const SECONDS_MASK: u64 = 0xff_ffff;
const MINUTES_MASK: u64 = 0xffff;
/// The initial LFU counter. It is above 0 so that a new key is not evicted immediately. Source: Redis's `LFU_INIT_VAL`.
const NEW_COUNTER: u32 = 5;

/// How an access updates a key's clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Uses {
    /// It records the last access (LRU).
    #[default]
    Last,
    /// It records the last write (LRM).
    LastWrite,
    /// It counts accesses (LFU).
    Counted,
    /// Like [`Uses::Last`], with updates suspended by CLIENT NO-TOUCH.
    LastPaused,
    /// Like [`Uses::Counted`], with updates suspended.
    CountedPaused,
}

/// The configuration of a store's access clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AccessClock {
    /// How an access updates a clock.
    pub uses: Uses,
    /// Redis's `lfu-log-factor`.
    pub log_factor: u32,
    /// Redis's `lfu-decay-time`, in minutes.
    pub decay_minutes: u32,
    /// The Unix time in milliseconds to use when a method's `now` argument is 0. A replica applies the replication stream at time
    /// 0 so that no key appears expired, but access clocks still need the real time.
    pub at_zero: u64,
}

impl Default for AccessClock {
    fn default() -> Self {
        AccessClock { uses: Uses::Last, log_factor: 10, decay_minutes: 1, at_zero: 0 }
    }
}

impl AccessClock {
    /// Returns the clock of a key created at `now`.
    #[inline(always)]
    pub fn new_key(&self, now: u64) -> u32 {
        let now = self.time(now);
        if self.is_lfu() { minutes(now) << 8 | NEW_COUNTER } else { seconds(now) }
    }

    /// Returns the value of `clock` after an access at `now`.
    #[inline(always)]
    pub fn used(&self, clock: u32, now: u64, random: &mut Random) -> u32 {
        let now = self.time(now);
        match self.uses {
            Uses::Last | Uses::LastWrite => seconds(now),
            Uses::Counted => self.lfu_after_access(clock, now, random),
            Uses::LastPaused | Uses::CountedPaused => clock,
        }
    }

    /// Returns whether the clocks record access frequency (LFU).
    #[inline(always)]
    pub fn is_lfu(&self) -> bool {
        matches!(self.uses, Uses::Counted | Uses::CountedPaused)
    }

    /// Suspends or resumes clock updates. Has no effect with LRM.
    pub fn pause(&mut self, paused: bool) {
        self.uses = match (self.is_lfu(), paused) {
            _ if self.uses == Uses::LastWrite => Uses::LastWrite,
            (false, false) => Uses::Last,
            (true, false) => Uses::Counted,
            (false, true) => Uses::LastPaused,
            (true, true) => Uses::CountedPaused,
        };
    }

    #[inline(always)]
    fn time(&self, now: u64) -> u64 {
        if now == 0 { self.at_zero } else { now }
    }

    fn lfu_after_access(&self, clock: u32, now: u64, random: &mut Random) -> u32 {
        let counter = u32::from(self.frequency(clock, now));
        let above = u64::from(counter.saturating_sub(NEW_COUNTER));
        let should_increment = random.below(above * u64::from(self.log_factor) + 1) == 0;
        minutes(now) << 8 | (counter + u32::from(should_increment)).min(255)
    }

    /// Returns the seconds since the last access. With LFU, the resolution is one minute.
    pub fn idle_seconds(&self, clock: u32, now: u64) -> u64 {
        if self.is_lfu() {
            u64::from(minutes(now).wrapping_sub(clock >> 8)) % (MINUTES_MASK + 1) * 60
        } else {
            u64::from(seconds(now).wrapping_sub(clock)) & SECONDS_MASK
        }
    }

    /// Returns the LFU counter after decay, or 0 without LFU.
    pub fn frequency(&self, clock: u32, now: u64) -> u8 {
        if !self.is_lfu() {
            return 0;
        }
        let elapsed = minutes(now).wrapping_sub(clock >> 8) & MINUTES_MASK as u32;
        let periods = elapsed.checked_div(self.decay_minutes).unwrap_or(0);
        (clock & 0xff).saturating_sub(periods) as u8
    }

    /// Returns the clock of a key last accessed `idle` seconds ago.
    pub fn idle_since(&self, idle: u64, now: u64) -> u32 {
        seconds(self.time(now).saturating_sub(idle.saturating_mul(1000)))
    }

    /// Returns the clock of a key with this LFU counter.
    pub fn with_frequency(&self, frequency: u8, now: u64) -> u32 {
        minutes(self.time(now)) << 8 | u32::from(frequency)
    }
}

#[inline(always)]
fn seconds(now: u64) -> u32 {
    ((now / 1000) & SECONDS_MASK) as u32
}

fn minutes(now: u64) -> u32 {
    ((now / 60_000) & MINUTES_MASK) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    const LFU: AccessClock = AccessClock { uses: Uses::Counted, log_factor: 10, decay_minutes: 1, at_zero: 0 };

    #[test]
    fn idle_time_survives_wraparound() {
        let clock = AccessClock::default();
        let last = SECONDS_MASK * 1000;
        assert_eq!(clock.idle_seconds(clock.new_key(last), last + 5_000), 5);
        assert_eq!(clock.idle_seconds(clock.idle_since(77, last), last), 77);
    }

    #[test]
    fn paused_clock_ignores_accesses() {
        let mut random = Random::new(1);
        for mut clock in [AccessClock::default(), LFU] {
            let (before, is_lfu) = (clock.new_key(0), clock.is_lfu());
            clock.pause(true);
            assert_eq!((clock.used(before, 600_000, &mut random), clock.is_lfu()), (before, is_lfu));
            clock.pause(false);
            assert_ne!(clock.used(before, 600_000, &mut random), before);
        }
    }

    #[test]
    fn lfu_counter_is_logarithmic_and_decays() {
        let mut random = Random::new(1);
        let mut clock = LFU.new_key(0);
        assert_eq!(LFU.frequency(clock, 0), 5);
        (0..1000).for_each(|_| clock = LFU.used(clock, 0, &mut random));
        let busy = LFU.frequency(clock, 0);
        assert!((10..40).contains(&busy), "{busy}");
        assert_eq!(LFU.frequency(clock, 3 * 60_000), busy - 3);
        assert_eq!(AccessClock { decay_minutes: 0, ..LFU }.frequency(clock, 3 * 60_000), busy);
    }
}
