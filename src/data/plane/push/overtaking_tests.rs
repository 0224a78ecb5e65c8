//! A push message that overtakes a reply is never taken for that reply, and never hides that the reply is stale.

use crate::message::{Message, Notice, ThreadId};
use crate::testing::{Node, encode};
use coreslot_contract::ack_policy::{AckPolicy, Shortfall};
use coreslot_contract::settings::Settings;
use coreslot_resp::frame::first_length;

fn frames(mut bytes: &[u8]) -> Vec<String> {
    let next = || bytes.split_off(..first_length(bytes)).filter(|frame| !frame.is_empty());
    std::iter::from_fn(next).map(|frame| String::from_utf8_lossy(frame).into()).collect()
}

#[test]
fn an_unconfirmed_write_fails_whatever_message_precedes_its_reply() {
    // Each command with what completes it. The last ones wait for locks instead of a key.
    const WRITES: [(&str, &str); 10] = [
        ("BLPOP $ 0", "RPUSH $ x"),
        ("BRPOP $ other 0", "RPUSH $ x"),
        ("BLMPOP 0 1 $ LEFT", "RPUSH $ x"),
        ("BLMOVE $ other LEFT LEFT 0", "RPUSH $ x"),
        ("BRPOPLPUSH $ other 0", "RPUSH $ x"),
        ("BZPOPMIN $ 0", "ZADD $ 1 x"),
        ("BZPOPMAX $ 0", "ZADD $ 1 x"),
        ("BZMPOP 0 1 $ MIN", "ZADD $ 1 x"),
        ("MSETNX $ 1 other 1", "PING"),
        ("EVAL return\tredis.call('incr',ARGV[1]..'') 0 $", "PING"),
    ];
    let sizes = [1, 5000, 20_000, 600_000];
    for (core, patterns) in [(0, 0), (0, 1), (1, 0), (1, 2)] {
        for (size, (write, wake)) in sizes.into_iter().flat_map(|size| WRITES.map(|it| (size, it))) {
            let ack_policy = AckPolicy { replicas: 1, ..AckPolicy::default() };
            let mut node = Node::new(2, 1, Settings { ack_policy, ..Settings::default() });
            let [client, neighbour, publisher, waker] = [0, 0, 0, 1].map(|core| node.connect(core));
            let (key, payload) = (node.key_of(core), "m".repeat(size));
            node.call(client, "HELLO 3");
            node.call(client, "SUBSCRIBE news");
            for pattern in &["n*", "*s"][..patterns] {
                node.call(neighbour, &format!("PSUBSCRIBE {pattern}"));
            }
            node.send(client, &encode(&write.replace('$', &key)));
            let overtakes = node.planes[0].clients[client.client.index].stall.is_some();
            if write.starts_with('B') {
                node.settle();
            }
            node.planes[0].received(
                publisher.client.index,
                &encode(&format!("PUBLISH news {payload}")),
                &Default::default(),
            );
            node.settle();
            node.call(waker, &wake.replace('$', &key));
            for ticket in 1..4 {
                let failed = Notice::Confirmed(ticket, Err(Shortfall::Replicas(0, 1)));
                node.send_from_bus(ThreadId(0), Message::Notice(failed));
            }
            node.settle();
            let mut output = frames(&node.take_replies(client));
            output.rotate_left(usize::from(!overtakes));
            let case = format!("{write} on core {core}, {size} bytes, {patterns} patterns");
            assert_eq!(output.len(), 2, "{case}");
            assert!(output[0] == format!(">3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n${size}\r\n{payload}\r\n"), "{case}");
            assert!(output[1].starts_with("-UNCONFIRMED"), "{case}: {}", output[1]);
        }
    }
}

#[test]
fn a_woken_read_is_invalidated_by_any_later_write() {
    for (seed, stream_core, writer_core) in (0..27).map(|seed| (seed, seed as usize % 3, seed as usize / 3 % 3)) {
        for is_pipelined in [false, true] {
            let mut node = Node::new(3, seed, Settings::default());
            let [reader, writer] = [0, writer_core].map(|core| node.connect(core));
            let (key, other) = (node.key_of(stream_core), node.key_of((stream_core + 1) % 3));
            node.call(reader, "HELLO 3");
            node.call(reader, "CLIENT TRACKING ON");
            node.call(reader, &format!("XREAD BLOCK 0 STREAMS {key} 0"));
            let lines = [format!("XADD {key} 1-1 f v"), format!("GET {other}"), format!("XADD {key} 2-1 f v")];
            if is_pipelined {
                node.send(writer, &lines.map(|line| encode(&line)).concat());
                node.settle();
            } else {
                lines.iter().for_each(|line| _ = node.call(writer, line));
            }
            let output = frames(&node.take_replies(reader));
            let kinds = String::from_iter(output.iter().map(|frame| &frame[..1]));
            assert!(if is_pipelined { kinds.ends_with("%>") } else { kinds == ">%>" }, "seed {seed}: {output:?}");
        }
    }
}
