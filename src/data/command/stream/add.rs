//! XADD.

use super::Done;
use super::args::{self, NewId};
use super::idempotency::{self, Token};
use super::references::Deleted;
use crate::collection::edit_or_create;
use crate::exec::Exec;
use coreslot_base::notify::Class;
use coreslot_resp::Error;
use coreslot_storage::types::stream::{Id, NodeLimits, Stream};
use smallvec::SmallVec;

/// The maximum number of expired idempotent IDs that one XADD frees.
const MAX_EXPIRED_PER_ADD: usize = 8;

/// `XADD key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [IDMPAUTO pid | IDMP pid iid]
/// [MAXLEN|MINID [=|~] threshold [LIMIT count]] *|id field value [field value ...]`
pub fn xadd(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    let limits = limits(exec);
    let options = args::options_for(exec, args, true)?;
    let pairs = options.id.map(|(_, id_index)| &args[id_index + 1..]).unwrap_or_default();
    let Some((new, id_index)) = options.id.filter(|_| pairs.len() >= 2 && pairs.len() % 2 == 0) else {
        return Err(Error::Arity("xadd".into()));
    };
    if new == NewId::Given(Id::ZERO) {
        return Err(Error::new("ERR The ID specified in XADD must be greater than 0-0"));
    }
    let (key, now) = (exec.key(args[1]), exec.unix_ms());
    let token = options.producer.map(|producer| Token::new(producer, options.iid, pairs));
    if let Some(token) = &token
        && idempotency::reply_if_duplicate(exec, &key, token, new)?
    {
        return Ok(());
    }
    if options.no_new && super::edit(exec, &key, |_, _| ((), false))?.is_none() {
        exec.reply.null();
        return Ok(());
    }
    let mut trimmed = Deleted::default();
    let apply_trim = if exec.is_applying() { Deleted::by_replayed_trim } else { Deleted::by_trim };
    let added = edit_or_create(exec, &key, |stream: &mut Stream| {
        let id = match next_id(stream, new, now) {
            Ok(id) => id,
            Err(error) => return (Err(error), false),
        };
        stream.push(id, pairs, limits);
        if let Some(state) = &mut stream.idempotency {
            state.expire(now, MAX_EXPIRED_PER_ADD);
        }
        if let Some(trim) = options.trim {
            trimmed = apply_trim(stream, trim, options.references);
        }
        (Ok((id, stream.len())), true)
    })?;
    let (id, length) = added?;
    super::write_id(&mut exec.reply, id);
    exec.notify(Class::STREAM, "xadd", &key);
    exec.changed(1);
    exec.signal_ready(&key);
    if trimmed.entries() > 0 {
        exec.changed(trimmed.entries());
        exec.notify(Class::STREAM, "xtrim", &key);
    }
    if options.references.is_some() || token.is_some() {
        exec.replicate_as(&[&[b"XADD", key.bytes, id.text().as_bytes()], pairs].concat());
        if let Some(token) = &token {
            idempotency::record(exec, &key, token, id)?;
        }
        trimmed.replicate(exec, &key, length);
        return Ok(());
    }
    if !exec.effects.logged {
        return Ok(());
    }
    let id = id.text();
    let mut digits = itoa::Buffer::new();
    let mut command = SmallVec::<[&[u8]; 16]>::new();
    if options.trim.is_some_and(|trim| trim.about) {
        // A replica may split the stream into nodes differently, so an approximate trim is replicated as an exact one.
        command.extend([args[0], key.bytes, b"MAXLEN", b"=", digits.format(length).as_bytes()]);
    } else {
        command.extend_from_slice(&args[..id_index]);
    }
    command.push(id.as_bytes());
    command.extend_from_slice(pairs);
    exec.replicate_as(&command);
    Ok(())
}

/// Returns the configured size limits of a stream node.
pub fn limits(exec: &Exec<'_>) -> NodeLimits {
    let limits = &exec.settings.encodings;
    NodeLimits { bytes: limits.stream_node_bytes, entries: limits.stream_node_entries }
}

/// Returns the ID for a new entry, or an error if that ID would not be greater than the stream's last ID.
fn next_id(stream: &Stream, new: NewId, now: u64) -> Result<Id, Error> {
    const ID_TOO_SMALL: &str = "ERR The ID specified in XADD is equal or smaller than the target stream top item";
    let last = stream.last_id;
    if last == Id::MAX {
        return Err(Error::new("ERR The stream has exhausted the last possible ID, unable to add more items"));
    }
    let id = match new {
        NewId::Auto if now > last.ms => Some(Id { ms: now, seq: 0 }),
        NewId::Auto => last.next(),
        NewId::InMillisecond(ms) if ms == last.ms => last.next().filter(|id| id.ms == ms),
        NewId::InMillisecond(ms) => Some(Id { ms, seq: 0 }),
        NewId::Given(id) => Some(id),
    };
    id.filter(|id| *id > last).ok_or_else(|| Error::new(ID_TOO_SMALL))
}
