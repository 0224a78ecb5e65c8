//! `user` lines, which are validated when parsed and become ACL users at startup.

use super::{Config, key};
use coreslot_command::acl::{RuleError, User, Users, merge_selectors};

/// Parses `user <name> <rules>`, and merges the arguments of each selector into one rule. As in Redis, rules with unknown commands
/// are accepted here, and rejected when the users are created at startup.
pub fn read(name: &[u8], rules: &[&[u8]], is_duplicate: bool) -> Result<Vec<Vec<u8>>, String> {
    let declaration_error = |what: &[u8], error: RuleError| {
        format!("Error in user declaration '{}': {error}", String::from_utf8_lossy(what))
    };
    if is_duplicate {
        return Err(declaration_error(name, RuleError::Duplicate));
    }
    let merged = merge_selectors(rules).map_err(|at| declaration_error(rules[at], RuleError::Syntax))?;
    let mut trial = User::new(name, 0, false);
    for rule in &merged {
        match trial.apply(rule, false) {
            Ok(()) | Err(RuleError::UnknownCommand) => {}
            Err(error) => return Err(declaration_error(rule, error)),
        }
    }
    Ok(merged)
}

impl Config {
    /// Returns whether `acl-pubsub-default` allows new users to use all channels.
    pub fn new_users_hear_all(&self) -> bool {
        self.choice(key!("acl-pubsub-default")) == "allchannels"
    }

    /// Returns the ACL users that the node starts with. They come from either the ACL file or the `user` lines.
    pub fn initial_users(&self) -> Result<Users, String> {
        self.initial_users_with(None)
    }

    pub(super) fn has_acl_file(&self) -> bool {
        !self.text(key!("aclfile")).is_empty()
    }

    /// Like `initial_users`, but takes `acl_file` for the contents of that file if it is given.
    pub(super) fn initial_users_with(&self, acl_file: Option<&[u8]>) -> Result<Users, String> {
        let mut users = Users::new(self.text(key!("requirepass")));
        let declared = self.users.resolve(self.new_users_hear_all())?;
        if !self.has_acl_file() {
            users.define(&declared, self.new_users_hear_all())?;
            return Ok(users);
        }
        if !declared.is_empty() {
            return Err(
                "Configuring Redis with users defined in redis.conf and at the same setting an ACL file path is \
                 invalid. This setup is very likely to lead to configuration errors and security holes, please define \
                 either an ACL file or declare users directly in your redis.conf, but not both."
                    .to_owned(),
            );
        }
        // As in Redis, `requirepass` is ignored at startup if there is an ACL file. See `password_warning`.
        self.read_acl_file(&Users::new(b""), acl_file)
            .map_err(|errors| format!("Aborting Redis startup because of ACL errors: {errors}"))
    }

    /// Returns a warning if `requirepass` is set but would be overridden at startup.
    pub(crate) fn password_warning(&self) -> Option<String> {
        let password = Some(self.text(key!("requirepass"))).filter(|password| !password.is_empty())?;
        let default = self.initial_users().ok()?.default_user().clone();
        let (source, fix) = match self.path(key!("aclfile")) {
            Some(_) => ("aclfile", "Give the user 'default' a password in that file"),
            None => ("the line 'user default'", "Replace nopass with a password in that line"),
        };
        let effect = if default.is_open() {
            format!("clients need no password. {fix}")
        } else if default.is_enabled() && !default.accepts(password) {
            "that password is rejected. Make them agree".into()
        } else {
            return None;
        };
        Some(format!("WARNING: {source} overrides requirepass at startup, so {effect}."))
    }

    /// Reads the ACL file and returns the table that replaces `users`. On failure, the message lists all errors in the file.
    pub fn users_of_file(&self, users: &Users) -> Result<Users, String> {
        self.read_acl_file(users, None)
    }

    fn read_acl_file(&self, users: &Users, text: Option<&[u8]>) -> Result<Users, String> {
        let name = String::from_utf8_lossy(self.text(key!("aclfile"))).into_owned();
        let path = self.path(key!("aclfile")).unwrap_or_default();
        let text = text.map_or_else(|| coreslot_base::text_file::read(&path), |text| Ok(text.to_vec()));
        let text = text.map_err(|error| {
            let message = super::value::os_message(&error);
            format!("Error loading ACLs, opening file '{name}': {message}")
        })?;
        users.read(&name, &text, self.new_users_hear_all())
    }
}
