//! Decides whether a store may expire or evict data on its own.
//!
//! Only the primary that serves a slot does so. Every other copy, whether on a replica, on the target of a migration or in a node
//! that is loading, lags behind: a write that extends a TTL may still be on its way. Such a copy waits for the primary's deletion.
//! The seam asserts this for every removal of a key, and `fields` for every removal of a hash field.

use super::Store;
use super::change::Removal;
use coreslot_slot::Slot;

/// The delay before active expiry checks again an expired key or field that it could not delete.
pub(super) const RETRY_MS: u64 = 1000;

impl Store {
    /// Returns whether a key or field of `slot` may be removed for `reason`.
    #[inline]
    pub(super) fn may_remove(&self, slot: Slot, reason: Removal) -> bool {
        let is_commanded = matches!(reason, Removal::Deleted | Removal::DeletedAfterExpiry);
        is_commanded || self.may_remove_any(reason) && !self.is_hidden(slot.index())
    }

    /// Returns false if [`may_remove`](Self::may_remove) is false for all slots, so that a search is pointless.
    #[inline]
    pub(super) fn may_remove_any(&self, reason: Removal) -> bool {
        match reason {
            Removal::Deleted | Removal::DeletedAfterExpiry => true,
            Removal::Expired => !self.policy.keep_expired,
            Removal::Evicted => !self.policy.forbid_eviction,
        }
    }
}
