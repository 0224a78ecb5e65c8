//! The epoll backend: performs each operation when its socket is ready, and reports it as io_uring would.
//!
//! Sockets are edge-triggered, so starting and stopping a receive needs no system call. A socket that is readable and has a
//! pending receive waits in a round-robin queue. After a short read, the socket is considered drained, which saves the read that
//! would return EAGAIN.

use super::buffers::INITIAL_BUFFERS;
use super::landing::Landings;
use super::{BufferId, Completion, Overflows, RingOptions, SendBuffer, Socket, Wait, make_header};
use coreslot_base::pages::Pages;
use coreslot_base::parcel::Parcel;
use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use rustix::event::{EventfdFlags, Timespec, eventfd};
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags, recv, send};
use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, IntoRawFd, OwnedFd, RawFd};
use std::time::{Duration, Instant};

/// Event tokens outside the range of socket slots.
const WATCH: u64 = 1 << 32;
const WAKE: u64 = u64::MAX;

/// After these events, a short read does not prove that the socket is drained: EOF, an error or urgent data may follow.
const EXCEPTIONS: EventFlags = EventFlags::RDHUP.union(EventFlags::HUP).union(EventFlags::ERR).union(EventFlags::PRI);
/// The events after which a blocked send is retried, because it will make progress or fail. A half-close and urgent data are
/// excluded: they are reported again whenever a blocked send rearms its socket, so retrying on them would spin.
const SENDABLE: EventFlags = EventFlags::OUT.union(EventFlags::HUP).union(EventFlags::ERR);
const INTEREST: EventFlags = EventFlags::IN.union(EXCEPTIONS).union(EventFlags::ET);
const SEND: SendFlags = SendFlags::DONTWAIT.union(SendFlags::NOSIGNAL);

/// The maximum number of buffers that one socket may fill per turn.
const READS_PER_TURN: usize = 8;
/// The sleep between two polls while gathering events. The kernel's timer slack adds 50 µs.
const GATHER_STEP: Duration = Duration::from_micros(50);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Receive {
    Continuous,
    Once,
    Landing,
}

struct Connection {
    fd: OwnedFd,
    socket: Socket,
    receive: Option<Receive>,
    /// The buffer of the pending `send_owned`, and the number of its bytes already sent.
    send: Option<(Parcel, usize)>,
    is_readable: bool,
    is_queued: bool,
    had_exception: bool,
    wants_writable: bool,
}

pub(super) struct Epoll {
    epoll: OwnedFd,
    /// The eventfd that wakes this ring. It is never closed, because other threads may write to it after this thread has exited.
    wake_fd: RawFd,
    events: Vec<Event>,
    /// Indexed by slot.
    connections: Vec<Option<Connection>>,
    readable: VecDeque<Socket>,
    writable: Vec<Socket>,
    buffers: Pages,
    buffer_size: usize,
    free_buffers: Vec<u16>,
    /// The minimum length of `free_buffers` since the last `trim`.
    fewest_free: usize,
    /// This many buffers at the start of `free_buffers` used no memory after the last `trim`.
    trimmed: usize,
    landings: Landings,
    completed: Vec<Completion>,
    overflows: Overflows,
    /// A fatal error, which the next turn returns.
    failure: Option<Errno>,
}

fn find(connections: &mut [Option<Connection>], socket: Socket) -> Option<&mut Connection> {
    connections.get_mut(socket.slot as usize)?.as_mut().filter(|connection| connection.socket == socket)
}

fn result_of(count: isize) -> Result<usize, Errno> {
    usize::try_from(count).map_err(|_| Errno::from_io_error(&io::Error::last_os_error()).unwrap_or(Errno::IO))
}

impl Connection {
    fn enqueue(&mut self, queue: &mut VecDeque<Socket>) {
        if self.is_readable && self.receive.is_some() && !std::mem::replace(&mut self.is_queued, true) {
            queue.push_back(self.socket);
        }
    }

    fn set_write_interest(&mut self, epoll: &OwnedFd, wanted: bool) -> Result<(), Errno> {
        if std::mem::replace(&mut self.wants_writable, wanted) == wanted && !wanted {
            return Ok(());
        }
        // Modify the registration even if the interest is unchanged: that makes epoll report a socket that is already writable.
        let interest = if wanted { INTEREST | EventFlags::OUT } else { INTEREST };
        epoll::modify(epoll, &self.fd, EventData::new_u64(self.socket.slot.into()), interest)
    }
}

