//! The part of the settings snapshot that covers logging, diagnostics and data import.

/// Options of logging, diagnostics and data import.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ServerSettings {
    /// `import-mode`.
    pub import_mode: bool,
}
