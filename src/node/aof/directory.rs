//! The AOF directory: the manifest and the files that it lists.
//!
//! Every change builds a new manifest, which takes effect only once it is on disk. After any failure, the manifest found at the
//! next startup therefore describes a complete AOF.

use super::manifest::Manifest;
use super::unsynced;
use crate::folder;
use coreslot_base::text_file;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

/// The names of the AOF directory and its files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Names {
    /// The node's working directory.
    pub dir: PathBuf,
    /// `appenddirname`.
    pub folder: String,
    /// `appendfilename`.
    pub file: String,
}

impl Names {
    /// Returns the path of a file in the AOF directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.join(&self.folder).join(name)
    }

    /// Updates the paths after the directory `old` was renamed to `new`.
    pub fn follow_rename(&mut self, old: &Path, new: &Path) {
        if self.dir == old {
            self.dir = new.to_owned();
        }
    }

    /// Returns the path of the single-file AOF used before Redis 7.0.
    fn legacy_path(&self) -> PathBuf {
        self.dir.join(&self.file)
    }

    pub(super) fn manifest(&self) -> String {
        format!("{}.manifest", self.file)
    }

    /// Checks that the AOF directory is writable.
    ///
    /// # Errors
    /// If the directory or a file in it cannot be created.
    pub fn check(&self) -> Outcome<()> {
        self.create_directory()?;
        let name = format!("temp-check-{}", std::process::id());
        let created = File::create(self.path(&name)).and_then(|_| fs::remove_file(self.path(&name)));
        with_context(
            created,
            format_args!("Can't write to the append-only dir {}", self.dir.join(&self.folder).display()),
        )
    }

    fn create_directory(&self) -> Outcome<()> {
        let path = self.dir.join(&self.folder);
        // Do not create missing parents: if the working directory is gone, any existing AOF is no longer at this path.
        let created = if path.is_dir() { Ok(()) } else { fs::create_dir(&path) };
        // Always fsync, because an earlier attempt may have stopped after creating the directory.
        let created = created.and_then(|()| folder::sync(&self.dir));
        with_context(created, format_args!("Can't open or create append-only dir {}", self.folder))
    }

    /// Makes `name` available at startup, by renaming an existing file that the manifest does not list. The file is preserved
    /// because it may be all that remains of an AOF that lost its manifest.
    fn set_aside(&self, name: &str) -> Outcome<()> {
        let (path, kept) = (self.path(name), format!("{name}.unlisted"));
        let found =
            with_context(folder::if_exists(fs::metadata(&path)), format_args!("Cannot access the AOF file {name}"))?;
        if found.is_some_and(|found| found.len() > 0) {
            with_context(
                fs::rename(&path, self.path(&kept)),
                format_args!("Can't rename the append-only file {name}"),
            )?;
            log::warn!("AOF file {name} is not in the manifest and was not loaded. Renamed it to {kept}");
        }
        // Remove the original name. It still exists if the file was empty, or if both names were hard links to the same file, in
        // which case `rename` does nothing.
        let _ = fs::remove_file(path);
        Ok(())
    }

    /// Opens an incremental file. A new one replaces any unlisted file that a crash has left under its name. Truncating that
    /// file would not do: the manifest can become durable first, and a power loss would then bring the old commands back.
    fn open_incr(&self, name: &str, is_new: bool) -> Outcome<File> {
        let path = self.path(name);
        let removed = if is_new { folder::if_exists(fs::remove_file(&path)) } else { Ok(None) };
        // Append mode keeps writes at the end even if the file is truncated through another descriptor.
        let opened = removed.and_then(|_| OpenOptions::new().create(true).append(true).open(&path));
        with_context(opened, format_args!("Can't open the append-only file {name}"))
    }

    /// Returns the name of the incremental file used until the AOF has its first base.
    fn temporary(&self) -> String {
        format!("temp-{}.incr", self.file)
    }
}

/// An AOF directory and its current manifest.
#[derive(Clone, Debug)]
pub struct Directory {
    /// The directory and file names.
    pub names: Names,
    manifest: Manifest,
}

/// A result whose error is a log message.
pub type Outcome<T> = Result<T, String>;

fn with_context<T>(result: io::Result<T>, what: impl std::fmt::Display) -> Outcome<T> {
    result.map_err(|error| format!("{what}: {error}"))
}

