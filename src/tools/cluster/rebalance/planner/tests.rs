//! Property tests of the planner, with exact and with noisy loads.

use super::*;
use proptest::prelude::{ProptestConfig, any, proptest};
use rand_xoshiro::Xoshiro256PlusPlus as Random;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

const SHAPES: u8 = 6;

/// Divides the slots evenly among `full` nodes, and appends `empty` ones.
fn layout(full: usize, empty: usize) -> Vec<Vec<Slot>> {
    let mut owned = vec![Vec::new(); full + empty];
    Slot::all().for_each(|slot| owned[slot.index() * full / SLOTS].push(slot));
    owned
}

fn workload(shape: u8, random: &mut Random) -> Vec<u64> {
    let weight = |slot: usize| match (shape, random.next_u64() % SLOTS as u64) {
        (0, _) => 1000,
        // One busy range; a Zipf distribution; a few used slots; a few hot slots among quiet ones; no load.
        (1, draw) => draw * if slot < SLOTS / 5 { 5 } else { 1 },
        (2, draw) => 10_000_000 / (draw + 1),
        (3, draw @ ..40) => 1000 * draw,
        (4, draw @ ..4) => 20_000_000 * (draw + 1),
        (4, draw) => draw % 100,
        _ => 0,
    };
    (0..SLOTS).map(weight).collect()
}

/// Measures `weights` with errors of up to 50% per slot, 20% per node and 50% per interval.
fn measure(weights: &[u64], owned: &[Vec<Slot>], random: &mut Random) -> Load {
    let mut vary = |value: u64, percent: u64| value * (100 - percent + random.next_u64() % (2 * percent + 1)) / 100;
    let interval = |_| {
        let (mut measured, traffic) = (vec![0; SLOTS], vary(1000, 50));
        for slots in owned {
            let factor = vary(traffic, 20);
            slots.iter().for_each(|slot| measured[slot.index()] = vary(weights[slot.index()] * factor, 50));
        }
        measured
    };
    Load::sampled(&Vec::from_iter((0..10).map(interval)), owned)
}

fn peak(weights: &[u64], owned: &[Vec<Slot>]) -> u64 {
    owned.iter().map(|slots| sum(weights, slots)).max().unwrap()
}

/// Makes a plan, replays it, and asserts what holds for every plan.
fn checked_plan(owned: &[Vec<Slot>], load: &Load, leaving: &[bool], threshold: f64) -> Plan {
    let (result, weights) = (plan(owned, load, leaving, threshold), &load.weights);
    let is_resized = leaving.contains(&true) || owned.iter().any(Vec::is_empty);
    let (mut owners, mut loads) = (vec![0; SLOTS], Vec::from_iter(owned.iter().map(|slots| sum(weights, slots))));
    (0..owned.len()).for_each(|node| owned[node].iter().for_each(|slot| owners[slot.index()] = node));
    for &Move { source, target, ref slots } in &result.moves {
        let highest = *loads.iter().max().unwrap();
        assert!(!leaving[target] && source != target && (is_resized || loads[source] == highest));
        slots.iter().for_each(|slot| assert_eq!(std::mem::replace(&mut owners[slot.index()], target), source));
        loads[source] -= sum(weights, slots);
        loads[target] += sum(weights, slots);
        assert!(is_resized || loads[source].max(loads[target]) < highest, "a move lowers the peak");
        assert!(leaving[source] || loads[target] <= highest);
    }
    for (node, slots) in result.owned.iter().enumerate() {
        assert!(slots.is_empty() == leaving[node] && slots.iter().all(|slot| owners[slot.index()] == node));
    }
    assert_eq!(result.owned.iter().map(Vec::len).sum::<usize>(), SLOTS);
    assert_eq!(plan(&result.owned, load, leaving, threshold).moves.len(), 0, "a second run changes nothing");

    let Planner { share, tolerance, .. } = Planner::new(owned, load, leaving, threshold);
    let heaviest = *weights.iter().max().unwrap();
    assert!(peak(weights, &result.owned) <= share + heaviest + 2 * tolerance, "the result is balanced");
    if heaviest > share + tolerance {
        assert_eq!(result.hot.first().map(|(_, slot)| weights[slot.index()]), Some(heaviest), "the hot slot is named");
    }
    result
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn every_move_lowers_the_peak(seed in any::<u64>(), shape in 0..SHAPES, nodes in 1..40_usize, threshold in 0..12_u8) {
        let load = Load::exact(workload(shape, &mut Random::seed_from_u64(seed)));
        checked_plan(&layout(nodes, 0), &load, &vec![false; nodes], threshold.into());
    }

    #[test]
    fn nodes_are_drained_and_filled(seed in any::<u64>(), shape in 0..SHAPES, full in 1..20_usize, empty in 0..4_usize) {
        let mut random = Random::seed_from_u64(seed);
        let leaving = Vec::from_iter((0..full + empty).map(|node| node > 0 && random.next_u64() < u64::MAX / 4));
        checked_plan(&layout(full, empty), &Load::exact(workload(shape, &mut random)), &leaving, 2.0);
    }
}

