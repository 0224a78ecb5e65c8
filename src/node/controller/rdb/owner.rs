//! Decides who may use the snapshot. A data core runs one snapshot at a time, so its users take turns, in this order:
//!
//! 1. The final save of a shutdown. It cancels the running snapshot, whereas the other users wait.
//! 2. Queued saves.
//! 3. Replicas.
//! 4. Slot exports.
//!
//! Save points and AOF rewrites start on a tick at which the snapshot is free. The owner is derived from the users' own state,
//! so no user can forget to release it.

use super::Controller;
use super::state::Purpose;
use coreslot_cores::bus::driver::Outgoing;
use coreslot_replication::Replication;

/// The user of the running snapshot.
#[derive(Clone, Copy)]
enum Owner {
    File(Purpose),
    /// Holds the snapshot's number.
    Replicas(u64),
    Export,
}

/// Why a snapshot is taken from its owner.
#[derive(Clone, Copy)]
pub(super) enum Preemption {
    /// Its disk or receiver has stalled, and client writes are waiting for it.
    Stalled,
    /// A shutdown needs the snapshot.
    Shutdown,
}

impl Controller {
    fn snapshot_owner(&self) -> Option<Owner> {
        let file = self.rdb.purpose().map(Owner::File);
        let replicas = self.replication.snapshot_number().map(Owner::Replicas);
        let export = self.migrations.is_exporting_snapshot().then_some(Owner::Export);
        debug_assert!([file, replicas, export].iter().flatten().count() <= 1, "the snapshot has several owners");
        file.or(replicas).or(export)
    }

    /// Returns whether a snapshot is running for a file, a replica or a slot export.
    pub(crate) fn is_snapshotting(&self) -> bool {
        self.snapshot_owner().is_some()
    }

    /// Returns whether a snapshot may start for a replica or a slot export.
    pub(crate) fn may_snapshot_for_peer(&self) -> bool {
        !self.is_snapshotting() && !self.rdb.facts().scheduled && !self.shutdown.awaits_rewrite()
    }

    /// Tells replication, which starts its own snapshots, whether it may do so.
    pub(crate) fn update_snapshot_hold(&mut self) {
        self.replication.hold_snapshots(!self.may_snapshot_for_peer());
    }

    /// Offers the snapshot to the waiting peers after a save, so that a client that saves in a loop cannot starve them.
    pub(crate) fn offer_snapshot(&mut self, outgoing: &mut Outgoing) {
        if !self.shutdown.is_active() {
            self.with_replication(outgoing, Replication::advance);
            self.advance_exports(outgoing);
        }
    }

    /// Takes the snapshot from a peer, which may be slow, because a shutdown waits for an AOF rewrite.
    pub(crate) fn free_snapshot_for_rewrite(&mut self, outgoing: &mut Outgoing) {
        if matches!(self.snapshot_owner(), Some(Owner::Replicas(_) | Owner::Export)) {
            self.preempt_snapshot(Preemption::Shutdown, outgoing);
        }
    }

    /// Cancels the running snapshot, if any. A snapshot for replicas is released only once the commit log has reached its cut.
    pub(super) fn preempt_snapshot(&mut self, cause: Preemption, outgoing: &mut Outgoing) {
        let Some(owner) = self.snapshot_owner() else { return };
        match (owner, cause) {
            (Owner::File(_), Preemption::Stalled) => self.restart_save("the disk has stalled", outgoing),
            (Owner::File(Purpose::Rewrite), Preemption::Shutdown) => self.postpone_rewrite("shutting down", outgoing),
            (Owner::File(purpose), Preemption::Shutdown) => {
                self.cancel_save(outgoing);
                // A save that a client waits for must still run if the shutdown is aborted.
                if purpose.is_awaited() {
                    self.rdb.enqueue(purpose);
                }
            }
            (Owner::Replicas(number), Preemption::Stalled) => {
                self.with_replication(outgoing, |replication| replication.snapshot_stalled(number))
            }
            (Owner::Replicas(_), Preemption::Shutdown) => {
                self.with_replication(outgoing, |replication| replication.close_replicas(|it| !it.is_online()));
            }
            (Owner::Export, Preemption::Stalled) => {
                self.with_export(outgoing, |_, _, _| Err("the target has stopped reading the snapshot".into()))
            }
            (Owner::Export, Preemption::Shutdown) => {
                self.with_export(outgoing, |_, _, _| Err("the source is shutting down".into()))
            }
        }
    }
}
