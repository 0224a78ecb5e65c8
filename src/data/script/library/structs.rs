//! `struct`: packs and unpacks binary data, compatible with Roberto Ierusalimschy's library in Redis.
//!
//! Formats: `>` `<` `=` byte order, `!n` alignment, `x` a padding byte, `b/B` `h/H` `l/L` `T` `i/In` integers, `f` `d`
//! floats, `s` a NUL-terminated string, `cn` n bytes (`c0`: the previous value is the length). Spaces are ignored.

use crate::builtin::{Output, add, truncate, until_nul};
use crate::stack::{Frame, Kind};
use coreslot_base::double;
use mlua::{Lua, Table};
use std::ffi::c_int;
use std::fmt;

/// The maximum integer size and alignment, in bytes.
const MAX_INT_SIZE: usize = 32;

/// Creates the table of `struct` functions.
pub fn functions(lua: &Lua) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    add(lua, &table, "pack", pack)?;
    add(lua, &table, "unpack", unpack)?;
    add(lua, &table, "size", size)?;
    Ok(table)
}

/// One item of a format.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Item {
    Pad,
    Integer {
        size: usize,
        signed: bool,
    },
    Float,
    Double,
    /// A NUL-terminated string.
    Text,
    /// A string of this many bytes. With a size of 0, `pack` writes the whole string, and `unpack` uses the previously unpacked
    /// value as the size.
    Bytes(usize),
}

impl Item {
    fn size(self) -> usize {
        match self {
            Item::Pad => 1,
            Item::Integer { size, .. } => size,
            Item::Float => 4,
            Item::Double => 8,
            Item::Text => 0,
            Item::Bytes(size) => size,
        }
    }
}

/// An error in a format.
#[derive(Clone, Copy)]
enum Invalid {
    Overflow,
    Size(usize),
    Alignment,
    Option(u8),
}

impl fmt::Display for Invalid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Invalid::Overflow => f.write_str("integral size overflow"),
            Invalid::Size(size) => write!(f, "integral size {size} is larger than limit of {MAX_INT_SIZE}"),
            Invalid::Alignment => f.write_str("alignment is not a power of 2"),
            Invalid::Option(option) => write!(f, "invalid format option '{}'", option.escape_ascii()),
        }
    }
}

/// Reads a format, item by item.
struct Format<'f> {
    rest: &'f [u8],
    little: bool,
    align: usize,
}

impl<'f> Format<'f> {
    fn new(text: &'f [u8]) -> Format<'f> {
        Format { rest: until_nul(text), little: cfg!(target_endian = "little"), align: 1 }
    }

    fn number(&mut self) -> Result<Option<usize>, Invalid> {
        let mut number = None;
        while let [digit @ b'0'..=b'9', rest @ ..] = self.rest {
            self.rest = rest;
            let next = 10 * number.unwrap_or(0) + usize::from(digit - b'0');
            if next > i32::MAX as usize {
                return Err(Invalid::Overflow);
            }
            number = Some(next);
        }
        Ok(number)
    }

    fn integer(&mut self, default: usize, signed: bool) -> Result<Option<Item>, Invalid> {
        let size = self.number()?.unwrap_or(default);
        if size > MAX_INT_SIZE {
            return Err(Invalid::Size(size));
        }
        Ok(Some(Item::Integer { size, signed }))
    }

    #[inline(always)]
    fn next(&mut self) -> Result<Option<Item>, Invalid> {
        let integer = |size, signed| Ok(Some(Item::Integer { size, signed }));
        while let Some((option, rest)) = self.rest.split_first() {
            self.rest = rest;
            return match option {
                b' ' => continue,
                b'>' => {
                    self.little = false;
                    continue;
                }
                b'<' => {
                    self.little = true;
                    continue;
                }
                b'=' => {
                    self.little = cfg!(target_endian = "little");
                    continue;
                }
                b'!' => {
                    let align = self.number()?.unwrap_or(8);
                    if align == 0 || !align.is_power_of_two() {
                        return Err(Invalid::Alignment);
                    }
                    self.align = align.min(MAX_INT_SIZE);
                    continue;
                }
                b'x' => Ok(Some(Item::Pad)),
                b'b' => integer(1, true),
                b'B' => integer(1, false),
                b'h' => integer(2, true),
                b'H' => integer(2, false),
                b'l' => integer(8, true),
                b'L' | b'T' => integer(8, false),
                b'i' => self.integer(4, true),
                b'I' => self.integer(4, false),
                b'f' => Ok(Some(Item::Float)),
                b'd' => Ok(Some(Item::Double)),
                b's' => Ok(Some(Item::Text)),
                b'c' => Ok(Some(Item::Bytes(self.number()?.unwrap_or(1)))),
                other => Err(Invalid::Option(*other)),
            };
        }
        Ok(None)
    }

    /// Returns the padding that aligns `item` at `offset`.
    fn padding(&self, item: Item, offset: usize) -> usize {
        let align = match item {
            Item::Pad | Item::Text | Item::Bytes(_) => return 0,
            item => item.size().min(self.align),
        };
        if align > 1 { (align - (offset & (align - 1))) & (align - 1) } else { 0 }
    }
}

fn pack(frame: &Frame) -> c_int {
    let mut format = Format::new(frame.text_argument(1, "pack"));
    let mut out = Output::new(frame);
    let mut index = 1;
    while let Some(item) = format.next().unwrap_or_else(|invalid| out.fail(invalid)) {
        out.check_size();
        let padded = out.len() + format.padding(item, out.len());
        out.resize(padded, 0);
        index += c_int::from(item != Item::Pad);
        if let Err(reason) = pack_item(frame, index, item, format.little, &mut out) {
            out.fail(format_args!("bad argument #{index} to 'pack' ({reason})"));
        }
    }
    out.finish();
    1
}

fn pack_item(frame: &Frame, index: c_int, item: Item, little: bool, out: &mut Vec<u8>) -> Result<(), &'static str> {
    let number = || frame.number(index).ok_or("number expected");
    let mut digits = double::Buffer::new();
    let bits = match item {
        Item::Pad => 0,
        Item::Integer { .. } => unsigned(number()?),
        Item::Float => (number()? as f32).to_bits().into(),
        Item::Double => number()?.to_bits(),
        Item::Text | Item::Bytes(_) => {
            // Lua's own conversion of a number would allocate.
            let text = match frame.kind(index) {
                Kind::Text => frame.bytes(index),
                Kind::Number(number) if number.is_nan() && number.is_sign_negative() => b"-nan",
                Kind::Number(number) => digits.format_with(number, 14),
                _ => return Err("string expected"),
            };
            out.extend_from_slice(if item.size() == 0 {
                text
            } else {
                text.get(..item.size()).ok_or("string too short")?
            });
            out.extend((item == Item::Text).then_some(0));
            return Ok(());
        }
    };
    let start = out.len();
    out.extend_from_slice(&bits.to_le_bytes());
    out.resize(start + item.size(), 0);
    if !little {
        out[start..].reverse();
    }
    Ok(())
}

