//! A core's requests for shard locks, each with a purpose `P`. [`locking`](crate::cross_core::locking)
//! describes the protocol.
//!
//! ```text
//! unsent --end of turn--> acquiring --all held, cut taken--> catching up --all granted again--> finished
//!     ^------------------ restarted under a new ID --------------'
//! ```
//!
//! A locked shard defers its incoming messages, so shards that were granted at different times may be inconsistent with each
//! other. Once a request holds them all, this core takes a *cut*: a point in the mesh's message order, unrelated to the cut of a
//! snapshot. A store that is behind returns to its owner, which *catches up* by processing its deferred messages up to the cut,
//! and then grants the shard again.
//!
//! A restart changes the ID, so that late messages about the old attempt, such as grants, no longer match a request.

use crate::subscribers::{bits_of, cores_in};
use coreslot_base::hash::HashMap;
use coreslot_base::ids::{BorrowId, CoreId};
use coreslot_mesh::Cut;

struct Request<P> {
    cores: Vec<CoreId>,
    /// A bit set of the shards granted so far.
    held: u128,
    /// For a multi-shard request, the cut up to which each core had processed its messages when it granted its shard.
    cuts: Vec<(CoreId, Cut)>,
    /// The number of stores sent back to their owners to catch up.
    catching_up: usize,
    /// The Unix time of its cut in milliseconds, or 0.
    cut_time: u64,
    purpose: P,
}

/// Lock requests in progress.
pub struct LockRequests<P> {
    pending: HashMap<BorrowId, Request<P>>,
    last: BorrowId,
    /// This turn's requests, and whether each may be merged with others.
    unsent: Vec<(BorrowId, bool)>,
    /// A request from an earlier turn that more work may still join, because its shards have not started to catch up.
    joinable: Option<BorrowId>,
    /// Requests that hold all their shards and are waiting for this core to take a cut.
    complete: Vec<BorrowId>,
}

impl<P> Default for LockRequests<P> {
    fn default() -> Self {
        let (pending, last, unsent, joinable, complete) = Default::default();
        LockRequests { pending, last, unsent, joinable, complete }
    }
}

impl<P> LockRequests<P> {
    /// Starts a request for the shards of `cores`.
    pub fn start(&mut self, cores: Vec<CoreId>, purpose: P) -> BorrowId {
        debug_assert!(cores.is_sorted_by(|one, next| one < next), "each shard is requested once");
        self.last.0 += 1;
        self.pending
            .insert(self.last, Request { cores, held: 0, cuts: Vec::new(), catching_up: 0, cut_time: 0, purpose });
        self.last
    }

    /// Queues a request for [`take_unsent`](Self::take_unsent).
    pub fn send_later(&mut self, id: BorrowId, may_merge: bool) {
        self.unsent.push((id, may_merge));
    }

    /// Returns whether a request is queued.
    #[inline]
    pub fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Visits the purposes of the queued requests.
    pub(crate) fn update_unsent(&mut self, mut update: impl FnMut(&mut P)) {
        for (id, _) in &self.unsent {
            self.pending.get_mut(id).into_iter().for_each(|request| update(&mut request.purpose));
        }
    }

    /// Returns the queued requests to send, after using `merge` to combine them with earlier ones where possible.
    /// Requests for different single shards are not merged, so that they run in parallel.
    pub fn take_unsent(&mut self, merge: impl Fn(&mut P, &mut P) -> bool) -> Vec<BorrowId> {
        let (sent, mut targets, mut ids) = (self.joinable, Vec::from_iter(self.joinable), Vec::new());
        for (id, may_merge) in self.unsent.drain(..) {
            let Some(mut request) = self.pending.remove(&id) else { continue };
            let (wanted, is_multi_shard) = (bits_of(&request.cores), request.cores.len() > 1);
            let joins = |id: &BorrowId| {
                let target = self.pending.get_mut(id).expect("a merge target is pending");
                let has = bits_of(&target.cores);
                let fits = wanted & !has == 0 || Some(*id) != sent && is_multi_shard && target.cores.len() > 1;
                let is_merged = fits && merge(&mut target.purpose, &mut request.purpose);
                if is_merged && wanted & !has != 0 {
                    target.cores = cores_in(has | wanted).collect();
                }
                is_merged
            };
            if may_merge && targets.iter().rev().any(joins) {
                continue;
            }
            targets.extend(may_merge.then_some(id));
            self.joinable = (may_merge && is_multi_shard).then_some(id).or(self.joinable);
            self.pending.insert(id, request);
            ids.push(id);
        }
        ids
    }

    /// Returns the shards and the purpose of a pending request.
    pub fn get(&self, id: BorrowId) -> Option<(&[CoreId], &P)> {
        self.pending.get(&id).map(|request| (&request.cores[..], &request.purpose))
    }

    #[doc(hidden)]
    #[deprecated = "change a purpose in the `merge` argument of take_unsent"]
    pub fn purpose_mut(&mut self, id: BorrowId) -> Option<&mut P> {
        self.pending.get_mut(&id).map(|request| &mut request.purpose)
    }

