//! Compares a primary with its replica, value by value, while clients write.
//!
//! Values are read in pages with the commands of their type, so nothing depends on a server's encodings. Only a hash of each
//! element is kept. A key that differs is read again until it matches, or has clearly stopped changing.

use super::Result;
use super::member::{Member, Request, request};
use super::progress::{POLL_INTERVAL, Progress, print};
use crate::node::simple_client::Reply;
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

const KEYS_PER_SCAN: usize = 200;
const PAGE: usize = 1000;
const STRING_PAGE: usize = 256 * 1024;
/// How far a replica may lag.
const MAX_LAG: Duration = Duration::from_secs(10);
/// Older servers replicate relative TTLs.
const EXPIRY_TOLERANCE_MS: u64 = 2000;

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

fn keyed(command: &str, key: &[u8], rest: &str) -> Request {
    [request(command), vec![key.to_vec()], request(rest)].concat()
}

#[derive(Default)]
struct Digest {
    kind: String,
    expiry: i64,
    elements: BTreeSet<u64>,
}

impl Digest {
    fn matches(&self, other: &Digest) -> bool {
        self.kind == other.kind
            && self.elements == other.elements
            && self.expiry.abs_diff(other.expiry) < EXPIRY_TOLERANCE_MS
    }

    /// Adds the reply to `sent`. Returns the commands that read on.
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
                // Servers format scores differently.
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
            _ => return None,
        };
        Some(keyed(command, key, &arguments))
    }
}

struct Comparison<'a> {
    nodes: [&'a Member; 2],
    /// Commands that one of the servers lacks.
    unsupported: Vec<&'static [u8]>,
    database: u32,
}

/// Returns the number of keys, or an error that names a difference.
pub fn compare(primary: &Member, replica: &Member) -> Result<usize> {
    let mut comparison = Comparison { nodes: [primary, replica], unsupported: Vec::new(), database: 0 };
    let (mut databases, mut libraries) = (BTreeSet::<u32>::new(), BTreeSet::new());
    for node in comparison.nodes {
        for command in ["PEXPIRETIME", "HPEXPIRETIME"] {
            if node.call(&format!("COMMAND INFO {command}"))?.list().iter().all(|info| info.list().is_empty()) {
                comparison.unsupported.push(command.as_bytes());
            }
        }
        let keyspace = node.call("INFO keyspace")?.text();
        databases.extend(
            keyspace.lines().filter_map(|line| line.strip_prefix("db")?.split(':').next()?.parse::<u32>().ok()),
        );
        let functions = node.pipeline(&[request("FUNCTION LIST WITHCODE")])?.remove(0);
        libraries.insert(
            functions.list().iter().map(|library| hash(library.field("library_code"))).collect::<BTreeSet<_>>(),
        );
    }
    if libraries.len() > 1 {
        return Err(comparison.mismatch("FUNCTION LIST"));
    }
    let (mut count, mut progress) = (0, Progress::start());
    for database in databases {
        comparison.database = database;
        comparison.scan(primary, |keys| {
            count += keys.len();
            progress.report(&format!("{count} keys of {primary} compared"));
            comparison.check(keys)
        })?;
        comparison.scan(replica, |keys| {
            progress.report(&format!("looking for extra keys on {replica}"));
            let exists = comparison.execute(primary, keys.iter().map(|key| keyed("EXISTS", key, "")))?;
            comparison.check(
                keys.into_iter()
                    .zip(exists)
                    .filter(|(_, exists)| *exists == Reply::Number(0))
                    .map(|(key, _)| key)
                    .collect(),
            )
        })?;
    }
    Ok(count)
}

impl Comparison<'_> {
    fn mismatch(&self, what: &str) -> String {
        let [primary, replica] = self.nodes;
        format!("{what} differs between {primary} and {replica}. Nothing was switched: check the log of {replica}")
    }

    /// Fails on any error but that of a key which was deleted or replaced meanwhile.
    fn execute(&self, node: &Member, commands: impl Iterator<Item = Request>) -> Result<Vec<Reply>> {
        let commands: Vec<_> = [request(&format!("SELECT {}", self.database))].into_iter().chain(commands).collect();
        let mut replies = node.pipeline(&commands)?;
        for reply in &replies {
            if let Reply::Error(error) = reply
                && !error.starts_with("WRONGTYPE")
                && !error.contains("no such key")
            {
                return Err(format!("cannot read the keys of {node}: {error}. Fix that, or use --no-compare"));
            }
        }
        Ok(replies.split_off(1))
    }

    fn scan(&self, node: &Member, mut visit: impl FnMut(Vec<&[u8]>) -> Result) -> Result {
        let mut cursor = "0".to_owned();
        loop {
            let reply =
                self.execute(node, [request(&format!("SCAN {cursor} COUNT {KEYS_PER_SCAN}"))].into_iter())?.remove(0);
            let [next, keys] = reply.list() else { return Err(format!("{node} sent an invalid SCAN reply")) };
            visit(keys.list().iter().map(Reply::bytes).collect())?;
            cursor = next.text();
            if cursor == "0" {
                return Ok(());
            }
        }
    }

    fn read(&self, node: &Member, keys: &[&[u8]]) -> Result<Vec<Digest>> {
        let mut digests: Vec<Digest> = keys.iter().map(|_| Digest::default()).collect();
        let first =
            |(index, key): (usize, &&[u8])| ["TYPE", "PEXPIRETIME"].map(|command| (index, keyed(command, key, "")));
        let mut pending: Vec<(usize, Request)> = keys.iter().enumerate().flat_map(first).collect();
        while !pending.is_empty() {
            pending.retain(|(_, command)| !self.unsupported.contains(&&command[0][..]));
            let replies = self.execute(node, pending.iter().map(|(_, command)| command.clone()))?;
            for ((index, sent), reply) in std::mem::take(&mut pending).into_iter().zip(replies) {
                pending.extend(digests[index].add(keys[index], &sent, &reply).into_iter().map(|next| (index, next)));
            }
        }
        Ok(digests)
    }

    fn check(&self, mut keys: Vec<&[u8]>) -> Result {
        let [primary, replica] = self.nodes;
        let (mut start, mut history) = (None, std::collections::HashMap::new());
        while !keys.is_empty() && start.is_none_or(|start: Instant| start.elapsed() < MAX_LAG) {
            let digests = self.read(primary, &keys)?.into_iter().zip(self.read(replica, &keys)?);
            for (key, (expected, found)) in std::mem::take(&mut keys).into_iter().zip(digests) {
                if !expected.matches(&found) {
                    let versions: &mut BTreeSet<u64> = history.entry(key).or_default();
                    versions.insert(hash((expected.elements, expected.expiry)));
                    keys.push(key);
                }
            }
            if !keys.is_empty() {
                start.get_or_insert_with(Instant::now);
                std::thread::sleep(POLL_INTERVAL);
            }
        }
        for key in keys {
            let name = format!("key \"{}\" in database {}", key.escape_ascii(), self.database);
            if history[key].len() == 1 {
                return Err(self.mismatch(&name));
            }
            print(format!("  {name} changes too quickly to be verified"));
        }
        Ok(())
    }
}
