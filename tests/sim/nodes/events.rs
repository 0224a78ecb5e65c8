//! Chooses the faults and operator commands of a round.
//!
//! Each round enables only a few kinds of *events* (faults and operator commands), so that particular combinations occur often.
//! Clients are busiest around the events. Data loss is most likely when a node stops during another fault, so many rounds
//! *escalate*: they stop a node while the earlier faults are still active.

use super::checkpoint::Layout;
use super::faults::Fault;
use super::fleet::Node;
use super::operator::Operation;
use super::plan::Plan;
use crate::chance::Chance;
use crate::kernel::{MS, SECOND};

/// The fields of the same names in a [`Round`](super::round::Round).
pub struct Events {
    pub faults: Vec<(u64, Fault)>,
    pub operations: Vec<(u64, Operation)>,
    pub victim: Option<Node>,
    pub source: Node,
    pub escalates: bool,
    pub end: u64,
}

/// Returns up to `max_events` events at random times, using at most `kinds` distinct entries of `choices`.
fn schedule<T: Copy>(
    choices: &[T],
    kinds: u64,
    max_events: u64,
    start: u64,
    end: u64,
    chance: &mut Chance,
) -> Vec<(u64, T)> {
    let kinds: Vec<T> = (0..chance.within(1..=kinds)).map(|_| chance.pick(choices)).collect();
    let count = chance.within(kinds.len() as u64..=max_events) as usize;
    let mut events: Vec<_> = kinds.iter().cycle().take(count).map(|kind| (chance.within(start..=end), *kind)).collect();
    events.sort_by_key(|(time, _)| *time);
    events
}

impl Events {
    pub fn choose(plan: &Plan, layout: &Layout, start: u64, chance: &mut Chance) -> Events {
        if plan.has_slow_links && chance.once_in(2) {
            return Events::slow_transfer(plan, layout, start, chance);
        }
        if chance.once_in(3) {
            return Events::repetition(plan, layout, start, chance);
        }
        let mut end = start + chance.pick(&[300 * MS, 2 * SECOND, 4 * SECOND]);
        let is_gentle = chance.once_in(5);
        let escalates = !is_gentle && chance.once_in(2);
        let victim = match chance.below(6) {
            0 | 1 if !escalates => None,
            2 => Some(chance.below(plan.nodes() as u64) as Node),
            _ => Some(chance.pick(&layout.primaries)),
        };
        let choices = if is_gentle { vec![Fault::SlowThread] } else { Fault::choices(plan, victim.is_some()) };
        let faults = if escalates {
            let (stops, others): (Vec<Fault>, Vec<Fault>) = choices.into_iter().partition(|fault| fault.is_stop());
            let mut faults = schedule(&others, 2, 2, start + 20 * MS, start + 200 * MS, chance);
            end = start + chance.within(200 * MS..=3 * SECOND);
            faults.push((end, chance.pick(&stops)));
            faults
        } else if is_gentle && chance.once_in(2) {
            Vec::new()
        } else {
            schedule(&choices, 3, 5, start + 20 * MS, end, chance)
        };
        let mut operations = schedule(&Operation::choices(plan, is_gentle), 3, 6, start + 20 * MS, end, chance);
        if !is_gentle {
            // Move some operations to just before a fault, so that the fault hits them while they are in progress.
            for ((time, _), (fault_time, _)) in operations.iter_mut().zip(&faults) {
                let longest = chance.pick(&[MS, 10 * MS, 100 * MS]);
                *time =
                    if chance.once_in(2) { fault_time - chance.below(longest).min(fault_time - start) } else { *time };
            }
            operations.sort_by_key(|(time, _)| *time);
            operations.truncate(if chance.once_in(3) { 0 } else { usize::MAX });
        }
        let source = victim.unwrap_or_else(|| chance.pick(&layout.primaries));
        Events { faults, operations, victim, source, escalates, end }
    }

    /// A primary sends a snapshot on a slow link. Meanwhile, the operator may do something else, and either end may stop.
    fn slow_transfer(plan: &Plan, layout: &Layout, start: u64, chance: &mut Chance) -> Events {
        let (began, end) = (start + 200 * MS, start + chance.within(400 * MS..=2 * SECOND));
        let (source, migrates) =
            (chance.pick(&layout.primaries), plan.shards > 1 && (plan.replicas == 0 || !chance.once_in(4)));
        let is_receiver = |node: &Node| match migrates {
            true => layout.primaries.contains(node),
            false => node % plan.shards == source % plan.shards,
        };
        let receiver =
            chance.pick(&Vec::from_iter((0..plan.nodes()).filter(|node| *node != source).filter(is_receiver)));
        let mut operations = vec![(began, if migrates { Operation::MoveSlot } else { Operation::FullSync })];
        let mut faults = vec![(began - chance.below(100 * MS), Fault::SlowLink)];
        let stops = [Fault::CleanRestart, Fault::CleanRestart, Fault::CleanRestart, Fault::Crash, Fault::PowerLoss];
        faults.extend(chance.once_in(2).then_some((end, chance.pick(&stops))));
        if chance.once_in(2) {
            operations.extend(schedule(&Operation::choices(plan, false), 3, 3, began, end.min(began + SECOND), chance));
        }
        let victim = if chance.once_in(if faults.len() > 1 { 4 } else { 2 }) { receiver } else { source };
        Events { faults, operations, victim: Some(victim), source, escalates: true, end }
    }

    /// The operator repeats one operation, and each time interferes with it while it is in progress. The last may meet a fault.
    fn repetition(plan: &Plan, layout: &Layout, start: u64, chance: &mut Chance) -> Events {
        use Operation::{Failover, FullSync, MoveSlot, Reconnect, Resize, Rewrite};
        let is_gentle = chance.once_in(2);
        let choices = Operation::choices(plan, is_gentle);
        let lasting = choices
            .iter()
            .copied()
            .filter(|it| matches!(it, Failover | FullSync | MoveSlot | Reconnect | Resize | Rewrite));
        let (repeated, mut operations, mut end) = (chance.pick(&Vec::from_iter(lasting)), Vec::new(), start);
        let delay = |chance: &mut Chance| {
            let longest = chance.pick(&[MS, 5 * MS, 30 * MS]);
            chance.below(longest)
        };
        for _ in 0..6 {
            end += chance.within(50 * MS..=400 * MS);
            operations.push((end, repeated));
            operations.extend(chance.once_in(2).then(|| (end + delay(chance), chance.pick(&choices))));
        }
        let faults =
            Vec::from_iter((!is_gentle).then(|| (end + delay(chance), chance.pick(&Fault::choices(plan, true)))));
        let [victim, source] = [(); 2].map(|()| chance.pick(&layout.primaries));
        Events { faults, operations, victim: Some(victim), source, escalates: false, end: end + 50 * MS }
    }
}
