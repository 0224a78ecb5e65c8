//! Decides which definition of a user applies: that of the main file, of an included file, or of the command line.
//!
//! Invariant: no change of a user is undone silently. CONFIG REWRITE leaves a user to the include that defines it, and copies
//! that of an argument, as Redis does. If either was changed at runtime, the main file gets an *override*: a `user` line, and a comment with the digest of the
//! definition that it replaces. If that definition changes too, the node refuses to start, because either could be a revocation.

use coreslot_base::{escape, text_file};
use coreslot_command::acl::{User, merge_selectors};
use coreslot_resp::inline::split_args;
use coreslot_resp::quote::quote_if_needed;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

const MARK: &[u8] = b"# Overrides user ";
/// The only rule of an override that deletes its user. Servers that do not know overrides create a disabled user.
const DELETED: &[u8] = b"reset";
/// The prefix of the digest of an argument. Dropping an argument after CONFIG REWRITE is no revocation.
const ARGUMENT: &[u8] = b"argument:";

type Name = Vec<u8>;
type Rules = Vec<Vec<u8>>;

/// Where a `user` line is.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Source {
    Main,
    Include(PathBuf),
    Argument,
}

/// The `user` lines and override comments that the node has loaded, in order.
#[derive(Clone, Debug, Default)]
pub(super) struct UserSources {
    lines: Vec<(Source, Name, Rules)>,
    digests: BTreeMap<Name, Vec<u8>>,
}

/// The lines that the main file needs for one user. There may be none.
pub(super) type Entry = (Name, Vec<Vec<u8>>);

impl UserSources {
    pub fn add(&mut self, source: Source, name: Name, rules: Rules) {
        self.lines.push((source, name, rules));
    }

    /// Reads a comment of the main file.
    pub fn add_comment(&mut self, line: &[u8]) {
        self.digests.extend(parse_mark(line));
    }

    /// Returns the definitions that apply.
    pub fn resolve(&self, all_channels: bool) -> Result<Vec<(Name, Rules)>, String> {
        let mut users = Vec::new();
        for name in self.names() {
            let external = self.external(name);
            let rules = match self.override_of(name) {
                None => self.last(name, |_| true).map(|(_, rules)| rules),
                Some((own, digest)) => {
                    let rules = external.map(|(_, rules)| rules);
                    let is_unchanged = external.map_or(digest.starts_with(ARGUMENT), |it| digest_of(it) == digest);
                    let [theirs, ours] = [rules, own].map(|rules| meaning(name, rules, all_channels));
                    if !is_unchanged && theirs != ours && [theirs, ours].iter().flatten().any(|(is_on, _)| *is_on) {
                        return Err(conflict(name, external.map(|(source, _)| source)));
                    }
                    own
                }
            };
            users.extend(rules.map(|rules| (name.clone(), rules.clone())));
        }
        Ok(users)
    }

    /// Returns a warning for each user whose definition in an include has no effect, although it was not overridden on purpose.
    pub fn warnings(&self, all_channels: bool) -> Vec<String> {
        let shadowed = |name: &Name| {
            let (Source::Include(path), theirs) = self.external(name)? else { return None };
            let (Source::Main, own) = self.last(name, |_| true)? else { return None };
            let differs = meaning(name, Some(own), all_channels) != meaning(name, Some(theirs), all_channels);
            (differs && self.override_of(name).is_none()).then(|| {
                format!(
                    "WARNING: the main configuration file replaces the user '{}' of {}. Delete one of the two lines.",
                    escape::line(name),
                    path.display()
                )
            })
        };
        self.names().into_iter().filter_map(shadowed).collect()
    }

    /// Plans the `user` lines of the main file, whose text is `main`. `running` has the line of each current user. If `only` is
    /// given, plans just those users.
    pub fn plan(&self, main: &[u8], running: &[Vec<u8>], only: Option<&[&[u8]]>, all_channels: bool) -> Vec<Entry> {
        let stored = self.read_again(main);
        let running = BTreeMap::from_iter(
            running.iter().filter_map(|line| parse_user(line).map(|(name, rules)| (name, (rules, line)))),
        );
        let names: BTreeSet<Name> = match only {
            Some(names) => names.iter().map(|name| name.to_vec()).collect(),
            None => running.keys().chain(stored.names()).cloned().collect(),
        };
        let lines_of = |name: &Name| {
            let current = running.get(name);
            let wanted = meaning(name, current.map(|(rules, _)| rules), all_channels);
            let is_current = |rules: Option<&Rules>| meaning(name, rules, all_channels) == wanted;
            let external = stored.external(name);
            let kept = stored.override_of(name).filter(|(own, _)| only.is_none() && is_current(*own));
            // An edit of the include then awaits a restart.
            let is_as_loaded = only.is_none() && is_current(self.external(name).map(|(_, rules)| rules));
            if is_current(external.map(|(_, rules)| rules)) || (kept.is_none() && is_as_loaded) {
                let is_argument = external.is_some_and(|(source, _)| *source == Source::Argument);
                return Vec::from_iter(current.filter(|_| is_argument).map(|(_, line)| line.to_vec()));
            }
            // A user that still exists derives from the loaded definition, and lacks any later edit of it.
            let replaced = self.external(name).filter(|_| current.is_some()).or(external);
            let digest = kept.map(|(_, digest)| digest.to_vec()).or(replaced.map(digest_of));
            let quoted = quote_if_needed(name);
            let line = current.map_or([b"user ", &*quoted, b" ", DELETED].concat(), |(_, line)| line.to_vec());
            digest.map(|digest| [MARK, &*quoted, b" ", &digest].concat()).into_iter().chain([line]).collect()
        };
        names.into_iter().map(|name| (name.clone(), lines_of(&name))).collect()
    }

