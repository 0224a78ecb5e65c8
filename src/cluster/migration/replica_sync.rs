//! Synchronous replication of migration state and epochs to *eligible* replicas: those that could be elected.
//!
//! Before a partition is detected, two primaries in the minority could migrate a slot while the majority elects a replica that is
//! unaware of the migration. A primary therefore sends its migration state in a versioned `OpenSlots` packet. It waits for all
//! eligible replicas to confirm that version at these points:
//!
//! 1. Before it marks a slot as migrating or importing, or lets the target of an atomic migration claim it. This ensures that a
//!    *successor* (a promoted replica) accepts no writes that the target could miss.
//! 2. Before it completes a key-by-key import, so that a successor also takes the slot. Otherwise the old primary could return as
//!    the slot's owner, and clients would no longer see the writes that the successor accepted through ASK.
//! 3. Before it bumps its epoch without votes, so that a replica elected meanwhile gets at least the same epoch. The elected
//!    node wins a tie. A replica confirms nothing while it requests votes.
//!
//! The primary does not wait for replicas that run Redis, Valkey or an older release, because they never confirm. With
//! `cluster-replica-validity-factor 0`, it also does not wait for a replica that is marked FAIL.
//!
//! If a confirmation is lost, a promoted replica may complete an import although its former primary replied with an error. Finish
//! that migration with `redis-cli --cluster fix`; do not revert it manually.

use crate::nodes::{Confirmed, Node, NodeIx};
use crate::now::Now;
use crate::view::View;
use crate::wire::Header;
use crate::{Action, LinkId};
use coreslot_contract::topology::Direction;
use coreslot_resp::Error;
use coreslot_slot::Slot;
use std::collections::BTreeMap;

/// The timeout for replica confirmation.
pub const CONFIRMED_WITHIN_MS: u64 = 5000;
/// The retransmission interval.
const RESEND_MS: u64 = 500;

#[derive(Debug, Default)]
pub(crate) struct ReplicaSync {
    /// Pending SETSLOT transitions. SETSLOT NODE is encoded as an import whose source is this node itself.
    intents: BTreeMap<(Slot, Direction), Intent>,
    /// Counts changes to the intents and the handover offer.
    changes: u64,
    /// The last version sent.
    sent: u64,
    resent_at: u64,
}

/// A transition that awaits confirmation.
#[derive(Clone, Copy, Debug)]
struct Intent {
    other: NodeIx,
    /// The first version that includes it.
    version: u64,
    requested_at: u64,
}

/// Returns whether `error` means that a replica has not confirmed yet.
pub fn awaits_replica_sync(error: &Error) -> bool {
    matches!(error, Error::ReplicaUnconfirmed(_))
}

impl ReplicaSync {
    /// Checks that all eligible replicas have confirmed a transition. If they have not, records it as an `Intent` to send to
    /// them.
    pub fn check_intent(
        &mut self,
        view: &View,
        slot: Slot,
        direction: Direction,
        other: NodeIx,
        now: Now,
    ) -> Result<(), Error> {
        let version = match self.intents.get(&(slot, direction)).copied() {
            Some(intent) if intent.other == other => intent.version,
            conflicting => {
                // Replace a conflicting intent only once it is confirmed. Otherwise two retried commands could keep replacing
                // each other's intent, and neither would finish.
                conflicting.map_or(Ok(()), |conflicting| view.check_confirmed(conflicting.version, now))?;
                self.changed(view)
            }
        };
        view.check_confirmed(version, now).inspect_err(|_| {
            self.intents.insert((slot, direction), Intent { other, version, requested_at: now.mono_ms });
        })
    }

    pub fn complete(&mut self, slot: Slot, direction: Direction) {
        self.intents.remove(&(slot, direction));
    }

    pub fn intents(&self) -> impl Iterator<Item = (Slot, Direction, NodeIx)> {
        self.intents.iter().map(|((slot, direction), intent)| (*slot, *direction, intent.other))
    }

