//! `cjson.encode`.

use crate::builtin::Output;
use crate::json_options::{AS_NULL, OFF, Options, Setting};
use crate::stack::{Frame, Kind};
use coreslot_base::{double, limits};
use std::ffi::c_int;

/// The maximum number of holes in an encoded array, regardless of `encode_sparse_array`.
const MAX_HOLES: f64 = 1e6;

pub(super) fn encode(frame: &Frame) -> c_int {
    if frame.top() != 1 {
        frame.reject(1, "encode", "expected 1 argument");
    }
    let mut encoder = Encoder { frame, out: Output::new(frame), options: super::options(frame) };
    encoder.value(1, 0);
    encoder.out.finish();
    1
}

struct Encoder<'f> {
    frame: &'f Frame,
    out: Output<'f>,
    options: Options,
}

impl Encoder<'_> {
    /// Writes the value at index `top`, which is the top of the stack.
    fn value(&mut self, top: c_int, depth: usize) {
        let frame = self.frame;
        self.out.check_size();
        match frame.kind(top) {
            Kind::Text => self.string(frame.bytes(top)),
            Kind::Number(number) => self.number(number),
            Kind::Boolean(true) => self.out.extend_from_slice(b"true"),
            Kind::Boolean(false) => self.out.extend_from_slice(b"false"),
            Kind::Table => self.table(top, depth + 1),
            Kind::Other if !frame.is_null(top) => {
                self.out.fail(format_args!("Cannot serialise {}: type not supported", frame.type_name(top)))
            }
            Kind::Nil | Kind::Other => self.out.extend_from_slice(b"null"),
        }
    }

    fn table(&mut self, table: c_int, depth: usize) {
        if depth > (self.options[Setting::EncodeDepth] as usize).min(limits::SCRIPT_NESTING) {
            self.out.fail(format_args!("Cannot serialise, excessive nesting ({depth})"));
        }
        self.out.reserve_slots(3);
        let is_marked = self.is_marked(table);
        let length = if is_marked { self.frame.length(table) } else { self.array_length(table) };
        if length == 0 && !is_marked {
            return self.object(table, depth);
        }
        self.out.push(b'[');
        for index in 1..=length {
            if index > 1 {
                self.out.push(b',');
            }
            self.frame.element(table, index);
            self.value(table + 1, depth);
            self.frame.truncate(table);
        }
        self.out.push(b']');
    }

    fn is_marked(&self, table: c_int) -> bool {
        if !self.frame.metatable(table) {
            return false;
        }
        self.frame.push_upvalue(1);
        let mark = self.frame.get(table + 1);
        self.frame.truncate(table);
        !matches!(mark, Kind::Nil | Kind::Boolean(false))
    }

    fn object(&mut self, table: c_int, depth: usize) {
        let frame = self.frame;
        let key = table + 1;
        self.out.push(b'{');
        let start = self.out.len();
        frame.push_nil();
        while frame.next(table) {
            if self.out.len() > start {
                self.out.push(b',');
            }
            match frame.kind(key) {
                Kind::Text => self.string(frame.bytes(key)),
                Kind::Number(number) => {
                    self.out.push(b'"');
                    self.number(number);
                    self.out.push(b'"');
                }
                _ => self.out.fail(format_args!(
                    "Cannot serialise {}: table key must be a number or string",
                    frame.type_name(key)
                )),
            }
            self.out.push(b':');
            self.value(key + 1, depth);
            frame.truncate(key);
        }
        self.out.push(b'}');
    }

    /// Returns the table's length as an array, or 0 if it is encoded as an object.
    fn array_length(&mut self, table: c_int) -> usize {
        let Some((count, longest)) = crate::library::indexes(self.frame, table) else { return 0 };
        let count = count as f64;
        // A key that is too large for an index, such as a time in milliseconds, does not make an array sparse.
        if longest > i32::MAX.into() {
            return 0;
        }
        let ratio = f64::from(self.options[Setting::SparseRatio]);
        let safe = f64::from(self.options[Setting::SparseSafe]);
        if ratio > 0.0 && longest > count * ratio && longest > safe || longest - count > MAX_HOLES {
            if self.options[Setting::ConvertSparse] == OFF {
                self.out.fail("Cannot serialise table: excessively sparse array");
            }
            return 0;
        }
        longest as usize
    }

    fn number(&mut self, number: f64) {
        if !number.is_finite() {
            match self.options[Setting::EncodeInvalid] {
                OFF => self.out.fail("Cannot serialise number: must not be NaN or Inf"),
                AS_NULL => return self.out.extend_from_slice(b"null"),
                _ => {}
            }
        }
        let precision = self.options[Setting::Precision] as u32;
        self.out.extend_from_slice(double::Buffer::new().format_with(number, precision));
    }

    fn string(&mut self, mut text: &[u8]) {
        self.out.push(b'"');
        while let Some(at) = text.iter().position(|byte| ESCAPES[usize::from(*byte)] != 0) {
            let byte = text[at];
            self.out.extend_from_slice(&text[..at]);
            self.out.extend_from_slice(&[b'\\', ESCAPES[usize::from(byte)]]);
            if ESCAPES[usize::from(byte)] == b'u' {
                let digit = |value: u8| b"0123456789abcdef"[usize::from(value)];
                self.out.extend_from_slice(&[b'0', b'0', digit(byte >> 4), digit(byte & 15)]);
            }
            text = &text[at + 1..];
        }
        self.out.extend_from_slice(text);
        self.out.push(b'"');
    }
}

/// For each byte, the letter that follows its backslash, or 0 if it needs none.
static ESCAPES: [u8; 256] = {
    let mut escapes = [0; 256];
    let mut byte = 0;
    while byte < 128 {
        escapes[byte as usize] = match byte {
            b'"' | b'\\' | b'/' => byte,
            8 => b'b',
            b'\t' => b't',
            b'\n' => b'n',
            12 => b'f',
            b'\r' => b'r',
            0..32 | 127 => b'u',
            _ => 0,
        };
        byte += 1;
    }
    escapes
};
