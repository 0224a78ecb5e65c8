//! Parses inline commands: whitespace-separated arguments with Redis's quoting rules. This is the slow path.

/// Splits a line into arguments. Returns `None` if a quote is unterminated or closes in the middle of an argument.
///
/// Between double quotes `\xHH` is a byte, `\n \r \t \b \a` are control characters, and a backslash before any other byte yields
/// that byte. Between single quotes only `\'` is special. The lines of redis.conf have the same grammar. Source: Redis
/// `sdssplitargs`.
pub fn split_args(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut args = Vec::new();
    let mut rest = skip_blanks(line);
    while !rest.is_empty() {
        let (arg, after) = next_arg(rest)?;
        args.push(arg);
        rest = skip_blanks(after);
    }
    Some(args)
}

/// Returns the first argument of `rest` and the remaining input. `rest` must not start with whitespace. A quote may open inside
/// an argument (`a"b c"` is one argument), but must close at its end.
fn next_arg(mut rest: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut arg = Vec::new();
    let after = loop {
        match rest {
            [] | [b' ' | b'\n' | b'\r' | b'\t', ..] => break rest,
            [b'"', quoted @ ..] => break double_quoted(quoted, &mut arg)?,
            [b'\'', quoted @ ..] => break single_quoted(quoted, &mut arg)?,
            [byte, after @ ..] => {
                arg.push(*byte);
                rest = after;
            }
        }
    };
    Some((arg, after))
}

/// Unquotes up to the closing `"` and returns what follows it.
fn double_quoted<'l>(mut rest: &'l [u8], arg: &mut Vec<u8>) -> Option<&'l [u8]> {
    loop {
        let (byte, after) = match rest {
            [b'"', after @ ..] => return check_after_quote(after),
            [b'\\', b'x', high, low, after @ ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => {
                (hex(*high) << 4 | hex(*low), after)
            }
            [b'\\', escaped, after @ ..] => (control(*escaped), after),
            [byte, after @ ..] => (*byte, after),
            [] => return None,
        };
        arg.push(byte);
        rest = after;
    }
}

/// Unquotes up to the closing `'` and returns what follows it.
fn single_quoted<'l>(mut rest: &'l [u8], arg: &mut Vec<u8>) -> Option<&'l [u8]> {
    loop {
        let (byte, after) = match rest {
            [b'\'', after @ ..] => return check_after_quote(after),
            [b'\\', b'\'', after @ ..] => (b'\'', after),
            [byte, after @ ..] => (*byte, after),
            [] => return None,
        };
        arg.push(byte);
        rest = after;
    }
}

/// Checks the input after a closing quote. Returns `after` if it is empty or starts with whitespace, and `None` otherwise.
fn check_after_quote(after: &[u8]) -> Option<&[u8]> {
    after.first().is_none_or(is_blank).then_some(after)
}

fn skip_blanks(line: &[u8]) -> &[u8] {
    &line[line.iter().position(|byte| !is_blank(byte)).unwrap_or(line.len())..]
}

/// C's `isspace`.
fn is_blank(byte: &u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}

fn hex(digit: u8) -> u8 {
    match digit {
        b'0'..=b'9' => digit - b'0',
        _ => (digit | 0x20) - b'a' + 10,
    }
}

fn control(escaped: u8) -> u8 {
    match escaped {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 0x08,
        b'a' => 0x07,
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::split_args;

    fn split(line: &str) -> Option<Vec<Vec<u8>>> {
        split_args(line.as_bytes())
    }

    fn expected(args: &[&str]) -> Option<Vec<Vec<u8>>> {
        Some(args.iter().map(|arg| arg.as_bytes().to_vec()).collect())
    }

    #[test]
    fn whitespace_separates_arguments() {
        assert_eq!(split(" \t set  a\tb \x0b\x0c"), expected(&["set", "a", "b"]));
        assert_eq!(split(""), expected(&[]));
    }

    #[test]
    fn double_quotes_support_escapes() {
        assert_eq!(split_args(br#""\x41\xff\n\r\t\b\a\\\"\q\xg""#), Some(vec![b"A\xff\n\r\t\x08\x07\\\"qxg".to_vec()]));
    }

    #[test]
    fn single_quotes_escape_only_quotes() {
        assert_eq!(split(r"'a\'b\n' c"), expected(&["a'b\\n", "c"]));
    }

    #[test]
    fn quote_may_open_inside_argument() {
        assert_eq!(split(r#"a"b c" """#), expected(&["ab c", ""]));
    }

    #[test]
    fn unbalanced_quotes_are_rejected() {
        for line in [r#""a"#, "'a", r#""a"b"#, "'a'b", r#""a\"#, r#"""""#] {
            assert_eq!(split(line), None, "{line}");
        }
    }
}
