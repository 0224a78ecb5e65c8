//! XNACK: releases pending entries, so that another consumer can claim them immediately.

use super::pending::group_of;
use super::{Claimed, Done, args, edit_metadata, no_group, pending_changed};
use crate::exec::Exec;
use coreslot_base::bytes::to_lower;
use coreslot_base::number::parse_i64;
use coreslot_resp::Error;
use coreslot_storage::types::stream::{Id, Pending, Stream};

/// The parsed arguments of XNACK.
struct Release {
    ids: Vec<Id>,
    /// Maps the old delivery count to the new one.
    recount: fn(u64) -> u64,
    retries: Option<u64>,
    force: bool,
}

/// `XNACK key group SILENT | FAIL | FATAL IDS count id [id ...] [RETRYCOUNT count] [FORCE]`
pub fn xnack(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    let key = exec.key(args[1]);
    let released = edit_metadata(exec, &key, |stream, _| {
        let release = group_of(stream, args).and_then(|_| Release::parse(args[3], &args[4..]));
        let released: Result<Vec<Claimed>, Error> = release
            .map(|release| release.ids.iter().filter_map(|id| release.release_entry(stream, args[2], *id)).collect());
        let is_changed = released.as_ref().is_ok_and(|released| !released.is_empty());
        (released, is_changed)
    })?;
    let released = released.unwrap_or_else(|| Err(no_group(args[1], args[2])))?;
    exec.reply.int(released.len() as i64);
    pending_changed(exec, &key, args[2], &released);
    Ok(())
}

impl Release {
    fn parse(mode: &[u8], mut remaining: &[&[u8]]) -> Result<Release, Error> {
        let recount: fn(u64) -> u64 = match to_lower(mode).as_slice() {
            b"silent" => |count| count.saturating_sub(1),
            b"fail" => |count| count,
            b"fatal" => |_| i64::MAX as u64,
            _ => return Err(Error::new("ERR mode must be SILENT, FAIL, or FATAL")),
        };
        let mut release = Release { ids: Vec::new(), recount, retries: None, force: false };
        while let [option, rest @ ..] = remaining {
            remaining = match (to_lower(option).as_slice(), rest) {
                (b"ids", [count, rest @ ..]) => {
                    let count = parse_i64(count).filter(|count| *count > 0);
                    let count = count.ok_or_else(|| Error::new("ERR numids must be a positive integer"))? as usize;
                    let (ids, rest) = rest
                        .split_at_checked(count)
                        .ok_or_else(|| Error::new("ERR number of IDs doesn't match numids"))?;
                    release.ids = ids.iter().map(|id| args::id(id, 0)).collect::<Result<_, _>>()?;
                    rest
                }
                (b"retrycount", [count, rest @ ..]) => {
                    let count = u64::try_from(parse_i64(count).ok_or_else(|| Error::NotAnInteger)?);
                    release.retries =
                        Some(count.map_err(|_| Error::new("ERR Invalid RETRYCOUNT value, must be >= 0"))?);
                    rest
                }
                (b"force", _) => {
                    release.force = true;
                    rest
                }
                _ => return Err(Error::Bytes([b"ERR Unrecognized XNACK option '", *option, b"'"].concat())),
            };
        }
        if release.ids.is_empty() { Err(Error::new("ERR syntax error, expected IDS keyword")) } else { Ok(release) }
    }

    /// Releases one entry, and returns its state for replication. Returns `None` if the entry is not pending, unless FORCE is
    /// given and the entry exists in the stream.
    fn release_entry(&self, stream: &mut Stream, name: &[u8], id: Id) -> Option<Claimed> {
        let exists = stream.has(id);
        let group = stream.groups.get_mut(name)?;
        let old_count = group.pending().get(&id).map(|pending| pending.count).or((self.force && exists).then_some(0))?;
        if !exists {
            // The entry was deleted from the stream, so remove it from the pending list. Replicas do the same when they apply the
            // XCLAIM that replicates this command, and any later claim would also remove it.
            return Claimed::of(group, id).inspect(|_| _ = group.acknowledge(id));
        }
        let count = self.retries.unwrap_or((self.recount)(old_count));
        let consumer = group.nobody();
        group.give(id, Pending { consumer, delivered: 0, count });
        Claimed::of(group, id)
    }
}
