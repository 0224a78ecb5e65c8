//! The I/O paths for large data preserve content and order. Large strings are sent without copying, messages for many subscribers
//! are queued outside the normal output buffer, and large arguments are received into their own allocations.

use crate::common::client::{Client, encode};
use crate::common::secure::Certificates;
use crate::common::{Node, eventually};

const KEYS: [&str; 4] = ["a", "b", "c", "d"];

fn make_value(seed: u8) -> Vec<u8> {
    (0..3_000_000_u32).map(|at| (at ^ at >> 8) as u8 ^ seed).collect()
}

fn make_bulk(value: &[u8]) -> Vec<u8> {
    [format!("${}\r\n", value.len()).as_bytes(), value, b"\r\n"].concat()
}

/// Sets large values, then reads, modifies and rereads each of them in one pipeline.
fn get_and_change(client: &mut Client) {
    for (seed, key) in (0..).zip(KEYS) {
        assert_eq!(client.call(&[b"SET", key.as_bytes(), &make_value(seed)]), "+OK\r\n");
    }
    let commands =
        KEYS.map(|key| [encode(&["GET", key]), encode(&["SETRANGE", key, "0", "new"]), encode(&["GET", key])]);
    client.send(&commands.concat().concat());
    for seed in 0..KEYS.len() as u8 {
        let mut value = make_value(seed);
        assert!(*client.reply() == make_bulk(&value), "key {seed} before its change");
        if seed == 0 {
            // This reply is produced in a later event loop iteration, while the large replies are still being sent.
            client.begin("PING");
        }
        assert_eq!(client.reply(), ":3000000\r\n");
        value[..3].copy_from_slice(b"new");
        assert!(*client.reply() == make_bulk(&value), "key {seed} after its change");
    }
    assert_eq!(client.reply(), "+PONG\r\n");
    get_with_writes(client);
}

/// Checks the commands that return a value and change it.
fn get_with_writes(client: &mut Client) {
    let (old, new) = (vec![b'o'; 1_100_000], vec![b'n'; 1_100_000]);
    for key in KEYS {
        client.call(&[b"SET", key.as_bytes(), &old]);
        assert!(client.call(&["GETEX", key, "EX", "0"]).contains("invalid expire time"));
        assert!(*client.call(&[b"GETSET", key.as_bytes(), &new]) == make_bulk(&old));
        assert!(*client.call(&[b"SET", key.as_bytes(), &old, b"GET"]) == make_bulk(&new));
        client.send(format!("GETEX {key} EX 99\r\nGETDEL {key}\r\nEXISTS {key}\r\n").as_bytes());
        assert!(*client.reply() == make_bulk(&old) && *client.reply() == make_bulk(&old));
        assert_eq!(client.reply(), ":0\r\n");
    }
}

#[test]
pub fn large_get_is_unaffected_by_later_writes() {
    let files = Certificates::make();
    for cores in ["1", "3"] {
        let node = Node::start_secure(&files, &["--data-cores", cores]);
        get_and_change(&mut node.connect());
        get_and_change(&mut files.connect(node.tls_port()));
    }
}

#[test]
fn replies_stay_ordered_under_backpressure() {
    let lengths = [100, 16_383, 16_384, 20_000, 65_535, 65_536, 262_145, 1_048_576, 1_400_000];
    let values: Vec<Vec<u8>> = (0..).zip(lengths).map(|(seed, length)| make_value(seed)[..length].to_vec()).collect();
    let check = |mut client: Client| {
        for (key, value) in values.iter().enumerate() {
            assert_eq!(client.call(&[b"SET", key.to_string().as_bytes(), value]), "+OK\r\n");
            assert!(*client.run(&format!("GET {key}")) == make_bulk(value), "key {key} alone");
        }
        // The replies far exceed the socket buffer, so it is already full when the second pipeline arrives.
        let keys = || (0..300).map(|index| index * index % 11 % values.len()).chain([2; 500]);
        let pipeline: Vec<u8> = keys().flat_map(|key| encode(&["GET", &key.to_string()])).collect();
        client.send(&pipeline);
        for (index, key) in keys().chain(keys()).enumerate() {
            assert!(*client.reply() == make_bulk(&values[key]), "key {key} in reply {index}");
            if index == 0 {
                client.send(&pipeline);
            }
        }
    };
    let files = Certificates::make();
    for cores in ["1", "3"] {
        let node = Node::start_secure(&files, &["--data-cores", cores]);
        check(node.connect());
        check(files.connect(node.tls_port()));
    }
}

