//! Decides when the data cores may send the replies that they hold back for `ack-policy` or `read-policy`.
//!
//! A data core sends a confirmation request, which covers all log batches submitted before it. Once the commit log has sequenced
//! those batches, the request waits for the replicas and the disk. The primary's *lease* (a quorum's time-limited promise not to
//! elect a successor) is checked last: a lease that is still valid proves that this node was the primary when it executed the
//! commands.

use coreslot_cluster::lease::LeaseState;
use coreslot_contract::ack_policy::{AckPolicy, Shortfall};
use coreslot_cores::bus::driver::Outgoing;
use coreslot_plane::message::{Notice, ThreadId};
use coreslot_replication::commit::ConfirmRequest;
use std::collections::VecDeque;

/// The bit that marks a *ticket* (the ID of an fsync request to the AOF writer) as belonging to a confirmation. WAITAOF uses
/// client IDs as tickets, and they never have this bit set.
pub(super) const FOR_POLICY: u64 = 1 << 58;

#[derive(Default)]
pub struct Confirmer {
    /// The unanswered requests, in one FIFO queue per policy.
    sequenced: Vec<VecDeque<Confirmation>>,
    /// The sequence number of the last fsync requested.
    syncs: u64,
    /// The sequence number of the last fsync completed.
    synced: u64,
    /// No confirmed write of this node's history ends beyond this offset.
    confirmed: u64,
}

struct Confirmation {
    core: ThreadId,
    ticket: u64,
    policy: AckPolicy,
    deadline: u64,
    /// The replication offset that the replicas must acknowledge.
    offset: u64,
    /// The sequence number of the local fsync that covers the request's writes.
    sync: u64,
}

impl Confirmer {
    /// Queues a request until `offset` is acknowledged and the next fsync completes, or `timeout` milliseconds have passed.
    pub fn push(
        &mut self,
        ConfirmRequest { core, ticket, policy, made_ms }: ConfirmRequest,
        offset: u64,
        timeout: u64,
    ) {
        let (core, deadline, sync) = (core.into(), made_ms + timeout, self.syncs + 1);
        let request = Confirmation { core, ticket, policy, deadline, offset, sync };
        match self.sequenced.iter_mut().find(|queue| queue[0].policy == request.policy) {
            Some(queue) => queue.push_back(request),
            None => self.sequenced.push([request].into()),
        }
    }

    /// Records that this primary begins a term. Any write up to `offset` may have been confirmed before.
    pub fn begin_term(&mut self, offset: u64) {
        self.confirmed = offset;
    }

    pub fn confirmed_offset(&self) -> u64 {
        self.confirmed
    }

    pub fn awaits_acks(&self) -> bool {
        !self.sequenced.is_empty()
    }

    pub fn next_sync_ticket(&mut self) -> u64 {
        self.syncs += 1;
        self.syncs | FOR_POLICY
    }

    pub fn on_synced(&mut self, sync: u64) {
        self.synced = self.synced.max(sync);
    }

    /// Answers the requests that are satisfied or have timed out, or fails all requests if this node is no longer the primary.
    /// `acks(offset)` returns how many replicas have applied the stream up to `offset`, and how many have fsynced it.
    pub fn answer(
        &mut self,
        lease: LeaseState,
        acks: impl Fn(u64) -> (usize, usize),
        now: u64,
        outgoing: &mut Outgoing,
    ) {
        for queue in &mut self.sequenced {
            while let Some(request) = queue.front() {
                let verdict = check(request.policy, acks(request.offset), self.synced >= request.sync, lease);
                if verdict.is_err_and(|shortfall| shortfall != Shortfall::Deposed) && now < request.deadline {
                    break;
                }
                if verdict.is_ok() {
                    self.confirmed = self.confirmed.max(request.offset);
                }
                outgoing.notify(request.core, Notice::Confirmed(request.ticket, verdict));
                queue.pop_front();
            }
        }
        self.sequenced.retain(|queue| !queue.is_empty());
    }
}

fn check(
    policy: AckPolicy,
    (replicas, disks): (usize, usize),
    synced: bool,
    lease: LeaseState,
) -> Result<(), Shortfall> {
    if lease == LeaseState::Lost {
        Err(Shortfall::Deposed)
    } else if replicas < policy.replicas.into() {
        Err(Shortfall::Replicas(replicas, policy.replicas))
    } else if disks < policy.replica_disks.into() {
        Err(Shortfall::ReplicaDisks(disks, policy.replica_disks))
    } else if policy.disk && !synced {
        Err(Shortfall::Disk)
    } else if lease == LeaseState::InDoubt {
        Err(Shortfall::Lease)
    } else {
        Ok(())
    }
}
