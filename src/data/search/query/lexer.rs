//! Splits a query into tokens. The longest token wins, and punctuation without a meaning is skipped like a space.

use crate::words::is_space;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Word,
    Number,
    /// `@name`.
    Field,
    /// `$name`.
    Parameter,
    /// Text in single or double quotes, in dialect 2.
    Quoted,
    Prefix,
    Suffix,
    Infix,
    /// `w'...'`.
    Wildcard,
    /// `==`, `!=`, `<`, `<=`, `>` or `>=`, after a field.
    Comparison,
    /// `=>`.
    Arrow,
    Symbol(u8),
    End,
}

#[derive(Clone, Copy, Debug)]
pub struct Token<'q> {
    pub kind: Kind,
    /// Has no sigil, quotes or stars, but still has its escapes.
    pub text: &'q [u8],
    /// Whether `text` is the name of a parameter, as in `$name` and `$name*`.
    pub is_parameter: bool,
    pub offset: usize,
}

const SYMBOLS: &[u8] = b"\"|(){}[]:;-~*%";
const COMPARISONS: [&[u8]; 6] = [b"==", b"!=", b"<=", b">=", b"<", b">"];

#[derive(Clone)]
pub struct Lexer<'q> {
    query: &'q [u8],
    offset: usize,
    is_dialect_1: bool,
    follows_field: bool,
    is_in_brackets: bool,
}

/// A token, and the number of bytes that it takes in the query.
type Scanned<'q> = (Token<'q>, usize);

impl<'q> Lexer<'q> {
    pub fn new(query: &'q [u8], is_dialect_1: bool) -> Lexer<'q> {
        Lexer { query, offset: 0, is_dialect_1, follows_field: false, is_in_brackets: false }
    }

    pub fn next(&mut self) -> Token<'q> {
        while self.offset < self.query.len() {
            let Some((token, length)) = self.scan(&self.query[self.offset..]) else {
                self.offset += 1;
                continue;
            };
            self.offset += length;
            self.follows_field = token.kind == Kind::Field;
            if let Kind::Symbol(bracket @ (b'[' | b']')) = token.kind {
                self.is_in_brackets = bracket == b'[';
            }
            return token;
        }
        self.token(Kind::End, b"")
    }

