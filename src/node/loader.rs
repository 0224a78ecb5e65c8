//! Loads a primary's snapshot into new stores on background threads.
//!
//! ```text
//! spooled:             bytes -> verified file -> Event::Kept -> old data deleted -> new stores -> rename the file
//! spooled, empty node: bytes -> file and new stores in parallel -> Event::Kept -> rename the file
//! not spooled:         bytes -> new stores
//! ```
//!
//! With the AOF, the snapshot is also kept for its base: as a link to the spooled file, or else as a copy of the arriving bytes.
//!
//! The bytes reach the loader thread through a bounded channel. The thread wakes the bus core when the channel has capacity
//! again, and for each event. When the `SnapshotLoader` is dropped, the threads delete the temporary file, free the new stores
//! and exit.

use super::aof::received::ReceivedBase;
use super::bulk_file::{BulkFile, Policy};
use super::folder;
use super::load::{Pool, Snapshot, load_file};
use super::progress::ProgressLog;
use bytes::Bytes;
use coreslot_base::lock::lock;
use coreslot_base::simulation::{RarePath, Threshold};
use coreslot_contract::settings::Settings;
use coreslot_cores::unpinned;
use coreslot_cores::wake::Waker;
use coreslot_replication::lineage::Origin;
use coreslot_storage::load::{ExtraFacts, Loaded, Plan, Splitter};
use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, Seek};
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, TrySendError, channel, sync_channel};
use std::sync::{Arc, Mutex, Weak};

const CANCELLED: &str = "loading was cancelled";

/// The file that stores a snapshot while it is received.
pub struct Spool {
    /// The temporary path.
    pub unfinished: PathBuf,
    /// The final path after loading. If `None`, the file is deleted.
    pub path: Option<PathBuf>,
    /// Whether the node has no keys, so that the snapshot can be loaded while it arrives.
    pub is_node_empty: bool,
}

/// A report from the loader thread.
pub enum Event {
    /// The snapshot is completely written and verified. It is loaded after [`SnapshotLoader::go_on`].
    Kept,
    /// The loaded data, and whether the file was renamed to its final path.
    Loaded(Box<Loaded>, bool),
    /// Loading failed for this reason.
    Failed(String),
}

/// The bus core's handle to the loader thread.
pub struct SnapshotLoader {
    bytes: Option<SyncSender<Bytes>>,
    /// Blocks that did not fit in the channel.
    waiting: VecDeque<Bytes>,
    ended: bool,
    /// The temporary path of the spool file.
    unfinished: Option<PathBuf>,
    events: Receiver<Event>,
    /// Dropping this cancels the load, so that the file is not renamed.
    shared: Arc<Mutex<Shared>>,
}

/// What the bus core and the loader thread exchange besides bytes and events.
#[derive(Default)]
struct Shared {
    base_path: Option<PathBuf>,
    base: Option<ReceivedBase>,
    origin: Option<Origin>,
    extra: ExtraFacts,
}

impl SnapshotLoader {
    /// Starts loading a snapshot according to `plan`, through a file if there is a `spool`.
    ///
    /// # Errors
    /// If the thread or the file cannot be created.
    pub fn start(
        plan: Plan,
        settings: Arc<Settings>,
        spool: Option<Spool>,
        waker: Waker,
    ) -> io::Result<SnapshotLoader> {
        SnapshotLoader::start_with_base(plan, settings, spool, None, waker)
    }

    /// Like `start`, but also keeps the snapshot at `base_path`.
    pub(crate) fn start_with_base(
        plan: Plan,
        settings: Arc<Settings>,
        spool: Option<Spool>,
        base_path: Option<PathBuf>,
        waker: Waker,
    ) -> io::Result<SnapshotLoader> {
        let (bytes, incoming) = sync_channel::<Bytes>(Threshold::LoadQueue.get());
        let (outgoing, events) = channel();
        let unfinished = spool.as_ref().map(|spool| spool.unfinished.clone());
        let shared = Arc::new(Mutex::new(Shared { base_path: base_path.clone(), ..Shared::default() }));
        let wanted = Arc::downgrade(&shared);
        let spool_file = spool.map(|spool| SpoolFile::create(spool, wanted.clone())).transpose()?;
        unpinned::spawn("loader", move || {
            let (mut progress, mut received) = (ProgressLog::start(), 0);
            let mut incoming = incoming.iter().enumerate().map(|(count, bytes)| {
                received += bytes.len() as u64;
                progress.report("Receiving the primary's snapshot", received >> 20, 0, "MiB");
                if count % (Threshold::LoadQueue.get() / 2) == 0 {
                    waker.ring();
                }
                bytes
            });

            let notify = |event| {
                // The receiver is gone if the load was cancelled.
                let _ = outgoing.send(event);
                waker.ring();
            };
            let result = match (spool_file, base_path) {
                (Some(spool_file), _) => spool_file.load(&mut incoming, &plan, &settings, &notify),
                (None, Some(path)) => load_and_store(incoming, &plan, &settings, path, &wanted).map(|it| (it, false)),
                (None, None) => load(incoming, &plan, &settings, |_| Ok(())).map(|loaded| (loaded, false)),
            };
            notify(result.map_or_else(Event::Failed, |(snapshot, saved)| {
                if let Some(shared) = wanted.upgrade() {
                    lock(&shared).extra = snapshot.extra;
                }
                Event::Loaded(Box::new(snapshot.loaded), saved)
            }));
        })?;
        Ok(SnapshotLoader { bytes: Some(bytes), waiting: VecDeque::new(), ended: false, unfinished, events, shared })
    }