/// This holds with a high probability only, so the seeds are fixed.
#[test]
fn noise_causes_no_moves_and_hides_no_large_imbalance() {
    for (nodes, shape) in [3, 10, 100, 1000].into_iter().flat_map(|nodes| (0..SHAPES).map(move |shape| (nodes, shape)))
    {
        let (mut random, owned, leaving) = (Random::seed_from_u64(nodes as u64), layout(nodes, 0), vec![false; nodes]);
        let weights = workload(shape, &mut random);
        let first = checked_plan(&owned, &measure(&weights, &owned, &mut random), &leaving, 10.0);
        let is_better = peak(&weights, &first.owned) < peak(&weights, &owned);
        assert!(is_better || first.moves.is_empty() && shape != 1, "{nodes} nodes, shape {shape}");
        let second = plan(&first.owned, &measure(&weights, &first.owned, &mut random), &leaving, 10.0);
        // A real gain of about the size of the noise may be found only by the second measurement.
        let is_late = first.moves.is_empty() && peak(&weights, &second.owned) < peak(&weights, &owned) / 10 * 9;
        assert!(second.moves.is_empty() || is_late, "{nodes} nodes, shape {shape}");
    }
}

#[test]
fn a_thousand_nodes_need_few_migrations() {
    for shape in 0..SHAPES {
        let load = Load::exact(workload(shape, &mut Random::seed_from_u64(1)));
        for (empty, drained) in [(0, 0), (100, 0), (0, 100)] {
            let leaving = Vec::from_iter((0..1000).map(|node| node < drained));
            let moves = checked_plan(&layout(1000 - empty, empty), &load, &leaving, 2.0).moves.len();
            assert!(moves < 5000, "{moves} moves for shape {shape}, {empty} empty and {drained} drained nodes");
        }
    }
}

#[test]
fn an_interrupted_fill_resumes_with_the_fewest_slots() {
    for (nodes, expected) in [(2, 5460), (99, 162), (999, 15)] {
        let mut owned = layout(nodes, 1);
        owned[nodes] = Vec::from_iter(owned[0].pop());
        let result = checked_plan(&owned, &Load::exact(vec![1; SLOTS]), &vec![false; nodes + 1], 2.0);
        let moved = result.moves.iter().map(|step| step.slots.len()).sum::<usize>();
        assert!(moved.abs_diff(expected) <= 1 && result.hot.is_empty(), "{moved} slots for {nodes} nodes");
    }
}

#[test]
fn quiet_slots_stay_with_hot_ones() {
    let mut weights = vec![1; SLOTS];
    for (hot, expected) in [(0, [5462, 5461, 5461]), (1, [5461, 5462, 5461])] {
        weights[hot] = 1_000_000;
        let result = checked_plan(&layout(3, 0), &Load::exact(weights.clone()), &[false; 3], 2.0);
        assert_eq!(Vec::from_iter(result.owned.iter().map(Vec::len)), expected);
    }
}

#[test]
fn the_slot_map_stays_compact() {
    for (keys, tagged, empty) in [(30_000, 8000, 0), (30_000, 16_000, 0), (3000, 800, 0), (30_000, 8000, 1)] {
        let (mut random, mut weights) = (Random::seed_from_u64(1), vec![0; SLOTS]);
        (0..keys).for_each(|_| weights[random.next_u64() as usize % SLOTS] += 1);
        weights[5000] += tagged;
        let result = checked_plan(&layout(3, empty), &Load::exact(weights), &vec![false; 3 + empty], 2.0);
        let ranges = result.owned.iter().flat_map(|slots| slots.chunk_by(|a, b| a.index() + 1 == b.index())).count();
        assert!((4..20).contains(&ranges), "{ranges} ranges for {keys} + {tagged} keys and {empty} empty nodes");
    }
}