#[test]
fn large_replies_stay_ordered_with_aof() {
    let node = Node::start(&["--data-cores", "2", "--appendonly", "yes"]);
    for (name, value) in [("appendfsync", "always"), ("appendfsync", "everysec"), ("ack-policy", "disk")] {
        assert_eq!(node.connect().call(&["CONFIG", "SET", name, value]), "+OK\r\n");
        get_and_change(&mut node.connect());
    }
}

#[test]
pub fn large_replies_in_scripts_transactions_and_before_quit() {
    let node = Node::start(&["--data-cores", "2"]);
    let (mut client, value) = (node.connect(), make_value(0));
    client.call(&[b"SET", &b"a"[..], &value]);
    assert_eq!(client.run("EVAL return(#redis.call('get','a')) 1 a"), ":3000000\r\n");
    let lines = ["CLIENT REPLY SKIP", "GET a", "MULTI", "GET a", "EXEC", "GET a", "QUIT"];
    lines.iter().for_each(|line| client.begin(line));
    let expected = [&b"+OK\r\n+QUEUED\r\n*1\r\n"[..], &make_bulk(&value), &make_bulk(&value), b"+OK\r\n"].concat();
    assert!(*client.read_to_end() == expected);
}

#[test]
fn large_replies_count_toward_output_limit() {
    let node = Node::start(&["--data-cores", "2", "--client-output-buffer-limit", "normal 20mb 0 0"]);
    let mut client = node.connect();
    client.call(&[b"SET", &b"a"[..], &make_value(0)]);
    client.send(&encode(&["GET", "a"]).repeat(20));
    let is_closed = || node.connect().run("INFO stats").contains("client_output_buffer_limit_disconnections:1");
    eventually("the client is closed", is_closed);
}

#[test]
pub fn pipelined_messages_stay_ordered_in_resp2_and_resp3() {
    let node = Node::start(&["--data-cores", "1"]);
    let mut clients = ["2", "3", "2", "3"].map(|protocol| {
        let mut client = node.connect();
        client.call(&["HELLO", protocol]);
        client.run("SUBSCRIBE news");
        client.run("PSUBSCRIBE n?ws.too");
        (client, if protocol == "2" { b'*' } else { b'>' })
    });
    let text = |number: usize| format!("{number:0>1000}");
    let channel = |number: usize| if number % 50 == 49 { "news.too" } else { "news" };
    let pipeline: Vec<u8> = (0..600).flat_map(|number| encode(&["PUBLISH", channel(number), &text(number)])).collect();
    let mut publisher = node.connect();
    publisher.send(&pipeline);
    for number in 0..600 {
        assert_eq!(publisher.reply(), ":4\r\n");
        for (client, kind) in &mut clients {
            let message = client.reply();
            assert!(message[0] == *kind && message.ends_with(&make_bulk(text(number).as_bytes())), "{number}");
        }
    }
}

#[test]
fn large_arguments_match_redis() {
    let [one, other] = [1, 2].map(make_value);
    let commands: [&[&[u8]]; 16] = [
        &[b"SET", b"a", &one, b"EX", b"1000"],
        &[b"APPEND", b"a", &other],
        &[b"MSET", b"b", &one, b"c", &other, b"d", b""],
        &[b"SET", &other, &one],
        &[b"GET", &other],
        &[b"MULTI"],
        &[b"SET", b"e", &other],
        &[b"EXEC"],
        &[b"CLIENT", b"PAUSE", b"200", b"WRITE"],
        &[b"SET", b"b", &other, b"GET"],
        &[b"RPUSH", b"list", b"", &one, b""],
        &[b"EVAL", b"return redis.call('set', KEYS[1], ARGV[1])", b"1", b"f", &one],
        &[b"SET", b"g", &one, b"NONSENSE"],
        &[b"LRANGE", b"list", b"0", b"-1"],
        &[b"MGET", b"a", b"b", b"c", b"d", b"e", b"f", b"g"],
        &[b"ECHO", &one],
    ];
    let broken = [b"*3\r\n$4\r\nECHO\r\n", &make_bulk(&one)[..], b"x\r\n"].concat();
    let replies_of = |node: Node| {
        let mut client = node.connect();
        client.send(&commands.map(encode).concat());
        let replies = commands.map(|_| client.reply().to_vec());
        client.send(&broken);
        (replies, client.reply().to_vec())
    };
    let expected = replies_of(Node::redis(&[]));
    for cores in ["1", "3"] {
        assert!(replies_of(Node::start(&["--data-cores", cores])) == expected, "{cores} cores");
    }
}

