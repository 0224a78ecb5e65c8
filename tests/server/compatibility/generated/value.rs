//! A parsed reply, and equality that tolerates clock skew and the formatting of doubles.

use std::fmt;

/// A RESP2 or RESP3 value.
#[derive(Clone, PartialEq, PartialOrd)]
pub enum Value {
    /// A type byte and the escaped payload. A RESP2 null has the type `_`, and the payload `$-1` or `*-1`.
    Scalar(char, String),
    /// An array, set, push or map. A map holds alternating keys and values.
    List(char, Vec<Value>),
    /// An approximate number: its type byte, value and tolerance.
    Near(char, f64, f64),
}

impl Value {
    /// Parses one complete reply.
    pub fn parse(mut bytes: &[u8]) -> Value {
        Value::take(&mut bytes)
    }

    fn take(bytes: &mut &[u8]) -> Value {
        let end = bytes.iter().position(|byte| *byte == b'\r').expect("a line");
        let (kind, line) = (char::from(bytes[0]), String::from_utf8_lossy(&bytes[1..end]).into_owned());
        *bytes = &bytes[end + 2..];
        match (kind, line.parse::<usize>()) {
            ('$' | '=', Ok(length)) => {
                let payload = bytes[..length].escape_ascii().to_string();
                *bytes = &bytes[length + 2..];
                Value::Scalar(kind, payload)
            }
            ('*' | '~' | '>', Ok(count)) => Value::List(kind, (0..count).map(|_| Value::take(bytes)).collect()),
            ('%', Ok(count)) => Value::List(kind, (0..2 * count).map(|_| Value::take(bytes)).collect()),
            ('$' | '*', Err(_)) => Value::Scalar('_', format!("{kind}{line}")),
            _ => Value::Scalar(kind, line.trim_end().to_owned()),
        }
    }

    /// Creates a placeholder for an observation that is not a reply, such as "blocked".
    pub fn note(text: &str) -> Value {
        Value::Scalar('?', text.to_owned())
    }

    pub fn kind(&self) -> char {
        let (Value::Scalar(kind, _) | Value::List(kind, _) | Value::Near(kind, ..)) = self;
        *kind
    }

    pub fn is_error(&self) -> bool {
        self.kind() == '-'
    }

    pub fn text(&self) -> &str {
        if let Value::Scalar(_, text) = self { text } else { "" }
    }

    pub fn items(&self) -> &[Value] {
        if let Value::List(_, items) = self { items } else { &[] }
    }

    pub fn items_mut(&mut self) -> &mut [Value] {
        if let Value::List(_, items) = self { items } else { &mut [] }
    }

    pub fn texts(&self) -> impl Iterator<Item = String> {
        self.items().iter().map(|item| item.text().to_owned())
    }

    pub fn pairs(&self) -> impl Iterator<Item = (&str, &Value)> {
        self.items().as_chunks::<2>().0.iter().map(|pair| (pair[0].text(), &pair[1]))
    }

    pub fn field(&self, name: &str) -> Option<&Value> {
        self.pairs().find(|(key, _)| *key == name).map(|(_, value)| value)
    }

    /// Calls `visit` for every nested value, then for this one.
    pub fn walk(&mut self, visit: &impl Fn(&mut Value)) {
        self.items_mut().iter_mut().for_each(|item| item.walk(visit));
        visit(self);
    }

    /// Sorts a list in groups of `width` consecutive items, such as 2 for field-value pairs.
    pub fn sort(&mut self, width: usize) {
        if let Value::List(_, items) = self {
            let mut elements: Vec<_> = items.chunks(width).collect();
            elements.sort_by(|a, b| a.partial_cmp(b).expect("no NaN"));
            *items = elements.concat();
        }
    }

    /// Describes the innermost part in which two values first differ.
    pub fn difference(&self, other: &Value) -> String {
        let (ours, theirs) = (self.items(), other.items());
        match ours.iter().zip(theirs).position(|(a, b)| !a.matches(b)).filter(|_| ours.len() == theirs.len()) {
            Some(at) if at % 2 == 1 => format!("{}/{}", ours[at - 1].text(), ours[at].difference(&theirs[at])),
            Some(at) => ours[at].difference(&theirs[at]),
            None => format!(" {self:?} instead of {other:?}"),
        }
    }

    pub fn matches(&self, other: &Value) -> bool {
        self.kind() == other.kind()
            && match (self, other) {
                (Value::Near(_, a, tolerance), Value::Near(_, b, _)) => (a - b).abs() <= *tolerance,
                (Value::List(_, a), Value::List(_, b)) => {
                    a.len() == b.len() && a.iter().zip(b).all(|(a, b)| a.matches(b))
                }
                _ => self == other,
            }
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Scalar(kind, text) => write!(f, "{kind}{text:.160}"),
            Value::List(kind, items) => write!(f, "{kind}{items:?}"),
            Value::Near(kind, number, _) => write!(f, "{kind}{number:?}"),
        }
    }
}
