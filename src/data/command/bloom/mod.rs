//! The Bloom filter commands. Replies match Redis 8.8, including the errors that lack an error code.

mod options;
mod query;
#[cfg(test)]
mod tests;
mod write;

use crate::exec::Handler;

const NOT_FOUND: &str = "ERR not found";
const NO_MEMORY: &str = "ERR Insufficient memory to create filter";

/// The Bloom filter commands by name.
pub const HANDLERS: &[(&str, Handler)] = &[
    ("bf.add", write::add),
    ("bf.card", query::card),
    ("bf.debug", query::debug),
    ("bf.exists", query::exists),
    ("bf.info", query::info),
    ("bf.insert", write::insert),
    ("bf.loadchunk", write::loadchunk),
    ("bf.madd", write::madd),
    ("bf.mexists", query::mexists),
    ("bf.reserve", write::reserve),
    ("bf.scandump", query::scandump),
];
