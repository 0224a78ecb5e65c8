//! Replication settings.

use coreslot_contract::settings::OutputLimit;

/// `repl-diskless-load`: how the primary's snapshot replaces the old data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Load {
    /// `disabled`: spool the snapshot to a file. The old data is served until the file is complete, and is flushed before the
    /// file is loaded.
    Spooled,
    /// `on-empty-db`: load from the socket if there are no keys, otherwise spool.
    DirectIfEmpty,
    /// `swapdb`: load from the socket, and keep the old data until the load completes.
    Beside,
}

/// The configuration directives that affect replication.
#[derive(Clone, Debug)]
pub struct Options {
    /// The port for clients and replicas.
    pub port: u16,
    /// `masteruser`.
    pub user: Vec<u8>,
    /// `masterauth`.
    pub password: Vec<u8>,
    /// `replica-announce-ip`, or empty if unset.
    pub announce_ip: Vec<u8>,
    /// `replica-announce-port`, or 0 to announce `port`.
    pub announce_port: u16,
    /// `repl-timeout`, ms.
    pub timeout: u64,
    /// `repl-ping-replica-period`, ms.
    pub ping_period: u64,
    /// `repl-backlog-size`.
    pub backlog_size: u64,
    /// `repl-backlog-ttl`, ms. 0 disables expiry.
    pub backlog_ttl: u64,
    /// `repl-diskless-sync`.
    pub diskless: bool,
    /// `repl-diskless-sync-delay`, ms.
    pub sync_delay: u64,
    /// `repl-diskless-sync-max-replicas`, or 0 for no limit.
    pub sync_replicas: usize,
    /// `rdbchecksum`: whether a snapshot for replicas ends with a checksum.
    pub checksum: bool,
    /// `repl-diskless-load`.
    pub load: Load,
    /// `replica-priority`.
    pub priority: i64,
    /// `replica-read-only`.
    pub read_only: bool,
    /// `replica-announced`.
    pub announced: bool,
    /// `min-replicas-to-write`.
    pub min_replicas: usize,
    /// `min-replicas-max-lag`, seconds.
    pub max_lag: u64,
    /// `client-output-buffer-limit replica`.
    pub output_limit: OutputLimit,
    /// The time in milliseconds after which a replica replaces a stalled connection instead of waiting for TCP's backoff. Set
    /// only if `ack-policy` waits for replicas. While it is set, a primary retains the unacknowledged part of the stream, so that
    /// a reconnecting replica can resynchronize partially.
    pub stall_timeout: Option<u64>,
    /// How long a replica pauses between socket reads while its primary sends commands at a high rate: twice `batch-wait-us`.
    pub read_delay: std::time::Duration,
    /// The pause that a [standby](super::pacing) replica uses instead of `read_delay`.
    pub standby_delay: std::time::Duration,
}
