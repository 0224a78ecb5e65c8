//! Converts CBOR to JSON text. Redis 8.8 saves JSON documents as CBOR.

use super::MAX_DEPTH;
use super::scalar::{Number, put_string};
use ciborium_ll::{Decoder, Header, simple};
use half::{bf16, f16};

/// Returns the JSON text, or `None` if the input is malformed. The text can be invalid JSON, so the caller must parse it.
pub fn to_text(input: &[u8]) -> Option<Vec<u8>> {
    let mut converter = Converter { input, out: Vec::with_capacity(input.len() * 3 / 2) };
    converter.value(0)?;
    converter.input.is_empty().then_some(converter.out)
}

struct Converter<'a> {
    input: &'a [u8],
    out: Vec<u8>,
}

impl Converter<'_> {
    fn header(&mut self) -> Option<Header> {
        let mut decoder = Decoder::from(self.input);
        let header = decoder.pull().ok()?;
        self.input = self.input.get(decoder.offset()..)?;
        Some(header)
    }

    fn value(&mut self, depth: usize) -> Option<()> {
        match self.header()? {
            Header::Positive(value) => self.integer(value),
            Header::Negative(value) => self.integer(-1 - i128::from(value)),
            Header::Float(value) => self.float(value)?,
            Header::Simple(simple::FALSE) => self.out.extend(b"false"),
            Header::Simple(simple::TRUE) => self.out.extend(b"true"),
            Header::Simple(simple::NULL) => self.out.extend(b"null"),
            Header::Text(length) => put_string(&mut self.out, str::from_utf8(self.input.split_off(..length?)?).ok()?),
            Header::Array(count) if depth < MAX_DEPTH => self.container(b"[]", count?, |it| it.value(depth + 1))?,
            Header::Map(count) if depth < MAX_DEPTH => self.container(b"{}", count?, |it| {
                it.value(depth + 1)?;
                it.out.push(b':');
                it.value(depth + 1)
            })?,
            Header::Tag(tag) => self.typed_array(tag)?,
            _ => return None,
        }
        Some(())
    }

    fn container(&mut self, brackets: &[u8; 2], count: usize, member: impl Fn(&mut Self) -> Option<()>) -> Option<()> {
        self.out.push(brackets[0]);
        for index in 0..count {
            self.out.extend((index > 0).then_some(b','));
            member(self)?;
        }
        self.out.push(brackets[1]);
        Some(())
    }

    /// Converts a byte string of little-endian numbers. `tag` gives the element type, as defined in RFC 8746. Redis adds tag
    /// 65536 for bfloat16.
    fn typed_array(&mut self, tag: u64) -> Option<()> {
        let width = match tag {
            64 | 72 => 1,
            69 | 77 | 84 | 65536 => 2,
            70 | 78 | 85 => 4,
            71 | 79 | 86 => 8,
            _ => return None,
        };
        let Header::Bytes(Some(length)) = self.header()? else { return None };
        self.container(b"[]", length.is_multiple_of(width).then_some(length / width)?, |it| {
            let bits = it.input.split_off(..width)?.iter().rfold(0, |bits, byte| bits << 8 | u64::from(*byte));
            let unused = 64 - 8 * width;
            match tag {
                ..72 => it.integer(bits),
                72..80 => it.integer((bits << unused) as i64 >> unused),
                84 => it.float(f16::from_bits(bits as u16).into())?,
                85 => it.float(f32::from_bits(bits as u32).into())?,
                86 => it.float(f64::from_bits(bits))?,
                _ => it.float(bf16::from_bits(bits as u16).into())?,
            }
            Some(())
        })
    }

    fn integer(&mut self, value: impl itoa::Integer) {
        self.out.extend(itoa::Buffer::new().format(value).as_bytes());
    }

    fn float(&mut self, value: f64) -> Option<()> {
        value.is_finite().then(|| Number::Float(value).with_text(|text| self.out.extend(text)))
    }
}
