//! Clients with `ack-policy replicas N` and `read-policy lease`. A reply is *confirmed* once its node holds the *lease* (a
//! majority's promise not to elect another primary) and, for a write, N replicas have acknowledged it. Checks that each confirmed
//! read sees all writes that were confirmed, on any node, before the read began.
//!
//! The control plane is the real one. Replies are confirmed as in `node/controller/replication/confirmations.rs`.

use crate::net::HostIx;
use crate::world::World;
use coreslot::cluster::lease::LeaseState;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The slot that these clients use.
const SLOT: u16 = 0;

/// The time that a reply may await confirmation. It exceeds the default `ack-timeout`, so that waiting replies outlast failovers.
const TIMEOUT_MS: u64 = 20_000;

/// A reply that awaits confirmation.
struct Waiting {
    host: HostIx,
    incarnation: u32,
    offset: u64,
    replicas: usize,
    deadline: u64,
    what: Access,
}

enum Access {
    Write(u32),
    /// The keys read, and the number of writes that were confirmed when the read began.
    Read(Arc<BTreeSet<u32>>, usize),
}

/// The pending and confirmed client operations.
#[derive(Default)]
pub struct History {
    waiting: Vec<Waiting>,
    pub writes: Vec<u32>,
    pub reads: u64,
}

impl History {
    /// Issues a write or a read on a node that serves the slot according to its last published topology.
    pub fn access(&mut self, world: &mut World, replicas: usize) {
        let serving: Vec<HostIx> =
            world.owners(SLOT).into_iter().filter(|host| world.hosts[*host].accepts_writes()).collect();
        if serving.is_empty() {
            return;
        }
        let host = world.chance.pick(&serving);
        let (what, replicas) = if world.chance.once_in(2) {
            (Access::Write(world.write_unacknowledged(host, SLOT)), replicas)
        } else {
            // Reads wait for no replicas, so the lease alone must prevent stale results.
            (Access::Read(world.hosts[host].data.keys.get(&SLOT).cloned().unwrap_or_default(), self.writes.len()), 0)
        };
        world
            .feed(host, |cluster, now| if cluster.want_lease(now) { cluster.renew_lease_now(now) } else { Vec::new() });
        let (incarnation, offset) = (world.hosts[host].incarnation, world.hosts[host].data.offset);
        self.waiting.push(Waiting { host, incarnation, offset, replicas, deadline: world.time + TIMEOUT_MS, what });
    }

    /// Confirms the replies that are ready. Fails if a read misses a confirmed write.
    pub fn confirm(&mut self, world: &mut World) -> Result<(), String> {
        for one in std::mem::take(&mut self.waiting) {
            let host = &mut world.hosts[one.host];
            let (now, is_running) = (host.now(world.time), host.is_running());
            let Some(cluster) =
                host.cluster.as_mut().filter(|_| host.incarnation == one.incarnation && world.time < one.deadline)
            else {
                continue;
            };
            let is_met = host.data.acks.values().filter(|offset| **offset >= one.offset).count() >= one.replicas;
            match (if is_running { cluster.lease_state(now) } else { LeaseState::InDoubt }, &one.what) {
                (LeaseState::Lost, _) => {}
                (LeaseState::Held, Access::Write(key)) if is_met => self.writes.push(*key),
                (LeaseState::Held, Access::Read(seen, before)) => {
                    self.reads += 1;
                    if let Some(key) = self.writes[..*before].iter().find(|key| !seen.contains(key)) {
                        return Err(format!("a read at host {} lacks the confirmed write {key}", one.host));
                    }
                }
                _ => self.waiting.push(one),
            }
        }
        Ok(())
    }
}

impl World {
    /// Returns how many replicas of the slot's failed primary are lost: marked as failed, or not yet synced with their primary.
    /// This follows the definition in `cluster/failover/eligibility.rs`.
    pub fn lost_replicas(&self) -> usize {
        let shard = || (0..self.hosts.len()).step_by(self.checker.primaries).map(|host| &self.hosts[host]);
        let has_failed = |id| shard().any(|host| host.cluster.as_ref().is_some_and(|cluster| cluster.has_failed(id)));
        let is_unlinked =
            |data: &crate::data::Data| data.following.is_some() && (data.last_contact.is_none() || data.offset == 0);
        shard().filter(|host| has_failed(host.id) || is_unlinked(&host.data)).count().saturating_sub(1)
    }
}
