//! Parses the arguments of FT.CREATE and FT.ALTER.

use super::{Algorithm, ELEMENTS, Field, FieldKind, KEY_TYPES, KeyType, METRICS, Options, Schema};
use crate::args::{self, Args, bad_value, error, is, lookup, shown, unsupported};
use crate::limits::{
    MAX_DIMENSIONS, MAX_FIELDS, MAX_NARROW_TEXT_FIELDS, MAX_OPTIONS, MAX_PREFIXES, MAX_STOP_WORDS,
    MAX_TEMPORARY_SECONDS, MAX_TEXT_FIELDS,
};
use crate::vector::Space;
use crate::words::{Language, StopWords};
use coreslot_resp::Error;
use coreslot_storage::types::json::path;

const FIELD_TYPES: [&str; 5] = ["TEXT", "TAG", "NUMERIC", "GEO", "VECTOR"];

/// The most options of a field. No type has as many different ones.
const MAX_FIELD_OPTIONS: usize = 16;

/// The most arguments in a vector field's list of parameters. There are only nine parameters.
const MAX_VECTOR_ARGS: usize = 64;

impl Schema {
    /// Parses the arguments of FT.CREATE, which start with the name of the index.
    pub fn parse(args: &[&[u8]]) -> Result<Schema, Error> {
        let mut args = Args(args);
        let mut schema = Schema {
            name: args::name(args.value("FT.CREATE")?)?,
            key_type: KeyType::Hash,
            prefixes: Vec::new(),
            score: 1.0,
            score_field: None,
            language: Language::ENGLISH,
            stop_words: StopWords::default(),
            temporary: None,
            options: Options::default(),
            fields: Vec::new(),
        };
        let mut count = 0;
        while !args.accept("SCHEMA") {
            count += 1;
            if count > MAX_OPTIONS {
                return Err(error(format_args!("FT.CREATE is limited to {MAX_OPTIONS} options")));
            }
            schema.parse_option(&mut args)?;
        }
        if schema.prefixes.is_empty() {
            schema.prefixes.push(Box::default());
        }
        if let (KeyType::Json, Some(score_field)) = (schema.key_type, &schema.score_field) {
            check_json_path(score_field)?;
        }
        schema.add_fields(args)?;
        let is_wide = schema.options.is_wide || schema.text_fields().count() > MAX_NARROW_TEXT_FIELDS;
        schema.options.is_wide = is_wide && !schema.options.omits_fields;
        Ok(schema)
    }

    /// Returns this definition with the fields of FT.ALTER, whose `args` follow the name of the index.
    pub fn altered(&self, args: &[&[u8]]) -> Result<Schema, Error> {
        let mut schema = self.clone();
        // The result is a new index, which has to read all keys.
        schema.options.skips_initial_scan = false;
        schema.add_fields(added_fields(args)?)?;
        if schema.text_fields().count() > MAX_NARROW_TEXT_FIELDS && !self.options.is_wide && !self.options.omits_fields
        {
            return Err(error(format_args!(
                "FT.ALTER is limited to {MAX_NARROW_TEXT_FIELDS} TEXT fields: create the index with MAXTEXTFIELDS"
            )));
        }
        Ok(schema)
    }

    /// Returns false if the first field of FT.ALTER's `args` exists, in which case `FT._ALTERIFNX` does nothing.
    pub fn is_altered_by(&self, args: &[&[u8]]) -> bool {
        let names = added_fields(args).and_then(|mut args| parse_names(&mut args));
        !names.is_ok_and(|(_, name)| self.field_named(name).is_some())
    }

