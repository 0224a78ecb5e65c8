//! Verifies a file before it is saved: loads it with the startup code, and compares the result with the running node.
//!
//! Invariant: after a successful save, the node starts, and every saved item has its running value, unless the command line
//! overrides it. Every other item has its running value, or the one that the files had before.

use super::directive::Directive;
use super::error::ConfigError;
use super::load::is_unknown;
use super::user_sources::{Effect, Name, build, parse_user};
use super::value::{Value, os_message};
use super::{Config, key, table};
use crate::folder;
use coreslot_base::{escape, text_file};
use coreslot_command::acl::{DEFAULT, User, Users};
use std::collections::{BTreeMap, BTreeSet};
use std::io;

/// The parameters and users that a save covers.
#[derive(Clone, Default)]
pub(super) struct Scope {
    pub settings: BTreeSet<&'static str>,
    pub users: BTreeSet<Name>,
}

/// What the next start will load.
pub(super) struct Verified {
    pub next: Config,
    pub warnings: Vec<String>,
}

/// The running users, each with its `user` line.
pub(super) struct Running(BTreeMap<Name, (User, Vec<u8>)>);

impl Running {
    pub fn new(lines: &[Vec<u8>]) -> Running {
        let parse = |line: &Vec<u8>| {
            let (name, rules) = parse_user(line)?;
            let user = build(&name, &rules, false);
            Some((name, (user, line.clone())))
        };
        Running(lines.iter().filter_map(parse).collect())
    }

    pub fn names(&self) -> impl Iterator<Item = &Name> {
        self.0.keys()
    }

    pub fn line(&self, name: &[u8]) -> Option<&[u8]> {
        self.0.get(name).map(|(_, line)| &line[..])
    }

    pub fn effect(&self, name: &[u8]) -> Effect {
        self.0.get(name).map(|(user, _)| Effect::of(user)).unwrap_or_default()
    }

    pub fn accepts(&self, name: &[u8], password: &[u8]) -> bool {
        self.0.get(name).is_some_and(|(user, _)| !user.is_open() && user.accepts(password))
    }

    /// Returns whether the directives of `files` give the running user, or lack it as the node does.
    pub fn is_declared_by(&self, files: &Config, name: &[u8]) -> bool {
        files.declared(name, files.new_users_hear_all()) == Some(self.effect(name))
    }

    fn check(&self, loaded: &Users, name: &[u8]) -> Result<(), String> {
        let effect = loaded.get(name).map(|user| Effect::of(user)).unwrap_or_default();
        if effect == self.effect(name) { Ok(()) } else { Err(differs(&format!("the user '{}'", escape::line(name)))) }
    }
}

impl Config {
    /// Reads the main file. Returns `None` if it was deleted.
    pub(super) fn read_main(&self) -> io::Result<Option<Vec<u8>>> {
        match &self.file {
            Some(path) => folder::if_exists(self.inputs.read_again(path)),
            None => Ok(Some(self.inputs.text.clone())),
        }
    }

    /// Checks `text` as the new main file. `before` is what the old one loads to.
    pub(super) fn verify_main(
        &self,
        text: &[u8],
        running: &Running,
        before: &Config,
        scope: &Scope,
    ) -> Result<Verified, String> {
        let Verified { next, mut warnings } = self.next_start(text)?;
        for row in table::all().filter(|row| row.is_parameter() && !self.agrees(&next, row)) {
            let is_as_before = before.agrees(&next, row);
            if !scope.settings.contains(row.name) && is_as_before {
                continue;
            }
            if !next.external.overrides_main(row.name) || !(is_as_before || row.is_cumulative()) {
                return Err(differs(row.name));
            }
            warnings.push(format!("the command line overrides {} at the next start", row.name));
        }
        let all_channels = next.new_users_hear_all();
        // An empty save precedes a change, which may be the one that resolves this conflict.
        if let (Err(conflict), true) = (next.users.resolve(all_channels), scope.is_empty()) {
            warnings.push(would_not_start(&conflict));
            return Ok(Verified { next, warnings });
        }
        let loaded = next.initial_users().map_err(|error| would_not_start(&error))?;
        if self.has_acl_file() {
            let password = scope.settings.contains(key!("requirepass").name()).then(|| next.password_warning());
            warnings.extend(password.flatten().map(|text| text.replace("WARNING: ", "")));
        } else if running.line(DEFAULT).is_some() {
            for name in BTreeSet::from_iter(running.names().chain(next.users.names()).chain(&scope.users)) {
                if scope.users.contains(name)
                    || before.declared(name, all_channels) != next.declared(name, all_channels)
                {
                    running.check(&loaded, name)?;
                }
            }
        }
        Ok(Verified { next, warnings })
    }

