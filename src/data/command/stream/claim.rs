//! XCLAIM and XAUTOCLAIM: transfer idle pending entries to another consumer.

use super::pending::group_of;
use super::{
    Claimed, Done, args, consumer_created, count_lookup, edit_metadata, no_group, pending_changed, replicate_group,
    write_entries, write_id,
};
use crate::exec::Exec;
use coreslot_base::number::parse_i64;
use coreslot_resp::{Error, Reply};
use coreslot_storage::key::Key;
use coreslot_storage::types::stream::{Id, Pending, Stream};

/// The parameters of a claim.
struct Claim<'a> {
    consumer: &'a [u8],
    min_idle: u64,
    delivered: u64,
    retries: Option<u64>,
    force: bool,
    just_id: bool,
}

/// The outcome of claiming one ID.
enum Outcome {
    /// The entry was claimed and written to the reply.
    Claimed(Claimed),
    /// The entry no longer exists in the stream, so it was removed from the pending entries list. Holds the removed state.
    Deleted(Claimed),
    /// The entry was not claimed.
    Skipped,
}

impl Claim<'_> {
    /// Tries to claim `id`, and writes it to the reply on success.
    fn take(&self, stream: &mut Stream, name: &[u8], id: Id, now: u64, reply: &mut Reply<'_>) -> Outcome {
        let exists = stream.has(id);
        let Some(group) = stream.groups.get_mut(name) else { return Outcome::Skipped };
        let old = group.pending().get(&id).copied();
        if !exists {
            let claimed = Claimed::of(group, id);
            group.acknowledge(id);
            return claimed.map_or(Outcome::Skipped, Outcome::Deleted);
        }
        let idle = old.map_or(u64::MAX, |old| now.saturating_sub(old.delivered));
        if old.is_none() && !self.force || self.min_idle > 0 && idle < self.min_idle {
            return Outcome::Skipped;
        }
        let (consumer, _) = group.consumer_named(self.consumer, now);
        group.set_active(consumer, Some(now));
        let before = old.map_or(0, |old| old.count);
        let count = self.retries.unwrap_or(if self.just_id { before } else { Pending::once_more(before) });
        // As in Redis, a pending entry created by FORCE starts with a delivery count of 1.
        let count = if old.is_none() && self.retries.is_none() { count + 1 } else { count };
        group.give(id, Pending { consumer, delivered: self.delivered, count });
        let claimed = Claimed::of(group, id);
        if self.just_id {
            write_id(reply, id);
        } else {
            write_entries(reply, stream, (id, id), 1, false);
        }
        claimed.map_or(Outcome::Skipped, Outcome::Claimed)
    }
}

fn number(text: &[u8], error_message: &'static str) -> Result<i64, Error> {
    parse_i64(text).ok_or_else(|| Error::new(error_message))
}

/// `XCLAIM key group consumer min-idle-time id [id ...] [IDLE ms] [TIME unix-time-ms] [RETRYCOUNT count] [FORCE]
/// [JUSTID] [LASTID lastid]`
pub fn xclaim(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    let (key, now) = (exec.key(args[1]), exec.unix_ms());
    count_lookup(exec, &key);
    let found = edit_metadata(exec, &key, |stream, _| (group_of(stream, args).map(|_| ()), false))?;
    found.unwrap_or_else(|| Err(no_group(args[1], args[2])))?;
    let min_idle = number(args[4], "ERR Invalid min-idle-time argument for XCLAIM")?.max(0) as u64;
    let count = args[5..].iter().take_while(|text| args::id(text, 0).is_ok()).count();
    let ids: Vec<Id> = args[5..5 + count].iter().filter_map(|text| args::id(text, 0).ok()).collect();
    let mut claim = Claim { consumer: args[3], min_idle, delivered: now, retries: None, force: false, just_id: false };
    let (mut time, mut last_id) = (None, None);
    let mut options = args[5 + count..].iter();
    while let Some(option) = options.next() {
        let lower = option.to_ascii_lowercase();
        match (lower.as_slice(), options.len() > 0) {
            (b"force", _) => claim.force = true,
            (b"justid", _) => claim.just_id = true,
            (b"idle", true) => {
                let idle = number(next(&mut options), "ERR Invalid IDLE option argument for XCLAIM")?;
                time = Some((now as i64).saturating_sub(idle));
            }
            (b"time", true) => time = Some(number(next(&mut options), "ERR Invalid TIME option argument for XCLAIM")?),
            (b"retrycount", true) => {
                let count = number(next(&mut options), "ERR Invalid RETRYCOUNT option argument for XCLAIM")?;
                claim.retries = u64::try_from(count).ok();
            }
            (b"lastid", true) => last_id = Some(args::id(next(&mut options), 0)?),
            _ => return Err(Error::Bytes([b"ERR Unrecognized XCLAIM option '", *option, b"'"].concat())),
        }
    }
    // A replicated time can be in the future, because the primary's clock may be ahead.
    let is_valid_time = |time: &i64| *time >= 0 && (exec.is_applying() || *time as u64 <= now);
    claim.delivered = time.filter(is_valid_time).map_or(now, |time| time as u64);
    ensure_consumer(exec, &key, args)?;
    let (claimed, written, moved) = claim_all(exec, args, &claim, &ids, last_id)?;
    exec.reply.array(written.1);
    exec.reply.raw(&written.0);
    pending_changed(exec, &key, args[2], &claimed);
    if let Some((last, read)) = moved {
        replicate_group(exec, args[1], args[2], last, read);
    }
    Ok(())
}

