//! Tests of how many true neighbors the likely bounds of an HNSW field keep, and how many other vectors they rule out.

use coreslot_base::random::Random;

use super::*;

const DOCS: usize = 640;
const QUERIES: usize = 20;
const NEIGHBORS: usize = 10;
const DEFAULT_EFFORT: u64 = 10;
const METRICS: [Metric; 3] = [Metric::L2, Metric::InnerProduct, Metric::Cosine];

#[derive(Clone, Copy, Debug)]
enum Shape {
    Clusters,
    /// Without clusters, many vectors are almost as near as the neighbors.
    Uniform,
    /// The vectors are nearer to each other than to their codes.
    Offset,
    /// Their lengths differ by a factor of up to 55.
    Unnormalized,
    /// A few components dominate, as after a principal component analysis.
    Decaying,
}

struct Field {
    space: Space,
    codes: Codes,
    vectors: Vec<Vec<u8>>,
    queries: Vec<Vec<u8>>,
}

fn vectors(space: Space, shape: Shape, seed: u64) -> Vec<Vec<u8>> {
    let random = &mut Random::new(seed);
    let mut point = || Vec::from_iter((0..space.dimensions).map(|_| random.below(2001) as f64 / 1000.0 - 1.0));
    let centers = [(); 8].map(|()| point());
    let vector = |number: usize| {
        let (noise, mut vector) = (point(), Vec::new());
        for (index, own) in noise.iter().enumerate() {
            let clustered = centers[number % centers.len()][index] + own / 2.0;
            let component = match shape {
                Shape::Clusters => clustered,
                Shape::Decaying => own / (1 + index) as f64,
                Shape::Uniform => *own,
                Shape::Offset => clustered + 50.0 * centers[0][index],
                Shape::Unnormalized => clustered * (2.0 * noise[0]).exp(),
            };
            space.push(component, &mut vector);
        }
        vector
    };
    (0..DOCS + QUERIES).map(vector).collect()
}

impl Field {
    fn new(dimensions: usize, metric: Metric, shape: Shape) -> Field {
        let space = Space { element: Element::Float32, dimensions, metric };
        let mut field = Field { space, codes: Codes::with_sketches(space), vectors: Vec::new(), queries: Vec::new() };
        field.fill(shape, 1);
        field
    }

    fn fill(&mut self, shape: Shape, seed: u64) {
        self.vectors = vectors(self.space, shape, seed);
        self.queries = self.vectors.split_off(DOCS);
        for (doc, vector) in (0..).zip(&self.vectors) {
            self.codes.insert(doc, vector);
        }
    }

    /// Returns the documents that their sketches leave, and those of them that their codes leave too.
    fn contenders(&self, probe: &Probe, farthest: f32) -> (Vec<u32>, Vec<u32>) {
        let (mut words, mut bounds) = ([u64::MAX; DOCS / 64], Vec::new());
        self.codes.skip_distant(probe, 0, &mut words, farthest);
        let docs = Vec::from_iter((0..DOCS as u32).filter(|doc| words[*doc as usize / 64] >> (doc % 64) & 1 == 1));
        self.codes.lower_bounds(probe, &docs, &mut bounds);
        let left = docs.iter().zip(bounds).filter(|(_, bound)| *bound <= farthest).map(|(doc, _)| *doc).collect();
        (docs, left)
    }

    /// Assumes the worst case, in which a search knows the distance of the last neighbor from its start.
    fn measure(&self, effort: u64) -> Outcome {
        let mut outcome = Outcome::default();
        for query in &self.queries {
            let probe = Probe::new(self.space, query).approximate(effort);
            let mut ranking = Vec::from_iter(self.vectors.iter().map(|vector| probe.distance(vector)).zip(0..));
            ranking.sort_by(|left, right| left.0.total_cmp(&right.0));
            let (after_sketches, after_codes) = self.contenders(&probe, ranking[NEIGHBORS - 1].0 as f32);
            outcome.missed += ranking[..NEIGHBORS].iter().filter(|(_, doc)| !after_codes.contains(doc)).count();
            outcome.after_sketches += after_sketches.len();
            outcome.after_codes += after_codes.len();
        }
        outcome
    }
}

