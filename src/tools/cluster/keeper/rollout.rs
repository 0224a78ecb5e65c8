//! Replaces the pods that have an outdated template. The StatefulSet controller would not know which are a shard's only copy.
//!
//! Invariant: a running pod is stopped only as a replica or outside the cluster, and a ready one only if all pods of all
//! shards are ready.

use super::api::{Api, Pod, StatefulSet, WITNESS};
use crate::tools::Result;
use crate::tools::cluster::capacity::lost_capacity;
use crate::tools::cluster::lock::Lock;
use crate::tools::cluster::member::Member;
use crate::tools::cluster::restart::{self, monitor::Monitor};
use crate::tools::cluster::survey::{Survey, unmet_acknowledgements};
use crate::tools::cluster::{refuse, shard};
use crate::tools::guard::{self, Permit, Step};
use crate::tools::progress::print;
use clap::ArgMatches;
use std::collections::BTreeMap;
use std::time::Duration;

const HEALTH_TIMEOUT: Duration = Duration::from_secs(5);

pub fn outdated(set: &StatefulSet) -> Vec<(usize, &Pod)> {
    let pods = set.ordinals().filter_map(|ordinal| Some((ordinal, set.pods.get(&ordinal)?)));
    pods.filter(|(_, pod)| pod.is_outdated).collect()
}

/// Takes one step of a rollout. `members` has the nodes that answer, by ordinal.
pub fn advance(api: &Api, set: &StatefulSet, members: &BTreeMap<usize, Member>, options: &ArgMatches) -> Result {
    let mut outdated = outdated(set);
    outdated.retain(|(_, pod)| !pod.is_terminating);
    // These may be unable to start with their template. Their volumes stay.
    if let Some((ordinal, pod)) = outdated.iter().find(|(_, pod)| pod.ip.is_none() && !pod.is_ready) {
        let permit = may_stop_broken(*ordinal, pod, members)?;
        print(format!("replacing {}, which is not running", pod.name));
        return api.delete(permit, pod);
    }
    let slots = slot_counts(members)?;
    let is_primary = |ordinal: &usize| slots.get(ordinal).is_some_and(|count| *count > 0);
    if let Some((ordinal, pod)) = outdated.iter().find(|(ordinal, pod)| !pod.is_ready && !is_primary(ordinal)) {
        let permit = may_stop_broken(*ordinal, pod, members)?;
        print(format!("replacing {}, which is not ready", pod.name));
        return api.delete(permit, pod);
    }
    if let Some((ordinal, pod)) = outdated.iter().find(|(ordinal, _)| !members.contains_key(ordinal)) {
        let permit = may_stop_broken(*ordinal, pod, members)?;
        print(format!("replacing {}, which does not answer", pod.name));
        return api.evict(permit, pod);
    }
    let has_spare_pods = await_shards(set, members)?;
    let Some((ordinal, pod)) = outdated.iter().min_by_key(|(ordinal, _)| is_primary(ordinal)) else { return Ok(()) };
    let member = &members[ordinal];
    let cluster = Survey::take_settled(member)?;
    let node = cluster.get(&member.id).ok_or_else(|| format!("{} is not a member of the cluster", pod.name))?;
    let mut problems = restart::problems(&cluster, node);
    for (_, updated) in members.range(..WITNESS).filter(|(ordinal, _)| outdated.iter().all(|(old, _)| old != *ordinal))
    {
        if let Some(primary) = cluster.get(&updated.id).and_then(|node| cluster.primary_of(node)) {
            problems.extend(lost_capacity(&primary.live()?.info()?, updated)?);
            // Stop now if the primary could not restart in the end.
            if outdated.iter().any(|(ordinal, _)| members[ordinal].id == primary.row.id) {
                let others = cluster.copies(&primary.row.id).len().saturating_sub(1);
                let unmet = unmet_acknowledgements(updated, others).into_iter();
                problems.extend(unmet.map(|setting| guard::rejected_writes(&primary.to_string(), setting)));
            }
        }
    }
    refuse(options, problems)?;
    let _lock = Lock::take_at("restart", options, member.access(), &[], Some(member.to_string()))?;
    // A former primary stays until the next step, so that it can redirect its clients.
    if !restart::step_down(options, &mut Monitor::new(&cluster, HEALTH_TIMEOUT), &member.id)?.1 {
        let permit = shard::may_restart(member, options.get_flag("force"))?;
        print(format!("replacing {}", pod.name));
        // A spare pod is not ready, and uses up the disruption budget. No drain can evict a pod then, and neither can the keeper.
        if has_spare_pods { api.delete(permit, pod)? } else { api.evict(permit, pod)? }
    }
    Ok(())
}

/// Fails unless every pod is ready or spare, and returns whether any is spare. A spare pod is in no shard. It must not be awaited,
/// because the settings that the rollout replaces may be what keeps it from joining.
fn await_shards(set: &StatefulSet, members: &BTreeMap<usize, Member>) -> Result<bool> {
    let mut has_spare_pods = false;
    for ordinal in set.ordinals() {
        let unready = || match ordinal {
            WITNESS => "the witness is not ready".into(),
            _ => format!("pod {ordinal} is not ready"),
        };
        let member = members.get(&ordinal).ok_or_else(unready)?;
        if !set.pods[&ordinal].is_ready {
            let row = member.myself()?;
            if row.primary.is_some() || !row.slots.is_empty() {
                return Err(unready());
            }
            has_spare_pods = true;
        }
    }
    Ok(has_spare_pods)
}

/// Returns the number of slots by ordinal. A survey would fail at a node that a bad setting has made unusable.
fn slot_counts(members: &BTreeMap<usize, Member>) -> Result<BTreeMap<usize, usize>> {
    members.iter().map(|(ordinal, member)| Ok((*ordinal, member.myself()?.slots.len()))).collect()
}

fn may_stop_broken(ordinal: usize, pod: &Pod, members: &BTreeMap<usize, Member>) -> Result<Permit> {
    guard::permit(false, || {
        let is_running = pod.ip.is_some() || pod.is_ready;
        let mut slots = if is_running { slot_counts(members)? } else { BTreeMap::new() };
        slots.remove(&ordinal);
        Ok(Step::StopBroken { is_running, served: slots.values().sum() })
    })
}
