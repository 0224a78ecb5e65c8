//! Databases and persistence.

use super::{INT, INT_MIN, LONG};
use crate::config::directive::{Directive, choice, flag, memory, number, special, text};
use crate::config::value::{Kind, Value};

const FSYNC: &[&str] = &["everysec", "always", "no"];

/// The values of `rdb-version`: 0 (automatic), 10 (Redis 7.0), 11 (Redis 7.2), 12 (Redis 7.4) and 80 (Valkey 9.0).
const VERSIONS: &[&str] = &["0", "10", "11", "12", "80"];

pub(super) const ROWS: &[Directive] = &[
    number("databases", 1, INT, "16", "How many logical databases there are, outside of a cluster.").immutable(),
    special(
        "save",
        Kind::Save,
        "3600 1 300 100 60 10000",
        "Save a snapshot after the given seconds if at least the given number of changes occurred.",
    ),
    text("dbfilename", "dump.rdb", "The name of the snapshot file.").check(snapshot_name).protected(),
    memory(
        "snapshot-memory-budget",
        0,
        LONG,
        "0",
        "Memory for the old values of a snapshot, before writes wait; 0 uses the free memory.",
    ),
    flag("rdbcompression", "yes", "Compress strings in snapshots."),
    flag("rdbchecksum", "yes", "End snapshots with a checksum, and verify it.").immutable(),
    choice("rdb-version", VERSIONS, "0", "RDB version to write; 0 picks the oldest that can represent the data.")
        .immutable(),
    choice("rdb-version-check", &["strict", "relaxed"], "strict", "Refuse snapshots of versions that are not known.")
        .hidden(),
    flag("rdb-skip-unsupported-keys", "no", "Skip keys of unsupported types instead of failing to load."),
    flag("rdb-del-sync-files", "no", "Delete snapshots that only replication needed."),
    flag("rdb-save-incremental-fsync", "yes", "Call fsync incrementally while saving a snapshot."),
    number("rdb-key-save-delay", INT_MIN, INT, "0", "Microseconds to wait at each key of a snapshot, for tests.")
        .hidden(),
    number("key-load-delay", INT_MIN, INT, "0", "Microseconds to wait at each key that is loaded, for tests.").hidden(),
    number("loading-process-events-interval-bytes", 1024, INT, "2097152", "How often loading lets clients be served.")
        .hidden(),
    flag("stop-writes-on-bgsave-error", "yes", "Refuse writes after a snapshot failed."),
    choice("sanitize-dump-payload", &["no", "yes", "clients"], "no", "When to fully validate RESTORE payloads.")
        .without_effect("every payload is fully validated"),
    flag("appendonly", "no", "Log every write to the append-only file (AOF).").not_while_loading(),
    choice("appendfsync", FSYNC, "everysec", "When to fsync the AOF."),
    text("appendfilename", "appendonly.aof", "Base name of the AOF files.").check(log_name).immutable(),
    text("appenddirname", "appendonlydir", "Directory of the AOF files.").check(log_directory).immutable(),
    flag("no-appendfsync-on-rewrite", "no", "Do not fsync the AOF during a rewrite."),
    number("auto-aof-rewrite-percentage", 0, INT, "100", "Rewrite the AOF when it has grown by this percentage."),
    memory("auto-aof-rewrite-min-size", 0, LONG, "64mb", "Minimum AOF size for an automatic rewrite."),
    flag("aof-load-truncated", "yes", "Load an AOF whose last command is truncated."),
    memory(
        "aof-load-corrupt-tail-max-size",
        0,
        LONG,
        "0",
        "Truncate a corrupt AOF tail of up to this size at startup.",
    ),
    flag("aof-use-rdb-preamble", "yes", "Write the AOF base file in RDB format."),
    flag("aof-timestamp-enabled", "no", "Write timestamp annotations to the AOF."),
    flag("aof-rewrite-incremental-fsync", "yes", "Call fsync incrementally during an AOF rewrite."),
    flag("aof-disable-auto-gc", "no", "Keep obsolete AOF files."),
];

fn snapshot_name(value: &Value) -> Result<(), &'static str> {
    base_name(value, "dbfilename can't be a path, just a filename")
}

fn log_name(value: &Value) -> Result<(), &'static str> {
    not_empty(value, "appendfilename can't be empty")?;
    base_name(value, "appendfilename can't be a path, just a filename")
}

fn log_directory(value: &Value) -> Result<(), &'static str> {
    not_empty(value, "appenddirname can't be empty")?;
    base_name(value, "appenddirname can't be a path, just a dirname")
}

fn base_name(value: &Value, error: &'static str) -> Result<(), &'static str> {
    let is_path = value.bytes().iter().any(|byte| matches!(byte, b'/' | b'\\'));
    if is_path { Err(error) } else { Ok(()) }
}

fn not_empty(value: &Value, error: &'static str) -> Result<(), &'static str> {
    if value.bytes().is_empty() { Err(error) } else { Ok(()) }
}
