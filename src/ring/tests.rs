//! Tests both backends with real sockets.

use super::*;
use std::assert_matches;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::net::TcpStream;

/// Returns a ring, a socket that the ring has adopted, and the other end of that connection.
fn pair(backend: Backend) -> (Ring, Socket, TcpStream) {
    pair_with(backend, RingOptions { entries: 64, rings: 1, sockets: 16, buffers: 8, buffer_size: 1024 })
}

fn pair_with(backend: Backend, options: RingOptions) -> (Ring, Socket, TcpStream) {
    let mut ring = Ring::with_backend(backend, options).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let peer = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let (accepted, _) = listener.accept().unwrap();
    let socket = Socket { slot: 3, generation: 7 };
    ring.adopt(socket, accepted.into()).unwrap();
    (ring, socket, peer)
}

fn turn(ring: &mut Ring, send_buffer: &SendBuffer) -> Vec<Completion> {
    let mut out = Vec::new();
    ring.turn(send_buffer, Wait::AtMost(Duration::from_millis(200))).unwrap();
    ring.completions(&mut out).unwrap();
    out
}

fn one_send(socket: Socket, bytes: Vec<u8>) -> SendBuffer {
    let end = bytes.len();
    SendBuffer { bytes, sends: vec![PlannedSend { socket, start: 0, end }], strings: Vec::new() }
}

fn receives_data_then_eof(backend: Backend) {
    let (mut ring, socket, mut peer) = pair(backend);
    ring.receive(socket);
    peer.write_all(b"hello").unwrap();
    match turn(&mut ring, &SendBuffer::default()).pop() {
        Some(Completion::Received(from, buffer, length)) => {
            assert_eq!((from, ring.buffer(&buffer, length)), (socket, &b"hello"[..]));
            ring.release(buffer);
        }
        other => panic!("{other:?}"),
    }
    drop(peer);
    let ended = turn(&mut ring, &SendBuffer::default()).pop();
    assert!(matches!(ended, Some(Completion::ReceiveEnded(from, Ok(()))) if from == socket), "{ended:?}");
}

/// The kernel reads a limited number of buffers per wakeup, so the reset arrives while input is unread.
#[test]
fn reset_after_unread_input_ends_multishot_receive() {
    for size in (1..40).map(|step| step * 1000) {
        let options = RingOptions { entries: 1024, rings: 1, sockets: 16, buffers: 1024, buffer_size: 64 };
        let (mut ring, socket, mut peer) = pair_with(Backend::IoUring { multishot: true }, options);
        let (mut received, mut is_closed, mut events) = (0, false, Vec::new());
        ring.receive(socket);
        ring.turn(&SendBuffer::default(), Wait::Poll).unwrap();
        peer.write_all(&vec![0; size]).unwrap();
        socket2::SockRef::from(&peer).set_linger(Some(Duration::ZERO)).unwrap();
        drop(peer);
        for _ in 0..2000 {
            ring.turn(&SendBuffer::default(), Wait::AtMost(Duration::from_millis(5))).unwrap();
            ring.completions(&mut events).unwrap();
            for event in events.drain(..) {
                match event {
                    Completion::Received(_, buffer, length) => {
                        received += length;
                        ring.release(buffer);
                    }
                    Completion::ReceiveEnded(_, Err(error)) if error.kind() != io::ErrorKind::ConnectionReset => {
                        ring.receive(socket)
                    }
                    _ => is_closed = true,
                }
            }
            if is_closed {
                break;
            }
        }
        assert_eq!((received, is_closed), (size, true));
    }
}

fn complete_planned_send_has_no_completion(backend: Backend) {
    let (mut ring, socket, mut peer) = pair(backend);
    assert!(turn(&mut ring, &one_send(socket, b"+OK\r\n".to_vec())).is_empty());
    let mut got = [0; 5];
    peer.read_exact(&mut got).unwrap();
    assert_eq!(&got, b"+OK\r\n");
}

