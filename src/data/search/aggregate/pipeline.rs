//! Reads the steps of a command, and divides them into stages.

use super::columns::{Columns, Origin};
use super::expression::{self, Names, Size};
use super::reducers::Reducer;
use super::table::{Sink, Stage, Step};
use crate::args::{self, Args, error, is, shown};
use crate::limits::{MAX_FIELDS, MAX_OPTIONS};
use crate::schema::Schema;
use coreslot_resp::Error;

/// The rows of a `SORTBY` without `MAX` or `LIMIT`, as in Redis.
const SORTED_ROWS: usize = 10;
/// The properties of one `SORTBY` or `GROUPBY`.
const MAX_KEYS: usize = 64;

type List<'a> = &'a [&'a [u8]];

struct Reduce<'a> {
    function: &'a [u8],
    arguments: List<'a>,
    name: Option<&'a [u8]>,
}

/// A step as the client has written it.
enum Written<'a> {
    Apply { text: &'a [u8], name: &'a [u8] },
    Filter(&'a [u8]),
    Group(List<'a>, Vec<Reduce<'a>>),
    Arrange(Arrange<'a>),
}

#[derive(Default)]
struct Arrange<'a> {
    order: List<'a>,
    offset: usize,
    limit: Option<usize>,
}

/// The steps that have been read. Their names are resolved at the end, because `LOAD` and `PARAMS` may follow them.
#[derive(Default)]
pub(crate) struct Steps<'a> {
    /// `None` stands for `LOAD *`.
    loads: Vec<Option<List<'a>>>,
    written: Vec<Written<'a>>,
}

pub(crate) struct Pipeline {
    /// Of the documents' rows.
    pub origins: Vec<Origin>,
    /// The last one sorts.
    pub stages: Vec<Stage>,
    /// Of the reply.
    pub columns: Columns,
}

fn property(name: &[u8]) -> &[u8] {
    name.strip_prefix(b"@").unwrap_or(name)
}

impl<'a> Steps<'a> {
    pub fn has_load(&self) -> bool {
        !self.loads.is_empty()
    }

    /// Reads an option if it is a step. Returns whether it was.
    pub fn parse_option(&mut self, option: &[u8], args: &mut Args<'a>) -> Result<bool, Error> {
        match args::keyword(option).as_slice() {
            b"LOAD" if self.written.iter().any(|step| matches!(step, Written::Group(..))) => {
                return Err(error("LOAD must precede GROUPBY"));
            }
            b"LOAD" if args.accept("*") => self.loads.push(None),
            b"LOAD" => self.loads.push(Some(args.list("LOAD", 3 * MAX_FIELDS)?)),
            b"APPLY" => {
                let text = args.value("APPLY")?;
                let name = if args.accept("AS") { args.value("APPLY's AS")? } else { text };
                self.written.push(Written::Apply { text, name });
            }
            b"FILTER" => self.written.push(Written::Filter(args.value("FILTER")?)),
            b"GROUPBY" => self.parse_group(args)?,
            b"SORTBY" => {
                let (order, arrange) = (args.list("SORTBY", 2 * MAX_KEYS)?, self.arrange());
                if !arrange.order.is_empty() {
                    return Err(error("Multiple SORTBY steps are not allowed. Sort multiple fields in a single step"));
                }
                arrange.order = order;
                if args.accept("MAX") {
                    arrange.limit = Some(args::rows("MAX", args.unsigned("MAX")?)?).filter(|max| *max > 0);
                }
            }
            b"LIMIT" => {
                let ((offset, limit), arrange) = (args.limit()?, self.arrange());
                (arrange.offset, arrange.limit) = (offset, Some(limit));
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn parse_group(&mut self, args: &mut Args<'a>) -> Result<(), Error> {
        let (keys, mut reducers) = (args.list("GROUPBY", MAX_KEYS)?, Vec::new());
        if let Some(key) = keys.iter().find(|key| !key.starts_with(b"@")).map(|key| shown(key)) {
            return Err(error(format_args!(
                "Bad arguments for GROUPBY: Unknown property `{key}`. Did you mean `@{key}`?"
            )));
        }
        while args.accept("REDUCE") {
            if reducers.len() == MAX_OPTIONS {
                return Err(error(format_args!("GROUPBY is limited to {MAX_OPTIONS} reducers")));
            }
            let (function, arguments) = (args.value("REDUCE")?, args.list("REDUCE", MAX_KEYS)?);
            let name = args.accept("AS").then(|| args.value("REDUCE's AS")).transpose()?;
            reducers.push(Reduce { function, arguments, name });
        }
        self.written.push(Written::Group(keys, reducers));
        Ok(())
    }

    /// Returns the step for `SORTBY` and `LIMIT`. As in Redis, those after the same `GROUPBY` are one step, in the place of the first.
    fn arrange(&mut self) -> &mut Arrange<'a> {
        let last = self.written.iter().rposition(|step| matches!(step, Written::Group(..) | Written::Arrange(_)));
        let at = last.filter(|at| matches!(self.written[*at], Written::Arrange(_))).unwrap_or_else(|| {
            self.written.push(Written::Arrange(Arrange::default()));
            self.written.len() - 1
        });
        let Written::Arrange(arrange) = &mut self.written[at] else { unreachable!("it was found or added") };
        arrange
    }

    /// Applies a limit to the reply, unless it has one.
    pub fn limit_by_default(&mut self, limit: usize) {
        self.arrange().limit.get_or_insert(limit);
    }

    /// Resolves the steps. `columns` has the values that the command supplies, and `parameters` is sorted by name.
    pub fn finish(
        self,
        schema: &Schema,
        mut columns: Columns,
        parameters: &[(&[u8], &[u8])],
        seed: u64,
    ) -> Result<Pipeline, Error> {
        let mut loaded = 0;
        for load in &self.loads {
            let mut args = Args(load.unwrap_or_default());
            if load.is_none() && !columns.has_whole() {
                columns.add(b"*", Origin::Whole, true)?;
            }
            while let Some(source) = args.take().map(property) {
                loaded += 1;
                if loaded > MAX_FIELDS {
                    return Err(error(format_args!("LOAD is limited to {MAX_FIELDS} fields")));
                }
                let name = if args.accept("AS") { args.value("LOAD's AS")? } else { source };
                columns.add_loaded(schema, source, name)?;
            }
        }
        let mut builder = Builder { schema, parameters, columns, origins: None };
        let (mut stages, mut steps, mut size) = (Vec::new(), Vec::new(), Size::default());
        for written in self.written {
            let sink = match written {
                Written::Apply { text, name } => {
                    let expression = expression::parse(text, &mut builder, &mut size)?;
                    steps.push(Step::Apply(expression, builder.columns.for_result(name)?));
                    continue;
                }
                Written::Filter(text) => {
                    steps.push(Step::Filter(expression::parse(text, &mut builder, &mut size)?));
                    continue;
                }
                Written::Group(keys, reducers) => builder.group(keys, &reducers, seed)?,
                Written::Arrange(arrange) => builder.arrange(&arrange)?,
            };
            stages.push(Stage { steps: std::mem::take(&mut steps), sink });
        }
        if !steps.is_empty() || !matches!(stages.last(), Some(Stage { sink: Sink::Rows { .. }, .. })) {
            stages.push(Stage { steps, sink: builder.arrange(&Arrange::default())? });
        }
        let origins = builder.origins.unwrap_or_else(|| builder.columns.origins());
        Ok(Pipeline { origins, stages, columns: builder.columns })
    }
}

struct Builder<'a> {
    schema: &'a Schema,
    parameters: &'a [(&'a [u8], &'a [u8])],
    columns: Columns,
    /// Those of the documents' rows, once they have been grouped.
    origins: Option<Vec<Origin>>,
}

impl Names for Builder<'_> {
    fn column(&mut self, name: &[u8]) -> Result<usize, Error> {
        let column = match self.columns.find(name) {
            None if self.origins.is_none() => self.columns.add_implied(self.schema, name)?,
            column => column,
        };
        let remedy = if self.origins.is_none() { "LOAD it" } else { "group by it, or reduce it" };
        column.ok_or_else(|| error(format_args!("Property `{}` not loaded nor in schema: {remedy}", shown(name))))
    }

