//! Documentation of the commands on Bloom filters.

use super::super::doc::{Doc, doc, double, integer, key, one_of, string, word};

pub(in super::super) const DOCS: &[Doc] = &[
    doc("bf.add", "8.0.0", "Adds an item to a Bloom filter, creating it if needed.")
        .complexity("O(k), where k is the number of hash functions of all sub-filters.")
        .args(&[key("key", 0), string("item")]),
    doc("bf.card", "8.0.0", "Returns the number of items added to a Bloom filter.")
        .complexity("O(n), where n is the number of sub-filters.")
        .args(&[key("key", 0)]),
    doc("bf.debug", "8.0.0", "Describes the sub-filters of a Bloom filter.")
        .complexity("O(n), where n is the number of sub-filters.")
        .args(&[key("key", 0)]),
    doc("bf.exists", "8.0.0", "Returns whether a Bloom filter may contain an item.")
        .complexity("O(k), where k is the number of hash functions of all sub-filters.")
        .args(&[key("key", 0), string("item")]),
    doc("bf.info", "8.0.0", "Returns the parameters and size of a Bloom filter.")
        .complexity("O(n), where n is the number of sub-filters.")
        .args(&[
            key("key", 0),
            one_of("field").optional().of(&[
                word("capacity", "CAPACITY"),
                word("size", "SIZE"),
                word("filters", "FILTERS"),
                word("items", "ITEMS"),
                word("expansion", "EXPANSION"),
            ]),
        ]),
    doc("bf.insert", "8.0.0", "Adds items to a Bloom filter, with options for creating it.")
        .complexity("O(k * n) for k hash functions and n items.")
        .args(&[
            key("key", 0),
            integer("capacity").token("CAPACITY").optional(),
            double("error").token("ERROR").optional(),
            integer("expansion").token("EXPANSION").optional(),
            word("nocreate", "NOCREATE").optional(),
            word("nonscaling", "NONSCALING").optional(),
            word("items", "ITEMS"),
            string("item").multiple(),
        ]),
    doc("bf.loadchunk", "8.0.0", "Restores a chunk that BF.SCANDUMP has returned.")
        .complexity("O(n), where n is the size of the chunk.")
        .args(&[key("key", 0), integer("iterator"), string("data")]),
    doc("bf.madd", "8.0.0", "Adds items to a Bloom filter, creating it if needed.")
        .complexity("O(k * n) for k hash functions and n items.")
        .args(&[key("key", 0), string("item").multiple()]),
    doc("bf.mexists", "8.0.0", "Returns whether a Bloom filter may contain each item.")
        .complexity("O(k * n) for k hash functions and n items.")
        .args(&[key("key", 0), string("item").multiple()]),
    doc("bf.reserve", "8.0.0", "Creates an empty Bloom filter.").complexity("O(1)").args(&[
        key("key", 0),
        double("error_rate"),
        integer("capacity"),
        integer("expansion").token("EXPANSION").optional(),
        word("nonscaling", "NONSCALING").optional(),
    ]),
    doc("bf.scandump", "8.0.0", "Returns the next chunk of a serialized Bloom filter.")
        .complexity("O(n), where n is the size of the chunk.")
        .args(&[key("key", 0), integer("iterator")]),
];
