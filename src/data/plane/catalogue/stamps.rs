//! The versions of a cluster's definitions. Each name of an index or alias is a register, of which all primaries keep the greatest
//! [`Entry`] that they have seen. So they agree once they have exchanged their entries, in whatever order.
//!
//! A new definition's version is its time, and exceeds that of the entry it replaces. A deletion leaves a *tombstone*, whose version is
//! only a [`Change`] higher. A node that deletes an old definition late thus cannot delete its successor.

use coreslot_base::limits::{MAX_SEARCH_ALIASES, MAX_SEARCH_INDEXES};
use coreslot_resp::Error;
use coreslot_search::wire::{Reader, Write, corrupt};
use std::collections::BTreeMap;

/// The tombstones that are kept. If a node misses more deletions, it brings the oldest of those definitions back.
pub(super) const MAX_TOMBSTONES: usize = 4096;
/// Nodes that cannot reach each other may each create as many definitions as they may have.
pub(super) const MAX_ENTRIES: usize = MAX_TOMBSTONES + 4 * (MAX_SEARCH_INDEXES + MAX_SEARCH_ALIASES);

/// Indexes come first, because an alias needs its index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Index,
    Alias,
}

pub(crate) type Name = (Kind, Box<[u8]>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Stamp {
    version: u64,
    /// The Unix time of the change in microseconds.
    time: u64,
}

/// What a change adds to a version, at least. Of two changes to one version, the greater wins.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    /// A `TEMPORARY` index has expired. The other nodes that have this version delete their documents too.
    Expiry = 1,
    Deletion = 2,
    Definition = 3,
}

impl Stamp {
    /// Returns the stamp of the next change.
    pub fn next(self, change: Change, now_us: u64) -> Stamp {
        let version = self.version.saturating_add(change as u64);
        Stamp { version: if change == Change::Definition { version.max(now_us) } else { version }, time: now_us }
    }

    pub fn is_expiry_of(self, earlier: Stamp) -> bool {
        self.version == earlier.next(Change::Expiry, 0).version
    }

    pub fn time(self) -> u64 {
        self.time
    }

    /// Returns the command with which it is logged and saved.
    pub fn command(self, (kind, name): &Name) -> Vec<Vec<u8>> {
        let kind = if *kind == Kind::Index { "INDEX" } else { "ALIAS" };
        let [version, time] = [self.version, self.time].map(|number| number.to_string().into_bytes());
        vec![b"FT._STAMP".to_vec(), kind.into(), name.to_vec(), version, time]
    }

    pub fn parse(command: &[&[u8]]) -> Result<(Name, Stamp), Error> {
        let [_, kind, name, version, time] = command else { return Err(Error::Syntax) };
        let kind = match &kind.to_ascii_uppercase()[..] {
            b"INDEX" => Kind::Index,
            b"ALIAS" => Kind::Alias,
            _ => return Err(Error::Syntax),
        };
        let number = |text| std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()).ok_or(Error::Syntax);
        Ok(((kind, (*name).into()), Stamp { version: number(version)?, time: number(time)? }))
    }
}

/// What a node knows of a name. The default is less than all others.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Entry {
    pub stamp: Stamp,
    /// The command that creates it. It is empty in a tombstone.
    pub command: Vec<Vec<u8>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Entries(pub BTreeMap<Name, Entry>);

impl Entries {
    /// Returns the entries that are greater than those of `other`.
    pub fn newer_than(&self, other: &Entries) -> Entries {
        let is_newer = |(name, entry): &(&Name, &Entry)| other.0.get(*name).is_none_or(|other| *entry > other);
        Entries(self.0.iter().filter(is_newer).map(|(name, entry)| (name.clone(), entry.clone())).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn digest(&self) -> u64 {
        xxhash_rust::xxh3::xxh3_64(&self.encode())
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_count(self.0.len());
        for ((kind, name), Entry { stamp, command }) in &self.0 {
            out.put_count(*kind as usize);
            out.put_bytes(name);
            out.put_integer(stamp.version);
            out.put_integer(stamp.time);
            out.put_list(command.iter());
        }
        out
    }

    pub fn decode(bytes: &[u8]) -> Result<Entries, Error> {
        let entries = Reader(bytes).list(MAX_ENTRIES, |reader| {
            let (kind, name) = (if reader.flag()? { Kind::Alias } else { Kind::Index }, reader.bytes()?);
            let stamp = Stamp { version: reader.integer()?, time: reader.integer()? };
            let command: Vec<Vec<u8>> = reader.list(usize::MAX, |reader| reader.bytes().map(Vec::from))?;
            match (kind, &command[..]) {
                (_, []) => {}
                (Kind::Index, [verb, own, _, ..]) if verb == b"FT.CREATE" && own == name => {}
                (Kind::Alias, [verb, own, _]) if verb == b"FT.ALIASADD" && own == name => {}
                _ => return Err(corrupt()),
            }
            Ok(((kind, name.into()), Entry { stamp, command }))
        });
        entries.map(Entries)
    }
}
