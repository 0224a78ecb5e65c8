//! Every bound of the program in one place, with assertions between those that depend on each other.
//!
//! The simulator shrinks those that have a [`Threshold`](super::simulation::Threshold), so code must read them through it.

use std::time::Duration;

/// Hash slots of a Redis Cluster. Source: the cluster specification.
pub const SLOTS: usize = 16384;

/// Data cores one process can have.
pub const MAX_CORES: usize = 128;

/// Logical databases a standalone node can have at most.
pub const MAX_DATABASES: usize = 16384;

/// Arguments one command can have. Source: Redis 7.0 `processMultibulkBuffer`.
pub const MAX_ARGS: usize = 1024 * 1024;

/// Bytes to which a command of the primary or of the append-only file can grow a string, if `proto-max-bulk-len` is less.
/// A damaged offset must not take all memory.
pub const MAX_APPLIED_STRING: u64 = 2 << 30;

/// Bytes of replies that a client without a password may leave unread. Source: Redis's fix of CVE-2025-21605.
pub const MAX_STRANGER_OUTPUT: u64 = 1024;

/// How many `*` of a glob pattern a text may need. Source: Redis 7.0 `stringmatchlen_impl`.
pub const MAX_STARS: usize = 1000;

/// The longest inline command or protocol line, in bytes. Source: Redis 7.0 `PROTO_INLINE_MAX_SIZE`.
pub const MAX_INLINE: usize = 64 * 1024;

/// The version of Redis whose commands this node has, as INFO, HELLO and scripts tell it. Clients go by it: those of Python
/// and Java cache only what servers from 7.4 on tell them of.
pub const REDIS_VERSION: &str = "7.4.0";

/// The version of Redis whose files this node writes, unless the data need a newer one.
pub const REDIS_FILE_VERSION: &str = "7.0.15";

/// Unexecuted input, in bytes, from which a waiting client is not read from.
pub const PAUSE_INPUT: usize = 1024 * 1024;

/// Input buffer, in bytes, that a client keeps when it is empty.
pub const KEEP_INPUT: usize = 64 * 1024;

/// Replies one client can be owed by other cores before its input waits.
pub const MAX_OWED_REPLIES: usize = 4096;

/// Bytes of commands that may wait to be sent over one link of the proxy.
pub const PROXY_LINK_OUTPUT: usize = 64 << 20;

/// Commands that may wait for their replies there.
pub const PROXY_LINK_CALLS: usize = 1 << 20;

/// Bytes of replies that the proxy requests at once for a client, and that the client may leave unread before it gets no more.
pub const PROXY_WINDOW: usize = 4 << 20;

/// Bytes of one reply that the proxy passes on.
pub const PROXY_REPLY: usize = 2 << 30;

/// Bytes of replies from which a core sends a batch of another core's back though not all of it is executed. The tests have
/// such batches all the time.
pub const HOP_REPLIES: usize = if cfg!(test) { 16 } else { 8 << 20 };

/// Commands of a batch that a core which is awake answers within a few microseconds.
pub const SHORT_BATCH: usize = 16;

/// Bytes of replies that wait for the rest of their pipeline, which other cores execute: one send costs more than ten commands.
pub const HELD_REPLIES: usize = 8 * 1024;

/// Bytes of the longest script whose text is read to see whether it keeps to the keys that it names.
pub const JUDGED_SCRIPT: usize = 32 * 1024;

/// Bytes that a turn takes from clients whose input fills whole receive buffers.
pub const BULK_INPUT_PER_TURN: usize = 256 * 1024;

/// Bytes from which an argument is received into its own buffer. Source: Redis 7.0 `PROTO_MBULK_BIG_ARG`.
pub const LONG_ARGUMENT: usize = 32 * 1024;

/// Bytes that a long argument must lack after its first buffer for the rest to be received into its own memory.
pub const LANDED_FROM: usize = 32 * 1024;

/// Bytes that one such receive takes at most.
pub const LANDED_AT_ONCE: usize = 512 * 1024;

/// Bytes that those of a core may ask for together, about: all of them may come in one turn.
pub const LANDING_BYTES: usize = 2 * 1024 * 1024;

/// Clients whose first keys a turn fetches before it serves any of them.
pub const INPUTS_AHEAD: usize = 64;

/// Bytes of a string from which GET sends it from where it lies, without a copy.
pub const ATTACHED_FROM: usize = 16 * 1024;

/// Bytes of such strings up to which they leave in one send with a client's other replies; more leave piece by piece.
pub const ATTACHED_AT_ONCE: usize = FLUSH_OUTPUT + ATTACHMENT_PIECE;

const _: () = assert!(2 * (ATTACHED_AT_ONCE / ATTACHED_FROM) < libc::UIO_MAXIOV as usize);

