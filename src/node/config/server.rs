//! Builds [`ServerSettings`] from the configuration.

use super::Config;
use crate::contract::server_settings::ServerSettings;

impl Config {
    /// Returns the options of logging, diagnostics and data import.
    pub fn server_settings(&self) -> ServerSettings {
        ServerSettings { import_mode: self.text("import-mode") == b"yes" }
    }
}
