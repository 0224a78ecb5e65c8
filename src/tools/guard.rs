//! The guard of every step that can destroy a copy of the data or take one out of service.
//!
//! A function that takes such a step requires a [`Permit`], and only [`permit`] makes one. That looks at the live cluster, and lets
//! [`decide`] judge what it has seen. A permit is for one step, and is used at once.
//!
//! Invariant: no step leaves a slot with fewer complete copies than it had, unless it also has fewer nodes by design.

#[cfg(test)]
mod tests;

use super::Result;
use super::progress::{STEP_TIMEOUT, print, wait_at_most};
use crate::base::limits::SLOTS;
use std::time::Duration;

/// Even with --force, a sync that makes progress is awaited.
const FORCED_TIMEOUT: Duration = Duration::from_secs(15);

/// The proof that the guard has just allowed a step.
#[must_use]
pub struct Permit(());

/// How much of its shard's data a live node has, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    /// It has no keys, or is replacing them in a full sync.
    Empty,
    /// It has keys, but is disconnected or has diverged.
    Stale,
    /// It is connected, but lacks writes that the primary had when the guard first looked.
    Behind,
    Complete,
}

/// A live node of a shard.
#[derive(Clone, Debug)]
pub struct Holder {
    pub name: String,
    pub state: State,
    /// Changes while it catches up.
    pub progress: String,
}

