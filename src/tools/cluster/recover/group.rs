//! `coreslot cluster recover` for a group: the newest live copy takes over, and the dead voters lose their votes.

use super::{confirm, is_better};
use crate::tools::Result;
use crate::tools::cluster::lost;
use crate::tools::cluster::member::{Info, Member};
use crate::tools::cluster::roles::wait_for_ownership;
use crate::tools::cluster::survey::{Node, Survey};
use crate::tools::guard::Permit;
use crate::tools::progress::{print, wait_until};
use clap::ArgMatches;

const STARTUP_WAIT: &str = "cluster-startup-wait";

pub fn run(options: &ArgMatches, entry: &Member) -> Result {
    let group = Survey::take(entry)?;
    let Some((heir, info)) = choose_heir(&group, entry)? else {
        print("the group has a live primary and a majority: there is nothing to recover");
        return Ok(());
    };
    let dead = Vec::from_iter(group.nodes().iter().filter(|node| node.member.is_none()));
    let may_overrule = || lost::may_overrule(entry, &Vec::from_iter(dead.iter().map(|node| &*node.row.id)));
    _ = may_overrule()?;
    let names = Vec::from_iter(dead.iter().map(|node| node.row.name())).join(" and ");
    if lost::has_no_data(&info) && dead.iter().any(|node| !node.row.is_witness()) {
        if !options.get_flag("discard-lost-slots") {
            return Err(format!(
                "no live node has any data: start {names}. If that data is gone for good, use --discard-lost-slots"
            ));
        }
        print("No live node has any data. ALL KEYS ARE LOST.");
    }
    print(format!("{heir} continues as the primary without {names}, with {} keys.", info.keys()));
    print("  Writes that did not reach it are lost.");
    print(
        "Make sure that the unreachable nodes are stopped. If they still serve clients, those writes will be lost too.",
    );
    if options.get_flag("dry-run") {
        return Ok(());
    }
    if !options.get_flag("yes") {
        confirm()?;
    }
    let permit = may_overrule()?;
    if choose_heir(&Survey::take(entry)?, entry)?.is_none_or(|(now, _)| now.id != heir.id) {
        return Err("the group changed in the meantime, so nothing was done: run the command again".into());
    }
    take_over(&permit, &heir, &info)?;
    wait_until(&format!("{heir} serves"), || {
        let info = heir.info()?;
        Ok(info.text("group_role") == "primary" && info.text("group_state") == "ok")
    })?;
    wait_for_ownership(&heir, &group.members())?;
    print(format!("the group serves again. To restore its redundancy, see: coreslot cluster check {heir}"));
    Ok(())
}

/// Returns the newest live copy, or `None` if the group needs no recovery.
fn choose_heir(group: &Survey, entry: &Member) -> Result<Option<(Member, Info)>> {
    let voters = Vec::from_iter(group.nodes().iter().filter(|node| node.row.is("voter")));
    if voters.is_empty() {
        return Err(format!("{entry} is in no group: name another node, or use coreslot cluster create"));
    }
    let is_live = |node: &Node| node.member.is_some();
    if 2 * voters.iter().filter(|node| is_live(node)).count() > voters.len() && group.primaries().any(is_live) {
        return Ok(None);
    }
    let mut copies = Vec::from_iter(group.nodes().iter().filter(|node| is_live(node) && !node.row.is_witness()));
    // Among equal copies, the first one wins.
    copies.sort_by_key(|node| (node.row.slots.is_empty(), !node.row.is("voter")));
    let mut best: Option<(Member, Info)> = None;
    for node in copies {
        let member = node.live()?;
        let info = member.info()?;
        if is_reading_data(&info) {
            return Err(format!(
                "{node} is loading its data, which may be the newest: wait, and run the command again"
            ));
        }
        if best.as_ref().is_none_or(|(_, other)| is_better(&info, other)) {
            best = Some((member.clone(), info));
        }
    }
    let remedy = "start one with its data. If that is gone for good, run CLUSTER RESET on the witness, create a new \
                  group, and restore a backup";
    best.map(Some).ok_or_else(|| format!("the group has no live copy: {remedy}"))
}

/// A restarted primary also reports `loading` after it has read its files, until it has compared them with the other copies.
fn is_reading_data(info: &Info) -> bool {
    info.number("loading") == 1 && (info.text("role") != "master" || !info.text("loading_start_time").is_empty())
}

fn take_over(permit: &Permit, heir: &Member, info: &Info) -> Result {
    let send = || heir.call_permitted(permit, "CLUSTER FAILOVER TAKEOVER");
    if info.number("loading") == 0 {
        return send();
    }
    let old = heir.setting(STARTUP_WAIT).unwrap_or_else(|| "-1".into());
    heir.call(&format!("CONFIG SET {STARTUP_WAIT} 0"))?;
    let result = send();
    result.and(heir.call(&format!("CONFIG SET {STARTUP_WAIT} {old}")).map(drop))
}
