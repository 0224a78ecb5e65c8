//! The arguments of FT.SEARCH.

#[cfg(any(test, fuzzing))]
pub mod checks;
#[cfg(test)]
mod tests;

use crate::aggregate::Origin;
use crate::args::{self, Args, bad_value, error, lookup, parse_integer, parse_number, shown, unsupported};
use crate::limits::{MAX_FIELDS, MAX_KEYS, MAX_OPTIONS, MAX_TERMS};
use crate::query::{self, NodeKind, Options, Query};
use crate::schema::{FieldId, Schema};
use crate::words::Language;
use coreslot_resp::Error;

const DEFAULT_DIALECT: u8 = 1;
const LAST_DIALECT: u8 = 4;
const DEFAULT_LIMIT: usize = 10;
/// The default of Redis's `search-bm25std-tanh-factor`.
const TANH_FACTOR: f64 = 4.0;

const SCORERS: [(&str, Scorer); 9] = [
    ("BM25STD", Scorer::Bm25Std(Scale::Raw)),
    ("BM25STD.NORM", Scorer::Bm25Std(Scale::Highest)),
    ("BM25STD.TANH", Scorer::Bm25Std(Scale::Tanh)),
    ("BM25", Scorer::Bm25),
    ("TFIDF", Scorer::TfIdf),
    ("TFIDF.DOCNORM", Scorer::TfIdfDocNorm),
    ("DISMAX", Scorer::DisMax),
    ("DOCSCORE", Scorer::DocScore),
    ("HAMMING", Scorer::Hamming),
];

#[derive(Clone, Debug, PartialEq)]
pub struct Request {
    /// Includes the effects of `VERBATIM`, `INFIELDS`, `SLOP`, `INORDER`, `FILTER` and `GEOFILTER`.
    pub query: Query,
    pub dialect: u8,
    /// The language in which the query's words are stemmed.
    pub language: Language,
    pub content: Content,
    pub sort: Option<Sort>,
    pub offset: usize,
    pub limit: usize,
    pub with_scores: bool,
    pub with_sort_keys: bool,
    /// `WITHPAYLOADS`. No document has a payload, so each row gets a null.
    pub with_payloads: bool,
    pub scorer: Scorer,
    /// `INKEYS`.
    pub keys: Option<Vec<Box<[u8]>>>,
    /// `None` waits for the whole answer.
    pub timeout_ms: Option<u64>,
}

/// What a row has besides its key.
#[derive(Clone, Debug, PartialEq)]
pub enum Content {
    /// `NOCONTENT` or `RETURN 0`.
    Nothing,
    Whole,
    Fields(Vec<Returned>),
    /// The first values of a pipeline's row.
    Values(Vec<Origin>),
}

/// An argument of `RETURN`.
#[derive(Clone, Debug, PartialEq)]
pub struct Returned {
    /// The name of a field or of a distance, or else a hash field or JSON path.
    pub source: Box<[u8]>,
    pub name: Box<[u8]>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Sort {
    /// The name of a field of the schema, or of a distance.
    pub name: Box<[u8]>,
    pub is_descending: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scorer {
    Bm25Std(Scale),
    Bm25,
    TfIdf,
    TfIdfDocNorm,
    DisMax,
    DocScore,
    /// Compares payloads. No document has one, so every score is 0.
    Hamming,
}

/// How a reply shows scores. None of them changes the order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scale {
    Raw,
    /// Relative to the highest score of all matches.
    Highest,
    Tanh,
}

impl Scorer {
    /// Returns the score to show, given the highest one.
    pub(crate) fn scale(self, score: f64, highest: f64) -> f64 {
        match self {
            Scorer::Bm25Std(Scale::Highest) if highest > 0.0 => score / highest,
            Scorer::Bm25Std(Scale::Tanh) => (score / TANH_FACTOR).tanh(),
            _ => score,
        }
    }
}

impl Request {
    /// Parses the arguments of FT.SEARCH that follow the name of the index.
    pub fn parse(schema: &Schema, args: &[&[u8]]) -> Result<Request, Error> {
        Request::parse_with_dialect(schema, args, DEFAULT_DIALECT)
    }

    /// Parses like [`Request::parse`], with `dialect` in place of a missing `DIALECT`.
    pub fn parse_with_dialect(schema: &Schema, args: &[&[u8]], dialect: u8) -> Result<Request, Error> {
        let mut args = Args(args);
        let text = args.value("FT.SEARCH")?;
        let mut parser = Parser::new(schema, dialect);
        let mut count = 0;
        while let Some(option) = args.take() {
            // An option may be repeated, so nothing else bounds this loop.
            count += 1;
            if count > MAX_OPTIONS {
                return Err(error(format_args!("FT.SEARCH is limited to {MAX_OPTIONS} options")));
            }
            parser.parse_option(option, &mut args)?;
        }
        parser.finish(text)
    }
}

/// A `FILTER` or `GEOFILTER`, which is checked once the dialect is known.
#[derive(Clone)]
struct Filter<'a> {
    field: &'a [u8],
    values: &'a [&'a [u8]],
}

