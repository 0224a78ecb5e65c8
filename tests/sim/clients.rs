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
const HOPS: usize = 6;

/// The acknowledged writes.
#[derive(Default)]
pub struct Ledger {
    /// Indexed by key.
    writes: Vec<Write>,
    /// Keys that may legitimately be missing, for example after a failover.
    excused: BTreeSet<u32>,
    /// The highest result of `World::lost_replicas` at any failover of the first shard.
    pub most_lost: usize,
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
        for _ in 0..HOPS {
            let next = match self.hosts[host].answer(slot, asking) {
                Answer::Written => return self.acknowledge(host, slot),
                Answer::Refused => return,
                Answer::Ask(next) => (next, true),
                Answer::Moved(next) => (next, false),
            };
            let Some(next_host) = self.host_of(next.0) else { return };
            (host, asking) = (next_host, next.1);
        }
    }

    /// Writes and returns a key that is exempt from the ledger's loss check.
    pub fn write_unacknowledged(&mut self, host: HostIx, slot: u16) -> u32 {
        let key = self.ledger.writes.len() as u32;
        self.ledger.excused.insert(key);
        self.acknowledge(host, slot);
        self.hosts[host].data.offset += 1;
        key
    }

    fn acknowledge(&mut self, host: HostIx, slot: u16) {
        let key = self.ledger.writes.len() as u32;
        self.ledger.writes.push(Write { slot, host, time: self.time });
        self.arrive(host, slot, key);
    }

    /// Stores a key that a client wrote or another host migrated.
    fn arrive(&mut self, host: HostIx, slot: u16, key: u32) {
        let data = &mut self.hosts[host].data;
        data.add(slot, key);
        if data.succeeded_by.is_some() {
            self.ledger.excused.insert(key);
        }
    }

    /// Simulates MIGRATE for some keys of `slot`. Returns whether all keys have now moved, or `None` on error.
    pub fn migrate(&mut self, slot: u16, source: HostIx, target: HostIx) -> Option<bool> {
        let is_cut = self.net.is_blocked(source, target) || self.net.is_blocked(target, source);
        let takes = |host: &Host| {
            let seen = host.topology.as_deref().filter(|_| host.accepts_writes())?;
            Some(is_mine(seen, slot) || importing(seen, slot).is_some())
        };
        if is_cut || !self.hosts[source].accepts_writes() || takes(&self.hosts[target]) != Some(true) {
            return None;
        }
        let keys: Vec<u32> =
            self.hosts[source].data.keys.get(&slot).map_or(vec![], |keys| keys.iter().copied().collect());
        let count = if self.chance.once_in(2) { keys.len() } else { self.chance.below(keys.len() as u64) as usize };
        for key in &keys[..count] {
            self.arrive(target, slot, *key);
            self.hosts[source].data.remove(slot, *key);
        }
        Some(count == keys.len())
    }

    /// Records the promotion of a replica. Keys that it has not replicated yet are allowed to be lost.
    pub fn record_promotion(&mut self, host: HostIx) {
        let Some(following) = self.hosts[host].data.following else { return };
        if host.is_multiple_of(self.checker.primaries) {
            self.ledger.most_lost = self.ledger.most_lost.max(self.lost_replicas());
        }
        let primary = following.primary;
        let copy = self.hosts[host].data.keys.clone();
        for (slot, keys) in &self.hosts[primary].data.keys {
            let lacks = |key: &&u32| copy.get(slot).is_none_or(|copied| !copied.contains(key));
            self.ledger.excused.extend(keys.iter().filter(lacks));
        }
        self.hosts[primary].data.succeeded_by = Some(host);
    }

    /// Clears `succeeded_by` once the host's topology shows its successor as a primary.
    pub fn note_successor(&mut self, host: HostIx, seen: &Topology) {
        let Some(successor) = self.hosts[host].data.succeeded_by else { return };
        let id = self.hosts[successor].id;
        if seen.nodes.iter().any(|node| node.id == id && !node.is_replica()) {
            self.hosts[host].data.succeeded_by = None;
        }
    }

    /// Deletes a host's keys in the selected slots. Deleting the last copy of an acknowledged key is a violation.
    pub fn delete(&mut self, host: HostIx, is_deleted: impl Fn(u16) -> bool) {
        let mut deleted = std::mem::take(&mut self.hosts[host].data.keys);
        self.hosts[host].data.keys = deleted.extract_if(.., |slot, _| !is_deleted(*slot)).collect();
        for (slot, keys) in deleted {
            let is_elsewhere = |key: &u32| self.hosts.iter().any(|other| other.data.has(slot, *key));
            let lost = keys.iter().copied().filter(|key| !is_elsewhere(key) && !self.ledger.excused.contains(key));
            if let Some(lost) = self.ledger.describe(&lost.collect::<Vec<_>>()) {
                let what = format!("{}: host {host} deletes the only copy of {lost}", self.time);
                self.checker.violation.get_or_insert(what);
            }
        }
    }

    /// Describes the acknowledged keys of `slot` that `owner` lacks.
    pub fn missing(&self, slot: u16, owner: HostIx) -> Option<String> {
        let keys = self.ledger.writes.iter().zip(0u32..).filter(|(write, _)| write.slot == slot).map(|(_, key)| key);
        let lost = keys.filter(|key| !self.hosts[owner].data.has(slot, *key) && !self.ledger.excused.contains(key));
        self.ledger.describe(&lost.collect::<Vec<_>>())
    }
}

/// A node's reply to a write.
enum Answer {
    Written,
    Refused,
    Ask(NodeId),
    Moved(NodeId),
}

impl Host {
    fn answer(&self, slot: u16, asking: bool) -> Answer {
        let Some(seen) = self.topology.as_deref().filter(|seen| self.is_running() && seen.down.is_none()) else {
            return Answer::Refused;
        };
        if is_mine(seen, slot) {
            // The key is new, so a migrating slot always redirects with ASK.
            return match migrating(seen, slot) {
                _ if self.data.paused || Slot::new(slot).is_some_and(|slot| seen.is_held(slot)) => Answer::Refused,
                Some(target) => Answer::Ask(target),
                None => Answer::Written,
            };
        }
        if asking && importing(seen, slot).is_some() {
            return Answer::Written;
        }
        let owner = seen.nodes.get(usize::from(seen.owners[usize::from(slot)]));
        owner.map_or(Answer::Refused, |owner| Answer::Moved(owner.id))
    }
}

/// Returns whether the node owns `slot` according to its own topology.
pub fn is_mine(seen: &Topology, slot: u16) -> bool {
    seen.owners[usize::from(slot)] == seen.me
}

/// Returns the target to which this primary is migrating `slot`.
pub fn migrating(seen: &Topology, slot: u16) -> Option<NodeId> {
    other_end(seen, &seen.migrating, slot).filter(|_| !seen.myself().is_replica())
}

/// Returns the source from which this node is importing `slot`.
pub fn importing(seen: &Topology, slot: u16) -> Option<NodeId> {
    other_end(seen, &seen.importing, slot)
}

fn other_end(seen: &Topology, open: &[(Slot, u16)], slot: u16) -> Option<NodeId> {
    let (_, other) = open.iter().find(|(open, _)| open.number() == slot)?;
    Some(seen.nodes.get(usize::from(*other))?.id)
}
