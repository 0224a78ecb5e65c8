//! A core's requests for shard locks, each with a purpose `P`. [`locking`](crate::data::plane::cross_core::locking) describes the protocol.
//!
//! ```text
//! acquiring, in ascending order --all held--> catching up --all back--> finished
//!     ^------------------ restarted under a new ID --'
//! ```
//!
//! A restart changes the ID, so that grants and recalls for the old attempt find nothing.

use crate::base::hash::HashMap;
use crate::base::ids::{BorrowId, CoreId};
use crate::mesh::Cut;

struct Request<P> {
    cores: Vec<CoreId>,
    /// How many of them have granted it.
    held: usize,
    /// The messages that the last one had processed.
    cut: Option<Cut>,
    /// How many stores have gone back to catch up with that.
    catching_up: usize,
    purpose: P,
}

/// Lock requests in progress.
pub struct LockRequests<P> {
    pending: HashMap<BorrowId, Request<P>>,
    last: BorrowId,
    /// The request that more work may join.
    joinable: Option<BorrowId>,
}

impl<P> Default for LockRequests<P> {
    fn default() -> Self {
        LockRequests { pending: HashMap::default(), last: BorrowId::default(), joinable: None }
    }
}

impl<P> LockRequests<P> {
    /// Starts a request for the shards of `cores`.
    pub fn start(&mut self, cores: Vec<CoreId>, purpose: P) -> BorrowId {
        debug_assert!(cores.is_sorted_by(|one, next| one < next), "the lock order prevents deadlocks");
        self.last.0 += 1;
        self.pending.insert(self.last, Request { cores, held: 0, cut: None, catching_up: 0, purpose });
        self.last
    }

    /// Starts a request that later work may [`join`](Self::join).
    pub fn start_joinable(&mut self, cores: Vec<CoreId>, purpose: P) -> BorrowId {
        let id = self.start(cores, purpose);
        *self.joinable.insert(id)
    }

    /// Returns the purpose of a request that covers `cores`, if its last shard cannot have been granted yet. That grant fixes the
    /// point in time which the work sees, and must not precede anything that a joining client has seen.
    pub fn join(&mut self, cores: &[CoreId]) -> Option<&mut P> {
        let request = self.pending.get_mut(&self.joinable?)?;
        let is_open = request.held < request.cores.len() && cores.iter().all(|core| request.cores.contains(core));
        is_open.then_some(&mut request.purpose)
    }

    /// Returns the shards and the purpose of a pending request.
    pub fn get(&self, id: BorrowId) -> Option<(&[CoreId], &P)> {
        self.pending.get(&id).map(|request| (&request.cores[..], &request.purpose))
    }

    /// Returns the purposes of all pending requests.
    pub fn purposes(&self) -> impl Iterator<Item = &P> {
        self.pending.values().map(|request| &request.purpose)
    }

    /// Returns whether none is pending.
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Returns the next shard that the core `home` has to request, and whether its grant needs a cut. `None`: all are held.
    pub fn next_shard(&mut self, id: BorrowId, home: CoreId) -> Option<(CoreId, bool)> {
        let request = &self.pending[&id];
        let (core, is_last) = (*request.cores.get(request.held)?, request.held + 1 == request.cores.len());
        self.joinable.take_if(|joinable| *joinable == id && is_last && core != home);
        Some((core, is_last && request.held > 0))
    }

    /// Records a grant. Returns whether the request can take its next step.
    pub fn granted(&mut self, id: BorrowId, cut: Option<Cut>) -> bool {
        let request = self.pending.get_mut(&id).expect("the caller has checked the ID");
        match request.catching_up {
            0 => (request.held, request.cut) = (request.held + 1, cut),
            _ => request.catching_up -= 1,
        }
        debug_assert!(request.held <= request.cores.len(), "each shard is granted once");
        request.catching_up == 0
    }

    /// Returns the cut of the last grant and the shards that have to catch up with it, once. All but `home` grant again.
    pub fn start_catch_up(&mut self, id: BorrowId, home: CoreId) -> Option<(Cut, Vec<CoreId>)> {
        let request = self.pending.get_mut(&id)?;
        let (cut, (_, earlier)) = (request.cut.take()?, request.cores.split_last()?);
        request.catching_up = earlier.iter().filter(|core| **core != home).count();
        Some((cut, earlier.to_vec()))
    }

    /// Ends a request. Returns the shards that have granted it, and its purpose.
    pub fn remove(&mut self, id: BorrowId) -> Option<(Vec<CoreId>, P)> {
        let Request { mut cores, held, purpose, .. } = self.pending.remove(&id)?;
        cores.truncate(held);
        Some((cores, purpose))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_can_join_until_the_last_shard_may_have_been_granted() {
        for (home, joins_after_last_request) in [(CoreId(0), false), (CoreId(2), true)] {
            let mut requests = LockRequests::default();
            let id = requests.start_joinable(vec![CoreId(1), CoreId(2)], "work");
            assert_eq!(requests.next_shard(id, home), Some((CoreId(1), false)));
            assert!(requests.join(&[CoreId(2)]).is_some() && requests.join(&[CoreId(3)]).is_none());
            assert!(requests.granted(id, None));
            assert_eq!(requests.next_shard(id, home), Some((CoreId(2), true)));
            assert_eq!(requests.join(&[CoreId(2)]).is_some(), joins_after_last_request);
            assert!(requests.granted(id, None));
            assert!(requests.next_shard(id, home).is_none() && requests.join(&[CoreId(2)]).is_none());
        }
    }

    #[test]
    fn a_cancelled_request_releases_only_what_it_holds() {
        let mut requests = LockRequests::default();
        let id = requests.start(vec![CoreId(0), CoreId(1)], "work");
        requests.granted(id, None);
        assert_eq!(requests.remove(id), Some((vec![CoreId(0)], "work")));
        assert!(requests.start(vec![CoreId(0)], "work") != id && requests.get(id).is_none());
    }
}