    /// Checks that with `text` as the ACL file, the next start has `users`, or `only` some of them.
    pub(crate) fn verify_acl_file(&self, text: &[u8], users: &Users, only: Option<&[&[u8]]>) -> Result<(), String> {
        let next = match self.read_main() {
            Ok(Some(main)) => self.next_start(&main).map(|verified| verified.next),
            // CONFIG REWRITE would restore it.
            Ok(None) => Ok(self.clone()),
            Err(error) => Err(format!("the configuration file cannot be read: {}", os_message(&error))),
        };
        // This save cannot cause or repair such a fault. If it failed, a revoked user would return after the repair.
        let mut next = next.unwrap_or_else(|error| {
            log::warn!("WARNING: {error}");
            self.clone()
        });
        // A new `dir` can be saved only once the ACL file is there.
        if self.unsaved.settings.contains(key!("dir").name()) {
            next.assume(key!("dir"), self.text(key!("dir")));
        }
        let is_used = next.path(key!("aclfile")) == self.path(key!("aclfile"));
        let text = text_file::decode(text.to_vec()).map_err(|error| error.to_string())?;
        let loaded = next.initial_users_with(is_used.then_some(&text[..])).map_err(|error| would_not_start(&error))?;
        let running = Running::new(&Vec::from_iter(users.iter().map(|user| user.config_line())));
        let all = Vec::from_iter(users.iter().chain(loaded.iter()).map(|user| &*user.name));
        match only.unwrap_or(&all).iter().try_for_each(|name| running.check(&loaded, name)) {
            Err(_) if !is_used => Err("the next start would not read this file. Restore the line 'aclfile'".into()),
            result => result,
        }
    }

    /// Loads `main`, the includes and the arguments as a restart would.
    fn next_start(&self, main: &[u8]) -> Result<Verified, String> {
        let (next, errors) = self.load_again(main);
        let mut warnings = Vec::new();
        for error in errors {
            // The line may have been added for an upgrade.
            if !is_unknown(&error) || error.included.is_some() {
                return Err(would_not_start(&describe(&error)));
            }
            warnings.push(format!("this version would not start: {}", describe(&error)));
        }
        Ok(Verified { next, warnings })
    }

    /// Returns the user that the directives define, or `None` if they conflict.
    fn declared(&self, name: &[u8], all_channels: bool) -> Option<Effect> {
        Some(match self.users.rules(name, all_channels).ok()? {
            None if name == DEFAULT => Effect::of(&User::default_user(self.text(key!("requirepass")))),
            rules => Effect::of_rules(name, rules, all_channels),
        })
    }

    /// Returns whether `other` has this value of a parameter, apart from what a node derives for itself.
    fn agrees(&self, other: &Config, row: &Directive) -> bool {
        let is_derived = self.sizing.is_explicit(row.name) == Some(false);
        match (self.value_of(row), other.value_of(row)) {
            (Value::ReplicaOf(_), _) if self.has_bus() => true,
            (Value::OutputLimits([normal, _, pubsub]), Value::OutputLimits(theirs)) if is_derived => {
                (normal, pubsub) == (&theirs[0], &theirs[2])
            }
            (own, theirs) => is_derived || own.lines(row.kind) == theirs.lines(row.kind),
        }
    }
}

impl Scope {
    fn is_empty(&self) -> bool {
        self.settings.is_empty() && self.users.is_empty()
    }
}

fn would_not_start(reason: &str) -> String {
    format!("the node would not start: {reason}")
}

fn differs(what: &str) -> String {
    format!("a restart would change {what}. Check the includes and arguments, and give them absolute paths")
}

/// Describes an error without its line, which may hold a password.
fn describe(error: &ConfigError) -> String {
    let file = error.included.as_ref().map_or("the main file and arguments".into(), |path| path.display().to_string());
    match &error.line {
        Some((number, _)) => format!("{}. Correct line {number} of {file}", error.reason),
        None => error.reason.clone(),
    }
}
