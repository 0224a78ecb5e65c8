//! Malformed input gets the same reply as from Redis, and does not affect other clients.

use crate::common::Node;
use crate::common::client::{Client, encode};
use crate::common::differential::assert_same_bytes;

/// A well-behaved client that must be unaffected by the input of other clients.
struct Bystander(Client);

impl Bystander {
    fn of(node: &Node) -> Bystander {
        let mut client = node.connect();
        assert_eq!(client.call(&["SET", "bystander", "untouched"]), "+OK\r\n");
        Bystander(client)
    }

    fn assert_unaffected(&mut self) {
        assert_eq!(self.0.call(&["GET", "bystander"]), "$9\r\nuntouched\r\n");
    }
}

fn assert_answered_like_redis(args: &[&str], inputs: &[&[u8]]) {
    let redis = Node::redis(args);
    for cores in ["1", "3"] {
        let node = Node::start(&[&["--data-cores", cores], args].concat());
        for input in inputs {
            assert_same_bytes(&redis, &node, input);
        }
    }
}

#[test]
fn malformed_requests_get_the_error_that_redis_gives() {
    assert_answered_like_redis(
        &[],
        &[
            b"*3\r\n$3\r\nSET\r\n$1\r\nx\r\nfooz\r\n",
            b"*1\r\n:1\r\n",
            b"*1\r\n+PING\r\n",
            b"*1\r\n\r\n",
            b"*1\r\nPING\r\n",
            b"*2\r\n$4\r\nECHO\r\n*1\r\n$1\r\nx\r\n",
            b"*1\r\n$4\r\nPINGxx",
            b"*1\r\n$4\r\nPING\n\r",
        ],
    );
}

#[test]
fn invalid_lengths_match_redis_errors() {
    assert_answered_like_redis(
        &[],
        &[
            b"*3\r\n$3\r\nSET\r\n$1\r\nx\r\n$-10\r\n",
            b"*3\r\n$3\r\nSET\r\n$1\r\nx\r\n$-1\r\n",
            b"*3\r\n$3\r\nSET\r\n$1\r\nx\r\n$2000000000\r\n",
            b"*3\r\n$3\r\nSET\r\n$1\r\nx\r\n$536870913\r\n",
            b"*3\r\n$3\r\nSET\r\n$1\r\nx\r\n$99999999999999999999999\r\n",
            b"*3\r\n$3\r\nSET\r\n$1\r\nx\r\n$9223372036854775807\r\n",
            b"*3\r\n$3\r\nSET\r\n$1\r\nx\r\n$9223372036854775808\r\n",
            b"*3\r\n$3\r\nSET\r\n$1\r\nx\r\n$-9223372036854775808\r\n",
            b"*3\r\n$3\r\nSET\r\n$1\r\nx\r\n$blabla\r\n",
            b"*3\r\n$3\r\nSET\r\n$1\r\nx\r\n$\r\n",
            b"*3\r\n$3\r\nSET\r\n$1\r\nx\r\n$+3\r\nabc\r\n",
            b"*3\r\n$3\r\nSET\r\n$1\r\nx\r\n$03\r\nabc\r\n",
            b"*3\r\n$3\r\nSET\r\n$1\r\nx\r\n$ 3\r\nabc\r\n",
            b"*3000000000\r\n",
            b"*1048577\r\n",
            b"*2147483648\r\n",
            b"*99999999999999999999999\r\n",
            b"*9223372036854775807\r\n",
            b"*-9223372036854775808\r\n",
            b"*blah\r\n",
            b"*\r\n",
            b"*+1\r\n$4\r\nPING\r\n",
            b"*01\r\n$4\r\nPING\r\n",
            b"*1.5\r\n",
        ],
    );
}

#[test]
fn empty_and_negative_length_requests_are_ignored() {
    assert_answered_like_redis(
        &[],
        &[
            b"\r\n",
            b"\r\n\r\n\n\n",
            b"*0\r\n",
            b"*-1\r\n",
            b"*-10\r\n",
            b"*1\r\n$0\r\n\r\n",
            b"*2\r\n$0\r\n\r\n$0\r\n\r\n",
            b"*0\r\n*1\r\n$4\r\nPING\r\n*-3\r\n*1\r\n$4\r\nPING\r\n",
        ],
    );
}

