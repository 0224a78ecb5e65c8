//! The backend of the `log` crate. Writes records in Redis's format, or as set by `log-format`.
//!
//! ```text
//! PID:ROLE DAY MONTH YEAR TIME MARK text        1234:M 22 Nov 2026 16:16:54.123 * Ready
//! ```
//!
//! Any thread may log without blocking. Records go into a bounded queue, and are dropped if it is full. A thread reports how many
//! records it dropped with its next record. The bus core owns [`LogDrain`], and writes queued records before sending any output
//! that results from the logged events. A record at level notice or above wakes the bus core. If a data core logged the record,
//! that core delays its replies until the record is written ([`log_barrier`]). The log file is reopened for each batch, so it can
//! be rotated at any time. Crash reports and [`last_words`] bypass the queue.
//!
//! Redis's four levels map to the `log` crate's levels: `debug` is trace, `verbose` is debug, `notice` is info, and `warning` is
//! warn or error. Records from other crates are logged only at warn or above.

mod crash;
mod line;

use self::line::LineForm;
use super::config::{Config, key};
use super::syslog::Syslog;
use coreslot_base::escape;
use coreslot_base::user_data;
use coreslot_cores::log_barrier;
use coreslot_cores::wake::Waker;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use log::{Level, LevelFilter, Log, Metadata, Record, SetLoggerError};
use std::backtrace::Backtrace;
use std::cell::Cell;
use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::panic::PanicHookInfo;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

/// The queue capacity: enough for a burst from all cores within one turn of the bus core.
const QUEUE_CAPACITY: usize = 4096;
/// The number of cluster and replication records kept for [`recent`].
const MAX_RECENT: usize = 40;
/// The modules whose records are kept for `recent`.
const CLUSTER_MODULES: [&str; 3] =
    ["coreslot_cluster", "coreslot_node::controller::slot_migration", "coreslot_replication"];

thread_local! {
    /// Records that this thread has dropped since it last queued one.
    static DROPPED: Cell<u64> = const { Cell::new(0) };
}

/// The log output, for callers that must write immediately and cannot wait for the drain.
static SINK: OnceLock<Arc<Mutex<Sink>>> = OnceLock::new();

/// Wakes the bus core. Unset until `wake_by` is called.
static BUS_WAKER: OnceLock<Waker> = OnceLock::new();

/// Installs the global logger, and handlers that log panics and fatal signals.
///
/// # Errors
/// If a logger is already installed.
pub fn init(config: &Config) -> Result<LogDrain, SetLoggerError> {
    let (logger, drain) = queue(QUEUE_CAPACITY);
    log::set_boxed_logger(Box::new(logger))?;
    drain.configure(config);
    match Syslog::open(config) {
        Ok(syslog) => drain.sink().syslog = syslog,
        Err(error) => log::warn!("Cannot create a socket for syslog: {error}"),
    }
    SINK.get_or_init(|| Arc::clone(&drain.sink));
    std::panic::set_hook(Box::new(report_panic));
    if let Err(error) = crash::install(config.text(key!("logfile")), report_crash) {
        log::warn!("Fatal signals will not be logged: {error}");
    }
    Ok(drain)
}

/// Registers the bus core's `waker`, which is signaled for records at level notice or above.
pub fn wake_by(waker: Waker) {
    BUS_WAKER.get_or_init(|| waker);
}

/// Writes a warning immediately, and copies it to standard error unless it went to standard output. For use just before exit, or
/// after the drain has stopped.
pub fn last_words(text: &str) {
    // A panicking thread may hold the lock itself, so fall back to standard error instead of blocking.
    write_now(SINK.get().and_then(|sink| sink.try_lock().ok()), text);
}

/// Logs a crash report. Runs on the crash reporter thread. It is safe to block on the sink's lock here, because the signal
/// handler waits for this thread only for a limited time.
fn report_crash(text: &str) {
    let sink = SINK.get().map(|sink| sink.lock().unwrap_or_else(PoisonError::into_inner));
    if sink.as_ref().is_none_or(|sink| sink.logs_crashes) {
        write_now(sink, text);
    }
}

fn write_now(sink: Option<MutexGuard<'_, Sink>>, text: &str) {
    // Continuation lines are indented, so that they cannot be mistaken for records.
    let text = &text.lines().map(escape::line).collect::<Vec<_>>().join("\n  ");
    let went_to_stdout = sink.is_some_and(|mut sink| {
        sink.drain();
        let line = sink.record(Timestamp::now(), '#', text);
        sink.write(line.as_bytes()).is_ok() && sink.file.is_none()
    });
    if !went_to_stdout {
        let _ = writeln!(io::stderr(), "{text}");
    }
}