/// Sums over all queries.
#[derive(Debug, Default)]
struct Outcome {
    missed: usize,
    after_sketches: usize,
    after_codes: usize,
}

impl Outcome {
    fn has_good_recall(&self) -> bool {
        self.missed <= QUERIES * NEIGHBORS / 50
    }
}

#[test]
fn neighbors_are_kept_and_other_clusters_are_skipped() {
    for metric in METRICS {
        for shape in [Shape::Clusters, Shape::Unnormalized] {
            let outcome = Field::new(100, metric, shape).measure(DEFAULT_EFFORT);
            assert!(outcome.has_good_recall(), "{metric:?}, {shape:?}: {outcome:?}");
            assert!(outcome.after_sketches < QUERIES * DOCS / 6, "{metric:?}, {shape:?}: {outcome:?}");
            assert!(outcome.after_codes < QUERIES * NEIGHBORS * 3, "{metric:?}, {shape:?}: {outcome:?}");
        }
    }
}

#[test]
fn a_large_common_offset_costs_no_recall() {
    for metric in METRICS {
        let outcome = Field::new(128, metric, Shape::Offset).measure(DEFAULT_EFFORT);
        assert!(outcome.has_good_recall(), "{metric:?}: {outcome:?}");
    }
}

#[test]
fn dominant_components_cost_no_recall() {
    let outcome = Field::new(512, Metric::L2, Shape::Decaying).measure(DEFAULT_EFFORT);
    assert!(outcome.has_good_recall(), "{outcome:?}");
}

#[test]
fn a_higher_effort_misses_fewer_neighbors() {
    let field = Field::new(64, Metric::Cosine, Shape::Uniform);
    let missed = [1, DEFAULT_EFFORT, 100, u64::MAX].map(|effort| field.measure(effort).missed);
    assert!(missed.iter().rev().is_sorted(), "{missed:?}");
    assert!(missed[0] > missed[1], "{missed:?}");
    assert_eq!(missed[3], 0);
}

#[test]
fn replaced_and_removed_vectors_leave_no_trace() {
    let mut field = Field::new(64, Metric::L2, Shape::Offset);
    // This frees the second block, and parts of the others.
    let removed = Vec::from_iter(200..600);
    for doc in &removed {
        field.codes.remove(*doc);
    }
    // A document with several vectors has no code either, so it must be read.
    let probe = Probe::new(field.space, &field.queries[0]).approximate(DEFAULT_EFFORT);
    assert_eq!(field.contenders(&probe, -1e9).1, removed);

    field.fill(Shape::Clusters, 1);
    let fresh = Field::new(64, Metric::L2, Shape::Clusters);
    let probe = Probe::new(field.space, &field.queries[0]).approximate(DEFAULT_EFFORT);
    assert_eq!(field.contenders(&probe, 10.0), fresh.contenders(&probe, 10.0));
}

#[test]
fn an_unusual_query_skips_nothing() {
    let field = Field::new(64, Metric::InnerProduct, Shape::Clusters);
    for component in [0.0, 1e-30, 1e30, f32::INFINITY, f32::NAN] {
        let probe = Probe::new(field.space, &component.to_le_bytes().repeat(64)).approximate(DEFAULT_EFFORT);
        assert_eq!(field.contenders(&probe, -1e9).1.len(), DOCS, "{component}");
    }
}

#[test]
fn a_vector_is_its_own_neighbor_with_any_dimensions() {
    for dimensions in [63, 64, 65, 4096, 4097] {
        let space = Space { element: Element::Float32, dimensions, metric: Metric::L2 };
        let random = &mut Random::new(1);
        let vector = Vec::from_iter((0..dimensions).flat_map(|_| (random.below(99) as f32).to_le_bytes()));
        let mut field = Field { space, codes: Codes::with_sketches(space), vectors: Vec::new(), queries: Vec::new() };
        field.codes.insert(63, &vector);
        let probe = Probe::new(space, &vector).approximate(DEFAULT_EFFORT);
        assert!(field.contenders(&probe, 0.0).1.contains(&63), "{dimensions}");
    }
}
