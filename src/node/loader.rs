//! Loads a primary's snapshot into new stores on background threads.
//!
//! ```text
//! with a spool:    bytes -> file, verified -> Kept: the old data may go -> new stores -> rename the file
//! and no old data: bytes -> file and new stores at once -> Kept -> rename the file
//! without a spool: bytes -> new stores
//! ```
//!
//! The bytes reach the thread through a bounded channel. It wakes the bus core when there is room again, and for each event.
//! Dropping the handle ends the threads, which delete what they have written and built.

use super::bulk_file::{BulkFile, Policy};
use super::folder;
use super::load::{Pool, load_file};
use super::progress::ProgressLog;
use crate::base::simulation::{RarePath, Threshold};
use crate::contract::settings::Settings;
use crate::cores::unpinned;
use crate::cores::wake::Waker;
use crate::data::load::{Loaded, Plan, Splitter};
use bytes::Bytes;
use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, Seek};
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, TrySendError, channel, sync_channel};
use std::sync::{Arc, Weak};

const CANCELLED: &str = "loading was cancelled";

/// The file in which a snapshot is kept until it is whole.
pub struct Spool {
    /// Its name until then.
    pub unfinished: PathBuf,
    /// The name that it gets when it was loaded; none: it goes.
    pub path: Option<PathBuf>,
    /// Whether the node has no keys, so that the snapshot can be loaded while it arrives.
    pub is_node_empty: bool,
}

/// What the thread has to tell.
pub enum Event {
    /// All of the snapshot is in the file, undamaged. It is loaded after [`SnapshotLoader::go_on`].
    Kept,
    /// What was loaded, and whether its file has its name.
    Loaded(Box<Loaded>, bool),
    /// There is nothing to be had, for this reason.
    Failed(String),
}

/// The bus core's end.
pub struct SnapshotLoader {
    bytes: Option<SyncSender<Bytes>>,
    /// What found the channel full.
    waiting: VecDeque<Bytes>,
    ended: bool,
    /// The file that it is kept in.
    unfinished: Option<PathBuf>,
    events: Receiver<Event>,
    /// Gone with this value: then nothing of it gets a name any more.
    _wanted: Arc<()>,
}

impl SnapshotLoader {
    /// Starts to load a snapshot by `plan`, by way of a file if there is a `spool`.
    ///
    /// # Errors
    /// When there is no thread or no file to be had.
    pub fn start(
        plan: Plan,
        settings: Arc<Settings>,
        spool: Option<Spool>,
        waker: Waker,
    ) -> io::Result<SnapshotLoader> {
        let (bytes, incoming) = sync_channel::<Bytes>(Threshold::LoadQueue.get());
        let (outgoing, events) = channel();
        let unfinished = spool.as_ref().map(|spool| spool.unfinished.clone());
        let wanted = Arc::new(());
        let kept = spool.map(|spool| Kept::create(spool, Arc::downgrade(&wanted))).transpose()?;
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

            let tell = |event| {
                // Nobody listens any more if the snapshot is not wanted.
                let _ = outgoing.send(event);
                waker.ring();
            };
            let result = match kept {
                Some(kept) => kept.load(&mut incoming, &plan, &settings, &tell),
                None => load(incoming, &plan, &settings).map(|loaded| (loaded, false)),
            };
            tell(result.map_or_else(Event::Failed, |(loaded, saved)| Event::Loaded(Box::new(loaded), saved)));
        })?;
        Ok(SnapshotLoader {
            bytes: Some(bytes),
            waiting: VecDeque::new(),
            ended: false,
            unfinished,
            events,
            _wanted: wanted,
        })
    }

    /// Loads these bytes.
    pub fn push(&mut self, bytes: impl Into<Bytes>) {
        self.waiting.push_back(bytes.into());
        self.hand_over();
    }

    /// That was all.
    pub fn end(&mut self) {
        self.ended = self.unfinished.is_none();
        self.push(Vec::new());
    }

    /// Has what was kept loaded.
    pub fn go_on(&mut self) {
        if self.unfinished.is_some() {
            self.ended = true;
            self.push(Vec::new());
        }
    }

    /// Deletes the file, if it has not got its name: the node ends, and its threads with it.
    pub fn remove_file(&self) {
        if let Some(path) = &self.unfinished {
            let _ = fs::remove_file(path);
        }
    }

    /// Hands the thread what it has room for.
    pub fn hand_over(&mut self) {
        while let (Some(channel), Some(bytes)) = (&self.bytes, self.waiting.pop_front()) {
            match channel.try_send(bytes) {
                Ok(()) => {}
                Err(TrySendError::Full(bytes)) => return self.waiting.push_front(bytes),
                // The thread has found an error, which it tells.
                Err(TrySendError::Disconnected(_)) => self.waiting.clear(),
            }
        }
        if self.ended && self.waiting.is_empty() {
            self.bytes = None;
        }
    }

    /// Returns whether it has more to do than it should.
    pub fn is_full(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns what has happened, if there is something new.
    pub fn event(&self) -> Option<Event> {
        match self.events.try_recv() {
            Ok(event) => Some(event),
            Err(TryRecvError::Empty) => None,
            Err(TryRecvError::Disconnected) => Some(Event::Failed("the loader's thread died".to_owned())),
        }
    }
}

