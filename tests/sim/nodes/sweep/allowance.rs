//! The losses that `docs/guarantees.md` allows.
//!
//! A fault does not excuse a case, only a copy. A write may be lost only if *each* of its copies in the shard was either erased
//! by a stop that the persistence setting does not cover, or passed over in one of the ways that the manual names. Each allowance
//! covers a bounded tail of writes, in exactly the situation of its row.

use super::ledger::{Custody, Fate, Incident, Ledger, Mandate, Origin, Stop, Takeover, Trouble, Write};
use super::setup::{
    NEIGHBOR, NODE_TIMEOUT, Persistence, Policy, REPLICA, SHORT_LEASE, SLOW_FSYNC, SLOW_KEY_LOAD, Tag, deployment,
};
use super::{claims, lag, voters};
use crate::kernel::disk::Health;
use crate::kernel::{MS, SECOND};
use crate::nodes::fleet::Node;

/// A quotation from `guarantees.md`.
pub type Row = &'static str;

const STAYS_DOWN: Row = "The primary stays down for `cluster-node-timeout`";
const MACHINE_FAILS: Row = "The primary's machine fails";
const PARTITION: Row = "A partition isolates the primary until it is replaced";
const ONLY_PRIMARY: Row = "A partition interrupts the manual failover of a cluster's only primary";
const SNAPSHOTS_ONLY: Row = "Crash without a replica, snapshots only";
const CRASH: Row = "Crash without a replica, `appendfsync everysec`";
const POWER_LOSS: Row = "Power loss without a replica, `appendfsync everysec`";
const REPORT_IN_FLIGHT: Row = "Writes acknowledged while that report is being sent";
const SILENT_STALL: Row = "Paused, or its link stalls silently";
const LATE_REPORT: Row = "a slow fsync of `nodes.conf` delays them";
const REBOOT: Row = "Power loss with `appendfsync everysec`, and the primary restarts before it is replaced";
const GIVEN_UP: Row = "is given up, because a majority has seen it down for `cluster-node-timeout`";
const UNREPLICATED: Row = "The primary restarts from files that lack its latest writes";
const LATE_POSITION: Row = "A replica's AOF records its position up to 0.1 s late";
const REPLICA_LOST: Row = "loss of the primary and N - 1 replicas";
const UNREPLICATED_IMPORT: Row = "for a replica of the target that is marked `fail`";
const RESTORED: Row = "A node's files are replaced by older ones";
const FORCED: Row = "`TAKEOVER` and Sentinel bypass these guarantees";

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
    judge_loss(&Loss { ledger, write, shard, reader: None })
}

/// Returns whether the node `reader` may have answered a read without a write, because it could as well have been lost.
pub fn may_miss(ledger: &Ledger, write: &Write, shard: &[Node], reader: Node) -> bool {
    judge_loss(&Loss { ledger, write, shard, reader: Some(reader) }).is_ok()
}

fn judge_loss(loss: &Loss<'_>) -> Result<Vec<Row>, String> {
    let Loss { ledger, write, shard, .. } = *loss;
    let mut copies: Vec<_> = deployment().nodes().filter_map(|node| Some((node, write.copies[node]?))).collect();
    // An election ignores a replica that is no voter, so its copy does not count.
    let was_ignored = |node: Node| {
        let ignores = |it: &Takeover| it.mandate != Mandate::Forced && voters::was_unlisted(node, it.decided);
        ledger.takeovers.iter().any(|it| write.sent < it.time && loss.lacks(it) && ignores(it))
    };
    let ignored = Vec::from_iter(copies.extract_if(.., |(node, _)| was_ignored(*node)));
    // Only a takeover may leave a confirmed write with one voter.
    // An abandoned reader's copy is unknown, because the ledger has only the one that it got after the read.
    let mut overruled = ignored.iter().map(|(node, _)| *node).chain(loss.reader);
    let was_overruled = overruled.any(|node| loss.was_abandoned(node));
    if loss.is_confirmed() && copies.len() < 2 && !was_overruled {
        return Err("no replica kept it".into());
    }
    if !loss.is_confirmed() && loss.was_isolated() {
        return Ok(vec![PARTITION]);
    }
    if !loss.is_confirmed() && loss.was_sole_voter_cut_off() {
        return Ok(vec![ONLY_PRIMARY]);
    }
    // A replica that moves away gives up its copy, and so does the source of a slot once the target has one.
    let is_of_shard = |(node, copy): &(Node, Custody)| {
        let has_stayed = copy.is_with_neighbor == claims::role(*node).is_in_shard_of(Tag::Neighbor);
        shard.contains(node) && (has_stayed || copy.origin == Origin::Import)
    };
    if copies.iter().any(is_of_shard) {
        copies.retain(is_of_shard);
    }
    copies.retain(|(_, copy)| !loss.was_in_transit(*copy));
    let mut rows = Vec::new();
    if let [(target, import @ Custody { origin: Origin::Import, .. })] = copies[..] {
        if shard.iter().any(|node| *node != target && !loss.was_absent(*node, import.since)) {
            return Err("the slot's target had not replicated it".into());
        }
        rows.push(UNREPLICATED_IMPORT);
    }
    for (node, copy) in &copies {
        rows.push(loss.excuse(*node, *copy, copies.len() == 1 && !was_overruled)?);
    }
    Ok(rows)
}

