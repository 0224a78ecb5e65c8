//! Deletion that takes consumer group references into account: XDELEX, XACKDEL, and trimming with DELREF or ACKED. These
//! are replicated as XTRIM, XDEL and XACK, which older servers also support.

use super::args::{self, Trim};
use super::{Done, count_lookup, edit, edit_metadata};
use crate::exec::Exec;
use coreslot_base::notify::Class;
use coreslot_base::number::parse_i64;
use coreslot_resp::Error;
use coreslot_storage::key::Key;
use coreslot_storage::types::stream::{Id, References, Stream};

/// The entries removed from a stream and from its groups' pending lists.
#[derive(Default)]
pub struct Deleted {
    /// The number of entries trimmed from the start of the stream.
    trimmed: u64,
    /// Entries deleted individually.
    entries: Vec<Id>,
    /// The removed pending entries, by group name.
    pending: Vec<(Vec<u8>, Vec<Id>)>,
    /// Whether the trim skipped unacknowledged entries, and is logged with ACKED.
    is_acked: bool,
}

impl Deleted {
    /// Trims `stream` under the `references` policy, and returns what was removed.
    pub fn by_trim(stream: &mut Stream, trim: Trim, references: Option<References>) -> Deleted {
        if references == Some(References::Respect) {
            return Deleted { entries: stream.trim_unneeded(trim.keep, trim.limit), ..Deleted::default() };
        }
        let (trimmed, pending) = match references {
            Some(References::Delete) => stream.trim_with_references(trim.keep, trim.about, trim.limit),
            _ => (stream.trim(trim.keep, trim.about, trim.limit), Vec::new()),
        };
        Deleted { trimmed, pending, ..Deleted::default() }
    }

    /// Like `by_trim`, for a replayed command. In Redis, a trim with ACKED does not advance `max_deleted_id`, so it cannot be
    /// logged as XDEL.
    pub(super) fn by_replayed_trim(stream: &mut Stream, trim: Trim, references: Option<References>) -> Deleted {
        let (max_deleted_id, deleted) = (stream.max_deleted_id, Deleted::by_trim(stream, trim, references));
        stream.max_deleted_id = max_deleted_id;
        Deleted { trimmed: deleted.entries(), is_acked: !deleted.entries.is_empty(), entries: Vec::new(), ..deleted }
    }

    /// Returns how many entries were deleted.
    pub fn entries(&self) -> u64 {
        self.trimmed + self.entries.len() as u64
    }

    /// Removes an entry from a group's pending list. Returns false if it was not pending.
    fn acknowledge(&mut self, stream: &mut Stream, group: &[u8], id: Id) -> bool {
        let was_pending = stream.groups.get_mut(group).is_some_and(|group| group.acknowledge(id));
        if was_pending {
            match self.pending.iter_mut().find(|(name, _)| name == group) {
                Some((_, ids)) => ids.push(id),
                None => self.pending.push((group.to_vec(), vec![id])),
            }
        }
        was_pending
    }

    /// Deletes an entry according to the `references` policy.
    fn delete(&mut self, stream: &mut Stream, id: Id, references: References) -> Outcome {
        if references == References::Delete {
            let groups: Vec<Vec<u8>> = stream.groups.keys().cloned().collect();
            groups.iter().for_each(|group| _ = self.acknowledge(stream, group, id));
        }
        if references == References::Respect && stream.is_needed(id) {
            return Outcome::Needed;
        }
        if !stream.delete(id) {
            return Outcome::Absent;
        }
        self.entries.push(id);
        Outcome::Deleted
    }

    /// Replicates the removals. `length` is the stream's length after trimming.
    pub fn replicate(&self, exec: &mut Exec<'_>, key: &Key<'_>, length: u64) {
        let texts = |ids: &[Id]| ids.iter().map(Id::to_string).collect::<Vec<String>>();
        if self.trimmed > 0 {
            let length = length.to_string();
            let command = [b"XTRIM", key.bytes, b"MAXLEN", b"=", length.as_bytes(), b"ACKED"];
            exec.replicate_as(if self.is_acked { &command } else { &command[..5] });
        }
        if !self.entries.is_empty() {
            let ids = texts(&self.entries);
            exec.replicate_as(
                &[&b"XDEL"[..], key.bytes].into_iter().chain(ids.iter().map(String::as_bytes)).collect::<Vec<_>>(),
            );
        }
        for (group, ids) in &self.pending {
            let ids = texts(ids);
            exec.replicate_as(
                &[&b"XACK"[..], key.bytes, group]
                    .into_iter()
                    .chain(ids.iter().map(String::as_bytes))
                    .collect::<Vec<_>>(),
            );
        }
    }
}

