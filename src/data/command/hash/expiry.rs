//! Hash field expiration: the HEXPIRE and HTTL families, and HPERSIST. The errors match Redis 8.

use crate::collection::{missed, read, remove_emptied};
use crate::exec::Exec;
use coreslot_base::number::parse_i64;
use coreslot_resp::Error;
use coreslot_storage::key::Key;
use coreslot_storage::types::hash::Hash;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// The latest expiry time that Redis accepts, in Unix milliseconds.
const MAX_EXPIRY_MS: u64 = (1 << 46) - 1;
/// The reply codes for a missing field and for a field without a TTL.
const MISSING: i64 = -2;
const NO_TTL: i64 = -1;

/// The unit and origin of a time argument.
#[derive(Clone, Copy)]
pub struct Unit {
    milliseconds: u64,
    /// Whether the time is relative to now instead of the Unix epoch.
    relative: bool,
}

impl Unit {
    /// Seconds from now (`EX`).
    pub const EX: Unit = Unit { milliseconds: 1000, relative: true };
    /// Milliseconds from now (`PX`).
    pub const PX: Unit = Unit { milliseconds: 1, relative: true };
    /// Seconds since the Unix epoch (`EXAT`).
    pub const EXAT: Unit = Unit { milliseconds: 1000, relative: false };
    /// Milliseconds since the Unix epoch (`PXAT`).
    pub const PXAT: Unit = Unit { milliseconds: 1, relative: false };

    /// Parses `EX`, `PX`, `EXAT` or `PXAT`.
    pub fn of(keyword: &[u8]) -> Option<Unit> {
        match keyword.to_ascii_uppercase().as_slice() {
            b"EX" => Some(Unit::EX),
            b"PX" => Some(Unit::PX),
            b"EXAT" => Some(Unit::EXAT),
            b"PXAT" => Some(Unit::PXAT),
            _ => None,
        }
    }

    /// Parses a time argument into Unix milliseconds. `name` is the command name for the error message.
    pub fn deadline(self, text: &[u8], now: u64, name: &[u8]) -> Result<u64, Error> {
        let number = parse_i64(text).ok_or_else(|| Error::NotAnInteger)?;
        let number = u64::try_from(number).map_err(|_| Error::new("ERR invalid expire time, must be >= 0"))?;
        let start = if self.relative { now } else { 0 };
        let deadline = number.checked_mul(self.milliseconds).and_then(|time| time.checked_add(start));
        let name = || String::from_utf8_lossy(name).to_lowercase();
        deadline.filter(|deadline| *deadline <= MAX_EXPIRY_MS).ok_or_else(|| Error::InvalidExpire(name().into()))
    }
}

/// Parses `FIELDS count field ...` and returns the fields. `count_error` is the error message for a count that is not a positive
/// integer.
pub fn fields<'a, 'b>(field_args: &'a [&'b [u8]], count_error: &'static str) -> Result<&'a [&'b [u8]], Error> {
    let [keyword, count, fields @ ..] = field_args else { return Err(Error::Syntax) };
    if !keyword.eq_ignore_ascii_case(b"FIELDS") {
        return Err(Error::new("ERR Mandatory argument FIELDS is missing or not at the right position"));
    }
    match parse_i64(count) {
        Some(count @ 1..) if count == fields.len() as i64 => Ok(fields),
        Some(1..) => Err(Error::new("ERR The `numfields` parameter must match the number of arguments")),
        _ => Err(Error::new(count_error)),
    }
}

