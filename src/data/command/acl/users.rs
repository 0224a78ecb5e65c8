//! The user table, and loading it from redis.conf or an ACL file.

use super::selector::{RuleError, has_blanks};
use super::user::{DEFAULT, User};
use coreslot_base::shared_map::SharedMap;
use coreslot_base::user_data;
use std::sync::Arc;

/// All ACL users, by name. Each change is made to a copy of the table.
#[derive(Clone, Debug)]
pub struct Users {
    by_name: SharedMap<Box<[u8]>, Arc<User>>,
    next_generation: u64,
}

impl Users {
    /// Creates a table with only the unrestricted default user. An empty password means `nopass`.
    pub fn new(password: &[u8]) -> Users {
        let default = Arc::new(User::default_user(password));
        let mut by_name = SharedMap::default();
        by_name.insert(default.name.clone(), default);
        Users { by_name, next_generation: 1 }
    }

    /// Looks up a user by name.
    pub fn get(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.by_name.get(name)
    }

    /// Returns the default user.
    pub fn default_user(&self) -> &Arc<User> {
        self.get(DEFAULT).expect("the default user always exists")
    }

    /// Returns all users, ordered by name.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<User>> {
        self.by_name.values()
    }

    /// Returns the current version of `user`, unless it has been deleted.
    pub fn successor(&self, user: &User) -> Option<&Arc<User>> {
        self.get(&user.name).filter(|successor| successor.born == user.born)
    }

    /// Creates or modifies a user (ACL SETUSER). Changes nothing on error.
    pub fn set(&mut self, name: &[u8], rules: &[&[u8]], all_channels: bool) -> Result<(), String> {
        let rules = merge_selectors(rules).map_err(|at| {
            let rule = String::from_utf8_lossy(rules[at]);
            format!("Unmatched parenthesis in acl selector starting at '{rule}'.")
        })?;
        let mut user = match self.get(name) {
            Some(user) => User::clone(user),
            None => User::new(name, self.next_generation, all_channels),
        };
        for rule in &rules {
            user.apply(rule, all_channels).map_err(|error| {
                let rule = String::from_utf8_lossy(rule);
                format!("Error in ACL SETUSER modifier '{rule}': {error}")
            })?;
        }
        self.put(user);
        Ok(())
    }

    /// Applies `requirepass` to the default user.
    pub fn set_default_password(&mut self, password: &[u8]) {
        let mut user = User::clone(self.default_user());
        user.set_only_password(password);
        self.put(user);
    }

    /// Deletes a user (ACL DELUSER). Returns false if the user does not exist or is the default user, which cannot be deleted.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        name != DEFAULT && self.by_name.remove(name).is_some()
    }

    fn put(&mut self, mut user: User) {
        user.finish();
        self.next_generation = self.next_generation.max(user.born + 1);
        self.by_name.insert(user.name.clone(), Arc::new(user));
    }

    /// Adds the users of redis.conf. Each line is a name and its rules, with selectors already merged.
    pub fn define(&mut self, lines: &[(Vec<u8>, Vec<Vec<u8>>)], all_channels: bool) -> Result<(), String> {
        for (name, rules) in lines {
            let display_name = String::from_utf8_lossy(name);
            if has_blanks(name) {
                return Err("Spaces not allowed in ACL usernames".to_owned());
            }
            // Only the default user can already exist.
            let mut user = match self.get(name) {
                Some(user) => user.reset(all_channels),
                None => User::new(name, self.next_generation, all_channels),
            };
            for rule in rules {
                user.apply(rule, all_channels).map_err(|error| {
                    let rule = String::from_utf8_lossy(rule);
                    format!("Error loading ACL rule '{rule}' for the user named '{display_name}': {error}")
                })?;
            }
            if !user.is_enabled() {
                let display_name = user_data::show(&display_name);
                log::info!(
                    "The user '{display_name}' is disabled (there is no 'on' modifier in the user description). Make sure this \
                     is not a configuration error."
                );
            }
            self.put(user);
        }
        Ok(())
    }

    /// Parses `text`, the contents of the ACL file named `file`. Returns the table that replaces this one, or a message that
    /// lists the errors. An existing user keeps its identity, so its clients stay connected, unless the file disables the user or
    /// removes one of its credentials.
    pub fn read(&self, file: &str, text: &[u8], all_channels: bool) -> Result<Users, String> {
        let mut users = Users { by_name: SharedMap::default(), next_generation: self.next_generation };
        let mut errors = String::new();
        for (index, line) in text.split(|byte| *byte == b'\n').enumerate() {
            let line = line.trim_ascii();
            if !line.is_empty() && !line.starts_with(b"#") {
                let location = format!("{file}:{}", index + 1);
                users.read_line(&location, index + 1, line, all_channels, &mut errors);
            }
        }
        if !errors.is_empty() {
            errors.push_str("WARNING: ACL errors detected, no change to the previously active ACL rules was performed");
            return Err(errors);
        }
        for before in self.iter() {
            if let Some(user) = users.get(&before.name).filter(|user| user.keeps_credentials_of(before)) {
                let mut user = User::clone(user);
                user.born = before.born;
                users.put(user);
            }
        }
        if users.get(DEFAULT).is_none() {
            users.put(User::default_user(b""));
            users.keep_authentication_of(self);
        }
        Ok(users)
    }

    /// Prevents this table from turning authentication off. If the default user requires authentication in `before` but not in
    /// this table, restores the default user from `before` and returns true.
    pub fn keep_authentication_of(&mut self, before: &Users) -> bool {
        let opens = self.default_user().is_open() && !before.default_user().is_open();
        if opens {
            self.put(User::clone(before.default_user()));
        }
        opens
    }

    fn read_line(&mut self, location: &str, number: usize, line: &[u8], all_channels: bool, errors: &mut String) {
        let tokens: Vec<&[u8]> = line.split(|byte| *byte == b' ').collect();
        let [b"user", name, rules @ ..] = tokens.as_slice() else {
            errors.push_str(&format!("{location} should start with user keyword followed by the username. "));
            return;
        };
        let display_name = String::from_utf8_lossy(name);
        if has_blanks(name) {
            errors.push_str(&format!("'{location}: username '{display_name}' contains invalid characters. "));
            return;
        }
        if self.get(name).is_some() {
            errors.push_str(&format!("WARNING: Duplicate user '{display_name}' found on line {number}. "));
            return;
        }
        let born = if *name == DEFAULT { 0 } else { self.next_generation };
        let mut user = User::new(name, born, all_channels);
        let Ok(rules) = merge_selectors(rules) else {
            errors.push_str(&format!("{location}: Unmatched parenthesis in selector definition."));
            return;
        };
        let mut syntax_reported = false;
        for rule in &rules {
            let rule = rule.trim_ascii();
            match user.apply(rule, all_channels) {
                Ok(()) => {}
                // This rule is safe to quote: it names a command, not a password.
                Err(error @ RuleError::UnknownCommand) => {
                    let rule = String::from_utf8_lossy(rule);
                    errors.push_str(&format!("{location}: Error in applying operation '{rule}': {error}. "));
                }
                Err(error) if !syntax_reported => {
                    errors.push_str(&format!("{location}: {error}. "));
                    syntax_reported = true;
                }
                Err(_) => {}
            }
        }
        self.put(user);
    }
}

/// Joins the arguments of each parenthesized selector into one rule, because a selector may have been split at spaces. If a
/// selector is not closed, the error is the index of its first argument.
pub fn merge_selectors(rules: &[&[u8]]) -> Result<Vec<Vec<u8>>, usize> {
    let mut merged: Vec<Vec<u8>> = Vec::with_capacity(rules.len());
    let mut open: Option<(usize, Vec<u8>)> = None;
    for (at, rule) in rules.iter().enumerate() {
        let closes = rule.ends_with(b")");
        match open.take() {
            Some((start, mut selector)) => {
                selector.push(b' ');
                selector.extend_from_slice(rule);
                if closes {
                    merged.push(selector);
                } else {
                    open = Some((start, selector));
                }
            }
            None if rule.starts_with(b"(") && !closes => open = Some((at, rule.to_vec())),
            None => merged.push(rule.to_vec()),
        }
    }
    match open {
        Some((start, _)) => Err(start),
        None => Ok(merged),
    }
}
