//! Documentation of the commands on JSON documents. Version numbers refer to RedisJSON releases.

use super::super::doc::{Arg, Doc, block, doc, double, integer, key, one_of, string, word};

const KEY: Arg = key("key", 0);
const PATH: Arg = string("path");
const VALUE: Arg = string("json");

pub(in super::super) const DOCS: &[Doc] = &[
    doc("json.arrappend", "1.0.0", "Appends values to the arrays at a path.").args(&[KEY, PATH, VALUE.multiple()]),
    doc("json.arrindex", "1.0.0", "Finds the first occurrence of a value in the arrays at a path.").args(&[
        KEY,
        PATH,
        VALUE,
        block("range").optional().of(&[integer("start"), integer("stop").optional()]),
    ]),
    doc("json.arrinsert", "1.0.0", "Inserts values before an index of the arrays at a path.").args(&[
        KEY,
        PATH,
        integer("index"),
        VALUE.multiple(),
    ]),
    doc("json.arrlen", "1.0.0", "Returns the lengths of the arrays at a path.").args(&[KEY, PATH.optional()]),
    doc("json.arrpop", "1.0.0", "Removes and returns one element of each array at a path.")
        .args(&[KEY, block("position").optional().of(&[PATH, integer("index").optional()])]),
    doc("json.arrtrim", "1.0.0", "Keeps only a range of each array at a path.").args(&[
        KEY,
        PATH,
        integer("start"),
        integer("stop"),
    ]),
    doc("json.clear", "2.0.0", "Empties the containers and zeroes the numbers at a path.")
        .args(&[KEY, PATH.optional()]),
    doc("json.debug", "1.0.0", "Container for JSON diagnostics.").subcommands(&[
        doc("json.debug|help", "1.0.0", "Lists the subcommands."),
        doc("json.debug|memory", "1.0.0", "Returns the sizes of the values at a path, in bytes.")
            .args(&[KEY, PATH.optional()]),
    ]),
    doc("json.del", "1.0.0", "Deletes the values at a path.").args(&[KEY, PATH.optional()]),
    doc("json.forget", "1.0.0", "An alias of JSON.DEL.").args(&[KEY, PATH.optional()]),
    doc("json.get", "1.0.0", "Returns the values at one or more paths as JSON text.").args(&[
        KEY,
        string("indent").token("INDENT").optional(),
        string("newline").token("NEWLINE").optional(),
        string("space").token("SPACE").optional(),
        PATH.optional().multiple(),
    ]),
    doc("json.merge", "2.6.0", "Applies a merge patch to the values at a path.").args(&[KEY, PATH, VALUE]),
    doc("json.mget", "1.0.0", "Returns the values at one path of several documents.").args(&[KEY.multiple(), PATH]),
    doc("json.mset", "2.6.0", "Atomically sets values in several documents.")
        .args(&[block("data").multiple().of(&[KEY, PATH, VALUE])]),
    doc("json.numincrby", "1.0.0", "Adds to the numbers at a path.").args(&[KEY, PATH, double("increment")]),
    doc("json.nummultby", "1.0.0", "Multiplies the numbers at a path.").args(&[KEY, PATH, double("factor")]),
    doc("json.numpowby", "1.0.0", "Raises the numbers at a path to a power.").args(&[KEY, PATH, double("exponent")]),
    doc("json.objkeys", "1.0.0", "Returns the member names of the objects at a path.").args(&[KEY, PATH.optional()]),
    doc("json.objlen", "1.0.0", "Counts the members of the objects at a path.").args(&[KEY, PATH.optional()]),
    doc("json.resp", "1.0.0", "Returns the values at a path as nested replies.").args(&[KEY, PATH.optional()]),
    doc("json.set", "1.0.0", "Creates a document, or sets the values at a path.").args(&[
        KEY,
        PATH,
        VALUE,
        one_of("condition").optional().of(&[word("nx", "NX"), word("xx", "XX")]),
        one_of("precision").token("FPHA").optional().of(&[
            word("bf16", "BF16"),
            word("fp16", "FP16"),
            word("fp32", "FP32"),
            word("fp64", "FP64"),
        ]),
    ]),
    doc("json.strappend", "1.0.0", "Appends to the strings at a path.").args(&[KEY, PATH.optional(), VALUE]),
    doc("json.strlen", "1.0.0", "Returns the lengths of the strings at a path.").args(&[KEY, PATH.optional()]),
    doc("json.toggle", "2.0.0", "Negates the booleans at a path.").args(&[KEY, PATH]),
    doc("json.type", "1.0.0", "Returns the types of the values at a path.").args(&[KEY, PATH.optional()]),
];