/// Returns `args` with any trailing options moved in front of the FIELDS block. Redis accepts options after that block since 8.4.
/// `width` is the number of arguments per field.
pub fn options_first<'a, 'b>(args: &'a [&'b [u8]], width: usize) -> Cow<'a, [&'b [u8]]> {
    const OPTIONS: [&str; 8] = ["NX", "XX", "GT", "LT", "FNX", "FXX", "KEEPTTL", "PERSIST"];
    let reordered = || {
        let start = 2 + args[2..].iter().position(|keyword| keyword.eq_ignore_ascii_case(b"FIELDS"))?;
        let count = usize::try_from(parse_i64(args.get(start + 1)?)?).ok()?;
        let (fields, options) = args[start..].split_at_checked(count.checked_mul(width)?.checked_add(2)?)?;
        let first = options.first()?;
        let is_option =
            Unit::of(first).is_some() || OPTIONS.iter().any(|keyword| first.eq_ignore_ascii_case(keyword.as_bytes()));
        is_option.then(|| [&args[..start], options, fields].concat())
    };
    reordered().map_or(Cow::Borrowed(args), Cow::Owned)
}

/// The error for an invalid field count. The HEXPIRE family uses a different message.
pub const NO_COUNT: &str = "ERR Number of fields must be a positive integer";

/// Replicates a command that consists of `prefix` followed by `FIELDS count field ...`, unless `fields` is empty.
pub fn replicate(exec: &mut Exec<'_>, prefix: &[&[u8]], fields: &[&[u8]]) {
    if !fields.is_empty() {
        let count = fields.len().to_string();
        exec.replicate_as(&[prefix, &[b"FIELDS", count.as_bytes()], fields].concat());
    }
}

/// Returns the fields that expire at each time, or `None` if HPEXPIREAT could not set one of those times.
pub(crate) fn fields_by_deadline(hash: &Hash) -> Option<BTreeMap<u64, Vec<Vec<u8>>>> {
    let fields = Vec::from_iter(hash.iter().map(|(field, _)| field.to_vec()));
    let deadlines = Vec::from_iter(hash.at(0).deadlines(fields.iter().map(Vec::as_slice)));
    let mut groups = BTreeMap::<u64, Vec<Vec<u8>>>::new();
    for (field, deadline) in fields.into_iter().zip(deadlines) {
        match deadline? {
            Some(time @ ..=MAX_EXPIRY_MS) => groups.entry(time).or_default().push(field),
            Some(_) => return None,
            None => {}
        }
    }
    Some(groups)
}

/// Deletes the expired fields among `fields`. If `fields` is empty, deletes a batch of any expired fields.
#[cold]
pub fn expire_lazily(exec: &mut Exec<'_>, key: &Key<'_>, fields: &[&[u8]]) {
    let (db, now) = (exec.db, exec.field_clock());
    exec.store(key.slot).expire_lazily(db, key, fields, now);
}

/// Records that a command overwrote or deleted `fields` after they had expired: adds them to the `expired_fields` statistic and
/// emits `hexpired`.
#[inline]
pub fn report_expired(exec: &mut Exec<'_>, key: &Key<'_>, fields: &[&[u8]]) {
    if !fields.is_empty() {
        exec.store(key.slot).stats.expired_fields += fields.len() as u64;
        exec.notify_fields("hexpired", key, fields);
        imply_expiry(exec, key, fields);
    }
}

/// Ensures that the expired `fields`, which this command removes, are also removed where the command is not propagated.
#[cold]
pub(super) fn imply_expiry(exec: &mut Exec<'_>, key: &Key<'_>, fields: &[&[u8]]) {
    if exec.effects.logged {
        exec.effects.implied_expiry =
            Some([b"HDEL", key.bytes].iter().chain(fields).map(|arg| Box::from(*arg)).collect());
    }
}

/// The NX, XX, GT or LT condition for setting a field's expiry time.
#[derive(Clone, Copy)]
enum Condition {
    Always,
    None,
    Some,
    Later,
    Earlier,
}

impl Condition {
    fn of(keyword: &[u8]) -> Option<Condition> {
        match keyword.to_ascii_uppercase().as_slice() {
            b"NX" => Some(Condition::None),
            b"XX" => Some(Condition::Some),
            b"GT" => Some(Condition::Later),
            b"LT" => Some(Condition::Earlier),
            _ => None,
        }
    }

