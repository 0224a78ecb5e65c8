//! Compares a node or a cluster with its copy, value by value, while clients write.
//!
//! Values are read in pages with type-specific commands such as LRANGE, so the comparison does not depend on a server's
//! encodings. Only hashes of the elements are kept. A key that differs is read again until it matches or `MAX_LAG` has elapsed.

mod json;
pub mod servers;

use super::Result;
use super::capacity::read_groups;
use super::census::Selection;
use super::compatibility::is_supported;
use super::member::{Member, Request, keyed};
use super::router::{Batch, Router};
use crate::base::checksum::Checksum;
use crate::node::simple_client::Reply;
use crate::tools::progress::{POLL_INTERVAL, Progress, print};
use std::collections::BTreeSet;
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

const PAGE: usize = 1000;
const STRING_PAGE: usize = 256 * 1024;
/// How long to keep rechecking a differing key before reporting it, to allow for replication lag.
const MAX_LAG: Duration = Duration::from_secs(10);
/// The allowed difference between expiry times. Older servers replicate relative TTLs, which drift.
const EXPIRY_TOLERANCE_MS: u64 = 2000;

/// Hashes of a differing key in the original and in the copy. They cover the values or, if those are equal, the expiry times.
type Versions = [u64; 2];

/// Returns whether replication lag can explain why a key differed in all of these successive reads. It can if the copy has reached
/// an earlier version of the original, or if the original changes too often for the reads to have seen every version.
fn may_be_lagging(reads: &[Versions]) -> bool {
    let has_earlier_version = reads.last().is_some_and(|[_, copy]| reads.iter().any(|[original, _]| original == copy));
    let changes = reads.windows(2).filter(|pair| pair[0][0] != pair[1][0]).count();
    // Too often is about once per second or, for a key that is slow to read, at every other read.
    has_earlier_version || changes >= (reads.len() / 2).clamp(1, MAX_LAG.as_secs() as usize)
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[derive(Default)]
struct Digest {
    kind: String,
    expiry: i64,
    elements: BTreeSet<u64>,
    /// The text of a JSON document.
    document: Vec<u8>,
    /// A running checksum of a Bloom filter's BF.SCANDUMP chunks. They are not hashed separately, because servers may split a
    /// filter differently.
    chunks: Checksum,
}

impl Digest {
    /// Returns `None` if the copy matches.
    fn difference(&self, copy: &Digest) -> Option<Versions> {
        if self.kind != copy.kind || self.elements != copy.elements || !json::are_equal(&self.document, &copy.document)
        {
            return Some([self, copy].map(|it| hash((&it.kind, &it.elements, &it.document))));
        }
        (self.expiry.abs_diff(copy.expiry) >= EXPIRY_TOLERANCE_MS).then(|| [self.expiry, copy.expiry].map(hash))
    }

    /// Updates the digest with `reply`, which answers the command `sent`. Returns the next commands needed to read the value.
    fn add(&mut self, key: &[u8], sent: &Request, reply: &Reply) -> Vec<Request> {
        let (items, done) = (reply.list(), self.elements.len());
        let command = String::from_utf8_lossy(&sent[0]);
        match (&*command, items) {
            ("TYPE", _) => {
                self.kind = reply.text();
                let groups = (self.kind == "stream").then(|| keyed("XINFO GROUPS", key, ""));
                return self
                    .next_page(key, if groups.is_some() { "-" } else { "0" })
                    .into_iter()
                    .chain(groups)
                    .collect();
            }
            ("PEXPIRETIME", _) => self.expiry = reply.text().parse().unwrap_or(0),
            ("HPEXPIRETIME", _) => self.elements.extend(sent[4..].iter().zip(items).map(hash)),
            ("JSON.GET", _) => self.document = reply.bytes().to_vec(),
            ("BF.SCANDUMP", [Reply::Number(0), _]) => self.elements.extend([self.chunks.value()]),
            ("BF.SCANDUMP", [cursor, chunk]) => {
                self.chunks.update(chunk.bytes());
                return self.next_page(key, &cursor.text()).into_iter().collect();
            }
            ("XINFO", _) => {
                self.elements.extend(
                    items
                        .iter()
                        .map(|group| hash(["name", "pending", "last-delivered-id"].map(|name| group.field(name)))),
                );
            }
            ("SSCAN" | "HSCAN", [cursor, page]) => {
                let entries = page.list().chunks(if command == "HSCAN" { 2 } else { 1 });
                self.elements.extend(entries.clone().map(hash));
                let expiry = (command == "HSCAN" && entries.len() > 0).then(|| {
                    let head = keyed("HPEXPIRETIME", key, &format!("FIELDS {}", entries.len()));
                    head.into_iter().chain(entries.map(|entry| entry[0].bytes().to_vec())).collect()
                });
                return self
                    .next_page(key, &cursor.text())
                    .filter(|_| cursor.bytes() != b"0")
                    .into_iter()
                    .chain(expiry)
                    .collect();
            }
            _ => {
                // Hash the parsed scores instead of their text, because servers format them differently.
                let scored = |pair: &[Reply]| {
                    hash((&pair[0], pair[1].text().parse().map(|score: f64| (score + 0.0).to_bits()).ok()))
                };
                let page = if command == "ZRANGE" {
                    hash(items.chunks_exact(2).map(scored).collect::<Vec<_>>())
                } else {
                    hash(reply)
                };
                self.elements.insert(hash((done, page)));
                if items.len() >= PAGE || reply.bytes().len() == STRING_PAGE {
                    let last_id =
                        items.last().and_then(|entry| entry.list().first()).map(Reply::text).unwrap_or_default();
                    return self.next_page(key, &format!("({last_id}")).into_iter().collect();
                }
            }
        }
        Vec::new()
    }

    fn next_page(&self, key: &[u8], cursor: &str) -> Option<Request> {
        let range = |size: usize| format!("{} {}", self.elements.len() * size, (self.elements.len() + 1) * size - 1);
        let (command, arguments) = match self.kind.as_str() {
            "string" => ("GETRANGE", range(STRING_PAGE)),
            "list" => ("LRANGE", range(PAGE)),
            "zset" => ("ZRANGE", range(PAGE) + " WITHSCORES"),
            "set" => ("SSCAN", format!("{cursor} COUNT {PAGE}")),
            "hash" => ("HSCAN", format!("{cursor} COUNT {PAGE}")),
            "stream" => ("XRANGE", format!("{cursor} + COUNT {PAGE}")),
            "ReJSON-RL" => ("JSON.GET", String::new()),
            "MBbloom--" => ("BF.SCANDUMP", cursor.to_owned()),
            _ => return None,
        };
        Some(keyed(command, key, &arguments))
    }
}

pub struct Comparison {
    /// The original and the copy.
    sides: [Router; 2],
    selection: Selection,
    /// Commands that one of the servers lacks.
    unsupported: Vec<&'static [u8]>,
    /// The number of matching keys whose type is unknown to coreslot, so that only their type and TTL were compared.
    unreadable: usize,
}

/// A key that still differs after allowing for replication lag.
pub struct Difference<'k> {
    db: u32,
    key: &'k [u8],
    /// Whether the original kept changing during the comparison, in which case the copy may only be behind.
    is_changing: bool,
}

