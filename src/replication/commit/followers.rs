//! Tracks how much of the stream has been written to each replica's socket.
//!
//! Replies to clients wait for these socket writes. A replica whose socket is full is *lagging*, and delays no replies until it
//! catches up.

use super::Sink;
use crate::LinkId;
use coreslot_base::simulation::RarePath;
use std::ops::Range;
use std::sync::Arc;

/// A replica within this many bytes of the end of the stream is considered caught up.
const SMALL_GAP: u64 = 1 << 20;

/// One replica's progress through the stream.
pub(super) struct Follower {
    link: LinkId,
    /// The offset up to which its writer has read the stream.
    pub taken: u64,
    /// The offset up to which the stream is written to its socket.
    sent: u64,
    /// The offset up to which the stream is spooled to disk. Only meaningful if greater than `taken`.
    pub spooled: u64,
    /// The replica's writer, or `None` until the replica is ready to receive the stream.
    sink: Option<Arc<dyn Sink>>,
    /// Whether the writer has run out of data, so that `Sink::drive` must be called when more arrives.
    pub is_idle: bool,
    is_lagging: bool,
    /// Whether the replica has loaded its snapshot.
    is_loaded: bool,
    /// Whether the replica has caught up with the stream at least once since it loaded its snapshot.
    has_caught_up: bool,
}

impl Follower {
    /// Starts sending the stream through `sink`. `end` is the stream's current end offset.
    pub fn attach(&mut self, sink: Arc<dyn Sink>, end: u64) {
        self.sink = Some(sink);
        self.update_lag(end);
    }

    /// Records that everything the writer has read is written to the socket.
    pub fn caught_up(&mut self, end: u64) {
        self.sent = self.taken;
        self.update_lag(end);
    }

    fn update_lag(&mut self, end: u64) {
        self.is_lagging &= end - self.sent > SMALL_GAP || self.sent < self.spooled;
        self.has_caught_up |= self.is_loaded && !self.is_lagging;
    }

    pub fn mark_loaded(&mut self) {
        (self.is_loaded, self.has_caught_up) = (true, self.has_caught_up || !self.is_lagging);
    }

    /// Returns the part of the stream that is not yet sent to the replica, but that its spool on disk or its writer already has.
    /// Returns `None` once the replica no longer needs a spool.
    pub fn spool_range(&self) -> Option<Range<u64>> {
        (!self.has_caught_up || self.sent < self.spooled).then(|| self.sent..self.taken.max(self.spooled))
    }

    pub fn block(&mut self) {
        RarePath::ReplicaSocketFull.reached();
        self.is_lagging = true;
    }

    pub fn has_sink(&self) -> bool {
        self.sink.is_some()
    }

    /// Returns the number of stream bytes not yet written to its socket.
    pub fn unsent(&self, end: u64) -> u64 {
        end - self.sent
    }

    /// Returns an upper bound on the offset that the replica has received. `end` is the stream's current end offset.
    fn max_received(&self, end: u64) -> u64 {
        if self.sent < end { self.taken.min(end - 1) } else { end }
    }
}

/// The replicas that need the stream.
#[derive(Default)]
pub(super) struct Followers {
    all: Vec<Follower>,
    /// The offset at which the stream was interrupted when an online replica last disconnected.
    disconnected_at: Option<u64>,
    /// Whether replies to writes after `disconnected_at` must wait. The disconnected replica misses those writes, and the bus
    /// core must first tell the cluster that this node's offset is ahead of that replica's.
    is_unreported: bool,
}

impl Followers {
    pub fn add(&mut self, link: LinkId, offset: u64) {
        debug_assert!(self.get(link).is_none());
        self.all.push(Follower {
            link,
            taken: offset,
            sent: offset,
            sink: None,
            is_idle: true,
            is_lagging: true,
            spooled: 0,
            is_loaded: false,
            has_caught_up: false,
        });
    }

    pub fn remove(&mut self, link: LinkId, was_online: bool, end: u64) {
        let follower = self.all.extract_if(.., |follower| follower.link == link).next();
        if was_online {
            self.disconnected_at = Some(follower.map_or(end, |follower| follower.max_received(end)));
            self.is_unreported = true;
        }
    }

    /// Removes all replicas, because their offsets are no longer valid.
    pub fn clear(&mut self) {
        self.all.clear();
        self.is_unreported = false;
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub fn get(&self, link: LinkId) -> Option<&Follower> {
        self.all.iter().find(|follower| follower.link == link)
    }

    pub fn get_mut(&mut self, link: LinkId) -> Option<&mut Follower> {
        self.all.iter_mut().find(|follower| follower.link == link)
    }

    /// Returns the lowest offset that any replica still needs from the backlog.
    pub fn needed(&self) -> u64 {
        self.all.iter().map(|follower| follower.sent.max(follower.spooled)).min().unwrap_or(u64::MAX)
    }

    /// Returns the highest offset up to which any replica's writer has read the stream.
    pub fn most_taken(&self) -> Option<u64> {
        self.all.iter().map(|follower| follower.taken).max()
    }

    /// Returns the offset up to which the stream is written to the sockets of all non-lagging replicas.
    pub fn sent(&self) -> u64 {
        self.all.iter().filter(|follower| !follower.is_lagging).map(|follower| follower.sent).min().unwrap_or(u64::MAX)
    }

    /// Returns the offset up to which writes may be acknowledged to clients.
    pub fn committed(&self) -> u64 {
        self.sent().min(self.disconnected_at.filter(|_| self.is_unreported).unwrap_or(u64::MAX))
    }

    pub fn has_unreported_miss(&self, end: u64) -> bool {
        self.is_unreported && self.disconnected_at.is_some_and(|offset| offset < end)
    }

    pub fn mark_reported(&mut self) {
        self.is_unreported = false;
    }

    /// Returns the highest offset at which a full or closed socket has interrupted an online replica's stream.
    pub fn interrupted_at(&self, end: u64, is_online: impl Fn(LinkId) -> bool) -> Option<u64> {
        let lagging = self.all.iter().filter(|follower| follower.is_lagging && is_online(follower.link));
        lagging
            .map(|follower| follower.max_received(end))
            .chain(self.disconnected_at)
            .filter(|offset| *offset < end)
            .max()
    }

    /// Returns the idle writers that have pending data, each with its byte count. If `all_are_due` is set, returns all idle
    /// writers. The caller must call `Sink::drive` on each.
    pub fn take_due(&mut self, end: u64, all_are_due: bool) -> impl Iterator<Item = (Arc<dyn Sink>, usize)> {
        let due = self.all.iter_mut().filter(move |it| it.is_idle && (all_are_due || it.taken < end));
        due.filter_map(move |follower| {
            let sink = follower.sink.clone()?;
            follower.is_idle = false;
            Some((sink, (end - follower.taken) as usize))
        })
    }
}