impl Directory {
    /// Reads the manifest. If there is none, the AOF is empty.
    ///
    /// # Errors
    /// When the manifest can't be read.
    pub fn open(names: Names) -> Outcome<Directory> {
        let manifest = match text_file::read(&names.path(&names.manifest())) {
            Ok(text) => Manifest::parse(&text).map_err(|error| error.to_string())?,
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Manifest::default(),
            Err(error) => return Err(format!("Fatal error: can't open the AOF manifest file for reading: {error}")),
        };
        Ok(Directory { names, manifest })
    }

    /// If the AOF is a single file from before Redis 7.0, returns a view for reading it in place. It is moved only after it has
    /// loaded, because the old server would not find it afterwards, and would start empty.
    pub(super) fn legacy(&self) -> Outcome<Option<Directory>> {
        let mut manifest = self.manifest.clone();
        let was_interrupted = manifest.incr.is_empty()
            && manifest.base.as_ref().is_some_and(|base| base.name == self.names.file)
            && !folder::is_file(&self.names.path(&self.names.file))?;
        if !manifest.is_empty() && !was_interrupted || !folder::is_file(&self.names.legacy_path())? {
            return Ok(None);
        }
        manifest.adopt(&self.names.file);
        Ok(Some(Directory { names: Names { folder: String::new(), ..self.names.clone() }, manifest }))
    }

    /// Migrates a single-file AOF from before Redis 7.0, unless a multi-part AOF exists.
    ///
    /// # Errors
    /// If a file operation fails. The migration is retried at the next startup.
    pub fn upgrade(&mut self) -> Outcome<()> {
        let Some(Directory { manifest, .. }) = self.legacy()? else { return Ok(()) };
        self.names.create_directory()?;
        self.save_manifest(manifest)?;
        let Names { folder, file, .. } = &self.names;
        let moved = fs::rename(self.names.legacy_path(), self.names.path(file));
        with_context(moved, format_args!("Error trying to move the old AOF file {file} into dir {folder}"))?;
        log::info!("Successfully migrated an old-style AOF file ({file}) into the AOF directory ({folder}).");
        Ok(())
    }

    /// Makes a snapshot the AOF's base and leaves the original in place. A hard link is safe, because a finished snapshot is
    /// never modified.
    ///
    /// # Errors
    /// If the base or the manifest cannot be written.
    pub fn begin_with(&mut self, snapshot: &Path, is_rdb: bool) -> Outcome<()> {
        self.names.create_directory()?;
        let mut manifest = self.manifest.clone();
        let name = manifest.new_base(&self.names.file, is_rdb);
        let path = self.names.path(&name);
        self.names.set_aside(&name)?;
        let linked = fs::hard_link(snapshot, &path).or_else(|_| fs::copy(snapshot, &path).map(drop));
        // Fsync the base, because whoever supplied the snapshot file may not have done so.
        let synced = linked.and_then(|()| File::open(&path)?.sync_all());
        with_context(synced, format_args!("Cannot create the AOF base file {name} from the snapshot"))?;
        self.save_manifest(manifest)
    }

    /// Returns whether an AOF exists, either multi-part or in the single-file format used before Redis 7.0.
    pub fn has_log(&self) -> bool {
        !self.manifest.is_empty() || folder::is_file(&self.names.legacy_path()) != Ok(false)
    }

    /// Returns whether the manifest lists no base or incremental file.
    pub fn is_empty(&self) -> bool {
        self.manifest.is_empty()
    }

    /// Returns whether the AOF has a base file, which is then the first file to load.
    pub fn begins_with_base(&self) -> bool {
        self.manifest.base.is_some()
    }

    /// Returns the names of the files to load, in order.
    pub fn parts(&self) -> Vec<String> {
        self.manifest.parts().map(|part| part.name.clone()).collect()
    }

    /// Returns whether the file at `index` in `parts` was the last one written, in which case a crash may have left it
    /// incomplete. Later empty files are ignored, because a disk error may have kept the node from switching to a file that the
    /// manifest already lists.
    pub fn is_last(&self, index: usize) -> bool {
        let is_base = index == 0 && self.begins_with_base();
        self.manifest.parts().skip(index + 1).all(|part| !is_base && self.size(&part.name) == Ok(0))
    }

