//! XINFO: introspection of streams, groups and consumers.

use super::{Done, write_array, write_entries, write_id};
use crate::collection;
use crate::exec::Exec;
use crate::help::{self as usage, syntax_error};
use coreslot_base::number::parse_i64;
use coreslot_resp::{Error, Reply};
use coreslot_storage::types::stream::{Group, Id, Idempotency, Stream};

const ALL: (Id, Id) = (Id::ZERO, Id::MAX);

/// Calls `write` with the stream at `args[2]` and the current time to build the reply. A missing key is an error.
fn reply_of(exec: &mut Exec<'_>, args: &[&[u8]], write: impl FnOnce(&Stream, u64, &mut Reply<'_>) -> Done) -> Done {
    let mut bytes = Vec::new();
    let proto = exec.reply.proto();
    let (key, now) = (exec.key(args[2]), exec.now);
    let Some(stream) = collection::read::<Stream>(exec.stores, exec.db, &key, now)? else {
        collection::missed(exec, &key);
        return Err(Error::NoSuchKey);
    };
    write(stream, now, &mut Reply::new(&mut bytes, proto))?;
    exec.reply.raw(&bytes);
    Ok(())
}

/// `XINFO STREAM key [FULL [COUNT count]]`
pub fn stream(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    reply_of(exec, args, |stream, now, reply| {
        let full = match &args[3..] {
            [] => None,
            [option] if option.eq_ignore_ascii_case(b"full") => Some(10),
            [option, count, number] if option.eq_ignore_ascii_case(b"full") && count.eq_ignore_ascii_case(b"count") => {
                let count = parse_i64(number).ok_or_else(|| Error::NotAnInteger)?;
                Some(usize::try_from(count).unwrap_or(10))
            }
            _ => return Err(syntax_error(args)),
        };
        let idempotency = stream.idempotency.as_deref().map(|state| idempotency_fields(state, now));
        reply.map(if full.is_some() { 9 } else { 10 } + idempotency.map_or(0, |fields| fields.len()));
        for (name, value) in [
            ("length", stream.len()),
            ("radix-tree-keys", stream.node_count() as u64),
            ("radix-tree-nodes", stream.node_count() as u64 + 1),
        ] {
            reply.bulk(name.as_bytes());
            reply.int(value as i64);
        }
        reply.bulk(b"last-generated-id");
        write_id(reply, stream.last_id);
        reply.bulk(b"max-deleted-entry-id");
        write_id(reply, stream.max_deleted_id);
        reply.bulk(b"entries-added");
        reply.int(stream.entries_added as i64);
        reply.bulk(b"recorded-first-entry-id");
        write_id(reply, stream.first_id());
        for (name, value) in idempotency.into_iter().flatten() {
            reply.bulk(name.as_bytes());
            reply.int(value as i64);
        }
        match full {
            None => write_summary(stream, reply),
            Some(count) => write_full(stream, count, reply),
        }
        Ok(())
    })
}

