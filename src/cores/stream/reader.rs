//! Reads a replication or slot migration connection: commands to apply, or the replies of the peer that applies them.
//!
//! A thread reads the socket into a short queue for the bus core. A full queue applies backpressure to the peer. The input is raw
//! bytes during the handshake and the snapshot, and [frames](coreslot_replication::framer) after [`Reader::start_framing`].

use super::transport::Transport;
use crate::clock;
use crate::commit::GroupCommit;
use crate::unpinned;
use crate::wake::{self, WakeSocket, Waker};
use bytes::{Buf, Bytes};
use coreslot_base::ids::Db;
use coreslot_base::limits;
use coreslot_base::lock::{lock, wait_until};
use coreslot_base::simulation::Threshold;
use coreslot_replication::apply_queue::{Framing, QueuedFrame};
use coreslot_replication::framer::Framer;
use coreslot_replication::pacing::Pacing;
use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

/// A drain (see `Reader::drain`) ends after this long without input. Data that the peer sent before it died arrives with shorter
/// gaps, so a gap this long means that no more is in transit.
const DRAIN_IDLE: Duration = Duration::from_millis(20);

/// The limit on the total time that a drain waits for input. If it is reached, the peer is alive and still sending.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(200);

/// The most bytes that this thread delivers itself. For more, reading on meanwhile is worth the wakeups.
const SMALL_INPUT: usize = 4096;

/// The close reason reported for a drained connection.
pub const DRAINED: &str = "drained all input";

/// Returns the read size to use while little input is arriving.
fn small_read() -> usize {
    Threshold::StreamRead.get() / 8
}

/// An item of input that a reader delivers to the bus core.
pub enum Input {
    /// Raw bytes. An empty value means that part of a frame has arrived, and serves only to show that the peer is alive.
    Bytes(Bytes),
    /// Whole commands.
    Frame(QueuedFrame),
    /// The connection has ended for this reason.
    End(String),
}

/// The input that a reader thread delivers itself.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shortcut {
    Frames,
    /// Raw bytes, which are a replica's acknowledgements.
    Replies,
}

/// Why the bus core needs a turn after a read.
enum Wakeup {
    None,
    ForInput,
    /// It relies on this wakeup: see [`Reader::is_delaying`].
    AfterDelay,
}

#[derive(Default)]
struct State {
    /// Raw input. It goes to the bus core until framing starts, and to the framer afterwards.
    raw: VecDeque<Bytes>,
    frames: VecDeque<QueuedFrame>,
    /// The number of bytes queued for the bus core.
    queued: usize,
    framing: Option<Framing>,
    /// The database that is selected when framing starts. The reader thread takes it to create the framer.
    start: Option<Db>,
    has_partial_frame: bool,
    end: Option<String>,
    /// Whether the reader thread is in a *read delay*: a short sleep that lets the input of a fast stream accumulate. The thread
    /// wakes the bus core after the delay, even if no input has arrived.
    is_delaying: bool,
    is_draining: bool,
    is_closed: bool,
}

impl State {
    fn has_room(&self) -> bool {
        self.queued < Threshold::StreamRead.get()
    }

    fn has_input(&self) -> bool {
        !self.frames.is_empty() || if self.raw.is_empty() { self.end.is_some() } else { self.framing.is_none() }
    }

    /// Returns the next bytes that were read before framing started.
    fn unframed(&self) -> Option<Bytes> {
        let first = self.raw.front().filter(|_| self.framing.is_some())?;
        Some(first.slice(..first.len().min(Threshold::StreamRead.get())))
    }
}

/// The handle of a connection's reader thread, and its queue of input.
pub struct Reader {
    state: Mutex<State>,
    changed: Condvar,
    /// Interrupts the thread's wait for input. Replies need none: they are neither framed nor drained, and a close ends the wait.
    waker: Option<Waker>,
}

impl Reader {
    /// Starts the reader thread. `first` is the input already received.
    ///
    /// # Errors
    /// If its thread or its waker cannot be created.
    pub fn start(transport: Arc<Transport>, first: Vec<u8>, commit: Arc<GroupCommit>) -> io::Result<Arc<Reader>> {
        Reader::start_with(transport, first, commit.clone(), Shortcut::Frames, move |_| commit.wake_bus())
    }