    fn parse_option(&mut self, args: &mut Args<'_>) -> Result<(), Error> {
        let option = args.take().ok_or_else(|| error("No schema found: list the fields after SCHEMA"))?;
        match shown(option).to_ascii_uppercase().as_str() {
            "ON" => self.key_type = choice(args, "ON", &KEY_TYPES)?,
            "PREFIX" => {
                let prefixes = args.list("PREFIX", MAX_PREFIXES)?;
                self.prefixes = prefixes.iter().map(|prefix| args::name(prefix)).collect::<Result<_, _>>()?;
            }
            "SCORE" => {
                self.score = args.factor("SCORE")?;
                if self.score > 1.0 {
                    return Err(error("Invalid score: SCORE must be between 0 and 1"));
                }
            }
            "SCORE_FIELD" => self.score_field = Some(args::name(args.value("SCORE_FIELD")?)?),
            "LANGUAGE" => self.language = Language::parse(args.value("LANGUAGE")?)?,
            "STOPWORDS" => {
                let words = args.list("STOPWORDS", MAX_STOP_WORDS)?;
                for word in words {
                    args::name(word)?;
                }
                self.stop_words = StopWords::new(words.iter().copied());
                // Lower case can be longer, and it is what `to_args` writes.
                for word in self.stop_words.custom().unwrap_or_default() {
                    args::name(word)?;
                }
            }
            "TEMPORARY" => {
                let seconds = args.unsigned("TEMPORARY")?;
                if seconds > MAX_TEMPORARY_SECONDS {
                    return Err(error(format_args!("TEMPORARY is limited to {MAX_TEMPORARY_SECONDS} seconds")));
                }
                self.temporary = Some(seconds);
            }
            "INDEXALL" => self.options.indexes_all = choice(args, "INDEXALL", &[("ENABLE", true), ("DISABLE", false)])?,
            "SKIPINITIALSCAN" => self.options.skips_initial_scan = true,
            "NOFREQS" => self.options.omits_frequencies = true,
            "NOFIELDS" => self.options.omits_fields = true,
            "NOOFFSETS" => {
                self.options.omits_offsets = true;
                self.options.omits_highlights = true;
            }
            "NOHL" => self.options.omits_highlights = true,
            "MAXTEXTFIELDS" => self.options.is_wide = true,
            // Redis accepts these from old clients, and ignores them.
            "ASYNC" | "NOSCOREIDX" => {}
            option @ ("FILTER" | "LANGUAGE_FIELD" | "PAYLOAD_FIELD") => return Err(unsupported(option)),
            _ => return Err(error(format_args!("Unknown argument `{}` before SCHEMA", shown(option)))),
        }
        Ok(())
    }

    fn add_fields(&mut self, mut args: Args<'_>) -> Result<(), Error> {
        if args.0.is_empty() {
            return Err(error("Fields arguments are missing: give at least one name and type"));
        }
        while !args.0.is_empty() {
            if self.fields.len() == MAX_FIELDS {
                return Err(error(format_args!("Schema is limited to {MAX_FIELDS} fields")));
            }
            let field = parse_field(&mut args, self.key_type)?;
            if self.field_named(&field.name).is_some() {
                return Err(error(format_args!("Duplicate field in schema - {}", shown(&field.name))));
            }
            self.fields.push(field);
        }
        if self.text_fields().count() > MAX_TEXT_FIELDS {
            return Err(error(format_args!("Schema is limited to {MAX_TEXT_FIELDS} TEXT fields")));
        }
        Ok(())
    }
}

/// Skips the keywords that precede the fields of FT.ALTER.
fn added_fields<'a>(args: &'a [&'a [u8]]) -> Result<Args<'a>, Error> {
    let mut args = Args(args);
    args.accept("SKIPINITIALSCAN");
    if args.accept("SCHEMA") && args.accept("ADD") {
        Ok(args)
    } else {
        Err(error("FT.ALTER needs SCHEMA ADD after the name of the index"))
    }
}

fn choice<T: Copy>(args: &mut Args<'_>, option: &str, table: &[(&str, T)]) -> Result<T, Error> {
    let value = args.value(option)?;
    lookup(table, value).ok_or_else(|| {
        let keywords: Vec<&str> = table.iter().map(|(keyword, _)| *keyword).collect();
        bad_value(option, &keywords.join(" or "), value)
    })
}

fn check_json_path(text: &[u8]) -> Result<(), Error> {
    path::steps(text).map(drop).map_err(|reason| error(format_args!("Bad path `{}`: {reason}", shown(text))))
}

/// Reads the path of a field, and its name.
fn parse_names<'a>(args: &mut Args<'a>) -> Result<(&'a [u8], &'a [u8]), Error> {
    let path = args.value("SCHEMA")?;
    let name = if args.accept("AS") { args.value("AS")? } else { path };
    if name.is_empty() {
        return Err(error("Field name cannot be empty"));
    }
    // `accept_option` could not tell such a field from the name of the previous argument.
    if path == b"AS" {
        return Err(error("Expected a field before AS"));
    }
    Ok((path, name))
}

