//! What this node claims at one moment, to tell gains from losses.

use coreslot_cluster::Cluster;
use coreslot_cluster::wire::SlotBits;

#[derive(Clone)]
pub struct Claim {
    epoch: u64,
    slots: SlotBits,
    is_down: bool,
    /// In a group, every packet also claims that this node has saved its list of voters.
    roster: Option<(u64, u64)>,
}

impl Claim {
    pub fn of(cluster: &Cluster) -> Claim {
        let (epoch, slots) = cluster.own_claim();
        Claim { epoch, slots: *slots, is_down: cluster.is_down(), roster: cluster.roster_stamp() }
    }

    /// Returns the claim that has been saved when a node starts. Only a durable list of voters counts.
    pub fn loaded(cluster: &Cluster, durable_text: impl FnOnce() -> Option<String>) -> Claim {
        let roster = cluster.roster_stamp().and_then(|_| Cluster::roster_stamp_in(&durable_text()?));
        Claim { roster, ..Claim::of(cluster) }
    }

    fn is_empty(&self) -> bool {
        self.slots.iter().all(|bits| *bits == 0)
    }

    pub fn has_slots_beyond(&self, other: &Claim) -> bool {
        self.slots.iter().zip(&other.slots).any(|(own, other)| own & !other != 0)
    }

    /// Returns whether it has slots that `saved` lacks, or has them in a later epoch.
    pub fn has_gain_over(&self, saved: &Claim) -> bool {
        self.has_slots_beyond(saved) || self.epoch > saved.epoch && !self.is_empty()
    }

    /// Returns whether a node that restarts with `saved` would retract part of this claim.
    pub fn exceeds(&self, saved: &Claim) -> bool {
        self.has_gain_over(saved) || self.roster > saved.roster
    }

    /// Returns whether the node has lost a slot since `earlier`, or has stopped serving its slots.
    pub fn has_lost_since(&self, earlier: &Claim) -> bool {
        earlier.has_slots_beyond(self) || self.is_down && !earlier.is_down && !self.is_empty()
    }
}
