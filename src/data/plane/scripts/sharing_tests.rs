//! Scripts lock no more stores than they need, whatever other clients do, and no reader sees half of one.

use crate::testing::{Node, encode, encode_args, replies};
use coreslot_contract::settings::Settings;

fn cluster(cores: usize, seed: u64) -> Node {
    Node::new(cores, seed, Settings { cluster_enabled: true, ..Settings::default() })
}

fn pipeline(lines: impl IntoIterator<Item = String>) -> Vec<u8> {
    lines.into_iter().flat_map(|line| encode(&line)).collect()
}

/// Runs the node for a while. Returns how often the store of `core` has left it.
fn count_grants(node: &mut Node, core: usize) -> usize {
    let (mut grants, mut was_away) = (0, false);
    for _ in 0..3000 {
        node.turn();
        let plane = &mut node.planes[core];
        let is_away = plane.stores.at(plane.options.core).is_none() && !plane.stores.is_home_withdrawn();
        grants += usize::from(is_away && !was_away);
        was_away = is_away;
    }
    grants
}

#[test]
fn pipelines_never_make_a_script_lock_another_store() {
    const SCRIPT: &str = "EVAL return\tredis.call('incr','{'..KEYS[1]..'}n') 1";
    for (seed, other) in (0..60).zip(["GET $", "SET $ 1", "EXISTS $", "MGET $ {$}x", "WATCH $"].into_iter().cycle()) {
        let mut node = cluster(4, seed);
        let keys = [0, 1, 2, 3].map(|core| node.key_of(core));
        let callers = [0, 1, 2].map(|core| node.connect(core));
        let readers = [(); 2].map(|()| {
            let core = node.draw(4);
            node.connect(core)
        });
        for _ in 0..5 {
            for reader in readers {
                node.post(reader, pipeline(keys.iter().map(|key| other.replace('$', key))), false);
            }
            for caller in callers {
                let key = &keys[node.draw(3)];
                node.post(caller, encode(&format!("{SCRIPT} {key}")), false);
            }
        }
        // No script has a key of the last core.
        assert_eq!(count_grants(&mut node, 3), 0, "{other} with seed {seed}");
        for caller in callers {
            let counts = replies(&node.take_replies(caller));
            assert!(counts.len() == 5 && counts.iter().all(|count| count.starts_with(':')), "{counts:?}");
        }
        node.assert_idle();
    }
}

#[test]
fn a_script_restarts_at_most_once_for_rounds() {
    // The loop suspends the script before its first write.
    const SCRIPT: &str = "EVAL for\ti=1,1e5\tdo\tend\treturn\tredis.call('incr','{'..KEYS[1]..'}n') 1";
    let mut restarts = 0;
    for seed in 0..12 {
        let settings = Settings { cluster_enabled: true, busy_reply_threshold: 0, ..Settings::default() };
        let mut node = Node::slow(3, seed, settings);
        let keys = [0, 1, 2].map(|core| node.key_of(core));
        let [caller, readers @ ..] = [seed as usize % 2, 0, 1, 2].map(|core| node.connect(core));
        node.post(caller, encode(&format!("{SCRIPT} {}", keys[0])), false);
        for turn in 0..3000 {
            if turn % 10 == 0 {
                node.post(readers[turn % 3], pipeline(keys.iter().map(|key| format!("GET {key}"))), false);
            }
            node.turn();
        }
        assert_eq!(node.take_replies(caller), b":1\r\n");
        let runs = node.planes[0].scripts.begun;
        assert!(runs <= 2, "{runs} runs with seed {seed}");
        restarts += runs - 1;
    }
    assert!(restarts > 0, "no script met a round");
}

#[test]
fn no_reader_sees_half_of_a_script_that_locks_late() {
    const MOVE: &str = "EVAL redis.call('del',KEYS[1])redis.call('set',ARGV[1]..'',1) 1";
    let readers = ["DBSIZE", "KEYS *", "EXISTS $new;EXISTS $old", "EXISTS $old;EXISTS $new", "RANDOMKEY"];
    for (seed, reader) in (0..1000).zip(readers.into_iter().cycle()) {
        let mut node = cluster(3, seed);
        let (old, new) = (node.key_of(0), node.key_of(1));
        let [caller, client] = [(); 2].map(|()| {
            let core = node.draw(3);
            node.connect(core)
        });
        node.call(caller, &format!("SET {old} 1"));
        node.post(caller, encode(&format!("{MOVE} {old} {new}")), false);
        let lines = pipeline(reader.split(';').map(|line| line.replace("$old", &old).replace("$new", &new)));
        for _ in 0..6 {
            node.post(client, lines.clone(), false);
            (0..node.draw(4)).for_each(|_| _ = node.turn());
        }
        node.settle();
        let seen = replies(&node.take_replies(client));
        // Whether each reply shows that the script has run, unless it cannot tell.
        let after = reader.split(';').cycle().zip(&seen).filter_map(|(line, reply)| match line {
            "EXISTS $old" => Some(reply == ":0\r\n"),
            "EXISTS $new" => Some(reply == ":1\r\n"),
            _ => {
                assert!([":1\r", "*1\r", "$2\r"].contains(&&reply[..3]), "{line} with seed {seed}: {reply}");
                None
            }
        });
        assert!(after.is_sorted(), "{reader} with seed {seed}: {seen:?}");
        node.assert_idle();
    }
}

