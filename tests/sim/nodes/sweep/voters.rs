//! A group's voters, and the scenarios that change them.

use super::fault::{LONG, SHORT};
use super::ledger::{self, Stop, Trouble};
use super::machines::{self, id, run, run_until_ok};
use super::scenario::{halt, linger, release};
use super::setup::{PRIMARY, REPLICA, Shape, Tag, VOTER, deployment};
use super::{claims, operator, recovery, verdict};
use crate::kernel::{self, MS};
use crate::nodes::client::{Client, lines};
use crate::nodes::fleet::{Node, PORT};
use std::ops::Range;
use std::sync::Mutex;

/// The times in which a node may not have been on each voter's list.
static UNLISTED: Mutex<Vec<(Node, Range<u64>)>> = Mutex::new(Vec::new());

pub fn was_unlisted(node: Node, time: u64) -> bool {
    UNLISTED.lock().unwrap().iter().any(|(unlisted, times)| *unlisted == node && times.contains(&time))
}

/// Returns the nodes that are certain to be voters at this time.
pub fn listed(time: u64) -> Vec<Node> {
    deployment().nodes().filter(|node| !was_unlisted(*node, time)).collect()
}

fn unlist(node: Node) {
    UNLISTED.lock().unwrap().push((node, kernel::now()..u64::MAX));
}

fn apprentice() -> Node {
    deployment().home_replicas.end - 1
}

pub fn form_group() {
    run_until_ok(PRIMARY, "CLUSTER VOTERS CREATE");
    if deployment().shape == Shape::Apprentice {
        unlist(apprentice());
    }
    for node in deployment().nodes().filter(|node| *node != PRIMARY) {
        run_until_ok(PRIMARY, &format!("CLUSTER MEET {} {PORT}", machines::address(node).ip()));
        run_until_ok(node, &format!("CLUSTER REPLICATE {}", id(PRIMARY)));
    }
    converge(&listed(kernel::now()));
}

/// Returns the voters in the list of a node.
fn list_of(node: Node) -> Option<Vec<Node>> {
    let mut client = Client::connect(machines::address(node)).ok()?.quiet();
    client.run("CLIENT ROUTE direct").ok()?;
    let rows = client.run("CLUSTER NODES").ok()?;
    let is_voter = |other: &Node| lines(&rows).any(|row| row.starts_with(&id(*other)) && row.contains(",voter "));
    Some(deployment().nodes().filter(is_voter).collect())
}

/// Changes the list until the `wanted` nodes agree on it. A failover can undo a change, so the operator keeps looking.
fn converge(wanted: &[Node]) {
    let step = || {
        let primary = claims::owner(Tag::Main).unwrap_or(PRIMARY);
        let current = list_of(primary)?;
        let missing = wanted.iter().filter(|node| !current.contains(node));
        // As `cluster apply` does, it adds a copy only once that is in sync.
        let is_ready = |node: &&Node| **node == VOTER || recovery::is_linked(**node);
        let command = match (missing.clone().next(), current.iter().find(|node| !wanted.contains(node))) {
            (Some(_), _) => format!("CLUSTER VOTERS ADD {}", id(*missing.clone().find(is_ready)?)),
            (None, Some(extra)) if *extra == primary => "FAILOVER".into(),
            (None, Some(extra)) => {
                unlist(*extra);
                format!("CLUSTER VOTERS REMOVE {}", id(*extra))
            }
            (None, None) => return wanted.iter().all(|node| list_of(*node).as_deref() == Some(wanted)).then_some(()),
        };
        _ = run(primary, &command);
        None
    };
    if !machines::wait_until(10 * LONG, || step().is_some()) {
        verdict::fail("the voters cannot be changed", &format!("to {wanted:?}"));
    }
    for (node, times) in UNLISTED.lock().unwrap().iter_mut().filter(|(node, _)| wanted.contains(node)) {
        trace!("=== node{node} is a voter");
        times.end = times.end.min(kernel::now());
    }
}

fn all_but(node: Node) -> Vec<Node> {
    deployment().nodes().filter(|other| *other != node).collect()
}

/// Gives the seat of a node that keeps running to the apprentice.
pub fn replace(node: Node) {
    converge(&all_but(node));
    linger("the new voters serve");
}

pub fn replace_dead_replica() {
    halt([REPLICA], Stop::Power);
    linger("a voter is down");
    replace(REPLICA);
    release([REPLICA]);
}

pub fn reseat_witness() {
    replace(VOTER);
    converge(&Vec::from_iter(deployment().nodes()));
    kernel::sleep(SHORT);
}

/// Loses all voters but one, runs `coreslot cluster recover`, and adds the others when they have returned.
pub fn recover_from(survivor: Node) {
    halt(all_but(survivor), Stop::Kill);
    linger("the majority is lost");
    ledger::lock().is_forcing = true;
    let mut incidents = Vec::new();
    for node in all_but(survivor) {
        unlist(node);
        // If they return without reaching the survivor, they are a majority of their own list.
        incidents.push(ledger::lock().open(node, Trouble::Abandoned));
    }
    let before = claims::role(survivor).epoch;
    operator::run_recover(survivor);
    linger("the survivor serves");
    claims::read_saved_role(survivor);
    // A survivor that was the primary takes over too: its new epoch outranks whatever the others decide.
    let role = claims::role(survivor);
    let is_known = ledger::lock().takeovers.iter().any(|it| it.node == survivor && it.role.epoch == role.epoch);
    if !role.is_replica && role.epoch > before && !is_known {
        ledger::lock().announce(survivor);
    }
    release(all_but(survivor));
    kernel::sleep(100 * MS);
    converge(&Vec::from_iter(deployment().nodes()));
    // If the survivor could not save its takeover at first, that has taken effect by now. Only a takeover skips so many epochs.
    let role = claims::role(survivor);
    let is_known = ledger::lock().takeovers.iter().any(|it| it.node == survivor && it.role.epoch > before);
    if !role.is_replica && role.epoch >= before + (1 << 16) && !is_known {
        ledger::lock().announce(survivor);
    }
    for incident in incidents {
        ledger::lock().close(incident);
    }
    recovery::wait();
    ledger::lock().is_forcing = false;
}
