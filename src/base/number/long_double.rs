//! The 80-bit `long double` of x86, which Redis uses for INCRBYFLOAT and HINCRBYFLOAT.
//!
//! Rust has no such type, so it is emulated with integers. Parsing, addition and formatting compute the exact result and round
//! once, to nearest with ties to even, like the FPU and glibc. There are no known differences from Redis's output.

use num_bigint::BigUint;
use std::cmp::Ordering;

/// Bits of the mantissa.
const PRECISION: u64 = 64;
/// The lowest exponent: the smallest denormal is `1 * 2^LOWEST`.
const LOWEST: i64 = -16445;
/// The highest exponent: the largest finite value is `u64::MAX * 2^HIGHEST`.
const HIGHEST: i64 = 16384 - PRECISION as i64;
/// Redis rejects a float of this many bytes or more. Source: `MAX_LONG_DOUBLE_CHARS`.
const MAX_LEN: usize = 5 * 1024;
/// Maximum number of decimal places that Redis prints.
const DECIMALS: u32 = 17;

/// A long double that is not a NaN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LongDouble {
    /// Infinity, which Redis reads (`inf`) but never stores.
    Infinite {
        /// The sign bit.
        negative: bool,
    },
    /// `mantissa * 2^exponent`; the top bit of the mantissa is set unless the value is denormal or zero.
    Finite {
        /// The sign bit, which is also set for negative zero.
        negative: bool,
        /// The significand, including its integer bit.
        mantissa: u64,
        /// The power of two.
        exponent: i64,
    },
}

use LongDouble::{Finite, Infinite};

impl LongDouble {
    /// Zero, the value of an absent key.
    pub const ZERO: LongDouble = Finite { negative: false, mantissa: 0, exponent: LOWEST };

    /// The most negative finite value.
    pub const LEAST: LongDouble = Finite { negative: true, mantissa: u64::MAX, exponent: HIGHEST };
    /// The largest finite value.
    pub const GREATEST: LongDouble = Finite { negative: false, mantissa: u64::MAX, exponent: HIGHEST };

    /// Parses `strtold` syntax. Like Redis, rejects leading whitespace, trailing bytes, NaN and out-of-range values.
    pub fn parse(text: &[u8]) -> Option<LongDouble> {
        if text.len() >= MAX_LEN {
            return None;
        }
        let (negative, text) = match text {
            [b'-', rest @ ..] => (true, rest),
            [b'+', rest @ ..] => (false, rest),
            rest => (false, rest),
        };
        if text.eq_ignore_ascii_case(b"inf") || text.eq_ignore_ascii_case(b"infinity") {
            return Some(Infinite { negative });
        }
        let value = match text {
            [b'0', b'x' | b'X', rest @ ..] => parse_hexadecimal(negative, rest),
            _ => parse_decimal(negative, text),
        }?;
        matches!(value, Finite { .. }).then_some(value)
    }

    /// Returns the sum, or `None` if it is not finite.
    pub fn checked_add(self, other: LongDouble) -> Option<LongDouble> {
        let (Finite { exponent: one, .. }, Finite { exponent: two, .. }) = (self, other) else { return None };
        let (high, low) = if one >= two { (self, other) } else { (other, self) };
        let base = one.max(two) - PRECISION as i64 + 2;
        // Two bits are reserved for the carry and the sign. That leaves more than the three guard bits that rounding needs, so
        // the bits shifted out of the smaller operand can be folded into a sticky bit.
        let sum = high.fixed_point(base) + low.fixed_point(base);
        let negative = sum < 0;
        let sum = round(negative, sum.unsigned_abs(), base, false);
        matches!(sum, Finite { .. }).then_some(sum)
    }

    /// Returns the value with the other sign.
    pub fn negated(self) -> LongDouble {
        match self {
            Infinite { negative } => Infinite { negative: !negative },
            Finite { negative, mantissa, exponent } => Finite { negative: !negative, mantissa, exponent },
        }
    }

