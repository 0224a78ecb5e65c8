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
