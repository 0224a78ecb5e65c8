//! The stamp up to which each node has published its messages.

use crate::sync::{AtomicU64, Ordering, Padded};
use crate::{MAX_NODES, NODE_BITS};

/// A consistent cut: the stamp up to which each node had published. It is causally closed, so it contains every cause of each
/// message in it.
#[derive(Clone, Debug)]
pub struct Cut(std::sync::Arc<[Progress<u64>]>);

/// The stamps of a node's latest flushes.
#[derive(Clone, Copy, Debug, Default)]
struct Progress<S> {
    /// The stamp of its last flush.
    any: S,
    /// An upper bound on the stamp of its last flush that was not [passive](crate::Endpoint::set_passive).
    active: S,
}

impl Cut {
    /// Returns whether the message that `node` sent with this stamp is part of the cut.
    pub fn has(&self, node: usize, stamp: u64) -> bool {
        self.0.get(node).is_some_and(|last| stamp <= last.any)
    }

    /// Returns whether this cut may contain a flush that `earlier` lacks, ignoring [passive](crate::Endpoint::set_passive) flushes.
    pub fn is_ahead_of(&self, earlier: &Cut) -> bool {
        self.0.iter().enumerate().any(|(node, last)| !earlier.has(node, last.active))
    }
}

#[derive(Default)]
struct Row {
    progress: Progress<AtomicU64>,
    /// The stamp that the node has last proposed for an ordered flush.
    proposed: AtomicU64,
}

pub(crate) struct Stamps {
    rows: [Padded<Row>; MAX_NODES],
    /// The last ordered flush: the low bits of its stamp, and then its sender.
    ordered: Padded<AtomicU64>,
}

fn ordered_word(stamp: u64, node: usize) -> u64 {
    stamp << NODE_BITS | node as u64
}

impl Stamps {
    pub fn new() -> Stamps {
        Stamps { rows: std::array::from_fn(|_| Padded::default()), ordered: Padded::default() }
    }

    #[inline]
    fn row(&self, node: usize) -> &Row {
        &self.rows[node % MAX_NODES].0
    }

    /// Returns the stamp of a node's last flush. The messages of that flush are then visible in their inboxes.
    #[inline]
    pub fn published(&self, node: usize) -> u64 {
        self.row(node).progress.any.load(Ordering::Acquire)
    }

    /// Records that a node is about to publish a flush that is not passive.
    #[inline]
    pub fn set_active(&self, node: usize, stamp: u64) {
        self.row(node).progress.active.store(stamp, Ordering::Relaxed);
    }

    #[inline]
    pub fn publish(&self, node: usize, stamp: u64) {
        // A store would do, but loom does not order stores with the `fetch_max` of another node.
        self.row(node).progress.any.swap(stamp, Ordering::Release);
    }

    /// Returns a stamp of at least `earliest` that follows all earlier ordered flushes, which are then published. From then on, any
    /// node may publish it, so `prepare` is called with each candidate first. It retries only if another node has succeeded.
    pub fn order(&self, node: usize, earliest: u64, prepare: impl Fn(u64)) -> u64 {
        let mut last = self.ordered.0.load(Ordering::Acquire);
        loop {
            let stamp = earliest.max(self.finish(last) + 1);
            prepare(stamp);
            self.row(node).proposed.store(stamp, Ordering::Release);
            match self.ordered.0.compare_exchange(last, ordered_word(stamp, node), Ordering::AcqRel, Ordering::Acquire)
            {
                Ok(_) => return stamp,
                Err(newer) => last = newer,
            }
        }
    }

    /// Publishes an ordered flush if its sender has not, for example because it is descheduled. Returns at least its stamp.
    fn finish(&self, word: u64) -> u64 {
        let node = word as usize % MAX_NODES;
        // A node proposes its next stamp only after it has published this one.
        let (proposed, published) = (self.row(node).proposed.load(Ordering::Acquire), self.published(node));
        if published >= proposed || ordered_word(proposed, node) != word {
            return published;
        }
        self.row(node).progress.any.fetch_max(proposed, Ordering::Release);
        proposed
    }

    /// Returns a cut of the first `nodes` nodes, and its highest stamp.
    pub fn cut(&self, nodes: usize) -> (Cut, u64) {
        let mut seen = Vec::from_iter((0..nodes).map(|node| self.published(node)));
        let horizon = seen.iter().copied().max().unwrap_or(0);
        // A node may publish a cause just after its stamp was read, and its effect may have been seen. Stamps only rise, so
        // this ends.
        let mut reread = |node: &usize| {
            seen[*node] < horizon && std::mem::replace(&mut seen[*node], self.published(*node)) != seen[*node]
        };
        while (0..nodes).filter(&mut reread).count() > 0 {}
        let progress = |(node, seen): (usize, u64)| {
            // Relaxed: `active` is stored before `any`.
            let (any, active) = (seen.min(horizon), self.row(node).progress.active.load(Ordering::Relaxed));
            Progress { any, active: active.min(any) }
        };
        (Cut(seen.into_iter().enumerate().map(progress).collect()), horizon)
    }
}
