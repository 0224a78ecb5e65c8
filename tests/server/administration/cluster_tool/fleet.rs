//! Helpers for running `coreslot cluster` against nodes with TLS and ACLs. The tool connects over TLS as the user `ops`. Ordinary
//! clients use the plaintext port and the default user, who cannot run `@admin` commands.

use super::ARGS;
use crate::common::client::Client;
use crate::common::secure::Certificates;
use crate::common::{Node, eventually, program};
use std::collections::BTreeMap;
use std::process::{Command, Stdio};

const SECURE: [&str; 5] = [
    "--tls-cluster yes",
    "--tls-replication yes",
    "--user ops on >secret ~* &* +@all",
    "--masteruser ops",
    "--masterauth secret",
];

pub struct Fleet(Certificates);

impl Fleet {
    pub fn new() -> Fleet {
        Fleet(Certificates::make())
    }

    pub fn start(&self, args: &[&str]) -> Node {
        let defaults = ["--user default on nopass ~* &* +@all -@admin", "--enable-debug-command yes", "--pin-cores no"];
        self.start_open(&[&SECURE[2..], &defaults, args].concat())
    }

    /// Starts a node without users, and with an empty configuration file.
    pub fn start_open(&self, args: &[&str]) -> Node {
        let (_, file) = tempfile::NamedTempFile::new_in(self.0.path("")).unwrap().keep().unwrap();
        Node::start_secure_with_file(file.to_str().unwrap(), &self.0, &[&ARGS[..], &SECURE[..2], args].concat())
    }

    pub fn cluster(&self, shards: usize, replicas: usize, args: &[&str]) -> Vec<Node> {
        let nodes = Vec::from_iter((0..shards * (replicas + 1)).map(|_| self.start(args)));
        self.run(&format!("create --replicas {replicas} {}", all(&nodes))).unwrap();
        nodes
    }

    /// Returns the tool's TLS and login options, with `prefix` inserted before each option name.
    pub fn login(&self, prefix: &str) -> String {
        let [ca, cert, key] = ["ca.crt", "client.crt", "client.key"].map(|name| self.0.path(name));
        format!(" --tls --cacert {ca} --cert {cert} --key {key} --user ops --pass secret")
            .replace(" --", &format!(" --{prefix}"))
    }

    pub fn command(&self, arguments: &str) -> Command {
        let mut command = Command::new(program());
        command.arg("cluster").args(arguments.split_whitespace()).args(self.login("").split_whitespace());
        command.stdout(Stdio::piped());
        command
    }

    /// Runs `coreslot cluster`. Returns its standard output followed by its standard error, in `Err` if it fails.
    pub fn run(&self, arguments: &str) -> Result<String, String> {
        outcome(&mut self.command(arguments))
    }
}

pub fn outcome(command: &mut Command) -> Result<String, String> {
    let output = command.output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(!text.contains("panicked"), "{text}");
    if output.status.success() { Ok(text) } else { Err(text) }
}

#[track_caller]
pub fn prints(result: Result<String, String>, part: &str) {
    assert!(result.as_ref().is_ok_and(|text| text.contains(part)), "expected success with {part:?}: {result:?}");
}

#[track_caller]
pub fn fails(result: Result<String, String>, part: &str) {
    assert!(result.as_ref().is_err_and(|text| text.contains(part)), "expected failure with {part:?}: {result:?}");
}

pub fn at(node: &Node) -> String {
    format!("127.0.0.1:{}", node.tls_port())
}

pub fn plain(node: &Node) -> String {
    format!("127.0.0.1:{}", node.port())
}

pub fn all(nodes: &[Node]) -> String {
    Vec::from_iter(nodes.iter().map(at)).join(" ")
}

pub fn admin(node: &Node) -> Client {
    let mut client = node.connect();
    client.run("AUTH ops secret");
    client
}

pub fn is_primary(node: &Node) -> bool {
    admin(node).run("INFO replication").contains("role:master")
}

pub fn kill(node: &mut Node) {
    node.signal("KILL");
    node.wait();
}

/// Waits until `node` has lost contact with `count` other nodes.
pub fn await_dead(node: &Node, count: usize) {
    let is_dead = |line: &&str| line.contains("fail") || line.contains("disconnected");
    eventually("the failed nodes are detected", || {
        admin(node).run("CLUSTER NODES").text().lines().filter(is_dead).count() == count
    });
}

/// Writes `count` keys of each of six types, and loads a function library. The keys are named `old:*`, and some have a TTL.
pub fn fill(nodes: &[Node], count: usize) {
    let script = "for i = 1, ARGV[1] do local call = redis.pcall
        call('set', 'old:{' .. i % 50 .. '}' .. i, 'v\\r\\n\\255' .. i) call('rpush', 'old:l' .. i, i, 'x') call('sadd', 'old:s' .. i, i, 'x')
        call('hset', 'old:h' .. i, 'f', i, 'g', i) call('zadd', 'old:z' .. i, i / 4, 'm') call('xadd', 'old:x' .. i, i, 'f', i)
        if i % 3 == 0 then call('pexpireat', 'old:l' .. i, 4e12 + i) call('pexpireat', 'old:{' .. i % 50 .. '}' .. i, 4e12 + i) end end";
    for mut client in nodes.iter().filter(|node| is_primary(node)).map(admin) {
        assert_eq!(client.call(&["EVAL", script, "0", &count.to_string()]), "$-1\r\n");
        let library = "#!lua name=library\nredis.register_function('seven', function() return 7 end)";
        assert!(client.call(&["FUNCTION", "LOAD", library]).contains("library"));
    }
}

/// Returns the digest and expiry time of each matching key on the primaries.
pub fn contents(nodes: &[Node], pattern: &str) -> BTreeMap<String, (String, i64)> {
    let mut found = BTreeMap::new();
    for mut client in nodes.iter().filter(|node| is_primary(node)).map(admin) {
        let keys = client.call(&["KEYS", pattern]).strings();
        client.send(
            String::from_iter(keys.iter().map(|key| format!("DEBUG DIGEST-VALUE {key}\r\nPEXPIRETIME {key}\r\n")))
                .as_bytes(),
        );
        for key in keys {
            let (digest, expiry) = (client.reply().text(), client.reply().int());
            assert!(digest.starts_with('*') && found.insert(key, (digest, expiry)).is_none());
        }
    }
    found
}
