//! Simulated clients, and the ledger of their acknowledged writes.
//!
//! A client follows MOVED and ASK according to each node's published topology. Every acknowledged key must end up on the owner of
//! its slot, unless a failover lost it. Replication is asynchronous, so a promoted replica may lack the old primary's last
//! writes, and any writes that the old primary accepted after it was replaced.

use crate::host::Host;
use crate::net::HostIx;
use crate::world::World;
use coreslot::contract::topology::{NodeId, Topology};
use coreslot::slot::Slot;
use std::collections::BTreeSet;

/// A client gives up after this many redirections.
const MAX_REDIRECTS: usize = 6;

/// The acknowledged writes.
#[derive(Default)]
pub struct Ledger {
    /// The write that created each key, indexed by the key's number.
    writes: Vec<Write>,
    /// Keys that may legitimately be missing, for example after a failover.
    may_be_lost: BTreeSet<u32>,
    /// The largest number of lost replicas at any failover among host 0 and its initial replicas. A replica is *lost* if it is
    /// marked as failed, or if it has not synced yet.
    pub max_lost_replicas: usize,
}

/// Where and when a key was written.
#[derive(Clone, Copy)]
struct Write {
    slot: u16,
    host: HostIx,
    time: u64,
}

impl Ledger {
    /// Describes the lost keys, if there are any.
    fn describe(&self, lost: &[u32]) -> Option<String> {
        let [first, last] = [lost.first()?, lost.last()?].map(|key| self.writes[*key as usize]);
        let place = |write: Write| format!("host {} at {} ms", write.host, write.time);
        Some(format!("{} keys of slot {}, written from {} to {}", lost.len(), first.slot, place(first), place(last)))
    }
}

impl World {
    /// Writes a new key to `slot`, following redirections. The write may be rejected.
    pub fn write(&mut self, slot: u16) {
        let mut host = self.chance.below(self.hosts.len() as u64) as HostIx;
        let mut asking = false;
        for _ in 0..MAX_REDIRECTS {
            let next = match self.hosts[host].reply_to_write(slot, asking) {
                Reply::Written => return self.acknowledge(host, slot),
                Reply::Refused => return,
                Reply::Ask(next) => (next, true),
                Reply::Moved(next) => (next, false),
            };
            let Some(next_host) = self.host_of(next.0) else { return };
            (host, asking) = (next_host, next.1);
        }
    }

    /// Writes and returns a key that is exempt from the ledger's loss check.
    pub fn write_unacknowledged(&mut self, host: HostIx, slot: u16) -> u32 {
        let key = self.ledger.writes.len() as u32;
        self.ledger.may_be_lost.insert(key);
        self.acknowledge(host, slot);
        self.hosts[host].data.offset += 1;
        key
    }

    fn acknowledge(&mut self, host: HostIx, slot: u16) {
        let key = self.ledger.writes.len() as u32;
        self.ledger.writes.push(Write { slot, host, time: self.time });
        self.store_key(host, slot, key);
    }

    /// Stores a key that a client wrote or another host migrated.
    fn store_key(&mut self, host: HostIx, slot: u16, key: u32) {
        let data = &mut self.hosts[host].data;
        data.add(slot, key);
        if data.succeeded_by.is_some() {
            self.ledger.may_be_lost.insert(key);
        }
    }

    /// Simulates MIGRATE for some keys of `slot`. Returns whether all keys have now moved, or `None` on error.
    pub fn migrate(&mut self, slot: u16, source: HostIx, target: HostIx) -> Option<bool> {
        let is_cut = self.net.is_blocked(source, target) || self.net.is_blocked(target, source);
        let accepts_keys = |host: &Host| {
            let topology = host.topology.as_deref().filter(|_| host.accepts_writes())?;
            Some(is_mine(topology, slot) || importing(topology, slot).is_some())
        };
        if is_cut || !self.hosts[source].accepts_writes() || accepts_keys(&self.hosts[target]) != Some(true) {
            return None;
        }
        let keys: Vec<u32> =
            self.hosts[source].data.keys.get(&slot).map_or(vec![], |keys| keys.iter().copied().collect());
        let count = if self.chance.once_in(2) { keys.len() } else { self.chance.below(keys.len() as u64) as usize };
        for key in &keys[..count] {
            self.store_key(target, slot, *key);
            self.hosts[source].data.remove(slot, *key);
        }
        Some(count == keys.len())
    }

