//! All limits in one place, with assertions between those that depend on each other.
//!
//! If a limit has a [`Threshold`](super::simulation::Threshold), code must read the threshold instead of the constant, so that
//! the simulator can shrink the limit.

use std::time::Duration;

/// Hash slots of a Redis Cluster. Source: the cluster specification.
pub const SLOTS: usize = 16384;

/// Maximum number of data cores per process.
pub const MAX_CORES: usize = 128;

/// Maximum length in bytes of a string that is extended by a command from the primary or the AOF. If `proto-max-bulk-len` is
/// larger, it applies instead. The limit prevents a corrupt offset argument from exhausting memory.
pub const MAX_APPLIED_STRING: u64 = 2 << 30;

/// Maximum bytes of unread replies for an unauthenticated client. Source: Redis's fix of CVE-2025-21605.
pub const MAX_UNAUTHENTICATED_OUTPUT: u64 = 1024;

/// Maximum number of `*` wildcards used in one glob match. Source: Redis 7.0 `stringmatchlen_impl`.
pub const MAX_STARS: usize = 1000;

/// The longest inline command or protocol line, in bytes. Source: Redis 7.0 `PROTO_INLINE_MAX_SIZE`.
pub const MAX_INLINE: usize = 64 * 1024;

/// The Redis version reported by INFO, HELLO and scripts. Clients use it to detect features: the Python and Java clients enable
/// client-side caching only for 7.4 and later.
pub const REDIS_VERSION: &str = "7.4.0";

/// The Redis version whose file format this node writes, unless the data requires a newer one.
pub const REDIS_FILE_VERSION: &str = "7.0.15";

/// A core stops reading from a waiting client once that client has this many bytes of unexecuted input.
pub const PAUSE_INPUT: usize = 1024 * 1024;

/// Capacity in bytes that a client's empty input buffer retains.
pub const KEEP_INPUT: usize = 64 * 1024;

/// A core stops executing a client's commands once that client is waiting for this many replies from other cores.
pub const MAX_OWED_REPLIES: usize = 4096;

/// Maximum bytes of unsent commands per proxy link.
pub const PROXY_LINK_OUTPUT: usize = 64 << 20;

/// Maximum number of commands awaiting replies per proxy link.
pub const PROXY_LINK_CALLS: usize = 1 << 20;

/// Approximate bytes of replies that the proxy requests at once for one client. The proxy also pauses a client whose unread
/// replies exceed this size.
pub const PROXY_WINDOW: usize = 4 << 20;

/// Maximum size in bytes of a reply that the proxy forwards.
pub const PROXY_REPLY: usize = 2 << 30;

/// When the replies to a batch from another core reach this many bytes, the batch is sent back with its remaining commands
/// unexecuted.
pub const HOP_REPLIES: usize = 8 << 20;

/// A batch of up to this many forwarded commands is considered short: if the receiving core is awake, it replies within a few
/// microseconds.
pub const SHORT_BATCH: usize = 16;

/// Maximum bytes of a client's replies that are held back while other cores execute the rest of its pipeline. Holding them saves
/// a send, which costs more than executing ten commands.
pub const HELD_REPLIES: usize = 8 * 1024;

/// Maximum size in bytes of a script whose source is analyzed to determine whether it accesses only declared keys.
pub const MAX_ANALYZED_SCRIPT: usize = 32 * 1024;

/// Budget in bytes per turn for bulk input, meaning reads that fill a whole receive buffer. Further bulk input is deferred to
/// the next turn.
pub const BULK_INPUT_PER_TURN: usize = 256 * 1024;

/// Minimum size in bytes of an argument that gets its own buffer. From this size, a stored string can share that buffer.
pub const LONG_ARGUMENT: usize = 16 * 1024;

/// If at least this many bytes of a long argument have yet to arrive, they are read directly into the argument's own buffer.
pub const LANDED_FROM: usize = 32 * 1024;

/// Maximum bytes per direct receive, which reads from the socket straight into a long argument's allocation.
pub const LANDED_AT_ONCE: usize = 512 * 1024;

