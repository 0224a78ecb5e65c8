//! Adds the whitespace of JSON.GET's INDENT, NEWLINE and SPACE options to canonical text.

use super::text::value_end;

/// The strings that are inserted between tokens to format JSON text.
#[derive(Default, PartialEq)]
pub struct Layout<'a> {
    /// Written at the start of a line, once per nesting level.
    pub indent: &'a [u8],
    /// Ends a line.
    pub newline: &'a [u8],
    /// Follows a colon.
    pub space: &'a [u8],
}

impl Layout<'_> {
    /// Formats `text`. Calls `put(bytes, count)` for each fragment of the output, where `count` is how often to repeat `bytes`.
    pub fn print(&self, text: &[u8], mut put: impl FnMut(&[u8], usize)) {
        let (mut at, mut depth) = (0, 0);
        while at < text.len() {
            let end = match text[at..] {
                [b'[', b']', ..] | [b'{', b'}', ..] => at + 2,
                [b'[' | b'{' | b']' | b'}' | b',' | b':', ..] => at + 1,
                _ => value_end(text, at),
            };
            let token = &text[std::mem::replace(&mut at, end)..end];
            if let b"]" | b"}" = token {
                depth -= 1;
                put(self.newline, 1);
                put(self.indent, depth);
            }
            put(token, 1);
            if let b"[" | b"{" | b"," = token {
                depth += usize::from(token != b",");
                put(self.newline, 1);
                put(self.indent, depth);
            } else if token == b":" {
                put(self.space, 1);
            }
        }
    }
}
