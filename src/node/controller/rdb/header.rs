//! The header and auxiliary fields of the RDB files that this node writes.

use crate::config::{Config, key};
use crate::controller::seconds;
use coreslot_base::limits;
use coreslot_replication::SnapshotFacts;
use coreslot_storage::rdb::write;

/// Encodes the RDB header and auxiliary fields. `version` is the value of `rdb-version`, `facts` is the replication position to
/// record, and `base` marks the file as an AOF base.
pub(crate) fn header(version: u16, facts: Option<&SnapshotFacts>, base: bool) -> Vec<u8> {
    let mut bytes = Vec::new();
    write::header(&mut bytes, version);
    let mut aux = |name: &str, value: &str| write::aux(&mut bytes, name, value.as_bytes());
    aux("redis-ver", limits::REDIS_FILE_VERSION);
    aux("redis-bits", "64");
    aux("ctime", &(seconds()).to_string());
    if let Some(SnapshotFacts { db, id, offset, diverged }) = facts {
        aux("repl-stream-db", &db.to_string());
        if *diverged {
            // The data may differ from the primary's at this offset. Omit the replication ID and offset, so that a server that
            // loads this data cannot attempt a partial resynchronization.
            aux("repl-diverged", "1");
        } else {
            aux("repl-id", id);
            aux("repl-offset", &offset.to_string());
        }
    }
    aux("aof-base", if base { "1" } else { "0" });
    bytes
}

/// Returns the header encoder for full syncs. If `version` (the `rdb-version` setting) is 11, 12 or 80, the encoder always uses
/// it. Otherwise, the encoder uses Valkey's version 80 if its second argument is true, and the default if not.
pub(crate) fn header_for_replicas(version: u16) -> fn(&SnapshotFacts, bool) -> Vec<u8> {
    match version {
        11 => |facts, _| header(11, Some(facts), false),
        12 => |facts, _| header(12, Some(facts), false),
        80 => |facts, _| header(80, Some(facts), false),
        _ => |facts, for_valkey| header(if for_valkey { 80 } else { 0 }, Some(facts), false),
    }
}

/// Encodes an empty RDB file, as the base of a new AOF.
pub(crate) fn empty_snapshot(config: &Config) -> Vec<u8> {
    let mut bytes = header(config.rdb_version(), None, true);
    write::end(&mut bytes);
    let mut sum = coreslot_storage::rdb::checksum::Checksum::default();
    sum.update(&bytes);
    bytes.extend(if config.flag(key!("rdbchecksum")) { sum.value() } else { 0 }.to_le_bytes());
    bytes
}