/// Approximate limit on the total bytes of a core's pending direct receives, which may all complete in one turn.
pub const LANDING_BYTES: usize = 2 * 1024 * 1024;

/// Number of clients whose first keys are prefetched before any of them is served.
pub const INPUTS_AHEAD: usize = 64;

/// Minimum size in bytes of a string that GET attaches to the reply by reference, without copying it.
pub const ATTACHED_FROM: usize = 16 * 1024;

/// Maximum total bytes of attached strings (see `ATTACHED_FROM`) that share one send with a client's other replies. Larger
/// amounts are sent in chunks.
pub const ATTACHED_AT_ONCE: usize = FLUSH_OUTPUT + ATTACHMENT_PIECE;

const _: () = assert!(2 * (ATTACHED_AT_ONCE / ATTACHED_FROM) < libc::UIO_MAXIOV as usize);

/// The chunk size in bytes for sending and encrypting an attached string.
pub const ATTACHMENT_PIECE: usize = 256 * 1024;

/// Minimum size in bytes at which a separate send or TLS record is cheaper than copying a string.
pub const SENT_ALONE_FROM: usize = 64 * 1024;

/// A core merges its spill buffers into the turn's output when they exceed this many bytes in total. A spill buffer holds
/// messages that have yet to be appended to one client's segment of that output.
pub const SPILLED_OUTPUT: usize = 512 * 1024;

/// Bytes of output that trigger a flush before the end of the turn.
pub const FLUSH_OUTPUT: usize = 1024 * 1024;

/// Capacity in bytes that the per-turn arena retains between turns.
pub const KEEP_ARENA: usize = 4 * 1024 * 1024;

/// Number of connections that core 0 accepts from a shared port in one turn. If more are pending, it asks the other data cores
/// to accept connections too.
pub const ACCEPT_BURST: usize = 32;

/// A core whose turn has lasted this many nanoseconds gets no new connections from the shared ports.
pub const LONG_TURN_NS: u64 = 10_000_000;

/// In one turn, a core processes at most this many mesh messages multiplied by the number of threads in the mesh.
pub const MESSAGES_PER_TURN: usize = 64;

/// Capacity in messages of a queue between two threads.
pub const MESH_CAPACITY: usize = 1024;

/// How long the bus core waits at shutdown for room in the mesh queues, so that it can send each data core its stop message.
pub const STOP_DELIVERY: Duration = Duration::from_secs(30);

/// Maximum number of replication stream windows in flight to a replica's data cores.
pub const PIECES_UNDER_WAY: usize = 16;

/// No longer used: a core applies all the writes that it has received before it serves a read.
pub const APPLY_NS: u64 = 300_000;

/// A window of the replication stream or the AOF ends when one core's share reaches this many bytes.
pub const APPLY_WINDOW: usize = 60 * 1024;

/// A frame of the replication stream with at least this many arguments is routed by a data core instead of the reader thread.
pub const ROUTED_BY_CORES: usize = 1024;

/// Minimum size in bytes at which logged commands are shared between the backlog, the AOF and replicas instead of copied.
pub const SHARED_FROM: usize = 1024;

/// Maximum size in bytes of a commit that a data core writes directly to an idle replica or AOF.
pub const INLINE_COMMIT: usize = 32 * 1024;

/// Size in bytes of the blocks in which the replication backlog stores small commands. Also the minimum `repl-backlog-size`.
pub const BACKLOG_BLOCK: usize = 16 * 1024;

/// A replica stops reading from its primary while more than this many bytes of the stream await dispatch to the data cores.
pub const LINK_INPUT: usize = 2 * 1024 * 1024;

/// The limit that applies instead of `LINK_INPUT` while a replica loads a snapshot. Only in a disk-based sync does the primary
/// send the replication stream before the load has finished.
pub const EARLY_INPUT: usize = 256 << 20;

/// Maximum bytes that a replica drains from the connection to its primary when it is promoted. The value is larger than the
/// send and receive buffers of that connection.
pub const MAX_PROMOTION_DRAIN: usize = 64 * 1024 * 1024;

