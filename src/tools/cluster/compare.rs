//! Compares a node or a cluster with its copy, value by value, while clients write.
//!
//! A key that differs is read again until it matches or `MAX_LAG` has elapsed.

pub mod dialect;
mod digest;
mod identity;
mod json;
pub mod servers;

use super::Result;
use super::capacity::read_groups;
use super::census::Selection;
use super::compatibility::is_supported;
use super::member::{Member, Request, keyed};
use super::router::{Batch, Router};
use crate::node::simple_client::Reply;
use crate::tools::progress::{POLL_INTERVAL, Progress, print};
use dialect::{Dialect, all_libraries};
use digest::{Digest, Verdict, Versions};
use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

/// How long to keep rechecking a differing key before reporting it, to allow for replication lag.
const MAX_LAG: Duration = Duration::from_secs(10);

/// Returns whether replication lag can explain why a key differed in all of these successive reads. It can if the copy has reached
/// an earlier version of the original, or if the original changes too often for the reads to have seen every version.
fn may_be_lagging(reads: &[Versions]) -> bool {
    let mut originals = Vec::from_iter(reads.iter().map(|[original, _]| *original));
    originals.dedup_by(|next, previous| next.matches(*previous));
    let has_earlier_version = reads.last().is_some_and(|[_, copy]| originals.iter().any(|it| it.matches(*copy)));
    let changes = originals.len().saturating_sub(1);
    // Too often is about once per second or, for a key that is slow to read, at every other read.
    has_earlier_version || changes >= (reads.len() / 2).clamp(1, MAX_LAG.as_secs() as usize)
}

pub struct Comparison {
    /// The original and the copy.
    sides: [Router; 2],
    selection: Selection,
    dialects: [Dialect; 2],
    /// For each kind of [tolerated](Verdict::Tolerated) difference, the number of keys and the first of them.
    tolerated: BTreeMap<&'static str, (usize, String)>,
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
    let mut comparison = Comparison::new([primary, replica].map(Router::single), Selection::default())?;
    match comparison.node_with_other_functions() {
        Ok(None) => {}
        Ok(Some(_)) => return Err(mismatch("FUNCTION LIST")),
        Err(error) => print(format!("warning: {error}")),
    }
    let count = comparison.walk(|comparison, db, keys| {
        for key in comparison.lasting_differences(db, keys)? {
            if !key.is_changing {
                return Err(mismatch(&key.to_string()));
            }
            print(format!("  {key} changes too quickly to be verified"));
        }
        Ok(())
    })?;
    comparison.warnings().iter().for_each(|warning| print(format!("warning: {warning}")));
    Ok(count)
}

impl Comparison {
    pub fn new(sides: [Router; 2], selection: Selection) -> Result<Comparison> {
        let dialects = [Dialect::of(sides[0].primaries())?, Dialect::of(sides[1].primaries())?];
        Ok(Comparison { sides, selection, dialects, tolerated: BTreeMap::new(), unreadable: 0 })
    }

    /// Requires equal expiry times even if the original replicates relative TTLs, for a copy that does not replay them.
    pub fn without_expiry_delay(mut self) -> Comparison {
        self.dialects[1].max_lag_ms = 0;
        self
    }

    fn nodes(&self) -> impl Iterator<Item = &Member> {
        self.sides.iter().flat_map(Router::primaries)
    }

    /// Returns a node of either side whose function libraries differ from those of the original's first node.
    fn node_with_other_functions(&self) -> Result<Option<&Member>> {
        let mut expected = None;
        for node in self.nodes() {
            let found = all_libraries(node).map_err(|error| format!("the functions were not compared: {error}"))?;
            if *expected.get_or_insert_with(|| found.clone()) != found {
                return Ok(Some(node));
            }
        }
        Ok(None)
    }

    /// Returns the name of a search index that only one side has, or that the two define differently.
    fn other_index(&self) -> Result<Option<Vec<u8>>> {
        let outlines = |side: usize| {
            let outlines = super::indexes::outlines(&self.sides[side].primaries()[0]);
            outlines.map_err(|error| format!("the search indexes were not compared: {error}"))
        };
        // Only database 0 has indexes.
        let original = if self.selection.target_db(0).is_some() { outlines(0)? } else { return Ok(None) };
        let copy = outlines(1)?;
        Ok(original.keys().chain(copy.keys()).find(|name| original.get(*name) != copy.get(*name)).cloned())
    }

