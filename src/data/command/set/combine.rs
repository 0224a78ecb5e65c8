//! Set operations: SINTER, SUNION, SDIFF, their STORE variants, and SINTERCARD.

use crate::collection::{missed, read_each, write_entry};
use crate::exec::Exec;
use coreslot_base::notify::Class;
use coreslot_base::number::parse_i64;
use coreslot_resp::Error;
use coreslot_storage::store::{Collection, Deadline, Stores};
use coreslot_storage::types::EncodingConfig;
use coreslot_storage::types::listpack::Entry;
use coreslot_storage::types::set::Set;
use coreslot_storage::types::value::Kind;

/// `SINTER key [key ...]`
pub fn sinter(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let sets = Sets::find(exec, &args[1..])?;
    let (start, mut count) = (exec.reply.position(), 0);
    intersection(&sets.read(exec.stores), |member| {
        write_entry(&mut exec.reply, member);
        count += 1;
        true
    });
    exec.reply.insert_at(start, |reply| reply.set(count));
    Ok(())
}

/// `SINTERCARD numkeys key [key ...] [LIMIT limit]`
pub fn sintercard(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let count = parse_i64(args[1]).filter(|&count| count > 0);
    let count = count.ok_or_else(|| Error::new("ERR numkeys should be greater than 0"))?;
    let Some((keys, mut options)) = usize::try_from(count).ok().and_then(|count| args[2..].split_at_checked(count))
    else {
        return Err(Error::new("ERR Number of keys can't be greater than number of args"));
    };
    let mut limit = 0;
    while let [option, rest @ ..] = options {
        let [number, rest @ ..] = rest else { return Err(Error::Syntax) };
        if !option.eq_ignore_ascii_case(b"LIMIT") {
            return Err(Error::Syntax);
        }
        let number = parse_i64(number).filter(|&number| number >= 0);
        limit = number.ok_or_else(|| Error::new("ERR LIMIT can't be negative"))?;
        options = rest;
    }
    let sets = Sets::find(exec, keys)?;
    let mut count = 0;
    intersection(&sets.read(exec.stores), |_| {
        count += 1;
        count != limit
    });
    exec.reply.int(count);
    Ok(())
}

/// `SUNION key [key ...]`
pub fn sunion(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (sets, encoding) = (Sets::find(exec, &args[1..])?, exec.encoding());
    let result = union(&sets.read(exec.stores), encoding);
    reply_members(exec, &result);
    Ok(())
}

/// `SDIFF key [key ...]`
pub fn sdiff(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (sets, encoding) = (Sets::find(exec, &args[1..])?, exec.encoding());
    let result = difference(&sets.read(exec.stores), encoding);
    reply_members(exec, &result);
    Ok(())
}

/// `SINTERSTORE destination key [key ...]`
pub fn sinterstore(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (sets, encoding) = (Sets::find(exec, &args[2..])?, exec.encoding());
    let mut result = Set::new();
    intersection(&sets.read(exec.stores), |member| {
        result.insert_entry(member, encoding);
        true
    });
    store(exec, args[1], result, "sinterstore");
    Ok(())
}

/// `SUNIONSTORE destination key [key ...]`
pub fn sunionstore(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (sets, encoding) = (Sets::find(exec, &args[2..])?, exec.encoding());
    let result = union(&sets.read(exec.stores), encoding);
    store(exec, args[1], result, "sunionstore");
    Ok(())
}

/// `SDIFFSTORE destination key [key ...]`
pub fn sdiffstore(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (sets, encoding) = (Sets::find(exec, &args[2..])?, exec.encoding());
    let result = difference(&sets.read(exec.stores), encoding);
    store(exec, args[1], result, "sdiffstore");
    Ok(())
}

/// The slot and handle of each input key, or `None` for a missing key.
struct Sets(Vec<Option<Found>>);

type Found = (coreslot_slot::Slot, coreslot_storage::store::Handle);

