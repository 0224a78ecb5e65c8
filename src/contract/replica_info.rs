//! The information that a replica sends with REPLCONF before it requests synchronization.

/// Flag bits in a snapshot's number, which select what the data cores write.
pub mod snapshot_kind {
    /// The snapshot omits keys.
    pub const NO_DATA: u64 = 1 << 62;
    /// The snapshot omits function libraries.
    pub const NO_FUNCTIONS: u64 = 1 << 61;
    /// It uses Valkey's RDB format, the only one from which Valkey loads field TTLs.
    pub const FOR_VALKEY: u64 = 1 << 60;
    /// All of these bits.
    pub const ALL: u64 = NO_DATA | NO_FUNCTIONS | FOR_VALKEY;
    /// The data cores compute the checksum of each part. This does not change the contents.
    pub const CHECKSUMMED: u64 = 1 << 57;
}

/// The flag that marks a snapshot number, apply window or wait ticket as part of a slot migration.
pub const FOR_SLOTS: u64 = 1 << 59;

/// A replica's address, capabilities and synchronization options.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaInfo {
    /// The address its connection comes from.
    pub ip: String,
    /// `ip-address`.
    pub announced_ip: Option<String>,
    /// `listening-port`.
    pub port: u16,
    /// `capa eof`.
    pub knows_end_mark: bool,
    /// `capa psync2`.
    pub psync2: bool,
    /// Whether it sent SYNC rather than PSYNC, and so sends no acknowledgments.
    pub is_old: bool,
    /// `rdb-only`: it requests a snapshot without the replication stream.
    pub snapshot_only: bool,
    /// The [`snapshot_kind`] bits derived from `rdb-filter-only` and `version`.
    pub snapshot_kind: u64,
    /// `version`: the major version that a Valkey replica reports.
    pub valkey_version: u16,
    /// `capa any-format`: it reports a version, but is not Valkey.
    pub reads_any_format: bool,
}
