//! The arguments of FT.AGGREGATE.

use super::Context;
use super::answer::CursorOptions;
use super::run::Rows;
use crate::aggregate::{Columns, Origin, Pipeline, Steps, fill};
use crate::args::{self, Args, error, is, shown};
use crate::limits::{MAX_CURSOR_IDLE_MS, MAX_OPTIONS, MAX_RESULTS};
use crate::request::{Content, Parser, Request};
use crate::schema::Schema;
use crate::search::{Hit, Plan};
use coreslot_resp::Error;
use std::sync::Arc;

/// The rows of one read from a cursor, as in Redis.
const CURSOR_ROWS: usize = 1000;

/// The options that mean the same as in FT.SEARCH.
const SHARED: [&str; 14] = [
    "PARAMS",
    "DIALECT",
    "TIMEOUT",
    "SCORER",
    "VERBATIM",
    "NOSTOPWORDS",
    "INORDER",
    "SLOP",
    "INFIELDS",
    "INKEYS",
    "LANGUAGE",
    "WITHCOUNT",
    "WITHOUTCOUNT",
    "FORMAT",
];

/// Reads the rest of a command. `own` gets each option first, and returns whether it has read it.
pub(super) fn parse_options<'a>(
    command: &str,
    mut args: Args<'a>,
    (parser, steps): (&mut Parser<'a>, &mut Steps<'a>),
    mut own: impl FnMut(&[u8], &mut Args<'a>) -> Result<bool, Error>,
) -> Result<(), Error> {
    for _ in 0..=MAX_OPTIONS {
        let Some(option) = args.take() else { return Ok(()) };
        if own(option, &mut args)? || steps.parse_option(option, &mut args)? {
            continue;
        }
        if !SHARED.iter().any(|shared| is(option, shared)) {
            return Err(error(format_args!("Unknown argument `{}` for {command}", shown(option))));
        }
        parser.parse_option(option, &mut args)?;
    }
    Err(error(format_args!("{command} is limited to {MAX_OPTIONS} options")))
}

pub(super) fn parse_cursor(args: &mut Args<'_>) -> Result<CursorOptions, Error> {
    let mut options = CursorOptions { count: CURSOR_ROWS, max_idle_ms: MAX_CURSOR_IDLE_MS };
    for _ in ["COUNT", "MAXIDLE"] {
        if args.accept("COUNT") {
            options.count = usize::try_from(args.positive("COUNT")?).unwrap_or(usize::MAX);
        } else if args.accept("MAXIDLE") {
            options.max_idle_ms = args.positive("MAXIDLE")?.min(MAX_CURSOR_IDLE_MS);
        }
    }
    Ok(options)
}

pub(super) fn parse(
    schema: &Schema,
    args: &[&[u8]],
    context: Context,
) -> Result<(Request, Arc<Pipeline>, Option<CursorOptions>), Error> {
    let mut args = Args(args);
    let text = args.value("FT.AGGREGATE")?;
    let (mut parser, mut steps) = (Parser::new(schema, context.dialect), Steps::default());
    let (mut with_scores, mut cursor) = (false, None);
    parse_options("FT.AGGREGATE", args, (&mut parser, &mut steps), |option, args| {
        match args::keyword(option).as_slice() {
            b"ADDSCORES" => with_scores = true,
            b"WITHCURSOR" => cursor = Some(parse_cursor(args)?),
            _ => return Ok(false),
        }
        Ok(true)
    })?;
    let request = parser.clone().finish(text)?;

    // `Plan::figures` has this order.
    let mut columns = Columns::default();
    for (index, name) in request.query.distance_names.iter().enumerate() {
        columns.add(name, Origin::Figure(1 + index), true)?;
    }
    if with_scores {
        columns.add(b"__score", Origin::Figure(0), true)?;
    }
    columns.add(b"__key", Origin::Key, false)?;
    let pipeline = Arc::new(steps.finish(schema, columns, parser.parameters(), context.seed)?);
    let content = Content::Values(pipeline.origins.clone());
    Ok((Request { content, with_scores, limit: MAX_RESULTS, ..request }, pipeline, cursor))
}

/// Returns the rows of KNN's hits, which are ordered by distance.
pub(super) fn rows(plan: Arc<Plan>, pipeline: Arc<Pipeline>, hits: Vec<Hit>) -> Rows {
    Box::new(hits.into_iter().map(move |hit| {
        let mut row = hit.values()?;
        fill(&pipeline.origins, &mut row, &hit.place.key, &plan.figures(hit.score, &hit.distances));
        Ok((hit.place.to_bytes(), row))
    }))
}
