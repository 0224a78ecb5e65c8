//! Tests of distances, and of the promise that no bound is above one.

use coreslot_base::simd::Width;
use half::f16;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;

const FLOATS: [Element; 4] = [Element::Float32, Element::Float64, Element::Float16, Element::BFloat16];
const INTEGERS: [Element; 2] = [Element::Int8, Element::UInt8];
const METRICS: [Metric; 3] = [Metric::L2, Metric::InnerProduct, Metric::Cosine];

fn spaces(dimensions: usize) -> Vec<Space> {
    FLOATS.into_iter().flat_map(|element| METRICS.map(|metric| Space { element, dimensions, metric })).collect()
}

fn encode(space: Space, components: &[f64]) -> Vec<u8> {
    let mut vector = Vec::new();
    for &component in components {
        space.push(component, &mut vector);
    }
    vector
}

fn distance(element: Element, metric: Metric, left: &[f64], right: &[f64]) -> f64 {
    let space = Space { element, dimensions: left.len(), metric };
    Probe::new(space, &encode(space, left)).distance(&encode(space, right))
}

fn bounds(codes: &Codes, probe: &Probe, docs: &[u32]) -> Vec<f32> {
    let mut bounds = Vec::new();
    codes.lower_bounds(probe, docs, &mut bounds);
    bounds
}

/// Returns the bound and the distance.
fn compare(space: Space, query: &[u8], stored: &[u8]) -> (f64, f64) {
    compare_in(Codes::new(space), space, query, stored)
}

fn compare_in(mut codes: Codes, space: Space, query: &[u8], stored: &[u8]) -> (f64, f64) {
    codes.insert(5, stored);
    let probe = Probe::new(space, query);
    (bounds(&codes, &probe, &[5])[0].into(), probe.distance(stored))
}

fn assert_bounded(space: Space, query: &[u8], stored: &[u8]) {
    // VECTOR_RANGE is exact for HNSW too, whose codes are rotated.
    for codes in [Codes::new(space), Codes::with_sketches(space)] {
        let (bound, distance) = compare_in(codes, space, query, stored);
        assert!(bound == f64::NEG_INFINITY || bound <= distance, "{space:?}: {bound} is above {distance}");
    }
}

/// Returns roughly normal components, with a length of about 1.
fn embedding(seed: u64, dimensions: usize) -> Vec<f64> {
    let component = |index: usize| {
        let bytes = xxhash_rust::xxh3::xxh3_64_with_seed(&index.to_le_bytes(), seed).to_le_bytes();
        bytes.iter().map(|&byte| f64::from(byte) - 127.5).sum::<f64>() / 209.0 / (dimensions as f64).sqrt()
    };
    (0..dimensions).map(component).collect()
}

#[test]
fn distances_follow_their_definitions() {
    for element in FLOATS {
        assert_eq!(distance(element, Metric::L2, &[1.0, 2.0, -3.0], &[0.5, 4.0, 1.0]), 20.25);
        assert_eq!(distance(element, Metric::InnerProduct, &[1.0, 2.0, -3.0], &[0.5, 4.0, 1.0]), -4.5);
        assert_eq!(distance(element, Metric::Cosine, &[3.0; 4], &[0.0, -7.0, 0.0, 0.0]), 1.5);
        assert_eq!(distance(element, Metric::L2, &[2.0; 37], &[-1.0; 37]), 333.0);
        assert!(distance(element, Metric::Cosine, &[1.0, 2.0], &[0.0, 0.0]).is_nan());
    }
}

#[test]
fn only_int8_has_a_sign() {
    assert_eq!(distance(Element::Int8, Metric::L2, &[-128.0, 1.0], &[127.0, 3.0]), 65029.0);
    assert_eq!(distance(Element::UInt8, Metric::L2, &[128.0, 1.0], &[127.0, 3.0]), 5.0);
    assert_eq!(distance(Element::UInt8, Metric::InnerProduct, &[255.0, 1.0], &[2.0, 3.0]), -512.0);
    assert_eq!(distance(Element::Int8, Metric::Cosine, &[3.0; 4], &[0.0, -7.0, 0.0, 0.0]), 1.5);
}

