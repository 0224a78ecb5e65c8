//! Every command is admitted by the same rules, whichever way it takes to its keys.

use crate::testing::{Connection, Node, encode, encode_args, replies};
use coreslot_command::arbitrary::{self, Choices};
use coreslot_command::spec::{self, Spec, flag};
use coreslot_contract::node_state::NodeState;
use coreslot_contract::settings::Settings;
use std::sync::Arc;

/// Returns a call of each keyed command that writes: alone, in a transaction and in a script.
fn writes(node: &Node) -> Vec<(&'static Spec, Vec<u8>)> {
    let is_write = |spec: &&Spec| node.has(spec) && spec.has_keys() && spec.is(flag::WRITE) && spec.name() != "migrate";
    let mut calls = Vec::new();
    for spec in spec::all().iter().filter(is_write) {
        let mut args = arbitrary::call(spec, &mut Choices::new(&[]));
        if !spec.arity_fits(args.len()) {
            continue;
        }
        // Spread the keys over the cores.
        let positions = spec.key_indexes(&crate::request::borrowed(&args));
        for (number, position) in positions.iter().enumerate() {
            args[*position] = node.key_of((spec.id() + number) % 3).into_bytes();
        }
        let mut script = vec![b"EVAL".to_vec(), b"#!lua\nreturn redis.call(unpack(ARGV))".to_vec(), b"1".to_vec()];
        script.extend(positions.first().map(|position| args[*position].clone()));
        script.extend(args.clone());
        calls.push((spec, encode_args(&args)));
        calls.push((spec, [encode("MULTI"), encode_args(&args), encode("EXEC")].concat()));
        calls.push((spec, encode_args(&script)));
    }
    assert!(calls.len() > 300);
    calls
}

fn last_reply(node: &mut Node, client: Connection) -> String {
    replies(&node.take_replies(client)).pop().unwrap_or_default()
}

#[test]
fn a_full_node_refuses_the_same_writes_on_any_number_of_cores() {
    let [mut one, mut three] =
        [1, 3].map(|cores| Node::new(cores, 1, Settings { maxmemory: 1, ..Settings::default() }));
    for (spec, call) in writes(&three).into_iter().filter(|(spec, _)| spec.is(flag::DENYOOM)) {
        let run = |node: &mut Node, core| {
            let client = node.connect(core);
            node.send(client, &call);
            node.settle();
            let reply = node.take_replies(client);
            node.disconnect(client);
            String::from_utf8(reply).unwrap()
        };
        let expected = run(&mut one, 0);
        assert!(expected.contains("-OOM"), "{}: {expected}", spec.full_name());
        for core in 0..3 {
            assert_eq!(run(&mut three, core), expected, "{} from core {core}", spec.full_name());
        }
    }
}

#[test]
fn no_write_in_flight_runs_after_the_node_has_stopped_taking_writes() {
    let replica = NodeState { replica: true, ..NodeState::default() };
    let loading = NodeState { loading: true, ..NodeState::default() };
    for (state, code) in [(replica, "READONLY"), (loading, "LOADING")] {
        let (mut node, state, mut refused) = (Node::new(3, 1, Settings::default()), Arc::new(state), 0);
        for (spec, call) in writes(&node) {
            let client = node.connect(0);
            node.send(client, &call);
            let early = last_reply(&mut node, client);
            let is_blocked = node.planes[0].clients[client.client.index].waiting.is_some();
            node.planes.iter_mut().for_each(|plane| plane.set_node_state(state.clone()));
            node.settle();
            if (early.is_empty() || early == "+QUEUED\r\n") && !is_blocked {
                let reply = last_reply(&mut node, client);
                assert!(reply.starts_with('-') && reply.contains(code), "{}: {reply}", call.escape_ascii());
                refused += usize::from(spec.is(flag::WRITE));
            }
            node.disconnect(client);
            node.planes.iter_mut().for_each(|plane| plane.set_node_state(Arc::default()));
            node.settle();
            node.assert_idle();
        }
        assert!(refused > 200, "{refused}");
    }
}
