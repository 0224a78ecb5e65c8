//! A pipelined script keeps its place, even if its core no longer knows what the sending core knew about it.

use crate::Plane;
use crate::message::script::Change;
use crate::testing::{Node, encode, replies};
use coreslot_contract::settings::Settings;
use coreslot_slot::Slot;
use std::sync::Arc;

const SCRIPT: &str = "EVAL return\tredis.call('rpush',KEYS[1],ARGV[1])";
/// Its source does not show its keys.
const COMPUTING: &str = "EVAL return\tredis.call('rpush',KEYS[1]..'',ARGV[1])";
const LIBRARY: &[u8] =
    b"#!lua name=a\nredis.register_function('f', function(keys, args) return redis.call('rpush', keys[1], args[1]) end)";

fn load_library(plane: &mut Plane) {
    plane.scripts.follow(Change::Load(LIBRARY.into(), true), &plane.settings);
}

fn flush_scripts(plane: &mut Plane) {
    plane.scripts.runtime.known.texts().flush();
    plane.scripts.flush();
}

/// Alternates `call` with RPUSH on the keys of two other cores, which `forget` while that pipeline is in flight.
fn check(settings: Settings, call: &str, forget: fn(&mut Plane)) {
    let mut node = Node::new(3, 1, settings);
    node.planes.iter_mut().for_each(load_library);
    let client = node.connect(0);
    let owners = node.planes[0].routes.owners();
    let keys = [1, 2].map(|core| {
        (0..).map(|number| format!("k{number}")).find(|key| owners.of(Slot::of_key(key.as_bytes())).0 == core).unwrap()
    });
    for key in &keys {
        assert_eq!(node.call(client, &format!("{call} 1 {key} 0")), ":1\r\n");
    }
    let commands = keys.iter().flat_map(|key| [format!("{call} 1 {key} 1"), format!("RPUSH {key} 2")]);
    node.send(client, &Vec::from_iter(commands.flat_map(|line| encode(&line))));
    node.planes[1..].iter_mut().for_each(forget);
    node.settle();
    assert_eq!(replies(&node.take_replies(client)), [":2\r\n", ":3\r\n", ":2\r\n", ":3\r\n"]);
    node.assert_idle();
}

fn cluster() -> Settings {
    Settings { cluster_enabled: true, ..Settings::default() }
}

#[test]
fn a_script_keeps_its_place_across_script_flush() {
    check(cluster(), SCRIPT, flush_scripts);
}

#[test]
fn a_script_keeps_its_place_across_function_load() {
    check(cluster(), SCRIPT, load_library);
}

#[test]
fn a_function_keeps_its_place_when_its_library_is_loaded_again() {
    check(cluster(), "FCALL f", load_library);
}

#[test]
fn a_script_keeps_its_place_when_confinement_is_turned_off() {
    for cluster_enabled in [true, false] {
        let settings = Settings { cluster_enabled, cluster_confine_scripts: true, ..Settings::default() };
        check(settings, COMPUTING, |plane| Arc::make_mut(&mut plane.settings).cluster_confine_scripts = false);
    }
}
