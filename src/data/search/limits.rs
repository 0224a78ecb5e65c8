//! The limits of definitions and queries. Input past one is rejected with an error that states it.

/// The bytes of a query, with its parameters substituted but without its vectors. A query is parsed in one step.
pub const MAX_QUERY_LENGTH: usize = 256 << 10;

/// The words, tags and other conditions of a query. Each costs a lookup on every core.
pub const MAX_TERMS: usize = 8192;

/// The levels of parentheses and operators, and so the depth of a query's tree. Both parsing and evaluation recurse.
/// Client libraries add a level for each condition that they combine.
pub const MAX_NESTING: usize = 256;

/// The `KNN` and `VECTOR_RANGE` clauses of a query. Each has its own copy of a vector, and scans the field.
pub const MAX_VECTOR_CLAUSES: usize = 16;

/// The bytes of a fuzzy word or a wildcard pattern. Comparing one with a word costs the product of their lengths.
pub const MAX_PATTERN_LENGTH: usize = 256;

/// The offset and the count of `LIMIT`, and the count of `KNN`. Each core keeps that many rows. It is Redis's default.
pub const MAX_RESULTS: usize = 1_000_000;

/// The options of a command, which may be repeated. Each `FILTER` is a condition of the query.
pub const MAX_OPTIONS: usize = 256;

/// The keys of `INKEYS`, which are copied in one step.
pub const MAX_KEYS: usize = 16_384;

/// The fields of an index, as in Redis, and those of `RETURN` and `INFIELDS`.
pub const MAX_FIELDS: usize = 1024;

/// The TEXT fields of an index. A set of them is a 128-bit mask.
pub const MAX_TEXT_FIELDS: usize = 128;

/// The TEXT fields that FT.ALTER allows without `MAXTEXTFIELDS`. Only Redis needs this limit, but clients test it.
pub const MAX_NARROW_TEXT_FIELDS: usize = 32;

/// The components of a vector. One distance must be a small part of a step.
pub const MAX_DIMENSIONS: usize = 32_768;

/// The prefixes of an index. Every write to a hash or a JSON document is compared with each.
pub const MAX_PREFIXES: usize = 1024;

/// The stop words of an index, as in Redis.
pub const MAX_STOP_WORDS: usize = 1024;

/// The bytes of a name, path, prefix or stop word. Definitions are parsed, copied and replicated whole.
pub const MAX_NAME_LENGTH: usize = 4096;

/// The seconds of `TEMPORARY`. A deadline in milliseconds cannot overflow.
pub const MAX_TEMPORARY_SECONDS: u64 = u32::MAX as u64;

/// The bytes of a word that is stemmed. Longer ones belong to no language, and are indexed as they are.
pub const MAX_STEMMED_LENGTH: usize = 256;

/// The terms that a query's prefixes, wildcards and fuzzy words select. Each step of a search looks them up again.
pub const MAX_EXPANSIONS: usize = 4096;

/// The bytes of the fields in one reply. They are held until it is written, and `RETURN` can repeat a large field many times.
pub const MAX_REPLY_BYTES: usize = 512 << 20;

/// The bytes of FT.EXPLAIN's reply, which is written in one step and repeats the names of a word's fields on each line.
pub const MAX_EXPLANATION_LENGTH: usize = 1 << 20;

/// The bytes that the `APPLY`, `FILTER` and `GROUPBY` of one stage may handle for one row, which is one step.
pub const MAX_COMPUTED_BYTES: usize = 64 << 20;

/// The hits of each query that FT.HYBRID combines. They are ranked in one step.
pub const MAX_WINDOW: usize = 10_000;

/// The time for which an unused cursor is kept, as in Redis.
pub const MAX_CURSOR_IDLE_MS: u64 = 300_000;

/// The cursors of a node, and their bytes. They outlive their connections.
pub const MAX_CURSORS: usize = 1024;
pub const MAX_CURSOR_BYTES: usize = 1 << 30;

/// How many more terms than it has a store may create between two steps of a query with patterns. After more, the query starts again.
pub const RECENT_TERMS: usize = 16_384;
