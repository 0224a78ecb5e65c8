//! The values in a row, their order, and their forms in replies and between nodes.

use crate::args::parse_number;
use crate::values::ordered;
use crate::wire::{Reader, Write, corrupt};
use coreslot_base::double;
use coreslot_resp::{Error, Reply};
use std::borrow::Cow;
use std::cmp::Ordering;
use std::sync::Arc;

/// The significant digits of a computed number, as in Redis.
const DIGITS: u32 = 12;

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) enum Value {
    /// The document lacks the field. A reply leaves it out.
    #[default]
    Missing,
    Null,
    Number(f64),
    Text(Arc<[u8]>),
    /// Has only numbers, texts and nulls.
    List(Arc<[Value]>),
}

/// A value for each column. It may end early, if the rest are missing.
pub(crate) type Row = Vec<Value>;

fn format(number: f64, is_exact: bool) -> Vec<u8> {
    if number.is_nan() {
        b"nan".to_vec()
    } else if number as i64 as f64 == number {
        itoa::Buffer::new().format(number as i64).into()
    } else if is_exact {
        double::Buffer::new().format(number).into()
    } else {
        double::Buffer::new().format_with(number, DIGITS).into()
    }
}

impl From<bool> for Value {
    fn from(value: bool) -> Value {
        Value::Number(value.into())
    }
}

impl From<&[u8]> for Value {
    fn from(text: &[u8]) -> Value {
        Value::Text(text.into())
    }
}

impl Value {
    pub fn of_column(row: &[Value], column: usize) -> &Value {
        row.get(column).unwrap_or(&Value::Missing)
    }

    pub fn is_absent(&self) -> bool {
        matches!(self, Value::Missing | Value::Null)
    }

    pub fn number(&self) -> Option<f64> {
        match self {
            Value::Number(number) => Some(*number),
            Value::Text(text) => parse_number(text),
            _ => None,
        }
    }

    pub fn text(&self) -> Option<Cow<'_, [u8]>> {
        match self {
            Value::Number(number) => Some(format(*number, false).into()),
            Value::Text(text) => Some(Cow::Borrowed(text)),
            _ => None,
        }
    }

    /// Returns the elements of a list, and otherwise the value itself.
    pub fn elements(&self) -> &[Value] {
        if let Value::List(elements) = self { elements } else { std::slice::from_ref(self) }
    }

    pub fn is_true(&self) -> bool {
        match self {
            Value::Missing | Value::Null => false,
            Value::Number(number) => *number != 0.0,
            Value::Text(text) => !text.is_empty(),
            Value::List(elements) => !elements.is_empty(),
        }
    }

    /// Compares as an expression does: by number if one side is a number and the other can be one.
    pub fn compare(&self, other: &Value) -> Option<Ordering> {
        if self.is_absent() && other.is_absent() {
            return Some(Ordering::Equal);
        }
        if (matches!(self, Value::Number(_)) || matches!(other, Value::Number(_)))
            && let Some((own, other)) = self.number().zip(other.number())
        {
            return own.partial_cmp(&other);
        }
        Some(self.text()?.cmp(&other.text()?))
    }

    /// Estimates its memory.
    pub fn bytes(&self) -> usize {
        size_of::<Value>()
            + match self {
                Value::Text(text) => 2 * size_of::<usize>() + text.len(),
                Value::List(elements) => elements.iter().map(Value::bytes).sum(),
                _ => 0,
            }
    }

    /// Appends bytes that sort like the value, and are no prefix of another value's. Absent values are last in both directions.
    pub fn push_key(&self, is_descending: bool, key: &mut Vec<u8>) {
        let start = key.len();
        match self {
            Value::Number(number) if !number.is_nan() => {
                key.push(1);
                key.extend_from_slice(&ordered(*number).to_be_bytes());
            }
            Value::Text(text) => {
                key.push(2);
                // Two zeros end the text, so a zero within it is followed by a one.
                for piece in text.split(|byte| *byte == 0) {
                    key.extend_from_slice(piece);
                    key.extend_from_slice(&[0, 1]);
                }
                key.pop();
                key.push(0);
            }
            Value::List(elements) => {
                key.push(3);
                for element in elements.iter() {
                    element.push_key(false, key);
                }
                key.push(0);
            }
            Value::Missing | Value::Null | Value::Number(_) => return key.push(u8::MAX),
        }
        if is_descending {
            for byte in &mut key[start..] {
                *byte = !*byte;
            }
        }
    }

    /// Writes the value. A number that `is_exact` has all its digits.
    pub fn reply(&self, is_exact: bool, reply: &mut Reply<'_>) {
        match self {
            Value::Missing | Value::Null => reply.null(),
            Value::Number(number) => reply.bulk(&format(*number, is_exact)),
            Value::Text(text) => reply.bulk(text),
            Value::List(elements) => {
                reply.array(elements.len());
                for element in elements.iter() {
                    element.reply(is_exact, reply);
                }
            }
        }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Value::Missing => out.push(0),
            Value::Null => out.push(1),
            Value::Number(number) => {
                out.push(2);
                out.put_number(*number);
            }
            Value::Text(text) => {
                out.push(3);
                out.put_bytes(text);
            }
            Value::List(elements) => {
                out.push(4);
                Value::encode_all(elements, out);
            }
        }
    }

    pub fn encode_all(values: &[Value], out: &mut Vec<u8>) {
        out.put_count(values.len());
        for value in values {
            value.encode(out);
        }
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Value, Error> {
        let Some(rest) = reader.0.strip_prefix(&[4]) else { return Value::decode_scalar(reader) };
        reader.0 = rest;
        reader.list(usize::MAX, Value::decode_scalar).map(Value::List)
    }

    fn decode_scalar(reader: &mut Reader<'_>) -> Result<Value, Error> {
        match reader.0.split_off_first() {
            Some(0) => Ok(Value::Missing),
            Some(1) => Ok(Value::Null),
            Some(2) => reader.number().map(Value::Number),
            Some(3) => reader.bytes().map(Value::from),
            _ => Err(corrupt()),
        }
    }

    pub fn decode_all(reader: &mut Reader<'_>) -> Result<Row, Error> {
        reader.list(usize::MAX, Value::decode)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_sort_like_their_values_whatever_follows() {
        let texts = [&b""[..], b"\0", b"\0\0", b"\0\x01", b"\x01", b"a", b"a\0", b"ab", b"\xff"].map(Value::from);
        let values = [&[f64::NEG_INFINITY, -1.0, 0.0, 2.0, 10.0].map(Value::Number)[..], &texts].concat();
        for (is_descending, rest) in [(false, 0), (false, u8::MAX), (true, 0), (true, u8::MAX)] {
            let key = |value: &Value| {
                let mut key = Vec::new();
                value.push_key(is_descending, &mut key);
                key.push(rest);
                key
            };
            let keys = Vec::from_iter(values.iter().map(key));
            assert!(keys.is_sorted_by(|a, b| a != b && (a > b) == is_descending), "{keys:?}");
            assert!(keys.iter().all(|other| *other < key(&Value::Missing)));
        }
    }
}