    /// Like `start`, but for small input of the `shortcut` kind, the thread calls `deliver` instead of waking the bus core.
    pub(crate) fn start_with(
        transport: Arc<Transport>,
        first: Vec<u8>,
        commit: Arc<GroupCommit>,
        shortcut: Shortcut,
        deliver: impl Fn(&Reader) + Send + 'static,
    ) -> io::Result<Arc<Reader>> {
        let (waker, wake_socket) = (shortcut == Shortcut::Frames).then(wake::waker).transpose()?.unzip();
        let (queued, raw) = (first.len(), (!first.is_empty()).then(|| first.into()).into_iter().collect());
        let state = Mutex::new(State { raw, queued, ..State::default() });
        let reader = Arc::new(Reader { state, changed: Condvar::new(), waker });
        let source =
            Source { transport, wake_socket, wire: Vec::new(), is_busy: false, may_have_input: false, drain: None };
        let thread = reader.clone();
        unpinned::spawn("link-reader", move || thread.run(source, &commit, shortcut, deliver)).map(|()| reader)
    }

    /// Returns the next input, and whether more is queued. If more is queued, the bus core must call again, because it will not
    /// be woken for input that is already queued.
    pub fn take(&self) -> Option<(Input, bool)> {
        self.take_from(&mut lock(&self.state))
    }

    /// Like `take`, unless the connection has ended or is closed.
    pub(crate) fn take_data(&self) -> Option<(Input, bool)> {
        let mut state = lock(&self.state);
        (!state.is_closed && state.end.is_none()).then(|| self.take_from(&mut state))?
    }

    fn take_from(&self, state: &mut State) -> Option<(Input, bool)> {
        let had_room = state.has_room();
        let input = if let Some(frame) = state.frames.pop_front() {
            state.queued -= frame.size();
            Input::Frame(frame)
        } else if !state.has_input() {
            return std::mem::take(&mut state.has_partial_frame).then(|| (Input::Bytes(Bytes::new()), false));
        } else if let Some(bytes) = state.raw.pop_front() {
            state.queued -= bytes.len();
            Input::Bytes(bytes)
        } else {
            Input::End(state.end.clone()?)
        };
        if !had_room && state.has_room() {
            self.changed.notify_one();
        }
        Some((input, state.has_input()))
    }

    /// Starts delivering frames, with database `db` selected. `first` is raw input that the bus core has taken but not
    /// consumed. It is framed before any other input.
    pub fn start_framing(&self, framing: Framing, db: Db, first: Vec<Bytes>) {
        self.change(|state| {
            debug_assert!(state.framing.is_none());
            first.into_iter().rev().filter(|bytes| !bytes.is_empty()).for_each(|bytes| state.raw.push_front(bytes));
            (state.framing, state.start, state.queued) = (Some(framing), Some(db), 0);
        });
    }

    /// Replaces the framing settings (the router and the read delay). Does nothing before `start_framing`.
    pub fn reframe(&self, framing: Framing) {
        lock(&self.state).framing.iter_mut().for_each(|current| *current = framing.clone());
    }

    /// Starts a *drain*: the thread reads the remaining input, and reports `Input::End` once the connection is idle or a time
    /// or size limit is reached.
    pub fn drain(&self) {
        self.change(|state| state.is_draining = true);
    }

    /// Stops the reader thread.
    pub fn close(&self) {
        self.change(|state| state.is_closed = true);
    }

