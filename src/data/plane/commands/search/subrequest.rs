//! The messages of a search in a cluster.
//!
//! A *subrequest* is the client's own command, with this file's encoding in place of the index's name. So the other node parses the same
//! arguments, and checks the same permissions. It replies with a *report*, as one string.

use super::coverage::Destination;
use coreslot_base::limits::SLOTS;
use coreslot_contract::topology::NodeId;
use coreslot_resp::{Error, Proto};
use coreslot_search::command::Context;
use coreslot_search::wire::{Reader, Write, corrupt};
use coreslot_slot::Slot;
use coreslot_slot::set::SlotSet;

/// The start of a subrequest. The number is the version of all encodings.
const MAGIC: &[u8] = b"\0coreslot errand 1\0";

/// What a subrequest asks for.
#[derive(Clone)]
pub(super) enum Task {
    /// The node's term statistics for a pass.
    Statistics(usize),
    /// Its part of a pass, given the cluster's statistics.
    Part(usize, Vec<u8>),
    /// Its figures for FT.INFO.
    Status,
    /// That it deletes the documents of the index.
    Delete,
    /// That it has adopted these entries of the catalogue, or newer ones.
    Adopt(Vec<u8>),
}

/// What all subrequests of one command have in common.
#[derive(Clone)]
pub(super) struct Subject {
    pub user: Box<[u8]>,
    pub index: Box<[u8]>,
    /// The definition of the index, which the other node must have too.
    pub definition: Vec<u8>,
    pub context: Context,
}

pub(super) struct Subrequest {
    pub subject: Subject,
    pub task: Task,
    pub slots: SlotSet,
    pub is_asking: bool,
    /// The keys that another part has already covered.
    pub excluded: Vec<Box<[u8]>>,
}

/// Returns the error for a client that the other nodes cannot recognize.
pub(super) fn needs_password() -> Error {
    Error::new("NOPERM A search logs in to the other nodes as its client: authenticate with a password")
}

fn put_slots(out: &mut Vec<u8>, slots: &SlotSet) {
    let ranges = slots.ranges();
    out.put_count(ranges.len());
    for (first, last) in ranges {
        out.put_count(first.index() << 16 | last.index());
    }
}

fn read_slots(reader: &mut Reader<'_>) -> Result<SlotSet, Error> {
    let (mut slots, mut next) = (SlotSet::default(), 0);
    for _ in 0..reader.count(SLOTS)? {
        let range = reader.count(u32::MAX as usize)?;
        let (first, last) = ((range >> 16) as u16, range as u16);
        // Ascending ranges bound the work.
        if first < next || last < first || usize::from(last) >= SLOTS {
            return Err(corrupt());
        }
        for slot in (first..=last).filter_map(Slot::new) {
            slots.insert(slot);
        }
        next = last + 1;
    }
    Ok(slots)
}

fn read_keys(reader: &mut Reader<'_>) -> Result<Vec<Box<[u8]>>, Error> {
    reader.list(usize::MAX, |reader| reader.bytes().map(Box::from))
}

impl Subrequest {
    pub fn encode(&self) -> Vec<u8> {
        let (mut out, Subject { user, index, definition, context }) = (MAGIC.to_vec(), &self.subject);
        for bytes in [user, index, &definition[..]] {
            out.put_bytes(bytes);
        }
        out.put_count(context.dialect.into());
        out.put_count((context.proto == Proto::Resp3).into());
        out.put_integer(context.seed);
        let (kind, pass, bytes) = match &self.task {
            Task::Statistics(pass) => (0, *pass, &[][..]),
            Task::Part(pass, statistics) => (1, *pass, &statistics[..]),
            Task::Status => (2, 0, &[][..]),
            Task::Delete => (3, 0, &[][..]),
            Task::Adopt(entries) => (4, 0, &entries[..]),
        };
        out.put_count(kind);
        out.put_count(pass);
        out.put_bytes(bytes);
        put_slots(&mut out, &self.slots);
        out.put_count(self.is_asking.into());
        out.put_list(self.excluded.iter());
        out
    }

    /// Returns `None` if the argument is an ordinary name.
    pub fn decode(argument: &[u8]) -> Option<Result<Subrequest, Error>> {
        argument.strip_prefix(MAGIC).map(|bytes| Subrequest::read(&mut Reader(bytes)))
    }

    fn read(reader: &mut Reader<'_>) -> Result<Subrequest, Error> {
        let (user, index, definition) = (reader.bytes()?.into(), reader.bytes()?.into(), reader.bytes()?.to_vec());
        let dialect = reader.count(4)?.max(1) as u8;
        let proto = if reader.flag()? { Proto::Resp3 } else { Proto::Resp2 };
        let subject = Subject { user, index, definition, context: Context { dialect, proto, seed: reader.integer()? } };
        let task = match (reader.count(4)?, reader.count(1)?, reader.bytes()?.to_vec()) {
            (0, pass, _) => Task::Statistics(pass),
            (1, pass, statistics) => Task::Part(pass, statistics),
            (2, ..) => Task::Status,
            (3, ..) => Task::Delete,
            (.., entries) => Task::Adopt(entries),
        };
        Ok(Subrequest {
            subject,
            task,
            slots: read_slots(reader)?,
            is_asking: reader.flag()?,
            excluded: read_keys(reader)?,
        })
    }
}

/// The start of a report. The result of the task follows it.
#[derive(Default)]
pub(super) struct Report {
    /// The slots that are not finished, and who has them.
    pub redirects: Vec<(Destination, SlotSet)>,
    /// The keys of those slots that the result covers.
    pub seen: Vec<Box<[u8]>>,
}

impl Report {
    pub fn encode(&self, result: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_count(self.redirects.len());
        for ((node, is_asking), slots) in &self.redirects {
            out.put_bytes(node.as_bytes());
            out.put_count((*is_asking).into());
            put_slots(&mut out, slots);
        }
        out.put_list(self.seen.iter());
        out.extend_from_slice(result);
        out
    }

    pub fn read(reader: &mut Reader<'_>) -> Result<Report, Error> {
        let redirects = reader.list(SLOTS, |reader| {
            let node = NodeId::parse(reader.bytes()?).ok_or_else(corrupt)?;
            Ok(((node, reader.flag()?), read_slots(reader)?))
        })?;
        Ok(Report { redirects, seen: read_keys(reader)? })
    }
}
