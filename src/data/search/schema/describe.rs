//! Writes a definition: as the arguments of FT.CREATE, and as a part of FT.INFO.

use super::{Algorithm, ELEMENTS, Field, FieldKind, KEY_TYPES, METRICS, Options, Schema};
use crate::words::Language;
use coreslot_resp::{Proto, Reply};

/// Collects the arguments of a command.
#[derive(Default)]
pub(super) struct Command(pub Vec<Vec<u8>>);

impl Command {
    pub fn push(&mut self, arg: impl AsRef<[u8]>) -> &mut Command {
        self.0.push(arg.as_ref().to_vec());
        self
    }

    pub fn integer(&mut self, value: u64) -> &mut Command {
        self.push(value.to_string())
    }

    /// Appends the shortest text that is parsed as exactly `value`.
    pub fn number(&mut self, value: f64) -> &mut Command {
        self.push(format!("{value:?}"))
    }

    /// Appends the keywords that are paired with true.
    pub fn flags(&mut self, flags: &[(&str, bool)]) {
        for flag in set(flags) {
            self.push(flag);
        }
    }

    fn list(&mut self, items: &[Box<[u8]>]) {
        self.integer(items.len() as u64);
        for item in items {
            self.push(item);
        }
    }
}

fn set<'k>(flags: &[(&'k str, bool)]) -> Vec<&'k str> {
    flags.iter().filter(|(_, is_set)| *is_set).map(|(keyword, _)| *keyword).collect()
}

