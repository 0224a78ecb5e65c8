//! Distributes windows of replicated, imported or loaded commands to the data cores, and tracks those in flight.

use crate::base::ids::{CoreId, QueryId};
use crate::contract::log::Share;
use crate::cores::bus::driver::Outgoing;
use crate::data::plane::message::replication::ApplyBatch;
use crate::data::plane::message::{GlobalOp, Message, ThreadId};
use crate::data::plane::registry::Registry;
use crate::data::plane::request::Run;
use crate::replication::TargetOf;
use crate::replication::stream_splitter::{Target, Window};
use crate::slot::Slot;
use crate::slot::owner::OwnerMap;
use std::collections::{BTreeSet, HashMap};

/// Set in the numbers of windows that come from the AOF.
pub(crate) const FROM_DISK: u64 = 1 << 63;

/// For each window, the number of cores that have not finished it.
#[derive(Default)]
pub struct InFlightWindows(HashMap<u64, usize>);

impl InFlightWindows {
    pub fn count(&self) -> usize {
        self.0.len()
    }

    pub fn contains(&self, window: u64) -> bool {
        self.0.contains_key(&window)
    }

    pub fn send(&mut self, window: u64, messages: Vec<(ThreadId, Message)>, outgoing: &mut Outgoing) {
        self.0.extend((!messages.is_empty()).then_some((window, messages.len())));
        outgoing.messages.extend(messages);
    }

    /// Records that one core has finished `window`. Returns whether it was the last.
    pub fn complete(&mut self, window: u64) -> bool {
        debug_assert!(self.contains(window));
        let Some(missing) = self.0.get_mut(&window) else { return false };
        *missing -= 1;
        *missing == 0 && self.0.remove(&window).is_some()
    }
}

/// Returns [`target`] bound to these slot owners.
pub(crate) fn target_by(registry: &'static Registry, owners: OwnerMap) -> TargetOf {
    Box::new(move |args| target(registry, &owners, args))
}

/// Returns the cores that execute a replicated command.
pub(crate) fn target(registry: &Registry, owners: &OwnerMap, args: &[&[u8]]) -> Target {
    let Some(command) = registry.find_logged(args) else { return Target::Core(CoreId(0)) };
    if matches!(command.run, Run::Script) || command.spec.reaches_any_key(args) {
        // It may access undeclared keys.
        return Target::Several;
    }
    let fits = command.spec.arity_fits(args.len());
    if command.single_key > 0 && fits {
        return Target::Core(owners.of(Slot::of_key(args[usize::from(command.single_key)])));
    }
    let positions = if fits { command.spec.key_indexes(args) } else { Default::default() };
    let cores: BTreeSet<CoreId> =
        positions.into_iter().map(|position| owners.of(Slot::of_key(args[position]))).collect();
    match (cores.len(), cores.first(), &command.run) {
        (1, Some(core), _) => Target::Core(*core),
        (0, ..) if matches!(command.run, Run::Keyed(_)) => Target::Core(CoreId(0)),
        // Every core has subscribers. Database-wide commands lock all shards, to get a single log position.
        (0, ..) if command.spec.group() == "pubsub" => Target::All,
        _ => Target::Several,
    }
}

/// Splits a window into one message per core that it concerns.
pub(crate) fn spread(number: u64, window: Window, cores: usize) -> Vec<(ThreadId, Message)> {
    let fresh = || ApplyBatch { window: number, stream: window.stream.clone(), ..ApplyBatch::default() };
    if window.together {
        let commands = window.commands.iter().map(|command| (command.db, command.args, command.follows)).collect();
        let batch = ApplyBatch { spans: window.spans, commands, ..fresh() };
        return vec![(ThreadId(0), Message::GlobalOp(QueryId(0), Box::new(GlobalOp::Apply(Box::new(batch)))))];
    }
    let mut batches: Vec<Option<Box<ApplyBatch>>> = (0..cores).map(|_| None).collect();
    // Slightly more than an even share, so that most batches never grow.
    let share = |count: usize| count.min(count * 5 / 4 / cores + 16);
    let presized = || ApplyBatch {
        spans: Vec::with_capacity(share(window.spans.len())),
        commands: Vec::with_capacity(share(window.commands.len())),
        ..fresh()
    };
    let mut spans = window.spans.as_slice();
    for command in &window.commands {
        let (args, rest) = spans.split_at(command.args);
        spans = rest;
        let concerned = match command.target {
            Target::Core(core) => core.index()..core.index() + 1,
            Target::All | Target::Several => 0..cores,
        };
        for batch in &mut batches[concerned] {
            let batch = batch.get_or_insert_with(|| Box::new(presized()));
            batch.spans.extend_from_slice(args);
            batch.commands.push((command.db, command.args, command.follows));
        }
    }
    let messages = batches.into_iter().enumerate();
    messages.filter_map(|(core, batch)| Some((ThreadId(core as u16), Message::Apply(batch?)))).collect()
}

/// Makes the messages one round, so that this node's log keeps their order. Returns `None` for a window that locks all
/// shards.
pub(crate) fn make_round(number: u64, messages: &mut [(ThreadId, Message)]) -> Option<Share> {
    let share = Share { sender: ThreadId::BUS.0, round: number, of: messages.len() as u32 };
    for (_, message) in messages {
        let Message::Apply(batch) = message else { return None };
        batch.share = Some(share);
    }
    (share.of > 0).then_some(share)
}
