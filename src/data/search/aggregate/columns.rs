//! The named columns of a pipeline's rows, and where their values come from.

use super::value::{Row, Value};
use crate::args::{self, error, shown};
use crate::limits::{MAX_FIELDS, MAX_REPLY_BYTES};
use crate::schema::{FieldId, FieldKind, Schema};
use crate::values::{Source, is_null, select, with_text};
use crate::words;
use coreslot_base::double;
use coreslot_resp::{Error, Reply};

/// Where a column gets its first value.
#[derive(Clone, Debug, PartialEq)]
pub enum Origin {
    /// A step computes it.
    Step,
    Key,
    /// One of the scores and distances that the command supplies.
    Figure(usize),
    /// A NUMERIC field.
    Number(FieldId),
    /// A hash field or JSON path.
    Text {
        path: Box<[u8]>,
        is_folded: bool,
    },
    /// `LOAD *`: a list of all names and values.
    Whole,
}

impl Origin {
    pub(crate) fn reads_document(&self) -> bool {
        matches!(self, Origin::Number(_) | Origin::Text { .. } | Origin::Whole)
    }
}

struct Column {
    name: Box<[u8]>,
    origin: Origin,
    is_shown: bool,
}

/// The columns of the documents' rows, or of the groups of one `GROUPBY`.
#[derive(Default)]
pub(crate) struct Columns(Vec<Column>);

impl Columns {
    pub fn find(&self, name: &[u8]) -> Option<usize> {
        self.0.iter().position(|column| *column.name == *name && column.origin != Origin::Whole)
    }

    pub fn origins(&self) -> Vec<Origin> {
        self.0.iter().map(|column| column.origin.clone()).collect()
    }

    pub fn origin(&self, column: usize) -> &Origin {
        &self.0[column].origin
    }

    pub fn has_whole(&self) -> bool {
        self.0.iter().any(|column| column.origin == Origin::Whole)
    }

    pub fn add(&mut self, name: &[u8], origin: Origin, is_shown: bool) -> Result<usize, Error> {
        if self.find(name).is_some() {
            return Err(error(format_args!("Property `{}` specified more than once", shown(name))));
        }
        if self.0.len() == MAX_FIELDS {
            return Err(error(format_args!("A row is limited to {MAX_FIELDS} properties")));
        }
        self.0.push(Column { name: args::name(name)?, origin, is_shown });
        Ok(self.0.len() - 1)
    }

    /// Returns the column that a step writes, which may replace an earlier value.
    pub fn for_result(&mut self, name: &[u8]) -> Result<usize, Error> {
        let column = self.find(name).map_or_else(|| self.add(name, Origin::Step, true), Ok)?;
        self.0[column].is_shown = true;
        Ok(column)
    }

    /// Adds an argument of `LOAD`. Of several with one name, the first counts.
    pub fn add_loaded(&mut self, schema: &Schema, source: &[u8], name: &[u8]) -> Result<(), Error> {
        let supplied = self.find(source).map(|column| self.origin(column)).filter(|it| !it.reads_document());
        let origin = match (supplied, schema.field_named(source)) {
            (Some(origin), _) => origin.clone(),
            (None, Some(field)) => origin_of(schema, field, false),
            (None, None) => Origin::Text { path: args::name(source)?, is_folded: false },
        };
        let column = self.find(name).map_or_else(|| self.add(name, origin, true), Ok)?;
        self.0[column].is_shown = true;
        Ok(())
    }

    /// Adds a field that a step uses without `LOAD`. Returns `None` if there is no such field.
    pub fn add_implied(&mut self, schema: &Schema, name: &[u8]) -> Result<Option<usize>, Error> {
        let origin = match schema.field_named(name) {
            // Redis takes such a value from the index, where a sortable text is in lower case.
            Some(field) => origin_of(schema, field, !self.has_whole()),
            None if self.has_whole() => Origin::Text { path: args::name(name)?, is_folded: false },
            None => return Ok(None),
        };
        self.add(name, origin, true).map(Some)
    }

