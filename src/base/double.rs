//! Floating-point numbers as text, read and written exactly as Redis does with C's `strtod` and `%.17g`. Pure functions.

use std::io::Write;

/// Significant digits that Redis prints, enough for every double to round-trip.
const DIGITS: u32 = 17;
/// The maximum length of a formatted number, such as `-1.2345678901234567e-308`.
const MAX_LEN: usize = 24;
/// The powers of five that fit in 64 bits.
const FIVES: [u64; 28] = {
    let mut powers = [1; 28];
    let mut index = 1;
    while index < powers.len() {
        powers[index] = 5 * powers[index - 1];
        index += 1;
    }
    powers
};

/// A buffer for formatting a number without allocating.
#[derive(Default)]
pub struct Buffer([u8; MAX_LEN]);

impl Buffer {
    /// Creates an empty buffer.
    pub fn new() -> Buffer {
        Buffer::default()
    }

    /// Formats `value` like `%.17g`. Infinities become `inf` and `-inf`.
    #[inline]
    pub fn format(&mut self, value: f64) -> &[u8] {
        self.format_with(value, DIGITS)
    }

    /// Like `format`, with 1 to 17 significant digits.
    #[doc(hidden)]
    pub fn format_with(&mut self, value: f64, precision: u32) -> &[u8] {
        assert!((1..=DIGITS).contains(&precision));
        let integer = value as i64;
        if integer as f64 == value && integer.unsigned_abs() < power_of_ten(precision) {
            if integer == 0 {
                return if value.is_sign_negative() { b"-0" } else { b"0" };
            }
            let mut digits = itoa::Buffer::new();
            let text = digits.format(integer).as_bytes();
            self.0[..text.len()].copy_from_slice(text);
            return &self.0[..text.len()];
        }
        if value.is_infinite() {
            return if value > 0.0 { b"inf" } else { b"-inf" };
        }
        if value.is_nan() {
            return b"nan";
        }
        let (digits, exponent) = round(value.abs(), precision).unwrap_or_else(|| round_slowly(value.abs(), precision));
        let mut text = itoa::Buffer::new();
        let digits = text.format(digits).as_bytes();
        let kept = digits.iter().rposition(|digit| *digit != b'0').map_or(1, |last| last + 1);
        let mut out = Writer { bytes: &mut self.0, length: 0 };
        if value < 0.0 {
            out.add(b"-");
        }
        out.decimal(&digits[..kept], exponent, precision as i32);
        let length = out.length;
        &self.0[..length]
    }
}

fn power_of_ten(exponent: u32) -> u64 {
    FIVES[exponent as usize] << exponent
}

/// Returns `value.abs() * 10^decimals`, computed exactly and then rounded like `printf`. Returns `None` if there are more than 27
/// decimals, or the result needs more than 64 bits.
#[doc(hidden)]
#[inline]
pub fn scaled(value: f64, decimals: u32) -> Option<u64> {
    let bits = value.abs().to_bits();
    // A subnormal number gets a wrong mantissa, but is rounded to 0 anyway.
    let product = u128::from(bits & ((1 << 52) - 1) | 1 << 52) * u128::from(*FIVES.get(decimals as usize)?);
    let result = match 1075 - (bits >> 52) as i32 - decimals as i32 {
        ..-11 => return None,
        shift @ ..=0 => product << -shift,
        shift @ 1..128 => (product + (1 << (shift - 1)) - 1 + (product >> shift & 1)) >> shift,
        _ => 0,
    };
    result.try_into().ok()
}

/// Rounds a positive number to `precision` digits, unless it is very large or small. Also returns the exponent of the first digit.
fn round(value: f64, precision: u32) -> Option<(u64, i32)> {
    // 78913 / 2^18 is log10(2). The estimate can be one too low, and rounding can carry into another digit.
    let estimate = (((value.to_bits() >> 52) as i32 - 1023) * 78913) >> 18;
    for exponent in estimate..estimate + 3 {
        let digits = scaled(value, (precision as i32 - 1 - exponent).try_into().ok()?)?;
        if digits < power_of_ten(precision) {
            return Some((digits, exponent));
        }
    }
    None
}

