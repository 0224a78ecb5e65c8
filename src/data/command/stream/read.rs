//! XREAD and XREADGROUP: what is new in streams, now or once there is something.

use super::{
    Claimed, Done, args, edit, replicate_claim, replicate_group, write_array, write_contents, write_entry, write_id,
};
use crate::base::notify::Class;
use crate::base::number::parse_i64;
use crate::data::command::spec::options::{Parsed, XreadOption};
use crate::data::command::{collection, timeout};
use crate::data::exec::{Block, Exec, TimeoutReply};
use crate::data::types::stream::{ConsumerNumber, Group, Id, Pending, Stream, View};
use crate::resp::{Error, Proto, Reply};
use smallvec::SmallVec;
use std::ops::ControlFlow;

/// Entries of each stream that a command gets which has waited and named no COUNT. Source: Redis 7.0
/// `XREAD_BLOCKED_DEFAULT_COUNT`.
const COUNT_AFTER_WAIT: usize = 1000;

/// From where a stream is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum From {
    /// After this id; of a group: what its consumer has already, after this id.
    After(Id),
    /// `>`: what the group has given to nobody yet.
    New,
}

struct Options<'a> {
    /// BLOCK, and until when.
    block: Option<Option<u64>>,
    /// 0: all.
    count: usize,
    group: Option<(&'a [u8], &'a [u8])>,
    no_ack: bool,
    /// CLAIM: what others have had for so many milliseconds comes first.
    claim: Option<u64>,
    /// Where the keys begin; as many ids follow as there are keys.
    first_key: usize,
}

