//! Allocation and state of the sockets in an I/O ring's file table. Here, a *slot* is an index in that table, not a hash slot.
//!
//! Closing a socket takes several steps, because the kernel may have requests in flight. The socket's receive and any *owned
//! send* (an asynchronous send that owns its buffer) must complete first. Its slot in the file table is reused only after the
//! close has been submitted.

use coreslot_base::ids::{ClientRef, ClientSlot};
use coreslot_base::parcel::Parcel;
use coreslot_ring::{Ring, Socket};

#[derive(Clone, Copy, Debug, Default)]
struct State {
    generation: u32,
    open: bool,
    receiving: bool,
    /// Whether the receive is single-shot or has been cancelled.
    receive_ends_soon: bool,
    /// Whether the last bytes received were part of a *long argument*: a command argument large enough to get its own buffer.
    in_long_argument: bool,
    sending: bool,
    closing: bool,
    paused: bool,
}

/// The sockets of one core.
pub struct Sockets {
    states: Vec<State>,
    free: Vec<u32>,
    /// The slots of the sockets closed in this turn. They become reusable once the closes have been submitted to the kernel.
    closed: Vec<u32>,
    limit: u32,
    sending: usize,
}

impl Sockets {
    /// Creates a table for up to `limit` sockets.
    pub fn new(limit: u32) -> Sockets {
        Sockets { states: Vec::new(), free: Vec::new(), closed: Vec::new(), limit, sending: 0 }
    }

    /// Takes a free slot, if there is one.
    pub fn open(&mut self) -> Option<Socket> {
        let slot = match self.free.pop() {
            Some(slot) => slot,
            None if (self.states.len() as u32) < self.limit => {
                self.states.push(State::default());
                self.states.len() as u32 - 1
            }
            None => return None,
        };
        let state = &mut self.states[slot as usize];
        *state = State { generation: (state.generation + 1) & 0xff_ffff, open: true, ..State::default() };
        Some(Socket { slot, generation: state.generation })
    }

    fn state(&mut self, socket: Socket) -> Option<&mut State> {
        self.states.get_mut(socket.slot as usize).filter(|state| state.open && state.generation == socket.generation)
    }

    /// Starts receiving, unless the socket is closing, paused or already receiving.
    pub fn receive(&mut self, ring: &mut Ring, socket: Socket) {
        self.receive_or_land(ring, socket, || None);
    }

    /// Like `receive`, but can receive a long argument directly into its own buffer. To request that, `take_buffer` returns the
    /// buffer and the number of bytes to read. The first receive after a long argument is single-shot, because another long
    /// argument is likely to follow, and a multishot receive would then have to be cancelled.
    pub fn receive_or_land(
        &mut self,
        ring: &mut Ring,
        socket: Socket,
        take_buffer: impl FnOnce() -> Option<(Vec<u8>, usize)>,
    ) {
        let Some(state) = self.state(socket).filter(|state| !state.receiving && !state.closing && !state.paused) else {
            return;
        };
        let buffer = take_buffer();
        let was_in_long_argument = std::mem::replace(&mut state.in_long_argument, buffer.is_some());
        (state.receiving, state.receive_ends_soon) = (true, was_in_long_argument || buffer.is_some());
        match buffer {
            Some((bytes, wanted)) => ring.receive_into(socket, bytes, wanted),
            None if was_in_long_argument => ring.receive_once(socket),
            None => ring.receive(socket),
        }
    }

    /// Cancels the multishot receive at the start of a long argument, so that the rest of the argument can be received directly
    /// into its own buffer.
    pub fn expect_long(&mut self, ring: &mut Ring, socket: Socket) {
        let Some(state) = self.state(socket) else { return };
        state.in_long_argument = true;
        if state.receiving && !std::mem::replace(&mut state.receive_ends_soon, true) {
            ring.stop_receiving(socket);
        }
    }