    /// Returns whether the condition holds. A field without a TTL is treated as having an infinite TTL.
    fn allows(self, old: Option<u64>, new: u64) -> bool {
        match self {
            Condition::Always => true,
            Condition::None => old.is_none(),
            Condition::Some => old.is_some(),
            Condition::Later => old.is_some_and(|old| new > old),
            Condition::Earlier => old.is_none_or(|old| new < old),
        }
    }
}

/// `HEXPIRE key seconds [NX | XX | GT | LT] FIELDS count field [field ...]`
pub fn hexpire(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    expire(exec, args, Unit::EX)
}

/// `HPEXPIRE key milliseconds [NX | XX | GT | LT] FIELDS count field [field ...]`
pub fn hpexpire(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    expire(exec, args, Unit::PX)
}

/// `HEXPIREAT key unix-time-seconds [NX | XX | GT | LT] FIELDS count field [field ...]`
pub fn hexpireat(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    expire(exec, args, Unit::EXAT)
}

/// `HPEXPIREAT key unix-time-milliseconds [NX | XX | GT | LT] FIELDS count field [field ...]`
pub fn hpexpireat(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    expire(exec, args, Unit::PXAT)
}

fn expire(exec: &mut Exec<'_>, args: &[&[u8]], unit: Unit) -> Result<(), Error> {
    let deadline = unit.deadline(args[2], exec.unix_ms(), args[0])?;
    let args = &*options_first(args, 1);
    let (condition, field_args) = match Condition::of(args[3]) {
        Some(condition) => {
            let repeats = args[3..].iter().take_while(|arg| arg.eq_ignore_ascii_case(args[3])).count();
            (condition, &args[3 + repeats..])
        }
        None => (Condition::Always, &args[3..]),
    };
    if field_args.len() < 3 {
        return Err(Error::Arity(String::from_utf8_lossy(args[0]).to_lowercase().into()));
    }
    let fields = fields(field_args, "ERR Parameter `numFields` should be greater than 0")?;
    let key = exec.key(args[1]);
    let replies = set_expiry_times(exec, &key, fields, deadline, condition)?;
    exec.reply.array(fields.len());
    replies.iter().for_each(|reply| exec.reply.int(*reply));
    Ok(())
}

/// Sets the expiry time of `fields`, or deletes them if that time has passed. Returns a reply code per field: 1 (set), 2
/// (deleted), 0 (condition not met) or `MISSING`.
fn set_expiry_times(
    exec: &mut Exec<'_>,
    key: &Key<'_>,
    fields: &[&[u8]],
    deadline: u64,
    condition: Condition,
) -> Result<Vec<i64>, Error> {
    let (db, now, hasher) = (exec.db, exec.field_clock(), exec.hasher);
    let (deletes, deadline) = (exec.expires_at_once(deadline), deadline.max(1));
    let replies = exec.store(key.slot).edit(db, key, now, |hash: &mut Hash| {
        let mut set = |field: &[u8]| match hash.seek_deadline(field, now) {
            None => MISSING,
            Some(old) if !condition.allows(old, deadline) => 0,
            Some(_) if deletes => {
                hash.remove(field);
                2
            }
            Some(old) => {
                if old != Some(deadline) {
                    hash.set_deadline(field, deadline, hasher);
                }
                1
            }
        };
        let replies: Vec<i64> = fields.iter().map(|field| set(field)).collect();
        let changed = replies.iter().any(|reply| *reply > 0);
        ((replies, hash.is_empty()), changed)
    })?;
    let Some((replies, is_empty)) = replies else { return Ok(vec![MISSING; fields.len()]) };
    let fields_with_reply = |wanted: i64| -> Vec<&[u8]> {
        fields.iter().zip(&replies).filter(|(_, reply)| **reply == wanted).map(|(field, _)| *field).collect()
    };
    tell(exec, key, &fields_with_reply(1), deadline, &fields_with_reply(2), is_empty);
    Ok(replies)
}

