//! Implements `hide-user-data-from-log`. Like the log level, this setting applies to the whole process.

use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering};

static HIDDEN: AtomicBool = AtomicBool::new(false);

/// Sets whether user data is redacted.
pub fn set_hidden(hidden: bool) {
    HIDDEN.store(hidden, Ordering::Relaxed);
}

/// Formats a key, value or name for the log. Returns `*redacted*` if user data is hidden.
pub fn show(data: impl Display) -> String {
    if HIDDEN.load(Ordering::Relaxed) { "*redacted*".to_owned() } else { data.to_string() }
}
