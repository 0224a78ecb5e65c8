//! Parses the conditions on TAG, NUMERIC and GEO fields, and attributes.

use super::expr::{self, Expr, Shape};
use super::lexer::{Kind, Token, unescape};
use super::parser::{Parser, error_at, normalize, with_case};
use super::{NodeKind, Pattern};
use crate::args::{error, is, lookup, parse_factor, parse_integer, parse_number, shown, unsupported};
use crate::schema::{FieldId, FieldKind, Schema};
use coreslot_resp::Error;
use std::ops::Bound::{self, Excluded, Included, Unbounded};

/// The meters in each unit of a radius.
const UNITS: [(&str, f64); 4] = [("m", 1.0), ("km", 1000.0), ("mi", 1609.34), ("ft", 0.3048)];

/// A radius that includes the whole Earth.
const WHOLE_EARTH_METERS: f64 = 1e8;

const BOOLEANS: [(&str, bool); 4] = [("true", true), ("1", true), ("false", false), ("0", false)];
const SHAPE_PREDICATES: [&str; 4] = ["WITHIN", "CONTAINS", "INTERSECTS", "DISJOINT"];

/// Parses a bound of a range, which `(` makes exclusive.
pub fn bound(text: &[u8]) -> Option<Bound<f64>> {
    match text.strip_prefix(b"(") {
        Some(number) => parse_number(number).map(Excluded),
        None => parse_number(text).map(Included),
    }
}

/// Returns the condition that a NUMERIC field is in a range. Without a field, it matches nothing.
pub fn range(schema: &Schema, field: Option<FieldId>, min: Bound<f64>, max: Bound<f64>) -> Result<NodeKind, Error> {
    if let (Included(min) | Excluded(min), Included(max) | Excluded(max)) = (min, max)
        && min > max
    {
        return Err(error(format_args!("Invalid numeric range (min > max): [{min:?} {max:?}]")));
    }
    Ok(indexed(schema, field).map_or(NodeKind::Nothing, |field| NodeKind::Range { field, min, max }))
}

/// Returns the condition that a GEO field is within a distance of a point. Without a field, it matches nothing.
pub fn radius(schema: &Schema, field: Option<FieldId>, numbers: [f64; 3], unit: &[u8]) -> Result<NodeKind, Error> {
    let [longitude, latitude, distance] = numbers;
    let unit = lookup(&UNITS, unit).ok_or_else(|| error("Invalid GeoFilter unit: use m, km, mi or ft"))?;
    if longitude.abs() > 180.0 || latitude.abs() > 90.0 {
        return Err(error("Invalid GeoFilter lat/lon: give a longitude within 180 degrees, then a latitude within 90"));
    }
    if distance <= 0.0 {
        return Err(error("Invalid GeoFilter radius: it must be positive"));
    }
    let meters = (distance * unit).min(WHOLE_EARTH_METERS);
    Ok(indexed(schema, field).map_or(NodeKind::Nothing, |field| NodeKind::Radius {
        field,
        longitude,
        latitude,
        meters,
    }))
}

fn indexed(schema: &Schema, field: Option<FieldId>) -> Option<FieldId> {
    field.filter(|&id| schema.fields[id].is_indexed)
}

impl<'a> Parser<'a> {
    /// Reads the condition that follows the field `name`. Returns `None`, having read nothing, if words follow instead.
    pub(super) fn clause(&mut self, name: Token<'a>) -> Result<Option<Box<Expr>>, Error> {
        if self.token.kind == Kind::Comparison {
            return self.comparison(name).map(Some);
        }
        if self.token.kind != Kind::Symbol(b':') || !matches!(self.peek(), Kind::Symbol(b'{' | b'[')) {
            return Ok(None);
        }
        self.advance();
        let is_tag_list = self.advance().kind == Kind::Symbol(b'{');
        let kind = if is_tag_list { self.tags(name)? } else { self.brackets(name)? };
        Ok(Some(Expr::leaf(kind)))
    }

