//! Copies current values from a source to the target, with DUMP and RESTORE.

use crate::node::simple_client::{Reply, SimpleClient, write_command};
use crate::tools::Result;
use crate::tools::cluster::capacity::read_groups;
use crate::tools::cluster::census::{Selection, check_database};
use crate::tools::cluster::compare::dialect::{expiry_time, is_legacy, server_time};
use crate::tools::cluster::compatibility::is_supported;
use crate::tools::cluster::indexes::Changes;
use crate::tools::cluster::member::{Info, Member, keyed, request};
use crate::tools::cluster::router::{Batch, Router};
use crate::tools::progress::print;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Instant;

/// The maximum number of keys per call to [`Copier::copy`].
pub const MAX_KEYS_PER_COPY: usize = 64;
/// DUMP of a value above this size blocks the source noticeably. After reading one, the copier sleeps three times as long as the
/// read took, so that it blocks the source for at most a quarter of the time.
const LARGE_VALUE_BYTES: usize = 1 << 20;

/// A primary to copy from.
pub struct Origin {
    pub node: Member,
    is_legacy: bool,
    is_coreslot: bool,
    is_valkey: bool,
}

impl Origin {
    pub fn new(node: &Member) -> Result<Origin> {
        let info = node.info()?;
        Ok(Origin {
            node: node.clone(),
            is_legacy: is_legacy(&info),
            is_coreslot: info.is_coreslot(),
            is_valkey: info.is_valkey(),
        })
    }

    pub fn is_legacy(&self) -> bool {
        self.is_legacy
    }

    /// Returns whether the command `name` can have a different effect on this server than on coreslot.
    pub fn differs_in(&self, name: &str) -> bool {
        self.is_valkey && (name.starts_with("json.") || name.starts_with("bf."))
    }

    pub fn topology_error(&self) -> String {
        format!("the source {} has failed over or is being resharded", self.node)
    }

    pub fn offset(&self) -> Result<u64> {
        Ok(Info::from(self.node.call("INFO replication")?).number("master_repl_offset"))
    }
}

/// Writes imported data to the target cluster.
pub struct Copier {
    router: Router,
    selection: Selection,
    /// The highest database that the target is known to have.
    checked_db: u32,
    /// The function libraries that were copied.
    libraries: BTreeMap<String, Vec<u8>>,
    definitions: Changes,
    /// The skipped types and commands for which a warning was already printed.
    skipped: BTreeSet<String>,
}

impl Copier {
    pub fn new(router: Router, selection: Selection) -> Copier {
        Copier {
            router,
            selection,
            checked_db: 0,
            libraries: BTreeMap::new(),
            definitions: Changes::default(),
            skipped: BTreeSet::new(),
        }
    }

    pub fn definitions(&mut self) -> &mut Changes {
        &mut self.definitions
    }

    pub fn copy_definitions(&mut self) -> Result {
        self.definitions.apply(self.router.primaries())
    }

    pub fn router(&mut self) -> &mut Router {
        &mut self.router
    }

    /// Maps a source database to its target database. Fails if the target lacks that database.
    pub fn target_db(&mut self, db: u32) -> Result<Option<u32>> {
        if let Some(db) = self.selection.target_db(db).filter(|db| *db > self.checked_db) {
            check_database(&self.router, db)?;
            self.checked_db = db;
        }
        Ok(self.selection.target_db(db))
    }

    /// Returns whether unsupported data may be skipped. If so, prints one warning per distinct `what`.
    pub fn may_skip(&mut self, what: &str) -> bool {
        if self.selection.skips_unsupported && self.skipped.insert(what.into()) {
            print(format!("warning: skipping {what}"));
        }
        self.selection.skips_unsupported
    }