    /// Records the promotion of a replica. Keys that it has not replicated yet are allowed to be lost.
    pub fn record_promotion(&mut self, host: HostIx) {
        let Some(following) = self.hosts[host].data.following else { return };
        if host.is_multiple_of(self.checker.primaries) {
            self.ledger.max_lost_replicas = self.ledger.max_lost_replicas.max(self.lost_replicas());
        }
        let primary = following.primary;
        let copy = self.hosts[host].data.keys.clone();
        for (slot, keys) in &self.hosts[primary].data.keys {
            let lacks = |key: &&u32| copy.get(slot).is_none_or(|copied| !copied.contains(key));
            self.ledger.may_be_lost.extend(keys.iter().filter(lacks));
        }
        self.hosts[primary].data.succeeded_by = Some(host);
    }

    /// Checks whether `host`, a primary that a failover replaced, now sees its successor as a primary in `topology`. If so,
    /// clears `succeeded_by`, so that later writes to `host` are no longer allowed to be lost.
    pub fn note_successor(&mut self, host: HostIx, topology: &Topology) {
        let Some(successor) = self.hosts[host].data.succeeded_by else { return };
        let id = self.hosts[successor].id;
        if topology.nodes.iter().any(|node| node.id == id && !node.is_replica()) {
            self.hosts[host].data.succeeded_by = None;
        }
    }

    /// Deletes a host's keys in the selected slots. Deleting the last copy of an acknowledged key is a violation.
    pub fn delete(&mut self, host: HostIx, is_deleted: impl Fn(u16) -> bool) {
        let mut deleted = std::mem::take(&mut self.hosts[host].data.keys);
        self.hosts[host].data.keys = deleted.extract_if(.., |slot, _| !is_deleted(*slot)).collect();
        for (slot, keys) in deleted {
            let is_elsewhere = |key: &u32| self.hosts.iter().any(|other| other.data.has(slot, *key));
            let lost = keys.iter().copied().filter(|key| !is_elsewhere(key) && !self.ledger.may_be_lost.contains(key));
            if let Some(lost) = self.ledger.describe(&lost.collect::<Vec<_>>()) {
                let message = format!("{}: host {host} deletes the only copy of {lost}", self.time);
                self.checker.violation.get_or_insert(message);
            }
        }
    }

    /// Describes the acknowledged keys of `slot` that `owner` lacks.
    pub fn missing(&self, slot: u16, owner: HostIx) -> Option<String> {
        let keys = self.ledger.writes.iter().zip(0u32..).filter(|(write, _)| write.slot == slot).map(|(_, key)| key);
        let lost = keys.filter(|key| !self.hosts[owner].data.has(slot, *key) && !self.ledger.may_be_lost.contains(key));
        self.ledger.describe(&lost.collect::<Vec<_>>())
    }
}

/// A node's reply to a write.
enum Reply {
    Written,
    Refused,
    Ask(NodeId),
    Moved(NodeId),
}

impl Host {
    fn reply_to_write(&self, slot: u16, asking: bool) -> Reply {
        let Some(topology) = self.topology.as_deref().filter(|topology| self.is_running() && topology.down.is_none())
        else {
            return Reply::Refused;
        };
        if is_mine(topology, slot) {
            // The key is new, so a migrating slot always redirects with ASK.
            return match migrating(topology, slot) {
                _ if self.data.paused || Slot::new(slot).is_some_and(|slot| topology.is_held(slot)) => Reply::Refused,
                Some(target) => Reply::Ask(target),
                None => Reply::Written,
            };
        }
        if asking && importing(topology, slot).is_some() {
            return Reply::Written;
        }
        let owner = topology.nodes.get(usize::from(topology.owners[usize::from(slot)]));
        owner.map_or(Reply::Refused, |owner| Reply::Moved(owner.id))
    }
}

/// Returns whether the node owns `slot` according to its own topology.
pub fn is_mine(topology: &Topology, slot: u16) -> bool {
    topology.owners[usize::from(slot)] == topology.me
}

/// Returns the target to which this primary is migrating `slot`.
pub fn migrating(topology: &Topology, slot: u16) -> Option<NodeId> {
    migration_peer(topology, &topology.migrating, slot).filter(|_| !topology.myself().is_replica())
}

/// Returns the source from which this node is importing `slot`.
pub fn importing(topology: &Topology, slot: u16) -> Option<NodeId> {
    migration_peer(topology, &topology.importing, slot)
}

fn migration_peer(topology: &Topology, open: &[(Slot, u16)], slot: u16) -> Option<NodeId> {
    let (_, other) = open.iter().find(|(open, _)| open.number() == slot)?;
    Some(topology.nodes.get(usize::from(*other))?.id)
}
