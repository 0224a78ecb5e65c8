//! The state that the write path needs, detached so that a data core can advance it (`cores/commit.rs`).

use super::merge::Merge;
use super::offset_timeline::OffsetTimeline;
use super::sequencer::Sequencer;
use super::stream::Stream;
use super::{LinkId, Replication};
use crate::base::ids::Db;
use crate::base::simulation::Threshold;
use crate::contract::log::{Audience, LogBatch};
use std::mem::take;

/// Orders batches, appends them to the replication stream, and feeds the replicas that have caught up. `S` is a socket.
pub struct DetachedLog<S> {
    merge: Merge,
    sequencer: Sequencer,
    stream: Stream,
    selected: Option<Db>,
    moments: OffsetTimeline,
    replicas: Vec<CaughtUp<S>>,
    /// The offset up to which the replicas were offered the stream.
    offered: u64,
    backlog_size: u64,
    /// The lowest offset that any other replica needs.
    needed: u64,
}

struct CaughtUp<S> {
    link: LinkId,
    socket: S,
    offset: u64,
}

impl<S> DetachedLog<S> {
    /// Takes a batch that has no cut, and calls `ordered` for each batch that has its place now.
    pub fn push(&mut self, batch: Box<LogBatch>, mut ordered: impl FnMut(&LogBatch)) {
        debug_assert_eq!(batch.cuts(), 0, "the bus core starts snapshots");
        self.merge.push(batch);
        while let Some(batch) = self.merge.next() {
            self.sequencer.push(batch);
        }
        while let Some(batch) = self.sequencer.pop() {
            if self.stream.is_active() && !batch.of_replica {
                batch.encode(Audience::Replicas, &mut self.selected, |bytes| self.stream.append(bytes));
                if batch.number > 0 {
                    self.moments.record(batch.made_ns, self.stream.end());
                }
            }
            ordered(&batch);
        }
    }

    /// Offers the new part of the stream to each socket; `send` returns how much it took. Returns false if a socket was full.
    /// That replica is left to the bus core.
    pub fn feed(&mut self, mut send: impl FnMut(&S, &[u8]) -> usize) -> bool {
        let end = self.stream.end();
        let mut took_all = true;
        while self.offered < end && self.replicas.iter().any(|replica| replica.offset == self.offered) {
            let bytes = self.stream.read(self.offered, Threshold::SentAtOnce.get());
            for replica in self.replicas.iter_mut().filter(|replica| replica.offset == self.offered) {
                let taken = send(&replica.socket, &bytes);
                replica.offset += taken as u64;
                took_all &= taken == bytes.len();
            }
            self.offered += bytes.len() as u64;
        }
        let needed = self.replicas.iter().map(|replica| replica.offset).fold(self.needed, u64::min);
        self.stream.trim(self.backlog_size, needed);
        took_all
    }
}

impl Replication {
    /// Detaches the write path, unless the node is in a transition, or `socket_of` has none for a replica. Nothing
    /// else may be called before [`attach_log`](Self::attach_log).
    pub fn detach_log<S>(&mut self, socket_of: impl Fn(LinkId) -> Option<S>) -> Option<DetachedLog<S>> {
        let is_steady = self.upstream.as_ref().is_none_or(|upstream| upstream.is_up())
            && !self.is_leaving()
            && self.failover.is_none()
            && self.is_settled()
            && self.unordered_cuts == 0;
        if !is_steady || !self.node_state.log || self.logs_for_slots || !self.actions.is_empty() {
            return None;
        }
        // The bus core must see the first write that a disconnected replica misses.
        if self.stream.is_active() && self.disconnected_at == Some(self.stream.end()) {
            return None;
        }
        let (offset, mut needed, mut replicas) = (self.stream.end(), self.kept_for_reconnects(), Vec::new());
        for replica in &self.replicas {
            match replica.has_caught_up(offset) {
                true => replicas.push(CaughtUp { link: replica.link, socket: socket_of(replica.link)?, offset }),
                false => needed = needed.min(replica.needs().unwrap_or(u64::MAX)),
            }
        }
        Some(DetachedLog {
            merge: take(&mut self.merge),
            sequencer: take(&mut self.sequencer),
            stream: take(&mut self.stream),
            selected: self.selected,
            moments: take(&mut self.moments),
            replicas,
            offered: offset,
            backlog_size: self.options.backlog_size,
            needed,
        })
    }

    /// Takes the write path back.
    pub fn attach_log<S>(&mut self, log: DetachedLog<S>) {
        assert!(self.is_log_detached() && self.stream.end() == 0, "nothing was appended meanwhile");
        (self.merge, self.sequencer, self.stream) = (log.merge, log.sequencer, log.stream);
        (self.selected, self.moments) = (log.selected, log.moments);
        for CaughtUp { link, offset, .. } in log.replicas {
            self.replicas.iter_mut().find(|replica| replica.link == link).expect("it was not removed").was_sent(offset);
        }
        self.feed_replicas();
    }

    pub(super) fn is_log_detached(&self) -> bool {
        self.merge.cores() == 0
    }
}