/// No more data is queued for a replica's socket once this many bytes are waiting to be sent.
pub const LINK_OUTPUT: usize = 256 * 1024;

/// Maximum bytes of the replication stream that a primary buffers in memory during a full sync. The excess is spooled to disk.
pub const SPOOL_FROM: usize = 32 << 20;

/// The source of a slot migration applies backpressure once this many bytes are waiting to be sent to the target.
pub const EXPORT_WINDOW: usize = 8 * LINK_OUTPUT;

/// Approximate bytes that a busy core serializes per snapshot step.
pub const SNAPSHOT_PART: usize = 64 * 1024;

/// Approximate bytes that a lightly loaded core serializes per snapshot step.
pub const SMALL_SNAPSHOT_PART: usize = 16 * 1024;

/// A snapshot writes a value of up to this many bytes in one step.
pub const WRITTEN_AT_ONCE: usize = 128 * 1024;

/// Bytes of a large allocation that are returned to the OS per step.
pub const FREED_AT_ONCE: usize = 1 << 20;

/// Bytes of a snapshot that a core collects over several steps, and delivers as one chunk.
pub const SNAPSHOT_CHUNK: usize = 512 * 1024;

/// Maximum number of snapshot chunks that the bus core requests in advance from each data core.
pub const PARTS_AHEAD: usize = 3;

/// Bytes of AOF commands that are split into windows at once.
pub const AOF_READ_BATCH: usize = 64 * 1024;

/// Bytes read at once from a snapshot file.
pub const LOAD_PIECE: usize = 1 << 20;

/// Bytes of a snapshot file that are written at once with `O_DIRECT`.
pub const DIRECT_BLOCK: usize = 2 << 20;

/// Maximum number of received snapshot chunks that a replica queues for its loader thread.
pub const LOAD_QUEUE: usize = 32;

/// Bytes read at once from a busy replication connection. Other connections read an eighth of this amount.
pub const STREAM_READ: usize = 512 * 1024;

/// A core stops accepting writes once this many of its messages are waiting for space in another thread's queue.
pub const MAX_UNSENT: usize = 256;

/// Write commands are delayed once this many bytes are waiting to be written to the AOF.
pub const LOG_UNWRITTEN: usize = 64 * 1024 * 1024;

/// Milliseconds after which the commit log warns that a core has not finished its part of a round.
pub const SEQUENCER_WAIT_MS: u64 = 5000;

/// Write commands are delayed once this many bytes of the log wait for a core to finish its part of a round.
pub const SEQUENCER_BYTES: usize = 1 << 30;

/// Time budget in nanoseconds for moving slots between cores during one halt (a short pause of all data cores).
pub const HALT_WORK_NS: u64 = 250_000;

/// Nanoseconds that a halt waits for in-flight commands before it aborts. Each consecutive abort extends the wait by this amount.
pub const HALT_PATIENCE_NS: u64 = 5_000_000;

/// A slot with more keys than this is rebalanced only if that size is typical, because moving it takes longer than a turn.
pub const BALANCED_SLOT_KEYS: usize = 10_000;

/// Maximum bytes of replies that a core withholds until their writes reach the AOF. Above this, it executes no new commands.
pub const GATED_REPLIES: usize = 64 * 1024 * 1024;

/// A writable replica expires keys itself if their TTL was set locally. Each of its cores tracks at most this many such keys.
pub const MAX_LOCAL_TTLS: usize = 10_000;

/// Maximum number of watched keys per client.
pub const MAX_WATCHES: usize = 65_536;

/// Maximum number of channel, pattern or shard channel subscriptions per client.
pub const MAX_SUBSCRIPTIONS: usize = 1_000_000;

/// Maximum number of tracking prefixes per client.
pub const MAX_PREFIXES: usize = 65_536;

/// Keys evicted from the tracking table per step while it exceeds `tracking-table-max-keys`.
pub const TRACKING_EVICTIONS_PER_STEP: usize = 1000;

/// Clients checked per tick. More are checked if needed to cover all clients every second.
pub const CLIENTS_PER_TICK: usize = 256;

