//! Directory helpers. A new directory entry survives a power failure only if the directory was fsynced.

use std::fs::File;
use std::io;
use std::path::Path;

/// Fsyncs the directory `path`. Ignores EINVAL and EBADF from file systems that do not support this, such as the shared folders
/// of virtual machines.
///
/// # Errors
/// If the directory cannot be opened or fsynced.
pub fn sync(path: &Path) -> io::Result<()> {
    // The parent of a bare file name is an empty path, which means the current directory.
    let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
    match File::open(path)?.sync_all() {
        Err(error) if matches!(error.raw_os_error(), Some(libc::EINVAL | libc::EBADF)) => Ok(()),
        result => result,
    }
}

/// Fsyncs the file `path` and its directory.
///
/// # Errors
/// If either cannot be opened or fsynced.
pub fn sync_file(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()?;
    path.parent().map_or(Ok(()), sync)
}

/// Converts the error for a missing file into `Ok(None)`. Other errors are returned, because the file may exist.
pub(crate) fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
        result => result.map(Some),
    }
}

/// Like [`Path::is_file`], but returns I/O errors instead of treating them as a missing file.
pub(crate) fn is_file(path: &Path) -> Result<bool, String> {
    let found = if_exists(path.metadata()).map_err(|error| format!("Cannot access {}: {error}", path.display()))?;
    Ok(found.is_some_and(|found| found.is_file()))
}