    /// Describes the state that was not verified, and the differences that were tolerated.
    pub fn warnings(&self) -> Vec<String> {
        let tolerated =
            self.tolerated.iter().map(|(how, (count, key))| format!("{count} keys {how}. The first is {key}"));
        let unreadable = (self.unreadable > 0)
            .then(|| format!("only the type and TTL of {} keys of unsupported types were compared", self.unreadable));
        tolerated.chain(unreadable).collect()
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
            for (own_db, _) in node.info()?.databases().filter(|(db, _)| selection.db.is_none() || *db == 0) {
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
    pub fn differences<'k>(&mut self, db: u32, keys: &[&'k [u8]]) -> Result<Vec<&'k [u8]>> {
        Ok(self.differing_versions(db, keys)?.into_iter().map(|(key, _)| key).collect())
    }

    fn differing_versions<'k>(&mut self, db: u32, keys: &[&'k [u8]]) -> Result<Vec<(&'k [u8], Versions)>> {
        let (mut sizes, mut differences) = (Batch::default(), Vec::new());
        keys.iter().for_each(|key| sizes.push(key, &keyed("MEMORY USAGE", key, "")));
        for keys in read_groups(keys, self.sides[0].execute(db, &sizes)?) {
            let pairs =
                self.read(0, db, keys)?.into_iter().zip(self.read(1, self.selection.db.map_or(db, |_| 0), keys)?);
            for (&key, (expected, found)) in keys.iter().zip(pairs) {
                let is_readable = is_supported(expected.kind());
                match expected.compare(&found) {
                    _ if !is_readable && self.selection.skips_unsupported => {}
                    Verdict::Different(versions) => differences.push((key, versions)),
                    _ if !is_readable => self.unreadable += 1,
                    Verdict::Tolerated(how) => {
                        let first = || (0, Difference { db, key, is_changing: false }.to_string());
                        self.tolerated.entry(how).or_insert_with(first).0 += 1;
                    }
                    Verdict::Equal => {}
                }
            }
        }
        Ok(differences)
    }

    /// Returns the keys that still differ after `MAX_LAG`.
    pub fn lasting_differences<'k>(&mut self, db: u32, mut keys: Vec<&'k [u8]>) -> Result<Vec<Difference<'k>>> {
        let (mut start, mut history) = (None, std::collections::HashMap::<_, Vec<Versions>>::new());
        while !keys.is_empty() && start.is_none_or(|start: Instant| start.elapsed() < MAX_LAG) {
            for (key, version) in self.differing_versions(db, &std::mem::take(&mut keys))? {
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

    /// Executes a batch on the original (`side` 0) or the copy (1). Fails on unexpected error replies.
    fn execute(&mut self, side: usize, db: u32, batch: &Batch) -> Result<Vec<Reply>> {
        let replies = self.sides[side].execute(db, batch)?;
        for reply in &replies {
            if let Reply::Error(error) = reply
                && !is_expected(error)
            {
                let remedy = match error.starts_with("MOVED") {
                    true => "The nodes serve different slots: name two nodes of one shard, or use compare --clusters",
                    false => "Fix that; an import or move-in can also use --no-compare",
                };
                return Err(format!("cannot read the keys of {}: {error}. {remedy}", self.sides[side].primaries()[0]));
            }
        }
        Ok(replies)
    }

    fn read(&mut self, side: usize, db: u32, keys: &[&[u8]]) -> Result<Vec<Digest>> {
        let (mut digests, mut pending) = (Vec::new(), Vec::<(usize, Request)>::new());
        for (index, key) in keys.iter().enumerate() {
            let (digest, commands) = Digest::start(key, self.dialects[side], self.dialects[1 - side]);
            digests.push(digest);
            pending.extend(commands.into_iter().map(|command| (index, command)));
        }
        while !pending.is_empty() {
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

/// Returns whether an error only means that a key or group was deleted or replaced meanwhile, or that one node of a cluster is too
/// old to have hash field TTLs.
fn is_expected(error: &str) -> bool {
    match error.strip_prefix("ERR unknown command ") {
        Some(name) => name.trim_start_matches(['`', '\'']).starts_with("HPEXPIRETIME"),
        None => {
            ["WRONGTYPE", "NOGROUP", "ERR no such key", "ERR not found"].iter().any(|text| error.starts_with(text))
                || error.ends_with("wrong Redis type")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks 100 reads. `read` returns the value and expiry time of the original and of the copy.
    fn is_lagging(read: impl Fn(u64) -> [(u64, u64); 2]) -> bool {
        let digest = |(value, expiry): (u64, u64)| {
            let mut digest = Digest::default();
            for (command, reply) in [("GETRANGE", value), ("PEXPIRETIME", expiry)] {
                digest.add(b"k", &keyed(command, b"k", ""), &Reply::Number(reply as i64));
            }
            digest
        };
        let versions = |[original, copy]: [Digest; 2]| match original.compare(&copy) {
            Verdict::Different(versions) => versions,
            _ => panic!("the digests match"),
        };
        may_be_lagging(&Vec::from_iter((0..100).map(|number| versions(read(number).map(digest)))))
    }

    #[test]
    fn lag_is_distinguished_from_divergence() {
        assert!(is_lagging(|n| [(n / 20 + 2, 0), (n / 20, 0)]), "the copy is two writes behind");
        assert!(is_lagging(|n| [(1, n * 100 + 5000), (1, n * 100)]), "the copy's TTL is behind");
        assert!(!is_lagging(|n| [(n / 20 + 50, 0), (n / 20, 0)]), "the counters have diverged");
        assert!(!is_lagging(|n| [(1, n * 100), (2, n * 100)]), "only the TTL of a wrong value changes");
        assert!(!is_lagging(|n| [(1, 9000 + n % 2), (1, 0)]), "the TTL is wrong");
    }
}
