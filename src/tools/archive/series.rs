//! A *series* is a directory of backups that are named after their start times. Several clusters can share one.

use super::location::Location;
use super::manifest::{self, Manifest};
use crate::tools::Result;
use crate::tools::guard::Permit;
use crate::tools::progress::{in_parallel, print};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

const FORMAT: &str = "%Y-%m-%dT%H%M%S%.3fZ";
/// The factor by which the number of keys must fall to suggest an accident.
const SHRINKAGE: u64 = 10;

/// A backup, with the names and sizes of its files.
pub struct Backup {
    pub folder: Location,
    pub manifest: Manifest,
    files: BTreeMap<String, Option<u64>>,
}

impl Backup {
    pub fn find(folder: Location) -> Result<Option<Backup>> {
        let files = folder.sizes()?;
        Ok(Manifest::find(&folder, &Vec::from_iter(files.keys().cloned()))?.map(|manifest| Backup {
            folder,
            manifest,
            files,
        }))
    }

    pub fn is_finished(&self) -> bool {
        self.manifest.parts.is_some()
    }

    fn keys(&self) -> u64 {
        self.manifest.parts.iter().flatten().fold(0, |sum, part| part.keys.saturating_add(sum))
    }

    /// Returns whether it was finished, and still has all its files.
    pub fn is_complete(&self) -> bool {
        self.manifest.parts.as_ref().is_some_and(|parts| {
            parts
                .iter()
                .all(|part| self.files.get(&part.name).is_some_and(|size| size.is_none_or(|size| size == part.size)))
        })
    }

    /// Deletes the backup's own files. If interrupted, it leaves an unfinished backup, which the next pruning recognizes.
    pub fn remove(mut self, _: Permit) -> Result {
        let before = self.manifest.name(&self.folder);
        if self.manifest.parts.take().is_some() {
            self.manifest.write(&self.folder)?;
        }
        let marker = self.manifest.name(&self.folder);
        if before != marker {
            self.folder.join(before).remove()?;
        }
        let parts = Vec::from_iter(self.files.keys().filter(|name| manifest::is_part(Path::new(name))));
        in_parallel(&parts, |name| self.folder.join(name).remove())?;
        self.folder.join(marker).remove().map(|()| self.folder.remove_if_empty())
    }
}

/// Returns the name of a backup that starts at `time`.
pub fn name(time: jiff::Timestamp) -> String {
    time.strftime(FORMAT).to_string()
}

/// Returns the names of the backups among a directory's sorted `entries`, newest first.
pub fn names(entries: &[String]) -> impl Iterator<Item = &str> {
    entries
        .iter()
        .rev()
        .filter_map(|name| name.strip_suffix('/'))
        .filter(|name| jiff::civil::DateTime::strptime(FORMAT, name).is_ok())
}

/// Reads one backup of a series. Damage to it must not affect the others.
fn open(series: &Location, name: &str) -> Option<Backup> {
    Backup::find(series.join(name)).inspect_err(|error| print(format!("warning: skipped {error}"))).ok()?
}

/// Returns the newest wanted backup of a series, or the backup that `location` itself is.
pub fn newest(location: &Location, is_wanted: fn(&Backup) -> bool) -> Result<Backup> {
    let (own, entries) = (Backup::find(location.clone())?, location.list()?);
    let mut backups = own.into_iter().chain(names(&entries).filter_map(|name| open(location, name)));
    backups.find(is_wanted).ok_or_else(|| location.explain("found no complete backup"))
}

/// Returns the backups of `origin` that are obsolete once the backup `new` is complete, if `keep` are to remain.
///
/// A backup is of this source if most of its nodes are in it, or were in a later backup of it. One node that has moved between
/// clusters is thus not enough, and a cluster can replace all its nodes over time.
///
/// The new backup has `keys`. One with far more keys than all that remain is kept too, because it may precede a FLUSHALL.
pub fn obsolete(series: &Location, new: &str, keys: u64, origin: &[String], keep: u32) -> Result<Vec<Backup>> {
    let (entries, mut known) = (series.list()?, BTreeSet::from_iter(origin.iter().cloned()));
    let older = Vec::from_iter(names(&entries).filter(|name| *name < new));
    let (mut obsolete, mut kept, mut foreign) = (Vec::new(), 1, 0);
    let mut most_keys = keys;
    for backup in in_parallel(&older, |name| Ok(open(series, name)))?.into_iter().flatten() {
        let ids = &backup.manifest.origin;
        if 2 * ids.iter().filter(|id| known.contains(*id)).count() <= ids.len() {
            foreign += 1;
            continue;
        }
        known.extend(ids.iter().cloned());
        if !backup.is_complete() || (kept >= keep && backup.keys() <= most_keys.saturating_mul(SHRINKAGE)) {
            obsolete.push(backup);
            continue;
        }
        if kept >= keep {
            let Backup { folder, .. } = &backup;
            print(format!(
                "warning: {folder} is kept, because it has {} keys and later backups at most {most_keys}. If that is intended, \
                 delete it",
                backup.keys()
            ));
        }
        kept += 1;
        most_keys = most_keys.max(backup.keys());
    }
    if foreign > 0 {
        print(format!("{foreign} backups in {series} are of other clusters or servers, and are kept"));
    }
    Ok(obsolete)
}
