//! Markers for incremental files that a rewrite has replaced, and whose last fsync is still running.
//!
//! Writes to the next file do not wait for that fsync, so a power loss can keep them and lose earlier ones. A marker is an empty
//! file whose name holds the size of the earlier file. It becomes durable with the manifest that lists the next file.
//!
//! Invariant: a startup loads a prefix of the writes, and every write that was fsynced. An fsync covers earlier files first, so
//! nothing was fsynced after a file that is shorter than its marker. The server's persistence tests check the recovery.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

const SUFFIX: &str = ".unsynced";

/// A marker on disk.
pub struct Marker {
    path: PathBuf,
    /// The name of the incremental file.
    pub file: String,
    /// The bytes that were written to it.
    pub size: u64,
}

pub fn mark(folder: &Path, file: &str, size: u64) -> io::Result<()> {
    File::create(folder.join(format!("{file}.{size}{SUFFIX}"))).map(drop)
}

/// Returns the markers of the AOF whose `appendfilename` is `aof`. Other nodes' files can be in the same directory.
pub fn list(folder: &Path, aof: &str) -> io::Result<Vec<Marker>> {
    let mut markers = Vec::new();
    for entry in crate::folder::if_exists(fs::read_dir(folder))?.into_iter().flatten() {
        markers.extend(parse(aof, entry?.path()));
    }
    Ok(markers)
}

fn parse(aof: &str, path: PathBuf) -> Option<Marker> {
    let (file, size) = path.file_name()?.to_str()?.strip_suffix(SUFFIX)?.rsplit_once('.')?;
    let number = file.strip_prefix(aof)?.strip_prefix('.')?.strip_suffix(".incr.aof")?;
    number.parse::<u64>().ok()?;
    Some(Marker { file: file.to_owned(), size: size.parse().ok()?, path })
}

/// Removes all markers. Call it only when the earlier files are fsynced, or no longer in the manifest.
pub fn clear(folder: &Path, aof: &str) -> io::Result<()> {
    list(folder, aof)?.iter().try_for_each(|marker| fs::remove_file(&marker.path))
}
