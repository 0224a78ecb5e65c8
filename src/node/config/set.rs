//! CONFIG SET: changes several parameters atomically.

use super::directive::{Directive, Meaning};
use super::load::check_supported;
use super::machine::Sizing;
use super::value::Value;
use super::{Config, key, no_effect_warning, table};
use crate::config::value::Kind;
use coreslot_resp::Error;
use std::collections::BTreeSet;

/// The context of a CONFIG SET.
#[derive(Clone, Copy, Debug, Default)]
pub struct Caller {
    /// Whether the client is local, for `enable-protected-configs local`.
    pub local: bool,
    /// Whether the node is loading its data set.
    pub loading: bool,
}

/// The changes made by a CONFIG SET. The node either applies them or passes them to [`Config::undo`].
#[derive(Debug)]
#[must_use]
pub struct Changes {
    values: Vec<(&'static str, Value)>,
    sizing: Sizing,
    unsaved: BTreeSet<&'static str>,
}

impl Changes {
    /// Returns the canonical names of the parameters that changed, or whose files must be reloaded.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        self.values.iter().map(|(name, _)| *name)
    }

    /// Returns whether `key` is among the changed parameters.
    pub fn contains<const TYPE: char>(&self, key: key::Key<TYPE>) -> bool {
        self.has_name(key.name())
    }

    /// Returns the name of the first of `keys` that is among the changed parameters.
    pub fn first_of<const TYPE: char>(&self, keys: &[key::Key<TYPE>]) -> Option<&'static str> {
        keys.iter().map(|key| key.name()).find(|name| self.has_name(name))
    }

    fn has_name(&self, name: &str) -> bool {
        self.names().any(|changed| changed == name)
    }
}

/// A parameter to set: its row, the name or alias used, and the new value as text.
struct Assignment<'a> {
    row: &'static Directive,
    name: &'static str,
    value: &'a [u8],
}

impl Config {
    /// Sets parameters from `args`, the alternating names and values of CONFIG SET. On error, nothing is changed.
    pub fn set(&mut self, args: &[&[u8]], caller: Caller) -> Result<Changes, Error> {
        let assignments = self.assignments(args, caller)?;
        let mut changes =
            Changes { values: Vec::new(), sizing: self.sizing.clone(), unsaved: self.unsaved.settings.clone() };
        for assignment in &assignments {
            if let Err(refusal) = self.assign(assignment, &mut changes) {
                self.undo(changes);
                return Err(failed(assignment.name.as_bytes(), &refusal));
            }
        }
        if let Err(reason) = self.check_group().and_then(|()| self.check_bus_protection()) {
            let name = changes.first_of(&[key!("group-secret")]).or(changes.first_of(&[key!("tls-cluster")]));
            let name = name.unwrap_or("cluster-bus-port-protected-mode");
            self.undo(changes);
            return Err(failed(name.as_bytes(), reason));
        }
        self.derive_sizes();
        self.log_warnings(&changes);
        Ok(changes)
    }

    /// Reverts a [`set`](Config::set) that could not be applied.
    pub fn undo(&mut self, changes: Changes) {
        for (name, value) in changes.values {
            self.values.insert(name, value);
        }
        self.sizing = changes.sizing;
        self.unsaved.settings = changes.unsaved;
        self.derive_sizes();
    }

