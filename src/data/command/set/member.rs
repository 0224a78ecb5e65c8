//! Basic set commands: SADD, SREM, SMOVE, SISMEMBER, SMISMEMBER, SCARD, SMEMBERS.

use crate::collection::{edit_or_create, missed, read, remove_emptied, write_entry};
use crate::exec::Exec;
use coreslot_base::notify::Class;
use coreslot_resp::Error;
use coreslot_storage::key::Key;
use coreslot_storage::types::set::Set;

/// `SADD key member [member ...]`
pub fn sadd(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let key = exec.key(args[1]);
    let added = insert(exec, &key, &args[2..])?;
    exec.changed(added);
    exec.reply.int(added as i64);
    Ok(())
}

/// Adds members and returns how many were new.
fn insert(exec: &mut Exec<'_>, key: &Key<'_>, members: &[&[u8]]) -> Result<u64, Error> {
    let encoding = exec.encoding();
    let added = edit_or_create(exec, key, |set: &mut Set| {
        let added = members.iter().filter(|member| set.insert(member, encoding)).count() as u64;
        (added, added > 0)
    })?;
    if added > 0 {
        exec.notify(Class::SET, "sadd", key);
    }
    Ok(added)
}

/// `SREM key member [member ...]`
pub fn srem(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let key = exec.key(args[1]);
    let removed = remove(exec, &key, &args[2..])?;
    exec.changed(removed);
    exec.reply.int(removed as i64);
    Ok(())
}

/// Removes members and returns how many existed. Deletes the key if the set becomes empty.
fn remove(exec: &mut Exec<'_>, key: &Key<'_>, members: &[&[u8]]) -> Result<u64, Error> {
    let (db, now) = (exec.db, exec.now);
    let removed = exec.store(key.slot).edit(db, key, now, |set: &mut Set| {
        let removed = members.iter().filter(|member| set.remove(member)).count() as u64;
        ((removed, set.is_empty()), removed > 0)
    })?;
    let (removed, is_empty) = removed.unwrap_or((0, false));
    if removed > 0 {
        exec.notify(Class::SET, "srem", key);
    }
    if is_empty {
        remove_emptied(exec, key);
    }
    Ok(removed)
}

/// `SMOVE source destination member`
pub fn smove(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (from, to, member) = (exec.key(args[1]), exec.key(args[2]), args[3]);
    let Some(is_member) = inspect(exec, &from, |set| set.contains(member))? else {
        exec.reply.int(0);
        return Ok(());
    };
    inspect(exec, &to, |_| ())?;
    exec.reply.int(i64::from(is_member));
    if is_member && from.bytes != to.bytes {
        remove(exec, &from, &[member])?;
        let added = insert(exec, &to, &[member])?;
        exec.changed(1 + added);
    }
    Ok(())
}

/// Inspects the set at `key` for a write command, without counting a keyspace hit or miss.
fn inspect<R>(exec: &mut Exec<'_>, key: &Key<'_>, visit: impl FnOnce(&Set) -> R) -> Result<Option<R>, Error> {
    let (db, now) = (exec.db, exec.now);
    Ok(exec.store(key.slot).edit(db, key, now, |set: &mut Set| (visit(set), false))?)
}

/// `SISMEMBER key member`
pub fn sismember(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    reply_with_number(exec, args[1], |set| usize::from(set.contains(args[2])))
}

/// `SCARD key`
pub fn scard(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    reply_with_number(exec, args[1], Set::len)
}

/// Replies with `number(set)`, or 0 if the key is missing.
fn reply_with_number(exec: &mut Exec<'_>, key: &[u8], number: impl FnOnce(&Set) -> usize) -> Result<(), Error> {
    let key = exec.key(key);
    let set = read::<Set>(exec.stores, exec.db, &key, exec.now)?;
    let is_missing = set.is_none();
    exec.reply.int(set.map_or(0, number) as i64);
    if is_missing {
        missed(exec, &key);
    }
    Ok(())
}

/// `SMISMEMBER key member [member ...]`
pub fn smismember(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let key = exec.key(args[1]);
    let set = read::<Set>(exec.stores, exec.db, &key, exec.now)?;
    let is_missing = set.is_none();
    exec.reply.array(args.len() - 2);
    for member in &args[2..] {
        exec.reply.int(i64::from(set.is_some_and(|set| set.contains(member))));
    }
    if is_missing {
        missed(exec, &key);
    }
    Ok(())
}

/// `SMEMBERS key`
pub fn smembers(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let key = exec.key(args[1]);
    match read::<Set>(exec.stores, exec.db, &key, exec.now)? {
        Some(set) => {
            exec.reply.set(set.len());
            set.iter().for_each(|member| write_entry(&mut exec.reply, member));
        }
        None => {
            exec.reply.set(0);
            missed(exec, &key);
        }
    }
    Ok(())
}
