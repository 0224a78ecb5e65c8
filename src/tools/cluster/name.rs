//! The cluster's name, which makes sure that `apply` changes the cluster that its operator means. One wrong address can lead it
//! to another.
//!
//! A cluster's name is the `cluster-name` of any of its nodes, so a new or reconfigured node without one changes nothing.
//! Invariant: only a member of a cluster, or an empty node that is joining it, gets its name.

use super::Result;
use super::admin::saving::Changed;
use super::member::Member;
use crate::tools::progress::{in_parallel, print};

const DIRECTIVE: &str = "cluster-name";

/// Checks the value of `--name`.
pub fn parse(text: &str) -> Result<String> {
    match (1..=128).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic()) {
        true => Ok(text.into()),
        false => Err("expected 1 to 128 printable ASCII characters, without spaces".into()),
    }
}

/// Returns a node's name, which may be empty. Redis, Valkey and earlier releases have `None`.
fn read(node: &Member) -> Result<Option<String>> {
    match node.call(&format!("CONFIG GET {DIRECTIVE}")) {
        Ok(reply) => Ok(reply.field(DIRECTIVE).map(|name| name.text())),
        Err(error) if node.info()?.is_coreslot() => Err(format!("the cluster's name cannot be checked: {error}")),
        Err(_) => Ok(None),
    }
}

/// Returns a node's name, if it has one that can be read.
pub fn of(node: &Member) -> Option<String> {
    node.setting(DIRECTIVE).filter(|name| !name.is_empty())
}

struct Entry {
    node: Member,
    name: Result<Option<String>>,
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
            let name = read(node);
            match &name {
                Ok(Some(name)) if !name.is_empty() && Some(name) != wanted => return Err(mismatch(node, name)?),
                Err(error) if wanted.is_some() => return Err(format!("{error}. Allow that command, or omit --name")),
                _ => {}
            }
            Ok(Entry { node: (*node).clone(), name, is_listed: has(listed, node), is_member: has(members, node) })
        })?;
        Ok(Names { entries, wanted: wanted.cloned() })
    }

    /// Fails if a name is wanted, but only some of the members are listed and none has it.
    pub fn check_identified(&self) -> Result {
        let (Some(wanted), Some(Entry { node, .. })) = (&self.wanted, self.unlisted().next()) else { return Ok(()) };
        let names = Vec::from_iter(self.members().filter_map(|entry| entry.name.as_ref().ok()?.as_ref()));
        if names.contains(&wanted) {
            return Ok(());
        }
        let remedy = match names.is_empty() {
            true => "omit --name, or first add a node with that name: its servers cannot be named".into(),
            false => format!("first run: coreslot cluster config {} set {DIRECTIVE} {wanted}", self.unnamed()[0]),
        };
        Err(format!(
            "{node} is not listed, and its cluster has no name, so nothing was changed: check the hosts. If you mean \
             that cluster, {remedy}"
        ))
    }

    /// Returns a warning if most members are not listed, or if one is whose name is unknown.
    pub fn removal_warning(&self) -> Option<String> {
        let (first, unlisted, members) = (self.unlisted().next()?, self.unlisted().count(), self.members().count());
        if 2 * unlisted <= members {
            return first.name.as_ref().err().map(|error| format!("warning: {error}"));
        }
        Some(format!(
            "warning: {unlisted} of the {members} live members, such as {}, are not listed, and will be drained and reset",
            first.node
        ))
    }

    /// Returns the members that are to get the name.
    pub fn unnamed(&self) -> Vec<Member> {
        let is_due = |entry: &&Entry| self.wanted.is_some() && entry.name == Ok(Some(String::new()));
        self.members().filter(is_due).map(|entry| entry.node.clone()).collect()
    }

    fn members(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter().filter(|entry| entry.is_member)
    }

    fn unlisted(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter().filter(|entry| !entry.is_listed)
    }
}

/// Explains that `node` has the unexpected `name`.
fn mismatch(node: &Member, name: &str) -> Result<String> {
    let is_spare = node.rows()?.len() == 1 && node.myself()?.slots.is_empty();
    let remedy = match is_spare {
        true => format!("If that empty node is free to use, clear its {DIRECTIVE}"),
        false => format!("If you mean that cluster, use --name {name}"),
    };
    Ok(format!("{node} belongs to the cluster {name}, so nothing was changed: check the hosts. {remedy}"))
}

/// Gives the name of `members` to the `new` nodes, so that it outlasts the replacement of every node.
pub fn pass_on(members: &[&Member], new: &[Member]) -> Result {
    let Some(name) = in_parallel(members, |node| Ok(of(node)))?.into_iter().flatten().next() else { return Ok(()) };
    for node in new.iter().filter(|node| node.setting(DIRECTIVE).as_deref() == Some("")) {
        if let Err(error) = assign(node, &name) {
            print(format!("warning: {error}"));
        }
    }
    Ok(())
}

/// Gives a node the name, and saves that if it can.
pub fn assign(node: &Member, name: &str) -> Result {
    node.call(&format!("CONFIG SET {DIRECTIVE} {name}"))?;
    if let Err(error) = (Changed { settings: &[DIRECTIVE], ..Changed::default() }).save(node) {
        print(format!("warning: {error}. Start {node} with {DIRECTIVE} {name}, or it loses the name at a restart"));
    }
    Ok(())
}