    fn token(&self, kind: Kind, text: &'q [u8]) -> Token<'q> {
        Token { kind, text, is_parameter: false, offset: self.offset }
    }

    fn scan(&self, rest: &'q [u8]) -> Option<Scanned<'q>> {
        let plain = |kind, length| Some((self.token(kind, &rest[..length]), length));
        match rest {
            [b'=', b'>', ..] => return plain(Kind::Arrow, 2),
            [b'@', name @ ..] => {
                let length = word_length(name);
                return (length > 0).then(|| (self.token(Kind::Field, &name[..length]), 1 + length));
            }
            [b'*', after @ ..] => {
                if let Some((token, length)) = self.atom(after).filter(|(token, _)| self.takes_star(token)) {
                    let is_infix = after.get(length) == Some(&b'*');
                    let kind = if is_infix { Kind::Infix } else { Kind::Suffix };
                    return Some((Token { kind, ..token }, 1 + length + usize::from(is_infix)));
                }
            }
            [b'w', after @ ..] if !self.is_dialect_1 => {
                if let Some(pattern) = quoted(after).filter(|pattern| !pattern.is_empty()) {
                    let name = pattern.strip_prefix(b"$");
                    let token = self.token(Kind::Wildcard, name.unwrap_or(pattern));
                    return Some((Token { is_parameter: name.is_some(), ..token }, pattern.len() + 3));
                }
            }
            _ => {}
        }
        if let Some((token, length)) = self.atom(rest) {
            let is_prefix = rest.get(length) == Some(&b'*') && self.takes_star(&token);
            return Some(if is_prefix { (Token { kind: Kind::Prefix, ..token }, length + 1) } else { (token, length) });
        }
        if self.follows_field
            && !self.is_dialect_1
            && let Some(comparison) = COMPARISONS.iter().find(|comparison| rest.starts_with(comparison))
        {
            return plain(Kind::Comparison, comparison.len());
        }
        let symbol = *rest.first().filter(|byte| SYMBOLS.contains(byte))?;
        plain(Kind::Symbol(symbol), 1)
    }

    fn takes_star(&self, token: &Token<'_>) -> bool {
        if token.is_parameter { !self.is_dialect_1 } else { !token.text.is_empty() }
    }

    /// Scans a word, number, parameter or quoted text.
    fn atom(&self, rest: &'q [u8]) -> Option<Scanned<'q>> {
        if let [b'$', name @ ..] = rest {
            let length = word_length(name);
            let token = Token { is_parameter: true, ..self.token(Kind::Parameter, &name[..length]) };
            return (length > 0).then_some((token, 1 + length));
        }
        if !self.is_dialect_1
            && let Some(text) = quoted(rest)
        {
            return Some((self.token(Kind::Quoted, text), text.len() + 2));
        }
        // In a range of dialect 1, Redis would skip the point of `.5` and read 5.
        let number = number_length(rest, !self.is_dialect_1 || self.is_in_brackets);
        let word = word_length(rest);
        let (kind, length) = if number >= word { (Kind::Number, number) } else { (Kind::Word, word) };
        (length > 0).then(|| (self.token(kind, &rest[..length]), length))
    }
}

fn is_escapable(byte: u8) -> bool {
    byte.is_ascii_punctuation() || is_space(byte)
}

fn word_length(text: &[u8]) -> usize {
    let mut length = 0;
    loop {
        match text[length..] {
            [b'\\', escaped, ..] if is_escapable(escaped) => length += 2,
            [byte, ..] if byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii() => length += 1,
            _ => return length,
        }
    }
}

/// Returns the length of the number that starts `text`, or 0. With `is_lenient`, that can be `+1`, `.5`, `1.` or `1e+3`.
fn number_length(text: &[u8], is_lenient: bool) -> usize {
    let digits = |start: usize| text[start..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    let sign = |at: usize| usize::from(text.get(at) == Some(&b'-') || (is_lenient && text.get(at) == Some(&b'+')));

    let mut length = sign(0);
    // `-information` is a negated word.
    if text[length..].get(..3).is_some_and(|start| start.eq_ignore_ascii_case(b"inf")) {
        return if word_length(&text[length..]) == 3 { length + 3 } else { 0 };
    }
    let whole = digits(length);
    length += whole;
    let has_point = text.get(length) == Some(&b'.');
    let fraction = if has_point { digits(length + 1) } else { 0 };
    if whole == 0 && (fraction == 0 || !is_lenient) {
        return 0;
    }
    if has_point && (fraction > 0 || is_lenient) {
        length += 1 + fraction;
    }
    if matches!(text.get(length), Some(b'e' | b'E')) {
        let start = length + 1 + sign(length + 1);
        let exponent = digits(start);
        if exponent > 0 {
            length = start + exponent;
        }
    }
    length
}

/// Returns what is between the quote that starts `text` and its partner. Only the last quote of its kind can lack one, so
/// a query is not scanned repeatedly.
fn quoted(text: &[u8]) -> Option<&[u8]> {
    let (&quote, rest) = text.split_first().filter(|(first, _)| matches!(first, b'"' | b'\''))?;
    let mut length = 0;
    loop {
        match *rest.get(length)? {
            b'\\' => length += 2,
            byte if byte == quote => return Some(&rest[..length]),
            _ => length += 1,
        }
    }
}

/// Appends `text` without the backslashes that precede punctuation or spaces.
pub fn unescape(mut text: &[u8], out: &mut Vec<u8>) {
    out.reserve(text.len());
    loop {
        let (byte, rest) = match text {
            [b'\\', escaped, rest @ ..] if is_escapable(*escaped) => (escaped, rest),
            [byte, rest @ ..] => (byte, rest),
            [] => return,
        };
        out.push(*byte);
        text = rest;
    }
}
