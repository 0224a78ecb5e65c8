//! SORT and SORT_RO: sort the elements of a list, set or sorted set, by value or by external keys.
//!
//! On a standalone node with several cores, [`crate::route`] locks every shard for a command with a BY or GET pattern,
//! because the keys that the pattern refers to are known only during execution.

mod options;
mod pattern;

#[cfg(test)]
mod tests;

use super::collection::{missed, write_entry};
use super::list;
use crate::exec::{Exec, Handler};
use coreslot_base::double;
use coreslot_base::notify::Class;
use coreslot_resp::Error;
use coreslot_storage::key::Key;
use coreslot_storage::store::{Collection, Deadline, Handle, Store};
use coreslot_storage::types::list::{End, List};
use coreslot_storage::types::listpack::Entry;
use coreslot_storage::types::set::Set;
use coreslot_storage::types::value::Kind;
use coreslot_storage::types::zset::Zset;
use options::{By, Options};
use pattern::look_up;
use std::cmp::Ordering;
use std::ops::Range;

/// The sort commands by name.
pub const HANDLERS: &[(&str, Handler)] = &[("sort", sort), ("sort_ro", sort_ro)];

/// `SORT key [BY pattern] [LIMIT start count] [GET pattern ...] [ASC | DESC] [ALPHA] [STORE destination]`
pub fn sort(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let options = Options::parse(args, true, exec.settings.cluster_enabled && !exec.is_applying())?;
    run(exec, args[1], options)
}

/// `SORT_RO key ...`, with all options of SORT except STORE.
pub fn sort_ro(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let options = Options::parse(args, false, exec.settings.cluster_enabled)?;
    run(exec, args[1], options)
}

fn run(exec: &mut Exec<'_>, key: &[u8], mut options: Options<'_>) -> Result<(), Error> {
    let key = exec.key(key);
    let Some(handle) = exec.find(&key) else {
        missed(exec, &key);
        return finish(exec, &options, Vec::new());
    };
    let store = exec.store(key.slot);
    let kind = store.kind(handle);
    if !matches!(kind, Kind::List | Kind::Set | Kind::Zset) {
        return Err(Error::WrongType);
    }
    if options.by == By::Nothing && kind == Kind::Set && (options.store.is_some() || !exec.may_block) {
        // Sort anyway, because stored results and script results must not depend on the set's internal order.
        (options.by, options.alpha) = (By::Element, true);
    }
    let store = exec.store(key.slot);
    let chosen = if options.by == By::Nothing && kind != Kind::Set {
        unsorted_range(store, handle, kind, &options)?
    } else {
        let mut all = elements(store, handle, kind)?;
        sort_elements(exec, &mut all, &options)?;
        let range = options.range(all.len());
        all.truncate(range.end);
        all.drain(..range.start);
        all
    };
    finish(exec, &options, chosen)
}

/// Returns all elements in storage order.
fn elements(store: &Store, handle: Handle, kind: Kind) -> Result<Vec<Vec<u8>>, Error> {
    Ok(match kind {
        Kind::List => store.collection::<List>(handle)?.to_vec(),
        Kind::Set => store.collection::<Set>(handle)?.iter().map(Entry::to_vec).collect(),
        _ => store.collection::<Zset>(handle)?.iter().map(|(member, _)| member.to_vec()).collect(),
    })
}

/// Returns the LIMIT range of a list or sorted set, without sorting.
fn unsorted_range(store: &Store, handle: Handle, kind: Kind, options: &Options<'_>) -> Result<Vec<Vec<u8>>, Error> {
    if kind == Kind::Zset {
        let zset = store.collection::<Zset>(handle)?;
        let Range { start, end } = options.range(zset.len());
        let ranks = if options.descending { zset.len() - end..zset.len() - start } else { start..end };
        return Ok(zset.range(ranks, options.descending).map(|(member, _)| member.to_vec()).collect());
    }
    let list = store.collection::<List>(handle)?;
    let from = if options.descending { End::Tail } else { End::Head };
    Ok(list.texts(from, options.range(list.len())))
}

