//! A pipeline across cores gives the replies of a single core, and WATCH and SCAN continue it.

use crate::testing::{Node, count_replies, encode, encode_args, replies};
use bumpalo::Bump;
use coreslot_command::arbitrary::{self, Choices};
use coreslot_command::spec::{self, flag};
use coreslot_contract::settings::Settings;

fn pipeline(lines: &str) -> Vec<u8> {
    lines.split(';').flat_map(encode).collect()
}

/// Runs a pipeline on core 0 of a node with 2000 keys, and returns its replies.
fn run(cores: usize, seed: u64, lines: &str) -> Vec<String> {
    let mut node = Node::new(cores, seed, Settings::default());
    let client = node.connect(0);
    node.call(client, &format!("MSET{}", String::from_iter((0..2000).map(|number| format!(" k{number} 1")))));
    node.send(client, &pipeline(lines));
    node.settle();
    let result = replies(&node.take_replies(client));
    node.call(client, "UNWATCH");
    node.assert_idle();
    result
}

#[test]
fn watches_and_reads_take_one_round_trip() {
    let mut node = Node::new(4, 1, Settings::default());
    let client = node.connect(0);
    let [b, c] = [1, 2].map(|core| node.key_of(core));
    node.send(client, &pipeline(&format!("WATCH {b};GET {b};WATCH {c} {c};GET {c}")));
    [0, 2, 1, 0].into_iter().for_each(|core| node.whole_turn(core));
    assert_eq!(count_replies(&node.take_replies(client)), 4);
}

#[test]
fn pipelined_watches_act_as_on_one_core() {
    let steps = ["WATCH k1", "WATCH k2 k2", "WATCH k1 k3", "UNWATCH", "INCR k1", "INCR k2", "MULTI;DISCARD", "RESET"];
    for seed in 0..steps.len().pow(3) {
        let chosen = [1, 8, 64].map(|digit| steps[seed / digit % steps.len()]).join(";");
        let lines = format!("WATCH k1;{chosen};MULTI;INCR k1;EXEC");
        let [many, one] = [4, 1].map(|cores| {
            let mut node = Node::new(cores, seed as u64, Settings::default());
            let client = node.connect(seed % cores);
            node.send(client, &pipeline(&lines));
            node.settle();
            node.assert_idle();
            replies(&node.take_replies(client))
        });
        assert_eq!(many, one, "{lines}");
    }
}

#[test]
fn a_client_that_leaves_during_a_watch_leaves_no_watcher() {
    let mut node = Node::new(4, 1, Settings::default());
    let client = node.connect(0);
    node.send(client, &pipeline(&format!("WATCH {}", node.key_of(1))));
    node.disconnect(client);
    node.settle();
    node.assert_idle();
}

#[test]
fn a_busy_script_refuses_a_batch_but_for_its_watches() {
    // The batch reaches the script's core before or after the script becomes busy.
    for (is_early, is_changed) in [(true, true), (true, false), (false, true), (false, false)] {
        let mut node = Node::slow(2, 1, Settings { busy_reply_threshold: 200, ..Settings::default() });
        let [caller, watcher, reader] = [1, 0, 0].map(|core| node.connect(core));
        let key = node.key_of(1);
        let script = "EVAL redis.call('get',KEYS[1])while\tARGV[1]\tdo\tend 1";
        node.call(caller, &format!("{script} {key}"));
        node.send(caller, &encode(&format!("{script} {key} loop")));
        while !is_early && !node.planes[1].has_busy_script() {
            node.whole_turn(1);
        }
        for (connection, name) in [(watcher, "WATCH"), (reader, "GET")] {
            node.planes[0].received(connection.client.index, &encode(&format!("{name} {key}")), &Bump::new());
        }
        node.whole_turn(0);
        node.whole_turn(1);
        while !node.planes[1].has_busy_script() {
            node.whole_turn(1);
        }
        node.whole_turn(0);
        assert!(node.take_replies(reader).starts_with(b"-BUSY"));
        assert_eq!(node.call(reader, "SCRIPT KILL"), "+OK\r\n");
        assert_eq!(node.take_replies(watcher), b"+OK\r\n");
        node.call(reader, &format!("SET {} 1", if is_changed { &key } else { "other" }));
        node.call(watcher, "MULTI");
        assert_eq!(node.call(watcher, "EXEC"), if is_changed { "*-1\r\n" } else { "*0\r\n" });
        node.assert_idle();
    }
}