/// A write that is lost.
struct Loss<'a> {
    ledger: &'a Ledger,
    write: &'a Write,
    shard: &'a [Node],
    /// The node whose read lacks the write, if it has survived elsewhere.
    reader: Option<Node>,
}

impl Loss<'_> {
    fn is_confirmed(&self) -> bool {
        deployment().setup.waits_for_replica() && !self.write.is_old
    }

    fn incidents_of(&self, node: Node) -> impl DoubleEndedIterator<Item = &Incident> {
        self.ledger.incidents.iter().filter(move |it| it.node == node)
    }

    fn was_abandoned(&self, node: Node) -> bool {
        self.incidents_of(node).any(|it| it.trouble == Trouble::Abandoned)
    }

    /// Returns the row that allows the shard to go on without a copy.
    fn excuse(&self, node: Node, copy: Custody, is_sole: bool) -> Result<Row, String> {
        let holder = match copy.origin {
            Origin::Client => "the primary",
            Origin::Replication => "a replica",
            Origin::Import => "the slot's target",
        };
        // The abandoned site goes on with its own history until it hears of the takeover.
        let outranks = |it: &Takeover| it.mandate == Mandate::Forced && it.role.epoch > self.write.epoch;
        if self.was_abandoned(node) && self.ledger.takeovers.iter().any(outranks) {
            return Ok(FORCED);
        }
        match copy.fate {
            Fate::Erased(incident) => {
                let stop = &self.ledger.incidents[incident];
                let mut row = self.erased(copy, stop, copy.since);
                // The rows about a crash without a replica do not cover a write that a replica should have had.
                if is_sole && copy.origin == Origin::Client && self.shard.len() > 1 {
                    row = row.and_then(|_| self.unreplicated(node, copy, stop));
                }
                let row = row.or_else(|| self.passed_over(node, copy));
                row.ok_or_else(|| format!("{holder} had not saved it when it went {:?}", stop.trouble))
            }
            Fate::Overwritten(_) => Ok(RESTORED),
            Fate::Held | Fate::Discarded(_) => self.passed_over(node, copy).ok_or(format!("{holder} still had it")),
        }
    }

    /// Returns whether a primary took the write during a partition that got it replaced, before it had to notice.
    fn was_isolated(&self) -> bool {
        // The timeout runs from the first unanswered ping, which is due after half of it.
        let limit = NODE_TIMEOUT * 3 / 2 + 3 * TICK;
        self.incidents_of(self.write.node).any(|it| {
            let was_won_meanwhile = |takeover: &Takeover| {
                takeover.node != it.node && takeover.election.is_some_and(|time| covers(it, time))
            };
            it.trouble == Trouble::Partitioned
                && (it.start - IN_FLIGHT..it.start + limit).contains(&self.write.sent)
                && self.ledger.takeovers.iter().any(was_won_meanwhile)
        })
    }

    /// Returns whether a cluster's only primary took the write during a partition that hid its successor's promotion from it.
    fn was_sole_voter_cut_off(&self) -> bool {
        let hides_promotion = |it: &Incident| {
            let is_hidden = |takeover: &Takeover| {
                takeover.mandate == Mandate::Elected && takeover.node != it.node && covers(it, takeover.time)
            };
            it.trouble == Trouble::Partitioned
                && covers(it, self.write.sent)
                && self.ledger.takeovers.iter().any(is_hidden)
        };
        deployment().setup.has_one_voter() && self.incidents_of(self.write.node).any(hides_promotion)
    }

    /// Returns whether a copy that no client was told of arrived only when a node without it was already leading.
    fn was_in_transit(&self, copy: Custody) -> bool {
        let may_have_confirmed = self.is_confirmed() && Some(copy.since) <= self.write.acknowledged;
        let came_first = |it: &Takeover| (self.write.sent..copy.since).contains(&it.decided) && self.lacks(it);
        copy.origin == Origin::Replication && !may_have_confirmed && self.ledger.takeovers.iter().any(came_first)
    }

    /// Returns whether a replica was out of reach, or not yet in its shard, when an import ended.
    fn was_absent(&self, replica: Node, imported: u64) -> bool {
        self.incidents_of(replica).any(|it| match it.trouble {
            Trouble::Reassigned => true,
            _ => is_silencing(it) && it.start < imported + NODE_TIMEOUT * 3 / 2 && imported < it.end + RECONNECT,
        })
    }

    /// Returns the row that allows the files to lack, after a stop, what a node has had `since`.
    fn erased(&self, copy: Custody, stop: &Incident, since: u64) -> Option<Row> {
        let setup = deployment().setup;
        // A paused node makes no fsync, but a primary's reply follows its write to the AOF.
        let is_pause_a_cause = stop.trouble == Trouble::Down(Stop::Power) || copy.origin == Origin::Replication;
        let is_within = |time: u64| {
            let could_not_save = |it: &Incident| {
                let is_cause =
                    matches!(it.trouble, Trouble::Disk(_)) || it.trouble == Trouble::Paused && is_pause_a_cause;
                is_cause && it.start < since + time && stop.start < it.end + SECOND
            };
            stop.start < since + time || self.incidents_of(stop.node).any(could_not_save)
        };
        match (setup.persistence, stop.trouble) {
            (Persistence::None, _) => Some(SNAPSHOTS_ONLY),
            (_, Trouble::Down(Stop::Clean)) => self.ledger.had_full_disk(stop.node, since).then_some(CRASH),
            (Persistence::Snapshots, _) => Some(SNAPSHOTS_ONLY),
            _ if copy.origin == Origin::Import => None,
            _ if copy.origin == Origin::Client && matches!(setup.policy, Policy::Disk | Policy::ReplicasDisk) => None,
            (Persistence::EverySecond, Trouble::Down(Stop::Power)) => {
                is_within(SECOND + 2 * TICK).then_some(POWER_LOSS)
            }
            // A replica's AOF follows its memory: only `replicas-disk` waits for it.
            _ if copy.origin == Origin::Replication => is_within(TO_DISK).then_some(REPLICA_LOST),
            (Persistence::EverySecond, _) => is_within(TO_DISK).then_some(CRASH),
            (Persistence::Always, _) => None,
        }
    }

    /// Returns the row that allows a primary to come back without a write that none of its replicas has received.
    fn unreplicated(&self, primary: Node, copy: Custody, stop: &Incident) -> Option<Row> {
        // While it was down, nobody knew that its copy was gone, so the rules of a failover applied.
        let successor = self.first_leader_without(primary, copy);
        if successor.is_some_and(|it| it.mandate == Mandate::Elected && it.decided < stop.end) {
            return None;
        }
        let is_earlier = |it: &&Write| it.node == primary && it.sent < self.write.sent && it.copies[primary].is_some();
        let Some(previous) = self.ledger.writes.iter().rfind(is_earlier) else { return Some(UNREPLICATED) };
        // A replica that is shutting down applies no more writes.
        let began = |it: &Incident| if it.was_replica { it.asked } else { it.start };
        let had_trouble =
            |node| self.incidents_of(node).any(|it| began(it) <= stop.start && previous.sent < it.end + TICK);
        let should_have_it = |replica: &Node| {
            let transit = IN_FLIGHT + lag::of(*replica);
            let was_keeping_up = previous.copies[*replica].is_some_and(|it| it.since < previous.sent + transit);
            let had_time = stop.trouble == Trouble::Down(Stop::Clean) || copy.since + transit < stop.start;
            *replica != primary && was_keeping_up && had_time && !had_trouble(*replica) && !had_trouble(primary)
        };
        (!self.shard.iter().any(should_have_it)).then_some(UNREPLICATED)
    }

    /// Returns whether a node has begun to lead the write's shard without it.
    fn lacks(&self, takeover: &Takeover) -> bool {
        let has_it = self.write.copies[takeover.node].is_some_and(|copy| {
            let until = match copy.fate {
                Fate::Held => u64::MAX,
                Fate::Erased(stop) => self.ledger.incidents[stop].start,
                Fate::Discarded(time) | Fate::Overwritten(time) => time,
            };
            (copy.since < takeover.time || takeover.node == self.write.node) && takeover.time < until
        });
        !has_it && (takeover.role.is_in_shard_of(self.write.tag) || self.ledger.moves_keys)
    }

    /// Returns the takeover that decides the loss of a copy.
    fn first_leader_without(&self, node: Node, copy: Custody) -> Option<&Takeover> {
        // A node that is paused in the middle of a command finishes it afterwards.
        let since = if node == self.write.node { self.write.sent } else { copy.since };
        let was_held = |time: u64| since < time && !matches!(copy.fate, Fate::Discarded(at) if at < time);
        // The operator's takeover outranks whatever the abandoned site decides, but that site's reads follow its decisions.
        // If the operator has failed, those decisions stand.
        let was_forced = self.ledger.takeovers.iter().any(|it| it.mandate == Mandate::Forced);
        let is_void = |takeover: &Takeover| {
            was_forced
                && self.reader != Some(takeover.node)
                && self.incidents_of(takeover.node).any(|it| it.trouble == Trouble::Abandoned && takeover.time < it.end)
        };
        self.ledger.takeovers.iter().find(|it| it.node != node && was_held(it.time) && self.lacks(it) && !is_void(it))
    }

    /// Returns the row that allows another node to take over without this copy.
    fn passed_over(&self, node: Node, copy: Custody) -> Option<Row> {
        let takeover = self.first_leader_without(node, copy)?;
        // `MIGRATE` and imports write old data anew.
        let is_old = self.write.is_old && (node == self.write.node || copy.origin == Origin::Replication);
        match takeover.mandate {
            Mandate::Forced => {
                // The operator may promote a replica that has just been moved to another shard, and lacks its data.
                let was_moved = |it: &Incident| it.trouble == Trouble::Reassigned && it.start < takeover.time;
                let is_mistake =
                    self.ledger.chosen.contains(&takeover.node) && self.incidents_of(takeover.node).any(was_moved);
                (is_mistake || self.is_silent(node, takeover)).then_some(FORCED)
            }
            // A replica without the shard's data is never elected, but the abandoned site may have begun anew.
            Mandate::Elected if is_old && !self.was_abandoned(takeover.node) => None,
            Mandate::Elected | Mandate::Resumed => self
                .given_up(node, copy, takeover)
                .or_else(|| self.failed_over_early(node, copy, takeover))
                .or_else(|| self.rebooted(node, takeover))
                .or_else(|| self.has_late_position(node, copy, takeover)),
        }
    }

    /// Returns whether the new leader could not hear from a node, for however short a time.
    fn is_silent(&self, node: Node, takeover: &Takeover) -> bool {
        let is_cut =
            |it: &Incident| matches!(it.trouble, Trouble::Partitioned | Trouble::CutFromPeers | Trouble::BusStalled);
        self.ledger
            .incidents
            .iter()
            .filter(|it| covers(it, takeover.decided))
            .any(|it| it.node == node && (is_silencing(it) || is_cut(it)) || it.node == takeover.node && is_cut(it))
    }

    /// Returns the row that allows a leader to ignore a node that a majority has seen down for long enough.
    fn given_up(&self, node: Node, copy: Custody, takeover: &Takeover) -> Option<Row> {
        let setup = deployment().setup;
        let time = takeover.decided;
        // The only voter of a single shard is a majority by itself, and cannot tell who is cut off.
        let hides_node = |it: &&Incident| {
            it.node == node && is_silencing(it)
                || setup.has_one_voter() && it.node == takeover.node && it.trouble == Trouble::Partitioned
        };
        let outages = || self.ledger.incidents.iter().filter(hides_node);
        // A primary that went on serving was not down. A hung disk silences it only at its next save, and it must then stop
        // serving half a node timeout before it is replaced.
        let has_served = |it: &Incident| {
            let is_running = !matches!(it.trouble, Trouble::Down(_));
            let has_stopped = it.trouble == Trouble::Disk(Health::Hung) && self.write.sent + NODE_TIMEOUT / 2 < time;
            is_running && !has_stopped && node == self.write.node && it.start < self.write.sent && copy.since < it.end
        };
        let may_have_served = takeover.mandate == Mandate::Resumed || self.is_confirmed();
        let mut outage = outages().find(|it| covers(it, time) && (may_have_served || !has_served(it)))?;
        while let Some(earlier) = outages().find(|it| it.start < outage.start && covers(it, outage.start)) {
            outage = earlier;
        }
        let has_restarted = takeover.mandate == Mandate::Resumed
            && self.incidents_of(takeover.node).any(|it| matches!(it.trouble, Trouble::Down(_)));
        let due = outage.start + setup.startup_wait.filter(|_| has_restarted).unwrap_or(NODE_TIMEOUT) - TICK;
        let was_absent = |voter: Node| {
            let is_away =
                |it: &Incident| matches!(it.trouble, Trouble::Down(_) | Trouble::Paused | Trouble::Partitioned);
            self.incidents_of(voter).any(|it| is_away(it) && it.start + TICK < due && time < it.end)
        };
        let mut others = deployment().nodes().filter(|it| !self.shard.contains(it));
        let has_second_voter = match setup.is_group {
            // A node with a full disk answers, and says itself that it cannot be elected.
            true if matches!(outage.trouble, Trouble::Disk(Health::Full { .. })) => true,
            true => deployment().nodes().any(|it| it != node && it != takeover.node && !was_absent(it)),
            false => others.any(|it| !was_absent(it)),
        };
        let has_majority = setup.has_one_voter() || !was_absent(takeover.node) && has_second_voter;
        let row = if outage.was_replica || takeover.mandate == Mandate::Resumed { GIVEN_UP } else { STAYS_DOWN };
        (time >= due && has_majority).then_some(row)
    }

    /// Returns the row that allows a replica to replace its primary before the node timeout, without this copy.
    fn failed_over_early(&self, node: Node, copy: Custody, takeover: &Takeover) -> Option<Row> {
        let setup = deployment().setup;
        let is_cause = |it: &&Incident| match it.trouble {
            _ if takeover.mandate != Mandate::Elected => false,
            _ if it.was_replica || it.node == takeover.node || !covers(it, takeover.decided) => false,
            Trouble::Down(Stop::Kill) => true,
            Trouble::Down(Stop::Clean) => false,
            _ => setup.has_short_lease && is_silencing(it) && it.start + SHORT_LEASE / 2 < takeover.decided,
        };
        let failure = self.ledger.incidents.iter().filter(|it| self.shard.contains(&it.node)).rfind(is_cause)?;
        // A sibling that answers is awaited, and in a strict shard every sibling is.
        if node != failure.node && (setup.is_strict() || !self.is_silent(node, takeover)) {
            return None;
        }
        let since = self.write.copies[failure.node].unwrap_or(copy).since;
        let age = failure.start.saturating_sub(since);
        if age < IN_FLIGHT {
            return Some(if failure.trouble == Trouble::Down(Stop::Power) { MACHINE_FAILS } else { REPORT_IN_FLIGHT });
        }
        let is_unreported = age < 3 * TICK + IN_FLIGHT;
        let mut others =
            self.ledger.incidents.iter().filter(|it| it.start < failure.start && since < it.end + RECONNECT);
        let stall = others.find_map(|it| match it.trouble {
            Trouble::Down(Stop::Kill | Stop::Clean) | Trouble::Reassigned => None,
            Trouble::Down(_) | Trouble::StreamStalled => is_unreported.then_some(SILENT_STALL),
            _ if it.node == failure.node => (it.start < since + 3 * TICK).then_some(LATE_REPORT),
            _ => is_unreported.then_some(SILENT_STALL),
        });
        stall.or((is_unreported && lag::of(takeover.node) > 0).then_some(SILENT_STALL))
    }

    /// Returns the row that allows a primary with complete files to resume, or to hand over, without a write that it had not
    /// saved, because the node that has it is silent or loading.
    fn rebooted(&self, holder: Node, takeover: &Takeover) -> Option<Row> {
        let setup = deployment().setup;
        if !setup.has_aof() || setup.is_strict() {
            return None;
        }
        let primary = if takeover.mandate == Mandate::Resumed { takeover.node } else { self.write.node };
        let has_invited = |it: &Incident| {
            let is_restart = matches!(it.trouble, Trouble::Down(_)) && !it.was_replica;
            is_restart && (it.end..it.end + 2 * NODE_TIMEOUT).contains(&takeover.decided)
        };
        if takeover.mandate == Mandate::Elected && !self.incidents_of(primary).any(has_invited) {
            return None;
        }
        let own = self.write.copies[primary]?;
        let row = match own.fate {
            Fate::Erased(stop) => self.erased(own, &self.ledger.incidents[stop], own.since).map(|_| REBOOT),
            // It cannot know that its files are not the ones that it has written.
            Fate::Overwritten(_) => Some(RESTORED),
            Fate::Held | Fate::Discarded(_) => None,
        };
        let load_time = if setup.has_slow_load && holder == REPLICA { 7 * SLOW_KEY_LOAD } else { TICK };
        let is_loading = |it: &Incident| {
            matches!(it.trouble, Trouble::Down(_)) && (it.end..it.end + load_time).contains(&takeover.time)
        };
        row.filter(|_| self.is_silent(holder, takeover) || self.incidents_of(holder).any(is_loading))
    }

    /// Returns the row that allows a restarted replica to report less than its AOF has.
    fn has_late_position(&self, node: Node, copy: Custody, takeover: &Takeover) -> Option<Row> {
        let setup = deployment().setup;
        let delay = match setup.policy {
            _ if !setup.has_aof() || copy.origin != Origin::Replication => return None,
            Policy::ReplicasDisk if self.is_confirmed() && Some(copy.since) <= self.write.acknowledged => return None,
            Policy::Memory => TICK,
            _ => 0,
        };
        let is_stop =
            |it: &&Incident| matches!(it.trouble, Trouble::Down(_)) && (copy.since..takeover.time).contains(&it.start);
        let stop = self.incidents_of(node).find(is_stop)?;
        self.erased(copy, stop, copy.since + delay).map(|_| LATE_POSITION)
    }
}

