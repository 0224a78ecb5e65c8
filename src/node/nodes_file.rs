//! The nodes.conf file, with exclusive locking and atomic updates.
//!
//! The bus core requests the updates, but they block on disk I/O, so they normally run on a background thread.
//!
//! - `write` creates nodes.conf.tmp and renames it to nodes.conf.new. The contents then survive a process crash.
//! - `overwrite` gives the same guarantee with a single write into the first page of an existing nodes.conf.new.
//! - `sync` fsyncs and locks nodes.conf.new, renames it over nodes.conf, releases the old lock, and fsyncs the directory. The
//!   contents then survive a power failure.
//! - `prepare` creates a durable, zero-filled nodes.conf.new in advance. `fill` then makes new contents survive a power failure
//!   with one write and an fdatasync, in a third of the time of `write` and `sync`.
//!
//! A process killed between `write` and `sync` leaves a nodes.conf.new, which the next startup reads. A power failure at that
//! point may corrupt that file. It is then ignored, and nodes.conf is still intact. The next process cannot tell whether such a
//! *leftover* is durable, so it neither relies on that nor replaces it with anything that is not.
//!
//! Invariant: this process holds a lock on nodes.conf from `open` until it exits or drops the `NodesFile`. A rename replaces the
//! file, so the new one is locked first. The lock is an flock, as in Redis, so coreslot and Redis exclude each other. Another
//! process can replace the file just before it is locked, so `open` verifies that the path still refers to the locked file.

use super::folder;
use coreslot_base::text_file;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

/// How many times to try opening a file that is being replaced concurrently.
const OPEN_ATTEMPTS: usize = 16;

/// A write within this many bytes from the start of a file is atomic, even if the process is killed.
const PAGE: usize = 4096;

