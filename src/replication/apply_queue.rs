//! Queues the frames of a replication stream until they are routed and applied.
//!
//! ```text
//! reader thread: frames -> queue on the bus core -> any data core: route -> queue: windows in order -> the owners: apply
//! ```
//!
//! The reader routes small frames itself. The bus core only keeps the frames in order, and never parses a command.

use super::framer::Frame;
use super::router::{Cursor, Router, Window};
use coreslot_base::lock::lock;
use coreslot_base::simulation::{RarePath, Threshold};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The maximum number of frames that are routed in advance.
const LOOKAHEAD: usize = 16;

type Windows = VecDeque<Window>;

/// The settings that a reader thread uses to read and route frames.
#[derive(Clone, Debug)]
pub struct Framing {
    /// The router for small frames.
    pub router: Arc<Router>,
    /// The pause between reads of a fast stream ([`pacing`](super::pacing)).
    pub read_delay: Duration,
}

/// A task that routes one frame on a data core.
#[derive(Debug)]
pub struct RouteTask {
    frame: Arc<Frame>,
    start: Cursor,
    router: Arc<Router>,
    result: Arc<Mutex<Option<Windows>>>,
}

impl RouteTask {
    /// Routes the frame and stores the result for the queue.
    pub fn run(self) {
        let windows = self.router.route(&self.frame, self.start);
        *lock(&self.result) = Some(windows);
    }
}

enum Routing {
    Running(Arc<Mutex<Option<Windows>>>),
    Done(Windows),
}

/// A frame waiting to be dispatched to the data cores.
pub struct QueuedFrame {
    frame: Arc<Frame>,
    /// The position in the frame at which the next window starts. Everything before it has been dispatched.
    start: Cursor,
    routing: Option<(Arc<Router>, Routing)>,
}

impl QueuedFrame {
    /// Wraps a frame. If the frame is small or there is only one data core, routes the frame on this thread. In those cases, that
    /// is faster than sending it to a data core.
    pub fn new(frame: Frame, router: &Arc<Router>) -> QueuedFrame {
        let (start, is_small) = (Cursor::start(&frame), frame.size.1 < Threshold::RoutedByCores.get());
        let routing = (is_small || router.cores() == 1).then(|| Routing::Done(router.route(&frame, start)));
        QueuedFrame { frame: Arc::new(frame), start, routing: routing.map(|routing| (router.clone(), routing)) }
    }

    /// Returns the frame's size in bytes.
    pub fn size(&self) -> usize {
        self.frame.bytes.len()
    }

    pub(super) fn wants_ack(&self) -> bool {
        self.frame.wants_ack
    }

    fn is_routed_by(&self, router: &Arc<Router>) -> bool {
        self.routing.as_ref().is_some_and(|(used, _)| Arc::ptr_eq(used, router))
    }
}

/// The frames of one stream, in order. The bus core owns it.
#[derive(Default)]
pub struct ApplyQueue {
    frames: VecDeque<QueuedFrame>,
    bytes: usize,
}

impl ApplyQueue {
    /// Adds the next frame.
    pub fn push(&mut self, frame: QueuedFrame) {
        self.bytes += frame.size();
        self.frames.push_back(frame);
    }

    /// Returns the number of queued bytes.
    pub fn waiting(&self) -> usize {
        self.bytes
    }

    /// Returns whether the queue is empty.
    pub fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    /// Returns a routing task for each of the first `LOOKAHEAD` frames, unless `router` is routing or has routed that frame.
    /// Results from an earlier router are discarded.
    pub fn take_tasks(&mut self, router: &Arc<Router>) -> impl Iterator<Item = RouteTask> {
        self.frames.iter_mut().take(LOOKAHEAD).filter(|queued| !queued.is_routed_by(router)).map(|queued| {
            RarePath::FrameRoutedByCore.reached();
            let result = Arc::<Mutex<_>>::default();
            queued.routing = Some((router.clone(), Routing::Running(result.clone())));
            RouteTask { frame: queued.frame.clone(), start: queued.start, router: router.clone(), result }
        })
    }

    /// Removes and returns the next window, if `router` has routed it and `may_run` accepts it.
    ///
    /// # Errors
    /// Fails if the next bytes of the stream are not a valid command.
    pub fn pop_if(
        &mut self,
        router: &Arc<Router>,
        may_run: impl FnOnce(&Window) -> bool,
    ) -> Result<Option<Window>, String> {
        let Some(first) = self.frames.front_mut().filter(|first| first.is_routed_by(router)) else { return Ok(None) };
        let Some((_, routing)) = &mut first.routing else { return Ok(None) };
        if let Routing::Running(result) = routing {
            let Some(windows) = lock(result).take() else { return Ok(None) };
            *routing = Routing::Done(windows);
        }
        let Routing::Done(windows) = routing else { return Ok(None) };
        if windows.is_empty() {
            return Err(first.frame.error.clone().expect("only a malformed frame stays queued after its last window"));
        }
        let Some(window) = windows.pop_front_if(|window| may_run(window)) else { return Ok(None) };
        (first.start, self.bytes) = (window.end, self.bytes - window.stream.len());
        if windows.is_empty() && first.frame.error.is_none() {
            self.frames.pop_front();
        }
        Ok(Some(window))
    }
}