    /// Queues the next bytes of the snapshot for the loader thread.
    pub fn push(&mut self, bytes: impl Into<Bytes>) {
        self.waiting.push_back(bytes.into());
        self.hand_over();
    }

    /// Marks the end of the snapshot.
    pub fn end(&mut self) {
        self.ended = self.unfinished.is_none();
        self.push(Vec::new());
    }

    /// Lets the thread load the spooled snapshot.
    pub fn go_on(&mut self) {
        if self.unfinished.is_some() {
            self.ended = true;
            self.push(Vec::new());
        }
    }

    /// Changes where a spooled snapshot is kept for the AOF. Must precede `go_on`.
    pub(crate) fn set_base_path(&self, path: Option<PathBuf>) {
        lock(&self.shared).base_path = path;
    }

    /// Takes the origin of a snapshot that replaces some data, after [`Event::Kept`].
    pub(crate) fn take_origin(&self) -> Option<Origin> {
        lock(&self.shared).origin.take()
    }

    /// Takes the rest of the snapshot's metadata, after [`Event::Loaded`].
    pub(crate) fn take_extra_facts(&self) -> ExtraFacts {
        std::mem::take(&mut lock(&self.shared).extra)
    }

    /// Takes the file for the AOF, after [`Event::Loaded`].
    pub(crate) fn take_base(&self) -> Option<ReceivedBase> {
        lock(&self.shared).base.take()
    }

    /// Deletes the temporary file. Called at shutdown, because the process may exit before the loader thread deletes it.
    pub fn remove_file(&self) {
        if let Some(path) = &self.unfinished {
            let _ = fs::remove_file(path);
        }
    }

    /// Sends pending blocks to the thread until the channel is full.
    pub fn hand_over(&mut self) {
        while let (Some(channel), Some(bytes)) = (&self.bytes, self.waiting.pop_front()) {
            match channel.try_send(bytes) {
                Ok(()) => {}
                Err(TrySendError::Full(bytes)) => return self.waiting.push_front(bytes),
                // The thread has failed, and reports the error as an event.
                Err(TrySendError::Disconnected(_)) => self.waiting.clear(),
            }
        }
        if self.ended && self.waiting.is_empty() {
            self.bytes = None;
        }
    }

    /// Returns whether blocks are waiting for room in the channel.
    pub fn is_full(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns the next event, if any.
    pub fn event(&self) -> Option<Event> {
        match self.events.try_recv() {
            Ok(event) => Some(event),
            Err(TryRecvError::Empty) => None,
            Err(TryRecvError::Disconnected) => Some(Event::Failed("the loader's thread died".to_owned())),
        }
    }
}

fn load(
    blocks: impl Iterator<Item = Bytes>,
    plan: &Plan,
    settings: &Settings,
    mut store: impl FnMut(&[u8]) -> io::Result<()>,
) -> Result<Snapshot, String> {
    let mut pool = Pool::start(plan, settings)?;
    for block in blocks {
        store(&block).map_err(unwritable)?;
        if pool.push(&block)? {
            break;
        }
    }
    pool.finish()
}

/// Loads a snapshot as it arrives, and writes it to `path` for the AOF.
fn load_and_store(
    blocks: impl Iterator<Item = Bytes>,
    plan: &Plan,
    settings: &Settings,
    path: PathBuf,
    wanted: &Weak<Mutex<Shared>>,
) -> Result<Snapshot, String> {
    let base = ReceivedBase::at(path);
    let file = File::create(base.path()).map_err(unwritable)?;
    let mut file = BulkFile::new(file.into(), Policy { syncs: true, is_read_soon: false });
    let loaded = load(blocks, plan, settings, |block| file.append(block))?;
    let base = file.finish().and_then(|()| base.finish()).map_err(unwritable)?;
    let wanted = wanted.upgrade().ok_or(CANCELLED)?;
    lock(&wanted).base = Some(base);
    Ok(loaded)
}

fn unwritable(error: io::Error) -> String {
    format!("cannot write the snapshot to disk: {error}")
}

/// A spooled snapshot. The file is deleted on drop, unless it was renamed.
struct SpoolFile {
    file: Arc<File>,
    spool: Spool,
    /// Cannot be upgraded once the load is cancelled.
    wanted: Weak<Mutex<Shared>>,
}

impl SpoolFile {
    fn create(spool: Spool, wanted: Weak<Mutex<Shared>>) -> io::Result<SpoolFile> {
        let file = File::options().read(true).write(true).create(true).truncate(true).open(&spool.unfinished)?;
        Ok(SpoolFile { file: file.into(), spool, wanted })
    }