    /// Unlists the files after an incremental file that a power loss has cut short. Their writes would follow a gap.
    pub(super) fn drop_files_after_gap(&mut self, may_truncate: bool) -> Outcome<()> {
        let markers =
            with_context(unsynced::list(&self.names.path(""), &self.names.file), "Cannot list the AOF directory")?;
        let is_short = |name: &str| {
            markers.iter().any(|marker| marker.file == name && self.size(name).is_ok_and(|size| size < marker.size))
        };
        let Some(index) = self.manifest.incr.iter().position(|part| is_short(&part.name)) else { return Ok(()) };
        let short = self.manifest.incr[index].name.clone();
        if !may_truncate {
            return Err(format!(
                "A power loss has cut the append only file {short} short. To load the writes before the gap, set \
                 'aof-load-truncated' to yes and restart the server"
            ));
        }
        log::warn!("A power loss has cut the AOF {short} short. Loading only the writes before the gap.");
        let mut manifest = self.manifest.clone();
        let later = manifest.incr.split_off(index + 1);
        self.save_manifest(manifest)?;
        later.iter().try_for_each(|part| self.names.set_aside(&part.name))
    }

    /// Records that the incremental files before the current one are fsynced, or no longer in the manifest.
    pub(super) fn clear_markers(&self) -> Outcome<()> {
        with_context(
            unsynced::clear(&self.names.path(""), &self.names.file),
            "Cannot remove an .unsynced file from the AOF directory",
        )
    }

    /// Returns the size of a file.
    ///
    /// # Errors
    /// If the file is missing or inaccessible.
    pub fn size(&self, name: &str) -> Outcome<u64> {
        let found = fs::metadata(self.names.path(name)).map(|found| found.len());
        with_context(found, format_args!("Unable to obtain the AOF file {name} length. stat"))
    }

    /// Returns the size of the base, or 0 if there is none.
    pub fn base_size(&self) -> u64 {
        self.manifest.base.as_ref().and_then(|base| self.size(&base.name).ok()).unwrap_or(0)
    }

    /// Opens or creates the last incremental file at startup, and returns it with its size. For a new AOF, also creates a base
    /// that contains the bytes in `empty`. `snapshot` is true if they are in RDB format.
    ///
    /// # Errors
    /// If a file cannot be opened, written or fsynced.
    pub fn start(&mut self, snapshot: bool, empty: &[u8]) -> Outcome<(File, u64)> {
        self.upgrade()?;
        self.names.create_directory()?;
        let mut manifest = self.manifest.clone();
        if manifest.is_empty() {
            let name = manifest.new_base(&self.names.file, snapshot);
            self.names.set_aside(&name)?;
            let written = File::create(self.names.path(&name)).and_then(|mut file| {
                file.write_all(empty)?;
                file.sync_all()
            });
            with_context(written, "Write error writing append only file on disk")?;
            log::info!("Creating AOF base file {name} on server start");
        }
        // Fsync the incremental files: a crashed process may have left writes only in the page cache, and clients are about to
        // read that data.
        for part in &manifest.incr {
            let synced = File::open(self.names.path(&part.name)).and_then(|file| file.sync_data());
            with_context(synced, format_args!("Cannot fsync the AOF file {}", part.name))?;
        }
        self.clear_markers()?;
        let last = manifest.incr.last().map(|part| part.name.clone());
        let (is_new, verb) = if last.is_some() { (false, "Opening") } else { (true, "Creating") };
        let name = last.unwrap_or_else(|| manifest.new_incr(&self.names.file));
        if is_new {
            self.names.set_aside(&name)?;
        }
        let file = self.names.open_incr(&name, is_new)?;
        if is_new { self.save_manifest(manifest) } else { self.sync_manifest() }?;
        log::info!("{verb} AOF incr file {name} on server start");
        let size = self.size(&name)?;
        Ok((file, size))
    }

    /// Creates a new incremental file, and adds it to the manifest unless it is `temporary`. A temporary file is added later,
    /// when `rewritten` installs the base that it follows.
    ///
    /// # Errors
    /// If the file or the manifest cannot be written. The caller must then keep using the previous file.
    pub fn new_incr(&mut self, temporary: bool) -> Outcome<File> {
        self.names.create_directory()?;
        let mut manifest = self.manifest.clone();
        let name = if temporary { self.names.temporary() } else { manifest.new_incr(&self.names.file) };
        let file = self.names.open_incr(&name, true)?;
        if !temporary {
            let mut sizes = self.manifest.incr.iter().filter_map(|it| Some((&it.name, self.size(&it.name).ok()?)));
            if let Some((earlier, size)) = sizes.rfind(|(_, size)| *size > 0) {
                with_context(unsynced::mark(&self.names.path(""), earlier, size), "Cannot write to the AOF directory")?;
            }
            self.save_manifest(manifest)?;
        }
        log::info!("Creating AOF incr file {name} on background rewrite");
        Ok(file)
    }