    /// Returns what the sources contain now. An include that cannot be read is taken to be unchanged.
    pub fn read_again(&self, main: &[u8]) -> UserSources {
        let mut stored = UserSources::default();
        stored.add_text(&Source::Main, main);
        for lines in self.lines.chunk_by(|one, other| one.0 == other.0) {
            match &lines[0].0 {
                Source::Main => {}
                source @ Source::Include(path) if let Ok(text) = text_file::read_config(path) => {
                    stored.add_text(source, &text);
                }
                _ => stored.lines.extend_from_slice(lines),
            }
        }
        stored
    }

    fn add_text(&mut self, source: &Source, text: &[u8]) {
        for line in text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii) {
            self.lines.extend(parse_user(line).map(|(name, rules)| (source.clone(), name, rules)));
            if *source == Source::Main {
                self.add_comment(line);
            }
        }
    }

    fn names(&self) -> BTreeSet<&Name> {
        self.lines.iter().map(|(_, name, _)| name).collect()
    }

    fn last(&self, name: &[u8], is_wanted: fn(&Source) -> bool) -> Option<(&Source, &Rules)> {
        let found = self.lines.iter().rfind(|(source, own, _)| own == name && is_wanted(source));
        found.map(|(source, _, rules)| (source, rules))
    }

    fn external(&self, name: &[u8]) -> Option<(&Source, &Rules)> {
        self.last(name, |source| *source != Source::Main)
    }

    /// Returns the rules of an override, or `None` if it deletes the user, and its digest.
    fn override_of(&self, name: &[u8]) -> Option<(Option<&Rules>, &[u8])> {
        let digest = self.digests.get(name)?;
        let (_, rules) = self.last(name, |source| *source == Source::Main)?;
        Some((Some(rules).filter(|rules| **rules != [DELETED]), digest))
    }
}

/// Returns the user that a `user` line or the comment of an override is about.
pub(super) fn user_of(line: &[u8]) -> Option<Name> {
    parse_mark(line).map(|(name, _)| name).or_else(|| Some(parse_user(line)?.0))
}

fn parse_mark(line: &[u8]) -> Option<(Name, Vec<u8>)> {
    let [name, digest] = split_args(line.strip_prefix(MARK)?)?.try_into().ok()?;
    Some((name, digest))
}

fn parse_user(line: &[u8]) -> Option<(Name, Rules)> {
    let words = split_args(line)?;
    let [directive, name, rules @ ..] = &words[..] else { return None };
    let rules = merge_selectors(&Vec::from_iter(rules.iter().map(Vec::as_slice))).ok()?;
    directive.eq_ignore_ascii_case(b"user").then(|| (name.clone(), rules))
}

fn digest_of((source, rules): (&Source, &Rules)) -> Vec<u8> {
    let digest = Sha256::digest(rules.join(&b'\n'));
    let hex = String::from_iter(digest[..8].iter().map(|byte| format!("{byte:02x}")));
    [if *source == Source::Argument { ARGUMENT } else { b"" }, hex.as_bytes()].concat()
}

/// Returns whether a user is enabled, and its rules in a form that is equal for definitions with the same effect.
fn meaning(name: &[u8], rules: Option<&Rules>, all_channels: bool) -> Option<(bool, Rules)> {
    let mut user = User::new(name, 0, all_channels).reset(all_channels);
    rules?.iter().for_each(|rule| _ = user.apply(rule, all_channels));
    user.finish();
    let mut words = Vec::from_iter(user.line().split(|byte| *byte == b' ').map(<[u8]>::to_vec));
    words.chunk_by_mut(|one, next| one.starts_with(b"#") && next.starts_with(b"#")).for_each(<[_]>::sort);
    Some((user.is_enabled(), words))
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
