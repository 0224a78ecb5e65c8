//! The stream commands. They run on the core that owns the key's slot.

pub mod add;
pub mod args;
pub mod claim;
pub mod group;
pub mod idempotency;
pub mod info;
pub mod pending;
pub mod range;
pub mod read;
pub mod references;
pub mod release;
pub mod trim;

#[cfg(test)]
mod tests;

use crate::exec::{Exec, Handler};
use coreslot_base::notify::Class;
use coreslot_resp::{Error, Reply};
use coreslot_storage::key::Key;
use coreslot_storage::types::stream::{Group, Id, Stream, View};
use smallvec::SmallVec;
use std::ops::ControlFlow;

/// The stream commands by name.
pub const HANDLERS: &[(&str, Handler)] = &[
    ("xack", pending::xack),
    ("xackdel", references::xackdel),
    ("xadd", add::xadd),
    ("xautoclaim", claim::xautoclaim),
    ("xcfgset", idempotency::xcfgset),
    ("xclaim", claim::xclaim),
    ("xdel", trim::xdel),
    ("xdelex", references::xdelex),
    ("xgroup|create", group::create),
    ("xgroup|createconsumer", group::create_consumer),
    ("xgroup|delconsumer", group::delete_consumer),
    ("xgroup|destroy", group::destroy),
    ("xgroup|help", group::help),
    ("xgroup|setid", group::set_id),
    ("xidmprecord", idempotency::xidmprecord),
    ("xinfo|consumers", info::consumers),
    ("xinfo|groups", info::groups),
    ("xinfo|help", info::help),
    ("xinfo|stream", info::stream),
    ("xlen", range::xlen),
    ("xnack", release::xnack),
    ("xpending", pending::xpending),
    ("xrange", range::xrange),
    ("xread", read::xread),
    ("xreadgroup", read::xreadgroup),
    ("xrevrange", range::xrevrange),
    ("xsetid", trim::xsetid),
    ("xtrim", trim::xtrim),
];

type Done = Result<(), Error>;

