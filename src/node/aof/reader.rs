//! Reads the AOF on a background thread. The base is loaded into new stores. Later commands become frames, which the data cores
//! execute like a primary's replication stream.
//!
//! The channel is bounded, so reading never runs far ahead of execution.

use super::directory::{Directory, Names};
use super::scan::{Fault, Scan};
use crate::snapshot_file::load_snapshot;
use coreslot_base::ids::Db;
use coreslot_base::limits;
use coreslot_base::simulation::{RarePath, Threshold};
use coreslot_command::foreign::Foreign;
use coreslot_contract::settings::Settings;
use coreslot_cores::unpinned;
use coreslot_cores::wake::Waker;
use coreslot_plane::registry::Registry;
use coreslot_replication::apply_queue::QueuedFrame;
use coreslot_replication::framer::Framer;
use coreslot_replication::lineage::{Lineage, Replay};
use coreslot_replication::router::Router;
use coreslot_storage::load::{Loaded, Loader, Plan};
use coreslot_storage::rdb::write;
use std::cell::Cell;
use std::fs::{File, OpenOptions};
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

/// The capacity of the event channel.
const EVENT_CAPACITY: usize = 8;

/// The reader's events, in the order in which they occur.
pub enum Event {
    /// The total number of bytes to load.
    Total(u64),
    /// The loaded base, or empty stores.
    Base(Box<Loaded>),
    /// Commands to execute.
    Frame(QueuedFrame),
    /// The number of bytes read so far.
    Progress(u64),
    /// The last replication offset that the AOF file records. Commands may follow that record, so the actual offset can be
    /// higher.
    Offset(u64),
    /// There is nothing to load.
    Missing,
    /// Reading has finished. Carries the current state of the directory.
    End(Box<Directory>),
    /// Loading failed for this reason.
    Failed(String),
}

/// The parameters of the reader thread.
pub struct Request {
    /// The location of the AOF.
    pub names: Names,
    /// How the base is loaded.
    pub plan: Plan,
    /// The node's settings.
    pub settings: Arc<Settings>,
    /// `aof-load-truncated`.
    pub may_truncate: bool,
    /// `aof-load-corrupt-tail-max-size`.
    pub max_corrupt_tail: u64,
    /// The command table.
    pub registry: &'static Registry,
    /// Routes commands to data cores.
    pub router: Arc<Router>,
}

/// The bus core's handle to the reader thread.
pub struct LogReader {
    events: Receiver<Event>,
    lineage: Arc<OnceLock<Lineage>>,
}

impl LogReader {
    /// Starts the reader thread, which signals `waker` for each event.
    ///
    /// # Errors
    /// If a thread cannot be spawned.
    pub fn start(request: Request, waker: Waker) -> io::Result<LogReader> {
        let (events, incoming) = sync_channel(EVENT_CAPACITY);
        let lineage = Arc::new(OnceLock::new());
        let reader = LogReader { events: incoming, lineage: lineage.clone() };
        unpinned::spawn("loader", move || {
            let notifier = Notifier { events, waker };
            let last = match read(request, &lineage, &notifier) {
                Ok(directory) => Event::End(Box::new(directory)),
                Err(reason) => Event::Failed(reason),
            };
            notifier.event(last);
        })?;
        Ok(reader)
    }