#[test]
fn equal_vectors_have_no_cosine_distance() {
    for seed in 0..50 {
        let vector = embedding(seed, 50);
        assert_eq!(distance(Element::Float32, Metric::Cosine, &vector, &vector), 0.0);
        assert_eq!(distance(Element::Float64, Metric::Cosine, &vector, &vector), 0.0);
    }
}

#[test]
fn cosines_of_16_bits_use_rounded_unit_vectors() {
    assert_eq!(distance(Element::BFloat16, Metric::Cosine, &[3.0, 4.0], &[2.0, 0.0]), 1.0 - 154.0 / 256.0);
    assert_eq!(distance(Element::Float16, Metric::Cosine, &[3.0, 4.0], &[2.0, 0.0]), 1.0 - 1229.0 / 2048.0);
}

#[test]
fn every_float16_is_read_and_its_ties_round_away_from_zero() {
    let space = Space { element: Element::Float16, dimensions: 1, metric: Metric::L2 };
    for bits in 0..=u16::MAX {
        let value = f16::from_bits(bits);
        let read = components::read_float16(bits.to_le_bytes());
        if value.is_nan() {
            assert!(read.is_nan());
            continue;
        }
        assert_eq!(read.to_bits(), value.to_f32().to_bits());
        assert_eq!(encode(space, &[read.into()]), bits.to_le_bytes());
        let next = f16::from_bits(bits + 1);
        if next.is_finite() {
            let tie = (read + next.to_f32()) / 2.0;
            assert_eq!(encode(space, &[tie.into()]), next.to_le_bytes());
            assert_eq!(encode(space, &[f32::from_bits(tie.to_bits() - 1).into()]), bits.to_le_bytes());
        }
    }
}

#[test]
fn unusual_vectors_have_no_bound() {
    for space in spaces(2) {
        let usual = encode(space, &[1.0, 2.0]);
        for unusual in [&[0.0, 0.0][..], &[f64::NAN, 1.0], &[1.0, f64::INFINITY], &[1.0], &[1.0; 3]] {
            let unusual = encode(space, unusual);
            assert_eq!(compare(space, &usual, &unusual).0, f64::NEG_INFINITY);
            assert_eq!(compare(space, &unusual, &usual).0, f64::NEG_INFINITY);
        }
    }
}

#[test]
fn bounds_of_embeddings_are_close() {
    for space in [1, 7, 384, 1001, 32768].into_iter().flat_map(spaces) {
        let [query, stored] = [1, 2].map(|seed| encode(space, &embedding(seed, space.dimensions)));
        let (bound, distance) = compare(space, &query, &stored);
        let allowed = if space.metric == Metric::L2 { 0.27 } else { 0.135 };
        assert!((0.0..allowed).contains(&(distance - bound)), "{space:?}: {bound} for {distance}");
    }
}

/// These have exact codes, so only the tolerance for rounding keeps the bound below the distance.
#[test]
fn long_sums_do_not_break_the_bound() {
    for space in spaces(32768) {
        let constant = vec![0.1; space.dimensions];
        let mut spike = vec![0.0; space.dimensions];
        spike[9] = -0.7;
        let [constant, spike] = [constant, spike].map(|components| encode(space, &components));
        for (query, stored) in [(&constant, &constant), (&constant, &spike), (&spike, &constant)] {
            assert_bounded(space, query, stored);
        }
    }
}

#[test]
fn a_bound_depends_only_on_its_own_document() {
    let space = Space { element: Element::Float32, dimensions: 21, metric: Metric::L2 };
    let vector = |doc: u32| encode(space, &embedding(doc.into(), space.dimensions));
    let query = vector(9999);
    let mut codes = Codes::new(space);
    for doc in 0..600 {
        codes.insert(doc, &query);
        codes.insert(doc, &vector(doc));
    }
    let is_removed = |doc: u32| doc.is_multiple_of(7) || (256..512).contains(&doc) || doc >= 600;
    for doc in (0..2000).filter(|&doc| is_removed(doc)) {
        codes.remove(doc);
    }
    let docs: Vec<u32> = (0..1001).collect();
    let alone =
        |&doc: &u32| if is_removed(doc) { f32::NEG_INFINITY } else { compare(space, &query, &vector(doc)).0 as f32 };
    assert_eq!(bounds(&codes, &Probe::new(space, &query), &docs), docs.iter().map(alone).collect::<Vec<_>>());
}

