//! The set commands. They run on the core that owns the key's slot, or on a core that has locked the shards of all keys.

pub mod combine;
pub mod member;
pub mod pop;

#[cfg(test)]
mod tests;

use crate::exec::{Exec, Handler};
use coreslot_resp::Error;
use coreslot_storage::types::set::Set;

/// The set commands by name.
pub const HANDLERS: &[(&str, Handler)] = &[
    ("sadd", member::sadd),
    ("scard", member::scard),
    ("sdiff", combine::sdiff),
    ("sdiffstore", combine::sdiffstore),
    ("sinter", combine::sinter),
    ("sintercard", combine::sintercard),
    ("sinterstore", combine::sinterstore),
    ("sismember", member::sismember),
    ("smembers", member::smembers),
    ("smismember", member::smismember),
    ("smove", member::smove),
    ("spop", pop::spop),
    ("srandmember", pop::srandmember),
    ("srem", member::srem),
    ("sscan", sscan),
    ("sunion", combine::sunion),
    ("sunionstore", combine::sunionstore),
];

/// `SSCAN key cursor [MATCH pattern] [COUNT count]`
///
/// If the set is small enough for Redis 7.2 to encode it as a listpack, the first call returns all members. Redis does the same,
/// and clients expect it.
pub fn sscan(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (entries, bytes) = (exec.settings.small_set_entries, exec.settings.small_set_value);
    super::scan::scan(exec, args, |set: &Set, cursor, visit| {
        let digits = &mut itoa::Buffer::new();
        if cursor == 0 && set.len() <= entries && set.iter().all(|member| member.text(digits).len() <= bytes) {
            set.iter().for_each(|member| visit(member.text(digits), None));
            return 0;
        }
        set.scan(cursor, |member| visit(member, None))
    })
}