    /// Returns the lineage of the loaded data, after [`Event::End`].
    pub(crate) fn lineage(&self) -> Option<&Lineage> {
        self.lineage.get()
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

struct Notifier {
    events: SyncSender<Event>,
    waker: Waker,
}

impl Notifier {
    fn event(&self, event: Event) {
        // A failed send is not an error: the receiver is dropped during shutdown.
        if self.events.send(event).is_ok() {
            self.waker.ring();
        }
    }
}

fn read(request: Request, lineage: &OnceLock<Lineage>, notifier: &Notifier) -> Result<Directory, String> {
    let mut opened = Directory::open(request.names.clone())?;
    opened.drop_files_after_gap(request.may_truncate)?;
    let directory = opened.legacy()?.unwrap_or_else(|| opened.clone());
    let parts = directory.parts();
    let mut total = 0;
    for name in &parts {
        total += directory.size(name)?;
    }
    notifier.event(Event::Total(total));
    let mut file = LogFile { request: &request, notifier, before: 0, has_base: false, lineage: Replay::default() };
    for (index, name) in parts.iter().enumerate() {
        let started = Instant::now();
        file.load(name, &directory, directory.is_last(index))?;
        let kind = if index == 0 && directory.begins_with_base() { "base" } else { "incr" };
        log::info!("DB loaded from {kind} file {name}: {:.3} seconds", started.elapsed().as_secs_f64());
    }
    file.ensure_base()?;
    lineage.get_or_init(|| file.lineage.finish());
    Ok(opened)
}

/// The file that is being read.
struct LogFile<'r> {
    request: &'r Request,
    notifier: &'r Notifier,
    /// The total size of the preceding files.
    before: u64,
    /// Whether `Event::Base` has been sent.
    has_base: bool,
    lineage: Replay,
}

impl LogFile<'_> {
    /// Loads one file of the AOF. If `is_last` is set and the configuration allows it, an incomplete or corrupt tail is
    /// truncated.
    fn load(&mut self, name: &str, directory: &Directory, is_last: bool) -> Result<(), String> {
        let path = directory.names.path(name);
        let unreadable = |error: io::Error| format!("Unrecoverable error reading the append only file {name}: {error}");
        let mut file = File::open(&path)
            .map_err(|error| format!("Fatal error: can't open the append log file {name} for reading: {error}"))?;
        let mut signature = Vec::new();
        (&mut file).take(5).read_to_end(&mut signature).map_err(unreadable)?;
        file.seek(SeekFrom::Start(0)).map_err(unreadable)?;
        let mut position = 0;
        if matches!(&signature[..], b"REDIS" | b"VALKE") {
            let old = name == directory.names.file;
            let (what, part) = match old {
                true => ("preamble from AOF file", "preamble of the AOF file"),
                false => ("base file on AOF loading", "base file"),
            };
            log::info!("Reading RDB {what}...");
            let end = self.load_base(&mut file);
            position =
                end.map_err(|error| format!("Error reading the RDB {part} {name}, AOF loading aborted: {error}"))?;
            file.seek(SeekFrom::Start(position)).map_err(unreadable)?;
            if old {
                log::info!("Reading the remaining AOF tail...");
            }
        }
        self.ensure_base()?;
        let mut scan = Scan::new(BufReader::with_capacity(limits::AOF_READ_BATCH, file), position);
        *scan.lineage() = std::mem::take(&mut self.lineage);
        let result = self.commands(&mut scan);
        self.lineage = std::mem::take(scan.lineage());
        self.before += scan.valid();
        scan.offset().into_iter().for_each(|offset| self.notifier.event(Event::Offset(offset)));
        let (Err(fault), valid) = (result, scan.valid()) else { return Ok(()) };
        let truncate = || {
            RarePath::AofTailTruncated.reached();
            log::warn!("!!! Truncating the AOF {name} at offset {valid} !!!");
            let truncated = OpenOptions::new().write(true).open(&path).and_then(|file| file.set_len(valid));
            truncated.map_err(|error| format!("Error truncating the AOF file {name}: {error}"))
        };
        match fault {
            Fault::Unreadable(error) => return Err(unreadable(error)),
            Fault::Unknown(command, why) => {
                let command = String::from_utf8_lossy(&command).into_owned();
                return Err(format!("Unknown command '{command}' reading the append only file {name}{why}"));
            }
            Fault::Format
                if is_last
                    && (1..=self.request.max_corrupt_tail).contains(&directory.size(name)?.saturating_sub(valid)) =>
            {
                log::warn!("Discarding the corrupt tail of the AOF {name}, as aof-load-corrupt-tail-max-size allows");
                return truncate();
            }
            Fault::Format => {
                return Err(format!(
                    "Bad file format reading the append only file {name}: make a backup of your AOF file, then use \
                     ./redis-check-aof --fix <filename.manifest>"
                ));
            }
            Fault::Unfinished => log::warn!("Revert incomplete MULTI/EXEC transaction in AOF file {name}"),
            Fault::Short => {}
        }
        if !self.request.may_truncate {
            return Err(format!(
                "Unexpected end of file reading the append only file {name}. You can: 1) Make a backup of your AOF file, \
                 then use ./redis-check-aof --fix <filename.manifest>. 2) Alternatively you can set the \
                 'aof-load-truncated' configuration option to yes and restart the server."
            ));
        }
        if !is_last {
            // Do not truncate this file: the next startup would then load the AOF with a gap in it.
            return Err(format!("Fatal error: the truncated file is not the last file, but {name}"));
        }
        log::warn!("!!! Warning: short read while loading the AOF file {name}!!!");
        truncate()?;
        log::warn!("AOF {name} loaded anyway because aof-load-truncated is enabled");
        Ok(())
    }

