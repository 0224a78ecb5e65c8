//! A baseline server that replies without parsing, to measure the cost of io_uring and TCP alone.
//!
//! It uses the same ring and event loop as a data core: read all input, queue one send per client, make one system call. It has
//! no parser or store, and only scans for asterisks. It treats `*2` as a GET and replies with `VALUE` bytes, and treats `*3` as
//! a SET and replies OK. Keys and values must therefore contain no asterisk, and a fragmented request is answered as soon as
//! its start arrives.
//!
//! `scripts/bench --floor` runs it alongside the real servers, to show how much cost each of them adds to this baseline.
//!
//! `cargo run --release --example floor -- --port 7300`; other server options are accepted and ignored.

use coreslot::ring::{Completion, PlannedSend, Ring, RingOptions, SendBuffer, Socket, Wait};
use std::io::{self, Write};
use std::net::TcpListener;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

/// The value size in bytes.
const VALUE: usize = 64;

/// The server batches input by waiting until `1 / CLIENT_DIVISOR` of its clients have sent a request. This imitates a data core
/// with `batch-wait-us` set; see `cores::data_core::activity`.
const CLIENT_DIVISOR: usize = 2;
const MIN_EVENTS: usize = 4;
const MAX_EVENTS: usize = 32;
const BATCH_WAIT: Duration = Duration::from_micros(150);
const IDLE: Duration = Duration::from_millis(100);

#[derive(Default)]
struct Floor {
    clients: usize,
    /// The number of SETs received, which DBSIZE reports.
    sets: u64,
    /// For each socket, whether the last byte received was an asterisk. If so, the next read starts with an argument count.
    ends_with_asterisk: Vec<bool>,
}

impl Floor {
    /// Appends one reply to `out` for each request in `input`. `slot` is the index of the socket.
    fn answer(&mut self, slot: usize, input: &[u8], out: &mut Vec<u8>) {
        const GET: [u8; VALUE + 7] = get_reply();
        let leading_count = self.ends_with_asterisk[slot].then_some(0);
        self.ends_with_asterisk[slot] = input.last() == Some(&b'*');
        let counts = memchr::memchr_iter(b'*', input).map(|asterisk| asterisk + 1);
        for at in leading_count.into_iter().chain(counts).filter(|at| *at < input.len()) {
            match (input[at], input.get(at + 4)) {
                (b'2', _) => out.extend_from_slice(&GET),
                // A six-letter command without arguments is assumed to be DBSIZE.
                (b'1', Some(b'6')) => write!(out, ":{}\r\n", self.sets).expect("writing to a Vec cannot fail"),
                (kind, _) => {
                    self.sets += u64::from(kind == b'3');
                    out.extend_from_slice(b"+OK\r\n");
                }
            }
        }
    }

    /// Returns how long to sleep.
    fn wait(&self) -> Wait {
        match self.clients / CLIENT_DIVISOR {
            0..MIN_EVENTS => Wait::AtMost(IDLE),
            share => Wait::Gather { events: share.min(MAX_EVENTS), patience: BATCH_WAIT, time: IDLE },
        }
    }
}

const fn get_reply() -> [u8; VALUE + 7] {
    let mut reply = [b'x'; VALUE + 7];
    let (head, tail) = (*b"$64\r\n", *b"\r\n");
    let mut at = 0;
    while at < head.len() {
        reply[at] = head[at];
        at += 1;
    }
    (reply[VALUE + 5], reply[VALUE + 6]) = (tail[0], tail[1]);
    reply
}

fn main() -> io::Result<()> {
    let args: Vec<String> = std::env::args().collect();
    let port =
        args.iter().position(|arg| arg == "--port").and_then(|at| args.get(at + 1)?.parse().ok()).unwrap_or(7300);
    let listener = TcpListener::bind(("127.0.0.1", port))?;
    listener.set_nonblocking(true)?;
    let mut ring = Ring::new(RingOptions::default()).map_err(io::Error::other)?;
    ring.watch(listener.as_raw_fd(), 0);
    let (mut floor, mut send_buffer, mut completions) = (Floor::default(), SendBuffer::default(), Vec::new());
    loop {
        ring.turn(&send_buffer, floor.wait())?;
        send_buffer.clear(1 << 20);
        ring.completions(&mut completions)?;
        for completion in completions.drain(..) {
            match completion {
                Completion::Received(socket, buffer, length) => {
                    let start = send_buffer.bytes.len();
                    floor.answer(socket.slot as usize, ring.buffer(&buffer, length), &mut send_buffer.bytes);
                    send_buffer.sends.push(PlannedSend { socket, start, end: send_buffer.bytes.len() });
                    ring.release(buffer);
                }
                Completion::ReceiveEnded(socket, Err(error)) if error.raw_os_error() == Some(libc::ENOBUFS) => {
                    ring.receive(socket);
                }
                Completion::ReceiveEnded(socket, _) => {
                    floor.clients -= 1;
                    ring.close(socket);
                }
                Completion::Readable(_) => {
                    while let Ok((stream, _)) = listener.accept() {
                        stream.set_nodelay(true)?;
                        let socket = Socket { slot: floor.ends_with_asterisk.len() as u32, generation: 0 };
                        floor.ends_with_asterisk.push(false);
                        floor.clients += 1;
                        ring.adopt(socket, OwnedFd::from(stream))?;
                        ring.receive(socket);
                    }
                    ring.watch(listener.as_raw_fd(), 0);
                }
                // Incomplete sends are not retried: the load generator is expected to read its replies promptly.
                _ => {}
            }
        }
    }
}
