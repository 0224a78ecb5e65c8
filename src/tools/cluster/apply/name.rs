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

/// The names of the listed hosts and of the other live members.
pub struct Names {
    /// Redis, Valkey and earlier releases have `None`.
    nodes: Vec<(Member, Option<String>)>,
}

impl Names {
    pub fn read(nodes: &[&Member]) -> Result<Names> {
        Ok(Names { nodes: in_parallel(nodes, |node| Ok(((*node).clone(), node.setting(DIRECTIVE))))? })
    }

    /// Fails if any node has a name other than `wanted`.
    pub fn check(&self, wanted: Option<&str>) -> Result {
        for (node, name) in &self.nodes {
            if let Some(name) = name.as_deref().filter(|name| !name.is_empty() && Some(*name) != wanted) {
                return Err(format!(
                    "{node} belongs to the cluster {name}, so nothing was changed: check the hosts. If you mean that \
                     cluster, use --name {name}"
                ));
            }
        }
        Ok(())
    }

    /// Returns whether any of the `members` has a name.
    pub fn is_named(&self, members: &[&Member]) -> bool {
        let named = self.nodes.iter().filter(|(_, name)| name.as_ref().is_some_and(|name| !name.is_empty()));
        named.into_iter().any(|(node, _)| members.iter().any(|member| member.id == node.id))
    }

    /// Returns the nodes that can have a name, but have none.
    pub fn unnamed(self) -> Vec<Member> {
        self.nodes.into_iter().filter(|(_, name)| name.as_deref() == Some("")).map(|(node, _)| node).collect()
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
