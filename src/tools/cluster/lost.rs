//! Looks for signs of life before dead nodes or their slots are given up. Advice to give them up needs the same look.

use super::Result;
use super::member::{Info, Member};
use super::survey::{PROBE_TIMEOUT, Survey};
use crate::slot::Slot;
use crate::slot::set::SlotSet;
use crate::tools::guard::{self, Permit, Step};
use crate::tools::progress::in_parallel;
use std::collections::BTreeSet;

/// Returns whether a replica has never received its shard's data.
pub fn has_no_data(info: &Info) -> bool {
    info.keys() == 0 && info.number("slave_repl_offset") <= 1 && info.text("master_link_status") != "up"
}

/// Returns the slots that have neither a live primary nor a live replica with data.
pub fn slots(cluster: &Survey) -> Result<SlotSet> {
    let mut lost = SlotSet::from_iter(Slot::all());
    for primary in cluster.primaries() {
        let mut is_held = primary.member.is_some();
        for replica in cluster.replicas(&primary.row.id) {
            is_held = is_held || !has_no_data(&replica.live()?.info()?);
        }
        if is_held {
            lost = lost.without(&primary.row.slots);
        }
    }
    Ok(lost)
}

/// Explains that `slots` have no live copy, and names the members that may have one.
pub fn describe(cluster: &Survey, slots: &SlotSet) -> String {
    let elsewhere =
        |shard: &str| cluster.get(shard).is_some_and(|it| !it.row.slots.is_empty() && !it.row.slots.overlaps(slots));
    let dead = cluster.nodes().iter().filter(|node| node.member.is_none() && !elsewhere(node.shard()));
    let names = Vec::from_iter(dead.map(|node| node.row.hostname().unwrap_or(node.row.name())));
    match &names[..] {
        [] => format!("the slots {slots} have no live copy: start one of their nodes"),
        _ => format!("the slots {slots} have no live copy: start {} with its data", names.join(" or ")),
    }
}

/// Permits a takeover from the dead primaries `ids`.
pub fn may_overrule(entry: &Member, ids: &[&str]) -> Result<Permit> {
    guard::permit(false, || {
        Ok(Step::Abandon { signs: signs(&Survey::take(entry)?, entry, &[], |id| ids.contains(&id))? })
    })
}

/// Permits discarding `discarded`. The operator has also named the `listed` nodes, which the cluster may be unable to reach.
pub fn may_discard(entry: &Member, discarded: &SlotSet, listed: &[&Member]) -> Result<Permit> {
    guard::permit(false, || {
        let cluster = Survey::take(entry)?;
        let mut signs = signs(&cluster, entry, listed, |_| true)?;
        let held = discarded.without(&slots(&cluster)?);
        if !held.is_empty() {
            signs.push(format!("the slots {held} have a live copy again: run the command again"));
        }
        Ok(Step::Abandon { signs })
    })
}

/// Returns the signs that a dead node of `cluster` whose ID `is_wanted` is alive, or that `entry` does not know all live nodes.
fn signs(
    cluster: &Survey,
    entry: &Member,
    listed: &[&Member],
    is_wanted: impl Fn(&str) -> bool,
) -> Result<Vec<String>> {
    let dead = cluster.nodes().iter().filter(|node| node.member.is_none()).map(|node| &*node.row.id);
    let dead = BTreeSet::from_iter(dead.filter(|id| is_wanted(id)));
    let mut addresses = BTreeSet::from_iter(listed.iter().map(ToString::to_string));
    for member in cluster.members() {
        for row in member.all_rows()?.iter().filter(|row| !row.is("handshake")) {
            if row.is_connected() && cluster.get(&row.id).is_none() {
                let unknown = &row.address;
                return Ok(vec![format!("{entry} does not know the live node {unknown}: name {member} instead")]);
            }
            if !dead.contains(&*row.id) {
                continue;
            }
            if row.is_connected() {
                let remedy = "wait for the node timeout, or repair the network";
                return Ok(vec![format!("{member} has not lost contact with {}: {remedy}", row.name())]);
            }
            // A node may have returned with another IP address, which only some members or DNS know.
            if let Some((_, port)) = row.address.rsplit_once(':').filter(|_| !row.is("noaddr")) {
                addresses.extend(row.hostname().map(|host| format!("{host}:{port}")));
                addresses.insert(row.address.clone());
            }
        }
    }
    // The survey has just asked these.
    addresses.retain(|address| cluster.nodes().iter().all(|node| node.row.address != *address));
    let probe = entry.access().clone().with_timeout(PROBE_TIMEOUT);
    let answers = in_parallel(&Vec::from_iter(addresses), |address| Ok(probe.member(address).ok()))?;
    let alive = answers.into_iter().flatten().filter(|member| dead.contains(&*member.id));
    Ok(alive.map(|member| format!("{member} is alive, but the cluster cannot reach it: check its bus port")).collect())
}
