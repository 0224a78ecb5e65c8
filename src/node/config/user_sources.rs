//! Decides which definition of a user applies: that of the main file, of an included file, or of the command line.
//!
//! The last one applies, unless the main file has an *override*: a `user` line, and a comment with the digest of the definition
//! that it replaces. If that definition changes too, the node refuses to start, because either change could be a revocation.

use super::sources::Source;
use coreslot_base::escape;
use coreslot_command::acl::{User, merge_selectors};
use coreslot_resp::inline::split_args;
use coreslot_resp::quote::quote_if_needed;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

const MARK: &[u8] = b"# Overrides user ";
/// The only rule of an override that deletes its user. Servers that do not know overrides create a disabled user.
const DELETED: &[u8] = b"reset";
/// The prefix of the digest of an argument. Dropping an argument after CONFIG REWRITE is no revocation.
const ARGUMENT: &[u8] = b"argument:";

pub(super) type Name = Vec<u8>;
pub(super) type Rules = Vec<Vec<u8>>;

/// The `user` lines and override comments that were loaded.
#[derive(Clone, Debug, Default)]
pub(super) struct UserSources(BTreeMap<Name, Definitions>);

#[derive(Clone, Debug, Default)]
struct Definitions {
    main: Option<Rules>,
    /// The last definition outside the main file.
    external: Option<(Source, Rules)>,
    is_main_last: bool,
    /// The digest in the comment of an override.
    digest: Option<Vec<u8>>,
}

impl UserSources {
    pub fn add(&mut self, source: Source, name: Name, rules: Rules) {
        let user = self.0.entry(name).or_default();
        user.is_main_last = source == Source::Main;
        match source {
            Source::Main => user.main = Some(rules),
            _ => user.external = Some((source, rules)),
        }
    }

    /// Reads a comment of the main file.
    pub fn add_comment(&mut self, line: &[u8]) {
        if let Some((name, digest)) = parse_mark(line) {
            self.0.entry(name).or_default().digest = Some(digest);
        }
    }

    /// Takes the definitions that `later` has of one user.
    pub fn adopt(&mut self, later: &UserSources, name: &[u8]) {
        match later.0.get(name) {
            Some(user) => self.0.insert(name.to_vec(), user.clone()),
            None => self.0.remove(name),
        };
    }

    pub fn names(&self) -> impl Iterator<Item = &Name> {
        self.0.keys()
    }

    pub fn external(&self, name: &[u8]) -> Option<&(Source, Rules)> {
        self.0.get(name)?.external.as_ref()
    }

    pub fn has_override(&self, name: &[u8]) -> bool {
        self.0.get(name).is_some_and(|user| user.main.is_some() && user.digest.is_some())
    }

    /// Returns the definition of one user that applies, if any.
    pub fn rules(&self, name: &[u8], all_channels: bool) -> Result<Option<&Rules>, String> {
        let Some(user) = self.0.get(name) else { return Ok(None) };
        let external = user.external.as_ref();
        let theirs = external.map(|(_, rules)| rules);
        let (Some(own), Some(digest)) = (&user.main, &user.digest) else {
            return Ok(if user.is_main_last { user.main.as_ref() } else { theirs });
        };
        let own = Some(own).filter(|rules| **rules != [DELETED]);
        let is_unchanged = external.map_or(digest.starts_with(ARGUMENT), |it| digest_of(it) == *digest);
        let [new, old] = [theirs, own].map(|rules| Effect::of_rules(name, rules, all_channels));
        if !is_unchanged && new != old && (new.is_enabled || old.is_enabled) {
            return Err(conflict(name, external.map(|(source, _)| source)));
        }
        Ok(own)
    }

    /// Returns the definitions that apply.
    pub fn resolve(&self, all_channels: bool) -> Result<Vec<(Name, Rules)>, String> {
        let mut users = Vec::new();
        for name in self.names() {
            if let Some(rules) = self.rules(name, all_channels)? {
                users.push((name.clone(), rules.clone()));
            }
        }
        Ok(users)
    }

