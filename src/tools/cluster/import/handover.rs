//! What must hold, besides equal data, before clients switch to the target.

use crate::tools::Result;
use crate::tools::cluster::compatibility::{Users, lost_access, needs_no_password, users};
use crate::tools::cluster::member::{Info, Member};
use crate::tools::cluster::survey::Survey;
use crate::tools::progress::{in_parallel, print, wait_while};
use std::collections::{BTreeMap, BTreeSet};

/// The reasons why clients of the source could be locked out of the target.
#[derive(Default)]
pub struct Lockouts {
    pub problems: Vec<String>,
    pub warnings: Vec<String>,
}

impl Lockouts {
    /// Compares the users of `sources` with those of all `targets`. `own_user` is the user that the import reads with.
    pub fn find(sources: &[Member], targets: &[&Member], own_user: Option<&String>) -> Lockouts {
        Lockouts::compare(sources, targets, own_user).unwrap_or_else(|error| Lockouts {
            problems: Vec::new(),
            warnings: vec![format!("the users were not compared: {error}. Check that the target has them")],
        })
    }

    fn compare(sources: &[Member], targets: &[&Member], own_user: Option<&String>) -> Result<Lockouts> {
        let old = in_parallel(sources, logins)?;
        let expected = BTreeSet::from_iter(old.iter().flat_map(|(users, _)| users));
        // The nodes to which each finding applies, by its severity, text and remedy.
        let mut findings = BTreeMap::<_, BTreeSet<String>>::new();
        for (node, (found, is_protected)) in targets.iter().zip(in_parallel(targets, |node| logins(node))?) {
            let mut add = |finding| findings.entry(finding).or_default().insert(node.to_string());
            for &(name, rules) in &expected {
                let Some((loss, is_certain)) = lost_access(rules, found.get(name)) else { continue };
                // A new cluster often has its own default password, and the import's user may have no other purpose.
                let is_problem = is_certain && name != "default" && Some(name) != own_user;
                add((
                    is_problem,
                    format!("user {name} of the source {loss}"),
                    "copy it from ACL LIST with ACL SETUSER",
                ));
            }
            if is_protected && old.iter().any(|(_, is_protected)| !is_protected) {
                add((false, "remote clients would be rejected".into(), "set a password, or protected-mode no"));
            }
        }
        let mut lockouts = Lockouts::default();
        for ((is_problem, text, remedy), mut nodes) in findings {
            let first = nodes.pop_first().expect("a finding has a node");
            let others = if nodes.is_empty() { String::new() } else { format!(" and {} other nodes", nodes.len()) };
            let list = if is_problem { &mut lockouts.problems } else { &mut lockouts.warnings };
            list.push(format!("{text} on {first}{others}: {remedy}"));
        }
        Ok(lockouts)
    }
}

/// Returns a node's users, and whether it accepts only local clients.
fn logins(node: &Member) -> Result<(Users, bool)> {
    let users = users(node)?;
    let is_protected = needs_no_password(&users) && node.setting("protected-mode").as_deref() == Some("yes");
    Ok((users, is_protected))
}

/// Waits until the replicas have the imported data. Otherwise a failover just after the switch would lose it.
pub fn wait_for_replicas(target: &Survey) -> Result {
    let replication = |node: &Member| node.call("INFO replication").map(Info::from);
    let replicas = target.nodes().iter().filter(|node| node.row.primary.is_some());
    let pairs = Vec::from_iter(replicas.filter_map(|node| Some((node, target.primary_of(node)?))));
    let waits = in_parallel(&pairs, |(replica, primary)| {
        let Some(replica) = &replica.member else {
            print(format!("warning: the replica {} is unreachable, and may lack the data", replica.row.name()));
            return Ok(());
        };
        let goal = replication(primary.live()?)?.number("master_repl_offset");
        replica.wait_for_sync()?;
        wait_while(|| {
            let lag = goal.saturating_sub(replication(replica)?.number("slave_repl_offset"));
            Ok((lag > 0).then(|| format!("the replica {replica} is {lag} bytes behind")))
        })
    });
    waits.map(drop)
}