fn short_planned_send_reports_length(backend: Backend) {
    let (mut ring, socket, mut peer) = pair(backend);
    let size = 64 << 20;
    let first = turn(&mut ring, &one_send(socket, vec![1; size])).pop();
    let Some(Completion::SendShort(0, Ok(mut written))) = first else { panic!("{first:?}") };
    assert!(written > 0 && written < size);
    // Send repeatedly until the socket is full, because a delayed ACK can free part of the send buffer again.
    let is_full = (0..10).any(|_| {
        let next = turn(&mut ring, &one_send(socket, vec![1; size / 2])).pop();
        let Some(Completion::SendShort(0, Ok(more))) = next else { panic!("{next:?}") };
        written += more;
        more == 0
    });
    assert!(is_full, "the socket still accepts data after {written} bytes");
    ring.send_owned(socket, vec![2; size - written]);
    let reader = std::thread::spawn(move || {
        let mut all = vec![0; size];
        peer.read_exact(&mut all).unwrap();
        all.iter().filter(|byte| **byte == 2).count()
    });
    let sent = loop {
        if let Some(sent) = turn(&mut ring, &SendBuffer::default()).pop() {
            break sent;
        }
    };
    assert_matches!(sent, Completion::Sent(to, _, Ok(())) if to == socket);
    assert_eq!(reader.join().unwrap(), size - written);
}

fn vectored_send_preserves_order_and_remainder(backend: Backend) {
    let (mut ring, socket, mut peer) = pair(backend);
    let long: Vec<u8> = (0..64 << 20).map(|at: u32| (at % 251) as u8).collect();
    let mut buffer = SendBuffer { bytes: b"-abc".to_vec(), ..SendBuffer::default() };
    let strings = [(1, b"12".to_vec().into()), (2, long.clone().into())];
    buffer.push_with_strings(PlannedSend { socket, start: 1, end: 4 }, strings.into_iter());
    let short = turn(&mut ring, &buffer).pop();
    let Some(Completion::SendShort(0, Ok(written))) = short else { panic!("{short:?}") };
    let mut got = vec![0; written];
    peer.read_exact(&mut got).unwrap();
    buffer.rest_of(0, written).iter().for_each(|part| got.extend_from_slice(part));
    assert!(written > 4 && got == [b"a12b", &long[..], b"c"].concat());
}

fn direct_receive_continues_after_single_shot(backend: Backend) {
    let (mut ring, socket, mut peer) = pair(backend);
    peer.write_all(&[&[b'-'; 1024][..], b"cdef\r\n"].concat()).unwrap();
    ring.receive_once(socket);
    let first = turn(&mut ring, &SendBuffer::default());
    assert!(matches!(first[..], [Completion::Received(_, _, 1024), Completion::ReceiveEnded(_, Err(_))]), "{first:?}");
    ring.receive_into(socket, b"ab".to_vec(), 4);
    assert_eq!(ring.landing_bytes(), 4);
    let second = turn(&mut ring, &SendBuffer::default());
    let [Completion::Landed(_, landing), Completion::ReceiveEnded(_, Err(_))] = &second[..] else {
        panic!("{second:?}")
    };
    assert_eq!((&landing.bytes[..], landing.tail(), ring.landing_bytes()), (&b"abcdef"[..], &b"\r\n"[..], 0));
}

fn direct_receive_returns_buffer_on_cancel_or_eof(backend: Backend) {
    let (mut ring, socket, peer) = pair(backend);
    let returns_buffer = |completions: &[Completion], is_eof: bool| {
        matches!(completions, [Completion::Landed(_, landing), Completion::ReceiveEnded(_, result)]
            if landing.bytes == b"ab" && landing.tail().is_empty() && result.is_ok() == is_eof)
    };
    ring.receive_into(socket, b"ab".to_vec(), 4);
    ring.stop_receiving(socket);
    assert!(returns_buffer(&turn(&mut ring, &SendBuffer::default()), false));
    ring.receive_into(socket, b"ab".to_vec(), 4);
    drop(peer);
    assert!(returns_buffer(&turn(&mut ring, &SendBuffer::default()), true));
}

fn cancelled_receive_can_be_rearmed(backend: Backend) {
    let (mut ring, socket, mut peer) = pair(backend);
    ring.receive(socket);
    turn(&mut ring, &SendBuffer::default());
    ring.stop_receiving(socket);
    let ended = turn(&mut ring, &SendBuffer::default()).pop();
    assert!(
        matches!(ended, Some(Completion::ReceiveEnded(_, Err(ref error)))
        if error.raw_os_error() == Some(libc::ECANCELED)),
        "{ended:?}"
    );
    ring.receive(socket);
    peer.write_all(b"x").unwrap();
    assert_matches!(turn(&mut ring, &SendBuffer::default())[..], [Completion::Received(_, _, 1)]);
}

