//! Says what a data folder holds, and whether it is whole: `coreslot check DIR`. It changes nothing, and holds one key at a time.

use crate::base::ids::Db;
use crate::base::{escape, text_file};
use crate::cluster::nodes_conf::NodesConf;
use crate::contract::settings::EncodingLimits;
use crate::contract::topology::NodeFlags;
use crate::data::key::KeyHasher;
use crate::data::plane::registry::Registry;
use crate::data::rdb::read::{Item, Leniency, Reader, Record};
use crate::node::aof::directory::{Directory, Names};
use crate::node::aof::scan::{Fault, Scan};
use crate::node::config::Config;
use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};
use std::fs::{self, File};
use std::io::{BufReader, ErrorKind, Read, Seek, SeekFrom};
use std::path::Path;

/// Bytes of a snapshot that are read at once.
const PIECE: usize = 1 << 20;

/// What was found.
#[derive(Default)]
pub struct Inspection {
    lines: Vec<String>,
    /// Whether a node can start with it, and has all of it then.
    pub is_whole: bool,
}

impl Display for Inspection {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        self.lines.iter().try_for_each(|line| writeln!(out, "{}", escape::line(line)))
    }
}

/// What became of one file: what it holds, or what is wrong with it.
type Finding = Result<String, String>;

/// Looks at all that a node with this configuration would read at its start.
pub fn inspect(config: &Config, names: Names) -> Inspection {
    let mut inspection = Inspection { lines: vec![config.dir().display().to_string()], is_whole: true };
    let text = |name: &str| String::from_utf8_lossy(config.text(name)).into_owned();
    inspection.add(config.dir(), &text("dbfilename"), snapshot);
    inspection.add_log(names);
    inspection.add(config.dir(), &text("cluster-config-file"), nodes);
    if inspection.lines.len() == 1 {
        inspection.lines.push("  no data files: a node would start empty".into());
    }
    let verdict = if inspection.is_whole { "All files are valid." } else { "Some files are damaged: see above." };
    inspection.lines.push(verdict.into());
    inspection
}

impl Inspection {
    /// Looks at a file, if it is there.
    fn add(&mut self, folder: &Path, name: &str, look: impl FnOnce(&Path) -> Finding) {
        let path = folder.join(name);
        match fs::metadata(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => self.tell(name, 0, Err(error.to_string())),
            Ok(found) => self.tell(name, found.len(), look(&path)),
        }
    }

    fn tell(&mut self, name: &str, size: u64, finding: Finding) {
        self.is_whole &= finding.is_ok();
        let text = finding.unwrap_or_else(|fault| format!("DAMAGED: {fault}"));
        self.lines.push(format!("  {name:<44} {size:>13} bytes   {text}"));
    }

    /// Looks at the append-only log.
    fn add_log(&mut self, names: Names) {
        let directory = match Directory::open(names.clone()) {
            Ok(directory) => directory,
            Err(fault) => return self.tell(&names.folder, 0, Err(fault)),
        };
        let registry = Registry::new();
        // Redis before 7.0 had a single file, which the first start takes over.
        self.add(&names.dir, &names.file, |path| log_file(path, &registry, true));
        let parts = directory.parts();
        for (index, part) in parts.iter().enumerate() {
            let is_last = directory.is_last(index);
            let path = names.path(part);
            let size = fs::metadata(&path).map_or(0, |found| found.len());
            self.tell(&format!("{}/{part}", names.folder), size, log_file(&path, &registry, is_last));
        }
    }
}

/// What a snapshot holds, counted.
#[derive(Default)]
struct Contents {
    version: String,
    made: String,
    functions: usize,
    /// Keys by database, and those of them that have a deadline.
    databases: BTreeMap<Db, (u64, u64)>,
    /// Keys that can't be held here.
    skipped: u64,
}

impl Contents {
    fn count(&mut self, item: Item) {
        match item {
            Item::Aux(name, value) => match name.as_slice() {
                b"redis-ver" | b"valkey-ver" => self.version = String::from_utf8_lossy(&value).into_owned(),
                b"ctime" => self.made = time(&value),
                _ => {}
            },
            Item::Function(_) => self.functions += 1,
            Item::Record(Record { db, deadline, .. }) => {
                let (keys, mortal) = self.databases.entry(db).or_default();
                *keys += 1;
                *mortal += u64::from(deadline.is_some());
            }
            Item::Skipped(..) => self.skipped += 1,
            Item::End => {}
        }
    }
}

impl Display for Contents {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        let keys: u64 = self.databases.values().map(|(keys, _)| keys).sum();
        write!(out, "snapshot{} by version {}: {keys} keys", self.made, self.version)?;
        for (db, (keys, mortal)) in &self.databases {
            write!(out, ", db{db}: {keys}, {mortal} with a TTL")?;
        }
        if self.functions > 0 {
            write!(out, ", {} function libraries", self.functions)?;
        }
        if self.skipped > 0 {
            write!(out, "; {} keys of unsupported types (see rdb-skip-unsupported-keys)", self.skipped)?;
        }
        Ok(())
    }
}