/// Why the file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum NodesFileError {
    /// Another process holds the lock. The message is Redis 7.0's.
    #[error(
        "Sorry, the cluster configuration file {0} is already used by a different Redis Cluster node. Please make \
         sure that different nodes use different cluster configuration files."
    )]
    InUse(String),
    /// The file cannot be opened or created.
    #[error("Can't open {0} in order to acquire a lock: {1}")]
    Open(String, #[source] io::Error),
    /// The file system refuses the lock.
    #[error("Impossible to lock {0}: {1}")]
    Lock(String, #[source] io::Error),
    /// The file cannot be read, or is not valid text.
    #[error("Loading the cluster node config from {0}: {1}")]
    Read(String, #[source] io::Error),
}

/// The nodes.conf file, locked for the lifetime of this value.
#[derive(Debug)]
pub struct NodesFile {
    path: PathBuf,
    /// The file at `path`, held open for the lock alone.
    locked: File,
    /// nodes.conf.new, whose newer contents may not be fsynced yet.
    newer: Option<File>,
    /// The latest contents. If their fsync fails, `lost` is set and they are rewritten before the next fsync, because the kernel
    /// reports a writeback error only once.
    text: String,
    lost: bool,
    /// The length of `newer`. Shorter contents are padded with spaces on the last line.
    length: usize,
    /// Whether `newer` is already durable as nodes.conf.new.
    is_filled: bool,
    /// The contents of nodes.conf, if `open` has read a leftover instead, and no `sync` has replaced nodes.conf since.
    superseded: Option<String>,
    /// A preallocated, zero-filled nodes.conf.new and its length.
    prepared: Option<(File, usize)>,
}

impl NodesFile {
    /// Locks and reads the file at `path`. The text is `None` if the file was missing or empty, which means a new node.
    pub fn open(path: &Path) -> Result<(NodesFile, Option<String>), NodesFileError> {
        let name = path.display().to_string();
        let locked = open_locked(path, &name)?;
        // Resolve symlinks, so that a rename replaces the target and not the link.
        let path = fs::canonicalize(path).map_err(|error| NodesFileError::Open(name.clone(), error))?;
        let mut bytes = Vec::new();
        let read = (&locked).read_to_end(&mut bytes).and_then(|_| text_file::decode(bytes));
        let text = read.and_then(|bytes| String::from_utf8(bytes).map_err(io::Error::other));
        let text = text.map_err(|error| NodesFileError::Read(name, error))?;
        let mut file = NodesFile {
            path,
            locked,
            newer: None,
            text,
            lost: false,
            length: 0,
            is_filled: false,
            superseded: None,
            prepared: None,
        };
        // Ignore nodes.conf.new if nodes.conf was missing or empty, because deleting nodes.conf must reset the node.
        if file.text.is_empty() {
            return Ok((file, None));
        }
        let name = file.sibling_path("new").display().to_string();
        if let Some(text) = file.read_leftover().map_err(|error| NodesFileError::Read(name, error))? {
            file.superseded = Some(std::mem::replace(&mut file.text, text));
        }
        let text = file.text.clone();
        Ok((file, Some(text)))
    }

    /// Returns the contents that are certain to survive a power failure after `open`. Fsyncs the directory, because the last process
    /// may have been killed just after its rename.
    pub(crate) fn durable_text(&self) -> Option<String> {
        self.sync_directory().ok().map(|()| self.superseded.as_ref().unwrap_or(&self.text).clone())
    }

    /// Switches to a file at `path`. The old file is left in place, and remains in use if this fails.
    pub fn move_to(&mut self, path: &Path) -> io::Result<()> {
        if is_at(&self.locked, path)? {
            self.path = fs::canonicalize(path)?;
            return Ok(());
        }
        let (mut moved, _) = NodesFile::open(path).map_err(io::Error::other)?;
        moved.write(&self.text)?;
        moved.sync()?;
        *self = moved;
        Ok(())
    }

    /// Replaces the contents so that they survive a process crash. On error, the old contents remain.
    pub fn write(&mut self, text: &str) -> io::Result<()> {
        let temporary = self.sibling_path("tmp");
        let result = self.write_via(&temporary, text);
        if result.is_err() {
            // Ignore a failed removal: the next attempt overwrites a leftover file anyway.
            let _ = fs::remove_file(&temporary);
        }
        result
    }

    fn write_via(&mut self, temporary: &Path, text: &str) -> io::Result<()> {
        let mut newer = OpenOptions::new().write(true).create(true).truncate(true).open(temporary)?;
        newer.write_all(text.as_bytes())?;
        if self.superseded.is_some() {
            newer.sync_all()?;
        }
        // Exchange the files if possible: ext4 immediately flushes a file that is renamed over another, which is slow.
        match renameat_with(CWD, temporary, CWD, self.sibling_path("new"), RenameFlags::EXCHANGE) {
            Ok(()) => drop(fs::remove_file(temporary)),
            Err(_) => fs::rename(temporary, self.sibling_path("new"))?,
        }
        (self.newer, self.prepared, self.is_filled) = (Some(newer), None, false);
        (self.text, self.lost, self.length) = (text.to_owned(), false, text.len());
        Ok(())
    }

    /// Overwrites an unsynced nodes.conf.new in place, if both old and new contents fit in a page. Returns whether it did.
    pub fn overwrite(&mut self, text: &str) -> bool {
        let length = self.length.max(text.len());
        let may_be_durable = self.is_filled || self.superseded.is_some();
        let Some(newer) = self.newer.as_ref().filter(|_| !self.lost && !may_be_durable && length <= PAGE) else {
            return false;
        };
        self.lost = write_padded(newer, text, length).is_err();
        if !self.lost {
            (self.text, self.length) = (text.to_owned(), length);
        }
        !self.lost
    }

    /// Preallocates disk space for the next version, based on the size of the current one.
    pub fn prepare(&mut self) -> io::Result<()> {
        self.sync()?;
        if self.superseded.is_some() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let (mut file, length) =
            (File::create(self.sibling_path("new"))?, (self.text.len() + PAGE / 2).next_multiple_of(PAGE));
        file.write_all(&vec![0; length])?;
        file.sync_all()?;
        self.sync_directory()?;
        self.prepared = Some((file, length));
        Ok(())
    }

    /// Writes `text` to the preallocated file if it fits. Returns whether it is now durable. A `sync` must follow.
    pub fn fill(&mut self, text: &str) -> bool {
        let Some((file, length)) = self.prepared.take().filter(|(_, length)| text.len() <= *length) else {
            return false;
        };
        self.is_filled = write_padded(&file, text, length).and_then(|()| file.sync_data()).is_ok();
        if self.is_filled {
            (self.newer, self.text, self.length) = (Some(file), text.to_owned(), length);
        }
        self.is_filled
    }

    /// Returns whether a `fill` still awaits its `sync`.
    pub fn is_filled(&self) -> bool {
        self.is_filled && self.newer.is_some()
    }

    /// Makes the latest contents durable as nodes.conf. On error, nodes.conf has either these or the previous contents.
    pub fn sync(&mut self) -> io::Result<()> {
        if self.prepared.take().is_some() {
            return fs::remove_file(self.sibling_path("new"));
        }
        if self.newer.is_some() && (self.lost || self.length != self.text.len() && !self.is_filled) {
            let text = self.text.clone();
            self.write(&text)?;
        }
        let Some(newer) = &self.newer else { return Ok(()) };
        self.lost = true;
        newer.sync_all()?;
        self.lost = false;
        newer.try_lock()?;
        fs::rename(self.sibling_path("new"), &self.path)?;
        if let Some(newer) = self.newer.take() {
            (self.locked, self.superseded) = (newer, None);
        }
        self.sync_directory()
    }

    /// Returns the nodes.conf.new left by a killed process, unless it is torn or nodes.conf was edited since.
    fn read_leftover(&self) -> io::Result<Option<String>> {
        let modified = |file: &File| file.metadata().and_then(|metadata| metadata.modified());
        let Some(mut newer) = folder::if_exists(File::open(self.sibling_path("new")))? else { return Ok(None) };
        let mut bytes = Vec::new();
        newer.read_to_end(&mut bytes)?;
        let is_newer = modified(&newer)? >= modified(&self.locked)?;
        Ok(String::from_utf8(bytes).ok().filter(|text| is_newer && is_complete(text)))
    }

    fn sync_directory(&self) -> io::Result<()> {
        folder::sync(self.path.parent().unwrap_or(Path::new("/")))
    }

    /// Returns the path of nodes.conf with `.suffix` appended. It is in the same directory, so that a rename stays within one
    /// file system. The lock on nodes.conf keeps other processes from using it.
    fn sibling_path(&self, suffix: &str) -> PathBuf {
        let mut name = self.path.clone().into_os_string();
        name.push(".");
        name.push(suffix);
        name.into()
    }
}

/// Overwrites the first `length` bytes of a file with `text`, padding its last line with spaces.
fn write_padded(file: &File, text: &str, length: usize) -> io::Result<()> {
    let lines = text.trim_end_matches('\n');
    file.write_all_at(format!("{lines}{}\n", " ".repeat(length.saturating_sub(lines.len() + 1))).as_bytes(), 0)
}

/// Returns whether a possibly torn file is complete. Missing blocks read as zeros, and the `vars` line comes last.
fn is_complete(text: &str) -> bool {
    text.lines().last().is_some_and(|line| line.starts_with("vars ")) && text.ends_with('\n') && !text.contains('\0')
}

fn open_locked(path: &Path, name: &str) -> Result<File, NodesFileError> {
    for _ in 0..OPEN_ATTEMPTS {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)
            .map_err(|error| NodesFileError::Open(name.into(), error))?;
        file.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => NodesFileError::InUse(name.into()),
            TryLockError::Error(error) => NodesFileError::Lock(name.into(), error),
        })?;
        if is_at(&file, path).map_err(|error| NodesFileError::Open(name.into(), error))? {
            return Ok(file);
        }
    }
    // A file that keeps being replaced is in use by another node.
    Err(NodesFileError::InUse(name.into()))
}