/// Like `round`, for any number.
#[cold]
fn round_slowly(value: f64, precision: u32) -> (u64, i32) {
    let mut text = [0; MAX_LEN];
    let mut rest = &mut text[..];
    write!(rest, "{:.*e}", precision as usize - 1, value).expect("the buffer fits 17 digits");
    let length = MAX_LEN - rest.len();
    let parts = std::str::from_utf8(&text[..length]).ok().and_then(|text| text.split_once('e'));
    let (digits, exponent) = parts.expect("scientific notation has an exponent");
    let digits =
        digits.bytes().filter(u8::is_ascii_digit).fold(0, |number, digit| 10 * number + u64::from(digit - b'0'));
    (digits, exponent.parse().expect("an exponent is a short integer"))
}

struct Writer<'b> {
    bytes: &'b mut [u8; MAX_LEN],
    length: usize,
}

impl Writer<'_> {
    fn add(&mut self, text: &[u8]) {
        self.bytes[self.length..self.length + text.len()].copy_from_slice(text);
        self.length += text.len();
    }

    /// Writes `d.ddd * 10^exponent` for the given `digits`, in the notation that `%g` would choose.
    fn decimal(&mut self, digits: &[u8], exponent: i32, precision: i32) {
        match exponent {
            -4..0 => {
                self.add(b"0.");
                self.add(&b"000"[..(-exponent - 1) as usize]);
                self.add(digits);
            }
            0.. if exponent < precision => {
                let whole = exponent as usize + 1;
                self.add(&digits[..whole.min(digits.len())]);
                (digits.len()..whole).for_each(|_| self.add(b"0"));
                if digits.len() > whole {
                    self.add(b".");
                    self.add(&digits[whole..]);
                }
            }
            _ => {
                self.add(&digits[..1]);
                if digits.len() > 1 {
                    self.add(b".");
                    self.add(&digits[1..]);
                }
                self.add(if exponent < 0 { b"e-" } else { b"e+" });
                if exponent.abs() < 10 {
                    self.add(b"0");
                }
                self.add(itoa::Buffer::new().format(exponent.abs()).as_bytes());
            }
        }
    }
}

/// Parses a double as Redis does. Rejects leading whitespace, trailing bytes, NaN and out-of-range values.
pub fn parse(text: &[u8]) -> Option<f64> {
    let (value, in_range) = parse_any(text)?;
    in_range.then_some(value)
}

/// Parses a range bound like plain `strtod`: leading whitespace is allowed, an empty string is 0, overflow yields infinity and
/// underflow yields 0.
pub fn parse_loosely(text: &[u8]) -> Option<f64> {
    if let Some((value, _)) = parse_any(text) {
        return Some(value);
    }
    // C's strings end at the first zero byte.
    let text = &text[..memchr::memchr(0, text).unwrap_or(text.len())];
    let start = text.iter().position(|byte| !matches!(byte, b' ' | b'\t'..=b'\r')).unwrap_or(text.len());
    match text {
        [] => Some(0.0),
        _ => parse_any(&text[start..]).map(|(value, _)| value),
    }
}

/// Parses a number. Also returns whether it is within the range of a double.
fn parse_any(text: &[u8]) -> Option<(f64, bool)> {
    let (negative, unsigned) = match text {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] | rest => (false, rest),
    };
    let signed = |value: f64| if negative { -value } else { value };
    let (value, is_zero) = match unsigned {
        [b'0', b'x' | b'X', digits @ ..] => parse_hexadecimal(digits)?,
        // Rust's parser would also accept a name such as `nan`, or a second sign. Checking the first byte excludes both.
        [b'0'..=b'9' | b'.', ..] => {
            if let Some(value) = parse_short(unsigned) {
                return Some((signed(value), true));
            }
            let value = std::str::from_utf8(unsigned).ok()?.parse().ok()?;
            let mut mantissa = unsigned.iter().take_while(|byte| !matches!(byte, b'e' | b'E'));
            (value, value == 0.0 && !mantissa.any(|byte| matches!(byte, b'1'..=b'9')))
        }
        _ if unsigned.eq_ignore_ascii_case(b"inf") || unsigned.eq_ignore_ascii_case(b"infinity") => {
            return Some((signed(f64::INFINITY), true));
        }
        _ => return None,
    };
    Some((signed(value), value.is_finite() && (value != 0.0 || is_zero)))
}

