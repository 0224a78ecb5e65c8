//! Duplicate detection: XCFGSET, XIDMPRECORD, and the IDMP options of XADD.
//!
//! Only a primary detects duplicates. It replicates each new entry as a plain XADD followed by XIDMPRECORD, so that a replica
//! with a different clock or different settings never drops the entry as a duplicate.

use super::args::{self, NewId};
use super::{Done, edit, edit_metadata, write_id};
use crate::exec::Exec;
use coreslot_base::bytes::to_lower;
use coreslot_base::number::parse_i64;
use coreslot_contract::settings::IdempotencyLimits;
use coreslot_resp::Error;
use coreslot_storage::key::Key;
use coreslot_storage::store::Collection;
use coreslot_storage::types::stream::{Id, Idempotency, Stream};
use std::borrow::Cow;

/// A producer ID and an idempotent ID (IID), which together identify a message across retries.
pub(super) struct Token<'a> {
    producer: &'a [u8],
    iid: Cow<'a, [u8]>,
}

impl<'a> Token<'a> {
    /// Creates a token. If `iid` (the idempotent ID) is `None`, derives it from the entry's fields and values.
    pub fn new(producer: &'a [u8], iid: Option<&'a [u8]>, pairs: &[&[u8]]) -> Self {
        Token { producer, iid: iid.map_or_else(|| Idempotency::iid_of(pairs).to_vec().into(), Cow::Borrowed) }
    }
}

/// Returns whether an XADD is a retry, and if so replies with the original entry's ID.
pub(super) fn reply_if_duplicate(
    exec: &mut Exec<'_>,
    key: &Key<'_>,
    token: &Token<'_>,
    id: NewId,
) -> Result<bool, Error> {
    if exec.is_applying() {
        // A Redis primary replicates a new entry with its explicit ID and a duplicate with `*`, so `*` identifies a duplicate.
        return Ok(id == NewId::Auto);
    }
    if id != NewId::Auto {
        return Err(Error::new("ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs"));
    }
    let now = exec.now;
    let original = edit(exec, key, |stream, _| {
        let original = stream.idempotency.as_mut().and_then(|state| {
            let id = state.find(token.producer, &token.iid, now)?;
            state.duplicates = state.duplicates.saturating_add(1);
            Some(id)
        });
        (original, false)
    })?;
    let Some(original) = original.flatten() else { return Ok(false) };
    write_id(&mut exec.reply, original);
    // Replicate an XCFGSET with the current limits, so that the retry is treated as a write. WAIT, `appendfsync always` and
    // `ack-policy` then wait for that write, and thus for the original entry too.
    let limits = limits_of(exec, key)?.unwrap_or_default();
    replicate_limits(exec, key, limits);
    Ok(true)
}

/// Records `id` as the stream entry for `token`, and replicates the mapping as XIDMPRECORD.
pub(super) fn record(exec: &mut Exec<'_>, key: &Key<'_>, token: &Token<'_>, id: Id) -> Done {
    let limits = exec.settings.encodings.stream_idempotency;
    let is_first = edit_metadata(exec, key, |stream, _| {
        let is_first = stream.idempotency.is_none();
        stream.idempotency.get_or_insert_with(|| Idempotency::new(limits)).record(token.producer, &token.iid, id);
        (is_first, true)
    })?;
    if is_first == Some(true) {
        replicate_limits(exec, key, limits);
    }
    exec.replicate_as(&[b"XIDMPRECORD", key.bytes, token.producer, &token.iid, id.text().as_bytes()]);
    Ok(())
}