    #[doc(hidden)]
    #[deprecated = "pass all shards to start"]
    pub fn widen_last(&mut self, matches: impl FnOnce(&P) -> bool, more: impl FnOnce(u128) -> u128) {
        let request = self.unsent.last().and_then(|(id, _)| self.pending.get_mut(id));
        let Some(request) = request.filter(|request| matches(&request.purpose)) else { return };
        let bits = bits_of(&request.cores);
        request.cores = cores_in(bits | more(bits)).collect();
    }

    /// Returns the purposes of all pending requests.
    pub fn purposes(&self) -> impl Iterator<Item = &P> {
        self.pending.values().map(|request| &request.purpose)
    }

    /// Returns whether no request is pending.
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Returns the first shard that has not been granted.
    pub fn next_shard(&self, id: BorrowId) -> Option<CoreId> {
        let request = &self.pending[&id];
        request.cores.iter().copied().find(|core| request.held & 1 << core.0 == 0)
    }

    /// Records a grant. Returns whether the work can run now. A multi-shard request whose grants carry cuts must catch up first.
    pub fn granted(&mut self, id: BorrowId, core: CoreId, cut: Option<Cut>) -> bool {
        let request = self.pending.get_mut(&id).expect("the caller has checked the ID");
        if request.catching_up > 0 {
            request.catching_up -= 1;
            return request.catching_up == 0;
        }
        debug_assert!(request.cores.contains(&core) && request.held & 1 << core.0 == 0, "each shard is granted once");
        request.held |= 1 << core.0;
        request.cuts.extend(cut.filter(|_| request.cores.len() > 1).map(|cut| (core, cut)));
        let has_all = request.held.count_ones() as usize == request.cores.len();
        self.complete.extend((has_all && !request.cuts.is_empty()).then_some(id));
        has_all && request.cuts.is_empty()
    }

    /// Returns whether a request holds all its shards, and waits for a cut.
    #[inline]
    pub fn awaits_cut(&self) -> bool {
        !self.complete.is_empty()
    }

    /// Starts the catch-up of one request that holds all its shards. Returns its ID and the cores, other than `home`, that may be
    /// behind `cut`. Those cores must catch up and then grant their shards again.
    pub fn start_catch_up(&mut self, cut: &Cut, home: CoreId) -> Option<(BorrowId, Vec<CoreId>)> {
        let id = self.complete.pop()?;
        self.joinable.take_if(|joinable| *joinable == id);
        let request = self.pending.get_mut(&id).expect("a complete request is pending");
        let behind = request.cuts.drain(..).filter(|(core, granted)| *core != home && cut.is_ahead_of(granted));
        let behind = Vec::from_iter(behind.map(|(core, _)| core));
        request.catching_up = behind.len();
        Some((id, behind))
    }

    pub(crate) fn set_cut_time(&mut self, id: BorrowId, time: u64) {
        self.pending.get_mut(&id).expect("the request is pending").cut_time = time;
    }

    pub(crate) fn cut_time(&self, id: BorrowId) -> u64 {
        self.pending[&id].cut_time
    }

    /// Removes a request. Returns the shards granted to it, and its purpose.
    pub fn remove(&mut self, id: BorrowId) -> Option<(Vec<CoreId>, P)> {
        let Request { mut cores, held, purpose, .. } = self.pending.remove(&id)?;
        self.joinable.take_if(|joinable| *joinable == id);
        self.complete.retain(|other| *other != id);
        cores.retain(|core| held & 1 << core.0 != 0);
        Some((cores, purpose))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use coreslot_mesh::Mesh;

    /// Queues one request for each bit set in `wanted`, and ends the turn. Returns the bit sets of the requests left after
    /// merging.
    fn turn(requests: &mut LockRequests<()>, wanted: &[u128]) -> Vec<u128> {
        for bits in wanted {
            let id = requests.start(cores_in(*bits).collect(), ());
            requests.send_later(id, true);
        }
        requests.take_unsent(|_, _| true).iter().map(|id| bits_of(requests.get(*id).unwrap().0)).collect()
    }

    #[test]
    fn requests_of_one_turn_merge_unless_they_are_for_different_single_shards() {
        assert_eq!(turn(&mut LockRequests::default(), &[0b1, 0b10, 0b1, 0b110, 0b1100, 0b100]), [0b1, 0b10, 0b1110]);
    }

    #[test]
    fn work_can_join_a_sent_request_until_its_cut_is_taken() {
        let (mut requests, cut) = (LockRequests::default(), Mesh::new(1, || 0).begin::<()>(1)[0].cut());
        assert_eq!(turn(&mut requests, &[0b110]), [0b110]);
        let id = requests.last;
        assert!([2, 1].iter().all(|core| !requests.granted(id, CoreId(*core), Some(cut.clone()))));
        assert_eq!(turn(&mut requests, &[0b110, 0b10, 0b1]), [0b1]);
        assert_eq!(requests.start_catch_up(&cut, CoreId(0)), Some((id, Vec::new())));
        assert_eq!(turn(&mut requests, &[0b110, 0b1]), [0b110, 0b1]);
    }

    #[test]
    fn a_cancelled_request_releases_only_what_it_holds() {
        let mut requests = LockRequests::default();
        let id = requests.start(vec![CoreId(0), CoreId(1)], "work");
        requests.granted(id, CoreId(1), None);
        assert_eq!(requests.remove(id), Some((vec![CoreId(1)], "work")));
        assert!(requests.start(vec![CoreId(0)], "work") != id && requests.get(id).is_none());
    }
}
