//! A primary's snapshot on its way to becoming the base of a replica's AOF.

use coreslot_cores::unpinned;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

/// A temporary file, which is deleted on drop.
pub(crate) struct ReceivedBase {
    path: PathBuf,
    /// The magic string and the RDB version.
    signature: [u8; 9],
}

impl ReceivedBase {
    /// Takes ownership of a file that the caller will write.
    pub fn at(path: PathBuf) -> ReceivedBase {
        ReceivedBase { path, signature: [0; 9] }
    }

    /// Copies a complete snapshot. A hard link is the last resort for a full disk, because overwriting the RDB file in place would
    /// then change the AOF.
    pub fn copy(snapshot: &Path, path: PathBuf) -> io::Result<ReceivedBase> {
        let base = ReceivedBase::at(path);
        if let Err(error) = copy_file(snapshot, &base.path) {
            _ = fs::remove_file(&base.path);
            fs::hard_link(snapshot, &base.path).map_err(|_| error)?;
        }
        base.finish()
    }

    /// Makes the complete file durable.
    pub fn finish(mut self) -> io::Result<ReceivedBase> {
        let mut file = File::open(&self.path)?;
        file.read_exact(&mut self.signature)?;
        file.sync_all().map(|()| self)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns whether the file has the same RDB version as `snapshot`.
    pub fn has_version_of(&self, snapshot: &[u8]) -> bool {
        snapshot.starts_with(&self.signature)
    }

    /// Leaves the file to the caller.
    pub fn into_path(mut self) -> PathBuf {
        std::mem::take(&mut self.path)
    }
}

impl Drop for ReceivedBase {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.path);
        if !path.as_os_str().is_empty() {
            // This may be the bus core. If no thread can start, the file is deleted at shutdown.
            _ = unpinned::spawn_light("freeing", move || _ = fs::remove_file(path));
        }
    }
}

/// Copies with plain reads and writes, which the simulator supports.
fn copy_file(from: &Path, to: &Path) -> io::Result<u64> {
    let source: &mut dyn Read = &mut File::open(from)?;
    io::copy(&mut io::BufReader::with_capacity(1 << 20, source), &mut File::create(to)?)
}
