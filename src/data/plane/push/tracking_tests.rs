//! Client-side caching on several cores.

use crate::testing::{Connection, Node, encode};
use coreslot_contract::settings::Settings;
use std::collections::{HashMap, VecDeque};

/// A client that caches the values it reads, and drops them when they are invalidated.
struct Cache {
    connection: Connection,
    /// The keys read by each unanswered command. The list is empty for a write.
    pending: VecDeque<Vec<String>>,
    values: HashMap<String, Option<String>>,
    /// The number of invalidation messages received.
    invalidations: usize,
}

impl Cache {
    fn new(node: &mut Node, core: usize, options: &str) -> Cache {
        let connection = node.connect(core);
        node.call(connection, "HELLO 3");
        let reply = node.call(connection, &format!("CLIENT TRACKING ON{options}"));
        assert_eq!(reply, "+OK\r\n");
        Cache { connection, pending: VecDeque::new(), values: HashMap::new(), invalidations: 0 }
    }

    fn send(&mut self, node: &mut Node, line: &str, reads: Vec<String>) {
        self.pending.push_back(reads);
        node.send(self.connection, &encode(line));
    }

    /// Processes the received replies and invalidations.
    fn receive(&mut self, node: &mut Node) {
        let bytes = node.take_replies(self.connection);
        let text = String::from_utf8(bytes).unwrap();
        let mut lines = Lines(text.split("\r\n").collect());
        while lines.has_more() {
            match lines.next() {
                ">2" => {
                    assert_eq!(lines.string().as_deref(), Some("invalidate"));
                    self.invalidations += 1;
                    match lines.next() {
                        "_" => self.values.clear(),
                        count => (0..count[1..].parse().unwrap()).for_each(|_| {
                            self.values.remove(&lines.string().unwrap());
                        }),
                    }
                }
                head => {
                    let keys = self.pending.pop_front().expect("a reply for each command");
                    if head.starts_with('*') && head != "*0" {
                        assert_eq!(head[1..].parse(), Ok(keys.len()));
                    } else {
                        lines.0.push_front(head);
                    }
                    if keys.is_empty() {
                        lines.next();
                    }
                    for key in keys {
                        let value = lines.string();
                        self.values.insert(key, value);
                    }
                }
            }
        }
    }
}

struct Lines<'t>(VecDeque<&'t str>);

impl<'t> Lines<'t> {
    fn has_more(&self) -> bool {
        self.0.len() > 1
    }

    fn next(&mut self) -> &'t str {
        self.0.pop_front().expect("a complete reply")
    }

    fn string(&mut self) -> Option<String> {
        let head = self.next();
        if head == "_" { None } else { Some(self.next().to_owned()) }
    }
}

/// Runs caching clients and writers under a random schedule, and checks that no cache is stale. Returns the invalidation count.
fn check_no_stale_values(seed: u64, options: &str) -> usize {
    let cores = 1 + seed as usize % 3;
    let mut node = Node::new(cores, seed, Settings::default());
    let mut caches: Vec<Cache> = (0..3).map(|client| Cache::new(&mut node, client % cores, options)).collect();
    let writers: Vec<Connection> = (0..2).map(|client| node.connect(client % cores)).collect();
    for step in 0..120 {
        let (a, b) = (format!("k{}", node.draw(6)), format!("k{}", node.draw(6)));
        let index = node.draw(3);
        let writer = writers[node.draw(2)];
        match node.draw(14) {
            0..=4 => caches[index].send(&mut node, &format!("GET {a}"), vec![a]),
            5 => caches[index].send(&mut node, &format!("MGET {a} {b}"), vec![a, b]),
            6 => caches[index].send(&mut node, &format!("SET {a} {step}"), vec![]),
            7 => node.send(writer, &encode(&format!("DEL {a} {b}"))),
            8 => node.send(writer, &encode(&format!("MSET {a} {step} {b} {step}"))),
            9 => node.send(writer, &[encode("MULTI"), encode(&format!("SET {a} m{step}")), encode("EXEC")].concat()),
            10 if node.draw(4) == 0 => node.send(writer, &encode("FLUSHALL")),
            _ => node.send(writer, &encode(&format!("SET {a} {step}"))),
        }
        for _ in 0..node.draw(5) {
            node.turn();
        }
        caches.iter_mut().for_each(|cache| cache.receive(&mut node));
    }
    node.settle();
    for cache in &mut caches {
        cache.receive(&mut node);
        assert!(cache.pending.is_empty());
        for (key, cached) in &cache.values {
            let reply = node.call(writers[0], &format!("GET {key}"));
            let reply = reply.rsplit_once("$").expect("a string").1;
            let now = (!reply.starts_with("-1")).then(|| reply.split("\r\n").nth(1).unwrap().to_owned());
            assert_eq!(*cached, now, "seed {seed}: a stale value of {key}");
        }
    }
    node.assert_idle();
    caches.iter().map(|cache| cache.invalidations).sum()
}