/// Bytes of such a piece, and of strings that are encrypted at once.
pub const ATTACHMENT_PIECE: usize = 256 * 1024;

/// Bytes of a string from which a send or a record of TLS of its own costs less than a copy.
pub const SENT_ALONE_FROM: usize = 64 * 1024;

/// Bytes of messages that wait beside a turn's output, from which they are moved into it.
pub const SPILLED_OUTPUT: usize = 512 * 1024;

/// Output of a turn, in bytes, from which it is sent before the turn is over.
pub const FLUSH_OUTPUT: usize = 1024 * 1024;

/// Memory of the per-turn arena that is kept from turn to turn.
pub const KEEP_ARENA: usize = 4 * 1024 * 1024;

/// Connections that core 0 accepts from a shared port in one turn. If there are more, the other cores help.
pub const ACCEPT_BURST: usize = 32;

/// Messages taken in a turn, for each thread there is.
pub const MESSAGES_PER_TURN: usize = 64;

/// Messages a queue between two threads holds.
pub const MESH_CAPACITY: usize = 1024;

/// How long the bus core waits at shutdown for room in those queues to stop the data cores.
pub const STOP_DELIVERY: Duration = Duration::from_secs(30);

/// Pieces of its primary's stream that a replica's cores have to execute at a time.
pub const PIECES_UNDER_WAY: usize = 16;

/// Nanoseconds after which a turn takes no more pieces of the primary's stream: clients want to read meanwhile.
pub const APPLY_NS: u64 = 300_000;

/// Bytes of one core's part at which a window of the replication stream or the AOF ends.
pub const APPLY_WINDOW: usize = 60 * 1024;

/// Arguments in a frame from which a data core routes it, instead of the thread that reads it.
pub const ROUTED_BY_CORES: usize = 1024;

/// Bytes from which logged commands are shared between the backlog, the AOF and the replicas, instead of being copied.
pub const SHARED_FROM: usize = 1024;

/// Bytes up to which a data core writes a commit to an idle replica or AOF itself.
pub const INLINE_COMMIT: usize = 32 * 1024;

/// Bytes of a block of small commands in the replication backlog. Also the minimum of `repl-backlog-size`.
pub const BACKLOG_BLOCK: usize = 16 * 1024;

/// Bytes of its primary's stream, not handed to the cores yet, from which a replica does not read on.
pub const LINK_INPUT: usize = 2 * 1024 * 1024;

/// The same while the replica loads a snapshot. Only a disk-based sync sends the stream that early.
pub const EARLY_INPUT: usize = 256 << 20;

/// Bytes that a replica still reads of its primary when it is promoted: more than the sockets of both sides hold.
pub const LAST_WORDS: usize = 64 * 1024 * 1024;

/// Bytes that wait for the socket of a replica, from which it gets no more.
pub const LINK_OUTPUT: usize = 256 * 1024;

/// Bytes of the stream that wait in memory during a full sync, before the rest is spooled to disk.
pub const SPOOL_FROM: usize = 32 << 20;

/// Unsent bytes of a slot migration at which backpressure starts.
pub const EXPORT_WINDOW: usize = 8 * LINK_OUTPUT;

/// Bytes, about, of a part of a snapshot that a busy core makes at once.
pub const SNAPSHOT_PART: usize = 64 * 1024;

/// The same for a core whose clients ask for little.
pub const SMALL_SNAPSHOT_PART: usize = 16 * 1024;

/// Bytes of a value on the heap up to which a snapshot has it written at once, and texts compressed.
/// Tests' values are small.
pub const WRITTEN_AT_ONCE: usize = if cfg!(test) { 600 } else { 128 * 1024 };

/// Bytes of one piece of memory that are given back to the system at once.
pub const FREED_AT_ONCE: usize = 1 << 20;

/// Bytes of a snapshot that a core collects over several steps, and delivers as one chunk.
pub const SNAPSHOT_CHUNK: usize = 512 * 1024;

/// Chunks that each core may have in flight.
pub const PARTS_AHEAD: usize = 3;

/// Bytes of AOF commands that are split into windows at once.
pub const AOF_READ_BATCH: usize = 64 * 1024;

/// Bytes read at once from a snapshot file.
pub const LOAD_PIECE: usize = 1 << 20;

/// Bytes of a snapshot file that are written at once with `O_DIRECT`.
pub const DIRECT_BLOCK: usize = 2 << 20;

/// Pieces of a primary's snapshot that may wait for the loader thread.
pub const LOAD_QUEUE: usize = 32;

/// Bytes read at once from a busy replication connection. An eighth of it is read from others.
pub const STREAM_READ: usize = 512 * 1024;

/// Messages that find no room in the queue of another thread, from which a core takes no more writes.
pub const MAX_UNSENT: usize = 256;

