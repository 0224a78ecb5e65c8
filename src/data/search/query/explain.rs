//! The text of FT.EXPLAIN: a query's tree, with one node on each line. The layout is Redis's, except that words are shown
//! normalized, distances in meters, and vectors without their parameters.

use super::{Node, NodeKind, Pattern, Proximity, Query, Target, TextFields};
use crate::args::error;
use crate::limits::MAX_EXPLANATION_LENGTH;
use crate::schema::{FieldId, FieldKind, Schema};
use crate::words::Language;
use coreslot_resp::Error;
use std::fmt::{Display, Write};
use std::ops::Bound;

impl Query {
    /// Describes the tree, with the stems that its words have in `language`.
    pub fn explain(&self, schema: &Schema, language: Language) -> Result<String, Error> {
        let mut printer = Printer { schema, language, depth: 0, text: String::new() };
        match &self.nearest {
            None => printer.node(&self.filter)?,
            Some(nearest) => {
                let search = format!("K={} nearest vectors {}", nearest.count, printer.target(&nearest.target));
                if self.filter.kind == NodeKind::All {
                    printer.line(format_args!("VECTOR {{{search}}}"))?;
                } else {
                    printer.group("VECTOR {", &format!(" => {{{search}}}"), |printer| printer.node(&self.filter))?;
                }
            }
        }
        Ok(printer.text)
    }
}

type Printed = Result<(), Error>;

struct Printer<'s> {
    schema: &'s Schema,
    language: Language,
    depth: usize,
    text: String,
}

impl Printer<'_> {
    fn line(&mut self, line: impl Display) -> Printed {
        _ = writeln!(self.text, "{:1$}{line}", "", 2 * self.depth);
        if self.text.len() > MAX_EXPLANATION_LENGTH {
            return Err(error(format_args!(
                "FT.EXPLAIN is limited to {MAX_EXPLANATION_LENGTH} bytes: explain a part of the query"
            )));
        }
        Ok(())
    }

    fn group(&mut self, head: impl Display, tail: &str, members: impl FnOnce(&mut Self) -> Printed) -> Printed {
        self.line(head)?;
        self.depth += 1;
        members(self)?;
        self.depth -= 1;
        self.line(format_args!("}}{tail}"))
    }

    fn nodes(&mut self, nodes: &[Node]) -> Printed {
        for node in nodes {
            self.node(node)?;
        }
        Ok(())
    }

    fn node(&mut self, node: &Node) -> Printed {
        let tail = attributes(node);
        let leaf = match &node.kind {
            NodeKind::And { children, proximity } => {
                let head = if *proximity == Some(PHRASE) { "EXACT {" } else { "INTERSECT {" };
                return self.group(head, &tail, |printer| printer.nodes(children));
            }
            NodeKind::Or(children) => return self.group("UNION {", &tail, |printer| printer.nodes(children)),
            NodeKind::Not(child) => return self.group("NOT{", &tail, |printer| printer.node(child)),
            NodeKind::Optional(child) => return self.group("OPTIONAL{", &tail, |printer| printer.node(child)),
            NodeKind::Text { fields, pattern, is_stemmed } => return self.word(*fields, pattern, *is_stemmed, &tail),
            NodeKind::Tags { field, patterns } => return self.tags(*field, patterns, &tail),
            NodeKind::All => "<WILDCARD>".to_owned(),
            NodeKind::Nothing => "<empty>".to_owned(),
            NodeKind::Range { field, min, max } => {
                let ((min, above), (max, below)) = (limit(*min, f64::NEG_INFINITY), limit(*max, f64::INFINITY));
                format!("NUMERIC {{{min:.6} {above} @{} {below} {max:.6}}}", self.name(*field))
            }
            NodeKind::Radius { field, longitude, latitude, meters } => {
                format!("GEO {}:{{{longitude:.6},{latitude:.6} --> {meters:.6} m}}", self.name(*field))
            }
            NodeKind::Missing(field) => format!("ISMISSING{{{}}}", self.name(*field)),
            NodeKind::Within { target, radius } => {
                format!("VECTOR {{Vectors within {radius} {}}}", self.target(target))
            }
        };
        self.line(leaf + &tail)
    }

    fn tags(&mut self, field: FieldId, patterns: &[Pattern], tail: &str) -> Printed {
        self.group(format!("TAG:@{} {{", self.name(field)), tail, |printer| {
            for pattern in patterns {
                printer.line(show_pattern(pattern))?;
            }
            Ok(())
        })
    }

    fn word(&mut self, fields: TextFields, pattern: &Pattern, is_stemmed: bool, tail: &str) -> Printed {
        let (mut names, mut has_stems) = (Vec::new(), false);
        for (_, field) in self.schema.text_fields().enumerate().filter(|(bit, _)| fields >> bit & 1 == 1) {
            has_stems |= matches!(field.kind, FieldKind::Text { is_stemmed: true, .. });
            names.extend((fields != TextFields::MAX).then(|| show(&field.name)));
        }
        let scope = if names.is_empty() { String::new() } else { format!("@{}:", names.join("|")) };
        let own = format!("{scope}{}{tail}", show_pattern(pattern));
        match pattern {
            Pattern::Exact(word) if is_stemmed && has_stems && !word.is_empty() => {
                let stem = self.language.stem(word);
                self.group(format_args!("{scope}UNION {{"), "", |printer| {
                    printer.line(own)?;
                    printer.line(format_args!("{scope}+{}(expanded)", show(stem.as_deref().unwrap_or(word))))?;
                    stem.map_or(Ok(()), |stem| printer.line(format_args!("{scope}{}(expanded)", show(&stem))))
                })
            }
            _ => self.line(own),
        }
    }

    fn name(&self, field: FieldId) -> String {
        show(&self.schema.fields[field].name)
    }

    fn target(&self, target: &Target) -> String {
        let distance = target.distance_name.as_ref().map(|name| format!(", yields distance as `{}`", show(name)));
        format!("in @{}{}", self.name(target.field), distance.unwrap_or_default())
    }
}

