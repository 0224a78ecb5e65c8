//! A fixed-size latency histogram with four buckets per power of two, which is cheap to fill and to merge.

pub(super) struct Histogram {
    counts: [u32; 256],
    longest_ns: u64,
}

impl Default for Histogram {
    fn default() -> Histogram {
        Histogram { counts: [0; 256], longest_ns: 0 }
    }
}

impl Histogram {
    #[inline(always)]
    pub fn record(&mut self, ns: u64) {
        let shift = (ns | 4).ilog2() - 2;
        let count = &mut self.counts[usize::from((u64::from(4 * shift) + (ns >> shift)) as u8)];
        (*count, self.longest_ns) = (count.wrapping_add(1), self.longest_ns.max(ns));
    }

    /// Moves the counts of `other` here.
    pub fn drain(&mut self, other: &mut Histogram) {
        if other.longest_ns > 0 {
            let other = std::mem::take(other);
            self.counts.iter_mut().zip(other.counts).for_each(|(own, count)| *own = own.saturating_add(count));
            self.longest_ns = self.longest_ns.max(other.longest_ns);
        }
    }

    /// Returns a percentile in nanoseconds, rounded up by at most a quarter, or 0 if nothing was recorded.
    pub fn percentile(&self, percent: u64) -> u64 {
        let mut left = (self.counts.iter().copied().map(u64::from).sum::<u64>() * percent).div_ceil(100);
        let is_reached = |count: &u32| {
            left = left.saturating_sub((*count).into());
            left == 0
        };
        let bucket = self.counts.iter().position(is_reached).unwrap_or(0).max(4) as u64;
        ((5 + bucket % 4) << (bucket / 4 - 1)).min(self.longest_ns)
    }
}
