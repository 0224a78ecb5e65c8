//! The losses that `docs/guarantees.md` allows.
//!
//! A fault does not excuse a case, only a copy. A write may be lost only if *each* of its copies in the shard was either erased
//! by a stop that the persistence setting does not cover, or passed over because its node was unreachable when another took
//! over. Data from before the scenario may be passed over only when the startup wait expires.

use super::claims;
use super::ledger::{Custody, Fate, Incident, Ledger, Origin, Stop, Takeover, Trouble, Write};
use super::setup::{NEIGHBOR, NODE_TIMEOUT, Persistence, SLOW_FSYNC, Tag, deployment};
use crate::kernel::{MS, SECOND};
use crate::nodes::fleet::Node;

/// A quotation from `guarantees.md`.
pub type Row = &'static str;

const STAYS_DOWN: Row = "The primary stays down for `cluster-node-timeout`";
const MACHINE_FAILS: Row = "The primary's machine fails";
const PARTITION: Row = "A partition isolates the primary until it is replaced";
const SNAPSHOTS_ONLY: Row = "Crash without a replica, snapshots only";
const CRASH: Row = "Crash without a replica, `appendfsync everysec`";
const POWER_LOSS: Row = "Power loss without a replica, `appendfsync everysec`";
const REPORT_IN_FLIGHT: Row = "Writes acknowledged while that report is being sent";
const SILENT_STALL: Row = "Paused, or its link stalls silently";
const LATE_REPORT: Row = "a slow fsync of `nodes.conf` delays them";
const STARTUP_WAIT: Row = "the nodes with newer data stay down for `cluster-startup-wait`";
const REBOOT: Row = "Power loss with `appendfsync everysec`, and the primary restarts before it is replaced";
const LOST_COPY: Row = "counts as a lost copy";

/// The time for a write to cross a healthy network.
const IN_FLIGHT: u64 = 10 * MS;
/// The time for a write to reach a healthy disk, behind the fsync in progress.
const TO_DISK: u64 = 2 * SLOW_FSYNC + IN_FLIGHT;
/// The granularity of the nodes' timers.
const TICK: u64 = 100 * MS;
/// How long after a fault its node may still be unreachable, because it is starting or TCP is backing off.
const RECONNECT: u64 = 1300 * MS;

/// Returns the rows that allow the loss of a write, or the kind of failure. `shard` has the nodes that should now hold it.
pub fn judge(ledger: &Ledger, write: &Write, shard: &[Node]) -> Result<Vec<Row>, String> {
    let mut copies: Vec<_> = deployment().nodes().filter_map(|node| Some((node, write.copies[node]?))).collect();
    let is_confirmed = deployment().setup.is_strict && !write.is_old;
    if is_confirmed && copies.len() < 2 {
        return Err("no replica kept it".into());
    }
    if !is_confirmed && was_isolated(ledger, write) {
        return Ok(vec![PARTITION]);
    }
    // A replica that moves away gives up its copy, and so does the source of a slot once the target has one.
    let is_of_shard = |(node, copy): &(Node, Custody)| {
        let has_stayed = copy.is_with_neighbor == claims::role(*node).is_in_shard_of(Tag::Neighbor);
        shard.contains(node) && (has_stayed || copy.origin == Origin::Import)
    };
    if copies.iter().any(is_of_shard) {
        copies.retain(is_of_shard);
    }
    copies.retain(|(_, copy)| !arrived_after_restart(ledger, write, *copy));
    let excuse = |(node, copy): (Node, Custody)| {
        let holder = match copy.origin {
            Origin::Client => "the primary",
            Origin::Replication => "a replica",
            Origin::Import => "the slot's target",
        };
        match copy.fate {
            Fate::Erased(incident) => {
                let stop = &ledger.incidents[incident];
                let row = erased(ledger, copy, stop).or_else(|| passed_over(ledger, write, node, copy));
                row.ok_or_else(|| format!("{holder} had not saved it when it went {:?}", stop.trouble))
            }
            _ => passed_over(ledger, write, node, copy).ok_or_else(|| format!("{holder} still had it")),
        }
    };
    let is_sole_import = matches!(copies[..], [(_, Custody { origin: Origin::Import, .. })]) && shard.len() > 1;
    if is_sole_import && ledger.incidents.len() < 2 {
        return Err("the slot's target had not replicated it".into());
    }
    copies.into_iter().map(excuse).collect()
}

/// Returns whether a primary took the write during a partition that got it replaced, before it had to notice.
fn was_isolated(ledger: &Ledger, write: &Write) -> bool {
    // The timeout runs from the first unanswered ping, which is due after half of it.
    let limit = NODE_TIMEOUT * 3 / 2 + 3 * TICK;
    ledger.incidents.iter().any(|it| {
        let was_won_meanwhile = |takeover: &Takeover| {
            let won = ledger.promotions.iter().rfind(|(node, time)| *node == takeover.node && *time < takeover.time);
            write.sent < it.end && won.is_some_and(|(node, time)| *node != it.node && (it.start..it.end).contains(time))
        };
        let mut elections = ledger.takeovers.iter().filter(|takeover| takeover.is_election);
        (it.node, it.trouble) == (write.node, Trouble::Partitioned)
            && (it.start - IN_FLIGHT..it.start + limit).contains(&write.sent)
            && elections.any(|takeover| covers(it, takeover) || was_won_meanwhile(takeover))
    })
}