fn blocked_send_can_be_cancelled(backend: Backend) {
    let (mut ring, socket, _peer) = pair(backend);
    ring.send_owned(socket, vec![7; 64 << 20]);
    assert!(turn(&mut ring, &SendBuffer::default()).is_empty());
    ring.stop_sending(socket);
    let completions = turn(&mut ring, &SendBuffer::default());
    assert!(matches!(&completions[..], [Completion::Sent(to, _, Err(_))] if *to == socket), "{completions:?}");
}

fn buffer_exhaustion_loses_no_data(backend: Backend) {
    let (mut ring, socket, mut peer) = pair(backend);
    ring.receive(socket);
    peer.write_all(&vec![5; 9 * 1024]).unwrap();
    let mut got = 0;
    while got < 9 * 1024 {
        for completion in turn(&mut ring, &SendBuffer::default()) {
            match completion {
                Completion::Received(_, buffer, length) => {
                    got += length;
                    ring.release(buffer);
                }
                Completion::ReceiveEnded(socket, Err(error)) if error.raw_os_error() == Some(libc::ENOBUFS) => {
                    ring.receive(socket);
                }
                other => panic!("{other:?}"),
            }
        }
    }
}

fn one_ring_wakes_another(backend: Backend) {
    let (mut ring, ..) = pair(backend);
    let (sender, receiver) = std::sync::mpsc::channel();
    let sleeper = std::thread::spawn(move || {
        let mut ring =
            Ring::with_backend(backend, RingOptions { entries: 8, rings: 1, sockets: 1, buffers: 2, buffer_size: 64 })
                .unwrap();
        sender.send(ring.raw_fd()).unwrap();
        ring.turn(&SendBuffer::default(), Wait::AtMost(Duration::from_secs(20))).unwrap();
        let mut out = Vec::new();
        ring.completions(&mut out).unwrap();
        matches!(out[..], [Completion::Woken])
    });
    ring.wake(receiver.recv().unwrap());
    turn(&mut ring, &SendBuffer::default());
    assert!(sleeper.join().unwrap());
}

fn short_sends_are_reported_despite_queue_overflow(backend: Backend) {
    let mut ring = Ring::with_backend(backend, RingOptions { sockets: 40, ..RingOptions::TINY }).unwrap();
    let mut buffer = SendBuffer { bytes: vec![1; 1 << 20], ..SendBuffer::default() };
    let mut peers = Vec::new();
    for slot in 0..40 {
        let (ours, peer) = std::os::unix::net::UnixStream::pair().unwrap();
        socket2::SockRef::from(&ours).set_send_buffer_size(4096).unwrap();
        let socket = Socket { slot, generation: 1 };
        ring.adopt(socket, ours.into()).unwrap();
        buffer.sends.push(PlannedSend { socket, start: 0, end: 1 << 20 });
        peers.push(peer);
    }
    let completions = turn(&mut ring, &buffer);
    assert_eq!(completions.len(), 40);
    assert!(
        (0..).zip(completions).all(|(at, short)| matches!(short, Completion::SendShort(send, Ok(_)) if send == at))
    );
    let overflows = ring.take_overflows();
    assert!(backend == Backend::Epoll || overflows.submissions > 0 && overflows.completions > 0, "{overflows:?}");
    assert!(turn(&mut ring, &SendBuffer::default()).is_empty());
}

fn eof_after_data_is_reported(backend: Backend) {
    let (mut ring, socket, mut peer) = pair(backend);
    peer.write_all(b"last").unwrap();
    drop(peer);
    ring.receive(socket);
    let completions: Vec<_> = (0..2).flat_map(|_| turn(&mut ring, &SendBuffer::default())).collect();
    assert_matches!(completions[..], [Completion::Received(_, _, 4), Completion::ReceiveEnded(_, Ok(()))]);
}

macro_rules! on_both_backends {
    ($($test:ident),* $(,)?) => {$(
        mod $test {
            #[test]
            fn io_uring() {
                super::$test(super::Backend::IoUring { multishot: true });
            }

            #[test]
            fn epoll() {
                super::$test(super::Backend::Epoll);
            }
        }
    )*};
}

on_both_backends!(
    receives_data_then_eof,
    complete_planned_send_has_no_completion,
    short_planned_send_reports_length,
    vectored_send_preserves_order_and_remainder,
    direct_receive_continues_after_single_shot,
    direct_receive_returns_buffer_on_cancel_or_eof,
    cancelled_receive_can_be_rearmed,
    blocked_send_can_be_cancelled,
    buffer_exhaustion_loses_no_data,
    one_ring_wakes_another,
    short_sends_are_reported_despite_queue_overflow,
    eof_after_data_is_reported,
);