    /// Returns whether the bus core will be woken shortly, even without input.
    pub fn is_delaying(&self) -> bool {
        lock(&self.state).is_delaying
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut lock(&self.state));
        self.changed.notify_one();
        if let Some(waker) = &self.waker {
            waker.ring();
        }
    }

    fn run(&self, mut source: Source, commit: &GroupCommit, shortcut: Shortcut, deliver: impl Fn(&Reader)) {
        let (mut framer, mut pacing, mut raw) = (None, Pacing::default(), Vec::new());
        loop {
            let has_work = |it: &State| it.is_closed || it.has_room() && (it.end.is_none() || it.unframed().is_some());
            let mut state = wait_until(&self.changed, lock(&self.state), None, has_work);
            if state.is_closed {
                // Wake the bus core before exiting, because it may be relying on the wakeup that follows a read delay.
                return commit.wake_bus();
            }
            framer = state.start.take().map(Framer::new).or(framer);
            let (framing, unframed, is_draining) = (state.framing.clone(), state.unframed(), state.is_draining);
            drop(state);
            let buffer = framer.as_mut().map_or(&mut raw, Framer::input);
            let result = match &unframed {
                Some(bytes) => {
                    buffer.extend_from_slice(bytes);
                    Ok(bytes.len())
                }
                None => source.read(buffer, is_draining),
            };
            let frame = framer.as_mut().and_then(Framer::next_frame).zip(framing);
            let frame = frame.map(|(frame, Framing { router, read_delay })| {
                let is_fast = pacing.record(frame.size.0, frame.wants_ack, clock::monotonic_ns() / 1_000_000);
                let is_short = result.as_ref().is_ok_and(|count| *count < small_read() * 3 / 4);
                let delays = is_fast && is_short && !is_draining && !read_delay.is_zero();
                (QueuedFrame::new(frame, &router), delays.then_some(read_delay))
            });
            let size = match shortcut {
                Shortcut::Frames => frame.as_ref().map_or(0, |(frame, _)| frame.size()),
                Shortcut::Replies => raw.len(),
            };
            let is_small = (1..=SMALL_INPUT).contains(&size);
            let (wakeup, delay) = self.publish(result, take_bytes(&mut raw), unframed.is_some(), frame);
            match wakeup {
                Wakeup::ForInput if is_small && delay.is_none() => deliver(self),
                Wakeup::ForInput | Wakeup::AfterDelay => commit.wake_bus(),
                Wakeup::None => {}
            }
            if let Some(delay) = delay {
                std::thread::sleep(delay);
                source.may_have_input = true;
            }
        }
    }

    /// Queues the outcome of one read. Returns whether the bus core must know, and how long to sleep before the next read.
    fn publish(
        &self,
        result: io::Result<usize>,
        raw: Bytes,
        was_unframed: bool,
        frame: Option<(QueuedFrame, Option<Duration>)>,
    ) -> (Wakeup, Option<Duration>) {
        let mut state = lock(&self.state);
        let had_input = state.has_input();
        match result {
            Ok(count) if was_unframed => {
                state.raw[0].advance(count);
                state.raw.pop_front_if(|bytes| bytes.is_empty());
            }
            Ok(count) => state.has_partial_frame = frame.is_none() && (count > 0 || state.has_partial_frame),
            Err(error) => state.end = Some(error.to_string()),
        }
        if !raw.is_empty() {
            state.queued += if state.framing.is_none() { raw.len() } else { 0 };
            state.raw.push_back(raw);
        }
        let delay = frame.and_then(|(frame, delay)| {
            state.queued += frame.size();
            state.frames.push_back(frame);
            delay.filter(|_| state.has_room())
        });
        let wakeup = if std::mem::replace(&mut state.is_delaying, delay.is_some()) {
            Wakeup::AfterDelay
        } else if !had_input && state.has_input() {
            Wakeup::ForInput
        } else {
            Wakeup::None
        };
        (wakeup, delay)
    }
}

/// Empties a read buffer. After a small read, it keeps its capacity for the next.
fn take_bytes(buffer: &mut Vec<u8>) -> Bytes {
    if buffer.len() > SMALL_INPUT {
        return std::mem::take(buffer).into_boxed_slice().into();
    }
    let bytes = Bytes::copy_from_slice(buffer);
    buffer.clear();
    bytes
}

/// The reader thread's socket and read state.
struct Source {
    transport: Arc<Transport>,
    wake_socket: Option<WakeSocket>,
    wire: Vec<u8>,
    /// Whether the last read was large.
    is_busy: bool,
    /// Whether to read without waiting first.
    may_have_input: bool,
    /// The bytes read and the time waited during a drain.
    drain: Option<(usize, Duration)>,
}

impl Source {
    /// Appends input to `buffer`, and returns the number of bytes read from the socket. Returns 0 if there was no input, which
    /// happens when the wait for input was interrupted or skipped.
    fn read(&mut self, buffer: &mut Vec<u8>, is_draining: bool) -> io::Result<usize> {
        let drain = is_draining.then(|| self.drain.get_or_insert_default());
        // Bound the drain: the peer may never stop sending.
        if drain.is_some_and(|(read, waited)| *read >= limits::MAX_PROMOTION_DRAIN || *waited > DRAIN_TIMEOUT) {
            return Err(io::Error::other(DRAINED));
        }
        if !std::mem::take(&mut self.may_have_input) {
            let began = is_draining.then(Instant::now);
            if !self.transport.wait_for_input(self.wake_socket.as_ref(), is_draining.then_some(DRAIN_IDLE)) {
                return Err(io::Error::other(DRAINED));
            }
            if let Some(((_, waited), began)) = self.drain.as_mut().zip(began) {
                *waited += began.elapsed().min(DRAIN_IDLE);
            }
        }
        let size = if self.is_busy { Threshold::StreamRead.get() } else { small_read() };
        let count = match self.transport.receive(buffer, &mut self.wire, size) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
            result => result?,
        };
        self.drain.iter_mut().for_each(|(read, _)| *read += count);
        self.is_busy = count >= small_read() * 3 / 4;
        self.may_have_input = self.is_busy;
        Ok(count)
    }
}
