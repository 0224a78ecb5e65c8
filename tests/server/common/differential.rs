//! Compares a node with redis-server, reply by reply and byte by byte.

use super::Node;
use super::client::{Client, Raw};
use std::collections::BTreeMap;

/// Runs `script` on redis-server and on nodes with 1 and 3 data cores. Panics with a list of the replies that differ.
///
/// Each line is a command in redis-cli syntax (quotes, `\xff`). A prefix selects another connection, as in `2> GET k`. The reply
/// to a command that starts with `!` is not compared. A line that starts with `#` is a comment.
pub fn assert_same(script: &str) {
    let oracle = run(&Node::redis(&[]), script);
    for cores in ["1", "3"] {
        let replies = run(&Node::start(&["--data-cores", cores]), script);
        fail_on_differences(&format!("standalone, {cores} data cores"), &oracle, &replies);
    }
}

/// Like [`assert_same`], with cluster nodes that own every slot.
pub fn assert_same_in_cluster(script: &str) {
    let oracle = run(&Node::redis_cluster(&[]), script);
    for cores in ["1", "3"] {
        let replies = run(&Node::start_cluster(&["--data-cores", cores]), script);
        fail_on_differences(&format!("cluster, {cores} data cores"), &oracle, &replies);
    }
}

/// A script line and its reply. The reply is `None` if it is excluded from the comparison.
type Exchange = (String, Option<Raw>);

fn run(node: &Node, script: &str) -> Vec<Exchange> {
    let mut clients: BTreeMap<String, Client> = BTreeMap::new();
    let lines = script.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let execute = |line: &str| {
        let (connection, command) = line.split_once("> ").filter(|(id, _)| is_number(id)).unwrap_or(("1", line));
        let (compared, command) = command.strip_prefix('!').map_or((true, command), |rest| (false, rest));
        let client = clients.entry(connection.to_string()).or_insert_with(|| node.connect());
        let reply = client.call(&words(command));
        (line.to_string(), compared.then_some(reply))
    };
    lines.map(execute).collect()
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn fail_on_differences(what: &str, oracle: &[Exchange], replies: &[Exchange]) {
    let differences: Vec<String> = oracle
        .iter()
        .zip(replies)
        .filter(|(expected, found)| expected.1 != found.1)
        .map(|(expected, found)| format!("  {}\n    redis: {:?}\n    node:  {:?}", expected.0, expected.1, found.1))
        .collect();
    assert!(differences.is_empty(), "{what}: {} replies differ\n{}", differences.len(), differences.join("\n"));
}

/// Sends `input` to both servers on new connections, and asserts that their output is identical.
///
/// After `input`, the client sends QUIT and half-closes, so that the server closes the connection no matter how it parses
/// `input`. Both servers must still reply to the commands that they received before that.
pub fn assert_same_bytes(redis: &Node, node: &Node, input: &[u8]) {
    let [expected, found] = [redis, node].map(|server| {
        let mut client = server.connect();
        // The write may fail if the server has already closed the connection.
        let _ = client.try_send(&[input, b"*1\r\n$4\r\nQUIT\r\n"].concat());
        client.half_close();
        client.read_to_end()
    });
    assert!(expected == found, "input {:?}\n  redis: {expected:?}\n  node:  {found:?}", Raw(input.to_vec()));
}

/// Splits a line into arguments at spaces, as redis-cli does. Double-quoted arguments may contain escapes such as `\n` and
/// `\xff`.
pub fn words(line: &str) -> Vec<Vec<u8>> {
    let mut args = Vec::new();
    let mut rest = line.trim_start();
    while !rest.is_empty() {
        let (arg, after) = match rest.strip_prefix('"') {
            Some(quoted) => parse_quoted(quoted),
            None => {
                let (arg, after) = rest.split_once(' ').unwrap_or((rest, ""));
                (arg.as_bytes().to_vec(), after)
            }
        };
        args.push(arg);
        rest = after.trim_start();
    }
    args
}

/// Parses an argument up to its closing quote. Returns the unescaped argument and the remaining text.
fn parse_quoted(text: &str) -> (Vec<u8>, &str) {
    let mut arg = Vec::new();
    let mut bytes = text.bytes().enumerate();
    while let Some((at, byte)) = bytes.next() {
        match byte {
            b'"' => return (arg, &text[at + 1..]),
            b'\\' => match bytes.next().expect("a character after the backslash").1 {
                b'n' => arg.push(b'\n'),
                b'r' => arg.push(b'\r'),
                b't' => arg.push(b'\t'),
                b'x' => {
                    let code = u8::from_str_radix(&text[at + 2..at + 4], 16).expect("two hexadecimal digits");
                    arg.push(code);
                    bytes.nth(1);
                }
                other => arg.push(other),
            },
            _ => arg.push(byte),
        }
    }
    panic!("a quote is not closed: {text}");
}
