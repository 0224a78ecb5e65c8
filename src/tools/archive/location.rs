//! A file or directory on this machine, or one that [rclone](super::rclone) can reach.

use super::rclone::Rclone;
use crate::node::folder;
use crate::tools::Result;
use crate::tools::progress::{Progress, print, size};
use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

const BLOCK: usize = 256 << 10;
/// A download fails after this many attempts in a row without new data.
const MAX_FRUITLESS: u64 = 5;
const MAX_LISTING: usize = 16 << 20;

#[derive(Clone)]
pub enum Location {
    Local(PathBuf),
    /// Its URL, and rclone's name for it.
    Remote(String, String),
}

/// A file that is being written.
pub enum Output {
    Local(File),
    Remote(Rclone),
}

impl Location {
    /// Fails for `-`, other URLs and what is clearly a location for scp. Warns if a local path looks like one for scp or rclone.
    pub fn parse(path: &Path) -> Result<Location> {
        const FORMS: &str = "s3://BUCKET/PATH or rclone://REMOTE/PATH";
        let text = path.to_string_lossy();
        let remote = split_remote(&text);
        if let Some((scheme, url)) = remote.and_then(|(scheme, rest)| Some((scheme, rest.strip_prefix("//")?))) {
            let (host, rest) = url.split_once('/').unwrap_or((url, ""));
            let (root, rest) = (
                if rest.starts_with('/') { "/" } else { "" },
                Vec::from_iter(rest.split('/').filter(|it| !it.is_empty())).join("/"),
            );
            let is_name = !host.is_empty() && host.chars().all(|it| it.is_alphanumeric() || "._-+ ".contains(it));
            let target = match &*scheme.to_ascii_lowercase() {
                "s3" if is_name => format!(":s3:{host}/{rest}"),
                "rclone" if is_name => format!("{host}:{root}{rest}"),
                // The URL is not repeated, because it may have a password.
                _ => {
                    return Err(format!(
                        "this {scheme} URL is not a local path, nor {FORMS}. Add remotes with rclone config"
                    ));
                }
            };
            return Ok(Location::Remote(text.trim_end_matches('/').into(), target));
        }
        if text == "-" || remote.is_some_and(|(host, rest)| host.contains('@') || rest.starts_with(['/', '~'])) {
            return Err(format!(
                "{text} is not a local path, nor {FORMS}. For a local path of this name, write ./{text}"
            ));
        }
        if remote.is_some() {
            let absolute = std::path::absolute(path).map_err(super::at(path))?;
            print(format!("warning: remote locations are {FORMS}, so {text} means {}", absolute.display()));
        }
        Ok(Location::Local(path.into()))
    }

    pub fn join(&self, name: &str) -> Location {
        match self {
            Location::Local(path) => Location::Local(path.join(name)),
            Location::Remote(url, target) => {
                let separator = if target.ends_with([':', '/']) { "" } else { "/" };
                Location::Remote(format!("{url}/{name}"), format!("{target}{separator}{name}"))
            }
        }
    }

    pub fn explain(&self, error: impl Display) -> String {
        format!("{self}: {error}")
    }

    /// Returns the sorted names in a directory, or none if it is missing. The names of subdirectories end with a slash.
    pub fn list(&self) -> Result<Vec<String>> {
        Ok(self.sizes()?.into_keys().collect())
    }

    /// Like `list`, with the size of each file if the store reports it.
    pub fn sizes(&self) -> Result<BTreeMap<String, Option<u64>>> {
        let mut entries = match self {
            Location::Local(path) if !path.exists() => BTreeMap::new(),
            Location::Local(path) => {
                let entries = path.read_dir().and_then(Iterator::collect::<std::io::Result<Vec<_>>>);
                let describe = |entry: &fs::DirEntry| {
                    let end = if entry.file_type().is_ok_and(|kind| kind.is_dir()) { "/" } else { "" };
                    (format!("{}{end}", entry.file_name().display()), entry.path().metadata().ok().map(|it| it.len()))
                };
                entries.map_err(|error| self.explain(error))?.iter().map(describe).collect()
            }
            Location::Remote(_, target) => {
                let (mut rclone, mut text) = (Rclone::start(&["lsf", "--format=sp"], target, 0)?, Vec::new());
                let listed = self.drain("listing", &mut rclone, |block| append(&mut text, block, MAX_LISTING));
                listed.and_then(|()| rclone.finish()).map_err(|error| self.explain(error))?;
                let parse = |line: &str| line.split_once(';').map(|(size, name)| (name.to_owned(), size.parse().ok()));
                String::from_utf8_lossy(&text).lines().filter_map(parse).collect()
            }
        };
        entries.retain(|name, _| !name.starts_with('.') && !name.starts_with("temp-") && name != "lost+found/");
        Ok(entries)
    }

    /// Calls `visit` with each block of a file. `activity` is the label for progress reports.
    pub fn read(&self, activity: &str, visit: impl FnMut(&[u8]) -> Result) -> Result {
        let result = match self {
            // Opening a FIFO would block.
            Location::Local(path) if path.metadata().is_ok_and(|found| !found.is_file()) => {
                Err("not a regular file".into())
            }
            Location::Local(path) => {
                File::open(path).map_err(|it| it.to_string()).and_then(|file| self.drain(activity, file, visit))
            }
            Location::Remote(_, target) => self.download(activity, target, visit),
        };
        result.map_err(|error| self.explain(error))
    }

