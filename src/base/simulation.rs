//! Hooks for the deterministic simulator. The simulator shrinks *thresholds* so that rare code paths run often, and *probes*
//! count how often each of these paths is taken.
//!
//! The hooks are active only with debug assertions. Otherwise each threshold equals its constant in `limits`, and probes
//! compile to nothing.

use super::limits;
use std::sync::OnceLock;

/// The simulator's callbacks. Any thread may call them, even while it holds a lock.
pub struct Hooks {
    /// Returns the value of a threshold. It must be at least [`Threshold::minimum`], and constant for the life of the process.
    pub threshold: fn(Threshold) -> u64,
    /// Records that a path was taken.
    pub reached: fn(RarePath),
}

static HOOKS: OnceLock<Hooks> = OnceLock::new();

/// Installs the hooks. Must be called before a node starts. Later calls have no effect.
pub fn install(hooks: Hooks) {
    HOOKS.get_or_init(|| hooks);
}

/// Lowers the thresholds that unit tests must cross with small data sets. A crate's test binary calls it before `main`, because
/// `cfg(test)` does not apply to the crates that it depends on.
#[doc(hidden)]
pub fn install_for_unit_tests() {
    use Threshold::*;
    let threshold = |threshold: Threshold| match threshold {
        HopReplies | SharedVecFanout | TableSplit | ListSliceNodes | ScriptOutput | ScriptReply => threshold.minimum(),
        WrittenAtOnce => 600,
        _ => threshold.standard(),
    };
    install(Hooks { threshold, reached: |_| {} });
}

#[inline(always)]
fn installed() -> Option<&'static Hooks> {
    if cfg!(debug_assertions) { HOOKS.get() } else { None }
}

