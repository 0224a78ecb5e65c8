//! Tests the number of turns that multi-key commands take, and what input sees that arrives during a lock request.

use crate::testing::{Node, count_replies, encode, encode_args, replies};
use coreslot_contract::settings::Settings;
use coreslot_slot::Slot;

/// Returns one key owned by each core.
fn keys<const CORES: usize>(node: &Node) -> [String; CORES] {
    let core_of = |key: &String| node.planes[0].routes.owners().of(Slot::of_key(key.as_bytes())).index();
    std::array::from_fn(|core| (0..).map(|number| format!("k{number}")).find(|key| core_of(key) == core).unwrap())
}

#[test]
fn a_pipeline_of_multi_key_commands_takes_one_round_trip() {
    let mut node = Node::new(4, 1, Settings::default());
    let ([a, b, c, d], client) = (keys(&node), node.connect(0));
    let lines = format!("MSET {b} 1 {c} 2;GET {a};MULTI;INCR {d};INCR {a};EXEC;DEL {a} {b};EXISTS {c} {d}");
    node.send(client, &Vec::from_iter(lines.split(';').flat_map(encode)));
    // Core 0 takes one turn for its own parts, and one for the replies.
    [0, 3, 2, 1, 0].into_iter().for_each(|core| node.whole_turn(core));
    assert_eq!(count_replies(&node.take_replies(client)), 8);
}

#[test]
fn input_that_arrives_during_the_catch_up_sees_later_writes() {
    let mut node = Node::new(4, 1, Settings::default());
    let ([_, b, c, d], reader, writer, observer) = (keys(&node), node.connect(0), node.connect(3), node.connect(3));
    node.send(reader, &encode(&format!("SUNION {b} {c}")));
    [1, 2].into_iter().for_each(|core| node.whole_turn(core));
    // This forwarded GET arrives after the locks were granted, which forces core 0 to send the shards back to catch up.
    let other = node.connect(3);
    node.send(other, &encode(&format!("GET {c}")));
    node.whole_turn(0);
    node.send(writer, &[format!("SET {b} 1"), format!("SET {d} 1")].map(|line| encode(&line)).concat());
    node.whole_turn(3);
    node.send(observer, &encode(&format!("GET {d}")));
    assert_eq!(node.take_replies(observer), b"$1\r\n1\r\n");
    node.send(reader, &encode(&format!("EXISTS {b} {c}")));
    node.settle();
    assert_eq!(replies(&node.take_replies(reader)), replies(b"*0\r\n:1\r\n"));
}

#[test]
fn scripts_that_share_locks_stay_atomic_and_in_order() {
    const SCRIPT: &str = "local n = redis.call('incr', KEYS[1]) for i = 1, ARGV[1] do end \
                          return n - redis.call('incr', KEYS[2]) + 1000 * redis.call('incr', KEYS[3])";
    for seed in 0..20 {
        let mut node = Node::slow(4, seed, Settings::default());
        let [a, b, c, _] = keys(&node);
        let clients = [0, 0, 0, 3].map(|core| node.connect(core));
        for (number, client) in clients.into_iter().enumerate() {
            let own = format!("{{{c}}}{number}");
            let call = |loops: &str| encode_args(&["EVAL", SCRIPT, "3", &a, &b, &own, loops]);
            node.send(client, &["1", "30000", "1", "1"].map(call).concat());
        }
        node.settle();
        for client in clients {
            assert_eq!(node.take_replies(client), b":1000\r\n:2000\r\n:3000\r\n:4000\r\n");
        }
        node.assert_idle();
    }
}

#[test]
fn a_long_script_holds_only_its_own_shards() {
    for is_pipelined in [false, true] {
        let mut node = Node::slow(4, 1, Settings::default());
        let [a, b, c, d] = keys(&node);
        let [wide, other, reader] = [0, 0, 3].map(|core| node.connect(core));
        let script = encode_args(&["EVAL", "redis.call('get', KEYS[1]) for i = 1, 3e7 do end", "2", &a, &b]);
        let sinter = encode_args(&["SINTER", &a, &b, &c, &d]);
        let scripted = if is_pipelined { wide } else { other };
        node.post(wide, if is_pipelined { [&sinter[..], &script].concat() } else { sinter }, false);
        if !is_pipelined {
            node.post(other, script, false);
        }
        (0..200).for_each(|_| _ = node.turn());
        node.post(reader, encode_args(&["GET", &d]), false);
        (0..100).for_each(|_| _ = node.turn());
        assert_eq!(node.take_replies(reader), b"$-1\r\n");
        assert!(!node.take_replies(scripted).ends_with(b"$-1\r\n"), "the script has already finished");
    }
}
