//! The primary's stream on its way through the cores: window by window, a bounded number at a time, into this node's own.

use super::{UnderWay, Upstream};
use crate::base::simulation::{RarePath, Threshold};
use crate::replication::stream_splitter::StreamSplitter;
use crate::replication::{Action, Replication};

impl Upstream {
    /// Panics unless the windows in flight are bounded and ordered, and one that spans cores is alone.
    pub(in crate::replication) fn check_invariants(&self) {
        let windows = &self.under_way;
        assert!(windows.len() <= Threshold::PiecesUnderWay.get());
        assert!(windows.iter().is_sorted_by(|one, next| one.number < next.number));
        assert!(
            windows.len() == 1 || windows.iter().all(|window| !window.together),
            "a multi-core window is not alone"
        );
        assert!(windows.front().is_none_or(|window| !window.done), "an executed window is missing from the offset");
    }
}

impl Replication {
    /// Hands the cores what can be executed now.
    pub(super) fn dispatch(&mut self) {
        loop {
            let Some(upstream) = &mut self.upstream else { return };
            let busy = upstream.under_way.len() >= Threshold::PiecesUnderWay.get()
                || upstream.under_way.iter().any(|window| window.together);
            if upstream.held || self.halted || self.reloading || busy || !upstream.executes() {
                break;
            }
            let window = match upstream
                .next
                .take()
                .map_or_else(|| upstream.splitter.next(&self.target), |window| Ok(Some(window)))
            {
                Ok(Some(window)) => window,
                Ok(None) => break,
                Err(error) => {
                    upstream.consistent = false;
                    upstream.splitter = StreamSplitter::new(upstream.db);
                    return self.fail(&format!("Protocol error from the primary: {error}"));
                }
            };
            // A promotion neither waits for the end of a pause, nor loses what has come in it.
            let is_paused = self.clients_paused && !upstream.leaving && !window.commands.is_empty();
            if is_paused || window.together && !upstream.under_way.is_empty() {
                upstream.next = Some(window);
                break;
            }
            upstream.pacing.record(&window, self.now);
            upstream.windows += 1;
            upstream.db = window.db;
            upstream.under_way.push_back(UnderWay {
                number: upstream.windows,
                bytes: window.stream.clone(),
                wants_ack: window.wants_ack,
                together: window.together,
                done: window.commands.is_empty(),
            });
            if !window.commands.is_empty() {
                self.actions.push(Action::Apply(upstream.windows, window));
            }
            self.take_done();
        }
        self.pause_reading();
    }

    /// Hands the cores nothing while their data is loaded again from the disk.
    pub fn hold_stream(&mut self, reloading: bool) {
        self.reloading = reloading;
        self.dispatch();
        self.leave_upstream();
    }

    /// Hands the cores no commands while CLIENT PAUSE lasts.
    pub fn set_clients_paused(&mut self, paused: bool) {
        self.clients_paused = paused;
        self.dispatch();
    }

    /// Returns whether the cores have commands of the primary that they have not executed yet.
    pub fn is_executing(&self) -> bool {
        self.upstream.as_ref().is_some_and(|upstream| !upstream.under_way.is_empty())
    }

    /// Does not read on while the cores have much to do.
    fn pause_reading(&mut self) {
        let Some(upstream) = &mut self.upstream else { return };
        let is_busy = upstream.next.is_some() || !upstream.under_way.is_empty();
        let waits = upstream.held || self.halted || self.reloading || is_busy;
        let pause = waits && upstream.splitter.waiting() > Threshold::LinkInput.get();
        if let Some(link) = upstream.link.filter(|_| upstream.paused != pause) {
            RarePath::ReplicationReadPaused.reached_if(pause);
            upstream.paused = pause;
            self.actions.push(Action::Pause(link, pause));
        }
    }

    /// The cores have executed the window with this number.
    pub fn applied(&mut self, number: u64) {
        let Some(upstream) = &mut self.upstream else { return };
        if let Some(window) = upstream.under_way.iter_mut().find(|window| window.number == number) {
            window.done = true;
        }
        self.take_done();
        self.dispatch();
        self.leave_upstream();
        self.feed_replicas();
        self.advance();
    }

    /// Adds what was executed to this node's stream.
    fn take_done(&mut self) {
        let mut wants_ack = false;
        while let Some(upstream) = &mut self.upstream
            && upstream.under_way.front().is_some_and(|window| window.done)
            && let Some(window) = upstream.under_way.pop_front()
        {
            self.stream.append(&window.bytes);
            wants_ack |= window.wants_ack;
        }
        if wants_ack {
            self.acknowledge();
        }
    }

    /// Returns whether the data is at a point in the stream that a snapshot can be taken at. A replica's is when
    /// nothing is under way; if something is, no more is begun.
    pub(in crate::replication) fn may_cut(&mut self) -> bool {
        match &mut self.upstream {
            None => true,
            Some(upstream) => {
                upstream.held = true;
                upstream.under_way.is_empty()
            }
        }
    }

    /// The snapshot's point in time has passed, or nobody wants it any more.
    pub(in crate::replication) fn go_on_executing(&mut self) {
        if let Some(upstream) = self.upstream.as_mut().filter(|upstream| upstream.held) {
            upstream.held = false;
            self.dispatch();
            self.leave_upstream();
        }
    }
}
