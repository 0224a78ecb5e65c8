//! A reader of a file or stream that comes in pieces of any size.
//!
//! [`push`](Reader::push) bytes, then take items with [`item`](Reader::item) until there are none. What is kept is
//! the record under way: a collection grows element by element, and only a single string waits until it is whole.

use super::checksum::Checksum;
use super::input::{Fault, Input};
use super::shape::{self, Part, Passage};
use super::stream::supplement;
use super::template::Templates;
use super::value::{Builder, Built};
use super::version::{HEADER, Version};
use super::{Error, kind, module_name, opcode};
use crate::base::ids::Db;
use crate::base::limits::SLOTS;
use crate::contract::settings::EncodingLimits;
use crate::data::key::KeyHasher;
use crate::data::types::EncodingConfig;
use crate::data::types::value::Object;
use crate::slot::Slot;
use crate::slot::set::SlotSet;

/// Read bytes that are kept in the buffer before the others are moved down.
const KEPT: usize = 64 * 1024;

/// What a stream consists of.
#[derive(Clone, Debug, PartialEq)]
pub enum Item {
    /// A field about the data as a whole.
    Aux(Vec<u8>, Vec<u8>),
    /// The source of a library of functions.
    Function(Vec<u8>),
    /// A key.
    Record(Record),
    /// A key that was left out, and what it is.
    Skipped(Db, Vec<u8>, String),
    /// All has been read, and the checksum fits.
    End,
}

/// A key with all that belongs to it.
#[derive(Clone, Debug, PartialEq)]
pub struct Record {
    /// The database it is in.
    pub db: Db,
    /// The key.
    pub key: Vec<u8>,
    /// Its value. Empty collections are for the taker to skip, and to tell of.
    pub value: Built,
    /// When it dies, in Unix milliseconds.
    pub deadline: Option<u64>,
    /// Seconds since its last use.
    pub idle: Option<u64>,
    /// How often it was used.
    pub frequency: Option<u8>,
}

/// How much is taken that would otherwise be an error.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leniency {
    /// Versions that are not known are tried (`rdb-version-check`).
    pub any_version: bool,
    /// Keys and records that can't be held here are left out (`rdb-skip-unsupported-keys`).
    pub skips: bool,
}

/// See the module's description.
pub struct Reader {
    limits: EncodingLimits,
    hasher: KeyHasher,
    leniency: Leniency,
    /// Values are only looked at: there are no items for them.
    looks: bool,
    buffer: Vec<u8>,
    /// How much of the buffer was read.
    read: usize,
    /// How long the buffer must be before trying again makes sense.
    wanted: usize,
    checksum: Checksum,
    check: bool,
    version: Version,
    state: State,
    templates: Templates,
    /// The slots of all import records so far.
    imports: Box<SlotSet>,
    db: Db,
    /// What was said about the next key.
    deadline: Option<u64>,
    idle: Option<u64>,
    frequency: Option<u8>,
    supplement: Option<Vec<u8>>,
    total: u64,
}

enum State {
    Header,
    Opcode,
    Value(Vec<u8>, Builder),
    /// Something that nothing is made of, and the item that tells of it.
    Passing(Passage, Option<Item>),
    Checksum,
    Ended,
}

impl Reader {
    /// A reader. Collections are given the encodings that `limits` say, and `hasher`; `check` tells whether the checksum
    /// matters (`rdbchecksum`).
    pub fn new(limits: EncodingLimits, hasher: KeyHasher, check: bool) -> Reader {
        Reader {
            limits,
            hasher,
            leniency: Leniency::default(),
            looks: false,
            buffer: Vec::new(),
            read: 0,
            wanted: 0,
            checksum: Checksum::default(),
            check,
            version: Version(0),
            state: State::Header,
            templates: Templates::default(),
            imports: Box::default(),
            db: Db(0),
            deadline: None,
            idle: None,
            frequency: None,
            supplement: None,
            total: 0,
        }
    }

    /// The same, which takes what `leniency` says.
    pub fn lenient(mut self, leniency: Leniency) -> Reader {
        self.leniency = leniency;
        self
    }

    /// The same, which makes no values: it only looks whether all could be read.
    pub fn looking(mut self) -> Reader {
        self.looks = true;
        self
    }

