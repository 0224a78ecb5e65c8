//! The node's configuration: one table of directives, and everything that reads, changes or writes it.
//!
//! The bus core owns the only mutable [`Config`]. It is built from the command line before any core starts, and changed at
//! runtime by CONFIG SET and REPLICAOF. Data cores never access it; they get [`Settings`](coreslot_contract::settings::Settings),
//! an immutable snapshot.
//!
//! ```text
//! argv --command_line--> lines --load--> Config --get--------> CONFIG GET
//!                 redis.conf --^           | ^--set---------- CONFIG SET
//!                                          | `--save--------> redis.conf, once verify has loaded it
//!                                          `----snapshot----> Settings for the data cores
//! ```
//!
//! A *row* is the table's definition of one directive. A *parameter* is a directive that has a value and is available through
//! CONFIG, unlike file-only directives such as `include`.
//!
//! Invariants: every parameter always has a value of the type that its row declares. A value set by the user takes effect, causes
//! a warning, or is rejected.

pub mod cluster;
pub mod command_line;
pub mod directive;
pub mod key;
pub mod table;
pub mod value;

mod disk;
mod error;
mod get;
mod group;
mod include;
mod load;
mod machine;
mod manual;
pub mod memory;
mod module;
mod reference;
mod rewrite;
mod save;
mod server;
mod set;
mod snapshot;
mod sources;
mod tls;
mod user;
mod user_sources;
mod verify;

pub use crate::config_key as key;
pub use error::ConfigError;
pub use get::reply_help;
pub use machine::data_cores;
pub use rewrite::replace as replace_file;
pub use set::{Caller, Changes, failed as set_failed};

use coreslot_tls::Identity;
use directive::{Directive, Meaning};
use key::Key;
use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use value::Value;

/// The complete configuration of a node.
#[derive(Clone, Debug)]
pub struct Config {
    values: key::Values,
    /// The directives set in a file or on the command line.
    named: BTreeSet<&'static str>,
    /// The absolute path of the configuration file, which CONFIG REWRITE writes.
    file: Option<PathBuf>,
    /// Commands and their new names. An empty name disables the command.
    renames: Vec<(Vec<u8>, Vec<u8>)>,
    inputs: sources::Inputs,
    external: sources::External,
    unsaved: save::Unsaved,
    users: user_sources::UserSources,
    sizing: machine::Sizing,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            values: key::Values::defaults(),
            named: BTreeSet::new(),
            file: None,
            renames: Vec::new(),
            inputs: Default::default(),
            external: Default::default(),
            unsaved: Default::default(),
            users: Default::default(),
            sizing: Default::default(),
        }
    }
}

/// Accessors by [`Key`]. A wrong name or type is a compile error.
impl Config {
    /// Records the primary set by REPLICAOF.
    pub fn set_primary(&mut self, primary: Option<(String, u16)>) {
        let primary = primary.map(|(host, port)| (host.into_bytes(), port));
        self.change(key!("replicaof").name(), Value::ReplicaOf(primary));
    }

    /// Returns the value of a parameter.
    pub fn value<const TYPE: char>(&self, key: Key<TYPE>) -> &Value {
        self.values.of(key)
    }

    /// Returns the value of `row`, which must be a parameter.
    fn value_of(&self, row: &Directive) -> &Value {
        self.values.get(row.name).expect("the row is a parameter")
    }

    /// Returns whether a `yes` or `no` parameter is `yes`.
    pub fn flag(&self, key: key::Flag) -> bool {
        match self.value(key) {
            Value::Bool(yes) => *yes,
            other => unreachable!("{key:?} is not a flag: {other:?}"),
        }
    }

    /// Returns the value of a numeric parameter. `N` must cover the parameter's range in the table; panics if the value does not
    /// fit.
    pub fn number<N: TryFrom<i128>>(&self, key: key::Number) -> N {
        let (Value::Number(number) | Value::Octal(number)) = *self.value(key) else {
            unreachable!("{key:?} is not a number")
        };
        N::try_from(number).unwrap_or_else(|_| panic!("{key:?} does not fit the requested type"))
    }

