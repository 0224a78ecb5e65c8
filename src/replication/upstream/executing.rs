//! The primary's stream on its way through the cores: window by window, a bounded number at a time, into this node's own.

use super::{UnderWay, Upstream};
use crate::base::simulation::{RarePath, Threshold};
use crate::replication::apply_queue::{ApplyQueue, Framing, QueuedFrame};
use crate::replication::framer::Framer;
use crate::replication::router::Window;
use crate::replication::{Action, LinkId, Replication};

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
    fn framing(&self) -> Framing {
        Framing { router: self.router.clone(), read_delay: self.options.read_delay }
    }

    /// Has the link deliver frames, starting with the input so far. Without a link, that input is all there will be.
    pub(super) fn start_framing(&mut self) {
        let framing = self.framing();
        let Some(upstream) = &mut self.upstream else { return };
        let mut input = std::mem::take(&mut upstream.early);
        input.push(std::mem::take(&mut upstream.input).into());
        if let Some(link) = upstream.link {
            return self.actions.push(Action::StartFraming(link, framing, upstream.db, input));
        }
        let mut framer = Framer::new(upstream.db);
        for bytes in input {
            framer.input().extend_from_slice(&bytes);
            framer
                .next_frame()
                .into_iter()
                .for_each(|frame| upstream.queue.push(QueuedFrame::new(frame, &self.router)));
        }
    }

    /// Tells the link's reader about a new router or read delay.
    pub(in crate::replication) fn reframe(&mut self) {
        let link = self.upstream.as_ref().and_then(|upstream| upstream.link);
        self.actions.extend(link.map(|link| Action::Reframe(link, self.framing())));
    }

    /// Takes commands from the primary.
    pub fn frame_received(&mut self, link: LinkId, frame: QueuedFrame) {
        if let Some(upstream) = self.upstream.as_mut().filter(|upstream| upstream.is_link(link)) {
            upstream.heard_at = self.now;
            upstream.queue.push(frame);
            self.dispatch();
        }
    }

    /// Continues after a data core has routed a frame.
    pub fn routed(&mut self) {
        self.dispatch();
        self.leave_upstream();
        self.advance();
    }

    /// Returns whether frames wait for the data cores.
    pub fn has_queued_frames(&self) -> bool {
        self.upstream.as_ref().is_some_and(|upstream| !upstream.queue.is_empty())
    }

    /// Hands the cores what can be executed now.
    pub(super) fn dispatch(&mut self) {
        loop {
            let Some(upstream) = &mut self.upstream else { return };
            if upstream.held || self.halted || self.reloading || !upstream.executes() {
                break;
            }
            self.actions.extend(upstream.queue.take_tasks(&self.router).map(Action::Route));
            let in_flight = &upstream.under_way;
            if in_flight.len() >= Threshold::PiecesUnderWay.get() || in_flight.iter().any(|window| window.together) {
                break;
            }
            // A promotion neither waits for the end of a pause, nor loses what has come in it.
            let is_paused = self.clients_paused && !upstream.leaving;
            let may_run = |it: &Window| it.parts.is_empty() || !is_paused && (!it.together || in_flight.is_empty());
            let window = match upstream.queue.pop_if(&self.router, may_run) {
                Ok(Some(window)) => window,
                Ok(None) => break,
                Err(error) => {
                    (upstream.consistent, upstream.queue) = (false, ApplyQueue::default());
                    return self.fail(&format!("Protocol error from the primary: {error}"));
                }
            };
            upstream.windows += 1;
            upstream.db = window.end.db;
            upstream.under_way.push_back(UnderWay {
                number: upstream.windows,
                bytes: window.stream.clone(),
                wants_ack: window.wants_ack,
                together: window.together,
                done: window.parts.is_empty(),
            });
            if !window.parts.is_empty() {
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
        let pause = upstream.queue.waiting() > Threshold::LinkInput.get();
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
        self.advance();
    }

    /// Adds what was executed to this node's stream.
    fn take_done(&mut self) {
        let mut wants_ack = false;
        while let Some(upstream) = &mut self.upstream
            && upstream.under_way.front().is_some_and(|window| window.done)
            && let Some(window) = upstream.under_way.pop_front()
        {
            self.log().append(&window.bytes);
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