    /// Compares two values. Positive and negative zero are equal.
    pub fn compare(self, other: LongDouble) -> Ordering {
        // Mantissas are normalized except at the lowest exponent, so magnitudes can be compared by exponent and then by
        // mantissa.
        let size = |value: LongDouble| match value {
            Infinite { negative } => (negative, (i64::MAX, 0)),
            Finite { negative, mantissa, exponent } => (negative && mantissa > 0, (exponent, mantissa)),
        };
        match (size(self), size(other)) {
            ((false, one), (false, two)) => one.cmp(&two),
            ((true, one), (true, two)) => two.cmp(&one),
            ((true, _), _) => Ordering::Less,
            _ => Ordering::Greater,
        }
    }

    /// Returns the value in units of `2^base`. Discarded bits are folded into the lowest (sticky) bit.
    fn fixed_point(self, base: i64) -> i128 {
        let Finite { negative, mantissa, exponent } = self else { return 0 };
        let value = match exponent - base {
            shift @ 0.. => i128::from(mantissa) << shift,
            shift => {
                let shift = shift.unsigned_abs().min(127);
                let kept = u128::from(mantissa) >> shift;
                (kept | u128::from(kept << shift != u128::from(mantissa))) as i128
            }
        };
        if negative { -value } else { value }
    }

    /// Formats the value as Redis returns and stores it: `%.17Lf` without trailing zeros.
    pub fn write(self) -> Vec<u8> {
        let (negative, mut text) = match self {
            Infinite { negative } => (negative, b"inf".to_vec()),
            Finite { negative, mantissa, exponent: shift @ 1.. } => {
                (negative, (BigUint::from(mantissa) << shift).to_string().into_bytes())
            }
            Finite { negative, mantissa, exponent } => (negative, write_fixed(mantissa, exponent.unsigned_abs())),
        };
        if negative && text != b"0" {
            text.insert(0, b'-');
        }
        text
    }
}

/// Formats `mantissa / 2^shift` with at most [`DECIMALS`] decimal places.
fn write_fixed(mantissa: u64, shift: u64) -> Vec<u8> {
    const UNIT: u128 = 10u128.pow(DECIMALS);
    let scaled = u128::from(mantissa) * UNIT; // below 2^121
    let mut units = 0;
    if shift < 128 {
        units = scaled >> shift;
        let rest = scaled - (units << shift);
        let half = (1u128 << shift) >> 1;
        if shift > 0 && (rest > half || (rest == half && units & 1 == 1)) {
            units += 1;
        }
    }
    let text = format!("{}.{:0width$}", units / UNIT, units % UNIT, width = DECIMALS as usize);
    text.trim_end_matches('0').trim_end_matches('.').as_bytes().to_vec()
}

/// Rounds `value * 2^exponent` to a long double. `inexact` means that nonzero bits below `value` were discarded.
fn round(negative: bool, value: u128, exponent: i64, inexact: bool) -> LongDouble {
    let bits = i64::from(u128::BITS - value.leading_zeros());
    if bits == 0 {
        return Finite { negative, mantissa: 0, exponent: LOWEST };
    }
    let shift = (bits - PRECISION as i64).max(LOWEST - exponent);
    let mut exponent = exponent + shift;
    let mut mantissa = match shift {
        ..=0 => value << -shift,
        129.. => 0,
        128 => u128::from(value > 1 << 127 || (value == 1 << 127 && inexact)),
        shift => {
            let (kept, half) = (value >> shift, 1u128 << (shift - 1));
            let rest = value & ((half << 1) - 1);
            let up = rest > half || (rest == half && (inexact || kept & 1 == 1));
            kept + u128::from(up)
        }
    };
    if mantissa >> PRECISION != 0 {
        mantissa >>= 1;
        exponent += 1;
    }
    if exponent > HIGHEST {
        return Infinite { negative };
    }
    Finite { negative, mantissa: mantissa as u64, exponent }
}

/// Rounds `numerator / denominator * 2^exponent` to a long double.
fn round_ratio(negative: bool, numerator: BigUint, denominator: BigUint, exponent: i64) -> LongDouble {
    const QUOTIENT_BITS: i64 = 100; // more than the mantissa's 64 bits, but within the 128 that `round` accepts
    let shift = QUOTIENT_BITS + denominator.bits() as i64 - numerator.bits() as i64;
    let (numerator, denominator) = match shift {
        0.. => (numerator << shift, denominator),
        _ => (numerator, denominator << -shift),
    };
    let quotient = &numerator / &denominator;
    let inexact = &quotient * &denominator != numerator;
    // The quotient has at most 101 bits, so the conversion cannot fail.
    round(negative, quotient.try_into().unwrap_or(u128::MAX), exponent - shift, inexact)
}