#[test]
fn pipelined_scans_share_a_round_trip() {
    let mut node = Node::new(4, 1, Settings::default());
    let client = node.connect(1);
    node.call(client, &format!("MSET{}", String::from_iter((0..2000).map(|number| format!(" k{number} 1")))));
    let alone = ["SCAN 0", "SCAN 0 COUNT 3", "SCAN 0 COUNT 20"].map(|line| node.call(client, line));
    node.send(client, &pipeline("SCAN 0;SCAN 0 COUNT 3;SCAN 0 COUNT 20"));
    [1, 0, 1].into_iter().for_each(|core| node.whole_turn(core));
    assert_eq!(replies(&node.take_replies(client)), alone);
}

#[test]
fn a_page_that_is_fetched_ahead_goes_only_to_its_command() {
    let cursor = coreslot_storage::store::cursor_at(9000);
    let scans = ["COUNT 2", "COUNT 5000", "COUNT 0", "MATCH k1*", "COUNT 2"].map(|it| format!("SCAN {cursor} {it}"));
    let lines = format!("{};SELECT 1;{}", scans.join(";"), scans.join(";"));
    let separately = lines.replace(';', ";PING;");
    for seed in 0..4 {
        let expected = Vec::from_iter(run(4, seed, &separately).into_iter().step_by(2));
        assert_eq!(run(4, seed, &lines), expected);
    }
}

#[test]
fn a_client_can_watch_any_keys_and_then_kill_a_busy_script() {
    let placements: [&[usize]; 6] = [&[0], &[1], &[2], &[0, 1], &[1, 2], &[0, 1, 2]];
    for (seed, (cores, places)) in [1, 3].into_iter().flat_map(|cores| placements.map(|it| (cores, it))).enumerate() {
        for (script_keys, is_changed) in [(0, false), (0, true), (1, false), (1, true)] {
            let mut node = Node::slow(cores, seed as u64, Settings { busy_reply_threshold: 20, ..Settings::default() });
            let [caller, watcher, writer] = [1, 0, 2].map(|core| node.connect(core % cores));
            let keys = Vec::from_iter(places.iter().map(|core| node.key_of(core % cores)));
            // Without keys, the script holds all stores.
            let script = ["redis.call('get',ARGV[1]..'')", "redis.call('get',KEYS[1])"][script_keys];
            let key = node.key_of(1 % cores);
            node.send(caller, &encode(&format!("EVAL {script}while\ttrue\tdo\tend {script_keys} {key}")));
            while !node.planes.iter().all(|plane| plane.has_busy_script()) {
                node.turn();
            }
            for line in [format!("WATCH {}", keys.join(" ")), format!("WATCH {}", keys[0])] {
                node.send(watcher, &encode(&line));
                assert_eq!(node.take_replies(watcher), b"+OK\r\n", "{line} on {cores} cores");
            }
            assert_eq!(node.call(watcher, "SCRIPT KILL"), "+OK\r\n");
            node.call(writer, &format!("SET {} 1", if is_changed { keys.last().unwrap() } else { "other" }));
            node.call(watcher, "MULTI");
            assert_eq!(node.call(watcher, "EXEC"), if is_changed { "*-1\r\n" } else { "*0\r\n" });
            node.assert_idle();
        }
    }
}

#[test]
fn watches_that_are_dropped_before_a_script_is_busy_do_not_delay_its_kill() {
    for (drop, replies) in [("UNWATCH", "+OK\r\n"), ("RESET", "+RESET\r\n"), ("MULTI,DISCARD", "+OK\r\n+OK\r\n")] {
        let mut node = Node::slow(3, 1, Settings { busy_reply_threshold: 200, ..Settings::default() });
        let [caller, watcher] = [1, 0].map(|core| node.connect(core));
        let key = node.key_of(1);
        node.send(caller, &encode(&format!("EVAL redis.call('get',KEYS[1])while\ttrue\tdo\tend 1 {key}")));
        assert!(!node.planes[0].has_busy_script());
        let pipeline = format!("WATCH {key},{drop},SCRIPT KILL");
        node.send(watcher, &Vec::from_iter(pipeline.split(',').flat_map(encode)));
        while !node.planes[0].has_busy_script() {
            node.turn();
        }
        (0..100).for_each(|_| _ = node.turn());
        assert_eq!(String::from_utf8_lossy(&node.take_replies(watcher)), format!("+OK\r\n{replies}+OK\r\n"), "{drop}");
        node.assert_idle();
    }
}

