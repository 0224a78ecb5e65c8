//! Trimming that takes consumer groups into account. A group *needs* an entry if it has not read the entry yet, or has not
//! acknowledged it.

use super::{Id, Keep, Stream};
use std::ops::{Bound, ControlFlow};

/// The policy for consumer group references to deleted entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum References {
    /// KEEPREF: keeps the references.
    #[default]
    Keep,
    /// DELREF: removes the references.
    Delete,
    /// ACKED: deletes only entries that no group still needs.
    Respect,
}

/// Entry IDs by group name.
type IdsByGroup = Vec<(Vec<u8>, Vec<Id>)>;

impl Stream {
    /// Returns whether any group has yet to read or acknowledge the entry.
    pub fn is_needed(&self, id: Id) -> bool {
        self.groups.values().any(|group| group.last_id < id || group.pending().contains_key(&id))
    }

    /// Trims according to `keep`, skipping entries that a group still needs. A nonzero `limit` caps the number of deletions.
    /// Returns the deleted IDs.
    pub fn trim_unneeded(&mut self, keep: Keep, limit: u64) -> Vec<Id> {
        let (excess, end) = match keep {
            Keep::Length(length) => (self.len().saturating_sub(length), Id::MAX),
            Keep::From(id) => (u64::MAX, id.previous().unwrap_or(Id::ZERO)),
        };
        let max_deletions = if limit == 0 { excess } else { excess.min(limit) };
        // Every entry after the slowest group's last delivered ID is still needed.
        let read = self.groups.values().map(|group| group.last_id).min().unwrap_or(Id::MAX);
        let mut unneeded = Vec::new();
        if max_deletions > 0 {
            self.each(Id::ZERO, end.min(read), false, |view| {
                if !self.is_needed(view.id) {
                    unneeded.push(view.id);
                }
                if unneeded.len() as u64 == max_deletions { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            });
        }
        unneeded.iter().for_each(|id| _ = self.delete(*id));
        unneeded
    }

    /// Trims like [`Stream::trim`], and removes the trimmed entries from every group's pending entries list. Returns the number
    /// of trimmed entries, and the IDs removed from each group.
    pub fn trim_with_references(&mut self, keep: Keep, whole_nodes: bool, limit: u64) -> (u64, IdsByGroup) {
        // This cheap clone distinguishes trimmed entries from previously deleted ones, whose references are kept.
        let before = Stream { nodes: self.nodes.clone(), ..Stream::default() };
        let start = self.first_id;
        let trimmed = self.trim(keep, whole_nodes, limit);
        let end = if self.is_empty() { Bound::Unbounded } else { Bound::Excluded(self.first_id) };
        let mut removed = Vec::new();
        if trimmed == 0 {
            return (0, removed);
        }
        self.groups.for_each_mut(|name, group| {
            let pending = group.pending().range((Bound::Included(start), end));
            let ids: Vec<Id> = pending.map(|(id, _)| *id).filter(|id| before.has(*id)).collect();
            ids.iter().for_each(|id| _ = group.acknowledge(*id));
            if !ids.is_empty() {
                removed.push((name.to_vec(), ids));
            }
        });
        (trimmed, removed)
    }
}
