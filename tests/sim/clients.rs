//! Clients that write, and the ledger of what they were told is written.
//!
//! A client goes where MOVED and ASK send it, as each node has published the topology. A key that was acknowledged has to be
//! with the owner of its slot in the end, unless a failover lost it: replication is asynchronous, so that a successor need not
//! have what its primary was given last, nor what that one was given after it had been replaced.

use crate::host::Host;
use crate::net::HostIx;
use crate::world::World;
use coreslot::contract::topology::{NodeId, Topology};
use coreslot::slot::Slot;
use std::collections::BTreeSet;

/// So many redirections, and a client gives up.
const HOPS: usize = 6;

/// What was acknowledged.
#[derive(Default)]
pub struct Ledger {
    /// By key.
    writes: Vec<Write>,
    /// What failovers may have lost.
    excused: BTreeSet<u32>,
    /// The most replicas that the first shard had lost in one of its failovers.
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
    /// Tells of keys that are lost, if there are any.
    fn describe(&self, lost: &[u32]) -> Option<String> {
        let [first, last] = [lost.first()?, lost.last()?].map(|key| self.writes[*key as usize]);
        let place = |write: Write| format!("host {} at {} ms", write.host, write.time);
        Some(format!("{} keys of slot {}, written from {} to {}", lost.len(), first.slot, place(first), place(last)))
    }
}

impl World {
    /// A client writes a new key of `slot`, wherever it is sent. It may be refused.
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

    /// Writes a key that this ledger does not answer for. Returns it.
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

    /// A key gets to a host, from a client or from another host.
    fn arrive(&mut self, host: HostIx, slot: u16, key: u32) {
        let data = &mut self.hosts[host].data;
        data.add(slot, key);
        if data.succeeded_by.is_some() {
            self.ledger.excused.insert(key);
        }
    }

    /// MIGRATE: some keys of `slot` go from one host to another. Returns whether all are there; none: an error.
    pub fn migrate(&mut self, slot: u16, source: HostIx, target: HostIx) -> Option<bool> {
        let is_cut = self.net.is_blocked(source, target) || self.net.is_blocked(target, source);
        let takes = |host: &Host| {
            let seen = host.topology.as_deref().filter(|_| host.takes_writes())?;
            Some(is_mine(seen, slot) || importing(seen, slot).is_some())
        };
        if is_cut || !self.hosts[source].takes_writes() || takes(&self.hosts[target]) != Some(true) {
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

    /// A replica is about to lead: what its primary has and it has not is lost by the failover.
    pub fn succeed(&mut self, host: HostIx) {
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

    /// A host learns what is so: if somebody has taken its place, it knows now.
    pub fn note_successor(&mut self, host: HostIx, seen: &Topology) {
        let Some(successor) = self.hosts[host].data.succeeded_by else { return };
        let id = self.hosts[successor].id;
        if seen.nodes.iter().any(|node| node.id == id && !node.is_replica()) {
            self.hosts[host].data.succeeded_by = None;
        }
    }

    /// A host deletes its keys of these slots. Whoever does so has to have lost them to somebody who has their keys.
    pub fn delete(&mut self, host: HostIx, is_deleted: impl Fn(u16) -> bool) {
        let mut deleted = std::mem::take(&mut self.hosts[host].data.keys);
        self.hosts[host].data.keys = deleted.extract_if(.., |slot, _| !is_deleted(*slot)).collect();
        for (slot, keys) in deleted {
            let is_elsewhere = |key: &u32| self.hosts.iter().any(|other| other.data.has(slot, *key));
            let lost = keys.iter().copied().filter(|key| !is_elsewhere(key) && !self.ledger.excused.contains(key));
            if let Some(lost) = self.ledger.describe(&lost.collect::<Vec<_>>()) {
                let what = format!("{}: host {host} deletes what nobody else has: {lost}", self.time);
                self.checker.violation.get_or_insert(what);
            }
        }
    }

    /// Tells which keys of `slot` are lost if `owner` is whose they are.
    pub fn missing(&self, slot: u16, owner: HostIx) -> Option<String> {
        let keys = self.ledger.writes.iter().zip(0u32..).filter(|(write, _)| write.slot == slot).map(|(_, key)| key);
        let lost = keys.filter(|key| !self.hosts[owner].data.has(slot, *key) && !self.ledger.excused.contains(key));
        self.ledger.describe(&lost.collect::<Vec<_>>())
    }
}

/// What a node says to a write.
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
            // A new key is not here.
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

/// Returns whether a node has the slot for its own.
pub fn is_mine(seen: &Topology, slot: u16) -> bool {
    seen.owners[usize::from(slot)] == seen.me
}

/// Returns to whom a slot of this node is on its way.
pub fn migrating(seen: &Topology, slot: u16) -> Option<NodeId> {
    other_end(seen, &seen.migrating, slot).filter(|_| !seen.myself().is_replica())
}

/// Returns from whom a slot is on its way to this node.
pub fn importing(seen: &Topology, slot: u16) -> Option<NodeId> {
    other_end(seen, &seen.importing, slot)
}

fn other_end(seen: &Topology, open: &[(Slot, u16)], slot: u16) -> Option<NodeId> {
    let (_, other) = open.iter().find(|(open, _)| open.number() == slot)?;
    Some(seen.nodes.get(usize::from(*other))?.id)
}
