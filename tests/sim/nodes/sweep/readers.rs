//! The clients that read. Each stays with one node, and reads for as long as that node claims the slot.
//!
//! A read must return every write that was acknowledged before it was sent, unless that write may be lost. Only without
//! `read-policy lease` may a primary that has been replaced without knowing return stale data.

use super::setup::{Tag, deployment};
use super::verdict::{self, seconds};
use super::{allowance, claims, ledger, machines, recovery, writers};
use crate::kernel::{self, MS};
use crate::nodes::client::{Client, Lost};
use crate::nodes::fleet::Node;
use crate::nodes::round::spawn;
use crate::nodes::value::Value;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Mutex;

const INTERVAL: u64 = 230 * MS;

struct Read {
    sent: u64,
    /// Whether the node had known of its replacement for long enough to act on that.
    was_known_replaced: bool,
}

/// For each write that a read has missed, the node and the time of the first such read.
static MISSED: Mutex<BTreeMap<usize, (Node, u64)>> = Mutex::new(BTreeMap::new());

/// Returns the command that reads all keys of a tag.
pub fn command(tag: Tag) -> Vec<String> {
    ["MGET".into()].into_iter().chain((0..writers::KEYS).map(|number| writers::key(tag, number))).collect()
}

pub fn writes_in(reply: &Value) -> impl Iterator<Item = usize> {
    reply.items().iter().flat_map(|value| ledger::tokens(value.text().as_bytes()))
}

pub fn start(node: Node, tag: Tag) {
    spawn(format!("reader{node}{}", tag.text()), move || {
        while writers::are_running() {
            if machines::is_up(node) && claims::role(node).owns(tag) {
                _ = keep_reading(node, tag);
            }
            kernel::sleep(INTERVAL);
        }
    });
}

/// Does not wait for replies, so that a paused node wakes up to reads that are later than its successor's writes.
fn keep_reading(node: Node, tag: Tag) -> Result<(), Lost> {
    let mut client = Client::connect(machines::address(node))?.quiet();
    if deployment().setup.is_group {
        // A standalone replica would otherwise answer. Sentinel's clients check the role instead.
        client.run("CLIENT CAPA redirect")?;
    }
    let mut unanswered = VecDeque::new();
    while writers::are_running() && (claims::role(node).owns(tag) || !unanswered.is_empty()) {
        let sent = kernel::now();
        let known = claims::role(node).knows_replacement_since(tag);
        unanswered
            .push_back(Read { sent, was_known_replaced: known.is_some_and(|since| writers::has_reacted(node, since)) });
        client.send(&[command(tag)])?;
        let due = sent + INTERVAL;
        while kernel::now() < due {
            match client.read(due.saturating_sub(kernel::now())) {
                Ok(reply) => check(node, tag, &unanswered.pop_front().expect("a reply has a request"), &reply),
                Err(Lost::Timeout) => {}
                Err(lost) => return Err(lost),
            }
        }
    }
    Ok(())
}

fn check(node: Node, tag: Tag, read: &Read, reply: &Value) {
    // The final checks turn `read-policy lease` off.
    if reply.is_error() || !writers::are_running() {
        return;
    }
    let is_still_known = claims::role(node).knows_replacement_since(tag).is_some_and(|it| it < read.sent);
    if read.was_known_replaced && is_still_known && !claims::has_saved_better_claim(node, tag) {
        let details = format!("node{node} at {}", seconds(read.sent));
        verdict::fail("a node that knows of its replacement answers a read", &details);
    }
    let has_lease = deployment().setup.waits_for_replica();
    let mut ledger = ledger::lock();
    let mut is_found = vec![false; ledger.writes.len()];
    for write in writes_in(reply) {
        is_found[write] = true;
        if has_lease && ledger.writes[write].acknowledged.is_none() {
            ledger.acknowledge(write);
        }
    }
    // The survivor of `cluster recover` may have taken over without sending a packet.
    let has_outranked = |other| other != node && claims::saved_claim(other) > Some(claims::role(node).epoch);
    let is_abandoned = ledger.troubles(node).any(|it| it == ledger::Trouble::Abandoned);
    let is_replaced = claims::owner(tag) != Some(node)
        || deployment().setup.is_group && is_abandoned && deployment().nodes().any(has_outranked);
    let may_be_stale = !has_lease && is_replaced;
    for (number, write) in ledger.writes.iter().enumerate() {
        let is_due = write.tag == tag && write.acknowledged.is_some_and(|time| time < read.sent);
        if is_due && !is_found[number] && !may_be_stale {
            MISSED.lock().unwrap().entry(number).or_insert((node, read.sent));
        }
    }
}

/// Fails the case if a read has missed one of the writes that have survived, unless it could as well have been lost.
pub fn judge(tag: Tag, survivors: &BTreeSet<usize>) {
    let ledger = ledger::lock();
    for (number, (node, sent)) in MISSED.lock().unwrap().iter().filter(|(number, _)| survivors.contains(number)) {
        let mut write = ledger.writes[*number].clone();
        for copy in &mut write.copies {
            copy.take_if(|it| it.since > *sent);
        }
        if !allowance::may_miss(&ledger, &write, &recovery::shard(tag), *node) {
            verdict::fail("a read is stale", &format!("node{node} lacks w{number} at {}", seconds(*sent)));
        }
    }
}
