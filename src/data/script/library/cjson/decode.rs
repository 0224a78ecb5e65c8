//! `cjson.decode`.

use crate::builtin::{Output, until_nul};
use crate::json_options::{ON, Options, Setting};
use crate::stack::Frame;
use coreslot_base::limits;
use std::ffi::c_int;
use std::fmt;

/// The number of elements that an array collects on the stack, so that its table is allocated once.
const COLLECTED: c_int = 32;
/// The depth from which arrays collect nothing, because the stack is limited.
const MAX_COLLECTING_DEPTH: usize = 32;

pub(super) fn decode(frame: &Frame) -> c_int {
    if frame.top() != 1 {
        frame.reject(1, "decode", "expected 1 argument");
    }
    let text = frame.text_argument(1, "decode");
    if text.len() >= 2 && (text[0] == 0 || text[1] == 0) {
        frame.fail("JSON parser does not support UTF-16 or UTF-32");
    }
    let mut decoder = Decoder { frame, text: until_nul(text), at: 0, options: super::options(frame) };
    decoder.value(0);
    if decoder.peek().is_some() {
        decoder.unexpected("the end");
    }
    1
}

struct Decoder<'f> {
    frame: &'f Frame,
    text: &'f [u8],
    at: usize,
    options: Options,
}

/// A syntax error: the offset, what was expected there, and what was found.
#[derive(Clone, Copy)]
struct Unexpected(usize, &'static str, &'static str);

impl fmt::Display for Unexpected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Expected {} but found {} at character {}", self.1, self.2, self.0 + 1)
    }
}

impl Decoder<'_> {
    /// Skips whitespace, and returns the next byte without consuming it.
    fn peek(&mut self) -> Option<u8> {
        while matches!(self.text.get(self.at), Some(b' ' | b'\t' | b'\n' | b'\r')) {
            self.at += 1;
        }
        self.text.get(self.at).copied()
    }

    /// Skips whitespace, and consumes `byte` if it is next.
    fn skip(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == Some(byte);
        self.at += usize::from(is_next);
        is_next
    }

    fn consume(&mut self, literal: &[u8]) -> bool {
        let is_next = self.text[self.at..].starts_with(literal);
        self.at += if is_next { literal.len() } else { 0 };
        is_next
    }

    /// Pushes the next value.
    fn value(&mut self, depth: usize) {
        match self.peek() {
            Some(b'{') => self.object(depth + 1),
            Some(b'[') => self.array(depth + 1),
            Some(b'"') => self.string(),
            Some(b't') if self.consume(b"true") => self.frame.push_boolean(true),
            Some(b'f') if self.consume(b"false") => self.frame.push_boolean(false),
            Some(b'n') if self.consume(b"null") => self.frame.push_null(),
            Some(_) => self.number(),
            None => self.unexpected("value"),
        }
    }

    fn descend(&mut self, depth: usize) {
        if depth > (self.options[Setting::DecodeDepth] as usize).min(limits::SCRIPT_NESTING) {
            self.frame
                .fail(format_args!("Found too many nested data structures ({depth}) at character {}", self.at + 1));
        }
        self.frame.reserve(COLLECTED + 5);
        self.at += 1;
    }

    /// Consumes a comma and returns true, or consumes `end`.
    fn has_more(&mut self, end: u8, expected: &'static str) -> bool {
        self.skip(b',') || !self.skip(end) && self.unexpected(expected)
    }

    fn object(&mut self, depth: usize) {
        self.descend(depth);
        // A size hint would change the order of iteration, which scripts can see.
        self.frame.push_table(0, 0);
        let mut has_more = !self.skip(b'}');
        while has_more {
            if self.peek() != Some(b'"') {
                self.unexpected("object key string");
            }
            self.string();
            if !self.skip(b':') {
                self.unexpected("colon");
            }
            self.value(depth);
            self.frame.set(-3);
            has_more = self.has_more(b'}', "comma or object end");
        }
    }

    fn array(&mut self, depth: usize) {
        let frame = self.frame;
        self.descend(depth);
        let table = frame.top() + 1;
        let mut has_more = !self.skip(b']');
        let mut length = 0;
        while has_more && length < COLLECTED as usize && depth < MAX_COLLECTING_DEPTH {
            self.value(depth);
            length += 1;
            has_more = self.has_more(b']', "comma or array end");
        }
        frame.push_array(length);
        frame.insert(table);
        (1..=length).rev().for_each(|index| frame.set_element_of(table, index));
        while has_more {
            self.value(depth);
            length += 1;
            frame.set_element(length);
            has_more = self.has_more(b']', "comma or array end");
        }
        if self.options[Setting::MarkArrays] == ON {
            frame.push_table(0, 1);
            frame.push_upvalue(1);
            frame.push_boolean(true);
            frame.set(-3);
            frame.set_metatable();
        }
    }

    fn string(&mut self) {
        let start = self.at;
        let rest = &self.text[start + 1..];
        if let Some(length) = memchr::memchr2(b'"', b'\\', rest).filter(|at| rest[*at] == b'"') {
            self.at += length + 2;
            return self.frame.push(&rest[..length]);
        }
        self.at += 1;
        let mut out = Output::new(self.frame);
        while let Some(length) = memchr::memchr2(b'"', b'\\', &self.text[self.at..]) {
            out.extend_from_slice(&self.text[self.at..][..length]);
            self.at += length;
            if self.skip(b'"') {
                return out.finish();
            }
            match unescape(&self.text[self.at..]) {
                Ok((character, length)) => {
                    out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                    self.at += length;
                }
                Err(found) => out.fail(Unexpected(self.at, "value", found)),
            }
        }
        out.fail(Unexpected(start, "value", "unexpected end of string"))
    }

    fn number(&mut self) {
        let rest = &self.text[self.at..];
        let parsed = match rest {
            _ if self.options[Setting::DecodeInvalid] != ON && is_invalid_number(rest) => None,
            [b'0'..=b'9' | b'-' | b'+' | b'n' | b'N' | b'i' | b'I', ..] => parse_number(rest),
            _ => None,
        };
        let Some((number, length)) = parsed else {
            let found = if matches!(rest, [b'0'..=b'9' | b'-', ..]) { "invalid number" } else { "invalid token" };
            self.frame.fail(Unexpected(self.at, "value", found))
        };
        self.at += length;
        self.frame.push_number(number);
    }

    /// Raises the error for an unexpected token.
    #[cold]
    fn unexpected(&mut self, expected: &'static str) -> ! {
        let found = match self.peek() {
            Some(b'{') => "T_OBJ_BEGIN",
            Some(b'}') => "T_OBJ_END",
            Some(b'[') => "T_ARR_BEGIN",
            Some(b']') => "T_ARR_END",
            Some(b'"') => "T_STRING",
            Some(b':') => "T_COLON",
            Some(b',') => "T_COMMA",
            Some(b'0'..=b'9' | b'-') => "T_NUMBER",
            Some(b't' | b'f') => "T_BOOLEAN",
            Some(b'n') => "T_NULL",
            Some(_) => "invalid token",
            None => "T_END",
        };
        self.frame.fail(Unexpected(self.at, expected, found))
    }
}

