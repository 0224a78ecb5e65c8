//! Concurrent scripts that use undeclared keys of other cores, in cluster mode.

use crate::testing::{Connection, Node, encode, encode_args, replies};
use coreslot_contract::settings::Settings;
use proptest::prelude::*;
use proptest::sample::select;

const KEYS: [&str; 6] = ["a", "b", "c", "{a}1", "key:1", "key:2"];

/// Transfers 1 from a declared key to an undeclared one, and undoes the decrement if access is denied.
const MOVE: &str = "redis.call('decr',KEYS[1])\nlocal\tr=redis.pcall('incr',ARGV[1])\n\
                    if\ttype(r)=='table'\tthen\tredis.call('incr',KEYS[1])\tend\nreturn\t'moved'";
/// Transfers 1 like `MOVE`, but accesses the undeclared key before any write.
const TAKE: &str = "local\tv=redis.call('get',ARGV[1])or\t0\nredis.call('set',ARGV[1],v+1)\n\
                    redis.call('decr',KEYS[1])\nreturn\t'moved'";
/// Transfers 1 like `MOVE`, writing first, but does not handle a denial.
const GIVE: &str = "redis.call('decr',KEYS[1])\nredis.call('incr',ARGV[1])\nreturn\t'moved'";
/// Sums the keys named in ARGV.
const SUM: &str =
    "local\ts=0\nfor\t_,k\tin\tipairs(ARGV)\tdo\ts=s+(tonumber(redis.call('get',k))or\t0)\tend\nreturn\ts";
/// Sums all keys, found with the KEYS command.
const COUNT: &str = "redis.call('get',KEYS[1])\nlocal\ts=0\nfor\t_,k\tin\tipairs(redis.call('keys','*'))\tdo\
                     \ts=s+redis.call('get',k)\tend\nreturn\ts";

/// Generates a command. A trailing Lua comment varies each script's SHA-1, so that it is usually not classified yet.
fn call() -> impl Strategy<Value = String> {
    let key = || select(&KEYS[..]);
    let unknown = || (0..30usize).prop_map(|number| "-".repeat(number.max(2)));
    prop_oneof![
        6 => (key(), key(), unknown()).prop_map(|(from, to, n)| format!("EVAL {MOVE}\n{n} 1 {from} {to}")),
        2 => (key(), unknown()).prop_map(|(key, n)| format!("EVAL {SUM}\n{n} 1 {key} {}", KEYS.join(" "))),
        1 => unknown().prop_map(|n| format!("EVAL {SUM}\n{n} 0 {}", KEYS.join(" "))),
        1 => (key(), unknown()).prop_map(|(key, n)| format!("EVAL {COUNT}\n{n} 1 {key}")),
        1 => key().prop_map(|key| format!("GET {key}")),
    ]
}

