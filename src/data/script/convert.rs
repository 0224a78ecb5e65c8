//! Converts between RESP replies and Lua values by the rules of Redis 7.0 (`script_lua.c`). A reply type with no Lua equivalent
//! is a table with one named field.

use super::stack::{Kind, Stack};
use coreslot_base::number::parse_i64;
use coreslot_base::simulation::Threshold;
use coreslot_resp::{Error, Proto, Reply};
use std::ffi::c_int;

/// The maximum nesting depth of a script's result. Redis allows a few thousand levels, limited by Lua's stack.
const MAX_DEPTH: usize = 200;

/// Pushes a reply as a Lua value. The reply comes from a local command, so it is well-formed; an unknown type becomes nil.
pub fn push(stack: &Stack, reply: &[u8]) {
    Parser { stack, rest: reply }.value();
}

/// Pushes the table `{field = text}`, which represents an error or status reply.
pub fn push_field(stack: &Stack, field: &str, text: &[u8]) {
    stack.push_table(0, 2);
    stack.push(field.as_bytes());
    stack.push(text);
    stack.set(-3);
}

struct Parser<'r> {
    stack: &'r Stack,
    rest: &'r [u8],
}

impl<'r> Parser<'r> {
    /// Reads a line, and returns its type byte and text.
    fn line(&mut self) -> (u8, &'r [u8]) {
        let end = self.rest.iter().position(|byte| *byte == b'\r').unwrap_or(self.rest.len());
        let (line, rest) = self.rest.split_at(end);
        self.rest = rest.get(2..).unwrap_or_default();
        line.split_first().map_or((b'_', line), |(kind, text)| (*kind, text))
    }

    /// Reads `length` bytes, and skips the CRLF after them.
    fn bytes(&mut self, length: usize) -> &'r [u8] {
        let (bytes, rest) = self.rest.split_at(length.min(self.rest.len()));
        self.rest = rest.get(2..).unwrap_or_default();
        bytes
    }

    /// Parses and pushes the next value.
    fn value(&mut self) {
        let stack = self.stack;
        let (kind, text) = self.line();
        let number = || parse_i64(text).unwrap_or(-1);
        match kind {
            b':' => stack.push_number(number() as f64),
            b'$' | b'*' if number() < 0 => stack.push_boolean(false),
            b'$' => stack.push(self.bytes(number() as usize)),
            b'+' => push_field(stack, "ok", text),
            b'-' => push_field(stack, "err", text),
            b'*' | b'>' => {
                stack.reserve(4);
                stack.push_table(number().max(0) as usize, 0);
                for index in 1..=number().max(0) as usize {
                    self.value();
                    stack.set_element(index);
                }
            }
            b'%' => self.push_wrapped("map", |parser| {
                stack.push_table(0, number().max(0) as usize);
                for _ in 0..number() {
                    parser.value();
                    parser.value();
                    stack.set(-3);
                }
            }),
            b'~' => self.push_wrapped("set", |parser| {
                stack.push_table(0, number().max(0) as usize);
                for _ in 0..number() {
                    parser.value();
                    stack.push_boolean(true);
                    stack.set(-3);
                }
            }),
            b'#' => stack.push_boolean(text == b"t"),
            b',' => self.push_wrapped("double", |_| {
                let double = std::str::from_utf8(text).ok().and_then(|text| text.parse::<f64>().ok());
                stack.push_number(double.unwrap_or(f64::NAN));
            }),
            b'(' => self.push_wrapped("big_number", |_| stack.push(text)),
            b'=' => self.push_wrapped("verbatim_string", |parser| {
                let bytes = parser.bytes(number().max(0) as usize);
                let (format, text) = bytes.split_at(bytes.len().min(3));
                push_field(stack, "string", text.get(1..).unwrap_or_default());
                stack.push(b"format");
                stack.push(format);
                stack.set(-3);
            }),
            // Scripts do not see attributes. Skip to the value that they annotate.
            b'|' => {
                for _ in 0..2 * number().max(0) {
                    self.value();
                    stack.truncate(stack.top() - 1);
                }
                self.value();
            }
            _ => stack.push_nil(),
        }
    }

    /// Pushes the table `{field = value}`. The closure `push` must push the value.
    fn push_wrapped(&mut self, field: &str, push: impl FnOnce(&mut Parser<'r>)) {
        let stack = self.stack;
        stack.reserve(6);
        stack.push_table(0, 1);
        stack.push(field.as_bytes());
        push(self);
        stack.set(-3);
    }
}

