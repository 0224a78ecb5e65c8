//! FT.HYBRID: its arguments, and the fusion of a text query's hits with a vector's neighbors.

use super::Context;
use super::aggregate::{parse_cursor, parse_options};
use super::answer::CursorOptions;
use super::run::Rows;
use crate::aggregate::{Columns, Origin, Pipeline, Steps, Value, fill};
use crate::args::{self, Args, bad_value, error, parse_integer, parse_number, shown, unsupported};
use crate::limits::{MAX_OPTIONS, MAX_WINDOW};
use crate::query::{Nearest, Node, NodeKind, Target};
use crate::request::{Content, Parser, Request};
use crate::schema::{FieldKind, Schema};
use crate::search::Hit;
use crate::vector::Metric;
use coreslot_resp::Error;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Redis's defaults.
const NEIGHBORS: usize = 10;
const WINDOW: usize = 20;
const ROWS: usize = 10;
const RRF: Method = Method::Ranks { constant: 60.0 };
const LINEAR: Method = Method::Scores { weights: [0.3, 0.7] };

/// The figures of a row.
const TEXT: usize = 0;
const VECTOR: usize = 1;
const COMBINED: usize = 2;

#[derive(Clone, Copy)]
enum Method {
    /// Reciprocal rank fusion.
    Ranks {
        constant: f64,
    },
    Scores {
        weights: [f64; 2],
    },
}

pub(super) struct Fusion {
    method: Method,
    metric: Metric,
    radius: Option<f64>,
    /// If set, the hits are not combined. Each of the two lists gets a cursor instead.
    pub cursor: Option<CursorOptions>,
}

/// The options that precede the steps.
struct Clauses<'a> {
    /// The names of `YIELD_SCORE_AS`, for each figure.
    names: [Option<&'a [u8]>; 3],
    neighbors: usize,
    effort: Option<u64>,
    radius: Option<f64>,
    filter: &'a [u8],
    method: Method,
    window: usize,
}

/// Reads a count, and passes each of the options that it covers to `read`, which returns whether it knows it.
fn parse_counted<'a>(
    clause: &str,
    args: &mut Args<'a>,
    mut read: impl FnMut(&[u8], &mut Args<'a>) -> Result<bool, Error>,
) -> Result<(), Error> {
    let args = &mut Args(args.list(clause, MAX_OPTIONS)?);
    while let Some(option) = args.take() {
        if !read(&args::keyword(option), args)? {
            return Err(error(format_args!("Unknown argument `{}` in {clause}", shown(option))));
        }
    }
    Ok(())
}