/// Keys that active expiry examines per turn, for each point of `active-expire-effort`.
pub const EXPIRE_PER_TURN: usize = 200;

/// The work of one step of a search or of indexing, in estimated nanoseconds.
#[doc(hidden)]
pub const SEARCH_STEP: usize = 300_000;

/// Lazy-free steps per turn. Each takes less than 0.2 ms.
pub const RECLAIM_PER_TURN: usize = 1;

/// Grace period in nanoseconds at the start of a load, whether at startup or after a full sync. During this period, clients
/// wait instead of receiving LOADING errors. At startup, the period is extended until `loading-process-events-interval-bytes`
/// have been loaded, as in Redis.
pub const LOAD_UNSEEN_NS: u64 = 500_000_000;

/// Upper bound on the `LOAD_UNSEEN_NS` grace period, for a load that does not reach `loading-process-events-interval-bytes`.
pub const STUCK_LOAD_UNSEEN_NS: u64 = 10_000_000_000;

/// Maximum extra bytes that a core evicts, beyond the shortfall, when asked to free memory.
pub const ROOM_AHEAD: u64 = 256 * 1024;

/// Maximum number of keys evicted to make room for one command.
pub const EVICT_PER_COMMAND: usize = 64;

/// Maximum number of inbound cluster bus links from unidentified peers.
pub const MAX_UNIDENTIFIED_LINKS: usize = 4096;

/// Maximum number of concurrent handshakes with other nodes.
pub const MAX_HANDSHAKES: usize = 1024;

/// Maximum number of forgotten node IDs that are banned from being added again.
pub const MAX_BANS: usize = 4096;

/// Maximum number of suspected (PFAIL) nodes per cluster bus packet, in addition to its regular gossip entries.
pub const MAX_PFAIL_PER_PACKET: usize = 256;

/// Maximum size in bytes of a cluster bus packet. Fits a PUBLISH whose channel and message both reach `proto-max-bulk-len`.
pub const MAX_BUS_PACKET: usize = 1025 * 1024 * 1024;

/// Maximum number of concurrent MIGRATE commands per core. Also the maximum number of concurrent DNS lookups for MIGRATE.
pub const MIGRATIONS: usize = 64;

/// Nanoseconds that a core stays awake waiting for the next step of a slot migration.
pub const NEXT_STEP_NS: u64 = 1_500_000;

/// Approximate size in bytes of the chunk that MIGRATE serializes per turn. The command's timeout applies to sending each
/// chunk. Source: Redis 7.0 `migrateCommand`.
pub const MIGRATE_PIECE: usize = 64 * 1024;

/// One large value counts toward `snapshot-memory-budget` for at most a quarter of `1 / SNAPSHOT_SHARE` of its store's size.
pub const SNAPSHOT_SHARE: usize = 16;

/// The minimum of that share, in bytes.
pub const SNAPSHOT_BUDGET: usize = 4 << 20;

/// Extra bytes added to a core's snapshot memory budget when the snapshot stalls and frees no memory, so that writes can
/// resume.
pub const SNAPSHOT_WAITING: usize = 256 * 1024 * 1024;

/// Approximate limit in bytes on a store's schemas. A schema is a list of field names that several hashes share.
pub const SCHEMA_BYTES: usize = 1 << 20;

/// Maximum number of members in a sorted set, because member IDs have 32 bits. A set of this size takes 200 GiB.
pub const MAX_ZSET_MEMBERS: usize = u32::MAX as usize;

/// Maximum number of elements that a command samples with repetition if the client has no output limit.
pub const MAX_SAMPLES: u64 = 10_000_000;

/// Maximum size in bytes of a buffer that is written immediately to another node's socket. A larger buffer is sent by the
/// connection's async task.
pub const SENT_AT_ONCE: usize = 64 * 1024;

/// Number of timestamped replication offsets retained for WAIT. This is a few seconds of history on a busy node.
pub const TIMELINE: usize = 4096;

/// The layout of the core ports stays while the mean core has at most this many thousandths fewer slots than the fullest.
pub const LAYOUT_SLACK: usize = 80;

