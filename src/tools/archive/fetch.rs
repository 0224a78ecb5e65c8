//! Downloads remote sources to a temporary directory, because they are read more than once.

use super::location::Location;
use super::manifest::{self, Manifest};
use super::scratch::Scratch;
use super::sources::has_extension;
use super::{no_scratch_space, series};
use crate::tools::Result;
use crate::tools::progress::{in_parallel, size};
use std::io::Write;
use std::path::{Path, PathBuf};

/// Owns the downloads, and deletes them when dropped.
#[derive(Default)]
pub struct Fetcher {
    scratch: Option<Scratch>,
    /// The local directory and the URL of each download.
    fetched: Vec<(PathBuf, String)>,
}

impl Fetcher {
    /// Returns a local path with the contents of `location`.
    pub fn fetch(&mut self, location: &Location) -> Result<PathBuf> {
        let (url, target) = match location {
            Location::Local(path) => return Ok(path.clone()),
            Location::Remote(url, target) => (url, target),
        };
        let (mut names, mut folder) = (location.list()?, location.clone());
        // rclone lists a file as its own name.
        if let [name] = &names[..]
            && let Some(parent) = url.strip_suffix(&format!("/{name}"))
        {
            folder = Location::Remote(parent.into(), target.trim_end_matches('/').trim_end_matches(name).into());
            if name == manifest::NAME || has_extension(Path::new(name), "manifest") {
                names = folder.list()?;
            }
        }
        let needed = match Manifest::find(&folder, &names)?.map(|manifest| manifest.parts) {
            Some(None) => return Err(folder.explain("the backup was not finished: run coreslot cluster backup again")),
            parts => parts.iter().flatten().flatten().fold(0, |sum, part| part.size.saturating_add(sum)),
        };
        let is_data = |name: &str| ["rdb", "aof", "manifest"].iter().any(|it| has_extension(Path::new(name), it));
        names.retain(|name| !name.contains('/') && (name == manifest::NAME || is_data(name)));
        if names.is_empty() {
            return Err(location.explain("found no backup, .rdb file or AOF"));
        }
        let directory = self.new_directory(needed)?;
        in_parallel(&names, |name| {
            let mut file = std::fs::File::create(directory.join(name)).map_err(no_scratch_space)?;
            folder.join(name).read("downloading", |block| file.write_all(block).map_err(no_scratch_space))
        })?;
        self.fetched.push((directory.clone(), folder.to_string()));
        Ok(if let [name] = &names[..] { directory.join(name) } else { directory })
    }

    fn new_directory(&mut self, needed: u64) -> Result<PathBuf> {
        let scratch = self.scratch.take().map_or_else(Scratch::new, Ok)?;
        let directory = self.scratch.insert(scratch).path().join(format!("{}-source", self.fetched.len()));
        std::fs::create_dir(&directory).map_err(no_scratch_space)?;
        match rustix::fs::statvfs(&directory) {
            Ok(disk) if disk.f_bavail * disk.f_frsize < needed => {
                Err(no_scratch_space(std::io::Error::other(format!("the backup has {}", size(needed)))))
            }
            _ => Ok(directory),
        }
    }

    /// Replaces the temporary paths in a message by their URLs.
    pub fn with_urls(&self, text: String) -> String {
        self.fetched.iter().fold(text, |text, (path, url)| text.replace(&*path.to_string_lossy(), url))
    }
}

/// Returns the newest wanted backup if `location` is a series, and has no data files of its own.
pub fn newest_of_series(location: &Location, is_wanted: fn(&series::Backup) -> bool) -> Result<Option<Location>> {
    let entries = match location {
        Location::Local(path) if !path.is_dir() => return Ok(None),
        _ => location.list()?,
    };
    let is_series =
        series::names(&entries).next().is_some() && !entries.iter().any(|name| has_extension(Path::new(name), "rdb"));
    is_series.then(|| series::newest(location, is_wanted).map(|backup| backup.folder)).transpose()
}
