//! Checks that every command replies, whatever its arguments. Used by a property test and the fuzz target `commands`.

use super::testing::{Connection, Node, encode_args};
use coreslot_command::arbitrary::{self, Choices};
use coreslot_command::spec::{Spec, flag};
use coreslot_contract::settings::Settings;

/// A duration long enough for timeouts to expire.
const LONG_MS: u64 = 1 << 45;

/// Runs a few commands, generated from `bytes`, on a new node.
///
/// # Panics
/// If the node panics, fails to reply, or leaks a lock or other state.
pub fn answers(bytes: &[u8]) {
    let mut choices = Choices::new(bytes);
    let cores = 1 + choices.draw(3);
    let settings = Settings { enable_debug_command: 0, ..Settings::default() };
    let mut node = Node::new(cores, choices.draw(usize::from(u16::MAX)) as u64, settings);
    let client = node.connect(0);
    for line in arbitrary::FILL {
        let reply = node.call(client, line);
        assert!(!reply.starts_with('-'), "{line}: {reply}");
    }
    for _ in 0..1 + choices.draw(4) {
        let spec = arbitrary::command(|spec| node.has(spec), &mut choices);
        let args = arbitrary::call(spec, &mut choices);
        call(&mut node, choices.draw(cores), spec, &args);
        if spec.full_name() == "client|pause" && is_paused_indefinitely(&mut node) {
            return;
        }
    }
    let client = node.connect(0);
    assert_eq!(node.call(client, "PING"), "+PONG\r\n");
    node.disconnect(client);
}

/// Returns whether a `CLIENT PAUSE ALL` is still in effect. The test cannot end such a pause because, as in Redis, the pause also
/// delays `CLIENT UNPAUSE`.
fn is_paused_indefinitely(node: &mut Node) -> bool {
    let client = node.connect(0);
    let paused = node.call(client, "PING").is_empty();
    node.disconnect(client);
    paused
}

/// Runs one command on a new connection.
fn call(node: &mut Node, core: usize, spec: &Spec, args: &[Vec<u8>]) {
    eprintln!("core {core}: {}", show(args)); // Shown if the test fails.
    let client = node.connect(core);
    send(node, client, args);
    if node.take_replies(client).is_empty() {
        // The command is blocked or paused. Let its timeout expire, and end any pause.
        node.pass(LONG_MS);
        node.settle();
        let other = node.connect(core);
        assert_eq!(node.call(other, "CLIENT UNPAUSE"), "+OK\r\n");
        node.disconnect(other);
        node.settle();
        let answered = !node.take_replies(client).is_empty();
        let may_be_silent = spec.is(flag::BLOCKING) || SILENT.contains(&spec.full_name());
        assert!(answered || may_be_silent, "no reply to {}", show(args));
    }
    node.disconnect(client);
    node.settle();
    node.pass(LONG_MS);
    node.settle();
    node.assert_idle();
}

/// Commands that may produce no reply.
const SILENT: &[&str] =
    &["client|reply", "client|kill", "wait", "waitaof", "psync", "sync", "replconf", "shutdown", "quit"];

fn send(node: &mut Node, client: Connection, args: &[Vec<u8>]) {
    node.send(client, &encode_args(args));
    node.settle();
}

fn show(args: &[Vec<u8>]) -> String {
    args.iter().map(|arg| format!("{:?} ", String::from_utf8_lossy(arg))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

        #[test]
        fn commands_reply_to_arbitrary_arguments(bytes in prop::collection::vec(any::<u8>(), 20..400)) {
            answers(&bytes);
        }
    }

    #[test]
    fn commands_reply_to_documented_arguments() {
        for (number, spec) in coreslot_command::spec::all().iter().enumerate() {
            let mut node = Node::new(2, number as u64, Settings::default());
            let args = arbitrary::call(spec, &mut Choices::new(&[]));
            if node.has(spec) {
                call(&mut node, 0, spec, &args);
            }
        }
    }
}
