//! Expands the argument of an `include` line, a path or a glob pattern, into a sorted list of files.

use crate::folder;
use coreslot_base::glob;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

/// Returns the files to read for `pattern`. A plain path is returned even if it does not exist, whereas a pattern may match
/// nothing. A relative pattern starts at `dir`, whose own name is never treated as a pattern.
pub fn files(dir: &Path, pattern: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = vec![dir.to_path_buf()];
    for component in pattern.components() {
        found =
            found.into_iter().map(|path| expand_component(path, component)).collect::<io::Result<Vec<_>>>()?.concat();
    }
    Ok(found)
}

/// Returns the entries of directory `path` that match `component`, sorted by name. A component without wildcards is just appended
/// to `path`.
fn expand_component(path: PathBuf, component: Component<'_>) -> io::Result<Vec<PathBuf>> {
    let part = component.as_os_str().as_bytes();
    if !part.iter().any(|byte| matches!(byte, b'*' | b'?' | b'[')) {
        return Ok(vec![path.join(component)]);
    }
    let Some(entries) = folder::if_exists(std::fs::read_dir(&path))? else { return Ok(Vec::new()) };
    let mut matching: Vec<PathBuf> = entries
        .collect::<io::Result<Vec<_>>>()?
        .iter()
        .map(|entry| entry.file_name())
        .filter(|name| matches(part, name.as_bytes()))
        .map(|name| path.join(name))
        .collect();
    matching.sort();
    Ok(matching)
}

/// Returns whether a file name matches `pattern`. As in a shell, hidden files match only a pattern that begins with a dot.
fn matches(pattern: &[u8], name: &[u8]) -> bool {
    (name[0] != b'.' || pattern[0] == b'.') && glob::matches(pattern, name, glob::Case::Sensitive)
}
