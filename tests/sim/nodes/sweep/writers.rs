//! The clients. Each stays with one node whatever its role, so a former owner gets writes for as long as it takes them.

use super::setup::{Persistence, Policy, Tag, deployment};
use super::{claims, ledger, machines, outage, readers, verdict};
use crate::kernel::{self, MS, SECOND, US};
use crate::nodes::client::{Client, Lost, args};
use crate::nodes::fleet::Node;
use crate::nodes::round::spawn;
use crate::nodes::value::Value;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// The number of keys of each tag.
pub const KEYS: usize = 3;
/// The pause between a client's writes, unless a step ends it.
const PAUSE: u64 = 150 * MS;
/// The time for news to get from a node's bus core to its data cores.
const REACTION: u64 = 20 * MS;
/// Rung at each step.
const BELL: usize = 0;

static IS_RUNNING: AtomicBool = AtomicBool::new(false);

pub fn key(tag: Tag, number: usize) -> String {
    format!("{{{}}}{number}", tag.text())
}

/// Starts the writers, and a reader beside each.
pub fn start() {
    IS_RUNNING.store(true, Ordering::Relaxed);
    for node in deployment().nodes().filter(|node| deployment().takes_part(*node)) {
        let tags = [Tag::Main, Tag::Neighbor];
        for tag in tags.into_iter().take(if deployment().home().contains(&node) { 1 } else { 2 }) {
            readers::start(node, tag);
            spawn(format!("writer{node}{}", tag.text()), move || {
                while keep_writing(node, tag).is_err() {
                    kernel::sleep(PAUSE / 2);
                }
            });
        }
    }
}

pub fn stop() {
    IS_RUNNING.store(false, Ordering::Relaxed);
}

pub fn are_running() -> bool {
    IS_RUNNING.load(Ordering::Relaxed)
}

/// Makes the clients write now, so that even the shortest phase of a protocol gets a write.
pub fn hurry() {
    kernel::with(|kernel| kernel.ring(BELL));
}

fn keep_writing(node: Node, tag: Tag) -> Result<(), Lost> {
    if !machines::is_up(node) {
        return Err(Lost::Closed);
    }
    let mut client = Client::connect(machines::address(node))?.quiet();
    while are_running() {
        let is_refused = write(&mut client, node, tag, None)?.is_error();
        let due = kernel::now() + if is_refused { 2 * PAUSE } else { PAUSE };
        kernel::sleep(if is_refused { 5 * MS } else { 100 * US });
        loop {
            kernel::sleep_until_rung(BELL, due.saturating_sub(kernel::now()));
            if !is_refused || kernel::now() >= due || claims::role(node).owns(tag) {
                break;
            }
        }
    }
    Ok(())
}

/// Returns whether a node has had the time to act on what it read at `since`. A pause does not count.
pub fn has_reacted(node: Node, since: u64) -> bool {
    let ledger = ledger::lock();
    let pauses = ledger.incidents.iter().filter(|it| it.node == node && it.trouble == ledger::Trouble::Paused);
    let resumed = pauses.filter(|it| it.start < since + REACTION).map(|it| it.end).fold(since, u64::max);
    resumed + REACTION < kernel::now()
}

/// Makes one write and returns the reply. `asked` is the key for which another node has replied `ASK`.
pub fn write(client: &mut Client, node: Node, tag: Tag, asked: Option<usize>) -> Result<Value, Lost> {
    let known =
        claims::role(node).knows_replacement_since(tag).filter(|since| has_reacted(node, *since) && asked.is_none());
    let index = asked.unwrap_or_else(|| next_key(tag));
    let number = ledger::lock().add(node, tag);
    let key = key(tag, index);
    client.send(&[args(&format!("APPEND {key} {}", ledger::token(number)))])?;
    let reply = client.read(20 * SECOND)?;
    trace!("node{node} {key} {} -> {reply:?}", ledger::token(number));
    // A shard that has no replica left to confirm writes still has a leader.
    if !reply.is_error() || reply.text().starts_with("UNCONFIRMED") {
        outage::record_service(node);
    }
    if !reply.is_error() {
        ledger::lock().acknowledge(number);
        let is_still_known = known.is_some() && known == claims::role(node).knows_replacement_since(tag);
        if is_still_known && !claims::has_saved_better_claim(node, tag) {
            verdict::fail(
                "a node that knows of its replacement acknowledges a write",
                &format!("node{node}, w{number}"),
            );
        }
        check_disks(node, number);
    } else if reply.text().starts_with("ASK ")
        && let Some(target) =
            deployment().nodes().find(|it| reply.text().ends_with(&machines::address(*it).to_string()))
    {
        let mut client = Client::connect(machines::address(target))?.quiet();
        client.run("ASKING")?;
        return write(&mut client, target, tag, Some(index));
    }
    Ok(reply)
}

/// Returns the number of each of a tag's keys in turn.
pub fn next_key(tag: Tag) -> usize {
    static WRITES: [AtomicUsize; Tag::ALL.len()] = [const { AtomicUsize::new(0) }; _];
    WRITES[tag as usize].fetch_add(1, Ordering::Relaxed) % KEYS
}

/// Checks that an acknowledged write is on the disks that the setup promises.
fn check_disks(node: Node, write: usize) {
    let setup = deployment().setup;
    // The operator lowers the policy to write the old data, and to move keys out of a shard without replicas.
    let policy = if are_running() && !ledger::lock().moves_keys { setup.policy } else { Policy::Memory };
    let is_promised = setup.persistence == Persistence::Always || matches!(policy, Policy::Disk | Policy::ReplicasDisk);
    if is_promised && !ledger::is_durable(node, write) {
        verdict::fail("a write is acknowledged before it is durable", &format!("node{node}, w{write}"));
    }
    if policy == Policy::ReplicasDisk && !deployment().nodes().any(|it| it != node && ledger::is_durable(it, write)) {
        verdict::fail("a write is acknowledged before it is durable on a replica", &format!("node{node}, w{write}"));
    }
}
