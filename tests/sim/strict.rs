//! Clients with `ack-policy replicas N` and `read-policy lease`, and the history that they are held to: a confirmed read has every
//! write that was confirmed before it began, on whichever node.
//!
//! The control plane is the real one. Replies are confirmed as in `node/controller/replication/confirmations.rs`.

use crate::net::HostIx;
use crate::world::World;
use coreslot::cluster::lease::LeaseState;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The slot of all these keys.
const SLOT: u16 = 0;

/// Longer than the default, so that replies outlast failovers.
const TIMEOUT_MS: u64 = 20_000;

/// A reply that waits.
struct Waiting {
    host: HostIx,
    life: u32,
    offset: u64,
    replicas: usize,
    deadline: u64,
    what: Access,
}

enum Access {
    Write(u32),
    /// What it has seen, and how many writes were confirmed when it began.
    Read(Arc<BTreeSet<u32>>, usize),
}

/// What clients were told.
#[derive(Default)]
pub struct History {
    waiting: Vec<Waiting>,
    pub writes: Vec<u32>,
    pub reads: u64,
}

impl History {
    /// Has a client write or read at a node that serves the slot, by what its data cores were told last.
    pub fn access(&mut self, world: &mut World, replicas: usize) {
        let serving: Vec<HostIx> =
            world.owners(SLOT).into_iter().filter(|host| world.hosts[*host].takes_writes()).collect();
        if serving.is_empty() {
            return;
        }
        let host = world.chance.pick(&serving);
        let (what, replicas) = if world.chance.once_in(2) {
            (Access::Write(world.write_unacknowledged(host, SLOT)), replicas)
        } else {
            // Without replicas: the lease alone has to keep it fresh.
            (Access::Read(world.hosts[host].data.keys.get(&SLOT).cloned().unwrap_or_default(), self.writes.len()), 0)
        };
        world
            .feed(host, |cluster, now| if cluster.want_lease(now) { cluster.renew_lease_now(now) } else { Vec::new() });
        let (life, offset) = (world.hosts[host].life, world.hosts[host].data.offset);
        self.waiting.push(Waiting { host, life, offset, replicas, deadline: world.time + TIMEOUT_MS, what });
    }

    /// Confirms what can be, and tells of a read that lacks a write.
    pub fn confirm(&mut self, world: &mut World) -> Result<(), String> {
        for one in std::mem::take(&mut self.waiting) {
            let host = &mut world.hosts[one.host];
            let (now, is_running) = (host.now(world.time), host.is_running());
            let Some(cluster) = host.cluster.as_mut().filter(|_| host.life == one.life && world.time < one.deadline)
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
    /// Returns how many replicas of the slot's failed primary are lost, as `cluster/failover/eligibility.rs` counts them.
    pub fn lost_replicas(&self) -> usize {
        let shard = || (0..self.hosts.len()).step_by(self.checker.primaries).map(|host| &self.hosts[host]);
        let has_failed = |id| shard().any(|host| host.cluster.as_ref().is_some_and(|cluster| cluster.has_failed(id)));
        let is_unlinked =
            |data: &crate::data::Data| data.following.is_some() && (data.heard_primary.is_none() || data.offset == 0);
        shard().filter(|host| has_failed(host.id) || is_unlinked(&host.data)).count().saturating_sub(1)
    }
}
