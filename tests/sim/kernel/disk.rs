//! A machine's file system, with a page cache that a power loss erases.
//!
//! The model guarantees as little as POSIX allows in practice: only `fsync` of a file makes its contents durable, and only
//! `fsync` of a directory makes its entries durable. After a power loss, each file and directory keeps a prefix of its unsynced
//! changes, and a file's last write can be torn.

use super::{Errno, MS, US};
use crate::chance::Chance;
use libc::{EEXIST, EIO, EISDIR, ENOENT, ENOSPC, ENOTDIR, ENOTEMPTY};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ffi::{OsStr, OsString};
use std::path::{Component, Path};

pub type Inode = usize;

const ROOT: Inode = 0;

/// The fault that is currently injected into a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Health {
    #[default]
    Good,
    /// Each fsync takes at most `up_to` nanoseconds. If `stalls_writes` is set, one write in ten also blocks for up to that time.
    Slow { up_to: u64, stalls_writes: bool },
    /// Each write, fsync and change to a directory blocks until the health changes.
    Hung,
    /// Files can grow by only `room` more bytes in total.
    Full { room: usize },
    /// Each modification or fsync fails with probability 1 / `once_in`.
    Failing { once_in: u64 },
    /// One kind of call fails, either on the files that already exist or on later ones. Everything else proceeds.
    Broken { call: Call, on_new_files: bool },
}

/// A kind of system call that can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    Write,
    Sync,
    Rename,
}

/// Which version of the files to look at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum View {
    /// What survives the crash of a process.
    Cached,
    /// What is certain to survive a power loss.
    Durable,
}

#[derive(Clone)]
enum Content {
    File(Vec<u8>),
    Directory(BTreeMap<OsString, Inode>),
}

#[derive(Clone)]
enum Change {
    Write(usize, Vec<u8>),
    Resize(usize),
    /// Adds or removes directory entries atomically.
    Entries(Vec<(OsString, Option<Inode>)>),
}

impl Content {
    fn apply(&mut self, change: &Change) {
        match (self, change) {
            (Content::File(data), Change::Write(offset, bytes)) => {
                data.resize(data.len().max(*offset), 0);
                data.splice(*offset..data.len().min(offset + bytes.len()), bytes.iter().copied());
            }
            (Content::File(data), Change::Resize(length)) => data.resize(*length, 0),
            (Content::Directory(entries), Change::Entries(changes)) => {
                for (name, inode) in changes {
                    entries.remove(name);
                    entries.extend(inode.map(|inode| (name.clone(), inode)));
                }
            }
            _ => unreachable!("the caller checked the type"),
        }
    }
}

#[derive(Clone)]
struct Node {
    cached: Content,
    durable: Content,
    unsynced: VecDeque<Change>,
    /// The number of changes that are already durable.
    synced: usize,
    modified: u64,
}

pub struct Metadata {
    pub inode: Inode,
    pub is_directory: bool,
    pub size: usize,
    /// Unix time in nanoseconds.
    pub modified: u64,
}

#[derive(Clone)]
pub struct Disk {
    nodes: Vec<Node>,
    chance: Chance,
    health: Health,
    /// The first inode that was created after the last change of `health`.
    first_new: Inode,
    /// The files whose fsync has failed. Linux may drop their dirty pages, so a later fsync proves nothing.
    pub suspect: BTreeSet<Inode>,
    sync_time: u64,
    /// The machine's wall clock, as Unix time in nanoseconds.
    time: u64,
}

impl Disk {
    pub(super) fn new(mut chance: Chance) -> Disk {
        let sync_time = chance.pick(&[50 * US, MS, 10 * MS]);
        let (nodes, health, suspect) = Default::default();
        let mut disk = Disk { nodes, chance, health, first_new: 0, suspect, sync_time, time: 0 };
        disk.add(Content::Directory(BTreeMap::new()));
        disk
    }

    pub(super) fn set_time(&mut self, time: u64) {
        self.time = time;
    }

    pub fn set_health(&mut self, health: Health) {
        (self.health, self.first_new) = (health, self.nodes.len());
    }

    pub(super) fn is_hung(&self) -> bool {
        self.health == Health::Hung
    }

    pub(super) fn calm(&mut self) {
        self.sync_time = 2 * MS;
    }

    /// Makes everything durable, as the kernel's writeback eventually does.
    pub fn sync_all(&mut self) {
        (0..self.nodes.len()).for_each(|inode| self.persist(inode, self.changes(inode)));
    }