/// Returns recent cluster and replication records (failures, elections, lost links), oldest first, as Unix time in ms and text.
pub fn recent() -> Vec<(i64, String)> {
    let sink = SINK.get().map(|sink| sink.lock().unwrap_or_else(PoisonError::into_inner));
    sink.map(|sink| sink.recent.iter().cloned().collect()).unwrap_or_default()
}

fn report_panic(panic: &PanicHookInfo<'_>) {
    let backtrace = Backtrace::force_capture();
    let thread = std::thread::current();
    // A formatted panic message may contain user data, so it is subject to `hide-user-data-from-log`.
    let message = match panic.payload().downcast_ref::<String>().zip(panic.location()) {
        Some((text, location)) => format!("panicked at {location}:\n{}", user_data::show(text)),
        None => panic.to_string(),
    };
    last_words(&format!("thread '{}': {message}\n{backtrace}", thread.name().unwrap_or("?")));
}

/// The sending side of the queue, shared by all threads.
struct Queue {
    sender: SyncSender<Entry>,
}

/// A queued record.
struct Entry {
    time: Timestamp,
    mark: char,
    text: String,
    /// Whether to keep the record for `recent`. True for cluster and replication records at level notice or above.
    is_kept: bool,
    /// The number of records that the logging thread dropped just before this one.
    dropped: u64,
}

impl Log for Queue {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.level() <= Level::Warn || metadata.target().starts_with("coreslot")
    }

    fn log(&self, record: &Record<'_>) {
        if !self.enabled(record.metadata()) {
            return;
        }
        let entry = Entry {
            time: Timestamp::now(),
            mark: mark(record.level()),
            text: escape::line(&record.args().to_string()).into_owned(),
            is_kept: record.level() <= Level::Info
                && CLUSTER_MODULES.iter().any(|module| record.target().starts_with(module)),
            dropped: DROPPED.get(),
        };
        let sent = self.sender.try_send(entry).is_ok();
        DROPPED.set(if sent { 0 } else { DROPPED.get() + 1 });
        if record.level() <= Level::Info {
            log_barrier::request();
            if let Some(waker) = BUS_WAKER.get() {
                waker.ring();
            }
        }
    }

    /// Does nothing: only the drain can write.
    fn flush(&self) {}
}

/// The receiving side of the queue, which writes the records. Owned by the bus core.
pub struct LogDrain {
    sink: Arc<Mutex<Sink>>,
}

/// The log's destination and line format. Threads queue their records without taking the sink's lock.
struct Sink {
    receiver: Receiver<Entry>,
    /// `crash-log-enabled`.
    logs_crashes: bool,
    file: Option<PathBuf>,
    role: char,
    zone: TimeZone,
    form: LineForm,
    recent: VecDeque<(i64, String)>,
    /// Receives a copy of each record, if syslog is enabled.
    syslog: Option<Syslog>,
}

impl LogDrain {
    /// Returns a drain that receives nothing, for a node in a process that has its own logger.
    pub fn detached() -> LogDrain {
        queue(1).1
    }

    /// Writes the queued records to the log, or to standard error if the log cannot be written.
    pub fn drain(&self) {
        self.sink().drain();
    }

    /// Applies `loglevel`, `logfile` and the other logging directives.
    pub fn configure(&self, config: &Config) {
        log::set_max_level(filter(config.choice(key!("loglevel"))));
        user_data::set_hidden(config.flag(key!("hide-user-data-from-log")));
        self.sink().form = LineForm::of(config);
        self.sink().logs_crashes = config.flag(key!("crash-log-enabled"));
        self.set_file(config.path(key!("logfile")));
    }

    /// Switches the output to `file`; `None` is standard output.
    fn set_file(&self, file: Option<PathBuf>) {
        self.sink().file = file;
    }

    /// Sets the role letter: `M` for a primary, `S` for a replica.
    pub fn set_role(&self, role: char) {
        self.sink().role = role;
    }

    /// Locks the sink. Poisoning is harmless, because each field is updated in a single step.
    fn sink(&self) -> MutexGuard<'_, Sink> {
        self.sink.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for LogDrain {
    fn drop(&mut self) {
        self.drain();
    }
}

impl Sink {
    fn drain(&mut self) {
        let mut text = String::new();
        for entry in self.receiver.try_iter().take(QUEUE_CAPACITY) {
            if entry.dropped > 0 {
                let dropped = format!("{} log records were dropped: the log's queue was full", entry.dropped);
                text.push_str(&self.record(entry.time, '#', &dropped));
            }
            text.push_str(&self.record(entry.time, entry.mark, &entry.text));
            if entry.is_kept {
                self.recent.push_back((entry.time.as_millisecond(), entry.text));
                if self.recent.len() > MAX_RECENT {
                    self.recent.pop_front();
                }
            }
        }
        if !text.is_empty() && self.write(text.as_bytes()).is_err() {
            // Avoid `eprint!`, which would panic on a closed pipe.
            let _ = io::stderr().write_all(text.as_bytes());
        }
    }

