//! The io_uring backend.
//!
//! A turn makes one `io_uring_enter`, which submits all sends and waits for completions. With `Wait::Poll`, the call is skipped
//! if there are no submissions and no pending completions.
//!
//! - **Receiving**: one multishot receive per socket, into a pool of provided buffers. An idle connection holds no buffer.
//! - **Sending**: planned sends use `MSG_DONTWAIT | MSG_WAITALL` and `IOSQE_CQE_SKIP_SUCCESS`. The kernel finishes them during
//!   submission and reports only short ones, so the [`SendBuffer`] is reusable when the call returns.
//! - **Overflow**: a full submission queue is submitted early. Completions that do not fit stay in the kernel until the next
//!   `io_uring_enter`. `completions` must fetch them all, because a planned send without a completion is considered fully sent.
//! - **Sockets** are direct descriptors: slot `i` of the file table is connection `i`.

use super::buffers::BufferPool;
use super::landing::Landings;
use super::{BufferId, Completion, Overflows, RingOptions, SendBuffer, Socket, Unavailable, Wait, make_header, setup};
use coreslot_base::parcel::Parcel;
use io_uring::squeue::Flags;
use io_uring::{IoUring, cqueue, opcode, squeue, types};
use rustix::event::{EventfdFlags, eventfd};
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};

pub(super) struct Uring {
    uring: IoUring,
    buffers: BufferPool,
    /// Buffers of owned sends in flight, by index; the kernel reads them until their completion.
    owned: Vec<Option<(Socket, Parcel)>>,
    owned_free: Vec<u32>,
    landings: Landings,
    can_install: bool,
    /// The source of the reads that `trim` has started.
    trim_source: Option<OwnedFd>,
    multishot: bool,
    /// For each slot, the generation of its socket while that socket may use multishot receives. The entry becomes `None` when
    /// the peer hangs up or the socket is closed.
    connected: Vec<Option<u32>>,
    overflows: Overflows,
    /// A fatal error from submitting a full queue early. The next turn returns it.
    failure: Option<io::Error>,
}

/// The operation that a completion belongs to, stored in the top byte of its user data.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
enum Op {
    Ignore = 0,
    Receive = 2,
    Send = 3,
    OwnedSend = 4,
    Wake = 5,
    Watch = 6,
    Install = 7,
    Hangup = 8,
    Retire = 9,
}

const GENERATION_BITS: u32 = 24;

fn user_data(op: Op, generation: u32, low: u32) -> u64 {
    (op as u64) << 56 | u64::from(generation & ((1 << GENERATION_BITS) - 1)) << 32 | u64::from(low)
}

fn socket_of(data: u64) -> Socket {
    Socket { slot: data as u32, generation: (data >> 32) as u32 & ((1 << GENERATION_BITS) - 1) }
}

impl Uring {
    pub fn new(options: RingOptions, multishot: bool) -> Result<Uring, Unavailable> {
        let (uring, can_install) = setup::build(&options)?;
        let buffers = BufferPool::register(&uring, options.buffers, options.buffer_size)?;
        Ok(Uring {
            uring,
            buffers,
            owned: Vec::new(),
            owned_free: Vec::new(),
            landings: Landings::default(),
            trim_source: None,
            can_install,
            multishot,
            connected: Vec::new(),
            overflows: Overflows::default(),
            failure: None,
        })
    }

    pub fn raw_fd(&self) -> RawFd {
        self.uring.as_raw_fd()
    }

    pub fn watch(&mut self, fd: RawFd, number: u16) {
        let entry = opcode::PollAdd::new(types::Fd(fd), libc::POLLIN as u32).build().user_data(user_data(
            Op::Watch,
            0,
            u32::from(number),
        ));
        self.push(entry);
    }

    pub fn adopt(&mut self, socket: Socket, fd: OwnedFd) -> io::Result<()> {
        self.uring.submitter().register_files_update(socket.slot, &[fd.as_raw_fd()])?;
        if self.multishot {
            // Poll for a hangup separately: a multishot receive can miss a reset that follows unread data,
            // and would then never end.
            self.connected.resize(self.connected.len().max(socket.slot as usize + 1), None);
            self.connected[socket.slot as usize] = Some(socket.generation);
            let poll = opcode::PollAdd::new(types::Fixed(socket.slot), libc::POLLRDHUP as u32);
            self.push(poll.build().user_data(user_data(Op::Hangup, socket.generation, socket.slot)));
        }
        Ok(())
    }

    /// Restricts a socket to single-shot receives. Returns false if it was already restricted.
    fn end_multishot(&mut self, socket: Socket) -> bool {
        let generation = self.connected.get_mut(socket.slot as usize);
        generation.is_some_and(|it| it.take_if(|generation| *generation == socket.generation).is_some())
    }