fn load(blocks: impl Iterator<Item = Bytes>, plan: &Plan, settings: &Settings) -> Result<Loaded, String> {
    let mut pool = Pool::start(plan, settings)?;
    for block in blocks {
        if pool.push(&block)? {
            break;
        }
    }
    pool.finish()
}

/// A snapshot in a file. It goes with this value, unless it got its name.
struct Kept {
    file: Arc<File>,
    spool: Spool,
    /// Whether it is wanted still.
    wanted: Weak<()>,
}

impl Kept {
    fn create(spool: Spool, wanted: Weak<()>) -> io::Result<Kept> {
        let file = File::options().read(true).write(true).create(true).truncate(true).open(&spool.unfinished)?;
        Ok(Kept { file: file.into(), spool, wanted })
    }

    /// Stores the snapshot and loads it. An empty block marks its end, and another that the old data is gone. Also returns whether
    /// the file has replaced the node's RDB file.
    fn load(
        mut self,
        incoming: &mut impl Iterator<Item = Bytes>,
        plan: &Plan,
        settings: &Settings,
        tell: &impl Fn(Event),
    ) -> Result<(Loaded, bool), String> {
        // The old data is deleted only for a snapshot that is intact.
        let strict = Settings { rdb_checksum: true, ..settings.clone() };
        let (loaded, size) = if self.spool.is_node_empty && settings.key_load_delay == 0 {
            RarePath::LoadedWhileReceiving.reached();
            let mut pool = Pool::start(plan, &strict)?;
            let size = self.store(incoming, false, |block| pool.push(block))?;
            (Some(pool.finish()?), size)
        } else {
            let mut splitter = Splitter::new(plan, &strict);
            let size = self.store(incoming, true, |block| splitter.push(block).1.map_err(|error| error.to_string()))?;
            splitter.finish([]).map_err(|error| error.to_string())?;
            (None, size)
        };
        tell(Event::Kept);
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
        progress(size)?;
        let saved = self.give_name().unwrap_or_else(|error| {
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
        let failed = |error: io::Error| format!("cannot write the snapshot to disk: {error}");
        let (mut file, mut size) = (BulkFile::new(self.file.clone(), Policy { syncs: true, is_read_soon }), 0);
        loop {
            let block = incoming.next().ok_or(CANCELLED)?;
            if block.is_empty() {
                return file.finish().and_then(|()| (&*self.file).rewind()).map(|()| size).map_err(failed);
            }
            parse(&block)?;
            file.append(&block).map_err(failed)?;
            size += block.len() as u64;
        }
    }

    fn give_name(&mut self) -> io::Result<bool> {
        let Some(path) = &self.spool.path else { return Ok(false) };
        fs::rename(&self.spool.unfinished, path)?;
        path.parent().map_or(Ok(()), folder::sync)?;
        Ok(true)
    }
}

impl Drop for Kept {
    fn drop(&mut self) {
        // It is not there if it got its name.
        let _ = fs::remove_file(&self.spool.unfinished);
    }
}
