//! Runs a coreslot deployment and the reference servers side by side, and compares their replies and data.

use super::call::Call;
use super::differences::{self, Outcome};
use super::grammar::{Args, Grammar};
use super::samples::{LIBRARY, SCRIPT};
use super::server::{Data, Mode, Server, ask, differing, pipeline};
use super::value::Value;
use super::{REFERENCES, accepts, normalize, start_reference};
use crate::common::client::Client;
use crate::common::{Node, eventually};
use std::collections::BTreeSet;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Topology {
    Standalone,
    Cluster,
    /// Commands go to the proxy port of a node without slots.
    Proxy,
}

#[derive(Clone, Debug)]
pub enum Step {
    /// Commands that create keys.
    Fixture(Vec<Args>),
    Run {
        call: Call,
        mode: Mode,
        resp3: bool,
    },
}

struct Reference {
    name: &'static str,
    server: Server,
    grammar: Grammar,
    /// Keys whose values differ from coreslot's, because coreslot behaved like another reference or made a different random
    /// choice.
    diverged: BTreeSet<String>,
}

pub struct Rig {
    topology: Topology,
    primary: Server,
    replica: Server,
    /// A cluster node without slots, and a client connected to it. `None` in the standalone topology.
    bystander: Option<(Node, Client)>,
    references: Vec<Reference>,
}

impl Rig {
    pub fn start(topology: Topology, cores: usize) -> Rig {
        let (cluster, databases) = if topology == Topology::Standalone { ("no", 2) } else { ("yes", 1) };
        let shared =
            format!("--cluster-enabled {cluster} --databases 2 --enable-debug-command yes --stream-node-max-entries 2");
        let start = |cores: usize| {
            let args = format!(
                "{shared} --data-cores {cores} --appendonly yes --repl-diskless-sync-delay 0 --cluster-lease-time 15000"
            );
            Node::start(&args.split(' ').collect::<Vec<_>>())
        };
        let args: Vec<&str> = shared.split(' ').chain(["--hz", "100"]).collect();
        let references = REFERENCES.map(|name| (name, start_reference(name, &args)));
        let (primary, replica) = (start(cores), start(4 - cores));
        let bystander = (topology != Topology::Standalone).then(|| start(cores));
        let mut port = primary.port();
        if let Some(bystander) = &bystander {
            Node::form_cluster(&[&primary, &replica, bystander], 1);
            references.iter().for_each(|(_, node)| Node::form_cluster(&[node], 1));
            expect_ok(&mut replica.connect(), &format!("CLUSTER REPLICATE {}", primary.id()));
            if topology == Topology::Proxy {
                port = bystander.spare_port(0);
                expect_ok(&mut bystander.connect(), &format!("CONFIG SET proxy-port {port}"));
            }
        } else {
            expect_ok(&mut replica.connect(), &format!("REPLICAOF 127.0.0.1 {port}"));
        }
        eventually("the replica is in sync", || replica.connect().run("INFO replication").contains("link_status:up"));
        for node in references.iter().map(|(_, node)| node).chain([&primary]).chain(&bystander) {
            let loads = [vec!["FUNCTION", "LOAD", LIBRARY], vec!["SCRIPT", "LOAD", SCRIPT]];
            assert!(!pipeline(&mut node.connect(), &loads).iter().any(Value::is_error));
        }
        let direct = |node: Node| {
            let port = node.port();
            Server::new(node, port, databases)
        };
        let references = references.map(|(name, node)| Reference {
            name,
            grammar: super::grammar_of(&node),
            server: direct(node),
            diverged: BTreeSet::new(),
        });
        let mut replica = direct(replica);
        replica.control().run("READONLY");
        let client = bystander.as_ref().map(Node::connect);
        let primary = Server::new(primary, port, databases);
        Rig { topology, primary, replica, bystander: bystander.zip(client), references: references.into() }
    }

    pub fn grammars(&self) -> Vec<&Grammar> {
        self.references.iter().map(|reference| &reference.grammar).collect()
    }

