//! HGETEX and HSETEX read or write fields and change their TTLs in one command. HGETDEL reads fields and deletes them. The errors
//! match Redis 8.

use super::expiry::{self, NO_COUNT, Unit, fields};
use super::write::delete_fields;
use crate::collection::{edit_or_create, remove_emptied};
use crate::exec::Exec;
use coreslot_base::number::parse_i64;
use coreslot_resp::Error;
use coreslot_storage::types::EncodingConfig;
use coreslot_storage::types::hash::Hash;
use coreslot_storage::types::listpack::Entry;

/// The change to apply to the fields' TTLs.
#[derive(Clone, Copy)]
enum Change {
    Keep,
    Clear,
    Set(u64),
    /// Delete the fields, because the new expiry time has already passed.
    Delete,
}

/// `HGETEX key [EX seconds | PX milliseconds | EXAT ... | PXAT ... | PERSIST] FIELDS count field [field ...]`
pub fn hgetex(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let args = &*expiry::options_first(args, 1);
    let (change, remaining) = match Unit::of(args[2]) {
        Some(unit) => (Change::expire_at(exec, unit.deadline(args[3], exec.unix_ms(), args[0])?), &args[4..]),
        None if args[2].eq_ignore_ascii_case(b"PERSIST") => (Change::Clear, &args[3..]),
        None => (Change::Keep, &args[2..]),
    };
    if remaining.len() < 3 {
        return Err(Error::Arity("hgetex".into()));
    }
    let fields = fields(remaining, NO_COUNT)?;
    let (key, db, now, hasher) = (exec.key(args[1]), exec.db, exec.field_clock(), exec.hasher);
    expiry::expire_lazily(exec, &key, fields);
    let found = exec.store(key.slot).edit(db, &key, now, |hash: &mut Hash| {
        let (mut values, mut changed) = (Vec::with_capacity(fields.len()), Vec::new());
        for field in fields {
            // Without TTLs, seeking would only repeat the search.
            let is_live = hash.expiring().is_none() || hash.seek_deadline(field, now).is_some();
            let value = is_live.then(|| hash.get(field)).flatten().map(Entry::to_vec);
            let is_changed = value.is_some()
                && match change {
                    Change::Keep => false,
                    Change::Clear => hash.clear_deadline(field),
                    Change::Delete => hash.remove(field),
                    Change::Set(deadline) => {
                        hash.set_deadline(field, deadline, hasher);
                        true
                    }
                };
            changed.extend(is_changed.then_some(*field));
            values.push(value);
        }
        let is_changed = !changed.is_empty();
        ((values, changed, hash.is_empty()), is_changed)
    })?;
    let (values, changed, is_empty) = found.unwrap_or_else(|| (vec![None; fields.len()], Vec::new(), false));
    match change {
        Change::Delete => expiry::tell(exec, &key, &[], now, &changed, is_empty),
        Change::Set(deadline) => expiry::tell(exec, &key, &changed, deadline, &[], is_empty),
        Change::Keep | Change::Clear => expiry::tell_persisted(exec, &key, &changed),
    }
    reply_values(exec, &values);
    Ok(())
}

fn reply_values(exec: &mut Exec<'_>, values: &[Option<Vec<u8>>]) {
    exec.reply.array(values.len());
    for value in values {
        match value {
            Some(value) => exec.reply.bulk(value),
            None => exec.reply.null(),
        }
    }
}

/// `HGETDEL key FIELDS count field [field ...]`
pub fn hgetdel(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let fields = fields(&args[2..], NO_COUNT)?;
    let key = exec.key(args[1]);
    expiry::expire_lazily(exec, &key, fields);
    let (mut values, changes) = (Vec::with_capacity(fields.len()), exec.effects.changed);
    delete_fields(exec, args[1], fields, |hash, field| values.push(hash.get(field).map(Entry::to_vec)))?;
    values.resize(fields.len(), None);
    if exec.effects.changed > changes {
        exec.replicate_as(&[&[&b"HDEL"[..], args[1]], fields].concat());
    }
    reply_values(exec, &values);
    Ok(())
}

/// The parsed arguments of HSETEX.
struct Options<'a, 'b> {
    /// True for FXX (all fields must exist), false for FNX (none may exist).
    fields_exist: Option<bool>,
    /// True for XX (the key must exist), false for NX (it must not).
    key_exists: Option<bool>,
    change: Change,
    /// Alternating field names and values.
    pairs: &'a [&'b [u8]],
}

