//! A process's file descriptor table, and the kernel objects that are private to the process.

use super::disk::Inode;
use super::network::SocketId;
use super::poller::{Events, Poller};
use super::{Errno, HostId, Object};
use libc::{EBADF, EMFILE};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

pub struct OpenFile {
    pub inode: Inode,
    pub offset: usize,
    pub appends: bool,
}

pub struct Process {
    host: HostId,
    started: u64,
    status: Option<i32>,
    directory: PathBuf,
    open_files: usize,
    descriptors: BTreeMap<i32, Object>,
    /// The number of descriptors that refer to each object.
    references: BTreeMap<Object, usize>,
    nonblocking: BTreeSet<Object>,
    /// The eventfds that have been written to.
    signalled: BTreeSet<Object>,
    pollers: BTreeMap<u64, Poller>,
    files: BTreeMap<u64, OpenFile>,
}

impl Process {
    pub fn new(host: HostId, started: u64, open_files: usize) -> Process {
        Process {
            host,
            started,
            status: None,
            directory: "/".into(),
            open_files,
            descriptors: (0..3).map(|fd| (fd, Object::Console)).collect(),
            references: [(Object::Console, 3)].into(),
            nonblocking: BTreeSet::new(),
            signalled: BTreeSet::new(),
            pollers: BTreeMap::new(),
            files: BTreeMap::new(),
        }
    }

    pub fn host(&self) -> HostId {
        self.host
    }

    pub fn started(&self) -> u64 {
        self.started
    }

    pub fn status(&self) -> Option<i32> {
        self.status
    }

    pub fn open_files_limit(&self) -> usize {
        self.open_files
    }

    /// Records the exit status and closes all descriptors. Returns the sockets that were open, which the caller must close.
    pub fn terminate(&mut self, status: i32) -> Vec<SocketId> {
        self.status.get_or_insert(status);
        self.descriptors.clear();
        let objects = std::mem::take(&mut self.references).into_keys();
        objects.filter_map(|object| if let Object::Socket(socket) = object { Some(socket) } else { None }).collect()
    }

    pub fn set_directory(&mut self, path: PathBuf) {
        self.directory = path;
    }

    /// Makes a path absolute, and removes `.` and `..`.
    pub fn resolve(&self, path: &Path) -> PathBuf {
        let mut resolved = PathBuf::new();
        for component in self.directory.join(path).components() {
            if component == Component::ParentDir { _ = resolved.pop() } else { resolved.push(component) }
        }
        resolved
    }

    /// Returns the lowest free descriptor that is at least `first`.
    pub fn free_descriptor(&self, first: i32) -> Result<i32, Errno> {
        let mut used = self.descriptors.range(first..).map(|(fd, _)| *fd);
        (first..self.open_files as i32).find(|fd| used.next() != Some(*fd)).ok_or(EMFILE)
    }

    pub fn insert(&mut self, fd: i32, object: Object) -> i32 {
        assert!(self.descriptors.insert(fd, object).is_none(), "descriptor {fd} is in use");
        *self.references.entry(object).or_default() += 1;
        fd
    }

    pub fn insert_poller(&mut self, fd: i32, id: u64) -> i32 {
        self.pollers.insert(id, Poller::default());
        self.insert(fd, Object::Poller(id))
    }

    pub fn insert_file(&mut self, fd: i32, id: u64, file: OpenFile) -> i32 {
        self.files.insert(id, file);
        self.insert(fd, Object::File(id))
    }

    /// Closes a descriptor. Returns its object if that was the last reference.
    pub fn close(&mut self, fd: i32) -> Result<Option<Object>, Errno> {
        let object = self.descriptors.remove(&fd).ok_or(EBADF)?;
        let references = self.references.get_mut(&object).expect("an open object has a reference count");
        *references -= 1;
        if *references > 0 {
            return Ok(None);
        }
        self.references.remove(&object);
        self.nonblocking.remove(&object);
        self.pollers.retain(|id, _| Object::Poller(*id) != object);
        self.files.retain(|id, _| Object::File(*id) != object);
        self.pollers.values_mut().for_each(|poller| poller.forget(object));
        Ok(Some(object))
    }

    pub fn object(&self, fd: i32) -> Result<Object, Errno> {
        self.descriptors.get(&fd).copied().ok_or(EBADF)
    }

    pub fn owns(&self, object: Object) -> bool {
        self.references.contains_key(&object)
    }

    pub fn file(&mut self, fd: i32) -> Result<&mut OpenFile, Errno> {
        let Object::File(id) = self.object(fd)? else { return Err(libc::EINVAL) };
        Ok(self.files.get_mut(&id).expect("an open file"))
    }

    pub fn poller(&self, id: u64) -> &Poller {
        &self.pollers[&id]
    }

    pub fn poller_mut(&mut self, id: u64) -> &mut Poller {
        self.pollers.get_mut(&id).expect("an open poller")
    }

    /// Notifies the pollers of a readiness change, and returns those that are interested.
    pub fn notify_pollers(&mut self, object: Object, events: Events) -> Vec<Object> {
        let pollers = self.pollers.iter_mut();
        pollers.filter_map(|(id, poller)| poller.notify(object, events).then_some(Object::Poller(*id))).collect()
    }

    pub fn is_nonblocking(&self, object: Object) -> bool {
        self.nonblocking.contains(&object)
    }

    pub fn set_nonblocking(&mut self, object: Object, is_set: bool) {
        _ = if is_set { self.nonblocking.insert(object) } else { self.nonblocking.remove(&object) };
    }

    pub fn is_signalled(&self, counter: Object) -> bool {
        self.signalled.contains(&counter)
    }

    pub fn signal(&mut self, counter: Object) {
        self.signalled.insert(counter);
    }
}
