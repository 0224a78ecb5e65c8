//! Runs the generated writes on each supported server, moves its data by each method of `docs/migration.md`, and compares the
//! whole state.

use super::call::Call;
use super::keyspace::Planner;
use super::rig::{Step, Topology};
use super::samples::{LIBRARY, SCRIPT};
use super::server::{Server, pipeline};
use super::state::{Part, State};
use super::{Target, grammar_of, is_selected, seeds, start_reference, targets};
use crate::administration::cluster_tool::tool;
use crate::common::{Node, eventually, program};
use coreslot::base::random::Random;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

macro_rules! methods {
    ($module:ident, $name:literal: $($method:ident),+) => {
        mod $module {
            $(#[test]
            fn $method() {
                for seed in super::seeds() {
                    let mut trial = super::Trial::new($name, seed);
                    trial.$method();
                    assert!(trial.failures.is_empty(), "GENERATED_SEED={seed}:\n{}", trial.failures.join("\n"));
                }
            })+
        }
    };
}

methods!(redis_6_2, "Redis 6.2": replicas_and_files, import, move_in);
methods!(redis_7_0, "Redis 7.0": replicas_and_files, import, move_in, replicas_and_files_in_reverse, move_in_reverse);
methods!(redis_8_8, "Redis 8.8": replicas_and_files, import, move_in, replicas_and_files_in_reverse, move_in_reverse);
methods!(valkey_9_1, "Valkey 9.1": replicas_and_files, import, move_in, replicas_and_files_in_reverse, move_in_reverse);

const SETTINGS: &str = "--stream-node-max-entries 2 --repl-diskless-sync-delay 0 --appendfsync no";

fn start(name: &str, args: &str) -> Node {
    let args = Vec::from_iter(SETTINGS.split(' ').chain(args.split_whitespace()));
    if name == "coreslot" { Node::start(&args) } else { start_reference(name, &args) }
}

fn connect(node: Node) -> Server {
    let port = node.port();
    Server::new(node, port, 1)
}

/// Starts the server `name` on a copy of the files of `source`.
fn start_on_files(name: &str, args: &str, source: &Node) -> Node {
    let copy = tempfile::tempdir_in(source.folder()).unwrap().keep();
    let files = ["dump.rdb", "appendonly.aof", "appendonlydir"].map(|file| source.folder().join(file));
    let status = Command::new("cp").arg("-r").args(files.iter().filter(|file| file.exists())).arg(&copy).status();
    assert!(status.unwrap().success());
    start(name, &format!("{args} --dir {}", copy.display()))
}

/// Waits for any rewrite of the AOF to end.
fn await_aof(node: &Node) {
    eventually("the AOF is complete", || {
        let info = node.connect().run("INFO persistence");
        ["rewrite_in_progress", "rewrite_scheduled", "buffer_length"]
            .iter()
            .all(|it| info.contains(&format!("aof_{it}:0")))
    });
}

struct Trial {
    /// The reference server.
    other: &'static str,
    targets: Vec<Target>,
    random: Random,
    /// The steps so far, for the reports.
    history: Vec<String>,
    failures: Vec<String>,
}

impl Trial {
    fn new(other: &'static str, seed: u64) -> Trial {
        let [redis, valkey] = ["Redis 8.8", "Valkey 9.1"].map(|name| grammar_of(&start_reference(name, &[])));
        let targets =
            targets(&[&redis, &valkey], |command| command.has_keys && (command.writes || command.group == "scripting"));
        Trial { other, targets, random: Random::new(seed), history: Vec::new(), failures: Vec::new() }
    }

    /// Returns whether the manual says that the other server can take over the result of a command.
    fn is_portable(&self, args: &[String]) -> bool {
        let has = |words: &str| args.iter().any(|arg| words.split(' ').any(|word| arg.eq_ignore_ascii_case(word)));
        (self.other == "Redis 8.8" || !has("IDMP IDMPAUTO XCFGSET XIDMPRECORD"))
            && (self.other != "Redis 7.0" || !has("HEXPIRE HPEXPIRE HEXPIREAT HPEXPIREAT HSETEX HGETEX"))
    }

    fn is_suitable(&self, call: &Call) -> bool {
        // Malformed calls change nothing, and some crash Redis 6.2. The order of equal weights is unspecified.
        !(call.is_mutated() || call.has("BY") && call.has("ALPHA")) && self.is_portable(&call.args)
    }

