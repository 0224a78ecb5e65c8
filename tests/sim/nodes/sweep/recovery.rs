//! The end of a case: the cluster must recover without an operator, and then have the acknowledged writes.

use super::ledger::{self, Fate, Write};
use super::setup::{NODE_TIMEOUT, Tag, VOTER, deployment};
use super::verdict::seconds;
use super::{allowance, claims, fault, machines, readers, verdict, writers};
use crate::kernel::{self, MS, SECOND};
use crate::nodes::client::{Client, Lost};
use crate::nodes::fleet::Node;
use std::collections::BTreeSet;

/// The time from the end of the last fault to a full recovery. It covers two failed elections and a full sync.
const BOUND: u64 = 12 * NODE_TIMEOUT;

/// Why the cluster has not recovered yet: the kind of failure, and the details.
struct Obstacle(&'static str, String);

impl From<Lost> for Obstacle {
    fn from(lost: Lost) -> Obstacle {
        Obstacle("a node does not answer", lost.into())
    }
}

fn require(condition: bool, kind: &'static str, details: impl FnOnce() -> String) -> Result<(), Obstacle> {
    if condition { Ok(()) } else { Err(Obstacle(kind, details())) }
}

pub fn is_healed() -> bool {
    !fault::is_active() && deployment().nodes().all(machines::is_up)
}

/// Repeats `attempt` until it succeeds without a fault.
fn within_bound<T>(mut attempt: impl FnMut() -> Result<T, Obstacle>) -> T {
    let mut healed = kernel::now();
    loop {
        while !is_healed() {
            kernel::sleep(20 * MS);
            healed = kernel::now();
        }
        match attempt() {
            _ if !is_healed() => {}
            Ok(result) => return result,
            Err(Obstacle(kind, details)) if kernel::now() > healed + BOUND => {
                verdict::fail(&format!("no recovery: {kind}"), &details)
            }
            Err(Obstacle(kind, details)) => trace!("waiting, because {kind}: {details}"),
        }
        kernel::sleep(((kernel::now() - healed) / 4).clamp(100 * MS, SECOND));
    }
}

fn connect(node: Node) -> Result<Client, Lost> {
    Client::connect(machines::address(node)).map(Client::quiet)
}

pub fn shard(tag: Tag) -> Vec<Node> {
    copies().filter(|node| claims::role(*node).is_in_shard_of(tag)).collect()
}

/// Returns the nodes other than a witness.
fn copies() -> impl Iterator<Item = Node> {
    deployment().nodes().filter(|node| !(deployment().setup.has_witness() && *node == VOTER))
}

fn sole_owner(tag: Tag) -> Result<Node, Obstacle> {
    let owners: Vec<_> = deployment().nodes().filter(|node| claims::role(*node).owns(tag)).collect();
    require(owners.len() == 1, "a slot does not have one owner", || format!("{tag:?} has {owners:?}"))?;
    Ok(owners[0])
}

pub fn is_linked(replica: Node) -> bool {
    let role = connect(replica).and_then(|mut client| client.run("ROLE"));
    role.is_ok_and(|role| role.items().get(3).is_some_and(|state| state.text() == "connected"))
}

/// Waits until the replicas are connected, and all nodes send clients to owners that serve.
pub fn wait() {
    within_bound(|| {
        let owners = Tag::ALL.into_iter().map(sole_owner).collect::<Result<Vec<_>, _>>()?;
        for node in copies().filter(|node| claims::role(*node).is_replica) {
            require(is_linked(node), "a replica does not synchronize", || format!("node{node}"))?;
        }
        for node in deployment().nodes() {
            let mut client = connect(node)?;
            for (tag, owner) in Tag::ALL.into_iter().zip(&owners) {
                let is_owner = node == *owner;
                let reply = match is_owner {
                    true if shard(tag).len() == 1 && deployment().setup.waits_for_replica() => continue,
                    true => writers::write(&mut client, node, tag, None)?,
                    false if deployment().setup.is_group => client.run("INFO replication")?,
                    false => client.run(&format!("GET {}", writers::key(tag, 0)))?,
                };
                let details = || format!("node{node} replies {reply:?} for {tag:?}, which node{owner} owns");
                let address = machines::address(*owner).to_string();
                let is_redirect =
                    reply.text().ends_with(&address) || reply.text().contains(&format!("group_primary:{address}"));
                require(if is_owner { !reply.is_error() } else { is_redirect }, "a slot is not served", details)?;
            }
        }
        Ok(())
    });
}

fn read(node: Node, tag: Tag) -> Result<Vec<usize>, Obstacle> {
    let mut client = connect(node)?;
    client.run(if claims::role(node).is_replica { "READONLY" } else { "CONFIG SET read-policy local" })?;
    let reply = client.call(readers::command(tag))?;
    require(!reply.is_error(), "a slot cannot be read", || format!("node{node} replies {reply:?}"))?;
    Ok(readers::writes_in(&reply).collect())
}

/// Checks the data of the owners, their replicas and their AOFs.
pub fn check() {
    wait();
    writers::stop();
    kernel::sleep(10 * MS);
    let mut rows = BTreeSet::new();
    for tag in Tag::ALL {
        within_bound(|| {
            let owner = sole_owner(tag)?;
            let is_due = |(_, write): &(usize, &Write)| write.tag == tag && write.acknowledged.is_some();
            let due: Vec<_> =
                ledger::lock().writes.iter().enumerate().filter(is_due).map(|(number, _)| number).collect();
            let data = read(owner, tag)?;
            let found = BTreeSet::from_iter(data.iter().copied());
            if found.len() < data.len() {
                verdict::fail("a write is applied twice", &format!("node{owner} has {data:?}"));
            }
            rows.extend(judge(due.into_iter().filter(|number| !found.contains(number)), tag));
            readers::judge(tag, &found);
            for node in shard(tag) {
                let details = || format!("node{node}, {tag:?}");
                require(node == owner || read(node, tag)? == data, "a replica differs from its primary", details)?;
                let is_saved = !deployment().setup.has_aof() || ledger::saved(node).is_superset(&found);
                require(is_saved, "an AOF lacks writes", details)?;
            }
            Ok(())
        });
    }
    within_bound(|| require(super::searcher::judge(), "a search fails", String::new));
    for row in rows {
        kernel::print(&format!("\n{}\t{row}", verdict::ALLOWED));
    }
}

/// Returns the rows that allow these losses, or fails the case.
fn judge(lost: impl Iterator<Item = usize>, tag: Tag) -> Vec<allowance::Row> {
    let ledger = ledger::lock();
    let verdicts: Vec<_> =
        lost.map(|number| (number, allowance::judge(&ledger, &ledger.writes[number], &shard(tag)))).collect();
    let mut failures = verdicts.iter().filter_map(|(number, verdict)| Some((*number, verdict.as_ref().err()?)));
    if let Some((number, reason)) = failures.next() {
        let write = &ledger.writes[number];
        let mut details = format!(
            "{} lost, first w{number}, sent to node{} at {}",
            1 + failures.count(),
            write.node,
            seconds(write.sent)
        );
        for (node, copy) in deployment().nodes().filter_map(|node| Some((node, write.copies[node]?))) {
            details += &match copy.fate {
                Fate::Held => format!("; node{node} got it at {}", seconds(copy.since)),
                Fate::Erased(stop) => format!("; node{node} stopped at {}", seconds(ledger.incidents[stop].start)),
                Fate::Discarded(time) => format!("; node{node} discarded it at {}", seconds(time)),
                Fate::Overwritten(time) => format!("; node{node} got other files at {}", seconds(time)),
            };
        }
        verdict::fail(&format!("{} is lost: {reason}", if write.is_old { "old data" } else { "a write" }), &details);
    }
    verdicts.into_iter().flat_map(|(_, verdict)| verdict.unwrap_or_default()).collect()
}