#[test]
fn scripts_with_different_keys_share_their_locks() {
    const SCRIPT: &str = "EVAL for\ti=1,4\tdo\tredis.call('incr',KEYS[i])\tend 4";
    for seed in 0..10 {
        let mut node = Node::new(4, seed, Settings::default());
        let clients = [0; 8].map(|core| node.connect(core));
        node.call(clients[0], &format!("{SCRIPT} a b c d"));
        for client in clients {
            // The first script needs several cores, so that its pipeline begins with a lock request.
            let first = node.key_of(1 + client.client.index.0 as usize % 3);
            let mut lines = vec![format!("{SCRIPT} a b {first} {}", node.key_of(0))];
            lines.extend(
                (1..16).map(|_| SCRIPT.to_owned() + &[(); 4].map(|()| format!(" k{}", node.draw(100))).concat()),
            );
            node.planes[0].received(client.client.index, &pipeline(lines), &Default::default());
        }
        assert_eq!(count_grants(&mut node, 3), 1);
        clients.into_iter().for_each(|client| assert_eq!(replies(&node.take_replies(client)).len(), 16));
    }
}

#[test]
fn a_suspended_script_keeps_only_the_locks_that_it_needs() {
    let mut node = Node::slow(4, 1, Settings { busy_reply_threshold: 0, ..Settings::default() });
    let [caller, renamer, reader] = [0, 0, 3].map(|core| node.connect(core));
    let [first, second, third] = [1, 2, 3].map(|core| node.key_of(core));
    let script = format!("EVAL redis.call('mget',KEYS[1],KEYS[2])while\tARGV[1]\tdo\tend 2 {first} {second}");
    node.call(caller, &script);
    for (client, line) in [(renamer, format!("RENAME {second} {third}")), (caller, script + " loop")] {
        node.planes[0].received(client.client.index, &encode(&line), &Default::default());
    }
    (0..200).for_each(|_| _ = node.turn());
    node.send(reader, &encode(&format!("GET {third}")));
    assert_eq!(node.take_replies(reader), b"$-1\r\n");
    assert!(node.planes[0].scripts.wants_time());
    assert_eq!(node.call(reader, "SCRIPT KILL"), "+OK\r\n");
    node.assert_idle();
}

#[test]
fn a_pipelined_function_keeps_its_place_while_its_library_is_replaced() {
    let library = |more: &str| {
        let body = format!("{more} return redis.call('incr', keys[1])");
        encode_args(&[
            "FUNCTION",
            "LOAD",
            "REPLACE",
            &format!("#!lua name=a\nredis.register_function('f', function(keys) {body} end)"),
        ])
    };
    for seed in 0..300 {
        let mut node = Node::new(3, seed, Settings { cluster_enabled: seed % 2 == 0, ..Settings::default() });
        let [client, admin] = [0, seed as usize % 3].map(|core| node.connect(core));
        let keys = [1, 2].map(|core| node.key_of(core));
        node.send(admin, &library(""));
        node.settle();
        let calls = pipeline(keys.iter().flat_map(|key| [format!("FCALL f 1 {key}"), format!("INCR {key}")]));
        node.send(client, &calls);
        node.settle();
        node.post(admin, library("redis.call('dbsize')"), false);
        for _ in 0..4 {
            node.post(client, calls.clone(), false);
            (0..node.draw(8)).for_each(|_| _ = node.turn());
        }
        node.settle();
        let expected = (0..5).flat_map(|round| [1, 2, 1, 2].map(|step| format!(":{}\r\n", 2 * round + step)));
        assert_eq!(replies(&node.take_replies(client)), Vec::from_iter(expected), "seed {seed}");
    }
}
