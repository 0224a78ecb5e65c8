//! Decides which slots move. It does no I/O.
//!
//! A plan has three phases. The first two are what the operator asked for by removing or adding a primary:
//!
//! 1. *Drain* the primaries that leave.
//! 2. *Fill* the primaries that have no slots.
//! 3. *Level* the load. Each move takes slots from the busiest primary, and leaves both nodes below its former load. The phase
//!    is discarded if its total gain is within the tolerance.
//!
//! Leveling depends only on the current owners, and continues until no move is left. A second plan is therefore empty.

#[cfg(test)]
mod tests;

use crate::base::limits::SLOTS;
use crate::slot::Slot;
use indexmap::IndexMap;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// A difference between nodes is significant if it exceeds this many standard errors of the measurement.
const STANDARD_ERRORS: f64 = 5.0;

/// The quantity to balance.
pub struct Load {
    /// The weight of each slot.
    weights: Vec<u64>,
    /// The difference between nodes that chance can explain. It is `None` if the weights are exact.
    noise: Option<u64>,
}

impl Load {
    pub fn exact(weights: Vec<u64>) -> Load {
        Load { weights, noise: None }
    }

    /// Sums the weights of successive intervals, and estimates the noise from how much each node's share of them varies.
    pub fn sampled(intervals: &[Vec<u64>], owned: &[Vec<Slot>]) -> Load {
        let weights = Vec::from_iter((0..SLOTS).map(|slot| intervals.iter().map(|it| it[slot]).sum::<u64>()));
        let totals = Vec::from_iter(intervals.iter().map(|interval| interval.iter().sum::<u64>() as f64));
        let count = intervals.len() as f64;
        let standard_error = |slots: &Vec<Slot>| {
            let share = sum(&weights, slots) as f64 / totals.iter().sum::<f64>().max(1.0);
            let squares =
                intervals.iter().zip(&totals).map(|(it, total)| (sum(it, slots) as f64 - share * total).powi(2));
            (squares.sum::<f64>() * count / (count - 1.0).max(1.0)).sqrt()
        };
        let noise = STANDARD_ERRORS * owned.iter().map(standard_error).fold(0.0, f64::max);
        Load { weights, noise: Some(noise as u64) }
    }

    /// Returns the percentage of the total load that `slots` have.
    pub fn percent(&self, slots: &[Slot]) -> f64 {
        100.0 * sum(&self.weights, slots) as f64 / self.weights.iter().sum::<u64>().max(1) as f64
    }
}

fn sum(weights: &[u64], slots: &[Slot]) -> u64 {
    slots.iter().map(|slot| weights[slot.index()]).sum()
}

/// Nodes are identified by their index in the planner's input.
#[derive(Clone, Debug)]
pub struct Move {
    pub source: usize,
    pub target: usize,
    pub slots: Vec<Slot>,
}

pub struct Plan {
    /// These must run in order, because a slot can move twice.
    pub moves: Vec<Move>,
    /// The slots of each node afterwards.
    pub owned: Vec<Vec<Slot>>,
    /// The nodes that stay overloaded, each with the slot that causes it. The hottest slot comes first.
    pub hot: Vec<(usize, Slot)>,
}

/// Plans the moves between nodes that have the `owned` slots. At least one must not be `leaving`. `threshold` is a percentage.
pub fn plan(owned: &[Vec<Slot>], load: &Load, leaving: &[bool], threshold: f64) -> Plan {
    let mut planner = Planner::new(owned, load, leaving, threshold);
    planner.drain(leaving);
    planner.fill();
    let mut leveled = planner.clone();
    leveled.level();
    let ([low, high], [new_low, new_high]) = (planner.range(), leveled.range());
    // In a large cluster, filling one node hardly lowers the peak. Noise alone could fill it too, so this needs exact weights.
    let gain = if load.noise.is_some() { high - new_high } else { (high - new_high).max(new_low - low) };
    let chosen = if gain > planner.tolerance { leveled } else { planner };
    Plan { hot: chosen.hot_slots(), moves: chosen.moves, owned: chosen.owned }
}

#[derive(Clone)]
struct Planner<'a> {
    weights: &'a [u64],
    /// The slots of each node, in ascending order.
    owned: Vec<Vec<Slot>>,
    loads: Vec<u64>,
    staying: Vec<usize>,
    moves: Vec<Move>,
    /// The mean load of the staying nodes, rounded up.
    share: u64,
    /// No plan can bring the peak load below this.
    ideal: u64,
    /// Leveling must gain more than this in total.
    tolerance: u64,
    /// The load that a single move may ignore. It is well below `tolerance`, so that what is left does not justify another run.
    slack: u64,
    /// Slots above this weight are placed one by one. The others move in ranges, which keeps the slot map compact.
    heavy: u64,
}