    /// Runs every write command with each of its options: directly, in a transaction, in a script or blocked. A `stride`
    /// above 1 runs a sample.
    fn write(&mut self, server: &mut Server, topology: Topology, stride: usize) {
        let mut planner = Planner { topology, targets: &self.targets, random: self.random.fork() };
        let library = LIBRARY.to_owned() + &format!(" -- {}", self.history.len());
        pipeline(server.control(), &[vec!["FUNCTION", "LOAD", "REPLACE", &library], vec!["SCRIPT", "LOAD", SCRIPT]]);
        let (mut calls, mut errors) = (0, 0);
        for target in self.targets.iter().filter(|(command, _)| is_selected(command)).step_by(stride) {
            let mut steps = planner.scenario(target);
            if target.0.blocks && target.1.is_none() {
                steps.extend(planner.blocking_scenarios(target));
            }
            for mut step in steps {
                match &mut step {
                    Step::Fixture(commands) => {
                        commands.retain(|args| self.is_portable(args));
                        pipeline(server.control(), commands);
                    }
                    Step::Run { call, mode, .. }
                        if mode.wakers().iter().chain([&*call]).all(|it| self.is_suitable(it)) =>
                    {
                        calls += 1;
                        let reply = server.run(call, mode, false, &call.possible_keys());
                        errors += usize::from(reply.is_error());
                        // Redis and Valkey grow the key for a write that overflows, but do not propagate that.
                        if call.name() == "bitfield" && reply.items().iter().any(|item| item.kind() == '_') {
                            server.control().call(&["DEL", &call.args[1]]);
                        }
                    }
                    Step::Run { .. } => continue,
                }
                self.history.push(format!("{step:?}").replace("\", \"", " "));
            }
        }
        assert!(errors * 3 < calls * 2, "{errors} of {calls} commands failed");
    }

    fn steps_on(&self, key: &str) -> impl Iterator<Item = &str> {
        self.history.iter().map(String::as_str).filter(move |step| step.contains(key))
    }

    /// Returns whether the manual lists a difference in `part` between coreslot and the other server.
    fn may_differ(&self, part: &Part) -> bool {
        let ran =
            |word| self.steps_on(&part.key).any(|step| step.starts_with("Run") && step.to_uppercase().contains(word));
        match (self.other, part.path.rsplit(' ').next().expect("a name")) {
            ("Redis 6.2", "max-deleted-entry-id" | "entries-added" | "recorded-first-entry-id" | "entries-read") => {
                true
            }
            // Only these commands of these servers keep a pending entry whose message is gone.
            ("Redis 6.2", "pending-but-removed") => ran("XCLAIM") || ran("XAUTOCLAIM"),
            ("Redis 8.8", "pending-but-removed") => ran("XNACK"),
            ("Redis 8.8", _) => false,
            // The other servers derive another lag from the same counters, and let a group read more entries than were added.
            (_, "lag") => true,
            (_, "entries-read") => ran("ENTRIESREAD"),
            _ => false,
        }
    }

    /// Checks that `nodes` have the `expected` state. Redis and Valkey leave some details of consumer groups out of their
    /// replication stream and AOF, so those may also be as in `peer`, which made the same kind of copy with the source's software.
    fn compare(&mut self, what: &str, nodes: &[&Node], expected: &State, peer: Option<&Node>) {
        assert!(expected.parts().count() > self.history.len() / 10, "the source has too few keys");
        let state = State::read(nodes, None);
        let differences =
            state.parts().chain(expected.parts()).filter_map(|part| Some((part, state.difference(expected, part)?)));
        let mut differences = BTreeMap::from_iter(differences.filter(|(part, _)| !self.may_differ(part)));
        if let Some(peer) = peer {
            let peer = State::read(&[peer], Some(&differences.keys().map(|part| part.key.clone()).collect()));
            differences.retain(|part, _| part.path.is_empty() || state.difference(&peer, part).is_some());
        }
        for (part, difference) in differences.into_iter().take(5) {
            let steps = Vec::from_iter(self.steps_on(&part.key)).join("\n    ");
            self.failures.push(format!("{what}, {part:?}: {difference}\n    {steps}"));
        }
        for node in nodes.iter().filter(|node| node.info("unexpected_error_replies") != "0") {
            self.failures.extend(node.log().lines().filter(|line| line.contains("CRITICAL")).map(str::to_owned));
            self.failures.push(format!("{what} rejected a command"));
        }
    }

    fn replicas_and_files(&mut self) {
        self.copy((self.other, ""), "coreslot", &["--data-cores 1", "--data-cores 3"]);
    }