/// The lead in samples at which a connection moves to the core that it uses most. Reaching it takes about 1,000 commands.
pub const RELOCATION_LEAD: usize = 32;

/// The time for which all data cores stay active after an overload.
#[doc(hidden)]
pub const SPREAD_NS: usize = 1_000_000_000;

/// A further overload within this time is not recorded, so the cores stay active for this much longer.
#[doc(hidden)]
pub const SPREAD_SLACK_NS: usize = SPREAD_NS / 4;

/// The commands per second above which a core is busy. Below it, the core has spare capacity and an imbalance may be noise.
pub const BUSY_CORE: usize = 10_000;

/// Maximum bytes of pub/sub messages that a core sends without confirmation. Above this limit, publishing clients wait until
/// the receiving threads have processed the messages.
pub const PUBLISH_AHEAD: usize = 256 * 1024;

/// Hard limit on unsent bytes per cluster bus link, regardless of `cluster-link-sendbuf-limit`.
pub const MAX_LINK_OUTPUT: usize = 2 * MAX_BUS_PACKET;

/// Maximum number of cluster bus links, inbound and outbound combined.
pub const MAX_LINKS: usize = 8192;

/// Milliseconds after which a stalled connection is replaced. TCP retransmits after 0.2, 0.6, 1.4, 3 and 6.2 s, so reconnecting
/// at this point avoids the long gaps between the later retransmissions.
pub const STALL_TIMEOUT_MS: u64 = 1500;

/// Connect timeout of a cluster bus link. The control plane may abort the attempt earlier.
pub const DIALING: Duration = Duration::from_secs(3);

/// TLS handshake timeout for the bus core's connections.
pub const HANDSHAKE: Duration = Duration::from_secs(10);

/// Bytes per read from a cluster bus link, and the buffer capacity retained between reads.
pub const LINK_READ: usize = 16 * 1024;

const _: () = assert!(MAX_CORES <= 1 << crate::ids::ClientId::CORE_BITS);

/// Memory limit in bytes for all scripts of one core. It also bounds source length, which prevents an integer overflow in Lua
/// 5.1's parser (CVE-2025-46819).
pub const SCRIPT_MEMORY: usize = 1 << 30;

const _: () = assert!(SCRIPT_MEMORY < i32::MAX as usize);

/// Maximum bytes that a script can produce outside the Lua heap, as command arguments or encoder output. `SCRIPT_MEMORY` does
/// not bound this output, because a single Lua value may be copied many times.
pub const SCRIPT_OUTPUT: usize = 1 << 30;

/// Maximum bytes of a node's cached `EVAL` texts, with or without `maxmemory`. Pinned scripts do not count.
#[doc(hidden)]
pub const EVAL_TEXTS: usize = 8 << 20;

/// Size in bytes at which a script's reply stops growing.
pub const SCRIPT_REPLY: usize = 512 << 20;

/// Maximum entries in a node of a [`SharedVec`](super::shared_vec::SharedVec).
pub const SHARED_VEC_FANOUT: usize = 32;

/// The number of keys at which a slot's hash table is split.
pub const TABLE_SPLIT: usize = 2176;

/// Maximum nodes that a list keeps in a plain slice. Cloning the slice copies only a reference to each node's data, which is
/// cheap relative to the size of that data.
pub const LIST_SLICE_NODES: usize = 32;

/// Maximum nesting depth for JSON encoding and decoding.
pub const SCRIPT_NESTING: usize = 1000;

/// An interpreter with no scripts left is closed immediately if it uses at most this many bytes. Closing one of that size takes
/// tens of milliseconds.
pub const SCRIPT_MEMORY_TO_CLOSE: usize = 64 << 20;

/// Bytes of native stack for the Lua interpreter. A script runs on a stack of this size. Everything else (compiling, loading
/// libraries, finalizers, closing) runs on the data core's thread, whose stack is as large. Untouched pages cost no memory.
pub const SCRIPT_STACK: usize = 16 << 20;

/// A deeply recursive native function does not start if more than this many bytes of `SCRIPT_STACK` are in use. The rest of the
/// stack must hold one such function and the 225 nested C calls that Lua allows.
pub const SCRIPT_STACK_FOR_RECURSION: usize = SCRIPT_STACK / 4;

