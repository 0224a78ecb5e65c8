//! PUBSUB and INFO count channels and patterns across all cores.

use crate::common::client::Client;
use crate::common::{Node, eventually};

#[test]
fn a_name_with_subscribers_on_several_cores_counts_once() {
    for cores in [1, 3] {
        let node = Node::start_cluster(&["--data-cores", &cores.to_string()]);
        let subscribers = [0, 1, 2].map(|number| {
            let mut client = Client::connect(node.core_port(number % cores));
            for line in
                ["SUBSCRIBE a", "SUBSCRIBE b", "SSUBSCRIBE a", "PSUBSCRIBE a*", &format!("PSUBSCRIBE {number}*")]
            {
                assert!(client.run(line).contains("subscribe"));
            }
            client
        });
        let mut client = node.connect();
        assert_eq!(client.run("PUBSUB NUMPAT").int(), 4);
        let info = client.run("INFO stats");
        assert!(info.contains("pubsub_channels:2\r\npubsub_patterns:4\r\npubsubshard_channels:1\r\n"), "{info:?}");
        drop(subscribers);
        eventually("no pattern is left", || client.run("PUBSUB NUMPAT").int() == 0);
    }
}