#[test]
fn no_other_client_runs_between_the_commands_of_a_short_pipeline_on_one_core() {
    const INCREMENTS: [&str; 5] = [
        "INCR $",
        "INCRBY $ 1",
        "MSET {$}x 1;INCR $",
        "DEL {$}x {$}y;INCR $",
        "EVAL return\tredis.call('incr',KEYS[1]) 1 $",
    ];
    for seed in 0..200 {
        let mut node = Node::new(3, seed, Settings { cluster_enabled: seed % 2 == 0, ..Settings::default() });
        let clients = [0, 0, 1, 1, 2, 2].map(|core| node.connect(core));
        let keys = [0, 1, 2].map(|core| node.key_of(core));
        // A script is part of a round only once it is known.
        node.call(clients[0], &INCREMENTS[4].replace('$', "other"));
        let orders = clients.map(|client| {
            let order = [(); 6].map(|()| node.draw(3));
            let lines = order.map(|core| INCREMENTS[node.draw(INCREMENTS.len())].replace('$', &keys[core])).join(";");
            node.post(client, pipeline(&lines), false);
            (order, lines)
        });
        node.settle();
        for (client, (order, lines)) in clients.into_iter().zip(orders) {
            let all = replies(&node.take_replies(client));
            let counts = lines.split(';').zip(&all).filter(|(line, _)| !line.starts_with(['M', 'D']));
            let mut last = [None; 3];
            for (core, (_, reply)) in order.into_iter().zip(counts) {
                let count: u32 = reply[1..].trim_end().parse().unwrap();
                assert!(last[core].replace(count).is_none_or(|last| last + 1 == count), "{lines}: {all:?}");
            }
        }
    }
}

#[test]
fn any_keyed_command_can_begin_a_pipeline_that_returns_to_its_core() {
    let mut node = Node::new(3, 1, Settings::default());
    let client = node.connect(0);
    let rest = pipeline(&[0, 1, 0].map(|core| format!("EXISTS {}", node.key_of(core))).join(";"));
    for spec in spec::all().iter().filter(|spec| spec.has_keys() && !spec.is(flag::BLOCKING | flag::PUBSUB)) {
        let mut args = arbitrary::call(spec, &mut Choices::new(&[]));
        // The second call declares no keys, if the command counts them.
        for _ in 0..if node.has(spec) && spec.name() != "migrate" { 2 } else { 0 } {
            node.send(client, &[encode_args(&args), rest.clone()].concat());
            node.settle();
            assert_eq!(count_replies(&node.take_replies(client)), 4, "{}", spec.full_name());
            args.iter_mut()
                .skip(1)
                .take(2)
                .filter(|arg| arg[..].iter().all(u8::is_ascii_digit))
                .for_each(|arg| *arg = b"0".to_vec());
        }
    }
    node.send(client, &[encode("EVAL return 0"), rest].concat());
    node.settle();
    assert_eq!(count_replies(&node.take_replies(client)), 4);
}

#[test]
fn a_logged_reply_leaves_no_work_in_its_reused_batch() {
    let mut settings = Settings::default();
    settings.large_replies.from = 1;
    for seed in 0..20 {
        let mut node = Node::new(3, seed, settings.clone());
        let client = node.connect(0);
        let [b, c] = [1, 2].map(|core| node.key_of(core));
        node.call(client, &format!("SET {b} 1"));
        node.call(client, &format!("SET {c} 2"));
        node.send(client, &pipeline(&format!("MGET {b} {c}")));
        node.settle();
        assert_eq!(node.take_replies(client), b"*2\r\n$1\r\n1\r\n$1\r\n2\r\n");
    }
}
