//! Unpipelined writes on many cores, which the log's keeper commits.

use crate::common::{Node, eventually};

const WRITERS: usize = 32;

fn has_keeper(pid: &str) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    threads.filter_map(|it| std::fs::read_to_string(it.path().join("comm")).ok()).any(|name| name == "log-keeper\n")
}

/// Appends numbers to a list until the node is killed, some of them too long to be packed. Returns how many were acknowledged.
fn write(node: &Node, writer: usize) -> usize {
    let mut client = node.connect();
    client.run(&format!("SELECT {}", writer % 3));
    let is_acknowledged = |number: &usize| {
        let value = format!("{number:0width$}", width = if number.is_multiple_of(7) { 900 + number % 100 } else { 1 });
        client.try_call(&["RPUSH", &format!("list{writer}"), &value]).is_ok_and(|reply| reply.starts_with(b":"))
    };
    (0..1_000_000).take_while(is_acknowledged).count()
}

fn length(node: &Node, writer: usize) -> usize {
    let mut client = node.connect();
    client.run(&format!("SELECT {}", writer % 3));
    let values = client.run(&format!("LRANGE list{writer} 0 -1")).strings();
    assert!(values.iter().map(|value| value.parse::<usize>().unwrap()).eq(0..values.len()), "lost or reordered");
    values.len()
}

#[test]
fn acknowledged_writes_survive_a_crash_in_the_aof_and_on_a_redis_replica() {
    // `everysec` commits like `no`, except that it keeps acknowledged writes in memory during an fsync.
    for fsync in ["no", "always"] {
        let args = [
            "--data-cores 16",
            "--core-packing no",
            "--appendonly yes",
            "--appendfsync",
            fsync,
            "--repl-diskless-sync-delay 0",
        ];
        let mut primary = Node::start(&args);
        let replica = Node::redis(&[]);
        replica.follow(&primary);
        let pid = primary.info("process_id");
        let mut control = primary.connect();
        control.run("SET first 1");
        eventually("the replica is online", || control.run("WAIT 1 100").int() == 1);
        let acknowledged: Vec<usize> = std::thread::scope(|scope| {
            let primary = &primary;
            let writers = Vec::from_iter((0..WRITERS).map(|writer| scope.spawn(move || write(primary, writer))));
            eventually("the keeper starts", || has_keeper(&pid));
            for line in ["PING", "BGREWRITEAOF", "CONFIG SET data-cores 12", "MSET a 1 b 2 c 3"] {
                assert!(!control.run(line).starts_with(b"-"), "{line}");
                let wanted = control.run("LLEN list0").int() + 30;
                eventually("writes make progress", || control.run("LLEN list0").int() >= wanted);
            }
            primary.signal("KILL");
            writers.into_iter().map(|writer| writer.join().unwrap()).collect()
        });
        primary.wait();
        eventually("the replica has read everything", || replica.info("master_link_status") == "down");
        replica.connect().run("REPLICAOF NO ONE");
        primary.restart(&args);
        for (writer, acknowledged) in acknowledged.into_iter().enumerate() {
            assert!(length(&primary, writer) >= acknowledged, "{fsync}: the AOF lacks writes");
            assert!(length(&replica, writer) >= acknowledged, "{fsync}: the replica lacks writes");
        }
    }
}