/// Capacity in bytes that the argument and reply buffers of scripts retain for reuse.
pub const SCRIPT_KEPT: usize = 64 * 1024;

/// Lua instructions between clock checks.
pub const SCRIPT_INSTRUCTIONS: u32 = 10_000;

/// Maximum size in bytes of a script debugger command.
pub const DEBUGGER_INPUT: usize = 1 << 20;

/// Milliseconds that a debugged script may run without stopping if `busy-reply-threshold` is 0.
pub const DEBUGGER_LIMIT_MS: u64 = 5000;

/// Time slice in nanoseconds after which a script yields.
pub const SCRIPT_SLICE_NS: u64 = 1_000_000;

/// Maximum number of turns that a script waits for the node-wide script permit, which it may need before its first write (see
/// `late_lock.rs`). After that, the script locks all shards instead.
pub const PERMIT_TURNS: u32 = 200;

/// Capacity of the set that records which scripts have accessed undeclared keys on several cores.
pub const WIDE_SCRIPTS: usize = 10_000;

/// The maximum number of search indexes. Each costs memory on every core, and a test of its prefixes in writes.
#[doc(hidden)]
pub const MAX_SEARCH_INDEXES: usize = 1024;

/// The maximum number of aliases of search indexes. Every change to a definition copies them.
#[doc(hidden)]
pub const MAX_SEARCH_ALIASES: usize = 4096;

/// The documents that one step of FT.DROPINDEX DD deletes, which takes a few hundred microseconds.
#[doc(hidden)]
pub const DOCUMENTS_DELETED_PER_STEP: usize = 64;

/// Timeout in nanoseconds for loading a function library. Source: Redis 7.0 `LOAD_TIMEOUT_MS`.
pub const LIBRARY_LOAD_NS: u64 = 500_000_000;

/// If a sleep or a turn takes more than this many nanoseconds, the process may have been suspended, and another node may have
/// taken over. The data core therefore checks with the bus core before it executes more writes. A one-second sleep due to a low
/// `hz` also triggers the check, which is cheap.
pub const STOP_NS: u64 = 500_000_000;

#[doc(hidden)]
#[deprecated = "not enforced"]
pub const MAX_DATABASES: usize = 16384;
#[doc(hidden)]
#[deprecated = "not enforced"]
pub const MAX_ARGS: usize = 1024 * 1024;
#[doc(hidden)]
#[deprecated = "not enforced"]
pub const LOCKED_PIPELINE_NS: u64 = 2_000_000;
#[doc(hidden)]
#[deprecated = "renamed to MAX_PROMOTION_DRAIN"]
pub const LAST_WORDS: usize = MAX_PROMOTION_DRAIN;
#[doc(hidden)]
#[deprecated = "renamed to MAX_ANALYZED_SCRIPT"]
pub const JUDGED_SCRIPT: usize = MAX_ANALYZED_SCRIPT;
#[doc(hidden)]
#[deprecated = "renamed to TRACKING_EVICTIONS_PER_STEP"]
pub const READERS_FORGOTTEN: usize = TRACKING_EVICTIONS_PER_STEP;
#[doc(hidden)]
#[deprecated = "renamed to MAX_UNAUTHENTICATED_OUTPUT"]
pub const MAX_STRANGER_OUTPUT: u64 = MAX_UNAUTHENTICATED_OUTPUT;
#[doc(hidden)]
#[deprecated = "renamed to MAX_UNIDENTIFIED_LINKS"]
pub const MAX_STRANGER_LINKS: usize = MAX_UNIDENTIFIED_LINKS;
#[doc(hidden)]
#[deprecated = "renamed to MAX_PFAIL_PER_PACKET"]
pub const MAX_SUSPECTS_TOLD: usize = MAX_PFAIL_PER_PACKET;
#[doc(hidden)]
#[deprecated = "renamed to MAX_LOCAL_TTLS"]
pub const MAX_OWN_DEADLINES: usize = MAX_LOCAL_TTLS;