    /// Writes a row as a map of names and values.
    pub fn reply(&self, row: &[Value], reply: &mut Reply<'_>) {
        let mut pairs: Vec<(&[u8], &Value, bool)> = Vec::new();
        for (column, value) in self.0.iter().zip(row).filter(|(it, value)| it.is_shown && **value != Value::Missing) {
            if column.origin != Origin::Whole {
                pairs.push((&column.name, value, matches!(column.origin, Origin::Number(_))));
                continue;
            }
            for [name, value] in value.elements().as_chunks().0 {
                if let Value::Text(name) = name
                    && self.find(name).is_none_or(|other| !self.0[other].is_shown)
                {
                    pairs.push((name, value, false));
                }
            }
        }
        reply.map(pairs.len());
        for (name, value, is_exact) in pairs {
            reply.bulk(name);
            value.reply(is_exact, reply);
        }
    }
}

fn origin_of(schema: &Schema, id: FieldId, may_fold: bool) -> Origin {
    let field = &schema.fields[id];
    let is_folded = may_fold && field.is_sortable && !field.is_unnormalized;
    match field.kind {
        FieldKind::Numeric => Origin::Number(id),
        _ => Origin::Text { path: field.path.clone(), is_folded },
    }
}

/// Returns a hash field, or the first value at a JSON path.
fn read(source: Source<'_>, path: &[u8], take: impl FnOnce(&[u8]) -> Value) -> Option<Value> {
    match source {
        Source::Hash(hash) => Some(take(hash.get(path)?.text(&mut itoa::Buffer::new()))),
        Source::Json(root) => {
            let first = *path.starts_with(b"$").then(|| select(root, path))??.first()?;
            Some(if is_null(first) { Value::Null } else { with_text(first, take) })
        }
    }
}

fn read_whole(source: Source<'_>) -> Value {
    let (mut name_digits, mut value_digits) = (itoa::Buffer::new(), itoa::Buffer::new());
    let pairs = match source {
        Source::Json(root) => vec![Value::from(&b"$"[..]), Value::from(&root.to_text()[..])],
        Source::Hash(hash) => {
            let mut pairs = Vec::new();
            for (name, value) in hash.iter() {
                pairs.extend([name.text(&mut name_digits).into(), value.text(&mut value_digits).into()]);
            }
            pairs
        }
    };
    Value::List(pairs.into())
}

/// Returns a row with the values that come from a document. It ends early once it exceeds the limit of a reply.
pub(crate) fn load(origins: &[Origin], schema: &Schema, source: Source<'_>) -> Row {
    let number = |text: &[u8]| double::parse(text).map_or_else(|| text.into(), Value::Number);
    let folded = |text: &[u8]| {
        let mut folded = Vec::with_capacity(text.len());
        words::fold(text, &mut folded);
        Value::from(&folded[..])
    };
    let (mut row, mut bytes) = (Row::with_capacity(origins.len()), 0);
    for origin in origins {
        let value = match origin {
            Origin::Step | Origin::Key | Origin::Figure(_) => None,
            Origin::Number(field) => read(source, &schema.fields[*field].path, number),
            Origin::Text { path, is_folded: true } => read(source, path, folded),
            Origin::Text { path, .. } => read(source, path, |text| text.into()),
            Origin::Whole => Some(read_whole(source)),
        };
        bytes += value.as_ref().map_or(0, Value::bytes);
        row.push(value.unwrap_or_default());
        if bytes > MAX_REPLY_BYTES {
            break;
        }
    }
    row
}

/// Adds the key, scores and distances to a row.
pub(crate) fn fill(origins: &[Origin], row: &mut Row, key: &[u8], figures: &[Option<f64>]) {
    row.resize(origins.len(), Value::Missing);
    for (origin, value) in origins.iter().zip(row) {
        match origin {
            Origin::Key => *value = key.into(),
            Origin::Figure(index) => *value = figures[*index].map_or(Value::Missing, Value::Number),
            _ => {}
        }
    }
}
