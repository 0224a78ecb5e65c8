//! One bit per dimension, from which a search of an HNSW field estimates distances (RaBitQ: Gao and Long, arXiv:2405.12497).
//!
//! A *sketch* is the signs of a rotated vector. The product of a sketch and a rotated query estimates their cosine, with an
//! error that is nearly normal and whose deviation is known. A search skips a vector only if it would be too far even with
//! several deviations added. Data that the signs cannot tell apart is thus not skipped, and costs time instead of recall.
//!
//! The sketches of [`GROUP`] documents are interleaved, so that one table lookup handles four dimensions of each.
#![allow(unsafe_code, reason = "the compiler does not choose AVX2's table lookup by itself")]

use super::components::sum;
use super::rotation::rotated;
use super::{Metric, Space};
use coreslot_base::prefetch::prefetch_whole;
use std::ops::RangeInclusive;

/// The documents whose sketches are scanned together.
pub const GROUP: usize = 32;

/// With fewer dimensions, the error is too large to skip much. With more, a block of codes holds less than a group.
pub const DIMENSIONS: RangeInclusive<usize> = 64..=4096;

/// Within this range, nothing below overflows or underflows.
const SQUARED_LENGTHS: RangeInclusive<f32> = 1e-24..=1e24;
/// Four entries of the tables must fit in a byte, and the sum of a sketch's entries in 16 bits.
const TOP_ENTRY: f32 = 63.0;
/// Covers the rounding of the tables where the other error vanishes, which is for nearly parallel vectors.
const LEAST_SQUARED_SINE: f32 = 0.02;

/// Returns the bytes of one document's sketch and factors.
pub fn size(space: Space) -> usize {
    rotated(space).dimensions / 8 + 2 * size_of::<f32>()
}

/// The factors of a group's vectors. They are NaN where there is no sketch.
#[derive(Clone, Debug)]
struct Factors {
    /// The vector's length, or 1 if the metric ignores it.
    lengths: [f32; GROUP],
    /// One over the product of the unit vector and its own sketch.
    scales: [f32; GROUP],
}

/// The sketches of consecutive documents.
#[derive(Debug)]
pub struct Sketches {
    /// For each group and each eight dimensions, one byte for each document.
    bits: Box<[[u8; GROUP]]>,
    /// The rows of each group.
    rows: usize,
    factors: Box<[Factors]>,
}

/// Returns a document's byte in a row. The sums of the even bytes and of the odd ones then each belong to consecutive documents.
fn byte_of(lane: usize) -> usize {
    lane % (GROUP / 2) * 2 + lane / (GROUP / 2)
}

impl Sketches {
    pub fn new(space: Space, docs: usize) -> Sketches {
        let (groups, unknown) = (docs / GROUP, Factors { lengths: [f32::NAN; _], scales: [f32::NAN; _] });
        let rows = rotated(space).dimensions / 8;
        Sketches { bits: vec![[0; _]; groups * rows].into(), rows, factors: vec![unknown; groups].into() }
    }

    pub fn remove(&mut self, position: usize) {
        self.factors[position / GROUP].scales[position % GROUP] = f32::NAN;
    }

    /// Sets a document's sketch from its rotated vector.
    #[inline(always)]
    pub fn insert(&mut self, space: Space, position: usize, components: &[f32]) {
        let squared_length = sum(components, components, |left, right| left * right);
        if !SQUARED_LENGTHS.contains(&squared_length) {
            return self.remove(position);
        }
        let (group, lane) = (position / GROUP, position % GROUP);
        for (row, chunk) in self.bits[group * self.rows..].iter_mut().zip(components.as_chunks::<8>().0) {
            row[byte_of(lane)] = (0..8).fold(0, |byte, bit| byte | u8::from(chunk[bit] > 0.0) << bit);
        }
        let (factors, length) = (&mut self.factors[group], squared_length.sqrt());
        factors.lengths[lane] = if space.ignores_lengths() { 1.0 } else { length };
        factors.scales[lane] = length / sum(components, components, |component, _| component.abs());
    }

