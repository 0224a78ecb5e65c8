//! Validates JSON with serde_json, and writes it as canonical text without building a tree.

use super::scalar::{Number, put_string};
use super::{MAX_DEPTH, Node, text};
use coreslot_base::hash::RandomState;
use coreslot_base::pages::Draining;
use half::{bf16, f16};
use indexmap::IndexMap;
use serde_core::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use smallvec::SmallVec;
use std::fmt;
use std::ops::Range;

/// A value as canonical text.
#[derive(Debug)]
pub struct Parsed {
    text: Vec<u8>,
    depth: usize,
}

impl Parsed {
    /// Returns the value.
    pub fn node(&self) -> Node<'_> {
        Node::Text(&self.text)
    }

    /// Returns the maximum nesting depth of the value's arrays and objects.
    pub fn depth(&self) -> usize {
        self.depth
    }
}

/// The precision to which the FPHA option of JSON.SET rounds arrays of numbers.
#[derive(Clone, Copy, Debug)]
#[expect(missing_docs, reason = "each variant is the float format of its name")]
pub enum Precision {
    F16,
    Bf16,
    F32,
    F64,
}

impl Precision {
    /// Rounds `number` to this format, and returns a value with few decimal digits that rounds to the same result. Returns an
    /// infinity if `number` is out of the format's range.
    pub(super) fn round(self, number: f64) -> f64 {
        let narrow = |number: f64| match self {
            Precision::F16 => f16::from_f64(number).to_f64(),
            _ => bf16::from_f64(number).to_f64(),
        };
        match self {
            Precision::F64 => number,
            Precision::F32 => ryu::Buffer::new().format(number as f32).parse().expect("a formatted float parses"),
            Precision::F16 | Precision::Bf16 => {
                let exact = narrow(number);
                let mut decimals =
                    (0..=22).map(|digits| 10_f64.powi(digits)).map(|scale| (exact * scale).round() / scale);
                decimals.find(|short| narrow(*short) == exact).unwrap_or(exact)
            }
        }
    }
}

/// Parses one JSON value. If a name occurs twice in an object, it keeps its first position and its last value.
pub fn parse(input: &[u8], precision: Option<Precision>) -> Result<Parsed, serde_json::Error> {
    canonicalize(
        serde_json::Deserializer::from_str(str::from_utf8(input).map_err(de::Error::custom)?),
        input.len(),
        precision,
    )
}

/// Returns the canonical text of a huge input, which is freed while it is read.
pub(super) fn parse_draining(input: Vec<u8>) -> Result<Vec<u8>, serde_json::Error> {
    let (length, reader) = (input.len(), std::io::BufReader::new(Draining::new(input)));
    Ok(canonicalize(serde_json::Deserializer::from_reader(reader), length, None)?.text)
}

#[inline]
fn canonicalize<'de>(
    mut parser: serde_json::Deserializer<impl serde_json::de::Read<'de>>,
    length: usize,
    precision: Option<Precision>,
) -> Result<Parsed, serde_json::Error> {
    parser.disable_recursion_limit();
    let mut writer = Writer { out: Vec::with_capacity(length + 1), depth: 0, deepest: 0, precision };
    writer.deserialize(&mut parser)?;
    parser.end()?;
    Ok(Parsed { text: writer.out, depth: writer.deepest })
}

struct Writer {
    out: Vec<u8>,
    depth: usize,
    deepest: usize,
    precision: Option<Precision>,
}

impl Writer {
    #[inline(always)]
    fn put<E>(&mut self, text: &[u8]) -> Result<(), E> {
        self.out.extend_from_slice(text);
        Ok(())
    }

    #[inline]
    fn open<E: de::Error>(&mut self, bracket: u8) -> Result<(), E> {
        self.depth += 1;
        self.deepest = self.deepest.max(self.depth);
        self.out.push(bracket);
        if self.depth > MAX_DEPTH { Err(E::custom("recursion limit exceeded")) } else { Ok(()) }
    }

    #[inline]
    fn close(&mut self, bracket: u8) {
        self.depth -= 1;
        self.out.pop_if(|last| *last == b',');
        self.out.push(bracket);
    }