    /// Installs the file at `written` as the new base; `snapshot` is true for RDB format. `writing` means that the AOF is
    /// enabled. The last incremental file is then kept, because it holds the writes that are not in the new base. `temporary`
    /// means that this incremental file still has its temporary name, so it is first renamed and added to the manifest.
    ///
    /// # Errors
    /// If a file operation fails. The AOF remains complete, with either the old base or the new one.
    pub fn rewritten(&mut self, written: &Path, snapshot: bool, writing: bool, temporary: bool) -> Outcome<()> {
        self.names.create_directory()?;
        let mut manifest = self.manifest.clone();
        let name = manifest.new_base(&self.names.file, snapshot);
        let from = written.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let renamed = fs::rename(written, self.names.path(&name));
        with_context(renamed, format_args!("Error trying to rename the temporary AOF base file {from} into {name}"))?;
        log::info!("Successfully renamed the temporary AOF base file {from} into {name}");
        if writing && temporary {
            let (from, name) = (self.names.temporary(), manifest.new_incr(&self.names.file));
            let renamed = fs::rename(self.names.path(&from), self.names.path(&name));
            with_context(
                renamed,
                format_args!("Error trying to rename the temporary AOF incr file {from} into {name}"),
            )?;
            log::info!("Successfully renamed the temporary AOF incr file {from} into {name}");
        }
        manifest.retire_incr(writing);
        // A marker from before the AOF was disabled could name the file that was just added.
        if temporary {
            self.clear_markers()?;
        }
        self.save_manifest(manifest)
    }

    /// Deletes the temporary incremental file.
    pub fn delete_temporary(&self) {
        let name = self.names.temporary();
        log::info!("Removing the temp incr aof file {name} in the background");
        // Ignore errors, because the file may not exist.
        let _ = fs::remove_file(self.names.path(&name));
    }

    /// Deletes the history files: those that a rewrite has made obsolete.
    ///
    /// # Errors
    /// If the manifest cannot be written.
    pub fn delete_history(&mut self) -> Outcome<()> {
        if self.manifest.history.is_empty() {
            return Ok(());
        }
        let mut manifest = self.manifest.clone();
        let history = std::mem::take(&mut manifest.history);
        self.save_manifest(manifest)?;
        for part in history {
            log::info!("Removing the history file {} in the background", part.name);
            if let Err(error) = fs::remove_file(self.names.path(&part.name)) {
                log::warn!("Cannot remove the AOF history file {}: {error}", part.name);
            }
        }
        Ok(())
    }

    /// Fsyncs the manifest, which a crashed process or a copy may have left in the page cache. This needs no free space.
    fn sync_manifest(&self) -> Outcome<()> {
        let name = self.names.manifest();
        let synced = File::open(self.names.path(&name)).and_then(|file| file.sync_all());
        let synced = synced.and_then(|()| folder::sync(&self.names.path("")));
        with_context(synced, format_args!("Cannot fsync the AOF manifest {name}"))
    }