    /// Copies `keys` to the target, or deletes them there if the source no longer has them. Returns the source's replication
    /// offsets from before and after the keys were read.
    pub fn copy(&mut self, origin: &Origin, db: u32, keys: &[impl AsRef<[u8]>]) -> Result<Range<u64>> {
        let queries = Vec::from_iter(keys.iter().map(|key| keyed("MEMORY USAGE", key.as_ref(), "")));
        let mut offsets = None;
        for keys in read_groups(keys, origin.node.pipeline_in(db, &queries)?) {
            let Range { start, end } = self.copy_group(origin, db, keys)?;
            offsets.get_or_insert(start..end).end = end;
        }
        Ok(offsets.unwrap_or_default())
    }

    fn copy_group(&mut self, origin: &Origin, db: u32, keys: &[impl AsRef<[u8]>]) -> Result<Range<u64>> {
        let Some(target_db) = self.target_db(db)? else { return Ok(0..0) };
        let (node, mut commands, mut batch) = (&origin.node, Vec::new(), Batch::default());
        write_command(&mut commands, &["INFO", "replication"]);
        if origin.is_legacy {
            write_command(&mut commands, &["INFO", "server"]);
        }
        for key in keys {
            // PTTL counts from the time that INFO reported, so it must precede a slow DUMP. A large value is last in its group.
            for name in [if origin.is_legacy { "PTTL" } else { "PEXPIRETIME" }, "TYPE", "DUMP"] {
                write_command(&mut commands, &[name.as_bytes(), key.as_ref()]);
            }
        }
        write_command(&mut commands, &["INFO", "replication"]);
        let check = |reply| match reply {
            // A primary replicates the keys of an incoming slot before it serves them.
            Reply::Error(error) if error.starts_with("MOVED ") || error.starts_with("ASK ") => {
                Err(origin.topology_error())
            }
            Reply::Error(error) => Err(format!("cannot read a key of {node}: {error}")),
            reply => Ok(reply),
        };
        let (started, mut largest) = (Instant::now(), 0);
        // The first exchange is retried once, because the server may have closed an idle connection.
        let start = || node.with_client(db, |client| client.send(&commands).and_then(|()| client.receive()));
        let receive = || node.with_client(db, SimpleClient::receive).and_then(check);
        let before = Info::from(start().or_else(|_| start()).and_then(check)?).number("master_repl_offset");
        let base = if origin.is_legacy { server_time(&receive()?.into()) } else { 0 };
        for key in keys.iter().map(AsRef::as_ref) {
            let (expiry, kind, value) = (receive()?, receive()?.text(), receive()?);
            largest = value.bytes().len().max(largest);
            if !is_supported(&kind) && !self.may_skip(&format!("keys of type {kind}")) {
                self.selection.skip(db, key, &format!("of type {kind}"))?;
            }
            if value.bytes().is_empty() || expiry == Reply::Number(-2) || !is_supported(&kind) {
                batch.push(key, &[b"UNLINK", key]);
            } else {
                let expiry = expiry_time(&expiry, base).unwrap_or(0).to_string();
                batch.push(key, &[b"RESTORE", key, expiry.as_bytes(), value.bytes(), b"REPLACE", b"ABSTTL"]);
            }
            if batch.is_full() {
                self.router.write(target_db, &mut batch)?;
            }
        }
        let after = Info::from(receive()?).number("master_repl_offset");
        // On coreslot, the pipelined INFO may report an offset that excludes writes that DUMP saw. The offset is guaranteed to
        // include them only after DUMP has replied, so query it again.
        let after = if origin.is_coreslot { origin.offset()? } else { after };
        if largest > LARGE_VALUE_BYTES {
            std::thread::sleep(3 * started.elapsed());
        }
        self.router.write(target_db, &mut batch).map(|()| before..after)
    }

