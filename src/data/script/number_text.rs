//! The text of a number that a script passes to a command.

use std::io::Write;

/// Whole numbers up to this magnitude are written exactly.
const MAX_INTEGER: u64 = 1 << 62;

/// Writes a whole number as an integer, and any other with the fewest digits that identify it, in the notation of Redis 7.4.
#[inline]
pub(crate) fn format(number: f64, buffer: &mut [u8; 32]) -> &[u8] {
    let integer = number as i64;
    if integer as f64 == number && integer.unsigned_abs() <= MAX_INTEGER {
        return write_integer(integer, buffer);
    }
    let mut rest = &mut buffer[..];
    write_float(number, &mut rest).expect("the longest text has 24 bytes");
    let unused = rest.len();
    &buffer[..buffer.len() - unused]
}

/// Writes from the end of the buffer. This is the common case, for which `write!` is slow.
#[inline]
fn write_integer(integer: i64, buffer: &mut [u8; 32]) -> &[u8] {
    let mut start = buffer.len();
    let mut rest = integer.unsigned_abs();
    loop {
        start -= 1;
        buffer[start] = b'0' + (rest % 10) as u8;
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
    if integer < 0 {
        start -= 1;
        buffer[start] = b'-';
    }
    &buffer[start..]
}

fn write_float(number: f64, out: &mut &mut [u8]) -> std::io::Result<()> {
    if number.is_sign_negative() {
        out.write_all(b"-")?;
    }
    if !number.is_finite() {
        return out.write_all(if number.is_nan() { b"nan" } else { b"inf" });
    }
    let mut scratch = std::io::Cursor::new([0; 32]);
    write!(scratch, "{:e}", number.abs())?;
    let scientific = std::str::from_utf8(&scratch.get_ref()[..scratch.position() as usize]).expect("ASCII");
    let (mantissa, exponent) = scientific.split_once('e').expect("scientific notation has an exponent");
    let exponent: i32 = exponent.parse().expect("an exponent is a short integer");
    let decimals = mantissa.len().saturating_sub(2) as i32 - exponent;
    // Plain notation has at most 7 trailing zeros or 6 decimals, unless the first digit is close to the point.
    if (-7..=6).contains(&decimals) || exponent.abs() < 4 {
        write!(out, "{}", number.abs())
    } else {
        write!(out, "{mantissa}e{exponent:+}")
    }
}