    /// Returns the value of a text parameter.
    pub fn text(&self, key: key::Text) -> &[u8] {
        match self.value(key) {
            Value::Text(text) => text,
            other => unreachable!("{key:?} is not a string: {other:?}"),
        }
    }

    /// Returns the selected keyword of a choice parameter.
    pub fn choice(&self, key: key::Choice) -> &'static str {
        match self.value(key) {
            Value::Choice(word) => word,
            other => unreachable!("{key:?} is not an enum: {other:?}"),
        }
    }

    /// Returns a text parameter as a path, resolved against the working directory. Returns `None` if the value is empty.
    pub fn path(&self, key: key::Text) -> Option<PathBuf> {
        let text = self.text(key);
        (!text.is_empty()).then(|| self.dir().join(std::ffi::OsStr::from_bytes(text)))
    }

    /// Returns the absolute path of the working directory. The process changes to it at startup and whenever `dir` changes.
    pub fn dir(&self) -> &Path {
        Path::new(std::ffi::OsStr::from_bytes(self.text(key!("dir"))))
    }

    /// Returns the value of an address list parameter, such as `bind` or `http-bind`.
    pub fn addresses(&self, key: key::Addresses) -> &[Vec<u8>] {
        match self.value(key) {
            Value::Bind(addresses) => addresses,
            other => unreachable!("{key:?} is {other:?}"),
        }
    }

    /// Returns the host and port of the primary, if this node is a replica in standalone mode.
    pub fn replica_of(&self) -> Option<(&[u8], u16)> {
        match self.value(key!("replicaof")) {
            Value::ReplicaOf(Some((host, port))) => Some((host, *port)),
            _ => None,
        }
    }

    /// Returns the selected keywords of a multiple-choice parameter, such as `shutdown-on-sigint`.
    pub fn words(&self, key: key::Words) -> &[&'static str] {
        match self.value(key) {
            Value::Choices(words) => words,
            other => unreachable!("{key:?} is not a list: {other:?}"),
        }
    }

    /// Returns the CPUs configured for the data cores, in order. An empty list allows any CPU.
    pub fn cpu_list(&self) -> Vec<usize> {
        value::cpus(self.text(key!("cpu-list"))).unwrap_or_default()
    }

    /// Returns the CPU configured for the bus core, if any.
    pub fn bus_cpu(&self) -> Option<usize> {
        usize::try_from(self.number::<i64>(key!("bus-cpu"))).ok()
    }

    /// Returns how many data cores to start on a machine of `cpus` CPUs.
    pub fn data_cores(&self, cpus: usize) -> usize {
        match (self.number(key!("data-cores")), self.cpu_list().len()) {
            _ if self.flag(key!("group-witness")) => 1,
            (0, 0) => data_cores(cpus),
            (0, listed) => listed.min(coreslot_base::limits::MAX_CORES),
            (cores, _) => cores,
        }
    }

    /// Returns the absolute path of the configuration file, if there is one.
    pub fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    /// Returns the old and new name of each `rename-command`. An empty new name disables the command.
    pub fn renames(&self) -> &[(Vec<u8>, Vec<u8>)] {
        &self.renames
    }

    /// Returns whether this directive was set in a file or on the command line, to any value.
    pub fn is_named<const TYPE: char>(&self, key: Key<TYPE>) -> bool {
        self.named.contains(key.name())
    }

    /// Checks the resources that startup needs: users, certificates, bind addresses, data files and the Unix socket's directory.
    ///
    /// # Errors
    /// The error that startup would report.
    pub fn check_what_it_names(&self) -> Result<(), ConfigError> {
        self.initial_users().map_err(ConfigError::new)?;
        if self.uses_tls() {
            let loaded = Identity::default().load(&self.tls_options());
            loaded.map_err(|reason| ConfigError::new(format!("Failed to configure TLS: {reason}")))?;
        }
        self.check_addresses()?;
        self.check_disk()?;
        match self.path(key!("unixsocket")).as_deref().and_then(Path::parent) {
            Some(folder) if !folder.as_os_str().is_empty() && !folder.is_dir() => {
                Err(ConfigError::new(format!("The directory {} for the Unix socket does not exist", folder.display())))
            }
            _ => Ok(()),
        }
    }

    /// Checks that a listener is configured and that this host has the bind addresses. The ports are not checked, because they
    /// are still in use when the configuration of a running node is checked before a restart.
    fn check_addresses(&self) -> Result<(), ConfigError> {
        let has_port = [key!("port"), key!("tls-port")].into_iter().any(|key| self.number::<u16>(key) != 0);
        let addresses = if has_port { self.addresses(key!("bind")) } else { &[] };
        if addresses.is_empty() && self.path(key!("unixsocket")).is_none() {
            return Err(ConfigError::new("Configured to not listen anywhere"));
        }
        // An address with a leading `-` is optional.
        for name in addresses.iter().filter(|name| !name.starts_with(b"-") && !name.ends_with(b"*")) {
            let name = String::from_utf8_lossy(name);
            TcpListener::bind((&*name, 0))
                .map_err(|error| ConfigError::new(format!("Can't listen on the address {name}: {error}")))?;
        }
        Ok(())
    }

    /// Returns warnings about configured directives that have no effect, one line per reason.
    pub fn warnings(&self) -> Vec<String> {
        let mut by_reason: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for row in table::all().filter(|row| self.named.contains(row.name)) {
            let is_off_or_default = |value: &Value| value.asks_nothing() || *value == row.default_value();
            let is_requested = !self.values.get(row.name).is_some_and(is_off_or_default);
            if let (Meaning::Accepted(reason), true) = (row.meaning, is_requested) {
                by_reason.entry(reason).or_default().push(row.name);
            }
        }
        by_reason
            .into_iter()
            .map(|(reason, names)| no_effect_warning(&names, reason))
            .chain(self.named.contains("loadmodule").then(|| module::NOTICE.into()))
            .chain(self.password_warning())
            .chain(self.users.warnings(self.new_users_hear_all()))
            .chain(table::all().filter(|row| row.sensitive).filter_map(|row| self.replaced_secret_warning(row)))
            .collect()
    }

    /// Returns a warning if a secret in an include has no effect, so that changing it there would revoke nothing.
    fn replaced_secret_warning(&self, row: &Directive) -> Option<String> {
        let included = self.external.included(row.name)?;
        (included != self.value_of(row) && !self.external.overrides_main(row.name)).then(|| {
            format!(
                "WARNING: the main configuration file replaces {} of an include. Delete one of the two lines.",
                row.name
            )
        })
    }

    /// Sets a text parameter without validation, to a value that the node has chosen itself.
    pub fn assume(&mut self, key: key::Text, text: impl Into<Vec<u8>>) {
        self.change(key.name(), Value::Text(text.into()));
    }

    fn change(&mut self, name: &'static str, value: Value) {
        if self.values.get(name) != Some(&value) {
            self.unsaved.settings.insert(name);
            self.values.insert(name, value);
        }
    }

    /// Sets the value of `row` and returns the previous one.
    fn put(&mut self, row: &Directive, value: Value) -> Option<Value> {
        self.values.insert(row.name, value)
    }
}

