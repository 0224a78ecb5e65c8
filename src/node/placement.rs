//! Failure domains: assesses whether the loss of one zone or machine would cost the cluster a shard or its quorum.

use std::collections::BTreeSet;
use std::fmt;

/// A node's failure domains. An empty name means that the domain is unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Place {
    /// Its `availability-zone`.
    pub zone: String,
    /// The name of its machine, or else its IP address.
    pub machine: String,
}

impl Place {
    /// Returns the penalty for keeping one copy of a shard here and another in `other`. A shared zone costs far more than a
    /// shared machine.
    pub fn overlap(&self, other: &Place) -> usize {
        let same = |one: &str, other: &str| usize::from(!one.is_empty() && one == other);
        1000 * same(&self.zone, &other.zone) + same(&self.machine, &other.machine)
    }
}

/// What the loss of one failure domain would cause.
#[derive(Debug, PartialEq, Eq)]
pub struct Risk {
    /// `zone NAME` or `machine NAME`.
    pub domain: String,
    /// The indexes of the shards that have no copy elsewhere.
    pub shards: Vec<usize>,
    /// Whether the surviving primaries would be too few to authorize a failover.
    pub loses_quorum: bool,
}

impl fmt::Display for Risk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = self.shards.len();
        let shards = (count > 0).then(|| format!("every copy of {count} shard{}", if count == 1 { "" } else { "s" }));
        let lost = Vec::from_iter(shards.into_iter().chain(self.loses_quorum.then(|| "the quorum".into())));
        write!(f, "losing {} would lose {}", self.domain, lost.join(" and "))
    }
}

/// Returns the risks of `shards`, each of which lists its primary first. Assesses the loss of each zone if the nodes span several
/// zones, and otherwise the loss of each machine if they span several machines.
pub fn risks(shards: &[Vec<Place>]) -> Vec<Risk> {
    let assess = |kind: &str, name_of: fn(&Place) -> &str| {
        let names = BTreeSet::from_iter(shards.iter().flatten().map(name_of).filter(|name| !name.is_empty()));
        let risk = |name: &&str| {
            let is_lost = |place: &Place| name_of(place) == *name;
            let lost = (0..shards.len()).filter(|at| !shards[*at].is_empty() && shards[*at].iter().all(is_lost));
            let voters = shards.iter().filter(|shard| !shard.first().is_some_and(is_lost)).count();
            Risk { domain: format!("{kind} {name}"), shards: lost.collect(), loses_quorum: voters <= shards.len() / 2 }
        };
        let risks = names.iter().map(risk).filter(|risk| risk.loses_quorum || !risk.shards.is_empty());
        (names.len() > 1).then(|| risks.collect())
    };
    assess("zone", |place| &place.zone).or_else(|| assess("machine", |place| &place.machine)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn risks_of(shards: &str) -> Vec<String> {
        let place = |zone: char| Place { zone: zone.into(), machine: "m".into() };
        let shards = Vec::from_iter(shards.split(' ').map(|shard| shard.chars().map(place).collect()));
        risks(&shards).iter().map(Risk::to_string).collect()
    }

    #[test]
    fn a_zone_may_hold_neither_a_whole_shard_nor_half_of_the_primaries() {
        assert!(risks_of("ab bc ca").is_empty() && risks_of("aa aa aa").is_empty());
        assert_eq!(risks_of("aa bc cb"), ["losing zone a would lose every copy of 1 shard"]);
        assert_eq!(risks_of("ab ac bc ca"), ["losing zone a would lose the quorum"]);
    }
}