#[test]
fn inline_commands_are_parsed_like_redis_parses_them() {
    assert_answered_like_redis(
        &[],
        &[
            b"PING\r\n",
            b"PING\n",
            b"  PING  \r\n",
            b"\t PING \t\r\n",
            b"ECHO \"two words\"\r\n",
            b"ECHO 'single \\' quote'\r\n",
            b"ECHO \"\\x41\\n\\\"\"\r\n",
            b"ECHO \"\"\r\n",
            b"ECHO \"unbalanced\r\n",
            b"ECHO 'unbalanced\r\n",
            b"ECHO \"a\"b\r\n",
            b"SET \"\"\"x\"\"\"\r\n",
            b"NOSUCHCOMMAND with 'some args'\r\n",
            b"\xff\xfe\xfd\r\n",
            b"GET / HTTP/1.1\r\n",
            b"POST / HTTP/1.1\r\n",
            b"Host: example\r\n",
        ],
    );
}

/// Redis never replies to this input, because its search for the newline stops at the NUL byte.
#[test]
fn inline_commands_accept_nul_bytes() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    client.send(b"ECHO a\x00b\r\n\x00\r\n");
    assert_eq!(client.reply(), "$3\r\na\0b\r\n");
    assert_eq!(client.reply(), "-ERR unknown command '', with args beginning with: \r\n");
}

#[test]
fn unterminated_lines_are_rejected_at_64_kib() {
    let long = |start: &str, length: usize| [start.as_bytes(), &vec![b'1'; length]].concat();
    let redis = Node::redis(&[]);
    for cores in ["1", "3"] {
        let node = Node::start(&["--data-cores", cores]);
        let mut bystander = Bystander::of(&node);
        for start in ["*", "*1\r\n$", "inline"] {
            let [expected, found] = [&redis, &node].map(|server| {
                let mut client = server.connect();
                let _ = client.try_send(&long(start, 70_000));
                client.read_to_end()
            });
            assert_eq!(expected, found, "start {start:?}");
            bystander.assert_unaffected();
        }
    }
}

#[test]
fn requests_before_auth_have_tight_limits() {
    assert_answered_like_redis(
        &["--requirepass", "secret"],
        &[
            b"*11\r\n",
            b"*100\r\n",
            b"*1\r\n$16385\r\n",
            b"*1\r\n$536870912\r\n",
            b"PING\r\n",
            b"GET x\r\n",
            b"AUTH wrong\r\n",
            b"AUTH default secret\r\nPING\r\n",
            b"HELLO 3\r\n",
            b"NOSUCHCOMMAND\r\n",
        ],
    );
}

#[test]
fn declared_bulk_length_does_not_consume_memory() {
    const ANNOUNCED: &[u8] = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$536870912\r\nonly this";
    let node = Node::start(&["--data-cores", "2"]);
    let mut bystander = Bystander::of(&node);
    let before = node.resident_bytes();
    let mut announcers: Vec<Client> = (0..50).map(|_| node.connect()).collect();
    for announcer in &mut announcers {
        announcer.send(ANNOUNCED);
    }
    bystander.assert_unaffected();
    let grown = node.resident_bytes().saturating_sub(before);
    assert!(grown < 64 << 20, "50 clients that sent 9 bytes each cost {grown} bytes");
    drop(announcers);
    bystander.assert_unaffected();
    assert_eq!(bystander.0.call(&["EXISTS", "k"]), ":0\r\n");
}

#[test]
fn many_empty_arrays_are_ignored() {
    let node = Node::start(&["--data-cores", "2"]);
    let mut bystander = Bystander::of(&node);
    for empty_request in ["*0\r\n", "*-1\r\n", "\r\n"] {
        let mut client = node.connect();
        client.send(empty_request.repeat(100_000).as_bytes());
        assert_eq!(client.call(&["PING"]), "+PONG\r\n");
        bystander.assert_unaffected();
    }
}

