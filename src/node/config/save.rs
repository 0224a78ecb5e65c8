//! CONFIG REWRITE: chooses what to save, and replaces the main file once [`verify`](super::verify) accepts the new text.
//!
//! A full save covers all parameters and users, except those of an include that were not changed at runtime: a copy would hide
//! later edits of the include. Every decision is based on the files as they are now, loaded by the startup code.

use super::directive::Directive;
use super::rewrite::{OldFile, replace};
use super::sources::Source;
use super::user_sources::{Effect, Name};
use super::value::os_message;
use super::verify::{Running, Scope, Verified};
use super::{Config, key, table};
use coreslot_base::escape;
use coreslot_command::acl::{DEFAULT, User};
use coreslot_resp::Error;
use std::collections::BTreeSet;

const REQUIREPASS: &str = key!("requirepass").name();
const DIR: &str = key!("dir").name();
/// The number of changed users that are remembered by name. Beyond it, all users count as changed.
const MAX_UNSAVED_USERS: usize = 1 << 16;

/// What was changed at runtime, and not saved since. Values cannot tell: a user may have been created and deleted.
#[derive(Clone, Debug, Default)]
pub(super) struct Unsaved {
    pub settings: BTreeSet<&'static str>,
    users: BTreeSet<Name>,
    has_all_users: bool,
}

impl Unsaved {
    fn has_user(&self, name: &[u8]) -> bool {
        self.has_all_users || self.users.contains(name) || (name == DEFAULT && self.settings.contains(REQUIREPASS))
    }
}

/// What a save is asked to cover.
#[derive(Clone)]
enum Request {
    All { include_defaults: bool },
    Only(Scope),
}

impl Config {
    /// Writes the current values and the `users` lines to the configuration file. If `include_defaults` is set, parameters that
    /// have their default value are written too. Fails, and keeps the old file, unless the new one loads to the same values.
    pub fn rewrite(&self, include_defaults: bool, users: Vec<Vec<u8>>) -> Result<(), Error> {
        self.with_changes_of(&Running::new(&users)).save_all(include_defaults, &users)
    }

    /// Returns the file contents `old`, updated with the current values. The result is not verified.
    pub fn rewritten(&self, old: &[u8], include_defaults: bool, users: Vec<Vec<u8>>) -> Vec<u8> {
        let running = Running::new(&users);
        let config = self.with_changes_of(&running);
        let save = Save::new(&config, running, Some(old), Request::All { include_defaults });
        save.text(&mut save.scope())
    }

    /// Marks the users that differ from those at startup, for callers that do not report their changes.
    fn with_changes_of(&self, running: &Running) -> Config {
        let mut config = self.clone();
        for name in running.names().chain(self.users.names()) {
            if !running.is_declared_by(self, name) {
                config.user_changed(name);
            }
        }
        config
    }

    /// Records that a command has changed or deleted a user.
    pub(crate) fn user_changed(&mut self, name: &[u8]) {
        if self.file.is_none() || self.has_acl_file() {
            return;
        }
        if self.unsaved.users.len() < MAX_UNSAVED_USERS {
            self.unsaved.users.insert(name.to_vec());
        } else {
            self.unsaved.has_all_users = true;
        }
    }

    /// Executes CONFIG REWRITE.
    pub(crate) fn save_all(&mut self, include_defaults: bool, users: &[Vec<u8>]) -> Result<(), Error> {
        self.save(Request::All { include_defaults }, users).map(drop)
    }

    /// Changes only the lines of `names`: parameters, and users as `user:NAME`. Returns the parameters that the command line
    /// overrides. Without names, it only checks that a save is possible, and returns warnings.
    pub(crate) fn save_only(&mut self, names: &[&[u8]], users: &[Vec<u8>]) -> Result<Vec<String>, Error> {
        let mut scope = Scope::default();
        for name in names {
            match (name.strip_prefix(b"user:"), table::find(name)) {
                (Some(_), _) if self.has_acl_file() => {
                    return Err(Error::new("ERR The users are in an ACL file. Save them with ACL SAVE"));
                }
                (Some(user), _) => _ = scope.users.insert(user.to_vec()),
                (None, Some(row)) if row.is_parameter() => _ = scope.settings.insert(row.name),
                _ => return Err(Error::new("ERR CONFIG REWRITE ONLY takes the names of parameters, and user:NAME")),
            }
        }
        // A line for that user would override the password.
        if scope.settings.contains(REQUIREPASS) && !self.has_acl_file() {
            scope.users.insert(DEFAULT.to_vec());
        }
        let warnings = self.save(Request::Only(scope.clone()), users)?;
        let overridden = scope.settings.into_iter().filter(|name| self.external.overrides_main(name));
        Ok(if names.is_empty() { warnings } else { overridden.map(String::from).collect() })
    }