    pub fn receive(&mut self, socket: Socket) {
        if self.connected.get(socket.slot as usize) != Some(&Some(socket.generation)) {
            return self.receive_once(socket);
        }
        self.push_receive(socket, opcode::RecvMulti::new(types::Fixed(socket.slot), BufferPool::GROUP).build());
    }

    pub fn receive_once(&mut self, socket: Socket) {
        let receive = opcode::Recv::new(types::Fixed(socket.slot), std::ptr::null_mut(), 0);
        self.push_receive(socket, receive.buf_group(BufferPool::GROUP).build().flags(Flags::BUFFER_SELECT));
    }

    pub fn receive_into(&mut self, socket: Socket, bytes: Vec<u8>, wanted: usize) {
        // The header and its buffers are heap-allocated, and `landings` keeps them alive until the completion.
        let header = self.landings.begin(socket.slot, bytes, wanted);
        self.push_receive(socket, opcode::RecvMsg::new(types::Fixed(socket.slot), header).build());
    }

    pub fn landing_bytes(&self) -> usize {
        self.landings.wanted
    }

    pub fn stop_receiving(&mut self, socket: Socket) {
        self.cancel(user_data(Op::Receive, socket.generation, socket.slot));
    }

    pub fn send_owned(&mut self, socket: Socket, bytes: impl Into<Parcel>) {
        let bytes = bytes.into();
        let index = self.owned_free.pop().unwrap_or_else(|| {
            self.owned.push(None);
            self.owned.len() as u32 - 1
        });
        let entry = opcode::Send::new(types::Fixed(socket.slot), bytes.as_ptr(), bytes.len() as u32)
            .flags(libc::MSG_WAITALL | libc::MSG_NOSIGNAL)
            .build()
            .user_data(user_data(Op::OwnedSend, socket.generation, index));
        self.owned[index as usize] = Some((socket, bytes));
        // The address stays valid: a parcel's heap allocation is immutable, `owned` keeps it until the completion with this
        // index, and `drop` cancels the send before `owned` is freed.
        self.push(entry);
    }

    /// Cancels the socket's owned send. A shutdown is not used for this, because a kernel worker would run it later, possibly
    /// after another socket has reused the file table slot.
    pub fn stop_sending(&mut self, socket: Socket) {
        let is_for_socket = |owned: &Option<(Socket, Parcel)>| owned.as_ref().is_some_and(|(to, _)| *to == socket);
        if let Some(index) = self.owned.iter().position(is_for_socket) {
            self.cancel(user_data(Op::OwnedSend, socket.generation, index as u32));
        }
    }

    pub fn install(&mut self, socket: Socket) {
        let data = user_data(Op::Install, socket.generation, socket.slot);
        self.push(opcode::FixedFdInstall::new(types::Fixed(socket.slot), 0).build().user_data(data));
    }

    pub fn can_install(&self) -> bool {
        self.can_install
    }

    pub fn close(&mut self, socket: Socket) {
        if self.end_multishot(socket) {
            self.cancel(user_data(Op::Hangup, socket.generation, socket.slot));
        }
        let entry = opcode::Close::new(types::Fixed(socket.slot)).build().user_data(user_data(Op::Ignore, 0, 0));
        self.push(entry.flags(Flags::SKIP_SUCCESS));
    }

    pub fn wake(&mut self, target: RawFd) {
        let entry = opcode::MsgRingData::new(types::Fd(target), 0, user_data(Op::Wake, 0, 0), None)
            .build()
            .user_data(user_data(Op::Ignore, 0, 0));
        self.push(entry.flags(Flags::SKIP_SUCCESS));
    }

    pub fn signal(&mut self, eventfd: RawFd) {
        static ONE: u64 = 1;
        let entry = opcode::Write::new(types::Fd(eventfd), (&raw const ONE).cast(), 8).build().user_data(user_data(
            Op::Ignore,
            0,
            0,
        ));
        self.push(entry.flags(Flags::SKIP_SUCCESS));
    }

    pub fn buffer(&self, buffer: &BufferId, length: usize) -> &[u8] {
        self.buffers.bytes(buffer, length)
    }

    pub fn buffer_size(&self) -> usize {
        self.buffers.size
    }

    pub fn release(&mut self, buffer: BufferId) {
        self.buffers.release(buffer);
    }

