//! XREADGROUP with CLAIM: routing, timeouts, and waking a blocked worker when an entry becomes claimable.

use crate::common::client::Client;
use crate::common::{Node, eventually};

/// Stream keys, chosen so that every core of a three-core node owns at least one.
const STREAMS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

/// Creates a stream whose only entry is pending for a consumer that never acknowledges it.
fn abandon_job(client: &mut Client, key: &str) {
    client.run(&format!("XGROUP CREATE {key} g 0 MKSTREAM"));
    client.run(&format!("XADD {key} 1 job {key}"));
    assert!(client.run(&format!("XREADGROUP GROUP g dead STREAMS {key} >")).contains("1-0"));
}

fn await_blocked(client: &mut Client, count: usize) {
    eventually("the workers block", || client.run("INFO clients").contains(&format!("blocked_clients:{count}\r")));
}

#[test]
fn a_blocked_worker_times_out_or_gets_the_entry_that_becomes_claimable() {
    let cores = ["--data-cores", "3"];
    for node in [Node::newer("redis-server", &[]), Node::start(&cores), Node::start_cluster(&cores)] {
        let (mut client, mut worker) = (node.connect(), node.connect());
        for key in STREAMS {
            abandon_job(&mut client, key);
            let read = |block, idle| format!("XREADGROUP GROUP g w BLOCK {block} CLAIM {idle} STREAMS {key} >");
            assert_eq!(worker.run(&read(10, 600_000)), "*-1\r\n");
            assert_eq!(worker.run(&read(0, 200)).strings(), [key, "1-0", "job", key]);
            worker.begin(&read(0, 600_000));
            await_blocked(&mut client, 1);
            assert_eq!(client.run(&format!("XNACK {key} g FAIL IDS 1 1")).int(), 1);
            assert_eq!(worker.reply().strings(), [key, "1-0", "job", key]);
        }
    }
}

#[test]
fn a_worker_on_several_cores_claims_an_entry_that_was_delivered_while_it_waited() {
    let node = Node::start(&["--data-cores", "3", "--appendonly", "yes", "--enable-debug-command", "yes"]);
    let (mut client, mut dead, mut worker) = (node.connect(), node.connect(), node.connect());
    STREAMS.iter().for_each(|key| _ = client.run(&format!("XGROUP CREATE {key} g 0 MKSTREAM")));
    for key in STREAMS {
        dead.begin(&format!("XREADGROUP GROUP g dead BLOCK 0 STREAMS {key} >"));
        await_blocked(&mut client, 1);
        worker.begin("XREADGROUP GROUP g w BLOCK 0 CLAIM 50 STREAMS a b c d e f > > > > > >");
        await_blocked(&mut client, 2);
        client.run(&format!("XADD {key} 1 job 1"));
        assert!(dead.reply().contains("1-0"));
        assert_eq!(worker.reply().strings(), [key, "1-0", "job", "1"]);
        assert_eq!(client.run("DEBUG LOADAOF"), "+OK\r\n");
        assert_eq!(client.run(&format!("XPENDING {key} g - + 9")).strings(), ["1-0", "w"]);
        client.run(&format!("XACK {key} g 1"));
    }
}

#[test]
fn nothing_is_claimed_while_writes_are_paused() {
    let node = Node::start(&["--data-cores", "3"]);
    let (mut client, mut worker) = (node.connect(), node.connect());
    abandon_job(&mut client, "a");
    worker.begin("XREADGROUP GROUP g w BLOCK 0 CLAIM 600000 STREAMS a >");
    await_blocked(&mut client, 1);
    for line in ["MULTI", "CLIENT PAUSE 600000 WRITE", "XCLAIM a g dead 0 1 IDLE 599000", "EXEC"] {
        assert!(!client.run(line).contains("ERR"), "{line}");
    }
    eventually("the entry is overdue", || client.run("XPENDING a g IDLE 600300 - + 9").contains("dead"));
    client.run("CLIENT UNPAUSE");
    assert!(worker.reply().contains("1-0"));
}

#[test]
fn a_consumer_deleted_while_it_waits_stays_deleted() {
    let node = Node::start(&["--data-cores", "3"]);
    let (mut client, mut worker) = (node.connect(), node.connect());
    abandon_job(&mut client, "a");
    worker.begin("XREADGROUP GROUP g waiting BLOCK 0 CLAIM 600000 STREAMS a >");
    await_blocked(&mut client, 1);
    assert!(client.run("XINFO CONSUMERS a g").contains("waiting"));
    client.run("XGROUP DELCONSUMER a g waiting");
    assert!(!client.run("XINFO CONSUMERS a g").contains("waiting"));
}
