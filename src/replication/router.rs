//! Parses a [frame](super::framer) and routes its commands to the data cores in *windows*. Frames can be routed in
//! parallel, on any thread.
//!
//! Within a window, each core runs its commands in order, concurrently with the other cores. Clients see all of a window or
//! none, so MSET, DEL and transactions are divided into *steps* for the owners of their keys.
//!
//! A window with any other cross-core command is marked [together](Window::together): it runs exclusively, on one core that has
//! locked all shards. Locking costs as much as hundreds of commands, so nearby cross-core commands share a window, along with the
//! commands between them.

use super::framer::{Context, Frame};
use bytes::Bytes;
use coreslot_base::ids::{CoreId, Db};
use coreslot_base::limits;
use coreslot_base::simulation::{RarePath, Threshold};
use coreslot_contract::log::AppliedStep;
use coreslot_resp::parse::{self, Limits, ParseState, Parsed, Span};
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::ops::Range;

/// The minimum number of bytes that each argument adds to a window's size. Commands with short arguments take longer to execute
/// than their length suggests.
const ARGUMENT_BYTES: usize = limits::APPLY_WINDOW / 512;

/// The size limit of a window that locks all shards, as a multiple of the per-core limit.
const LOCKED_FACTOR: usize = 4;

/// The cores that execute a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// One core.
    Core(CoreId),
    /// The owner of each key. The command consists of its name, and this many arguments per key.
    Owners(u8),
    /// Every core, independently.
    All,
    /// One core that has locked all shards.
    Several,
    /// Like `Several`, but the command or its transaction gets a window of its own.
    Alone,
}

/// Maps a command's arguments to its target.
pub type TargetOf = Box<dyn Fn(&[&[u8]]) -> Target + Send + Sync>;

/// A position in a frame, between two commands or transactions.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cursor {
    byte: usize,
    /// The database that is selected at this position.
    pub db: Db,
}

impl Cursor {
    /// Returns the start of a frame.
    pub fn start(frame: &Frame) -> Cursor {
        Cursor { byte: 0, db: frame.db }
    }
}

/// The commands of a window for one core.
#[derive(Debug, Default)]
pub struct Part {
    /// The positions of the commands' arguments in the frame.
    pub spans: Vec<Span>,
    /// For each command: its database, its argument count, and whether it continues the previous command's transaction.
    pub commands: Vec<(Db, usize, bool)>,
    /// The commands that are steps of a write with other cores.
    pub steps: Vec<AppliedStep>,
}

/// A step of a unit that is divided among cores.
struct Step {
    core: CoreId,
    db: Db,
    /// The index of its name in the frame's argument list, and those of its other arguments.
    name: usize,
    args: Range<usize>,
    cost: usize,
    applied: AppliedStep,
}

/// Consecutive commands of a frame that the data cores apply as one step.
#[derive(Debug, Default)]
pub struct Window {
    /// The whole frame that contains this window.
    pub frame: Bytes,
    /// The part of the frame that this window covers.
    pub stream: Bytes,
    /// The commands for each core that has any. There is a single part if `together` is set.
    pub parts: Vec<(CoreId, Part)>,
    /// Whether the window runs on one core with all shards locked.
    pub together: bool,
    /// Whether the primary wants an acknowledgement once this window is applied.
    pub wants_ack: bool,
    /// Its end position in the frame.
    pub end: Cursor,
}

/// A command or a transaction.
struct Unit {
    target: Target,
    /// The estimated cost of executing it, expressed in bytes.
    cost: usize,
    /// Its end position in the frame.
    end: Cursor,
    /// The index after its last command in the frame's command list.
    commands: usize,
    /// The index after its last argument in the frame's argument list.
    spans: usize,
    /// Its steps in the frame's list, for [`Target::Owners`].
    steps: Range<usize>,
}

/// Routes commands according to a fixed assignment of slots to cores.
pub struct Router {
    cores: usize,
    target: TargetOf,
}

impl std::fmt::Debug for Router {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Router").field("cores", &self.cores).finish_non_exhaustive()
    }
}

impl Router {
    /// Creates a router for `cores` data cores.
    pub fn new(cores: usize, target: TargetOf) -> Router {
        Router { cores, target }
    }

    /// Returns the number of data cores.
    pub fn cores(&self) -> usize {
        self.cores
    }