/// Bytes of the append-only log that may wait for the disk before writes wait as well.
pub const LOG_UNWRITTEN: usize = 64 * 1024 * 1024;

/// Milliseconds for which the log waits for a core's share of a pipeline. A script may stand before that for ever, and clients
/// must hear that it is busy.
pub const SEQUENCER_WAIT_MS: u64 = 5000;

/// Bytes of the log that wait for such a share at most.
pub const SEQUENCER_BYTES: usize = 1 << 30;

/// Nanoseconds after which no further slot goes to another core in one halt of the node.
pub const HALT_WORK_NS: u64 = 250_000;

/// Nanoseconds after which a halt is given up if commands are still under way; times the halts in a row that were.
pub const HALT_PATIENCE_NS: u64 = 5_000_000;

/// Keys above which a slot is left where it is, however hot: it would take longer than a turn to move.
pub const BALANCED_SLOT_KEYS: usize = 10_000;

/// Bytes of replies a core may keep until the append-only log has what they are about; beyond, it executes nothing new.
pub const GATED_REPLIES: usize = 64 * 1024 * 1024;

/// Keys with deadlines that a core of a writable replica remembers to delete itself.
pub const MAX_OWN_DEADLINES: usize = 10_000;

/// Keys one client can watch.
pub const MAX_WATCHES: usize = 65_536;

/// Channels, patterns or shard channels one client can listen to.
pub const MAX_SUBSCRIPTIONS: usize = 1_000_000;

/// Prefixes of keys of which one client can want to hear.
pub const MAX_PREFIXES: usize = 65_536;

/// Keys whose readers are forgotten at once, where there are more than `tracking-table-max-keys`.
pub const READERS_FORGOTTEN: usize = 1000;

/// Clients that a tick looks at, unless so few would not come to all of them in a second.
pub const CLIENTS_PER_TICK: usize = 256;

/// Keys active expiry looks at in one turn, for each point of `active-expire-effort`.
pub const EXPIRE_PER_TURN: usize = 200;

/// Steps in which the store frees values in one turn, each of less than 0.2 ms.
pub const RECLAIM_PER_TURN: usize = 1;

/// Nanoseconds for which a node that starts, or a replica that has got its primary's data, may load without anybody
/// noticing: who connects or asks meanwhile waits, and is not told that it is loading. At a start nor is he before it
/// has loaded `loading-process-events-interval-bytes`, as in Redis.
pub const LOAD_UNSEEN_NS: u64 = 500_000_000;

/// The same, for a load that does not come so far.
pub const STUCK_LOAD_UNSEEN_NS: u64 = 10_000_000_000;

/// Bytes of room that a core makes for one that asks for some, beyond what is lacking.
pub const ROOM_AHEAD: u64 = 256 * 1024;

/// Keys evicted to make room for one command.
pub const EVICT_PER_COMMAND: usize = 64;

/// Links of the cluster bus whose makers have not yet said who they are.
pub const MAX_STRANGER_LINKS: usize = 4096;

/// Handshakes with other nodes under way at once.
pub const MAX_HANDSHAKES: usize = 1024;

/// Names of forgotten nodes that are kept from being learnt again.
pub const MAX_BANS: usize = 4096;

/// Suspected nodes that one packet of the cluster bus tells of, beside those it tells of anyway.
pub const MAX_SUSPECTS_TOLD: usize = 256;

/// Bytes of one packet of the cluster bus: room for a PUBLISH whose channel and message are as long as
/// `proto-max-bulk-len` lets them be.
pub const MAX_BUS_PACKET: usize = 1025 * 1024 * 1024;

/// MIGRATE commands under way at the same time from one core, and host names that are being looked up for them.
pub const MIGRATIONS: usize = 64;

/// Nanoseconds for which a core stays awake for the next step of a move of slots.
pub const NEXT_STEP_NS: u64 = 1_500_000;

/// Bytes, about, that MIGRATE serialises in one turn and sends within one timeout. Source: Redis 7.0 `migrateCommand`.
pub const MIGRATE_PIECE: usize = 64 * 1024;

/// A core's snapshot may keep this fraction of the store's size in old data, before writers wait.
pub const SNAPSHOT_SHARE: usize = 16;

/// The minimum of that budget, in bytes.
pub const SNAPSHOT_BUDGET: usize = 4 << 20;

/// Bytes by which a core may exceed that budget while its snapshot frees nothing.
pub const SNAPSHOT_WAITING: usize = 256 * 1024 * 1024;

/// Bytes, about, that a store keeps of fields which its hashes share.
pub const SCHEMA_BYTES: usize = 1 << 20;

/// Members of one sorted set, which numbers them in 32 bits. So many take 200 GiB.
pub const MAX_ZSET_MEMBERS: usize = u32::MAX as usize;

