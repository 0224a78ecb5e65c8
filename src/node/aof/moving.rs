//! Moves the AOF to another directory by means of a rewrite. During the rewrite, writes go both to the old AOF and to an
//! incremental file in the new directory. The old AOF remains authoritative until the new base is installed.

use super::directory::{Directory, Names, Outcome};
use crate::folder;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// Returns the path of the file that marks the destination of an unfinished move. It holds the old location on one line, and then
/// the destination's own manifest, if any. The marker therefore lapses at the moment that the move installs its manifest.
fn marker(names: &Names) -> PathBuf {
    names.path(&format!("{}.moving", names.file))
}

fn read_manifest(names: &Names) -> Vec<u8> {
    fs::read(names.path(&names.manifest())).unwrap_or_default()
}

/// Marks `to` as lacking the AOF at `from`. CONFIG REWRITE may record the new `dir` long before the move ends.
pub(crate) fn announce(from: &Names, to: &Names) -> io::Result<()> {
    let mut file = File::create(marker(to))?;
    file.write_all(&[format!("{:?}\n", from.path("")).into_bytes(), read_manifest(to)].concat())?;
    file.sync_all()?;
    folder::sync(&to.path(""))
}

/// Fails if a move to `names` was interrupted, so that a node does not start there with old data or none.
pub(crate) fn check_finished(names: &Names) -> Outcome<()> {
    let text = fs::read_to_string(marker(names)).unwrap_or_default();
    match text.split_once('\n') {
        Some((from, manifest)) if manifest.as_bytes() == read_manifest(names) => Err(format!(
            "A move of the AOF by CONFIG SET dir did not finish. Replace {:?} with {from}, or delete {:?} to start without that data",
            names.path(""),
            marker(names)
        )),
        _ => Ok(()),
    }
}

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
        // Ignore errors, because the marker has lapsed.
        _ = fs::remove_file(marker(&self.directory.names));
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