/// Writes a script's result, which is on top of the stack. `resp3` (`redis.setresp`) selects how booleans are converted. A
/// returned error table is written like any other reply.
pub fn write(stack: &Stack, resp3: bool, reply: &mut Reply<'_>) {
    write_value(stack, resp3, reply, 0);
}

fn write_value(stack: &Stack, resp3: bool, reply: &mut Reply<'_>, depth: usize) {
    match stack.kind(-1) {
        // Limit the size, because tables that reference each other repeatedly can expand to an exponentially large reply.
        _ if reply.position() > Threshold::ScriptReply.get() => {
            stack.push(b"the reply of the script is too long");
            stack.raise();
        }
        _ if depth > MAX_DEPTH => reply.error(&Error::new("ERR reached lua stack limit")),
        Kind::Text => reply.bulk(stack.bytes(-1)),
        Kind::Boolean(true) if !resp3 => reply.int(1),
        Kind::Boolean(false) if !resp3 => reply.null(),
        Kind::Boolean(value) => reply.bool(value),
        Kind::Number(number) => reply.int(number as i64),
        Kind::Table => {
            stack.reserve(6);
            let table = stack.top();
            write_table(stack, table, resp3, reply, depth);
            stack.truncate(table);
        }
        Kind::Nil | Kind::Other => reply.null(),
    }
}

/// Writes the table at `table_index` as a reply. The caller must pop any temporary values that remain above the table.
fn write_table(stack: &Stack, table_index: c_int, resp3: bool, reply: &mut Reply<'_>, depth: usize) {
    // Try each field that marks a special reply type.
    let field = |name: &str| {
        stack.truncate(table_index);
        stack.field(table_index, name)
    };
    if field("err") == Kind::Text {
        return reply.error(&Error::Bytes(one_line(stack.bytes(-1))));
    }
    if field("ok") == Kind::Text {
        return reply.raw(&[b"+", &*one_line(stack.bytes(-1)), b"\r\n"].concat());
    }
    if let Kind::Number(number) = field("double") {
        return reply.double(number);
    }
    if field("big_number") == Kind::Text {
        let text = one_line(stack.bytes(-1));
        return match reply.proto() {
            Proto::Resp3 => reply.raw(&[b"(", &*text, b"\r\n"].concat()),
            Proto::Resp2 => reply.bulk(&text),
        };
    }
    if field("verbatim_string") == Kind::Table {
        let verbatim = stack.top();
        if stack.field(verbatim, "format") == Kind::Text && stack.field(verbatim, "string") == Kind::Text {
            return write_verbatim(stack.bytes(-2), stack.bytes(-1), reply);
        }
    }
    if field("map") == Kind::Table {
        let map = stack.top();
        reply.map(count(stack, map));
        return for_each_entry(stack, map, |stack| {
            // Write a copy of the key, because the iteration needs the original.
            stack.copy(-2);
            write_value(stack, resp3, reply, depth + 1);
            stack.truncate(map + 2);
            write_value(stack, resp3, reply, depth + 1);
        });
    }
    if field("set") == Kind::Table {
        let set = stack.top();
        reply.set(count(stack, set));
        return for_each_entry(stack, set, |stack| {
            stack.copy(-2);
            write_value(stack, resp3, reply, depth + 1);
        });
    }
    stack.truncate(table_index);
    let mut length = 0;
    while stack.element(table_index, length + 1) != Kind::Nil {
        stack.truncate(table_index);
        length += 1;
    }
    stack.truncate(table_index);
    reply.array(length);
    for index in 1..=length {
        stack.element(table_index, index);
        write_value(stack, resp3, reply, depth + 1);
        stack.truncate(table_index);
    }
}

