//! Changes the roles of nodes, each with a permit of the guard, and waits until the cluster sees the change.

use super::Result;
use super::member::Member;
use super::shard::{self, Staying};
use super::survey::{Node, Survey};
use crate::tools::guard::Permit;
use crate::tools::progress::{print, wait_until};
use std::time::{Duration, Instant};

/// The interval between CLUSTER FAILOVER attempts. A manual failover gives up after 5 s, and its write pause ends after 10 s.
const FAILOVER_RETRY: Duration = Duration::from_secs(10);

/// Makes `member` a replica of `primary`. Does nothing if it already is one, or is `primary` itself.
pub fn replicate(member: &Member, primary: &str, is_forced: bool) -> Result {
    let own = member.myself()?;
    if member.id == primary || own.primary.as_deref() == Some(primary) {
        return Ok(());
    }
    // This deletes its copy of another shard, if it has one.
    let permit = shard::may_remove(member, &own, Some(member), &Staying::default(), is_forced)?;
    member.call_permitted(&permit, &format!("CLUSTER REPLICATE {primary}"))
}

/// Attaches the selected replicas to their planned primaries. Waits until they are in sync and all nodes see the change.
pub fn attach_replicas(plan: &Survey, is_forced: bool, is_wanted: impl Fn(&Node) -> bool) -> Result {
    let nodes = plan.nodes().iter().filter(|node| is_wanted(node));
    let replicas = Vec::from_iter(nodes.filter_map(|node| node.member.as_ref().zip(node.row.primary.as_ref())));
    replicas.iter().try_for_each(|(replica, primary)| replicate(replica, primary, is_forced))?;
    for (replica, _) in replicas {
        replica.wait_for_sync()?;
        for member in plan.members() {
            wait_until(&format!("{member} knows the primary of {replica}"), || {
                Ok(member.row_of(&replica.id)?.and_then(|row| row.primary) == replica.myself()?.primary)
            })?;
        }
    }
    Ok(())
}

/// Promotes a replica without losing writes, and waits until every node in `all` sees the promotion.
pub fn take_over(member: &Member, all: &[&Member]) -> Result {
    let (former, mut requested) = (member.myself()?.primary, None::<Instant>);
    wait_until(&format!("{member} takes over"), || {
        let is_primary = member.myself()?.primary.is_none();
        if !is_primary && requested.is_none_or(|at| at.elapsed() > FAILOVER_RETRY) {
            let permit = shard::may_demote(member)?;
            // It may have been elected while the guard waited.
            if member.myself()?.primary.is_some() {
                member.call_permitted(&permit, "CLUSTER FAILOVER")?;
            }
            requested = Some(Instant::now());
        }
        Ok(is_primary)
    })?;
    // Redis 6.2 keeps its clients paused for 10 s, even once it is a replica and could redirect them.
    if let Some(former) = all.iter().find(|other| Some(&other.id) == former.as_ref())
        && former.info()?.version() < (7, 0)
    {
        wait_until(&format!("{former} is a replica"), || Ok(former.myself()?.primary.is_some()))?;
        if let Err(error) = former.call("CLIENT UNPAUSE") {
            print(format!("warning: writes may wait for 10 s, because {error}"));
        }
    }
    wait_for_ownership(member, all)
}

/// Waits until every node in `all` sees `member` as the owner of its slots.
pub fn wait_for_ownership(member: &Member, all: &[&Member]) -> Result {
    let slots = member.myself()?.slots.len();
    all.iter().try_for_each(|other| {
        wait_until(&format!("{other} sees {member} take over"), || {
            Ok(other.row_of(&member.id)?.is_some_and(|row| row.slots.len() == slots))
        })
    })
}

/// Makes `members` forget a node.
pub fn forget(permit: &Permit, id: &str, members: &[&Member]) -> Result {
    members.iter().try_for_each(|member| match member.call_permitted(permit, &format!("CLUSTER FORGET {id}")) {
        // Newer servers propagate FORGET by gossip, so the node may already be unknown.
        Err(error) if !error.contains("Unknown node") => Err(error),
        _ => Ok(()),
    })
}