    /// Deletes all data, and empties the AOF.
    pub fn reset(&mut self) {
        for reference in &mut self.references {
            expect_ok(reference.server.control(), "FLUSHALL");
            reference.diverged.clear();
        }
        let control = self.primary.control();
        expect_ok(control, "FLUSHALL");
        expect_ok(control, "BGREWRITEAOF");
        eventually("the AOF is rewritten", || {
            let info = control.run("INFO persistence");
            info.contains("aof_rewrite_in_progress:0") && info.contains("aof_rewrite_scheduled:0")
        });
    }

    /// Runs a step on coreslot and on every reference server. Returns coreslot's reply if it matches a reference server's, `None`
    /// for a fixture or an inconclusive comparison, or an error that describes the difference.
    pub fn run(&mut self, step: &Step) -> Result<Option<Value>, String> {
        match step {
            Step::Fixture(commands) => {
                let ours = pipeline(self.primary.control(), commands);
                assert!(!ours.iter().any(Value::is_error), "{commands:?}: {ours:?}");
                for reference in &mut self.references {
                    let replies = pipeline(reference.server.control(), commands);
                    let failed = commands.iter().zip(replies).filter(|(_, reply)| reply.is_error());
                    reference.diverged.extend(failed.map(|(args, _)| args[1].clone()));
                }
                Ok(None)
            }
            Step::Run { call, mode, resp3 } => self.compare(call, mode, *resp3),
        }
    }

    /// Returns the keys of a call, according to the first reference server that documents the command and its options.
    fn keys_of(&mut self, call: &Call) -> Args {
        let reference = self.references.iter_mut().find(|reference| call.is_known_to(&reference.grammar));
        get_keys(reference.expect("the source of the grammar").server.control(), call).0
    }

    fn compare(&mut self, call: &Call, mode: &Mode, resp3: bool) -> Result<Option<Value>, String> {
        let keys = self.keys_of(call);
        let calls = || mode.wakers().iter().chain([call]);
        let mut touched: BTreeSet<String> = keys.iter().cloned().collect();
        touched.extend(calls().flat_map(Call::possible_keys));
        if !call.command.has_keys {
            touched.extend(self.primary.all_keys());
            touched.extend(self.references.iter().flat_map(|reference| reference.diverged.clone()));
        }
        let mut is_conclusive = !mode.wakers().iter().any(|waker| differences::depends_on_wake_time(call, waker))
            && !differences::has_unspecified_range(call, || self.primary.data(&touched));
        let reply = self.primary.run(call, mode, resp3, &keys);
        let data = self.primary.data(&touched);
        let is_in_redis_7_0 = call.is_known_to(&self.references[2].grammar);
        // Compare only with references that document the options and had the same data before the call.
        let mut expected: Vec<(&str, Value, Data)> = Vec::new();
        for reference in &mut self.references {
            let their_reply = reference.server.run(call, mode, resp3, &keys);
            let their_data = reference.server.data(&touched);
            let was_in_sync = reference.diverged.is_disjoint(&touched);
            reference.diverged.extend(differing(&data, &their_data).into_iter().map(|(_, key)| key.clone()));
            let outcome = Outcome {
                topology: self.topology,
                is_in_redis_7_0,
                ours: &reply,
                theirs: &their_reply,
                our_data: &data,
                their_data: &their_data,
            };
            is_conclusive &= !calls().any(|call| differences::is_intended(call, &outcome));
            if calls().any(differences::changes_later_replies) {
                reference.diverged.extend(touched.iter().cloned());
            }
            if calls().all(|call| call.is_known_to(&reference.grammar)) {
                is_conclusive &= was_in_sync;
                expected.extend(was_in_sync.then_some((reference.name, their_reply, their_data)));
            }
        }
        let replies: Vec<_> = expected.iter().map(|(name, reply, _)| (*name, reply.clone())).collect();
        let verdict = accepts(call, &reply, &replies).and_then(|()| {
            let same = expected.iter().any(|(.., theirs)| differing(&data, theirs).is_empty());
            let report = expected.iter().map(|(name, _, theirs)| describe(&data, name, theirs));
            if same || normalize::has_random_effect(call) {
                Ok(())
            } else {
                Err(format!("data differs{}", report.collect::<String>()))
            }
        });
        match verdict {
            Ok(()) if reply.is_error() || keys.is_empty() || !call.command.has_keys => Ok(Some(reply)),
            Ok(()) => self.check_keys(call).map(|()| Some(reply)),
            Err(report) if is_conclusive && !expected.is_empty() => Err(report),
            Err(_) => Ok(None),
        }
    }

