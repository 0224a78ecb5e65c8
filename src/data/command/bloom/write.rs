//! BF.RESERVE, BF.ADD, BF.MADD, BF.INSERT and BF.LOADCHUNK.
//!
//! A replica may have different defaults and memory limits. A new filter is therefore replicated as a BF.LOADCHUNK of its header,
//! which contains all its parameters. Items that the primary rejected are not replicated.

use super::options::{Options, size_limit};
use super::{NO_MEMORY, NOT_FOUND};
use crate::exec::Exec;
use coreslot_base::notify::Class;
use coreslot_base::number::parse_i64;
use coreslot_resp::{Error, Reply};
use coreslot_storage::key::Key;
use coreslot_storage::store::Deadline;
use coreslot_storage::types::bloom::{Bloom, Refusal};
use coreslot_storage::types::value::{Kind, Object};

/// `BF.RESERVE key error_rate capacity [EXPANSION expansion] [NONSCALING]`
pub fn reserve(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (key, options) = (exec.key(args[1]), Options::of_reserve(exec, args)?);
    let bloom = match exec.kind_of(exec.db, &key) {
        Some(Kind::Bloom) => return Err(Error::new("ERR item exists")),
        Some(_) => return Err(Error::WrongType),
        None => options.create(exec)?,
    };
    store_new(exec, &key, bloom);
    exec.reply.ok();
    Ok(())
}

/// Stores and replicates a filter whose bitmaps are still zeroed.
fn store_new(exec: &mut Exec<'_>, key: &Key<'_>, bloom: Bloom) {
    if exec.effects.logged {
        exec.replicate_as(&[b"BF.LOADCHUNK", key.bytes, b"1", &bloom.header()]);
    }
    exec.stores.of(key.slot).set_object(exec.db, key, Object::Bloom(bloom), Deadline::Clear, exec.now);
    exec.notify(Class::NEW, "new", key);
    exec.changed(1);
}

/// `BF.ADD key item`
pub fn add(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (key, limit) = (exec.key(args[1]), size_limit(exec));
    let result = exec.stores.of(key.slot).edit(exec.db, &key, exec.now, |bloom: &mut Bloom| {
        let result = bloom.insert(args[2], limit);
        (result, result == Ok(true))
    })?;
    let is_new = match result {
        Some(Ok(is_new)) => is_new,
        // A Redis primary also replicates additions that it rejected, so a rejection is not an error here.
        Some(Err(_)) if exec.is_applying() => false,
        Some(Err(refusal)) => return Err(insertion_error(refusal)),
        None => return add_items(exec, &key, &args[2..], &Options::default()).map(drop),
    };
    exec.changed(u64::from(is_new));
    exec.reply.bool(is_new);
    Ok(())
}

/// `BF.MADD key item [item ...]`
pub fn madd(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    add_many(exec, args[1], &args[2..], &Options::default())
}

/// `BF.INSERT key [CAPACITY capacity] [ERROR error] [EXPANSION expansion] [NOCREATE] [NONSCALING] ITEMS item [item ...]`
pub fn insert(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (options, first) = Options::of_insert(exec, args)?;
    add_many(exec, args[1], &args[first..], &options)
}

fn add_many(exec: &mut Exec<'_>, key: &[u8], items: &[&[u8]], options: &Options) -> Result<(), Error> {
    let (key, start) = (exec.key(key), exec.reply.position());
    let replies = add_items(exec, &key, items, options)?;
    exec.reply.insert_at(start, |reply| reply.array(replies));
    Ok(())
}

/// Adds items to the filter at `key`, creating the filter if needed. Returns the number of replies written.
fn add_items(exec: &mut Exec<'_>, key: &Key<'_>, items: &[&[u8]], options: &Options) -> Result<usize, Error> {
    let (limit, mut is_created) = (size_limit(exec), false);
    let tally = loop {
        let reply = &mut exec.reply;
        let tally = exec.stores.of(key.slot).edit(exec.db, key, exec.now, |bloom: &mut Bloom| {
            let tally = insert_each(bloom, items, limit, reply);
            (tally, tally.added > 0)
        })?;
        if let Some(tally) = tally {
            break tally;
        }
        assert!(!is_created, "the filter that was just created is missing");
        let bloom = options.create(exec)?;
        store_new(exec, key, bloom);
        is_created = true;
    };
    exec.changed(tally.added);
    if exec.effects.logged && tally.added > 0 && (is_created || tally.accepted < items.len()) {
        let mut command = vec![&b"BF.MADD"[..], key.bytes];
        command.extend_from_slice(&items[..tally.accepted]);
        exec.replicate_as(&command);
    }
    Ok(tally.replies)
}

#[derive(Clone, Copy)]
struct Tally {
    replies: usize,
    added: u64,
    /// The number of items before the first rejected item. Later items cannot change the filter, because it stays full.
    accepted: usize,
}

fn insert_each(bloom: &mut Bloom, items: &[&[u8]], limit: u64, reply: &mut Reply<'_>) -> Tally {
    let mut tally = Tally { replies: 0, added: 0, accepted: items.len() };
    for (index, item) in items.iter().enumerate() {
        tally.replies += 1;
        match bloom.insert(item, limit) {
            Ok(is_new) => {
                tally.added += u64::from(is_new);
                reply.bool(is_new);
            }
            Err(refusal) => {
                tally.accepted = tally.accepted.min(index);
                reply.error(&insertion_error(refusal));
                if refusal == Refusal::Full {
                    break;
                }
            }
        }
    }
    tally
}

fn insertion_error(refusal: Refusal) -> Error {
    Error::new(match refusal {
        Refusal::Full => "ERR non scaling filter is full",
        _ => "ERR problem inserting into filter",
    })
}

/// `BF.LOADCHUNK key iterator data`
pub fn loadchunk(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let key = exec.key(args[1]);
    let cursor = parse_i64(args[2]).ok_or(Error::new("ERR Second argument must be numeric"))?;
    let result = exec.stores.of(key.slot).edit(exec.db, &key, exec.now, |bloom: &mut Bloom| {
        let result = bloom.load_chunk(usize::try_from(cursor).unwrap_or(0), args[3]);
        (result, result.is_ok())
    })?;
    match result {
        Some(result) => {
            result.map_err(chunk_error)?;
            exec.changed(1);
        }
        None if cursor == 1 => {
            let bloom = Bloom::from_header(args[3], size_limit(exec)).map_err(chunk_error)?;
            store_new(exec, &key, bloom);
        }
        None => return Err(Error::new(NOT_FOUND)),
    }
    exec.reply.ok();
    Ok(())
}

fn chunk_error(refusal: Refusal) -> Error {
    Error::new(match refusal {
        Refusal::TooLarge => NO_MEMORY,
        Refusal::ChunkOffset => "ERR invalid offset - no link found",
        Refusal::ChunkLength => "ERR invalid chunk - Too big for current filter",
        Refusal::Invalid | Refusal::Full => "ERR received bad data",
    })
}