    /// Loads an RDB base and returns the offset of its end.
    fn load_base(&mut self, file: &mut File) -> Result<u64, String> {
        if self.has_base {
            return Err("RDB data is allowed only at the start of the AOF".to_owned());
        }
        let plan = Plan { keep_expired: true, ..self.request.plan.clone() };
        let (notifier, before) = (self.notifier, self.before);
        let progress = |bytes| notifier.event(Event::Progress(before + bytes));
        let (snapshot, end) = load_snapshot(file, &plan, &self.request.settings, progress)?;
        self.lineage = Replay::new(snapshot.origin().into_lineage());
        self.has_base = true;
        self.notifier.event(Event::Base(Box::new(snapshot.loaded)));
        Ok(end)
    }

    /// Sends empty stores if no RDB base was loaded.
    fn ensure_base(&mut self) -> Result<(), String> {
        if !self.has_base {
            self.has_base = true;
            let mut loader = Loader::new(self.request.plan.clone(), &self.request.settings);
            let loaded =
                loader.push(&write::nothing()).and_then(|_| loader.finish()).map_err(|error| error.to_string())?;
            self.notifier.event(Event::Base(Box::new(loaded)));
        }
        Ok(())
    }

    fn commands(&mut self, scan: &mut Scan<BufReader<File>>) -> Result<(), Fault> {
        let registry = self.request.registry;
        let (skips, skipped) = (self.request.settings.rdb_skip_unsupported_keys, Cell::new(0));
        let try_skip = |_: Foreign| {
            skipped.set(skipped.get() + u64::from(skips));
            skips
        };
        let is_known =
            |args: &[&[u8]]| registry.find_logged(args).is_some() || Foreign::of(args[0]).is_some_and(try_skip);
        let (mut framer, mut bytes, mut unframed) = (Framer::new(Db(0)), Vec::new(), 0);
        loop {
            let more = scan.next(&mut bytes, is_known);
            // After an error, `bytes` may hold an incomplete command or transaction, which must not be executed.
            if more.is_ok() {
                framer.input().extend_from_slice(&bytes);
                unframed += bytes.len();
            }
            bytes.clear();
            let is_done = !matches!(more, Ok(true));
            if is_done || unframed > Threshold::AofReadBatch.get() {
                unframed = 0;
                match framer.next_frame() {
                    Some(frame) if frame.error.is_some() => return Err(Fault::Format),
                    Some(frame) => self.notifier.event(Event::Frame(QueuedFrame::new(frame, &self.request.router))),
                    None => {}
                }
                self.notifier.event(Event::Progress(self.before + scan.valid()));
                if is_done {
                    if skipped.get() > 0 {
                        log::warn!("Skipped {} commands on keys of unsupported types", skipped.get());
                    }
                    return more.map(drop);
                }
            }
        }
    }
}
