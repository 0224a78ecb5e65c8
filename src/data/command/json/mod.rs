//! The `JSON.*` commands, with the replies and error messages of Redis 8.8.
//!
//! A JSONPath (`$.a`) yields a reply for each match. A legacy path (`.a`) yields one reply, or an error if nothing matches.

mod array;
mod delete;
mod get;
mod inspect;
mod scalar;
mod set;
mod write;

#[cfg(test)]
mod tests;

use super::collection;
use crate::exec::{Exec, Handler};
use coreslot_base::number::parse_i64;
use coreslot_resp::{Error, Reply};
use coreslot_storage::types::json::parse::{Parsed, Precision, parse};
use coreslot_storage::types::json::{Json, MAX_SIZE, Node};

/// The handlers, by command name.
pub const HANDLERS: &[(&str, Handler)] = &[
    ("json.arrappend", array::append),
    ("json.arrindex", inspect::arrindex),
    ("json.arrinsert", array::insert),
    ("json.arrlen", inspect::arrlen),
    ("json.arrpop", array::pop),
    ("json.arrtrim", array::trim),
    ("json.clear", delete::clear),
    ("json.debug|help", inspect::debug_help),
    ("json.debug|memory", inspect::debug_memory),
    ("json.del", delete::del),
    ("json.forget", delete::del),
    ("json.get", get::get),
    ("json.merge", set::merge),
    ("json.mget", get::mget),
    ("json.mset", set::mset),
    ("json.numincrby", scalar::numincrby),
    ("json.nummultby", scalar::nummultby),
    ("json.numpowby", scalar::numpowby),
    ("json.objkeys", inspect::objkeys),
    ("json.objlen", inspect::objlen),
    ("json.resp", inspect::resp),
    ("json.set", set::set),
    ("json.strappend", scalar::strappend),
    ("json.strlen", inspect::strlen),
    ("json.toggle", scalar::toggle),
    ("json.type", inspect::type_of),
];

type Done<T = ()> = Result<T, Error>;

const NO_KEY: &str = "ERR could not perform this operation on a key that doesn't exist";
const NO_PATH: &str = "ERR Path does not exist";
const NO_ARRAY: &str = "ERR Path does not exist or not an array";
const NOT_A_STRING: &str = "WRONGTYPE wrong type of path value - expected string";

/// Returns the path argument at `index`. If the argument is omitted, returns `.`, the legacy path of the root.
fn path_at<'a>(args: &[&'a [u8]], index: usize) -> &'a [u8] {
    args.get(index).copied().unwrap_or(b".")
}

fn parse_value(text: &[u8], precision: Option<Precision>) -> Done<Parsed> {
    parse(text, precision).map_err(|error| Error::new(format!("ERR {error}")))
}

fn integer(text: &[u8]) -> Done<i64> {
    parse_i64(text).ok_or_else(|| Error::new("Couldn't parse as integer"))
}

/// Runs `reply` on the document at `key`. Returns false if the key is missing.
#[inline(always)]
fn read(exec: &mut Exec<'_>, key: &[u8], reply: impl FnOnce(&mut Reply<'_>, &Json) -> Done) -> Done<bool> {
    let key = exec.key(key);
    match collection::read(exec.stores, exec.db, &key, exec.now)? {
        Some(document) => reply(&mut exec.reply, document).map(|()| true),
        None => {
            collection::missed(exec, &key);
            Ok(false)
        }
    }
}

/// Rejects a reply of more than `MAX_SIZE` bytes. Overlapping matches or indentation can make a reply that large even for a small
/// document.
fn check_reply_size(size: usize) -> Done {
    if size > MAX_SIZE { Err(Error::new("ERR the JSON reply would exceed 2 GiB; select fewer values")) } else { Ok(()) }
}

/// Replies with the text of a value.
fn write_text(reply: &mut Reply<'_>, value: Node<'_>) {
    reply.bulk_head(value.size());
    value.for_each_piece(&mut |piece| reply.raw(piece));
    reply.raw(b"\r\n");
}
