//! Folders on the disk: a new name in one of them is there after a power cut only if the folder was synced.

use std::fs::File;
use std::io;
use std::path::Path;

/// Brings the names in the folder `path` to the disk, where its file system can do that: some have no sync for folders, as
/// shared folders of virtual machines, and say so with EINVAL or EBADF.
///
/// # Errors
/// When the disk has not got them.
pub fn sync(path: &Path) -> io::Result<()> {
    // The folder of a bare file name is the current one.
    let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
    match File::open(path)?.sync_all() {
        Err(error) if matches!(error.raw_os_error(), Some(libc::EINVAL | libc::EBADF)) => Ok(()),
        result => result,
    }
}

/// Brings the file `path` to the disk, and its name.
///
/// # Errors
/// When the disk has not got them.
pub fn sync_file(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()?;
    path.parent().map_or(Ok(()), sync)
}

/// Turns the error for a missing file into `None`. Any other error does not prove that the file is missing.
pub(crate) fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
        result => result.map(Some),
    }
}

/// Like [`Path::is_file`], but fails if that cannot be determined.
pub(crate) fn is_file(path: &Path) -> Result<bool, String> {
    let found = if_exists(path.metadata()).map_err(|error| format!("Cannot access {}: {error}", path.display()))?;
    Ok(found.is_some_and(|found| found.is_file()))
}