impl<'a, 'b> Options<'a, 'b> {
    fn parse(args: &'a [&'b [u8]], exec: &Exec<'_>) -> Result<Self, Error> {
        const DUPLICATE_CONDITION: &str = "ERR Only one of FXX or FNX arguments can be specified";
        const DUPLICATE_EXPIRY: &str = "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified";
        let (mut fields_exist, mut key_exists, mut change, mut remaining) = (None, None, None, &args[2..]);
        loop {
            remaining = match remaining {
                [option, count, pairs @ ..] if option.eq_ignore_ascii_case(b"FIELDS") => {
                    let count =
                        parse_i64(count).and_then(|count| usize::try_from(count).ok()).filter(|count| *count > 0);
                    let count = count.ok_or_else(|| Error::new("ERR invalid number of fields"))?;
                    if count.checked_mul(2) != Some(pairs.len()) {
                        return Err(Error::Arity("hsetex".into()));
                    }
                    return Ok(Options { fields_exist, key_exists, change: change.unwrap_or(Change::Clear), pairs });
                }
                [option, rest @ ..] if option.eq_ignore_ascii_case(b"FNX") || option.eq_ignore_ascii_case(b"FXX") => {
                    if fields_exist.replace(option.eq_ignore_ascii_case(b"FXX")).is_some() {
                        return Err(Error::new(DUPLICATE_CONDITION));
                    }
                    rest
                }
                [option, rest @ ..] if option.eq_ignore_ascii_case(b"NX") || option.eq_ignore_ascii_case(b"XX") => {
                    if key_exists.replace(option.eq_ignore_ascii_case(b"XX")).is_some() {
                        return Err(Error::Syntax);
                    }
                    rest
                }
                [option, rest @ ..] if option.eq_ignore_ascii_case(b"KEEPTTL") => {
                    if change.replace(Change::Keep).is_some() {
                        return Err(Error::new(DUPLICATE_EXPIRY));
                    }
                    rest
                }
                [option, time, rest @ ..] if Unit::of(option).is_some() => {
                    let unit = Unit::of(option).unwrap_or(Unit::EX);
                    if change.replace(Change::expire_at(exec, unit.deadline(time, exec.unix_ms(), args[0])?)).is_some()
                    {
                        return Err(Error::new(DUPLICATE_EXPIRY));
                    }
                    rest
                }
                [option, ..] => {
                    return Err(Error::new(format!("ERR unknown argument: {}", String::from_utf8_lossy(option))));
                }
                [] => return Err(Error::Arity("hsetex".into())),
            };
        }
    }

    /// Returns whether `hash` satisfies the NX, XX, FNX and FXX options. An empty hash represents a missing key.
    fn allow(&self, hash: &Hash, now: u64) -> bool {
        let mut fields = self.pairs.iter().step_by(2);
        self.key_exists != Some(hash.is_empty())
            && self.fields_exist.is_none_or(|exists| fields.all(|field| hash.at(now).contains(field) == exists))
    }
}

/// `HSETEX key [NX | XX] [FNX | FXX] [EX ... | PX ... | EXAT ... | PXAT ... | KEEPTTL] FIELDS count field value ...`
pub fn hsetex(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (key, encoding, now) = (exec.key(args[1]), exec.encoding(), exec.field_clock());
    let args = &*expiry::options_first(args, 2);
    let options = Options::parse(args, exec)?;
    let Options { change, pairs, .. } = options;
    // `new` collects the pairs that replace an expired field, and `old` all other pairs. An expired field is treated as missing,
    // so KEEPTTL does not apply to it.
    let (mut new, mut old): (Vec<&[u8]>, Vec<&[u8]>) = (Vec::new(), Vec::new());
    let (is_set, is_emptied) = edit_or_create(exec, &key, |hash: &mut Hash| {
        let was_empty = hash.is_empty();
        if !options.allow(hash, now) {
            return ((false, false), false);
        }
        for pair in pairs.as_chunks::<2>().0 {
            if hash.drop_dead(pair[0], now) { &mut new } else { &mut old }.extend(pair);
            change.set(hash, pair, encoding);
        }
        let is_empty = hash.is_empty();
        ((true, is_empty && !was_empty), !(is_empty && was_empty))
    })?;
    exec.reply.int(i64::from(is_set));
    if !is_set {
        expiry::expire_lazily(exec, &key, &pairs.iter().step_by(2).copied().collect::<Vec<_>>());
        return Ok(());
    }
    exec.changed(pairs.len() as u64 / 2);
    expiry::report_expired(exec, &key, &new.iter().step_by(2).copied().collect::<Vec<_>>());
    exec.notify_fields("hset", &key, pairs.iter().step_by(2));
    match change {
        Change::Delete => {
            let fields: Vec<&[u8]> = pairs.iter().step_by(2).copied().collect();
            exec.replicate_as(&[&[&b"HDEL"[..], key.bytes], &fields[..]].concat());
            exec.notify_fields("hdel", &key, &fields);
        }
        Change::Set(deadline) => {
            replicate_pairs(exec, &[b"HSETEX", key.bytes, b"PXAT", deadline.to_string().as_bytes()], pairs);
            exec.notify_fields("hexpire", &key, pairs.iter().step_by(2));
        }
        Change::Clear => {
            exec.replicate_as(&[&[&b"HSET"[..], key.bytes], pairs].concat());
        }
        Change::Keep => {
            if !new.is_empty() {
                exec.replicate_as(&[&[&b"HSET"[..], key.bytes], &new[..]].concat());
            }
            replicate_pairs(exec, &[b"HSETEX", key.bytes, b"KEEPTTL"], &old);
        }
    }
    if is_emptied {
        remove_emptied(exec, &key);
    }
    Ok(())
}

impl Change {
    fn expire_at(exec: &Exec<'_>, time: u64) -> Change {
        // Use at least 1, because a replica applies commands with `now == 0` and would delete a field that expires at 0.
        if exec.expires_at_once(time) { Change::Delete } else { Change::Set(time.max(1)) }
    }

    /// Sets a field and applies this change to its TTL.
    fn set(self, hash: &mut Hash, pair: &[&[u8]], encoding: EncodingConfig<'_>) {
        match self {
            Change::Delete => _ = hash.remove(pair[0]),
            Change::Set(deadline) => {
                hash.set_keeping(pair[0], pair[1], encoding);
                hash.set_deadline(pair[0], deadline, encoding.hasher);
            }
            Change::Keep => _ = hash.set_keeping(pair[0], pair[1], encoding),
            Change::Clear => _ = hash.set(pair[0], pair[1], encoding),
        }
    }
}

/// Replicates a command that consists of `prefix` followed by `FIELDS count field value ...`, unless `pairs` is empty.
fn replicate_pairs(exec: &mut Exec<'_>, prefix: &[&[u8]], pairs: &[&[u8]]) {
    if !pairs.is_empty() {
        let count = (pairs.len() / 2).to_string();
        exec.replicate_as(&[prefix, &[b"FIELDS", count.as_bytes()], pairs].concat());
    }
}