fn keyword<T: PartialEq>(table: &[(&'static str, T)], value: T) -> &'static str {
    table.iter().find(|(_, other)| *other == value).map_or("", |(keyword, _)| keyword)
}

impl Options {
    fn storage_flags(self) -> [(&'static str, bool); 5] {
        [
            ("NOFREQS", self.omits_frequencies),
            ("NOFIELDS", self.omits_fields),
            ("NOOFFSETS", self.omits_offsets),
            ("NOHL", self.omits_highlights),
            ("MAXTEXTFIELDS", self.is_wide),
        ]
    }
}

impl Schema {
    /// Returns arguments of FT.CREATE that [`Schema::parse`] turns into an equal definition. Redis accepts them too.
    pub fn to_args(&self) -> Vec<Vec<u8>> {
        let mut command = Command::default();
        command.push(&self.name).push("ON").push(keyword(&KEY_TYPES, self.key_type));
        command.push("PREFIX").list(&self.prefixes);
        command.push("LANGUAGE").push(self.language.name()).push("SCORE").number(self.score);
        if let Some(score_field) = &self.score_field {
            command.push("SCORE_FIELD").push(score_field);
        }
        if let Some(words) = self.stop_words.custom() {
            command.push("STOPWORDS").list(words);
        }
        if let Some(seconds) = self.temporary {
            command.push("TEMPORARY").integer(seconds);
        }
        if self.options.indexes_all {
            command.push("INDEXALL").push("ENABLE");
        }
        command.flags(&self.options.storage_flags());
        command.flags(&[("SKIPINITIALSCAN", self.options.skips_initial_scan)]);
        command.push("SCHEMA");
        for field in &self.fields {
            field.push_args(&mut command);
        }
        command.0
    }

    /// Returns the number of names and values that [`Schema::describe`] writes, counted in pairs.
    pub fn described_pairs(&self) -> usize {
        4 + usize::from(self.stop_words.custom().is_some())
    }

    /// Writes the definition's entries of FT.INFO. The caller has opened the map.
    pub fn describe(&self, reply: &mut Reply<'_>) {
        reply.field("index_name").bulk(&self.name);
        reply.field("index_options").bulks(set(&self.options.storage_flags()));

        let has_language = self.language != Language::ENGLISH;
        reply.field("index_definition").map(4 + usize::from(has_language) + usize::from(self.score_field.is_some()));
        reply.field("key_type").bulk(keyword(&KEY_TYPES, self.key_type).as_bytes());
        reply.field("prefixes").bulks(&self.prefixes);
        if has_language {
            reply.field("default_language").bulk(self.language.name().as_bytes());
        }
        reply.field("default_score").double(self.score);
        if let Some(score_field) = &self.score_field {
            reply.field("score_field").bulk(score_field);
        }
        reply.field("indexes_all").bulk(if self.options.indexes_all { b"true" } else { b"false" });

        reply.field("attributes").array(self.fields.len());
        for field in &self.fields {
            field.describe(reply);
        }
        if let Some(words) = self.stop_words.custom() {
            reply.field("stopwords_list").bulks(words);
        }
    }
}

impl Field {
    fn is_case_sensitive(&self) -> bool {
        matches!(self.kind, FieldKind::Tag { is_case_sensitive: true, .. })
    }

    fn is_unstemmed(&self) -> bool {
        matches!(self.kind, FieldKind::Text { is_stemmed: false, .. })
    }

    fn has_suffix_trie(&self) -> bool {
        matches!(
            self.kind,
            FieldKind::Tag { has_suffix_trie: true, .. } | FieldKind::Text { has_suffix_trie: true, .. }
        )
    }

    fn push_args(&self, command: &mut Command) {
        command.push(&self.path).push("AS").push(&self.name).push(self.kind.name());
        match self.kind {
            FieldKind::Text { weight, .. } => _ = command.push("WEIGHT").number(weight),
            FieldKind::Tag { separator: Some(separator), .. } => _ = command.push("SEPARATOR").push([separator]),
            FieldKind::Vector { space, ref algorithm } => {
                match *algorithm {
                    Algorithm::Flat => _ = command.push("FLAT").integer(6),
                    Algorithm::Hnsw { m, ef_construction, ef_runtime, epsilon } => {
                        command.push("HNSW").integer(14).push("M").integer(m);
                        command.push("EF_CONSTRUCTION").integer(ef_construction);
                        command.push("EF_RUNTIME").integer(ef_runtime).push("EPSILON").number(epsilon);
                    }
                }
                command.push("TYPE").push(keyword(&ELEMENTS, space.element));
                command.push("DIM").integer(space.dimensions as u64);
                command.push("DISTANCE_METRIC").push(keyword(&METRICS, space.metric));
            }
            FieldKind::Tag { separator: None, .. } | FieldKind::Numeric | FieldKind::Geo => {}
        }
        command.flags(&[
            ("CASESENSITIVE", self.is_case_sensitive()),
            ("NOSTEM", self.is_unstemmed()),
            ("WITHSUFFIXTRIE", self.has_suffix_trie()),
            ("INDEXEMPTY", self.indexes_empty),
            ("INDEXMISSING", self.indexes_missing),
            ("SORTABLE", self.is_sortable),
            ("UNF", self.is_unnormalized),
            ("NOINDEX", !self.is_indexed),
        ]);
    }

    fn describe(&self, reply: &mut Reply<'_>) {
        let flags = set(&[
            ("CASESENSITIVE", self.is_case_sensitive()),
            ("SORTABLE", self.is_sortable),
            ("UNF", self.is_unnormalized),
            ("NOSTEM", self.is_unstemmed()),
            ("NOINDEX", !self.is_indexed),
            ("WITHSUFFIXTRIE", self.has_suffix_trie()),
            ("INDEXEMPTY", self.indexes_empty),
            ("INDEXMISSING", self.indexes_missing),
        ]);
        let pairs = 3 + match self.kind {
            FieldKind::Numeric | FieldKind::Geo => 0,
            FieldKind::Text { .. } | FieldKind::Tag { .. } => 1,
            FieldKind::Vector { algorithm: Algorithm::Flat, .. } => 4,
            FieldKind::Vector { algorithm: Algorithm::Hnsw { .. }, .. } => 6,
        };
        // RESP3 has the flags in an entry of their own, while RESP2 appends them to the pairs.
        match reply.proto() {
            Proto::Resp3 => reply.map(pairs + 1),
            Proto::Resp2 => reply.array(2 * pairs + flags.len()),
        }
        reply.field("identifier").bulk(&self.path);
        reply.field("attribute").bulk(&self.name);
        reply.field("type").bulk(self.kind.name().as_bytes());
        match &self.kind {
            FieldKind::Numeric | FieldKind::Geo => {}
            FieldKind::Text { weight, .. } => reply.field("WEIGHT").double(*weight),
            FieldKind::Tag { separator, .. } => reply.field("SEPARATOR").bulk(separator.as_slice()),
            FieldKind::Vector { space, algorithm } => {
                reply.field("algorithm").bulk(if *algorithm == Algorithm::Flat { b"FLAT" } else { b"HNSW" });
                reply.field("data_type").bulk(keyword(&ELEMENTS, space.element).as_bytes());
                reply.field("dim").int(space.dimensions as i64);
                reply.field("distance_metric").bulk(keyword(&METRICS, space.metric).as_bytes());
                if let Algorithm::Hnsw { m, ef_construction, .. } = *algorithm {
                    reply.field("M").int(i64::try_from(m).unwrap_or(i64::MAX));
                    reply.field("ef_construction").int(i64::try_from(ef_construction).unwrap_or(i64::MAX));
                }
            }
        }
        if reply.proto() == Proto::Resp3 {
            reply.field("flags").array(flags.len());
        }
        for flag in flags {
            reply.bulk(flag.as_bytes());
        }
    }
}
