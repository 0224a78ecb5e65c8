//! Turns changes of definitions into stamps, and another node's entries into commands.

use super::indexes::{Indexes, Instance, drop_command};
use super::stamps::{Change, Entries, Entry, Kind};
use crate::request::{borrowed, owned};
use coreslot_search::schema::Schema;
use std::sync::Arc;

/// Returns the entries that differ from those `before`, with new stamps. A change without one is this node's own. What is gone
/// has had a `removal`.
pub(super) fn restamp(before: &Entries, after: &Entries, removal: Change, now_us: u64) -> Entries {
    let mut changes = Entries::default();
    for name in before.0.keys().chain(after.0.keys()) {
        let [old, new] = [before, after].map(|entries| entries.0.get(name).cloned().unwrap_or_default());
        if old.command != new.command && new.stamp <= old.stamp {
            let stamp = old.stamp.next(if new.command.is_empty() { removal } else { Change::Definition }, now_us);
            changes.0.insert(name.clone(), Entry { stamp, command: new.command });
        } else if !after.0.contains_key(name) {
            // FLUSHALL has removed a tombstone.
            changes.0.insert(name.clone(), old);
        }
    }
    changes
}

/// Returns the indexes whose very version has expired on another node.
pub(super) fn expired(indexes: &Indexes, entries: &Entries) -> Vec<Instance> {
    let own = indexes.entries();
    let has_expired = |schema: &&Arc<Schema>| {
        let name = (Kind::Index, schema.name[..].into());
        let is_expiry = |entry: &Entry| entry.command.is_empty() && entry.stamp.is_expiry_of(own.0[&name].stamp);
        schema.temporary.is_some() && entries.0.get(&name).is_some_and(is_expiry)
    };
    indexes.schemas().iter().filter(has_expired).filter_map(|schema| indexes.instance(&schema.name).cloned()).collect()
}

/// Returns the commands that adopt those of `entries` that are newer. They never delete a document, and leave out what has `expired`.
pub(super) fn commands(indexes: &Indexes, entries: &Entries) -> Vec<Vec<Vec<u8>>> {
    let (own, expired) = (indexes.entries(), expired(indexes, entries));
    let mut newer = entries.newer_than(&own);
    newer.0.retain(|(kind, name), Entry { command, .. }| match kind {
        Kind::Alias => true,
        Kind::Index if command.is_empty() => !expired.iter().any(|instance| indexes.instance(name) == Some(instance)),
        // A later release may have written it.
        Kind::Index => Schema::parse(&borrowed(&command[1..])).is_ok(),
    });
    let mut target = own.clone();
    target.0.extend(newer.0.clone());
    let (mut commands, mut dropped) = (Vec::new(), Vec::new());
    for (name @ (kind, text), entry) in &target.0 {
        let old = own.0.get(name).map_or(&[][..], |old| &old.command);
        // A drop takes the index's aliases with it.
        let old =
            if *kind == Kind::Alias && old.get(2).is_some_and(|index| dropped.contains(index)) { &[] } else { old };
        let has_index =
            |index: &[u8]| target.0.get(&(Kind::Index, index.into())).is_some_and(|it| !it.command.is_empty());
        let mut stamp = newer.0.contains_key(name).then_some(entry.stamp);
        let mut new = &entry.command[..];
        if *kind == Kind::Alias && new.get(2).is_some_and(|index| !has_index(index)) {
            // The index is gone, or has not arrived. Only in the first case is the alias deleted.
            let is_gone = target.0.contains_key(&(Kind::Index, new[2][..].into()));
            let tombstone = entry.stamp.next(Change::Deletion, entry.stamp.time());
            (stamp, new) = if is_gone { (Some(tombstone), &[][..]) } else { (None, old) };
        }
        if old != new && !old.is_empty() {
            commands.push(owned(&match kind {
                Kind::Index => drop_command(text).to_vec(),
                Kind::Alias => vec![&b"FT._ALIASDELIFX"[..], text],
            }));
            dropped.extend((*kind == Kind::Index).then(|| text.to_vec()));
        }
        commands.extend((old != new && !new.is_empty()).then(|| new.to_vec()));
        commands.extend(stamp.map(|stamp| stamp.command(name)));
    }
    commands
}

#[cfg(test)]
mod tests;
