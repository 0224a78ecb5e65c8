//! A latency histogram, with buckets (*cells*) of at most 1 % relative width, from 1 ns to about 1 s.
//!
//! The cell boundaries match Redis's HDR histograms, which have two significant digits, so percentiles and LATENCY HISTOGRAM give
//! the same results as in Redis. Each duration up to 127 ns has its own cell. Above that, each range between consecutive powers
//! of two (an *octave*) is divided into 128 cells:
//!
//! ```text
//! octave   0            1            2            3   ...   23
//! times    0..128       128..256     256..512     ..        2^29..2^30 ns
//! width    1 ns         1 ns         2 ns         4 ns      4 ms
//! ```
//!
//! An octave is allocated on first use, because a command's latencies span only a few octaves.

const CELLS: usize = 128;
const CELL_BITS: u32 = CELLS.ilog2();
const OCTAVES: usize = 24;
/// The number of cells that a search for a percentile skips at once.
const GROUP: usize = 16;

/// Longer durations are clamped to this value. Source: Redis 7.0 `LATENCY_HISTOGRAM_MAX_VALUE`.
const MAX_NANOSECONDS: u64 = 1_000_000_000;

/// The upper bound of LATENCY HISTOGRAM's first bucket, in nanoseconds. The bound doubles with each following bucket.
const FIRST_LEVEL: u64 = 1024;

/// The latency distribution of one command.
#[derive(Clone, Debug, Default)]
pub struct Histogram {
    octaves: [Option<Box<[u64; CELLS]>>; OCTAVES],
    count: u64,
}

impl Histogram {
    /// Records a number of calls that took `nanoseconds` each.
    pub fn record(&mut self, calls: u64, nanoseconds: u64) {
        let (octave, cell) = locate(nanoseconds.clamp(1, MAX_NANOSECONDS));
        self.octaves[octave].get_or_insert_with(|| Box::new([0; CELLS]))[cell] += calls;
        self.count += calls;
    }

    /// Adds another core's counts.
    pub fn merge(&mut self, other: &Histogram) {
        for (mine, theirs) in self.octaves.iter_mut().zip(&other.octaves) {
            let Some(theirs) = theirs else { continue };
            let mine = mine.get_or_insert_with(|| Box::new([0; CELLS]));
            mine.iter_mut().zip(theirs.iter()).for_each(|(mine, theirs)| *mine += theirs);
        }
        self.count += other.count;
    }

    /// Returns the number of recorded calls.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Returns the latency at percentile `percent` in nanoseconds, to the precision of a cell.
    pub fn percentile(&self, percent: f64) -> u64 {
        let wanted = ((percent.min(100.0) / 100.0 * self.count as f64) + 0.5) as u64;
        let mut seen = 0;
        for (octave, cells) in self.octaves.iter().enumerate() {
            let Some(cells) = cells else { continue };
            let sum: u64 = cells.iter().sum();
            if seen + sum < wanted.max(1) {
                seen += sum;
                continue;
            }
            // Skip groups of cells first, because their sums are vectorized.
            let mut skip = |count: u64| (seen + count < wanted.max(1)).then(|| seen += count).is_some();
            let groups = cells.as_chunks::<GROUP>().0.iter().take_while(|group| skip(group.iter().sum())).count();
            let cell = groups * GROUP + cells[groups * GROUP..].iter().take_while(|count| skip(**count)).count();
            return if percent == 0.0 { lowest(octave, cell) } else { highest(octave, cell) };
        }
        0
    }

    /// Returns LATENCY HISTOGRAM's buckets as pairs of an upper bound in microseconds and a cumulative count. Buckets
    /// that add no calls are omitted.
    pub fn distribution(&self) -> Vec<(u64, u64)> {
        let mut pairs = Vec::new();
        let mut cells = self.cells().peekable();
        let (mut level, mut seen) = (FIRST_LEVEL, 0);
        while cells.peek().is_some() {
            let bound = upper_bound(level);
            let before = seen;
            while let Some((_, _, count)) = cells.next_if(|(octave, cell, _)| highest(*octave, *cell) <= bound) {
                seen += count;
            }
            if seen > before {
                pairs.push((bound / 1000, seen));
            }
            level *= 2;
        }
        pairs
    }

