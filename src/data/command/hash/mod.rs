//! The hash commands. They run on the core that owns the key's slot.

pub mod expiry;
pub mod read;
pub mod sample;
pub mod together;
pub mod write;

#[cfg(test)]
mod tests;

use crate::exec::{Exec, Handler};
use coreslot_resp::Error;
use coreslot_storage::types::hash::Hash;

/// The hash commands by name.
pub const HANDLERS: &[(&str, Handler)] = &[
    ("hdel", write::hdel),
    ("hexists", read::hexists),
    ("hexpire", expiry::hexpire),
    ("hexpireat", expiry::hexpireat),
    ("hexpiretime", expiry::hexpiretime),
    ("hget", read::hget),
    ("hgetall", read::hgetall),
    ("hgetdel", together::hgetdel),
    ("hgetex", together::hgetex),
    ("hincrby", write::hincrby),
    ("hincrbyfloat", write::hincrbyfloat),
    ("hkeys", read::hkeys),
    ("hlen", read::hlen),
    ("hmget", read::hmget),
    ("hmset", write::hmset),
    ("hpersist", expiry::hpersist),
    ("hpexpire", expiry::hpexpire),
    ("hpexpireat", expiry::hpexpireat),
    ("hpexpiretime", expiry::hpexpiretime),
    ("hpttl", expiry::hpttl),
    ("hrandfield", sample::hrandfield),
    ("hscan", hscan),
    ("hset", write::hset),
    ("hsetex", together::hsetex),
    ("hsetnx", write::hsetnx),
    ("hstrlen", read::hstrlen),
    ("httl", expiry::httl),
    ("hvals", read::hvals),
];

/// `HSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES]`
pub fn hscan(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (now, scan_args) = (exec.field_clock(), super::scan::without(args, b"NOVALUES"));
    let with_values = scan_args.len() == args.len();
    super::scan::scan(exec, &scan_args, |hash: &Hash, cursor, visit| {
        let unexpired = hash.at(now);
        hash.scan(cursor, |field, value| {
            if !unexpired.hides(field) {
                visit(field, with_values.then_some(value));
            }
        })
    })
}