/// Returns whether `text` begins with one of the forms that only `decode_invalid_numbers` allows.
fn is_invalid_number(text: &[u8]) -> bool {
    let unsigned = text.strip_prefix(b"-").unwrap_or(text);
    matches!(unsigned, [b'+' | b'i' | b'I' | b'n' | b'N', ..] | [b'0', b'0'..=b'9' | b'x' | b'X', ..])
}

/// Parses the number at the start of `text` as C does, and returns its length too.
fn parse_number(text: &[u8]) -> Option<(f64, usize)> {
    let is_part = |byte: &&u8| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'-' | b'.' | b'(' | b')' | b'_');
    let text = &text[..text.iter().take_while(is_part).count()];
    if (1..16).contains(&text.len()) && text.iter().all(u8::is_ascii_digit) {
        return Some((text.iter().fold(0, |number, digit| 10 * number + i64::from(digit - b'0')) as f64, text.len()));
    }
    match std::str::from_utf8(text).ok()?.parse() {
        Ok(number) => Some((number, text.len())),
        Err(_) => crate::stack::parse_c_number(text),
    }
}

/// Decodes the escape sequence at the start of `text`, and returns its length too.
fn unescape(text: &[u8]) -> Result<(char, usize), &'static str> {
    let byte = match text.get(1) {
        Some(b'u') => return unescape_unicode(text).ok_or("invalid unicode escape code"),
        Some(b'b') => 8,
        Some(b't') => b'\t',
        Some(b'n') => b'\n',
        Some(b'f') => 12,
        Some(b'r') => b'\r',
        Some(byte @ (b'"' | b'\\' | b'/')) => *byte,
        _ => return Err("invalid escape code"),
    };
    Ok((byte.into(), 2))
}

fn unescape_unicode(text: &[u8]) -> Option<(char, usize)> {
    let unit = |at: usize| {
        let digits = text.get(at..at + 6)?.strip_prefix(b"\\u")?;
        digits.iter().try_fold(0, |unit, digit| Some(unit << 4 | char::from(*digit).to_digit(16)? as u16))
    };
    match unit(0)? {
        high @ 0xd800..0xdc00 => Some((char::decode_utf16([high, unit(6)?]).next()?.ok()?, 12)),
        single => Some((char::from_u32(single.into())?, 6)),
    }
}
