//! What a replica says of itself to its primary before it asks to be synchronised (REPLCONF).

/// The kinds of snapshots: bits of a snapshot's number, by which the data cores know.
pub mod snapshot_kind {
    /// It has no keys.
    pub const NO_DATA: u64 = 1 << 62;
    /// It has no libraries of functions.
    pub const NO_FUNCTIONS: u64 = 1 << 61;
    /// It is in Valkey's own format, the only one in which Valkey reads deadlines of fields.
    pub const FOR_VALKEY: u64 = 1 << 60;
    /// All of these bits.
    pub const ALL: u64 = NO_DATA | NO_FUNCTIONS | FOR_VALKEY;
    /// The data cores compute the checksum of each part. This does not change the contents.
    pub const CHECKSUMMED: u64 = 1 << 57;
}

/// Numbers of snapshots and of pieces to execute have this bit that are of slots on their way between nodes.
pub const FOR_SLOTS: u64 = 1 << 59;

/// See the module's header.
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
    /// It said SYNC: it acknowledges nothing.
    pub is_old: bool,
    /// `rdb-only`: it wants no stream.
    pub snapshot_only: bool,
    /// What follows from `rdb-filter-only` and `version`: bits of [`snapshot_kind`].
    pub snapshot_kind: u64,
    /// `version`: Valkey's replicas tell the first number of theirs.
    pub valkey_version: u16,
    /// `capa any-format`: it is no Valkey, though it tells a version.
    pub reads_any_format: bool,
}
