//! `cmsgpack`: MessagePack, compatible with Redis's lua-cmsgpack 0.4.

use crate::builtin::{Output, add, truncate};
use crate::stack::{Frame, Kind};
use coreslot_base::limits;
use mlua::{Lua, Result, Table};
use std::ffi::c_int;

/// The maximum nesting depth. Deeper tables are packed as nil.
const MAX_DEPTH: usize = 16;
const NIL: u8 = 0xc0;
/// The most elements that an array reserves before they are read.
const MAX_RESERVED: u64 = 1024;

/// Creates the table of `cmsgpack` functions.
pub fn functions(lua: &Lua) -> Result<Table> {
    let table = lua.create_table()?;
    add(lua, &table, "pack", pack_all)?;
    add(lua, &table, "unpack", |frame| unpack(frame, "unpack", 0, 0))?;
    add(lua, &table, "unpack_one", |frame| {
        unpack(frame, "unpack_one", 1, frame.optional_integer(2, "unpack_one").unwrap_or(0))
    })?;
    add(lua, &table, "unpack_limit", |frame| {
        let name = "unpack_limit";
        unpack(frame, name, frame.integer_argument(2, name), frame.optional_integer(3, name).unwrap_or(0))
    })?;
    Ok(table)
}

/// Creates the table of `cmsgpack` constants.
pub fn values(lua: &Lua) -> Result<Table> {
    let table = lua.create_table()?;
    table.set("_NAME", "cmsgpack")?;
    table.set("_VERSION", "lua-cmsgpack 0.4.0")?;
    table.set("_COPYRIGHT", "Copyright (C) 2012, Salvatore Sanfilippo")?;
    table.set("_DESCRIPTION", "MessagePack C implementation for Lua")?;
    Ok(table)
}

fn pack_all(frame: &Frame) -> c_int {
    if frame.top() == 0 {
        frame.reject(0, "pack", "MessagePack pack needs input.");
    }
    frame.reserve(2 * MAX_DEPTH as c_int + 2);
    let mut out = Output::new(frame);
    (1..=frame.top()).for_each(|index| pack(frame, index, &mut out, 0));
    out.finish();
    1
}

fn pack(frame: &Frame, index: c_int, out: &mut Output<'_>, depth: usize) {
    out.check_size();
    match frame.kind(index) {
        Kind::Text => pack_text(frame.bytes(index), out),
        Kind::Boolean(value) => out.push(if value { 0xc3 } else { 0xc2 }),
        Kind::Number(number) => pack_number(number, out),
        Kind::Table if depth < MAX_DEPTH => pack_table(frame, index, out, depth + 1),
        _ => out.push(NIL),
    }
}

fn pack_text(text: &[u8], out: &mut Vec<u8>) {
    match text.len() {
        length @ 0..32 => out.push(0xa0 | length as u8),
        length @ 32..256 => out.extend([0xd9, length as u8]),
        length @ 256..65536 => {
            out.push(0xda);
            out.extend((length as u16).to_be_bytes());
        }
        length => {
            out.push(0xdb);
            out.extend((length as u32).to_be_bytes());
        }
    }
    out.extend_from_slice(text);
}

fn pack_number(number: f64, out: &mut Vec<u8>) {
    if truncate(number) as f64 != number {
        if f64::from(number as f32) == number {
            out.push(0xca);
            out.extend((number as f32).to_be_bytes());
        } else {
            out.push(0xcb);
            out.extend(number.to_be_bytes());
        }
        return;
    }
    match number as i64 {
        number @ 0..=127 => out.push(number as u8),
        number @ 128..=255 => out.extend([0xcc, number as u8]),
        number @ 256..=65535 => {
            out.push(0xcd);
            out.extend((number as u16).to_be_bytes());
        }
        number @ 65536..=0xffff_ffff => {
            out.push(0xce);
            out.extend((number as u32).to_be_bytes());
        }
        number @ -32..=-1 => out.push(number as i8 as u8),
        number @ -128..=-33 => out.extend([0xd0, number as i8 as u8]),
        number @ -32768..=-129 => {
            out.push(0xd1);
            out.extend((number as i16).to_be_bytes());
        }
        number @ -2147483648..=-32769 => {
            out.push(0xd2);
            out.extend((number as i32).to_be_bytes());
        }
        number => {
            out.push(if number >= 0 { 0xcf } else { 0xd3 });
            out.extend(number.to_be_bytes());
        }
    }
}

/// Packs a table as an array if its keys are 1 to n, or it is empty.
fn pack_table(frame: &Frame, table: c_int, out: &mut Output<'_>, depth: usize) {
    let top = frame.top();
    if let Some((length, _)) = super::indexes(frame, table).filter(|(count, greatest)| *count as f64 == *greatest) {
        pack_length(length, [0x90, 0xdc, 0xdd], out);
        for index in 1..=length {
            frame.element(table, index);
            pack(frame, top + 1, out, depth);
            frame.truncate(top);
        }
        return;
    }
    let start = out.len();
    let mut count = 0;
    out.push(0);
    frame.push_nil();
    while frame.next(table) {
        pack(frame, top + 1, out, depth);
        pack(frame, top + 2, out, depth);
        frame.truncate(top + 1);
        count += 1;
    }
    // Write the header at the end, and move it to the start. Usually it is the one byte that was left free there.
    let end = out.len();
    pack_length(count, [0x80, 0xde, 0xdf], out);
    let mark = out.remove(end);
    out[start] = mark;
    let extra = out.len() - end;
    out[start + 1..].rotate_right(extra);
}

