//! JSON.DEL and JSON.CLEAR.

use super::write::{Rules, Update, edit, value_at};
use super::{Done, path_at};
use crate::exec::Exec;
use coreslot_resp::Error;
use coreslot_storage::types::json::scalar::unescape;
use coreslot_storage::types::json::select::Address;
use coreslot_storage::types::json::{Edit, Json, Node, path};

/// `JSON.DEL key [path]`. As in Redis, removing the last member of the root array or object also deletes the key.
pub fn del(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    let (key, rules) = (exec.key(args[1]), Rules::of(exec));
    let result = edit(exec, &key, path_at(args, 2), "json.del", |json| {
        if path::is_root(path_at(args, 2)) {
            return Ok(((1, true), true));
        }
        let mut addresses = rules.select(json, &rules.steps(json, path_at(args, 2))?)?;
        // In Valkey, a filter expression can match the root, but that match is not deleted.
        addresses.retain(|address| !address.is_empty());
        let count = remove_all(json, addresses.into_vec(), rules);
        Ok(((count, count > 0 && json.root().count() == 0 && !rules.is_valkey()), count > 0))
    })?;
    let (count, deletes_key) = result.unwrap_or_default();
    if deletes_key {
        exec.stores.of(key.slot).remove(exec.db, &key, exec.now);
    }
    exec.reply.int(count as i64);
    Ok(())
}

/// Removes the values at `addresses`, which must not include the root. Returns the number of values removed, excluding values
/// that were nested inside another removed value.
fn remove_all(json: &mut Json, mut addresses: Vec<Address>, rules: Rules) -> usize {
    addresses.sort_unstable();
    addresses.dedup_by(|later, kept| later.len() > kept.len() && later.starts_with(kept));
    // Removing deeper values and higher indexes first keeps the other addresses valid.
    addresses.sort_by_key(Address::len);
    let members = Vec::from_iter(addresses.iter().rev().filter_map(|address| address.split_last()));
    let mut count = 0;
    for siblings in members.chunk_by(|one, next| one.1 == next.1) {
        let (parent, indexes) = (siblings[0].1, siblings.iter().map(|(index, _)| **index as usize));
        let container = value_at(json, parent);
        if container.is_array() || rules.is_valkey() {
            if siblings.len() > 1 && indexes.clone().is_sorted_by(|one, next| one > next) {
                json.edit(parent, &Edit::Remove(&Vec::from_iter(indexes)));
                count += siblings.len();
                continue;
            }
            let mut length = container.count();
            // As in Redis, an index that is listed twice removes two elements.
            for index in indexes {
                if index < length {
                    json.edit(parent, &Edit::Splice(index..index + 1, &[]));
                    (length, count) = (length - 1, count + 1);
                }
            }
            continue;
        }
        // Remove object members in ascending order of name, as Redis does. Each removal moves the last member into the gap, so
        // the removal order determines the order of the remaining members.
        let mut names =
            Vec::from_iter(indexes.filter_map(|index| container.member(index)).map(|it| it.name().to_vec()));
        names.sort_by_cached_key(|name| unescape(name).into_owned());
        for name in names {
            let Some((index, _)) = value_at(json, parent).find(&name) else { continue };
            json.swap_remove(parent, index);
            count += 1;
        }
    }
    count
}

/// `JSON.CLEAR key [path]`: empties containers and sets numbers to 0. A command replicated from Valkey also resets strings and
/// booleans.
pub fn clear(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    if args.len() > 3 {
        return Err(Error::Arity("json.clear".into()));
    }
    let is_valkey = Rules::of(exec).is_valkey();
    let results = Update { moves_members: true, ..Update::new("json.clear", args) }.run(exec, &|json, address| {
        let value = value_at(json, address);
        let cleared = Node::Text(match value.type_name() {
            _ if value.as_number().is_some_and(|number| number.to_f64() == 0.0) => return Ok(None),
            "array" => b"[]",
            "object" => b"{}",
            "number" if is_valkey => b"0.0",
            "number" | "integer" => b"0",
            "string" if is_valkey => b"\"\"",
            "boolean" if is_valkey => b"false",
            _ => return Ok(None),
        });
        Ok((!value.equals(cleared)).then(|| json.edit(address, &Edit::Replace(cleared))))
    })?;
    exec.reply.int(results.all.iter().flatten().count() as i64);
    Ok(())
}
