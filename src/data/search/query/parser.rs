//! Parses the operators and words of a query by precedence climbing.

use super::expr::{self, Expr, Lowering, Operand, Operator, Shape};
use super::lexer::{Kind, Lexer, Token, unescape};
use super::{Node, NodeKind, Options, Pattern, Query, TextFields};
use crate::args::{error, is, shown};
use crate::limits::{MAX_NESTING, MAX_PATTERN_LENGTH, MAX_QUERY_LENGTH, MAX_TERMS};
use crate::schema::{FieldId, Schema};
use crate::words::{self, Words};
use coreslot_resp::Error;

/// The most `%` on each side of a fuzzy word.
const MAX_EDITS: u8 = 3;

/// The construct that waits for the expression being parsed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Parent {
    Query,
    Parentheses,
    Or,
    /// A third or later alternative, after others that name no field.
    WordsOr,
    /// A third or later alternative, after others of which one names a field.
    MixedOr,
    And,
    Not,
    Optional,
    Field,
}

pub(super) struct Parser<'a> {
    pub schema: &'a Schema,
    options: &'a Options<'a>,
    pub is_dialect_1: bool,
    lexer: Lexer<'a>,
    /// The next token.
    pub token: Token<'a>,
    depth: usize,
    /// Whether this is inside `@field:`, where dialect 2 allows only words.
    is_in_field: bool,
    /// The length of the query, and of the parameters substituted so far.
    length: usize,
    terms: usize,
    /// The number of expressions so far that name a field.
    field_mentions: usize,
    pub vector_clauses: usize,
    pub distance_names: Vec<Box<[u8]>>,
}

impl Query {
    /// Parses `text` in time linear in its length.
    pub fn parse(schema: &Schema, text: &[u8], options: &Options<'_>) -> Result<Query, Error> {
        if text.len() > MAX_QUERY_LENGTH {
            return Err(too_long());
        }
        let is_dialect_1 = options.dialect < 2;
        let mut lexer = Lexer::new(text, is_dialect_1);
        let mut parser = Parser {
            schema,
            options,
            is_dialect_1,
            token: lexer.next(),
            lexer,
            depth: 0,
            is_in_field: false,
            length: text.len(),
            terms: 0,
            field_mentions: 0,
            vector_clauses: 0,
            distance_names: Vec::new(),
        };
        let is_all = parser.accept_star();
        let mut root =
            if is_all || parser.token.kind == Kind::End { None } else { parser.expression(Parent::Query)? };
        let (nearest, weight) = parser.nearest()?.unzip();
        parser.expect(Kind::End)?;

        // Without words to search for, KNN considers every document, but any other query finds none.
        if root.is_none() && !is_all && nearest.is_none() {
            root = Some(Expr::leaf(NodeKind::Nothing));
        }
        for filter in &options.filters {
            root = expr::join(Operator::And, Some(Expr::leaf(filter.clone())), root, false);
        }
        let fields = match options.fields {
            [] => TextFields::MAX,
            names => expr::text_fields(schema, |field| names.contains(&&*field.name)),
        };
        let mut filter = match root {
            Some(root) => Lowering::new(schema, options).lower(*root, fields, 1)?,
            None => Node { kind: NodeKind::All, weight: 1.0 },
        };
        filter.weight *= weight.unwrap_or(1.0);
        Ok(Query { filter, nearest, distance_names: parser.distance_names })
    }
}

fn too_long() -> Error {
    error(format_args!("A query is limited to {MAX_QUERY_LENGTH} bytes, including the parameters that are not vectors"))
}

/// Returns an error about `token`, in the form that clients expect of Redis.
pub(super) fn error_at(problem: &str, token: Token<'_>) -> Error {
    let near = if token.kind == Kind::End { "the end of the query".into() } else { shown(token.text) };
    error(format_args!("{problem} at offset {} near {near}", token.offset))
}

