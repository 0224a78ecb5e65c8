//! Memory that clients can grow without adding keys is counted and reclaimed.

use super::{MIB, info};
use crate::common::{Node, eventually};

#[test]
fn idle_streams_free_expired_idempotent_ids() {
    for cores in ["1", "3"] {
        let node =
            Node::start(&["--data-cores", cores, "--stream-idmp-duration", "1", "--repl-diskless-sync-delay", "0"]);
        let replica = Node::start(&["--data-cores", cores, "--replicaof", &format!("127.0.0.1 {}", node.port())]);
        let (mut client, iid) = (node.connect(), "i".repeat(50_000));
        for i in 0..120 {
            assert!(client.run(&format!("XADD s{} IDMP p{i} {iid} * f v", i % 3)).starts_with(b"$"));
        }
        assert_eq!(client.run("RENAME s0 renamed"), "+OK\r\n");
        assert_eq!(client.run("WAIT 1 0").int(), 1);
        client.run("WATCH s1");
        for node in [&node, &replica] {
            eventually("the IDs are freed", || info(node, "used_memory_dataset") < MIB);
        }
        let [.., result] = ["MULTI", "XLEN s1", "EXEC"].map(|line| client.run(line));
        assert_eq!(result, "*1\r\n:40\r\n");
    }
}