    /// Rounds the value that starts at `start`. Returns false if it is not a number.
    #[cold]
    fn round<E: de::Error>(&mut self, start: usize, precision: Precision) -> Result<bool, E> {
        let Some(number) = Node::Text(&self.out[start..]).as_number() else { return Ok(false) };
        let rounded = precision.round(number.to_f64());
        if !rounded.is_finite() {
            return Err(E::custom(format_args!("value out of range for {}", format!("{precision:?}").to_uppercase())));
        }
        self.out.truncate(start);
        Number::Float(rounded).with_text(|text| self.put(text)).map(|()| true)
    }

    #[inline]
    fn has_duplicates(&self, names: &mut [Range<usize>]) -> bool {
        let name = |range: &Range<usize>| &self.out[range.clone()];
        if names.len() <= 16 {
            let is_equal = |a: &Range<usize>, b: &Range<usize>| {
                a.len() == b.len() && self.out[a.end - 2] == self.out[b.end - 2] && name(a) == name(b)
            };
            return (1..names.len()).any(|index| names[..index].iter().any(|earlier| is_equal(earlier, &names[index])));
        }
        names.sort_unstable_by_key(|range| (range.len(), name(range)));
        names.windows(2).any(|pair| name(&pair[0]) == name(&pair[1]))
    }

    /// Rewrites the object that starts at `start` without duplicate names.
    #[cold]
    fn remove_duplicates(&mut self, start: usize) {
        let object = self.out.split_off(start);
        let members: IndexMap<_, _, RandomState> =
            text::members(&object).map(|member| (member.label, member)).collect();
        for (index, member) in members.into_values().enumerate() {
            self.out.push(if index == 0 { b'{' } else { b',' });
            member.write(&mut self.out);
        }
        self.out.push(b'}');
    }
}

impl<'de> DeserializeSeed<'de> for &mut Writer {
    type Value = ();

    #[inline]
    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut Writer {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        self.put(b"null")
    }

    fn visit_bool<E>(self, value: bool) -> Result<(), E> {
        self.put(if value { b"true" } else { b"false" })
    }

    fn visit_i64<E>(self, value: i64) -> Result<(), E> {
        Number::Integer(value).with_text(|text| self.put(text))
    }

    fn visit_u64<E>(self, value: u64) -> Result<(), E> {
        self.put(itoa::Buffer::new().format(value).as_bytes())
    }

    fn visit_f64<E>(self, value: f64) -> Result<(), E> {
        Number::Float(value).with_text(|text| self.put(text))
    }

    /// Copies a string that had no escape sequence in the input, and therefore needs no escaping in the output.
    #[inline(always)]
    fn visit_borrowed_str<E>(self, string: &'de str) -> Result<(), E> {
        self.out.push(b'"');
        self.out.extend_from_slice(string.as_bytes());
        self.put(b"\"")
    }

    fn visit_str<E>(self, string: &str) -> Result<(), E> {
        put_string(&mut self.out, string);
        Ok(())
    }

    #[inline(never)]
    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        self.open(b'[')?;
        let (mut start, mut precision) = (self.out.len(), self.precision);
        while elements.next_element_seed(&mut *self)?.is_some() {
            // As in Redis, rounding ends at the first element that is not a number.
            if let Some(format) = precision
                && !self.round(start, format)?
            {
                precision = None;
            }
            self.out.push(b',');
            start = self.out.len();
        }
        self.close(b']');
        Ok(())
    }

    #[inline(never)]
    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        let (object, mut names) = (self.out.len(), SmallVec::<[_; 16]>::new());
        self.open(b'{')?;
        let mut start = self.out.len();
        while members.next_key_seed(&mut *self)?.is_some() {
            names.push(start..self.out.len());
            self.out.push(b':');
            members.next_value_seed(&mut *self)?;
            self.out.push(b',');
            start = self.out.len();
        }
        self.close(b'}');
        if self.has_duplicates(&mut names) {
            self.remove_duplicates(object);
        }
        Ok(())
    }
}
