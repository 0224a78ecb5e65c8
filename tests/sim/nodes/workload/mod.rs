//! The clients of a simulation round (a few seconds of traffic, faults and operator commands). Each client runs one kind of
//! workload on its own thread, and reconnects whenever it has to. In this file, a *shard* is a primary and its replicas.

mod backup;
mod cache;
mod generated;
mod holds;
mod keyspace;
mod leases;
pub mod ledger;
mod long_replies;
mod messages;
mod promises;
mod queues;
mod quitter;
pub mod records;
mod script;
pub mod search;
mod tracking;
mod units;
mod waiters;
mod watch;

use super::client::{Client, Lost};
use super::fleet::{CORE_PORT, Node, PROXY_PORT, RECOVERY_TIMEOUT};
use super::grammar::Args;
use super::round::{self, Round, TAGS, slots_of};
use super::value::Value;
use crate::chance::Chance;
use crate::kernel::{self, MS, Pid, SECOND, US};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::thread::JoinHandle;

/// Errors with which a node rejects a command, without executing any of it.
const REJECTIONS: [&str; 14] = [
    "MOVED ",
    "ASK ",
    "CLUSTERDOWN ",
    "TRYAGAIN Multiple keys",
    "TRYAGAIN Later commands",
    "TRYAGAIN The key may have moved",
    "LOADING ",
    "READONLY ",
    "MASTERDOWN ",
    "MISCONF ",
    "OOM ",
    "BUSY ",
    "EXECABORT ",
    "ERR max number of clients",
];

/// Error texts that fail the simulation if any client receives them.
const FORBIDDEN: [&str; 3] = ["another script is using", "Protocol error", "script is broken"];

/// A function that sends requests on one connection, until the connection is lost or the client decides to reconnect.
type Workload = fn(&mut Session<'_>) -> Result<(), Lost>;

/// Where a client connects.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    Primary,
    /// The owner of the round's hot tag.
    Hot,
    /// A primary, or in a cluster the proxy of any node.
    PrimaryOrProxy,
    /// Any node, with `READONLY`.
    AnyNode,
}

/// A workload's name, function, target and number of clients.
type Row = (&'static str, Workload, Target, RangeInclusive<u64>);

const WORKLOADS: &[Row] = &[
    ("generated", generated::run, Target::PrimaryOrProxy, 0..=3),
    ("records", records::run, Target::Hot, 1..=1),
    ("records", records::run, Target::Primary, 0..=1),
    ("trickle", records::trickle, Target::Hot, 0..=2),
    ("quitter", quitter::run, Target::Primary, 0..=2),
    ("caller", keyspace::call_by_name, Target::Primary, 0..=1),
    ("watcher", watch::run, Target::Primary, 0..=1),
    ("producer", queues::produce, Target::PrimaryOrProxy, 0..=1),
    ("consumer", queues::consume, Target::PrimaryOrProxy, 0..=2),
    ("publisher", messages::publish, Target::Primary, 0..=1),
    ("subscriber", messages::subscribe, Target::Primary, 0..=2),
    ("backup", backup::run, Target::AnyNode, 0..=1),
    ("observer", holds::run, Target::Primary, 0..=1),
];

/// The workloads whose keys must not be flushed, nor evicted without a TTL.
const DURABLE_WORKLOADS: &[Row] = &[
    ("ledger", ledger::write, Target::Hot, 1..=2),
    ("ledger", ledger::write, Target::PrimaryOrProxy, 0..=2),
    ("reader", ledger::read, Target::AnyNode, 0..=2),
    ("tracker", tracking::run, Target::AnyNode, 0..=1),
    ("scanner", keyspace::scan, Target::Primary, 0..=1),
    ("cache", cache::run, Target::PrimaryOrProxy, 0..=2),
    ("promises", promises::run, Target::Hot, 1..=2),
    ("waiter", waiters::run, Target::Hot, 0..=3),
    ("leases", leases::run, Target::Hot, 1..=1),
];

/// The workloads with commands on several slots.
const STANDALONE_WORKLOADS: &[Row] =
    &[("units", units::run, Target::Primary, 0..=1), ("long", long_replies::run, Target::Primary, 0..=1)];

/// The workloads of the plans that have indexes.
const SEARCH_WORKLOADS: &[Row] = &[
    ("searcher", search::run, Target::Primary, 1..=1),
    ("searcher", search::run, Target::AnyNode, 0..=1),
    ("definer", search::definitions::run, Target::Primary, 0..=1),
];

pub fn start(round: &Arc<Round>, chance: &mut Chance) -> Vec<JoinHandle<()>> {
    let mut clients = Vec::new();
    let rows = WORKLOADS.iter().chain(DURABLE_WORKLOADS.iter().filter(|_| !round.erases_all));
    let rows = rows.chain(STANDALONE_WORKLOADS.iter().filter(|_| !round.fleet.plan.is_cluster));
    let rows = rows.chain(SEARCH_WORKLOADS.iter().filter(|_| round.fleet.plan.has_indexes));
    for (name, workload, target, count) in rows.cloned() {
        for number in 0..chance.within(count) {
            let (round, mut chance) = (round.clone(), chance.split());
            clients.push(round::spawn(format!("{name}{}", clients.len()), move || {
                while !round.is_stopping() {
                    let result = Session::open(&round, target, chance.split())
                        .and_then(|it| workload(&mut Session { number, ..it }));
                    trace!("disconnected: {result:?}");
                    kernel::sleep(round.think_time(&mut chance));
                }
            }));
        }
    }
    clients
}

/// One connection of a client.
pub struct Session<'a> {
    round: &'a Round,
    chance: Chance,
    client: Client,
    node: Node,
    /// The server process that the client is connected to.
    server: Pid,
    is_proxied: bool,
    /// An ID that is unique among the sessions of a simulation.
    id: u64,
    /// Distinguishes the clients of one workload.
    number: u64,
    requests_left: u64,
}

