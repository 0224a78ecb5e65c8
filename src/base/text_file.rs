//! Reads text files as editors save them: with a byte-order mark, and with LF, CRLF, CR or mixed line endings.
//!
//! Every reader of redis.conf, the ACL file, nodes.conf and the AOF manifest uses this module, so parsers only see LF. All
//! functions reject UTF-16 with an error that names the encoding.

use std::io::{Error, ErrorKind, Result};
use std::path::Path;

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// Reads a file and [`decode`]s it.
pub fn read(path: &Path) -> Result<Vec<u8>> {
    std::fs::read(path).and_then(decode)
}

/// Like [`read`], for a format that must be valid UTF-8.
pub fn read_to_string(path: &Path) -> Result<String> {
    String::from_utf8(read(path)?).map_err(Error::other)
}

/// Reads a redis.conf: see [`decode_config`].
pub fn read_config(path: &Path) -> Result<Vec<u8>> {
    std::fs::read(path).and_then(decode_config)
}

/// Removes byte-order marks and converts line endings to LF.
pub fn decode(text: Vec<u8>) -> Result<Vec<u8>> {
    normalize(&text, line_end)
}

/// Like [`decode`], but a CR inside a quoted argument is part of the value.
pub fn decode_config(text: Vec<u8>) -> Result<Vec<u8>> {
    normalize(&text, config_line_end)
}

fn normalize(mut text: &[u8], find_end: fn(&[u8]) -> Option<usize>) -> Result<Vec<u8>> {
    reject_utf16(text)?;
    let mut out = Vec::with_capacity(text.len());
    loop {
        // Strip a byte-order mark from every line, because concatenated files have one at the start of each part.
        text = text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text);
        let Some(end) = find_end(text) else {
            out.extend_from_slice(text);
            return Ok(out);
        };
        out.extend_from_slice(&text[..end]);
        out.push(b'\n');
        text = match &text[end..] {
            // CR CR LF results from converting a file to CRLF twice.
            [b'\r', b'\r', b'\n', rest @ ..] | [b'\r', b'\n', rest @ ..] => rest,
            other => &other[1..],
        };
    }
}

fn line_end(text: &[u8]) -> Option<usize> {
    memchr::memchr2(b'\r', b'\n', text)
}

fn config_line_end(text: &[u8]) -> Option<usize> {
    let end = line_end(text)?;
    if text[..end].trim_ascii_start().starts_with(b"#") {
        return Some(end);
    }
    let (mut quote, mut index) = (None, 0);
    loop {
        match (quote, &text[index..]) {
            (None, []) => return None,
            (None, [b'\r' | b'\n', ..]) => return Some(index),
            // The quote is never closed. Stop at the first line break, so that the parser reports the line on which it opens.
            (Some(_), [] | [b'\n', ..]) => return Some(end),
            (None, [byte @ (b'"' | b'\''), ..]) => quote = Some(*byte),
            (Some(b'"'), [b'\\', b'"' | b'\\', ..]) | (Some(b'\''), [b'\\', b'\'', ..]) => index += 1,
            (Some(open), [byte, ..]) if open == *byte => quote = None,
            _ => {}
        }
        index += 1;
    }
}

fn reject_utf16(text: &[u8]) -> Result<()> {
    let marked = text.starts_with(b"\xff\xfe") || text.starts_with(b"\xfe\xff");
    // Detect UTF-16 without a byte-order mark: in Latin text, every other byte is zero.
    let zeros = |start: usize| text.len() > 3 && text.iter().take(64).skip(start).step_by(2).all(|byte| *byte == 0);
    if marked || zeros(0) || zeros(1) {
        return Err(Error::new(ErrorKind::InvalidData, "The file is in UTF-16: save it as UTF-8"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strips_bom_and_rejects_utf16() {
        assert_eq!(decode(b"\xef\xbb\xbfport 1\n".to_vec()).unwrap(), b"port 1\n");
        assert_eq!(decode(b"port 1\n".to_vec()).unwrap(), b"port 1\n");
        assert_eq!(decode(Vec::new()).unwrap(), b"");
        let little: Vec<u8> = "port 1\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = "port 1\n".encode_utf16().flat_map(u16::to_be_bytes).collect();
        for text in [[b"\xff\xfe", &little[..]].concat(), [b"\xfe\xff", &big[..]].concat(), little, big] {
            assert!(decode(text).unwrap_err().to_string().contains("UTF-16"));
        }
    }
}