impl<'a> Options<'a> {
    fn parse(args: &[&'a [u8]], of_group: bool, now: u64) -> Result<Options<'a>, Error> {
        let mut options = Options { block: None, count: 0, group: None, no_ack: false, claim: None, first_key: 0 };
        for parsed in XreadOption::scan(args) {
            let Parsed { option, index, values } = parsed?;
            let number = || parse_i64(values[0]).map(|number| number.max(0)).ok_or(Error::NotAnInteger);
            match option {
                XreadOption::Group | XreadOption::Claim | XreadOption::NoAck if !of_group => {
                    let name = String::from_utf8_lossy(args[index - 1]).to_uppercase();
                    return Err(Error::new(format!(
                        "ERR The {name} option is only supported by XREADGROUP. You called XREAD instead."
                    )));
                }
                XreadOption::Group => options.group = Some((values[0], values[1])),
                XreadOption::Claim => options.claim = Some(number()? as u64),
                XreadOption::NoAck => options.no_ack = true,
                XreadOption::Block => options.block = Some(timeout::in_milliseconds(values[0], now)?),
                XreadOption::Count => options.count = number()? as usize,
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
        if of_group && options.group.is_none() {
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

fn read(exec: &mut Exec<'_>, args: &[&[u8]], of_group: bool) -> Done {
    let mut options = Options::parse(args, of_group, exec.now)?;
    if exec.woken.is_some() && options.count == 0 {
        options.count = COUNT_AFTER_WAIT;
    }
    let (keys, ids) = args[options.first_key..].split_at((args.len() - options.first_key) / 2);
    let mut starts = SmallVec::<[From; 4]>::new();
    for (key, id) in keys.iter().zip(ids) {
        starts.push(if exec.looks_at(key) { start(exec, &options, key, id)? } else { From::New });
    }
    let (mut served, position) = (0, exec.reply.position());
    for (key, start) in keys.iter().zip(&starts) {
        if exec.looks_at(key) && serve(exec, &options, key, *start)? {
            served += 1;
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
            // `$` means the last entry of now, not of when it runs again.
            let mut again: Vec<Box<[u8]>> = args.iter().map(|arg| Box::from(*arg)).collect();
            let first_id = options.first_key + keys.len();
            for (place, start) in starts.iter().enumerate() {
                if let (From::After(id), b"$") = (start, ids[place]) {
                    again[first_id + place] = id.to_string().into_bytes().into();
                }
            }
            let block = Block::on(keys, deadline, TimeoutReply::NullArray);
            exec.block(Block { again: Some(again), on_deletion: of_group, ..block });
        }
        _ => exec.reply.null_array(),
    }
    Ok(())
}

/// From where to read one stream.
fn start(exec: &mut Exec<'_>, options: &Options<'_>, bytes: &[u8], id: &[u8]) -> Result<From, Error> {
    let key = exec.key(bytes);
    let woken = exec.woken.is_some();
    let stream = match collection::read::<Stream>(exec.stores, exec.db, &key, exec.now) {
        // A command that waits does not mind what else comes to lie there.
        Err(Error::WrongType) if woken => None,
        stream => stream?,
    };
    if woken && options.group.is_some() && stream.is_none() {
        return Err(Error::new("UNBLOCKED the stream key no longer exists"));
    }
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
        // The last entry; of a stream that has none, the next.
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

/// Replies what there is to tell of one stream. Returns whether there is anything.
fn serve(exec: &mut Exec<'_>, options: &Options<'_>, bytes: &[u8], start: From) -> Result<bool, Error> {
    let key = exec.key(bytes);
    let header = |reply: &mut Reply<'_>| {
        if reply.proto() == Proto::Resp2 {
            reply.array(2);
        }
        reply.bulk(bytes);
    };
    let Some((group, consumer)) = options.group else {
        let stream = match collection::read::<Stream>(exec.stores, exec.db, &key, exec.now) {
            Err(Error::WrongType) if exec.woken.is_some() => None,
            stream => stream?,
        };
        let From::After(id) = start else { return Ok(false) };
        let (Some(stream), Some(first)) = (stream, id.next()) else { return Ok(false) };
        if stream.last_entry_id().is_none_or(|last| last <= id) {
            return Ok(false);
        }
        header(&mut exec.reply);
        write_array(&mut exec.reply, stream, (first, Id::MAX), options.count, false);
        return Ok(true);
    };
    let (now, no_ack) = (exec.now, options.no_ack);
    let read = edit(exec, &key, |stream, reply| {
        let something = match (start, stream.groups.get(group)) {
            (From::After(_), Some(_)) => true,
            (From::New, Some(group)) => {
                let is_there = |&(_, id): &(u64, Id)| stream.has(id);
                stream.last_entry_id().is_some_and(|last| last > group.last_id)
                    || options.claim.is_some_and(|least| idle(group, least, now).any(|entry| is_there(&entry)))
            }
            (_, None) => false,
        };
        if !something {
            return (None, false);
        }
        header(reply);
        // The group is changed while the entries are read.
        let mut groups = std::mem::take(&mut stream.groups);
        let given = groups.get_mut(group).map(|group| match start {
            From::New => give(stream, group, consumer, options, now, reply),
            From::After(id) => history(stream, group, consumer, id, options.count, now, reply),
        });
        stream.groups = groups;
        (given, true)
    })?;
    let Some(given) = read.flatten() else { return Ok(false) };
    if given.created {
        exec.notify(Class::STREAM, "xgroup-createconsumer", &key);
        if no_ack {
            exec.changed(1);
            exec.replicate_as(&[b"XGROUP", b"CREATECONSUMER", bytes, group, consumer]);
        }
    }
    given.claimed.iter().for_each(|claimed| replicate_claim(exec, bytes, group, claimed));
    if let Some((last, read)) = given.moved {
        replicate_group(exec, bytes, group, last, read);
    }
    Ok(true)
}

/// What a consumer was given.
#[derive(Default)]
struct Given {
    /// Whether the consumer is new.
    created: bool,
    claimed: Vec<Claimed>,
    /// How far the group has come, if nothing else tells it.
    moved: Option<(Id, Option<u64>)>,
}

/// Returns the pending entries that nobody has touched for `least` milliseconds, each behind the time it was last given.
fn idle(group: &Group, least: u64, now: u64) -> impl Iterator<Item = (u64, Id)> {
    let entries = group.pending().iter();
    entries.filter(move |(_, it)| now.saturating_sub(it.delivered) >= least).map(|(id, it)| (it.delivered, *id))
}

/// Replies an entry as CLAIM wants it: with how long ago, and how often, it was given before.
fn write_given(reply: &mut Reply<'_>, view: &View<'_>, idle: u64, count: u64) {
    reply.array(4);
    write_contents(reply, view);
    reply.int(idle as i64);
    reply.int(count as i64);
}

/// Gives at most `most` entries that are idle, the longest idle one first. Returns how many it gave.
fn give_idle(
    stream: &Stream,
    group: &mut Group,
    consumer: ConsumerNumber,
    (least, most): (u64, usize),
    now: u64,
    (given, reply): (&mut Given, &mut Reply<'_>),
) -> usize {
    let mut entries: Vec<(u64, Id)> = idle(group, least, now).collect();
    entries.sort_unstable();
    let mut written = 0;
    for (delivered, id) in entries {
        if written == most {
            break;
        }
        let count = group.pending().get(&id).map_or(0, |pending| pending.count);
        let mut found = false;
        stream.each(id, id, false, |view| {
            write_given(reply, &view, now.saturating_sub(delivered), count);
            found = true;
            ControlFlow::Break(())
        });
        if found {
            group.give(id, Pending { consumer, delivered: now, count: Pending::once_more(count) });
            written += 1;
        }
        given.claimed.extend(Claimed::of(group, id));
        if !found {
            // It was deleted from the stream: nobody can have it any more.
            group.acknowledge(id);
        }
    }
    written
}

/// Gives what nobody has had yet, behind what CLAIM asks for.
fn give(
    stream: &Stream,
    group: &mut Group,
    consumer: &[u8],
    options: &Options<'_>,
    now: u64,
    reply: &mut Reply<'_>,
) -> Given {
    let (number, created) = group.consumer_named(consumer, now);
    let mut given = Given { created, ..Given::default() };
    let most = if options.count == 0 { usize::MAX } else { options.count };
    let position = reply.position();
    let old =
        options.claim.map_or(0, |least| give_idle(stream, group, number, (least, most), now, (&mut given, reply)));
    let from = group.last_id.next().filter(|_| old < most).unwrap_or(Id::MAX);
    let mut ids = SmallVec::<[Id; 8]>::new();
    stream.each(from, Id::MAX, false, |view| {
        match options.claim {
            Some(_) => write_given(reply, &view, 0, 0),
            None => write_entry(reply, &view),
        }
        ids.push(view.id);
        if old + ids.len() == most { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    let written = old + ids.len();
    let moves = !ids.is_empty();
    for id in ids {
        group.entries_read = stream.entries_read(group, id);
        group.last_id = id;
        if !options.no_ack {
            group.give(id, Pending { consumer: number, delivered: now, count: 1 });
            given.claimed.extend(Claimed::of(group, id));
        }
    }
    if options.no_ack && moves {
        given.moved = Some((group.last_id, group.entries_read));
    }
    reply.insert_at(position, |reply| reply.array(written));
    given
}

/// Replies what the consumer has already, after `id`.
fn history(
    stream: &Stream,
    group: &mut Group,
    consumer: &[u8],
    id: Id,
    count: usize,
    now: u64,
    reply: &mut Reply<'_>,
) -> Given {
    let (number, created) = group.consumer_named(consumer, now);
    let most = if count == 0 { usize::MAX } else { count };
    let from = id.next().unwrap_or(Id::MAX);
    let ids: Vec<Id> = group.consumer(number).pending.range(from..).take(most).copied().collect();
    reply.array(ids.len());
    for id in ids {
        let mut found = false;
        stream.each(id, id, false, |view| {
            write_entry(reply, &view);
            found = true;
            ControlFlow::Break(())
        });
        if !found {
            // It was deleted from the stream, but not acknowledged.
            reply.array(2);
            write_id(reply, id);
            reply.null_array();
        } else if let Some(pending) = group.pending_mut(id) {
            pending.delivered = now;
            pending.count = Pending::once_more(pending.count);
        }
    }
    Given { created, ..Given::default() }
}