    /// Stops or resumes reading.
    pub fn pause(&mut self, ring: &mut Ring, socket: Socket, paused: bool) {
        let Some(state) = self.state(socket) else { return };
        state.paused = paused;
        if paused && state.receiving {
            ring.stop_receiving(socket);
        }
        if !paused {
            self.receive(ring, socket);
        }
    }

    /// Stops reading, so that the socket can be handed to another thread. Returns true if no receive is in flight.
    pub fn stop(&mut self, ring: &mut Ring, socket: Socket) -> bool {
        self.pause(ring, socket, true);
        self.state(socket).is_some_and(|state| !state.receiving)
    }

    /// Handles the end of a receive.
    pub fn receive_ended(&mut self, ring: &mut Ring, socket: Socket) {
        if let Some(state) = self.state(socket) {
            state.receiving = false;
            self.finish_close(ring, socket);
        }
    }

    /// Returns the number of owned sends in flight.
    pub(crate) fn sending(&self) -> usize {
        self.sending
    }

    /// Returns whether an owned send is in flight.
    pub fn is_sending(&mut self, socket: Socket) -> bool {
        self.state(socket).is_some_and(|state| state.sending)
    }

    /// Returns whether the socket is open and not being closed.
    pub fn is_usable(&mut self, socket: Socket) -> bool {
        self.state(socket).is_some_and(|state| !state.closing)
    }

    /// Starts an asynchronous send that owns `bytes`.
    pub fn send_owned(&mut self, ring: &mut Ring, socket: Socket, bytes: impl Into<Parcel>) {
        if let Some(state) = self.state(socket) {
            self.sending += usize::from(!std::mem::replace(&mut state.sending, true));
            ring.send_owned(socket, bytes);
        }
    }

    /// Handles the completion of an owned send.
    pub fn sent(&mut self, ring: &mut Ring, socket: Socket) {
        if let Some(state) = self.state(socket) {
            self.sending -= usize::from(std::mem::take(&mut state.sending));
            self.finish_close(ring, socket);
        }
    }

    /// Begins to close a socket.
    pub fn close(&mut self, ring: &mut Ring, socket: Socket) {
        let Some(state) = self.state(socket) else { return };
        if std::mem::replace(&mut state.closing, true) {
            return;
        }
        if state.sending {
            ring.stop_sending(socket);
        }
        if state.receiving {
            ring.stop_receiving(socket);
        }
        self.finish_close(ring, socket);
    }

    fn finish_close(&mut self, ring: &mut Ring, socket: Socket) {
        let Some(state) = self.state(socket) else { return };
        if state.closing && !state.receiving && !state.sending {
            state.open = false;
            ring.close(socket);
            self.closed.push(socket.slot);
        }
    }

    /// Frees the slots of closed sockets. Call after submitting to the kernel.
    pub fn turn_over(&mut self) {
        self.free.append(&mut self.closed);
    }
}

/// Returns the client that uses a socket.
pub fn client_of(socket: Socket) -> ClientRef {
    ClientRef { index: ClientSlot(socket.slot), generation: socket.generation }
}

/// Returns a client's socket.
pub fn socket_of(client: ClientRef) -> Socket {
    Socket { slot: client.index.0, generation: client.generation }
}

/// Shrinks a TCP socket's kernel buffers, for `debug-tiny-io`. If it is a listener, accepted sockets inherit the sizes.
///
/// # Errors
/// When the kernel rejects an option.
pub fn shrink_buffers(socket: &impl std::os::fd::AsFd) -> std::io::Result<()> {
    const BYTES: usize = 8 * 1024;
    let socket = socket2::SockRef::from(socket);
    // Shrink the segments too, because a buffer that holds fewer than two segments would stall on every delayed ACK.
    socket.set_tcp_mss(1024)?;
    socket.set_send_buffer_size(BYTES)?;
    socket.set_recv_buffer_size(BYTES)
}