#[test]
fn deeply_nested_arrays_close_only_that_connection() {
    let node = Node::start(&["--data-cores", "2"]);
    let mut bystander = Bystander::of(&node);
    let mut client = node.connect();
    let _ = client.try_send("*1\r\n".repeat(100_000).as_bytes());
    assert!(client.read_to_end().starts_with(b"-ERR Protocol error: expected '$', got '*'\r\n"));
    bystander.assert_unaffected();
}

#[test]
fn half_closed_connection_gets_pending_replies() {
    let node = Node::start(&["--data-cores", "2"]);
    let mut bystander = Bystander::of(&node);
    let mut whole = node.connect();
    whole.send(&encode(&["SET", "half", "closed"]));
    assert_eq!(whole.reply(), "+OK\r\n");
    whole.half_close();
    assert_eq!(whole.read_to_end(), "");
    // Commands that involve other cores also get their replies.
    let mut pipelined = node.connect();
    let lines = ["SET a 1", "SET b 2", "MGET a b c", "GET b", "PING"];
    pipelined.send(&lines.iter().flat_map(|line| encode(&line.split(' ').collect::<Vec<_>>())).collect::<Vec<u8>>());
    pipelined.half_close();
    let replies = "+OK\r\n+OK\r\n*3\r\n$1\r\n1\r\n$1\r\n2\r\n$-1\r\n$1\r\n2\r\n+PONG\r\n";
    assert_eq!(pipelined.read_to_end(), replies);
    let mut cut = node.connect();
    cut.send(b"*3\r\n$3\r\nSET\r\n$4\r\nhalf\r\n$6\r\nnev");
    cut.half_close();
    assert_eq!(cut.read_to_end(), "");
    assert_eq!(bystander.0.call(&["GET", "half"]), "$6\r\nclosed\r\n");
    bystander.assert_unaffected();
}

#[test]
fn node_survives_disconnects_mid_pipeline() {
    let node = Node::start(&["--data-cores", "3"]);
    let mut bystander = Bystander::of(&node);
    let pipeline: Vec<u8> = (0..1000).flat_map(|i| encode(&["SET", &format!("key:{i}"), "value"])).collect();
    for cut in (1..pipeline.len()).step_by(997) {
        let mut client = node.connect();
        client.send(&pipeline[..cut]);
        drop(client);
    }
    bystander.assert_unaffected();
}

#[test]
fn request_is_parsed_byte_by_byte() {
    let node = Node::start(&["--data-cores", "2"]);
    let mut client = node.connect();
    let requests = [encode(&["SET", "slow", "sender"]), encode(&["GET", "slow"])].concat();
    for byte in requests.chunks(1) {
        client.send(byte);
    }
    assert_eq!(client.reply(), "+OK\r\n");
    assert_eq!(client.reply(), "$6\r\nsender\r\n");
}

#[test]
fn a_client_that_reads_no_replies_is_closed_at_its_output_limit() {
    let node = Node::start(&["--data-cores", "2", "--client-output-buffer-limit", "normal 2mb 0 0"]);
    let mut bystander = Bystander::of(&node);
    bystander.0.call(&[&b"SET"[..], b"big", &vec![b'x'; 1 << 20]]);
    let mut greedy = node.connect();
    let requests = 200;
    greedy.send(&encode(&["GET", "big"]).repeat(requests));
    bystander.assert_unaffected();
    assert!(greedy.read_to_end().len() < requests << 20, "the client got more than its limit allows");
    bystander.assert_unaffected();
}

#[test]
fn random_input_does_not_affect_other_clients() {
    const PROTOCOL: &[u8] = b"*$\r\n0123-:+ ";
    let node = Node::start(&["--data-cores", "3"]);
    let mut bystander = Bystander::of(&node);
    let mut state = 0x9e37_79b9_7f4a_7c15_u64; // A fixed seed makes the input reproducible.
    for round in 0..200 {
        let garbage: Vec<u8> = (0..1000)
            .map(|_| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                // Half the bytes are RESP syntax characters, so that parsing gets past the first byte.
                if state >> 63 == 0 { PROTOCOL[(state >> 33) as usize % PROTOCOL.len()] } else { (state >> 40) as u8 }
            })
            .collect();
        let mut client = node.connect();
        let _ = client.try_send(&garbage);
        if round % 2 == 0 {
            client.half_close();
        }
        drop(client);
        bystander.assert_unaffected();
    }
}
