//! The HyperLogLog commands, which store a HyperLogLog as a string value. They run on the core that owns the key's slot.

pub mod debug;

#[cfg(test)]
mod tests;

use super::string::{announce_new, current, missed, read};
use crate::exec::{Exec, Handler};
use coreslot_base::notify::Class;
use coreslot_resp::Error;
use coreslot_storage::key::Key;
use coreslot_storage::store::Deadline;
use coreslot_storage::types::hyperloglog::{self as hll, Encoding, Union};

/// The HyperLogLog commands by name.
pub const HANDLERS: &[(&str, Handler)] = &[
    ("pfadd", pfadd),
    ("pfcount", pfcount),
    ("pfdebug", debug::pfdebug),
    ("pfmerge", pfmerge),
    ("pfselftest", debug::pfselftest),
];

/// Returns the HyperLogLog encoding of `value`, or an error if it is not a HyperLogLog.
fn encoding_of(value: &[u8]) -> Result<Encoding, Error> {
    hll::encoding(value).ok_or_else(|| Error::new("WRONGTYPE Key is not a valid HyperLogLog string value."))
}

/// `PFADD key [element ...]`
pub fn pfadd(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (key, elements) = (exec.key(args[1]), &args[2..]);
    let (db, now, sparse_max) = (exec.db, exec.now, exec.settings.encodings.hll_sparse_bytes);
    let store = exec.stores.of(key.slot);
    let entry = store.peek(db, &key, now);
    let value = entry.map(|entry| store.string(entry).ok_or_else(|| Error::WrongType)).transpose()?;
    let existing = value.map(|value| encoding_of(value).map(|encoding| (encoding, value))).transpose()?;
    let changed = match existing {
        // Fast path: most additions leave a large HyperLogLog unchanged.
        Some((Encoding::Dense, value)) if elements.iter().all(|element| hll::is_in_dense(value, element)) => {
            entry.into_iter().for_each(|entry| store.touch(entry, now));
            0
        }
        // Dense registers are updated in place.
        Some((Encoding::Dense, value)) => {
            let length = value.len();
            exec.store(key.slot).edit_string_if(db, &key, length, now, |bytes| {
                let changed = elements.iter().filter(|element| hll::add_dense(bytes, element)).count();
                if changed > 0 {
                    hll::forget_cached_count(bytes);
                }
                (changed, changed > 0)
            })
        }
        existing => {
            let is_new = existing.is_none();
            let mut bytes = existing.map_or_else(hll::new, |(_, value)| value.to_vec());
            let mut changed = usize::from(is_new);
            for element in elements {
                changed += usize::from(hll::add(&mut bytes, element, sparse_max)?);
            }
            if changed > 0 {
                hll::forget_cached_count(&mut bytes);
                announce_new(exec, &key);
                exec.store(key.slot).set_string_owned(db, &key, bytes, Deadline::Keep, now);
            }
            changed
        }
    };
    if changed > 0 {
        exec.changed(changed as u64);
        exec.notify(Class::STRING, "pfadd", &key);
    }
    exec.reply.int(i64::from(changed > 0));
    Ok(())
}

/// `PFCOUNT key [key ...]`
pub fn pfcount(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let [_, bytes] = args else {
        let count = merge_keys(exec, &args[1..])?.count();
        exec.reply.int(count as i64);
        return Ok(());
    };
    let key = exec.key(bytes);
    let Some(value) = read(exec.stores, exec.db, &key, exec.now)? else {
        exec.reply.int(0);
        missed(exec, &key);
        return Ok(());
    };
    encoding_of(value)?;
    let count = match hll::cached_count(value) {
        Some(count) => count,
        None => {
            // Caching the count modifies the string, so the command must be replicated.
            let (count, length) = (hll::count(value)?, value.len());
            let (db, now) = (exec.db, exec.now);
            let cache_count = |bytes: &mut [u8]| hll::set_cached_count(bytes, count);
            exec.store(key.slot).edit_string(db, &key, length, now, cache_count);
            exec.changed(1);
            count
        }
    };
    exec.reply.int(count as i64);
    Ok(())
}

/// `PFMERGE destination [source ...]`
pub fn pfmerge(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let merged = merge_keys(exec, &args[1..])?;
    let key = exec.key(args[1]);
    let (db, now, sparse_max) = (exec.db, exec.now, exec.settings.encodings.hll_sparse_bytes);
    let mut bytes = match current(exec.stores, db, &key, now)? {
        Some(target) => merged.replace(target, sparse_max)?,
        None => merged.replace(&hll::new(), sparse_max)?,
    };
    hll::forget_cached_count(&mut bytes);
    announce_new(exec, &key);
    exec.store(key.slot).set_string_owned(db, &key, bytes, Deadline::Keep, now);
    exec.changed(1);
    exec.notify(Class::STRING, "pfadd", &key);
    exec.reply.ok();
    Ok(())
}

fn merge_keys(exec: &mut Exec<'_>, keys: &[&[u8]]) -> Result<Union, Error> {
    let mut merged = Union::default();
    for bytes in keys {
        let key: Key<'_> = exec.key(bytes);
        match read(exec.stores, exec.db, &key, exec.now)? {
            Some(value) => {
                encoding_of(value)?;
                merged.add(value)?;
            }
            None => missed(exec, &key),
        }
    }
    Ok(merged)
}