/// Elements one command chooses at random with repetition, where the client's output is not limited.
pub const MAX_SAMPLES: u64 = 10_000_000;

/// Bytes for another node that are given to its socket at once; more is left to the connection's task.
pub const SENT_AT_ONCE: usize = 64 * 1024;

/// Times at which the replication offset is known, for WAIT: a few seconds of a busy node.
pub const TIMELINE: usize = 4096;

/// Bytes of published messages that a core sends before its publishers wait for the receiving threads.
pub const PUBLISH_AHEAD: usize = 256 * 1024;

/// Bytes that can wait to be sent over one link of the cluster bus, whatever `cluster-link-sendbuf-limit` allows.
pub const MAX_LINK_OUTPUT: usize = 2 * MAX_BUS_PACKET;

/// Links of the cluster bus, of both directions.
pub const MAX_LINKS: usize = 8192;

/// TCP retransmits after 0.2, 0.6, 1.4, 3 and 6.2 s. Replacing a connection that has stalled for this long avoids the long gaps.
pub const STALL_TIMEOUT_MS: u64 = 1500;

/// How long a link of the cluster bus may take to be connected, where the control plane is not quicker to give it up.
pub const DIALING: Duration = Duration::from_secs(3);

/// How long a connection of the bus core may take to agree on TLS.
pub const HANDSHAKE: Duration = Duration::from_secs(10);

/// Bytes read at once from a link of the cluster bus, and kept for the next.
pub const LINK_READ: usize = 16 * 1024;

const _: () = assert!(MAX_CORES <= 1 << crate::base::ids::ClientId::CORE_BITS);

/// Bytes of memory that the scripts of one core may take together. Also what keeps texts from being so long that Lua 5.1's
/// parser counts in them until its ints overflow (CVE-2025-46819).
pub const SCRIPT_MEMORY: usize = 1 << 30;

const _: () = assert!(SCRIPT_MEMORY < i32::MAX as usize);

/// Bytes that a script can have outside of that memory: of the words of a command it calls, of what it encodes. One value that
/// it repeats can be many there. Tests' values are small.
pub const SCRIPT_OUTPUT: usize = if cfg!(test) { 1 << 20 } else { 1 << 30 };

/// Bytes of a script's reply from which nothing is added to it.
pub const SCRIPT_REPLY: usize = if cfg!(test) { 1 << 20 } else { 512 << 20 };

/// How deep values are nested that become JSON, or are made of it.
pub const SCRIPT_NESTING: usize = 1000;

/// The most memory of an interpreter that is closed at once when nothing is left of its scripts: some tens of milliseconds.
pub const SCRIPT_MEMORY_TO_CLOSE: usize = 64 << 20;

/// Bytes of native stack for the Lua interpreter. A script runs on a stack of this size. Everything else (compiling, loading
/// libraries, finalizers, closing) runs on the data core's thread, whose stack is as large. Untouched pages cost no memory.
pub const SCRIPT_STACK: usize = 16 << 20;

/// Bytes of that stack in use above which a deeply recursive native function does not start. The rest must hold one such
/// function and the 225 nested C calls that Lua allows.
pub const SCRIPT_STACK_FOR_RECURSION: usize = SCRIPT_STACK / 4;

/// Bytes of memory that words and replies of scripts keep for the next ones.
pub const SCRIPT_KEPT: usize = 64 * 1024;

/// Instructions of Lua between two looks at the clock.
pub const SCRIPT_INSTRUCTIONS: u32 = 10_000;

/// Bytes of a command for the debugger of scripts.
pub const DEBUGGER_INPUT: usize = 1 << 20;

/// Milliseconds that a debugged script runs without a stop, where `busy-reply-threshold` says nothing.
pub const DEBUGGER_LIMIT_MS: u64 = 5000;

/// Nanoseconds a script thinks before others have their turn.
pub const SCRIPT_SLICE_NS: u64 = 1_000_000;

/// Nanoseconds that the clients of one lock request share to continue their pipelines under its locks.
pub const LOCKED_PIPELINE_NS: u64 = 2_000_000;

/// Turns for which a script waits for the write permit before it locks all shards instead.
pub const PERMIT_TURNS: u32 = 200;

/// Scripts that are remembered to use keys of several cores without naming them.
pub const WIDE_SCRIPTS: usize = 10_000;

/// Nanoseconds the text of a library of functions may run when it is loaded. Source: Redis 7.0 `LOAD_TIMEOUT_MS`.
pub const LIBRARY_LOAD_NS: u64 = 500_000_000;

/// A data core that rests or works for longer asks the bus core whether the process was stopped, before it writes: another
/// node may have taken over. Who rests for a second by `hz` asks as well, which costs nothing.
pub const STOP_NS: u64 = 500_000_000;
