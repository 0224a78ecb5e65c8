//! The lock on one core's shard: its holder, the queued lock requests, and the messages deferred until it is released.
//!
//! Only the owning core accesses the lock, so it needs no atomics. [`locking`](crate::cross_core::locking)
//! describes the protocol.

mod purpose;
mod requests;

pub(crate) use purpose::{GroupMember, Purpose};
pub use requests::LockRequests;

use crate::message::script::LateLock;
use crate::message::{Stalled, ThreadId};
use coreslot_base::ids::BorrowId;
use std::collections::VecDeque;

/// The holder of a shard lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holder {
    /// A lock request from the given core. If that core is not the shard's owner, the store has moved there.
    Request(ThreadId, BorrowId),
    /// A suspended script of this core.
    Script,
    /// An unfinished batch from the given core, which was sent back there with large replies or for a check against changed ACLs.
    Batch(ThreadId),
    /// The bus core, while it moves slots between cores.
    Halt,
    /// Reserved for the first queued late lock (a running script's request), which has not been granted yet.
    Reserved,
}

/// The holder of a shard, and the requests and messages that wait for it.
#[derive(Default)]
pub struct ShardLock {
    holder: Option<Holder>,
    queue: VecDeque<(ThreadId, BorrowId)>,
    /// Late lock requests, which come from running scripts. They take priority over `queue` and `deferred`.
    late: VecDeque<LateLock>,
    deferred: Vec<Stalled>,
    /// When the shard was granted to a queued request, in monotonic nanoseconds.
    granted_ns: Option<u64>,
}

impl ShardLock {
    /// Returns the holder.
    pub fn holder(&self) -> Option<Holder> {
        self.holder
    }

    /// Returns whether the shard is locked.
    #[inline(always)]
    pub fn is_locked(&self) -> bool {
        self.holder.is_some()
    }

    /// Returns whether new work has to queue: the shard is locked, or earlier messages still wait.
    #[inline(always)]
    pub fn is_contended(&self) -> bool {
        self.is_locked() || !self.deferred.is_empty()
    }

    /// Returns whether nothing holds or awaits the shard.
    pub fn is_idle(&self) -> bool {
        !self.is_contended() && self.queue.is_empty() && self.late.is_empty()
    }

    /// Locks a shard that is free, reserved, or already held by `holder`.
    pub fn acquire(&mut self, holder: Holder) {
        let previous = self.holder.replace(holder);
        debug_assert!(
            previous.is_none_or(|previous| [holder, Holder::Reserved].contains(&previous)),
            "{holder:?} takes the lock from {previous:?}"
        );
    }

    /// Unlocks the shard, or reserves it if a late lock request is queued.
    pub fn release(&mut self) {
        self.holder = self.late.front().map(|_| Holder::Reserved);
    }

    /// Temporarily unlocks the shard to run work on the holder's behalf. The caller must then call `acquire` or `release`.
    pub fn suspend(&mut self) -> Holder {
        self.holder.take().expect("only a holder suspends the lock")
    }

    /// Records the time of a grant, unless the same holder has only let the shard catch up.
    pub(crate) fn start_timer(&mut self, now_ns: u64) {
        self.granted_ns.get_or_insert(now_ns);
    }

    /// Returns the time of the grant that ends.
    pub(crate) fn stop_timer(&mut self) -> Option<u64> {
        self.granted_ns.take()
    }

    /// Queues a request.
    pub fn enqueue(&mut self, from: ThreadId, request: BorrowId) {
        self.queue.push_back((from, request));
    }

    /// Returns whether a request is queued.
    #[inline]
    pub fn has_queue(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Takes the oldest request.
    pub fn dequeue(&mut self) -> Option<(ThreadId, BorrowId)> {
        self.queue.pop_front()
    }

    /// Queues a running script's request.
    pub fn enqueue_late(&mut self, request: LateLock) {
        debug_assert!(self.is_locked(), "a free shard is granted at once");
        self.late.push_back(request);
    }

    /// Returns the queued late lock requests.
    pub fn late(&self) -> &VecDeque<LateLock> {
        &self.late
    }

    /// Takes the request for which the shard is reserved.
    pub fn dequeue_late(&mut self) -> LateLock {
        self.late.pop_front().expect("the shard is reserved for a late request")
    }

    /// Defers a message until the shard is available.
    pub(crate) fn defer(&mut self, message: Stalled) {
        self.deferred.push(message);
    }

    /// Returns the deferred messages, oldest first.
    #[inline]
    pub(crate) fn deferred(&self) -> &[Stalled] {
        &self.deferred
    }

    /// Removes and returns the deferred messages that match `filter`.
    pub(crate) fn take_deferred(&mut self, filter: impl Fn(&Stalled) -> bool) -> Vec<Stalled> {
        self.deferred.extract_if(.., |message| filter(message)).collect()
    }

    /// Panics if the store's location is inconsistent with the holder.
    pub fn check_invariants(&self, core: ThreadId, has_store: bool) {
        let is_remote = matches!(self.holder, Some(Holder::Request(holder, _)) if holder != core);
        assert_eq!(has_store, !is_remote && self.holder != Some(Holder::Halt), "the holder is {:?}", self.holder);
        assert!(
            self.holder != Some(Holder::Reserved) || !self.late.is_empty(),
            "the shard is reserved without a late request"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::Message;

    #[test]
    fn new_work_cannot_overtake_deferred_messages() {
        let mut lock = ShardLock::default();
        lock.acquire(Holder::Script);
        for stamp in 0..4 {
            lock.defer(Stalled { from: ThreadId(1), stamp, message: Message::Denied(BorrowId(0)) });
        }
        lock.release();
        for parity in [1, 0] {
            assert!(!lock.is_locked() && lock.is_contended());
            let taken = lock.take_deferred(|message| message.stamp % 2 == parity);
            assert!(taken.iter().map(|message| message.stamp).eq([parity, parity + 2]));
        }
        assert!(lock.is_idle());
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic(expected = "Halt takes the lock from Some(Script)")]
    fn a_second_holder_is_detected() {
        let mut lock = ShardLock::default();
        lock.acquire(Holder::Script);
        lock.acquire(Holder::Halt);
    }
}