    /// Returns the warnings, which it has logged.
    fn save(&mut self, request: Request, users: &[Vec<u8>]) -> Result<Vec<String>, Error> {
        let path = self.file.clone().ok_or(Error::new("ERR The server is running without a config file"))?;
        let failed = |reason: String| {
            log::warn!("CONFIG REWRITE failed: {reason}");
            Error::new(format!("ERR Rewriting config file: {}", escape::line(&reason)))
        };
        let old = self.read_main().map_err(|error| failed(os_message(&error)))?;
        let save = Save::new(self, Running::new(users), old.as_deref(), request);
        let (scope, text, Verified { next, warnings }) = save.prepare().map_err(failed)?;
        let is_full = save.is_full();
        replace(&path, &text).map_err(|error| failed(os_message(&error)))?;
        // Later edits of the includes are judged against what this save has seen.
        for name in scope.settings {
            self.unsaved.settings.remove(name);
            self.external.adopt(&next.external, name);
        }
        for name in &scope.users {
            self.unsaved.users.remove(name);
            self.users.adopt(&next.users, name);
        }
        self.unsaved.has_all_users &= !is_full;
        for warning in &warnings {
            log::warn!("WARNING: {warning}");
        }
        log::warn!("CONFIG REWRITE executed with success.");
        Ok(warnings)
    }
}

/// One update of the main file.
struct Save<'a> {
    config: &'a Config,
    running: Running,
    /// The main file, unless it was deleted.
    old: Option<&'a [u8]>,
    /// What a restart would give without this save.
    before: Config,
    request: Request,
}

