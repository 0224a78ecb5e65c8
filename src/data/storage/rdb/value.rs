//! Decodes a value with the decoder of its type.

use super::input::{Fault, Input};
use super::template::Templates;
use super::{Error, ModuleId, kind};
use crate::types::EncodingConfig;
pub use crate::types::value::decode::Built;
use crate::types::value::decode::{Decoder, with_header};
use crate::types::value::{decoder, module_decoder};

/// A partly read value.
pub struct Builder(Decoder);

impl Builder {
    /// Creates a builder for RDB type `kind`.
    pub fn new(kind: u8) -> Result<Builder, Error> {
        Ok(Builder(match kind {
            kind::MODULE | kind::MODULE_2 => with_header(move |input| {
                let id = ModuleId(input.length()?);
                module_decoder(id).filter(|_| kind == kind::MODULE_2).ok_or_else(|| Error::Module(id.name()).into())
            }),
            _ => decoder(kind).ok_or(Error::Corrupt("Unknown RDB encoding type"))?,
        }))
    }

    /// Continues reading. If the input is incomplete, keeps the finished parts and rewinds to the start of the unfinished one.
    pub(super) fn read(
        &mut self,
        input: &mut Input<'_>,
        templates: &Templates,
        encoding: EncodingConfig<'_>,
    ) -> Result<Built, Fault> {
        loop {
            let start = input.position();
            match (self.0)(input, templates, encoding) {
                Ok(Some(built)) => return Ok(built),
                Ok(None) => {}
                Err(fault) => {
                    input.rewind(start);
                    return Err(fault);
                }
            }
        }
    }
}
