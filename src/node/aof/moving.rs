//! The append-only log on its way to another folder: a file there gets what changes while the log is rewritten. The log in
//! the old folder goes on, and counts, until the new one has its base.

use super::directory::{Directory, Names, Outcome};
use std::fs::File;
use std::io::Write;
use std::path::Path;

/// The file in the new folder. It goes with this value, unless it became a part of the log; the old log stays as it is.
pub struct Moving {
    directory: Directory,
    file: Option<File>,
    size: u64,
}

impl Moving {
    /// Begins a log with these names.
    ///
    /// # Errors
    /// When that can't be done, in words for the log.
    pub fn begin(names: Names) -> Outcome<Moving> {
        log::info!("Moving the AOF to {}", names.dir.display());
        let mut directory = Directory::open(names)?;
        let file = Some(directory.new_incr(true)?);
        Ok(Moving { directory, file, size: 0 })
    }

    /// Writes what comes for the old log, whether that takes it or not: its disk may be the reason for the move.
    ///
    /// # Errors
    /// When that can't be done, in words for the log; nothing can come of the move then.
    pub fn write(&mut self, bytes: &[u8]) -> Outcome<()> {
        self.size += bytes.len() as u64;
        let written = self.file.as_mut().map_or(Ok(()), |file| file.write_all(bytes));
        written.map_err(|error| format!("Error writing to the AOF file in its new directory: {error}"))
    }

    /// Makes the new log whole: its base is the file at `written`. Returns it, its last file, and how long that is.
    ///
    /// # Errors
    /// When that can't be done, in words for the log; the old log is what it was then.
    pub fn finish(mut self, written: &Path, snapshot: bool) -> Outcome<(Directory, File, u64)> {
        let file = self.file.take().ok_or("The AOF file is missing from its new directory")?;
        let result = file.sync_data().map_err(|error| format!("Fail to fsync the AOF file: {error}"));
        if let Err(error) = result.and_then(|()| self.directory.rewritten(written, snapshot, true, true)) {
            // For it to be deleted.
            self.file = Some(file);
            return Err(error);
        }
        Ok((self.directory.clone(), file, self.size))
    }
}

impl Drop for Moving {
    fn drop(&mut self) {
        if self.file.is_some() {
            self.directory.delete_temporary();
        }
    }
}