    pub fn turn(&mut self, send_buffer: &SendBuffer, wait: Wait) -> io::Result<()> {
        const FLAGS: i32 = libc::MSG_DONTWAIT | libc::MSG_WAITALL | libc::MSG_NOSIGNAL;
        // Preallocated, so that pushing never moves a header that an entry points to.
        let mut messages = Vec::with_capacity(send_buffer.strings.len());
        for (index, send) in send_buffer.sends.iter().enumerate() {
            let target = types::Fixed(send.socket.slot);
            let entry = if send_buffer.has_strings(index) {
                let mut slices = send_buffer.slices_of(index);
                messages.push((make_header(slices.as_mut_ptr().cast(), slices.len()), slices));
                opcode::SendMsg::new(target, &raw const messages[messages.len() - 1].0).flags(FLAGS as u32).build()
            } else {
                let bytes = send_buffer.own_bytes(index);
                opcode::Send::new(target, bytes.as_ptr(), bytes.len() as u32).flags(FLAGS).build()
            };
            // The addresses stay valid long enough: with MSG_DONTWAIT, the kernel uses them only during submission, and this
            // function does not return before the submission queue is empty (see `enter`).
            let data = user_data(Op::Send, send.socket.generation, index as u32);
            self.push(entry.flags(Flags::SKIP_SUCCESS).user_data(data));
        }
        self.buffers.publish();
        self.failure.take().map_or_else(|| self.enter(wait), Err)
    }

    pub fn submit(&mut self) -> io::Result<()> {
        self.failure.take().map_or_else(|| self.enter(Wait::Poll), Err)
    }

    pub fn completions(&mut self, out: &mut Vec<Completion>) -> io::Result<()> {
        self.drain_queue(out);
        // This terminates: the loop adds at most one cancellation per socket, and publishes no receive buffers.
        while self.uring.submission().cq_overflow() {
            self.overflows.completions += 1;
            self.enter(Wait::Poll)?;
            self.drain_queue(out);
        }
        self.buffers.offer_more_if_short();
        match self.uring.completion().overflow() {
            0 => Ok(()),
            _ => Err(io::Error::other("the kernel ran out of memory and dropped I/O completions; lower maxmemory")),
        }
    }

    /// The kernel gives up a provided buffer only by filling it, so each surplus buffer gets a read that completes at once.
    pub fn trim(&mut self) {
        if !self.uring.submission().is_empty() && self.trim_source.is_some() {
            return;
        }
        let surplus = self.buffers.take_surplus();
        let flags = EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK | EventfdFlags::SEMAPHORE;
        self.trim_source = (surplus > 0).then(|| eventfd(surplus.into(), flags).ok()).flatten();
        let Some(source) = self.trim_source.as_ref().map(AsRawFd::as_raw_fd) else { return };
        for _ in 0..surplus {
            let read = opcode::Read::new(types::Fd(source), std::ptr::null_mut(), 8).buf_group(BufferPool::GROUP);
            self.push(read.build().flags(Flags::BUFFER_SELECT).user_data(user_data(Op::Retire, 0, 0)));
        }
    }

    pub fn take_overflows(&mut self) -> Overflows {
        std::mem::take(&mut self.overflows)
    }

    fn drain_queue(&mut self, out: &mut Vec<Completion>) {
        // Borrow the fields separately, because the completion queue borrows `uring` while `decode` updates the other fields.
        let Uring { uring, buffers, owned, owned_free, landings, overflows, .. } = self;
        let mut hangups = Vec::new();
        for entry in uring.completion() {
            if (entry.user_data() >> 56) as u8 == Op::Hangup as u8 {
                hangups.push(socket_of(entry.user_data()));
            }
            overflows.buffers += u64::from(entry.result() == -libc::ENOBUFS);
            decode(&entry, buffers, owned, owned_free, landings, out);
        }
        for socket in hangups {
            if self.end_multishot(socket) {
                self.stop_receiving(socket);
            }
        }
    }

    fn push(&mut self, entry: squeue::Entry) {
        while self.failure.is_none() {
            // SAFETY: every address in `entry` is valid until its completion:
            // - planned sends: see `turn`; owned sends: see `send_owned`; `signal` points to a static;
            // - pooled receives use the buffer group, whose memory lives as long as the ring; direct receives: see
            //   `receive_into`.
            if unsafe { self.uring.submission().push(&entry) }.is_ok() {
                return;
            }
            self.overflows.submissions += 1;
            self.failure = self.enter(Wait::Poll).err();
        }
    }

    fn push_receive(&mut self, socket: Socket, entry: squeue::Entry) {
        self.push(entry.user_data(user_data(Op::Receive, socket.generation, socket.slot)));
    }

    fn cancel(&mut self, target: u64) {
        let entry = opcode::AsyncCancel::new(target).build().user_data(user_data(Op::Ignore, 0, 0));
        self.push(entry.flags(Flags::SKIP_SUCCESS));
    }

