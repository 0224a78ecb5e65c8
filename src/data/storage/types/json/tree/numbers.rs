//! Binary formats for the numbers of an array. A number is packed only in a format that restores its canonical text.

use crate::types::json::parse::Precision;
use crate::types::json::scalar::Number;
use half::{bf16, f16};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// A `Short` format stands for the shortest decimal that rounds to the stored float, as `FPHA` and many encoders write it.
#[derive(Clone, Copy, Debug, Default, PartialEq, PartialOrd)]
pub enum Format {
    #[default]
    I8,
    U8,
    I16,
    U16,
    I32,
    U32,
    I64,
    F16,
    Bf16,
    ShortF16,
    ShortBf16,
    F32,
    ShortF32,
    F64,
}

use Format::*;

impl Format {
    /// Returns the formats that may hold `number`, narrowest first.
    pub fn candidates(number: Number) -> [Format; 7] {
        match number {
            Number::Integer(_) => [I8, U8, I16, U16, I32, U32, I64],
            Number::Float(_) => [F16, Bf16, ShortF16, ShortBf16, F32, ShortF32, F64],
        }
    }

    #[inline]
    pub fn width(self) -> usize {
        match self {
            I8 | U8 => 1,
            I16 | U16 | F16 | Bf16 | ShortF16 | ShortBf16 => 2,
            I32 | U32 | F32 | ShortF32 => 4,
            I64 | F64 => 8,
        }
    }

    #[inline]
    pub fn decode(self, bytes: &[u8]) -> Number {
        let bits = bits_of(bytes);
        match self {
            I8 => Number::Integer((bits as i8).into()),
            I16 => Number::Integer((bits as i16).into()),
            I32 => Number::Integer((bits as i32).into()),
            U8 | U16 | U32 | I64 => Number::Integer(bits as i64),
            F16 => Number::Float(f16::from_bits(bits as u16).into()),
            Bf16 => Number::Float(bf16::from_bits(bits as u16).into()),
            ShortF16 => Number::Float(Precision::F16.round(f16::from_bits(bits as u16).into())),
            ShortBf16 => Number::Float(Precision::Bf16.round(bf16::from_bits(bits as u16).into())),
            F32 => Number::Float(f32::from_bits(bits as u32).into()),
            ShortF32 => Number::Float(Precision::F32.round(f32::from_bits(bits as u32).into())),
            F64 => Number::Float(f64::from_bits(bits)),
        }
    }

    /// Passes the canonical text of an encoded number to `take`.
    #[inline]
    pub fn with_text<T>(self, bytes: &[u8], take: impl FnOnce(&[u8]) -> T) -> T {
        match f32::from_bits(bits_of(bytes) as u32) {
            // In this range, both sizes of float are written without an exponent.
            short if self == ShortF32 && (1e-4..1e12).contains(&short.abs()) => {
                take(ryu::Buffer::new().format_finite(short).as_bytes())
            }
            _ if matches!(self, ShortF16 | ShortBf16) => self.with_cached_text(bytes, take),
            _ => self.decode(bytes).with_text(take),
        }
    }

    /// Finding the shortest decimal of a 16-bit float is slow, so texts of up to 8 bytes are cached.
    #[inline]
    fn with_cached_text<T>(self, bytes: &[u8], take: impl FnOnce(&[u8]) -> T) -> T {
        static TEXTS: [AtomicU64; 1 << 17] = [const { AtomicU64::new(0) }; 1 << 17];
        let cached = &TEXTS[usize::from(self == ShortF16) << 16 | bits_of(bytes) as usize];
        match cached.load(Relaxed) {
            0 => self.decode(bytes).with_text(|text| {
                if text.len() <= 8 {
                    cached.store(bits_of(text), Relaxed);
                }
                take(text)
            }),
            text => take(&text.to_le_bytes()[..8 - text.leading_zeros() as usize / 8]),
        }
    }

    /// Returns the encoding in the first `width` bytes, unless it would change the number. `text` only saves time.
    #[inline]
    pub fn encode(self, number: Number, text: Option<&[u8]>) -> Option<[u8; 8]> {
        let bytes = u64::to_le_bytes(match (number, self) {
            (Number::Integer(value), _) => value as u64,
            (Number::Float(value), F16 | ShortF16) => f16::from_f64(value).to_bits().into(),
            (Number::Float(value), Bf16 | ShortBf16) => bf16::from_f64(value).to_bits().into(),
            (Number::Float(value), F32 | ShortF32) => Some(value as f32).filter(|it| it.is_finite())?.to_bits().into(),
            (Number::Float(value), _) => value.to_bits(),
        });
        let is_exact = match (number, text) {
            (Number::Float(_), Some(text)) if self == ShortF32 => self.with_text(&bytes[..4], |own| own == text),
            _ => self.decode(&bytes[..self.width()]) == number,
        };
        is_exact.then_some(bytes)
    }

    /// Converts encoded numbers to another format, unless that would change one.
    pub fn convert(self, bytes: &[u8], to: Format) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        for number in bytes.chunks_exact(self.width()) {
            out.extend_from_slice(&to.encode(self.decode(number), None)?[..to.width()]);
        }
        Some(out)
    }
}

#[inline]
fn bits_of(bytes: &[u8]) -> u64 {
    bytes.iter().rfold(0, |bits, byte| bits << 8 | u64::from(*byte))
}
