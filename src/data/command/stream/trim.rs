//! XTRIM, XDEL and XSETID.

use super::Done;
use super::args;
use super::references::Deleted;
use crate::exec::Exec;
use coreslot_base::bytes::to_lower;
use coreslot_base::notify::Class;
use coreslot_base::number::parse_i64;
use coreslot_resp::Error;
use coreslot_storage::types::stream::Id;

/// `XTRIM key MAXLEN|MINID [=|~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]`
pub fn xtrim(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    let options = args::options_for(exec, args, false)?;
    let Some(trim) = options.trim else { return Err(Error::Syntax) };
    let key = exec.key(args[1]);
    let apply_trim = if exec.is_applying() { Deleted::by_replayed_trim } else { Deleted::by_trim };
    let trimmed = super::edit(exec, &key, |stream, _| {
        let deleted = apply_trim(stream, trim, options.references);
        let is_changed = deleted.entries() > 0;
        ((deleted, stream.len()), is_changed)
    })?;
    let (deleted, length) = trimmed.unwrap_or_default();
    let entries = deleted.entries();
    exec.reply.int(entries as i64);
    if entries > 0 {
        exec.notify(Class::STREAM, "xtrim", &key);
        exec.changed(entries);
        // A replica may split the stream into nodes differently, so an approximate trim replicates as an exact one.
        if trim.about || options.references.is_some() {
            deleted.replicate(exec, &key, length);
        }
    }
    Ok(())
}

/// `XDEL key id [id ...]`
pub fn xdel(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    let ids = args[2..].iter().map(|text| args::id(text, 0)).collect::<Result<Vec<Id>, Error>>();
    let key = exec.key(args[1]);
    let deleted = super::edit(exec, &key, |stream, _| {
        let deleted = ids.map(|ids| ids.iter().filter(|id| stream.delete(**id)).count());
        let changed = matches!(deleted, Ok(1..));
        (deleted, changed)
    })?;
    let deleted = deleted.unwrap_or(Ok(0))?;
    if deleted > 0 {
        exec.notify(Class::STREAM, "xdel", &key);
        exec.changed(deleted as u64);
    }
    exec.reply.int(deleted as i64);
    Ok(())
}

/// `XSETID key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]`
pub fn xsetid(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    let id = args::id(args[2], 0)?;
    let (mut added, mut deleted) = (None, None);
    for pair in args[3..].chunks(2) {
        match (to_lower(pair[0]).as_slice(), pair.get(1)) {
            (b"entriesadded", Some(number)) => {
                let number = parse_i64(number).ok_or_else(|| Error::NotAnInteger)?;
                let number = u64::try_from(number);
                added = Some(number.map_err(|_| Error::new("ERR entries_added must be positive"))?);
            }
            (b"maxdeletedid", Some(text)) => {
                let max = args::id(text, 0)?;
                if id < max {
                    return Err(Error::new(
                        "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
                    ));
                }
                deleted = Some(max).filter(|id| *id != Id::ZERO);
            }
            _ => return Err(Error::Syntax),
        }
    }
    let key = exec.key(args[1]);
    let set = super::edit_metadata(exec, &key, |stream, _| {
        if stream.last_entry_id().is_some_and(|last| id < last) {
            let text = "ERR The ID specified in XSETID is smaller than the target stream top item";
            return (Err(Error::new(text)), false);
        }
        if added.is_some_and(|added| !stream.is_empty() && stream.len() > added) {
            let text = "ERR The entries_added specified in XSETID is smaller than the target stream length";
            return (Err(Error::new(text)), false);
        }
        stream.last_id = id;
        stream.entries_added = added.unwrap_or(stream.entries_added);
        stream.max_deleted_id = deleted.unwrap_or(stream.max_deleted_id);
        (Ok(()), true)
    })?;
    set.ok_or_else(|| Error::NoSuchKey)??;
    exec.reply.ok();
    exec.changed(1);
    exec.notify(Class::STREAM, "xsetid", &key);
    Ok(())
}