/// `XIDMPRECORD key pid iid id`
pub fn xidmprecord(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    let (key, id, now) = (exec.key(args[1]), args::id(args[4], 0)?, exec.now);
    let token = match (args[2], args[3]) {
        ([], _) => return Err(Error::new("ERR producer ID must be non-empty")),
        (_, []) => return Err(Error::new("ERR idempotent ID must be non-empty")),
        (producer, iid) => Token { producer, iid: iid.into() },
    };
    let found = edit(exec, &key, |stream, _| {
        let known = stream.idempotency.as_ref().and_then(|state| state.find(token.producer, &token.iid, now));
        ((stream.has(id), known), false)
    })?;
    let (has_entry, known) = found.ok_or_else(|| Error::NoSuchKey)?;
    // Skip these checks for replicated commands: a primary also sends the idempotent IDs (IIDs) of entries that it has trimmed,
    // and reuses IIDs that have expired.
    if !exec.is_applying() {
        if !has_entry {
            return Err(Error::new("ERR No such message in stream"));
        }
        if known.is_some_and(|known| known != id) {
            return Err(Error::new("ERR IID already exists for this producer with a different stream ID"));
        }
    }
    if known != Some(id) {
        record(exec, &key, &token, id)?;
        exec.changed(1);
    }
    exec.reply.ok();
    Ok(())
}

/// `XCFGSET key [IDMP-DURATION seconds] [IDMP-MAXSIZE count]`. Changing a limit discards all IIDs.
pub fn xcfgset(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    let key = exec.key(args[1]);
    let old = limits_of(exec, &key)?;
    let limits = parse_limits(&args[2..], old.unwrap_or(exec.settings.encodings.stream_idempotency))?;
    if old != Some(limits) {
        let discarded = edit_metadata(exec, &key, |stream, _| {
            let mut state = Idempotency::new(limits);
            if let Some(old) = &stream.idempotency {
                (state.added, state.duplicates) = (old.added, old.duplicates);
            }
            (stream.idempotency.replace(state), true)
        })?;
        if let Some(state) = discarded.flatten() {
            exec.store(key.slot).free_later(Stream::holding(state).into_object());
        }
        replicate_limits(exec, &key, limits);
    }
    exec.reply.ok();
    Ok(())
}

fn limits_of(exec: &mut Exec<'_>, key: &Key<'_>) -> Result<Option<IdempotencyLimits>, Error> {
    edit(exec, key, |stream, _| (stream.idempotency.as_deref().map(Idempotency::limits), false))?
        .ok_or_else(|| Error::NoSuchKey)
}

fn parse_limits(options: &[&[u8]], old: IdempotencyLimits) -> Result<IdempotencyLimits, Error> {
    if options.is_empty() {
        return Err(Error::new("ERR At least one parameter must be specified"));
    }
    let (mut seconds, mut max_size) = (None, None);
    for pair in options.chunks(2) {
        let [option, value] = pair else { return Err(Error::Syntax) };
        let (limit, name, max, unit) = match to_lower(option).as_slice() {
            b"idmp-duration" => (&mut seconds, "IDMP-DURATION", IdempotencyLimits::MAX.seconds, "seconds"),
            b"idmp-maxsize" => (&mut max_size, "IDMP-MAXSIZE", IdempotencyLimits::MAX.max_size, "entries"),
            _ => return Err(Error::Syntax),
        };
        if limit.is_some() {
            return Err(Error::new(format!("ERR {name} specified multiple times")));
        }
        *limit = u64::try_from(parse_i64(value).ok_or_else(|| Error::NotAnInteger)?).ok();
        if limit.is_none_or(|value| !(1..=max).contains(&value)) {
            return Err(Error::new(format!("ERR {name} must be between 1 and {max} {unit}")));
        }
    }
    Ok(IdempotencyLimits { seconds: seconds.unwrap_or(old.seconds), max_size: max_size.unwrap_or(old.max_size) })
}

/// Replicates the limits as XCFGSET. Both limits are always included, because a replica may have different defaults.
fn replicate_limits(exec: &mut Exec<'_>, key: &Key<'_>, limits: IdempotencyLimits) {
    let (seconds, max_size) = (limits.seconds.to_string(), limits.max_size.to_string());
    exec.replicate_as(&[
        b"XCFGSET",
        key.bytes,
        b"IDMP-DURATION",
        seconds.as_bytes(),
        b"IDMP-MAXSIZE",
        max_size.as_bytes(),
    ]);
    exec.changed(1);
}
