//! Markers for incremental files that a rewrite has replaced, and whose last fsync is still running.
//!
//! Writes to the next file do not wait for that fsync, so a power loss can keep them and lose earlier ones. A marker is an empty
//! file whose name holds the size of the earlier file. It becomes durable with the manifest that lists the next file.
//!
//! Invariant: a startup loads a prefix of the writes, and every write that was fsynced. An fsync covers earlier files first, so
//! nothing was fsynced after a file that is shorter than its marker. The simulator's power losses check both.

use super::directory::Names;
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;

const SUFFIX: &str = ".unsynced";

/// A marker on disk.
pub struct Marker {
    path: PathBuf,
    /// The name of the incremental file.
    pub file: String,
    /// The bytes that were written to it.
    pub size: u64,
}

pub fn mark(names: &Names, file: &str, size: u64) -> io::Result<()> {
    File::create(names.path(&format!("{file}.{size}{SUFFIX}"))).map(drop)
}

/// Returns the markers of this AOF. Other nodes' files can be in the same directory.
pub fn list(names: &Names) -> io::Result<Vec<Marker>> {
    let mut markers = Vec::new();
    for entry in crate::folder::if_exists(fs::read_dir(names.path("")))?.into_iter().flatten() {
        markers.extend(parse(names, entry?.path()));
    }
    Ok(markers)
}

fn parse(names: &Names, path: PathBuf) -> Option<Marker> {
    let (file, size) = path.file_name()?.to_str()?.strip_suffix(SUFFIX)?.rsplit_once('.')?;
    let number = file.strip_prefix(&names.file)?.strip_prefix('.')?.strip_suffix(".incr.aof")?;
    number.parse::<u64>().ok()?;
    Some(Marker { file: file.to_owned(), size: size.parse().ok()?, path })
}

/// Removes all markers. Call it only when the earlier files are fsynced, or no longer in the manifest.
pub fn clear(names: &Names) -> io::Result<()> {
    list(names)?.iter().try_for_each(|marker| fs::remove_file(&marker.path))
}
