//! Loads a snapshot into new stores beside the bus core's thread and the data cores, which go on meanwhile.
//!
//! ```text
//! with a spool:  bytes -> file, whole and sound -> Kept: the old data may go -> new stores -> the file gets its name
//! without:       bytes -> new stores
//! ```
//!
//! The bytes go to the thread over a bounded channel; it rings the bus core's bell when there is room again and when it has
//! something to tell. When the value is dropped the thread ends, and what it had kept or loaded is deleted there.

use super::folder;
use crate::base::simulation::Threshold;
use crate::contract::settings::Settings;
use crate::cores::unpinned;
use crate::cores::wake::Waker;
use crate::data::load::{Loaded, Loader, Plan, leniency};
use crate::data::rdb::check::Check;
use crate::node::snapshot_file::microseconds;
use bytes::Bytes;
use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, Read, Seek, Write};
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, TrySendError, channel, sync_channel};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Bytes after which what was kept so far is synced. Source: Redis 7.0 `REPL_MAX_WRITTEN_BEFORE_FSYNC`.
const SYNC_EVERY: usize = 8 << 20;

/// The file in which a snapshot is kept until it is whole.
pub struct Spool {
    /// Its name until then.
    pub unfinished: PathBuf,
    /// The name that it gets when it was loaded; none: it goes.
    pub path: Option<PathBuf>,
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
            let mut incoming = incoming.iter().enumerate().map(|(count, bytes)| {
                if count % (Threshold::LoadQueue.get() / 2) == 0 {
                    waker.ring();
                }
                bytes
            });
            let (loader, delay) = (Loader::new(plan, &settings), settings.key_load_delay);
            let tell = |event| {
                // Nobody listens any more if the snapshot is not wanted.
                let _ = outgoing.send(event);
                waker.ring();
            };
            let result = match kept {
                Some(kept) => kept.load(&mut incoming, (loader, delay), Check::new(leniency(&settings)), &tell),
                None => load(incoming.map(Ok), loader, delay).map(|loaded| (loaded, false)),
            };
            tell(result.map_or_else(Event::Failed, |(loaded, saved)| Event::Loaded(loaded, saved)));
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

/// Loads what comes; each key takes `delay` µs longer than it needs.
fn load(
    pieces: impl Iterator<Item = io::Result<Bytes>>,
    mut loader: Loader,
    delay: i64,
) -> Result<Box<Loaded>, String> {
    for piece in pieces {
        let before = loader.keys();
        let over = loader.push(&piece.map_err(|error| error.to_string())?).map_err(|error| error.to_string())?;
        let sleep = microseconds((loader.keys() - before) as usize, delay);
        if sleep > 0 {
            std::thread::sleep(Duration::from_micros(sleep));
        }
        if over {
            break;
        }
    }
    loader.finish().map(Box::new).map_err(|error| error.to_string())
}

/// A snapshot in a file. It goes with this value, unless it got its name.
struct Kept {
    file: File,
    spool: Spool,
    /// Whether it is wanted still.
    wanted: Weak<()>,
}

impl Kept {
    fn create(spool: Spool, wanted: Weak<()>) -> io::Result<Kept> {
        let file = File::options().read(true).write(true).create(true).truncate(true).open(&spool.unfinished)?;
        Ok(Kept { file, spool, wanted })
    }

    /// Keeps what comes until an empty piece says that all is there, loads it after the next one, and gives the file its name:
    /// from then on the disk has the new data, before that the old. Returns whether it has the name, too.
    fn load(
        mut self,
        incoming: &mut impl Iterator<Item = Bytes>,
        (loader, delay): (Loader, i64),
        check: Check,
        tell: &impl Fn(Event),
    ) -> Result<(Box<Loaded>, bool), String> {
        let unwanted = || "loading was cancelled".to_owned();
        self.keep(incoming, check)?;
        tell(Event::Kept);
        incoming.next().ok_or_else(unwanted)?;
        let file = &mut self.file;
        let read = std::iter::from_fn(|| {
            let mut piece = vec![0; Threshold::LoadPiece.get()];
            file.read(&mut piece).map(|length| (length > 0).then(|| Bytes::from(piece).slice(..length))).transpose()
        });
        let loaded = load(read, loader, delay)?;
        self.wanted.upgrade().ok_or_else(unwanted)?;
        let saved = self.give_name().unwrap_or_else(|error| {
            log::error!("Cannot replace the local RDB file with the primary's snapshot: {error}");
            false
        });
        Ok((loaded, saved))
    }

    fn keep(&mut self, incoming: &mut impl Iterator<Item = Bytes>, mut check: Check) -> Result<(), String> {
        let failed = |error: io::Error| format!("cannot write the snapshot to disk: {error}");
        let mut unsynced = 0;
        loop {
            let piece = incoming.next().ok_or("loading was cancelled")?;
            if piece.is_empty() {
                break;
            }
            check.push(&piece).map_err(|error| error.to_string())?;
            self.file.write_all(&piece).map_err(failed)?;
            unsynced += piece.len();
            if unsynced > SYNC_EVERY {
                unsynced = 0;
                self.file.sync_data().map_err(failed)?;
            }
        }
        check.finish().map_err(|error| error.to_string())?;
        self.file.sync_all().and_then(|()| self.file.rewind()).map_err(failed)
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