    /// Reads `ismissing(@field)`.
    pub(super) fn missing(&mut self) -> Result<Box<Expr>, Error> {
        self.count_term()?;
        self.advance();
        self.expect(Kind::Symbol(b'('))?;
        let name = self.expect(Kind::Field)?;
        self.expect(Kind::Symbol(b')'))?;
        let id = self.schema.field_named(&normalize(name.text, true)).ok_or_else(|| error_at("Unknown field", name))?;
        if !self.schema.fields[id].indexes_missing {
            return Err(error_at("'ismissing' needs a field that was created with 'INDEXMISSING'", name));
        }
        Ok(Expr::leaf(NodeKind::Missing(id)))
    }

    fn tags(&mut self, name: Token<'a>) -> Result<NodeKind, Error> {
        let id = self.field(name, "TAG")?;
        let field = id.map(|id| &self.schema.fields[id]);
        let is_case_sensitive =
            field.is_some_and(|it| matches!(it.kind, FieldKind::Tag { is_case_sensitive: true, .. }));
        let mut patterns = Vec::new();
        loop {
            self.count_term()?;
            let pattern = self.tag(is_case_sensitive)?;
            if matches!(&pattern, Pattern::Exact(tag) if tag.is_empty()) && field.is_some_and(|it| !it.indexes_empty) {
                return Err(expr::empty_not_indexed());
            }
            if !expr::is_too_short(&pattern) {
                patterns.push(pattern);
            }
            // Dialect 1 ignores closing braces, so in `@f:{a} | b` both are tags.
            while self.is_dialect_1 && self.accept(b'}') {}
            if !self.accept(b'|') {
                break;
            }
        }
        if !self.is_dialect_1 {
            self.expect(Kind::Symbol(b'}'))?;
        }
        let id = indexed(self.schema, id).filter(|_| !patterns.is_empty());
        Ok(id.map_or(NodeKind::Nothing, |field| NodeKind::Tags { field, patterns }))
    }

    /// Reads one alternative of a tag list. Several words form one tag, with a space between them.
    fn tag(&mut self, is_case_sensitive: bool) -> Result<Pattern, Error> {
        if let Some(pattern) = self.affix(is_case_sensitive)? {
            return Ok(pattern);
        }
        // In dialect 1, a stop word is a tag by itself, or follows two other words.
        let first = self.token;
        let mut tag = Vec::new();
        unescape(self.term()?, &mut tag);
        let is_complete = self.is_dialect_1 && (self.is_stop_word(first) || self.is_stop_word(self.token));
        if !is_complete {
            while self.is_at_term() {
                tag.push(b' ');
                unescape(self.term()?, &mut tag);
            }
        }
        Ok(Pattern::Exact(with_case(tag, is_case_sensitive)))
    }

    /// Reads what follows `@field:[`.
    fn brackets(&mut self, name: Token<'a>) -> Result<NodeKind, Error> {
        self.count_term()?;
        if self.token.kind == Kind::Word && !self.is_dialect_1 {
            if is(self.token.text, "VECTOR_RANGE") {
                return self.within(name);
            }
            if SHAPE_PREDICATES.iter().any(|predicate| is(self.token.text, predicate)) {
                return Err(unsupported("A query on a GEOSHAPE"));
            }
        }
        let min = self.bound()?;
        if matches!(min, Included(_)) && !self.is_dialect_1 && self.accept(b']') {
            return range(self.schema, self.field(name, "NUMERIC")?, min, min);
        }
        let max = self.bound()?;
        if self.accept(b']') {
            return range(self.schema, self.field(name, "NUMERIC")?, min, max);
        }
        let (Included(longitude), Included(latitude)) = (min, max) else {
            return Err(self.syntax_error());
        };
        let distance = self.number()?;
        let unit = self.term()?;
        self.expect(Kind::Symbol(b']'))?;
        radius(self.schema, self.field(name, "GEO")?, [longitude, latitude, distance], unit)
    }

