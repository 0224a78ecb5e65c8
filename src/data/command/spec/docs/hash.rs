//! Documentation of the commands on hashes.

use super::super::doc::{Arg, Doc, block, doc, double, integer, key, one_of, pattern, string, unix_time, word};
use super::EXPIRE_IF;

/// The `FIELDS numfields field ...` block of the newer hash commands.
const FIELDS: Arg = block("fields").token("FIELDS").of(&[integer("numfields"), string("field").multiple()]);

pub(in super::super) const DOCS: &[Doc] = &[
    doc("hdel", "2.0.0", "Deletes fields of a hash.")
        .complexity("O(N) where N is the number of fields to be removed.")
        .history(&[("2.4.0", "Accepts multiple `field` arguments.")])
        .args(&[key("key", 0), string("field").multiple()]),
    doc("hexists", "2.0.0", "Checks whether a hash contains a field.")
        .complexity("O(1)")
        .args(&[key("key", 0), string("field")]),
    doc("hexpire", "7.4.0", "Sets the TTL of fields in seconds.")
        .complexity("O(N) where N is the number of fields.")
        .args(&[key("key", 0), integer("seconds"), EXPIRE_IF, FIELDS]),
    doc("hexpireat", "7.4.0", "Sets the expiry time of fields as Unix seconds.")
        .complexity("O(N) where N is the number of fields.")
        .args(&[key("key", 0), unix_time("unix-time-seconds"), EXPIRE_IF, FIELDS]),
    doc("hexpiretime", "7.4.0", "Returns the expiry time of fields as Unix seconds.")
        .complexity("O(N) where N is the number of fields.")
        .args(&[key("key", 0), FIELDS]),
    doc("hget", "2.0.0", "Returns the value of a field.").complexity("O(1)").args(&[key("key", 0), string("field")]),
    doc("hgetall", "2.0.0", "Returns all fields of a hash and their values.")
        .complexity("O(N) where N is the size of the hash.")
        .args(&[key("key", 0)]),
    doc("hgetdel", "8.0.0", "Returns the values of fields and deletes them.")
        .complexity("O(N) where N is the number of fields.")
        .args(&[key("key", 0), FIELDS]),
    doc("hgetex", "8.0.0", "Returns hash fields and optionally changes their TTL.")
        .complexity("O(N) where N is the number of fields.")
        .args(&[
            key("key", 0),
            one_of("expiration").optional().of(&[
                integer("seconds").token("EX"),
                integer("milliseconds").token("PX"),
                unix_time("unix-time-seconds").token("EXAT"),
                unix_time("unix-time-milliseconds").token("PXAT"),
                word("persist", "PERSIST"),
            ]),
            FIELDS,
        ]),
    doc("hincrby", "2.0.0", "Increments a hash field by an integer.").complexity("O(1)").args(&[
        key("key", 0),
        string("field"),
        integer("increment"),
    ]),
    doc("hincrbyfloat", "2.6.0", "Increments a hash field by a floating-point number.").complexity("O(1)").args(&[
        key("key", 0),
        string("field"),
        double("increment"),
    ]),
    doc("hkeys", "2.0.0", "Returns the names of all fields of a hash.")
        .complexity("O(N) where N is the size of the hash.")
        .args(&[key("key", 0)]),
    doc("hlen", "2.0.0", "Returns the number of fields in a hash.").complexity("O(1)").args(&[key("key", 0)]),
    doc("hmget", "2.0.0", "Returns the values of several fields.")
        .complexity("O(N) where N is the number of fields being requested.")
        .args(&[key("key", 0), string("field").multiple()]),
    doc("hmset", "2.0.0", "Sets fields of a hash, creating it if needed.")
        .complexity("O(N) where N is the number of fields being set.")
        .deprecated("4.0.0", "`HSET` with multiple field-value pairs")
        .args(&[key("key", 0), block("field_value").multiple().of(&[string("field"), string("value")])]),
    doc("hpersist", "7.4.0", "Removes the TTL of hash fields.")
        .complexity("O(N) where N is the number of fields.")
        .args(&[key("key", 0), FIELDS]),
    doc("hpexpire", "7.4.0", "Sets the TTL of fields in milliseconds.")
        .complexity("O(N) where N is the number of fields.")
        .args(&[key("key", 0), integer("milliseconds"), EXPIRE_IF, FIELDS]),
    doc("hpexpireat", "7.4.0", "Sets the expiry time of fields as Unix milliseconds.")
        .complexity("O(N) where N is the number of fields.")
        .args(&[key("key", 0), unix_time("unix-time-milliseconds"), EXPIRE_IF, FIELDS]),
    doc("hpexpiretime", "7.4.0", "Returns the expiry time of fields as Unix milliseconds.")
        .complexity("O(N) where N is the number of fields.")
        .args(&[key("key", 0), FIELDS]),
    doc("hpttl", "7.4.0", "Returns the TTL of fields in milliseconds.")
        .complexity("O(N) where N is the number of fields.")
        .args(&[key("key", 0), FIELDS]),
    doc("hrandfield", "6.2.0", "Returns random fields of a hash.")
        .complexity("O(N) where N is the number of fields returned")
        .args(&[
            key("key", 0),
            block("options").optional().of(&[integer("count"), word("withvalues", "WITHVALUES").optional()]),
        ]),
    doc("hscan", "2.8.0", "Incrementally iterates over the fields of a hash.")
        .complexity(
            "O(1) for every call. O(N) for a complete iteration, including enough command calls for the \
            cursor to return back to 0. N is the number of elements inside the collection..",
        )
        .args(&[
            key("key", 0),
            integer("cursor"),
            pattern("pattern").token("MATCH").optional(),
            word("novalues", "NOVALUES").optional(),
            integer("count").token("COUNT").optional(),
        ]),
    doc("hset", "2.0.0", "Sets fields of a hash, creating it if needed.")
        .complexity(
            "O(1) for each field/value pair added, so O(N) to add N field/value pairs when the command is \
            called with multiple field/value pairs.",
        )
        .history(&[("4.0.0", "Accepts multiple `field` and `value` arguments.")])
        .args(&[key("key", 0), block("field_value").multiple().of(&[string("field"), string("value")])]),
    doc("hsetex", "8.0.0", "Sets hash fields and optionally their TTL.")
        .complexity("O(N) where N is the number of fields.")
        .args(&[
            key("key", 0),
            one_of("key-condition").optional().of(&[word("nx", "NX"), word("xx", "XX")]),
            one_of("condition").optional().of(&[word("fnx", "FNX"), word("fxx", "FXX")]),
            one_of("expiration").optional().of(&[
                integer("seconds").token("EX"),
                integer("milliseconds").token("PX"),
                unix_time("unix-time-seconds").token("EXAT"),
                unix_time("unix-time-milliseconds").token("PXAT"),
                word("keepttl", "KEEPTTL"),
            ]),
            block("fields")
                .token("FIELDS")
                .of(&[integer("numfields"), block("data").multiple().of(&[string("field"), string("value")])]),
        ]),
    doc("hsetnx", "2.0.0", "Sets a field of a hash unless the field exists.").complexity("O(1)").args(&[
        key("key", 0),
        string("field"),
        string("value"),
    ]),
    doc("hstrlen", "3.2.0", "Returns the length of a hash field's value.")
        .complexity("O(1)")
        .args(&[key("key", 0), string("field")]),
    doc("httl", "7.4.0", "Returns the TTL of fields in seconds.")
        .complexity("O(N) where N is the number of fields.")
        .args(&[key("key", 0), FIELDS]),
    doc("hvals", "2.0.0", "Returns the values of all fields of a hash.")
        .complexity("O(N) where N is the size of the hash.")
        .args(&[key("key", 0)]),
];
