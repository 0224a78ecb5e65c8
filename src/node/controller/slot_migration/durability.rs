//! Makes imported keys durable before their source deletes them.
//!
//! Invariant: the target asks for the slots of an atomic migration, or replies to MIGRATE's RESTORE-ASKING, only after a
//! *barrier*: its AOF and its replicas have everything imported so far. The keys may have been on the source's disk and replicas
//! for a long time, so the risk that `appendfsync everysec` and asynchronous replication accept for new writes does not cover
//! them. On the source, barriers confirm the deletions of MIGRATE, for which its ASK redirects wait.
//!
//! A barrier waits for the commit log, then for the local disk, and then for the replicas. Its number, with the `FOR_SLOTS` bit,
//! is the ticket of these waits.

use super::ImportStep;
use super::import::state::Stage;
use crate::config::key;
use crate::controller::{Controller, FOR_SLOTS, Then, now};
use coreslot_base::ids::CoreId;
use coreslot_cluster::Cluster;
use coreslot_contract::ack_policy::{AckPolicy, Shortfall};
use coreslot_cores::bus::driver::Outgoing;
use coreslot_plane::message::Notice;
use coreslot_replication::commit::ConfirmRequest;
use coreslot_replication::primary::{DiskWait, OwnDisk};

/// The interval at which a barrier recounts the replicas that it needs.
const RECHECK_MS: u64 = 500;

/// What waits for a barrier.
#[derive(Clone, Copy)]
pub(super) enum Waiter {
    /// The atomic import with the barrier's number.
    Import,
    /// A group of withheld replies, until `ack-timeout`.
    Replies(ConfirmRequest),
    /// Nothing yet: the barrier confirms the deletions so far in the background. There is at most one of these.
    FutureAsks,
}

pub(super) struct Barrier {
    waiter: Waiter,
    /// The total of the deletions that it covers.
    deletions: u64,
    offset: u64,
    /// What the barrier is waiting for.
    shortfall: Shortfall,
}

/// The numbers of this node's replicas in each state.
#[derive(Clone, Copy, Default)]
pub(super) struct Copies {
    /// Must have the keys, even if fewer are connected.
    pub required: usize,
    /// Must have fsynced them.
    pub required_disks: u8,
    /// Are waited for because they are connected.
    pub connected: usize,
    /// Are among `connected`, and have the keys.
    pub acked: usize,
    /// Have the keys and can be elected.
    pub eligible: usize,
    pub disks: usize,
}

impl Copies {
    pub fn check(self) -> Result<(), Shortfall> {
        let shortfall = |count, needed| Shortfall::Replicas(count, u8::try_from(needed).unwrap_or(u8::MAX));
        if self.eligible < self.required {
            Err(shortfall(self.eligible, self.required))
        } else if self.acked < self.connected {
            Err(shortfall(self.acked, self.connected))
        } else if self.disks < self.required.min(self.required_disks.into()) {
            Err(Shortfall::ReplicaDisks(self.disks, self.required_disks))
        } else {
            Ok(())
        }
    }
}

impl Controller {
    /// Starts a barrier for the ASK redirects and the replies to RESTORE-ASKING that a data core withholds.
    pub(crate) fn confirm_restores(&mut self, core: CoreId, ticket: u64, policy: AckPolicy, outgoing: &mut Outgoing) {
        let number = self.migrations.imports.next_number();
        let request = ConfirmRequest { core, ticket, policy, made_ms: now().mono_ms };
        self.begin_barrier(number, Waiter::Replies(request), outgoing);
    }

    /// Starts a barrier for the unconfirmed deletions, if an ASK could have to wait for them.
    pub(super) fn confirm_deletions(&mut self, outgoing: &mut Outgoing) {
        if !self.resizer.shared().deletions.are_confirmed()
            && self.migrations.barriers.values().all(|barrier| !matches!(barrier.waiter, Waiter::FutureAsks))
            && self.cluster().is_some_and(Cluster::has_migrating_slots)
        {
            let number = self.migrations.imports.next_number();
            self.begin_barrier(number, Waiter::FutureAsks, outgoing);
        }
    }

    pub(super) fn begin_barrier(&mut self, number: u64, waiter: Waiter, outgoing: &mut Outgoing) {
        let deletions = if matches!(waiter, Waiter::Import) { 0 } else { self.resizer.shared().deletions.logged() };
        let barrier = Barrier { waiter, deletions, offset: u64::MAX, shortfall: Shortfall::Disk };
        self.migrations.barriers.insert(number, barrier);
        self.cores.drain(&[], Then::Import(number, ImportStep::Logged), outgoing);
    }

    /// Continues a barrier whose keys have reached the replication stream and the AOF's queue.
    pub(super) fn on_barrier_logged(&mut self, number: u64, outgoing: &mut Outgoing) {
        self.stream_open_slots();
        let Some(barrier) = self.migrations.barriers.get_mut(&number) else { return };
        barrier.offset = self.replication.log().offset_at(u64::MAX);
        let own = self.config.choice(key!("appendfsync")) != "no";
        // A reply already follows write(2), and MIGRATE blocks its source, so it cannot wait for the AOF's first rewrite.
        let awaits_aof = match barrier.waiter {
            Waiter::Import => !self.aof.is_off(),
            _ => own && self.aof.is_on(),
        };
        if !awaits_aof {
            return self.on_import_durable(number, outgoing);
        }
        // Let the replicas answer during the fsync.
        self.replication.ask_for_acks();
        let wait = DiskWait { own, replicas: 0, timeout: 0, answered: u64::MAX };
        self.await_local_sync(number | FOR_SLOTS, wait, outgoing);
    }