    /// Reads a remote file, and resumes where a transfer broke off.
    fn download(&self, activity: &str, target: &str, mut visit: impl FnMut(&[u8]) -> Result) -> Result {
        let mut offset = 0;
        let mut fruitless = 0;
        loop {
            let start = offset;
            let mut rclone = Rclone::start(&["cat", &format!("--offset={offset}")], target, 0)?;
            self.drain(activity, &mut rclone, |block| {
                offset += block.len();
                visit(block)
            })?;
            fruitless = if offset > start { 0 } else { fruitless + 1 };
            match rclone.finish() {
                // rclone has already retried a transfer that never began.
                Err(error) if offset > 0 && fruitless < MAX_FRUITLESS => {
                    print(format!("warning: resuming {self} after {}: {error}", size(offset as u64)));
                    std::thread::sleep(Duration::from_secs(fruitless));
                }
                result => return found(result?),
            }
        }
    }

    /// Returns a file of at most `limit` bytes.
    pub fn read_all(&self, limit: usize) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.read("reading", |block| append(&mut bytes, block, limit)).map(|()| bytes)
    }

    fn drain(&self, activity: &str, mut input: impl Read, mut visit: impl FnMut(&[u8]) -> Result) -> Result {
        let (mut block, mut total, mut progress) = (vec![0; BLOCK], 0, Progress::start());
        while let count @ 1.. = input.read(&mut block).map_err(|error| error.to_string())? {
            visit(&block[..count])?;
            total += count as u64;
            progress.report(&format!("{activity} {self}: {}", size(total)));
        }
        Ok(())
    }

    /// Starts a new private file of probably at most `size` bytes.
    pub fn create(&self, size: u64) -> Result<Output> {
        match self {
            Location::Local(path) => File::options()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(path)
                .map(Output::Local)
                .map_err(super::at(path)),
            Location::Remote(_, target) => Rclone::start(&["rcat"], target, size).map(Output::Remote),
        }
    }

    /// Replaces a small file in this directory, once the directory's other files are durable.
    pub fn put(&self, name: &str, bytes: &[u8]) -> Result {
        let Location::Local(directory) = self else {
            let mut output = self.join(name).create(0)?;
            return output.write(bytes).and_then(|()| output.finish()).map_err(|error| self.explain(error));
        };
        let replace = || {
            let mut file = tempfile::NamedTempFile::new_in(directory)?;
            file.write_all(bytes)?;
            file.as_file().sync_all()?;
            folder::sync(directory)?;
            file.persist(directory.join(name))?;
            folder::sync(directory)
        };
        replace().map_err(|error| self.explain(error))
    }

    /// Deletes a file.
    pub fn remove(&self) -> Result {
        match self {
            Location::Local(path) => fs::remove_file(path).map_err(|error| self.explain(error)),
            Location::Remote(_, target) => {
                Rclone::start(&["deletefile"], target, 0)?.finish().map(drop).map_err(|error| self.explain(error))
            }
        }
    }

    /// Deletes a directory if it is empty. Object stores have none to delete.
    pub fn remove_if_empty(&self) {
        match self {
            Location::Local(path) => _ = fs::remove_dir(path),
            Location::Remote(_, target) => _ = Rclone::start(&["rmdir"], target, 0).and_then(|mut it| it.finish()),
        }
    }
}

impl Display for Location {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Local(path) => path.display().fmt(out),
            Location::Remote(url, _) => url.fmt(out),
        }
    }
}

impl Output {
    pub fn write(&mut self, bytes: &[u8]) -> Result {
        match self {
            Output::Local(file) => file.write_all(bytes).map_err(|error| error.to_string()),
            Output::Remote(rclone) => rclone.send(bytes),
        }
    }

    /// Makes the file durable.
    pub fn finish(self) -> Result {
        match self {
            Output::Local(file) => file.sync_all().map_err(|error| error.to_string()),
            Output::Remote(mut rclone) => found(rclone.finish()?),
        }
    }
}

fn found(exists: bool) -> Result {
    if exists { Ok(()) } else { Err("not found".into()) }
}

fn append(bytes: &mut Vec<u8>, block: &[u8], limit: usize) -> Result {
    bytes.extend_from_slice(block);
    if bytes.len() > limit { Err(format!("larger than {} MiB", limit >> 20)) } else { Ok(()) }
}

/// Splits text of the form `host:path`.
fn split_remote(text: &str) -> Option<(&str, &str)> {
    let (before, after) = text.split_once(':').filter(|(before, _)| !before.contains('/'))?;
    // Local directories are often named after a time or a node's address. A year is not taken for a port.
    let digits = after.split(|it: char| !it.is_ascii_digit()).next().unwrap_or_default();
    let is_time = digits.len() == 2 && before.ends_with(|it: char| it.is_ascii_digit());
    let is_address = digits.parse::<u16>().is_ok_and(|port| port >= 2100);
    (!is_time && !is_address).then_some((before, after))
}
