//! Chooses the faults and operator commands of a round.
//!
//! Each round enables only a few kinds of *events* (faults and operator commands), so that particular combinations occur often.
//! Clients are busiest around the events. Data loss is most likely when a node stops during another fault, so many rounds
//! *escalate*: they stop a node while the earlier faults are still active.

use super::checkpoint::Layout;
use super::faults::Fault;
use super::fleet::Node;
use super::focus::Focus;
use super::operator::Operation;
use super::plan::Plan;
use crate::chance::Chance;
use crate::kernel::{MS, SECOND};

/// How long the faults of a round last.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Durations {
    /// Mostly shorter than the time between two operations.
    Short,
    Any,
    /// At least until the final fault, which stops the victim.
    UntilEnd,
    /// From the last steps of a handover until the end.
    FromHandover,
}

/// The fields of the same names in a [`Round`](super::round::Round).
pub struct Events {
    pub faults: Vec<(u64, Fault)>,
    pub operations: Vec<(u64, Operation)>,
    pub victim: Option<Node>,
    pub source: Node,
    pub durations: Durations,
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
        if plan.has_slow_links && chance.once_in(3) {
            return Events::slow_transfer(plan, layout, start, chance);
        }
        if plan.shards > 1 && chance.once_in(4) {
            return Events::cut_handover(layout, start, chance);
        }
        if plan.has_automatic_failover() && chance.once_in(if plan.times_out() { 2 } else { 5 }) {
            return Events::outage(layout, start, chance);
        }
        let usual = if plan.shards > 1 && chance.once_in(2) { Focus::Migration } else { Focus::Replication };
        if !chance.once_in(if plan.focus.is_some() { 5 } else { 3 }) {
            return Events::drill(plan.focus.unwrap_or(usual), plan, layout, start, chance);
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
            let (mut stops, mut others): (Vec<Fault>, Vec<Fault>) =
                choices.into_iter().partition(|fault| fault.is_stop());
            stops.extend([Fault::CleanRestart; 2]);
            others.retain(|fault| {
                plan.focus.is_none_or(|focus| focus.faults().contains(fault)) || *fault == Fault::Promote
            });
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
        let durations = if escalates { Durations::UntilEnd } else { Durations::Any };
        Events { faults, operations, victim, source, durations, end }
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
        let has_stop = faults.len() > 1;
        if chance.once_in(4) {
            faults.insert(
                1,
                (chance.within(began..=end), chance.pick(&[Fault::LowMemory, Fault::FullDisk, Fault::FailingDisk])),
            );
        }
        let victim = if chance.once_in(if has_stop { 4 } else { 2 }) { receiver } else { source };
        Events { faults, operations, victim: Some(victim), source, durations: Durations::UntilEnd, end }
    }

    /// One end of an atomic migration is cut off or stops at the handover, for less or more time than the other end waits.
    fn cut_handover(layout: &Layout, start: u64, chance: &mut Chance) -> Events {
        use Fault::*;
        let (began, [victim, source]) = (start + 100 * MS, [(); 2].map(|()| chance.pick(&layout.primaries)));
        let (fault, length) = match chance.once_in(3) {
            true => (chance.pick(&[BlockMigration, BlockMigration, BlockReplication]), 400 * MS),
            false => (chance.pick(&[BlockBus, BlockBus, Isolate, Pause, SlowDisk, Crash, PowerLoss]), 4 * SECOND),
        };
        let (faults, operations) = (vec![(began, fault)], vec![(began, Operation::MoveSlot)]);
        let end = began + chance.pick(&[SECOND, length]);
        Events { faults, operations, victim: Some(victim), source, durations: Durations::FromHandover, end }
    }

    /// A primary fails for good, perhaps during a migration.
    fn outage(layout: &Layout, start: u64, chance: &mut Chance) -> Events {
        let (began, [victim, source]) = (start + 100 * MS, [(); 2].map(|()| chance.pick(&layout.primaries)));
        let operations = vec![(began, chance.pick(&[Operation::MoveSlot, Operation::MoveSlot, Operation::Save]))];
        let (faults, end) = (vec![(began, Fault::Outage)], began + chance.pick(&[500 * MS, 2 * SECOND]));
        Events { faults, operations, victim: Some(victim), source, durations: Durations::Any, end }
    }

    /// A series of short trials. In each, the operator starts an operation, perhaps under a fault, and a fault or a second operation
    /// interferes. An event at the time of an operation follows it by a few [`steps`](super::steps).
    fn drill(focus: Focus, plan: &Plan, layout: &Layout, start: u64, chance: &mut Chance) -> Events {
        let is_gentle = chance.once_in(3);
        let any_operation = Operation::choices(plan, is_gentle);
        let any_fault = if is_gentle { vec![Fault::SlowThread] } else { Fault::choices(plan, true) };
        let own_operations = Vec::from_iter(focus.operations().iter().copied().filter(|it| any_operation.contains(it)));
        let own_faults = Vec::from_iter(focus.faults().iter().copied().filter(|it| any_fault.contains(it)));
        let stops = Vec::from_iter(any_fault.into_iter().filter(|it| it.is_stop() || *it == Fault::Promote));
        let kinds = [(); 2].map(|()| chance.pick(&own_operations));
        let (has_faults, has_stop) = (!is_gentle || chance.once_in(2), !is_gentle && !chance.once_in(3));
        let (mut faults, mut operations, mut end) = (Vec::new(), Vec::new(), start + 100 * MS);
        let delay = |chance: &mut Chance| {
            let longest = if focus == Focus::Cores { 2 * MS } else { chance.pick(&[0, 0, 0, 0, 2 * MS, 30 * MS]) };
            chance.below(longest)
        };
        // Reconnections and retries wait for timers, and need longer trials.
        let is_slow = focus != Focus::Cores && chance.once_in(3);
        let (trials, length, durations) = match is_slow {
            true => (chance.within(1..=3), 1500 * MS, Durations::Any),
            false => (chance.within(2..=8), 250 * MS, Durations::Short),
        };
        for trial in (0..trials).rev() {
            operations.push((end, chance.pick(&kinds)));
            if has_faults && chance.once_in(2) {
                let lead = if operations.len() > 1 { length / 4 } else { 80 * MS };
                faults.push((end - chance.within(MS..=lead), chance.pick(&own_faults)));
            }
            let time = end + delay(chance);
            match chance.below(5) {
                _ if trial == 0 && has_stop => {
                    faults.push((time, if chance.once_in(4) { Fault::CleanRestart } else { chance.pick(&stops) }))
                }
                0 | 1 if has_faults => faults.push((time, chance.pick(&own_faults))),
                0..=2 => operations.push((time, chance.pick(&any_operation))),
                3 => operations.push((time, chance.pick(&own_operations))),
                _ if has_stop => faults.push((time, chance.pick(&[Fault::Crash, Fault::CleanRestart]))),
                _ => {}
            }
            end += chance.within(length / 3..=length);
        }
        faults.sort_by_key(|(time, _)| *time);
        let [primary, source] = [(); 2].map(|()| chance.pick(&layout.primaries));
        let any_node = chance.below(plan.nodes() as u64) as Node;
        let victim = Some(if focus == Focus::Replication || chance.once_in(4) { any_node } else { primary });
        Events { faults, operations, victim, source, durations, end }
    }
}