    fn bound(&mut self) -> Result<Bound<f64>, Error> {
        let is_exclusive = self.accept(b'(');
        let mut sign = 1.0;
        while self.accept(b'-') {
            sign = -sign;
        }
        if !matches!(self.token.kind, Kind::Number | Kind::Parameter) {
            return Err(self.syntax_error());
        }
        let token = self.token;
        let text = self.term()?;
        match bound(text) {
            Some(Included(number)) if !is_exclusive => Ok(Included(sign * number)),
            Some(Included(number) | Excluded(number)) => Ok(Excluded(sign * number)),
            _ => Err(error_at(&format!("Invalid numeric value ({})", shown(text)), token)),
        }
    }

    pub(super) fn number(&mut self) -> Result<f64, Error> {
        let token = self.token;
        match self.bound()? {
            Included(number) => Ok(number),
            _ => Err(error_at("Syntax error", token)),
        }
    }

    /// Reads the rest of `@field >= 3`.
    fn comparison(&mut self, name: Token<'a>) -> Result<Box<Expr>, Error> {
        self.count_term()?;
        let operator = self.advance().text;
        let number = self.number()?;
        let (min, max) = match operator {
            b">" => (Excluded(number), Unbounded),
            b">=" => (Included(number), Unbounded),
            b"<" => (Unbounded, Excluded(number)),
            b"<=" => (Unbounded, Included(number)),
            _ => (Included(number), Included(number)),
        };
        let condition = Expr::leaf(range(self.schema, self.field(name, "NUMERIC")?, min, max)?);
        Ok(if operator == b"!=" { expr::negate(condition) } else { condition })
    }

    /// Reads `=>{$name: value; ...}`, and applies it to `expr` unless that was a stop word.
    pub(super) fn attributes(&mut self, mut expr: Option<&mut Expr>) -> Result<(), Error> {
        self.expect(Kind::Arrow)?;
        self.expect(Kind::Symbol(b'{'))?;
        loop {
            while self.accept(b';') {}
            if self.accept(b'}') {
                return Ok(());
            }
            let name = self.expect(Kind::Parameter)?.text;
            self.expect(Kind::Symbol(b':'))?;
            let value = self.term()?;
            if let Some(expr) = &mut expr {
                self.apply(expr, name, value)?;
            }
            if !matches!(self.token.kind, Kind::Symbol(b';' | b'}')) {
                return Err(self.syntax_error());
            }
        }
    }

    fn apply(&mut self, expr: &mut Expr, name: &[u8], value: &[u8]) -> Result<(), Error> {
        let invalid = |expected| invalid_value(name, value, expected);
        if is(name, "weight") {
            expr.weight = parse_factor(value).ok_or_else(|| invalid("a non-negative number"))?;
        } else if is(name, "slop") {
            let slop =
                parse_integer::<i64>(value).filter(|&slop| slop >= -1).ok_or_else(|| invalid("a count or -1"))?;
            expr.slop = u32::try_from(slop.min(u32::MAX.into())).ok();
        } else if is(name, "inorder") {
            expr.is_ordered = lookup(&BOOLEANS, value).ok_or_else(|| invalid("true or false"))?;
        } else if is(name, "phonetic") {
            if lookup(&BOOLEANS, value).ok_or_else(|| invalid("true or false"))? {
                return Err(unsupported("$phonetic"));
            }
        } else if let Shape::Leaf(NodeKind::Within { target, .. }) = &mut expr.shape {
            self.vector_attribute(target, name, value)?;
        } else {
            return Err(error(format_args!("Invalid attribute {}: use $weight, $slop or $inorder", shown(name))));
        }
        Ok(())
    }
}

pub(super) fn invalid_value(name: &[u8], value: &[u8], expected: &str) -> Error {
    error(format_args!("Invalid value ({}) for `{}`: expected {expected}", shown(value), shown(name)))
}
