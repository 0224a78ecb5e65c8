//! What a primary does only when all who could be elected in its place know of it.
//!
//! A partition shows only after seconds. Meanwhile two primaries on the minority's side could move a slot, and take epoch after
//! epoch, while the majority elects a replica that knows nothing of it. One side's writes would be lost. So a primary tells its
//! replicas which slots are open or about to be, and its current epoch ([`Body::OpenSlots`]), and they confirm that.
//!
//! # The rule
//!
//! 1. A slot sets out, by hand or as a whole, only after every successor has confirmed it. Whoever is elected then knows that
//!    another node may have the slot, and takes no write that this one could lack (`open_slots.rs`).
//! 2. A slot that was moved by hand arrives only after every successor has confirmed that it will. Whoever is elected then takes
//!    it with the others. It would else take writes to it by ASK, which its primary, back with the slot, would hide.
//! 3. A primary takes the next epoch without votes only if every successor has confirmed the current one. An election then has
//!    that next epoch at least, and a tie goes to the one that was elected (`gossip/claims.rs`). A replica confirms nothing while
//!    it asks for votes.
//!
//! # Limits
//!
//! A replica is no successor if it says that it does not stand, if its process has crashed (after its next start it must
//! reach its primary before it stands), or if it has been silent for longer than `cluster-replica-validity-factor` allows. Where
//! that is 0, it is given up when it is marked as failed. Redis, Valkey and older releases confirm nothing, and are not waited for.
//! They are told of each slot that has arrived at once, and before any other node.
//!
//! An arrival that was refused may be known to a replica whose confirmation got lost. Elected before it hears more, it takes the
//! slot from its source: such a move is to be finished, as `redis-cli --cluster fix` does, and not turned back by hand.

use crate::cluster::LinkId;
use crate::cluster::nodes::{Confirmed, Node, NodeIx};
use crate::cluster::now::Now;
use crate::cluster::view::View;
use crate::contract::topology::Direction;
use crate::resp::Error;
use crate::slot::Slot;
use std::collections::BTreeMap;

/// How long a command or a move waits for successors before it is refused, in ms.
pub const CONFIRMED_WITHIN_MS: u64 = 5000;
/// How often a successor that has not confirmed is told again, in ms.
const RETELL_MS: u64 = 500;
/// The code of the refusal that ends when successors confirm.
const UNCONFIRMED: &str = "NOREPLICAS";

#[derive(Debug, Default)]
pub(in crate::cluster) struct ReplicaSync {
    /// Slots that an operator wants to open. One that is to be imported from this node itself is about to arrive.
    intents: BTreeMap<(Slot, Direction), Intent>,
    /// How often these, or the offer of slots as a whole, have changed.
    changes: u64,
    /// The number that was last told, and when successors were last reminded.
    sent: u64,
    retold_at: u64,
}

/// A slot that is opened when all successors have confirmed this.
#[derive(Clone, Copy, Debug)]
struct Intent {
    other: NodeIx,
    /// The first briefing that tells of it.
    number: u64,
    asked_at: u64,
}

/// Returns whether something was refused because a successor has not confirmed it yet.
pub fn awaits_successors(error: &Error) -> bool {
    error.to_string().starts_with(UNCONFIRMED)
}

impl ReplicaSync {
    /// Checks that all successors know of an intent. Otherwise they are told.
    pub fn check_intent(
        &mut self,
        view: &View,
        slot: Slot,
        direction: Direction,
        other: NodeIx,
        now: Now,
    ) -> Result<(), Error> {
        let number = match self.intents.get(&(slot, direction)).copied() {
            Some(intent) if intent.other == other => intent.number,
            rival => {
                // One after the other: two that took each other's place would never be confirmed.
                rival.map_or(Ok(()), |rival| view.check_confirmed(rival.number, now))?;
                self.changed(view)
            }
        };
        view.check_confirmed(number, now).inspect_err(|_| {
            self.intents.insert((slot, direction), Intent { other, number, asked_at: now.mono_ms });
        })
    }

