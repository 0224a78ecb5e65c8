//! Delivery of pub/sub messages, which are sent in batches between cores and between nodes.

use crate::common::Node;
use crate::common::client::encode;

#[test]
fn a_pipeline_reaches_every_core_and_node_in_order_with_exact_counts() {
    let args = ["--cluster-enabled", "yes", "--appendonly", "yes", "--data-cores", "3"];
    let nodes = [Node::start(&args), Node::start(&args), Node::redis(&args[..2])];
    Node::form_cluster(&nodes.each_ref(), 3);
    let mut subscribers = Vec::new();
    for line in ["SUBSCRIBE news", "PSUBSCRIBE n*", "SUBSCRIBE news"] {
        for mut client in nodes.iter().map(Node::connect) {
            client.run(line);
            subscribers.push(client);
        }
    }
    // Send enough to cause backpressure. Every tenth message comes from a script, and is delayed until that script is committed.
    let messages: Vec<String> = (0..500).map(|number| format!("{number:1000}")).collect();
    let commands = messages.iter().zip(0..).flat_map(|(message, number)| match number % 10 {
        0 => encode(&["EVAL", "return redis.call('publish', 'news', ARGV[1])", "0", message]),
        _ => encode(&["PUBLISH", "news", message]),
    });
    let mut publisher = nodes[0].connect();
    publisher.send(&commands.collect::<Vec<u8>>());
    for message in &messages {
        assert_eq!(publisher.reply().int(), 3);
        subscribers.iter_mut().for_each(|client| assert_eq!(client.reply().strings().last(), Some(message)));
    }
    assert!(nodes[1].connect().run("CLUSTER INFO").contains("messages_publish_received:500\r"));
    subscribers[0].run("UNSUBSCRIBE");
    subscribers[3].run("RESET");
    assert_eq!(publisher.run("PUBLISH news x").int(), 1);
}

#[test]
fn loading_the_aof_publishes_nothing() {
    for cores in ["1", "3"] {
        let node = Node::start(&["--appendonly", "yes", "--enable-debug-command", "yes", "--data-cores", cores]);
        let (mut client, mut subscriber) = (node.connect(), node.connect());
        for line in ["PUBLISH news old", "MULTI", "SET key value", "PUBLISH news old", "EXEC"] {
            client.run(line);
        }
        subscriber.run("SUBSCRIBE news");
        assert_eq!(client.run("DEBUG LOADAOF"), "+OK\r\n");
        assert_eq!(client.run("PUBLISH news new"), ":1\r\n");
        assert_eq!(subscriber.reply().strings(), ["message", "news", "new"]);
        assert_eq!(client.run("GET key"), "$5\r\nvalue\r\n");
    }
}

#[test]
fn every_tracking_prefix_overlaps_the_empty_one() {
    for node in [Node::redis(&[]), Node::start(&[])] {
        let mut client = node.connect();
        assert_eq!(client.run("CLIENT TRACKING ON BCAST PREFIX a"), "+OK\r\n");
        assert_eq!(client.run("CLIENT TRACKING ON BCAST"), "+OK\r\n");
        let reply = client.run("CLIENT TRACKING ON BCAST PREFIX b");
        assert!(reply.contains("Prefix 'b' overlaps with an existing prefix ''"), "{reply:?}");
    }
}
