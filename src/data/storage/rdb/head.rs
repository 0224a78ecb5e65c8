//! The fast path of loading: parses the start of an ordinary record in place. Anything else, including an error, is left to the
//! [`parser`](super::parser).

use super::input::Input;
use super::shape::{self, Part};
use super::{kind, opcode};
use std::borrow::Cow;

/// The expiry time and eviction metadata of a key.
#[derive(Clone, Copy, Default)]
pub struct Attributes {
    pub expiry: Option<u64>,
    pub idle: Option<u64>,
    pub frequency: Option<u8>,
}

/// The part of a record that precedes its value: the attributes, type and key.
pub struct Head<'b> {
    pub attributes: Attributes,
    /// The size of the attributes in bytes.
    pub attributes_size: usize,
    pub key: Cow<'b, [u8]>,
    kind: u8,
    value: Input<'b>,
}

impl<'b> Head<'b> {
    /// Parses the record at the start of `bytes`, up to its value. Returns `None` if the full parser is needed.
    #[inline(always)]
    pub fn parse(bytes: &'b [u8]) -> Option<Head<'b>> {
        let (mut input, mut attributes) = (Input::new(bytes), Attributes::default());
        // At most three attributes precede the type.
        for _ in 0..4 {
            let attributes_size = input.position();
            match input.byte().ok()? {
                kind @ ..opcode::FIRST => {
                    return Some(Head { attributes, attributes_size, key: string(&mut input)?, kind, value: input });
                }
                opcode::EXPIRETIME_MS => attributes.expiry = input.expiry().ok()?,
                opcode::IDLE => attributes.idle = Some(input.length().ok()?),
                opcode::FREQ => attributes.frequency = Some(input.byte().ok()?),
                _ => break,
            }
        }
        None
    }

    /// Returns the size of the record, if its value is a single RDB string and the input contains all of it.
    #[inline(always)]
    pub fn record_size(&self) -> Option<usize> {
        // Leave types above `SET_LISTPACK` to the full parser, because their meaning depends on the file's version.
        let is_packed = || self.kind <= kind::SET_LISTPACK && matches!(shape::of(self.kind), Some([Part::Text]));
        let mut input = (self.kind == kind::STRING || is_packed()).then(|| self.value.clone())?;
        let length = input.text_length().ok()?;
        input.take(length as usize).ok().map(|_| input.position())
    }

    /// If the value is a listpack or intset that Redis 7.0 can read, returns its RDB type, its bytes and the size of the record.
    pub fn packed(&mut self) -> Option<(u8, Cow<'b, [u8]>, usize)> {
        const EMPTY: usize = 8;
        let is_packed = matches!(self.kind, kind::HASH_LISTPACK | kind::ZSET_LISTPACK | kind::SET_INTSET);
        let bytes = is_packed.then(|| string(&mut self.value))?.filter(|bytes| bytes.len() > EMPTY)?;
        Some((self.kind, bytes, self.value.position()))
    }

    /// If the value is a string and the input contains all of it, returns the string and the size of the record.
    #[inline(always)]
    pub fn string(&mut self) -> Option<(Cow<'b, [u8]>, usize)> {
        if self.kind == kind::STRING { Some((string(&mut self.value)?, self.value.position())) } else { None }
    }
}

/// Reads a string. The common length encodings are decoded inline, because a function call would force `input` out of registers.
#[inline(always)]
fn string<'b>(input: &mut Input<'b>) -> Option<Cow<'b, [u8]>> {
    let mut general = input.clone();
    let length = match input.byte().ok()? {
        length @ ..0x40 => usize::from(length),
        high @ 0x40..0x80 => usize::from(high & 0x3f) << 8 | usize::from(input.byte().ok()?),
        _ => return general.string().ok().inspect(|_| input.rewind(general.position())),
    };
    input.take(length).ok().map(Cow::Borrowed)
}
