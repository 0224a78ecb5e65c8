//! Makes sure that `apply` changes the cluster that its operator means. One wrong address can lead it to another.
//!
//! A cluster's name is the `cluster-name` of any of its nodes, so a new or reconfigured node without one changes nothing.

use crate::tools::Result;
use crate::tools::cluster::member::Member;
use crate::tools::progress::{in_parallel, print};

const DIRECTIVE: &str = "cluster-name";

/// Checks the value of `--name`.
pub fn parse(text: &str) -> Result<String> {
    match (1..=128).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic()) {
        true => Ok(text.into()),
        false => Err("expected 1 to 128 printable ASCII characters, without spaces".into()),
    }
}

struct Entry {
    node: Member,
    /// Redis, Valkey and earlier releases have `None`.
    name: Option<String>,
    is_listed: bool,
    is_member: bool,
}

/// The listed hosts and the live members of their cluster, whose names agree with the operator's.
pub struct Names {
    entries: Vec<Entry>,
    wanted: Option<String>,
}

impl Names {
    /// Fails if any node has a name other than `wanted`.
    pub fn check(wanted: Option<&String>, listed: &[&Member], members: &[&Member]) -> Result<Names> {
        let has = |nodes: &[&Member], node: &Member| nodes.iter().any(|other| other.id == node.id);
        let nodes = Vec::from_iter(listed.iter().chain(members.iter().filter(|node| !has(listed, node))).copied());
        let entries = in_parallel(&nodes, |node| {
            let name = node.setting(DIRECTIVE);
            if let Some(name) = name.as_ref().filter(|name| !name.is_empty() && Some(*name) != wanted) {
                return Err(format!(
                    "{node} belongs to the cluster {name}, so nothing was changed: check the hosts. If you mean that \
                     cluster, use --name {name}"
                ));
            }
            Ok(Entry { node: (*node).clone(), name, is_listed: has(listed, node), is_member: has(members, node) })
        })?;
        Ok(Names { entries, wanted: wanted.cloned() })
    }

    /// Fails if a name is wanted, but only some of the members are listed and none has it.
    pub fn check_identified(&self) -> Result {
        let is_named = self.entries.iter().any(|entry| entry.is_member && entry.name == self.wanted);
        match (&self.wanted, self.entries.iter().find(|entry| !entry.is_listed)) {
            (Some(name), Some(Entry { node, .. })) if !is_named => Err(format!(
                "{node} is not listed, and its cluster has no name, so nothing was changed: check the hosts. If you \
                 mean that cluster, first run: coreslot cluster config {node} set {DIRECTIVE} {name}"
            )),
            _ => Ok(()),
        }
    }

    /// Returns a warning if most members are not listed.
    pub fn mass_removal(&self) -> Option<String> {
        let unlisted = Vec::from_iter(self.entries.iter().filter(|entry| !entry.is_listed));
        let members = self.entries.iter().filter(|entry| entry.is_member).count();
        (2 * unlisted.len() > members).then(|| {
            format!(
                "warning: {} of the {members} live members, such as {}, are not listed, and will be drained and reset",
                unlisted.len(),
                unlisted[0].node
            )
        })
    }

    /// Returns the nodes that are to get the name.
    pub fn unnamed(self) -> Vec<Member> {
        if self.wanted.is_none() || self.check_identified().is_err() {
            return Vec::new();
        }
        self.entries.into_iter().filter(|entry| entry.name.as_deref() == Some("")).map(|entry| entry.node).collect()
    }
}

/// Gives a node the name, and saves that if it can.
pub fn assign(node: &Member, name: &str) -> Result {
    node.call(&format!("CONFIG SET {DIRECTIVE} {name}"))?;
    if let Err(error) = node.call("CONFIG REWRITE") {
        print(format!("warning: {error}. Start {node} with {DIRECTIVE} {name}, or it loses the name at a restart"));
    }
    Ok(())
}