    /// Copies only the expiry times of `keys`. Returns those that no longer have one, or that the target lacks.
    pub fn copy_expiries<'k>(&mut self, origin: &Origin, db: u32, keys: &[&'k [u8]]) -> Result<Vec<&'k [u8]>> {
        let Some(target_db) = self.target_db(db)? else { return Ok(Vec::new()) };
        let queries = [request("INFO server")].into_iter().chain(keys.iter().map(|key| keyed("PTTL", key, "")));
        let mut replies = origin.node.pipeline_in(db, &Vec::from_iter(queries))?;
        let base = server_time(&replies.remove(0).into());
        let (mut batch, mut sent, mut failed) = (Batch::default(), Vec::new(), Vec::new());
        for (&key, reply) in keys.iter().zip(&replies) {
            if let Some(time) = expiry_time(reply, base) {
                batch.push(key, &keyed("PEXPIREAT", key, &time.to_string()));
                sent.push(key);
            } else {
                failed.push(key);
            }
        }
        let replies = sent.into_iter().zip(self.router.execute(target_db, &batch)?);
        failed.extend(replies.filter(|(_, reply)| *reply != Reply::Number(1)).map(|(key, _)| key));
        Ok(failed)
    }

    /// Copies the read counters of the consumer groups of `keys`. If the source has none, the target estimates them again.
    pub fn copy_read_counters(&mut self, origin: &Origin, db: u32, keys: &[&[u8]]) -> Result {
        let Some(target_db) = self.target_db(db)? else { return Ok(()) };
        let (queries, mut batch) = (keys.iter().map(|key| keyed("XINFO GROUPS", key, "")), Batch::default());
        for (&key, groups) in keys.iter().zip(origin.node.pipeline_in(db, &Vec::from_iter(queries))?) {
            check_stream_reply(&groups)?;
            for group in groups.list() {
                let [name, id] = ["name", "last-delivered-id"].map(|it| group.field(it).map_or(&[][..], Reply::bytes));
                let count = if let Some(Reply::Number(count)) = group.field("entries-read") { *count } else { -1 };
                batch.push(
                    key,
                    &[b"XGROUP", &b"SETID"[..], key, name, id, b"ENTRIESREAD", count.to_string().as_bytes()],
                );
            }
        }
        self.router.execute(target_db, &batch)?.iter().try_for_each(check_stream_reply)
    }

    /// Deletes the target's keys that match `is_flushed`. `only` restricts this to one source database.
    pub fn flush(&mut self, only: Option<u32>, is_flushed: impl Fn(&[u8]) -> bool) -> Result {
        let only = only.map(|db| self.selection.target_db(db));
        self.router.refresh()?;
        for node in self.router.clone().primaries() {
            for (db, _) in node.info()?.databases().filter(|(db, _)| only.is_none_or(|only| only == Some(*db))) {
                node.scan(db, |keys| {
                    let mut batch = Batch::default();
                    keys.into_iter().filter(|key| is_flushed(key)).for_each(|key| batch.push(key, &[b"UNLINK", key]));
                    self.router.write(db, &mut batch)
                })?;
            }
        }
        Ok(())
    }

    /// Copies the function libraries, and deletes previously copied ones that the source no longer has.
    pub fn copy_libraries(&mut self, source: &Router) -> Result {
        self.router.refresh()?;
        let mut libraries = BTreeMap::new();
        source.primaries().iter().try_for_each(|node| node.libraries().map(|own| libraries.extend(own)))?;
        for node in self.router.primaries() {
            for name in self.libraries.keys().filter(|name| !libraries.contains_key(*name)) {
                node.call(&format!("FUNCTION DELETE {name}"))?;
            }
            libraries.values().try_for_each(|code| node.load_library(code, true))?;
        }
        self.libraries = libraries;
        Ok(())
    }
}

/// Fails on an error reply, unless it means that the stream has expired or was replaced.
fn check_stream_reply(reply: &Reply) -> Result {
    match reply {
        Reply::Error(error) if !["WRONGTYPE", "no such key", "key to exist"].iter().any(|it| error.contains(it)) => {
            Err(format!("cannot copy the position of a consumer group: {error}"))
        }
        _ => Ok(()),
    }
}
