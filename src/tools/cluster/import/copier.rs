//! Copies current values from a source to the target, with DUMP and RESTORE.

use crate::node::simple_client::{Reply, SimpleClient, write_command};
use crate::tools::Result;
use crate::tools::cluster::capacity::read_groups;
use crate::tools::cluster::census::{Selection, check_database};
use crate::tools::cluster::compatibility::is_supported;
use crate::tools::cluster::member::{Info, Member, keyed};
use crate::tools::cluster::router::{Batch, Router};
use crate::tools::progress::{print, unix_ms};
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
    has_expiry_times: bool,
    is_coreslot: bool,
    is_valkey: bool,
}

impl Origin {
    pub fn new(node: &Member) -> Result<Origin> {
        let info = node.info()?;
        let major = info.text("redis_version").split('.').next().and_then(|major| major.parse().ok()).unwrap_or(0);
        Ok(Origin {
            node: node.clone(),
            has_expiry_times: major >= 7,
            is_coreslot: info.is_coreslot(),
            is_valkey: info.is_valkey(),
        })
    }

    /// Returns whether the command `name` can have a different effect on this server than on coreslot.
    pub fn differs_in(&self, name: &str) -> bool {
        self.is_valkey && (name.starts_with("json.") || name.starts_with("bf."))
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
    /// The skipped types and commands for which a warning was already printed.
    skipped: BTreeSet<String>,
}

impl Copier {
    pub fn new(router: Router, selection: Selection) -> Copier {
        Copier { router, selection, checked_db: 0, libraries: BTreeMap::new(), skipped: BTreeSet::new() }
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
        for key in keys {
            for name in ["TYPE", "DUMP", if origin.has_expiry_times { "PEXPIRETIME" } else { "PTTL" }] {
                write_command(&mut commands, &[name.as_bytes(), key.as_ref()]);
            }
        }
        write_command(&mut commands, &["INFO", "replication"]);
        let check = |reply| match reply {
            Reply::Error(error) => Err(format!("cannot read a key of {node}: {error}")),
            reply => Ok(reply),
        };
        let (started, mut largest) = (Instant::now(), 0);
        // The first exchange is retried once, because the server may have closed an idle connection.
        let start = || node.with_client(db, |client| client.send(&commands).and_then(|()| client.receive()));
        let receive = || node.with_client(db, SimpleClient::receive).and_then(check);
        let before = Info::from(start().or_else(|_| start()).and_then(check)?).number("master_repl_offset");
        let base = if origin.has_expiry_times { 0 } else { unix_ms() };
        for key in keys.iter().map(AsRef::as_ref) {
            let (kind, value, expiry) = (receive()?.text(), receive()?, receive()?.text());
            largest = value.bytes().len().max(largest);
            if !is_supported(&kind) && !self.may_skip(&format!("keys of type {kind}")) {
                self.selection.skip(db, key, &format!("of type {kind}"))?;
            }
            if value.bytes().is_empty() || expiry == "-2" || !is_supported(&kind) {
                batch.push(key, &[b"UNLINK", key]);
            } else {
                let expiry = expiry.parse().map_or(0, |time: u64| base + time).to_string();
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
