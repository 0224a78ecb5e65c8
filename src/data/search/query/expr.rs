//! A query while it is parsed, and its conversion to the final tree.
//!
//! Field lists and attributes apply to expressions that are already complete. So they are noted on the expression, and one
//! pass at the end hands them down to the words. Operands are nested and merged as in Redis, because scores depend on that.

use super::{Node, NodeKind, Options, Pattern, Proximity, TextFields};
use crate::args::error;
use crate::limits::MAX_NESTING;
use crate::schema::{Field, FieldKind, Schema};
use coreslot_resp::Error;
use std::collections::VecDeque;

/// The bytes of the shortest prefix, suffix or infix that matches anything, as in Redis.
const MIN_AFFIX_LENGTH: usize = 2;

/// An expression, or `None` for a stop word, which its operator ignores.
pub type Operand = Option<Box<Expr>>;

pub struct Expr {
    pub shape: Shape,
    pub fields: TextFields,
    pub weight: f64,
    pub slop: Option<u32>,
    pub is_ordered: bool,
}

pub enum Shape {
    /// A condition that does not depend on TEXT fields.
    Leaf(NodeKind),
    Word {
        pattern: Pattern,
        is_stemmed: bool,
    },
    /// Has at least two words.
    Phrase(Vec<Box<[u8]>>),
    And(VecDeque<Box<Expr>>),
    Or(VecDeque<Box<Expr>>),
    Not(Box<Expr>),
    Optional(Box<Expr>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Operator {
    And,
    Or,
}

impl Expr {
    pub fn new(shape: Shape) -> Box<Expr> {
        Box::new(Expr { shape, fields: TextFields::MAX, weight: 1.0, slop: None, is_ordered: false })
    }

    pub fn leaf(kind: NodeKind) -> Box<Expr> {
        Expr::new(Shape::Leaf(kind))
    }

    /// Returns the expression for words in quotes, which are not stemmed.
    pub fn phrase(mut words: Vec<Box<[u8]>>) -> Box<Expr> {
        if words.len() > 1 {
            return Expr::new(Shape::Phrase(words));
        }
        match words.pop() {
            Some(word) => Expr::new(Shape::Word { pattern: Pattern::Exact(word), is_stemmed: false }),
            None => Expr::leaf(NodeKind::Nothing),
        }
    }

    /// Returns the children, if another operand of `operator` can join them.
    fn open_children(&mut self, operator: Operator) -> Option<&mut VecDeque<Box<Expr>>> {
        let is_open = self.fields == TextFields::MAX && self.slop.is_none() && !self.is_ordered;
        match (&mut self.shape, operator) {
            (Shape::And(children), Operator::And) | (Shape::Or(children), Operator::Or) if is_open => Some(children),
            _ => None,
        }
    }
}

/// Joins two operands. If one already has this operator, the other becomes its child; dialect 1 does so only on the left.
pub fn join(operator: Operator, left: Operand, right: Operand, is_dialect_1: bool) -> Operand {
    let (mut left, mut right) = match (left, right) {
        (Some(left), Some(right)) => (left, right),
        (left, right) => return left.or(right),
    };
    if let Some(children) = left.open_children(operator) {
        children.push_back(right);
        return Some(left);
    }
    if !is_dialect_1 && let Some(children) = right.open_children(operator) {
        match operator {
            // `INORDER` needs the order of the query.
            Operator::And => children.push_front(left),
            Operator::Or => children.push_back(left),
        }
        return Some(right);
    }
    let children = VecDeque::from([left, right]);
    Some(Expr::new(if operator == Operator::And { Shape::And(children) } else { Shape::Or(children) }))
}

/// Negates an expression. Two negations cancel, so the words beneath them count in the score.
pub fn negate(operand: Box<Expr>) -> Box<Expr> {
    if let Shape::Not(mut inner) = operand.shape {
        inner.fields &= operand.fields;
        return inner;
    }
    Expr::new(Shape::Not(operand))
}

/// Returns the TEXT fields that are indexed and pass `test`.
pub fn text_fields(schema: &Schema, test: impl Fn(&Field) -> bool) -> TextFields {
    let chosen = schema.text_fields().enumerate().filter(|(_, field)| field.is_indexed && test(field));
    chosen.fold(0, |fields, (bit, _)| fields | 1 << bit)
}

/// Returns whether `pattern` is an affix that is too short to match anything.
pub fn is_too_short(pattern: &Pattern) -> bool {
    matches!(pattern, Pattern::Prefix(text) | Pattern::Suffix(text) | Pattern::Infix(text) if text.len() < MIN_AFFIX_LENGTH)
}

pub fn empty_not_indexed() -> Error {
    error("Use `INDEXEMPTY` in field creation to search for an empty string")
}

pub fn too_deep() -> Error {
    error(format_args!("A query is limited to {MAX_NESTING} levels of nesting"))
}

/// Converts expressions to nodes.
pub struct Lowering<'a> {
    schema: &'a Schema,
    options: &'a Options<'a>,
    stemmed_fields: TextFields,
}

impl<'a> Lowering<'a> {
    pub fn new(schema: &'a Schema, options: &'a Options<'a>) -> Lowering<'a> {
        let stemmed_fields =
            text_fields(schema, |field| matches!(field.kind, FieldKind::Text { is_stemmed: true, .. }));
        Lowering { schema, options, stemmed_fields }
    }

    /// Converts `expr`, whose ancestors allow the TEXT fields `allowed`. The root has a `depth` of 1.
    pub fn lower(&self, expr: Expr, allowed: TextFields, depth: usize) -> Result<Node, Error> {
        if depth > MAX_NESTING {
            return Err(too_deep());
        }
        let fields = allowed & expr.fields;
        let lower_one = |child: Box<Expr>| self.lower(*child, fields, depth + 1);
        let lower_all = |children: VecDeque<Box<Expr>>| {
            let mut nodes = Vec::with_capacity(children.len());
            for child in children {
                nodes.push(lower_one(child)?);
            }
            Ok(nodes)
        };
        let kind = match expr.shape {
            Shape::Leaf(kind) => Ok(kind),
            Shape::Word { pattern, is_stemmed } => self.word(pattern, is_stemmed, fields),
            Shape::Phrase(words) => phrase(words, fields, depth),
            Shape::And(children) => {
                let slop = expr.slop.or(self.options.slop);
                let is_ordered = expr.is_ordered || self.options.is_ordered;
                let proximity = (slop.is_some() || is_ordered).then_some(Proximity { slop, is_ordered });
                lower_all(children).map(|children| NodeKind::And { children, proximity })
            }
            Shape::Or(children) => lower_all(children).map(NodeKind::Or),
            Shape::Not(child) => lower_one(child).map(|child| NodeKind::Not(Box::new(child))),
            Shape::Optional(child) => lower_one(child).map(|child| NodeKind::Optional(Box::new(child))),
        };
        kind.map(|kind| Node { kind, weight: expr.weight })
    }

    fn word(&self, pattern: Pattern, is_stemmed: bool, fields: TextFields) -> Result<NodeKind, Error> {
        if fields == 0 || is_too_short(&pattern) {
            return Ok(NodeKind::Nothing);
        }
        let is_empty = matches!(&pattern, Pattern::Exact(word) if word.is_empty());
        if is_empty && fields != TextFields::MAX && fields & text_fields(self.schema, |field| field.indexes_empty) == 0
        {
            return Err(empty_not_indexed());
        }
        let has_stems = fields == TextFields::MAX || fields & self.stemmed_fields != 0;
        let is_stemmed = is_stemmed && has_stems && !is_empty && !self.options.is_verbatim;
        Ok(NodeKind::Text { fields, pattern, is_stemmed })
    }
}

fn phrase(words: Vec<Box<[u8]>>, fields: TextFields, depth: usize) -> Result<NodeKind, Error> {
    if depth == MAX_NESTING {
        return Err(too_deep());
    }
    if fields == 0 {
        return Ok(NodeKind::Nothing);
    }
    let node =
        |word| Node { kind: NodeKind::Text { fields, pattern: Pattern::Exact(word), is_stemmed: false }, weight: 1.0 };
    let proximity = Some(Proximity { slop: Some(0), is_ordered: true });
    Ok(NodeKind::And { children: words.into_iter().map(node).collect(), proximity })
}