/// Applies `edit` to the stream at `key`, or returns `None` if the key is missing. `edit` returns its result and whether
/// it modified the stream.
fn edit<R>(
    exec: &mut Exec<'_>,
    key: &Key<'_>,
    edit: impl FnOnce(&mut Stream, &mut Reply<'_>) -> (R, bool),
) -> Result<Option<R>, Error> {
    let (db, now, reply) = (exec.db, exec.now, &mut exec.reply);
    Ok(exec.stores.of(key.slot).edit(db, key, now, |stream: &mut Stream| edit(stream, reply))?)
}

/// Like [`edit`], for a change that leaves the entries alone, such as one to a consumer group. As in Redis, WATCH and client
/// tracking ignore it.
fn edit_metadata<R>(
    exec: &mut Exec<'_>,
    key: &Key<'_>,
    edit: impl FnOnce(&mut Stream, &mut Reply<'_>) -> (R, bool),
) -> Result<Option<R>, Error> {
    let (db, now, reply) = (exec.db, exec.now, &mut exec.reply);
    Ok(exec.stores.of(key.slot).quietly(|store| store.edit(db, key, now, |stream: &mut Stream| edit(stream, reply)))?)
}

/// Counts a keyspace hit or miss for a write command that Redis looks up as a read. The edit updates the access clock.
fn count_lookup(exec: &mut Exec<'_>, key: &Key<'_>) {
    let store = exec.stores.of(key.slot);
    if store.peek(exec.db, key, exec.now).is_some() {
        store.stats.hits += 1;
    } else {
        store.stats.misses += 1;
        crate::collection::missed(exec, key);
    }
}

/// Writes an ID as a bulk string.
fn write_id(reply: &mut Reply<'_>, id: Id) {
    reply.bulk(id.text().as_bytes());
}

/// Writes an entry: its ID and an array of alternating fields and values.
fn write_entry(reply: &mut Reply<'_>, view: &View<'_>) {
    reply.array(2);
    write_contents(reply, view);
}

fn write_contents(reply: &mut Reply<'_>, view: &View<'_>) {
    write_id(reply, view.id);
    reply.array(view.fields * 2);
    let mut buffer = itoa::Buffer::new();
    view.texts().for_each(|text| reply.bulk(text.text(&mut buffer)));
}

/// Writes up to `count` entries (0 for all) from `start` to `end`, without an array header. Returns the number written.
fn write_entries(reply: &mut Reply<'_>, stream: &Stream, (start, end): (Id, Id), count: usize, reverse: bool) -> usize {
    let mut written = 0;
    stream.each(start, end, reverse, |view| {
        write_entry(reply, &view);
        written += 1;
        if written == count { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    written
}

/// Like `write_entries`, but with an array header.
fn write_array(reply: &mut Reply<'_>, stream: &Stream, range: (Id, Id), count: usize, reverse: bool) {
    let start = reply.position();
    let written = write_entries(reply, stream, range, count, reverse);
    reply.insert_at(start, |reply| reply.array(written));
}

/// Returns the NOGROUP error for a missing key or group.
fn no_group(key: &[u8], group: &[u8]) -> Error {
    Error::Bytes([b"NOGROUP No such key '", key, b"' or consumer group '", group, b"'"].concat())
}

/// Emits the event for an implicitly created consumer, and replicates its creation.
fn consumer_created(exec: &mut Exec<'_>, key: &Key<'_>, group: &[u8], consumer: &[u8]) {
    exec.notify(Class::STREAM, "xgroup-createconsumer", key);
    exec.changed(1);
    exec.replicate_as(&[b"XGROUP", b"CREATECONSUMER", key.bytes, group, consumer]);
}

/// Replicates changed pending entries, and wakes the clients blocked in XREADGROUP with CLAIM, so that they recompute when an
/// entry will have been idle for long enough.
fn pending_changed(exec: &mut Exec<'_>, key: &Key<'_>, group: &[u8], claims: &[Claimed]) {
    claims.iter().for_each(|claim| replicate_claim(exec, key.bytes, group, claim));
    // The key that woke this command needs no signal: the other clients blocked on it are retried anyway.
    if !claims.is_empty() && exec.woken != Some(key.bytes) {
        exec.stores.of(key.slot).mark_ready_if_timed(exec.db, key);
    }
}

/// Replicates the state of a pending entry as XCLAIM.
fn replicate_claim(exec: &mut Exec<'_>, key: &[u8], name: &[u8], claim: &Claimed) {
    exec.changed(1);
    let (id, last) = (claim.id.text(), claim.last_id.text());
    let (mut time, mut count) = (itoa::Buffer::new(), itoa::Buffer::new());
    let (time, count) = (time.format(claim.delivered), count.format(claim.count));
    exec.replicate_as(&[
        b"XCLAIM",
        key,
        name,
        &claim.consumer,
        b"0",
        id.as_bytes(),
        b"TIME",
        time.as_bytes(),
        b"RETRYCOUNT",
        count.as_bytes(),
        b"FORCE",
        b"JUSTID",
        b"LASTID",
        last.as_bytes(),
    ]);
}

/// Replicates a group's last delivered ID and read counter as XGROUP SETID.
fn replicate_group(exec: &mut Exec<'_>, key: &[u8], name: &[u8], last_id: Id, read: Option<u64>) {
    exec.changed(1);
    let read = read.map_or("-1".to_owned(), |read| read.to_string());
    let last = last_id.text();
    exec.replicate_as(&[b"XGROUP", b"SETID", key, name, last.as_bytes(), b"ENTRIESREAD", read.as_bytes()]);
}

/// The state of a pending entry, captured for replication.
struct Claimed {
    id: Id,
    consumer: SmallVec<[u8; 24]>,
    delivered: u64,
    count: u64,
    last_id: Id,
}

impl Claimed {
    /// Captures the state of `id`, or returns `None` if it is not pending.
    fn of(group: &Group, id: Id) -> Option<Claimed> {
        let pending = group.pending().get(&id)?;
        let consumer = SmallVec::from_slice(&group.consumer(pending.consumer).name);
        Some(Claimed { id, consumer, delivered: pending.delivered, count: pending.count, last_id: group.last_id })
    }
}