    /// Returns a warning for each user whose definition in an include has no effect, although it was not overridden on purpose.
    pub fn warnings(&self, all_channels: bool) -> Vec<String> {
        let shadowed = |(name, user): (&Name, &Definitions)| {
            let (Source::Include(path), theirs) = user.external.as_ref()? else { return None };
            let effect = |rules| Effect::of_rules(name, rules, all_channels);
            (user.is_main_last && user.digest.is_none() && effect(user.main.as_ref()) != effect(Some(theirs))).then(|| {
                format!(
                    "WARNING: the main configuration file replaces the user '{}' of {}. Delete one of the two lines.",
                    escape::line(name),
                    path.display()
                )
            })
        };
        self.0.iter().filter_map(shadowed).collect()
    }

    /// Returns the lines with which the main file enforces the `user` line `line`, or the absence of the user.
    pub fn enforcing_lines(&self, name: &[u8], line: Option<&[u8]>) -> Vec<Vec<u8>> {
        let Some(external) = self.external(name) else { return Vec::from_iter(line.map(Vec::from)) };
        let quoted = quote_if_needed(name);
        vec![
            [MARK, &*quoted, b" ", &digest_of(external)].concat(),
            line.map_or([b"user ", &*quoted, b" ", DELETED].concat(), Vec::from),
        ]
    }
}

/// A user in a form that is equal for definitions with the same effect. The default stands for an absent user.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Effect {
    pub is_enabled: bool,
    words: Rules,
}

impl Effect {
    pub fn of(user: &User) -> Effect {
        let line = user.line();
        // Loading a user adds this flag, which changes nothing.
        let words = line.split(|byte| *byte == b' ').filter(|word| *word != b"sanitize-payload");
        let mut words = Vec::from_iter(words.map(Vec::from));
        for passwords in words.chunk_by_mut(|one, next| one.starts_with(b"#") && next.starts_with(b"#")) {
            passwords.sort();
        }
        Effect { is_enabled: user.is_enabled(), words }
    }

    pub fn of_rules(name: &[u8], rules: Option<&Rules>, all_channels: bool) -> Effect {
        rules.map(|rules| Effect::of(&build(name, rules, all_channels))).unwrap_or_default()
    }
}

/// Creates a user. Skips invalid rules, which startup reports.
pub(super) fn build(name: &[u8], rules: &Rules, all_channels: bool) -> User {
    let mut user = User::new(name, 0, all_channels);
    for rule in rules {
        _ = user.apply(rule, all_channels);
    }
    user.finish();
    user
}

/// Returns the user that a `user` line or the comment of an override is about.
pub(super) fn user_of(line: &[u8]) -> Option<Name> {
    parse_mark(line).map(|(name, _)| name).or_else(|| Some(parse_user(line)?.0))
}

fn parse_mark(line: &[u8]) -> Option<(Name, Vec<u8>)> {
    let [name, digest] = split_args(line.strip_prefix(MARK)?)?.try_into().ok()?;
    Some((name, digest))
}

pub(super) fn parse_user(line: &[u8]) -> Option<(Name, Rules)> {
    let words = split_args(line)?;
    let [directive, name, rules @ ..] = &words[..] else { return None };
    let rules = merge_selectors(&Vec::from_iter(rules.iter().map(Vec::as_slice))).ok()?;
    directive.eq_ignore_ascii_case(b"user").then(|| (name.clone(), rules))
}

fn digest_of((source, rules): &(Source, Rules)) -> Vec<u8> {
    let digest = Sha256::digest(rules.join(&b'\n'));
    let hex = String::from_iter(digest[..8].iter().map(|byte| format!("{byte:02x}")));
    [if *source == Source::Argument { ARGUMENT } else { b"" }, hex.as_bytes()].concat()
}

fn conflict(name: &[u8], source: Option<&Source>) -> String {
    let change = match source {
        Some(Source::Include(path)) => format!("changed in {}", path.display()),
        Some(_) => "changed on the command line".into(),
        None => "removed from the include that defined it".into(),
    };
    format!(
        "The user '{}' was changed at runtime, and later {change}. To apply the later change, delete its line from the main \
         configuration file. To keep the earlier one, delete only the comment above that line",
        escape::line(name)
    )
}
