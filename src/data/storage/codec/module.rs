//! The RDB encoding of the types that Redis implements as modules: an ID, then tagged fields, then an end tag.

use super::Error;
use super::encode::{put_length, put_string};
use super::input::{Fault, Input};
use std::borrow::Cow;

/// The tags of fields. Source: Redis 7.0 `rdb.h`.
const END: u8 = 0;
const UNSIGNED: u8 = 2;
const DOUBLE: u8 = 4;
const STRING: u8 = 5;

const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const VERSION_BITS: u32 = 10;

/// A type name of nine 6-bit characters, followed by the version of its encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ModuleId(pub u64);

impl ModuleId {
    pub const fn new(name: &str, version: u64) -> ModuleId {
        assert!(name.len() == 9 && version >> VERSION_BITS == 0);
        let (mut id, mut index) = (0, 0);
        while index < name.len() {
            let mut code = 0;
            while ALPHABET[code] != name.as_bytes()[index] {
                code += 1;
            }
            (id, index) = (id << 6 | code as u64, index + 1);
        }
        ModuleId(id << VERSION_BITS | version)
    }

    pub fn name(self) -> String {
        (0..9).map(|index| char::from(ALPHABET[(self.0 >> (58 - 6 * index)) as usize & 0x3f])).collect()
    }

    pub fn version(self) -> u64 {
        self.0 % (1 << VERSION_BITS)
    }

    /// Writes this ID, which is the first part of a module value.
    pub fn put(self, out: &mut Vec<u8>) {
        put_length(out, self.0);
    }
}

pub fn put_unsigned(out: &mut Vec<u8>, value: u64) {
    out.push(UNSIGNED);
    put_length(out, value);
}

pub fn put_double(out: &mut Vec<u8>, value: f64) {
    out.push(DOUBLE);
    out.extend(value.to_le_bytes());
}

pub fn put_bytes(out: &mut Vec<u8>, bytes: &[u8], compressed: bool) {
    out.push(STRING);
    put_string(out, bytes, compressed);
}

/// Starts an uncompressed string field. The caller appends its `length` bytes.
pub fn put_bytes_head(out: &mut Vec<u8>, length: usize) {
    out.push(STRING);
    put_length(out, length as u64);
}

/// Starts a string field. The caller appends an RDB string.
pub fn put_bytes_tag(out: &mut Vec<u8>) {
    out.push(STRING);
}

pub fn put_end(out: &mut Vec<u8>) {
    out.push(END);
}

pub fn read_unsigned(input: &mut Input<'_>) -> Result<u64, Fault> {
    expect_tag(input, UNSIGNED)?;
    input.length()
}

pub fn read_double(input: &mut Input<'_>) -> Result<f64, Fault> {
    expect_tag(input, DOUBLE)?;
    input.float()
}

pub fn read_bytes<'b>(input: &mut Input<'b>) -> Result<Cow<'b, [u8]>, Fault> {
    expect_tag(input, STRING)?;
    input.string()
}

/// Reads the header of an uncompressed string field and returns the string's length. The caller then reads the bytes. A
/// compressed or integer-encoded string is an error.
pub fn read_bytes_head(input: &mut Input<'_>) -> Result<u64, Fault> {
    expect_tag(input, STRING)?;
    input.length()
}

pub fn read_bytes_tag(input: &mut Input<'_>) -> Result<(), Fault> {
    expect_tag(input, STRING)
}

pub fn read_end(input: &mut Input<'_>) -> Result<(), Fault> {
    expect_tag(input, END)
}

fn expect_tag(input: &mut Input<'_>, tag: u8) -> Result<(), Fault> {
    if input.length()? == u64::from(tag) {
        Ok(())
    } else {
        Err(Error::Corrupt("a module value has an unexpected field").into())
    }
}
