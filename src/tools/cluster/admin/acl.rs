//! `coreslot cluster acl`: compares or changes users.

use super::model::{self, Model};
use super::report::{self, Item, Listing};
use super::saving::Changed;
use super::{Rollout, call, safety, words};
use crate::tools::Result;
use crate::tools::cluster::member::{Access, Member};
use crate::tools::cluster::refuse;
use crate::tools::progress::print;
use clap::{ArgMatches, Command};
use std::collections::BTreeMap;

const ACTIONS: &str = "diff                    List the users that differ [default]
list                    List all users
setuser NAME RULE ...   Create or change a user on every node, and save it
deluser NAME            Delete a user on every node";

pub fn command() -> Command {
    super::subcommand("acl", "Compare the nodes' users, or change one everywhere", ACTIONS).arg(words::secret_file())
}

pub fn run(options: &ArgMatches, access: &Access) -> Result {
    let (action, arguments) = words::action(options);
    match (action.as_str(), &arguments[..]) {
        ("diff", []) => report::run(options, access, Listing::Differences, items),
        ("list", []) => report::run(options, access, Listing::All, items),
        ("setuser", [name, ..])
            if name.is_empty() || name.starts_with(['>', '<']) || name.contains(char::is_whitespace) =>
        {
            Err("expected a user name without spaces before the rules".into())
        }
        ("setuser", [name, rules @ ..]) => {
            let rules = model::join_selectors(rules)?;
            set(
                options,
                access,
                name,
                &words::insert_secret(options, &rules, |at| rules[at].starts_with(['>', '<', '#', '!']))?,
            )
        }
        ("deluser", [name]) if name == "default" => {
            Err("the default user cannot be deleted: use setuser default off".into())
        }
        ("deluser", [name]) => delete(options, access, name),
        _ => Err("expected diff, list, setuser NAME RULE ..., or deluser NAME".into()),
    }
}

/// Returns the users in coreslot's spelling, because servers list equal permissions differently.
pub(super) fn items(node: &Member) -> Result<BTreeMap<String, Item>> {
    let item = |name: &str, rules: Vec<String>| {
        let (secrets, rules): (Vec<_>, Vec<_>) =
            rules.into_iter().filter(|it| it != "sanitize-payload").partition(|it| it.starts_with('#'));
        let line = String::from_utf8_lossy(&model::user(name, &rules).line()).into_owned();
        let text = Vec::from_iter(line.split(' ').skip(2).filter(|it| *it != "sanitize-payload")).join(" ");
        Item { text, secrets: secrets.into_iter().collect() }
    };
    Ok(model::rules(node)?.into_iter().map(|(name, rules)| (name.clone(), item(&name, rules))).collect())
}

fn set(options: &ArgMatches, access: &Access, name: &str, rules: &[String]) -> Result {
    let mut rollout = Rollout::begin("acl", options, access)?;
    let before = rollout.roster.each(Model::read)?;
    let mut after = before.clone();
    let needed = after.iter_mut().map(|node| Ok((node.address.clone(), node.set_user(name, rules)?)));
    let needed = needed.collect::<Result<BTreeMap<_, _>>>()?;
    refuse(options, safety::new_problems(&before, &after, access.passwords(), rollout.roster.is_complete()))?;
    if rules.iter().any(|rule| rule.starts_with(['<', '!']) && needed.values().all(|own| !own.contains(rule))) {
        print("warning: no node has the password to remove. Check the remaining ones with list");
    }
    let change =
        |node: &Member| call(node, "ACL SETUSER", &[&[name.to_owned()], &needed[&node.to_string()][..]].concat());
    let is_new = before.iter().all(|node| !node.users.contains_key(name));
    if is_new && after.iter().any(|node| !node.users[name].is_enabled()) {
        print(format!("warning: no node has the user {name}, so it is created disabled. Check the name with list"));
    }
    rollout.apply(&format!("user {name}"), Changed { users: &[name], is_new, ..Changed::default() }, change)
}

fn delete(options: &ArgMatches, access: &Access, name: &str) -> Result {
    let mut rollout = Rollout::begin("acl", options, access)?;
    let before = rollout.roster.each(Model::read)?;
    let mut after = before.clone();
    if after.iter_mut().filter_map(|node| node.users.remove(name)).count() == 0 {
        print(format!("warning: no node has the user {name}"));
    }
    refuse(options, safety::new_problems(&before, &after, access.passwords(), rollout.roster.is_complete()))?;
    rollout.apply(&format!("user {name}"), Changed { users: &[name], ..Changed::default() }, |node| {
        call(node, "ACL DELUSER", &[name.into()])
    })
}