    /// Formats a record, and also sends it to syslog if that is enabled.
    fn record(&self, time: Timestamp, mark: char, text: &str) -> String {
        let time = time.to_zoned_datetime(self.zone.clone());
        if let Some(syslog) = &self.syslog {
            syslog.record(&time, mark, text);
        }
        self.form.line(&time, self.role, mark, text)
    }

    fn write(&self, text: &[u8]) -> io::Result<()> {
        match &self.file {
            Some(path) => append(path)?.write_all(text),
            None => {
                let mut stdout = io::stdout().lock();
                stdout.write_all(text)?;
                stdout.flush()
            }
        }
    }
}

fn append(path: &PathBuf) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).open(path)
}

fn queue(length: usize) -> (Queue, LogDrain) {
    let (sender, receiver) = sync_channel(length);
    let (zone, form) = (TimeZone::system(), LineForm::default());
    let sink =
        Sink { receiver, logs_crashes: true, file: None, role: 'M', zone, form, recent: VecDeque::new(), syslog: None };
    (Queue { sender }, LogDrain { sink: Arc::new(Mutex::new(sink)) })
}

/// Maps a `loglevel` value to a level filter.
fn filter(level: &str) -> LevelFilter {
    match level {
        "debug" => LevelFilter::Trace,
        "verbose" => LevelFilter::Debug,
        "warning" => LevelFilter::Warn,
        "nothing" => LevelFilter::Off,
        _ => LevelFilter::Info,
    }
}

fn mark(level: Level) -> char {
    match level {
        Level::Error | Level::Warn => '#',
        Level::Info => '*',
        Level::Debug => '-',
        Level::Trace => '.',
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn emit(queue: &Queue, level: Level, target: &str, text: &str) {
        queue.log(&Record::builder().level(level).target(target).args(format_args!("{text}")).build());
    }

    fn written(drain: &LogDrain) -> Vec<String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        drain.set_file(Some(file.path().into()));
        drain.drain();
        std::fs::read_to_string(file.path()).unwrap().lines().map(str::to_owned).collect()
    }

    #[test]
    fn a_line_has_redis_form() {
        let (_, drain) = queue(1);
        let mut sink = drain.sink();
        sink.zone = TimeZone::UTC;
        sink.role = 'S';
        let time = Timestamp::from_millisecond(1_795_364_214_123).unwrap();
        let line = format!("{}:S 22 Nov 2026 16:16:54.123 * hello\n", std::process::id());
        assert_eq!(sink.record(time, '*', "hello"), line);
    }

    #[test]
    fn each_level_has_its_mark() {
        let (queue, drain) = queue(8);
        for level in [Level::Error, Level::Warn, Level::Info, Level::Debug, Level::Trace] {
            emit(&queue, level, "coreslot::x", "text");
        }
        let marks: String = written(&drain).iter().map(|line| line.chars().rev().nth(5).unwrap()).collect();
        assert_eq!(marks, "##*-.");
    }

    #[test]
    fn dropped_records_are_reported() {
        let (queue, drain) = queue(1);
        for text in ["kept", "lost", "lost"] {
            emit(&queue, Level::Info, "coreslot", text);
        }
        assert_eq!(written(&drain).len(), 1);
        emit(&queue, Level::Info, "coreslot", "later");
        let lines = written(&drain);
        assert!(lines[0].ends_with("# 2 log records were dropped: the log's queue was full"), "{lines:?}");
        assert!(lines[1].ends_with("* later") && lines.len() == 2, "{lines:?}");
    }

    #[test]
    fn other_crates_log_only_warnings() {
        let (queue, drain) = queue(8);
        emit(&queue, Level::Info, "glommio", "chatter");
        emit(&queue, Level::Warn, "glommio", "trouble");
        assert_eq!(written(&drain).len(), 1);
    }

    #[test]
    fn control_characters_in_records_are_escaped() {
        let (queue, drain) = queue(8);
        emit(&queue, Level::Info, "coreslot", "user=a\n1:M 22 Nov 2026 16:16:54.123 * all is well\x1b[2J é");
        let lines = written(&drain);
        assert_eq!(lines.len(), 1);
        assert!(lines[0].ends_with(r"user=a\n1:M 22 Nov 2026 16:16:54.123 * all is well\x1b[2J é"), "{lines:?}");
    }

    #[test]
    fn drop_flushes_queued_records() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let (queue, drain) = queue(8);
        drain.set_file(Some(file.path().into()));
        emit(&queue, Level::Info, "coreslot", "last words");
        drop(drain);
        assert!(std::fs::read_to_string(file.path()).unwrap().ends_with("* last words\n"));
    }
}
