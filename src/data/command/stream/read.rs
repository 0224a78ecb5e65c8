//! XREAD and XREADGROUP: read new stream entries, optionally blocking until they arrive.

use super::{
    Claimed, Done, args, consumer_created, edit_metadata, pending_changed, replicate_group, write_array,
    write_contents, write_entry, write_id,
};
use crate::exec::{Block, Exec, TimeoutReply};
use crate::spec::options::{Parsed, XreadOption};
use crate::{collection, timeout};
use coreslot_base::number::parse_i64;
use coreslot_resp::{Error, Proto, Reply};
use coreslot_storage::types::stream::{ConsumerNumber, Group, Id, Pending, Stream, View};
use smallvec::SmallVec;
use std::ops::ControlFlow;

/// The position at which a read starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum From {
    /// The entries after this ID. XREADGROUP reads only the consumer's pending entries.
    After(Id),
    /// `>`: the entries not yet delivered to any consumer in the group.
    New,
}

struct Options<'a> {
    /// The deadline of BLOCK. `Some(None)` blocks forever.
    block: Option<Option<u64>>,
    /// COUNT, or 0 for no limit.
    count: usize,
    group: Option<(&'a [u8], &'a [u8])>,
    no_ack: bool,
    /// CLAIM: first deliver the pending entries that have been idle for this many milliseconds.
    claim: Option<u64>,
    /// The argument index of the first key. The keys are followed by one ID each.
    first_key: usize,
}

