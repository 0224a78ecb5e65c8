//! Summarizes the state of one key, and decides whether two summaries match.
//!
//! Values are read in pages with type-specific commands such as LRANGE, so a digest does not depend on a server's encodings. Only
//! hashes of the elements are kept.

use super::dialect::{Dialect, expiry_time};
use super::json;
use crate::base::checksum::Checksum;
use crate::node::simple_client::Reply;
use crate::tools::cluster::member::{Request, keyed, request};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

const PAGE: usize = 1000;
const STRING_PAGE: usize = 256 * 1024;
/// The allowed difference between the expiry times of keys.
const EXPIRY_TOLERANCE_MS: u64 = 2000;
/// The longest replication lag that is accepted as the reason why a relative TTL ends later on the copy.
const MAX_EXPIRY_DELAY_MS: i64 = 3_600_000;
/// How much an expiry time that is derived from PTTL may vary between reads.
const EXPIRY_JITTER_MS: u64 = 500;

/// The part of a key that differs: the hash of its value or, if the values are equal, its expiry time.
#[derive(Clone, Copy, PartialEq)]
pub enum Version {
    Value(u64),
    Expiry(Option<i64>),
}

impl Version {
    pub fn matches(self, other: Version) -> bool {
        match (self, other) {
            (Version::Expiry(Some(one)), Version::Expiry(Some(other))) => one.abs_diff(other) < EXPIRY_JITTER_MS,
            _ => self == other,
        }
    }
}

/// The versions of a key in the original and in the copy.
pub type Versions = [Version; 2];

