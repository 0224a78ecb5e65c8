//! The sorted set commands. They run on the core that owns the key's slot.
//!
//! Handlers validate arguments in Redis's order, since a client can see which error comes first. Every range is converted
//! to a range of ranks ([`bounds`]), and its elements are written directly to the reply.

pub mod add;
pub mod bounds;
pub mod combine;
pub mod lookup;
pub mod pop;
pub mod range;
pub mod remove;
pub mod sample;

#[cfg(test)]
mod tests;

use crate::collection::{remove_emptied, write_entry};
use crate::exec::{Exec, Handler};
use coreslot_base::ids::Db;
use coreslot_base::notify::Class;
use coreslot_resp::{Error, Proto, Reply};
use coreslot_storage::key::Key;
use coreslot_storage::store::{Collection, Deadline, Stores};
use coreslot_storage::types::value::Kind;
use coreslot_storage::types::zset::{Pair, Zset};

/// The sorted set commands by name.
pub const HANDLERS: &[(&str, Handler)] = &[
    ("bzmpop", pop::bzmpop),
    ("bzpopmax", pop::bzpopmax),
    ("bzpopmin", pop::bzpopmin),
    ("zadd", add::zadd),
    ("zcard", lookup::zcard),
    ("zcount", lookup::zcount),
    ("zdiff", combine::zdiff),
    ("zdiffstore", combine::zdiffstore),
    ("zincrby", add::zincrby),
    ("zinter", combine::zinter),
    ("zintercard", combine::zintercard),
    ("zinterstore", combine::zinterstore),
    ("zlexcount", lookup::zlexcount),
    ("zmpop", pop::zmpop),
    ("zmscore", lookup::zmscore),
    ("zpopmax", pop::zpopmax),
    ("zpopmin", pop::zpopmin),
    ("zrandmember", sample::zrandmember),
    ("zrange", range::zrange),
    ("zrangebylex", range::zrangebylex),
    ("zrangebyscore", range::zrangebyscore),
    ("zrangestore", range::zrangestore),
    ("zrank", lookup::zrank),
    ("zrem", remove::zrem),
    ("zremrangebylex", remove::zremrangebylex),
    ("zremrangebyrank", remove::zremrangebyrank),
    ("zremrangebyscore", remove::zremrangebyscore),
    ("zrevrange", range::zrevrange),
    ("zrevrangebylex", range::zrevrangebylex),
    ("zrevrangebyscore", range::zrevrangebyscore),
    ("zrevrank", lookup::zrevrank),
    ("zscan", sample::zscan),
    ("zscore", lookup::zscore),
    ("zunion", combine::zunion),
    ("zunionstore", combine::zunionstore),
];

/// Looks up a sorted set for writing. As in Redis, this does not count as a hit or a miss.
pub fn current<'s>(stores: &'s mut Stores, db: Db, key: &Key<'_>, now: u64) -> Result<Option<&'s Zset>, Error> {
    let store = stores.of(key.slot);
    match store.peek(db, key, now) {
        Some(handle) => Ok(Some(store.collection(handle)?)),
        None => Ok(None),
    }
}

/// Applies `change` to the sorted set at `key`, or returns `None` if the key is missing. `change` returns its result and
/// whether it modified the set.
fn edit<R>(
    exec: &mut Exec<'_>,
    key: &Key<'_>,
    change: impl FnOnce(&mut Zset) -> (R, bool),
) -> Result<Option<R>, Error> {
    let (db, now) = (exec.db, exec.now);
    Ok(exec.store(key.slot).edit(db, key, now, change)?)
}

/// Replicates a result as DEL and ZADD, for a command that a Redis 7.0 replica cannot execute.
pub fn replicate_result(exec: &mut Exec<'_>, key: &Key<'_>, zset: &Zset) {
    exec.replicate_as(&[b"DEL", key.bytes]);
    for (member, score) in zset.iter() {
        let (mut digits, mut text) = (coreslot_base::double::Buffer::new(), itoa::Buffer::new());
        exec.replicate_as(&[b"ZADD", key.bytes, digits.format(score), member.text(&mut text)]);
    }
}

/// Stores a command's result at `key`. An empty result deletes the key.
pub fn store_result(exec: &mut Exec<'_>, key: &Key<'_>, zset: Zset, event: &'static str) {
    let (db, now) = (exec.db, exec.now);
    if zset.is_empty() {
        if exec.kind_of(db, key).is_some() {
            remove_emptied(exec, key);
            exec.changed(1);
        }
        return;
    }
    exec.notify_replacing(key, Kind::Zset);
    exec.store(key.slot).set_object(db, key, zset.into_object(), Deadline::Clear, now);
    exec.signal_ready(key);
    exec.notify(Class::ZSET, event, key);
    exec.changed(1);
}

/// The layout of elements in a reply.
#[derive(Clone, Copy, PartialEq)]
pub enum Shape {
    /// An array of members.
    Members,
    /// An array of alternating members and scores.
    Flat,
    /// An array of pairs.
    Nested,
    /// Alternating members and scores, inside an array whose header the caller has written.
    Items,
}

impl Shape {
    /// Returns the layout for the WITHSCORES flag and the client's protocol version.
    pub fn of(with_scores: bool, reply: &Reply<'_>) -> Shape {
        match (with_scores, reply.proto()) {
            (false, _) => Shape::Members,
            (true, Proto::Resp2) => Shape::Flat,
            (true, Proto::Resp3) => Shape::Nested,
        }
    }

    /// Writes the array header for `count` elements, if the layout has one.
    pub fn begin(self, reply: &mut Reply<'_>, count: usize) {
        match self {
            Shape::Members | Shape::Nested => reply.array(count),
            Shape::Flat => reply.array(2 * count),
            Shape::Items => {}
        }
    }
}

/// Writes `pairs` in the layout `shape`, including the array header if the layout has one.
pub fn write_pairs<'z>(reply: &mut Reply<'_>, shape: Shape, pairs: impl ExactSizeIterator<Item = Pair<'z>>) {
    shape.begin(reply, pairs.len());
    pairs.for_each(|pair| write_pair(reply, shape, pair));
}

/// Writes one element.
fn write_pair(reply: &mut Reply<'_>, shape: Shape, (member, score): Pair<'_>) {
    if shape == Shape::Nested {
        reply.array(2);
    }
    write_entry(reply, member);
    if shape != Shape::Members {
        reply.double(score);
    }
}
