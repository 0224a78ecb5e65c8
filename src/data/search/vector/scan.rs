//! Multiplies codes by the weights of a query. An unfiltered search spends most of its time here.
#![allow(unsafe_code, reason = "the compiler does not choose AVX2's multiplication of bytes by itself")]

use std::array::from_fn;

use super::quantize::{CHUNK, Header, ProbeCode};

/// How many codes are multiplied together. They share the loads of the weights, and the final additions.
const GROUP: usize = 8;
/// How many products are computed before their bounds.
const BATCH: usize = 64;

type Weights<'a> = &'a [[[i8; CHUNK]; 2]];

/// The codes and headers of consecutive documents, whose number is a power of two.
#[derive(Clone, Copy)]
pub struct Rows<'a> {
    /// A code is read in whole chunks, so the last one is padded. The bytes past a code's end have a weight of zero.
    pub codes: &'a [u8],
    pub code_size: usize,
    pub headers: &'a [Header],
}

/// Writes a lower bound for each document. The lowest bits of an ID select its row.
pub fn lower_bounds(probe: &ProbeCode, rows: Rows, docs: &[u32], bounds: &mut [f32]) {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: the CPU has AVX2, which is the function's only requirement.
        return unsafe { avx2::lower_bounds(probe, rows, docs, bounds) };
    }
    in_groups(probe, rows, docs, bounds, products);
}

#[inline(always)]
fn in_groups(
    probe: &ProbeCode,
    rows: Rows,
    docs: &[u32],
    bounds: &mut [f32],
    products: impl Fn(&[u8], [usize; GROUP], Weights) -> [i32; GROUP],
) {
    let Some(mask) = rows.headers.len().checked_sub(1) else { return };
    let mut headers = [[Header::UNKNOWN; GROUP]; BATCH / GROUP];
    let mut all_products = [[0; GROUP]; BATCH / GROUP];
    for (docs, bounds) in docs.chunks(BATCH).zip(bounds.chunks_mut(BATCH)) {
        let (groups, rest) = docs.as_chunks::<GROUP>();
        let last = (!rest.is_empty()).then(|| from_fn(|lane| rest[lane.min(rest.len() - 1)]));
        for (number, group) in groups.iter().chain(&last).enumerate() {
            let mut starts = [0; GROUP];
            for lane in 0..GROUP {
                let position = group[lane] as usize & mask;
                starts[lane] = position * rows.code_size;
                headers[number][lane] = rows.headers[position];
            }
            all_products[number] = products(rows.codes, starts, &probe.weights);
        }
        // In a loop of their own, the bounds are vectorized, and their long chains of dependent instructions overlap.
        for ((bound, &header), &product) in
            bounds.iter_mut().zip(headers.as_flattened()).zip(all_products.as_flattened())
        {
            *bound = probe.lower_bound(header, product);
        }
    }
}

/// Multiplies the codes at `starts`, on any CPU. The largest product, 15 * 127 * 32768, is far from overflowing.
fn products(codes: &[u8], starts: [usize; GROUP], weights: Weights) -> [i32; GROUP] {
    starts.map(|start| {
        let mut sums = [0; CHUNK];
        for (chunk, [low, high]) in codes[start..].as_chunks::<CHUNK>().0.iter().zip(weights) {
            for lane in 0..CHUNK {
                let low = i16::from(chunk[lane] & 15) * i16::from(low[lane]);
                let high = i16::from(chunk[lane] >> 4) * i16::from(high[lane]);
                sums[lane] += i32::from(low + high);
            }
        }
        sums.iter().sum()
    })
}

#[cfg(target_arch = "x86_64")]
mod avx2 {
    use std::arch::x86_64::*;
    use std::mem::transmute;

    use super::{CHUNK, GROUP, ProbeCode, Rows, Weights};

    #[target_feature(enable = "avx2")]
    pub fn lower_bounds(probe: &ProbeCode, rows: Rows, docs: &[u32], bounds: &mut [f32]) {
        super::in_groups(probe, rows, docs, bounds, |codes, starts, weights| products(codes, starts, weights));
    }

    #[inline]
    #[target_feature(enable = "avx2")]
    pub fn products(codes: &[u8], starts: [usize; GROUP], weights: Weights) -> [i32; GROUP] {
        let mut rows = [codes.as_ptr(); GROUP];
        for lane in 0..GROUP {
            rows[lane] = codes[starts[lane]..][..weights.len() * CHUNK].as_ptr();
        }
        let mask = _mm256_set1_epi8(15);
        let ones = _mm256_set1_epi16(1);
        let mut sums = [_mm256_setzero_si256(); GROUP];
        for (index, &weights) in weights.iter().enumerate() {
            // SAFETY: every bit pattern is valid for both types.
            let [low_weights, high_weights] = unsafe { transmute::<[[i8; CHUNK]; 2], [__m256i; 2]>(weights) };
            for lane in 0..GROUP {
                // SAFETY: each row comes from a slice with a chunk for every weight, and the load needs no alignment.
                let chunk = unsafe { _mm256_loadu_si256(rows[lane].add(index * CHUNK).cast()) };
                let low = _mm256_maddubs_epi16(_mm256_and_si256(chunk, mask), low_weights);
                let high = _mm256_maddubs_epi16(_mm256_and_si256(_mm256_srli_epi16::<4>(chunk), mask), high_weights);
                sums[lane] = _mm256_add_epi32(sums[lane], _mm256_madd_epi16(_mm256_add_epi16(low, high), ones));
            }
        }
        // Each of these has the sums of four rows, once for each half of the registers.
        let first = _mm256_hadd_epi32(_mm256_hadd_epi32(sums[0], sums[1]), _mm256_hadd_epi32(sums[2], sums[3]));
        let second = _mm256_hadd_epi32(_mm256_hadd_epi32(sums[4], sums[5]), _mm256_hadd_epi32(sums[6], sums[7]));
        let lower_halves = _mm256_permute2x128_si256::<0x20>(first, second);
        let upper_halves = _mm256_permute2x128_si256::<0x31>(first, second);
        // SAFETY: every bit pattern is valid for both types.
        unsafe { transmute::<__m256i, [i32; GROUP]>(_mm256_add_epi32(lower_halves, upper_halves)) }
    }
}

#[cfg(all(test, target_arch = "x86_64"))]
mod tests {
    use proptest::array::uniform8;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn avx2_agrees_with_the_portable_code(
            codes in vec(any::<u8>(), 16 * CHUNK),
            starts in uniform8(0..=8 * CHUNK),
            weights in vec(any::<[[i8; CHUNK]; 2]>(), 0..=8),
        ) {
            if is_x86_feature_detected!("avx2") {
                // SAFETY: the CPU has AVX2.
                prop_assert_eq!(unsafe { avx2::products(&codes, starts, &weights) }, products(&codes, starts, &weights));
            }
        }
    }
}