    /// Returns the windows of a frame from `start` on. There is at least one.
    pub fn route(&self, frame: &Frame, mut start: Cursor) -> VecDeque<Window> {
        let (all, mut units, steps, end) = self.parse(frame, start);
        join_short_runs(&mut units);
        let (mut windows, mut rest, mut first) = (VecDeque::new(), units.as_slice(), (0, 0));
        loop {
            let units;
            (units, rest) = rest.split_at(self.window_length(rest, &steps));
            let together = units.first().is_some_and(|unit| matches!(unit.target, Target::Several | Target::Alone));
            RarePath::LockedWindowShared.reached_if(together && units.len() > 1);
            let parts = split(&all, &steps, &mut first, units, if together { 1 } else { self.cores });
            let end = units.last().filter(|_| !rest.is_empty()).map_or(end, |unit| unit.end);
            let (stream, wants_ack) = (frame.bytes.slice(start.byte..end.byte), frame.wants_ack && rest.is_empty());
            windows.push_back(Window { frame: frame.bytes.clone(), stream, parts, together, wants_ack, end });
            if rest.is_empty() {
                return windows;
            }
            start = end;
        }
    }

    /// Parses a frame from `start` on. Returns its commands, their grouping into `Unit`s, their steps, and the end position.
    fn parse(&self, frame: &Frame, start: Cursor) -> (Part, Vec<Unit>, Vec<Step>, Cursor) {
        let mut all = Part {
            commands: Vec::with_capacity(frame.size.0),
            spans: Vec::with_capacity(frame.size.1),
            steps: Vec::new(),
        };
        let (mut units, mut args) = (Vec::with_capacity(frame.size.0), SmallVec::<[&[u8]; 16]>::new());
        let (mut context, mut state, mut at) = (Context::new(start.db), ParseState::default(), start.byte);
        let (mut open, mut steps, mut kept, mut unit) = (None::<(Target, usize)>, Vec::new(), 0, 0);
        while at < frame.bytes.len() {
            let (input, first) = (&frame.bytes[at..], all.spans.len());
            let (Parsed::Command { consumed } | Parsed::Empty { consumed }) =
                parse::parse(input, &mut state, &Limits::primary(), &mut all.spans)
            else {
                unreachable!("a frame contains only complete commands")
            };
            let spans = &mut all.spans[first..];
            if !spans.is_empty() && context.take(input, spans) {
                args.clear();
                args.extend(spans.iter().map(|span| span.of(input)));
                spans.iter_mut().for_each(|span| span.start += at);
                let (target, cost) = ((self.target)(&args), consumed.max(args.len() * ARGUMENT_BYTES));
                unit = if open.is_some() { unit } else { at };
                let applied = AppliedStep { index: 0, unit, in_transaction: context.in_transaction, command: Some(at) };
                let step = |core, args, cost, applied| Step { core, db: context.db, name: first, args, cost, applied };
                match target {
                    Target::Core(core) if context.in_transaction => {
                        steps.push(step(core, first + 1..first + args.len(), cost, applied))
                    }
                    Target::Owners(group) => {
                        for key in (1..args.len()).step_by(group.into()) {
                            let (end, command) = (key + usize::from(group), (key == 1).then_some(at));
                            let (core, cost) = self.owner_of(args[0], &args[key..end]);
                            steps.push(step(core, first + key..first + end, cost, AppliedStep { command, ..applied }));
                        }
                    }
                    _ => {}
                }
                all.commands.push((context.db, args.len(), open.is_some()));
                open = Some(open.map_or((target, cost), |(others, sum)| (joint_target(others, target), sum + cost)));
            } else {
                all.spans.truncate(first);
            }
            at += consumed;
            if let Some((target, cost)) = open.take_if(|_| !context.in_transaction) {
                let end = Cursor { byte: at, db: context.db };
                steps.truncate(if matches!(target, Target::Owners(_)) { steps.len() } else { kept });
                let steps = std::mem::replace(&mut kept, steps.len())..steps.len();
                units.push(Unit { target, cost, end, commands: all.commands.len(), spans: all.spans.len(), steps });
            }
        }
        (all, units, steps, Cursor { byte: at, db: context.db })
    }

    /// Returns the core and the cost of a command's step for one key.
    fn owner_of(&self, name: &[u8], group: &[&[u8]]) -> (CoreId, usize) {
        let args = SmallVec::<[&[u8]; 3]>::from_iter([name].into_iter().chain(group.iter().copied()));
        let Target::Core(core) = (self.target)(&args) else { unreachable!("one key has one owner") };
        (core, group.iter().map(|arg| arg.len().max(ARGUMENT_BYTES)).sum())
    }