impl fmt::Display for Difference<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "key \"{}\" in database {}", self.key.escape_ascii(), self.db)
    }
}

/// Compares a primary with its replica. Returns the number of keys, or an error that names a difference.
pub fn compare(primary: &Member, replica: &Member) -> Result<usize> {
    let mismatch = |what: &str| {
        format!("{what} differs between {primary} and {replica}. Nothing was switched: check the log of {replica}")
    };
    if primary.libraries().unwrap_or_default() != replica.libraries().unwrap_or_default() {
        return Err(mismatch("FUNCTION LIST"));
    }
    let mut comparison = Comparison::new([primary, replica].map(Router::single), Selection::default())?;
    comparison.walk(|comparison, db, keys| {
        for key in comparison.lasting_differences(db, keys)? {
            if !key.is_changing {
                return Err(mismatch(&key.to_string()));
            }
            print(format!("  {key} changes too quickly to be verified"));
        }
        Ok(())
    })
}

impl Comparison {
    pub fn new(sides: [Router; 2], selection: Selection) -> Result<Comparison> {
        let mut unsupported = Vec::new();
        for node in sides.iter().flat_map(Router::primaries) {
            for command in ["PEXPIRETIME", "HPEXPIRETIME"] {
                if node.call(&format!("COMMAND INFO {command}"))?.list().iter().all(|info| info.list().is_empty()) {
                    unsupported.push(command.as_bytes());
                }
            }
        }
        Ok(Comparison { sides, selection, unsupported, unreadable: 0 })
    }

    /// Visits the keys of the original, then those that only the copy has. Returns the original's key count.
    pub fn walk(&mut self, mut visit: impl FnMut(&mut Comparison, u32, Vec<&[u8]>) -> Result) -> Result<usize> {
        let ([original, copy], selection) = (self.sides.clone(), self.selection.clone());
        let (mut count, mut progress) = (0, Progress::start());
        for node in original.primaries() {
            for (db, _) in node.info()?.databases().filter(|(db, _)| selection.target_db(*db).is_some()) {
                node.scan(db, |keys| {
                    count += keys.len();
                    progress.report(&format!("{count} keys compared, now on {node}"));
                    visit(self, db, keys)
                })?;
            }
        }
        for node in copy.primaries() {
            for (own_db, _) in node.info()?.databases() {
                let db = selection.db.unwrap_or(own_db);
                node.scan(own_db, |mut keys| {
                    progress.report(&format!("looking for extra keys on {node}"));
                    let mut batch = Batch::default();
                    keys.iter().for_each(|key| batch.push(key, &[b"EXISTS", *key]));
                    let mut exists = self.execute(0, db, &batch)?.into_iter();
                    keys.retain(|_| exists.next() == Some(Reply::Number(0)));
                    visit(self, db, keys)
                })?;
            }
        }
        Ok(count)
    }