/// Calls `visit` for each entry of the table at `table_index`, with the key and value on top of the stack.
fn for_each_entry(stack: &Stack, table_index: c_int, mut visit: impl FnMut(&Stack)) {
    stack.push_nil();
    while stack.next(table_index) {
        visit(stack);
        stack.truncate(table_index + 1);
    }
}

fn count(stack: &Stack, table_index: c_int) -> usize {
    let mut count = 0;
    for_each_entry(stack, table_index, |_| count += 1);
    count
}

fn write_verbatim(format: &[u8], text: &[u8], reply: &mut Reply<'_>) {
    match reply.proto() {
        Proto::Resp2 => reply.bulk(text),
        Proto::Resp3 => {
            let format: [u8; 3] = std::array::from_fn(|index| format.get(index).copied().unwrap_or(b' '));
            let length = text.len() + 4;
            reply.raw(&[format!("={length}\r\n").as_bytes(), &format, b":", text, b"\r\n"].concat());
        }
    }
}

/// Sanitizes text for a single-line reply: trims trailing line breaks, and replaces the others with spaces.
fn one_line(text: &[u8]) -> Vec<u8> {
    let end = text.iter().rposition(|byte| !matches!(byte, b'\r' | b'\n')).map_or(0, |last| last + 1);
    text[..end].iter().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use mlua::{Lua, Value};

    fn round_trip(reply: &[u8], resp3: bool, proto: Proto) -> Vec<u8> {
        let mut out = Vec::new();
        let result = Stack::protected::<()>(&Lua::new(), (), |stack| {
            push(stack, reply);
            write(stack, resp3, &mut Reply::new(&mut out, proto));
            stack.truncate(0);
        });
        result.unwrap();
        out
    }

    #[test]
    fn replies_round_trip_through_lua() {
        for reply in [
            &b":12\r\n"[..],
            b"$3\r\na\0b\r\n",
            b"$-1\r\n",
            b"+OK\r\n",
            b"-ERR no\r\n",
            b"*3\r\n:1\r\n*0\r\n$0\r\n\r\n",
        ] {
            assert_eq!(round_trip(reply, false, Proto::Resp2), reply, "{}", reply.escape_ascii());
        }
        for reply in [
            &b"%1\r\n$1\r\na\r\n:1\r\n"[..],
            b"~1\r\n$1\r\na\r\n",
            b"#t\r\n",
            b",1.5\r\n",
            b"(123\r\n",
            b"=5\r\ntxt:a\r\n",
            b"_\r\n",
        ] {
            assert_eq!(round_trip(reply, true, Proto::Resp3), reply, "{}", reply.escape_ascii());
        }
    }

    #[test]
    fn arrays_stop_at_nil_and_cycles_at_depth_limit() {
        let lua = Lua::new();
        let answer = |code: &str| {
            let value: Value = lua.load(code).eval().unwrap();
            let mut out = Vec::new();
            let write_result = |stack: &Stack| {
                write(stack, false, &mut Reply::new(&mut out, Proto::Resp2));
                stack.truncate(0);
            };
            Stack::protected::<()>(&lua, value, write_result).unwrap();
            out
        };
        assert_eq!(answer("{1, 2.9, nil, 4}"), b"*2\r\n:1\r\n:2\r\n");
        assert_eq!(answer("{err = 'My\\r\\nErr\\n'}"), b"-My  Err\r\n");
        let cyclic = answer("(function() local t = {} t[1] = t return t end)()");
        assert!(cyclic.ends_with(b"-ERR reached lua stack limit\r\n"));
    }
}