/// Skips the next argument if it is the option `keyword`, rather than the path of the next field.
///
/// FT.ALTER can add a field such as `weight` after one that has an option of that name. [`Schema::to_args`] follows every
/// path with `AS`, so that the whole definition can be read again.
fn accept_option(args: &mut Args<'_>, keyword: &str) -> bool {
    let starts_field = matches!(args.0, [_, b"AS", _, kind, ..] if FIELD_TYPES.iter().any(|name| is(kind, name)));
    !starts_field && args.accept(keyword)
}

fn parse_field(args: &mut Args<'_>, key_type: KeyType) -> Result<Field, Error> {
    let (path, name) = parse_names(args)?;
    let mut field = Field {
        path: args::name(path)?,
        name: args::name(name)?,
        kind: parse_kind(args, name, key_type)?,
        is_sortable: false,
        is_unnormalized: false,
        is_indexed: true,
        indexes_empty: false,
        indexes_missing: false,
    };
    if key_type == KeyType::Json {
        check_json_path(path)?;
    }
    // Repeated options end up as an unknown type, instead of prolonging these loops.
    for _ in 0..MAX_FIELD_OPTIONS {
        if !parse_type_option(args, &mut field)? {
            break;
        }
    }
    if matches!(field.kind, FieldKind::Vector { .. }) {
        return Ok(field);
    }
    for _ in 0..MAX_FIELD_OPTIONS {
        if accept_option(args, "SORTABLE") {
            field.is_sortable = true;
            field.is_unnormalized |= accept_option(args, "UNF")
                || key_type == KeyType::Json
                || matches!(field.kind, FieldKind::Numeric | FieldKind::Tag { is_case_sensitive: true, .. });
        } else if accept_option(args, "NOINDEX") {
            field.is_indexed = false;
        } else {
            break;
        }
    }
    if field.indexes_missing && !field.is_indexed {
        return Err(error(format_args!("Field `{}` cannot have both NOINDEX and INDEXMISSING", shown(name))));
    }
    Ok(field)
}

fn parse_kind(args: &mut Args<'_>, name: &[u8], key_type: KeyType) -> Result<FieldKind, Error> {
    let kind = args.take().ok_or_else(|| error(format_args!("Field `{}` does not have a type", shown(name))))?;
    match shown(kind).to_ascii_uppercase().as_str() {
        "TEXT" => Ok(FieldKind::Text { weight: 1.0, is_stemmed: true, has_suffix_trie: false }),
        "TAG" => {
            let separator = (key_type == KeyType::Hash).then_some(b',');
            Ok(FieldKind::Tag { separator, is_case_sensitive: false, has_suffix_trie: false })
        }
        "NUMERIC" => Ok(FieldKind::Numeric),
        "GEO" => Ok(FieldKind::Geo),
        "VECTOR" => parse_vector(args),
        "GEOSHAPE" => Err(unsupported("GEOSHAPE")),
        _ => Err(error(format_args!(
            "Invalid field type for field `{}`: expected {}, but got `{}`. SORTABLE and NOINDEX follow a field's other \
             options",
            shown(name),
            FIELD_TYPES.join(" or "),
            shown(kind)
        ))),
    }
}