impl<'a> Planner<'a> {
    fn new(owned: &[Vec<Slot>], load: &'a Load, leaving: &[bool], threshold: f64) -> Planner<'a> {
        assert!(leaving.contains(&false) && owned.iter().all(|slots| slots.is_sorted_by_key(|slot| slot.index())));
        let (weights, staying) = (&load.weights[..], Vec::from_iter((0..owned.len()).filter(|node| !leaving[*node])));
        let loads = Vec::from_iter(owned.iter().map(|slots| sum(weights, slots)));
        let total = loads.iter().sum::<u64>();
        let share = total.div_ceil(staying.len() as u64);
        let ideal = owned.iter().flatten().map(|slot| weights[slot.index()]).fold(share, u64::max);
        let ignored = (ideal as f64 * threshold / 100.0) as u64;
        let (tolerance, slack) = (ignored.max(load.noise.unwrap_or(0)), ignored.min(ideal) / 2);
        let heavy = (share / 100).max(2 * total.div_ceil(SLOTS as u64));
        Planner {
            weights,
            owned: owned.to_vec(),
            loads,
            staying,
            moves: Vec::new(),
            share,
            ideal,
            tolerance,
            slack,
            heavy,
        }
    }

    fn weight(&self, slot: Slot) -> u64 {
        self.weights[slot.index()]
    }

    /// Returns the least and the most loaded of the staying nodes.
    fn extremes(&self) -> [usize; 2] {
        let (nodes, load) = (self.staying.iter().copied(), |node: &usize| self.loads[*node]);
        [nodes.clone().min_by_key(load), nodes.max_by_key(load)].map(|node| node.expect("a node stays"))
    }

    fn range(&self) -> [u64; 2] {
        self.extremes().map(|node| self.loads[node])
    }

    /// Returns a sort key that puts the heavy slots first, by weight, and then the others, from the highest number down.
    fn rank(&self, slot: Slot) -> Reverse<(u64, usize)> {
        Reverse((self.weight(slot).max(self.heavy), slot.index()))
    }

    fn apply(&mut self, source: usize, target: usize, mut slots: Vec<Slot>) {
        let weight = sum(self.weights, &slots);
        self.loads[source] -= weight;
        self.loads[target] += weight;
        slots.sort_by_key(|slot| slot.index());
        self.owned[source].retain(|slot| slots.binary_search_by_key(&slot.index(), |it| it.index()).is_err());
        self.owned[target].extend(&slots);
        self.owned[target].sort_by_key(|slot| slot.index());
        match self.moves.last_mut() {
            _ if slots.is_empty() => {}
            Some(last) if (last.source, last.target) == (source, target) => last.slots.extend(slots),
            _ => self.moves.push(Move { source, target, slots }),
        }
    }

    fn drain(&mut self, leaving: &[bool]) {
        let sources = (0..leaving.len()).filter(|node| leaving[*node]);
        let mut slots = Vec::from_iter(sources.flat_map(|node| self.owned[node].iter().map(move |slot| (node, *slot))));
        slots.sort_by_key(|(_, slot)| self.rank(*slot));
        // Each slot costs an extra 1% of the mean weight, so that unused slots are spread too.
        let base = i128::from(self.loads.iter().sum::<u64>().max(1));
        let cost = |slot: &Slot| i128::from(self.weight(*slot)) * 100 * SLOTS as i128 + base;
        let costs = self.staying.iter().map(|node| Reverse((self.owned[*node].iter().map(cost).sum::<i128>(), *node)));
        let (mut nodes, mut quotas) = (BinaryHeap::from_iter(costs), vec![0; leaving.len()]);
        let (mut routes, mut light) = (IndexMap::<_, Vec<Slot>>::new(), Vec::new());
        // Each slot goes to the least loaded node. A light one only adds to that node's quota, which is then met with a range.
        for (source, slot) in slots {
            let Reverse((total, target)) = nodes.pop().expect("a node stays");
            nodes.push(Reverse((total + cost(&slot), target)));
            if self.weight(slot) > self.heavy {
                routes.entry((source, target)).or_default().push(slot);
            } else {
                quotas[target] += cost(&slot);
                light.push((source, slot));
            }
        }
        let (mut light, mut credit) = (light.into_iter().peekable(), 0);
        for &target in &self.staying {
            credit += quotas[target];
            while let Some((source, slot)) = light.next_if(|(_, slot)| cost(slot) <= 2 * credit) {
                credit -= cost(&slot);
                routes.entry((source, target)).or_default().push(slot);
            }
        }
        assert!(light.next().is_none(), "the quotas add up to the cost of the slots");
        routes.into_iter().for_each(|((source, target), slots)| self.apply(source, target, slots));
    }

    /// Gives each empty node its share of the slots, unless they exceed its share of the load.
    fn fill(&mut self) {
        let fair = self.owned.iter().map(Vec::len).sum::<usize>() / self.staying.len();
        for target in Vec::from_iter(self.staying.iter().copied().filter(|node| self.owned[*node].is_empty())) {
            let mut sources =
                Vec::from_iter(self.staying.iter().copied().filter(|node| self.owned[*node].len() > fair));
            sources.sort_by_key(|node| Reverse(self.owned[*node].len()));
            for source in sources {
                let (own, missing) = (&self.owned[source], fair - self.owned[target].len());
                if missing == 0 {
                    break;
                }
                // The first slot is accepted even if it exceeds the share.
                let lightest = own.iter().map(|slot| self.weight(*slot)).min().filter(|_| missing == fair);
                let room = self.share.saturating_sub(self.loads[target]).max(lightest.unwrap_or(0));
                let slots = self.fitting(own.iter().rev().copied(), room).take(missing.min(own.len() - fair)).collect();
                self.apply(source, target, slots);
            }
        }
    }

    /// Takes slots up to a total weight of `room`. A heavy slot that does not fit is skipped. A light one ends the range, because
    /// picking the even lighter ones after it would fragment the slot map.
    fn fitting(&self, slots: impl Iterator<Item = Slot>, mut room: u64) -> impl Iterator<Item = Slot> {
        let take = move |slot| match room.checked_sub(self.weight(slot)) {
            Some(rest) => {
                room = rest;
                Some(Some(slot))
            }
            None => (self.weight(slot) > self.heavy.min(self.share)).then_some(None),
        };
        slots.map_while(take).flatten()
    }

    /// Each move lowers the sum of the squared loads, so this ends by itself, in practice long before the bound.
    fn level(&mut self) {
        for _ in 0..4 * SLOTS {
            let [target, source] = self.extremes();
            let (peak, slots) = (self.loads[source], self.relief(source, target));
            if slots.is_empty() {
                return;
            }
            self.apply(source, target, slots);
            assert!(self.loads[source].max(self.loads[target]) < peak && !self.owned[source].is_empty());
        }
    }

    /// Chooses the slots that `source` gives to `target`. Returns none if no move is worthwhile.
    fn relief(&self, source: usize, target: usize) -> Vec<Slot> {
        let (high, low) = (self.loads[source], self.loads[target]);
        let gap = high - low;
        if gap <= self.slack / 2 {
            return Vec::new();
        }
        // The last slots by rank stay if together they hardly matter. Otherwise, a node with a hot slot would lose all others.
        let (mut slots, mut kept) = (self.owned[source].clone(), 0);
        slots.sort_by_key(|slot| self.rank(*slot));
        while let Some(slot) = slots.pop_if(|slot| kept + self.weight(*slot) <= self.slack) {
            kept += self.weight(slot);
        }

        let wanted = (high - self.ideal).min(self.ideal.saturating_sub(low)).min(gap / 2);
        let mut bundle = Vec::from_iter(self.fitting(slots.iter().copied(), wanted));
        bundle.truncate(bundle.iter().rposition(|slot| self.weight(*slot) > 0).map_or(0, |last| last + 1));
        let moved = sum(self.weights, &bundle);
        // A slot that weighs more than is wanted can still help, unless it merely carries the peak to the target.
        let gain = |slot: &Slot| self.weight(*slot).min(gap.saturating_sub(self.weight(*slot)));
        let helps = |slot: &Slot| gain(slot) > moved && gain(slot) >= self.weight(*slot).min(self.slack);
        match slots.into_iter().filter(helps).min_by_key(|slot| Reverse(gain(slot))) {
            Some(slot) if moved <= wanted / 2 => vec![slot],
            _ => bundle,
        }
    }

    fn hot_slots(&self) -> Vec<(usize, Slot)> {
        let overloaded =
            self.staying.iter().filter(|node| self.loads[**node].saturating_sub(self.share) > self.tolerance);
        let hottest = |node: &usize| Some((*node, *self.owned[*node].iter().max_by_key(|slot| self.weight(**slot))?));
        let [low, _] = self.range();
        let is_stuck = |(node, slot): &(usize, Slot)| {
            let weight = self.weight(*slot);
            weight > self.heavy.max(self.tolerance)
                && (weight > self.share || low + weight + self.tolerance >= self.loads[*node])
        };
        let mut hot = Vec::from_iter(overloaded.filter_map(hottest).filter(is_stuck));
        hot.sort_by_key(|(_, slot)| self.rank(*slot));
        hot
    }
}
