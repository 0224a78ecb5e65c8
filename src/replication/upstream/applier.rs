//! Dispatches the primary's stream to the data cores in windows, and appends the applied windows to this node's own replication
//! stream, which advances its offset.

use crate::apply_queue::{ApplyQueue, QueuedFrame};
use crate::commit::SharedLog;
use crate::framer::Framer;
use crate::replication_ids::ReplicationIds;
use crate::router::{Router, Window};
use crate::{Action, LinkId};
use bytes::Bytes;
use coreslot_base::ids::Db;
use coreslot_base::limits;
use coreslot_base::lock::lock;
use coreslot_base::simulation::{RarePath, Threshold};
use std::collections::VecDeque;
use std::sync::Arc;

/// A dispatched window.
struct InFlight {
    number: u64,
    bytes: Bytes,
    /// A position in `bytes` within the last write.
    last_write: Option<u64>,
    wants_ack: bool,
    spans_cores: bool,
    applied: bool,
}

/// The commands that have been received but not yet applied.
#[derive(Default)]
pub(super) struct Applier {
    queue: ApplyQueue,
    /// The selected database after the last dispatched window.
    db: Db,
    in_flight: VecDeque<InFlight>,
    last_window: u64,
    /// Whether dispatching is suspended for a snapshot's cut.
    held: bool,
    /// Whether reading from the primary is paused because the queue is full, or the snapshot loader's is.
    read_paused: bool,
    is_loader_full: bool,
    /// The stream data received while the snapshot is loading, and its total size in bytes.
    early: (Vec<Bytes>, usize),
}

impl Applier {
    /// Returns the applier for a new primary. It keeps the windows in flight, because the offset in the next PSYNC must include
    /// them.
    pub fn for_new_primary(self) -> Applier {
        Applier { db: self.db, in_flight: self.in_flight, last_window: self.last_window, ..Applier::default() }
    }

    pub fn db(&self) -> Db {
        self.db
    }

    pub fn select(&mut self, db: Db) {
        self.db = db;
    }

    pub fn has_queued(&self) -> bool {
        !self.queue.is_empty()
    }

    pub fn has_in_flight(&self) -> bool {
        !self.in_flight.is_empty()
    }

    pub fn pending_bytes(&self) -> usize {
        self.queue.waiting() + self.in_flight.iter().map(|window| window.bytes.len()).sum::<usize>()
    }

    pub fn push(&mut self, frame: QueuedFrame) {
        self.queue.push(frame);
    }

    /// Splits the remaining input of a closed connection into frames, and queues them.
    pub fn push_unframed(&mut self, input: Vec<Bytes>, router: &Arc<Router>) {
        let mut framer = Framer::new(self.db);
        for bytes in input {
            framer.input().extend_from_slice(&bytes);
            if let Some(frame) = framer.next_frame() {
                self.push(QueuedFrame::new(frame, router));
            }
        }
    }

    pub fn clear_queue(&mut self) {
        self.queue = ApplyQueue::default();
    }

    pub fn is_held(&self) -> bool {
        self.held
    }

    /// Suspends dispatching. Returns whether no window is in flight.
    pub fn hold(&mut self) -> bool {
        self.held = true;
        self.in_flight.is_empty()
    }

    /// Resumes dispatching after `hold`. Returns whether it was suspended.
    pub fn release(&mut self) -> bool {
        std::mem::take(&mut self.held)
    }

    /// Dispatches the next window if it can run, and returns whether it did. While `paused`, only windows without work for the
    /// cores can run. Fails on a protocol error.
    pub fn dispatch_next(
        &mut self,
        router: &Arc<Router>,
        paused: bool,
        actions: &mut Vec<Action>,
    ) -> Result<bool, String> {
        if self.held {
            return Ok(false);
        }
        actions.extend(self.queue.take_tasks(router).map(Action::Route));
        let in_flight = &self.in_flight;
        if in_flight.len() >= Threshold::PiecesUnderWay.get() || in_flight.iter().any(|window| window.spans_cores) {
            return Ok(false);
        }
        let may_run = |next: &Window| next.parts.is_empty() || !paused && (!next.together || in_flight.is_empty());
        let Some(window) = self.queue.pop_if(router, may_run)? else { return Ok(false) };
        self.last_window += 1;
        self.db = window.end.db;
        self.in_flight.push_back(InFlight {
            number: self.last_window,
            bytes: window.stream.clone(),
            last_write: crate::lineage::last_write(&window),
            wants_ack: window.wants_ack,
            spans_cores: window.together,
            applied: window.parts.is_empty(),
        });
        if !window.parts.is_empty() {
            actions.push(Action::Apply(self.last_window, window));
        }
        Ok(true)
    }

    pub fn mark_applied(&mut self, number: u64) {
        if let Some(window) = self.in_flight.iter_mut().find(|window| window.number == number) {
            window.applied = true;
        }
    }

    /// Appends applied windows to this node's stream, stopping at the first unapplied window. Returns whether any appended window
    /// requested an acknowledgement.
    pub fn commit(&mut self, log: &SharedLog, history: &ReplicationIds) -> bool {
        let mut wants_ack = false;
        while let Some(window) = self.in_flight.pop_front_if(|window| window.applied) {
            let mut log = lock(log);
            let start = log.stream().end();
            log.append(&window.bytes);
            let (written, end) = (window.last_write.map(|at| start + at), log.stream().end());
            // After a failover, a lagging replica has the new ID while it still applies writes of the old history.
            let (id, history_end) = history.history_at(written.unwrap_or(end));
            log.record_applied(id, written, end.min(history_end));
            wants_ack |= window.wants_ack;
        }
        wants_ack
    }

    /// Keeps a part of the stream until the snapshot is loaded.
    pub fn push_early(&mut self, bytes: Bytes) {
        self.early.1 += bytes.len();
        self.early.0.push(bytes);
    }

    pub fn take_early(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.early).0
    }

    pub fn is_read_paused(&self) -> bool {
        self.read_paused
    }

    /// Records that a new connection starts unpaused.
    pub fn reset_backpressure(&mut self) {
        self.read_paused = false;
    }

    /// Records whether the snapshot loader's queue is full. Returns whether that has changed.
    pub fn set_loader_full(&mut self, is_full: bool) -> bool {
        std::mem::replace(&mut self.is_loader_full, is_full) != is_full
    }

    /// Pauses or resumes reading from `link`, according to the sizes of the queues. Nothing else pauses that link.
    pub fn update_backpressure(&mut self, link: LinkId, actions: &mut Vec<Action>) {
        let pause = self.is_loader_full
            || self.queue.waiting() > Threshold::LinkInput.get()
            || self.early.1 > Threshold::LinkInput.scale(limits::EARLY_INPUT);
        if self.read_paused != pause {
            RarePath::ReplicationReadPaused.reached_if(pause);
            self.read_paused = pause;
            actions.push(Action::Pause(link, pause));
        }
    }

    /// Panics unless the windows in flight are within their limit and in order. A window that runs with all shards locked
    /// (`spans_cores`) must be the only one in flight.
    pub fn check_invariants(&self) {
        let windows = &self.in_flight;
        assert!(windows.len() <= Threshold::PiecesUnderWay.get());
        assert!(windows.iter().is_sorted_by(|one, next| one.number < next.number));
        assert!(
            windows.len() == 1 || windows.iter().all(|window| !window.spans_cores),
            "a multi-core window overlaps another window"
        );
        assert!(windows.front().is_none_or(|window| !window.applied), "an executed window is missing from the offset");
    }
}