/// Generates a call of a script that accesses an undeclared key, with a varying SHA-1.
fn undeclared_key_call() -> impl Strategy<Value = String> {
    let (key, script) = (0..KEYS.len(), select(vec![TAKE, GIVE]));
    (key, 1..KEYS.len(), script, 2..30usize).prop_map(|(from, further, script, n)| {
        let to = KEYS[(from + further) % KEYS.len()];
        format!("EVAL {script}\n{} 1 {} {to}", "-".repeat(n), KEYS[from])
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, ..ProptestConfig::default() })]

    #[test]
    fn undeclared_keys_are_never_denied(
        calls in prop::collection::vec((call(), undeclared_key_call()), 1..30),
        cluster_enabled: bool,
        cores in 2..5usize,
        turns in 0..4usize,
        seed in any::<u64>(),
    ) {
        let mut node = Node::new(cores, seed, Settings { cluster_enabled, ..Settings::default() });
        let clients: Vec<Connection> = (0..5).map(|number| node.connect(number % cores)).collect();
        for (number, (any, undeclared)) in calls.iter().enumerate() {
            node.send(clients[number % clients.len()], &encode(if cluster_enabled { undeclared } else { any }));
            (0..turns).for_each(|_| {
                node.turn();
            });
        }
        node.settle();
        node.assert_idle();
        for client in clients {
            for reply in replies(&node.take_replies(client)) {
                prop_assert!(!reply.starts_with('-'), "{}", reply);
            }
        }
        let client = node.connect(0);
        let sum = node.call(client, &format!("EVAL {SUM} 0 {}", KEYS.join(" ")));
        prop_assert_eq!(sum, ":0\r\n");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn scripts_with_undeclared_keys_are_serializable(
        calls in prop::collection::vec((call(), any::<bool>(), prop::bool::weighted(0.1)), 1..30),
        cores in 2..5usize,
        turns in 0..4usize,
        seed in any::<u64>(),
    ) {
        let mut node = Node::new(cores, seed, Settings { cluster_enabled: true, ..Settings::default() });
        let clients: Vec<Connection> = (0..5).map(|number| node.connect(number % cores)).collect();
        let mut disconnected = [false; 5];
        let mut expected_replies = [0; 5];
        for (number, (call, in_transaction, disconnects)) in calls.iter().enumerate() {
            let client = clients[number % clients.len()];
            let lines = if *in_transaction { vec!["MULTI", call, "EXEC"] } else { vec![call.as_str()] };
            let bytes: Vec<u8> = lines.iter().flat_map(|line| encode(line)).collect();
            expected_replies[number % clients.len()] += lines.len();
            node.send(client, &bytes);
            (0..turns).for_each(|_| {
                node.turn();
            });
            if *disconnects {
                disconnected[number % clients.len()] = true;
                node.disconnect(client);
            }
        }
        node.settle();
        node.assert_idle();
        for (number, client) in clients.iter().enumerate().filter(|(number, _)| !disconnected[*number]) {
            let got = replies(&node.take_replies(*client));
            prop_assert_eq!(got.len(), expected_replies[number], "a reply for each command");
            for reply in got {
                let reply = reply.strip_prefix("*1\r\n").unwrap_or(&reply);
                let is_expected = [":0\r\n", "$5\r\nmoved\r\n", "+OK\r\n", "+QUEUED\r\n", "$-1\r\n"].contains(&reply);
                let value = reply.starts_with('$');
                prop_assert!(is_expected || value, "{}", reply);
            }
        }
        let client = node.connect(0);
        let sum = node.call(client, &format!("EVAL {SUM} 0 {}", KEYS.join(" ")));
        prop_assert_eq!(sum, ":0\r\n");
    }
}

#[test]
fn uncontended_script_locks_further_shards() {
    let mut node = Node::new(3, 5, Settings { cluster_enabled: true, ..Settings::default() });
    let client = node.connect(1);
    for _ in 0..2 {
        assert_eq!(node.call(client, &format!("EVAL {MOVE} 1 a b")), "$5\r\nmoved\r\n");
    }
    assert_eq!(node.call(client, "GET a"), "$2\r\n-2\r\n");
    assert_eq!(node.call(client, "GET b"), "$1\r\n2\r\n");
    assert_eq!(node.call(client, &format!("EVAL {COUNT} 1 c")), ":0\r\n");
    node.assert_idle();
}

#[test]
fn first_undeclared_access_does_not_abort_script() {
    const SOMETIMES: &str = "redis.call('incr',KEYS[1])\nif\tARGV[1]then\tredis.call('incr',ARGV[1])end\nreturn\t1";
    for seed in 0..40 {
        let mut node = Node::new(3, seed, Settings { cluster_enabled: true, ..Settings::default() });
        let clients: Vec<Connection> = (0..KEYS.len()).map(|at| node.connect(at % 3)).collect();
        for (client, key) in clients.iter().zip(KEYS) {
            assert_eq!(node.call(*client, &format!("EVAL {SOMETIMES} 1 {key}")), ":1\r\n");
        }
        for (at, client) in clients.iter().enumerate() {
            node.send(*client, &encode(&format!("EVAL {SOMETIMES} 1 {} {}", KEYS[at], KEYS[(at + 1) % KEYS.len()])));
        }
        node.settle();
        let reader = node.connect(0);
        for key in KEYS {
            assert_eq!(node.call(reader, &format!("GET {key}")), "$1\r\n3\r\n", "seed {seed}");
        }
    }
}

#[test]
fn a_script_that_builds_keys_in_its_slot_sends_no_message_to_another_core() {
    let mut node = Node::new(3, 1, Settings { cluster_enabled: true, ..Settings::default() });
    let core = node.planes[0].routes.owners().of(coreslot_slot::Slot::of_key(b"q")).index();
    let (client, call) = (node.connect(core), "EVAL return\tredis.call('incr',ARGV[1]..':id') 1 {q} {q}jobs");
    assert_eq!(node.call(client, call), ":1\r\n");
    let plane = &mut node.planes[core];
    let at = plane.clients.iter().next().unwrap().reference.index;
    plane.received(at, &encode(call), &bumpalo::Bump::new());
    assert!(plane.outbox.is_empty());
    assert_eq!(plane.output.replies.bytes, b":2\r\n");
}