const PHRASE: Proximity = Proximity { slop: Some(0), is_ordered: true };

/// Returns the attributes of a node that differ from their defaults.
fn attributes(node: &Node) -> String {
    let mut list = String::new();
    if node.weight != 1.0 {
        _ = write!(list, " $weight: {};", node.weight);
    }
    if let NodeKind::And { proximity: Some(proximity), .. } = node.kind
        && proximity != PHRASE
    {
        if let Some(slop) = proximity.slop {
            _ = write!(list, " $slop: {slop};");
        }
        _ = write!(list, " $inorder: {};", proximity.is_ordered);
    }
    if list.is_empty() { list } else { format!(" => {{{list} }}") }
}

/// Returns the number of a bound, and its comparison.
fn limit(bound: Bound<f64>, infinity: f64) -> (f64, &'static str) {
    match bound {
        Bound::Included(number) => (number, "<="),
        Bound::Excluded(number) => (number, "<"),
        Bound::Unbounded => (infinity, "<="),
    }
}

fn show_pattern(pattern: &Pattern) -> String {
    match pattern {
        Pattern::Exact(word) if word.is_empty() => "\"\"".to_owned(),
        Pattern::Exact(word) => show(word),
        Pattern::Prefix(word) => format!("PREFIX{{{}*}}", show(word)),
        Pattern::Suffix(word) => format!("SUFFIX{{*{}}}", show(word)),
        Pattern::Infix(word) => format!("INFIX{{*{}*}}", show(word)),
        Pattern::Wildcard(word) => format!("WILDCARD{{{}}}", show(word)),
        Pattern::Fuzzy(word, _) => format!("FUZZY{{{}}}", show(word)),
    }
}

/// Escapes line breaks, because FT.EXPLAINCLI sends each line as a simple string.
fn show(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).replace('\r', "\\r").replace('\n', "\\n")
}
