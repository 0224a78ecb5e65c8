//! Writes a change to a node's files, and nothing else: they may have edits that await a restart, and the node may run with
//! temporary arguments.

use crate::node::simple_client::Reply;
use crate::tools::Result;
use crate::tools::cluster::member::{Member, request};
use crate::tools::progress::print;

/// The names of what a command changes.
#[derive(Clone, Copy, Default)]
pub struct Changed<'a> {
    pub settings: &'a [&'a str],
    pub users: &'a [&'a str],
    /// Whether no node had it before.
    pub is_new: bool,
}

impl Changed<'_> {
    /// Fails unless the node could save the change.
    pub fn check(&self, node: &Member, is_dry: bool) -> Result {
        for (command, _) in self.commands(node)?.into_iter().filter(|_| !is_dry) {
            let Some(warnings) = write(node, command, &[])? else {
                print(format!(
                    "warning: {node} rewrites its whole file, with its arguments and without any pending edits"
                ));
                continue;
            };
            for warning in warnings.list() {
                print(format!("warning: {node}: {}", warning.text()));
            }
        }
        Ok(())
    }

    pub fn save(&self, node: &Member) -> Result {
        for (command, names) in self.commands(node)? {
            for name in write(node, command, &names)?.iter().flat_map(Reply::list) {
                print(format!("warning: an argument of {node} overrides {} at its next start", name.text()));
            }
        }
        Ok(())
    }

    fn commands(&self, node: &Member) -> Result<Vec<(&'static str, Vec<String>)>> {
        let mut commands = Vec::new();
        let mut names = Vec::from_iter(self.settings.iter().map(ToString::to_string));
        if !self.users.is_empty() && node.setting("aclfile").is_some_and(|path| !path.is_empty()) {
            commands.push(("ACL SAVE", self.users.iter().map(ToString::to_string).collect()));
        } else {
            names.extend(self.users.iter().map(|name| format!("user:{name}")));
        }
        if !names.is_empty() {
            if node.field("INFO server", "config_file")?.is_empty() {
                return Err(format!("{node} runs without a configuration file"));
            }
            commands.push(("CONFIG REWRITE", names));
        }
        Ok(commands)
    }
}

/// Runs `command` for only `names`, and returns the reply. Returns `None` if the server could only write everything.
fn write(node: &Member, command: &str, names: &[String]) -> Result<Option<Reply>> {
    let words = [request(&format!("{command} ONLY")), names.iter().map(|name| name.clone().into()).collect()];
    match node.pipeline(&[words.concat()])?.remove(0) {
        Reply::Error(error) if error.contains("wrong number of arguments") => node.call(command).map(|_| None),
        Reply::Error(error) => Err(format!("{command} failed on {node}: {error}")),
        reply => Ok(Some(reply)),
    }
}
