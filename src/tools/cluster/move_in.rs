//! `coreslot cluster move-in`.

use super::compare::compare;
use super::member::{Access, Member, Row, request, wait_for_membership};
use super::progress::{print, wait_until};
use super::{Result, any_node, option, seconds, switch, value};
use crate::base::checksum::checksum;
use crate::node::simple_client::Reply;
use clap::{ArgMatches, Command};
use std::time::{Duration, Instant};

/// A manual failover gives up after 5 s, and its write pause ends after 10 s.
const FAILOVER_RETRY: Duration = Duration::from_secs(10);

const STEPS: &str = "\
Steps:
  1. The new nodes join and replicate the old primaries. Every key is compared.
  2. Each new primary takes over with CLUSTER FAILOVER, which loses no write.
  3. The old nodes keep redirecting clients for --linger seconds.
  4. The old nodes are reset, which deletes their data, and can be stopped.

If the old nodes have a password, the new ones need masterauth.";

pub fn command() -> Command {
    Command::new("move-in")
        .about("Move a live cluster to other nodes: from Redis or Valkey to coreslot, back, or between machines")
        .after_help(STEPS)
        .arg(any_node())
        .arg(
            option("to", "HOST:PORT", "Empty cluster nodes: one per primary in slot order, then their replicas")
                .num_args(1..)
                .required(true),
        )
        .arg(seconds("linger", "10", "How long the old nodes keep redirecting clients"))
        .arg(switch("no-compare", "Do not read and compare all keys"))
}

pub fn run(options: &ArgMatches, access: &Access) -> Result {
    let (entry, new) = (access.member(&value::<String>(options, "cluster"))?, access.members(options, "to")?);
    let (primaries, old) = survey(&entry, &new, access)?;
    check_formats(&old, &new)?;
    print(format!("from {}", list(&old)));
    if options.get_flag("dry-run") {
        for (index, member) in new.iter().enumerate() {
            print(match primaries.get(index) {
                Some(row) => format!("{member} would replace {} for slots {}", row.address, row.slots),
                None => format!("{member} would replicate {}", new[index % primaries.len()]),
            });
        }
        return Ok(());
    }
    let all: Vec<&Member> = old.iter().chain(&new).collect();
    new.iter().try_for_each(|member| entry.meet(member))?;
    wait_for_membership(&all)?;
    print(format!("{} new nodes have joined", new.len()));
    new.iter().zip(primaries.iter().cycle()).try_for_each(|(member, primary)| member.replicate(&primary.id))?;
    new.iter().try_for_each(Member::wait_for_sync)?;
    print("the new nodes have the data");
    let mut compared = 0;
    for (member, row) in new.iter().zip(&primaries).filter(|_| !options.get_flag("no-compare")) {
        compared += old.iter().find(|old| old.id == row.id).map_or(Ok(0), |old| compare(old, member))?;
    }
    for (member, row) in new.iter().zip(&primaries) {
        take_over(member, &all)?;
        print(format!("{member} serves {}", row.slots));
    }
    let (new_primaries, replicas) = new.split_at(primaries.len());
    for (replica, primary) in replicas.iter().zip(new_primaries.iter().cycle()) {
        replica.replicate(&primary.id)?;
        replica.wait_for_sync()?;
    }
    std::thread::sleep(value(options, "linger"));
    remove(&old, &new)?;
    print(format!("the cluster is at {}; the old nodes are empty and can be stopped", list(&new)));
    if compared > 0 {
        print(format!(
            "all {compared} keys were compared before the switch, value by value: the new nodes had the same"
        ));
    }
    Ok(())
}

fn list(members: &[Member]) -> String {
    members.iter().map(Member::to_string).collect::<Vec<_>>().join(", ")
}