    /// Returns `(octave, cell, count)` for each non-empty cell, in ascending order of latency.
    fn cells(&self) -> impl Iterator<Item = (usize, usize, u64)> {
        let octaves = self.octaves.iter().enumerate().filter_map(|(octave, cells)| Some((octave, cells.as_deref()?)));
        let cells = octaves
            .flat_map(|(octave, cells)| cells.iter().enumerate().map(move |(cell, count)| (octave, cell, *count)));
        cells.filter(|(_, _, count)| *count > 0)
    }
}

/// Returns the highest value in the cell that contains `level`, or in the last cell if `level` is out of range.
fn upper_bound(level: u64) -> u64 {
    let end = lowest(OCTAVES, 0);
    if level >= end {
        return end - 1;
    }
    let (octave, cell) = locate(level);
    highest(octave, cell)
}

fn locate(nanoseconds: u64) -> (usize, usize) {
    let shift = (nanoseconds | 1).ilog2().saturating_sub(CELL_BITS);
    match nanoseconds {
        0..128 => (0, nanoseconds as usize),
        _ => (shift as usize + 1, (nanoseconds >> shift) as usize - CELLS),
    }
}

fn lowest(octave: usize, cell: usize) -> u64 {
    match octave {
        0 => cell as u64,
        _ => ((CELLS + cell) as u64) << (octave - 1),
    }
}

fn highest(octave: usize, cell: usize) -> u64 {
    lowest(octave, cell) + (1 << octave.saturating_sub(1)) - 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn of(microseconds: &[u64]) -> Histogram {
        let mut histogram = Histogram::default();
        microseconds.iter().for_each(|time| histogram.record(1, time * 1000));
        histogram
    }

    #[test]
    fn percentiles_match_redis() {
        for (microseconds, expected) in [(1, 1_003), (3, 3_007), (4, 4_015), (10, 10_047), (21, 21_119), (75, 75_263)] {
            assert_eq!(of(&[microseconds]).percentile(50.0), expected);
        }
        let histogram = of(&[3, 3, 11]);
        assert_eq!((histogram.percentile(50.0), histogram.percentile(99.0)), (3_007, 11_007));
        assert_eq!((histogram.percentile(0.0), Histogram::default().percentile(50.0)), (2_992, 0));
    }

    #[test]
    fn distribution_matches_redis() {
        assert_eq!(of(&[3, 3, 11]).distribution(), [(4, 2), (16, 3)]);
        assert_eq!(of(&[21]).distribution(), [(33, 1)]);
        assert_eq!(of(&[3, 700_000]).distribution(), [(4, 1), (1_073_741, 2)]);
        assert_eq!(of(&[0, 5_000_000]).distribution(), [(1, 1), (1_073_741, 2)]);
        assert_eq!(Histogram::default().distribution(), []);
    }

    proptest! {
        #[test]
        fn cell_bounds_and_precision(nanoseconds in 1..=MAX_NANOSECONDS) {
            let (octave, cell) = locate(nanoseconds);
            prop_assert!(octave < OCTAVES && cell < CELLS);
            let (low, high) = (lowest(octave, cell), highest(octave, cell));
            prop_assert!(low <= nanoseconds && nanoseconds <= high);
            prop_assert!((high - low) * 100 <= low);
        }

        #[test]
        fn a_percentile_is_the_cell_of_its_sample(mut times in prop::collection::vec(1..3000_u64, 100), percent in 1..=100_usize) {
            let histogram = of(&times);
            times.sort_unstable();
            prop_assert_eq!(histogram.percentile(percent as f64), upper_bound(times[percent - 1] * 1000));
        }

        #[test]
        fn merge_matches_single_histogram(first: Vec<u64>, second: Vec<u64>) {
            let (mut merged, mut one) = (Histogram::default(), Histogram::default());
            let mut other = Histogram::default();
            first.iter().for_each(|time| merged.record(1, *time));
            second.iter().for_each(|time| other.record(1, *time));
            merged.merge(&other);
            first.iter().chain(&second).for_each(|time| one.record(1, *time));
            prop_assert_eq!(merged.distribution(), one.distribution());
            prop_assert_eq!(merged.percentile(90.0), one.percentile(90.0));
        }
    }
}
