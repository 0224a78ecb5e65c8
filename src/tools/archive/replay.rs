//! Turns AOFs into snapshots by replaying them on a temporary node, which listens only on a private Unix socket.
//!
//! Replaying directly into the cluster would not be idempotent, and would fail for commands that span slots. To bound memory
//! usage, an AOF is divided by slot into *parts*, which are replayed one at a time.

use super::cut::Aof;
use super::file::DataFile;
use super::flushes::Cut;
use super::no_scratch_space;
use super::renames::Renames;
use super::scratch::Scratch;
use super::units::{self, Unit};
use crate::base::limits::SLOTS;
use crate::data::rdb::partition::Partition;
use crate::node::simple_client::{Reply, SimpleClient, write_command};
use crate::slot::Slot;
use crate::tools::Result;
use crate::tools::commands::{self, Logged};
use crate::tools::progress::{POLL_INTERVAL, Progress};
use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::ops::ControlFlow;
use std::os::fd::AsRawFd;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// Limits the number of parts, because each needs an open file.
const MAX_PARTS: u64 = 512;
const TIMEOUT: Duration = Duration::from_secs(6 * 3600);
const NODE_OPTIONS: &str = "--port 0 --unixsocket socket --appendonly yes --appendfsync no --auto-aof-rewrite-percentage 0 \
    --data-cores 1 --pin-cores no --io-backend epoll --loglevel warning --logfile log --proto-max-bulk-len 4gb --save";

/// Converts AOFs to snapshots in unlinked temporary files.
pub struct Replayer<'a> {
    scratch: Scratch,
    memory: u64,
    renames: &'a Renames,
    progress: Progress,
}

