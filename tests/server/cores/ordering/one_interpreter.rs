//! Scripts and functions cannot tell that each core has its own interpreter.

use crate::common::Node;
use crate::common::client::encode;

const RANDOM: &str = "return math.random(1e9)";
const PRECISION: &str = "return cjson.encode_number_precision(ARGV[1])";
const STATELESS: &str = "#!lua name=stateless
    local LIMITS = {random = 1e9}
    redis.register_function('random', function() return math.random(LIMITS.random) end)
    redis.register_function('precision', function(_, args) return cjson.encode_number_precision(args[1]) end)";
const COUNTER: &str = "#!lua name=counter
    local calls = 0
    redis.register_function('count', function(keys) calls = calls + 1 redis.call('get', keys[1]) return calls end)";

/// Runs each step on a node and on Valkey. After each, compares the replies to `probes` for many keys and connections.
fn compare(steps: &[&[&str]], probes: &[[&str; 2]]) {
    let nodes = [Node::start(&["--data-cores", "4"]), Node::newer("valkey-server", &[])];
    let mut pools = nodes.each_ref().map(|node| [(); 5].map(|()| node.connect()));
    for step in steps {
        let [ours, theirs] = pools.each_mut().map(|pool| {
            let mut replies = vec![pool[0].call(step).text()];
            for (number, [command, callee]) in probes.iter().cycle().take(24).enumerate() {
                replies.push(pool[number % 5].call(&[*command, *callee, "1", &format!("key:{number}")]).text());
            }
            replies
        });
        assert_eq!(ours, theirs, "after {step:?}");
    }
}

#[test]
fn random_numbers_are_one_sequence() {
    let steps: [&[&str]; 4] = [
        &["SCRIPT", "FLUSH"],
        &["SCRIPT", "FLUSH"],
        &["FUNCTION", "LOAD", STATELESS],
        &["EVAL", "math.randomseed(5) return math.random(1e9)", "0"],
    ];
    compare(&steps, &[["EVAL", RANDOM], ["FCALL", "random"]]);
}

#[test]
fn cjson_settings_last_until_a_flush() {
    let steps: [&[&str]; 6] = [
        &["FUNCTION", "LOAD", STATELESS],
        &["EVAL", PRECISION, "0", "3"],
        &["FCALL", "precision", "0", "5"],
        &["SCRIPT", "FLUSH"],
        &["FUNCTION", "FLUSH"],
        &["FUNCTION", "LOAD", STATELESS],
    ];
    compare(&steps, &[["EVAL", PRECISION], ["FCALL", "precision"]]);
}

#[test]
fn a_function_does_not_see_the_keys_of_an_earlier_script() {
    let code = "#!lua name=l\nredis.register_function('f', function() return (pcall(function() return KEYS end)) end)";
    compare(&[&["FUNCTION", "LOAD", code]], &[["EVAL", "return 1"], ["FCALL", "f"]]);
}

#[test]
fn library_variables_last_until_the_library_is_replaced() {
    let steps: [&[&str]; 7] = [
        &["FUNCTION", "LOAD", COUNTER],
        &["FUNCTION", "LOAD", COUNTER],
        &["FUNCTION", "LOAD", STATELESS],
        &["SCRIPT", "FLUSH"],
        &["FUNCTION", "LOAD", "REPLACE", COUNTER],
        &["FUNCTION", "DELETE", "counter"],
        &["FUNCTION", "LOAD", COUNTER],
    ];
    compare(&steps, &[["FCALL", "count"]]);
}

#[test]
fn concurrent_pipelines_and_transactions_share_a_variable() {
    for node in [Node::start(&["--data-cores", "4"]), Node::start_cluster(&["--data-cores", "3"])] {
        let mut clients = [(); 4].map(|()| node.connect());
        clients[0].call(&["FUNCTION", "LOAD", COUNTER]);
        let pair = |key| format!("FCALL count 1 a{key}\r\nMULTI\r\nFCALL count 1 b{key}\r\nEXEC\r\n");
        let pipeline: String = (0..25).map(pair).collect();
        clients.iter_mut().for_each(|client| client.send(pipeline.as_bytes()));
        let mut all = Vec::new();
        for client in &mut clients {
            let replies: String = (0..100).map(|_| client.reply().text()).collect();
            let counts: Vec<u32> = replies.lines().filter_map(|line| line.strip_prefix(':')?.parse().ok()).collect();
            assert!(counts.is_sorted(), "{replies}");
            all.extend(counts);
        }
        all.sort_unstable();
        assert_eq!(all, Vec::from_iter(1..=200));
    }
}

#[test]
fn calls_succeed_while_their_library_becomes_stateful() {
    let node = Node::start(&["--data-cores", "4"]);
    let constant = COUNTER.replace("calls = calls + 1", "");
    let mut admin = node.connect();
    let mut clients = [(); 4].map(|()| node.connect());
    let pipeline = Vec::from_iter((0..20).flat_map(|key| encode(&["FCALL", "count", "1", &format!("key:{key}")])));
    for _ in 0..10 {
        admin.call(&["FUNCTION", "LOAD", "REPLACE", &constant]);
        admin.send(&encode(&["FUNCTION", "LOAD", "REPLACE", COUNTER]));
        clients.iter_mut().for_each(|client| client.send(&pipeline));
        admin.reply();
        let counted = (0..80).filter(|number| clients[number % 4].reply().int() > 0).count();
        assert_eq!(admin.run("FCALL count 1 key").int(), counted as i64 + 1);
    }
}

#[test]
fn a_library_of_constants_locks_nothing() {
    let node = Node::start(&["--data-cores", "4"]);
    let mut client = node.connect();
    client.call(&["FUNCTION", "LOAD", STATELESS]);
    let before = node.info("shard_locks");
    (0..20).for_each(|key| assert!(client.run(&format!("FCALL random 1 key:{key}")).int() > 0));
    assert_eq!(node.info("shard_locks"), before);
}