#[test]
pub fn split_commands_run_in_order_until_quit() {
    let value = make_value(0);
    let lengths = || (0..400).map(|index| 500 + index * 397 % 30_000);
    let append = |length: usize| encode(&[b"APPEND", &b"a"[..], &value[..length]]);
    let pipeline = [lengths().flat_map(append).collect(), encode(&["QUIT"]), append(5000)].concat();
    for cores in ["1", "3"] {
        let node = Node::start(&["--data-cores", cores]);
        let (mut client, mut expected) = (node.connect(), Vec::new());
        client.send(&pipeline);
        for length in lengths() {
            expected.extend_from_slice(&value[..length]);
            assert_eq!(client.reply(), format!(":{}\r\n", expected.len()).as_str());
        }
        assert!(*node.connect().run("GET a") == make_bulk(&expected), "{cores} cores");
    }
}

#[test]
pub fn partial_large_arguments_are_isolated_and_discarded_on_disconnect() {
    let node = Node::start(&["--data-cores", "2"]);
    let mut clients: Vec<(Client, Vec<u8>)> = (0..12)
        .map(|seed| (node.connect(), encode(&[b"SET", &[seed][..], &make_value(seed), b"EX", b"1000"])))
        .collect();
    let mut admin = node.connect();
    const HEAD: &str = "*5\r\n$3\r\nSET\r\n$1\r\nk\r\n$3000000\r\n";
    // Wait until the node has read each chunk before sending the next, so that every client has a partially received value.
    for chunk in [0..100_000, 100_000..100_001, 100_001..2_000_000] {
        clients.iter_mut().for_each(|(client, command)| client.send(&command[chunk.clone()]));
        let has_all = |line: &&str| line.contains(&format!("qbuf={} ", chunk.end - HEAD.len()));
        eventually("the node has read all chunks", || {
            admin.run("CLIENT LIST").text().lines().filter(has_all).count() == 12
        });
    }
    clients.truncate(8);
    for (seed, (client, command)) in (0..).zip(&mut clients) {
        client.send(&[&command[2_000_000..], &encode(&[b"GET", &[seed][..]])].concat());
        assert_eq!(client.reply(), "+OK\r\n");
        assert!(*client.reply() == make_bulk(&make_value(seed)), "client {seed}");
        client.send(&command[..200_000]);
    }
    eventually("four clients have disconnected", || admin.run("INFO clients").contains("connected_clients:9\r"));
    assert_eq!([admin.run("CLIENT KILL TYPE normal").int(), admin.run("DBSIZE").int()], [8, 8]);
    assert!(clients.iter_mut().all(|(client, _)| client.try_call(&["PING"]).is_err()));
}

#[test]
fn large_argument_counts_toward_query_buffer_limit() {
    let node = Node::start(&["--client-query-buffer-limit", "2mb"]);
    assert!(node.connect().try_call(&[b"SET", &b"a"[..], &make_value(0)]).is_err());
    assert!(node.connect().run("INFO stats").contains("client_query_buffer_limit_disconnections:1"));
}

#[test]
fn long_similar_strings_are_interned_correctly() {
    const READ: &str = "local documents, seen = redis.call('lrange', KEYS[1], 0, -1), {} \
        for index, document in ipairs(documents) do seen[document] = index end \
        collectgarbage() \
        assert(seen[documents[7]:sub(1, 40) .. documents[7]:sub(41)] == 7) \
        return #documents";
    let node = Node::start(&["--data-cores", "1"]);
    let mut client = node.connect();
    // These strings would all collide in stock Lua: it hashes only every 18th of their 550 bytes, counting from the end, and so
    // misses the number at the start.
    let documents = (0..20_000).map(|number| format!("{number:x<550}"));
    client.call(&["RPUSH".to_owned(), "key".to_owned()].into_iter().chain(documents).collect::<Vec<_>>());
    assert_eq!(client.call(&["EVAL", READ, "1", "key"]).int(), 20_000);
}
