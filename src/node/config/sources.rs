//! What startup has read besides the main file, so that the configuration can be loaded again as the next start would load it.

use super::directive::Directive;
use super::value::Value;
use coreslot_base::text_file;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

/// Where a line is.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Source {
    Main,
    Include(PathBuf),
    Argument,
}

/// The inputs that a restart is assumed to repeat.
#[derive(Clone, Debug, Default)]
pub(super) struct Inputs {
    /// The working directory in which the process was started.
    pub dir: Option<Value>,
    /// The lines that stand in for the main file if there is none.
    pub text: Vec<u8>,
    /// The lines of the command line, which follow the main file.
    pub arguments: Vec<u8>,
    /// The files that can be read only once, such as pipes.
    streams: BTreeMap<PathBuf, Vec<u8>>,
}

impl Inputs {
    /// Reads a file at startup.
    pub fn read(&mut self, path: &Path) -> io::Result<Vec<u8>> {
        let text = text_file::read_config(path)?;
        if !path.is_file() {
            self.streams.entry(path.to_owned()).or_insert_with(|| text.clone());
        }
        Ok(text)
    }

    /// Reads a file in a running node, which must not block on anything but a regular file.
    pub fn read_again(&self, path: &Path) -> io::Result<Vec<u8>> {
        match self.streams.get(path) {
            Some(text) => Ok(text.clone()),
            None if path.metadata()?.is_file() => text_file::read_config(path),
            None => Err(io::Error::other("it is not a regular file")),
        }
    }
}

/// The parameters that are set outside the main file.
#[derive(Clone, Debug, Default)]
pub(super) struct External {
    /// The value after the last line of an include.
    included: BTreeMap<&'static str, Value>,
    arguments: BTreeSet<&'static str>,
    /// Those that an argument sets, or a file that an argument includes.
    overriding: BTreeSet<&'static str>,
}

impl External {
    pub fn record(&mut self, row: &Directive, value: &Value, source: &Source, follows_main: bool) {
        match source {
            Source::Main => {}
            Source::Include(_) => _ = self.included.insert(row.name, value.clone()),
            Source::Argument => _ = self.arguments.insert(row.name),
        }
        if follows_main {
            self.overriding.insert(row.name);
        }
    }

    pub fn included(&self, name: &str) -> Option<&Value> {
        self.included.get(name)
    }

    pub fn is_argument(&self, name: &str) -> bool {
        self.arguments.contains(name)
    }

    /// Returns whether no line of the main file can decide the value.
    pub fn overrides_main(&self, name: &str) -> bool {
        self.overriding.contains(name)
    }

    /// Takes what the includes of `later` say about one parameter.
    pub fn adopt(&mut self, later: &External, name: &'static str) {
        match later.included(name) {
            Some(value) => self.included.insert(name, value.clone()),
            None => self.included.remove(name),
        };
    }
}
