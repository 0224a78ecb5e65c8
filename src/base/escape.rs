//! Escaping of untrusted text for line-oriented output: logs, INFO, CLIENT LIST and terminals.
//!
//! Backslashes are not escaped, so that ordinary text stays unchanged. The result is therefore only suitable for display. Use
//! `resp::quote` for text that must be parsed again.

use std::borrow::Cow;
use std::fmt::Write;

/// Escapes control characters, line separators and invalid UTF-8, so that `text` stays on one line.
pub fn line<T: AsRef<[u8]> + ?Sized>(text: &T) -> Cow<'_, str> {
    field(text, &[])
}

/// Like [`line()`], and also escapes the `separators` that would end a field.
pub fn field<'t, T: AsRef<[u8]> + ?Sized>(text: &'t T, separators: &[char]) -> Cow<'t, str> {
    let text = text.as_ref();
    let is_special = |c: char| c.is_control() || matches!(c, '\u{2028}' | '\u{2029}') || separators.contains(&c);
    if let Ok(text) = std::str::from_utf8(text)
        && !text.contains(is_special)
    {
        return Cow::Borrowed(text);
    }
    let mut out = String::with_capacity(text.len());
    for chunk in text.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\n' | '\r' | '\t' => out.extend(c.escape_default()),
                c if is_special(c) => push_hex(&mut out, c.encode_utf8(&mut [0; 4]).as_bytes()),
                c => out.push(c),
            }
        }
        push_hex(&mut out, chunk.invalid());
    }
    Cow::Owned(out)
}

fn push_hex(out: &mut String, bytes: &[u8]) {
    for byte in bytes {
        let _ = write!(out, "\\x{byte:02x}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_special_characters_are_escaped() {
        assert_eq!(line("café \\ \"a\""), "café \\ \"a\"");
        assert_eq!(line("a\r\n\x1b\u{85}\u{2028}"), r"a\r\n\x1b\xc2\x85\xe2\x80\xa8");
        assert_eq!(field(b"k\xff\xfe,a b", &[',']), r"k\xff\xfe\x2ca b");
    }
}