    /// Discards the page cache. Unless `loses_all` is set, a random prefix of each inode's unsynced changes survives.
    pub fn lose_power(&mut self, loses_all: bool) {
        for inode in 0..self.nodes.len() {
            let unsynced = self.nodes[inode].unsynced.len() as u64;
            let kept = if loses_all || self.chance.once_in(3) { 0 } else { self.chance.within(0..=unsynced) };
            self.persist(inode, self.nodes[inode].synced + kept as usize);
            let node = &mut self.nodes[inode];
            if let Some(Change::Write(offset, mut bytes)) = node.unsynced.pop_front().filter(|_| !loses_all) {
                bytes.truncate(self.chance.below(bytes.len() as u64) as usize);
                node.durable.apply(&Change::Write(offset, bytes));
            }
            node.unsynced.clear();
            node.cached = node.durable.clone();
        }
    }

    /// Returns the inode and the contents of a file, whose path is relative to the root.
    pub fn inspect(&self, path: &str, view: View) -> Option<(Inode, &[u8])> {
        let content = |inode: Inode| match view {
            View::Cached => &self.nodes[inode].cached,
            View::Durable => &self.nodes[inode].durable,
        };
        let inode = path.split('/').try_fold(ROOT, |inode, name| match content(inode) {
            Content::Directory(entries) => entries.get(OsStr::new(name)).copied(),
            Content::File(_) => None,
        })?;
        if let Content::File(bytes) = content(inode) { Some((inode, bytes)) } else { None }
    }

    /// Removes every file.
    pub fn erase(&mut self) {
        self.nodes.clear();
        self.add(Content::Directory(BTreeMap::new()));
    }

    fn add(&mut self, content: Content) -> Inode {
        let (durable, modified) = (content.clone(), self.time);
        self.nodes.push(Node { cached: content, durable, unsynced: VecDeque::new(), synced: 0, modified });
        self.nodes.len() - 1
    }

    fn change(&mut self, inode: Inode, change: Change) {
        let node = &mut self.nodes[inode];
        node.cached.apply(&change);
        node.unsynced.push_back(change);
        node.modified = self.time;
    }

    fn set_entry(&mut self, directory: Inode, name: OsString, inode: Option<Inode>) {
        self.change(directory, Change::Entries(vec![(name, inode)]));
    }

    fn check_health(&mut self) -> Result<(), Errno> {
        match self.health {
            Health::Failing { once_in } if self.chance.once_in(once_in) => Err(EIO),
            _ => Ok(()),
        }
    }

    fn check_call(&mut self, call: Call, inode: Inode) -> Result<(), Errno> {
        let is_broken = self.health == Health::Broken { call, on_new_files: inode >= self.first_new };
        if is_broken { Err(EIO) } else { self.check_health() }
    }

    fn entries(&self, inode: Inode) -> Result<&BTreeMap<OsString, Inode>, Errno> {
        if let Content::Directory(entries) = &self.nodes[inode].cached { Ok(entries) } else { Err(ENOTDIR) }
    }

    fn data(&self, inode: Inode) -> Result<&[u8], Errno> {
        if let Content::File(data) = &self.nodes[inode].cached { Ok(data) } else { Err(EISDIR) }
    }

    /// Resolves an absolute, normalized path.
    pub(super) fn find(&self, path: &Path) -> Result<Inode, Errno> {
        path.components().try_fold(ROOT, |directory, component| match component {
            Component::Normal(name) => self.entries(directory)?.get(name).copied().ok_or(ENOENT),
            _ => Ok(directory),
        })
    }

    /// Returns the inode of the parent directory of `path`, the file name, and the inode of `path` itself if it exists.
    fn locate(&self, path: &Path) -> Result<(Inode, OsString, Option<Inode>), Errno> {
        let (directory, name) = (self.find(path.parent().ok_or(EEXIST)?)?, path.file_name().ok_or(EEXIST)?);
        Ok((directory, name.to_owned(), self.entries(directory)?.get(name).copied()))
    }

    pub(super) fn metadata(&self, inode: Inode) -> Metadata {
        let (data, modified) = (self.data(inode), self.nodes[inode].modified);
        Metadata { inode, is_directory: data.is_err(), size: data.map_or(0, <[u8]>::len), modified }
    }

    pub(super) fn list(&self, inode: Inode) -> Result<Vec<(OsString, Metadata)>, Errno> {
        Ok(self.entries(inode)?.iter().map(|(name, inode)| (name.clone(), self.metadata(*inode))).collect())
    }

    pub(super) fn create_unnamed(&mut self) -> Result<Inode, Errno> {
        self.check_health()?;
        Ok(self.add(Content::File(Vec::new())))
    }