impl<'a> Parser<'a> {
    pub fn advance(&mut self) -> Token<'a> {
        std::mem::replace(&mut self.token, self.lexer.next())
    }

    /// Returns the kind of the token after the next.
    pub fn peek(&self) -> Kind {
        self.lexer.clone().next().kind
    }

    pub fn accept(&mut self, symbol: u8) -> bool {
        let is_next = self.token.kind == Kind::Symbol(symbol);
        if is_next {
            self.advance();
        }
        is_next
    }

    pub fn expect(&mut self, kind: Kind) -> Result<Token<'a>, Error> {
        if self.token.kind == kind { Ok(self.advance()) } else { Err(self.syntax_error()) }
    }

    pub fn syntax_error(&self) -> Error {
        let hint = match self.token.kind {
            Kind::Parameter if self.is_dialect_1 => ": parameters need DIALECT 2",
            Kind::Symbol(b'[') | Kind::Arrow if self.is_dialect_1 => ": vector queries need DIALECT 2",
            Kind::Word if self.is_dialect_1 && self.is_stop_word(self.token) => ": dialect 1 allows no stop word here",
            _ => "",
        };
        Error::new(format!("{}{hint}", error_at("Syntax error", self.token)))
    }

    pub fn count_term(&mut self) -> Result<(), Error> {
        self.terms += 1;
        if self.terms > MAX_TERMS {
            Err(error(format_args!("A query is limited to {MAX_TERMS} terms")))
        } else {
            Ok(())
        }
    }

    pub fn parameter(&self, name: &[u8]) -> Result<&'a [u8], Error> {
        let parameters = &self.options.parameters;
        match parameters.binary_search_by_key(&name, |(name, _)| name) {
            Ok(index) => Ok(parameters[index].1),
            Err(_) => Err(error(format_args!("No such parameter `{}`: give its value in PARAMS", shown(name)))),
        }
    }

    /// Returns the text of `token`, or the value of the parameter that it names.
    pub fn resolve(&mut self, token: Token<'a>) -> Result<&'a [u8], Error> {
        if !token.is_parameter {
            return Ok(token.text);
        }
        let value = self.parameter(token.text)?;
        self.length += value.len();
        if self.length > MAX_QUERY_LENGTH { Err(too_long()) } else { Ok(value) }
    }

    /// Returns whether the next token is a word, or something that can stand for one.
    pub fn is_at_term(&self) -> bool {
        match self.token.kind {
            Kind::Word | Kind::Number | Kind::Quoted => true,
            Kind::Parameter => !self.is_dialect_1,
            _ => false,
        }
    }

    /// Reads a word, number, quoted text or parameter. The result still has its escapes.
    pub fn term(&mut self) -> Result<&'a [u8], Error> {
        if !self.is_at_term() {
            return Err(self.syntax_error());
        }
        let token = self.advance();
        self.resolve(token)
    }

    pub fn is_stop_word(&self, token: Token<'_>) -> bool {
        token.kind == Kind::Word
            && !self.options.keeps_stop_words
            && self.schema.stop_words.contains(&normalize(token.text, false))
    }

    /// Reads a prefix, suffix, infix or wildcard pattern, if one is next.
    pub fn affix(&mut self, is_case_sensitive: bool) -> Result<Option<Pattern>, Error> {
        let pattern = match self.token.kind {
            Kind::Prefix => Pattern::Prefix,
            Kind::Suffix => Pattern::Suffix,
            Kind::Infix => Pattern::Infix,
            Kind::Wildcard => Pattern::Wildcard,
            _ => return Ok(None),
        };
        let token = self.advance();
        let text = self.resolve(token)?;
        if token.kind != Kind::Wildcard {
            return Ok(Some(pattern(normalize(text, is_case_sensitive))));
        }
        check_pattern(text)?;
        Ok(Some(pattern(with_case(text.to_vec(), is_case_sensitive))))
    }

    /// Looks up the field that `token` names. In dialect 1, an unknown field or one of another type matches nothing.
    pub fn field(&self, token: Token<'_>, type_name: &str) -> Result<Option<FieldId>, Error> {
        let id = self.schema.field_named(&normalize(token.text, true));
        match id.map(|id| self.schema.fields[id].kind.name() == type_name) {
            Some(true) => Ok(id),
            _ if self.is_dialect_1 => Ok(None),
            Some(false) => Err(error_at(&format!("Syntax error: Expected a {type_name} field"), token)),
            None => Err(error_at("Unknown field", token)),
        }
    }

    /// Skips a `*` that starts the query. Dialect 2 allows parentheses around it.
    fn accept_star(&mut self) -> bool {
        let start = (self.lexer.clone(), self.token);
        let mut open = 0;
        while !self.is_dialect_1 && self.accept(b'(') {
            open += 1;
        }
        let is_star = self.accept(b'*') && (0..open).all(|_| self.accept(b')'));
        if !is_star {
            (self.lexer, self.token) = start;
        }
        is_star
    }

    /// Returns whether the next token extends the current expression, rather than completing its `parent`.
    ///
    /// These are Redis's rules. In dialect 1, `-a b` negates both words, and `a b|c` needs `b|c` unless the first two
    /// words form a list. In dialect 2, operators bind as usual, but a number, parameter or pattern sticks to the
    /// expression before it: `@f:a b*` searches one field. And a field ends a union of three or more words, so
    /// `a|b|c @f:d` requires `d`, although `a|b @f:d` does not.
    ///
    /// `is_words` says that the current expression names no field, and `is_union` that its last operator was `|`.
    fn continues(&self, parent: Parent, is_words: bool, is_union: bool) -> bool {
        let (token, needed) = if self.is_dialect_1 {
            let token = match self.token.kind {
                Kind::Symbol(b'~') => 1,
                Kind::Symbol(b'"' | b'-') => 2,
                Kind::Word | Kind::Number | Kind::Field | Kind::Symbol(b'(' | b'%') => 3,
                Kind::Prefix | Kind::Suffix | Kind::Infix => 3,
                Kind::Symbol(b'|') => 4,
                Kind::Arrow => 5,
                _ => 0,
            };
            let needed = match parent {
                Parent::Query | Parent::Parentheses => 1,
                Parent::Optional => 2,
                Parent::Not => 3,
                Parent::And | Parent::Field => 4,
                Parent::Or | Parent::WordsOr | Parent::MixedOr => 5,
            };
            (token, needed)
        } else {
            let token = match self.token.kind {
                Kind::Symbol(b'|') => 1,
                Kind::Word | Kind::Quoted | Kind::Field | Kind::Symbol(b'(' | b'-' | b'~') => 2,
                Kind::Arrow => 3,
                Kind::Number | Kind::Parameter | Kind::Symbol(b'%') => 4,
                Kind::Prefix | Kind::Suffix | Kind::Infix | Kind::Wildcard => 4,
                _ => 0,
            };
            let needed = match parent {
                Parent::Query | Parent::Parentheses => 1,
                Parent::WordsOr if is_words && (self.token.kind == Kind::Field || self.is_at_missing()) => {
                    return false;
                }
                Parent::MixedOr if is_words || is_union => 1,
                Parent::Or | Parent::WordsOr | Parent::MixedOr => 2,
                Parent::And | Parent::Not | Parent::Optional => 3,
                Parent::Field => 4,
            };
            (token, needed)
        };
        token >= needed
    }

    fn expression(&mut self, parent: Parent) -> Result<Operand, Error> {
        self.depth += 1;
        if self.depth > MAX_NESTING {
            return Err(expr::too_deep());
        }
        let earlier_mentions = self.field_mentions;
        let mut left = self.operand()?;
        let mut is_union = false;
        loop {
            let is_words = self.field_mentions == earlier_mentions;
            if !self.continues(parent, is_words, is_union) {
                break;
            }
            if self.token.kind == Kind::Arrow {
                if self.is_at_nearest(parent)? {
                    break;
                }
                self.attributes(left.as_deref_mut())?;
                continue;
            }
            let (operator, parent) = match (self.accept(b'|'), is_union, is_words) {
                (false, ..) => (Operator::And, Parent::And),
                (true, false, _) => (Operator::Or, Parent::Or),
                (true, true, true) => (Operator::Or, Parent::WordsOr),
                (true, true, false) => (Operator::Or, Parent::MixedOr),
            };
            is_union = operator == Operator::Or;
            left = expr::join(operator, left, self.expression(parent)?, self.is_dialect_1);
        }
        self.depth -= 1;
        Ok(left)
    }

    /// Returns whether the next token, which is an arrow, starts a KNN clause rather than attributes.
    fn is_at_nearest(&self, parent: Parent) -> Result<bool, Error> {
        let is_nearest = self.peek() == Kind::Symbol(b'[');
        if is_nearest && parent != Parent::Query && !self.is_dialect_1 {
            return Err(Error::new(format!("{}: write (FILTER)=>[KNN ...]", self.syntax_error())));
        }
        Ok(is_nearest)
    }

    fn operand(&mut self) -> Result<Operand, Error> {
        if self.accept(b'(') {
            let inner = self.expression(Parent::Parentheses)?;
            self.expect(Kind::Symbol(b')')).map(|_| inner)
        } else if self.accept(b'-') {
            self.expression(Parent::Not).map(|inner| inner.map(expr::negate))
        } else if self.accept(b'~') {
            self.expression(Parent::Optional).map(|inner| inner.map(|inner| Expr::new(Shape::Optional(inner))))
        } else if self.token.kind == Kind::Field && (self.is_dialect_1 || !self.is_in_field) {
            self.field_expression()
        } else {
            self.text()
        }
    }

    fn field_expression(&mut self) -> Result<Operand, Error> {
        self.field_mentions += 1;
        let name = self.advance();
        if let Some(clause) = self.clause(name)? {
            return Ok(Some(clause));
        }
        let fields = self.field_list(name)?;
        self.is_in_field = true;
        let mut inner = self.expression(Parent::Field)?;
        self.is_in_field = false;
        if let Some(inner) = &mut inner {
            inner.fields &= fields;
        }
        Ok(inner)
    }

    /// Reads the rest of `@first|second:`.
    fn field_list(&mut self, mut name: Token<'a>) -> Result<TextFields, Error> {
        let mut fields = 0;
        loop {
            self.count_term()?;
            if !matches!(self.token.kind, Kind::Symbol(b':' | b'|')) {
                return Err(self.syntax_error());
            }
            if let Some(id) = self.field(name, "TEXT")? {
                fields |= expr::text_fields(self.schema, |field| std::ptr::eq(field, &self.schema.fields[id]));
            }
            if self.advance().kind == Kind::Symbol(b':') {
                return Ok(fields);
            }
            if !self.is_at_term() || self.token.is_parameter {
                return Err(self.syntax_error());
            }
            name = self.advance();
        }
    }

    fn is_at_missing(&self) -> bool {
        let is_allowed = !self.is_dialect_1 && !self.is_in_field;
        is_allowed
            && self.token.kind == Kind::Word
            && is(self.token.text, "ismissing")
            && self.peek() == Kind::Symbol(b'(')
    }

    /// Reads an operand that has no operators inside.
    fn text(&mut self) -> Result<Operand, Error> {
        let token = self.token;
        if self.is_at_missing() {
            self.field_mentions += 1;
            return self.missing().map(Some);
        }
        if self.is_stop_word(token) {
            self.advance();
            return Ok(None);
        }
        self.count_term()?;
        if let Some(pattern) = self.affix(false)? {
            return Ok(Some(Expr::new(Shape::Word { pattern, is_stemmed: false })));
        }
        let text = match token.kind {
            Kind::Symbol(b'%') => self.fuzzy(),
            Kind::Symbol(b'"') if self.is_dialect_1 => self.old_phrase(),
            Kind::Quoted if !token.text.is_empty() => self.phrase(),
            _ if self.is_dialect_1 => self.word_list(),
            _ => self.word(),
        };
        text.map(Some)
    }

    fn word(&mut self) -> Result<Box<Expr>, Error> {
        let is_stemmed = self.token.kind != Kind::Number;
        let pattern = Pattern::Exact(normalize(self.term()?, false));
        Ok(Expr::new(Shape::Word { pattern, is_stemmed }))
    }

    /// Reads adjacent words, which dialect 1 joins before any operator applies. A number can only be the second.
    fn word_list(&mut self) -> Result<Box<Expr>, Error> {
        let first = self.word()?;
        if !self.is_at_term() || self.is_stop_word(self.token) {
            return Ok(first);
        }
        let mut words = vec![first];
        while words.len() < 2 || (self.token.kind == Kind::Word && !self.is_stop_word(self.token)) {
            self.count_term()?;
            words.push(self.word()?);
        }
        Ok(Expr::new(Shape::And(words.into())))
    }

    /// Reads a phrase of dialect 2. It keeps its stop words, so it matches nothing if it has any.
    fn phrase(&mut self) -> Result<Box<Expr>, Error> {
        let mut source = Words::new(self.advance().text);
        let mut words = Vec::new();
        let mut word = Vec::new();
        while source.next(&mut word) {
            if !words.is_empty() {
                self.count_term()?;
            }
            words.push(word.as_slice().into());
        }
        Ok(Expr::phrase(words))
    }

    /// Reads a phrase of dialect 1. It drops stop words, but allows them only after two other words.
    fn old_phrase(&mut self) -> Result<Box<Expr>, Error> {
        self.advance();
        let mut words = Vec::new();
        while words.is_empty() || !self.accept(b'"') {
            if !self.is_stop_word(self.token) {
                if !words.is_empty() {
                    self.count_term()?;
                }
                words.push(normalize(self.term()?, false));
            } else if words.len() < 2 {
                return Err(self.syntax_error());
            } else {
                self.advance();
            }
        }
        Ok(Expr::phrase(words))
    }

    fn fuzzy(&mut self) -> Result<Box<Expr>, Error> {
        let mut edits = 0;
        while edits < MAX_EDITS && self.accept(b'%') {
            edits += 1;
        }
        let word = normalize(self.term()?, false);
        check_pattern(&word)?;
        for _ in 0..edits {
            self.expect(Kind::Symbol(b'%'))?;
        }
        Ok(Expr::new(Shape::Word { pattern: Pattern::Fuzzy(word, edits), is_stemmed: false }))
    }
}

fn check_pattern(text: &[u8]) -> Result<(), Error> {
    if text.len() > MAX_PATTERN_LENGTH {
        return Err(error(format_args!("A fuzzy word or a wildcard pattern is limited to {MAX_PATTERN_LENGTH} bytes")));
    }
    Ok(())
}

/// Returns `text` without its escapes, and in lower case unless `is_case_sensitive`.
pub(super) fn normalize(text: &[u8], is_case_sensitive: bool) -> Box<[u8]> {
    let mut plain = Vec::new();
    unescape(text, &mut plain);
    with_case(plain, is_case_sensitive)
}

pub(super) fn with_case(mut text: Vec<u8>, is_case_sensitive: bool) -> Box<[u8]> {
    if is_case_sensitive {
        return text.into();
    }
    if text.is_ascii() {
        text.make_ascii_lowercase();
        return text.into();
    }
    let mut folded = Vec::with_capacity(text.len());
    words::fold(&text, &mut folded);
    folded.into()
}