/// The outcome for one entry. The discriminant is the reply code.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Absent = -1,
    Deleted = 1,
    Needed = 2,
}

/// Parses `[KEEPREF | DELREF | ACKED] IDS count id [id ...]`, in any order.
fn options(mut remaining: &[&[u8]]) -> Result<(References, Vec<Id>), Error> {
    let (mut references, mut ids) = (None, None);
    while let [option, rest @ ..] = remaining {
        remaining = rest;
        if let Some(policy) = args::references(option) {
            if references.replace(policy).is_some() {
                return Err(Error::Syntax);
            }
            continue;
        }
        let [count, rest @ ..] = rest else { return Err(Error::Syntax) };
        if !option.eq_ignore_ascii_case(b"IDS") {
            return Err(Error::Syntax);
        }
        let count = parse_i64(count).and_then(|count| usize::try_from(count).ok()).filter(|count| *count > 0);
        let count = count.ok_or_else(|| Error::new("ERR Number of IDs must be a positive integer"))?;
        let mismatch = "ERR The `numids` parameter must match the number of arguments";
        let (texts, rest) = rest.split_at_checked(count).ok_or_else(|| Error::new(mismatch))?;
        ids = Some(texts.iter().map(|text| args::id(text, 0)).collect::<Result<Vec<Id>, Error>>()?);
        remaining = rest;
    }
    Ok((references.unwrap_or_default(), ids.ok_or_else(|| Error::Syntax)?))
}

/// `XDELEX key [KEEPREF | DELREF | ACKED] IDS count id [id ...]`
pub fn xdelex(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    let (references, ids) = options(&args[2..])?;
    delete(exec, args[1], &ids, |stream, deleted, id| deleted.delete(stream, id, references))
}

/// `XACKDEL key group [KEEPREF | DELREF | ACKED] IDS count id [id ...]`
pub fn xackdel(exec: &mut Exec<'_>, args: &[&[u8]]) -> Done {
    count_lookup(exec, &exec.key(args[1]));
    let (references, ids) = options(&args[3..])?;
    delete(exec, args[1], &ids, |stream, deleted, id| {
        if !deleted.acknowledge(stream, args[2], id) {
            return Outcome::Absent;
        }
        match deleted.delete(stream, id, references) {
            Outcome::Needed => Outcome::Needed,
            // Also report success if the entry was already deleted from the stream, because it has now been acknowledged.
            Outcome::Absent | Outcome::Deleted => Outcome::Deleted,
        }
    })
}

fn delete(
    exec: &mut Exec<'_>,
    key: &[u8],
    ids: &[Id],
    mut each: impl FnMut(&mut Stream, &mut Deleted, Id) -> Outcome,
) -> Done {
    let key = exec.key(key);
    let done = edit(exec, &key, |stream, _| {
        let mut deleted = Deleted::default();
        let outcomes: Vec<Outcome> = ids.iter().map(|id| each(stream, &mut deleted, *id)).collect();
        let changed = deleted.entries.len() + deleted.pending.iter().map(|(_, ids)| ids.len()).sum::<usize>();
        let has_deleted = !deleted.entries.is_empty();
        ((outcomes, deleted, changed), has_deleted)
    })?;
    let (outcomes, deleted, changed) =
        done.unwrap_or_else(|| (vec![Outcome::Absent; ids.len()], Deleted::default(), 0));
    exec.reply.array(outcomes.len());
    outcomes.iter().for_each(|outcome| exec.reply.int(*outcome as i64));
    if changed > 0 {
        exec.changed(changed as u64);
        if deleted.entries.is_empty() {
            // Only pending lists have changed, which still counts as a write for LRM eviction.
            edit_metadata(exec, &key, |_, _| ((), true))?;
        } else {
            exec.notify(Class::STREAM, "xdel", &key);
        }
        deleted.replicate(exec, &key, 0);
    }
    Ok(())
}