    /// Compares the COMMAND GETKEYSANDFLAGS reply for a valid call with the reference servers' replies. In the cluster topology,
    /// also checks that the node without slots redirects the call.
    fn check_keys(&mut self, call: &Call) -> Result<(), String> {
        let ours = get_keys(self.primary.control(), call);
        let mut theirs = self.references.iter_mut().map(|reference| get_keys(reference.server.control(), call));
        if !differences::has_ambiguous_keys(call) && !theirs.any(|theirs| theirs == ours) {
            return Err(format!("keys differ\n  coreslot: {:?}", ours.1));
        }
        let (Topology::Cluster, Some((_, client)), [key, ..]) = (self.topology, &mut self.bystander, &ours.0[..])
        else {
            return Ok(());
        };
        let slot = client.call(&["CLUSTER", "KEYSLOT", key]).int();
        let reply = ask(client, &call.args);
        let is_redirected = reply.text() == format!("MOVED {slot} 127.0.0.1:{}", self.primary.node.port());
        if is_redirected {
            Ok(())
        } else {
            Err(format!("no redirect from a node without slots\n  coreslot: {reply:?}"))
        }
    }

    /// Compares all of the primary's data with Redis 8.8, with the replica, and with the result of reloading the AOF.
    pub fn check_final_data(&mut self) -> Result<(), String> {
        let all_data = |server: &mut Server| {
            let keys = server.all_keys();
            server.data(&keys)
        };
        let data = all_data(&mut self.primary);
        let check = |name: &str, ours: &Data, theirs: &Data| match differing(ours, theirs).is_empty() {
            true => Ok(()),
            false => Err(format!("final data differs from {name}{}", describe(ours, name, theirs))),
        };
        let Reference { name, server, diverged, .. } = &mut self.references[0];
        let [ours, theirs] = [data.clone(), all_data(server)]
            .map(|data| data.into_iter().filter(|((_, key), _)| !diverged.contains(key)).collect());
        check(name, &ours, &theirs)?;
        let barrier = [vec!["SET", "barrier", "1"], vec!["DEL", "barrier"], vec!["WAIT", "1", "20000"]];
        let acknowledged = pipeline(self.primary.control(), &barrier).remove(2);
        assert_eq!(acknowledged.text(), "1", "the replica acknowledges");
        // Check that the replica applied every write, because a full resync after an error would hide the difference. The field
        // may be missing when an earlier coreslot release is tested.
        let info = self.replica.control().run("INFO replication");
        assert!(info.contains("replica_apply_errors:0\r") || !info.contains("replica_apply_errors"), "{info:?}");
        check("the replica", &data, &all_data(&mut self.replica))?;
        expect_ok(self.primary.control(), "DEBUG LOADAOF");
        check("the reloaded AOF", &data, &all_data(&mut self.primary))
    }
}

/// Runs COMMAND GETKEYSANDFLAGS for a call. Returns the key names and the full reply.
fn get_keys(client: &mut Client, call: &Call) -> (Args, Value) {
    let reply = ask(client, &[&["COMMAND".into(), "GETKEYSANDFLAGS".into()], &call.args[..]].concat());
    (reply.items().iter().filter_map(|key| key.texts().next()).collect(), reply)
}

fn expect_ok(client: &mut Client, line: &str) {
    let reply = client.run(line);
    assert!(reply.starts_with(b"+"), "{line}: {reply:?}");
}

/// Describes the first key that differs.
fn describe(ours: &Data, name: &str, theirs: &Data) -> String {
    let missing = Value::note("no key");
    let show = |key| {
        format!(
            "\n  {name}, {key:?}: {}",
            ours.get(key).unwrap_or(&missing).difference(theirs.get(key).unwrap_or(&missing))
        )
    };
    differing(ours, theirs).pop_first().map(show).unwrap_or_default()
}