    /// Continues a barrier after a wait for replicas.
    pub(crate) fn sync_import(&mut self, ticket: u64, _acks: usize, outgoing: &mut Outgoing) {
        self.on_import_durable(ticket & !FOR_SLOTS, outgoing);
    }

    /// Continues a barrier whose keys are on the local disk.
    pub(crate) fn on_import_durable(&mut self, number: u64, outgoing: &mut Outgoing) {
        let Some(mut barrier) = self.migrations.barriers.remove(&number) else { return };
        let copies = self.count_copies(number, barrier.offset);
        let verdict = match &self.cluster {
            _ if self.is_cluster_replica() => Err(Shortfall::Deposed),
            // After a suspension, a replica may have disconnected because it has taken over.
            Some(driver) if !matches!(barrier.waiter, Waiter::Import) && driver.cluster.is_down() => {
                Err(Shortfall::Lease)
            }
            _ => copies.check(),
        };
        let Err(shortfall) = verdict else { return self.pass_barrier(number, &barrier, outgoing) };
        let (acks, disks) = self.replication.count_acks(barrier.offset, false);
        barrier.shortfall = shortfall;
        self.migrations.barriers.insert(number, barrier);
        let disk = matches!(shortfall, Shortfall::ReplicaDisks(..)).then_some(OwnDisk { wanted: false, has_it: true });
        let next = 1 + if disk.is_some() { disks } else { acks };
        self.with_replication(outgoing, |it| it.wait_for_disks(number | FOR_SLOTS, next, disk, RECHECK_MS, u64::MAX));
    }

    fn count_copies(&mut self, number: u64, offset: u64) -> Copies {
        let Some(cluster) = self.cluster.as_ref().map(|driver| &driver.cluster) else { return Copies::default() };
        // A copy protects the keys only on a replica that can be elected.
        let eligible_only = cluster.replicas_report_eligibility();
        let (eligible, disks) = self.replication.count_acks(offset, eligible_only);
        let (candidates, with_aof) = self.replication.count_acks(0, eligible_only);
        let required = cluster.replicas_for_import(cluster.my_id());
        let required_disks = self.config.settings().ack_policy.replica_disks;
        let connected = candidates.min(cluster.electable_replicas());
        let copies = Copies { required, required_disks, connected, acked: eligible, eligible, disks };
        let Some(import) = self.migrations.imports.get(number) else {
            // MIGRATE cannot wait for a full sync, so it fails for a missing replica only if a policy may depend on that copy.
            return Copies { required: if cluster.imports_from_strict_shard() { required } else { 0 }, ..copies };
        };
        if candidates < required {
            log::warn!("A slot import is waiting for electable replicas: {candidates} of {required} are in sync");
        }
        let ineligible = self.replication.count_acks(0, false).0 - candidates;
        let lacks_disks = candidates >= required && with_aof < required.min(required_disks.into());
        import.set_lacks_replicas(self.replication.replicas().len() < required + ineligible || lacks_disks);
        let acked = self.replication.count_acks(offset, false).0;
        Copies { connected: self.replication.online_replicas(), acked, ..copies }
    }

    fn pass_barrier(&mut self, number: u64, barrier: &Barrier, outgoing: &mut Outgoing) {
        self.resizer.shared().deletions.confirm(barrier.deletions);
        match barrier.waiter {
            Waiter::Replies(request) if request.policy.is_strict() || self.config.settings().reads_need_lease => {
                self.replication.log().confirm(request)
            }
            Waiter::Replies(request) => outgoing.notify(request.core.into(), Notice::Confirmed(request.ticket, Ok(()))),
            Waiter::FutureAsks => {}
            Waiter::Import => {
                if self.migrations.imports.on_durable(number, &mut self.cores, outgoing) {
                    self.cluster.iter_mut().for_each(|driver| driver.saver.prepare());
                }
            }
        }
    }

    /// Ends the barriers that are no longer needed, and fails the replies that have waited for `ack-timeout`.
    pub(super) fn expire_barriers(&mut self, outgoing: &mut Outgoing) {
        let timeout: u64 = self.config.number(key!("ack-timeout"));
        let imports = &mut self.migrations.imports;
        let has_ended = |number: &u64, barrier: &mut Barrier| match barrier.waiter {
            Waiter::Replies(request) => now().mono_ms >= request.made_ms + timeout,
            Waiter::FutureAsks => self.cluster.as_ref().is_none_or(|driver| !driver.cluster.has_migrating_slots()),
            Waiter::Import => imports.get(*number).is_none_or(|import| import.stage() != Stage::Syncing),
        };
        for (number, barrier) in self.migrations.barriers.extract_if(.., has_ended) {
            self.waits.cancel(number | FOR_SLOTS, &mut self.replication);
            if let Waiter::Replies(request) = barrier.waiter {
                outgoing.notify(request.core.into(), Notice::Confirmed(request.ticket, Err(barrier.shortfall)));
            }
        }
    }
}
