//! The part of the settings snapshot that covers authentication, diagnostics and data import.

use crate::base::certificate::NameField;

/// Options of authentication, diagnostics and data import.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ServerSettings {
    /// `import-mode`.
    pub import_mode: bool,
    /// `availability-zone`, or empty.
    pub availability_zone: String,
    /// `cluster-announce-machine`, or empty.
    pub machine: String,
    /// `tls-auth-clients-user`.
    pub certificate_user: Option<NameField>,
    /// The size limits of command log entries.
    pub log_entry: EntryLimits,
}

/// How much of a command the slow log keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryLimits {
    /// `slowlog-entry-max-argc`, including the argument that reports how many were dropped.
    pub args: usize,
    /// `slowlog-entry-max-string-len`.
    pub arg_bytes: usize,
}

impl Default for EntryLimits {
    fn default() -> Self {
        EntryLimits { args: 32, arg_bytes: 128 }
    }
}
