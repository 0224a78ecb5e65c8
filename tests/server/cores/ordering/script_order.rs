//! A pipelined script keeps its place among its client's commands while another client changes the scripts.

use crate::common::client::encode;
use crate::common::{Node, eventually};

const SCRIPT: &str = "return redis.call('rpush', KEYS[1], ARGV[1])";
const PIPELINES: usize = 300;
const KEYS: usize = 6;
const DEPTH: usize = 8;

#[test]
fn script_flush_does_not_reorder_a_pipeline() {
    let node = Node::start(&["--data-cores", "4", "--cluster-enabled", "yes"]);
    let mut admin = node.connect();
    assert_eq!(admin.run("CLUSTER ADDSLOTSRANGE 0 16383"), "+OK\r\n");
    eventually("the node serves", || admin.run("SET key value") == "+OK\r\n");
    let mut clients = [(); 3].map(|()| node.connect());
    for pipeline in 0..PIPELINES {
        for (index, client) in clients.iter_mut().enumerate() {
            let commands = (0..DEPTH * KEYS).flat_map(|number| {
                let key = format!("{pipeline}:{index}:{}", number % KEYS);
                let is_script = (number / KEYS).is_multiple_of(2);
                if is_script { encode(&["EVAL", SCRIPT, "1", &key, "x"]) } else { encode(&["RPUSH", &key, "x"]) }
            });
            client.send(&Vec::from_iter(commands));
        }
        assert_eq!(admin.run("SCRIPT FLUSH"), "+OK\r\n");
        for client in &mut clients {
            for number in 0..DEPTH * KEYS {
                assert_eq!(client.reply(), format!(":{}\r\n", number / KEYS + 1).as_str());
            }
        }
    }
}