    pub fn drop_intents(&mut self, is_void: impl Fn(NodeIx, u64) -> bool) {
        let dropped = self.intents.extract_if(.., |_, intent| is_void(intent.other, intent.requested_at)).count();
        self.changes += u64::from(dropped > 0);
    }

    /// Records a change and returns the new version.
    pub fn changed(&mut self, view: &View) -> u64 {
        self.changes += 1;
        self.version(view)
    }

    /// Returns a number that increases whenever the replicated state changes.
    pub fn version(&self, view: &View) -> u64 {
        (self.changes + view.slots.version()).saturating_add(view.epochs().current())
    }

    pub fn has_unsent_changes(&self, view: &View) -> bool {
        self.sent != self.version(view)
    }

    /// Returns the replica links on which the current version has not been sent, and marks that version as sent.
    pub fn take_unsent(&mut self, view: &mut View) -> Vec<LinkId> {
        self.sent = self.version(view);
        let links = view.my_replicas_mut().filter_map(|node| node.link.as_mut());
        links
            .filter_map(|link| (link.synced_version.replace(self.sent) != Some(self.sent)).then_some(link.id))
            .collect()
    }

    /// Expires abandoned intents. Returns whether to retransmit to replicas that have not confirmed.
    pub fn tick(&mut self, view: &mut View, now: Now) -> bool {
        self.drop_intents(|_, requested_at| now.mono_ms > requested_at + CONFIRMED_WITHIN_MS);
        if now.mono_ms < self.resent_at + RESEND_MS {
            return false;
        }
        self.resent_at = now.mono_ms;
        let version = self.version(view);
        let is_late = |node: &Node| node.confirmed.version < version && may_confirm(node) && !node.has_failed();
        for replica in view.my_replicas_mut().filter(|node| is_late(node)) {
            replica.link.iter_mut().for_each(|link| link.synced_version = None);
        }
        true
    }
}

impl View {
    /// Checks that the latest confirmation of each eligible replica satisfies `is_enough`.
    fn check_replicas(&self, is_enough: impl Fn(Confirmed) -> bool, now: Now) -> Result<(), Error> {
        let replicas = self.nodes.replicas_of(self.me()).filter(|_| self.leads(self.me()));
        let successors = replicas.filter(|(ix, node)| may_confirm(node) && self.may_be_elected(*ix, now));
        let unconfirmed = successors.map(|(_, node)| node).find(|node| !is_enough(node.confirmed));
        unconfirmed.map_or(Ok(()), |node| Err(Error::ReplicaUnconfirmed(node.to_string().into())))
    }

    /// Checks that all eligible replicas have confirmed at least this version.
    pub fn check_confirmed(&self, version: u64, now: Now) -> Result<(), Error> {
        self.check_replicas(|confirmed| confirmed.version >= version, now)
    }

    /// Checks that this node may take the next epoch without votes.
    pub fn check_next_epoch(&self, now: Now) -> Result<(), Error> {
        self.check_replicas(|confirmed| confirmed.epoch >= self.epochs().current(), now)
    }

    pub fn sync_confirmed(&mut self, replica: NodeIx, header: &Header) {
        let confirmed = &mut self.nodes[replica].confirmed;
        if header.stamp() > confirmed.version {
            *confirmed = Confirmed { version: header.stamp(), epoch: header.current_epoch };
            self.pending.outgoing.push(Action::Confirmed);
        }
    }

    /// Bumps this node's config epoch, unless it is already the highest. Returns whether it changed.
    pub fn bump_epoch(&mut self, now: Now) -> Result<bool, Error> {
        if self.epochs().is_greatest(&self.nodes, self.me()) {
            return Ok(false);
        }
        self.check_next_epoch(now)?;
        self.take_next_epoch();
        self.pending.config_changed();
        Ok(true)
    }
}

/// Returns whether `node` supports confirmation. Support is assumed until the node's first packet arrives.
pub(super) fn may_confirm(node: &Node) -> bool {
    node.data_received.is_none() || node.terms().confirms
}

#[cfg(test)]
mod tests;