/// Reads one of the options that precede `SORTABLE` and `NOINDEX`. Returns false if the next argument is none of them.
fn parse_type_option(args: &mut Args<'_>, field: &mut Field) -> Result<bool, Error> {
    let mut accept = |keyword| accept_option(args, keyword);
    match &mut field.kind {
        _ if accept("INDEXMISSING") => field.indexes_missing = true,
        FieldKind::Text { .. } | FieldKind::Tag { .. } if accept("INDEXEMPTY") => field.indexes_empty = true,
        FieldKind::Text { has_suffix_trie, .. } | FieldKind::Tag { has_suffix_trie, .. }
            if accept("WITHSUFFIXTRIE") =>
        {
            *has_suffix_trie = true;
        }
        FieldKind::Text { is_stemmed, .. } if accept("NOSTEM") => *is_stemmed = false,
        FieldKind::Text { weight, .. } if accept("WEIGHT") => *weight = args.factor("WEIGHT")?,
        FieldKind::Text { .. } if accept("PHONETIC") => return Err(unsupported("PHONETIC")),
        FieldKind::Tag { is_case_sensitive, .. } if accept("CASESENSITIVE") => *is_case_sensitive = true,
        FieldKind::Tag { separator, .. } if accept("SEPARATOR") => match args.value("SEPARATOR")? {
            &[byte] if byte != 0 => *separator = Some(byte),
            other => return Err(bad_value("SEPARATOR", "a single character", other)),
        },
        _ => return Ok(false),
    }
    Ok(true)
}

fn parse_vector(args: &mut Args<'_>) -> Result<FieldKind, Error> {
    if args.accept("SVS-VAMANA") {
        return Err(error("SVS-VAMANA is not supported: use FLAT or HNSW"));
    }
    let is_hnsw = choice(args, "VECTOR", &[("FLAT", false), ("HNSW", true)])?;
    let algorithm_name = if is_hnsw { "HNSW" } else { "FLAT" };
    let mut args = Args(args.list(algorithm_name, MAX_VECTOR_ARGS)?);
    let (mut element, mut dimensions, mut metric) = (None, None, None);
    let (mut m, mut ef_construction, mut ef_runtime, mut epsilon) = (16, 200, 10, 0.01);
    while let Some(parameter) = args.take() {
        match shown(parameter).to_ascii_uppercase().as_str() {
            "TYPE" => element = Some(choice(&mut args, "TYPE", &ELEMENTS)?),
            "DIM" => dimensions = Some(args.positive("DIM")?),
            "DISTANCE_METRIC" => metric = Some(choice(&mut args, "DISTANCE_METRIC", &METRICS)?),
            name @ ("INITIAL_CAP" | "BLOCK_SIZE") => _ = args.unsigned(name)?,
            "M" if is_hnsw => m = args.positive("M")?,
            "EF_CONSTRUCTION" if is_hnsw => ef_construction = args.positive("EF_CONSTRUCTION")?,
            "EF_RUNTIME" if is_hnsw => ef_runtime = args.positive("EF_RUNTIME")?,
            "EPSILON" if is_hnsw => epsilon = args.factor("EPSILON")?,
            _ => return Err(bad_value(algorithm_name, "a parameter of this algorithm", parameter)),
        }
    }
    let (Some(element), Some(dimensions), Some(metric)) = (element, dimensions, metric) else {
        return Err(error("Missing mandatory parameter: a vector field needs TYPE, DIM and DISTANCE_METRIC"));
    };
    if dimensions > MAX_DIMENSIONS as u64 {
        return Err(error(format_args!("DIM is limited to {MAX_DIMENSIONS}")));
    }
    let algorithm = if is_hnsw { Algorithm::Hnsw { m, ef_construction, ef_runtime, epsilon } } else { Algorithm::Flat };
    Ok(FieldKind::Vector { space: Space { element, dimensions: dimensions as usize, metric }, algorithm })
}