/// A destructive step, with the facts that it depends on.
#[derive(Clone, Debug)]
pub enum Step {
    /// Resets or forgets `node`, or attaches it to another shard.
    Remove { node: String, has_slots: bool, shard: Change },
    /// Moves slots to another shard, which deletes their keys in this one.
    MoveSlots(Change),
    /// Makes a primary the replica of `heir`.
    Demote { heir: Holder },
    /// Restarts `node`. `others` are its shard's other replicas, and `unmet` has the primary's settings that need more of them.
    Restart { node: String, is_primary: bool, others: Vec<Holder>, unmet: Vec<&'static str> },
    /// Deletes a pod that is not ready or does not answer. `served` counts the slots of the other pods that answer.
    StopBroken { is_running: bool, served: usize },
    /// Deletes the surplus pods. `served` counts the slots of the pods that stay, and `outsiders` the other members that they know.
    Shrink { served: usize, outsiders: usize },
    /// Gives up dead nodes, by a takeover or by discarding their slots. Each of `signs` is a sign of life of them or their data.
    Abandon { signs: Vec<String> },
    /// Declares a new cluster complete. `unfinished` is the backup that its data says is partly restored.
    SkipRestore { unfinished: Option<String> },
    /// Deletes old backups because of a newer one.
    Prune { is_newer_complete: bool, is_restoring: bool },
    /// Deletes all keys of the target of an import.
    Erase { is_source: bool, is_written: bool },
}

/// The holders of some slots before and after a step.
#[derive(Clone, Debug, Default)]
pub struct Change {
    pub before: Vec<Holder>,
    pub after: Vec<Holder>,
    /// How many holders the tool's plan has after the step.
    pub planned: usize,
}

#[derive(Debug, PartialEq)]
enum Verdict {
    Allow,
    /// The step may become safe. If it does not, it is a risk.
    Wait(String),
    /// Only --force allows the step.
    Risk(String),
    Refuse(String),
}

/// Calls `look` until the step is safe. Fails if it cannot become safe, or if waiting for that makes no progress.
pub fn permit(is_forced: bool, mut look: impl FnMut() -> Result<Step>) -> Result<Permit> {
    let mut last = Verdict::Allow;
    let waited = wait_at_most(if is_forced { FORCED_TIMEOUT } else { STEP_TIMEOUT }, || {
        // An error of `look` must not leave an earlier verdict for --force to override.
        last = look().map_or_else(Verdict::Refuse, |step| decide(&step));
        Ok(if let Verdict::Wait(status) = &last { Some(status.clone()) } else { None })
    });
    match last {
        Verdict::Allow => {}
        Verdict::Wait(problem) | Verdict::Risk(problem) if is_forced => print(format!("warning: {problem}")),
        Verdict::Wait(problem) => return Err(waited.err().unwrap_or(problem)),
        Verdict::Risk(problem) => return Err(format!("{problem}. To accept the risk, use --force")),
        Verdict::Refuse(problem) => return Err(problem),
    }
    Ok(Permit(()))
}

fn decide(step: &Step) -> Verdict {
    use Verdict::{Allow, Refuse, Risk, Wait};
    match step {
        Step::Remove { node, has_slots: true, .. } => Refuse(format!("{node} has slots again: run the command again")),
        Step::Remove { node, shard, .. } => keeps_copies(shard, &format!("{node} was kept")),
        Step::MoveSlots(change) => keeps_copies(change, "the remaining slots were not moved"),
        Step::Demote { heir } if heir.state < State::Complete => Wait(catching_up(heir)),
        Step::Restart { node, is_primary: true, .. } => {
            Risk(format!("{node} is a primary: its slots would be unavailable, and unsaved keys lost"))
        }
        Step::Restart { node, others, unmet, .. } => {
            match (others.iter().find(|other| other.state < State::Complete), unmet.first()) {
                (Some(other), _) => Wait(catching_up(other)),
                (None, Some(setting)) => Risk(rejected_writes(node, setting)),
                (None, None) => Allow,
            }
        }
        Step::StopBroken { is_running: true, served } | Step::Shrink { served, .. } if *served != SLOTS => {
            Refuse("not every shard has one primary that answers".into())
        }
        Step::Shrink { outsiders: count @ 1.., .. } => Refuse(format!("{count} members have not been removed yet")),
        Step::Abandon { signs } if !signs.is_empty() => Refuse(signs.join(". ")),
        Step::SkipRestore { unfinished: Some(folder) } => Risk(format!(
            "the cluster has only a part of the backup {folder}: set restore.folder to finish restoring it"
        )),
        Step::Prune { is_newer_complete: false, .. } => {
            Refuse("the new backup has lost files, so no older one was deleted: check what else deletes there".into())
        }
        Step::Prune { is_restoring: true, .. } => {
            Refuse("the cluster has an unfinished restore, so no older backup was deleted: see the keeper's log".into())
        }
        Step::Erase { is_source: true, .. } => {
            Refuse("the source is a proxy of the target: name another server after --from".into())
        }
        Step::Erase { is_written: true, .. } => {
            Risk("clients are writing to the target: check the addresses, and stop those clients".into())
        }
        Step::Demote { .. }
        | Step::StopBroken { .. }
        | Step::Shrink { .. }
        | Step::Abandon { .. }
        | Step::SkipRestore { .. }
        | Step::Prune { .. }
        | Step::Erase { .. } => Allow,
    }
}

/// Allows a change if the best holder after it is as good as the best before it, the second best as the second best, and so on.
fn keeps_copies(change: &Change, outcome: &str) -> Verdict {
    // A connected replica is always a little behind, which must not make it expendable.
    let worth = |holder: &Holder| if holder.state == State::Behind { State::Complete } else { holder.state };
    let mut before = Vec::from_iter(change.before.iter().map(worth));
    before.sort_by(|one, other| other.cmp(one));
    let mut after = Vec::from_iter(&change.after);
    after.sort_by_key(|holder| std::cmp::Reverse(holder.state));

    // The first holder without a counterpart may go only if it is empty, or if the plan has no place for it.
    if after.len() < change.planned.max(1) && before.get(after.len()).is_some_and(|state| *state > State::Empty) {
        return Verdict::Refuse(format!(
            "{outcome}, because a replica that was to stay has failed or migrated to another shard: replace that, \
             and run the command again"
        ));
    }
    match before.iter().zip(after).find(|(needed, holder)| holder.state < **needed) {
        Some((_, holder)) => Verdict::Wait(catching_up(holder)),
        None => Verdict::Allow,
    }
}

fn catching_up(holder: &Holder) -> String {
    format!("waiting for {} to sync ({}); if it stalls, check its log", holder.name, holder.progress)
}

/// Explains that the restart of `node` violates a `setting` that needs replicas.
pub fn rejected_writes(node: &str, setting: &str) -> String {
    format!("the shard of {node} would reject writes while a node restarts: lower its {setting}, or add a replica")
}