impl Epoll {
    pub fn new(options: RingOptions) -> io::Result<Epoll> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        // Every write to the eventfd triggers a new edge event, so its counter never has to be read.
        let wake_fd = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        epoll::add(&epoll, &wake_fd, EventData::new_u64(WAKE), EventFlags::IN | EventFlags::ET)?;
        let bytes = usize::from(options.buffers) * options.buffer_size;
        Ok(Epoll {
            epoll,
            buffers: Pages::reserve(bytes, bytes)?,
            fewest_free: options.buffers.into(),
            trimmed: options.buffers.into(),
            wake_fd: wake_fd.into_raw_fd(),
            events: Vec::with_capacity(options.entries as usize),
            connections: Vec::new(),
            readable: VecDeque::new(),
            writable: Vec::new(),
            buffer_size: options.buffer_size,
            free_buffers: (0..options.buffers).rev().collect(),
            landings: Landings::default(),
            completed: Vec::new(),
            overflows: Overflows::default(),
            failure: None,
        })
    }

    pub fn raw_fd(&self) -> RawFd {
        self.wake_fd
    }

    pub fn watch(&mut self, fd: RawFd, number: u16) {
        // SAFETY: the caller keeps `fd` open, and the borrow ends with this call.
        let fd = unsafe { BorrowedFd::borrow_raw(fd) };
        let (data, interest) = (EventData::new_u64(WATCH | u64::from(number)), EventFlags::IN | EventFlags::ONESHOT);
        let armed =
            epoll::modify(&self.epoll, fd, data, interest).or_else(|_| epoll::add(&self.epoll, fd, data, interest));
        self.failure = self.failure.or(armed.err());
    }

    pub fn adopt(&mut self, socket: Socket, fd: OwnedFd) -> io::Result<()> {
        epoll::add(&self.epoll, &fd, EventData::new_u64(socket.slot.into()), INTEREST)?;
        let slot = socket.slot as usize;
        self.connections.resize_with(self.connections.len().max(slot + 1), || None);
        debug_assert!(self.connections[slot].is_none(), "slot {slot} is in use");
        self.connections[slot] = Some(Connection {
            fd,
            socket,
            receive: None,
            send: None,
            is_readable: false,
            is_queued: false,
            had_exception: false,
            wants_writable: false,
        });
        Ok(())
    }

    pub fn receive(&mut self, socket: Socket) {
        self.start_receive(socket, Receive::Continuous);
    }

    pub fn receive_once(&mut self, socket: Socket) {
        self.start_receive(socket, Receive::Once);
    }

    pub fn receive_into(&mut self, socket: Socket, bytes: Vec<u8>, wanted: usize) {
        self.landings.begin(socket.slot, bytes, wanted);
        self.start_receive(socket, Receive::Landing);
    }

    pub fn landing_bytes(&self) -> usize {
        self.landings.wanted
    }

    pub fn stop_receiving(&mut self, socket: Socket) {
        if find(&mut self.connections, socket).and_then(|connection| connection.receive.take()).is_some() {
            // SAFETY: a pending receive has written nothing.
            unsafe { self.end_receive(socket, Err(Errno::CANCELED)) };
        }
    }

    pub fn send_owned(&mut self, socket: Socket, bytes: impl Into<Parcel>) {
        let connection = find(&mut self.connections, socket).expect("a send needs an open socket");
        debug_assert!(connection.send.is_none(), "a socket has one owned send at a time");
        connection.send = Some((bytes.into(), 0));
        self.writable.push(socket);
    }

    pub fn stop_sending(&mut self, socket: Socket) {
        // As with io_uring, a send gets one attempt before it is cancelled.
        self.write(socket);
        if let Some((bytes, _)) = find(&mut self.connections, socket).and_then(|connection| connection.send.take()) {
            self.completed.push(Completion::Sent(socket, bytes, Err(Errno::CANCELED.into())));
        }
    }

    pub fn install(&mut self, socket: Socket) {
        let fd =
            find(&mut self.connections, socket).map_or(Err(Errno::BADF.into()), |connection| connection.fd.try_clone());
        self.completed.push(Completion::Installed(socket, fd));
    }

    pub fn can_install(&self) -> bool {
        true
    }

    pub fn close(&mut self, socket: Socket) {
        if let Some(connection) = self.connections.get_mut(socket.slot as usize).and_then(Option::take) {
            debug_assert!(connection.socket == socket && connection.receive.is_none() && connection.send.is_none());
            // Unregister explicitly, because closing does not remove a descriptor from epoll while a duplicate is open.
            self.failure = self.failure.or(epoll::delete(&self.epoll, &connection.fd).err());
        }
    }

    pub fn wake(&mut self, target: RawFd) {
        self.signal(target);
    }

    pub fn signal(&mut self, eventfd: RawFd) {
        // SAFETY: the caller keeps `eventfd` open, and the borrow ends with this call.
        let _ = rustix::io::write(unsafe { BorrowedFd::borrow_raw(eventfd) }, &1_u64.to_ne_bytes());
    }

    pub fn buffer(&self, buffer: &BufferId, length: usize) -> &[u8] {
        &self.buffers[usize::from(buffer.0) * self.buffer_size..][..length]
    }

    pub fn buffer_size(&self) -> usize {
        self.buffer_size
    }

    pub fn release(&mut self, buffer: BufferId) {
        self.free_buffers.push(buffer.0);
    }

    /// Wake-ups are sent at once, and other operations need a turn.
    pub fn submit(&mut self) -> io::Result<()> {
        Ok(())
    }

    pub fn turn(&mut self, send_buffer: &SendBuffer, wait: Wait) -> io::Result<()> {
        self.write_ready();
        (0..send_buffer.sends.len()).for_each(|index| self.send_planned(send_buffer, index));
        match wait {
            Wait::AtMost(time) if self.ready() == 0 => self.poll(time)?,
            Wait::Gather { events, patience, time } if self.ready() == 0 => self.gather(events, patience, time)?,
            _ => self.poll(Duration::ZERO)?,
        }
        self.write_ready();
        for _ in 0..self.readable.len() {
            let Some(socket) = self.readable.pop_front_if(|_| !self.free_buffers.is_empty()) else { break };
            self.read(socket);
        }
        self.fewest_free = self.fewest_free.min(self.free_buffers.len());
        self.overflows.buffers += u64::from(self.free_buffers.is_empty());
        self.failure.take().map_or(Ok(()), |error| Err(error.into()))
    }

    pub fn completions(&mut self, out: &mut Vec<Completion>) -> io::Result<()> {
        out.append(&mut self.completed);
        Ok(())
    }

    pub fn trim(&mut self) {
        let unused = std::mem::replace(&mut self.fewest_free, self.free_buffers.len());
        let surplus = unused.saturating_sub(INITIAL_BUFFERS.into());
        for id in &self.free_buffers[self.trimmed.min(surplus)..surplus] {
            let start = usize::from(*id) * self.buffer_size;
            self.buffers.release(start..start + self.buffer_size);
        }
        self.trimmed = surplus;
    }

    pub fn take_overflows(&mut self) -> Overflows {
        std::mem::take(&mut self.overflows)
    }

    fn ready(&self) -> usize {
        self.readable.len() + self.writable.len() + self.completed.len()
    }

    /// Implements `Wait::Gather` by polling between short sleeps, because epoll can wait neither for a minimum number of events
    /// nor for less than a millisecond.
    fn gather(&mut self, events: usize, max_delay: Duration, time: Duration) -> io::Result<()> {
        let start = Instant::now();
        self.poll(Duration::ZERO)?;
        while self.ready() < events && start.elapsed() + GATHER_STEP < max_delay {
            std::thread::sleep(GATHER_STEP);
            self.poll(Duration::ZERO)?;
        }
        if self.ready() == 0 && time > max_delay { self.poll(time - max_delay) } else { Ok(()) }
    }

    fn poll(&mut self, timeout: Duration) -> io::Result<()> {
        let timeout = Timespec::try_from(timeout).map_err(io::Error::other)?;
        match epoll::wait(&self.epoll, spare_capacity(&mut self.events), Some(&timeout)) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        for Event { flags, data, .. } in self.events.drain(..) {
            match data.u64() {
                WAKE => self.completed.push(Completion::Woken),
                number @ WATCH.. => self.completed.push(Completion::Readable(number as u16)),
                slot => {
                    let connection = self.connections[slot as usize].as_mut().expect("closed sockets are unregistered");
                    connection.had_exception |= flags.intersects(EXCEPTIONS);
                    connection.is_readable |= flags.intersects(EventFlags::IN | EXCEPTIONS);
                    connection.enqueue(&mut self.readable);
                    if connection.send.is_some() && flags.intersects(SENDABLE) {
                        self.writable.push(connection.socket);
                    }
                }
            }
        }
        Ok(())
    }

    fn start_receive(&mut self, socket: Socket, receive: Receive) {
        let connection = find(&mut self.connections, socket).expect("a receive needs an open socket");
        debug_assert!(connection.receive.is_none(), "a socket has one receive at a time");
        connection.receive = Some(receive);
        connection.enqueue(&mut self.readable);
    }

    fn read(&mut self, socket: Socket) {
        let Some(connection) = find(&mut self.connections, socket) else { return };
        connection.is_queued = false;
        let Some(receive) = connection.receive else { return };
        for _ in 0..READS_PER_TURN {
            let Some(&buffer) = self.free_buffers.last().filter(|_| connection.is_readable) else { break };
            let result = if receive == Receive::Landing {
                let header = self.landings.header(socket.slot).expect("`receive_into` registered the buffer");
                // SAFETY: the header and the memory that it describes stay valid until `Landings::end`.
                result_of(unsafe { libc::recvmsg(connection.fd.as_raw_fd(), header, libc::MSG_DONTWAIT) })
            } else {
                let memory = &mut self.buffers[usize::from(buffer) * self.buffer_size..][..self.buffer_size];
                let result = recv(&connection.fd, memory, RecvFlags::DONTWAIT).map(|(length, _)| length);
                if let Ok(length @ 1..) = result {
                    self.free_buffers.pop();
                    self.completed.push(Completion::Received(socket, BufferId(buffer), length));
                    connection.is_readable = length == self.buffer_size || connection.had_exception;
                }
                result
            };
            match result {
                Err(Errno::AGAIN) => connection.is_readable = false,
                Ok(1..) if receive == Receive::Continuous => {}
                _ => {
                    connection.receive = None;
                    // SAFETY: `result` is what the kernel returned for this receive.
                    return unsafe { self.end_receive(socket, result) };
                }
            }
        }
        connection.enqueue(&mut self.readable);
    }

    /// # Safety
    /// If this is a direct receive (`Landing`), the kernel must have written `result` bytes into its buffers.
    unsafe fn end_receive(&mut self, socket: Socket, result: Result<usize, Errno>) {
        // SAFETY: the caller guarantees that the kernel wrote `result` bytes.
        let landing = unsafe { self.landings.end(socket.slot, result.unwrap_or(0)) };
        self.completed.extend(landing.map(|landing| Completion::Landed(socket, landing)));
        let result = result.and_then(|length| if length == 0 { Ok(()) } else { Err(Errno::NOBUFS) });
        self.completed.push(Completion::ReceiveEnded(socket, result.map_err(Into::into)));
    }

    fn send_planned(&mut self, send_buffer: &SendBuffer, index: usize) {
        let fd = &find(&mut self.connections, send_buffer.sends[index].socket).expect("a send needs an open socket").fd;
        let (result, length) = if send_buffer.has_strings(index) {
            let mut slices = send_buffer.slices_of(index);
            let header = make_header(slices.as_mut_ptr().cast(), slices.len());
            // SAFETY: the header describes `slices`, which outlive the call.
            let count = unsafe { libc::sendmsg(fd.as_raw_fd(), &header, SEND.bits() as i32) };
            (result_of(count), slices.iter().map(|slice| slice.len()).sum())
        } else {
            let bytes = send_buffer.own_bytes(index);
            (send(fd, bytes, SEND), bytes.len())
        };
        if result != Ok(length) {
            let result = if result == Err(Errno::AGAIN) { Ok(0) } else { result.map_err(Into::into) };
            self.completed.push(Completion::SendShort(index as u32, result));
        }
    }

    fn write_ready(&mut self) {
        while let Some(socket) = self.writable.pop() {
            self.write(socket);
        }
    }

    fn write(&mut self, socket: Socket) {
        let Some(connection) = find(&mut self.connections, socket) else { return };
        let Some((bytes, sent)) = connection.send.take() else { return };
        let result = match send(&connection.fd, &bytes[sent..], SEND) {
            Err(Errno::AGAIN) => Ok(sent),
            result => result.map(|count| sent + count),
        };
        match result.and_then(|sent| connection.set_write_interest(&self.epoll, sent < bytes.len()).map(|()| sent)) {
            Ok(sent) if sent < bytes.len() => connection.send = Some((bytes, sent)),
            result => self.completed.push(Completion::Sent(socket, bytes, result.map(drop).map_err(Into::into))),
        }
    }
}
