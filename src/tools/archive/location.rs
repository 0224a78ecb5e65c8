//! Rejects remote locations, which the file system would take for relative paths.

use crate::tools::Result;
use crate::tools::progress::print;
use std::path::Path;

/// Fails if `path` is a URL, `-`, or clearly a location for scp. Warns if it could be one for scp or rclone.
pub fn require_local(path: &Path) -> Result {
    let text = path.to_string_lossy();
    let remote = split_remote(&text);
    if text != "-" && !remote.is_some_and(|(host, rest)| host.contains('@') || rest.starts_with(['/', '~'])) {
        if remote.is_some() {
            let absolute = std::path::absolute(path).map_err(super::at(path))?;
            print(format!("warning: remote locations are not supported, so {text} means {}", absolute.display()));
        }
        return Ok(());
    }
    Err(format!(
        "{text} is not a local path: URLs, remote locations and pipes are not supported. Use a local directory, and copy it \
         with another tool. For a local path of this name, write ./{text}"
    ))
}

/// Splits text of the form `host:path`.
fn split_remote(text: &str) -> Option<(&str, &str)> {
    let (before, after) = text.split_once(':').filter(|(before, _)| !before.contains('/'))?;
    // Local directories are often named after a time or a node's address. A year is not taken for a port.
    let digits = after.split(|it: char| !it.is_ascii_digit()).next().unwrap_or_default();
    let is_time = digits.len() == 2 && before.ends_with(|it: char| it.is_ascii_digit());
    let is_address = digits.parse::<u16>().is_ok_and(|port| port >= 2100);
    (!is_time && !is_address).then_some((before, after))
}
