//! Documentation of the search commands.

use super::super::doc::{Arg, Doc, block, doc, double, integer, key, one_of, string, word};

const FIELD: Arg = block("field").multiple().of(&[
    string("name"),
    string("alias").token("AS").optional(),
    one_of("type").of(&[
        word("text", "TEXT"),
        word("tag", "TAG"),
        word("numeric", "NUMERIC"),
        word("geo", "GEO"),
        word("vector", "VECTOR"),
    ]),
    string("option").optional().multiple(),
]);

const CREATE: &[Arg] = &[
    string("index"),
    one_of("key-type").token("ON").optional().of(&[word("hash", "HASH"), word("json", "JSON")]),
    block("prefixes").token("PREFIX").optional().of(&[integer("count"), string("prefix").multiple()]),
    string("language").token("LANGUAGE").optional(),
    double("score").token("SCORE").optional(),
    string("score-field").token("SCORE_FIELD").optional(),
    block("stop-words").token("STOPWORDS").optional().of(&[integer("count"), string("word").optional().multiple()]),
    integer("seconds").token("TEMPORARY").optional(),
    word("schema", "SCHEMA"),
    FIELD,
];
const ALTER: &[Arg] = &[string("index"), word("schema", "SCHEMA"), word("add", "ADD"), FIELD];
const DROP: &[Arg] = &[string("index"), word("keepdocs", "KEEPDOCS").optional()];
const DROP_INDEX: &[Arg] = &[string("index"), word("dd", "DD").optional()];
const ALIAS: &[Arg] = &[string("alias"), string("index")];
const EXPLAIN: &[Arg] = &[string("index"), string("query"), string("option").optional().multiple()];

const SEARCH: &str = "O(N), where N is the number of documents that the query has to examine.";
const PARSE: &str = "O(N), where N is the length of the query.";
const READ: &str = "O(N), where N is the number of fields that are returned.";
const CHANGE: &str = "O(N), where N is the number of indexes and aliases.";
const BUILD: &str = "O(N), where N is the number of indexes and aliases. Existing keys are indexed in the background.";
const DELETION: &str = "O(N), where N is the number of documents that are deleted.";

