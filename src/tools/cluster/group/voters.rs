//! Judges lists of voters, and finds the order in which to get from one to another. It does no I/O.

use crate::tools::Result;
use crate::tools::cluster::survey::Node;

pub const MAX: usize = 7;

#[derive(Clone)]
pub struct Voter {
    pub id: String,
    pub name: String,
    pub is_primary: bool,
    pub is_witness: bool,
    pub is_live: bool,
}

impl Voter {
    pub fn of(node: &Node) -> Voter {
        Voter {
            id: node.row.id.clone(),
            name: node.to_string(),
            is_primary: !node.row.slots.is_empty(),
            is_witness: node.row.is_witness(),
            is_live: node.member.is_some(),
        }
    }
}

/// A change of one voter, by its ID.
#[derive(Debug, PartialEq)]
pub enum Step {
    Add(String),
    Remove(String),
}

/// Fails if the server would refuse this list.
fn check_limits(voters: &[Voter]) -> Result {
    let mut witnesses = voters.iter().filter(|voter| voter.is_witness);
    if let (Some(one), Some(other)) = (witnesses.next(), witnesses.next()) {
        return Err(format!(
            "{} and {} are both witnesses, but a group can have only one: leave one out, or start it without \
             group-witness",
            one.name, other.name
        ));
    }
    if voters.iter().all(|voter| voter.is_witness) {
        return Err("a group needs a copy of the data: keep or add a node without group-witness".into());
    }
    if voters.len() > MAX {
        return Err(format!("a group can have at most {MAX} voters, not {}: leave some out", voters.len()));
    }
    Ok(())
}

/// Fails unless a group should be given this list for good.
pub fn check(voters: &[Voter]) -> Result {
    check_limits(voters)?;
    uneven_remedy(voters).map_or(Ok(()), Err)
}

fn uneven_remedy(voters: &[Voter]) -> Option<String> {
    let count = voters.len();
    let more = if voters.iter().any(|voter| voter.is_witness) { "a copy" } else { "a witness (group-witness yes)" };
    (count > 2 && count.is_multiple_of(2)).then(|| {
        format!("{count} voters survive no more failures than {}: add {more}, or leave one node out", count - 1)
    })
}

pub fn warning(voters: &[Voter]) -> Option<String> {
    match voters.iter().filter(|voter| !voter.is_witness).count() {
        1 => Some("with one copy of the data, the group cannot fail over: add another".into()),
        _ if voters.len() == 2 => Some("with two voters, failover is manual: add a witness (group-witness yes)".into()),
        _ => uneven_remedy(voters),
    }
}

/// Returns the steps that add the `joining` voters and remove the leaving ones, and the resulting list.
///
/// New voters come first where the limits allow it, dead ones leave before live ones, and the primary is the last.
pub fn order(
    mut voters: Vec<Voter>,
    mut joining: Vec<Voter>,
    is_leaving: impl Fn(&str) -> bool,
) -> Result<(Vec<Step>, Vec<Voter>)> {
    let staying = voters.iter().filter(|voter| !is_leaving(&voter.id));
    check_limits(&Vec::from_iter(staying.chain(&joining).cloned()))?;
    joining.sort_by_key(|voter| voter.is_witness);
    voters.sort_by_key(|voter| (voter.is_live, voter.is_primary, !voter.is_witness));
    let has_majority = |list: &[Voter]| 2 * list.iter().filter(|voter| voter.is_live).count() > list.len();
    let mut steps = Vec::new();
    while !joining.is_empty() || voters.iter().any(|voter| is_leaving(&voter.id)) {
        let dead = Vec::from_iter(voters.iter().filter(|voter| !voter.is_live).map(|voter| &*voter.name)).join(" and ");
        if !has_majority(&voters) {
            return Err(format!(
                "a change needs a majority of the voters: start {dead}, or use coreslot cluster recover"
            ));
        }
        let with = |new: &Voter| [&voters[..], std::slice::from_ref(new)].concat();
        let without = |old: usize| [&voters[..old], &voters[old + 1..]].concat();
        if let Some(at) = joining.iter().position(|new| check_limits(&with(new)).is_ok()) {
            steps.push(Step::Add(joining[at].id.clone()));
            voters.push(joining.remove(at));
        } else if let Some(at) = (0..voters.len()).find(|at| is_leaving(&voters[*at].id) && has_majority(&without(*at)))
        {
            steps.push(Step::Remove(voters.remove(at).id));
        } else {
            return Err(format!("the group would lose its majority: first start, replace or remove {dead}"));
        }
    }
    Ok((steps, voters))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `p` is the primary, `w` and `v` are witnesses, and capitals are dead.
    fn list(names: &str) -> Vec<Voter> {
        let voter = |name: char| Voter {
            id: name.into(),
            name: name.into(),
            is_primary: name == 'p',
            is_witness: "wvW".contains(name),
            is_live: name.is_lowercase(),
        };
        names.chars().map(voter).collect()
    }

    fn steps(voters: &str, joining: &str, leaving: &str) -> String {
        let describe = |step| match step {
            Step::Add(id) => format!("+{id}"),
            Step::Remove(id) => format!("-{id}"),
        };
        match order(list(voters), list(joining), |id| leaving.contains(id)) {
            Ok((steps, _)) => steps.into_iter().map(describe).collect(),
            Err(error) => error,
        }
    }

    #[test]
    fn every_list_on_the_way_is_valid_and_has_a_live_majority() {
        assert_eq!(steps("pAw", "b", "A"), "+b-A");
        assert_eq!(steps("paW", "v", "W"), "-W+v");
        assert_eq!(steps("pAw", "vbc", "pAw"), "+b+c-A-w+v-p");
        assert_eq!(steps("pabcdeF", "gh", "pF"), "-F+g-p+h");
        assert_eq!(steps("pAw", "v", "w"), "the group would lose its majority: first start, replace or remove A");
        assert!(steps("pA", "b", "A").ends_with("start A, or use coreslot cluster recover"));
        assert!(steps("paw", "v", "").starts_with("w and v are both witnesses"));
        assert!(steps("paw", "", "pa").starts_with("a group needs a copy"));
        assert!(steps("pabcdef", "g", "").contains("at most 7"));
    }
}
