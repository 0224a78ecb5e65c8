//! Parses JSONPath and legacy paths, as Redis 8.8 does. It also accepts non-ASCII names after a dot, as Valkey does.

use super::Node;
use super::parse::parse;
use super::scalar::put_string;
use smallvec::SmallVec;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// The maximum nesting depth of parentheses and filters.
pub const MAX_NESTING: usize = 128;
/// The maximum length of a client's path, in bytes.
pub const MAX_LENGTH: usize = 16 << 20;

/// A member's name in canonical text, without quotes.
pub type Name<'a> = Cow<'a, [u8]>;
/// The steps of a path.
pub type Steps<'a> = SmallVec<[Step<'a>; 4]>;

/// One step of a path. It selects children of each value that the previous step has selected.
#[derive(Debug)]
pub enum Step<'a> {
    /// `.name` or `["name"]`.
    Name(Name<'a>),
    /// `[1]`. A negative index counts from the end.
    Index(i64),
    /// `[1,2]` or `["a","b"]`.
    Union(Box<[Step<'a>]>),
    /// `[start:end:stride]`.
    Slice(i64, i64, usize),
    /// `*`.
    All,
    /// `..`: the value itself and all of its descendants.
    Descendants,
    /// `[?(...)]`.
    Filter(Box<Filter<'a>>),
}

/// The condition of a filter step.
#[derive(Debug)]
pub enum Filter<'a> {
    /// `||`.
    Any(Vec<Filter<'a>>),
    /// `&&`.
    All(Vec<Filter<'a>>),
    /// True if the term yields at least one value.
    Exists(Term<'a>),
    /// A comparison.
    Compare(Term<'a>, Operator, Term<'a>),
}

/// An operand of a condition.
#[derive(Debug)]
pub enum Term<'a> {
    /// A scalar in canonical text.
    Literal(Vec<u8>),
    /// A path that starts at `@`, the value being tested.
    Relative(Vec<Step<'a>>),
    /// A path that starts at `$`, the root of the document.
    Absolute(Vec<Step<'a>>),
}

/// A comparison operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "`OPERATORS` has their symbols")]
pub enum Operator {
    Equal,
    NotEqual,
    LessOrEqual,
    GreaterOrEqual,
    Less,
    Greater,
    Matches,
}

const OPERATORS: [(&str, Operator); 7] = [
    ("==", Operator::Equal),
    ("!=", Operator::NotEqual),
    ("<=", Operator::LessOrEqual),
    (">=", Operator::GreaterOrEqual),
    ("<", Operator::Less),
    (">", Operator::Greater),
    ("=~", Operator::Matches),
];

/// The operators that Redis 8.10 added. They are recognized only to be rejected.
const WORD_OPERATORS: [&str; 8] = ["in", "nin", "subsetof", "anyof", "noneof", "size", "sizeof", "empty"];

/// The position of a syntax error, and what was expected there.
#[derive(Debug, thiserror::Error)]
#[error("invalid JSON path at position {0}: expected {1}")]
pub struct SyntaxError(usize, &'static str);

impl From<SyntaxError> for coreslot_resp::Error {
    fn from(error: SyntaxError) -> Self {
        Self::new(format!("ERR {error}"))
    }
}

type Parsed<T> = Result<T, SyntaxError>;

/// Returns whether commands treat `path` as a legacy path, which yields one value instead of all matches.
#[inline]
pub fn is_legacy(path: &[u8]) -> bool {
    !matches!(path, [b'$'] | [b'$', b'.' | b'[', ..])
}

/// Returns whether `path` is the root.
#[inline]
pub fn is_root(path: &[u8]) -> bool {
    matches!(path, b"$" | b".")
}

/// Parses a path.
#[inline]
pub fn steps(path: &[u8]) -> Parsed<Steps<'_>> {
    Context::default().steps(path)
}

/// Parses a client's path into `document`.
#[inline]
#[doc(hidden)]
pub fn steps_in<'a>(document: Node<'_>, path: &'a [u8]) -> Parsed<Steps<'a>> {
    Context { document: Some(document), ..Context::default() }.steps(path)
}

/// What the meaning of a path depends on, besides its text.
#[derive(Clone, Copy, Default)]
#[doc(hidden)]
pub struct Context<'d> {
    /// Decides whether a trailing `~` is part of a name. Without a document, it always is.
    pub document: Option<Node<'d>>,
    /// Whether the path comes from a primary or the AOF, so that `MAX_LENGTH` does not apply.
    pub is_replayed: bool,
    /// Whether the path comes from Valkey.
    pub is_valkey: bool,
    /// Whether `WORD_OPERATORS` are read as member names.
    pub has_no_word_operators: bool,
}

impl Context<'_> {
    /// Parses a path.
    #[inline]
    pub fn steps(self, path: &[u8]) -> Parsed<Steps<'_>> {
        let mut steps = Steps::new();
        if path.len() > MAX_LENGTH && !self.is_replayed || !path.is_ascii() && str::from_utf8(path).is_err() {
            return Err(SyntaxError(0, "at most 16 MiB of UTF-8"));
        }
        if !is_root(path) {
            let Context { is_valkey, has_no_word_operators, .. } = self;
            let mut parser = Parser { path, at: 0, nesting: 0, is_valkey, has_no_word_operators, tildes: Vec::new() };
            parser.path(&mut steps)?;
            if let Some(document) = self.document.filter(|_| !parser.tildes.is_empty()) {
                reject_keys_operator(&parser.tildes, document)?;
            }
        }
        Ok(steps)
    }
}

/// In Redis 8.8, `a~` is a name. In 8.10, it lists the keys of `a`. Fails if only the second meaning can match in `document`.
#[cold]
fn reject_keys_operator(tildes: &[(&[u8], usize)], document: Node<'_>) -> Parsed<()> {
    let names = tildes.iter().flat_map(|(name, _)| [*name, &name[..name.len() - 1]]);
    // The operand of `@~` has no name, and always exists.
    let mut exists = BTreeMap::from_iter(names.map(|name| (name, name.is_empty())));
    mark_members(document, &mut exists);
    match tildes.iter().find(|(name, _)| !exists[name] && exists[&name[..name.len() - 1]]) {
        Some((_, at)) => Err(SyntaxError(*at, "a quoted name; the '~' operator is not supported, so use JSON.OBJKEYS")),
        None => Ok(()),
    }
}

/// Marks the names that an object in `node` has, at any depth.
fn mark_members(node: Node<'_>, names: &mut BTreeMap<&[u8], bool>) {
    for member in node.members() {
        if node.is_object()
            && let Some(exists) = names.get_mut(member.name())
        {
            *exists = true;
        }
        mark_members(member.value, names);
    }
}

struct Parser<'a> {
    path: &'a [u8],
    at: usize,
    nesting: usize,
    is_valkey: bool,
    has_no_word_operators: bool,
    /// The unquoted names that end a path or an operand with `~`, and their positions.
    tildes: Vec<(&'a [u8], usize)>,
}

fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric()
        || matches!(byte, b'_' | b'-' | b'#' | b'$' | b'%' | b'+' | b'/' | b':' | b'^' | b'`' | b'~' | 0x80..)
}

impl<'a> Parser<'a> {
    fn expected<T>(&self, what: &'static str) -> Parsed<T> {
        Err(SyntaxError(self.at, what))
    }

    /// Skips spaces, and returns the next byte.
    #[inline]
    fn peek(&mut self) -> Option<u8> {
        self.take_while(|byte| byte == b' ');
        self.path.get(self.at).copied()
    }

    #[inline]
    fn take_while(&mut self, is_wanted: impl Fn(u8) -> bool) -> &'a [u8] {
        let start = self.at;
        self.at += self.path[start..].iter().take_while(|byte| is_wanted(**byte)).count();
        &self.path[start..self.at]
    }

    /// Skips spaces, and consumes `token` if it is next. Returns whether it was consumed.
    #[inline(always)]
    fn eat(&mut self, token: &str) -> bool {
        let is_next = self.peek().is_some() && self.path[self.at..].starts_with(token.as_bytes());
        self.at += if is_next { token.len() } else { 0 };
        is_next
    }

    fn path(&mut self, steps: &mut Steps<'a>) -> Parsed<()> {
        if !is_legacy(self.path) {
            self.at = 1;
        } else if self.path.first() != Some(&b'.') {
            steps.push(self.selector()?);
        }
        self.steps(steps)?;
        if self.peek().is_some() { self.expected("'.', '[' or the end") } else { Ok(()) }
    }

    fn steps(&mut self, steps: &mut Steps<'a>) -> Parsed<()> {
        while let Some(b'.' | b'[') = self.peek() {
            if self.is_valkey && matches!(steps.last(), Some(Step::All)) && self.is_at_wildcard_filter() {
                steps.pop();
            }
            if self.eat("..") {
                steps.push(Step::Descendants);
            } else {
                self.eat(".");
            }
            steps.push(self.selector()?);
        }
        Ok(())
    }

    /// Returns whether a filter follows that Valkey merges with the preceding wildcard: it reads `[*][?(...)]` as `[?(...)]`.
    fn is_at_wildcard_filter(&self) -> bool {
        let (before, rest) = self.path.split_at(self.at);
        rest.starts_with(b"[?") || before.ends_with(b"*") && rest.starts_with(b".[?")
    }

    #[inline]
    fn selector(&mut self) -> Parsed<Step<'a>> {
        if self.peek().is_some_and(is_name_byte) {
            let (start, name) = (self.at, self.take_while(is_name_byte));
            if name.ends_with(b"~")
                && !self.path[..self.at].ends_with(b".~")
                && !matches!(self.peek(), Some(b'.' | b'['))
            {
                self.tildes.push((name, start));
            }
            Ok(Step::Name(name.into()))
        } else if self.eat("*") {
            Ok(Step::All)
        } else if self.eat("[") {
            let step = self.in_brackets()?;
            if self.eat("]") { Ok(step) } else { self.expected("']'") }
        } else {
            self.expected("a name, '*' or '['")
        }
    }

    fn in_brackets(&mut self) -> Parsed<Step<'a>> {
        if self.eat("*") {
            return Ok(Step::All);
        }
        if self.eat("?") {
            return Ok(Step::Filter(self.filter()?.into()));
        }
        if let Some(b'"' | b'\'') = self.peek() {
            return self.list(",", |it| it.string().map(Step::Name), |steps| Step::Union(steps.into()));
        }
        let (at, start) = (self.at, self.integer());
        if !self.eat(":") {
            self.at = at;
            let index = |it: &mut Self| {
                it.integer()
                    .map_or(it.expected("an index, a slice, a quoted name or a filter"), |index| Ok(Step::Index(index)))
            };
            return self.list(",", index, |steps| Step::Union(steps.into()));
        }
        let end = self.integer().unwrap_or(i64::MAX);
        match self.eat(":").then(|| self.integer()).flatten().unwrap_or(1) {
            stride @ 1.. => Ok(Step::Slice(start.unwrap_or(0), end, stride as usize)),
            _ => self.expected("a positive stride"),
        }
    }

    /// Parses one or more items delimited by `separator`. Returns a single item unchanged, and combines several with `join`.
    fn list<T>(&mut self, separator: &str, item: impl Fn(&mut Self) -> Parsed<T>, join: fn(Vec<T>) -> T) -> Parsed<T> {
        let (mut items, mut last) = (Vec::new(), item(self)?);
        while self.eat(separator) {
            items.push(std::mem::replace(&mut last, item(self)?));
        }
        if items.is_empty() {
            return Ok(last);
        }
        items.push(last);
        Ok(join(items))
    }

    /// Consumes an integer if one is next. The value saturates on overflow.
    fn integer(&mut self) -> Option<i64> {
        let (start, sign) = (self.at, if self.eat("-") { -1 } else { 1 });
        match self.take_while(|byte| byte.is_ascii_digit()) {
            [] | [b'0', _, ..] => {
                self.at = start;
                None
            }
            digits => Some(
                sign * digits
                    .iter()
                    .fold(0_i64, |sum, digit| sum.saturating_mul(10).saturating_add((digit - b'0').into())),
            ),
        }
    }

    fn string(&mut self) -> Parsed<Name<'a>> {
        let Some(quote @ (b'"' | b'\'')) = self.peek() else { return self.expected("a quoted name") };
        let mut bytes = Vec::new();
        self.at += 1;
        loop {
            bytes.extend(self.take_while(|byte| byte != quote && byte != b'\\'));
            match self.path[self.at..] {
                [] => return self.expected("a closing quote"),
                [b'\\', escaped @ (b'\\' | b'"' | b'\''), ..] => bytes.push(escaped),
                [b'\\', ..] => return self.expected("a quote or backslash after a backslash"),
                _ => break,
            }
            self.at += 2;
        }
        self.at += 1;
        let mut text = Vec::new();
        put_string(&mut text, str::from_utf8(&bytes).expect("the path is UTF-8"));
        Ok(text[1..text.len() - 1].to_vec().into())
    }

    fn filter(&mut self) -> Parsed<Filter<'a>> {
        if self.nesting == MAX_NESTING {
            return self.expected("at most 128 nested parentheses and filters");
        }
        self.nesting += 1;
        let filter = self.list("||", |it| it.list("&&", Self::condition, Filter::All), Filter::Any);
        self.nesting -= 1;
        filter
    }

    fn condition(&mut self) -> Parsed<Filter<'a>> {
        if self.eat("(") {
            let inner = self.filter()?;
            return if self.eat(")") { Ok(inner) } else { self.expected("an operator or ')'") };
        }
        let left = self.term()?;
        match OPERATORS.into_iter().find(|(symbol, _)| self.eat(symbol)) {
            Some((_, operator)) => Ok(Filter::Compare(left, operator, self.term()?)),
            None => Ok(Filter::Exists(left)),
        }
    }

    /// Returns whether an operator and an operand follow that would also parse as steps: `@ in [1]` is not `@.in[1]`.
    fn is_at_word_operator(&self) -> bool {
        let rest = self.path[self.at..].trim_ascii_start();
        let mut operands = WORD_OPERATORS.iter().filter_map(|word| rest.strip_prefix(word.as_bytes()));
        operands.any(|operand| matches!(operand.trim_ascii_start(), [b'[' | b'$' | b'+', ..]))
    }

    fn term(&mut self) -> Parsed<Term<'a>> {
        match self.peek() {
            Some(origin @ (b'@' | b'$')) => {
                let mut steps = Steps::new();
                self.at += 1;
                if !self.has_no_word_operators && self.is_at_word_operator() {
                    return self.expected("a comparison such as '=='; operators such as 'in' are not supported");
                }
                // Redis allows the first dot to be left out.
                if self.peek().is_some_and(|byte| is_name_byte(byte) || byte == b'*') {
                    steps.push(self.selector()?);
                }
                self.steps(&mut steps)?;
                Ok(if origin == b'@' { Term::Relative(steps.into_vec()) } else { Term::Absolute(steps.into_vec()) })
            }
            Some(b'"' | b'\'') => Ok(Term::Literal([b"\"", &*self.string()?, b"\""].concat())),
            _ => match parse(self.take_while(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte)), None) {
                Ok(literal) => Ok(Term::Literal(literal.node().to_text())),
                Err(_) => self.expected("'@', '$' or a literal"),
            },
        }
    }
}
