//! Multiplies codes by the weights of a query. An unfiltered search spends most of its time here.
#![allow(unsafe_code, reason = "the compiler does not choose AVX2's multiplication of bytes by itself")]

use super::quantize::{CHUNK, Header, ProbeCode};

/// How many codes are multiplied together. They share the loads of the weights, and the arithmetic of their bounds.
const GROUP: usize = 8;

/// A code. It has as many chunks as the weights, so it may end with bytes of the next code.
pub type Row<'a> = &'a [[u8; CHUNK]];
type Weights<'a> = &'a [[[i8; CHUNK]; 2]];

/// Appends a lower bound for each document. `find` returns its header and code.
pub fn lower_bounds<'a>(
    probe: &ProbeCode,
    docs: &[u32],
    find: impl Fn(u32) -> (&'a Header, Row<'a>),
    out: &mut Vec<f32>,
) {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: the CPU has AVX2, which is the function's only requirement.
        return unsafe { avx2::lower_bounds(probe, docs, find, out) };
    }
    in_groups(probe, docs, find, products, out);
}

#[inline(always)]
fn in_groups<'a>(
    probe: &ProbeCode,
    docs: &[u32],
    find: impl Fn(u32) -> (&'a Header, Row<'a>),
    products: impl Fn(&[Row; GROUP], Weights) -> [i32; GROUP],
    out: &mut Vec<f32>,
) {
    out.reserve(docs.len());
    let mut rows: [Row; GROUP] = [&[]; GROUP];
    let mut headers = [Header::UNKNOWN; GROUP];
    for group in docs.chunks(GROUP) {
        for lane in 0..GROUP {
            let (header, row) = find(group[lane.min(group.len() - 1)]);
            (headers[lane], rows[lane]) = (*header, row);
        }
        let products = products(&rows, &probe.weights);
        let mut bounds = [0.0; GROUP];
        for lane in 0..GROUP {
            bounds[lane] = probe.lower_bound(headers[lane], products[lane]);
        }
        out.extend_from_slice(&bounds);
        out.truncate(out.len() - (GROUP - group.len()));
    }
}

/// Multiplies on any CPU. The largest product, 15 * 127 * 32768, is far from overflowing.
fn products(rows: &[Row; GROUP], weights: Weights) -> [i32; GROUP] {
    rows.map(|row| {
        let mut sums = [0; CHUNK];
        for (chunk, [low, high]) in row.iter().zip(weights) {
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

    use super::{CHUNK, GROUP, Header, ProbeCode, Row, Weights};

    #[target_feature(enable = "avx2")]
    pub fn lower_bounds<'a>(
        probe: &ProbeCode,
        docs: &[u32],
        find: impl Fn(u32) -> (&'a Header, Row<'a>),
        out: &mut Vec<f32>,
    ) {
        super::in_groups(probe, docs, find, |rows, weights| products(rows, weights), out);
    }

    #[inline]
    #[target_feature(enable = "avx2")]
    pub fn products(rows: &[Row; GROUP], weights: Weights) -> [i32; GROUP] {
        let mask = _mm256_set1_epi8(15);
        let ones = _mm256_set1_epi16(1);
        let rows = rows.map(|row| &row[..weights.len()]);
        let mut sums = [_mm256_setzero_si256(); GROUP];
        for (index, &weights) in weights.iter().enumerate() {
            // SAFETY: every bit pattern is valid for both types.
            let [low_weights, high_weights] = unsafe { transmute::<[[i8; CHUNK]; 2], [__m256i; 2]>(weights) };
            for lane in 0..GROUP {
                // SAFETY: every bit pattern is valid for both types.
                let chunk = unsafe { transmute::<[u8; CHUNK], __m256i>(rows[lane][index]) };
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
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn avx2_agrees_with_the_portable_code(
            chunks in vec((any::<[[u8; CHUNK]; GROUP]>(), any::<[[i8; CHUNK]; 2]>()), 0..8),
        ) {
            let (codes, weights): (Vec<_>, Vec<_>) = chunks.into_iter().unzip();
            let rows: [Vec<_>; GROUP] = std::array::from_fn(|lane| codes.iter().map(|chunks| chunks[lane]).collect());
            let rows = rows.each_ref().map(Vec::as_slice);
            if is_x86_feature_detected!("avx2") {
                // SAFETY: the CPU has AVX2.
                prop_assert_eq!(unsafe { avx2::products(&rows, &weights) }, products(&rows, &weights));
            }
        }
    }
}