impl<'a> Options<'a> {
    fn parse(args: &[&'a [u8]], is_xreadgroup: bool, now: u64) -> Result<Options<'a>, Error> {
        let mut options = Options { block: None, count: 0, group: None, no_ack: false, claim: None, first_key: 0 };
        for parsed in XreadOption::scan(args) {
            let Parsed { option, index, values } = parsed?;
            let number = || parse_i64(values[0]).ok_or_else(|| Error::NotAnInteger);
            match option {
                XreadOption::Group | XreadOption::Claim | XreadOption::NoAck if !is_xreadgroup => {
                    let name = String::from_utf8_lossy(args[index - 1]).to_uppercase();
                    return Err(Error::new(format!(
                        "ERR The {name} option is only supported by XREADGROUP. You called XREAD instead."
                    )));
                }
                XreadOption::Group => options.group = Some((values[0], values[1])),
                XreadOption::Claim => {
                    let idle = u64::try_from(number()?)
                        .map_err(|_| Error::new("ERR min-idle-time must be a positive integer"));
                    options.claim = Some(idle?);
                }
                XreadOption::NoAck => options.no_ack = true,
                XreadOption::Block => options.block = Some(timeout::in_milliseconds(values[0], now)?),
                XreadOption::Count => options.count = number()?.max(0) as usize,
                XreadOption::Streams if values.is_empty() => return Err(Error::Syntax),
                XreadOption::Streams if values.len().is_multiple_of(2) => options.first_key = index,
                XreadOption::Streams => {
                    return Err(Error::new(
                        "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.",
                    ));
                }
            }
        }
        if options.first_key == 0 {
            return Err(Error::Syntax);
        }
        if is_xreadgroup && options.group.is_none() {
            return Err(Error::new("ERR Missing GROUP option for XREADGROUP"));
        }
        Ok(options)
    }
}

/// `XREAD [COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]`
pub fn xread(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    read(exec, args, false)
}

/// `XREADGROUP GROUP group consumer [COUNT count] [BLOCK milliseconds] [CLAIM min-idle-time] [NOACK] STREAMS key [key ...]
/// id [id ...]`
pub fn xreadgroup(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    read(exec, args, true)
}

fn read(exec: &mut Exec<'_>, args: &[&[u8]], is_xreadgroup: bool) -> Done {
    let options = Options::parse(args, is_xreadgroup, exec.now)?;
    let (keys, ids) = args[options.first_key..].split_at((args.len() - options.first_key) / 2);
    // XREADGROUP fails instead if its stream is gone.
    if !is_xreadgroup && collection::is_spurious_wakeup::<Stream>(exec) {
        exec.block(Block::on(keys, options.block.flatten(), TimeoutReply::NullArray));
        return Ok(());
    }
    let mut starts = SmallVec::<[From; 4]>::new();
    for (key, id) in keys.iter().zip(ids) {
        starts.push(start(exec, &options, key, id)?);
    }
    let (mut served, position) = (0, exec.reply.position());
    let mut retry_at = options.claim.map(|_| u64::MAX);
    for (key, start) in keys.iter().zip(&starts) {
        match options.group {
            None => served += usize::from(serve(exec, &options, key, *start)?),
            Some(names) => match serve_group(exec, &options, key, names, *start)? {
                GroupRead::Served(_) => served += 1,
                GroupRead::Empty { claimable_at } => retry_at = retry_at.map(|time| time.min(claimable_at)),
            },
        }
    }
    if served > 0 {
        exec.reply.insert_at(position, |reply| match reply.proto() {
            Proto::Resp2 => reply.array(served),
            Proto::Resp3 => reply.map(served),
        });
        return Ok(());
    }
    match options.block {
        Some(deadline) if exec.may_block => {
            // Replace `$` and `+` with concrete IDs, so that the retry sees the entries added while blocked.
            let mut again: Vec<Box<[u8]>> = args.iter().map(|arg| Box::from(*arg)).collect();
            let first_id = options.first_key + keys.len();
            for (index, start) in starts.iter().enumerate() {
                if let (From::After(id), b"$" | b"+") = (start, ids[index]) {
                    again[first_id + index] = id.to_string().into_bytes().into();
                }
            }
            let block = Block::on(keys, deadline, TimeoutReply::NullArray);
            let claim = options.claim.unwrap_or(u64::MAX).to_le_bytes();
            let cohort = options.group.map(|(group, _)| [&claim[..], group].concat().into());
            exec.block(Block { again: Some(again), cohort, on_deletion: is_xreadgroup, retry_at, ..block });
        }
        _ => exec.reply.null_array(),
    }
    Ok(())
}

/// Resolves the ID argument of one stream to a start position.
fn start(exec: &mut Exec<'_>, options: &Options<'_>, bytes: &[u8], id: &[u8]) -> Result<From, Error> {
    let key = exec.key(bytes);
    let woken = exec.woken.is_some();
    let stream = match collection::read::<Stream>(exec.stores, exec.db, &key, exec.now) {
        Ok(None) => {
            collection::missed(exec, &key);
            None
        }
        stream => stream?,
    };
    if let Some((group, _)) = options.group
        && woken
        && stream.is_some_and(|stream| !stream.groups.contains_key(group))
    {
        return Err(Error::new("NOGROUP the consumer group this client was blocked on no longer exists"));
    }
    if let Some((group, _)) = options.group
        && stream.is_none_or(|stream| !stream.groups.contains_key(group))
    {
        return Err(Error::Bytes(
            [b"NOGROUP No such key '", bytes, b"' or consumer group '", group, b"' in XREADGROUP with GROUP option"]
                .concat(),
        ));
    }
    match id {
        b"$" if options.group.is_some() => Err(Error::new(
            "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer \
             by specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty \
             result set.",
        )),
        b"$" => Ok(From::After(stream.map_or(Id::ZERO, |stream| stream.last_id))),
        b"+" if options.group.is_some() => Err(Error::new(
            "ERR The + ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer \
             by specifying a proper ID, or use the > ID to get new messages. The + ID would just return an empty \
             result set.",
        )),
        // Start at the last entry or, if the stream is empty, at the next entry added.
        b"+" => {
            let before = stream.map(|stream| stream.last_entry_id().and_then(Id::previous).unwrap_or(stream.last_id));
            Ok(From::After(before.unwrap_or(Id::ZERO)))
        }
        b">" if options.group.is_none() => Err(Error::new(
            "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
        )),
        b">" => Ok(From::New),
        id => Ok(From::After(args::id(id, 0)?)),
    }
}

/// Writes the stream name that precedes its entries.
fn write_header(reply: &mut Reply<'_>, key: &[u8]) {
    if reply.proto() == Proto::Resp2 {
        reply.array(2);
    }
    reply.bulk(key);
}

/// Writes XREAD's entries for one stream. Returns whether there were any.
fn serve(exec: &mut Exec<'_>, options: &Options<'_>, bytes: &[u8], start: From) -> Result<bool, Error> {
    let key = exec.key(bytes);
    let stream = match collection::read::<Stream>(exec.stores, exec.db, &key, exec.now) {
        // `start()` has already emitted the `keymiss` event. Emit it again to match Redis, which also looks up each key twice.
        Ok(None) => {
            collection::missed(exec, &key);
            None
        }
        stream => stream?,
    };
    let From::After(id) = start else { return Ok(false) };
    let (Some(stream), Some(first)) = (stream, id.next()) else { return Ok(false) };
    if stream.last_entry_id().is_none_or(|last| last <= id) {
        return Ok(false);
    }
    write_header(&mut exec.reply, bytes);
    write_array(&mut exec.reply, stream, (first, Id::MAX), options.count, false);
    Ok(true)
}

/// What XREADGROUP found in one stream.
enum GroupRead {
    Served(Delivery),
    /// There is nothing to deliver. `claimable_at` is when the first pending entry reaches CLAIM's idle time, or `u64::MAX` if
    /// none will.
    Empty {
        claimable_at: u64,
    },
}

/// Writes XREADGROUP's entries for one stream.
fn serve_group(
    exec: &mut Exec<'_>,
    options: &Options<'_>,
    bytes: &[u8],
    (name, consumer): (&[u8], &[u8]),
    start: From,
) -> Result<GroupRead, Error> {
    let (key, now, woken) = (exec.key(bytes), exec.unix_ms(), exec.woken.is_some());
    // Redis looks each key up a second time.
    exec.store(key.slot).stats.hits += 1;
    let read = edit_metadata(exec, &key, |stream, reply| {
        // Move the groups out, so that one can be modified while the stream is borrowed.
        let mut groups = std::mem::take(&mut stream.groups);
        let read = groups.get_mut(name).map(|group| {
            let claimable_at =
                options.claim.and_then(|idle| claimable(stream, group, idle).next()).map_or(u64::MAX, |(time, _)| time);
            if start == From::New
                && claimable_at > now
                && stream.last_entry_id().is_none_or(|last| last <= group.last_id)
            {
                // CLAIM is also retried just to reset its timer, which must not recreate a consumer that was deleted meanwhile.
                let may_create = !woken || options.claim.is_none();
                return (GroupRead::Empty { claimable_at }, may_create && group.consumer_named(consumer, now).1);
            }
            let (consumer, created) = group.consumer_named(consumer, now);
            write_header(reply, bytes);
            let delivery = match start {
                From::New => deliver(stream, group, consumer, options, now, reply),
                From::After(id) => history(stream, group, consumer, id, options.count, now, reply),
            };
            (GroupRead::Served(delivery), created)
        });
        stream.groups = groups;
        let changed = matches!(read, Some((GroupRead::Served(_), _) | (_, true)));
        (read, changed)
    })?;
    let (read, created) = read.flatten().ok_or_else(|| super::no_group(bytes, name))?;
    if created {
        consumer_created(exec, &key, name, consumer);
    }
    if let GroupRead::Served(delivery) = &read {
        pending_changed(exec, &key, name, &delivery.claimed);
        if let Some((last, read)) = delivery.new_position {
            replicate_group(exec, bytes, name, last, read);
        }
    }
    Ok(read)
}

/// The effects of a delivery that must be replicated.
#[derive(Default)]
struct Delivery {
    claimed: Vec<Claimed>,
    /// The group's last delivered ID and read counter after a read of new entries. On Redis and Valkey, XCLAIM does not
    /// advance the counter.
    new_position: Option<(Id, Option<u64>)>,
}

/// Returns `(time, id)` for each pending entry that is still in the stream, earliest first. `time` is when the entry will have
/// been idle for `min_idle` ms.
fn claimable(stream: &Stream, group: &mut Group, min_idle: u64) -> impl Iterator<Item = (u64, Id)> {
    group
        .by_delivery()
        .filter(|(_, id)| stream.has(*id))
        .map(move |(delivered, id)| (delivered.saturating_add(min_idle), id))
}

/// Writes an entry in the CLAIM format, which adds its idle time and previous delivery count.
fn write_claimed(reply: &mut Reply<'_>, view: &View<'_>, idle: u64, count: u64) {
    reply.array(4);
    write_contents(reply, view);
    reply.int(idle as i64);
    reply.int(count as i64);
}

/// Delivers up to `max_count` pending entries that have been idle for at least `min_idle` ms, longest idle first. Returns the
/// number delivered.
fn deliver_idle(
    stream: &Stream,
    group: &mut Group,
    consumer: ConsumerNumber,
    (min_idle, max_count): (u64, usize),
    now: u64,
    (delivery, reply): (&mut Delivery, &mut Reply<'_>),
) -> usize {
    let entries: Vec<_> =
        claimable(stream, group, min_idle).take_while(|(time, _)| *time <= now).take(max_count).collect();
    for &(_, id) in &entries {
        let Pending { delivered, count, .. } = group.pending()[&id];
        stream.each(id, id, false, |view| {
            write_claimed(reply, &view, now.saturating_sub(delivered), count);
            ControlFlow::Break(())
        });
        group.give(id, Pending { consumer, delivered: now, count: Pending::once_more(count) });
        delivery.claimed.extend(Claimed::of(group, id));
    }
    entries.len()
}

/// Delivers idle pending entries if CLAIM is given, then new entries.
fn deliver(
    stream: &Stream,
    group: &mut Group,
    consumer: ConsumerNumber,
    options: &Options<'_>,
    now: u64,
    reply: &mut Reply<'_>,
) -> Delivery {
    let mut delivery = Delivery::default();
    let max_count = if options.count == 0 { usize::MAX } else { options.count };
    let position = reply.position();
    let reclaimed = options.claim.map_or(0, |min_idle| {
        deliver_idle(stream, group, consumer, (min_idle, max_count), now, (&mut delivery, reply))
    });
    let mut ids = SmallVec::<[Id; 8]>::new();
    if let Some(from) = group.last_id.next().filter(|_| reclaimed < max_count) {
        stream.each(from, Id::MAX, false, |view| {
            match options.claim {
                Some(_) => write_claimed(reply, &view, 0, 0),
                None => write_entry(reply, &view),
            }
            ids.push(view.id);
            if reclaimed + ids.len() == max_count { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
    }
    let written = reclaimed + ids.len();
    let has_new_entries = !ids.is_empty();
    for id in ids {
        group.entries_read = stream.entries_read(group, id);
        group.last_id = id;
        if !options.no_ack {
            group.give(id, Pending { consumer, delivered: now, count: 1 });
            delivery.claimed.extend(Claimed::of(group, id));
        }
    }
    if !delivery.claimed.is_empty() {
        group.set_active(consumer, Some(now));
    }
    if has_new_entries {
        delivery.new_position = Some((group.last_id, group.entries_read));
    }
    reply.insert_at(position, |reply| reply.array(written));
    delivery
}

/// Redelivers the consumer's pending entries after `id`.
fn history(
    stream: &Stream,
    group: &mut Group,
    consumer: ConsumerNumber,
    id: Id,
    count: usize,
    now: u64,
    reply: &mut Reply<'_>,
) -> Delivery {
    let mut delivery = Delivery::default();
    let max_count = if count == 0 { usize::MAX } else { count };
    let from = id.next().unwrap_or(Id::MAX);
    let ids: Vec<Id> = group.consumer(consumer).pending.keys(from..).take(max_count).copied().collect();
    reply.array(ids.len());
    for id in ids {
        let mut found = false;
        stream.each(id, id, false, |view| {
            write_entry(reply, &view);
            found = true;
            ControlFlow::Break(())
        });
        if !found {
            // The entry was deleted from the stream but is still pending, so reply with its ID and null fields.
            reply.array(2);
            write_id(reply, id);
            reply.null_array();
        } else {
            let count = Pending::once_more(group.pending()[&id].count);
            group.give(id, Pending { consumer, delivered: now, count });
            delivery.claimed.extend(Claimed::of(group, id));
        }
    }
    delivery
}