/// Parses up to 15 digits with an optional point. They and the divisor are exact, so the one division rounds correctly.
#[inline]
fn parse_short(text: &[u8]) -> Option<f64> {
    if text.len() > 15 || text == b"." {
        return None;
    }
    let mut digits = 0_i64;
    let mut decimals = None;
    for (index, byte) in text.iter().enumerate() {
        match byte {
            b'0'..=b'9' => digits = 10 * digits + i64::from(byte - b'0'),
            b'.' if decimals.is_none() => decimals = Some((text.len() - index - 1) as u32),
            _ => return None,
        }
    }
    Some(decimals.map_or(digits as f64, |decimals| digits as f64 / power_of_ten(decimals) as i64 as f64))
}

/// Parses a hexadecimal number after its sign and `0x`. Also returns whether all its digits are zero.
fn parse_hexadecimal(text: &[u8]) -> Option<(f64, bool)> {
    let marker = text.iter().position(|byte| matches!(byte, b'p' | b'P'));
    let power: i64 = match marker {
        None => 0,
        Some(at) => {
            let (sign, digits) = match &text[at + 1..] {
                [b'-', rest @ ..] => (-1, rest),
                [b'+', rest @ ..] | rest => (1, rest),
            };
            if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
                return None;
            }
            let digit = |value: i64, digit: &u8| (value * 10 + i64::from(digit - b'0')).min(1 << 40);
            sign * digits.iter().fold(0, digit)
        }
    };
    let mantissa = &text[..marker.unwrap_or(text.len())];
    // Keep the leading 60 or more bits and fold the rest into a sticky bit, which is enough for rounding.
    let (mut bits, mut exponent, mut digits, mut after_point) = (0u64, power, 0, false);
    for byte in mantissa {
        let digit = match byte {
            b'.' if !after_point => {
                after_point = true;
                continue;
            }
            _ => u64::from((*byte as char).to_digit(16)?),
        };
        digits += 1;
        exponent -= if after_point { 4 } else { 0 };
        if bits >> 60 == 0 {
            bits = bits << 4 | digit;
        } else {
            bits |= u64::from(digit != 0);
            exponent += 4;
        }
    }
    if digits == 0 {
        return None;
    }
    Some((scale(bits as f64, exponent), bits == 0))
}