    pub(super) fn create(&mut self, path: &Path, is_directory: bool) -> Result<Inode, Errno> {
        let (directory, name, None) = self.locate(path)? else { return Err(EEXIST) };
        self.check_health()?;
        let inode =
            self.add(if is_directory { Content::Directory(BTreeMap::new()) } else { Content::File(Vec::new()) });
        self.set_entry(directory, name, Some(inode));
        Ok(inode)
    }

    pub(super) fn link(&mut self, from: &Path, to: &Path) -> Result<(), Errno> {
        let (inode, (directory, name, None)) = (self.find(from)?, self.locate(to)?) else { return Err(EEXIST) };
        self.check_health()?;
        self.set_entry(directory, name, Some(inode));
        Ok(())
    }

    pub(super) fn remove(&mut self, path: &Path, is_directory: bool) -> Result<(), Errno> {
        let (directory, name, inode) = self.locate(path)?;
        match (is_directory, self.entries(inode.ok_or(ENOENT)?)) {
            (false, Ok(_)) => return Err(EISDIR),
            (true, entries) if !entries?.is_empty() => return Err(ENOTEMPTY),
            _ => self.check_health()?,
        }
        self.set_entry(directory, name, None);
        Ok(())
    }

    pub(super) fn rename(&mut self, from: &Path, to: &Path, exchanges: bool) -> Result<(), Errno> {
        let ((source, old_name, inode), (target, new_name, replaced)) = (self.locate(from)?, self.locate(to)?);
        if inode.is_none() || exchanges && replaced.is_none() {
            return Err(ENOENT);
        }
        self.check_call(Call::Rename, inode.unwrap_or(ROOT))?;
        let left = replaced.filter(|_| exchanges);
        if source == target {
            self.change(source, Change::Entries(vec![(old_name, left), (new_name, inode)]));
        } else {
            self.set_entry(target, new_name, inode);
            self.set_entry(source, old_name, left);
        }
        Ok(())
    }

    pub(super) fn read(&self, inode: Inode, offset: usize, buffer: &mut [u8]) -> Result<usize, Errno> {
        let data = self.data(inode)?.get(offset..).unwrap_or_default();
        let count = buffer.len().min(data.len());
        buffer[..count].copy_from_slice(&data[..count]);
        Ok(count)
    }

    pub(super) fn write(&mut self, inode: Inode, offset: usize, mut bytes: &[u8]) -> Result<usize, Errno> {
        let allocated = self.data(inode)?.len().saturating_sub(offset);
        self.check_call(Call::Write, inode)?;
        if let Health::Full { room } = &mut self.health {
            bytes = &bytes[..bytes.len().min(allocated + *room)];
            *room -= bytes.len().saturating_sub(allocated);
            if bytes.is_empty() {
                return Err(ENOSPC);
            }
        }
        self.change(inode, Change::Write(offset, bytes.to_vec()));
        Ok(bytes.len())
    }

    pub(super) fn resize(&mut self, inode: Inode, length: usize) -> Result<(), Errno> {
        self.data(inode)?;
        self.check_health()?;
        self.change(inode, Change::Resize(length));
        Ok(())
    }

    /// Returns how long the next write blocks.
    pub(super) fn write_time(&mut self) -> u64 {
        match self.health {
            Health::Slow { up_to, stalls_writes: true } if self.chance.once_in(10) => self.chance.below(up_to),
            _ => 0,
        }
    }

    /// Returns how long the next fsync takes.
    pub(super) fn sync_time(&mut self) -> u64 {
        let up_to = if let Health::Slow { up_to, .. } = self.health { up_to } else { self.sync_time };
        self.chance.within(up_to / 4..=up_to)
    }

    /// Returns the total number of changes made to `inode`. An fsync that starts at this point makes that many changes durable.
    pub(super) fn changes(&self, inode: Inode) -> usize {
        self.nodes[inode].synced + self.nodes[inode].unsynced.len()
    }

    pub(super) fn finish_sync(&mut self, inode: Inode, changes: usize) -> Result<(), Errno> {
        if let Err(error) = self.check_call(Call::Sync, inode) {
            self.suspect.extend((changes > self.nodes[inode].synced).then_some(inode));
            return Err(error);
        }
        self.persist(inode, changes);
        Ok(())
    }

    fn persist(&mut self, inode: Inode, changes: usize) {
        let node = &mut self.nodes[inode];
        let count = changes.saturating_sub(node.synced);
        node.unsynced.drain(..count).for_each(|change| node.durable.apply(&change));
        node.synced += count;
    }
}