impl<'a> Save<'a> {
    fn new(config: &'a Config, running: Running, old: Option<&'a [u8]>, request: Request) -> Save<'a> {
        // Errors are left to the verification, because the save may replace their lines.
        let (before, _) = config.load_again(old.unwrap_or_default());
        // A new file with just a few lines would start a node without its other settings.
        let request = match request {
            Request::Only(_) if old.is_none() => Request::All { include_defaults: false },
            request => request,
        };
        Save { config, running, old, before, request }
    }

    fn is_full(&self) -> bool {
        matches!(self.request, Request::All { .. })
    }

    /// Returns what is saved, the new text, and what it loads to.
    fn prepare(&self) -> Result<(Scope, Vec<u8>, Verified), String> {
        let mut scope = self.scope();
        if let Some(name) = scope.users.iter().find(|name| self.would_hide_edit(name)) {
            return Err(format!(
                "the user '{}' has changed both at runtime and in its include. Make the two equal, or restart to apply the \
                 include",
                escape::line(name)
            ));
        }
        let attempt = |mut scope: Scope| {
            let text = self.text(&mut scope);
            let verified = self.config.verify_main(&text, &self.running, &self.before, &scope)?;
            Ok((scope, text, verified))
        };
        let result = attempt(scope.clone());
        // Relative paths start at the previous `dir`, so a copy of that argument can change what they and the argument mean.
        if result.is_err() && self.before.external.is_argument(DIR) && scope.settings.remove(DIR) {
            return attempt(scope).or(result);
        }
        result
    }

    fn scope(&self) -> Scope {
        if let Request::Only(scope) = &self.request {
            return scope.clone();
        }
        let file = OldFile::read(self.old.unwrap_or_default(), &[]);
        let Config { unsaved, users, .. } = self.config;
        // Saving a value that equals the include's removes its lines, such as the copies that earlier releases made.
        let is_copy = |row: &Directive| file.has_generated(row.name) && self.equals_include(row);
        let settings = table::all().filter(|row| {
            row.is_parameter() && (unsaved.settings.contains(row.name) || !self.is_included(row.name) || is_copy(row))
        });
        let is_saved = |name: &&Name| {
            let is_copy = || self.is_inherited(&self.before, name) && self.running.is_declared_by(&self.before, name);
            unsaved.has_user(name) || !self.is_user_included(name) || is_copy()
        };
        let names = self.running.names().chain(self.before.users.names()).chain(users.names()).chain(&unsaved.users);
        Scope { settings: settings.map(|row| row.name).collect(), users: names.filter(is_saved).cloned().collect() }
    }

    /// Returns the loaded and the current files. An item that has left an include since is an edit that awaits a restart, unless
    /// the `include` line was lost with the main file.
    fn versions(&self) -> impl Iterator<Item = &Config> {
        self.old.map(|_| self.config).into_iter().chain([&self.before])
    }

    fn is_included(&self, name: &str) -> bool {
        !self.before.external.is_argument(name) && self.versions().any(|it| it.external.included(name).is_some())
    }

    fn is_user_included(&self, name: &[u8]) -> bool {
        let is_defined = |it: &Config| matches!(it.users.external(name), Some((Source::Include(_), _)));
        let follows_password = name == DEFAULT && self.before.users.external(name).is_none();
        self.before.users.has_override(name)
            || self.versions().any(is_defined)
            || (follows_password && self.is_included(REQUIREPASS))
    }

    /// Returns whether the includes alone give the running value.
    fn equals_include(&self, row: &Directive) -> bool {
        !row.is_cumulative() && self.before.external.included(row.name) == Some(self.config.value_of(row))
    }

    /// Returns whether `files` give the running user without a line in the main file.
    fn is_inherited(&self, files: &Config, name: &[u8]) -> bool {
        let effect = match files.users.external(name) {
            None if name == DEFAULT => Effect::of(&User::default_user(files.text(key!("requirepass")))),
            external => Effect::of_rules(name, external.map(|(_, rules)| rules), files.new_users_hear_all()),
        };
        effect == self.running.effect(name)
    }

    /// Returns whether saving a user would override an edit of its include, which could be a revocation.
    fn would_hide_edit(&self, name: &[u8]) -> bool {
        let (config, before) = (self.config, &self.before);
        if self.old.is_none() || !self.running.effect(name).is_enabled || self.is_inherited(before, name) {
            return false;
        }
        let effect = |rules| Effect::of_rules(name, Some(rules), config.new_users_hear_all());
        match (config.users.external(name), before.users.external(name)) {
            (Some((Source::Include(_), loaded)), Some((_, current))) => effect(loaded) != effect(current),
            // Once the file is gone, the main file is the only place for the user.
            (Some((Source::Include(path), _)), None) => path.exists(),
            (None, None) if name == DEFAULT && !config.unsaved.settings.contains(REQUIREPASS) => {
                let password = before.external.included(REQUIREPASS);
                password != config.external.included(REQUIREPASS)
                    && password.is_some_and(|password| !self.running.accepts(name, password.bytes()))
            }
            _ => false,
        }
    }

    /// Returns the new main file. Adds to `scope` the users that the saved parameters would otherwise change.
    fn text(&self, scope: &mut Scope) -> Vec<u8> {
        let text = self.text_with_settings(scope);
        // Users depend on `requirepass` and `acl-pubsub-default`, and through relative includes on `dir`.
        let (files, _) = self.config.load_again(&text);
        if !self.config.has_acl_file() {
            let is_disturbed = |name: &&Name| {
                self.running.is_declared_by(&self.before, name) && !self.running.is_declared_by(&files, name)
            };
            scope.users.extend(self.running.names().chain(files.users.names()).filter(is_disturbed).cloned());
        }
        let mut file = OldFile::read(&text, &[]);
        for name in &scope.users {
            let line = self.running.line(name);
            // As with Redis, a node that is restarted without its arguments keeps their users.
            let keeps_line = match files.users.external(name) {
                Some((source, _)) => *source == Source::Argument,
                None => {
                    (files.external.is_argument(REQUIREPASS) && !scope.settings.contains(REQUIREPASS))
                        || file.has_handwritten_user(name)
                }
            };
            let lines = match self.is_inherited(&files, name) {
                true => Vec::from_iter(line.filter(|_| keeps_line).map(Vec::from)),
                false => files.users.enforcing_lines(name, line),
            };
            file.put_user(name, lines);
        }
        file.text()
    }

    fn text_with_settings(&self, scope: &Scope) -> Vec<u8> {
        let Save { config, before, .. } = self;
        let is_included = |name: &&str| before.external.included(name).is_some();
        let included = Vec::from_iter(scope.settings.iter().copied().filter(is_included));
        let mut file = OldFile::read(self.old.unwrap_or_default(), &included);
        if self.is_full() {
            file.comment_out_invalid();
        }
        if self.old.is_none() {
            file.put_renames(config.renames.iter().filter(|rename| !before.renames.contains(rename)));
        }
        for row in table::all().filter(|row| scope.settings.contains(row.name)) {
            if !included.contains(&row.name) {
                let include_default = match self.request {
                    Request::All { include_defaults } => include_defaults,
                    Request::Only(_) => config.named.contains(row.name),
                };
                for (line, is_needed) in config.lines(row) {
                    file.put(row.name, line, is_needed || include_default);
                }
            } else if !self.equals_include(row) {
                for line in config.overriding_lines(row) {
                    file.put(row.name, line, true);
                }
            }
            file.drop_rest(row.name);
        }
        file.text()
    }
}