    /// Resolves all names and checks that they may be set. Reports the first failure.
    fn assignments<'a>(&self, args: &[&'a [u8]], caller: Caller) -> Result<Vec<Assignment<'a>>, Error> {
        let (pairs, rest) = args.as_chunks::<2>();
        if pairs.is_empty() || !rest.is_empty() {
            return Err(Error::Syntax);
        }
        let mut assignments: Vec<Assignment> = Vec::with_capacity(pairs.len());
        for [given_name, value] in pairs {
            let row = table::find(given_name).filter(|row| row.is_parameter()).ok_or_else(|| unknown(given_name))?;
            self.may_set(row, given_name, caller)?;
            // As in Redis, one command may set a parameter by both its name and its alias. The later value wins.
            let name = row.names().find(|name| name.as_bytes().eq_ignore_ascii_case(given_name)).unwrap_or(row.name);
            if assignments.iter().any(|earlier| earlier.name == name) {
                return Err(failed(given_name, "duplicate parameter"));
            }
            assignments.push(Assignment { row, name, value });
        }
        Ok(assignments)
    }

    fn may_set(&self, row: &Directive, given_name: &[u8], caller: Caller) -> Result<(), Error> {
        if !row.mutable {
            return Err(failed(given_name, "can't set immutable config"));
        }
        if row.protected && !self.allows(key!("enable-protected-configs"), caller.local) {
            return Err(failed(given_name, "can't set protected config"));
        }
        if row.deny_loading && caller.loading {
            return Err(Error::new("LOADING Redis is loading the dataset in memory"));
        }
        Ok(())
    }

    /// Returns whether an access parameter such as `enable-debug-command` grants access to a client. Its value is `no`, `yes` or
    /// `local`; the last grants access only if the client is local.
    pub fn allows(&self, key: key::Choice, local: bool) -> bool {
        match self.choice(key) {
            "yes" => true,
            "local" => local,
            _ => false,
        }
    }

    fn assign(&mut self, assignment: &Assignment<'_>, changes: &mut Changes) -> Result<(), String> {
        let row = assignment.row;
        let args: Vec<&[u8]> = match (row.kind.is_multi(), assignment.value.is_empty()) {
            (true, true) => Vec::new(),
            (true, false) => assignment.value.split(|byte| *byte == b' ').collect(),
            (false, _) => vec![assignment.value],
        };
        let old = self.values.get(row.name).filter(|_| row.kind != Kind::Save);
        let value = row.read_value(&args, old)?;
        check_supported(row, &value)?;
        self.sizing.record(row.name, &args);
        self.unsaved.settings.insert(row.name);
        if *self.value_of(row) != value || row.of_file {
            let before = self.put(row, value);
            if !changes.has_name(row.name) {
                changes.values.extend(before.map(|before| (row.name, before)));
            }
        }
        Ok(())
    }

    fn log_warnings(&self, changes: &Changes) {
        for row in changes.names().filter_map(|name| table::find(name.as_bytes())) {
            if let (Meaning::Accepted(reason), false) = (row.meaning, self.value_of(row).asks_nothing()) {
                log::warn!("{}", no_effect_warning(&[row.name], reason));
            }
        }
    }
}