    /// Returns the group of the document at `position`.
    pub fn group(&self, position: usize) -> Group<'_> {
        let number = position / GROUP;
        Group { rows: &self.bits[number * self.rows..][..self.rows], factors: &self.factors[number] }
    }
}

/// The sketches that are scanned together.
#[derive(Clone, Copy)]
pub struct Group<'a> {
    rows: &'a [[u8; GROUP]],
    factors: &'a Factors,
}

impl Group<'_> {
    /// Returns one bit for each document, which is clear if it is very likely farther than `distance`. Meanwhile, it prefetches
    /// the group that is `upcoming`.
    pub fn contenders(self, probe: &SketchProbe, distance: f32, upcoming: Group<'_>) -> u32 {
        prefetch_whole(upcoming.factors);
        #[cfg(target_arch = "x86_64")]
        if is_x86_feature_detected!("avx2") {
            // SAFETY: the CPU has AVX2, which is the function's only requirement.
            return unsafe { avx2::contenders(self, probe, distance, upcoming) };
        }
        self.portable_contenders(probe, distance)
    }

    fn portable_contenders(self, probe: &SketchProbe, distance: f32) -> u32 {
        let bounds = probe.bounds(sums(self.rows, &probe.tables), self.factors);
        (0..GROUP).filter(|lane| bounds[*lane] > distance).fold(u32::MAX, |mask, lane| mask & !(1 << lane))
    }
}

/// For the low and the high four bits of a byte, their rounded product with the query.
type Tables = [[u8; 16]; 2];

/// A query's vector, prepared for sketches.
#[derive(Clone, Debug)]
pub struct SketchProbe {
    tables: Vec<Tables>,
    /// The product of a sketch and the unit query is `sum * step + offset`.
    step: f32,
    offset: f32,
    length: f32,
    is_euclidean: bool,
    dimensions: f32,
    /// The square of the number of deviations, over the degrees of freedom.
    caution: f32,
}

impl SketchProbe {
    /// Returns `None` if the rotated vector is too unusual for estimates.
    pub fn new(space: Space, rotated: &[f32], deviations: f32) -> Option<SketchProbe> {
        let squared_length: f32 = sum(rotated, rotated, |left, right| left * right);
        if !SQUARED_LENGTHS.contains(&squared_length) {
            return None;
        }
        let length = squared_length.sqrt();
        let quarters = rotated.as_chunks::<4>().0;
        let reach = |quarter: &[f32; 4]| quarter.iter().map(|value| value.abs()).sum::<f32>();
        let step = 2.0 * quarters.iter().map(reach).fold(0.0, f32::max) / TOP_ENTRY;
        let table = |quarter: &[f32; 4]| {
            let mut products = [0.0; 16];
            for bits in 1..16_usize {
                products[bits] = products[bits & (bits - 1)] + 2.0 * quarter[bits.trailing_zeros() as usize] / step;
            }
            let lowest = 2.0 * quarter.iter().map(|value| value.min(0.0)).sum::<f32>() / step;
            products.map(|product| (product - lowest + 0.5).min(TOP_ENTRY) as u8)
        };
        let dimensions = rotated.len() as f32;
        Some(SketchProbe {
            tables: quarters.as_chunks::<2>().0.iter().map(|pair| pair.each_ref().map(table)).collect(),
            step: step / length,
            offset: -quarters.iter().map(reach).sum::<f32>() / length,
            length: if space.ignores_lengths() { 1.0 } else { length },
            is_euclidean: space.metric == Metric::L2,
            dimensions,
            caution: deviations * deviations / (dimensions - 1.0),
        })
    }