/// Parses an unsigned decimal number. Returns `None` if it is malformed or underflows to zero.
fn parse_decimal(negative: bool, text: &[u8]) -> Option<LongDouble> {
    let (digits, point, exponent) = split(text, u8::is_ascii_digit, b'e')?;
    let ten_power = exponent.saturating_sub(point);
    let magnitude = ten_power.saturating_add(digits.len() as i64);
    if digits.is_empty() {
        return Some(Finite { negative, mantissa: 0, exponent: LOWEST });
    }
    if let Some(value) = round_short_decimal(negative, &digits, ten_power) {
        return Some(value);
    }
    // Skip computing the power of ten for values far out of range. The largest that fits is 10^4932.
    match magnitude {
        ..-5000 => return None,
        5000.. => return Some(Infinite { negative }),
        _ => {}
    }
    let number = BigUint::parse_bytes(&digits, 10)?;
    let power = BigUint::from(10u32).pow(u32::try_from(ten_power.unsigned_abs()).ok()?);
    let value = match ten_power {
        0.. => round_ratio(negative, number * power, BigUint::from(1u32), 0),
        _ => round_ratio(negative, number, power, 0),
    };
    nonzero(value)
}

/// Fast path for `digits * 10^ten_power`. Returns `None` if the number needs big integers.
fn round_short_decimal(negative: bool, digits: &[u8], ten_power: i64) -> Option<LongDouble> {
    const MAX_DIGITS: usize = 19; // any 19 digits fit in a u64
    const MAX_POWER: u32 = 18; // 10^18 is below 2^60, so the quotient has at least 4 bits more than the mantissa
    let power = u32::try_from(ten_power.unsigned_abs()).ok().filter(|&power| power <= MAX_POWER)?;
    if digits.len() > MAX_DIGITS {
        return None;
    }
    let number = digits.iter().fold(0u128, |value, digit| value * 10 + u128::from(digit - b'0'));
    let power = 10u128.pow(power);
    if ten_power >= 0 {
        return Some(round(negative, number * power, 0, false));
    }
    let shift = number.leading_zeros();
    let numerator = number << shift;
    Some(round(negative, numerator / power, -i64::from(shift), numerator % power != 0))
}

/// Parses a hexadecimal number after its sign and `0x`. Returns `None` if it is malformed or underflows to zero.
fn parse_hexadecimal(negative: bool, text: &[u8]) -> Option<LongDouble> {
    let (digits, point, exponent) = split(text, u8::is_ascii_hexdigit, b'p')?;
    if digits.is_empty() {
        return Some(Finite { negative, mantissa: 0, exponent: LOWEST });
    }
    let two_power = exponent.saturating_sub(4 * point).clamp(-100_000, 100_000);
    let number = BigUint::parse_bytes(&digits, 16)?;
    nonzero(round_ratio(negative, number, BigUint::from(1u32), two_power))
}

/// Rejects a value that underflowed to zero, as Redis does.
fn nonzero(value: LongDouble) -> Option<LongDouble> {
    (!matches!(value, Finite { mantissa: 0, .. })).then_some(value)
}

/// Parses `digits[.digits][marker[sign]digits]`. Returns the digits without leading zeros, the number of fractional digits and
/// the exponent, or `None` if the text is malformed.
fn split(text: &[u8], is_digit: fn(&u8) -> bool, marker: u8) -> Option<(Vec<u8>, i64, i64)> {
    let digits_at = |from: usize| text[from..].iter().take_while(|byte| is_digit(byte)).count();
    let whole = digits_at(0);
    let mut end = whole;
    let mut fraction = 0;
    if text.get(end) == Some(&b'.') {
        fraction = digits_at(end + 1);
        end += 1 + fraction;
    }
    if whole + fraction == 0 {
        return None;
    }
    let exponent = match text[end..] {
        [] => 0,
        [mark, ref rest @ ..] if mark.eq_ignore_ascii_case(&marker) => parse_exponent(rest)?,
        _ => return None,
    };
    let digits = text[..end].iter().filter(|&&byte| byte != b'.').skip_while(|&&byte| byte == b'0');
    Some((digits.copied().collect(), fraction as i64, exponent))
}