/// Returns whether an incident keeps a node from answering a majority of the voters, or from being elected.
fn is_silencing(incident: &Incident) -> bool {
    match incident.trouble {
        Trouble::Down(_) | Trouble::Paused | Trouble::Partitioned | Trouble::Abandoned => true,
        Trouble::Disk(health) => matches!(health, Health::Hung | Health::Full { .. }),
        Trouble::CutFromPeers => incident.was_replica && deployment().takes_part(NEIGHBOR),
        Trouble::BusStalled | Trouble::StreamStalled | Trouble::Reassigned => false,
    }
}

/// Returns whether the other nodes may still be affected by an incident at this time.
fn covers(incident: &Incident, time: u64) -> bool {
    let aftermath = match incident.trouble {
        Trouble::Down(Stop::Kill | Stop::Clean) | Trouble::Paused | Trouble::Disk(_) => 3 * TICK,
        _ => RECONNECT,
    };
    (incident.start..incident.end + aftermath).contains(&time)
}

#[test]
fn each_allowance_quotes_the_manual() {
    let manual = include_str!("../../../../docs/guarantees.md").split_whitespace().collect::<Vec<_>>().join(" ");
    let failovers = [STAYS_DOWN, MACHINE_FAILS, PARTITION, REPORT_IN_FLIGHT, SILENT_STALL, LATE_REPORT, GIVEN_UP];
    let crashes = [SNAPSHOTS_ONLY, CRASH, POWER_LOSS, REBOOT, UNREPLICATED, LATE_POSITION, REPLICA_LOST];
    for row in failovers.into_iter().chain(crashes).chain([UNREPLICATED_IMPORT, RESTORED, FORCED, ONLY_PRIMARY]) {
        assert!(manual.contains(row), "guarantees.md no longer says \"{row}\": update or remove that allowance");
    }
}