impl Sets {
    /// Looks up all keys, and checks that each is a set or missing.
    fn find(exec: &mut Exec<'_>, keys: &[&[u8]]) -> Result<Sets, Error> {
        for bytes in keys {
            let key = exec.key(bytes);
            match exec.find(&key) {
                Some(handle) => _ = exec.store(key.slot).collection::<Set>(handle)?,
                None => missed(exec, &key),
            }
        }
        // The first pass deleted any expired keys, so the stores no longer change and these handles stay valid.
        let (db, now) = (exec.db, exec.now);
        let found = keys.iter().map(|bytes| {
            let key = exec.key(bytes);
            Some((key.slot, exec.store(key.slot).peek(db, &key, now)?))
        });
        Ok(Sets(found.collect()))
    }

    /// Returns the set of each input key, in order, with `None` for a missing key.
    fn read<'s>(&self, stores: &'s Stores) -> Vec<Option<&'s Set>> {
        read_each(stores, &self.0, |store, handle| store.collection(handle).ok()).collect()
    }
}

/// Visits the members of the intersection until `visit` returns false.
fn intersection(sets: &[Option<&Set>], mut visit: impl FnMut(Entry<'_>) -> bool) {
    let Some(mut sets) = sets.iter().copied().collect::<Option<Vec<_>>>() else { return };
    // Iterate over the smallest set, to minimize lookups.
    sets.sort_by_key(|set| set.len());
    let Some(&smallest) = sets.first() else { return };
    sets.retain(|set| !std::ptr::eq(*set, smallest));
    match (smallest, &sets[..]) {
        (Set::Dict(members), [Set::Dict(other)]) => {
            members.iter().all(|(member, ())| !other.contains(member) || visit(Entry::Bytes(member)))
        }
        _ => smallest.iter().all(|member| !sets.iter().all(|other| other.has(member)) || visit(member)),
    };
}

/// Returns the union of the sets.
fn union(sets: &[Option<&Set>], encoding: EncodingConfig<'_>) -> Set {
    let mut result = Set::new();
    for member in sets.iter().flatten().flat_map(|set| set.iter()) {
        result.insert_entry(member, encoding);
    }
    result
}

/// Returns the members of the first set that are in none of the others.
fn difference(sets: &[Option<&Set>], encoding: EncodingConfig<'_>) -> Set {
    let mut result = Set::new();
    let Some((Some(first), others)) = sets.split_first() else { return result };
    let mut others: Vec<_> = others.iter().copied().flatten().collect();
    if others.iter().any(|other| std::ptr::eq(*other, *first)) {
        return result;
    }
    // Choose the cheaper algorithm: look up each member of the first set in the other sets, or copy the first set and remove the
    // other sets' members from the copy. Lookups are faster when the sets overlap, so the lookup cost is halved.
    let lookup_cost = first.len() * (others.len() + 1) / 2;
    let removal_cost = first.len() + others.iter().map(|other| other.len()).sum::<usize>();
    if lookup_cost <= removal_cost {
        others.sort_by_key(|other| std::cmp::Reverse(other.len()));
        for member in first.iter().filter(|&member| !others.iter().any(|other| other.has(member))) {
            result.insert_entry(member, encoding);
        }
    } else {
        first.iter().for_each(|member| _ = result.insert_entry(member, encoding));
        for other in others {
            other.iter().for_each(|member| _ = result.remove(member.text(&mut itoa::Buffer::new())));
        }
    }
    result
}

fn reply_members(exec: &mut Exec<'_>, set: &Set) {
    exec.reply.set(set.len());
    set.iter().for_each(|member| write_entry(&mut exec.reply, member));
}

/// Stores the result at `key` and replies with its size. An empty result deletes the key.
fn store(exec: &mut Exec<'_>, key: &[u8], result: Set, event: &'static str) {
    let key = exec.key(key);
    let (db, now, count) = (exec.db, exec.now, result.len());
    let store = exec.store(key.slot);
    if count == 0 {
        if store.remove(db, &key, now) {
            exec.changed(1);
            exec.notify(Class::GENERIC, "del", &key);
        }
    } else {
        exec.notify_replacing(&key, Kind::Set);
        exec.store(key.slot).set_object(db, &key, result.into_object(), Deadline::Clear, now);
        exec.changed(1);
        exec.notify(Class::SET, event, &key);
    }
    exec.reply.int(count as i64);
}
