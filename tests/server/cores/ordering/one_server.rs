//! Long scripts, pauses and large commands have the same effects on three cores as on one.

use super::key_of;
use crate::common::client::{Client, encode};
use crate::common::{Node, eventually};
use std::time::Duration;

fn start(args: &[&str]) -> Node {
    Node::start(&[&["--data-cores", "3", "--core-balancing", "no", "--repl-diskless-sync-delay", "0"], args].concat())
}

fn send(client: &mut Client, lines: &str) {
    client.send(&Vec::from_iter(lines.split("; ").flat_map(|line| encode(&Vec::from_iter(line.split(' '))))));
}

/// Runs a script once, after which it needs no locks and can be part of a round.
fn prove(client: &mut Client, script: &str) {
    assert_eq!(client.call(&["EVAL", script, "1", "unused"]), "$-1\r\n");
}

/// Returns a client on each core.
fn clients(node: &Node) -> [Client; 3] {
    [(); 3].map(|()| {
        let mut client = node.connect();
        client.run("PING");
        client
    })
}

#[test]
fn a_pause_drops_the_commands_of_clients_that_give_up() {
    for node in [start(&[]), Node::newer("valkey-server", &[])] {
        let mut admin = node.connect();
        admin.run_all("RPUSH jobs 1 2 3; CLIENT PAUSE 60000 WRITE");
        let long = format!("SET k {}; ", "x".repeat(1000)).repeat(3000) + "PING";
        for lines in ["BRPOP jobs 0", "SET k old", "MULTI; INCR n; EXEC", &long] {
            clients(&node).iter_mut().for_each(|client| send(client, lines));
        }
        let mut half_closed = node.connect();
        send(&mut half_closed, "LLEN jobs; SET k old");
        assert_eq!(half_closed.reply(), ":3\r\n");
        half_closed.half_close();
        assert_eq!(half_closed.read_to_end(), "");
        eventually("the clients are gone", || admin.run("INFO clients").contains("connected_clients:1\r"));
        admin.run_all("CLIENT UNPAUSE");
        assert_eq!([admin.run("LLEN jobs").int(), admin.run("EXISTS k n").int()], [3, 0]);
    }
}

#[test]
fn a_reload_answers_a_client_that_half_closes() {
    let node = start(&["--enable-debug-command", "yes", "--rdb-key-save-delay", "300000"]);
    let [mut admin, mut client, _] = clients(&node);
    admin.run_all("SET k 1");
    admin.begin("DEBUG RELOAD");
    admin.is_readable_within(Duration::from_millis(100));
    client.begin("INCR k");
    client.half_close();
    let reply = client.reply();
    assert!(reply == ":2\r\n" || reply.starts_with(b"-LOADING"), "{reply:?}");
}

#[test]
fn a_client_that_gives_up_behind_a_script_does_not_overwrite_later_writes() {
    let node = start(&["--busy-reply-threshold", "0"]);
    let [blocked, free] = [key_of(0, "k"), key_of(1, "k")];
    let mut caller = node.connect();
    caller.send(&encode(&["EVAL", "redis.call('get', KEYS[1]) while true do end", "1", &blocked]));
    let mut impatient = node.connect();
    eventually("the script delays a client", || {
        send(&mut impatient, &format!("GET {blocked}"));
        !impatient.is_readable_within(Duration::from_millis(500)) || impatient.reply().is_empty()
    });
    send(&mut impatient, &format!("SET {free} old"));
    assert!(!impatient.is_readable_within(Duration::from_millis(500)));
    impatient.half_close();
    eventually("new writes wait", || {
        let mut probes = clients(&node);
        probes.iter_mut().all(|probe| {
            probe.begin("PUBLISH channel probe");
            !probe.is_readable_within(Duration::from_millis(100))
        })
    });
    let mut retries = clients(&node);
    for client in &mut retries {
        send(client, &format!("SET {free} new"));
        assert!(!client.is_readable_within(Duration::from_millis(100)));
    }
    node.connect().run_all("SCRIPT KILL");
    assert_eq!(impatient.read_to_end(), "$-1\r\n+OK\r\n");
    retries.iter_mut().for_each(|client| assert_eq!(client.reply(), "+OK\r\n"));
    assert_eq!(node.connect().run(&format!("GET {free}")).strings(), ["new"]);
}

#[test]
fn a_long_script_runs_before_the_next_command_of_its_client() {
    let node = start(&["--appendonly", "yes", "--busy-reply-threshold", "0"]);
    let [source, other] = [key_of(0, "k"), key_of(1, "k")];
    let mut client = node.connect();
    client.run_all(&format!("SET {source} value"));
    let script = "local value = redis.call('get', KEYS[1]) while value and ARGV[1] do end";
    prove(&mut client, script);
    let commands: [&[&str]; 3] =
        [&["EXISTS", &source, &other], &["EVAL", script, "1", &source, "loop"], &["DEL", &source, &other]];
    client.send(&commands.map(encode).concat());
    std::thread::sleep(Duration::from_millis(1500));
    node.connect().begin("CONFIG SET busy-reply-threshold 1");
    eventually("the script is still running", || node.log().contains("Slow script detected"));
    node.connect().run_all("SCRIPT KILL");
    assert_eq!(client.reply().int(), 1);
    assert!(client.reply().contains("killed"));
    assert_eq!(client.reply().int(), 1);
}