impl<'a> Replayer<'a> {
    /// The parts are sized so that the temporary node needs about `memory` bytes of memory.
    pub fn new(memory: u64, renames: &'a Renames) -> Result<Replayer<'a>> {
        Ok(Replayer { scratch: Scratch::new()?, memory, renames, progress: Progress::start() })
    }

    /// Returns snapshots with the keys at `cut`, and the function libraries at the end of the AOF.
    pub fn replay(&mut self, aof: &mut Aof, cut: &Cut) -> Result<Vec<DataFile>> {
        let (scratch, part_of) = (&self.scratch, assign_parts(aof, self.memory));
        let (count, source) = (part_of.iter().max().map_or(1, |last| last + 1), aof.files[0].name());
        let part_of = Slot::all().zip(part_of).map(|(slot, part)| (!cut.importing.has(slot)).then_some(part)).collect();
        let create = |part: usize| File::create(scratch.path().join(part.to_string())).map(BufWriter::new);
        let files = (0..count).map(create).collect::<std::io::Result<_>>().map_err(no_scratch_space)?;
        Parts { files, part_of }.write(aof, cut, self.renames)?;
        let databases = aof.databases.last().map_or(1, |last| last.saturating_add(1));
        let replay_part = |part: usize| {
            let name = format!("the AOF of {source}, part {} of {count}", part + 1);
            let file = run_node(scratch, part, databases, || self.progress.report(&format!("replaying {name}")));
            let file = file.map_err(|error| {
                let log = fs::read_to_string(scratch.path().join("log")).unwrap_or_default();
                let cause = log.lines().find(|line| line.contains("Cannot apply")).or(log.lines().last());
                format!("cannot replay {name}: {error}. {}", cause.unwrap_or_default())
            })?;
            DataFile::new(name, file)
        };
        (0..count).map(replay_part).collect()
    }
}

/// Returns, for each slot, the index of the part in which it is replayed.
fn assign_parts(aof: &mut Aof, memory: u64) -> Vec<usize> {
    let (groups, mut weights) = (Vec::from_iter((0..SLOTS).map(|slot| aof.group_of(slot))), vec![0; SLOTS]);
    groups.iter().zip(&aof.weights).for_each(|(group, weight)| weights[*group] += weight);
    let (limit, mut part, mut filled) = (memory.max(weights.iter().sum::<u64>() / MAX_PARTS), 0, 0);
    let assign = |weight: u64| {
        if weight > 0 && filled >= limit {
            (part, filled) = (part + 1, 0);
        }
        filled += weight;
        part
    };
    let parts = Vec::from_iter(weights.into_iter().map(assign));
    groups.into_iter().map(|group| parts[group]).collect()
}

/// Splits an AOF into one single-file AOF per part.
struct Parts {
    files: Vec<BufWriter<File>>,
    /// The part of each slot, or `None` if its keys are dropped.
    part_of: Vec<Option<usize>>,
}

impl Parts {
    fn write(mut self, aof: &Aof, cut: &Cut, renames: &Renames) -> Result {
        if aof.preamble > 0 {
            let mut partition = Partition::new(self.files.len(), |slot| self.part_of[slot.index()]);
            aof.files[0].blocks("dividing", |block| {
                for (file, bytes) in
                    self.files.iter_mut().zip(partition.push(block).map_err(|error| error.to_string())?)
                {
                    file.write_all(&bytes).map_err(no_scratch_space)?;
                }
                Ok(if partition.keys().is_ok() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
            })?;
        }
        for (index, file) in aof.files.iter().enumerate() {
            self.append(None, b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n")?;
            units::read(file, aof.start_of(index), true, renames, |unit, start| {
                if let Unit::Commands(bytes) = unit {
                    commands::for_each(bytes, |command| {
                        let is_replayed = (index, start) < cut.position || command.name().starts_with("function|");
                        if is_replayed { self.route(&command) } else { Ok(()) }
                    })?;
                }
                Ok(ControlFlow::Continue(()))
            })?;
        }
        // Other databases are dropped only now, because commands such as MOVE read them.
        for db in aof.databases.iter().filter(|db| cut.databases.as_ref().is_some_and(|kept| !kept.contains(db))) {
            let mut bytes = Vec::new();
            write_command(&mut bytes, &["SELECT", &db.to_string()]);
            write_command(&mut bytes, &["FLUSHDB"]);
            self.append(None, &bytes)?;
        }
        self.files.iter_mut().try_for_each(Write::flush).map_err(no_scratch_space)
    }

    fn route(&mut self, command: &Logged<'_>) -> Result {
        match command.independent_keys() {
            Some(mut keys) if keys.len() > 1 => keys.try_for_each(|args| {
                let mut bytes = Vec::new();
                write_command(&mut bytes, &[&command.args[..1], args].concat());
                self.append(Some(args[0]), &bytes)
            }),
            // MULTI and EXEC can be dropped, because only complete transactions are read.
            _ if matches!(command.name(), "multi" | "exec") => Ok(()),
            _ => self.append(command.keys().first().copied(), command.bytes),
        }
    }

    /// Appends to the part that holds `key`, or to all parts if there is no key.
    fn append(&mut self, key: Option<&[u8]>, bytes: &[u8]) -> Result {
        let parts = match key.map(|key| self.part_of[Slot::of_key(key).index()]) {
            Some(part) => part.map_or(0..0, |part| part..part + 1),
            None => 0..self.files.len(),
        };
        self.files[parts].iter_mut().try_for_each(|file| file.write_all(bytes)).map_err(no_scratch_space)
    }
}

/// Loads one part on a temporary node, and returns the snapshot that the node saves.
fn run_node(scratch: &Scratch, part: usize, databases: u32, mut report: impl FnMut()) -> Result<File> {
    let path = |name: &str| scratch.path().join(name);
    fs::rename(path(&part.to_string()), path("appendonly.aof")).map_err(no_scratch_space)?;
    let mut command = Command::new(std::env::current_exe().map_err(|error| error.to_string())?);
    command.args(["--databases", &databases.to_string()]).args(NODE_OPTIONS.split_whitespace());
    scratch
        .start(command.env_remove("NOTIFY_SOCKET").stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()))?;
    // Connect through /proc/self/fd, because a socket path is limited to 107 bytes.
    let directory = File::open(scratch.path()).map_err(no_scratch_space)?;
    let (socket, started) = (format!("/proc/self/fd/{}/socket", directory.as_raw_fd()), Instant::now());
    let ask = |args: &[&[u8]]| SimpleClient::connect_unix(socket.as_ref(), TIMEOUT)?.ask(args);
    while !matches!(ask(&[b"DBSIZE"]), Ok(Reply::Number(_))) {
        if !scratch.is_running() || started.elapsed() > TIMEOUT {
            return Err("the temporary node did not load it".into());
        }
        report();
        std::thread::sleep(POLL_INTERVAL);
    }
    if !ask(&[b"INFO", b"stats"]).is_ok_and(|info| info.text().contains("unexpected_error_replies:0\r")) {
        return Err("a command failed".into());
    }
    if !ask(&[b"SAVE"]).is_ok_and(|reply| reply.bytes() == b"OK") {
        return Err(no_scratch_space(std::io::Error::other("SAVE failed")));
    }
    scratch.stop();
    fs::remove_dir_all(path("appendonlydir")).and_then(|()| File::open(path("dump.rdb"))).map_err(no_scratch_space)
}
