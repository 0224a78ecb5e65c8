//! Reads the index definitions in Redis's RDB files: the auxiliary record of the module type `ft_index0`.
//!
//! Each definition is translated to the arguments of FT.CREATE, so it passes the same checks as a client's.

use super::describe::Command;
use super::{ELEMENTS, METRICS, Schema};
use crate::args::{self, error, shown, unsupported};
use crate::limits::{MAX_FIELDS, MAX_PREFIXES, MAX_STOP_WORDS};
use crate::words::Language;
use coreslot_resp::Error;
use coreslot_storage::rdb::input::{Fault, Input};

const FIRST_VERSION: u64 = 23;
/// Adds `INDEXALL`.
const VERSION_WITH_INDEX_ALL: u64 = 24;
/// Drops the capacities of vector fields, and adds `EPSILON`.
const VERSION_WITH_EPSILON: u64 = 25;
/// Adds a flag to HNSW fields.
const VERSION_WITH_RERANK: u64 = 27;
const LAST_VERSION: u64 = 27;
const VERSION_BITS: u32 = 10;

/// The tags of a module's values.
mod tag {
    pub const END: u64 = 0;
    pub const UNSIGNED: u64 = 2;
    pub const DOUBLE: u64 = 4;
    pub const STRING: u64 = 5;
}

/// The flags of an index.
mod index_flag {
    pub const OFFSETS: u64 = 0x1;
    pub const FIELDS: u64 = 0x2;
    pub const STOP_WORDS: u64 = 0x8;
    pub const FREQUENCIES: u64 = 0x10;
    pub const HIGHLIGHTS: u64 = 0x40;
    pub const WIDE: u64 = 0x80;
    pub const SYNONYMS: u64 = 0x100;
    pub const TEMPORARY: u64 = 0x200;
}

mod field_type {
    pub const TEXT: u64 = 0x1;
    pub const NUMERIC: u64 = 0x2;
    pub const GEO: u64 = 0x4;
    pub const TAG: u64 = 0x8;
    pub const VECTOR: u64 = 0x10;
    pub const GEOSHAPE: u64 = 0x20;
}

/// The keywords of a field's flags, in an order that FT.CREATE accepts.
const FIELD_FLAGS: [(&str, u64); 8] = [
    ("PHONETIC", 0x8),
    ("NOSTEM", 0x2),
    ("WITHSUFFIXTRIE", 0x40),
    ("INDEXEMPTY", 0x100),
    ("INDEXMISSING", 0x200),
    ("SORTABLE", 0x1),
    ("UNF", 0x20),
    ("NOINDEX", 0x4),
];
const CASE_SENSITIVE: u64 = 0x1;

mod algorithm {
    pub const FLAT: u64 = 0;
    pub const HNSW: u64 = 1;
    /// Is followed by the number of the actual algorithm.
    pub const TIERED: u64 = 2;
    pub const SVS: u64 = 3;
}

/// An index of a file.
#[derive(Clone, Debug, PartialEq)]
pub struct Definition {
    pub schema: Schema,
    pub aliases: Vec<Box<[u8]>>,
}

/// Reads a whole `ft_index0` record, from the module ID that follows its opcode to its end tag.
pub fn read(record: &[u8]) -> Result<Vec<Definition>, Error> {
    let mut input = Input::new(record);
    let version = input.length().map_err(corrupt)? % (1 << VERSION_BITS);
    if !(FIRST_VERSION..=LAST_VERSION).contains(&version) {
        return Err(error(format_args!(
            "Redis's index definitions have version {version}, but only {FIRST_VERSION} to {LAST_VERSION} are supported"
        )));
    }
    let mut reader = Reader { input, version };
    // Says whether the record precedes or follows the keys.
    reader.unsigned()?;
    let mut definitions = Vec::new();
    for _ in 0..reader.unsigned()? {
        let name = reader.name()?;
        definitions.push(reader.definition(&name).map_err(|reason| {
            let reason = reason.to_string();
            let reason = reason.strip_prefix("ERR ").unwrap_or(&reason);
            error(format_args!("Cannot load Redis's index '{}': {reason}", shown(&name)))
        })?);
    }
    reader.expect(tag::END)?;
    Ok(definitions)
}