pub enum Verdict {
    Equal,
    /// The keys differ only in a way that a correct replica can, as the text describes.
    Tolerated(&'static str),
    Different(Versions),
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[derive(Default)]
pub struct Digest {
    /// The dialects of the server that is read, and of the one that it is compared with.
    own: Dialect,
    other: Dialect,
    kind: String,
    expiry: Option<i64>,
    expiry_base: i64,
    /// The number of pages read of an ordered value.
    pages: usize,
    elements: BTreeSet<u64>,
    /// The state of a stream that only replication between coreslot nodes preserves. For example, Redis does not replicate a read
    /// that only creates a consumer or redelivers pending entries.
    details: BTreeSet<u64>,
    /// The hashes of pending entries that become `elements` if their message still exists, by ID.
    conditional: BTreeMap<Vec<u8>, Vec<u64>>,
    /// The text of a JSON document.
    document: Vec<u8>,
    /// A running checksum of a Bloom filter's BF.SCANDUMP chunks. They are not hashed separately, because servers may split a
    /// filter differently.
    chunks: Checksum,
}

impl Digest {
    /// Returns an empty digest, and the first commands to send.
    pub fn start(key: &[u8], own: Dialect, other: Dialect) -> (Digest, Vec<Request>) {
        let (command, expiry_base) = own.expiry_command();
        (Digest { own, other, expiry_base, ..Digest::default() }, vec![keyed("TYPE", key, ""), keyed(command, key, "")])
    }

    pub fn kind(&self) -> &str {
        &self.kind
    }

    fn is_exact(&self) -> bool {
        self.own.is_coreslot && self.other.is_coreslot
    }

    fn has_legacy_side(&self) -> bool {
        self.own.is_legacy || self.other.is_legacy
    }

    pub fn compare(&self, copy: &Digest) -> Verdict {
        let [expected, found] = [self, copy].map(|it| (&it.kind, &it.elements, it.is_exact().then_some(&it.details)));
        if expected != found || !json::are_equal(&self.document, &copy.document) {
            return Verdict::Different(
                [(expected, &self.document), (found, &copy.document)].map(hash).map(Version::Value),
            );
        }
        // A replica counts a relative TTL from when it applies the command.
        let max_delay = copy.own.max_lag_ms.min(MAX_EXPIRY_DELAY_MS) + EXPIRY_TOLERANCE_MS as i64;
        match (self.expiry, copy.expiry) {
            (None, None) => {}
            (Some(expected), Some(found)) if expected.abs_diff(found) < EXPIRY_TOLERANCE_MS => {}
            (Some(expected), Some(found)) if self.own.is_legacy && (0..max_delay).contains(&(found - expected)) => {
                return Verdict::Tolerated(
                    "expire later on the copy, because Redis before 7.0 replicates relative TTLs",
                );
            }
            (expected, found) => return Verdict::Different([expected, found].map(Version::Expiry)),
        }
        match self.details == copy.details {
            true => Verdict::Equal,
            false => Verdict::Tolerated(
                "differ in idle consumers, stream counters or pending entries of deleted messages, \
                 which replication with Redis or Valkey does not preserve",
            ),
        }
    }

    /// Updates the digest with `reply`, which answers the command `sent`. Returns the next commands needed to read the value.
    pub fn add(&mut self, key: &[u8], sent: &Request, reply: &Reply) -> Vec<Request> {
        let (command, items, mut next) = (String::from_utf8_lossy(&sent[0]), reply.list(), Vec::new());
        match (&*command, items) {
            ("TYPE", _) => {
                self.kind = reply.text();
                next.extend(self.next_page(key, "0"));
                if self.kind == "stream" {
                    next.extend(["XINFO STREAM", "XINFO GROUPS"].map(|command| keyed(command, key, "")));
                }
            }
            ("PEXPIRETIME" | "PTTL", _) => self.expiry = expiry_time(reply, self.expiry_base),
            // Fields without a TTL add nothing, so that they match those of a server that lacks the command.
            ("HPEXPIRETIME", _) => {
                self.elements.extend(sent[4..].iter().zip(items).filter(|(_, it)| **it != Reply::Number(-1)).map(hash))
            }
            ("JSON.GET", _) => self.document = reply.bytes().to_vec(),
            ("BF.SCANDUMP", [Reply::Number(0), _]) => self.elements.extend([self.chunks.value()]),
            ("BF.SCANDUMP", [cursor, chunk]) => {
                self.chunks.update(chunk.bytes());
                next.extend(self.next_page(key, &cursor.text()));
            }
            ("XINFO", _) if sent[1] == b"STREAM" => self.add_stream(reply),
            ("XINFO", _) if sent[1] == b"GROUPS" => next.extend(items.iter().flat_map(|it| self.add_group(key, it))),
            ("XINFO", consumers) => {
                // coreslot keeps the entries that XNACK released in a consumer with an empty name.
                let names = consumers.iter().filter_map(|it| it.field("name")).filter(|name| !name.bytes().is_empty());
                self.details.extend(names.map(|name| hash(("consumer", &sent[3], name))));
            }
            ("XPENDING", _) => next.extend(self.add_pending(key, &sent[2], items)),
            ("XRANGE", messages) if sent[2] == sent[3] => self
                .elements
                .extend(self.conditional.remove(&sent[2]).filter(|_| !messages.is_empty()).unwrap_or_default()),
            ("SSCAN" | "HSCAN", [cursor, page]) => {
                let entries = page.list().chunks(if command == "HSCAN" { 2 } else { 1 });
                self.elements.extend(entries.clone().map(hash));
                next.extend(self.next_page(key, &cursor.text()).filter(|_| cursor.bytes() != b"0"));
                if command == "HSCAN" && self.own.has_field_ttls && entries.len() > 0 {
                    let head = keyed("HPEXPIRETIME", key, &format!("FIELDS {}", entries.len()));
                    next.push(head.into_iter().chain(entries.map(|entry| entry[0].bytes().to_vec())).collect());
                }
            }
            _ => next.extend(self.add_page(key, reply)),
        }
        next
    }

    /// Adds a page of a string, list, sorted set or stream.
    fn add_page(&mut self, key: &[u8], reply: &Reply) -> Option<Request> {
        let (items, bytes) = (reply.list(), reply.bytes());
        // Hash the parsed scores instead of their text, because servers format them differently.
        let scored = |[member, score]: &[Reply; 2]| {
            hash((member, score.text().parse().map(|score: f64| (score + 0.0).to_bits()).ok()))
        };
        let page = match (self.kind.as_str(), bytes) {
            ("zset", _) => hash(Vec::from_iter(items.as_chunks::<2>().0.iter().map(scored))),
            // Bytes 8 to 15 of a HyperLogLog cache its cardinality. PFCOUNT updates them, even on a replica.
            (_, [b'H', b'Y', b'L', b'L', encoding @ (0 | 1), 0, 0, 0, rest @ ..])
                if self.pages == 0 && rest.len() > 8 =>
            {
                hash((encoding, &rest[8..]))
            }
            _ => hash(reply),
        };
        self.elements.insert(hash((self.pages, page)));
        self.pages += 1;
        let cursor = if self.kind == "stream" { id_after(items)? } else { String::new() };
        self.next_page(key, &cursor).filter(|_| items.len() >= PAGE || bytes.len() == STRING_PAGE)
    }

    /// Returns a field of XINFO that Redis 7.0 introduced, if both sides have it.
    fn counter<'r>(&self, info: &'r Reply, name: &str) -> Option<&'r Reply> {
        info.field(name).filter(|_| !self.has_legacy_side())
    }

