//! ACL selectors: parsing, matching and describing their rules.

use super::commands::Commands;
use super::databases::Databases;
use crate::foreign::is_absent;
use crate::spec::{self, access, acl};
use coreslot_base::glob::{self, Case};
use coreslot_base::number::parse_i64;
use coreslot_resp::inline::split_args;
use indexmap::{IndexMap, IndexSet};

/// The reason that a rule is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RuleError {
    /// A malformed rule.
    #[error("Syntax error")]
    Syntax,
    /// An unknown command or category.
    #[error("Unknown command or category name in ACL")]
    UnknownCommand,
    /// A key pattern after `allkeys`.
    #[error(
        "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. Try \
         'resetkeys' to start with an empty list of patterns"
    )]
    KeysAfterAll,
    /// A channel pattern after `allchannels`.
    #[error(
        "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any effect. \
         Try 'resetchannels' to start with an empty list of channels"
    )]
    ChannelsAfterAll,
    /// A negative or too large number in `db=`.
    #[error("The provided database ID is out of range")]
    DatabaseRange,
    /// An invalid `ack-policy=` value.
    #[error("The policy must be memory, disk, replicas:N, replicas-disk:N or default")]
    AckPolicy,
    /// The password to remove does not exist.
    #[error("The password you are trying to remove from the user does not exist")]
    NoSuchPassword,
    /// A password hash that is not a SHA-256 in lowercase hex.
    #[error("The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters")]
    BadHash,
    /// A user that is defined twice in one file.
    #[error("Duplicate user found. A user can only be defined once in config files")]
    Duplicate,
    /// A first argument on a subcommand, such as `+config|get|x`.
    #[error("Allowing first-arg of a subcommand is not supported")]
    FirstArgOfSubcommand,
}

/// The permissions of a key pattern.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct KeyPermissions {
    read: bool,
    write: bool,
}

/// A set of command, key, channel and database permissions that are checked together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selector {
    /// The allowed commands.
    pub commands: Commands,
    pub(super) databases: Databases,
    all_keys: bool,
    all_channels: bool,
    keys: IndexMap<Box<[u8]>, KeyPermissions>,
    channels: IndexSet<Box<[u8]>>,
    /// The denied commands and categories that only other servers have. They are kept so that a saved file still denies them there.
    denied_elsewhere: IndexSet<Box<[u8]>>,
    /// The description of the command rules, cached by `finish`.
    rules: Vec<u8>,
}

impl Selector {
    /// Creates a selector with no permissions, except for all channels if `all_channels` is set.
    pub fn new(all_channels: bool) -> Selector {
        let (commands, rules) = (Commands::new(false), Vec::new());
        Selector {
            commands,
            databases: Databases::Unspecified,
            all_keys: false,
            all_channels,
            keys: IndexMap::new(),
            channels: IndexSet::new(),
            denied_elsewhere: IndexSet::new(),
            rules,
        }
    }

    /// Parses a selector. `text` excludes the parentheses.
    pub fn read(text: &[u8], all_channels: bool) -> Result<Selector, RuleError> {
        let mut selector = Selector::new(all_channels);
        for rule in split_args(text).ok_or(RuleError::Syntax)? {
            selector.apply(&rule)?;
        }
        Ok(selector)
    }

    /// Applies one rule.
    pub fn apply(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        match (rule.to_ascii_lowercase().as_slice(), rule) {
            (b"allkeys" | b"~*", _) => self.reset_keys(true),
            (b"resetkeys", _) => self.reset_keys(false),
            (b"allchannels" | b"&*", _) => self.reset_channels(true),
            (b"resetchannels", _) => self.reset_channels(false),
            (b"alldbs", _) => self.databases = Databases::All,
            (b"resetdbs", _) => self.databases = Databases::Only([].into()),
            ([b'd', b'b', b'=', list @ ..], _) => {
                self.databases =
                    Databases::Only(list.split(|byte| *byte == b',').map(database_id).collect::<Result<_, _>>()?);
            }
            (b"allcommands" | b"+@all", _) => self.reset_commands(true),
            (b"nocommands" | b"-@all", _) => self.reset_commands(false),
            ([b'+', name @ ..], _) if is_absent(name) => _ = self.denied_elsewhere.shift_remove(name),
            ([b'-', name @ ..], _) if is_absent(name) => _ = self.denied_elsewhere.insert(name.into()),
            (_, [b'~', pattern @ ..]) => self.add_key_pattern(pattern, true, true)?,
            (_, [b'%', rest @ ..]) => self.add_limited_pattern(rest)?,
            (_, [b'&', pattern @ ..]) => self.add_channel_pattern(pattern)?,
            (_, [b'+', b'@', category @ ..]) => self.change_category(category, true)?,
            (_, [b'-', b'@', category @ ..]) => self.change_category(category, false)?,
            (_, [b'+', command @ ..]) => self.allow_command(command)?,
            (_, [b'-', command @ ..]) => {
                let spec = spec::find_full(command).ok_or(RuleError::UnknownCommand)?;
                self.commands.change(spec, false);
            }
            _ => return Err(RuleError::Syntax),
        }
        Ok(())
    }

