//! The records of a snapshot that hold objects without a key.
//!
//! A load returns them all in [`Loaded::functions`](crate::load::Loaded::functions), because that type cannot gain fields. A library is
//! listed as its source code, which starts with `#!`. Another record is listed as a NUL, its field name, a NUL and its value.

use super::input::{Fault, Input};

/// The auxiliary field that holds one RESP command, which defines a search index or an alias.
pub const SEARCH_DEFINITION: &str = "search-definition";

/// The module record in which Redis saves its search indexes. The parser returns it as an auxiliary field of this name.
pub const REDIS_INDEXES: &str = "ft_index0";

/// The module record in which Redis saves its spelling dictionaries, even if there are none.
pub(super) const REDIS_DICTIONARIES: &str = "scdtype00";

/// A record that does not belong to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Record<'a> {
    /// The source code of a function library.
    Library(&'a [u8]),
    /// The value of [`SEARCH_DEFINITION`].
    SearchDefinition(&'a [u8]),
    /// The value of [`REDIS_INDEXES`]: the whole record after its opcode.
    RedisIndexes(&'a [u8]),
}

impl<'a> Record<'a> {
    /// Returns the record that an auxiliary field holds, if any.
    pub fn of_aux(name: &[u8], value: &'a [u8]) -> Option<Record<'a>> {
        if name == SEARCH_DEFINITION.as_bytes() {
            return Some(Record::SearchDefinition(value));
        }
        (name == REDIS_INDEXES.as_bytes()).then_some(Record::RedisIndexes(value))
    }

    /// Returns the record for an entry of the list that a load returns.
    pub fn of_entry(entry: &'a [u8]) -> Record<'a> {
        let mut parts = entry.splitn(3, |byte| *byte == 0);
        match (parts.next(), parts.next(), parts.next()) {
            (Some([]), Some(name), Some(value)) => Record::of_aux(name, value).unwrap_or(Record::Library(entry)),
            _ => Record::Library(entry),
        }
    }
}

/// Returns the entry of a load's list for an auxiliary field, if that holds a record.
pub(crate) fn entry_of_aux(name: &[u8], value: &[u8]) -> Option<Vec<u8>> {
    Record::of_aux(name, value).map(|_| [&[0], name, &[0], value].concat())
}

/// Reads the body of a module record, and returns whether it is empty: it has only its position in the file, and perhaps a count of 0.
pub(super) fn is_empty_module_record(input: &mut Input<'_>) -> Result<bool, Fault> {
    const END: u64 = 0;
    const UNSIGNED: u64 = 2;
    if input.length()? != UNSIGNED {
        return Ok(false);
    }
    input.length()?;
    Ok(match input.length()? {
        END => true,
        UNSIGNED => input.length()? == 0 && input.length()? == END,
        _ => false,
    })
}
