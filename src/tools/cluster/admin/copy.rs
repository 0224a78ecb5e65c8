//! `--copy` of `add` and `replace`: gives an empty node the cluster's settings, users and function libraries.

use super::model::{self, Settings};
use super::saving::Changed;
use super::{acl, call, config};
use crate::node::config::table;
use crate::tools::Result;
use crate::tools::access::switch;
use crate::tools::cluster::member::{Access, Member};
use crate::tools::progress::print;
use clap::{Arg, ArgMatches};

pub fn argument() -> Arg {
    switch("copy", "First copy the settings, users and functions of HOST:PORT to the new nodes")
}

/// Returns the way to connect to new nodes, which may have no password until it is copied.
pub fn access(options: &ArgMatches, access: &Access) -> Access {
    if options.get_flag("copy") { access.clone().or_password("") } else { access.clone() }
}

/// Copies from `source` to `new`, if that was requested and `new` has not joined yet.
pub fn run(options: &ArgMatches, source: &Member, new: &Member) -> Result {
    if !options.get_flag("copy") || source.row_of(&new.id)?.is_some() {
        return Ok(());
    }
    let (mut wanted, mut users) = (model::settings(source, "*")?, model::rules(source)?);
    if new.myself()?.is_witness() {
        wanted.retain(|name, _| model::affects_witness(name));
    }
    // A node outside a group refuses writes. It gets the libraries with the keys.
    let libraries_of = |node: &Member| if node.is_group() { Ok(Default::default()) } else { node.libraries() };
    let mut libraries = libraries_of(source)?;
    let (settings, [theirs, own]) = (differences(&wanted, new)?, [acl::items(source)?, acl::items(new)?]);
    users.retain(|name, _| name == "default" || theirs.get(name) != own.get(name));
    // An earlier run may have copied settings under which a node without replicas rejects FUNCTION LOAD.
    let loaded = libraries_of(new)?;
    libraries.retain(|name, code| loaded.get(name) != Some(code));
    let verb = if options.get_flag("dry-run") { "would copy" } else { "copying" };
    for (kind, names) in [
        ("settings", Vec::from_iter(settings.keys())),
        ("users", users.keys().collect()),
        ("libraries", libraries.keys().collect()),
    ] {
        if !names.is_empty() {
            print(format!("{new}: {verb} the {kind} {}", Vec::from_iter(names.into_iter().cloned()).join(" ")));
        }
    }
    own.keys()
        .filter(|name| !theirs.contains_key(*name))
        .for_each(|name| print(format!("warning: only {new} has the user {name}")));
    if options.get_flag("dry-run") {
        return Ok(());
    }
    libraries.values().try_for_each(|code| new.load_library(code, true))?;
    // The default user goes last: the tool may be logged in as it, and `requirepass` replaces its passwords.
    let default = users.remove("default");
    users.iter().try_for_each(|(name, rules)| set_user(new, name, rules))?;
    // Other defaults follow `maxmemory`, and need not be set afterwards.
    config::send(new, &settings.into_iter().filter(|(name, _)| name == "maxmemory").collect())?;
    config::send(new, &differences(&wanted, new)?)?;
    default.map_or(Ok(()), |rules| set_user(new, "default", &rules))?;
    new.disconnect();
    // An earlier run may have copied some of these without saving them.
    let settings = Vec::from_iter(wanted.keys().map(String::as_str).filter(|name| is_copied(name)));
    let users = Vec::from_iter(theirs.keys().map(String::as_str));
    let saved = Changed { settings: &settings, users: &users, is_new: false }.save(new);
    saved.unwrap_or_else(|error| print(format!("warning: the copy lasts only until a restart, because {error}")));
    Ok(())
}

/// Defines a user, without the rules for commands that the node does not have.
fn set_user(node: &Member, name: &str, rules: &[String]) -> Result {
    let mut words = [&[name.into(), "reset".into(), "resetchannels".into()], rules].concat();
    while let Err(error) = call(node, "ACL SETUSER", &words) {
        let is_unknown = |rule: &String| rule.starts_with(['+', '-']) && error.contains(&format!("'{rule}': Unknown"));
        let unknown = words.remove(words.iter().rposition(is_unknown).ok_or_else(|| error.clone())?);
        print(format!("warning: the user {name} lacks the rule {unknown} on {node}, which does not know that name"));
    }
    Ok(())
}

/// Returns the shared settings that `new` lacks and can take. It keeps a `maxmemory` of its own, and its TLS settings.
fn differences(wanted: &Settings, new: &Member) -> Result<Settings> {
    let (own, mut wanted) = (model::settings(new, "*")?, wanted.clone());
    // Defragmentation is on by default here, and many builds of Redis and Valkey reject it.
    if !new.info()?.is_coreslot() {
        wanted.retain(|name, _| !name.contains("defrag"));
    }
    wanted.retain(|name, value| {
        is_copied(name) && own.get(name).is_some_and(|own| own != value && (name != "maxmemory" || own == "0"))
    });
    Ok(wanted)
}

fn is_copied(name: &str) -> bool {
    let is_settable = table::find(name.as_bytes()).is_some_and(|row| row.mutable && !row.protected);
    let is_disk_size = ["repl-sync-spool-size", "rollback-max-size"].contains(&name);
    is_settable && model::is_shared(name) && !name.starts_with("tls-") && !is_disk_size
}

/// Returns the problems that stop a plan. A dry run has copied nothing, so it only prints them.
pub fn remaining(options: &ArgMatches, mut problems: Vec<String>) -> Vec<String> {
    if options.get_flag("copy") && options.get_flag("dry-run") {
        problems.drain(..).for_each(|problem| print(format!("warning: before the copy, {problem}")));
    }
    problems
}
