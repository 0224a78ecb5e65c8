//! Checks a command and its arguments against a user's ACL permissions.

use super::selector::Selector;
use super::user::User;
use crate::spec::{KeyUses, Spec, flag, keys};
use coreslot_base::ids::DbContext;
use coreslot_resp::Error;

/// The reason for a denial. If selectors deny a command for different reasons, the variant declared last is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Denied {
    /// The database named by the argument at this index. Index 0 means a database that the command uses implicitly.
    Database(usize),
    /// The command.
    Command,
    /// The key at this argument index.
    Key(usize),
    /// The channel at this argument index.
    Channel(usize),
}

impl Denied {
    /// Returns the message for a queued command that is denied at EXEC.
    pub fn at_exec(self) -> &'static str {
        match self {
            Denied::Database(_) => "no permission to access the database",
            Denied::Command => "no permission to execute the command or subcommand",
            Denied::Key(_) => "no permission to touch the specified keys",
            Denied::Channel(_) => "no permission to access one of the channels used as arguments",
        }
    }

    /// Returns the message for a command that is denied in a script.
    pub fn in_script(self) -> &'static str {
        match self {
            Denied::Database(_) => "ACL failure in script: No permissions to access database",
            Denied::Command => "The user executing the script can't run this command or subcommand",
            Denied::Key(_) => {
                "The user executing the script can't access at least one of the keys mentioned in the command arguments"
            }
            Denied::Channel(_) => "The user executing the script can't publish to the channel mentioned in the command",
        }
    }

    /// Returns the NOPERM error for the client.
    pub fn error(self, spec: &Spec) -> Error {
        match self {
            Denied::Database(_) => Error::new("NOPERM No permissions to access database"),
            Denied::Command => {
                Error::new(format!("NOPERM this user has no permissions to run the '{}' command", spec.full_name()))
            }
            Denied::Key(_) => {
                Error::new("NOPERM this user has no permissions to access one of the keys used as arguments")
            }
            Denied::Channel(_) => {
                Error::new("NOPERM this user has no permissions to access one of the channels used as arguments")
            }
        }
    }
}

impl User {
    /// Checks that at least one selector allows both the command and all its arguments.
    pub fn check(&self, spec: &Spec, args: &[&[u8]], db: DbContext) -> Result<(), Denied> {
        if self.is_unrestricted() {
            return Ok(());
        }
        let mut key_cache = None;
        let mut worst = Denied::Database(0);
        for selector in self.selectors() {
            match selector.check(spec, args, db, &mut key_cache) {
                Ok(()) => return Ok(()),
                Err(denied) => worst = worst.max(denied),
            }
        }
        Err(worst)
    }

    /// Returns one of `prefixes`, unless a single selector allows both this command and `access` to every key with any of them.
    #[doc(hidden)]
    pub fn denied_prefix<'p>(
        &self,
        spec: &Spec,
        args: &[&[u8]],
        db: DbContext,
        prefixes: &'p [Box<[u8]>],
        access: u16,
    ) -> Option<&'p [u8]> {
        if self.is_unrestricted() {
            return None;
        }
        let mut denied = prefixes.first()?;
        for selector in self.selectors().filter(|selector| selector.check(spec, args, db, &mut None).is_ok()) {
            denied = prefixes.iter().find(|prefix| !selector.allows_prefix(prefix, access))?;
        }
        Some(denied)
    }

    /// Returns whether a single selector allows both this command and reading every key.
    fn reads_all_keys(&self, spec: &Spec, args: &[&[u8]], db: DbContext) -> bool {
        let mut key_cache = None;
        self.is_unrestricted()
            || self
                .selectors()
                .any(|selector| selector.check(spec, args, db, &mut key_cache).is_ok() && selector.reads_all_keys())
    }
}

impl Selector {
    /// Checks the command against this selector. `key_cache` caches the command's key positions across selectors.
    fn check(&self, spec: &Spec, args: &[&[u8]], db: DbContext, key_cache: &mut Option<KeyUses>) -> Result<(), Denied> {
        if let Some(position) = self.databases.violation(spec, args, db) {
            return Err(Denied::Database(position));
        }
        if !spec.is(flag::NO_AUTH) && !self.commands.allow(spec, args) {
            return Err(Denied::Command);
        }
        if !self.allows_all_keys() && spec.has_keys() {
            let key_uses = key_cache.get_or_insert_with(|| keys::key_positions(spec, args));
            if let Some(key) = key_uses.iter().find(|key| !self.allows_key(args[key.position], key.access)) {
                return Err(Denied::Key(key.position));
            }
        }
        if !self.allows_all_channels() {
            let (channels, are_patterns) = channels_of(spec, args.len());
            for position in channels {
                if !self.allows_channel(args[position], are_patterns) {
                    return Err(Denied::Channel(position));
                }
            }
        }
        Ok(())
    }
}

/// Returns the range of a command's channel arguments, and whether they are patterns. Unsubscribing is always allowed.
fn channels_of(spec: &Spec, argc: usize) -> (std::ops::Range<usize>, bool) {
    match spec.full_name() {
        "publish" | "spublish" => (1..2.min(argc), false),
        "subscribe" | "ssubscribe" => (1..argc, false),
        "psubscribe" => (1..argc, true),
        _ => (0..0, false),
    }
}

/// Checks SORT's BY and GET options. Their keys are not known in advance, so they require read access to all keys.
pub fn sort_refusal(user: &User, spec: &Spec, args: &[&[u8]], db: DbContext) -> Result<(), Error> {
    if !matches!(spec.full_name(), "sort" | "sort_ro") {
        return Ok(());
    }
    let Some(option) = keys::sort_reach(spec, args) else { return Ok(()) };
    if user.reads_all_keys(spec, args, db) {
        return Ok(());
    }
    Err(Error::new(format!("ERR {option} option of SORT denied due to insufficient ACL permissions.")))
}