/// Computes `value * 2^exponent` in steps, so that no factor overflows or underflows.
fn scale(mut value: f64, exponent: i64) -> f64 {
    let mut left = exponent.clamp(-2200, 2200) as i32;
    while left != 0 {
        let step = left.clamp(-1000, 1000);
        value *= 2f64.powi(step);
        left -= step;
    }
    value
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn text(value: f64) -> String {
        String::from_utf8(Buffer::new().format(value).to_vec()).unwrap()
    }

    #[test]
    fn numbers_are_written_as_printf_does() {
        for (value, expected) in [
            (0.0, "0"),
            (-0.0, "-0"),
            (1.0, "1"),
            (-123.0, "-123"),
            (0.1, "0.10000000000000001"),
            (1.5, "1.5"),
            (100.25, "100.25"),
            (0.0001, "0.0001"),
            (0.00001, "1.0000000000000001e-05"),
            (1e16, "10000000000000000"),
            (1e17, "1e+17"),
            (1.5e17, "1.5e+17"),
            (123456789012345678.0, "1.2345678901234568e+17"),
            (12345678901234567.0, "12345678901234568"),
            (1e100, "1e+100"),
            (f64::MAX, "1.7976931348623157e+308"),
            (f64::MIN_POSITIVE, "2.2250738585072014e-308"),
            (-5e-324, "-4.9406564584124654e-324"),
            (131073.0 / 131072.0, "1.0000076293945312"), // a tie goes to the even digit
            (f64::INFINITY, "inf"),
            (f64::NEG_INFINITY, "-inf"),
        ] {
            assert_eq!(text(value), expected);
        }
    }

    #[test]
    fn parses_strtod_syntax() {
        for (text, value) in [
            ("1", 1.0),
            ("+1", 1.0),
            ("-1.5", -1.5),
            ("1.", 1.0),
            (".5", 0.5),
            ("1e3", 1e3),
            ("1E-2", 0.01),
            ("inf", f64::INFINITY),
            ("-Infinity", f64::NEG_INFINITY),
            ("0x10", 16.0),
            ("-0X1.8p1", -3.0),
            ("0x.8", 0.5),
            ("0x1p-1074", 5e-324),
            ("0x123456789abcdef012", 0x123456789abcdef012_u128 as f64),
            ("1e-320", 1e-320),
            ("0e-999", 0.0),
        ] {
            assert_eq!(parse(text.as_bytes()), Some(value), "{text}");
        }
    }

    #[test]
    fn rejects_malformed_and_out_of_range_input() {
        for text in
            ["", " 1", "1 ", "nan", "-nan", "1e", "e1", ".", "1e400", "1e-400", "0x", "0x.", "0x1p", "++1", "1\0", "+"]
        {
            assert_eq!(parse(text.as_bytes()), None, "{text:?}");
        }
    }

    #[test]
    fn range_bounds_parse_loosely() {
        assert_eq!(parse_loosely(b""), Some(0.0));
        assert_eq!(parse_loosely(b" \t5"), Some(5.0));
        assert_eq!(parse_loosely(b"5\0x"), Some(5.0));
        assert_eq!(parse_loosely(b"1e400"), Some(f64::INFINITY));
        assert_eq!(parse_loosely(b"-1e-400"), Some(-0.0));
        assert_eq!((parse_loosely(b"5 "), parse_loosely(b"nan"), parse_loosely(b" ")), (None, None, None));
    }

    proptest! {
        #[test]
        fn formatting_round_trips(bits: u64) {
            let value = f64::from_bits(bits);
            prop_assume!(!value.is_nan());
            prop_assert_eq!(parse(text(value).as_bytes()), Some(value));
        }

        #[test]
        fn fast_rounding_equals_the_standard_library(
            mantissa in prop_oneof![1..1_u64 << 53, 1..100_000_u64, (1..17_u32, 0..3_u64).prop_map(|(n, less)| 10_u64.pow(n) - less)],
            divisor in prop_oneof![(0..70).prop_map(|n| 2_f64.powi(n)), (0..25).prop_map(|n| 10_f64.powi(n))],
        ) {
            let value = mantissa as f64 / divisor;
            for precision in 1..=DIGITS {
                let fast = round(value, precision);
                prop_assert!(fast.is_some() || !(1e-9..9.0).contains(&value));
                prop_assert!(fast.is_none_or(|fast| fast == round_slowly(value, precision)), "{value} {precision}");
                let fixed = format!("{value:.*}", precision as usize).replace('.', "");
                prop_assert_eq!(scaled(value, precision), fixed.parse().ok());
            }
        }

        #[test]
        fn short_numbers_parse_as_in_the_standard_library(text in "[0-9]{0,9}\\.?[0-9]{0,9}") {
            prop_assert_eq!(parse(text.as_bytes()), text.parse().ok());
        }

        #[test]
        fn parsing_never_panics(text: Vec<u8>) {
            parse(&text);
            parse_loosely(&text);
        }
    }
}