    /// Returns the keys that differ now.
    pub fn differences<'k>(&mut self, db: u32, keys: &[&'k [u8]]) -> Result<Vec<(&'k [u8], Versions)>> {
        let (mut sizes, mut digests) = (Batch::default(), Vec::new());
        keys.iter().for_each(|key| sizes.push(key, &keyed("MEMORY USAGE", key, "")));
        for keys in read_groups(keys, self.sides[0].execute(db, &sizes)?) {
            let pairs =
                self.read(0, db, keys)?.into_iter().zip(self.read(1, self.selection.db.map_or(db, |_| 0), keys)?);
            digests.extend(pairs.map(|(expected, found)| (expected.difference(&found), expected.kind)));
        }
        self.unreadable +=
            digests.iter().filter(|(difference, kind)| difference.is_none() && !is_supported(kind)).count();
        let is_skipped = |kind: &str| self.selection.skips_unsupported && !is_supported(kind);
        let compared = keys.iter().zip(digests).filter(|(_, (_, kind))| !is_skipped(kind));
        Ok(compared.filter_map(|(key, (difference, _))| Some((*key, difference?))).collect())
    }

    /// Returns the keys that still differ after `MAX_LAG`.
    pub fn lasting_differences<'k>(&mut self, db: u32, mut keys: Vec<&'k [u8]>) -> Result<Vec<Difference<'k>>> {
        let (mut start, mut history) = (None, std::collections::HashMap::<_, Vec<Versions>>::new());
        while !keys.is_empty() && start.is_none_or(|start: Instant| start.elapsed() < MAX_LAG) {
            for (key, version) in self.differences(db, &std::mem::take(&mut keys))? {
                history.entry(key).or_default().push(version);
                keys.push(key);
            }
            if !keys.is_empty() {
                start.get_or_insert_with(Instant::now);
                std::thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(keys.into_iter().map(|key| Difference { db, key, is_changing: may_be_lagging(&history[key]) }).collect())
    }

    /// Executes a batch on the original (`side` 0) or the copy (1). Fails on error replies, except those caused by a concurrently
    /// deleted or replaced key.
    fn execute(&mut self, side: usize, db: u32, batch: &Batch) -> Result<Vec<Reply>> {
        let replies = self.sides[side].execute(db, batch)?;
        for reply in &replies {
            if let Reply::Error(error) = reply
                && !error.starts_with("WRONGTYPE")
                && !["no such key", "ERR not found", "wrong Redis type"].iter().any(|text| error.contains(text))
            {
                let node = &self.sides[side].primaries()[0];
                return Err(format!(
                    "cannot read the keys of {node}: {error}. Fix that; an import or move-in can also use --no-compare"
                ));
            }
        }
        Ok(replies)
    }

    fn read(&mut self, side: usize, db: u32, keys: &[&[u8]]) -> Result<Vec<Digest>> {
        let mut digests: Vec<Digest> = keys.iter().map(|_| Digest::default()).collect();
        let first =
            |(index, key): (usize, &&[u8])| ["TYPE", "PEXPIRETIME"].map(|command| (index, keyed(command, key, "")));
        let mut pending: Vec<(usize, Request)> = keys.iter().enumerate().flat_map(first).collect();
        while !pending.is_empty() {
            pending.retain(|(_, command)| !self.unsupported.contains(&&command[0][..]));
            let mut batch = Batch::default();
            pending.iter().for_each(|(index, command)| batch.push(keys[*index], command));
            for ((index, sent), reply) in std::mem::take(&mut pending).into_iter().zip(self.execute(side, db, &batch)?)
            {
                pending.extend(digests[index].add(keys[index], &sent, &reply).into_iter().map(|next| (index, next)));
            }
        }
        Ok(digests)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks 100 reads. `read` returns the value and expiry time of the original and of the copy.
    fn is_lagging(read: impl Fn(u64) -> [(u64, u64); 2]) -> bool {
        let digest = |(value, expiry): (u64, u64)| Digest {
            elements: [value].into(),
            expiry: expiry as i64,
            ..Digest::default()
        };
        let reads = (0..100).map(|number| read(number).map(digest));
        may_be_lagging(&Vec::from_iter(reads.map(|[original, copy]| original.difference(&copy).unwrap())))
    }

    #[test]
    fn lag_is_distinguished_from_divergence() {
        assert!(is_lagging(|n| [(n / 20 + 2, 0), (n / 20, 0)]), "the copy is two writes behind");
        assert!(is_lagging(|n| [(1, n * 100 + 5000), (1, n * 100)]), "the copy's TTL is behind");
        assert!(!is_lagging(|n| [(n / 20 + 50, 0), (n / 20, 0)]), "the counters have diverged");
        assert!(!is_lagging(|n| [(1, n * 100), (2, n * 100)]), "only the TTL of a wrong value changes");
        assert!(!is_lagging(|_| [(1, 9000), (1, 0)]), "the TTL is wrong");
    }
}
