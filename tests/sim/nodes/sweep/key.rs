//! Groups the cases that put the same fault into the same situation. The *reduced sweep* runs one case of each group.
//!
//! A key has the kind of policy, how alive the primaries and the replicas are, whether a replica is behind, the step, the fault and
//! its target's role. It names no scenario, setup or node, because many of them go through the same situations. A seed chooses the
//! case that represents a key, so runs with other seeds vary what the key leaves out, such as the persistence. In a group, a key also
//! has the number of voters.

use super::fault::Fault;
use super::ledger::{self, Ledger, Trouble, Write};
use super::setup::{MAX_NODES, Tag, deployment};
use super::steps::{Medium, Step};
use super::{claims, machines, voters};
use crate::kernel::{self, MS};
use crate::nodes::fleet::Node;
use std::hash::{Hash, Hasher};
use std::mem::{Discriminant, discriminant};
use xxhash_rust::xxh3::Xxh3;

/// A replica is behind if it lacks a write of this age.
const BEHIND: u64 = 10 * MS;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Liveness {
    Unreachable,
    Stopping,
    /// It has not led since it started again.
    Restarted,
    Up,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Role {
    Primary,
    Replica,
    /// A replica that is running, and is behind.
    Laggard,
    Voter,
}

/// The state of the nodes at a step.
pub struct Situation {
    roles: [Role; MAX_NODES],
    /// The state of the primary that is worst off.
    primaries: Liveness,
    has_absent_replica: bool,
}

impl Situation {
    pub fn observe() -> Situation {
        let ledger = ledger::lock();
        let mut situation = Situation { roles: [Role::Voter; _], primaries: Liveness::Up, has_absent_replica: false };
        for node in deployment().nodes().filter(|node| deployment().takes_part(*node)) {
            let liveness = liveness(&ledger, node);
            if claims::role(node).is_replica {
                let is_laggard = liveness == Liveness::Up && is_behind(&ledger, node);
                situation.roles[node] = if is_laggard { Role::Laggard } else { Role::Replica };
                situation.has_absent_replica |= liveness <= Liveness::Stopping;
            } else {
                situation.roles[node] = Role::Primary;
                situation.primaries = situation.primaries.min(liveness);
            }
        }
        situation
    }

    pub fn key(&self, step: &Step, fault: &Fault, target: Node) -> u64 {
        let mut hasher = Xxh3::new();
        deployment().setup.waits_for_replica().hash(&mut hasher);
        if deployment().setup.has_index {
            "search".hash(&mut hasher);
        }
        if deployment().setup.is_group {
            (deployment().setup.has_witness(), voters::listed(kernel::now()).len(), deployment().nodes().count())
                .hash(&mut hasher);
        }
        (self.primaries, self.has_absent_replica, self.roles.contains(&Role::Laggard)).hash(&mut hasher);
        (fault.name, self.roles[target]).hash(&mut hasher);
        // A fault commutes with a step that it does not touch.
        if fault.touches(target, step) {
            (kind(step), step.node == target).hash(&mut hasher);
        }
        hasher.finish()
    }
}

fn liveness(ledger: &Ledger, node: Node) -> Liveness {
    let is_away = |trouble| matches!(trouble, Trouble::Down(_) | Trouble::Partitioned | Trouble::Abandoned);
    if ledger.troubles(node).any(is_away) {
        Liveness::Unreachable
    } else if machines::is_stopping(node) {
        Liveness::Stopping
    } else if ledger.is_returning(node) {
        Liveness::Restarted
    } else {
        Liveness::Up
    }
}

fn is_behind(ledger: &Ledger, replica: Node) -> bool {
    let tag = if claims::role(replica).is_in_shard_of(Tag::Resident) { Tag::Main } else { Tag::Neighbor };
    let is_due = |it: &&Write| it.tag == tag && it.acknowledged.is_some_and(|time| time + BEHIND < kernel::now());
    ledger.writes.iter().rfind(is_due).is_some_and(|write| !write.is_held_by(replica))
}

/// Returns what a step does, without its peer, its data, or which data file it changes.
fn kind(step: &Step) -> (Discriminant<Medium>, &str) {
    let file = if step.label.contains("nodes.conf") { "nodes.conf" } else { "data" };
    let message = step.label.splitn(3, ' ').last().unwrap_or_default();
    let subject = match step.medium {
        Medium::Bus(_) => message,
        Medium::Stream(_) if ["SYNC", "CONTINUE"].iter().any(|word| message.contains(word)) => message,
        Medium::Stream(_) if message.contains("RESTORE") => "RESTORE",
        Medium::Stream(_) => "data",
        Medium::Write | Medium::Sync | Medium::Entry => file,
        Medium::Scenario => "",
    };
    (discriminant(&step.medium), subject)
}