#[test]
fn memory_is_small_and_is_returned() {
    let space = Space { element: Element::Float32, dimensions: 384, metric: Metric::Cosine };
    let zero = vec![0; space.size()];
    let mut codes = Codes::new(space);
    for doc in 0..10_240 {
        codes.insert(doc, &zero);
    }
    assert_eq!(codes.bytes() / 10_240, 208);
    for doc in 0..5120 {
        codes.remove(doc);
    }
    assert_eq!(codes.bytes() / 5120, 208);
    assert!(codes.free_some());
    while codes.free_some() {}
    assert_eq!(codes.bytes(), 0);
}

/// Returns components of one shape, at a magnitude that may be near the limits of any type.
fn components(dimensions: usize) -> impl Strategy<Value = Vec<f64>> {
    let shape = prop_oneof![
        vec(-1.0..1.0, dimensions),
        vec((-7..=8).prop_map(f64::from), dimensions),
        vec(select(&[-1.0, 0.0, 0.0, 0.0][..]), dimensions),
        vec(select(&[-1.0, 1.0][..]), dimensions),
        vec(1.0..1.000_001, dimensions),
        vec(1.0..1.01, dimensions),
        vec((-1.0..1.0, -30..30).prop_map(|(value, exponent)| value * 2f64.powi(exponent)), dimensions),
    ];
    let exponent = prop_oneof![4 => -3..3, 4 => -45..45, 1 => -150..130, 1 => -1074..1024];
    (shape, 1.0..2.0, exponent).prop_map(|(shape, factor, exponent): (Vec<f64>, f64, i32)| {
        shape.iter().map(|value| value * factor * 2f64.powi(exponent)).collect()
    })
}

fn pairs() -> impl Strategy<Value = (Space, Vec<f64>, Vec<f64>)> {
    prop_oneof![1..5usize, 1..140usize]
        .prop_flat_map(|dimensions| (select(spaces(dimensions)), components(dimensions), components(dimensions)))
}

proptest! {
    #[test]
    fn no_bound_is_above_its_distance((space, query, stored) in pairs(), share in select(&[1.0, -1.0, 3.0, 1e-3][..])) {
        let mixed: Vec<f64> = query.iter().zip(&stored).map(|(query, stored)| query + share * stored).collect();
        let parallel: Vec<f64> = stored.iter().map(|stored| share * stored).collect();
        for query in [query, mixed, parallel] {
            assert_bounded(space, &encode(space, &query), &encode(space, &stored));
        }
    }

    /// The bound is tightest for a query that points along the error of the code.
    #[test]
    fn a_query_along_the_error_is_bounded(
        (space, errors) in (3..80usize).prop_flat_map(|count| (select(spaces(count)), vec(-0.49..0.49, count))),
        share in -1.0..1.0,
    ) {
        let levels: Vec<f64> = (0..space.dimensions).map(|index| if index % 2 == 0 { -7.5 } else { 7.5 }).collect();
        let inward = |index: usize| if index < 2 { 0.0 } else { -f64::abs(errors[index]).copysign(levels[index]) };
        let stored: Vec<f64> = (0..space.dimensions).map(|index| levels[index] + inward(index)).collect();
        let query: Vec<f64> = (0..space.dimensions).map(|index| share * levels[index] + 30.0 * inward(index)).collect();
        assert_bounded(space, &encode(space, &query), &encode(space, &stored));
    }

    #[test]
    fn any_bytes_are_bounded(space in select(spaces(3)), query in any::<[u8; 24]>(), stored in any::<[u8; 24]>()) {
        assert_bounded(space, &query[..space.size()], &stored[..space.size()]);
    }

    #[test]
    fn integers_are_bounded(
        element in select(&INTEGERS[..]),
        metric in select(&METRICS[..]),
        pairs in vec(any::<(u8, u8)>(), 1..20),
    ) {
        let (query, stored): (Vec<u8>, Vec<u8>) = pairs.into_iter().unzip();
        assert_bounded(Space { element, dimensions: query.len(), metric }, &query, &stored);
    }

    #[test]
    fn distances_do_not_depend_on_the_instructions((space, query, stored) in pairs()) {
        let probe = Probe::new(space, &encode(space, &query));
        let stored = encode(space, &stored);
        for width in Width::ALL {
            prop_assert_eq!(probe.distance_with(width, &stored).to_bits(), probe.distance(&stored).to_bits());
        }
    }
}