/// Converts a number as C does on x86-64. A negative one wraps around.
fn unsigned(number: f64) -> u64 {
    const HALF: f64 = (1_u64 << 63) as f64;
    if number >= HALF { truncate(number - HALF) as u64 ^ 1 << 63 } else { truncate(number) as u64 }
}

fn unpack(frame: &Frame) -> c_int {
    let mut format = Format::new(frame.text_argument(1, "unpack"));
    let data = frame.text_argument(2, "unpack");
    let arguments = frame.top();
    let start = frame.optional_integer(3, "unpack").unwrap_or(1);
    if start < 1 {
        frame.reject(3, "unpack", "offset must be 1 or greater");
    }
    let too_short = || frame.reject(2, "unpack", "data string too short");
    let mut at = start as usize - 1;
    while let Some(item) = format.next().unwrap_or_else(|invalid| frame.fail(invalid)) {
        at += format.padding(item, at);
        let rest = data.get(at..).unwrap_or_else(too_short);
        let first = |length: usize| rest.get(..length).unwrap_or_else(too_short);
        let bytes = first(item.size());
        at += bytes.len();
        frame.reserve(2);
        match item {
            Item::Pad => {}
            Item::Integer { size, signed } => frame.push_number(integer(bits(bytes, format.little), size, signed)),
            Item::Float => frame.push_number(f32::from_bits(bits(bytes, format.little) as u32).into()),
            Item::Double => frame.push_number(f64::from_bits(bits(bytes, format.little))),
            Item::Text => {
                let length = memchr::memchr(0, rest).unwrap_or_else(|| frame.fail("unfinished string in data"));
                frame.push(first(length));
                at += length + 1;
            }
            Item::Bytes(0) => {
                // The size can also be a string of digits.
                let previous = frame.number(-1).filter(|_| frame.top() > arguments);
                let length = unsigned(previous.unwrap_or_else(|| frame.fail("format 'c0' needs a previous size")));
                frame.truncate(frame.top() - 1);
                frame.push(first(length as usize));
                at += length as usize;
            }
            Item::Bytes(_) => frame.push(bytes),
        }
    }
    frame.push_number(at as f64 + 1.0);
    frame.top() - arguments
}

/// Reads the lowest 64 bits of an integer.
fn bits(bytes: &[u8], little: bool) -> u64 {
    let add = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
    if little { bytes.iter().rfold(0, add) } else { bytes.iter().fold(0, add) }
}

fn integer(bits: u64, size: usize, signed: bool) -> f64 {
    match 64 - 8 * size.min(8) {
        missing @ 0..64 if signed => ((bits << missing) as i64 >> missing) as f64,
        _ => bits as f64,
    }
}

fn size(frame: &Frame) -> c_int {
    let mut format = Format::new(frame.text_argument(1, "size"));
    let mut size = 0_usize;
    while let Some(item) = format.next().transpose() {
        let item = match item {
            // Unlike `pack` and `unpack`, Redis's `size` skips unknown letters and digits.
            Err(Invalid::Option(option)) if option.is_ascii_alphanumeric() => continue,
            item => item.unwrap_or_else(|invalid| frame.fail(invalid)),
        };
        match item {
            Item::Text => frame.fail("variable-size format in struct.size: 's'"),
            Item::Bytes(0) => frame.fail("variable-size format in struct.size: 'c0'"),
            item => size = size.saturating_add(format.padding(item, size)).saturating_add(item.size()),
        }
    }
    frame.push_number(size as f64);
    1
}