pub(in super::super) const DOCS: &[Doc] = &[
    doc("ft._aliasaddifnx", "8.0.0", "Adds an alias, unless the index has it.")
        .complexity(CHANGE)
        .internal()
        .args(ALIAS),
    doc("ft._aliasdelifx", "8.0.0", "Deletes an alias, if it exists.")
        .complexity(CHANGE)
        .internal()
        .args(&[string("alias")]),
    doc("ft._alterifnx", "8.0.0", "Adds fields to an index, unless it has the first.")
        .complexity(BUILD)
        .internal()
        .args(ALTER),
    doc("ft._createifnx", "8.0.0", "Creates an index, unless it exists.").complexity(BUILD).internal().args(CREATE),
    doc("ft._dropifx", "8.0.0", "Deletes an index and its documents, if it exists.")
        .complexity(DELETION)
        .internal()
        .args(DROP),
    doc("ft._dropindexifx", "8.0.0", "Deletes an index, if it exists.")
        .complexity(DELETION)
        .internal()
        .args(DROP_INDEX),
    doc("ft._list", "8.0.0", "Lists the indexes.").complexity("O(N), where N is the number of indexes."),
    doc("ft._stamp", "8.0.0", "Records the version of a definition in a cluster. From a client, it has no effect.")
        .complexity("O(1)")
        .args(&[
            one_of("kind").of(&[word("index", "INDEX"), word("alias", "ALIAS")]),
            string("name"),
            integer("version"),
            integer("time"),
        ]),
    doc("ft.aggregate", "8.0.0", "Groups, transforms and sorts the documents that match a query.")
        .complexity(SEARCH)
        .args(&[
            string("index"),
            string("query"),
            block("load").token("LOAD").optional().of(&[integer("count"), string("field").multiple()]),
            block("groupby").token("GROUPBY").optional().multiple().of(&[
                integer("count"),
                string("property").multiple(),
                block("reduce").token("REDUCE").optional().multiple().of(&[
                    string("function"),
                    integer("count"),
                    string("argument").multiple(),
                    string("name").token("AS").optional(),
                ]),
            ]),
            block("apply").token("APPLY").optional().multiple().of(&[string("expression"), string("name").token("AS")]),
            string("filter").token("FILTER").optional().multiple(),
            block("sortby").token("SORTBY").optional().of(&[integer("count"), string("property").multiple()]),
            block("limit").token("LIMIT").optional().of(&[integer("offset"), integer("count")]),
            block("cursor")
                .token("WITHCURSOR")
                .optional()
                .of(&[integer("count").token("COUNT").optional(), integer("milliseconds").token("MAXIDLE").optional()]),
        ]),
    doc("ft.aliasadd", "8.0.0", "Adds an alias for an index.").complexity(CHANGE).args(ALIAS),
    doc("ft.aliasdel", "8.0.0", "Deletes an alias.").complexity(CHANGE).args(&[string("alias")]),
    doc("ft.aliasupdate", "8.0.0", "Adds an alias, or moves it to another index.").complexity(CHANGE).args(ALIAS),
    doc("ft.alter", "8.0.0", "Adds fields to an index.").complexity(BUILD).args(ALTER),
    doc("ft.config", "8.0.0", "Returns or changes the default dialect.")
        .complexity("O(1)")
        .deprecated("8.0.0", "`CONFIG GET` and `CONFIG SET`")
        .args(&[
            one_of("action").of(&[word("get", "GET"), word("set", "SET")]),
            word("option", "DEFAULT_DIALECT"),
            integer("dialect").optional(),
        ]),
    doc("ft.create", "8.0.0", "Creates an index of hashes or JSON documents.").complexity(BUILD).args(CREATE),
    doc("ft.cursor", "8.0.0", "Reads more rows of an aggregation, or deletes them.")
        .complexity("O(N), where N is the number of rows returned.")
        .args(&[
            one_of("action").of(&[word("read", "READ"), word("del", "DEL")]),
            string("index"),
            integer("cursor"),
            integer("count").token("COUNT").optional(),
        ]),
    doc("ft.del", "8.0.0", "Deletes a key, if an index exists.")
        .complexity("O(1)")
        .deprecated("8.0.0", "`DEL`")
        .args(&[string("index"), key("key", 0), word("dd", "DD").optional()]),
    doc("ft.drop", "8.0.0", "Deletes an index and its documents.")
        .complexity(DELETION)
        .deprecated("8.0.0", "`FT.DROPINDEX`")
        .args(DROP),
    doc("ft.dropindex", "8.0.0", "Deletes an index, and with DD its documents.").complexity(DELETION).args(DROP_INDEX),
    doc("ft.explain", "8.0.0", "Returns the syntax tree of a query.").complexity(PARSE).args(EXPLAIN),
    doc("ft.explaincli", "8.0.0", "Returns the syntax tree of a query as an array of lines.")
        .complexity(PARSE)
        .args(EXPLAIN),
    doc("ft.get", "8.0.0", "Returns the fields of a hash that an index covers.")
        .complexity(READ)
        .deprecated("8.0.0", "`HGETALL`")
        .args(&[string("index"), key("key", 0)]),
    doc("ft.hybrid", "8.4.0", "Combines the results of a text query and a vector query.").complexity(SEARCH).args(&[
        string("index"),
        string("query").token("SEARCH"),
        block("vsim").token("VSIM").of(&[string("field"), string("vector")]),
        block("combine").token("COMBINE").optional().of(&[
            one_of("method").of(&[word("rrf", "RRF"), word("linear", "LINEAR")]),
            integer("count"),
            string("option").multiple(),
        ]),
        block("load").token("LOAD").optional().of(&[integer("count"), string("field").multiple()]),
        block("limit").token("LIMIT").optional().of(&[integer("offset"), integer("count")]),
        block("params")
            .token("PARAMS")
            .optional()
            .of(&[integer("count"), block("parameter").multiple().of(&[string("name"), string("value")])]),
    ]),
    doc("ft.info", "8.0.0", "Returns the definition, size and progress of an index.")
        .complexity("O(N), where N is the number of its fields.")
        .args(&[string("index")]),
    doc("ft.mget", "8.0.0", "Returns the fields of several hashes that an index covers.")
        .complexity(READ)
        .deprecated("8.0.0", "`HGETALL`")
        .args(&[string("index"), key("key", 0).multiple()]),
    doc("ft.search", "8.0.0", "Returns the documents that match a query.").complexity(SEARCH).args(&[
        string("index"),
        string("query"),
        word("nocontent", "NOCONTENT").optional(),
        word("verbatim", "VERBATIM").optional(),
        word("withscores", "WITHSCORES").optional(),
        block("return").token("RETURN").optional().of(&[integer("count"), string("field").multiple()]),
        block("sortby")
            .token("SORTBY")
            .optional()
            .of(&[string("field"), one_of("order").optional().of(&[word("asc", "ASC"), word("desc", "DESC")])]),
        block("limit").token("LIMIT").optional().of(&[integer("offset"), integer("count")]),
        string("scorer").token("SCORER").optional(),
        integer("milliseconds").token("TIMEOUT").optional(),
        block("params")
            .token("PARAMS")
            .optional()
            .of(&[integer("count"), block("parameter").multiple().of(&[string("name"), string("value")])]),
        integer("dialect").token("DIALECT").optional(),
    ]),
];