    fn add_stream(&mut self, info: &Reply) {
        self.elements.insert(hash(("stream", info.field("last-generated-id"), self.counter(info, "entries-added"))));
        self.details.insert(hash(("stream", self.counter(info, "max-deleted-entry-id"))));
        // No command lists the idempotent IDs. Only Redis shows these fields for a stream that has never had any.
        if self.is_exact() || matches!(info.field("iids-tracked"), Some(Reply::Number(1..))) {
            self.details.insert(hash(["idmp-duration", "idmp-maxsize", "iids-tracked"].map(|name| info.field(name))));
        }
    }

    fn add_group(&mut self, key: &[u8], info: &Reply) -> [Request; 2] {
        let name = info.field("name").map(Reply::bytes).unwrap_or_default();
        self.elements.insert(hash(("group", name, info.field("last-delivered-id"))));
        self.details.insert(hash(("group", name, self.counter(info, "entries-read"))));
        [[keyed("XINFO CONSUMERS", key, ""), vec![name.to_vec()]].concat(), pending_page(key, name, "0")]
    }

    fn add_pending(&mut self, key: &[u8], group: &[u8], entries: &[Reply]) -> Vec<Request> {
        let start = id_after(entries).filter(|_| entries.len() >= PAGE);
        let mut next = Vec::from_iter(start.map(|start| pending_page(key, group, &start)));
        for entry in entries {
            let [id, owner] = [0, 1].map(|index| entry.list().get(index).map(Reply::bytes).unwrap_or_default());
            let (pending, deliveries) = (hash(("pending", group, id, owner)), entry.list().get(3));
            self.details.insert(hash((pending, deliveries)));
            // A deleted message stays pending when Redis 6.2 claims it, or when Redis 8 releases it, which leaves it without an
            // owner. A coreslot replica drops it.
            if self.has_legacy_side() || owner.is_empty() {
                self.conditional.entry(id.to_vec()).or_default().push(pending);
                next.push([&b"XRANGE"[..], key, id, id].map(<[u8]>::to_vec).into());
            } else {
                self.elements.insert(pending);
            }
        }
        next
    }

    fn next_page(&self, key: &[u8], cursor: &str) -> Option<Request> {
        let range = |size: usize| format!("{} {}", self.pages * size, (self.pages + 1) * size - 1);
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

fn pending_page(key: &[u8], group: &[u8], start: &str) -> Request {
    [keyed("XPENDING", key, ""), vec![group.to_vec()], request(&format!("{start} + {PAGE}"))].concat()
}

/// Returns the stream ID that follows the last of `entries`, if there is one. Exclusive ranges would need Redis 6.2.
fn id_after(entries: &[Reply]) -> Option<String> {
    let last = entries.last()?.list().first()?.text();
    let (time, sequence) = last.split_once('-')?;
    let next = ((time.parse::<u128>().ok()? << 64) | sequence.parse::<u128>().ok()?).checked_add(1)?;
    Some(format!("{}-{}", next >> 64, next as u64))
}
