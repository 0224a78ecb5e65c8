//! A minimal model of a host's dataset and its replication.
//!
//! A primary's offset grows while it serves. A replica first performs a full sync, which takes some time, and then follows its
//! primary with a small lag.
//!
//! Trials with clients also store keys. Each key is written once, so it is represented by a number and has no value.

use crate::net::HostIx;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The keys of each slot. The sets are copy-on-write, so a replica shares them with its primary until either host changes them.
pub type Keys = BTreeMap<u16, Arc<BTreeSet<u32>>>;

/// A replica's primary and sync progress.
#[derive(Clone, Copy, Debug)]
pub struct Following {
    pub primary: HostIx,
    /// When the full sync completes; `None` until the replica has connected.
    complete_at: Option<u64>,
}

/// A fault that affects only the replication link.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum LinkFault {
    Dropped,
    /// The link stays open while the primary runs, but delivers nothing.
    Stalled,
}

/// The state of one host's data.
#[derive(Clone, Debug, Default)]
pub struct Data {
    pub offset: u64,
    pub following: Option<Following>,
    pub last_contact: Option<u64>,
    pub link_up: bool,
    pub link_fault: Option<LinkFault>,
    /// The offset and keys that this replica will have once it has read the input that is waiting in its socket.
    pub unread: Option<(u64, Keys)>,
    pub paused: bool,
    pub keys: Keys,
    /// The offsets acknowledged by this primary's replicas. Only acknowledgements that count for `ack-policy` are recorded.
    pub acks: BTreeMap<HostIx, u64>,
    /// The host that replaced this primary. It is set only until this primary learns of the failover. Writes that this primary
    /// accepts in that interval are lost.
    pub succeeded_by: Option<HostIx>,
}

impl Data {
    /// Starts replicating from `primary`.
    pub fn follow(&mut self, primary: HostIx) {
        if self.following.is_none_or(|following| following.primary != primary) {
            self.following = Some(Following { primary, complete_at: None });
            (self.link_up, self.last_contact) = (false, None);
        }
    }

    /// Stops replicating and becomes a primary.
    pub fn promote(&mut self) {
        self.following = None;
        self.acks.clear();
        self.offset += 1;
        (self.link_up, self.last_contact) = (false, None);
    }

    /// Simulates a restart: keeps the persisted data and resets the replication state.
    pub fn restart(&mut self) {
        *self = Data {
            offset: self.offset,
            keys: std::mem::take(&mut self.keys),
            succeeded_by: self.succeeded_by,
            ..Data::default()
        };
    }

    /// Runs one replication step on a replica. `primary` holds its primary's offset and keys, or `None` if that host is
    /// unreachable or no longer a primary.
    pub fn sync_from(&mut self, primary: Option<(u64, Keys)>, now: u64, full_sync_ms: u64) {
        let Some(following) = &mut self.following else { return };
        if let Some(unread) = self.unread.take().filter(|_| self.link_up) {
            (self.offset, self.keys) = unread;
        }
        if primary.is_some() && self.link_fault == Some(LinkFault::Stalled) {
            return;
        }
        let Some((offset, keys)) = primary.filter(|_| self.link_fault.is_none()) else {
            self.link_up = false;
            if following.complete_at.is_some_and(|at| at > now) {
                following.complete_at = None;
            }
            return;
        };
        let complete_at = *following.complete_at.get_or_insert(now + full_sync_ms);
        self.last_contact = Some(now);
        self.link_up = now >= complete_at;
        // The dataset is empty until the full sync completes.
        (self.offset, self.keys) = if self.link_up { (offset, keys) } else { (0, Keys::new()) };
    }

    /// Returns how many keys a slot has.
    pub fn count(&self, slot: u16) -> usize {
        self.keys.get(&slot).map_or(0, |keys| keys.len())
    }

    /// Returns whether the key exists.
    pub fn has(&self, slot: u16, key: u32) -> bool {
        self.keys.get(&slot).is_some_and(|keys| keys.contains(&key))
    }

    /// Adds a key.
    pub fn add(&mut self, slot: u16, key: u32) {
        Arc::make_mut(self.keys.entry(slot).or_default()).insert(key);
    }

    /// Removes a key.
    pub fn remove(&mut self, slot: u16, key: u32) {
        if let Some(keys) = self.keys.get_mut(&slot) {
            Arc::make_mut(keys).remove(&key);
        }
    }
}