fn no_effect_warning(names: &[&str], reason: &str) -> String {
    format!("Accepted without effect: {}: {reason}", names.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typed_accessors_return_defaults() {
        let config = Config::default();
        assert_eq!(config.number::<u16>(key!("port")), 6379);
        assert!(config.flag(key!("protected-mode")));
        assert_eq!(config.addresses(key!("bind")), [b"*".to_vec(), b"-::*".to_vec()]);
        assert_eq!(config.replica_of(), None);
        assert_eq!(config.words(key!("shutdown-on-sigterm")), ["default"]);
        assert_eq!(config.path(key!("logfile")), None);
        assert_eq!(config.path(key!("cluster-config-file")), Some(config.dir().join("nodes.conf")));
        assert!(config.dir().is_absolute());
        assert_eq!((config.bus_cpu(), config.data_cores(8)), (None, 7));
    }

    #[test]
    fn warns_only_about_ignored_settings() {
        let mut config = Config::default();
        assert!(config.warnings().is_empty());
        config.load_text(b"io-threads 4\nserver_cpulist 0-1\ndisable-thp no\nport 1\n").unwrap();
        let warnings = config.warnings();
        assert_eq!(warnings.len(), 1);
        assert!(warnings[0].starts_with("Accepted without effect: io-threads, server_cpulist: "));
    }
}