impl<'a> Clauses<'a> {
    /// Reads an option of `VSIM`, or of one of its clauses. Returns whether it was one.
    fn parse_vector_option(&mut self, option: &[u8], args: &mut Args<'a>) -> Result<bool, Error> {
        match option {
            b"YIELD_SCORE_AS" => self.names[VECTOR] = Some(args.value("YIELD_SCORE_AS")?),
            b"K" => self.neighbors = args::rows("K", args.positive("K")?)?,
            b"EF_RUNTIME" => self.effort = Some(args.positive("EF_RUNTIME")?),
            b"RADIUS" => self.radius = Some(args.factor("RADIUS")?),
            // These tune Redis's algorithms.
            b"EPSILON" | b"SHARD_K_RATIO" | b"BATCH_SIZE" => _ = args.factor(&shown(option))?,
            b"POLICY" => _ = args.value("POLICY")?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn parse_vector(&mut self, args: &mut Args<'a>) -> Result<(), Error> {
        if args.accept("KNN") {
            parse_counted("KNN", args, |option, args| self.parse_vector_option(option, args))?;
        } else if args.accept("RANGE") {
            parse_counted("RANGE", args, |option, args| self.parse_vector_option(option, args))?;
            self.radius.ok_or_else(|| error("RANGE needs RADIUS"))?;
        }
        for _ in 0..MAX_OPTIONS {
            if args.accept("FILTER") {
                // Since Redis 8.6, a count can precede the filter. The options that it covers may also stand alone.
                let first = args.value("FILTER")?;
                self.filter = if parse_integer::<u8>(first).is_some() { args.value("FILTER")? } else { first };
                continue;
            }
            let mut rest = *args;
            match rest.take() {
                Some(option) if self.parse_vector_option(&args::keyword(option), &mut rest)? => *args = rest,
                _ => break,
            }
        }
        Ok(())
    }

    fn parse_combine(&mut self, args: &mut Args<'a>) -> Result<(), Error> {
        let method = args.value("COMBINE")?;
        self.method = args::lookup(&[("RRF", RRF), ("LINEAR", LINEAR)], method)
            .ok_or_else(|| bad_value("COMBINE", "RRF or LINEAR", method))?;
        parse_counted("COMBINE", args, |option, args| {
            match (option, &mut self.method) {
                (b"YIELD_SCORE_AS", _) => self.names[COMBINED] = Some(args.value("YIELD_SCORE_AS")?),
                (b"WINDOW", _) => {
                    let window = usize::try_from(args.positive("WINDOW")?).ok().filter(|it| *it <= MAX_WINDOW);
                    self.window = window.ok_or_else(|| error(format_args!("WINDOW is limited to {MAX_WINDOW}")))?;
                }
                (b"CONSTANT", Method::Ranks { constant }) => *constant = args.factor("CONSTANT")?,
                (b"ALPHA" | b"BETA", Method::Scores { weights }) => {
                    let value = args.value(&shown(option))?;
                    let weight = parse_number(value).ok_or_else(|| bad_value(&shown(option), "a number", value))?;
                    weights[if option == b"ALPHA" { TEXT } else { VECTOR }] = weight;
                }
                _ => return Ok(false),
            }
            Ok(true)
        })?;
        if args.accept("YIELD_SCORE_AS") {
            self.names[COMBINED] = Some(args.value("YIELD_SCORE_AS")?);
        }
        Ok(())
    }

    fn columns(&self, has_load: bool) -> Result<Columns, Error> {
        let mut columns = Columns::default();
        columns.add(b"__key", Origin::Key, !has_load)?;
        for (figure, name) in self.names.iter().enumerate() {
            if let Some(name) = name {
                columns.add(name, Origin::Figure(figure), true)?;
            }
        }
        let shows_score = !has_load && self.names[COMBINED].is_none();
        for (name, is_shown) in [(&b"__score"[..], shows_score), (b"__combined_score", false)] {
            if columns.find(name).is_none() {
                columns.add(name, Origin::Figure(COMBINED), is_shown)?;
            }
        }
        Ok(columns)
    }
}

/// Returns the target that `VSIM @field $parameter` names, and its metric.
fn target(schema: &Schema, parser: &Parser<'_>, [field, vector]: [&[u8]; 2]) -> Result<(Target, Metric), Error> {
    let id = field.strip_prefix(b"@").and_then(|name| schema.field_named(name));
    let Some((id, FieldKind::Vector { space, .. })) = id.map(|id| (id, &schema.fields[id].kind)) else {
        return Err(bad_value("VSIM", "a VECTOR field with @", field));
    };
    let parameter = parser.parameters().iter().find(|(name, _)| vector.strip_prefix(b"$") == Some(name));
    let (_, vector) = parameter.ok_or_else(|| bad_value("VSIM", "a name from PARAMS with $", vector))?;
    Ok((Target::new(id, *space, vector)?, space.metric))
}

/// Returns the requests for the text and for the vector, and what combines their hits.
pub(super) fn parse(
    schema: &Schema,
    args: &[&[u8]],
    context: Context,
) -> Result<([Request; 2], Fusion, Arc<Pipeline>), Error> {
    let (mut args, mut steps) = (Args(args), Steps::default());
    let mut parser = Parser::new(schema, context.dialect.max(2));
    let mut clauses = Clauses {
        names: [None; _],
        neighbors: NEIGHBORS,
        effort: None,
        radius: None,
        filter: b"*",
        method: RRF,
        window: WINDOW,
    };
    if !args.accept("SEARCH") {
        return Err(error("SEARCH argument is required"));
    }
    let text = args.value("SEARCH")?;
    for _ in ["SCORER", "YIELD_SCORE_AS"] {
        if args.accept("SCORER") {
            parser.parse_option(b"SCORER", &mut args)?;
        } else if args.accept("YIELD_SCORE_AS") {
            clauses.names[TEXT] = Some(args.value("YIELD_SCORE_AS")?);
        }
    }
    if !args.accept("VSIM") {
        return Err(error("VSIM argument is required"));
    }
    let names = [args.value("VSIM")?, args.value("VSIM")?];
    clauses.parse_vector(&mut args)?;
    let mut cursor = None;
    parse_options("FT.HYBRID", args, (&mut parser, &mut steps), |option, args| {
        match args::keyword(option).as_slice() {
            b"COMBINE" => clauses.parse_combine(args)?,
            b"NOSORT" => {}
            b"WITHCURSOR" => cursor = Some(parse_cursor(args)?),
            b"EXPLAINSCORE" => return Err(unsupported("EXPLAINSCORE in FT.HYBRID")),
            _ => return Ok(false),
        }
        Ok(true)
    })?;
    if cursor.is_none() {
        steps.limit_by_default(ROWS);
    }
    let columns = clauses.columns(steps.has_load())?;
    let pipeline = Arc::new(steps.finish(schema, columns, parser.parameters(), context.seed)?);

    let request = |text| match parser.clone().finish(text)? {
        request if request.query.distance_names.is_empty() => {
            Ok(Request { content: Content::Values(pipeline.origins.clone()), limit: clauses.window, ..request })
        }
        _ => Err(error("The queries of FT.HYBRID cannot have KNN or yield a distance: use VSIM")),
    };
    let (mut text, mut vector) = (Request { with_scores: true, ..request(text)? }, request(clauses.filter)?);
    unscore_tags(&mut text.query.filter);
    let (target, metric) = target(schema, &parser, names)?;
    let count = if clauses.radius.is_some() { clauses.window } else { clauses.neighbors.min(clauses.window) };
    vector.query.nearest = Some(Nearest { target: Target { effort: clauses.effort, ..target }, count });
    Ok(([text, vector], Fusion { method: clauses.method, metric, radius: clauses.radius, cursor }, pipeline))
}

/// As in Redis, tags only filter the text query. The parser bounds the depth.
fn unscore_tags(node: &mut Node) {
    match &mut node.kind {
        NodeKind::Tags { .. } => node.weight = 0.0,
        NodeKind::And { children, .. } | NodeKind::Or(children) => children.iter_mut().for_each(unscore_tags),
        NodeKind::Not(child) | NodeKind::Optional(child) => unscore_tags(child),
        _ => {}
    }
}

impl Fusion {
    /// Turns a distance into a score that is 1 for equal vectors, and falls from there.
    fn similarity(&self, distance: f64) -> f64 {
        if self.metric == Metric::L2 { 1.0 / (1.0 + distance) } else { 1.0 - distance / 2.0 }
    }

    /// Returns a row for each document that is in either list. They are ordered by their combined scores.
    pub fn rows(&self, pipeline: Arc<Pipeline>, text: Vec<Hit>, mut vector: Vec<Hit>) -> Rows {
        vector.retain(|hit| hit.place.rank.number().is_some_and(|it| self.radius.is_none_or(|radius| it <= radius)));
        let mut found: BTreeMap<_, (Hit, [Option<f64>; 3])> = BTreeMap::new();
        for (figure, mut hits) in [(TEXT, text), (VECTOR, vector)] {
            hits.sort_unstable();
            for (rank, hit) in (1..).map(f64::from).zip(hits) {
                let distance = hit.place.rank.number().filter(|_| figure == VECTOR);
                let score = distance.map_or(hit.score, |distance| self.similarity(distance));
                let (_, figures) = found.entry(hit.place.key.clone()).or_insert((hit, [None; _]));
                figures[figure] = Some(score);
                *figures[COMBINED].get_or_insert(0.0) += match self.method {
                    Method::Ranks { constant } => 1.0 / (constant + rank),
                    Method::Scores { weights } => weights[figure] * score,
                };
            }
        }
        Box::new(found.into_iter().map(move |(key, (hit, figures))| {
            let (mut id, mut row) = (Vec::new(), hit.values()?);
            fill(&pipeline.origins, &mut row, &key, &figures);
            figures[COMBINED].map_or(Value::Null, Value::Number).push_key(true, &mut id);
            id.extend_from_slice(&key);
            Ok((id, row))
        }))
    }
}