    /// Takes the next bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        if self.read == self.buffer.len() || self.read > KEPT {
            self.buffer.drain(..self.read);
            self.wanted = self.wanted.saturating_sub(self.read);
            self.read = 0;
        }
        self.buffer.extend_from_slice(bytes);
    }

    /// Takes the next bytes, without a copy if all before them were read.
    pub fn push_owned(&mut self, bytes: Vec<u8>) {
        if self.read < self.buffer.len() {
            return self.push(&bytes);
        }
        (self.buffer, self.wanted, self.read) = (bytes, self.wanted.saturating_sub(self.read), 0);
    }

    /// The next item; none: more bytes are needed. After an error or the end there is nothing more to ask for.
    pub fn item(&mut self) -> Result<Option<Item>, Error> {
        loop {
            if self.buffer.len() < self.wanted || self.is_ended() {
                return Ok(None);
            }
            let buffer = std::mem::take(&mut self.buffer);
            let mut input = Input::new(&buffer[self.read..]);
            let result = self.step(&mut input);
            let end = self.read + input.position();
            // The checksum covers all but itself.
            if self.check && !self.is_ended() {
                self.checksum.update(&buffer[self.read..end]);
            }
            (self.buffer, self.total) = (buffer, self.total + (end - self.read) as u64);
            let start = std::mem::replace(&mut self.read, end);
            match result {
                Ok(Some(item)) => return Ok(Some(item)),
                Ok(None) => {}
                Err(Fault::Short(needed)) => {
                    self.wanted = start.saturating_add(needed);
                    return Ok(None);
                }
                Err(Fault::Bad(error)) => return Err(error),
            }
        }
    }

    /// Bytes read so far.
    pub fn position(&self) -> u64 {
        self.total
    }

    /// Returns whether the end was read.
    pub fn is_ended(&self) -> bool {
        matches!(self.state, State::Ended)
    }

    /// Returns what came after the end.
    pub fn rest(&self) -> &[u8] {
        &self.buffer[self.read..]
    }

    /// Reads one thing. When the input is too short for it, the position is where it is to be tried again.
    fn step(&mut self, input: &mut Input<'_>) -> Result<Option<Item>, Fault> {
        let start = input.position();
        let result = match &mut self.state {
            State::Value(_, builder) => {
                let encoding = EncodingConfig { limits: &self.limits, hasher: self.hasher };
                let mut built = builder.read(input, &self.templates, encoding)?;
                if let (Some(value), Built::Value(Object::Stream(stream))) = (self.supplement.take(), &mut built) {
                    supplement::apply(stream, &value)?;
                }
                return Ok(self.record(built).filter(|_| !self.looks));
            }
            State::Passing(passage, item) => {
                passage.read(input)?;
                let item = item.take();
                self.state = State::Opcode;
                return Ok(item);
            }
            State::Header => self.header(input),
            State::Opcode => self.opcode(input),
            State::Checksum => self.end(input),
            State::Ended => Ok(None),
        };
        if result.is_err() {
            input.rewind(start);
        }
        result
    }

    fn header(&mut self, input: &mut Input<'_>) -> Result<Option<Item>, Fault> {
        self.version = Version::of_header(input.take(HEADER)?, self.leniency.any_version)?;
        self.state = State::Opcode;
        Ok(None)
    }

    fn opcode(&mut self, input: &mut Input<'_>) -> Result<Option<Item>, Fault> {
        match input.byte()? {
            opcode::AUX => match (input.string()?.into_owned(), input.string()?.into_owned()) {
                (name, value) if name == supplement::NAME => self.supplement = Some(value),
                (name, value) => return Ok(Some(Item::Aux(name, value))),
            },
            opcode::FUNCTION2 => return Ok(Some(Item::Function(input.string()?.into_owned()))),
            opcode::FUNCTION => return Err(Error::Corrupt("Pre-release function format not supported.").into()),
            opcode::MODULE_AUX => {
                let module = module_name(input.length()?);
                self.pass_or(Error::Module(module), &[Part::Marked])?;
            }
            opcode::KEY_META if !self.version.is_valkey() => {
                let error = Error::Corrupt("The RDB file contains what modules have attached to keys");
                self.pass_or(error, &[Part::Each(&[Part::Bytes(4), Part::Marked])])?;
            }
            opcode::SLOT_IMPORT if self.version.is_valkey() => return self.slot_import(input).map(Some),
            opcode::HASH_TEMPLATE if !self.version.is_valkey() => self.templates.define(input)?,
            opcode::SLOT_INFO => _ = (input.length()?, input.length()?, input.length()?),
            opcode::DEADLINE_SECONDS => {
                let seconds = i32::from_le_bytes(input.array()?);
                self.deadline = Some(u64::try_from(seconds).unwrap_or(0) * 1000);
            }
            opcode::DEADLINE_MS => {
                let deadline = i64::from_le_bytes(input.array()?);
                // -1 is how Redis says that there is none; what is before the epoch is past in any case.
                self.deadline = (deadline != -1).then_some(u64::try_from(deadline).unwrap_or(0));
            }
            opcode::FREQ => self.frequency = Some(input.byte()?),
            opcode::IDLE => self.idle = Some(input.length()?),
            opcode::SELECT_DB => {
                self.db = u32::try_from(input.length()?)
                    .map(Db)
                    .map_err(|_| Error::Corrupt("a database beyond all bounds"))?;
            }
            opcode::RESIZE_DB => _ = (input.length()?, input.length()?),
            opcode::END => {
                self.state = if self.version.ends_with_checksum() { State::Checksum } else { State::Ended };
                return Ok(self.is_ended().then_some(Item::End));
            }
            byte => {
                let (kind, key) = (kind::of(byte, self.version), input.string()?.into_owned());
                self.state = self.value(kind, key, input)?;
            }
        }
        Ok(None)
    }

    /// Reads a job name and its slot ranges. Returns the auxiliary field in which coreslot records the same.
    fn slot_import(&mut self, input: &mut Input<'_>) -> Result<Item, Fault> {
        input.string()?;
        let mut total = 0;
        for _ in 0..input.length()? {
            let (first, last) = (input.length()?, input.length()?);
            if first > last || last >= SLOTS as u64 || total + (last - first) >= SLOTS as u64 {
                return Err(Error::Corrupt("invalid slot range in a slot import record").into());
            }
            total += last - first + 1;
            (first as u16..=last as u16).filter_map(Slot::new).for_each(|slot| _ = self.imports.insert(slot));
        }
        Ok(Item::Aux(b"slot-imports".to_vec(), self.imports.to_string().into_bytes()))
    }

    /// Returns what is to be done with a value in the form `kind`.
    fn value(&mut self, kind: u8, key: Vec<u8>, input: &mut Input<'_>) -> Result<State, Fault> {
        let db = self.db;
        match (unsupported(kind, input)?, shape::of(kind)) {
            (Some(what), Some(parts)) if self.leniency.skips => {
                (self.deadline, self.idle, self.frequency) = (None, None, None);
                Ok(State::Passing(Passage::over(parts), Some(Item::Skipped(db, key, what))))
            }
            (Some(what), _) => Err(Error::Unsupported { db, key, what }.into()),
            (None, Some(parts)) if self.looks => Ok(State::Passing(Passage::over(parts), None)),
            (None, _) => Ok(State::Value(key, Builder::new(kind)?)),
        }
    }

    /// Passes over a record that has no place here, if that is allowed.
    fn pass_or(&mut self, error: Error, parts: &'static [Part]) -> Result<(), Error> {
        if !self.leniency.skips {
            return Err(error);
        }
        self.state = State::Passing(Passage::over(parts), None);
        Ok(())
    }

    fn record(&mut self, value: Built) -> Option<Item> {
        let State::Value(key, _) = std::mem::replace(&mut self.state, State::Opcode) else { return None };
        Some(Item::Record(Record {
            db: self.db,
            key,
            value,
            deadline: self.deadline.take(),
            idle: self.idle.take(),
            frequency: self.frequency.take(),
        }))
    }

    fn end(&mut self, input: &mut Input<'_>) -> Result<Option<Item>, Fault> {
        let (expected, got) = (self.checksum.value(), u64::from_le_bytes(input.array()?));
        // 0 is what is written when no checksum was wanted.
        if self.check && got != 0 && got != expected {
            return Err(Error::Checksum { expected, got }.into());
        }
        self.state = State::Ended;
        Ok(Some(Item::End))
    }
}

/// Returns what a value in the form `kind`, which is next, is called if it can't be held here.
fn unsupported(kind: u8, input: &mut Input<'_>) -> Result<Option<String>, Fault> {
    let start = input.position();
    Ok(match kind {
        kind::ARRAY => Some("an array".into()),
        kind::MODULE | kind::MODULE_2 => {
            let module = module_name(input.length()?);
            input.rewind(start);
            Some(match module.as_str() {
                "vectorset" => "a vector set".into(),
                _ => format!("of the module type '{module}'"),
            })
        }
        _ => None,
    })
}
