//! Clients that keep writing to a cluster while a test reconfigures it.

use super::Node;
use super::client::Client;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{self, JoinHandle};
use std::time::Duration;

const KEYS: usize = 500;

/// A client that follows MOVED redirects, and panics on any other error.
pub struct Writer {
    connections: HashMap<u16, Client>,
    /// The port that last served each key. Caching by key avoids computing slots.
    ports: HashMap<String, u16>,
    seed: u16,
}

impl Writer {
    pub fn new(seed: &Node) -> Writer {
        Writer { connections: HashMap::new(), ports: HashMap::new(), seed: seed.port() }
    }

    pub fn run(&mut self, key: &str, line: &str) -> String {
        let mut port = *self.ports.get(key).unwrap_or(&self.seed);
        for _ in 0..20 {
            let client = self.connections.entry(port).or_insert_with(|| Client::connect(port));
            let reply = client.run(line).text();
            let Some(target) = reply.strip_prefix("-MOVED ") else {
                assert!(!reply.starts_with('-'), "{line}: {reply}");
                self.ports.insert(key.to_owned(), port);
                return reply;
            };
            port = target.trim_end().rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port");
        }
        panic!("too many redirects for {line}");
    }

    pub fn count(&mut self, key: &str) -> i64 {
        let reply = self.run(key, &format!("INCR {key}"));
        reply.trim_start_matches(':').trim_end().parse().expect("a number")
    }
}

/// A background writer that increments a set of counters, and checks that each reply is one more than the previous value.
pub struct CounterWriter {
    stop: Arc<AtomicBool>,
    counts: JoinHandle<Vec<i64>>,
}

impl CounterWriter {
    pub fn start(seed: &Node) -> CounterWriter {
        CounterWriter::with_pause(seed, Duration::ZERO)
    }

    /// Starts a throttled writer, which leaves most of the CPU to the rest of a long test.
    pub fn paced(seed: &Node) -> CounterWriter {
        CounterWriter::with_pause(seed, Duration::from_millis(2))
    }

    fn with_pause(seed: &Node, pause: Duration) -> CounterWriter {
        let (mut writer, stop) = (Writer::new(seed), Arc::new(AtomicBool::new(false)));
        let stopped = stop.clone();
        let mut counts: Vec<i64> = (0..KEYS).map(|number| writer.count(&format!("counter:{number}"))).collect();
        let counts = thread::spawn(move || {
            while !stopped.load(Relaxed) {
                increment_all(&mut writer, &mut counts, pause);
            }
            counts
        });
        CounterWriter { stop, counts }
    }

    /// Stops the writer, and checks that the cluster of `node` has all its writes.
    pub fn finish(self, node: &Node) {
        self.stop.store(true, Relaxed);
        increment_all(
            &mut Writer::new(node),
            &mut self.counts.join().expect("the writer had no error"),
            Duration::ZERO,
        );
    }
}

fn increment_all(writer: &mut Writer, counts: &mut [i64], pause: Duration) {
    for (number, count) in counts.iter_mut().enumerate() {
        thread::sleep(pause);
        *count += 1;
        assert_eq!(writer.count(&format!("counter:{number}")), *count);
    }
}
