//! The shared implementation of HSCAN, SSCAN and ZSCAN.

use super::collection::{missed, read};
use super::keyspace::{ScanOptions, parse_cursor};
use crate::exec::Exec;
use coreslot_base::glob::{Case, matches};
use coreslot_resp::{Error, Reply};
use coreslot_storage::store::Collection;

/// The maximum number of buckets visited per requested element, since many may be empty. Source: Redis 7.0 `scanGenericCommand`.
const STEPS_PER_ELEMENT: usize = 10;

/// A callback that receives an element and its value or score, if any.
pub type Visit<'v> = dyn FnMut(&[u8], Option<&[u8]>) + 'v;

/// Executes HSCAN, SSCAN or ZSCAN: `key cursor [MATCH pattern] [COUNT count]`. `walk` visits some elements starting at a cursor,
/// and returns the next cursor, or 0 at the end.
pub fn scan<C: Collection>(
    exec: &mut Exec<'_>,
    args: &[&[u8]],
    mut walk: impl FnMut(&C, u64, &mut Visit<'_>) -> u64,
) -> Result<(), Error> {
    let mut cursor = parse_cursor(args[2])?;
    let key = exec.key(args[1]);
    let Some(collection) = read::<C>(exec.stores, exec.db, &key, exec.now)? else {
        exec.reply.array(2);
        exec.reply.bulk(b"0");
        exec.reply.array(0);
        missed(exec, &key);
        return Ok(());
    };
    let options = ScanOptions::parse(&args[3..])?;
    if options.type_filter.is_some() {
        return Err(Error::Syntax);
    }
    let pattern = options.pattern.filter(|pattern| *pattern != b"*");
    let (mut found, mut replies, mut seen) = (Vec::new(), 0, 0);
    let mut texts = Reply::new(&mut found, exec.reply.proto());
    for _ in 0..options.count.saturating_mul(STEPS_PER_ELEMENT) {
        cursor = walk(collection, cursor, &mut |element, value| {
            seen += 1;
            if pattern.is_none_or(|pattern| matches(pattern, element, Case::Sensitive)) {
                texts.bulk(element);
                value.iter().for_each(|value| texts.bulk(value));
                replies += 1 + usize::from(value.is_some());
            }
        });
        if cursor == 0 || seen >= options.count {
            break;
        }
    }
    exec.reply.array(2);
    exec.reply.bulk(itoa::Buffer::new().format(cursor).as_bytes());
    exec.reply.array(replies);
    exec.reply.raw(&found);
    Ok(())
}

/// Returns the arguments of a scan command without the flag `option`, such as NOVALUES.
pub fn without<'a>(args: &[&'a [u8]], option: &[u8]) -> Vec<&'a [u8]> {
    let (mut filtered, mut rest) = (args[..3].to_vec(), &args[3..]);
    // All other options take a value. Copy each option with its value, so that a value is never mistaken for `option`.
    while let [arg, ..] = rest {
        let taken = if arg.eq_ignore_ascii_case(option) { 0 } else { rest.len().min(2) };
        filtered.extend(&rest[..taken]);
        rest = &rest[taken.max(1)..];
    }
    filtered
}
