//! Converts a replica's lag from bytes to time.

const MAX_SAMPLES: usize = 1024;

/// Samples of `(offset, time)`, in ascending order. Older samples are sparser.
#[derive(Default)]
pub(super) struct OffsetAges(Vec<(u64, u64)>);

impl OffsetAges {
    pub fn record(&mut self, offset: u64, now: u64) {
        match self.0.last() {
            Some((last, _)) if *last == offset => return,
            Some((last, _)) if *last > offset => self.0.clear(),
            _ if self.0.len() >= MAX_SAMPLES => {
                // Drop a sample if the interval since its predecessor is at most 3% of the predecessor's age.
                self.0.dedup_by(|(_, time), (_, earlier)| *time - *earlier <= (now - *earlier) / 32);
            }
            _ => {}
        }
        self.0.push((offset, now));
    }

    /// Returns how many milliseconds ago the stream grew beyond `offset`, or 0 if it has not.
    pub fn age(&self, offset: u64, now: u64) -> u64 {
        let first = self.0.partition_point(|(reached, _)| *reached <= offset);
        self.0.get(first).map_or(0, |(_, time)| now.saturating_sub(*time))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_is_the_age_of_the_oldest_missing_write() {
        let mut ages = OffsetAges::default();
        (1..=2000).for_each(|tick| ages.record(10 * tick, 100 * tick));
        ages.record(20_000, 300_000);
        assert_eq!([20_000, 19_999, 19_000, 0].map(|offset| ages.age(offset, 300_000)), [0, 100_000, 109_900, 299_900]);
        assert!(ages.0.len() <= MAX_SAMPLES);
    }
}
