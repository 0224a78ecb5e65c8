//! The clients. Each stays with one node whatever its role, so a former owner gets writes for as long as it takes them.

use super::setup::{Persistence, Tag, deployment};
use super::{claims, ledger, machines, verdict};
use crate::kernel::disk::View;
use crate::kernel::{self, MS, SECOND, US};
use crate::nodes::client::{Client, Lost, args};
use crate::nodes::fleet::Node;
use crate::nodes::round::spawn;
use crate::nodes::value::Value;
use std::sync::atomic::{AtomicBool, Ordering};

/// The number of keys of each tag.
pub const KEYS: usize = 3;
/// The pause between a client's writes, unless a step ends it.
const PAUSE: u64 = 150 * MS;
/// The time for news to get from a node's bus core to its data cores.
const REACTION: u64 = 20 * MS;
/// Rung at each step.
const BELL: usize = 0;

static IS_STOPPED: AtomicBool = AtomicBool::new(false);

pub fn key(tag: Tag, number: usize) -> String {
    format!("{{{}}}{}", tag.text(), number % KEYS)
}

pub fn start() {
    for node in deployment().nodes().filter(|node| deployment().takes_part(*node)) {
        let tags = [Tag::Main, Tag::Neighbor];
        for tag in tags.into_iter().take(if deployment().home().contains(&node) { 1 } else { 2 }) {
            spawn(format!("writer{node}{}", tag.text()), move || {
                while keep_writing(node, tag).is_err() {
                    kernel::sleep(PAUSE / 2);
                }
            });
        }
    }
}

pub fn stop() {
    IS_STOPPED.store(true, Ordering::Relaxed);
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
    while !IS_STOPPED.load(Ordering::Relaxed) {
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

/// Makes one write and returns the reply. `asked` is the key for which another node has replied `ASK`.
pub fn write(client: &mut Client, node: Node, tag: Tag, asked: Option<String>) -> Result<Value, Lost> {
    let known = claims::role(node)
        .knows_replacement_since(tag)
        .filter(|since| since + REACTION < kernel::now() && asked.is_none());
    let number = ledger::lock().add(node, tag);
    let key = asked.unwrap_or_else(|| key(tag, number));
    client.send(&[args(&format!("APPEND {key} {}", ledger::token(number)))])?;
    let reply = client.read(20 * SECOND)?;
    trace!("node{node} {key} {} -> {reply:?}", ledger::token(number));
    if !reply.is_error() {
        ledger::lock().acknowledge(number);
        if known.is_some() && known == claims::role(node).knows_replacement_since(tag) {
            verdict::fail(
                "a node that knows of its replacement acknowledges a write",
                &format!("node{node}, w{number}"),
            );
        }
        if deployment().setup.persistence == Persistence::Always
            && !ledger::saved(node, View::Durable).contains(&number)
        {
            verdict::fail(
                "appendfsync always acknowledges a write that a restart would lack",
                &format!("node{node}, w{number}"),
            );
        }
    } else if reply.text().starts_with("ASK ")
        && let Some(target) =
            deployment().nodes().find(|it| reply.text().ends_with(&machines::address(*it).to_string()))
    {
        let mut client = Client::connect(machines::address(target))?.quiet();
        client.run("ASKING")?;
        return write(&mut client, target, tag, Some(key));
    }
    Ok(reply)
}