    fn reset_keys(&mut self, all: bool) {
        self.all_keys = all;
        self.keys.clear();
    }

    fn reset_channels(&mut self, all: bool) {
        self.all_channels = all;
        self.channels.clear();
    }

    /// Applies a rule of the form `%R~x`, `%W~x` or `%RW~x`. `rest` is the text after the `%`.
    fn add_limited_pattern(&mut self, rest: &[u8]) -> Result<(), RuleError> {
        if self.all_keys {
            return Err(RuleError::KeysAfterAll);
        }
        let (mut read, mut write) = (false, false);
        let mut rest = rest;
        while let Some((letter, after)) = rest.split_first() {
            rest = after;
            match letter.to_ascii_uppercase() {
                b'R' if !read => read = true,
                b'W' if !write => write = true,
                b'~' => break,
                _ => return Err(RuleError::Syntax),
            }
        }
        if !read && !write {
            return Err(RuleError::Syntax);
        }
        self.add_key_pattern(rest, read, write)
    }

    fn add_key_pattern(&mut self, pattern: &[u8], read: bool, write: bool) -> Result<(), RuleError> {
        if self.all_keys {
            return Err(RuleError::KeysAfterAll);
        }
        if has_blanks(pattern) {
            return Err(RuleError::Syntax);
        }
        let known = self.keys.entry(pattern.into()).or_default();
        known.read |= read;
        known.write |= write;
        Ok(())
    }

    fn add_channel_pattern(&mut self, pattern: &[u8]) -> Result<(), RuleError> {
        if self.all_channels {
            return Err(RuleError::ChannelsAfterAll);
        }
        if has_blanks(pattern) {
            return Err(RuleError::Syntax);
        }
        self.channels.insert(pattern.into());
        Ok(())
    }

    fn reset_commands(&mut self, allow: bool) {
        self.commands = Commands::new(allow);
        self.denied_elsewhere.clear();
    }

    fn change_category(&mut self, name: &[u8], allow: bool) -> Result<(), RuleError> {
        let category = acl::by_name(name).ok_or(RuleError::UnknownCommand)?;
        self.commands.change_category(category, allow);
        Ok(())
    }

    /// Applies a rule of the form `+command`, `+container|subcommand` or `+command|first-arg`.
    fn allow_command(&mut self, name: &[u8]) -> Result<(), RuleError> {
        let bar = memchr::memrchr(b'|', name);
        let spec = spec::find_full(&name[..bar.unwrap_or(name.len())]).ok_or(RuleError::UnknownCommand)?;
        let Some(bar) = bar else {
            self.commands.change(spec, true);
            return Ok(());
        };
        let second = &name[bar + 1..];
        if spec.container().is_some() {
            return Err(RuleError::FirstArgOfSubcommand);
        }
        if second.is_empty() {
            return Err(RuleError::Syntax);
        }
        if spec.subcommands().is_empty() {
            let name = String::from_utf8_lossy(name);
            log::warn!(
                "Deprecation warning: Allowing a first arg of an otherwise blocked command is a misuse of ACL and may \
                 get disabled in the future (offender: +{name})"
            );
            self.commands.allow_first_arg(spec, second);
        } else {
            self.commands.change(spec.subcommand(second).ok_or(RuleError::UnknownCommand)?, true);
        }
        Ok(())
    }

    /// Caches the description of the command rules. Call it after the last rule.
    pub fn finish(&mut self) {
        self.rules = self.commands.describe();
        self.rules.extend(self.denied_elsewhere.iter().flat_map(|name| b" -".iter().chain(name)));
    }

    /// Returns whether the selector allows all commands, keys, channels and databases.
    pub fn is_unrestricted(&self) -> bool {
        self.commands.are_all() && self.all_keys && self.all_channels && !matches!(self.databases, Databases::Only(_))
    }

    /// Returns whether all channels are allowed.
    pub fn allows_all_channels(&self) -> bool {
        self.all_channels
    }

