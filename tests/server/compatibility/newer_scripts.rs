//! The Lua additions of Valkey and of Redis 7.2 and later.

use crate::common::{Node, eventually};

#[test]
fn scripts_reply_like_the_server_that_introduced_a_feature() {
    let node = Node::start(&["--data-cores", "3"]);
    let (valkey, redis) = (Node::newer("valkey-server", &[]), Node::newer("redis-server", &[]));
    for (reference, script) in [
        (&valkey, "return {server.call('ping'), server == redis, type(server.VALKEY_VERSION_NUM)}"),
        (&valkey, "local t = os.clock() while os.clock() < t + 0.01 do end return os.execute == nil"),
        (&valkey, "return {server.call('blpop', 'l', 0), server.call('bzpopmin', 'z', 0)}"),
        (&valkey, "return server.call('xread', 'block', 0, 'streams', 's', '$')"),
        (&redis, "redis.call('rpush', 'l', 'a') return redis.call('blmove', 'l', 'm', 'left', 'left', 0)"),
        (&redis, "return cjson.encode(cjson.decode('[[],{}]'))"),
        (&redis, "cjson.decode_array_with_array_mt(true) return cjson.encode(cjson.decode('[[],{},1]'))"),
    ] {
        let [ours, theirs] = [&node, reference].map(|node| node.connect().call(&["EVAL", script, "0"]).text());
        assert!(ours == theirs && !ours.starts_with('-'), "{script}: {ours} != {theirs}");
    }
}

#[test]
fn wait_in_a_script_returns_without_blocking() {
    let node = Node::start(&["--data-cores", "3", "--appendonly", "yes", "--repl-diskless-sync-delay", "0"]);
    let replica = Node::start(&["--replicaof", "127.0.0.1", &node.port().to_string()]);
    eventually("the replica is in sync", || node.connect().run("INFO replication").contains("state=online"));
    let script = "redis.call('incr', 'k') redis.call('wait', 5, 0) redis.call('waitaof', 1, 5, 0) return redis.call('incr', 'k')";
    assert_eq!(node.connect().call(&["EVAL", script, "0"]), ":2\r\n");
    eventually("the replica receives the write", || replica.connect().run("GET k") == "$1\r\n2\r\n");
}

#[test]
fn the_insecure_api_can_be_switched_for_loaded_scripts_and_functions() {
    let node = Node::start(&["--data-cores", "3", "--enable-protected-configs", "yes"]);
    let library = "#!lua name=l\nserver.register_function('f', function() return type(getfenv) end)";
    assert_eq!(node.connect().call(&["FUNCTION", "LOAD", library]), "$1\r\nl\r\n");
    let mut client = node.connect();
    for (value, expected) in [("no", "nonexistent global"), ("yes", "$8\r\nfunction"), ("no", "nonexistent global")] {
        assert_eq!(client.run(&format!("CONFIG SET lua-enable-insecure-api {value}")), "+OK\r\n");
        assert!(client.run("FCALL f 0").contains(expected));
        assert!(client.call(&["EVAL", "return type(getfenv)", "0"]).contains(expected));
    }
}

#[test]
fn a_slow_script_and_its_calls_are_in_the_slow_log_on_every_core() {
    let node = Node::start_cluster(&["--data-cores", "3", "--slowlog-log-slower-than", "0"]);
    let mut client = node.connect();
    let script = "local t = os.clock() while os.clock() < t + ARGV[1] do end redis.call('incr', KEYS[1])";
    for key in 0..8 {
        client.call(&["EVAL", script, "1", &key.to_string(), "0"]);
        client.call(&["EVAL", script, "1", &key.to_string(), "0.05"]);
    }
    let log = client.run("SLOWLOG GET -1").text();
    assert_eq!((log.matches("\nEVAL\r").count(), log.matches("\nincr\r").count()), (16, 16));
}