/// Returns the current primaries in slot order, and all nodes that are to leave.
fn survey(entry: &Member, new: &[Member], access: &Access) -> Result<(Vec<Row>, Vec<Member>)> {
    if !entry.is_cluster_ok()? {
        return Err(format!("{entry} reports that the cluster is down: see CLUSTER INFO"));
    }
    wait_until("no node is in handshake", || Ok(entry.rows()?.iter().all(|row| !row.is("handshake"))))?;
    let mut rows = entry.rows()?;
    rows.iter().try_for_each(Row::check)?;
    for member in new.iter().filter(|member| rows.iter().all(|row| row.id != member.id)) {
        if member.rows()?.len() > 1 || !member.myself()?.slots.is_empty() || member.has_keys()? {
            return Err(format!(
                "{member} has keys, slots or peers. To erase them, run FLUSHALL and CLUSTER RESET HARD on it"
            ));
        }
    }
    rows.sort_by_key(|row| row.slots.iter().next().map_or(u16::MAX, |slot| slot.number()));
    let old = rows.iter().filter(|row| new.iter().all(|member| member.id != row.id));
    let old = old.map(|row| access.member(&row.address)).collect::<Result<Vec<_>>>()?;
    old.iter().try_for_each(|member| member.myself()?.check())?;
    rows.retain(|row| !row.slots.is_empty());
    if rows.is_empty() || new.len() < rows.len() {
        return Err(format!(
            "the cluster has {} primaries with slots: list at least as many nodes after --to",
            rows.len()
        ));
    }
    Ok((rows, old))
}

/// Fails if a new node cannot read the RDB version of an old one, which only its log would reveal.
fn check_formats(old: &[Member], new: &[Member]) -> Result {
    let mut newest = None;
    for (index, member) in old.iter().enumerate() {
        // A dump ends with its version and a checksum. Redis before 7.0 lacks the command, and every server reads its format.
        let dump = member.pipeline(&[request("FUNCTION DUMP")])?.remove(0);
        newest = newest.max(dump.bytes().last_chunk::<10>().map(|end| (u16::from_le_bytes([end[0], end[1]]), index)));
    }
    let Some((version, source)) = newest else { return Ok(()) };
    let mut restore = request("FUNCTION RESTORE");
    restore.push([&version.to_le_bytes()[..], &checksum(&version.to_le_bytes()).to_le_bytes()].concat());
    for member in new {
        if matches!(&member.pipeline(std::slice::from_ref(&restore))?[0], Reply::Error(error) if error.contains("version"))
        {
            return Err(format!(
                "{member} can't read the data of {} (RDB version {version}): upgrade it first",
                old[source]
            ));
        }
    }
    Ok(())
}

fn take_over(member: &Member, all: &[&Member]) -> Result {
    let mut requested: Option<Instant> = None;
    wait_until(&format!("{member} takes over"), || {
        let is_primary = member.myself()?.primary.is_none();
        if !is_primary && requested.is_none_or(|at| at.elapsed() > FAILOVER_RETRY) {
            member.call("CLUSTER FAILOVER")?;
            requested = Some(Instant::now());
        }
        Ok(is_primary)
    })?;
    let slots = member.myself()?.slots.len();
    all.iter().try_for_each(|other| {
        wait_until(&format!("{other} sees {member} take over"), || {
            Ok(other.row_of(&member.id)?.is_some_and(|row| row.slots.len() == slots))
        })
    })
}

fn remove(old: &[Member], new: &[Member]) -> Result {
    let followed = new.iter().map(|member| Ok(member.myself()?.primary)).collect::<Result<Vec<_>>>()?;
    for member in old {
        if !member.myself()?.slots.is_empty() || followed.iter().flatten().any(|id| *id == member.id) {
            return Err(format!("{member} still has slots or replicas: run the command again"));
        }
    }
    for leaving in old {
        leaving.call("CLUSTER RESET HARD")?;
        for member in new {
            // Newer servers gossip a FORGET, so the node may be unknown already.
            member.pipeline(&[request(&format!("CLUSTER FORGET {}", leaving.id))])?;
        }
    }
    new.iter().try_for_each(|member| {
        wait_until(&format!("{member} has forgotten the old nodes"), || {
            let nodes = member.call("CLUSTER NODES")?.text();
            Ok(old.iter().all(|gone| !nodes.contains(&gone.id)))
        })
    })
}
