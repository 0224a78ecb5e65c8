//! Offline access to backups, RDB files and AOFs.

mod clock;
pub mod cut;
mod distinct;
pub mod fetch;
pub mod file;
pub mod flushes;
pub mod location;
pub mod manifest;
mod rclone;
pub mod renames;
pub mod replay;
mod scratch;
pub mod series;
pub mod sources;
pub mod units;

use std::fmt::Display;
use std::path::Path;

/// Returns a function that adds a path to an error.
pub fn at<E: Display>(path: &Path) -> impl Fn(E) -> String {
    move |error| format!("{}: {error}", path.display())
}

/// Returns the error message for an I/O failure on temporary files.
pub fn no_scratch_space(error: std::io::Error) -> String {
    format!(
        "cannot use {} for temporary files: {error}. Set TMPDIR to a directory with free space",
        std::env::temp_dir().display()
    )
}