fn corrupt(_: Fault) -> Error {
    malformed()
}

fn malformed() -> Error {
    error("The record of index definitions is corrupt")
}

/// Every read consumes input or fails, so a false count cannot cause a long loop.
struct Reader<'r> {
    input: Input<'r>,
    version: u64,
}

impl Reader<'_> {
    fn expect(&mut self, tag: u64) -> Result<(), Error> {
        if self.input.length().map_err(corrupt)? == tag { Ok(()) } else { Err(malformed()) }
    }

    fn unsigned(&mut self) -> Result<u64, Error> {
        self.expect(tag::UNSIGNED)?;
        self.input.length().map_err(corrupt)
    }

    fn double(&mut self) -> Result<f64, Error> {
        self.expect(tag::DOUBLE)?;
        self.input.float().map_err(corrupt)
    }

    fn bytes(&mut self) -> Result<Box<[u8]>, Error> {
        self.expect(tag::STRING)?;
        args::name(&self.input.string().map_err(corrupt)?)
    }

    /// Reads a string that may have been saved with its terminating NUL.
    fn name(&mut self) -> Result<Box<[u8]>, Error> {
        let bytes = self.bytes()?;
        Ok(bytes.strip_suffix(b"\0").unwrap_or(&bytes).into())
    }

    fn optional_name(&mut self) -> Result<Option<Box<[u8]>>, Error> {
        if self.unsigned()? == 0 { Ok(None) } else { self.name().map(Some) }
    }

    fn count(&mut self, items: &str, limit: usize) -> Result<u64, Error> {
        let count = self.unsigned()?;
        if count > limit as u64 {
            return Err(error(format_args!("An index is limited to {limit} {items}")));
        }
        Ok(count)
    }

    fn list(&mut self, items: &str, limit: usize, command: &mut Command) -> Result<(), Error> {
        let count = self.count(items, limit)?;
        command.integer(count);
        for _ in 0..count {
            command.push(self.name()?);
        }
        Ok(())
    }

    fn definition(&mut self, name: &[u8]) -> Result<Definition, Error> {
        let flags = self.unsigned()?;
        let has = |flag: u64| flags & flag != 0;
        let mut fields = Command::default();
        for _ in 0..self.count("fields", MAX_FIELDS)? {
            self.field(&mut fields)?;
        }

        let mut command = Command::default();
        command.push(name).push("ON").push(self.name()?);
        self.list("prefixes", MAX_PREFIXES, command.push("PREFIX"))?;
        for option in ["FILTER", "LANGUAGE_FIELD", "SCORE_FIELD", "PAYLOAD_FIELD"] {
            if let Some(value) = self.optional_name()? {
                command.push(option).push(value);
            }
        }
        command.push("SCORE").number(self.double()?);
        command.push("LANGUAGE").push(Language::name_in_redis(self.unsigned()?).ok_or_else(malformed)?);
        if self.version >= VERSION_WITH_INDEX_ALL && self.unsigned()? != 0 {
            command.push("INDEXALL").push("ENABLE");
        }
        if has(index_flag::STOP_WORDS) {
            self.list("stop words", MAX_STOP_WORDS, command.push("STOPWORDS"))?;
        }
        if has(index_flag::SYNONYMS) {
            return Err(unsupported("FT.SYNUPDATE, which gave it synonyms,"));
        }
        let timeout_ms = self.unsigned()?;
        if has(index_flag::TEMPORARY) {
            command.push("TEMPORARY").integer(timeout_ms.div_ceil(1000));
        }
        // SKIPINITIALSCAN is left out, because Redis too indexes all keys of a file.
        command.flags(&[
            ("NOFREQS", !has(index_flag::FREQUENCIES)),
            ("NOFIELDS", !has(index_flag::FIELDS)),
            ("NOOFFSETS", !has(index_flag::OFFSETS)),
            ("NOHL", !has(index_flag::HIGHLIGHTS)),
            ("MAXTEXTFIELDS", has(index_flag::WIDE)),
        ]);
        command.push("SCHEMA");

        let args: Vec<&[u8]> = command.0.iter().chain(&fields.0).map(Vec::as_slice).collect();
        let schema = Schema::parse(&args)?;
        let aliases = (0..self.unsigned()?).map(|_| self.name()).collect::<Result<_, _>>()?;
        Ok(Definition { schema, aliases })
    }

    fn field(&mut self, command: &mut Command) -> Result<(), Error> {
        let name = self.name()?;
        let path = self.optional_name()?;
        command.push(path.as_ref().unwrap_or(&name)).push("AS").push(&name);
        let kind = self.unsigned()?;
        let flags = self.unsigned()?;
        // The position among the sortable fields.
        self.unsigned()?;
        match kind {
            field_type::TEXT => {
                // The position among the TEXT fields.
                self.unsigned()?;
                command.push("TEXT").push("WEIGHT").number(self.double()?);
            }
            field_type::TAG => {
                command.push("TAG").flags(&[("CASESENSITIVE", self.unsigned()? & CASE_SENSITIVE != 0)]);
                let separator = self.name()?;
                if !separator.is_empty() {
                    command.push("SEPARATOR").push(separator);
                }
            }
            field_type::NUMERIC => _ = command.push("NUMERIC"),
            field_type::GEO => _ = command.push("GEO"),
            field_type::VECTOR => self.vector(command.push("VECTOR"))?,
            field_type::GEOSHAPE => return Err(unsupported("GEOSHAPE")),
            _ => return Err(malformed()),
        }
        command.flags(&FIELD_FLAGS.map(|(keyword, flag)| (keyword, flags & flag != 0)));
        Ok(())
    }

    fn vector(&mut self, command: &mut Command) -> Result<(), Error> {
        // The size of a vector in bytes.
        self.unsigned()?;
        let mut algorithm = self.unsigned()?;
        if algorithm == algorithm::TIERED {
            algorithm = self.unsigned()?;
            // A threshold for Redis's background jobs.
            self.unsigned()?;
        }
        let mut parameters = Command::default();
        let element = numbered(&ELEMENTS, self.unsigned()?)?;
        parameters.push("TYPE").push(element).push("DIM").integer(self.unsigned()?);
        parameters.push("DISTANCE_METRIC").push(numbered(&METRICS, self.unsigned()?)?);
        // Says whether the path selects several vectors.
        self.unsigned()?;
        let has_capacity = self.version < VERSION_WITH_EPSILON;
        if has_capacity {
            self.unsigned()?;
        }
        match algorithm {
            algorithm::FLAT => {
                command.push("FLAT");
                if has_capacity {
                    // The size of a block.
                    self.unsigned()?;
                }
            }
            algorithm::HNSW => {
                command.push("HNSW");
                for name in ["M", "EF_CONSTRUCTION", "EF_RUNTIME"] {
                    parameters.push(name).integer(self.unsigned()?);
                }
                // Zero stands for the default.
                let epsilon = if self.version >= VERSION_WITH_EPSILON { self.double()? } else { 0.0 };
                if epsilon != 0.0 {
                    parameters.push("EPSILON").number(epsilon);
                }
                if self.version >= VERSION_WITH_RERANK {
                    self.unsigned()?;
                }
            }
            algorithm::SVS => return Err(unsupported("SVS-VAMANA")),
            _ => return Err(malformed()),
        }
        command.integer(parameters.0.len() as u64).0.append(&mut parameters.0);
        Ok(())
    }
}

fn numbered<T>(table: &[(&'static str, T)], number: u64) -> Result<&'static str, Error> {
    let entry = usize::try_from(number).ok().and_then(|index| table.get(index));
    entry.map(|(keyword, _)| *keyword).ok_or_else(malformed)
}
