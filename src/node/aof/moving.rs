//! Moves the AOF to another directory by means of a rewrite. During the rewrite, writes go both to the old AOF and to an
//! incremental file in the new directory. The old AOF remains authoritative until the new base is installed.

use super::directory::{Directory, Names, Outcome};
use std::fs::File;
use std::io::Write;
use std::path::Path;

/// A move in progress. Dropping it before `finish` succeeds deletes the new incremental file, and leaves the old AOF intact.
pub struct Moving {
    directory: Directory,
    file: Option<File>,
    size: u64,
}

impl Moving {
    /// Starts an AOF at the new location.
    ///
    /// # Errors
    /// If the directory cannot be opened or the file cannot be created.
    pub fn begin(names: Names) -> Outcome<Moving> {
        log::info!("Moving the AOF to {}", names.dir.display());
        let mut directory = Directory::open(names)?;
        let file = Some(directory.new_incr(true)?);
        Ok(Moving { directory, file, size: 0 })
    }

    /// Appends to the new incremental file. This happens even if the write to the old AOF fails, because a failing disk may be
    /// the reason for the move.
    ///
    /// # Errors
    /// If the write fails. The move must then be abandoned.
    pub fn write(&mut self, bytes: &[u8]) -> Outcome<()> {
        self.size += bytes.len() as u64;
        let written = self.file.as_mut().map_or(Ok(()), |file| file.write_all(bytes));
        written.map_err(|error| format!("Error writing to the AOF file in its new directory: {error}"))
    }

    /// Installs the file at `written` as the base. Returns the new directory, its incremental file and that file's size.
    ///
    /// # Errors
    /// If a file operation fails. The old AOF is unchanged.
    pub fn finish(mut self, written: &Path, snapshot: bool) -> Outcome<(Directory, File, u64)> {
        let file = self.file.take().ok_or("The AOF file is missing from its new directory")?;
        let result = file.sync_data().map_err(|error| format!("Fail to fsync the AOF file: {error}"));
        if let Err(error) = result.and_then(|()| self.directory.rewritten(written, snapshot, true, true)) {
            // Put the file back, so that `drop` deletes it.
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
