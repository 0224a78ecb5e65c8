//! The list of a group's voters. `tests/model/membership.rs` has the rules for changing it.

use coreslot_contract::topology::NodeId;
use std::fmt;

pub const MAX_VOTERS: usize = 7;

/// The variable of nodes.conf.
pub const VOTERS: &str = "voters";

/// Orders the lists of one group: by the config epoch of the primary that has made or inherited a list, and then by its version.
pub type Stamp = (u64, u64);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Roster {
    /// The ID of the group's founder. It tells groups of the same name apart.
    group: NodeId,
    stamp: Stamp,
    /// Sorted, and never empty.
    voters: Vec<NodeId>,
}

impl Roster {
    pub fn founded_by(founder: NodeId, epoch: u64) -> Roster {
        Roster { group: founder, stamp: (epoch, 0), voters: vec![founder] }
    }

    /// Parses `GROUP,EPOCH,VERSION,VOTER...`.
    pub fn parse(text: &str) -> Option<Roster> {
        let id = |text: &str| NodeId::parse(text.as_bytes());
        let [group, epoch, version, voters @ ..] = &Vec::from_iter(text.split(','))[..] else { return None };
        let voters: Vec<NodeId> = voters.iter().map(|text| id(text)).collect::<Option<_>>()?;
        let is_valid = (1..=MAX_VOTERS).contains(&voters.len()) && voters.is_sorted_by(|one, next| one < next);
        let stamp = (epoch.parse().ok()?, version.parse().ok()?);
        is_valid.then_some(Roster { group: id(group)?, stamp, voters })
    }

    pub fn group(&self) -> NodeId {
        self.group
    }

    pub fn stamp(&self) -> Stamp {
        self.stamp
    }

    pub fn ids(&self) -> &[NodeId] {
        &self.voters
    }

    pub fn has(&self, id: NodeId) -> bool {
        self.voters.contains(&id)
    }

    /// Returns the list that follows this one under the primary of `epoch`.
    pub fn next(&self, epoch: u64, voters: impl IntoIterator<Item = NodeId>) -> Roster {
        let mut voters = Vec::from_iter(voters);
        voters.sort_unstable();
        voters.dedup();
        assert!((1..=MAX_VOTERS).contains(&voters.len()), "a list has {} voters", voters.len());
        Roster { group: self.group, stamp: (epoch, self.stamp.1.saturating_add(1)), voters }
    }
}

impl fmt::Display for Roster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (epoch, version) = self.stamp;
        write!(f, "{},{epoch},{version}", self.group)?;
        self.voters.iter().try_for_each(|id| write!(f, ",{id}"))
    }
}
