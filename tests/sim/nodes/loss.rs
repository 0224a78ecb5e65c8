//! Decides which acknowledged writes may be lost in a simulation *round* (a few seconds of client traffic, faults and operator
//! commands), according to `docs/guarantees.md`. A *loss window* is the period before a failure whose writes may be lost.
//!
//! The decision depends only on the injected faults, never on what the nodes report.

use super::fleet::Node;
use super::plan::{Persistence, Plan};
use crate::kernel::MS;
use std::collections::BTreeSet;

/// The loss window of an *early* failover, which happens before the node timeout and can lose only the writes after the primary's
/// last report of its replication offset. This is the documented 0.3 s, plus the time to deliver that report.
const EARLY_FAILOVER_WINDOW: u64 = 400 * MS;
/// The loss window of `appendfsync everysec` on a healthy disk: one second, plus a timer tick and an fsync.
const FSYNC_WINDOW: u64 = 1300 * MS;
/// How long writes can stay buffered in the process during an fsync on a healthy disk.
const BUFFER_WINDOW: u64 = 200 * MS;

/// The durability that a write's acknowledgement guarantees.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Protection {
    pub on_disk: bool,
    pub on_replica: bool,
    /// Whether WAIT has counted every replica. Unlike an `ack-policy`, that does not stop a primary from resuming from its AOF.
    pub on_all_replicas: bool,
}

impl Protection {
    pub const FULL: Protection = Protection { on_disk: true, on_replica: true, on_all_replicas: false };
}

/// How a process terminated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    Clean,
    Crash,
    PowerLoss,
}

/// An event that can lose the writes acknowledged at or after the time `since`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Exposure {
    /// A primary restarted from its own files, which may lack recent writes.
    Restart { since: u64 },
    /// A replica may have been elected.
    Failover { since: u64 },
    /// The operator forced a failover, so any write may be lost.
    Forced,
}

#[derive(Debug, Default)]
pub struct Risks {
    exposures: Vec<Exposure>,
    /// How often a node was down or unreachable.
    disruptions: usize,
    /// Nodes that were down or unreachable.
    disrupted: BTreeSet<Node>,
    /// Nodes whose disk, or a thread that writes to it, was slow or failed.
    bad_disks: BTreeSet<Node>,
    /// Whether replication offset reports on the cluster bus may have been delayed or lost.
    has_bus_trouble: bool,
    /// Whether the operator may have turned an AOF off, so that a clean exit leaves it outdated.
    is_aof_off: bool,
    /// The hash tags, as indexes into `round::TAGS`, whose slot may have migrated to another primary.
    moved: BTreeSet<usize>,
}

impl Risks {
    /// Records that a node is unreachable or slow. A fault on a replica does not delay its primary's offset reports.
    pub fn disrupt(&mut self, node: Node, is_replica: bool, plan: &Plan) {
        self.disrupted.insert(node);
        self.disruptions += 1;
        self.has_bus_trouble |= !is_replica;
        if plan.has_automatic_failover() && plan.times_out() {
            self.exposures.push(Exposure::Failover { since: 0 });
        }
    }

    pub fn impair_disk(&mut self, node: Node) {
        self.bad_disks.insert(node);
    }

    pub fn set_aof_off(&mut self, is_off: bool) {
        self.is_aof_off = is_off;
    }

    pub fn is_aof_off(&self) -> bool {
        self.is_aof_off
    }

    pub fn has_bad_disk(&self, node: Node) -> bool {
        self.bad_disks.contains(&node)
    }

    pub fn stop(&mut self, node: Node, is_replica: bool, stop: Stop, plan: &Plan, now: u64) {
        let window = match (plan.persistence, stop) {
            _ if self.bad_disks.contains(&node) => Some(u64::MAX),
            (_, Stop::Clean) => None,
            // Even these cases need a short loss window, because the checker also asks about writes that a read has seen. A
            // replica can receive a write and show it to readers before the primary has written it to the AOF and acknowledged
            // it.
            (Persistence::AofAlways, _) | (Persistence::AofEverySecond | Persistence::AofNoFsync, Stop::Crash) => {
                Some(BUFFER_WINDOW)
            }
            (Persistence::AofEverySecond, Stop::PowerLoss) => Some(FSYNC_WINDOW),
            _ => Some(u64::MAX),
        };
        let is_harmless = is_replica && !self.has_bus_trouble;
        self.exposures
            .extend(window.filter(|_| !is_harmless).map(|it| Exposure::Restart { since: now.saturating_sub(it) }));
        if plan.has_automatic_failover() && !is_harmless && (stop != Stop::Clean || self.has_bus_trouble) {
            let since = if self.has_bus_trouble { 0 } else { now.saturating_sub(EARLY_FAILOVER_WINDOW) };
            self.exposures.push(Exposure::Failover { since });
        }
        self.disrupt(node, is_replica, plan);
    }

    /// Records that a primary does not return with its data, so a replica must be elected however far it lags.
    pub fn wait_for_election(&mut self) {
        self.exposures.push(Exposure::Failover { since: 0 });
    }

    pub fn force_failover(&mut self) {
        self.exposures.push(Exposure::Forced);
    }

    pub fn move_slot(&mut self, tag: usize) {
        self.moved.insert(tag);
    }

    pub fn has_moved(&self, tag: usize) -> bool {
        self.moved.contains(&tag)
    }

    /// Returns whether a migration's source may not have heard that its target took the slots. It then still answers reads.
    pub fn may_hide_handover(&self) -> bool {
        self.has_bus_trouble && !self.moved.is_empty()
    }

    pub fn is_lossless(&self) -> bool {
        self.exposures.is_empty()
    }

    /// Returns whether a write to hash tag `tag` may be lost. `acknowledged` is the time of the write's acknowledgement, or
    /// `None` if the write was durable everywhere before this round.
    pub fn may_lose(&self, tag: usize, acknowledged: Option<u64>, protection: Protection, plan: &Plan) -> bool {
        let has_moved = self.moved.contains(&tag);
        // A migration rewrites the slot's data, which is then only as durable as the target's settings make it.
        let Some(acknowledged) = (if has_moved { Some(u64::MAX) } else { acknowledged }) else { return false };
        let on_disk = protection.on_disk && (!has_moved || plan.syncs_aof());
        let shards: BTreeSet<_> = self.disrupted.iter().map(|node| node % plan.shards).collect();
        let on_replica = protection.on_replica && plan.has_automatic_failover() && shards.len() == self.disrupted.len();
        let on_any_heir = protection.on_all_replicas && !has_moved && shards.len() == self.disrupted.len();
        // A primary without an AOF hands its role to a replica that is ahead.
        let compares = plan.persistence == Persistence::Snapshots && plan.has_automatic_failover();
        let is_handed_over = compares && on_any_heir && self.disruptions == 1;
        self.exposures.iter().any(|exposure| match *exposure {
            Exposure::Restart { since } => acknowledged >= since && !on_disk && !on_replica && !is_handed_over,
            Exposure::Failover { since } => acknowledged >= since && !on_replica && !on_any_heir,
            Exposure::Forced => true,
        })
    }
}