/// The options read so far. Where one is repeated, the last counts, so lists are copied only at the end.
#[derive(Clone)]
pub(crate) struct Parser<'a> {
    schema: &'a Schema,
    query: Options<'a>,
    filters: Vec<Filter<'a>>,
    language: Language,
    has_content: bool,
    returned: Option<&'a [&'a [u8]]>,
    keys: Option<&'a [&'a [u8]]>,
    sort: Option<Sort>,
    offset: usize,
    limit: usize,
    with_scores: bool,
    with_sort_keys: bool,
    with_payloads: bool,
    scorer: Scorer,
    timeout_ms: Option<u64>,
}

impl<'a> Parser<'a> {
    pub fn new(schema: &'a Schema, dialect: u8) -> Parser<'a> {
        Parser {
            schema,
            query: Options { dialect, ..Options::default() },
            filters: Vec::new(),
            language: schema.language,
            has_content: true,
            returned: None,
            keys: None,
            sort: None,
            offset: 0,
            limit: DEFAULT_LIMIT,
            with_scores: false,
            with_sort_keys: false,
            with_payloads: false,
            scorer: Scorer::Bm25Std(Scale::Raw),
            timeout_ms: None,
        }
    }

    pub fn parse_option(&mut self, option: &[u8], args: &mut Args<'a>) -> Result<(), Error> {
        match args::keyword(option).as_slice() {
            b"NOCONTENT" => self.has_content = false,
            b"RETURN" => self.returned = Some(args.list("RETURN", 3 * MAX_FIELDS)?),
            b"LIMIT" => (self.offset, self.limit) = args.limit()?,
            b"SORTBY" => self.parse_sort(args)?,
            b"PARAMS" => self.parse_parameters(args)?,
            b"DIALECT" => {
                let value = args.value("DIALECT")?;
                let dialect = parse_integer(value).filter(|dialect| (1..=LAST_DIALECT).contains(dialect));
                self.query.dialect = dialect.ok_or_else(|| bad_value("DIALECT", "1, 2, 3 or 4", value))?;
            }
            b"TIMEOUT" => self.timeout_ms = Some(args.unsigned("TIMEOUT")?).filter(|&timeout| timeout > 0),
            b"WITHSCORES" => self.with_scores = true,
            b"WITHSORTKEYS" => self.with_sort_keys = true,
            b"WITHPAYLOADS" => self.with_payloads = true,
            b"SCORER" => {
                let name = args.value("SCORER")?;
                self.scorer = lookup(&SCORERS, name).ok_or_else(|| {
                    let known = SCORERS.map(|(name, _)| name).join(", ");
                    error(format_args!("The scorer `{}` is not supported: use one of {known}", shown(name)))
                })?;
            }
            b"VERBATIM" => self.query.is_verbatim = true,
            b"NOSTOPWORDS" => self.query.keeps_stop_words = true,
            b"INORDER" => self.query.is_ordered = true,
            b"SLOP" => {
                let value = args.value("SLOP")?;
                let slop: i32 = parse_integer(value).ok_or_else(|| bad_value("SLOP", "an integer", value))?;
                self.query.slop = u32::try_from(slop).ok();
            }
            b"INFIELDS" => self.query.fields = args.list("INFIELDS", MAX_FIELDS)?,
            b"INKEYS" => self.keys = Some(args.list("INKEYS", MAX_KEYS)?),
            b"LANGUAGE" => self.language = Language::parse(args.value("LANGUAGE")?)?,
            b"FILTER" => self.parse_filter(args, 2, "FILTER needs a field, a minimum and a maximum")?,
            b"GEOFILTER" => {
                self.parse_filter(args, 4, "GEOFILTER needs a field, a longitude, a latitude, a radius and a unit")?;
            }
            // The count is always exact.
            b"WITHCOUNT" | b"WITHOUTCOUNT" => {}
            b"EXPANDER" if args.accept("DEFAULT") || args.accept("SBSTEM") => {}
            b"FORMAT" if args.accept("STRING") => {}
            b"EXPANDER" | b"FORMAT" => {
                let option = shown(option);
                return Err(unsupported(format_args!("{option} {}", shown(args.value(&option)?))));
            }
            b"HIGHLIGHT" | b"SUMMARIZE" | b"EXPLAINSCORE" | b"PAYLOAD" | b"WITHCURSOR" | b"BM25STD_TANH_FACTOR" => {
                return Err(unsupported(shown(option)));
            }
            _ => return Err(error(format_args!("Unknown argument `{}` for FT.SEARCH", shown(option)))),
        }
        Ok(())
    }

    /// Returns the names and values of `PARAMS`, sorted by name.
    pub fn parameters(&self) -> &[(&'a [u8], &'a [u8])] {
        &self.query.parameters
    }

    fn parse_sort(&mut self, args: &mut Args<'a>) -> Result<(), Error> {
        if self.sort.is_some() {
            return Err(error("FT.SEARCH allows only one SORTBY"));
        }
        let name = args::name(args.value("SORTBY")?)?;
        let is_descending = !args.accept("ASC") && args.accept("DESC");
        self.sort = Some(Sort { name, is_descending });
        Ok(())
    }

    fn parse_parameters(&mut self, args: &mut Args<'a>) -> Result<(), Error> {
        let list = args.list("PARAMS", 2 * MAX_TERMS)?;
        let parameters = &mut self.query.parameters;
        if !parameters.is_empty() {
            return Err(error("A command allows only one PARAMS"));
        }
        let (pairs @ [_, ..], []) = list.as_chunks() else {
            return Err(error("PARAMS needs pairs of a name and a value"));
        };
        for &[name, value] in pairs {
            parameters.push((args::checked_name(name)?, value));
        }
        parameters.sort_unstable_by_key(|(name, _)| *name);
        for pair in parameters.windows(2) {
            if let [(name, _), (next, _)] = pair
                && name == next
            {
                return Err(error(format_args!("Duplicate parameter `{}`", shown(name))));
            }
        }
        Ok(())
    }

    fn parse_filter(&mut self, args: &mut Args<'a>, values: usize, usage: &str) -> Result<(), Error> {
        let Some([field, values @ ..]) = args.0.split_off(..=values) else {
            return Err(error(usage));
        };
        self.filters.push(Filter { field, values });
        Ok(())
    }

    fn filter_field(&self, name: &[u8], type_name: &str) -> Result<Option<FieldId>, Error> {
        let id = self.schema.field_named(name).filter(|&id| self.schema.fields[id].kind.name() == type_name);
        if id.is_none() && self.query.dialect > 1 {
            return Err(error(format_args!("The index has no {type_name} field `{}`", shown(name))));
        }
        Ok(id)
    }

    fn condition(&self, filter: &Filter<'_>) -> Result<NodeKind, Error> {
        if let [longitude, latitude, distance, unit] = *filter.values {
            let number = |text| parse_number(text).ok_or_else(|| bad_value("GEOFILTER", "a number", text));
            let numbers = [number(longitude)?, number(latitude)?, number(distance)?];
            return query::radius(self.schema, self.filter_field(filter.field, "GEO")?, numbers, unit);
        }
        let bound = |text| query::bound(text).ok_or_else(|| bad_value("FILTER", "a number", text));
        let field = self.filter_field(filter.field, "NUMERIC")?;
        query::range(self.schema, field, bound(filter.values[0])?, bound(filter.values[1])?)
    }

    pub fn finish(mut self, text: &[u8]) -> Result<Request, Error> {
        self.query.filters = self.filters.iter().map(|filter| self.condition(filter)).collect::<Result<_, _>>()?;
        let query = Query::parse(self.schema, text, &self.query)?;
        if let Some(Sort { name, .. }) = &self.sort
            && self.schema.field_named(name).is_none()
            && !query.distance_names.contains(name)
        {
            return Err(error(format_args!(
                "Property `{}` not loaded nor in schema: SORTBY needs a field of the index, or a distance",
                shown(name)
            )));
        }
        let content = match self.returned.map(parse_returned).transpose()? {
            None if self.has_content => Content::Whole,
            Some(fields) if self.has_content && !fields.is_empty() => Content::Fields(fields),
            _ => Content::Nothing,
        };
        Ok(Request {
            query,
            dialect: self.query.dialect,
            language: self.language,
            content,
            sort: self.sort,
            offset: self.offset,
            limit: self.limit,
            with_scores: self.with_scores,
            with_sort_keys: self.with_sort_keys,
            with_payloads: self.with_payloads,
            scorer: self.scorer,
            keys: self.keys.map(|keys| keys.iter().map(|&key| key.into()).collect()),
            timeout_ms: self.timeout_ms,
        })
    }
}

/// Parses the list of `RETURN`. Of several fields with one name, the first counts.
fn parse_returned(list: &[&[u8]]) -> Result<Vec<Returned>, Error> {
    let mut args = Args(list);
    let mut fields: Vec<Returned> = Vec::new();
    while let Some(source) = args.take() {
        let name = if args.accept("AS") { args.value("RETURN's AS")? } else { source };
        if fields.len() == MAX_FIELDS {
            return Err(error(format_args!("RETURN is limited to {MAX_FIELDS} fields")));
        }
        if !fields.iter().any(|field| *field.name == *name) {
            fields.push(Returned { source: args::name(source)?, name: args::name(name)? });
        }
    }
    Ok(fields)
}