/// Parses `[sign]digits`, saturating far outside the valid exponent range.
fn parse_exponent(text: &[u8]) -> Option<i64> {
    const MAX_EXPONENT: i64 = 1_000_000_000;
    let (negative, digits) = match text {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] => (false, rest),
        rest => (false, rest),
    };
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let value = digits.iter().fold(0i64, |value, digit| (value * 10 + i64::from(digit - b'0')).min(MAX_EXPONENT));
    Some(if negative { -value } else { value })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Returns the reply of INCRBYFLOAT when it adds `increment` to a key that holds `value`.
    fn sum(value: &[u8], increment: &[u8]) -> String {
        match (LongDouble::parse(value), LongDouble::parse(increment)) {
            (Some(value), Some(increment)) => match value.checked_add(increment) {
                Some(sum) => String::from_utf8(sum.write()).unwrap(),
                None => "-ERR increment would produce NaN or Infinity".into(),
            },
            _ => "-ERR value is not a valid float".into(),
        }
    }

    #[test]
    fn fast_and_slow_paths_agree() {
        for (digits, ten_power) in [("1", -18), ("9999999999999999999", -18), ("123456789", 18), ("3", -17), ("7", 0)] {
            let padded = format!("{digits}{}", "0".repeat(20));
            let short = round_short_decimal(true, digits.as_bytes(), ten_power);
            let long = LongDouble::parse(format!("-{padded}e{}", ten_power - 20).as_bytes());
            assert!(short.is_some());
            assert_eq!(short, long, "{digits}e{ten_power}");
        }
    }

    /// Each row of the file has a value, an increment and the reply that redis-server 7.0.15 gave on x86-64.
    #[test]
    fn sums_match_redis() {
        for row in include_str!("long_double.tsv").lines() {
            let row = row.replace("\\x00", "\0");
            let [value, increment, expected] = row.split('\t').collect::<Vec<_>>()[..] else { panic!("{row}") };
            let value = value.strip_prefix('=').unwrap_or("0");
            let increment = increment.strip_prefix('=').unwrap();
            assert_eq!(sum(value.as_bytes(), increment.as_bytes()), expected, "{value:?} + {increment:?}");
        }
    }

    #[test]
    fn a_text_of_5_kib_is_too_long() {
        let text = |length: usize| format!("{}1", "0".repeat(length - 1));
        assert!(LongDouble::parse(text(MAX_LEN - 1).as_bytes()).is_some());
        assert!(LongDouble::parse(text(MAX_LEN).as_bytes()).is_none());
    }

    proptest! {
        #[test]
        fn every_64_bit_integer_is_exact(one: i64, two: i64) {
            let expected = i128::from(one) + i128::from(two);
            if i64::try_from(expected).is_ok() {
                let (one, two) = (one.to_string(), two.to_string());
                prop_assert_eq!(sum(one.as_bytes(), two.as_bytes()), expected.to_string());
            }
        }

        #[test]
        fn formatting_round_trips(mantissa in 1u64 << 63.., exponent in -100..HIGHEST, negative: bool) {
            let value = Finite { negative, mantissa, exponent };
            let written = value.write();
            let read = LongDouble::parse(&written).expect("a number");
            prop_assert_eq!(read.write(), written);
        }

        #[test]
        fn addition_does_not_depend_on_the_order(one in "-?[0-9]{1,30}(\\.[0-9]{0,20})?", two in "-?[0-9]{1,30}(e-?[0-9]{1,4})?") {
            prop_assert_eq!(sum(one.as_bytes(), two.as_bytes()), sum(two.as_bytes(), one.as_bytes()));
        }

        #[test]
        fn parsing_never_panics(text: Vec<u8>) {
            LongDouble::parse(&text);
        }
    }
}
