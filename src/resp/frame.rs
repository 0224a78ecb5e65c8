//! Finds the boundaries of RESP2 and RESP3 replies, so that they can be forwarded without decoding.

/// Incrementally finds the end of a reply, without reparsing complete values.
#[derive(Clone, Copy, Debug)]
pub struct Framer {
    /// The offset of the next value.
    at: usize,
    /// The number of remaining values, at all nesting levels.
    missing: usize,
}

/// The input is not a valid reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoReply;

impl Default for Framer {
    fn default() -> Framer {
        Framer { at: 0, missing: 1 }
    }
}

impl Framer {
    /// Returns the length of the first reply in `bytes` and resets the framer. Returns `None` if more input is needed.
    ///
    /// # Errors
    /// `bytes` does not start with a valid reply.
    #[inline]
    pub fn length(&mut self, bytes: &[u8]) -> Result<Option<usize>, NoReply> {
        while self.missing > 0 {
            let Some((kind, line, rest)) = split_line(&bytes[self.at..]) else { return Ok(None) };
            let (body, values) = contents(kind, line)?;
            if rest.len() < body {
                return Ok(None);
            }
            (self.at, self.missing) = (bytes.len() - rest.len() + body, (self.missing - 1).saturating_add(values));
        }
        Ok(Some(std::mem::take(self).at))
    }
}

/// Returns the length of the first reply, or `bytes.len()` if it is incomplete or malformed.
pub fn first_length(bytes: &[u8]) -> usize {
    Framer::default().length(bytes).ok().flatten().unwrap_or(bytes.len())
}

/// Returns the end of the value at offset `at` of output that is divided among buffers, though never within a line. `read` returns
/// the rest of the buffer that contains an offset. Malformed output ends with its buffer.
#[doc(hidden)]
pub fn end_of_value<'a>(read: &mut impl FnMut(usize) -> &'a [u8], mut at: usize) -> usize {
    let mut missing = 1;
    while missing > 0 {
        let bytes = read(at);
        let header = split_line(bytes).and_then(|(kind, line, rest)| Some((contents(kind, line).ok()?, rest)));
        let Some(((body, values), rest)) = header else { return at + bytes.len() };
        at += bytes.len() - rest.len() + body;
        missing = missing - 1 + values;
    }
    at
}

/// Returns the number of bytes and of values that follow a value's first line.
#[inline(always)]
fn contents(kind: u8, line: &[u8]) -> Result<(usize, usize), NoReply> {
    Ok(match (kind, line) {
        (b'+' | b'-' | b':' | b'_' | b',' | b'#' | b'(', _) | (b'$' | b'*', b"-1") => (0, 0),
        (b'$' | b'=' | b'!', _) => (count(line)? + 2, 0),
        (b'*' | b'~' | b'>', _) => (0, count(line)?),
        (b'%', _) => (0, 2 * count(line)?),
        (b'|', _) => (0, 2 * count(line)? + 1),
        _ => return Err(NoReply),
    })
}

/// Returns the values of an array, set, map or push.
pub fn elements(reply: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = split_line(reply).filter(|(kind, ..)| b"*~%>".contains(kind)).map_or(&[][..], |(.., rest)| rest);
    std::iter::from_fn(move || rest.split_off(..first_length(rest)).filter(|value| !value.is_empty()))
}

/// Returns the payload of a bulk or verbatim string.
pub fn content(reply: &[u8]) -> Option<&[u8]> {
    match split_line(reply)? {
        (b'$', line, rest) => rest.get(..count(line).ok()?),
        (b'=', line, rest) => rest.get("txt:".len()..count(line).ok()?),
        _ => None,
    }
}

/// Returns the value of an integer reply.
pub fn integer(reply: &[u8]) -> Option<i64> {
    split_line(reply)
        .filter(|(kind, ..)| *kind == b':')
        .and_then(|(_, line, _)| str::from_utf8(line).ok()?.parse().ok())
}

/// Returns the first line's type byte and text, and the remaining input.
#[inline]
fn split_line(bytes: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (kind, rest) = bytes.split_first()?;
    let end = rest.iter().position(|byte| *byte == b'\r')?;
    Some((*kind, &rest[..end], rest.get(end + 2..)?))
}

#[inline]
fn count(digits: &[u8]) -> Result<usize, NoReply> {
    const MAX_DIGITS: usize = 12;
    let add = |sum: usize, digit: &u8| digit.is_ascii_digit().then(|| 10 * sum + usize::from(digit - b'0'));
    (1..=MAX_DIGITS).contains(&digits.len()).then(|| digits.iter().try_fold(0, add)).flatten().ok_or(NoReply)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_end_of_fragmented_reply() {
        for reply in ["+OK|", "$-1|", "*0|", "$4|a|b|", "*2|*1|:1|_|", "%1|+a|~1|,1.5|", ">2|$1|a|=5|txt:b|"] {
            let reply = reply.replace('|', "\r\n");
            let mut framer = Framer::default();
            (0..reply.len()).for_each(|cut| assert_eq!(framer.length(&reply.as_bytes()[..cut]), Ok(None), "{reply}"));
            assert_eq!(framer.length(reply.repeat(2).as_bytes()), Ok(Some(reply.len())));
        }
    }

    #[test]
    fn malformed_reply_is_rejected() {
        for text in ["HTTP/1.1\r\n", "$\r\n", "*-2\r\n", "$99999999999999999999999\r\n"] {
            assert_eq!(Framer::default().length(text.as_bytes()), Err(NoReply));
        }
    }
}
