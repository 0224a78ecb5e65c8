//! Quotes arguments for configuration files and MONITOR, in the syntax of [`split_args`](super::inline::split_args).

/// Returns `text` in double quotes, with quotes, backslashes and non-printable bytes escaped.
pub fn quote(text: &[u8]) -> Vec<u8> {
    let mut quoted = vec![b'"'];
    for byte in text {
        match byte {
            b'\\' | b'"' => quoted.extend([b'\\', *byte]),
            b'\n' => quoted.extend(b"\\n"),
            b'\r' => quoted.extend(b"\\r"),
            b'\t' => quoted.extend(b"\\t"),
            0x07 => quoted.extend(b"\\a"),
            0x08 => quoted.extend(b"\\b"),
            b' '..=b'~' => quoted.push(*byte),
            _ => quoted.extend(format!("\\x{byte:02x}").bytes()),
        }
    }
    quoted.push(b'"');
    quoted
}

/// Returns `text` unchanged if it would be read back as the same single argument, and quoted otherwise.
pub fn quote_if_needed(text: &[u8]) -> Vec<u8> {
    let is_plain = |byte: &u8| byte.is_ascii_graphic() && !matches!(byte, b'"' | b'\'');
    if !text.is_empty() && text.iter().all(is_plain) { text.to_vec() } else { quote(text) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inline::split_args;
    use proptest::prelude::*;

    #[test]
    fn non_printable_bytes_are_escaped() {
        assert_eq!(quote(b"a \"b\"\\\n\x01\xff"), br#""a \"b\"\\\n\x01\xff""#);
    }

    proptest! {
        #[test]
        fn quoting_round_trips(arg in proptest::collection::vec(any::<u8>(), 0..32)) {
            prop_assert_eq!(split_args(&quote(&arg)).unwrap(), vec![arg]);
        }
    }
}
