//! The grammar of an RDB file, as a state machine that does not buffer its input.

use super::checksum::Checksum;
use super::input::{Fault, Input};
use super::item::{Item, Leniency, Record};
use super::keyless;
use super::shape::{self, Part, Passage};
use super::stream::supplement;
use super::template::Templates;
use super::value::{Builder, Built};
use super::version::{HEADER, Version};
use super::{Error, ModuleId, kind, opcode};
use crate::key::KeyHasher;
use crate::types::EncodingConfig;
use crate::types::value::{Kind, Object, module_decoder};
use coreslot_base::ids::Db;
use coreslot_base::limits::SLOTS;
use coreslot_contract::settings::EncodingLimits;
use coreslot_slot::Slot;
use coreslot_slot::set::SlotSet;

/// Parses one opcode or value per step.
pub(crate) struct Parser {
    limits: EncodingLimits,
    hasher: KeyHasher,
    leniency: Leniency,
    /// Whether values are skipped instead of built.
    skips_values: bool,
    /// The file's checksum, or 0 if it has none.
    trailer: u64,
    version: Version,
    state: State,
    templates: Templates,
    /// The slots listed in the Valkey slot import records read so far.
    imports: Box<SlotSet>,
    db: Db,
    /// The expiry time of the next key. The fields below also apply only to the next key.
    deadline: Option<u64>,
    idle: Option<u64>,
    frequency: Option<u8>,
    supplement: Option<Vec<u8>>,
}

enum State {
    Header,
    Opcode,
    Value(Vec<u8>, Builder),
    /// Skipping data, with the item to return afterwards.
    Skipping(Passage, Option<Item>),
    /// Reading the search indexes of Redis, with the bytes so far.
    Indexes(Passage, Vec<u8>),
    Checksum,
    Ended,
}

/// Which keys an opcode and its operands apply to.
#[derive(Clone, Copy)]
pub(crate) enum Scope {
    /// No key: the opcode describes the file.
    File,
    /// All keys that follow.
    LaterKeys,
    /// Only the next key.
    NextKey,
    /// The opcode starts the record of a key in this slot.
    Key(Slot),
}

impl Parser {
    pub fn new(limits: EncodingLimits, hasher: KeyHasher) -> Parser {
        Parser {
            limits,
            hasher,
            leniency: Leniency::default(),
            skips_values: false,
            trailer: 0,
            version: Version(0),
            state: State::Header,
            templates: Templates::default(),
            imports: Box::default(),
            db: Db(0),
            deadline: None,
            idle: None,
            frequency: None,
            supplement: None,
        }
    }

    pub fn lenient(self, leniency: Leniency) -> Parser {
        Parser { leniency, ..self }
    }

    /// Makes the parser skip values instead of building them, so that it returns no records.
    pub fn looking(self) -> Parser {
        Parser { skips_values: true, ..self }
    }

    /// Returns the selected database.
    pub fn db(&self) -> Db {
        self.db
    }

    pub fn expects_opcode(&self) -> bool {
        matches!(self.state, State::Opcode)
    }

    /// Returns whether the parser has read attributes of the next key, such as its expiry time.
    pub fn has_attributes(&self) -> bool {
        self.deadline.is_some() || self.idle.is_some() || self.frequency.is_some() || self.supplement.is_some()
    }

    /// Returns whether the parser has read all bytes that the checksum covers.
    pub fn is_past_data(&self) -> bool {
        matches!(self.state, State::Checksum | State::Ended)
    }

    pub fn is_ended(&self) -> bool {
        matches!(self.state, State::Ended)
    }

    /// Compares the checksum stored in the file, if there is one, with the computed `checksum`.
    pub fn verify(&self, checksum: &Checksum) -> Result<(), Error> {
        let (expected, got) = (checksum.value(), self.trailer);
        if got == 0 || got == expected { Ok(()) } else { Err(Error::Checksum { expected, got }) }
    }

    /// Returns whether `opcode` introduces module metadata for the next key.
    pub fn is_key_metadata(&self, opcode: u8) -> bool {
        opcode == opcode::KEY_META && !self.version.is_valkey()
    }

    /// Returns the scope of the opcode at the start of `input`.
    pub fn scope(mut input: Input<'_>) -> Result<Scope, Fault> {
        Ok(match input.byte()? {
            opcode::EXPIRETIME_SECONDS | opcode::EXPIRETIME_MS | opcode::FREQ | opcode::IDLE => Scope::NextKey,
            opcode::AUX if *input.string()? == *supplement::NAME => Scope::NextKey,
            opcode::SELECT_DB | opcode::HASH_TEMPLATE => Scope::LaterKeys,
            opcode::FIRST.. => Scope::File,
            _ => Scope::Key(Slot::of_key(&input.string()?)),
        })
    }

