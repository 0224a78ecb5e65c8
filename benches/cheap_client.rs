//! A load generator that can saturate a single-CPU server from one other CPU, which memtier_benchmark cannot.
//!
//! Requests are prebuilt, replies are compared rather than parsed, and one system call serves all connections. Prints the
//! number of completed requests and the elapsed seconds. Used by `scripts/measure/cores --saturated`.
//!
//! `cargo run --release --example cheap_client -- set --seconds 0 --ports 7100,7101`

use clap::{Command, arg, value_parser};
use coreslot::resp::{Proto, Reply};
use coreslot::ring::{Completion, PlannedSend, Ring, RingOptions, SendBuffer, Socket, Wait};
use coreslot::slot::Slot;
use coreslot::slot::owner::OwnerMap;
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::{Rng, SeedableRng};
use std::io;
use std::net::TcpStream;
use std::time::{Duration, Instant};

const VALUE: [u8; 64] = [b'x'; 64];

/// The run fails if no reply arrives within this time.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

struct Options {
    writes: bool,
    ports: Vec<u16>,
    clients: u32,
    pipeline: usize,
    keys: u32,
    seconds: u64,
}

impl Options {
    fn parse() -> Options {
        let numbers = [
            arg!(--clients <N> "Connections to each port").default_value("10"),
            arg!(--pipeline <N> "Pipeline depth per connection").default_value("100"),
            arg!(--keys <N> "Total number of keys").default_value("200000"),
            arg!(--seconds <N> "Duration; 0: until every key has been requested").default_value("1"),
        ];
        let ports = arg!(--ports <PORTS> "A port of this host, or a node's core ports in their order");
        let matches = Command::new("cheap_client")
            .arg(arg!(<command>).value_parser(["get", "set"]))
            .arg(ports.required(true).value_delimiter(',').value_parser(value_parser!(u16)))
            .args(numbers.map(|number| number.value_parser(value_parser!(u32))))
            .get_matches();
        let number = |name| *matches.get_one::<u32>(name).expect("it has a default");
        Options {
            writes: matches.get_one::<String>("command").is_some_and(|command| command == "set"),
            ports: matches.get_many("ports").into_iter().flatten().copied().collect(),
            clients: number("clients"),
            pipeline: number("pipeline") as usize,
            keys: number("keys"),
            seconds: number("seconds").into(),
        }
    }
}

/// The prebuilt pipelines for one port, sent in a cycle.
struct Pipelines {
    all: Vec<Vec<u8>>,
    sent: usize,
}

impl Pipelines {
    /// Builds requests for the keys that `core` owns, in random order.
    fn new(options: &Options, core: usize) -> Pipelines {
        let (owners, mut random) = (OwnerMap::new(options.ports.len(), true), Xoshiro256PlusPlus::seed_from_u64(7));
        let names = (1..=options.keys).map(|number| format!("memtier-{number}"));
        let mut keys: Vec<String> =
            names.filter(|key| owners.of(Slot::of_key(key.as_bytes())).index() == core).collect();
        keys.sort_by_cached_key(|_| random.next_u64());
        let pipeline = |first: usize| {
            let mut bytes = Vec::new();
            for key in (first..first + options.pipeline).map(|index| keys[index % keys.len()].as_bytes()) {
                let args: &[&[u8]] = if options.writes { &[b"SET", key, &VALUE] } else { &[b"GET", key] };
                let mut request = Reply::new(&mut bytes, Proto::Resp2);
                request.bulks(args);
            }
            bytes
        };
        Pipelines { all: (0..keys.len()).step_by(options.pipeline).map(pipeline).collect(), sent: 0 }
    }

    /// Queues the next pipeline for sending.
    fn send(&mut self, socket: Socket, buffer: &mut SendBuffer) {
        let start = buffer.bytes.len();
        buffer.bytes.extend_from_slice(&self.all[self.sent % self.all.len()]);
        buffer.sends.push(PlannedSend { socket, start, end: buffer.bytes.len() });
        self.sent += 1;
    }
}

/// Returns the expected replies to one pipeline.
fn expected_replies(options: &Options) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut reply = Reply::new(&mut bytes, Proto::Resp2);
    match options.writes {
        true => reply.ok(),
        false => reply.bulk(&VALUE),
    }
    bytes.repeat(options.pipeline)
}

fn main() -> io::Result<()> {
    let options = Options::parse();
    let mut ports: Vec<Pipelines> = (0..options.ports.len()).map(|core| Pipelines::new(&options, core)).collect();
    let (mut ring, mut buffer) = (Ring::new(RingOptions::default()).map_err(io::Error::other)?, SendBuffer::default());
    let port_of = |socket: Socket| (socket.slot / options.clients) as usize;
    for socket in (0..options.clients * ports.len() as u32).map(|slot| Socket { slot, generation: 0 }) {
        let stream = TcpStream::connect(("127.0.0.1", options.ports[port_of(socket)]))?;
        stream.set_nodelay(true)?;
        ring.adopt(socket, stream.into())?;
        ring.receive(socket);
        ports[port_of(socket)].send(socket, &mut buffer);
    }
    let (expected, mut received, mut completions) =
        (expected_replies(&options), vec![0; buffer.sends.len()], Vec::new());
    let (began, mut waiting) = (Instant::now(), received.len());
    let mut last_event = began;
    while waiting > 0 {
        ring.turn(&buffer, Wait::AtMost(REPLY_TIMEOUT))?;
        buffer.clear(1 << 20);
        ring.completions(&mut completions)?;
        if std::mem::replace(&mut last_event, Instant::now()).elapsed() >= REPLY_TIMEOUT {
            return Err(io::Error::other("the server does not answer"));
        }
        for completion in completions.drain(..) {
            let (socket, id, length) = match completion {
                Completion::Received(socket, id, length) => (socket, id, length),
                Completion::ReceiveEnded(socket, Err(error)) if error.raw_os_error() == Some(libc::ENOBUFS) => {
                    ring.receive(socket);
                    continue;
                }
                other => return Err(io::Error::other(format!("a connection has failed: {other:?}"))),
            };
            let (bytes, received) = (ring.buffer(&id, length), &mut received[socket.slot as usize]);
            if !expected[*received..].starts_with(bytes) {
                return Err(io::Error::other(format!("unexpected reply: {}", bytes[..length.min(80)].escape_ascii())));
            }
            *received = (*received + length) % expected.len();
            ring.release(id);
            let port = &mut ports[port_of(socket)];
            let continues = match options.seconds {
                0 => port.sent < port.all.len(),
                seconds => (last_event - began).as_secs() < seconds,
            };
            match *received {
                0 if continues => port.send(socket, &mut buffer),
                0 => waiting -= 1,
                _ => {}
            }
        }
    }
    let requests = ports.iter().map(|port| port.sent).sum::<usize>() * options.pipeline;
    println!("{requests} {}", began.elapsed().as_secs_f64());
    Ok(())
}