impl<'a> Session<'a> {
    fn open(round: &'a Round, target: Target, mut chance: Chance) -> Result<Session<'a>, Lost> {
        let is_proxied = target == Target::PrimaryOrProxy && round.fleet.plan.has_proxy && chance.once_in(3);
        let mut node = round.route(chance.below(TAGS.len() as u64) as usize);
        if let Some(victim) = round.victim.filter(|_| chance.once_in(2)) {
            let shards = round.fleet.plan.shards;
            node =
                (0..TAGS.len()).map(|tag| round.route(tag)).find(|it| it % shards == victim % shards).unwrap_or(node);
        }
        if target == Target::Hot {
            node = round.route(round.hot_tag);
        }
        // Sometimes connect to a random node of the shard, to simulate a client that cannot reach its primary.
        let ignores_route = round.fleet.plan.is_cluster && chance.once_in(6);
        if is_proxied || ignores_route || target == Target::AnyNode {
            node = chance.pick(&[round.fleet.siblings(node), vec![node]].concat());
        }
        let mut session = Session::connect(round, node, is_proxied, chance)?;
        if target == Target::AnyNode && round.fleet.plan.is_cluster {
            session.set_up("READONLY")?;
        }
        if !is_proxied && session.chance.once_in(12) {
            session.set_up("CLIENT NO-TOUCH ON")?;
        }
        Ok(session)
    }

    fn connect(round: &'a Round, node: Node, is_proxied: bool, mut chance: Chance) -> Result<Session<'a>, Lost> {
        let mut address = round.fleet.address(node);
        if is_proxied {
            address.set_port(PROXY_PORT);
        } else if round.fleet.plan.has_core_ports && !chance.once_in(3) {
            address.set_port(CORE_PORT + chance.pick(&[0, 0, 1, 1, 2, 3]));
        }
        let client = Client::connect(address)?.with_gap(chance.pick(&[0, 0, 0, 10 * US, 50 * US]));
        let node = round.fleet.node_at(&address.to_string()).expect("addresses are only swapped");
        let (id, requests_left) = (chance.below(u64::MAX), chance.pick(&[3, 30, 1000]));
        Ok(Session {
            round,
            chance,
            client,
            node,
            server: round.fleet.pid(node),
            is_proxied,
            id,
            number: 0,
            requests_left,
        })
    }

    /// Waits for the time of the next request. Returns false if the client should disconnect instead.
    fn next_request(&mut self) -> bool {
        kernel::sleep(self.round.think_time(&mut self.chance));
        self.requests_left = self.requests_left.saturating_sub(1);
        self.requests_left > 0 && !self.round.is_stopping()
    }

    /// Waits for a moment, or until during or after the next event.
    fn pause_across_event(&mut self) {
        let longest = self.chance.pick(&[20 * MS, 200 * MS]);
        let (now, chance) = (kernel::now(), &mut self.chance);
        let until_event = self.round.next_event(now).unwrap_or(now) - now;
        match chance.below(5) {
            0 => kernel::sleep(chance.below(100 * US)),
            1 => kernel::sleep(chance.below(4 * MS)),
            2 => {
                kernel::sleep(until_event);
                self.round.skip_steps(chance);
            }
            _ => kernel::sleep(until_event + chance.below(longest)),
        }
    }

    /// Returns a random hash tag that the connected node's shard probably owns. Through a proxy, any tag may be returned.
    fn tag(&mut self) -> usize {
        let shards = self.round.fleet.plan.shards;
        let is_local = |tag: &usize| self.is_proxied || self.round.route(*tag) % shards == self.node % shards;
        if is_local(&self.round.hot_tag) && self.chance.once_in(3) {
            return self.round.hot_tag;
        }
        let local: Vec<usize> = (0..TAGS.len()).filter(is_local).collect();
        if local.is_empty() { self.chance.below(TAGS.len() as u64) as usize } else { self.chance.pick(&local) }
    }

    /// Returns a hash tag that can be combined with `tag` in one command. In a cluster, that is only `tag` itself.
    fn tag_with(&mut self, tag: usize) -> usize {
        if self.round.fleet.plan.is_cluster { tag } else { self.tag() }
    }

    /// Waits for the next reply. Panics if no fault explains its delay, or `RECOVERY_TIMEOUT` after the last fault was removed.
    fn reply(&mut self) -> Result<Value, Lost> {
        let Some(longest) = self.round.longest_wait() else { return self.eventual_reply() };
        let reply = self.reply_within(longest);
        assert!(reply != Err(Lost::Timeout), "node{} does not answer, without a fault", self.node);
        reply
    }

    /// Waits for a reply that may depend on other nodes, and so on the end of the operator's work.
    fn eventual_reply(&mut self) -> Result<Value, Lost> {
        loop {
            match self.reply_within(5 * SECOND) {
                Err(Lost::Timeout) => {
                    assert!(self.round.time_since_healed() < RECOVERY_TIMEOUT, "node{} never answered", self.node)
                }
                result => return result,
            }
        }
    }

    fn reply_within(&mut self, timeout: u64) -> Result<Value, Lost> {
        let reply = self.client.read(timeout)?;
        for error in reply.items().iter().chain([&reply]).filter(|it| it.is_error()).map(Value::text) {
            assert!(!FORBIDDEN.iter().any(|text| error.contains(text)), "node{} replied {error}", self.node);
        }
        if let Some((slot, node)) = self.redirect(&reply, "MOVED") {
            (0..TAGS.len())
                .filter(|tag| slots_of(*tag).any(|it| it == slot))
                .for_each(|tag| self.round.set_route(tag, node));
        }
        if is_rejection(&reply) && self.chance.once_in(2) {
            self.requests_left = 0;
        }
        Ok(reply)
    }

    /// Returns the slot and the node of a `MOVED` or `ASK` error.
    fn redirect(&self, reply: &Value, kind: &str) -> Option<(u16, Node)> {
        let (slot, address) =
            reply.text().strip_prefix(kind).filter(|_| reply.is_error())?.strip_prefix(' ')?.split_once(' ')?;
        let node =
            self.round.fleet.node_at(address).unwrap_or_else(|| panic!("redirected to an unknown node: {reply:?}"));
        Some((slot.parse().expect("a slot"), node))
    }

    /// Sends a pipeline, and returns all its replies.
    fn pipeline(&mut self, commands: &[Args]) -> Result<Vec<Value>, Lost> {
        self.client.send(commands)?;
        commands.iter().map(|_| self.reply()).collect()
    }

    /// Runs a connection setup command. A rejection ends the session.
    fn set_up(&mut self, line: &str) -> Result<(), Lost> {
        let reply = self.pipeline(&[super::client::args(line)])?.remove(0);
        assert!(!reply.is_error() || is_rejection(&reply), "{line}: {reply:?}");
        if reply.is_error() { Err(Lost::Closed) } else { Ok(()) }
    }
}

fn is_rejection(reply: &Value) -> bool {
    reply.is_error() && REJECTIONS.iter().any(|prefix| reply.text().starts_with(prefix))
}

/// Wraps commands in `MULTI` and `EXEC`.
fn transaction(commands: Vec<Args>) -> Vec<Args> {
    [vec![vec!["MULTI".into()]], commands, vec![vec!["EXEC".into()]]].concat()
}
