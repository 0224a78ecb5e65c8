//! Parses `KNN` and `VECTOR_RANGE`.

use super::clauses::invalid_value;
use super::expr::{Expr, Shape};
use super::lexer::{Kind, Token};
use super::parser::{Parser, error_at};
use super::{Nearest, NodeKind, Target};
use crate::args::{self, error, is, parse_factor, parse_integer, shown, unsupported};
use crate::limits::{MAX_RESULTS, MAX_VECTOR_CLAUSES};
use crate::schema::{FieldId, FieldKind};
use crate::vector::Space;
use coreslot_resp::Error;

impl Target {
    pub(crate) fn new(field: FieldId, space: Space, vector: &[u8]) -> Result<Target, Error> {
        if vector.len() != space.size() {
            return Err(error(format_args!(
                "query vector blob size ({}) does not match the field's size ({}): check its TYPE and DIM",
                vector.len(),
                space.size()
            )));
        }
        Ok(Target { field, vector: vector.into(), distance_name: None, effort: None })
    }
}

impl<'a> Parser<'a> {
    /// Reads `=>[KNN ...]` and its attributes, if it is next. Returns its weight too.
    pub(super) fn nearest(&mut self) -> Result<Option<(Nearest, f64)>, Error> {
        if self.token.kind != Kind::Arrow || self.is_dialect_1 {
            return Ok(None);
        }
        self.advance();
        self.expect(Kind::Symbol(b'['))?;
        if self.token.kind != Kind::Word || !is(self.token.text, "KNN") {
            return Err(self.syntax_error());
        }
        self.advance();
        let count = self.neighbor_count()?;
        let field = self.expect(Kind::Field)?;
        let mut target = self.target(field)?;
        while !self.accept(b']') {
            let name = self.expect(Kind::Word)?.text;
            let value = self.term()?;
            self.vector_attribute(&mut target, if is(name, "AS") { b"YIELD_DISTANCE_AS" } else { name }, value)?;
        }

        // The clause takes the same attributes as a range.
        let mut range = Expr::leaf(NodeKind::Within { target, radius: f64::INFINITY });
        if self.token.kind == Kind::Arrow {
            self.attributes(Some(&mut range))?;
        }
        let Shape::Leaf(NodeKind::Within { mut target, .. }) = range.shape else {
            unreachable!("attributes do not change the shape of an expression");
        };
        if target.distance_name.is_none() {
            let name = [b"__", &*self.schema.fields[target.field].name, b"_score"].concat();
            self.name_distance(&mut target, &name)?;
        }
        Ok(Some((Nearest { target, count }, range.weight)))
    }

    fn neighbor_count(&mut self) -> Result<usize, Error> {
        let token = self.token;
        if !matches!(token.kind, Kind::Number | Kind::Parameter) {
            return Err(self.syntax_error());
        }
        let text = self.term()?;
        match parse_integer(text) {
            Some(count @ ..=MAX_RESULTS) => Ok(count),
            _ => Err(invalid_value(b"KNN", text, &format!("a count of at most {MAX_RESULTS}"))),
        }
    }

    /// Reads `VECTOR_RANGE radius $vector]`.
    pub(super) fn within(&mut self, field: Token<'a>) -> Result<NodeKind, Error> {
        self.advance();
        let radius = self.number()?;
        if radius < 0.0 {
            return Err(error(format_args!("VECTOR_RANGE cannot have a negative radius ({radius:?})")));
        }
        let target = self.target(field)?;
        self.expect(Kind::Symbol(b']'))?;
        Ok(NodeKind::Within { target, radius })
    }

    /// Reads the parameter that holds a vector for the field `name`.
    fn target(&mut self, name: Token<'a>) -> Result<Target, Error> {
        self.vector_clauses += 1;
        if self.vector_clauses > MAX_VECTOR_CLAUSES {
            return Err(error(format_args!("A query is limited to {MAX_VECTOR_CLAUSES} vector clauses")));
        }
        let field = self.field(name, "VECTOR")?.map(|id| (id, &self.schema.fields[id].kind));
        let Some((field, FieldKind::Vector { space, .. })) = field else {
            return Err(error_at("Expected a VECTOR field", name));
        };
        let parameter = self.expect(Kind::Parameter)?;
        Target::new(field, *space, self.parameter(parameter.text)?)
    }

    /// Applies an option of a vector clause. Those that tune Redis's graph are only checked, except `EF_RUNTIME`.
    pub(super) fn vector_attribute(&mut self, target: &mut Target, name: &[u8], value: &[u8]) -> Result<(), Error> {
        let (is_valid, expected) = match shown(name).to_ascii_uppercase().as_str() {
            "YIELD_DISTANCE_AS" => return self.name_distance(target, value),
            "EF_RUNTIME" => {
                target.effort = parse_integer(value).filter(|effort| *effort > 0);
                (target.effort.is_some(), "a positive integer")
            }
            "BATCH_SIZE" => (parse_integer::<u64>(value).is_some_and(|it| it > 0), "a positive integer"),
            "EPSILON" => (parse_factor(value).is_some(), "a non-negative number"),
            "HYBRID_POLICY" => (is(value, "BATCHES") || is(value, "ADHOC_BF"), "BATCHES or ADHOC_BF"),
            "SHARD_K_RATIO" => (parse_factor(value).is_some_and(|it| it > 0.0 && it <= 1.0), "above 0, and at most 1"),
            name @ ("SEARCH_WINDOW_SIZE" | "USE_SEARCH_HISTORY" | "SEARCH_BUFFER_CAPACITY") => {
                return Err(unsupported(format_args!("{name}, an option of SVS-VAMANA,")));
            }
            _ => return Err(error(format_args!("Invalid attribute {} for a vector clause", shown(name)))),
        };
        if is_valid { Ok(()) } else { Err(invalid_value(name, value, expected)) }
    }

    fn name_distance(&mut self, target: &mut Target, name: &[u8]) -> Result<(), Error> {
        let name = args::name(name)?;
        let problem = if name.is_empty() {
            "is empty"
        } else if target.distance_name.is_some() {
            "is the second name of a distance"
        } else if self.schema.field_named(&name).is_some() {
            "already exists in schema"
        } else if self.distance_names.contains(&name) {
            "is the name of another distance"
        } else {
            self.distance_names.push(name.clone());
            target.distance_name = Some(name);
            return Ok(());
        };
        Err(error(format_args!("Property `{}` {problem}: give each distance one name of its own", shown(&name))))
    }
}
