//! Tests of streams and their threads, on loopback sockets.

use super::*;
use crate::wake;
use coreslot_base::ids::CoreId;
use coreslot_base::limits;
use coreslot_replication::apply_queue::{ApplyQueue, RouteTask};
use coreslot_replication::router::{Router, Target};
use coreslot_tls::testing::Certificates;
use coreslot_tls::{Options, Pair};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixStream;

const LINK: LinkId = LinkId(1);
const SET: &[u8] = b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\nb\r\n";

/// Ignores all events.
#[derive(Clone)]
struct NullListener;

impl Listener for NullListener {
    fn stream_opened(&self, _: LinkId) {}
    fn stream_ended(&self, _: LinkId, _: &str) {}
}

/// A mock bus core. Like the real one, it polls the streams only when it is woken.
struct Bus {
    streams: Streams,
    wakeups: UnixStream,
}

impl Bus {
    fn execute(&mut self, command: StreamCommand) {
        self.streams.execute(command, &NullListener);
    }

    fn sleep(&mut self) {
        while self.wakeups.read(&mut [0; 64]).is_err() {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    fn next_input(&mut self) -> Input {
        loop {
            if !self.streams.has_input() {
                self.sleep();
            }
            if let Some((_, input)) = self.streams.take_input().pop() {
                return input;
            }
        }
    }

    /// Returns all remaining raw input, and the reason why the stream closed.
    fn read_to_end(&mut self) -> (Vec<u8>, String) {
        let mut all = Vec::new();
        loop {
            match self.next_input() {
                Input::Bytes(bytes) => all.extend(bytes),
                Input::Frame(_) => panic!("framing has not started"),
                Input::End(reason) => return (all, reason),
            }
        }
    }
}

/// Runs `test` with a mock bus core that has adopted one connection, and with the peer's socket of that connection.
fn with_stream(direction: Direction, session: Option<Session>, test: impl FnOnce(&mut Bus, TcpStream)) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let peer = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    peer.set_nodelay(true).unwrap();
    let (waker, wake_socket) = wake::waker().unwrap();
    let streams = Streams::new(GroupCommit::new(waker), None);
    let mut bus = Bus { streams, wakeups: wake_socket.to_stream().unwrap() };
    runtime::Runtime::on_epoll().unwrap().run(async {
        let ours = listener.accept().unwrap().0.into();
        bus.execute(StreamCommand::Adopt(LINK, direction, ours, true, session.map(Box::new)));
        test(&mut bus, peer);
        bus.streams.close_all();
    });
}

#[test]
fn short_message_is_sent_immediately() {
    with_stream(Direction::Out, None, |bus, mut replica| {
        bus.execute(StreamCommand::Send(LINK, "written".into()));
        assert_eq!(bus.streams.flush(), [(LINK, 7)]);
        bus.execute(StreamCommand::Send(LINK, " last".into()));
        bus.execute(StreamCommand::Close(LINK));
        let mut text = String::new();
        replica.read_to_string(&mut text).unwrap();
        assert_eq!(text, "written last");
    });
}

/// Returns both ends of an established TLS session.
fn sessions() -> (Session, Session) {
    let (files, identity) = (Certificates::make(), Identity::default());
    let path = |name| Some(files.path(name));
    let own = Pair { cert_file: path("node.crt"), key_file: path("node.key"), key_password: None };
    identity.load(&Options { own, ca_file: path("ca.crt"), ..Options::default() }).unwrap();
    let (mut ours, mut theirs) = (identity.accept().unwrap(), identity.connect().unwrap());
    while ours.is_handshaking() || theirs.is_handshaking() {
        transfer_records(&mut theirs, &mut ours);
        transfer_records(&mut ours, &mut theirs);
    }
    (ours, theirs)
}

fn transfer_records(from: &mut Session, to: &mut Session) {
    let mut wire = Vec::new();
    from.take_output(&mut wire);
    to.receive(&wire, &mut Vec::new()).unwrap();
}

#[test]
fn over_tls_the_queue_and_then_the_log_arrive_in_order() {
    let (session, mut theirs) = sessions();
    with_stream(Direction::Out, Some(session), |bus, mut replica| {
        // This exceeds the socket buffers, and nothing reads them yet.
        let all: Bytes = (0..20_000_000_u32).map(|number| (number ^ number >> 9) as u8).collect();
        let (commit, half) = (bus.streams.commit.clone(), all.len() / 2);
        assert!(commit.update(|log| {
            log.activate();
            log.add_replica(LINK, 0)
        }));
        all[..half].chunks(30_001).for_each(|piece| bus.execute(StreamCommand::Send(LINK, all.slice_ref(piece))));
        bus.execute(StreamCommand::Follow(LINK));
        for piece in all[half..].chunks(5001).flat_map(|piece| piece.chunks(4990)) {
            commit.commit(Effort::Write, |log| log.append(&all.slice_ref(piece)));
        }
        let (mut received, mut chunk) = (Vec::new(), vec![0; 100_000]);
        while received.len() < all.len() {
            let count = replica.read(&mut chunk).unwrap();
            theirs.receive(&chunk[..count], &mut received).unwrap();
        }
        assert!(received == all, "the received bytes differ from those sent");
        assert_eq!(bus.streams.take_sent(), [(LINK, half)], "queued bytes count as plaintext");
    });
}

#[test]
fn buffered_input_is_framed_after_eof() {
    with_stream(Direction::In, None, |bus, mut primary| {
        primary.write_all(&SET[..9]).unwrap();
        let Input::Bytes(first) = bus.next_input() else { panic!("expected raw input") };
        let stream = SET.repeat(3000);
        primary.write_all(&stream[first.len()..]).unwrap();
        drop(primary);
        bus.sleep();
        let router = Arc::new(Router::new(2, Box::new(|_| Target::Core(CoreId(0)))));
        let framing = Framing { router: router.clone(), read_delay: Duration::from_micros(100) };
        bus.execute(StreamCommand::StartFraming(LINK, framing, Db(0), vec![first]));
        let (mut queue, mut applied) = (ApplyQueue::default(), Vec::new());
        loop {
            match bus.next_input() {
                Input::Frame(frame) => queue.push(frame),
                Input::Bytes(bytes) => assert!(bytes.is_empty()),
                Input::End(_) => break,
            }
        }
        while !queue.is_empty() {
            queue.take_tasks(&router).for_each(RouteTask::run);
            applied.extend(queue.pop_if(&router, |_| true).unwrap().unwrap().stream);
        }
        assert!(applied == stream, "{} of {} bytes", applied.len(), stream.len());
    });
}

#[test]
fn a_drain_ends_even_if_the_primary_keeps_sending() {
    with_stream(Direction::In, None, |bus, mut primary| {
        let writer = std::thread::spawn(move || {
            (0..10_000).all(|_| {
                std::thread::sleep(Duration::from_millis(1));
                primary.write_all(b"more").is_ok()
            })
        });
        bus.execute(StreamCommand::Drain(LINK));
        bus.read_to_end();
        bus.streams.close(LINK);
        assert!(!writer.join().unwrap(), "the drain outlasted the writer");
    });
}

#[test]
fn a_drain_delivers_all_input_and_ends_while_the_peer_stays_open() {
    with_stream(Direction::In, None, |bus, mut primary| {
        let written: Vec<u8> = (0..100_000_u32).map(|number| number as u8).collect();
        bus.execute(StreamCommand::Pause(LINK, true));
        primary.write_all(&written).unwrap();
        bus.sleep();
        assert!(bus.streams.take_input().is_empty());
        bus.execute(StreamCommand::Drain(LINK));
        bus.execute(StreamCommand::Pause(LINK, false));
        assert!(bus.read_to_end() == (written, crate::stream::reader::DRAINED.to_owned()));
    });
}

#[test]
fn a_failed_write_does_not_discard_input_that_has_arrived() {
    with_stream(Direction::In, None, |bus, mut primary| {
        // The reader stops when its queue is full, so the last bytes stay in the socket.
        let written = vec![b'x'; limits::STREAM_READ];
        primary.write_all(&written).unwrap();
        std::thread::sleep(Duration::from_millis(100));
        primary.write_all(b"last").unwrap();
        socket2::SockRef::from(&primary).set_linger(Some(Duration::ZERO)).unwrap();
        drop(primary);
        bus.execute(StreamCommand::Send(LINK, "ack".into()));
        assert_eq!(bus.streams.flush(), []);
        assert!(bus.read_to_end().0 == [&written[..], b"last"].concat());
    });
}