#[test]
fn an_administrator_gets_replies_while_a_script_blocks_the_log() {
    let mut node = start(&["--appendonly", "yes", "--busy-reply-threshold", "500"]);
    let [a, b, c] = [0, 1, 2].map(|core| key_of(core, "k"));
    let mut caller = node.connect();
    caller.run_all("CONFIG SET requirepass secret");
    let script = "redis.call('incr', KEYS[1]) while ARGV[1] do end";
    prove(&mut caller, script);
    let commands: [&[&str]; 3] =
        [&["MSET", &a, "0", &b, "0"], &["EVAL", script, "1", &a, "loop"], &["MSET", &a, "1", &b, "1", &c, "1"]];
    caller.send(&commands.map(encode).concat());
    let mut admins = clients(&node);
    admins.iter_mut().for_each(|admin| admin.run_all("AUTH secret"));
    for admin in &mut admins {
        eventually("the script is busy", || admin.run("PING").starts_with(b"-BUSY"));
        assert!(admin.run(&format!("GET {b}")).starts_with(b"-BUSY"));
        assert!(admin.run("SCRIPT KILL").starts_with(b"-UNKILLABLE"));
    }
    admins[0].begin("SHUTDOWN NOSAVE");
    assert!(node.wait().success());
    assert_eq!(caller.read_to_end(), "", "an unlogged write was acknowledged");
}

#[test]
fn a_shutdown_does_not_wait_for_a_change_that_a_script_defers() {
    let mut node = start(&["--appendonly", "yes", "--busy-reply-threshold", "0"]);
    let [mut caller, mut changer, mut reader] = clients(&node);
    caller.send(&encode(&["EVAL", "redis.call('incr', KEYS[1]) while true do end", "1", "k"]));
    eventually("the script runs", || {
        reader.begin("GET k");
        !reader.is_readable_within(Duration::from_millis(500)) || reader.reply().is_empty()
    });
    changer.begin("ACL SETUSER other on");
    assert!(!changer.is_readable_within(Duration::from_millis(200)));
    node.connect().begin("SHUTDOWN NOSAVE");
    assert!(node.wait().success());
}

#[test]
fn a_large_fast_command_enters_the_slow_log_on_every_path() {
    let nodes = [(); 2].map(|()| start(&["--slowlog-log-slower-than", "1000"]));
    nodes[1].follow(&nodes[0]);
    let mut client = nodes[0].connect();
    let members = String::from_iter((0..30_000).map(|number| format!(" {number} {number}")));
    for core in 0..3 {
        let key = key_of(core, "k");
        send(&mut client, &format!("ZCARD {key}; ZADD {key}{members}; ZCARD {key}; ZPOPMIN {key} 30000; ZCARD {key}"));
        (0..5).for_each(|_| _ = client.reply());
    }
    nodes[1].catch_up(&nodes[0]);
    for node in &nodes {
        let log = node.connect().run("SLOWLOG GET -1").text();
        assert_eq!(["ZADD", "ZPOPMIN"].map(|name| log.matches(name).count()), [3, 3]);
    }
}

#[test]
fn a_woken_command_with_a_large_reply_is_logged() {
    let node = start(&["--commandlog-reply-larger-than", "100000"]);
    for mut waiter in clients(&node) {
        waiter.begin("BLPOP jobs 0");
        eventually("it blocks", || node.info("blocked_clients") == "1");
        node.connect().call(&["RPUSH", "jobs", &"x".repeat(200_000)]);
        waiter.reply();
    }
    assert_eq!(node.connect().run("COMMANDLOG LEN large-reply").int(), 3);
}

#[test]
fn a_replica_publishes_events_in_the_order_of_the_stream() {
    let nodes = [start(&[]), start(&["--notify-keyspace-events", "E$"])];
    nodes[1].follow(&nodes[0]);
    let mut subscriber = nodes[1].connect();
    subscriber.run("SUBSCRIBE __keyevent@0__:set");
    let write = |number| {
        if number % 10 == 9 { format!("PUBLISH __keyevent@0__:set {number}") } else { format!("SET {number} x") }
    };
    let mut writer = nodes[0].connect();
    send(&mut writer, &Vec::from_iter((0..2000).map(write)).join("; "));
    (0..2000).for_each(|number| assert_eq!(subscriber.reply().strings()[2], number.to_string()));
}

/// Invariant: EXEC fails if and only if a watched key has changed since WATCH was answered.
#[test]
fn a_watch_that_waits_for_a_busy_script_guards_its_key() {
    let node = start(&["--busy-reply-threshold", "1000"]);
    let key = key_of(0, "k");
    let mut caller = node.connect();
    let script = "redis.call('get', KEYS[1]) while ARGV[1] do end";
    prove(&mut caller, script);
    let mut unchanged = clients(&node);
    let mut changed = clients(&node);
    let mut probe = node.connect();
    caller.send(&encode(&["EVAL", script, "1", &key, "loop"]));
    eventually("the script runs", || {
        probe.begin(&format!("GET {key}"));
        !probe.is_readable_within(Duration::from_millis(200)) || probe.reply().starts_with(b"-BUSY")
    });
    unchanged.iter_mut().for_each(|client| send(client, &format!("WATCH {key}; GET {key}")));
    changed.iter_mut().for_each(|client| send(client, &format!("WATCH {key}")));
    let mut admin = node.connect();
    eventually("the script is busy", || admin.run("PING").starts_with(b"-BUSY"));
    admin.run_all("SCRIPT KILL");
    assert!(caller.reply().contains("killed"));
    let commit = |client: &mut Client| {
        client.run_all(&format!("MULTI; EXISTS {key}"));
        client.run("EXEC")
    };
    unchanged.iter_mut().chain(&mut changed).for_each(|client| assert_eq!(client.reply(), "+OK\r\n"));
    for client in &mut unchanged {
        client.reply();
        assert_eq!(commit(client), "*1\r\n:0\r\n");
    }
    admin.run_all(&format!("SET {key} 1"));
    changed.iter_mut().for_each(|client| assert_eq!(commit(client), "*-1\r\n"));
}