/// Creates the claiming consumer if the group exists. The consumer is created even if the command claims no entries.
fn ensure_consumer(exec: &mut Exec<'_>, key: &Key<'_>, args: &[&[u8]]) -> Done {
    let now = exec.unix_ms();
    let created = edit_metadata(exec, key, |stream, _| {
        let created = stream.groups.get_mut(args[2]).is_some_and(|group| group.consumer_named(args[3], now).1);
        (created, created)
    })?;
    if created == Some(true) {
        consumer_created(exec, key, args[2], args[3]);
    }
    Ok(())
}

fn next<'a>(options: &mut std::slice::Iter<'_, &'a [u8]>) -> &'a [u8] {
    options.next().copied().unwrap_or_default()
}

/// The result of `claim_all`, in three parts: the changes to replicate; the encoded reply items and their count; and the group's
/// new `last_id` and `entries_read`, if LASTID advanced the group.
type AllClaimed = (Vec<Claimed>, (Vec<u8>, usize), Option<(Id, Option<u64>)>);

fn claim_all(
    exec: &mut Exec<'_>,
    args: &[&[u8]],
    claim: &Claim<'_>,
    ids: &[Id],
    last_id: Option<Id>,
) -> Result<AllClaimed, Error> {
    let (key, now, proto) = (exec.key(args[1]), exec.unix_ms(), exec.reply.proto());
    // Older servers replicate XREADGROUP only as one XCLAIM per entry, with LASTID equal to that entry's ID. A
    // replicated command of that form must therefore also advance the group's read counter.
    let is_replicated = exec.is_applying();
    let all = edit_metadata(exec, &key, |stream, _| {
        let mut moved = None;
        if let Some(last) = last_id
            && let Some(mut group) = stream.groups.remove(args[2])
        {
            if last > group.last_id {
                if is_replicated && ids == [last] {
                    group.entries_read = stream.entries_read(&group, last);
                }
                group.last_id = last;
                moved = Some((last, group.entries_read));
            }
            stream.groups.insert(args[2].to_vec(), group);
        }
        let (mut claimed, mut bytes, mut count) = (Vec::new(), Vec::new(), 0);
        let mut reply = Reply::new(&mut bytes, proto);
        for id in ids {
            match claim.take(stream, args[2], *id, now, &mut reply) {
                Outcome::Claimed(one) => {
                    claimed.push(one);
                    count += 1;
                }
                Outcome::Deleted(one) => claimed.push(one),
                Outcome::Skipped => {}
            }
        }
        let changed = !claimed.is_empty() || moved.is_some();
        ((claimed, (bytes, count), moved), changed)
    })?;
    all.ok_or_else(|| no_group(args[1], args[2]))
}

/// `XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]`
pub fn xautoclaim(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    /// The command examines at most `COUNT * ATTEMPTS_FACTOR` pending entries.
    const ATTEMPTS_FACTOR: usize = 10;
    let key = exec.key(args[1]);
    count_lookup(exec, &key);
    let min_idle = number(args[4], "ERR Invalid min-idle-time argument for XAUTOCLAIM")?.max(0) as u64;
    let start = args::start(args[5])?;
    let (mut count, mut just_id) = (100, false);
    let mut options = args[6..].iter();
    while let Some(option) = options.next() {
        if option.eq_ignore_ascii_case(b"count") && options.len() > 0 {
            let max_count = i64::MAX / 16;
            count = match parse_i64(next(&mut options)) {
                Some(count) if (1..=max_count).contains(&count) => count as usize,
                _ => return Err(Error::new("ERR COUNT must be > 0")),
            };
        } else if option.eq_ignore_ascii_case(b"justid") {
            just_id = true;
        } else {
            return Err(Error::Syntax);
        }
    }
    let (now, proto) = (exec.unix_ms(), exec.reply.proto());
    let claim = Claim { consumer: args[3], min_idle, delivered: now, retries: None, force: false, just_id };
    ensure_consumer(exec, &key, args)?;
    let all = edit_metadata(exec, &key, |stream, _| {
        let group = match group_of(stream, args) {
            Ok(group) => group,
            Err(error) => return (Err(error), false),
        };
        let attempts = count.saturating_mul(ATTEMPTS_FACTOR);
        let pending: Vec<Id> =
            group.pending().range(start..).take(attempts.saturating_add(1)).map(|(id, _)| *id).collect();
        let (mut claimed, mut deleted_ids, mut bytes, mut taken, mut examined) =
            (Vec::new(), Vec::new(), Vec::new(), 0, 0);
        let mut reply = Reply::new(&mut bytes, proto);
        while examined < pending.len().min(attempts) && taken + deleted_ids.len() < count {
            let id = pending[examined];
            examined += 1;
            match claim.take(stream, args[2], id, now, &mut reply) {
                Outcome::Claimed(one) => {
                    claimed.push(one);
                    taken += 1;
                }
                Outcome::Deleted(one) => {
                    claimed.push(one);
                    deleted_ids.push(id);
                }
                Outcome::Skipped => {}
            }
        }
        let cursor = pending.get(examined).copied().unwrap_or(Id::ZERO);
        let changed = !claimed.is_empty();
        (Ok((claimed, deleted_ids, bytes, taken, cursor)), changed)
    })?;
    let (claimed, deleted_ids, bytes, taken, cursor) = all.unwrap_or_else(|| Err(no_group(args[1], args[2])))?;
    exec.reply.array(3);
    write_id(&mut exec.reply, cursor);
    exec.reply.array(taken);
    exec.reply.raw(&bytes);
    exec.reply.array(deleted_ids.len());
    deleted_ids.iter().for_each(|id| write_id(&mut exec.reply, *id));
    pending_changed(exec, &key, args[2], &claimed);
    Ok(())
}