    /// Returns how many of `units` form the next window. The size of a window is limited because each core executes its part
    /// without interruption.
    fn window_length(&self, units: &[Unit], steps: &[Step]) -> usize {
        let together = match units.first().map(|unit| unit.target) {
            Some(Target::Alone) => return 1,
            target => target == Some(Target::Several),
        };
        let limit = Threshold::ApplyWindow.get() * if together { LOCKED_FACTOR } else { 1 };
        let (mut loads, mut largest, mut shared) = (SmallVec::<[usize; 32]>::from_elem(0, self.cores), 0, 0);
        let fits = |unit: &&Unit| {
            let has_room = largest + shared < limit;
            let mut add = |core: CoreId, cost: usize| {
                loads[core.index()] += cost;
                largest = largest.max(loads[core.index()]);
            };
            match unit.target {
                Target::Core(core) => add(core, unit.cost),
                Target::Owners(_) => steps[unit.steps.clone()].iter().for_each(|step| add(step.core, step.cost)),
                _ => shared += unit.cost,
            }
            has_room && unit.target != Target::Alone && together == (unit.target == Target::Several)
        };
        units.iter().take_while(fits).count()
    }
}

/// Splits `units` into per-core parts. `first` holds the indexes in `all` of the first unit's first command and first argument.
/// It is advanced past the last unit.
fn split(all: &Part, steps: &[Step], first: &mut (usize, usize), units: &[Unit], cores: usize) -> Vec<(CoreId, Part)> {
    let Some(last) = units.last() else { return Vec::new() };
    // Reserve slightly more than an even share for each core, so that most parts need no reallocation.
    let share = |count: usize| count.min(count * 5 / 4 / cores + 16);
    let (commands, spans) = (share(last.commands - first.0), share(last.spans - first.1));
    let mut parts: Vec<Option<Part>> = (0..cores).map(|_| None).collect();
    let new = || Part { spans: Vec::with_capacity(spans), commands: Vec::with_capacity(commands), steps: Vec::new() };
    for unit in units {
        let affected = match unit.target {
            Target::Core(core) => core.index()..core.index() + 1,
            Target::Owners(_) => {
                RarePath::ReplicatedWriteSplit.reached();
                for step in &steps[unit.steps.clone()] {
                    let part = parts[step.core.index()].get_or_insert_with(new);
                    part.steps.push(AppliedStep { index: part.commands.len(), ..step.applied });
                    part.commands.push((step.db, 1 + step.args.len(), false));
                    part.spans.extend([&all.spans[step.name]].into_iter().chain(&all.spans[step.args.clone()]));
                }
                0..0
            }
            _ => 0..cores,
        };
        for part in &mut parts[affected] {
            let part = part.get_or_insert_with(new);
            // Copy element by element: most units are too short for a call to memcpy to pay off.
            all.commands[first.0..unit.commands].iter().for_each(|command| part.commands.push(*command));
            all.spans[first.1..unit.spans].iter().for_each(|span| part.spans.push(*span));
        }
        *first = (unit.commands, unit.spans);
    }
    parts.into_iter().enumerate().filter_map(|(core, part)| Some((CoreId(core as u8), part?))).collect()
}

/// Combines the targets of two commands in one transaction.
fn joint_target(one: Target, other: Target) -> Target {
    match (one, other) {
        (Target::Core(_), Target::Core(_)) if one == other => one,
        (Target::Core(_) | Target::Owners(_), Target::Core(_) | Target::Owners(_)) => Target::Owners(0),
        (Target::Alone, _) | (_, Target::Alone) => Target::Alone,
        _ => Target::Several,
    }
}

/// Changes the target to `Several` for each short run of units between two cross-core units, so that the run and both cross-core
/// units can share one window.
fn join_short_runs(units: &mut [Unit]) {
    // The start and the cost of the run since the last cross-core unit.
    let mut run: Option<(usize, usize)> = None;
    for index in 0..units.len() {
        match units[index].target {
            Target::Several => {
                if let Some((start, _)) = run.filter(|(_, cost)| *cost < Threshold::ApplyWindow.get()) {
                    units[start..index].iter_mut().for_each(|unit| unit.target = Target::Several);
                }
                run = Some((index + 1, 0));
            }
            Target::Alone => run = None,
            Target::Core(_) | Target::Owners(_) | Target::All => {
                run.iter_mut().for_each(|(_, cost)| *cost += units[index].cost)
            }
        }
    }
}

#[cfg(test)]
mod tests;
