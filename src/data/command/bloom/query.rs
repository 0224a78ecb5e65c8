//! BF.EXISTS, BF.MEXISTS, BF.CARD, BF.INFO, BF.DEBUG and BF.SCANDUMP.

use super::NOT_FOUND;
use crate::collection::{missed, read};
use crate::exec::Exec;
use coreslot_base::number::parse_i64;
use coreslot_resp::{Error, Proto, Reply};
use coreslot_storage::types::bloom::Bloom;

/// Runs `visit` on the filter at `key`. Returns `None` if the key is missing.
#[inline]
fn with_filter<R>(
    exec: &mut Exec<'_>,
    key: &[u8],
    visit: impl FnOnce(&Bloom, &mut Reply<'_>) -> R,
) -> Result<Option<R>, Error> {
    let key = exec.key(key);
    let Some(bloom) = read::<Bloom>(exec.stores, exec.db, &key, exec.now)? else {
        missed(exec, &key);
        return Ok(None);
    };
    Ok(Some(visit(bloom, &mut exec.reply)))
}

fn with_existing(
    exec: &mut Exec<'_>,
    key: &[u8],
    visit: impl FnOnce(&Bloom, &mut Reply<'_>) -> Result<(), Error>,
) -> Result<(), Error> {
    with_filter(exec, key, visit)?.ok_or(Error::new(NOT_FOUND))?
}

/// `BF.EXISTS key item`
///
/// As in Redis, a key of another type is treated as an empty filter instead of causing a WRONGTYPE error.
pub fn exists(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let items = &args[2..];
    let found =
        with_filter(exec, args[1], |bloom, reply| items.iter().for_each(|item| reply.bool(bloom.contains(item))));
    if !matches!(found, Ok(Some(()))) {
        items.iter().for_each(|_| exec.reply.bool(false));
    }
    Ok(())
}

/// `BF.MEXISTS key item [item ...]`
pub fn mexists(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    exec.reply.array(args.len() - 2);
    exists(exec, args)
}

/// `BF.CARD key`
pub fn card(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let items = with_filter(exec, args[1], |bloom, _| bloom.items())?;
    exec.reply.int(items.unwrap_or(0) as i64);
    Ok(())
}

/// `BF.INFO key [CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION]`
pub fn info(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    if args.len() > 3 {
        return Err(Error::Arity("bf.info".into()));
    }
    with_existing(exec, args[1], |bloom, reply| {
        let all = [
            ("CAPACITY", "Capacity", Some(bloom.capacity())),
            // The size that this filter would have in Redis. MEMORY USAGE reports its size in coreslot.
            ("SIZE", "Size", Some(32 + 64 * bloom.layer_count() + bloom.bitmap_bytes())),
            ("FILTERS", "Number of filters", Some(bloom.layer_count())),
            ("ITEMS", "Number of items inserted", Some(bloom.items())),
            ("EXPANSION", "Expansion rate", bloom.expansion().map(u64::from)),
        ];
        let fields = match args.get(2) {
            Some(arg) => {
                let field = all.iter().find(|field| arg.eq_ignore_ascii_case(field.0.as_bytes()));
                std::slice::from_ref(field.ok_or(Error::new("Invalid information value"))?)
            }
            None => &all[..],
        };
        let has_names = fields.len() > 1 || reply.proto() == Proto::Resp3;
        if has_names {
            reply.map(fields.len());
        } else {
            reply.array(1);
        }
        for &(_, name, value) in fields {
            if has_names {
                reply.simple(name);
            }
            match value {
                Some(value) => reply.int(value as i64),
                None => reply.null(),
            }
        }
        Ok(())
    })
}

/// `BF.DEBUG key`
pub fn debug(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    with_existing(exec, args[1], |bloom, reply| {
        let mut lines = bloom.describe();
        lines.insert(0, format!("size:{}", bloom.items()));
        reply.bulks(lines);
        Ok(())
    })
}

/// `BF.SCANDUMP key iterator`
pub fn scandump(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    with_existing(exec, args[1], |bloom, reply| {
        let cursor = parse_i64(args[2]).ok_or(Error::new("Second argument must be numeric"))?;
        reply.array(2);
        if cursor == 0 {
            reply.int(1);
            reply.bulk(&bloom.header());
        } else {
            let parts = bloom.chunk_after(usize::try_from(cursor).unwrap_or(0));
            let length: usize = parts.iter().map(|part| part.len()).sum();
            reply.int(if length == 0 { 0 } else { cursor + length as i64 });
            reply.bulk_head(length);
            parts.iter().for_each(|part| reply.raw(part));
            reply.raw(b"\r\n");
        }
        Ok(())
    })
}
