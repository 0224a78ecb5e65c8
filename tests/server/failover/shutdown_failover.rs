//! SHUTDOWN FAILOVER and SHUTDOWN SAFE. `scripts/check/containers` covers SIGTERM under writes.

use crate::administration::cluster_tool::{ARGS, tool};
use crate::common::{Node, eventually};

#[test]
fn a_responsive_replica_takes_over_with_every_write() {
    // With one shard, no voter is left once the primary has exited, so only SHUTDOWN FAILOVER itself can promote a replica.
    let mut nodes = [(); 3].map(|()| Node::start(&ARGS));
    tool("create --replicas 2", &nodes).unwrap();
    nodes[2].signal("STOP");
    let (mut client, mut admin, mut acknowledged) = (nodes[0].connect(), nodes[0].connect(), 0);
    admin.begin("SHUTDOWN FAILOVER SAFE");
    eventually("the client is redirected", || match client.try_call(&["INCR", "k"]) {
        Ok(reply) if !reply.starts_with(b"-MOVED") => {
            acknowledged = reply.int();
            false
        }
        _ => true,
    });
    assert!(nodes[0].wait().success());
    assert_eq!(nodes[1].connect().run("INCR k").int(), acknowledged + 1);
}

#[test]
fn a_primary_without_replicas_rejects_safe_as_valkey_does() {
    for mut node in [Node::start(&ARGS), Node::newer("valkey-server", &ARGS[..2])] {
        Node::form_cluster(&[&node], 1);
        let mut client = node.connect();
        for line in ["SHUTDOWN SAFE", "SHUTDOWN SAFE FAILOVER"] {
            assert_eq!(client.run(line), "-ERR Errors trying to SHUTDOWN. Check logs.\r\n");
            assert_eq!(client.run("SET k v"), "+OK\r\n");
        }
        client.begin("SHUTDOWN SAFE FAILOVER FORCE");
        assert!(node.wait().success());
    }
}

#[test]
fn a_standalone_node_rejects_the_option_and_ignores_the_directive() {
    let mut node = Node::start(&["--shutdown-on-sigterm", "failover safe"]);
    assert!(node.connect().run("SHUTDOWN FAILOVER").contains("only supported in cluster mode"));
    assert!(node.terminate().success());
}
