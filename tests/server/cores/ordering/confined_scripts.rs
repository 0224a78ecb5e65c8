//! `cluster-confine-scripts`, and the `scripts_left_slot` counter that shows whether that directive is safe to enable.

use crate::common::client::encode;
use crate::common::{Node, eventually};
use coreslot::slot::Slot;
use coreslot::slot::owner::OwnerMap;

const OTHER_KEY: &str = "return redis.call('exists', '{b}')";
const ALL_KEYS: &str = "return redis.call('dbsize')";
const EXEMPT: &str = "#!lua flags=allow-cross-slot-keys\n";

#[test]
fn the_counter_predicts_which_scripts_the_directive_rejects() {
    for cores in ["1", "3"] {
        let node = Node::start_cluster(&["--data-cores", cores]);
        let (mut client, mut count) = (node.connect(), 0);
        for setting in ["no", "yes", "no"] {
            assert_eq!(client.call(&["CONFIG", "SET", "cluster-confine-scripts", setting]), "+OK\r\n");
            for (script, keys, error) in [
                ("return redis.call('exists', KEYS[1] .. ':id')", "1", None),
                (OTHER_KEY, "1", Some("the same slot")),
                (OTHER_KEY, "0", None),
                (&format!("redis.call('get', '{{c}}') {OTHER_KEY}"), "0", Some("the same slot")),
                (&format!("{EXEMPT}{OTHER_KEY}"), "1", None),
                (ALL_KEYS, "1", Some("cluster-confine-scripts")),
                (ALL_KEYS, "0", None),
                (&format!("#!lua\n{ALL_KEYS}"), "1", Some("cluster-confine-scripts")),
                (&format!("{EXEMPT}{ALL_KEYS}"), "1", None),
            ] {
                let alone = client.call(&["EVAL", script, keys, "{a}"]);
                client.run("MULTI");
                client.call(&["EVAL", script, keys, "{a}"]);
                for reply in [alone, client.run("EXEC")] {
                    let expected = error.filter(|_| setting == "yes").unwrap_or(":0\r\n");
                    assert!(reply.contains(expected), "{script} with {setting}: {reply:?}");
                }
                count += if error.is_some() { 2 } else { 0 };
                assert!(client.run("INFO coreslot").contains(&format!("scripts_left_slot:{count}\r")), "{script}");
            }
        }
        let name = client.call(&["SCRIPT", "LOAD", OTHER_KEY]).strings().remove(0);
        assert!(node.log().contains(&format!("Script {name} accessed another slot")));
    }
}

#[test]
fn confined_scripts_with_computed_keys_write_on_several_cores_at_once() {
    let args = ["--data-cores", "3", "--cluster-confine-scripts", "yes", "--busy-reply-threshold", "0"];
    let node = Node::start_cluster(&args);
    // Like BullMQ's scripts, this one computes a command name and a key. It never ends, so a second call can write only if it
    // runs in parallel with the first.
    let script =
        "redis.call(ARGV[1], KEYS[1] .. ':id') redis.log(redis.LOG_WARNING, 'wrote ' .. KEYS[1]) while true do end";
    let tag_of = |core| {
        (0..)
            .map(|tag| format!("{{{tag}}}"))
            .find(|tag| OwnerMap::new(3, true).of(Slot::of_key(tag.as_bytes())).0 == core)
            .unwrap()
    };
    // A core that is running a script reads no commands with keys. Send the second script from several clients, so that at least
    // one of them is connected to a core that is not running the first script.
    let mut clients = [(); 7].map(|()| node.connect());
    for (clients, tag) in <[_; 2]>::from(clients.split_at_mut(1)).into_iter().zip([tag_of(0), tag_of(1)]) {
        clients.iter_mut().for_each(|client| client.send(&encode(&["EVAL", script, "1", &tag, "incr"])));
        eventually("the script has written", || node.log().contains(&format!("wrote {tag}")));
    }
}

#[test]
fn transaction_keeps_initial_confinement_setting() {
    let node = Node::start_cluster(&["--data-cores", "3", "--cluster-confine-scripts", "yes"]);
    let mut client = node.connect();
    client.run("MULTI");
    client.run("CONFIG SET cluster-confine-scripts no");
    client.call(&["EVAL", OTHER_KEY, "1", "{a}"]);
    assert!(client.run("EXEC").contains("the same slot"));
    assert_eq!(client.call(&["EVAL", OTHER_KEY, "1", "{a}"]), ":0\r\n");
}