/// Returns whether a copy was still in transit when the primary that sent it had resumed without it.
fn arrived_after_restart(ledger: &Ledger, write: &Write, copy: Custody) -> bool {
    let has_resumed = |it: &Takeover| it.node == write.node && !it.is_election && lacks(ledger, it, write);
    copy.origin == Origin::Replication
        && ledger.takeovers.iter().any(|it| (write.sent..copy.since).contains(&it.time) && has_resumed(it))
}

/// Returns whether another node has taken over during an incident.
fn covers(incident: &Incident, takeover: &Takeover) -> bool {
    takeover.node != incident.node && (incident.start..incident.end + RECONNECT).contains(&takeover.time)
}

/// Returns the row that allows a copy to be missing from the files after a stop.
fn erased(ledger: &Ledger, copy: Custody, stop: &Incident) -> Option<Row> {
    let age = stop.start - copy.since;
    let could_not_save = |within: u64| {
        let overlaps = |it: &Incident| it.start < copy.since + within && stop.start < it.end + SECOND;
        ledger
            .incidents
            .iter()
            .any(|it| it.node == stop.node && matches!(it.trouble, Trouble::Disk(_) | Trouble::Paused) && overlaps(it))
    };
    let is_within = |time: u64| age < time || could_not_save(time);
    match (deployment().setup.persistence, stop.trouble) {
        (Persistence::None, _) => Some(SNAPSHOTS_ONLY),
        (_, Trouble::Down(Stop::Clean)) => ledger.had_full_disk(stop.node, copy.since).then_some(CRASH),
        (Persistence::Snapshots, _) => Some(SNAPSHOTS_ONLY),
        _ if copy.origin == Origin::Import => None,
        (Persistence::EverySecond, Trouble::Down(Stop::Power)) => is_within(SECOND + 2 * TICK).then_some(POWER_LOSS),
        // A replica's AOF follows its memory: only `replicas-disk` waits for it.
        _ if copy.origin == Origin::Replication => is_within(TO_DISK).then_some(LOST_COPY),
        (Persistence::EverySecond, _) => is_within(TO_DISK).then_some(CRASH),
        (Persistence::Always, _) => None,
    }
}

/// Returns the row that allows another node to take over without this copy.
fn passed_over(ledger: &Ledger, write: &Write, node: Node, copy: Custody) -> Option<Row> {
    // `MIGRATE` writes old data anew.
    let is_old = write.is_old && !(copy.origin == Origin::Client && node != write.node);
    unreachable(ledger, write, node, copy).filter(|row| !is_old || *row == STARTUP_WAIT)
}

/// Like `passed_over`, whatever the age of the write.
fn unreachable(ledger: &Ledger, write: &Write, node: Node, copy: Custody) -> Option<Row> {
    // A node that is paused in the middle of a command finishes it afterwards.
    let since = if node == write.node { write.sent } else { copy.since };
    let was_held = |time: u64| since < time && !matches!(copy.fate, Fate::Discarded(at) if at < time);
    // The first leader without the write decides its loss.
    let takeover =
        ledger.takeovers.iter().find(|it| it.node != node && was_held(it.time) && lacks(ledger, it, write))?;
    if has_rebooted(ledger, takeover, write, node) {
        return Some(REBOOT);
    }
    if takeover.is_election && has_restarted_alone(ledger, takeover, write, node) {
        return Some(LOST_COPY);
    }
    // No node can take over from a restarted primary that it cannot reach for the whole startup wait.
    let is_cut_off = |it: &Incident| {
        [node, takeover.node].contains(&it.node)
            && matches!(it.trouble, Trouble::BusStalled | Trouble::Partitioned)
            && (it.start + 2 * NODE_TIMEOUT..it.end + RECONNECT).contains(&takeover.time)
            // A strict primary gives up only on a node that two of the three voters cannot reach.
            && (!deployment().setup.is_strict || it.node == node && deployment().takes_part(NEIGHBOR))
    };
    if !takeover.is_election && ledger.incidents.iter().any(is_cut_off) {
        return resumed_alone(ledger, takeover);
    }
    ledger.incidents.iter().filter(|it| it.node == node && covers(it, takeover)).find_map(|outage| {
        let has_timed_out = takeover.time.min(outage.end) + TICK >= outage.start + NODE_TIMEOUT;
        match outage.trouble {
            // A bad disk that silences a primary for the node timeout takes it down, but only excuses earlier writes.
            Trouble::Disk(_) if takeover.is_election && has_timed_out && !outage.was_replica => {
                (since < outage.start).then_some(STAYS_DOWN)
            }
            // A replica cannot take over while its disk fails.
            Trouble::Disk(_) if !takeover.is_election && takeover.time < outage.end => resumed_alone(ledger, takeover),
            Trouble::BusStalled | Trouble::StreamStalled | Trouble::Disk(_) => None,
            Trouble::Down(_) | Trouble::Paused if since > outage.start => None,
            _ if !takeover.is_election => resumed_alone(ledger, takeover).filter(|_| has_timed_out),
            _ if outage.was_replica => Some(LOST_COPY),
            Trouble::Down(Stop::Power) => Some(MACHINE_FAILS),
            _ if has_timed_out => Some(STAYS_DOWN),
            Trouble::Down(Stop::Kill) => unreported(ledger, copy, outage),
            _ => None,
        }
    })
}