/// Writes a Unix time in seconds for a sentence.
fn time(seconds: &[u8]) -> String {
    let seconds = std::str::from_utf8(seconds).ok().and_then(|text| text.parse().ok());
    let time = seconds.and_then(|seconds| jiff::Timestamp::from_second(seconds).ok());
    time.map(|time| format!(" of {}", time.strftime("%Y-%m-%d %H:%M:%S UTC"))).unwrap_or_default()
}

fn snapshot(path: &Path) -> Finding {
    let mut file = File::open(path).map_err(|error| error.to_string())?;
    read_snapshot(&mut file).map(|(contents, _)| contents.to_string())
}

/// Reads a snapshot key by key. Returns what it holds and where it ends.
fn read_snapshot(file: &mut File) -> Result<(Contents, u64), String> {
    let leniency = Leniency { skips: true, ..Leniency::default() };
    let mut reader = Reader::new(EncodingLimits::default(), KeyHasher::new(0), true).lenient(leniency);
    let (mut contents, mut piece) = (Contents::default(), vec![0; PIECE]);
    while !reader.is_ended() {
        let length = file.read(&mut piece).map_err(|error| error.to_string())?;
        if length == 0 {
            return Err(format!("truncated at byte {}", reader.position()));
        }
        reader.push(&piece[..length]);
        while let Some(item) = reader.item().map_err(|error| format!("{error} (about byte {})", reader.position()))? {
            let is_end = item == Item::End;
            contents.count(item);
            if is_end {
                break;
            }
        }
    }
    Ok((contents, reader.position()))
}

/// Looks at a file of the append-only log, which may begin with a snapshot. Only the last one may end in the midst of a command.
fn log_file(path: &Path, registry: &Registry, is_last: bool) -> Finding {
    let mut file = File::open(path).map_err(|error| error.to_string())?;
    let mut signature = Vec::new();
    Read::by_ref(&mut file).take(5).read_to_end(&mut signature).map_err(|error| error.to_string())?;
    file.rewind().map_err(|error| error.to_string())?;
    let (mut told, mut position) = (String::new(), 0);
    if matches!(signature.as_slice(), b"REDIS" | b"VALKE") {
        let (contents, end) = read_snapshot(&mut file)?;
        (told, position) = (contents.to_string(), end);
    }
    let size = file.seek(SeekFrom::End(0)).map_err(|error| error.to_string())?;
    if position == size && position > 0 {
        return Ok(told);
    }
    file.seek(SeekFrom::Start(position)).map_err(|error| error.to_string())?;
    let mut scan = Scan::new(BufReader::new(file), position);
    let (mut unit, mut units) = (Vec::new(), 0);
    let ended = loop {
        unit.clear();
        match scan.next(&mut unit, |words| registry.find_logged(words).is_some()) {
            Ok(true) => units += 1,
            Ok(false) => break Ok(()),
            Err(fault) => break Err(fault),
        }
    };
    let told = format!("{told}{}{units} commands and transactions", if told.is_empty() { "" } else { ", then " });
    let valid = scan.valid();
    match ended {
        Ok(()) => Ok(told),
        Err(Fault::Short | Fault::Unfinished) if is_last => Ok(format!(
            "{told}; an incomplete tail of {} bytes is removed at startup (aof-load-truncated)",
            size - valid
        )),
        Err(Fault::Short | Fault::Unfinished) => Err(format!("truncated inside a command, after byte {valid}")),
        Err(Fault::Unknown(name, why)) => {
            Err(format!("unknown command '{}' after byte {valid}{why}", String::from_utf8_lossy(&name).escape_debug()))
        }
        Err(Fault::Format) => Err(format!("invalid data after byte {valid}")),
        Err(Fault::Unreadable(error)) => Err(error.to_string()),
    }
}

/// Looks at nodes.conf.
fn nodes(path: &Path) -> Finding {
    let text = text_file::read_to_string(path).map_err(|error| error.to_string())?;
    if text.is_empty() {
        return Ok("empty: the node starts with a new ID".into());
    }
    let conf = NodesConf::parse(&text).map_err(|error| error.to_string())?;
    let myself = conf.nodes.iter().find(|node| node.flags.any(NodeFlags::MYSELF));
    let myself = myself.ok_or("no line has the myself flag")?;
    let slots: usize = myself.slots.iter().map(|(first, last)| last.index() + 1 - first.index()).sum();
    let role = match &myself.replicaof {
        Some(primary) => format!("a replica of {primary}"),
        None => format!("a primary with {slots} slots"),
    };
    Ok(format!("node {}, {role}, in a cluster of {}", myself.id, conf.nodes.len()))
}