    /// Returns whether there is nothing to submit, and the kernel has flagged no pending completions.
    fn is_idle(&mut self) -> bool {
        let queue = self.uring.submission();
        queue.is_empty() && !queue.taskrun() && !queue.cq_overflow()
    }

    fn enter(&mut self, wait: Wait) -> io::Result<()> {
        let mut wait = wait;
        loop {
            let result = match wait {
                Wait::Poll if self.is_idle() => Ok(0),
                Wait::Poll => self.uring.submit(),
                Wait::AtMost(time) => {
                    let time = types::Timespec::from(time);
                    self.uring.submitter().submit_with_args(1, &types::SubmitArgs::new().timespec(&time))
                }
                Wait::Gather { events, patience, time } => {
                    let events = if self.uring.params().is_feature_min_timeout() { events } else { 1 };
                    let time = types::Timespec::from(time);
                    let args = types::SubmitArgs::new().timespec(&time).min_wait_usec(patience.as_micros() as u32);
                    self.uring.submitter().submit_with_args(events, &args)
                }
            };
            match result {
                Ok(_) => {}
                Err(error) => match error.raw_os_error() {
                    Some(libc::ETIME | libc::EINTR | libc::EAGAIN | libc::EBUSY) => {}
                    _ => return Err(error),
                },
            }
            if self.uring.submission().is_empty() {
                return Ok(());
            }
            // A partial submission (the kernel could not allocate a request): submit the rest without sleeping.
            wait = Wait::Poll;
        }
    }
}

impl Drop for Uring {
    fn drop(&mut self) {
        // Cancel all operations and wait until they have ended: the kernel may still be using the buffers of owned sends and
        // direct receives, which are about to be freed.
        let cancel = types::CancelBuilder::any();
        let _ = self.uring.submitter().register_sync_cancel(None, cancel);
    }
}

fn decode(
    entry: &cqueue::Entry,
    buffers: &mut BufferPool,
    owned: &mut [Option<(Socket, Parcel)>],
    owned_free: &mut Vec<u32>,
    landings: &mut Landings,
    out: &mut Vec<Completion>,
) {
    let data = entry.user_data();
    let (op, low) = ((data >> 56) as u8, data as u32);
    let socket = socket_of(data);
    let result = match entry.result() {
        error if error < 0 => Err(io::Error::from_raw_os_error(-error)),
        count => Ok(count as usize),
    };
    let more = cqueue::more(entry.flags());
    match op {
        op if op == Op::Receive as u8 => {
            if let Some(id) = cqueue::buffer_select(entry.flags()) {
                let id = buffers.take(id);
                match result {
                    Ok(length) if length > 0 => out.push(Completion::Received(socket, id, length)),
                    _ => buffers.release(id),
                }
            }
            if !more {
                // SAFETY: this is the final completion of the socket's only receive, and `result` is its byte count.
                let landing = unsafe { landings.end(socket.slot, *result.as_ref().unwrap_or(&0)) };
                out.extend(landing.map(|landing| Completion::Landed(socket, landing)));
                let ended = match result {
                    // A single-shot receive completed, or the kernel ended a multishot receive. Report ENOBUFS, so that the
                    // caller starts another receive.
                    Ok(length) if length > 0 => Err(io::Error::from_raw_os_error(libc::ENOBUFS)),
                    other => other.map(drop),
                };
                out.push(Completion::ReceiveEnded(socket, ended));
            }
        }
        op if op == Op::Send as u8 => {
            let result = match result {
                Err(error) if error.raw_os_error() == Some(libc::EAGAIN) => Ok(0),
                other => other,
            };
            out.push(Completion::SendShort(low, result));
        }
        op if op == Op::OwnedSend as u8 => {
            let Some((socket, bytes)) = owned.get_mut(low as usize).and_then(Option::take) else { return };
            owned_free.push(low);
            let result = match result {
                Ok(count) if count == bytes.len() => Ok(()),
                Ok(_) => Err(io::ErrorKind::WriteZero.into()),
                Err(error) => Err(error),
            };
            out.push(Completion::Sent(socket, bytes, result));
        }
        op if op == Op::Install as u8 => {
            // SAFETY: on success, the result is a newly opened descriptor that has no other owner.
            let fd = result.map(|number| unsafe { OwnedFd::from_raw_fd(number as RawFd) });
            out.push(Completion::Installed(socket, fd));
        }
        op if op == Op::Retire as u8 => {
            if let Some(id) = cqueue::buffer_select(entry.flags()) {
                let id = buffers.take(id);
                buffers.retire(id);
            }
        }
        op if op == Op::Wake as u8 => out.push(Completion::Woken),
        op if op == Op::Watch as u8 => out.push(Completion::Readable(low as u16)),
        _ => {}
    }
}