    fn parameter(&self, name: &[u8]) -> Option<&[u8]> {
        self.parameters.binary_search_by_key(&name, |(name, _)| name).ok().map(|at| self.parameters[at].1)
    }
}

impl Builder<'_> {
    fn group(&mut self, keys: List<'_>, written: &[Reduce<'_>], seed: u64) -> Result<Sink, Error> {
        let (mut next, mut columns, mut reducers) = (Columns::default(), Vec::new(), Vec::new());
        for name in keys.iter().map(|key| property(key)) {
            let column = self.column(name)?;
            next.add(name, self.columns.origin(column).clone(), true)?;
            columns.push(column);
        }
        for Reduce { function, arguments, name } in written {
            reducers.push(Reducer::parse(function, arguments, seed, |name| self.column(property(name)))?);
            // Clients know this name from Redis.
            let generated = || {
                let arguments = Vec::from_iter(arguments.iter().map(|argument| property(argument))).join(&b',');
                [b"__generated_alias", *function, &arguments].concat().to_ascii_lowercase()
            };
            next.add(&name.map_or_else(generated, <[u8]>::to_vec), Origin::Step, true)?;
        }
        let before = std::mem::replace(&mut self.columns, next);
        self.origins.get_or_insert_with(|| before.origins());
        Ok(Sink::Groups(columns, reducers))
    }

    fn arrange(&mut self, arrange: &Arrange<'_>) -> Result<Sink, Error> {
        let mut order: Vec<(usize, bool)> = Vec::new();
        for word in arrange.order {
            match (word.strip_prefix(b"@"), order.last_mut()) {
                (Some(name), _) => order.push((self.column(name)?, false)),
                (None, Some((_, is_descending))) if is(word, "ASC") || is(word, "DESC") => {
                    *is_descending = is(word, "DESC");
                }
                _ => return Err(args::bad_value("SORTBY", "a property with @, ASC or DESC", word)),
            }
        }
        let limit = arrange.limit.or((!order.is_empty()).then_some(SORTED_ROWS));
        Ok(Sink::Rows { order, offset: arrange.offset, limit })
    }
}