    fn replicas_and_files_in_reverse(&mut self) {
        let args = if self.other == "Valkey 9.1" { "--data-cores 3 --rdb-version 80" } else { "--data-cores 3" };
        self.copy(("coreslot", args), self.other, &[""]);
    }

    /// Copies a standalone server by replication and through each kind of file, to servers with each of the `variants` of settings.
    fn copy(&mut self, (from, args): (&str, &str), to: &str, variants: &[&str]) {
        let is_lossy = from != "coreslot";
        let mut source = connect(start(from, &format!("{args} --appendonly yes")));
        self.write(&mut source, Topology::Standalone, 7);
        let replicas = Vec::from_iter(variants.iter().map(|args| start(to, &format!("{args} --appendonly yes"))));
        let peer = is_lossy.then(|| start(from, ""));
        replicas.iter().chain(&peer).for_each(|replica| replica.follow(&source.node));
        replicas.iter().for_each(await_aof);
        source.control().run_all("SELECT 1; FLUSHDB; SELECT 0; SWAPDB 0 1");
        self.write(&mut source, Topology::Standalone, 1);
        let source = source.node;
        for replica in replicas.iter().chain(&peer) {
            replica.catch_up(&source);
            replica.connect().run_all("REPLICAOF NO ONE");
        }
        let expected = State::read(&[&source], None);
        replicas.iter().for_each(|replica| self.compare("the promoted replica", &[replica], &expected, peer.as_ref()));
        await_aof(&replicas[0]);
        self.compare(
            "the replica's AOF",
            &[&start_on_files(to, "--appendonly yes", &replicas[0])],
            &expected,
            peer.as_ref(),
        );
        let files = [
            ("the AOF", "PING", "--appendonly yes"),
            ("the RDB file", "SAVE", ""),
            ("the AOF with a preamble", "BGREWRITEAOF", "--appendonly yes"),
            ("the AOF without a preamble", "CONFIG SET aof-use-rdb-preamble no; BGREWRITEAOF", "--appendonly yes"),
        ];
        for ((what, commands, args), variant) in files.into_iter().zip(variants.iter().rev().cycle()) {
            source.connect().run_all(commands);
            await_aof(&source);
            let peer = is_lossy.then(|| start_on_files(from, args, &source));
            self.compare(what, &[&start_on_files(to, &format!("{args} {variant}"), &source)], &expected, peer.as_ref());
        }
    }

    fn import(&mut self) {
        let (mut source, peer) = (connect(start(self.other, "")), start(self.other, ""));
        let target =
            |cores| start("coreslot", &format!("--cluster-enabled yes --cluster-databases 2 --data-cores {cores}"));
        let targets = [target(1), target(3)];
        Node::form_cluster(&targets.each_ref(), 2);
        self.write(&mut source, Topology::Standalone, 3);
        peer.follow(&source.node);
        let arguments =
            format!("cluster import localhost:{} --from localhost:{}", targets[0].port(), source.node.port());
        let mut tool = Command::new(program())
            .args(arguments.split(' '))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        if BufReader::new(tool.stdout.as_mut().unwrap()).lines().any(|line| line.unwrap().contains("type done")) {
            self.write(&mut source, Topology::Standalone, 1);
            // The tool may already have failed.
            _ = tool.stdin.as_mut().unwrap().write_all(b"done\n");
        }
        let output = tool.wait_with_output().unwrap();
        self.failures.extend((!output.status.success()).then(|| format!("{output:?}")));
        peer.catch_up(&source.node);
        self.compare("the target", &targets.each_ref(), &State::read(&[&source.node], None), Some(&peer));
    }

    fn move_in(&mut self) {
        self.replace(
            start(self.other, "--cluster-enabled yes"),
            start("coreslot", "--cluster-enabled yes --data-cores 3"),
        );
    }

    fn move_in_reverse(&mut self) {
        self.replace(
            start("coreslot", "--cluster-enabled yes --data-cores 1"),
            start(self.other, "--cluster-enabled yes"),
        );
    }

    fn replace(&mut self, old: Node, new: Node) {
        Node::form_cluster(&[&old], 1);
        let mut old = connect(old);
        self.write(&mut old, Topology::Cluster, 1);
        let expected = State::read(&[&old.node], None);
        tool(&format!("move-in localhost:{} --linger 0 --to localhost:{}", old.node.port(), new.port()), &[]).unwrap();
        self.compare("the new node", &[&new], &expected, None);
    }
}