fn idempotency_fields(state: &Idempotency, now: u64) -> [(&'static str, u64); 6] {
    let (producers, iids) = state.tracked(now);
    [
        ("idmp-duration", state.limits().seconds),
        ("idmp-maxsize", state.limits().max_size),
        ("pids-tracked", producers as u64),
        ("iids-tracked", iids as u64),
        ("iids-added", state.added),
        ("iids-duplicates", state.duplicates),
    ]
}

fn write_summary(stream: &Stream, reply: &mut Reply<'_>) {
    reply.bulk(b"groups");
    reply.int(stream.groups.len() as i64);
    for (name, reverse) in [("first-entry", false), ("last-entry", true)] {
        reply.bulk(name.as_bytes());
        if write_entries(reply, stream, ALL, 1, reverse) == 0 {
            reply.null();
        }
    }
}

fn write_full(stream: &Stream, count: usize, reply: &mut Reply<'_>) {
    let limit = if count == 0 { usize::MAX } else { count };
    reply.bulk(b"entries");
    write_array(reply, stream, ALL, count, false);
    reply.bulk(b"groups");
    reply.array(stream.groups.len());
    for (name, group) in stream.groups.iter() {
        reply.map(7);
        reply.bulk(b"name");
        reply.bulk(name);
        write_progress(stream, group, reply);
        reply.bulk(b"pel-count");
        reply.int(group.pending().len() as i64);
        reply.bulk(b"pending");
        reply.array(group.pending().len().min(limit));
        for (id, pending) in group.pending().iter().take(limit) {
            reply.array(4);
            write_id(reply, *id);
            reply.bulk(&group.consumer(pending.consumer).name);
            reply.int(pending.delivered as i64);
            reply.int(pending.count as i64);
        }
        reply.bulk(b"consumers");
        reply.array(group.consumers().len());
        for consumer in group.consumers() {
            reply.map(5);
            reply.bulk(b"name");
            reply.bulk(&consumer.name);
            reply.bulk(b"seen-time");
            reply.int(consumer.seen as i64);
            reply.bulk(b"active-time");
            reply.int(consumer.active.map_or(-1, |time| time as i64));
            reply.bulk(b"pel-count");
            reply.int(consumer.pending.len() as i64);
            reply.bulk(b"pending");
            reply.array(consumer.pending.len().min(limit));
            for id in consumer.pending.keys(..).take(limit) {
                let pending = group.pending().get(id);
                reply.array(3);
                write_id(reply, *id);
                reply.int(pending.map_or(0, |pending| pending.delivered) as i64);
                reply.int(pending.map_or(0, |pending| pending.count) as i64);
            }
        }
    }
}

/// Writes a group's `last-delivered-id`, `entries-read` and `lag`.
fn write_progress(stream: &Stream, group: &Group, reply: &mut Reply<'_>) {
    reply.bulk(b"last-delivered-id");
    write_id(reply, group.last_id);
    reply.bulk(b"entries-read");
    match group.entries_read {
        Some(read) => reply.int(read as i64),
        None => reply.null(),
    }
    reply.bulk(b"lag");
    match stream.lag(group) {
        Some(lag) => reply.int(lag),
        None => reply.null(),
    }
}

/// `XINFO GROUPS key`
pub fn groups(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    reply_of(exec, args, |stream, _, reply| {
        reply.array(stream.groups.len());
        for (name, group) in stream.groups.iter() {
            reply.map(6);
            reply.bulk(b"name");
            reply.bulk(name);
            reply.bulk(b"consumers");
            reply.int(group.consumers().len() as i64);
            reply.bulk(b"pending");
            reply.int(group.pending().len() as i64);
            write_progress(stream, group, reply);
        }
        Ok(())
    })
}

/// `XINFO CONSUMERS key group`
pub fn consumers(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    reply_of(exec, args, |stream, now, reply| {
        let group = stream.groups.get(args[3]).ok_or_else(|| {
            Error::Bytes([b"NOGROUP No such consumer group '", args[3], b"' for key name '", args[2], b"'"].concat())
        })?;
        reply.array(group.consumers().len());
        for consumer in group.consumers() {
            reply.map(4);
            reply.bulk(b"name");
            reply.bulk(&consumer.name);
            reply.bulk(b"pending");
            reply.int(consumer.pending.len() as i64);
            reply.bulk(b"idle");
            reply.int(now.saturating_sub(consumer.seen) as i64);
            reply.bulk(b"inactive");
            reply.int(consumer.active.map_or(-1, |time| now.saturating_sub(time) as i64));
        }
        Ok(())
    })
}

/// `XINFO HELP`
pub fn help(exec: &mut Exec<'_>, _: &[&[u8]]) -> Done {
    usage::write(&mut exec.reply, "XINFO", HELP);
    Ok(())
}

const HELP: &[&str] = &[
    "CONSUMERS <key> <groupname>",
    "    Show consumers of <groupname>.",
    "GROUPS <key>",
    "    Show the stream consumer groups.",
    "STREAM <key> [FULL [COUNT <count>]",
    "    Show information about the stream.",
];