/// Returns the CONFIG SET error for a parameter that could not be set or applied.
pub fn failed(name: &[u8], why: &str) -> Error {
    let name = String::from_utf8_lossy(name);
    Error::new(format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {why}"))
}

fn unknown(name: &[u8]) -> Error {
    let name = String::from_utf8_lossy(name);
    Error::new(format!("ERR Unknown option or number of arguments for CONFIG SET - '{name}'"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(config: &mut Config, args: &[&str]) -> Result<Vec<&'static str>, String> {
        let args: Vec<&[u8]> = args.iter().map(|arg| arg.as_bytes()).collect();
        match config.set(&args, Caller::default()) {
            Ok(changes) => Ok(changes.names().collect()),
            Err(error) => Err(error.to_string()),
        }
    }

    #[test]
    fn only_changed_parameters_are_reported() {
        let mut config = Config::default();
        let changed =
            set(&mut config, &["maxclients", "5", "hz", "10", "SLAVE-PRIORITY", "1", "replica-priority", "2"]);
        assert_eq!(changed.unwrap(), ["maxclients", "replica-priority"]);
        assert_eq!(config.number::<u32>(key!("replica-priority")), 2);
    }

    #[test]
    fn an_error_leaves_everything_as_it_was() {
        let mut config = Config::default();
        let error = set(&mut config, &["maxclients", "5", "maxmemory", "1x"]).unwrap_err();
        assert_eq!(
            error,
            "ERR CONFIG SET failed (possibly related to argument 'maxmemory') - argument must be a memory value"
        );
        assert_eq!(config.number::<u32>(key!("maxclients")), 10_000);
    }

    #[test]
    fn a_change_that_cannot_be_put_into_effect_is_undone() {
        let mut config = Config::default();
        let changes = config.set(&[b"min-slaves-to-write", b"1", b"min-replicas-to-write", b"2"], Caller::default());
        config.undo(changes.unwrap());
        assert_eq!(config.number::<u32>(key!("min-replicas-to-write")), 0);
    }

    #[test]
    fn set_errors_match_redis() {
        let mut config = Config::default();
        let failed =
            |name: &str, why: &str| format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {why}");
        for (args, error) in [
            (&["foo", "1"][..], "ERR Unknown option or number of arguments for CONFIG SET - 'foo'".to_owned()),
            (&["include", "x"], "ERR Unknown option or number of arguments for CONFIG SET - 'include'".to_owned()),
            (&["port"], "ERR syntax error".to_owned()),
            (&["port", "1", "x"], "ERR syntax error".to_owned()),
            (&["Databases", "1"], failed("Databases", "can't set immutable config")),
            (&["dir", "/"], failed("dir", "can't set protected config")),
            (&["HZ", "x"], failed("hz", "argument couldn't be parsed into an integer")),
            (&["hz", "1", "HZ", "2"], failed("HZ", "duplicate parameter")),
            (
                &["hz", "1", "nothing", "2"],
                "ERR Unknown option or number of arguments for CONFIG SET - 'nothing'".to_owned(),
            ),
        ] {
            assert_eq!(set(&mut config, args).unwrap_err(), error);
        }
    }

    #[test]
    fn protected_parameters_follow_enable_protected_configs() {
        let mut config = Config::default();
        config.load_text(b"enable-protected-configs local").unwrap();
        let args: [&[u8]; 2] = [b"dbfilename", b"x"];
        assert!(config.set(&args, Caller::default()).is_err());
        assert!(config.set(&args, Caller { local: true, loading: false }).is_ok());
    }

    #[test]
    fn dir_must_exist_and_is_fixed_while_loading() {
        let mut config = Config::default();
        config.load_text(b"enable-protected-configs yes").unwrap();
        let error = set(&mut config, &["dir", "/does/not/exist"]).unwrap_err();
        assert!(error.ends_with("- No such file or directory"), "{error}");
        set(&mut config, &["dir", "/usr"]).unwrap();
        set(&mut config, &["dir", "lib/.."]).unwrap();
        assert_eq!(config.dir(), std::path::Path::new("/usr"));
        let error = config.set(&[b"dir", b"/"], Caller { local: true, loading: true }).unwrap_err();
        assert_eq!(error.to_string(), "LOADING Redis is loading the dataset in memory");
    }

    #[test]
    fn save_is_replaced_not_added_to() {
        let mut config = Config::default();
        set(&mut config, &["save", "10 1"]).unwrap();
        assert_eq!(config.value(key!("save")).show(), b"10 1");
        set(&mut config, &["save", ""]).unwrap();
        assert_eq!(config.value(key!("save")).show(), b"");
    }

    #[test]
    fn setting_current_value_changes_nothing() {
        let mut config = Config::default();
        config.load_text(b"enable-protected-configs yes").unwrap();
        for row in table::all().filter(|row| row.is_parameter() && row.mutable && !row.of_file) {
            let value = String::from_utf8(config.value_of(row).show()).unwrap();
            let changed = set(&mut config, &[row.name, &value]).unwrap_or_else(|error| panic!("{error}"));
            assert!(changed.is_empty(), "{}", row.name);
        }
    }
}
