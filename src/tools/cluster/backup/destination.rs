//! The folder of a backup that is being written. It is marked as unfinished until all its files have been read back.

use crate::node::folder;
use crate::tools::Result;
use crate::tools::archive::at;
use crate::tools::archive::location::Location;
use crate::tools::archive::manifest::{self, Manifest, Part};
use crate::tools::progress::{in_parallel, print};
use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

pub struct Destination {
    folder: Location,
    manifest: Manifest,
    next_file: usize,
    _lock: Option<File>,
}

impl Destination {
    /// Returns the files of an interrupted backup. Fails unless the folder is missing, is empty, or holds such a backup.
    pub fn check(folder: &Location) -> Result<Vec<String>> {
        let names = folder.list()?;
        if !names.is_empty() && !matches!(Manifest::find(folder, &names), Ok(Some(Manifest { parts: None, .. }))) {
            return Err(format!(
                "{folder} is not empty: choose a new directory or use --keep, because a backup is never overwritten"
            ));
        }
        Ok(names)
    }

    /// Writes the unfinished `manifest`, and deletes the files of an interrupted backup.
    pub fn begin(folder: &Location, manifest: Manifest) -> Result<Destination> {
        let lock = if let Location::Local(path) = folder { Some(lock(path)?) } else { None };
        let names = Destination::check(folder)?;
        manifest.write(folder)?;
        names
            .iter()
            .filter(|name| manifest::is_part(Path::new(name)))
            .try_for_each(|name| folder.join(name).remove())?;
        // A remote folder has no lock, so the uploads of an earlier run may still complete. Use other file names.
        let skipped = if lock.is_none() && !names.is_empty() {
            10_000 + RandomState::new().hash_one(0) as usize % 70_000
        } else {
            0
        };
        Ok(Destination { folder: folder.clone(), manifest, next_file: skipped, _lock: lock })
    }

    pub fn new_name(&mut self) -> String {
        self.next_file += 1;
        manifest::part_name(self.next_file)
    }

    pub fn complete(mut self, parts: Vec<Part>) -> Result {
        in_parallel(&parts, |part| part.verify(&self.folder))?;
        let (names, marker) = (self.folder.list()?, self.manifest.name(&self.folder));
        self.check_stored(&names)?;
        let is_abandoned =
            |name: &&String| manifest::is_part(Path::new(name)) && parts.iter().all(|part| part.name != **name);
        let mut spare = Vec::from_iter(names.iter().filter(is_abandoned).map(String::as_str));
        spare.extend((marker != manifest::NAME).then_some(marker));
        self.manifest.parts = Some(parts);
        self.manifest.write(&self.folder)?;
        self.check_stored(&[manifest::NAME.into()])?;
        if let Err(error) = spare.iter().try_for_each(|name| self.folder.join(name).remove()) {
            print(format!("warning: {error}"));
        }
        Ok(())
    }

    /// Fails unless the manifest among `names` is this backup's.
    fn check_stored(&self, names: &[String]) -> Result {
        let is_own =
            |stored: Manifest| (&stored.started, &stored.origin) == (&self.manifest.started, &self.manifest.origin);
        match Manifest::find(&self.folder, names)?.is_some_and(is_own) {
            true => Ok(()),
            false => Err(self.folder.explain("another backup has replaced this one")),
        }
    }
}

/// Creates a private directory, and returns the handle that holds its lock.
fn lock(directory: &Path) -> Result<File> {
    directory.parent().map_or(Ok(()), fs::create_dir_all).map_err(at(directory))?;
    let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(directory);
    let lock = created.and_then(|()| File::open(directory)).map_err(at(directory))?;
    // Ignore other locking errors, because some network file systems cannot lock a directory.
    if let Err(fs::TryLockError::WouldBlock) = lock.try_lock() {
        return Err(at(directory)("another backup is writing there"));
    }
    directory.parent().map_or(Ok(()), folder::sync).map_err(at(directory))?;
    Ok(lock)
}
