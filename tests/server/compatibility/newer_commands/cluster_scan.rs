//! CLUSTERSCAN with a hash tag in its pattern.

use crate::common::Node;

#[test]
fn a_hash_tag_confines_the_scan_to_its_slot_as_in_valkey() {
    let valkey = Node::newer("valkey-server", &["--cluster-enabled", "yes"]);
    let nodes = ["1", "3"].map(|cores| Node::start_cluster(&["--data-cores", cores]));
    Node::form_cluster(&[&valkey], 1);
    for node in [&valkey].into_iter().chain(&nodes) {
        let mut client = node.connect();
        ["{foo}1", "foo", "bar", "a"].iter().for_each(|key| assert_eq!(client.call(&["SET", key, "1"]), "+OK\r\n"));
        let mut scan = |start: &str| client.run(&format!("CLUSTERSCAN {start} MATCH {{foo}}*")).strings();
        // `foo` is in slot 12182. `bar` is in a lower slot, and `a` in a higher one.
        for start in ["0", "0 SLOT 12182", "0-{bar}-0"] {
            let cursor = scan(start).concat();
            assert_eq!(scan(&cursor), ["0", "{foo}1"], "{start}");
        }
        for start in ["0 SLOT 1", "0-{a}-0", "0-{bar}-0 SLOT 5061"] {
            assert_eq!(scan(start), ["0"], "{start}");
        }
    }
}
