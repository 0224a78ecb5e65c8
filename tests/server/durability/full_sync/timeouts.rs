//! Timeouts expire, but do not count the time that a node spends on its own work.

use super::{NODE, await_reply, follow, number, ok, start, with_one_and_three_cores};
use crate::common::{Node, eventually};
use std::thread::sleep;
use std::time::{Duration, Instant};

#[test]
fn a_tiny_timeout_expires() {
    with_one_and_three_cores(|cores| {
        let node = start(cores);
        let mut client = node.connect();
        for line in ["BLPOP q 5e-324", "BZPOPMIN q 1e-18", "BLMPOP 0x1p-99 1 q LEFT", "BRPOPLPUSH q r 1e-4000"] {
            assert_eq!(client.run(line), "*-1\r\n", "{line}");
        }
    });
}

#[test]
fn wait_does_not_expire_early() {
    with_one_and_three_cores(|cores| {
        let node = start(cores);
        let mut client = node.connect();
        for _ in 0..4 {
            // WAIT expires on a tick, so this starts the next one between two ticks.
            sleep(Duration::from_millis(60));
            let began = Instant::now();
            assert_eq!(client.run("WAIT 1 90").int(), 0);
            assert!(began.elapsed() >= Duration::from_millis(89), "{:?}", began.elapsed());
        }
    });
}

#[test]
fn idle_time_starts_with_the_reply() {
    with_one_and_three_cores(|cores| {
        let node = start(cores);
        let mut client = node.connect();
        client.run("CONFIG SET timeout 2");
        let began = Instant::now();
        assert_eq!(client.run("BLPOP q 2.1"), "*-1\r\n");
        assert_eq!(client.read_to_end(), "");
        assert!(began.elapsed() > Duration::from_secs(4), "{:?}", began.elapsed());
    });
}

#[test]
fn a_stalled_node_keeps_its_links_and_drops_silent_peers() {
    with_one_and_three_cores(|cores| {
        let [primary, middle, replica] = [cores; 3].map(start);
        ok(&primary, "CONFIG SET repl-ping-replica-period 1");
        for (node, source) in [(&middle, &primary), (&replica, &middle)] {
            follow(node, source);
            await_reply(node, "INFO", "master_link_status:up");
        }
        ok(&middle, "CONFIG SET repl-timeout 3");
        ok(&middle, "DEBUG SLEEP 3.5");
        ok(&primary, "SET key arrived");
        await_reply(&replica, "GET key", "arrived");
        let timeouts = || ["MASTER timeout", "timedout replica"].map(|text| middle.log().contains(text));
        assert_eq!(timeouts(), [false; 2]);
        ok(&middle, "CONFIG SET repl-timeout 1");
        primary.freeze();
        replica.freeze();
        eventually("both links time out", || timeouts() == [true; 2]);
    });
}

#[test]
fn a_slow_load_is_not_the_primarys_silence() {
    with_one_and_three_cores(|cores| {
        let (primary, replica) = (start("1"), start(cores));
        ok(&primary, "DEBUG POPULATE 1000 key 100000");
        ok(&replica, "CONFIG SET repl-diskless-load swapdb key-load-delay 10000000 repl-timeout 2");
        follow(&replica, &primary);
        let mut client = replica.connect();
        await_reply(&replica, "INFO", "master_sync_in_progress:1");
        eventually("the link has been paused for longer than the timeout", || {
            assert!(!replica.log().contains("Timeout"));
            number(&mut client, "master_sync_last_io_seconds_ago:") >= 4
        });
    });
}

#[test]
fn migrate_outlasts_a_slow_command_on_the_source() {
    with_one_and_three_cores(|cores| {
        let (source, target) = (start(cores), start("1"));
        let mut client = source.connect();
        client.run("SET key 1");
        target.signal("STOP");
        client.begin(&format!("MIGRATE 127.0.0.1 {} key 0 1500", target.port()));
        sleep(Duration::from_millis(100));
        let mut sleeper = source.connect();
        sleeper.begin("DEBUG SLEEP 2");
        sleep(Duration::from_millis(200));
        target.signal("CONT");
        assert_eq!(client.reply(), "+OK\r\n");
    });
}

#[test]
fn meet_survives_a_disk_stall_on_either_node() {
    with_one_and_three_cores(|cores| {
        for stalled in 0..2 {
            let args = ["--data-cores", cores, "--cluster-enabled", "yes", "--cluster-node-timeout", "1000"];
            let nodes = [(); 2].map(|()| Node::start(&[&NODE[..], &args].concat()));
            let ids = nodes.each_ref().map(Node::id);
            // Opening a FIFO for writing blocks until it has a reader.
            let fifo = nodes[stalled].folder().join("nodes.conf.tmp");
            assert!(std::process::Command::new("mkfifo").arg(&fifo).status().unwrap().success());
            let (mut saving, mut meeting) = (nodes[stalled].connect(), nodes[0].connect());
            saving.begin("CLUSTER SAVECONFIG");
            assert!(!saving.is_readable_within(Duration::from_millis(200)));
            meeting.begin(&format!("CLUSTER MEET 127.0.0.1 {}", nodes[1].port()));
            sleep(Duration::from_millis(1500));
            std::fs::read(fifo).unwrap();
            assert_eq!(meeting.reply(), "+OK\r\n");
            await_reply(&nodes[0], "CLUSTER NODES", &ids[1]);
            await_reply(&nodes[1], "CLUSTER NODES", &ids[0]);
        }
    });
}
