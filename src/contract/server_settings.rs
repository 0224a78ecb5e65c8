//! The part of the settings snapshot that covers authentication, diagnostics and data import.

use coreslot_base::certificate::NameField;

/// Options of authentication, diagnostics and data import.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ServerSettings {
    /// `import-mode`: suspend expiry and eviction while a tool copies data to this primary.
    pub import_mode: bool,
    /// `availability-zone`, or empty.
    pub availability_zone: String,
    /// `cluster-announce-machine`, or empty.
    pub machine: String,
    /// `tls-auth-clients-user`: the client certificate field that contains the user name, if any.
    pub certificate_user: Option<NameField>,
    /// The size limits of SLOWLOG and COMMANDLOG entries.
    pub log_entry: EntryLimits,
}

/// How much of a command the slow log keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryLimits {
    /// `slowlog-entry-max-argc`: the maximum number of arguments per entry. This includes the final placeholder, which reports
    /// how many arguments were omitted.
    pub args: usize,
    /// `slowlog-entry-max-string-len`: the maximum number of bytes kept per argument.
    pub arg_bytes: usize,
}

impl Default for EntryLimits {
    fn default() -> Self {
        EntryLimits { args: 32, arg_bytes: 128 }
    }
}
