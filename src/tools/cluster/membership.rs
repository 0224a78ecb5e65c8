//! Makes a cluster or a group learn of new nodes, and forget others.

use super::member::{Member, wait_for_membership};
use super::roles::{attach_replicas, forget};
use super::shard::{self, Staying};
use super::survey::{Node, Survey};
use super::{Result, name};
use crate::slot::set::SlotSet;
use crate::tools::progress::{print, wait_until};
use clap::ArgMatches;

/// An option for `apply`, whose shape holds even if a node fails before this command looks at the cluster.
pub const DECLARED_SIZE: &str = "shard-size";

/// Joins the `new` nodes to the cluster with CLUSTER MEET, and waits until all nodes know each other.
pub fn join(cluster: &Survey, new: &[Member]) -> Result {
    let mut all = cluster.members();
    name::pass_on(&all, new)?;
    new.iter().try_for_each(|member| all[0].meet(member))?;
    all.extend(new);
    wait_for_membership(&all)
}

/// Makes the cluster of `entry` forget the `leaving` nodes, and resets the live ones. `outcome` is the planned cluster.
pub fn remove_nodes(options: &ArgMatches, entry: &Member, leaving: &[Node], outcome: &Survey) -> Result {
    let (before, is_forced) = (Survey::take(entry)?, options.get_flag("force"));
    let mut cluster = before.clone();
    for node in leaving {
        cluster.remove(&node.row.id);
    }
    let permit = |node: &Node| {
        let current = before.get(&node.row.id).unwrap_or(node);
        let slots = before.primary_of(current).map(|primary| &primary.row.slots);
        let planned = outcome.primaries().find(|it| slots.is_some_and(|slots| it.row.slots.overlaps(slots)));
        let mut staying = Staying::of(planned.map_or(Vec::new(), |primary| outcome.shard_members(&primary.row.id)));
        staying.count = staying.count.max(options.try_get_one(DECLARED_SIZE).ok().flatten().copied().unwrap_or(0));
        staying.leaving = leaving.iter().map(|node| &*node.row.id).collect();
        shard::may_remove(entry, &node.row, node.member.as_ref(), &staying, is_forced)
    };
    if let Some(node) = before.primaries().find(|node| cluster.get(&node.row.id).is_none()) {
        return Err(format!("{node} has slots again: run the command again"));
    }
    // A node cannot forget its own primary, so first attach the replicas of leaving nodes to other primaries.
    for orphan in Vec::from_iter(leaving.iter().flat_map(|node| cluster.replicas(&node.row.id)).cloned()) {
        let (id, primary) = (orphan.row.id.clone(), cluster.best_primary_for(&orphan.place)?.row.id.clone());
        cluster.plan(orphan, Some(&primary), SlotSet::default());
        attach_replicas(&cluster, is_forced, |node| node.row.id == id)?;
    }
    for node in leaving {
        for member in cluster.members() {
            wait_until(&format!("{member} knows that {node} has no slots"), || {
                Ok(member.row_of(&node.row.id)?.is_none_or(|row| row.slots.is_empty()))
            })?;
        }
    }
    for node in leaving {
        forget(&permit(node)?, &node.row.id, &cluster.members())?;
        let Some(member) = &node.member else { continue };
        wait_until(&format!("{member} has deleted the keys of its former slots"), || {
            Ok(member.myself()?.primary.is_some() || !member.has_keys()?)
        })?;
        warn_of_rollback_files(member);
        member.call_permitted(&permit(node)?, "CLUSTER RESET HARD")?;
    }
    Ok(())
}

/// Names the rollback files of a leaving node, which `cluster check` will no longer see. They may be the only copy of some
/// writes, so only the operator deletes them.
fn warn_of_rollback_files(member: &Member) {
    if member.info().is_ok_and(|info| info.number("rollback_files") > 0) {
        let dir = member.setting("dir").unwrap_or_else(|| "DIR".into());
        print(format!(
            "warning: {member} still has data in rollback files: recover what you need, then delete them from {dir}/rollback"
        ));
    }
}
