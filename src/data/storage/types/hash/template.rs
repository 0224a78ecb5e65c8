//! Reads the compact hashes of Redis 8.10 (RDB 15) into ordinary hashes.
//!
//! A template is a list of field names. An RDB file defines each template once, and its hashes refer to the template by ID. A
//! DUMP payload includes the field names inline.
//!
//! ```text
//! opcode 242  ID, count, names
//! type 29     fields, listpack(unused ID, values)
//! type 30     listpack(ID, values)
//! type 31     fields, values
//! type 32     ID, values
//!
//! fields      either (0, listpack(names)) or (1, count, names)
//! ```

use crate::codec::input::{Fault, Input};
use crate::codec::{Error, kind};
use crate::types::EncodingConfig;
use crate::types::hash::Hash;
use crate::types::listpack::{Entry, Listpack};
use std::collections::BTreeMap;
use std::sync::Arc;

type Fields = Arc<[Vec<u8>]>;

/// The templates that a file has defined so far.
#[derive(Default)]
pub struct Templates(BTreeMap<u64, Fields>);

impl Templates {
    /// Reads and stores the definition of one template.
    pub fn define(&mut self, input: &mut Input<'_>) -> Result<(), Fault> {
        match self.0.insert(input.length()?, counted_fields(input)?) {
            None => Ok(()),
            Some(_) => Err(Error::Corrupt("Duplicate hash template ID").into()),
        }
    }

    fn get(&self, id: Option<u64>) -> Result<Fields, Error> {
        id.and_then(|id| self.0.get(&id)).cloned().ok_or(Error::Corrupt("Unknown hash template ID"))
    }
}

/// A partly read compact hash.
#[derive(Default)]
pub struct Builder {
    fields: Option<Fields>,
    hash: Hash,
}

impl Builder {
    /// Reads the next part of the hash: its template, one value, or a listpack of all values. Returns the hash once it is
    /// complete.
    pub fn part(
        &mut self,
        kind: u8,
        input: &mut Input<'_>,
        templates: &Templates,
        encoding: EncodingConfig<'_>,
    ) -> Result<Option<Hash>, Fault> {
        match (kind, &self.fields) {
            (kind::HASH_TEMPLATE_LISTPACK | kind::HASH_TEMPLATE_ARRAY, None) => {
                self.fields = Some(inline_fields(input)?)
            }
            (kind::HASH_TEMPLATE_ARRAY_REF, None) => self.fields = Some(templates.get(Some(input.length()?))?),
            (kind::HASH_TEMPLATE_ARRAY | kind::HASH_TEMPLATE_ARRAY_REF, Some(fields)) => {
                match fields.get(self.hash.len()) {
                    Some(field) => insert(&mut self.hash, field, &input.string()?, encoding)?,
                    None => return Ok(Some(std::mem::take(&mut self.hash))),
                }
            }
            (_, fields) => {
                let pack = Listpack::from_rdb(input.string()?.into_owned())?;
                let mut entries = pack.iter();
                let id = entries.next().and_then(Entry::as_int).and_then(|id| u64::try_from(id).ok());
                let fields = fields.clone().map_or_else(|| templates.get(id), Ok)?;
                if pack.len() != fields.len() + 1 {
                    return Err(Error::Corrupt("Hash values do not match their template").into());
                }
                for (field, value) in fields.iter().zip(entries) {
                    insert(&mut self.hash, field, value.text(&mut itoa::Buffer::new()), encoding)?;
                }
                return Ok(Some(std::mem::take(&mut self.hash)));
            }
        }
        Ok(None)
    }
}

fn insert(hash: &mut Hash, field: &[u8], value: &[u8], encoding: EncodingConfig<'_>) -> Result<(), Error> {
    if hash.set(field, value, encoding) { Ok(()) } else { Err(Error::Corrupt("Duplicate hash fields detected")) }
}

fn inline_fields(input: &mut Input<'_>) -> Result<Fields, Fault> {
    match input.length()? {
        0 => non_empty(Listpack::from_rdb(input.string()?.into_owned())?.iter().map(Entry::to_vec).collect()),
        1 => counted_fields(input),
        _ => Err(Error::Corrupt("Unknown format of hash template fields").into()),
    }
}

fn counted_fields(input: &mut Input<'_>) -> Result<Fields, Fault> {
    let mut fields = Vec::new();
    for _ in 0..input.length()? {
        fields.push(input.string()?.into_owned());
    }
    non_empty(fields)
}

fn non_empty(fields: Vec<Vec<u8>>) -> Result<Fields, Fault> {
    if fields.is_empty() { Err(Error::Corrupt("Hash template without fields").into()) } else { Ok(fields.into()) }
}