/// Emits the keyspace events for a change of field TTLs, and replicates the change. `set` lists the fields that were given the
/// expiry time `deadline`. `deleted` lists the fields that were deleted because that time has passed. Also deletes the key if the
/// hash has become empty (`is_empty`).
pub fn tell(exec: &mut Exec<'_>, key: &Key<'_>, set: &[&[u8]], deadline: u64, deleted: &[&[u8]], is_empty: bool) {
    if !set.is_empty() {
        exec.notify_fields("hexpire", key, set);
        replicate(exec, &[b"HPEXPIREAT", key.bytes, deadline.to_string().as_bytes()], set);
    }
    if !deleted.is_empty() {
        exec.notify_fields("hdel", key, deleted);
        exec.replicate_as(&[&[&b"HDEL"[..], key.bytes], deleted].concat());
    }
    exec.changed((set.len() + deleted.len()) as u64);
    if is_empty {
        remove_emptied(exec, key);
    }
}

/// `HTTL key FIELDS count field [field ...]`
pub fn httl(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    reply_expiry(exec, args, |deadline, now| (deadline.saturating_sub(now) + 500) / 1000)
}

/// `HPTTL key FIELDS count field [field ...]`
pub fn hpttl(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    reply_expiry(exec, args, u64::saturating_sub)
}

/// `HEXPIRETIME key FIELDS count field [field ...]`
pub fn hexpiretime(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    reply_expiry(exec, args, |deadline, _| (deadline + 500) / 1000)
}

/// `HPEXPIRETIME key FIELDS count field [field ...]`
pub fn hpexpiretime(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    reply_expiry(exec, args, |deadline, _| deadline)
}

fn reply_expiry(exec: &mut Exec<'_>, args: &[&[u8]], convert: fn(u64, u64) -> u64) -> Result<(), Error> {
    let fields = fields(&args[2..], NO_COUNT)?;
    let (key, now, time) = (exec.key(args[1]), exec.field_clock(), exec.unix_ms());
    let hash = read::<Hash>(exec.stores, exec.db, &key, now)?;
    exec.reply.array(fields.len());
    let mut deadlines = hash.map(|hash| hash.at(now).deadlines(fields.iter().copied()));
    for _ in fields {
        exec.reply.int(match deadlines.as_mut().and_then(Iterator::next).flatten() {
            None => MISSING,
            Some(deadline) => deadline.map_or(NO_TTL, |deadline| convert(deadline, time) as i64),
        });
    }
    drop(deadlines);
    if hash.is_none() {
        missed(exec, &key);
    }
    Ok(())
}

/// `HPERSIST key FIELDS count field [field ...]`
pub fn hpersist(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let fields = fields(&args[2..], NO_COUNT)?;
    let (key, db, now) = (exec.key(args[1]), exec.db, exec.field_clock());
    let replies = exec.store(key.slot).edit(db, &key, now, |hash: &mut Hash| {
        let mut persist = |field: &[u8]| match hash.seek_deadline(field, now).is_some() {
            false => MISSING,
            true if hash.clear_deadline(field) => 1,
            true => NO_TTL,
        };
        let replies: Vec<i64> = fields.iter().map(|field| persist(field)).collect();
        let changed = replies.contains(&1);
        (replies, changed)
    })?;
    let replies = replies.unwrap_or_else(|| vec![MISSING; fields.len()]);
    let persisted: Vec<&[u8]> =
        fields.iter().zip(&replies).filter(|(_, reply)| **reply == 1).map(|(field, _)| *field).collect();
    tell_persisted(exec, &key, &persisted);
    exec.reply.array(fields.len());
    replies.iter().for_each(|reply| exec.reply.int(*reply));
    Ok(())
}

/// Emits `hpersist` and replicates the removal of the fields' TTLs.
pub fn tell_persisted(exec: &mut Exec<'_>, key: &Key<'_>, fields: &[&[u8]]) {
    if !fields.is_empty() {
        exec.notify_fields("hpersist", key, fields);
        replicate(exec, &[b"HPERSIST", key.bytes], fields);
        exec.changed(fields.len() as u64);
    }
}
