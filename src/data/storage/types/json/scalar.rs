//! Strings and numbers: comparison, and conversion to and from canonical text.

use super::Node;
use coreslot_base::number::parse_i64;
use std::borrow::Cow;
use std::cmp::Ordering;

/// A finite number. An integer outside the range of `i64` is represented as a float.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Number {
    /// An integer.
    Integer(i64),
    /// A float.
    Float(f64),
}

impl Number {
    /// Returns the nearest float.
    pub fn to_f64(self) -> f64 {
        match self {
            Number::Integer(value) => value as f64,
            Number::Float(value) => value,
        }
    }

    /// Passes the number's canonical text to `take`.
    pub fn with_text<T>(self, take: impl FnOnce(&[u8]) -> T) -> T {
        match self {
            Number::Integer(value) => take(itoa::Buffer::new().format(value).as_bytes()),
            Number::Float(value) => take(ryu::Buffer::new().format_finite(value).as_bytes()),
        }
    }
}

impl<'a> Node<'a> {
    /// Returns the value if it is a number.
    pub fn as_number(self) -> Option<Number> {
        if let Node::Number(number) = self {
            return Some(number);
        }
        let Node::Text(text @ [b'-' | b'0'..=b'9', ..]) = self else { return None };
        parse_i64(text).map(Number::Integer).or_else(|| str::from_utf8(text).ok()?.parse().ok().map(Number::Float))
    }

    /// Returns the value if it is a boolean.
    pub fn as_bool(self) -> Option<bool> {
        matches!(self.first_byte(), b't' | b'f').then(|| self.first_byte() == b't')
    }

    /// Returns the unescaped UTF-8 bytes if the value is a string.
    pub fn as_string(self) -> Option<Cow<'a, [u8]>> {
        let Node::Text([b'"', escaped @ .., _]) = self else { return None };
        Some(unescape(escaped))
    }

    /// Returns the length of [`as_string`](Self::as_string) without decoding.
    #[doc(hidden)]
    pub fn string_len(self) -> Option<usize> {
        let Node::Text([b'"', text @ .., _]) = self else { return None };
        Some(text.len() - super::text::escape_overhead(text))
    }

    /// Returns the type name that JSON.TYPE reports.
    pub fn type_name(self) -> &'static str {
        match (self.first_byte(), self) {
            (b'{', _) => "object",
            (b'[', _) => "array",
            (b'"', _) => "string",
            (b't' | b'f', _) => "boolean",
            (b'n', _) => "null",
            (_, Node::Text(text)) if text.contains(&b'.') || text.contains(&b'e') => "number",
            (_, Node::Number(Number::Float(_))) => "number",
            _ => "integer",
        }
    }

    /// Compares two scalars. Returns `None` if their types differ, except that an integer can be compared with a float.
    pub fn compare(self, other: Node<'_>) -> Option<Ordering> {
        match (self.first_byte(), other.first_byte()) {
            (b'"', b'"') => self.as_string().partial_cmp(&other.as_string()),
            (one @ (b't' | b'f'), other @ (b't' | b'f')) | (one @ b'n', other @ b'n') => one.partial_cmp(&other),
            _ => match (self.as_number()?, other.as_number()?) {
                (Number::Integer(one), Number::Integer(other)) => one.partial_cmp(&other),
                (one, other) => one.to_f64().partial_cmp(&other.to_f64()),
            },
        }
    }
}

/// Appends `string` to `out`, escaped and quoted.
pub fn put_string(out: &mut Vec<u8>, string: &str) {
    serde_json::to_writer(out, string).expect("writing to a vector succeeds");
}

/// Decodes the canonical text between the quotes of a string.
pub fn unescape(escaped: &[u8]) -> Cow<'_, [u8]> {
    if !escaped.contains(&b'\\') {
        return Cow::Borrowed(escaped);
    }
    let string: String = serde_json::from_slice(&[b"\"", escaped, b"\""].concat()).expect("the text is canonical");
    Cow::Owned(string.into_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn string_len_counts_decoded_bytes() {
        for string in ["", "é😀", "\\\\u0041\\", "\0\u{1f}\u{7f}\n\"u"] {
            let mut text = Vec::new();
            put_string(&mut text, string);
            assert_eq!(Node::Text(&text).string_len(), Some(string.len()));
        }
    }

    proptest::proptest! {
        #[test]
        fn string_len_follows_escapes_across_blocks(string in r#"([u"\x01a]{0,9}\\{0,40}){0,12}"#) {
            let mut text = Vec::new();
            put_string(&mut text, &string);
            proptest::prop_assert_eq!(Node::Text(&text).string_len(), Some(string.len()));
        }
    }
}
