//! Compares or changes what every node keeps for itself: settings, ACL users and function libraries.
//!
//! A change is first applied to a model of each node, then to one node, and then to the others. Each step can be repeated.

pub mod acl;
pub mod config;
pub mod copy;
pub mod function;
mod model;
mod report;
mod safety;
pub mod saving;
pub mod words;

use super::lock::Lock;
use super::member::{Access, Member};
use super::roster::Roster;
use super::{Result, any_node, force, json, switch};
use crate::tools::progress::print;
use clap::{Arg, ArgMatches, Command};
use saving::Changed;
use std::collections::BTreeMap;

/// Returns a subcommand whose `actions` are described one per line.
fn subcommand(name: &'static str, about: &'static str, actions: &'static str) -> Command {
    Command::new(name).about(about).arg(any_node()).arg(Arg::new("ACTION").num_args(0..).help(actions)).args([
        json(),
        switch("no-persist", "Change only the running nodes, not their files"),
        force(),
    ])
}

/// A node's users and settings, without those that the tool may not read.
pub struct Profile {
    users: BTreeMap<String, report::Item>,
    settings: model::Settings,
    version: Option<[String; 2]>,
}

impl Profile {
    pub fn read(node: &Member) -> Profile {
        Profile {
            users: acl::items(node).unwrap_or_default(),
            settings: model::settings(node, "*").unwrap_or_default(),
            version: node.info().ok().map(|it| ["coreslot_version", "redis_version"].map(|name| it.text(name).into())),
        }
    }

    /// Returns the users that differ in `later`, and the lesser differences: shared settings, and the commands of users after an
    /// upgrade, which can add commands to a category.
    pub fn changes(&self, later: &Profile) -> [Vec<String>; 2] {
        let rest = |user: &report::Item| {
            (
                String::from_iter(user.text.split([' ', ')']).filter(|it| !it.starts_with(['+', '-']))),
                user.secrets.clone(),
            )
        };
        let changed = self.users.iter().filter(|(name, user)| later.users.get(*name) != Some(user));
        let (upgraded, users): (Vec<_>, Vec<_>) = changed.partition(|(name, user)| {
            self.version != later.version && later.users.get(*name).map(rest) == Some(rest(user))
        });
        let commands = upgraded.iter().map(|(name, _)| format!("the commands of the user {name}"));
        let settings = self
            .settings
            .iter()
            .filter(|(name, value)| model::is_shared(name) && later.settings.get(*name).is_some_and(|it| it != *value));
        [
            users.iter().map(|(name, _)| name.to_string()).collect(),
            settings.map(|(name, _)| name.clone()).chain(commands).collect(),
        ]
    }
}

/// A change in progress. It holds the cluster's lock.
struct Rollout<'a> {
    options: &'a ArgMatches,
    roster: Roster,
    _lock: Option<Lock>,
}

impl<'a> Rollout<'a> {
    fn begin(name: &str, options: &'a ArgMatches, access: &Access) -> Result<Rollout<'a>> {
        if options.get_flag("json") {
            return Err("--json applies only to reports: omit it".into());
        }
        let (entry, lock) = (access.entry(options)?, Lock::take(name, options, access)?);
        let roster = Roster::connect(&entry)?;
        roster.warn_about_replicas(match name {
            "function" => "get the change only by replication. To verify it, use the action list",
            _ => "are not changed. Run the command on each",
        })?;
        Ok(Rollout { options, roster, _lock: lock })
    }

    /// Applies a validated change, and saves `changed`. An empty save runs beforehand, so that a read-only file is found before
    /// anything has changed.
    fn apply(mut self, what: &str, changed: Changed<'_>, change: impl Fn(&Member) -> Result + Sync) -> Result {
        let is_dry = self.options.get_flag("dry-run");
        let persists = !self.options.get_flag("no-persist");
        let check = |node: &Member| if persists { changed.check(node, is_dry) } else { Ok(()) };
        let save = |node: &Member| if persists { changed.save(node) } else { Ok(()) };
        crate::tools::progress::in_parallel(self.roster.members(), check).map_err(|error| {
            format!("{error}. Nothing was changed. For a change that lasts until a restart, add --no-persist")
        })?;
        if let Some(first) = self.roster.members().first().filter(|_| !is_dry) {
            change(first).map_err(|error| format!("{error}. Check {first}; no other node was changed"))?;
            let first = first.to_string();
            self.roster
                .each(|node| if node.to_string() == first { Ok(()) } else { change(node) }.and_then(|()| save(node)))?;
        }
        self.finish_as(if changed.is_new { ["create", "created"] } else { ["change", "changed"] }, what)
    }

    fn finish(self, what: &str) -> Result {
        self.finish_as(["change", "changed"], what)
    }

    fn finish_as(self, [present, past]: [&str; 2], what: &str) -> Result {
        let (verb, lack) = if self.options.get_flag("dry-run") {
            (format!("would {present}"), "would lack")
        } else {
            (past.into(), "lack")
        };
        print(format!("{verb} {what} on {} nodes", self.roster.members().len()));
        self.roster.finish(&format!("these nodes {lack} the change"))
    }
}

/// Runs `command` with `arguments` that may be secret. An error leaves out those that the server quotes, except for names.
pub fn call(node: &Member, command: &str, arguments: &[String]) -> Result {
    let request = [super::member::request(command), arguments.iter().map(|it| it.clone().into()).collect()].concat();
    let crate::node::simple_client::Reply::Error(error) = node.pipeline(&[request])?.remove(0) else { return Ok(()) };
    let error = error.split(", with args").next().unwrap_or_default().to_owned();
    let private = arguments
        .iter()
        .filter(|it| crate::node::config::table::find(it.as_bytes()).is_none() && !it.starts_with(['+', '-']));
    Err(format!(
        "{command} failed on {node}: {}",
        private.fold(error, |error, it| error.replace(&format!("'{it}'"), "'...'"))
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_upgrade_may_change_the_commands_of_a_user() {
        let profile = |version: &str, text: &str| Profile {
            users: [("app".into(), report::Item { text: text.into(), secrets: Default::default() })].into(),
            settings: Default::default(),
            version: Some([version.into(), String::new()]),
        };
        let changes = |version, text| profile("1", "on ~a* +@read").changes(&profile(version, text)).map(|it| it.len());
        assert_eq!(changes("2", "on ~a* +@read +@json"), [0, 1]);
        assert_eq!([changes("1", "on ~a* +@read +@json"), changes("2", "on ~b* +@read")], [[1, 0]; 2]);
    }
}