    /// Parses one opcode or value. If the input is incomplete, leaves `input` at the position where parsing must resume.
    pub fn step(&mut self, input: &mut Input<'_>) -> Result<Option<Item>, Fault> {
        let start = input.position();
        let result = match &mut self.state {
            State::Value(key, builder) => {
                let encoding = EncodingConfig { limits: &self.limits, hasher: self.hasher };
                let mut built = match builder.read(input, &self.templates, encoding) {
                    // Only module decoders return this error. They do not know the key, so it is supplied here. They stop at the
                    // start of a field, so the rest of the value can be skipped as module data.
                    Err(Fault::Bad(Error::Unsupported { what, .. })) => {
                        let key = std::mem::take(key);
                        self.state = self.skip_key(key, what, Some(&[Part::Marked]))?;
                        return Ok(None);
                    }
                    result => result?,
                };
                if let (Some(value), Built::Value(Object::Stream(stream))) = (self.supplement.take(), &mut built) {
                    supplement::apply(stream, &value)?;
                }
                return Ok(self.record(built).filter(|_| !self.skips_values));
            }
            State::Skipping(passage, item) => {
                passage.read(input)?;
                let item = item.take();
                self.state = State::Opcode;
                return Ok(item);
            }
            State::Indexes(passage, bytes) => {
                let result = passage.read(input);
                bytes.extend_from_slice(&input.consumed()[start..]);
                result?;
                let item = Item::Aux(keyless::REDIS_INDEXES.into(), std::mem::take(bytes));
                self.state = State::Opcode;
                return Ok(Some(item));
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
            opcode::MODULE_AUX => self.module_record(input)?,
            opcode::KEY_META if !self.version.is_valkey() => {
                let error = Error::Corrupt("The RDB file contains key metadata of a module");
                self.skip_or_fail(error, &[Part::Each(&[Part::Bytes(4), Part::Marked])])?;
            }
            opcode::SLOT_IMPORT if self.version.is_valkey() => return self.slot_import(input).map(Some),
            opcode::HASH_TEMPLATE if !self.version.is_valkey() => self.templates.define(input)?,
            opcode::SLOT_INFO => _ = (input.length()?, input.length()?, input.length()?),
            opcode::EXPIRETIME_SECONDS => {
                let seconds = i32::from_le_bytes(input.array()?);
                self.deadline = Some(u64::try_from(seconds).unwrap_or(0) * 1000);
            }
            opcode::EXPIRETIME_MS => self.deadline = input.expiry()?,
            opcode::FREQ => self.frequency = Some(input.byte()?),
            opcode::IDLE => self.idle = Some(input.length()?),
            opcode::SELECT_DB => {
                self.db = u32::try_from(input.length()?)
                    .map(Db)
                    .map_err(|_| Error::Corrupt("a database number is out of range"))?;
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

    /// Starts to read a module's auxiliary record. Only those of Redis's search module are supported.
    fn module_record(&mut self, input: &mut Input<'_>) -> Result<(), Fault> {
        let start = input.position();
        let module = ModuleId(input.length()?).name();
        if module == keyless::REDIS_INDEXES {
            self.state = State::Indexes(Passage::over(&[Part::Marked]), input.consumed()[start..].to_vec());
        } else if module == keyless::REDIS_DICTIONARIES && keyless::is_empty_module_record(&mut input.clone())? {
            self.state = State::Skipping(Passage::over(&[Part::Marked]), None);
        } else {
            self.skip_or_fail(Error::Module(module), &[Part::Marked])?;
        }
        Ok(())
    }

    /// Reads a Valkey slot import record: a job name and its slot ranges. Returns all importing slots so far as coreslot's
    /// equivalent auxiliary field, `slot-imports`.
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

    /// Returns the state that builds or skips a value of type `kind`.
    fn value(&mut self, kind: u8, key: Vec<u8>, input: &mut Input<'_>) -> Result<State, Fault> {
        match (unsupported(kind, input)?, shape::of(kind)) {
            (Some(what), parts) => Ok(self.skip_key(key, what, parts)?),
            (None, Some(parts)) if self.skips_values => Ok(State::Skipping(Passage::over(parts), None)),
            (None, _) => Ok(State::Value(key, Builder::new(kind)?)),
        }
    }

    /// Returns the state that skips the remaining `parts` of an unsupported value, or an error if it cannot be skipped.
    fn skip_key(&mut self, key: Vec<u8>, what: String, parts: Option<&'static [Part]>) -> Result<State, Error> {
        let Some(parts) = parts.filter(|_| self.leniency.skips) else {
            return Err(Error::Unsupported { db: self.db, key, what });
        };
        (self.deadline, self.idle, self.frequency) = (None, None, None);
        Ok(State::Skipping(Passage::over(parts), Some(Item::Skipped(self.db, key, what))))
    }

    /// Skips an unsupported record if skipping is enabled, and otherwise returns `error`.
    fn skip_or_fail(&mut self, error: Error, parts: &'static [Part]) -> Result<(), Error> {
        if !self.leniency.skips {
            return Err(error);
        }
        self.state = State::Skipping(Passage::over(parts), None);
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
        self.trailer = u64::from_le_bytes(input.array()?);
        self.state = State::Ended;
        Ok(Some(Item::End))
    }
}

/// Returns a description of the next value's type if that type is unsupported, and `None` otherwise.
pub(super) fn unsupported(kind: u8, input: &mut Input<'_>) -> Result<Option<String>, Fault> {
    let start = input.position();
    Ok(match kind {
        kind::ARRAY => Some("an array".into()),
        kind::MODULE | kind::MODULE_2 => {
            let id = ModuleId(input.length()?);
            input.rewind(start);
            (kind == kind::MODULE || module_decoder(id).is_none()).then(|| match id.name().as_str() {
                "vectorset" => "a vector set".into(),
                name if Kind::ALL.iter().any(|kind| kind.name() == name) => {
                    format!("in version {} of the encoding '{name}'", id.version())
                }
                name => format!("of the module type '{name}'"),
            })
        }
        _ => None,
    })
}