/// Returns whether a replica has restarted while its primary was down, and so could not reconnect before the takeover.
fn has_restarted_alone(ledger: &Ledger, takeover: &Takeover, write: &Write, replica: Node) -> bool {
    let stops =
        |node| ledger.incidents.iter().filter(move |it| it.node == node && matches!(it.trouble, Trouble::Down(_)));
    stops(write.node).filter(|outage| covers(outage, takeover)).any(|outage| {
        stops(replica).any(|restart| restart.was_replica && (outage.start..takeover.time).contains(&restart.end))
    })
}

/// Returns whether a node has begun to lead the write's shard without it.
fn lacks(ledger: &Ledger, takeover: &Takeover, write: &Write) -> bool {
    let has_it = write.copies[takeover.node].is_some_and(|copy| match copy.fate {
        Fate::Held => true,
        Fate::Erased(stop) => takeover.time < ledger.incidents[stop].start,
        Fate::Discarded(time) => takeover.time < time,
    });
    !has_it && (takeover.role.is_in_shard_of(write.tag) || ledger.moves_keys)
}

/// Returns the row that allows a restarted primary to serve without hearing from an unreachable node.
fn resumed_alone(ledger: &Ledger, takeover: &Takeover) -> Option<Row> {
    let is_restart = |it: &&Incident| it.node == takeover.node && matches!(it.trouble, Trouble::Down(_));
    let restart = ledger.incidents.iter().filter(is_restart).rfind(|it| it.end < takeover.time)?;
    (takeover.time + TICK >= restart.end + 2 * NODE_TIMEOUT).then_some(STARTUP_WAIT)
}

/// Returns whether a primary has resumed without a write that it had not fsynced, and may ignore the copy on `holder`.
fn has_rebooted(ledger: &Ledger, takeover: &Takeover, write: &Write, holder: Node) -> bool {
    let Some(own @ Custody { fate: Fate::Erased(stop), .. }) = write.copies[takeover.node] else { return false };
    let has_stopped = |it: &Incident| {
        it.node == holder && matches!(it.trouble, Trouble::Down(_)) && (write.sent..takeover.time).contains(&it.start)
    };
    !takeover.is_election
        && erased(ledger, own, &ledger.incidents[stop]) == Some(POWER_LOSS)
        && (!deployment().setup.is_strict || ledger.incidents.iter().any(has_stopped))
}

/// Returns the row that allows an early failover to miss a write, because the primary had not reported it when it crashed.
fn unreported(ledger: &Ledger, copy: Custody, crash: &Incident) -> Option<Row> {
    let age = crash.start - copy.since.min(crash.start);
    let mut others = ledger.incidents.iter().filter(|it| it.start < crash.start && copy.since < it.end + RECONNECT);
    let stall = others.find_map(|it| match it.trouble {
        Trouble::BusStalled | Trouble::Partitioned | Trouble::Disk(_) | Trouble::Paused if it.node == crash.node => {
            (it.start < copy.since + 3 * TICK).then_some(LATE_REPORT)
        }
        Trouble::Down(Stop::Kill | Stop::Clean) => None,
        _ => (age < 3 * TICK + IN_FLIGHT).then_some(SILENT_STALL),
    });
    (age < IN_FLIGHT).then_some(REPORT_IN_FLIGHT).or(stall)
}

#[test]
fn each_allowance_quotes_the_manual() {
    let manual = include_str!("../../../../docs/guarantees.md").split_whitespace().collect::<Vec<_>>().join(" ");
    let failovers = [STAYS_DOWN, MACHINE_FAILS, PARTITION, REPORT_IN_FLIGHT, SILENT_STALL, LATE_REPORT, LOST_COPY];
    for row in failovers.into_iter().chain([SNAPSHOTS_ONLY, CRASH, POWER_LOSS, STARTUP_WAIT, REBOOT]) {
        assert!(manual.contains(row), "guarantees.md no longer says \"{row}\": update or remove that allowance");
    }
}