    /// Atomically replaces the manifest. `self.manifest` is updated as soon as the rename succeeds, even if the following fsync
    /// fails. This is because the next startup may find the new manifest on disk, so the file names that it lists must not be
    /// reused.
    fn save_manifest(&mut self, manifest: Manifest) -> Outcome<()> {
        let name = self.names.manifest();
        let temporary = self.names.path(&format!("temp-{name}"));
        let written = File::create(&temporary).and_then(|mut file| {
            file.write_all(&manifest.text())?;
            file.sync_all()?;
            // Persist the listed files' directory entries first: Btrfs may persist a later entry without the earlier ones.
            folder::sync(&self.names.path(""))?;
            fs::rename(&temporary, self.names.path(&name))?;
            self.manifest = manifest;
            folder::sync(&self.names.path(""))
        });
        with_context(written, format_args!("Cannot write the AOF manifest {name}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(dir: &Path) -> Names {
        Names { dir: dir.to_owned(), folder: "logs".into(), file: "a.aof".into() }
    }

    fn content(names: &Names, name: &str) -> String {
        fs::read_to_string(names.path(name)).unwrap()
    }

    #[test]
    fn startup_does_not_reuse_history_files() {
        // Simulate two crashes after a rewrite with the AOF disabled: one before the obsolete file is removed from the manifest,
        // and one after that but before the file is deleted.
        for history in ["file a.aof.1.incr.aof seq 1 type h\n", ""] {
            let dir = tempfile::tempdir().unwrap();
            let names = names(dir.path());
            names.create_directory().unwrap();
            fs::write(names.path("a.aof.manifest"), format!("file a.aof.2.base.rdb seq 2 type b\n{history}")).unwrap();
            fs::write(names.path("a.aof.1.incr.aof"), "in the base").unwrap();
            let mut log = Directory::open(names.clone()).unwrap();
            log.start(true, b"").unwrap().0.write_all(b"new").unwrap();
            log.delete_history().unwrap();
            assert_eq!(content(&names, &log.parts()[1]), "new");
        }
    }

    #[test]
    fn new_incremental_file_does_not_share_the_inode_of_a_leftover() {
        for (name, is_temporary) in [("temp-a.aof.incr", true), ("a.aof.1.incr.aof", false)] {
            let dir = tempfile::tempdir().unwrap();
            let names = names(dir.path());
            names.create_directory().unwrap();
            fs::write(names.path(name), "old").unwrap();
            fs::hard_link(names.path(name), names.path("link")).unwrap();
            Directory::open(names.clone()).unwrap().new_incr(is_temporary).unwrap().write_all(b"new").unwrap();
            assert_eq!(content(&names, name), "new");
            assert_eq!(content(&names, "link"), "old");
        }
    }

    #[test]
    fn rewritten_aof_can_be_reopened() {
        let dir = tempfile::tempdir().unwrap();
        let names = names(dir.path());
        let mut log = Directory::open(names.clone()).unwrap();
        assert!(log.is_empty());
        let (mut file, size) = log.start(true, b"base").unwrap();
        file.write_all(b"one").unwrap();
        assert_eq!((size, log.base_size()), (0, 4));
        let mut next = log.new_incr(false).unwrap();
        next.write_all(b"two").unwrap();
        let written = dir.path().join("temp");
        fs::write(&written, "new").unwrap();
        log.rewritten(&written, false, true, false).unwrap();
        log.delete_history().unwrap();
        let log = Directory::open(names.clone()).unwrap();
        assert_eq!(log.parts(), ["a.aof.2.base.aof", "a.aof.2.incr.aof"]);
        assert_eq!(content(&names, "a.aof.2.base.aof") + &content(&names, "a.aof.2.incr.aof"), "newtwo");
        assert!(!names.path("a.aof.1.incr.aof").exists());
        let mut log = log;
        let (_, size) = log.start(true, b"base").unwrap();
        assert_eq!(size, 3);
    }

    #[test]
    fn temporary_file_is_listed_with_first_base() {
        let dir = tempfile::tempdir().unwrap();
        let names = names(dir.path());
        let mut log = Directory::open(names.clone()).unwrap();
        log.new_incr(true).unwrap().write_all(b"x").unwrap();
        assert!(Directory::open(names.clone()).unwrap().is_empty());
        let written = dir.path().join("temp");
        fs::write(&written, "new").unwrap();
        log.rewritten(&written, true, true, true).unwrap();
        let found = Directory::open(names.clone()).unwrap().parts();
        assert_eq!(found, ["a.aof.1.base.rdb", "a.aof.1.incr.aof"]);
        assert_eq!(content(&names, "a.aof.1.incr.aof"), "x");
    }

    #[test]
    fn legacy_aof_upgrade_is_resumable() {
        let dir = tempfile::tempdir().unwrap();
        let names = names(dir.path());
        fs::write(dir.path().join("a.aof"), "old").unwrap();
        let mut log = Directory::open(names.clone()).unwrap();
        log.upgrade().unwrap();
        assert_eq!((log.parts(), content(&names, "a.aof")), (vec!["a.aof".to_owned()], "old".to_owned()));
        fs::rename(names.path("a.aof"), dir.path().join("a.aof")).unwrap();
        let mut log = Directory::open(names.clone()).unwrap();
        log.upgrade().unwrap();
        assert_eq!(content(&names, "a.aof"), "old");
        fs::write(dir.path().join("a.aof"), "another's").unwrap();
        log.upgrade().unwrap();
        assert_eq!(content(&names, "a.aof"), "old");
    }
}