macro_rules! thresholds {
    ($($(#[$doc:meta])* $name:ident: $limit:ident >= $minimum:literal,)*) => {
        /// A limit that the simulator may shrink, because it affects performance but not correctness.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Threshold {
            $(#[doc = concat!("[`limits::", stringify!($limit), "`].")] $(#[$doc])* $name,)*
        }

        impl Threshold {
            /// All thresholds, indexed by discriminant.
            pub const ALL: &[Threshold] = &[$(Threshold::$name),*];

            /// Returns the production value.
            #[inline(always)]
            pub const fn standard(self) -> u64 {
                match self {
                    $(Threshold::$name => limits::$limit as u64,)*
                }
            }

            /// Returns the smallest value with which a node is still correct and makes progress.
            pub const fn minimum(self) -> u64 {
                match self {
                    $(Threshold::$name => $minimum,)*
                }
            }
        }

        $(const _: () = assert!(Threshold::$name.minimum() < Threshold::$name.standard());)*
    };
}

thresholds! {
    /// Even at the minimum, a script makes progress, because it runs until the next clock check.
    ScriptSliceNs: SCRIPT_SLICE_NS >= 1,
    ScriptInstructions: SCRIPT_INSTRUCTIONS >= 1,
    JudgedScript: MAX_ANALYZED_SCRIPT >= 1,
    PermitTurns: PERMIT_TURNS >= 1,
    PauseInput: PAUSE_INPUT >= 1,
    /// At least 2, because a paused client resumes only below half of this limit.
    MaxOwedReplies: MAX_OWED_REPLIES >= 2,
    FlushOutput: FLUSH_OUTPUT >= 1,
    GatedReplies: GATED_REPLIES >= 1,
    HeldReplies: HELD_REPLIES >= 1,
    /// At least 2, because backpressure ends at half of this limit.
    LogUnwritten: LOG_UNWRITTEN >= 2,
    LinkInput: LINK_INPUT >= 1,
    /// This limit also caps the size of a send, so a lower value would reduce throughput.
    LinkOutput: LINK_OUTPUT >= 64,
    /// The time before a snapshot is spooled scales with this limit.
    SpoolFrom: SPOOL_FROM >= 1,
    AcceptBurst: ACCEPT_BURST >= 1,
    MaxUnsent: MAX_UNSENT >= 1,
    PublishAhead: PUBLISH_AHEAD >= 1,
    ProxyWindow: PROXY_WINDOW >= 1,
    /// This limit also caps the size of a send, so a lower value would reduce throughput.
    SentAtOnce: SENT_AT_ONCE >= 16,
    /// `ATTACHED_AT_ONCE` and `ATTACHMENT_PIECE` scale with this limit.
    AttachedFrom: ATTACHED_FROM >= 64,
    /// The minimum ensures that a long argument is always too large for an arena cell.
    LongArgument: LONG_ARGUMENT >= 2048,
    LandedFrom: LANDED_FROM >= 1,
    /// At least 2, because a turn must be able to drain the mesh before it reads input.
    MessagesPerTurn: MESSAGES_PER_TURN >= 2,
    MeshCapacity: MESH_CAPACITY >= 1,
    /// `SMALL_SNAPSHOT_PART` scales with this limit. The minimum is the smallest snapshot step that a store takes.
    SnapshotPart: SNAPSHOT_PART >= 1024,
    WrittenAtOnce: WRITTEN_AT_ONCE >= 64,
    PartsAhead: PARTS_AHEAD >= 1,
    SnapshotChunk: SNAPSHOT_CHUNK >= 64,
    /// `SNAPSHOT_WAITING`, and the most that one value counts toward a budget, scale with this limit.
    SnapshotBudget: SNAPSHOT_BUDGET >= 16,
    /// At least 2, because the `replication` module asserts that the limit is greater than 1.
    PiecesUnderWay: PIECES_UNDER_WAY >= 2,
    /// No longer used.
    ApplyNs: APPLY_NS >= 1,
    /// At the minimum, a window has about one command.
    ApplyWindow: APPLY_WINDOW >= 128,
    RoutedByCores: ROUTED_BY_CORES >= 1,
    SharedFrom: SHARED_FROM >= 1,
    InlineCommit: INLINE_COMMIT >= 1,
    /// A lower value would limit throughput too much.
    StreamRead: STREAM_READ >= 512,
    /// Also the backlog size if `repl-backlog-size` is at its minimum.
    BacklogBlock: BACKLOG_BLOCK >= 64,
    /// A lower value would limit throughput too much.
    MigratePiece: MIGRATE_PIECE >= 16,
    /// A slot migration pauses writes once the target's lag is small enough. That lag threshold scales with this limit.
    ExportWindow: EXPORT_WINDOW >= 1024,
    /// Must exceed the time between two clock reads.
    HaltWorkNs: HALT_WORK_NS >= 1000,
    /// `SEARCH_STEP`, and the size from which a document is indexed in steps, scale with this limit.
    ExpirePerTurn: EXPIRE_PER_TURN >= 1,
    EvictPerCommand: EVICT_PER_COMMAND >= 1,
    AofReadBatch: AOF_READ_BATCH >= 1,
    /// A lower value would limit throughput too much.
    LoadPiece: LOAD_PIECE >= 16,
    /// At least 2, because the loader wakes the bus core each time it has consumed half this many chunks.
    LoadQueue: LOAD_QUEUE >= 2,
    /// A lower value would limit throughput too much.
    DirectBlock: DIRECT_BLOCK >= 512,
    HopReplies: HOP_REPLIES >= 16,
    SharedVecFanout: SHARED_VEC_FANOUT >= 4,
    TableSplit: TABLE_SPLIT >= 200,
    ListSliceNodes: LIST_SLICE_NODES >= 6,
    /// Scripts that exceed this limit fail, so the minimum is above what a workload produces.
    ScriptOutput: SCRIPT_OUTPUT >= 1_048_576,
    /// As for `ScriptOutput`.
    ScriptReply: SCRIPT_REPLY >= 1_048_576,
    Timeline: TIMELINE >= 1,
    RelocationLead: RELOCATION_LEAD >= 1,
    /// The numbers of cores that crowd the commit log, and that one thread wakes after a commit, scale with this limit. So do the
    /// times after which a node changes its number of active cores.
    BusyCore: BUSY_CORE >= 1,
    /// The wait for a core that is asked to evict scales with this limit.
    LongTurnNs: LONG_TURN_NS >= 1,
    LayoutSlack: LAYOUT_SLACK >= 1,
}

impl Threshold {
    /// Returns the value in effect.
    #[inline(always)]
    pub fn get(self) -> usize {
        let Some(hooks) = installed() else { return self.standard() as usize };
        let value = (hooks.threshold)(self);
        debug_assert!(value >= self.minimum(), "{self:?} is {value}, below its minimum");
        value as usize
    }

    /// Scales a dependent limit, so that it keeps its ratio to this threshold. Rounds up.
    #[inline(always)]
    #[doc(hidden)]
    pub fn scale(self, limit: usize) -> usize {
        (limit * self.get()).div_ceil(self.standard() as usize)
    }
}

macro_rules! rare_paths {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// A rarely taken code path in which subsystems interact. Simulation runs are expected to reach each one.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum RarePath {
            $($(#[$doc])* $name,)*
        }

        impl RarePath {
            /// All paths, indexed by discriminant.
            pub const ALL: &[RarePath] = &[$(RarePath::$name),*];
        }
    };
}

rare_paths! {
    /// A script continues in a later turn.
    ScriptSuspended,
    /// A transaction continues in a later turn.
    TransactionSuspended,
    /// A suspended transaction released its shard locks while it waited for the bus core to answer a query.
    TransactionUnlocked,
    /// A change of role, topology, permissions or pause state waits for a script or transaction.
    ChangeDeferred,
    /// A running script requested more shards.
    LateLock,
    /// A lock request gave up its shards to a running script that needed them.
    LockPreempted,
    /// A client's write was split among cores.
    WriteSplit,
    /// A write of an applied stream was split among cores.
    ReplicatedWriteSplit,
    /// A core held back its time for a part of a split command.
    ClockHeldForPart,
    /// A core was asked to evict keys for another core.
    EvictionForOtherCore,
    /// A data core's messages did not fit into the mesh.
    MeshOverflow,
    /// Withheld replies exceeded their limit.
    ReplyGateFull,
    /// A core stopped reading from a stalled client.
    InputPaused,
    /// A client was paused because too many of its replies were outstanding from other cores.
    OwedRepliesFull,
    /// A core finished interleaving a round before an earlier round was finished.
    CommitOutOfOrder,
    /// A commit was too large for a data core to write, and was delegated to a writer thread.
    CommitDelegated,
    /// A data core wrote to the AOF.
    AofWrittenByDataCore,
    /// A replica's socket was full, so replies to clients stopped waiting for that replica.
    ReplicaSocketFull,
    /// A data core routed a frame of a stream.
    FrameRoutedByCore,
    /// Several replicated commands shared one lock of all shards.
    LockedWindowShared,
    /// Writes are held because the AOF is behind.
    AofBackpressure,
    /// An AOF write waits for an fsync in progress.
    AofWritePostponed,
    /// Under `appendfsync always`, the fsync thread synced an append.
    AofFsyncDeferred,
    /// A write to the AOF failed.
    AofWriteFailed,
    /// An fsync of the AOF failed.
    AofFsyncFailed,
    /// An AOF was loaded without its incomplete or corrupt tail.
    AofTailTruncated,
    /// An AOF rewrite succeeded.
    AofRewriteFinished,
    /// An AOF rewrite failed.
    AofRewriteFailed,
    /// A snapshot serialized a value because it was about to change.
    SnapshotPreservedValue,
    /// Writes are held because a snapshot has exceeded its memory budget.
    SnapshotBackpressure,
    /// A snapshot step ended inside a large value.
    SnapshotValueInPieces,
    /// A snapshot file bypassed the page cache.
    DirectWrite,
    /// The start of an RDB record straddled two blocks.
    RecordAcrossBlocks,
    /// An empty replica loaded a snapshot while it was still receiving it.
    LoadedWhileReceiving,
    /// A primary accepted a partial resynchronization.
    PartialResync,
    /// A primary refused a partial resynchronization for lack of backlog.
    PartialResyncLacksBacklog,
    /// A primary began to stream a snapshot to a replica.
    DisklessFullSync,
    /// A primary began to write a snapshot file for a replica.
    DiskFullSync,
    /// A primary spooled the stream for a synchronizing replica.
    StreamSpooled,
    /// A snapshot was spooled for a slow receiver.
    SnapshotSpooled,
    /// A transfer was aborted because memory was short.
    TransferDropped,
    /// A data core helped to accept a burst of connections.
    AcceptShared,
    /// A replica was disconnected for exceeding its output limit.
    ReplicaOutputLimit,
    /// A replica stopped reading its primary's stream because its cores are behind.
    ReplicationReadPaused,
    /// Replies that were withheld for an `ack-policy` were confirmed.
    WriteConfirmed,
    /// A withheld reply became an UNCONFIRMED error.
    WriteUnconfirmed,
    /// A replica won an election before the node timeout.
    EarlyFailover,
    /// A replica won an election after the node timeout.
    FailoverAfterTimeout,
    /// A replica won the election of CLUSTER FAILOVER.
    ManualFailover,
    /// An atomic slot handover transferred the slots to the target.
    HandoverCompleted,
    /// An atomic slot handover was aborted, and the source kept the slots.
    HandoverAborted,
    /// A command was redirected with ASK.
    AskRedirect,
    /// A slot moved to another data core.
    SlotMovedBetweenCores,
    /// A core served a blocked client of another core.
    RemoteWaiterServed,
    /// The delivery of a message to clients was delayed until the end of a round.
    MessageHeldForRound,
    /// A tracking client was sent an invalidation.
    InvalidationSent,
    /// The proxy retried a command after MOVED or ASK.
    ProxyRedirected,
    /// A connection moved to another data core.
    ConnectionRelocated,
    /// The balancer chose a slot to move.
    SlotBalanced,
    /// A hop went back to its sender, because the ACL users had changed.
    HopRechecked,
    /// A thread found the commit log locked, and left its submissions to the holder.
    CommitCombined,
    /// Core 1 accepted on a shared port, because core 0 was busy.
    AcceptedByStandby,
    /// A node announced another layout of its core ports.
    LayoutChanged,
    /// A core stopped waiting for the evictions of a busy core.
    DonorSkipped,
}

impl RarePath {
    /// Reports that this path was taken.
    #[inline(always)]
    pub fn reached(self) {
        if let Some(hooks) = installed() {
            (hooks.reached)(self);
        }
    }

    /// Reports that this path was taken, if `condition` holds.
    #[inline(always)]
    #[doc(hidden)]
    pub fn reached_if(self, condition: bool) {
        if condition {
            self.reached();
        }
    }
}

/// A change to where a small collection is stored. Simulation runs are expected to reach each one.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conversion {
    Packed,
    Resized,
    Outgrown,
    Displaced,
    Defragmented,
    Transferred,
}

static CONVERSION_HOOK: OnceLock<fn(Conversion, bool)> = OnceLock::new();

impl Conversion {
    /// Installs the callback of [`reached`](Self::reached).
    pub fn install(hook: fn(Conversion, bool)) {
        CONVERSION_HOOK.get_or_init(|| hook);
    }

    /// Reports this conversion, and whether a snapshot of its store is running.
    #[inline(always)]
    pub fn reached(self, is_in_snapshot: bool) {
        if cfg!(debug_assertions)
            && let Some(hook) = CONVERSION_HOOK.get()
        {
            hook(self, is_in_snapshot);
        }
    }
}

/// A rarely taken path of indexing or searching. Simulation runs are expected to reach each one.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SearchPath {
    /// A write left a large document to be indexed in steps.
    Deferred,
    /// A search continues in a later turn.
    Suspended,
    /// A search started again, because a document changed before its fields were loaded.
    Repeated,
    /// A search found its only match, or that it has none, in its first round.
    LookedUp,
    /// A pattern of a search selects a term that was created after its survey.
    NewTerm,
    /// A node left some slots of a cluster's search to another.
    Redirected,
    /// A primary adopted a definition from another.
    Adopted,
    /// A scan waited for a large document that was written during the search.
    Stale,
    /// A scan took a copy of such a document, because it was written again and again.
    Detached,
}

static SEARCH_HOOK: OnceLock<fn(SearchPath)> = OnceLock::new();

impl SearchPath {
    /// Installs the callback of [`reached`](Self::reached).
    pub fn install(hook: fn(SearchPath)) {
        SEARCH_HOOK.get_or_init(|| hook);
    }

    /// Reports that this path was taken.
    #[inline(always)]
    pub fn reached(self) {
        if cfg!(debug_assertions)
            && let Some(hook) = SEARCH_HOOK.get()
        {
            hook(self);
        }
    }
}