    pub fn complete(&mut self, slot: Slot, direction: Direction) {
        self.intents.remove(&(slot, direction));
    }

    pub fn intents(&self) -> impl Iterator<Item = (Slot, Direction, NodeIx)> {
        self.intents.iter().map(|((slot, direction), intent)| (*slot, *direction, intent.other))
    }

    pub fn drop_intents(&mut self, is_void: impl Fn(NodeIx, u64) -> bool) {
        let dropped = self.intents.extract_if(.., |_, intent| is_void(intent.other, intent.asked_at)).count();
        self.changes += u64::from(dropped > 0);
    }

    /// Notes that there is something new to tell. Returns the number of the briefing that tells it.
    pub fn changed(&mut self, view: &View) -> u64 {
        self.changes += 1;
        self.version(view)
    }

    /// Grows with all that is told.
    pub fn version(&self, view: &View) -> u64 {
        (self.changes + view.slots.version()).saturating_add(view.epochs.current)
    }

    pub fn has_unsent_changes(&self, view: &View) -> bool {
        self.sent != self.version(view)
    }

    /// Returns the links to the replicas that lack the current version, and marks it as sent on them.
    pub fn take_unsent(&mut self, view: &mut View) -> Vec<LinkId> {
        self.sent = self.version(view);
        let links = view.nodes.replicas_mut(view.me).filter_map(|node| node.link.as_mut());
        links.filter_map(|link| (link.told_open.replace(self.sent) != Some(self.sent)).then_some(link.id)).collect()
    }

    /// Expires abandoned intents. Returns whether to retransmit to replicas that have not confirmed.
    pub fn tick(&mut self, view: &mut View, now: Now) -> bool {
        self.drop_intents(|_, asked_at| now.mono_ms > asked_at + CONFIRMED_WITHIN_MS);
        if now.mono_ms < self.retold_at + RETELL_MS {
            return false;
        }
        self.retold_at = now.mono_ms;
        let number = self.version(view);
        let is_late = |node: &Node| node.confirmed.number < number && may_confirm(node) && !node.has_failed();
        for replica in view.nodes.replicas_mut(view.me).filter(|node| is_late(node)) {
            replica.link.iter_mut().for_each(|link| link.told_open = None);
        }
        true
    }
}

impl View {
    /// Returns a successor of this node that has not confirmed what `is_enough`.
    fn unconfirmed(&self, is_enough: impl Fn(Confirmed) -> bool, now: Now) -> Option<&Node> {
        let replicas = self.nodes.replicas_of(self.me).filter(|_| self.is_voter(self.me));
        let successors = replicas.filter(|(ix, node)| may_confirm(node) && self.may_succeed(*ix, now));
        successors.map(|(_, node)| node).find(|node| !is_enough(node.confirmed))
    }

    /// Checks that all successors have confirmed the briefing with this number, or a later one.
    pub fn check_confirmed(&self, number: u64, now: Now) -> Result<(), Error> {
        self.unconfirmed(|confirmed| confirmed.number >= number, now).map_or(Ok(()), |node| Err(refusal(node)))
    }

    /// Checks that this node may take the next epoch without votes.
    pub fn check_next_epoch(&self, now: Now) -> Result<(), Error> {
        let is_enough = |confirmed: Confirmed| confirmed.epoch >= self.epochs.current;
        self.unconfirmed(is_enough, now).map_or(Ok(()), |node| Err(refusal(node)))
    }
}

/// Returns whether a node confirms briefings, or has not been heard yet.
pub(super) fn may_confirm(node: &Node) -> bool {
    node.data_received.is_none() || node.terms().confirms
}

fn refusal(replica: &Node) -> Error {
    Error::new(format!(
        "{UNCONFIRMED} Replica {} does not answer, and could still be elected without knowing of this. Try again when it is \
         back, or CLUSTER FORGET it.",
        replica
    ))
}

#[cfg(test)]
mod tests;