    /// Writes the snapshot to the file and loads it. Returns the data, and whether the file has replaced the node's RDB file. In
    /// `incoming`, the first empty block marks the end of the snapshot, and the second signals that the old data is being
    /// deleted.
    fn load(
        mut self,
        incoming: &mut impl Iterator<Item = Bytes>,
        plan: &Plan,
        settings: &Settings,
        notify: &impl Fn(Event),
    ) -> Result<(Snapshot, bool), String> {
        // Always verify the checksum, because the old data may be deleted only if the snapshot is intact.
        let strict = Settings { rdb_checksum: true, ..settings.clone() };
        let (loaded, size) = if self.spool.is_node_empty && settings.key_load_delay == 0 {
            RarePath::LoadedWhileReceiving.reached();
            let mut pool = Pool::start(plan, &strict)?;
            let size = self.store(incoming, false, |block| pool.push(block))?;
            (Some(pool.finish()?), size)
        } else {
            let mut splitter = Splitter::new(plan, &strict);
            let size = self.store(incoming, true, |block| splitter.push(block).1.map_err(|error| error.to_string()))?;
            let keys = splitter.records();
            let mut verified = Snapshot::finish(splitter, [])?;
            verified.loaded.keys = keys;
            lock(&*self.wanted.upgrade().ok_or(CANCELLED)?).origin = Some(verified.origin());
            (None, size)
        };
        notify(Event::Kept);
        incoming.next().ok_or(CANCELLED)?;
        let mut log = ProgressLog::start();
        let mut progress = |bytes: u64| {
            log.report("Loading the primary's snapshot", bytes >> 20, size >> 20, "MiB");
            self.wanted.upgrade().map(drop).ok_or_else(|| CANCELLED.to_owned())
        };
        let loaded = match loaded {
            Some(loaded) => loaded,
            None => load_file(&self.file, plan, settings, &mut progress)?.0,
        };
        let path = self.wanted.upgrade().and_then(|wanted| lock(&wanted).base_path.take());
        let base = path.map(|path| ReceivedBase::copy(&self.spool.unfinished, path)).transpose().map_err(unwritable)?;
        progress(size)?;
        if let Some(wanted) = self.wanted.upgrade() {
            lock(&wanted).base = base;
        }
        let saved = self.rename_into_place().unwrap_or_else(|error| {
            log::error!("Cannot replace the local RDB file with the primary's snapshot: {error}");
            false
        });
        Ok((loaded, saved))
    }

    /// Passes each block to `parse`, and writes it to the file. Returns the file's size.
    fn store(
        &self,
        incoming: &mut impl Iterator<Item = Bytes>,
        is_read_soon: bool,
        mut parse: impl FnMut(&Bytes) -> Result<bool, String>,
    ) -> Result<u64, String> {
        let (mut file, mut size) = (BulkFile::new(self.file.clone(), Policy { syncs: true, is_read_soon }), 0);
        loop {
            let block = incoming.next().ok_or(CANCELLED)?;
            if block.is_empty() {
                return file.finish().and_then(|()| (&*self.file).rewind()).map(|()| size).map_err(unwritable);
            }
            parse(&block)?;
            file.append(&block).map_err(unwritable)?;
            size += block.len() as u64;
        }
    }

    fn rename_into_place(&mut self) -> io::Result<bool> {
        let Some(path) = &self.spool.path else { return Ok(false) };
        fs::rename(&self.spool.unfinished, path)?;
        path.parent().map_or(Ok(()), folder::sync)?;
        Ok(true)
    }
}

impl Drop for SpoolFile {
    fn drop(&mut self) {
        // This fails harmlessly if the file was renamed.
        let _ = fs::remove_file(&self.spool.unfinished);
    }
}