    /// Returns whether all keys may be read and written.
    pub fn allows_all_keys(&self) -> bool {
        self.all_keys
    }

    /// Returns whether these [`access`] flags are allowed on `key`.
    pub fn allows_key(&self, key: &[u8], access: u16) -> bool {
        self.all_keys || self.patterns_for(access).any(|pattern| glob::matches(pattern, key, Case::Sensitive))
    }

    /// Returns whether these [`access`] flags are allowed on every key that starts with `prefix`.
    pub(super) fn allows_prefix(&self, prefix: &[u8], access: u16) -> bool {
        self.all_keys || self.patterns_for(access).any(|pattern| glob::matches_all_with_prefix(pattern, prefix))
    }

    /// Returns whether all keys may be read.
    pub fn reads_all_keys(&self) -> bool {
        self.all_keys || self.patterns_for(access::ACCESS).any(|pattern| pattern == b"*")
    }

    /// Returns the key patterns that allow `access`.
    fn patterns_for(&self, access: u16) -> impl Iterator<Item = &[u8]> {
        let reads = access & access::ACCESS != 0;
        let writes = access & (access::INSERT | access::DELETE | access::UPDATE) != 0;
        let matching = self.keys.iter().filter(move |(_, key)| (key.read || !reads) && (key.write || !writes));
        matching.map(|(pattern, _)| &**pattern)
    }

    /// Returns whether a channel is allowed. A subscription pattern must match a rule literally.
    pub fn allows_channel(&self, channel: &[u8], is_pattern: bool) -> bool {
        let fits = |rule: &[u8]| match is_pattern {
            true => rule == channel,
            false => glob::matches(rule, channel, Case::Sensitive),
        };
        self.all_channels || self.channels.iter().any(|rule| fits(rule))
    }

    /// Returns the allowed channel patterns. The list is empty under `allchannels`.
    pub fn channels(&self) -> impl Iterator<Item = &[u8]> {
        self.channels.iter().map(|channel| &**channel)
    }

    /// Returns the command rules, separated by spaces.
    pub fn command_rules(&self) -> &[u8] {
        &self.rules
    }

    /// Returns the key rules, separated by spaces.
    pub fn key_rules(&self) -> Vec<u8> {
        if self.all_keys {
            return b"~*".to_vec();
        }
        let rule = |pattern: &[u8], key: &KeyPermissions| {
            let prefix: &[u8] = match (key.read, key.write) {
                (true, false) => b"%R~",
                (false, true) => b"%W~",
                _ => b"~",
            };
            [prefix, pattern].concat()
        };
        self.keys.iter().map(|(pattern, key)| rule(pattern, key)).collect::<Vec<_>>().join(&b' ')
    }

    /// Returns the channel rules, separated by spaces.
    pub fn channel_rules(&self) -> Vec<u8> {
        if self.all_channels {
            return b"&*".to_vec();
        }
        self.channels.iter().map(|channel| [b"&", &**channel].concat()).collect::<Vec<_>>().join(&b' ')
    }

    /// Returns the `databases` field of ACL GETUSER, or `None` if the selector has no database rule. The field is then omitted,
    /// so that the reply is the same as in Redis.
    pub fn database_rules(&self) -> Option<Vec<u8>> {
        match &self.databases {
            Databases::Unspecified => None,
            Databases::All => Some(b"alldbs".to_vec()),
            Databases::Only(allowed) if allowed.is_empty() => Some(Vec::new()),
            only @ Databases::Only(_) => only.rule(),
        }
    }

    /// Returns all of the selector's rules, as ACL LIST shows them.
    pub fn describe(&self) -> Vec<u8> {
        let mut parts = vec![self.key_rules()];
        parts.extend((!self.all_channels).then(|| b"resetchannels".to_vec()));
        parts.extend([self.channel_rules(), self.databases.rule().unwrap_or_default(), self.rules.clone()]);
        parts.retain(|part| !part.is_empty());
        parts.join(&b' ')
    }
}

fn database_id(text: &[u8]) -> Result<usize, RuleError> {
    let id = parse_i64(text).ok_or(RuleError::Syntax)?;
    i32::try_from(id).and_then(usize::try_from).map_err(|_| RuleError::DatabaseRange)
}

/// Returns whether a name or pattern contains whitespace or NUL, which could split it in a file.
pub(super) fn has_blanks(text: &[u8]) -> bool {
    text.iter().any(|byte| matches!(byte, b' ' | b'\t'..=b'\r' | 0))
}
