//! Parses the timeout argument of blocking commands. The errors match Redis 7.0.

use coreslot_base::number::{LongDouble, parse_i64};
use coreslot_resp::Error;

/// Converts a timeout in seconds to a deadline in Unix milliseconds, rounding up. Returns `None` for 0, which blocks forever.
pub fn in_seconds(seconds: &[u8], now: u64) -> Result<Option<u64>, Error> {
    let seconds = LongDouble::parse(seconds).ok_or_else(|| Error::new("ERR timeout is not a float or out of range"))?;
    match milliseconds(&seconds.write()) {
        // The decimal form has a fixed number of places, so it shows a tiny timeout as 0.
        0 if seconds.compare(LongDouble::ZERO).is_gt() => deadline(1, now),
        time => deadline(time, now),
    }
}

/// Converts a timeout in whole milliseconds to a deadline in Unix milliseconds. Returns `None` for 0, which blocks forever.
pub fn in_milliseconds(milliseconds: &[u8], now: u64) -> Result<Option<u64>, Error> {
    let time = parse_i64(milliseconds).ok_or_else(|| Error::new("ERR timeout is not an integer or out of range"))?;
    deadline(time, now)
}

fn deadline(milliseconds: i64, now: u64) -> Result<Option<u64>, Error> {
    match u64::try_from(milliseconds) {
        Err(_) => Err(Error::new("ERR timeout is negative")),
        Ok(0) => Ok(None),
        // Reject a deadline that overflows, as Redis 7.2 does. Redis 7.0 blocks forever instead.
        Ok(time) if now.saturating_add(time) > i64::MAX as u64 => Err(Error::new("ERR timeout is out of range")),
        Ok(time) => Ok(Some(now + time)),
    }
}

/// Converts decimal seconds to milliseconds, rounding up. Overflow yields `i64::MIN`, like Redis's conversion on x86-64.
fn milliseconds(seconds: &[u8]) -> i64 {
    let (negative, digits) = match seconds {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    let (whole, fraction) = match digits.iter().position(|byte| *byte == b'.') {
        Some(point) => (&digits[..point], &digits[point + 1..]),
        None => (digits, &b""[..]),
    };
    let whole = std::str::from_utf8(whole).ok().and_then(|whole| whole.parse::<i64>().ok());
    let thousandths = (0..3).fold(0, |sum, place| {
        let digit = fraction.get(place).map_or(0, |digit| digit - b'0');
        sum * 10 + i64::from(digit)
    });
    let has_remainder = fraction.iter().skip(3).any(|digit| *digit != b'0');
    let time = whole.and_then(|whole| whole.checked_mul(1000)?.checked_add(thousandths));
    match time {
        Some(time) if negative => -time,
        Some(time) => time.saturating_add(i64::from(has_remainder)),
        None => i64::MIN,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fractional_seconds_round_up() {
        let wait = |text: &str| in_seconds(text.as_bytes(), 1000).map(|deadline| deadline.map(|at| at - 1000));
        assert_eq!(wait("0"), Ok(None));
        assert_eq!(wait("1"), Ok(Some(1000)));
        assert_eq!(wait("0.01"), Ok(Some(10)));
        assert_eq!(wait("0.0001"), Ok(Some(1)));
        assert_eq!(wait("1e-1"), Ok(Some(100)));
        assert_eq!(wait("0.1"), Ok(Some(100)));
        assert_eq!(wait("2.0015"), Ok(Some(2002)));
    }

    #[test]
    fn rejects_invalid_timeouts() {
        let error = |text: &str| in_seconds(text.as_bytes(), 1000).unwrap_err().to_string();
        assert_eq!(error("abc"), "ERR timeout is not a float or out of range");
        assert_eq!(error("-1"), "ERR timeout is negative");
        assert_eq!(error("inf"), "ERR timeout is negative");
        assert_eq!(error("1e300"), "ERR timeout is negative");
        let error = |text: &str| in_milliseconds(text.as_bytes(), 1000).unwrap_err().to_string();
        assert_eq!(error("1.5"), "ERR timeout is not an integer or out of range");
        assert_eq!(error("-5"), "ERR timeout is negative");
        assert_eq!(error("9223372036854775807"), "ERR timeout is out of range");
    }
}
