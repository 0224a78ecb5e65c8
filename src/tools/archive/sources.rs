//! Resolves a path to the backup, RDB files or AOF to read.

use super::file::DataFile;
use super::{at, manifest};
use crate::base::text_file;
use crate::node::aof::manifest::Manifest;
use crate::tools::Result;
use crate::tools::progress::in_parallel;
use std::path::{Path, PathBuf};

/// The data of one node.
pub enum Source {
    Snapshot(DataFile),
    /// The files of an AOF, in order.
    Aof(Vec<DataFile>),
}

/// Returns whether `path` has this extension. Also matches compressed files, so that they are reported instead of ignored.
pub fn has_extension(path: &Path, extension: &str) -> bool {
    let has = |path: &Path, extension| path.extension().is_some_and(|own| own.eq_ignore_ascii_case(extension));
    let is_compressed = ["gz", "zst", "xz", "bz2", "zip", "lz4"].into_iter().any(|suffix| has(path, suffix));
    has(path, extension) || is_compressed && has(&path.with_extension(""), extension)
}

/// Lists a directory, sorted by name. Skips hidden files and a server's temporary files.
pub fn list(directory: &Path) -> Result<Vec<PathBuf>> {
    let entries = directory.read_dir().and_then(Iterator::collect::<std::io::Result<Vec<_>>>).map_err(at(directory))?;
    let is_listed = |name: &str| !name.starts_with('.') && !name.starts_with("temp-");
    let listed = entries.iter().filter(|entry| is_listed(&entry.file_name().to_string_lossy()));
    let mut paths = Vec::from_iter(listed.map(std::fs::DirEntry::path));
    paths.sort();
    Ok(paths)
}

/// Returns the backup directory if `path` is a backup's manifest or directory. A directory is recognized even if its manifest is
/// missing.
pub fn backup_folder(path: &Path) -> Option<&Path> {
    let is_backup_file = |file: &PathBuf| file.ends_with(manifest::NAME) || manifest::is_part(file);
    match path.ends_with(manifest::NAME) {
        true => path.parent(),
        false => list(path).ok()?.iter().any(is_backup_file).then_some(path),
    }
}

/// Returns the files that an AOF's manifest lists.
pub fn aof_files(path: &Path) -> Result<Vec<PathBuf>> {
    let text = text_file::read(path).map_err(|error| error.to_string())?;
    let manifest = Manifest::parse(&text).map_err(|error| error.to_string())?;
    let files = Vec::from_iter(manifest.parts().map(|part| path.with_file_name(&part.name)));
    if files.is_empty() { Err("it lists no files".into()) } else { Ok(files) }
}

/// Opens a backup, an RDB file, an AOF, or a directory with RDB files or one AOF.
pub fn open(path: &Path) -> Result<Vec<Source>> {
    if let Some(folder) = backup_folder(path) {
        let parts = manifest::read(folder).map_err(at(&folder.join(manifest::NAME)))?;
        return in_parallel(&parts, |part| {
            part.open(folder).map(Source::Snapshot).map_err(at(&folder.join(&part.name)))
        });
    }
    if !path.is_dir() {
        return Ok(vec![open_file(path)?]);
    }
    let paths = list(path)?;
    let with = |extension| Vec::from_iter(paths.iter().filter(|path| has_extension(path, extension)).cloned());
    if let [manifest] = &with("manifest")[..] {
        return Ok(vec![open_file(manifest)?]);
    }
    let nested =
        paths.iter().flat_map(|path| list(path).unwrap_or_default()).filter(|it| has_extension(it, "manifest"));
    let (snapshots, aofs) = (with("rdb"), [with("manifest"), with("aof"), nested.collect()].concat());
    match (&snapshots[..], &aofs[..]) {
        ([], []) => Err(at(path)("found no backup, .rdb file or AOF")),
        (_, []) | ([], [_]) => snapshots.iter().chain(&aofs).map(|path| open_file(path)).collect(),
        ([one, ..], [other, ..]) | ([], [one, other, ..]) => {
            Err(format!("there are both {} and {}: name the ones to restore", one.display(), other.display()))
        }
    }
}

fn open_file(path: &Path) -> Result<Source> {
    let open = |path: &Path| DataFile::open(path).map_err(at(path));
    if has_extension(path, "manifest") {
        let files = aof_files(path).map_err(at(path))?.iter().map(|path| open(path)).collect::<Result<Vec<_>>>()?;
        return Ok(Source::Aof(files));
    }
    if path.to_string_lossy().ends_with(".incr.aof") {
        return Err(at(path)("this is only a part of an AOF: name the directory that also has its manifest"));
    }
    open(path).map(|file| if file.is_aof() { Source::Aof(vec![file]) } else { Source::Snapshot(file) })
}
