//! A woken command runs again as a whole, so its reply does not depend on the order in which its keys were written.

use crate::testing::Node;
use coreslot_contract::settings::Settings;

/// Keys on different cores.
const KEYS: [&str; 3] = ["a", "b", "c"];

/// Each blocking command with several keys, and a write that wakes it. `KEY` is a placeholder.
const COMMANDS: [(&str, &str); 10] = [
    ("BLPOP a b c 0", "RPUSH KEY x"),
    ("BRPOP a b c 0", "RPUSH KEY x"),
    ("BLMPOP 0 3 a b c LEFT", "RPUSH KEY x"),
    ("BLMPOP 0 3 a b c RIGHT COUNT 2", "RPUSH KEY x"),
    ("BZPOPMIN a b c 0", "ZADD KEY 1 x"),
    ("BZPOPMAX a b c 0", "ZADD KEY 1 x"),
    ("BZMPOP 0 3 a b c MIN", "ZADD KEY 1 x"),
    ("BZMPOP 0 3 a b c MAX COUNT 2", "ZADD KEY 1 x"),
    ("XREAD BLOCK 0 STREAMS a b c 0 0 0", "XADD KEY 1 f x"),
    ("XREADGROUP GROUP g me BLOCK 0 STREAMS a b c > > >", "XADD KEY 1 f x"),
];

#[derive(Clone, Copy, Debug)]
enum Writes {
    BeforeCommand,
    InTransaction,
    InScript,
}

/// Returns every ordering of every non-empty subset of the keys.
fn orders() -> Vec<Vec<&'static str>> {
    let mut orders = vec![Vec::new()];
    for key in KEYS {
        for order in orders.clone() {
            orders.extend((0..=order.len()).map(|index| [&order[..index], &[key], &order[index..]].concat()));
        }
    }
    orders.split_off(1)
}

/// Returns the reply to `command`, which is empty if it is still blocked.
fn reply(cores: usize, command: &str, lines: &[String], writes: Writes) -> String {
    let mut node = Node::new(cores, 1, Settings::default());
    let (waiter, writer) = (node.connect(0), node.connect(cores - 1));
    if command.starts_with("XREADGROUP") {
        for key in KEYS {
            node.call(writer, &format!("XGROUP CREATE {key} g $ MKSTREAM"));
        }
    }
    let lines = match writes {
        Writes::BeforeCommand => {
            for line in lines {
                node.call(writer, line);
            }
            return node.call(waiter, command);
        }
        Writes::InTransaction => [&["MULTI".to_owned()], lines, &["EXEC".to_owned()]].concat(),
        Writes::InScript => {
            let calls: Vec<_> =
                lines.iter().map(|line| format!("redis.call('{}')", line.replace(' ', "','"))).collect();
            vec![format!("EVAL {} 0", calls.concat())]
        }
    };
    assert_eq!(node.call(waiter, command), "");
    for line in lines {
        node.call(writer, &line);
    }
    String::from_utf8(node.take_replies(waiter)).unwrap()
}

#[test]
fn woken_command_replies_like_a_new_one() {
    for (command, push) in COMMANDS {
        for order in orders() {
            let lines: Vec<_> = order.iter().map(|key| push.replace("KEY", key)).collect();
            let expected = reply(1, command, &lines, Writes::BeforeCommand);
            let served: Vec<_> = expected.lines().filter(|line| KEYS.contains(line)).collect();
            let mut written = order.clone();
            written.sort_unstable();
            assert_eq!(served, if command.starts_with('X') { &written[..] } else { &written[..1] }, "{command}");
            for cores in [1, 3] {
                for writes in [Writes::InTransaction, Writes::InScript] {
                    let found = reply(cores, command, &lines, writes);
                    assert_eq!(found, expected, "{command}, {order:?} {writes:?}, {cores} cores");
                }
            }
        }
    }
}

#[test]
fn other_type_fails_only_a_command_that_another_key_wakes() {
    for (command, push) in COMMANDS {
        for cores in [1, 3] {
            let run = |lines: &[&str]| {
                let lines: Vec<_> = lines.iter().map(|line| line.replace("KEY", "b")).collect();
                reply(cores, command, &lines, Writes::InTransaction)
            };
            let fails = |lines: &[&str]| run(lines).starts_with("-WRONGTYPE");
            assert!(fails(&["SET a x", push]), "{command}");
            assert_eq!(fails(&["SET c x", push]), command.starts_with('X'), "{command}");
            if command.starts_with("XREADGROUP") {
                assert!(fails(&["SET b x"]));
                assert!(run(&[push, "DEL c"]).starts_with("-NOGROUP"));
            } else {
                assert_eq!(run(&["SET b x"]), "", "{command}");
                assert_eq!(run(&[push, "SET b x"]), "", "{command}");
            }
        }
    }
}

#[test]
fn woken_read_has_no_default_count() {
    for (command, _) in &COMMANDS[8..] {
        let found = reply(1, command, &vec!["XADD a * f x".to_owned(); 1001], Writes::InTransaction);
        assert!(found.contains("*1001\r\n"), "{command}");
    }
}