/// Runs scripts that write, work for several turns, make one of `calls` and write again. None may fail.
fn assert_never_interrupted(header: &str, calls: &[&str]) {
    for seed in 0..60 {
        let cores = 2 + seed as usize % 3;
        let mut node = Node::slow(cores, seed, Settings { cluster_enabled: true, ..Settings::default() });
        let clients: Vec<Connection> = (0..8).map(|number| node.connect(number % cores)).collect();
        for (number, client) in clients.iter().cycle().take(24).enumerate() {
            let (variant, key, other) = (node.draw(6), KEYS[node.draw(6)], KEYS[node.draw(6)]);
            let script = format!(
                "{header}redis.call('incr', KEYS[1]) for i = 1, 9000 do end if ARGV[2] == 'true' then {} end \
                 return redis.call('decr', KEYS[1]) -- {variant}",
                calls[variant % calls.len()]
            );
            // The first runs skip the call, so that the script looks confined.
            node.post(*client, encode_args(&["EVAL", &script, "1", key, other, &(number > 7).to_string()]), false);
            (0..node.draw(8)).for_each(|_| _ = node.turn());
        }
        node.settle();
        node.assert_idle();
        for client in clients {
            assert_eq!(replies(&node.take_replies(client)), [":0\r\n"; 3], "seed {seed}");
        }
    }
}

#[test]
fn a_script_does_not_rely_on_stores_locked_for_other_work() {
    assert_never_interrupted("", &["assert(redis.call('get', ARGV[1]) ~= '2')", ""]);
}

#[test]
fn flags_do_not_confine_keyspace_wide_commands() {
    assert_never_interrupted("#!lua\n", &["redis.call('dbsize')", "redis.call('spublish', ARGV[1], 'x')"]);
}

#[test]
fn a_reading_script_sees_a_pipeline_across_cores_in_order() {
    const READ: &str = "local first = redis.call('exists', KEYS[1]) for i = 1, 9000 do end \
                        return first .. redis.call('exists', ARGV[1])";
    let mut seen = std::collections::BTreeSet::new();
    for seed in 0..200 {
        let mut node = Node::slow(3, seed, Settings { cluster_enabled: true, ..Settings::default() });
        let (reader, writer) = (node.connect(seed as usize % 3), node.connect(seed as usize / 3 % 3));
        let mut requests = [
            (reader, encode_args(&["EVAL", READ, "1", "a", "b"])),
            (writer, [encode("SET a 1"), encode("SET b 1")].concat()),
        ];
        requests.rotate_left(node.draw(2));
        for (client, bytes) in requests {
            node.post(client, bytes, false);
            (0..node.draw(8)).for_each(|_| _ = node.turn());
        }
        node.settle();
        node.assert_idle();
        seen.extend(replies(&node.take_replies(reader)));
    }
    assert!(seen.contains("$2\r\n11\r\n") && !seen.contains("$2\r\n01\r\n"), "{seen:?}");
}

#[test]
fn a_script_that_has_written_sees_a_pipeline_in_order() {
    let script = "redis.call('set',KEYS[1],1) for i=1,20000 do end \
                  return (redis.call('get',ARGV[1]) or 0) - (redis.call('get',ARGV[2]) or 0)";
    for seed in 0..100 {
        let mut node = Node::slow(3, seed, Settings { cluster_enabled: true, ..Settings::default() });
        let [caller, writer] = [(); 2].map(|()| node.draw(3)).map(|core| node.connect(core));
        node.post(caller, encode_args(&["EVAL", script, "1", "{a}1", "a", KEYS[1 + seed as usize % 2]]), false);
        (0..node.draw(8)).for_each(|_| _ = node.turn());
        node.post(writer, ["INCR a", "INCR b", "INCR c"].map(encode).concat(), false);
        node.settle();
        let lead = replies(&node.take_replies(caller)).concat();
        assert!(matches!(&*lead, ":0\r\n" | ":1\r\n"), "seed {seed}: {lead}");
        node.assert_idle();
    }
}
