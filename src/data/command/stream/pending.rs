//! XPENDING and XACK: list and acknowledge pending entries.

use super::{Done, args, count_lookup, edit_metadata, no_group, write_id};
use crate::collection;
use crate::exec::Exec;
use coreslot_base::number::parse_i64;
use coreslot_resp::{Error, Reply};
use coreslot_storage::types::stream::{Group, Id, Pending, Stream};
use smallvec::SmallVec;

/// `XACK key group id [id ...]`
pub fn xack(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    let key = exec.key(args[1]);
    count_lookup(exec, &key);
    let ids: Result<SmallVec<[Id; 8]>, Error> = args[3..].iter().map(|text| args::id(text, 0)).collect();
    let acked = edit_metadata(exec, &key, |stream, _| {
        // If the group is missing, invalid IDs are not reported.
        let Some(group) = stream.groups.get_mut(args[2]) else { return (Ok(0), false) };
        let acked = ids.map(|ids| ids.iter().filter(|id| group.acknowledge(**id)).count());
        let is_changed = acked.as_ref().is_ok_and(|acked| *acked > 0);
        (acked, is_changed)
    })?;
    let acked = acked.unwrap_or(Ok(0))?;
    exec.changed(acked as u64);
    exec.reply.int(acked as i64);
    Ok(())
}

/// The filter arguments of XPENDING's extended form.
struct Filter<'a> {
    idle: u64,
    range: (Id, Id),
    count: usize,
    consumer: Option<&'a [u8]>,
}

impl<'a> Filter<'a> {
    fn parse(args: &[&'a [u8]]) -> Result<Filter<'a>, Error> {
        if !(6..=9).contains(&args.len()) {
            return Err(Error::Syntax);
        }
        let (mut idle, mut rest) = (0, &args[3..]);
        if args[3].eq_ignore_ascii_case(b"idle") {
            idle = parse_i64(args[4]).ok_or_else(|| Error::NotAnInteger)?.max(0) as u64;
            if args.len() < 8 {
                return Err(Error::Syntax);
            }
            rest = &args[5..];
        }
        let count = parse_i64(rest[2]).ok_or_else(|| Error::NotAnInteger)?.max(0) as usize;
        let range = (args::start(rest[0])?, args::end(rest[1])?);
        Ok(Filter { idle, range, count, consumer: rest.get(3).copied() })
    }
}

/// `XPENDING key group [[IDLE min-idle-time] start end count [consumer]]`
pub fn xpending(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    let filter = if args.len() == 3 { None } else { Some(Filter::parse(args)?) };
    let (key, now) = (exec.key(args[1]), exec.now);
    let no_group =
        || Error::Bytes([b"NOGROUP No such key '", args[1], b"' or consumer group '", args[2], b"'"].concat());
    let Some(stream) = collection::read::<Stream>(exec.stores, exec.db, &key, now)? else {
        collection::missed(exec, &key);
        return Err(no_group());
    };
    let group = stream.groups.get(args[2]).ok_or_else(no_group)?;
    match filter {
        None => write_summary(group, &mut exec.reply),
        Some(filter) => write_filtered(group, &filter, now, &mut exec.reply),
    }
    Ok(())
}

fn write_summary(group: &Group, reply: &mut Reply<'_>) {
    let pending = group.pending();
    reply.array(4);
    reply.int(pending.len() as i64);
    match (pending.first(), pending.last()) {
        (Some((first, _)), Some((last, _))) => {
            write_id(reply, *first);
            write_id(reply, *last);
            let busy: Vec<_> = group.consumers().filter(|consumer| !consumer.pending.is_empty()).collect();
            reply.array(busy.len());
            for consumer in busy {
                reply.array(2);
                reply.bulk(&consumer.name);
                reply.bulk_int(consumer.pending.len() as i64);
            }
        }
        _ => {
            reply.null();
            reply.null();
            reply.null_array();
        }
    }
}

fn write_filtered(group: &Group, filter: &Filter<'_>, now: u64, reply: &mut Reply<'_>) {
    let (start, end) = filter.range;
    let owner = match filter.consumer {
        None => None,
        Some(name) => match group.find(name) {
            Some(number) => Some(number),
            None => return reply.array(0),
        },
    };
    let is_idle_enough = |pending: &Pending| now.saturating_sub(pending.delivered) >= filter.idle;
    let found: Vec<(Id, Pending)> = if start > end {
        Vec::new()
    } else if let Some(owner) = owner {
        let ids = group.consumer(owner).pending.keys(start..=end);
        let entries = ids.filter_map(|id| group.pending().get(id).map(|pending| (*id, *pending)));
        entries.filter(|(_, pending)| is_idle_enough(pending)).take(filter.count).collect()
    } else {
        let entries = group.pending().range(start..=end).map(|(id, pending)| (*id, *pending));
        entries.filter(|(_, pending)| is_idle_enough(pending)).take(filter.count).collect()
    };
    reply.array(found.len());
    for (id, pending) in found {
        reply.array(4);
        write_id(reply, id);
        reply.bulk(&group.consumer(pending.consumer).name);
        reply.int(now.saturating_sub(pending.delivered) as i64);
        reply.int(pending.count as i64);
    }
}

/// Returns the group named by `args[2]`, or a NOGROUP error.
pub fn group_of<'s>(stream: &'s mut Stream, args: &[&[u8]]) -> Result<&'s mut Group, Error> {
    stream.groups.get_mut(args[2]).ok_or_else(|| no_group(args[1], args[2]))
}
