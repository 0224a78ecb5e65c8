//! Configuration errors that prevent startup.

use coreslot_base::escape;
use std::fmt;
use std::path::PathBuf;

/// An error in a configuration file or on the command line. `Display` prints Redis's message, followed by any hints.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigError {
    /// A description of the error.
    pub reason: String,
    /// The number and text of the offending line. Command-line options are numbered as if they were appended to the file.
    pub line: Option<(usize, String)>,
    /// The included file that contains the line, if any.
    pub included: Option<PathBuf>,
    /// A suggested correction.
    pub hint: Option<String>,
}

impl ConfigError {
    /// Creates an error that is not tied to a line.
    pub fn new(reason: impl Into<String>) -> ConfigError {
        ConfigError { reason: reason.into(), line: None, included: None, hint: None }
    }

    /// Attaches the offending line, unless one is already set.
    pub(super) fn at(mut self, number: usize, line: &[u8]) -> ConfigError {
        self.line.get_or_insert_with(|| (number, escape::line(line).into_owned()));
        self
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "\n*** FATAL CONFIG FILE ERROR (Redis 7.0.15) ***")?;
        if let Some((number, line)) = &self.line {
            writeln!(f, "Reading the configuration file, at line {number}")?;
            writeln!(f, ">>> '{line}'")?;
        }
        write!(f, "{}", self.reason)?;
        if let Some(file) = &self.included {
            write!(f, "\nThe line is in the included file '{}'.", file.display())?;
        }
        if let Some(hint) = &self.hint {
            write!(f, "\n{hint}")?;
        }
        Ok(())
    }
}

impl std::error::Error for ConfigError {}