#[test]
fn invalidations_prevent_stale_values() {
    let seeds = if cfg!(miri) { 2 } else { 150 };
    for options in ["", " BCAST"] {
        let invalidations: usize = (0..seeds).map(|seed| check_no_stale_values(seed, options)).sum();
        assert!(invalidations > 0);
    }
}

#[test]
fn full_tracking_table_evicts_and_invalidates() {
    let settings = Settings { tracking_table_max_keys: 3, ..Settings::default() };
    let mut node = Node::new(1, 1, settings);
    let mut cache = Cache::new(&mut node, 0, "");
    for key in 0..10 {
        cache.send(&mut node, &format!("GET k{key}"), vec![format!("k{key}")]);
    }
    node.settle();
    cache.receive(&mut node);
    assert_eq!((cache.invalidations, cache.values.len()), (7, 3));
}

#[test]
fn redirect_reaches_resp2_subscriber_and_reports_disconnect() {
    for cores in [1, 2] {
        let mut node = Node::new(cores, 7, Settings::default());
        let (reader, listener, writer) = (node.connect(0), node.connect(cores - 1), node.connect(0));
        let id = node.call(listener, "CLIENT ID").trim_matches([':', '\r', '\n']).to_owned();
        node.call(listener, "SUBSCRIBE __redis__:invalidate");
        node.call(reader, "HELLO 3");
        assert_eq!(node.call(reader, &format!("CLIENT TRACKING ON REDIRECT {id}")), "+OK\r\n");
        node.call(reader, "GET k");
        node.call(writer, "SET k v");
        let received = String::from_utf8(node.take_replies(listener)).unwrap();
        assert_eq!(received, "*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n*1\r\n$1\r\nk\r\n");
        node.call(reader, "GET k");
        node.disconnect(listener);
        node.call(writer, "SET k v");
        let invalidations = String::from_utf8(node.take_replies(reader)).unwrap();
        assert_eq!(invalidations, format!(">2\r\n$21\r\ntracking-redir-broken\r\n:{id}\r\n"));
    }
}

#[test]
fn own_invalidations_follow_exec_reply() {
    let mut node = Node::new(2, 3, Settings::default());
    let client = node.connect(0);
    node.call(client, "HELLO 3");
    node.call(client, "CLIENT TRACKING ON");
    node.call(client, "MGET a b");
    let lines = ["MULTI", "SET a 1", "GET a", "SET b 1", "EXEC"];
    node.send(client, &lines.map(encode).concat());
    node.settle();
    let replies = String::from_utf8(node.take_replies(client)).unwrap();
    let (_, after) = replies.split_once("*3\r\n+OK\r\n$1\r\n1\r\n+OK\r\n").expect("a complete reply");
    assert_eq!(after.matches("invalidate").count(), 2);
}

#[test]
fn flush_sends_one_invalidation() {
    for lines in [&["FLUSHALL"][..], &["MULTI", "FLUSHDB", "EXEC"]] {
        let mut node = Node::new(3, 5, Settings::default());
        let (reader, writer) = (node.connect(1), node.connect(2));
        node.call(reader, "HELLO 3");
        node.call(reader, "CLIENT TRACKING ON");
        lines.iter().for_each(|line| _ = node.call(writer, line));
        let invalidations = String::from_utf8(node.take_replies(reader)).unwrap();
        assert_eq!(invalidations, ">2\r\n$10\r\ninvalidate\r\n_\r\n");
    }
}
