//! FT.DEL, FT.GET and FT.MGET, which Redis has deprecated. They check permissions and route like any command on their keys. The
//! store knows the indexes, so they need no catalogue.

use crate::collection::{read, write_entry};
use crate::exec::{Exec, Handler};
use crate::generic::delete::del;
use coreslot_base::ids::Db;
use coreslot_resp::Error;
use coreslot_storage::key::Key;
use coreslot_storage::store::Coverage;
use coreslot_storage::types::hash::Hash;
use coreslot_storage::types::value::Kind;

pub(crate) const HANDLERS: &[(&str, Handler)] = &[("ft.del", delete), ("ft.get", get), ("ft.mget", get_many)];

/// Returns the error for an unknown index. Clients compare its text.
#[doc(hidden)]
pub fn no_such_index(name: &[u8]) -> Error {
    Error::new(format!("{}: no such index", name[..name.len().min(128)].escape_ascii()))
}

fn coverage(exec: &mut Exec<'_>, index: &[u8], key: &Key<'_>) -> Result<Coverage, Error> {
    let indexer = exec.store(key.slot).indexer();
    indexer.and_then(|indexer| indexer.coverage(index, key.bytes)).ok_or_else(|| no_such_index(index))
}

/// `FT.DEL index key [DD]`: as in Redis, it deletes the key with or without `DD`, even if the index does not cover it.
fn delete(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    if args.len() > 4 || args.get(3).is_some_and(|option| !option.eq_ignore_ascii_case(b"DD")) {
        return Err(Error::Syntax);
    }
    let key = exec.key(args[2]);
    coverage(exec, args[1], &key)?;
    let command = [b"DEL", args[2]];
    del(exec, &command)?;
    if exec.effects.changed > 0 {
        exec.replicate_as(&command);
    }
    Ok(())
}

/// `FT.GET index key`
fn get(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    write_document(exec, args[1], args[2])
}

/// `FT.MGET index key [key ...]`
fn get_many(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    exec.reply.array(args.len() - 2);
    for key in &args[2..] {
        write_document(exec, args[1], key)?;
    }
    Ok(())
}

/// Writes a document's fields and values, or null if the index does not cover the key. As in Redis, a JSON document has none.
fn write_document(exec: &mut Exec<'_>, index: &[u8], key: &[u8]) -> Result<(), Error> {
    let (key, now) = (exec.key(key), exec.field_clock());
    match coverage(exec, index, &key)? {
        Coverage::Inside(kind) if exec.db == Db(0) && exec.kind_of(exec.db, &key) == Some(kind) => {
            let hash = if kind == Kind::Hash { read::<Hash>(exec.stores, exec.db, &key, now)? } else { None };
            let Some(hash) = hash.map(|hash| hash.at(now)) else {
                exec.reply.array(0);
                return Ok(());
            };
            exec.reply.array(2 * hash.len());
            for (field, value) in hash.iter() {
                write_entry(&mut exec.reply, field);
                write_entry(&mut exec.reply, value);
            }
        }
        _ => exec.reply.null(),
    }
    Ok(())
}