fn pack_length(length: usize, marks: [u8; 3], out: &mut Vec<u8>) {
    match length {
        0..16 => out.push(marks[0] | length as u8),
        16..65536 => {
            out.push(marks[1]);
            out.extend((length as u16).to_be_bytes());
        }
        _ => {
            out.push(marks[2]);
            out.extend((length as u32).to_be_bytes());
        }
    }
}

/// Unpacks up to `limit` values of the first argument, from `offset`. The first result is the next offset, or -1 at the end of the
/// input. If both are 0, the results are all values and no offset.
fn unpack(frame: &Frame, name: &str, limit: i64, offset: i64) -> c_int {
    let text = frame.text_argument(1, name);
    let is_whole = limit == 0 && offset == 0;
    if limit < 0 || offset < 0 {
        frame.fail(format_args!("Invalid request to unpack with offset of {offset} and limit of {}.", text.len()));
    }
    if offset as usize > text.len() {
        frame.fail(format_args!("Start offset {offset} greater than input length {}.", text.len()));
    }
    let mut reader = Reader { frame, rest: &text[offset as usize..] };
    let mut count = 0;
    frame.truncate(1);
    while !reader.rest.is_empty() && (is_whole || i64::from(count) < limit) {
        frame.reserve(2);
        reader.value(0);
        count += 1;
    }
    if is_whole {
        return count;
    }
    frame.push_number(if reader.rest.is_empty() { -1.0 } else { (text.len() - reader.rest.len()) as f64 });
    frame.insert(2);
    count + 1
}

struct Reader<'f> {
    frame: &'f Frame,
    rest: &'f [u8],
}

impl<'f> Reader<'f> {
    #[inline]
    fn bytes(&mut self, length: u64) -> &'f [u8] {
        self.rest.split_off(..length as usize).unwrap_or_else(|| self.frame.fail("Missing bytes in input."))
    }

    #[inline]
    fn unsigned(&mut self, size: u64) -> u64 {
        self.bytes(size).iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
    }

    fn signed(&mut self, size: u64) -> f64 {
        let missing = 64 - 8 * size;
        ((self.unsigned(size) << missing) as i64 >> missing) as f64
    }

    /// Pushes the next value.
    fn value(&mut self, depth: usize) {
        let frame = self.frame;
        if depth > limits::SCRIPT_NESTING {
            frame.fail("Bad data format in input.");
        }
        let mark = self.unsigned(1) as u8;
        match mark {
            0x00..=0x7f | 0xe0..=0xff => frame.push_number(f64::from(mark as i8)),
            0x80..=0x8f => self.map(u64::from(mark & 15), depth),
            0x90..=0x9f => self.array(u64::from(mark & 15), depth),
            0xa0..=0xbf => frame.push(self.bytes(u64::from(mark & 31))),
            NIL => frame.push_nil(),
            0xc2 | 0xc3 => frame.push_boolean(mark == 0xc3),
            0xca => frame.push_number(f64::from(f32::from_bits(self.unsigned(4) as u32))),
            0xcb => frame.push_number(f64::from_bits(self.unsigned(8))),
            // As in Redis, an unsigned integer from 2^63 comes out negative.
            0xcc..=0xcf => frame.push_number(self.unsigned(1 << (mark - 0xcc)) as i64 as f64),
            0xd0..=0xd3 => frame.push_number(self.signed(1 << (mark - 0xd0))),
            // Redis rejects the `bin` types, 0xc4 to 0xc6.
            0xc4..=0xc6 | 0xd9..=0xdb => {
                let length = self.unsigned(1 << (mark - if mark < 0xd9 { 0xc4 } else { 0xd9 }));
                frame.push(self.bytes(length));
            }
            0xdc | 0xdd => {
                let length = self.unsigned(2 << (mark - 0xdc));
                self.array(length, depth);
            }
            0xde | 0xdf => {
                let length = self.unsigned(2 << (mark - 0xde));
                self.map(length, depth);
            }
            _ => frame.fail("Bad data format in input."),
        }
    }

    fn array(&mut self, length: u64, depth: usize) {
        let frame = self.frame;
        frame.reserve(3);
        frame.push_array(length.min(MAX_RESERVED) as usize);
        let mut has_holes = false;
        for index in 1..=length as usize {
            if self.rest.first() == Some(&NIL) && !std::mem::replace(&mut has_holes, true) {
                self.unreserve(index - 1);
            }
            self.value(depth + 1);
            frame.set_element(index);
        }
    }

    /// Replaces the array on top with one that has grown element by element. With holes, `#` depends on that.
    #[cold]
    fn unreserve(&self, length: usize) {
        let frame = self.frame;
        let old = frame.top();
        frame.push_table(0, 0);
        for index in 1..=length {
            frame.element(old, index);
            frame.set_element(index);
        }
        frame.insert(old);
        frame.truncate(old);
    }

    fn map(&mut self, length: u64, depth: usize) {
        let frame = self.frame;
        frame.reserve(3);
        frame.push_table(0, 0);
        for _ in 0..length {
            self.value(depth + 1);
            self.value(depth + 1);
            match frame.kind(-2) {
                Kind::Nil => frame.fail("table index is nil"),
                Kind::Number(key) if key.is_nan() => frame.fail("table index is NaN"),
                _ => frame.set(-3),
            }
        }
    }
}