/// Sorts the elements. Ties are broken by the elements themselves, so that the order is the same on every replica.
fn sort_elements(exec: &mut Exec<'_>, elements: &mut Vec<Vec<u8>>, options: &Options<'_>) -> Result<(), Error> {
    let directed = |order: Ordering| if options.descending { order.reverse() } else { order };
    match (options.by, options.alpha) {
        (By::Nothing, _) => {}
        (By::Element, true) => elements.sort_by(|one, other| directed(one.cmp(other))),
        (By::Pattern(pattern), true) => {
            let weigh = |element: Vec<u8>| (look_up(exec, pattern, &element), element);
            let mut weighted: Vec<_> = elements.drain(..).map(weigh).collect();
            weighted.sort_by(|one, other| directed(one.cmp(other)));
            elements.extend(weighted.into_iter().map(|(_, element)| element));
        }
        (by, false) => {
            let mut weighted = Vec::with_capacity(elements.len());
            for element in elements.drain(..) {
                let weight = match by {
                    By::Pattern(pattern) => look_up(exec, pattern, &element).map_or(Some(0.0), |text| number(&text)),
                    _ => number(&element),
                };
                let weight =
                    weight.ok_or_else(|| Error::new("ERR One or more scores can't be converted into double"))?;
                weighted.push((weight, element));
            }
            // No weight is NaN, so `partial_cmp` always succeeds.
            let order = |one: &f64, other: &f64| one.partial_cmp(other).unwrap_or(Ordering::Equal);
            weighted.sort_by(|one, other| directed(order(&one.0, &other.0).then_with(|| one.1.cmp(&other.1))));
            elements.extend(weighted.into_iter().map(|(_, element)| element));
        }
    }
    Ok(())
}

/// Parses all of `text` like C's `strtod`: leading whitespace is allowed, and an empty string is 0.
fn number(text: &[u8]) -> Option<f64> {
    // Ignore everything from the first NUL byte on, because Redis parses the text as a C string.
    let text = &text[..memchr::memchr(0, text).unwrap_or(text.len())];
    if text.is_empty() { Some(0.0) } else { double::parse(text.trim_ascii_start()) }
}

/// Applies the GET patterns, if any, then replies with the result or stores it.
fn finish(exec: &mut Exec<'_>, options: &Options<'_>, elements: Vec<Vec<u8>>) -> Result<(), Error> {
    let count = elements.len() * options.get.len().max(1);
    if let Some(destination) = options.store {
        let texts = if options.get.is_empty() { elements } else { get_values(exec, options, &elements) };
        if exec.settings.cluster_enabled && (matches!(options.by, By::Pattern(_)) || !options.get.is_empty()) {
            // Replicate the result instead of the command, because Redis 7.0 replicas and slot imports reject BY and GET
            // patterns.
            exec.replicate_as(&[b"DEL", destination]);
            for chunk in texts.chunks(1024) {
                let elements = chunk.iter().map(Vec::as_slice);
                exec.replicate_as(&[b"RPUSH", destination].into_iter().chain(elements).collect::<Vec<_>>());
            }
        }
        let destination = exec.key(destination);
        store_list(exec, &destination, &texts);
        exec.reply.int(count as i64);
        return Ok(());
    }
    exec.reply.array(count);
    for element in &elements {
        if options.get.is_empty() {
            write_entry(&mut exec.reply, Entry::Bytes(element));
        }
        for pattern in &options.get {
            let text = look_up(exec, pattern, element);
            exec.reply.bulk_or_null(text.as_deref());
        }
    }
    Ok(())
}

/// Returns the values of the GET patterns for each element. Missing values become empty strings.
fn get_values(exec: &mut Exec<'_>, options: &Options<'_>, elements: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let mut texts = Vec::with_capacity(elements.len() * options.get.len());
    for element in elements {
        texts.extend(options.get.iter().map(|pattern| look_up(exec, pattern, element).unwrap_or_default()));
    }
    texts
}

/// Stores `texts` as a list at `key`, or deletes the key if `texts` is empty.
fn store_list(exec: &mut Exec<'_>, key: &Key<'_>, texts: &[Vec<u8>]) {
    let (db, now, limits) = (exec.db, exec.now, list::limits(exec, key));
    let store = exec.store(key.slot);
    if texts.is_empty() {
        if store.remove(db, key, now) {
            exec.notify(Class::GENERIC, "del", key);
            exec.changed(1);
        }
        return;
    }
    let mut list = List::default();
    texts.iter().for_each(|text| list.push(End::Tail, text, &limits));
    exec.notify_replacing(key, Kind::List);
    exec.store(key.slot).set_object(db, key, list.into_object(), Deadline::Clear, now);
    exec.notify(Class::LIST, "sortstore", key);
    exec.signal_ready(key);
    exec.changed(texts.len() as u64);
}