/// Returns whether `path` currently refers to `file`.
fn is_at(file: &File, path: &Path) -> io::Result<bool> {
    let ours = file.metadata()?;
    match fs::metadata(path) {
        Ok(theirs) => Ok((ours.dev(), ours.ino()) == (theirs.dev(), theirs.ino())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    const OLD: &str = "node\nvars currentEpoch 1 lastVoteEpoch 0\n";
    const NEW: &str = "node [7->-other]\nvars currentEpoch 1 lastVoteEpoch 0\n";

    fn save(file: &mut NodesFile, text: &str) {
        file.write(text).unwrap();
        file.sync().unwrap();
    }

    fn read(directory: &Directory) -> Option<String> {
        NodesFile::open(&directory.conf()).unwrap().1
    }

    /// A temporary directory for one test, removed on drop.
    struct Directory(PathBuf);

    impl Directory {
        fn new(test: &str) -> Directory {
            let path = std::env::temp_dir().join(format!("coreslot-nodes-file-{}-{test}", std::process::id()));
            fs::create_dir_all(&path).unwrap();
            Directory(path)
        }

        fn conf(&self) -> PathBuf {
            self.0.join("nodes.conf")
        }
    }

    impl Drop for Directory {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }

    #[test]
    fn open_returns_last_saved_contents() {
        let directory = Directory::new("text");
        let (mut file, text) = NodesFile::open(&directory.conf()).unwrap();
        assert_eq!(text, None);
        save(&mut file, "one, and longer\n");
        save(&mut file, "two\n");
        drop(file);
        let (_, text) = NodesFile::open(&directory.conf()).unwrap();
        assert_eq!(text.as_deref(), Some("two\n"));
        assert_eq!(fs::read_dir(&directory.0).unwrap().count(), 1, "no other files remain");
    }

    #[test]
    fn a_second_node_on_the_same_file_is_refused_before_and_after_a_save() {
        let directory = Directory::new("lock");
        let (mut file, _) = NodesFile::open(&directory.conf()).unwrap();
        let refused = || matches!(NodesFile::open(&directory.conf()), Err(NodesFileError::InUse(_)));
        assert!(refused());
        save(&mut file, "text\n");
        assert!(refused());
        file.write("newer\n").unwrap();
        assert!(refused());
        drop(file);
        assert!(!refused());
    }

    #[test]
    fn in_use_error_matches_redis() {
        assert_eq!(
            NodesFileError::InUse("nodes.conf".into()).to_string(),
            "Sorry, the cluster configuration file nodes.conf is already used by a different Redis Cluster node. \
             Please make sure that different nodes use different cluster configuration files."
        );
    }

    #[test]
    fn a_failed_save_leaves_the_old_text() {
        let directory = Directory::new("failure");
        let (mut file, _) = NodesFile::open(&directory.conf()).unwrap();
        save(&mut file, "old\n");
        fs::create_dir(directory.0.join("nodes.conf.tmp")).unwrap();
        assert!(file.write("new\n").is_err());
        file.sync().unwrap();
        assert_eq!(fs::read_to_string(directory.conf()).unwrap(), "old\n");
    }

    #[test]
    fn contents_are_rewritten_after_failed_fsync() {
        let directory = Directory::new("lost");
        let (mut file, _) = NodesFile::open(&directory.conf()).unwrap();
        file.write("new\n").unwrap();
        fs::write(directory.0.join("nodes.conf.new"), "").unwrap();
        file.lost = true;
        file.sync().unwrap();
        assert_eq!(fs::read_to_string(directory.conf()).unwrap(), "new\n");
    }

    #[test]
    fn unsynced_write_survives_process_exit() {
        let directory = Directory::new("killed");
        let (mut file, _) = NodesFile::open(&directory.conf()).unwrap();
        save(&mut file, OLD);
        file.write(NEW).unwrap();
        assert_eq!(fs::read_to_string(directory.conf()).unwrap(), OLD, "the new contents are not synced yet");
        drop(file);
        let (mut file, text) = NodesFile::open(&directory.conf()).unwrap();
        assert_eq!(text.as_deref(), Some(NEW));
        save(&mut file, OLD);
        drop(file);
        assert_eq!(read(&directory).as_deref(), Some(OLD));
        assert_eq!(fs::read_dir(&directory.0).unwrap().count(), 1);
    }

    #[test]
    fn a_leftover_is_kept_and_not_relied_on_until_a_save_succeeds() {
        let directory = Directory::new("leftover");
        fs::write(directory.conf(), OLD).unwrap();
        assert_eq!(NodesFile::open(&directory.conf()).unwrap().0.durable_text().as_deref(), Some(OLD));
        fs::write(directory.0.join("nodes.conf.new"), NEW).unwrap();
        let (mut file, _) = NodesFile::open(&directory.conf()).unwrap();
        assert!(file.durable_text().unwrap() == OLD && file.prepare().is_err());
        assert_eq!(file.read_leftover().unwrap().as_deref(), Some(NEW));
        assert_eq!(fs::read_to_string(directory.conf()).unwrap(), OLD);
        file.write(NEW).unwrap();
        assert!(!file.overwrite(OLD));
        file.sync().unwrap();
        assert!(file.durable_text().unwrap() == NEW && file.prepare().is_ok());
    }

    #[test]
    fn sync_removes_overwrite_padding() {
        let directory = Directory::new("overwrite");
        let (mut file, _) = NodesFile::open(&directory.conf()).unwrap();
        save(&mut file, OLD);
        assert!(!file.overwrite(NEW), "nodes.conf is never modified in place");
        file.write(NEW).unwrap();
        assert!(!file.overwrite(&NEW.repeat(100)) && file.overwrite(OLD));
        assert_eq!(file.read_leftover().unwrap().unwrap().trim_end(), OLD.trim_end());
        file.sync().unwrap();
        assert_eq!(fs::read_to_string(directory.conf()).unwrap(), OLD);
    }

    #[test]
    fn preallocated_file_is_used_only_if_filled() {
        let directory = Directory::new("prepared");
        let (mut file, _) = NodesFile::open(&directory.conf()).unwrap();
        save(&mut file, OLD);
        assert!(!file.fill(NEW));
        file.prepare().unwrap();
        assert_eq!(file.read_leftover().unwrap(), None);
        file.sync().unwrap();
        assert_eq!(fs::read_dir(&directory.0).unwrap().count(), 1);
        file.prepare().unwrap();
        assert!(file.fill(NEW) && !file.overwrite(OLD));
        assert_eq!(file.read_leftover().unwrap().unwrap().trim_end(), NEW.trim_end());
        file.sync().unwrap();
        assert_eq!(fs::read_to_string(directory.conf()).unwrap().trim_end(), NEW.trim_end());
    }

    #[test]
    fn torn_or_stale_new_file_is_ignored() {
        let directory = Directory::new("torn");
        let newer = directory.0.join("nodes.conf.new");
        fs::write(directory.conf(), OLD).unwrap();
        for torn in ["", "node\n", &NEW[..NEW.len() - 1], "no\0\0\nvars currentEpoch 1 lastVoteEpoch 0\n"] {
            fs::write(&newer, torn).unwrap();
            assert_eq!(read(&directory).as_deref(), Some(OLD), "{torn:?}");
        }
        fs::write(&newer, b"\xff\nvars currentEpoch 1 lastVoteEpoch 0\n").unwrap();
        assert_eq!(read(&directory).as_deref(), Some(OLD));

        fs::write(&newer, NEW).unwrap();
        assert_eq!(read(&directory).as_deref(), Some(NEW));
        let later =
            File::open(&newer).unwrap().metadata().unwrap().modified().unwrap() + std::time::Duration::from_secs(1);
        File::options().write(true).open(directory.conf()).unwrap().set_modified(later).unwrap();
        assert_eq!(read(&directory).as_deref(), Some(OLD));
        fs::remove_file(directory.conf()).unwrap();
        assert_eq!(read(&directory), None);
    }

    #[test]
    fn a_link_to_the_file_stays_a_link() {
        let directory = Directory::new("link");
        let link = directory.0.join("link.conf");
        fs::write(directory.conf(), "").unwrap();
        std::os::unix::fs::symlink(directory.conf(), &link).unwrap();
        let (mut file, _) = NodesFile::open(&link).unwrap();
        save(&mut file, "text\n");
        assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
        assert_eq!(fs::read_to_string(directory.conf()).unwrap(), "text\n");
    }

    #[test]
    fn a_file_that_cannot_be_opened_or_read_is_an_error() {
        let directory = Directory::new("bad");
        assert_matches!(NodesFile::open(&directory.0), Err(NodesFileError::Open(..)));
        fs::write(directory.conf(), b"\xff\xfe").unwrap();
        assert_matches!(NodesFile::open(&directory.conf()), Err(NodesFileError::Read(..)));
    }
}