    /// Returns a likely lower bound on each distance of a group, or NaN.
    #[inline(always)]
    fn bounds(&self, sums: [u16; GROUP], Factors { lengths, scales }: &Factors) -> [f32; GROUP] {
        let (own, (constant, squares, slope)) =
            (self.length, if self.is_euclidean { (self.length * self.length, 1.0, 2.0) } else { (1.0, 0.0, 1.0) });
        let mut bounds = [0.0; GROUP];
        for lane in 0..GROUP {
            let (length, scale) = (lengths[lane], scales[lane]);
            let cosine = (f32::from(sums[lane]) * self.step + self.offset) * scale;
            // The deviation grows with the tangent between the vector and its sketch, and the sine between it and the query.
            let squared_tangent = self.dimensions * scale * scale - 1.0;
            let squared_sine = (1.0 - cosine * cosine).abs() + LEAST_SQUARED_SINE;
            let margin = (self.caution * squared_tangent * squared_sine).sqrt();
            bounds[lane] = constant + length * (squares * length - slope * own * (cosine + margin));
        }
        bounds
    }
}

/// Adds up the table entries of each document, on any CPU.
fn sums(rows: &[[u8; GROUP]], tables: &[Tables]) -> [u16; GROUP] {
    let mut sums = [0; GROUP];
    for (row, [low, high]) in rows.iter().zip(tables) {
        for (sum, byte) in sums.iter_mut().zip(row) {
            *sum += u16::from(low[usize::from(byte & 15)] + high[usize::from(byte >> 4)]);
        }
    }
    std::array::from_fn(|lane| sums[byte_of(lane)])
}

#[cfg(target_arch = "x86_64")]
mod avx2 {
    use super::{GROUP, Group, SketchProbe, Tables};
    use coreslot_base::prefetch::prefetch;
    use std::arch::x86_64::*;
    use std::mem::transmute;

    #[target_feature(enable = "avx2")]
    pub fn contenders(group: Group<'_>, probe: &SketchProbe, distance: f32, upcoming: Group<'_>) -> u32 {
        let bounds = probe.bounds(sums(group.rows, &probe.tables, upcoming.rows), group.factors);
        // SAFETY: every bit pattern is valid for both types.
        let bounds = unsafe { transmute::<[f32; GROUP], [__m256; GROUP / 8]>(bounds) };
        let mut mask = 0;
        for (index, bounds) in bounds.into_iter().enumerate() {
            let is_kept = _mm256_cmp_ps::<_CMP_NGT_UQ>(bounds, _mm256_set1_ps(distance));
            mask |= (_mm256_movemask_ps(is_kept) as u32) << (8 * index);
        }
        mask
    }

