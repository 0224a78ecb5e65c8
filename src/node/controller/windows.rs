//! Distributes *windows* (runs of consecutive replicated, imported or loaded commands) to the data cores, and tracks those in
//! flight.

use coreslot_base::ids::{CoreId, QueryId};
use coreslot_contract::log::{Round, Share};
use coreslot_cores::bus::driver::Outgoing;
use coreslot_plane::message::push::RoundId;
use coreslot_plane::message::replication::ApplyBatch;
use coreslot_plane::message::{GlobalOp, Message, ThreadId};
use coreslot_plane::registry::Registry;
use coreslot_plane::request::Run;
use coreslot_replication::router::{Part, Router, Target, Window};
use coreslot_slot::Slot;
use coreslot_slot::owner::OwnerMap;
use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Weak};

/// A flag bit that is set in a window's number if the window comes from the AOF.
pub(crate) const FROM_DISK: u64 = 1 << 63;

/// The maximum number of consecutive windows in a *group*. The bus core is woken once per completed group instead of once per
/// window.
const GROUP: usize = 4;

/// The windows of one stream that data cores are executing.
#[derive(Default)]
pub struct InFlightWindows {
    /// For each window, the number of cores that have not finished it.
    pending_cores: HashMap<u64, usize>,
    /// The group of the last window sent, and how many more windows may join that group.
    group: (Weak<()>, usize),
    /// The windows whose messages the data cores hold back.
    published: BTreeSet<RoundId>,
}

impl InFlightWindows {
    pub fn count(&self) -> usize {
        self.pending_cores.len()
    }

    pub fn contains(&self, window: u64) -> bool {
        self.pending_cores.contains_key(&window)
    }

    /// Sends a window's messages. An urgent window closes its group, so that later windows do not delay its completion.
    pub fn send(
        &mut self,
        window: u64,
        mut messages: Vec<(ThreadId, Message)>,
        is_urgent: bool,
        outgoing: &mut Outgoing,
    ) {
        let open = self.group.0.upgrade().filter(|_| self.group.1 > 0);
        let (group, room) = open.map_or_else(|| (Arc::new(()), GROUP), |group| (group, self.group.1));
        self.group = (Arc::downgrade(&group), if is_urgent { 0 } else { room - 1 });
        for (_, message) in &mut messages {
            if let Message::Apply(batch) = message {
                batch.group = Some(group.clone());
            }
        }
        self.pending_cores.extend((!messages.is_empty()).then_some((window, messages.len())));
        outgoing.messages.extend(messages);
    }

    pub fn mark_published(&mut self, round: RoundId) {
        self.published.insert(round);
    }

    /// Takes the oldest window that has published messages, once it and all earlier ones are applied.
    pub fn pop_published(&mut self) -> Option<RoundId> {
        let oldest = self.published.first()?.window()?;
        self.pending_cores.keys().all(|window| *window > oldest).then(|| self.published.pop_first())?
    }

    /// Records that one core has finished `window`. Returns whether all of the window's cores have finished.
    pub fn complete(&mut self, window: u64) -> bool {
        debug_assert!(self.contains(window));
        let Some(pending_cores) = self.pending_cores.get_mut(&window) else { return false };
        *pending_cores -= 1;
        *pending_cores == 0 && self.pending_cores.remove(&window).is_some()
    }
}

/// Returns a router that assigns replicated and loaded commands to cores according to `owners`.
pub(crate) fn router(registry: &'static Registry, owners: OwnerMap) -> Router {
    Router::new(owners.cores().count(), Box::new(move |args| target(registry, &owners, args)))
}

/// Returns the cores that execute a replicated command.
fn target(registry: &Registry, owners: &OwnerMap, args: &[&[u8]]) -> Target {
    let Some(command) = registry.find_logged(args) else { return Target::Core(CoreId(0)) };
    if matches!(command.run, Run::Script) || command.spec.reaches_any_key(args) {
        // The command may access undeclared keys, so it locks all shards.
        return Target::Several;
    }
    if command.spec.group() == "pubsub" {
        // Run the command on every core, because any core may have subscribers, even for a shard channel.
        return Target::All;
    }
    let fits = command.spec.arity_fits(args.len());
    if command.single_key > 0 && fits {
        return Target::Core(owners.of(Slot::of_key(args[usize::from(command.single_key)])));
    }
    let positions = if fits { command.spec.key_indexes(args) } else { Default::default() };
    let mut cores = positions.into_iter().map(|position| owners.of(Slot::of_key(args[position])));
    match cores.next() {
        Some(core) if cores.all(|other| other == core) => Target::Core(core),
        None if matches!(command.run, Run::Keyed(_)) => Target::Core(CoreId(0)),
        // The cores share the script cache, and some clients load their scripts before every call.
        None if command.spec.full_name() == "script|load" => Target::Core(CoreId(0)),
        // An inseparable command with keys on several cores locks all shards. So does a database-wide command, so that it gets a
        // single log position.
        _ => match command.spec.separable(args.len()) {
            Some(layout) if layout.suffix == 0 => Target::Owners(layout.group as u8),
            _ => Target::Several,
        },
    }
}

/// Splits a window into one message for each core that executes a part of it.
pub(crate) fn spread(number: u64, window: Window, from_valkey: bool) -> Vec<(ThreadId, Message)> {
    let message = |(core, Part { spans, commands, steps }): (CoreId, Part)| {
        let batch = Box::new(ApplyBatch {
            window: number,
            from_valkey,
            stream: window.frame.clone(),
            spans,
            commands,
            steps,
            ..ApplyBatch::default()
        });
        match window.together {
            true => (core.into(), Message::GlobalOp(QueryId(0), Box::new(GlobalOp::Apply(batch)))),
            false => (core.into(), Message::Apply(batch)),
        }
    };
    window.parts.into_iter().map(message).collect()
}

/// Tags the messages as one commit log round, which preserves the order of their commands across cores. Returns `None` for a
/// window that locks all shards.
pub(crate) fn make_round(messages: &mut [(ThreadId, Message)]) -> Option<Round> {
    let mut round = None;
    for (share, (_, message)) in Share::of_new_round(messages.len()).zip(messages) {
        let Message::Apply(batch) = message else { return None };
        round.get_or_insert_with(|| share.round.clone());
        batch.share = Some(share);
    }
    round
}
