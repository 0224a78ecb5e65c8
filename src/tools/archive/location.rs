//! Rejects remote locations, which the file system would take for relative paths.

use crate::tools::Result;
use std::path::Path;

/// Fails if `path` is a URL, `-`, or a location in the syntax of scp or rclone.
pub fn require_local(path: &Path) -> Result {
    let text = path.to_string_lossy();
    if text != "-" && !is_remote(&text) {
        return Ok(());
    }
    Err(format!(
        "{text} is not a local path: URLs, remote locations and pipes are not supported. Use a local directory, and copy it \
         with another tool. For a local path of this name, write ./{text}"
    ))
}

fn is_remote(text: &str) -> bool {
    let Some((before, after)) = text.split_once(':').filter(|(before, _)| !before.contains('/')) else { return false };
    // Local directories are often named after a time or a node's address. A year is not taken for a port.
    let digits = after.split(|it: char| !it.is_ascii_digit()).next().unwrap_or_default();
    let is_time = digits.len() == 2 && before.ends_with(|it: char| it.is_ascii_digit());
    let is_address = digits.parse::<u16>().is_ok_and(|port| port >= 2100);
    !is_time && !is_address
}