    #[inline]
    #[target_feature(enable = "avx2")]
    pub fn sums(rows: &[[u8; GROUP]], tables: &[Tables], upcoming: &[[u8; GROUP]]) -> [u16; GROUP] {
        let nibble = _mm256_set1_epi8(15);
        let (mut both, mut odd) = (_mm256_setzero_si256(), _mm256_setzero_si256());
        let look_up = |row: [u8; GROUP], tables: Tables| {
            // SAFETY: every bit pattern is valid for all four types.
            let (row, [low, high]) =
                unsafe { (transmute::<[u8; GROUP], __m256i>(row), transmute::<Tables, [__m128i; 2]>(tables)) };
            let low = _mm256_shuffle_epi8(_mm256_broadcastsi128_si256(low), _mm256_and_si256(row, nibble));
            let high_bits = _mm256_and_si256(_mm256_srli_epi16::<4>(row), nibble);
            _mm256_add_epi8(low, _mm256_shuffle_epi8(_mm256_broadcastsi128_si256(high), high_bits))
        };
        let pairs = rows.as_chunks::<2>().0.iter().zip(tables.as_chunks::<2>().0);
        for ((rows, tables), upcoming) in pairs.zip(upcoming.as_chunks::<2>().0) {
            prefetch(upcoming);
            let bytes = _mm256_add_epi8(look_up(rows[0], tables[0]), look_up(rows[1], tables[1]));
            both = _mm256_add_epi16(both, bytes);
            odd = _mm256_add_epi16(odd, _mm256_srli_epi16::<8>(bytes));
        }
        // `both` has the sum of the even bytes plus 256 times that of the odd ones, modulo 65,536.
        let even = _mm256_sub_epi16(both, _mm256_slli_epi16::<8>(odd));
        // SAFETY: every bit pattern is valid for both types.
        unsafe { transmute::<[__m256i; 2], [u16; GROUP]>([even, odd]) }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Element;
    use super::super::rotation::rotate;
    use super::*;
    use coreslot_base::random::Random;

    fn space(dimensions: usize, metric: Metric) -> Space {
        Space { element: Element::Float32, dimensions, metric }
    }

    /// Returns the rotation of a vector that is mostly zero, and otherwise positive, so that its own signs would say little.
    fn sparse(dimensions: usize, random: &mut Random) -> Vec<f32> {
        let component = |index| if index == 0 || random.below(8) == 0 { 1 + random.below(99) } else { 0 } as f32;
        let mut vector = (0..dimensions).map(component).collect();
        rotate(space(dimensions, Metric::L2), &mut vector);
        vector
    }

    /// Also checks that this CPU's instructions agree with the portable code.
    fn contenders(sketches: &Sketches, probe: &SketchProbe, distance: f32) -> u32 {
        let group = sketches.group(0);
        let contenders = group.contenders(probe, distance, group);
        assert_eq!(contenders, group.portable_contenders(probe, distance));
        contenders
    }

    #[test]
    fn about_one_vector_in_44_is_beyond_two_deviations() {
        let random = &mut Random::new(1);
        for dimensions in [64, 100, 384, 960] {
            let (space, mut missed, mut skipped) = (space(dimensions, Metric::L2), 0, 0);
            for _ in 0..30 {
                let (query, mut sketches) = (sparse(dimensions, random), Sketches::new(space, GROUP));
                let probe = SketchProbe::new(space, &query, 2.0).unwrap();
                for lane in 0..GROUP {
                    let vector = sparse(dimensions, random);
                    let distance: f32 = vector.iter().zip(&query).map(|(a, b)| (a - b) * (a - b)).sum();
                    sketches.insert(space, lane, &vector);
                    missed += !contenders(&sketches, &probe, distance) >> lane & 1;
                    skipped += !contenders(&sketches, &probe, distance / 2.0) >> lane & 1;
                }
            }
            assert!((5..45).contains(&missed) && skipped > 900, "{dimensions}: {missed} and {skipped} of 960");
        }
    }

    #[test]
    fn a_vector_without_a_sketch_is_never_skipped() {
        let (space, random) = (space(64, Metric::Cosine), &mut Random::new(1));
        let mut sketches = Sketches::new(space, GROUP);
        let vectors = [sparse(64, random), sparse(64, random), vec![0.0; 64], vec![f32::INFINITY; 64], vec![1e20; 64]];
        let vectors = vectors.into_iter().chain([vec![f32::NAN; 64], vec![1e-20; 64]]);
        for (lane, vector) in vectors.enumerate() {
            sketches.insert(space, lane, &vector);
        }
        sketches.remove(1);
        let probe = SketchProbe::new(space, &sparse(64, random), 2.0).unwrap();
        assert_eq!(contenders(&sketches, &probe, -1.0), !1);
    }

    #[test]
    #[cfg(target_arch = "x86_64")]
    fn avx2_agrees_with_the_portable_code() {
        let random = &mut Random::new(1);
        for dimensions in [64, 2048, 4096].into_iter().filter(|_| is_x86_feature_detected!("avx2")) {
            let probe = SketchProbe::new(space(dimensions, Metric::L2), &vec![1.0; dimensions], 2.0).unwrap();
            let rows = Vec::from_iter((0..dimensions / 8).map(|_| [(); GROUP].map(|()| random.below(256) as u8)));
            // SAFETY: the CPU has AVX2.
            assert_eq!(unsafe { avx2::sums(&rows, &probe.tables, &rows) }, sums(&rows, &probe.tables));
        }
    }
}
