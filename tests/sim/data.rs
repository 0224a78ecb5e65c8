//! The data of a host, as far as the control plane cares: how much of it there is, and how it is replicated.
//!
//! A primary's offset grows while it serves. A replica that reaches its primary copies everything first, which takes
//! some time, and then follows a moment behind.
//!
//! Where clients write, there are keys too. Each is written once, so that its number says all of it.

use crate::net::HostIx;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Keys by slot. A replica's copy shares them with its primary until one of the two changes.
pub type Keys = BTreeMap<u16, Arc<BTreeSet<u32>>>;

/// What a replica follows.
#[derive(Clone, Copy, Debug)]
pub struct Following {
    pub primary: HostIx,
    /// When the copy will be complete; none before the primary was reached.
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
    pub heard_primary: Option<u64>,
    pub link_up: bool,
    pub link_fault: Option<LinkFault>,
    /// The primary's offset and keys as of the unread input in this replica's socket.
    pub unread: Option<(u64, Keys)>,
    pub paused: bool,
    pub keys: Keys,
    /// What this primary's heirs have acknowledged.
    pub acks: BTreeMap<HostIx, u64>,
    /// Who has taken this primary's place, if it does not know yet: what it is given now is lost.
    pub succeeded_by: Option<HostIx>,
}

impl Data {
    /// Begins to follow a primary.
    pub fn follow(&mut self, primary: HostIx) {
        if self.following.is_none_or(|following| following.primary != primary) {
            self.following = Some(Following { primary, complete_at: None });
            (self.link_up, self.heard_primary) = (false, None);
        }
    }

    /// Ceases to follow.
    pub fn lead(&mut self) {
        self.following = None;
        self.acks.clear();
        self.offset += 1;
        (self.link_up, self.heard_primary) = (false, None);
    }

    /// The process has started again: a replica's data is what its file has, but it has not heard its primary.
    pub fn restart(&mut self) {
        *self = Data {
            offset: self.offset,
            keys: std::mem::take(&mut self.keys),
            succeeded_by: self.succeeded_by,
            ..Data::default()
        };
    }

    /// A replica's turn to hear its primary, whose offset and keys are given if it can be reached and is one.
    pub fn hear(&mut self, primary: Option<(u64, Keys)>, now: u64, copy_ms: u64) {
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
        let complete_at = *following.complete_at.get_or_insert(now + copy_ms);
        self.heard_primary = Some(now);
        self.link_up = now >= complete_at;
        // A copy that is not complete is no data.
        (self.offset, self.keys) = if self.link_up { (offset, keys) } else { (0, Keys::new()) };
    }

    /// Returns how many keys a slot has.
    pub fn count(&self, slot: u16) -> usize {
        self.keys.get(&slot).map_or(0, |keys| keys.len())
    }

    /// Returns whether a key is here.
    pub fn has(&self, slot: u16, key: u32) -> bool {
        self.keys.get(&slot).is_some_and(|keys| keys.contains(&key))
    }

    /// Adds a key.
    pub fn add(&mut self, slot: u16, key: u32) {
        Arc::make_mut(self.keys.entry(slot).or_default()).insert(key);
    }

    /// Takes a key out.
    pub fn remove(&mut self, slot: u16, key: u32) {
        if let Some(keys) = self.keys.get_mut(&slot) {
            Arc::make_mut(keys).remove(&key);
        }
    }
}
