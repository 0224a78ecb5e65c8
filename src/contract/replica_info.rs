//! The information that a replica sends with REPLCONF before it requests synchronization.

/// Flags that select what the data cores write to a snapshot. They are stored in the high bits of the number that identifies
/// the snapshot.
pub mod snapshot_kind {
    /// The snapshot omits keys.
    pub const NO_DATA: u64 = 1 << 62;
    /// The snapshot omits function libraries.
    pub const NO_FUNCTIONS: u64 = 1 << 61;
    /// The snapshot uses Valkey's RDB format, because Valkey cannot load field TTLs from any other format.
    pub const FOR_VALKEY: u64 = 1 << 60;
    /// The mask of the three flags above, which affect the snapshot's contents.
    pub const ALL: u64 = NO_DATA | NO_FUNCTIONS | FOR_VALKEY;
    /// The data cores compute a checksum of each chunk that they serialize. This does not change the snapshot's contents.
    pub const CHECKSUMMED: u64 = 1 << 57;
}

/// A flag bit that marks work as part of a slot migration. It is set in the number that identifies a snapshot, a window of
/// commands to apply, or a request to wait for replicas or for an fsync.
pub const FOR_SLOTS: u64 = 1 << 59;

/// A replica's address, capabilities and synchronization options.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaInfo {
    /// The source address of the replica's connection.
    pub ip: String,
    /// `ip-address`: the address that the replica announces.
    pub announced_ip: Option<String>,
    /// `listening-port`: the replica's client port.
    pub port: u16,
    /// `capa eof`: the replica accepts a snapshot that has an end marker instead of a length prefix.
    pub knows_end_mark: bool,
    /// `capa psync2`: the replica accepts a new replication ID in a partial resynchronization.
    pub psync2: bool,
    /// Whether the replica sent SYNC rather than PSYNC, and so sends no acknowledgments.
    pub is_old: bool,
    /// `rdb-only`: the replica requests a snapshot without the replication stream.
    pub snapshot_only: bool,
    /// The [`snapshot_kind`] bits derived from `rdb-filter-only` and `version`.
    pub snapshot_kind: u64,
    /// `version`: the major version that a Valkey replica reports.
    pub valkey_version: u16,
    /// `capa any-format`: the replica is not Valkey even if it reports a `version`, so it does not need Valkey's RDB format.
    pub reads_any_format: bool,
}
