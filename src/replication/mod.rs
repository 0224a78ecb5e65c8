//! Replication, both sides of it: the stream that this node feeds its replicas with, and the primary it copies, if any.
//!
//! Owned by the bus core. Sans-I/O: it is told what came over which link, what the data cores did and what time it is
//! (milliseconds of a clock that never goes back), and leaves [`Action`]s.
//!
//! To read: [`commit`] (one order out of many cores, shared with them), `replication_ids` and [`stream`] (what replicas continue
//! from), [`primary`] (the replicas and their snapshots; [`offset_timeline`] for WAIT), [`upstream`] (the other side), [`report`]
//! (INFO, ROLE).
//!
//! ```text
//! primary:  cores' batches -> commit log -> writers -> replicas      snapshot: a cut in the commit log
//! replica:  primary -> framer -> router -> apply queue -> cores -> done -> stream -> its own replicas
//! ```
//!
//! Invariants:
//! - The stream of a primary is what its cores logged; that of a replica is what its primary sent, byte by byte, as far as
//!   it has been executed. So the offset of a replica is what its data is, unless a write failed ([`divergence`]).
//! - A data core logs if and only if it has been told to by a [`NodeState`]: for replicas, or for the append-only log; nothing is done that depends on it before all
//!   have answered.
//! - What a replica does not take is bounded by `client-output-buffer-limit`, what the cores do not take by
//!   [`limits::PIECES_UNDER_WAY`].

pub mod apply_queue;
pub mod commit;
pub mod divergence;
pub mod failover;
pub mod framer;
mod invariants;
pub mod offset_timeline;
pub mod options;
pub mod pacing;
pub mod primary;
pub mod replication_ids;
pub mod report;
pub mod router;
pub mod sequencer;
pub mod stream;
pub mod upstream;

use crate::base::ids::{CoreId, Db};
use crate::base::limits;
use crate::base::lock::lock;
use crate::contract::node_state::{Disk, NodeState, PausedClients};
use crate::replication::replication_ids::ReplicationIds;
use apply_queue::{Framing, RouteTask};
use bytes::Bytes;
use commit::{CommitLog, SharedLog};
use divergence::Divergence;
use failover::Failover;
use options::Options;
use primary::{FileCut, Replica, ReplicaCommandError, Snapshot, Waiter};
use rand_xoshiro::Xoshiro256PlusPlus;
use router::{Router, Window};
use std::sync::{Arc, MutexGuard};
use upstream::Upstream;

/// A connection to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId(pub u64);

/// What the owner has to do, in this order.
#[derive(Debug)]
pub enum Action {
    /// Tell this to every data core; when all have answered, call [`Replication::stood`].
    Stand(NodeState),
    /// Begin the snapshot with this number at one point in time on all cores, and let them log where that is.
    Cut(u64),
    /// The snapshot with this number, for a file, is of this point in time.
    FileCut(u64, Option<SnapshotFacts>),
    /// The snapshot with this number is wanted no more.
    Abandon(u64),
    /// Let this core make the next part of the snapshot with this number.
    Proceed(CoreId, u64),
    /// Connect to this address, and call it so.
    Connect(LinkId, String, u16),
    /// Send this; what has left is told by [`Replication::sent`].
    Send(LinkId, Bytes),
    /// Send the replication stream after that.
    Follow(LinkId),
    /// Read this part of the kept snapshot, then call [`Replication::kept_read`].
    ReadKept(LinkId, u64, usize),
    /// Keep a part of the snapshot, for replicas that must be told its length first. Then call [`Replication::kept`].
    Keep(Bytes),
    /// Forget what was kept.
    ForgetKept,
    /// Close it.
    Close(LinkId),
    /// Close it when all has come that was sent over it; its end is told.
    HearOut(LinkId),
    /// Stop reading from it, or go on.
    Pause(LinkId, bool),
    /// Pass its input to [`Replication::frame_received`] from now on, starting on this database with these bytes.
    StartFraming(LinkId, Framing, Db, Vec<Bytes>),
    /// Change its framing.
    Reframe(LinkId, Framing),
    /// Run this on any data core, then call [`Replication::routed`].
    Route(RouteTask),
    /// Apply [`Options::stall_timeout`] to it.
    SetStallTimeout(LinkId, Option<u64>),
    /// Delete all keys, and go on with the snapshot that was kept, if one was.
    Empty,
    /// Bytes of a snapshot to load begin to come. They are kept in a file until they are all there, or loaded at once.
    BeginLoad {
        /// Kept; when all are, call [`Replication::snapshot_kept`].
        spooled: bool,
    },
    /// Count the keys there are, and call [`Replication::counted`].
    CountKeys,
    /// Load this.
    Load(Bytes),
    /// That was all: put it in the place of the data, then call [`Replication::loaded`].
    EndLoad,
    /// No more will come: forget what was loaded.
    AbortLoad,
    /// The data is not what the append-only log says, and no snapshot will come: the log begins again.
    RestartLog,
    /// Delete all keys as FLUSHALL does: on the disk too.
    FlushAll,
    /// Let the cores execute this; when they have, call [`Replication::applied`] with its number.
    Apply(u64, Window),
    /// Have clients' writes wait, or go on.
    HoldWrites(bool),
    /// Copy that node from now on, or nobody.
    Copy(Option<(String, u16)>),
    /// Answer the WAIT with this number: so many replicas have it.
    Waited(u64, usize),
    /// Answer the WAITAOF with this number: whether this node's own disk has it, and so many replicas' disks.
    WaitedForDisks(u64, bool, usize),
    /// Call [`Replication::stream_on_disk`] when the append-only log has the stream up to this offset on the disk.
    SyncLog(u64),
    /// The commit log has stopped at the cut of the snapshot with this number. Call [`Replication::resume_log`] next.
    AtCut(u64),
}

/// One node's part in replication.
pub struct Replication {
    /// The directives.
    options: Options,
    history: ReplicationIds,
    /// Data cores append to a primary's stream at any time.
    log: SharedLog,
    /// Whether the data cores are being told to log in another way: all that they have logged before must leave then.
    log_changes: bool,
    replicas: Vec<Replica>,
    snapshot: Option<Snapshot>,
    file_cut: FileCut,
    /// Whether no snapshot may begin now.
    held: bool,
    /// Whether the log is wanted for slots that leave.
    logs_for_slots: bool,
    snapshots: u64,
    waiters: Vec<Waiter>,
    /// Whether this replica tells its primary that it would take what it has into a failover.
    pub is_heir: bool,
    upstream: Option<Upstream>,
    /// Whom a node that still loads its data is going to copy.
    first_upstream: Option<Upstream>,
    failover: Option<Failover>,
    divergence: Divergence,
    /// What the data cores were told last, and how many times they have not answered yet.
    node_state: NodeState,
    states_unconfirmed: usize,
    links: u64,
    /// The offset from which disconnected replicas would continue, and until when it is kept.
    resume: Option<(u64, u64)>,
    /// Since when there is no replica.
    alone_since: u64,
    /// What this node's own disk means for the data cores.
    disk: Disk,
    /// A replica's: since when its data is being replaced, and nothing answered from the old.
    loads_since: Option<u64>,
    pinged_at: u64,
    ticked_at: u64,
    now: u64,
    /// What INFO counts.
    pub counters: Counters,
    actions: Vec<Action>,
    header: fn(&SnapshotFacts, bool) -> Vec<u8>,
    router: Arc<Router>,
    /// Whether the data cores are halted, and get nothing to execute.
    halted: bool,
    /// Whether their data is on its way to the disk and back: what they executed meanwhile would be lost.
    reloading: bool,
    /// Whether CLIENT PAUSE keeps the primary's commands from them.
    clients_paused: bool,
    replica_command_error: JudgeReplicaCommand,
}

/// What is to be said of a command that came from a replica; nothing: it gets no reply.
pub type JudgeReplicaCommand = Box<dyn Fn(&[&[u8]]) -> Option<ReplicaCommandError>>;

/// What INFO stats tells.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counters {
    /// Full synchronisations.
    pub full: u64,
    /// Replicas that could go on.
    pub partial_ok: u64,
    /// Replicas that wanted to, but could not.
    pub partial_err: u64,
}

/// What a snapshot for replicas says of the stream.
#[derive(Clone, Debug)]
pub struct SnapshotFacts {
    /// The database that the stream goes on with; -1: it begins with a SELECT.
    pub db: i64,
    /// The history's name.
    pub id: String,
    /// The offset.
    pub offset: u64,
    /// Whether the data is missing writes from before that offset.
    pub diverged: bool,
}

impl Counters {
    /// All of them, in order.
    pub fn all(self) -> [u64; 3] {
        [self.full, self.partial_ok, self.partial_err]
    }
}

impl Replication {
    /// A primary without replicas, that serves nobody yet: [`set_disk`](Self::set_disk) ends that,
    /// after [`follow`](Self::follow) and [`resume`](Self::resume). `header` writes the start of a snapshot, for Valkey or for others.
    pub fn new(
        options: Options,
        log: SharedLog,
        random: Xoshiro256PlusPlus,
        header: fn(&SnapshotFacts, bool) -> Vec<u8>,
        router: Router,
        replica_command_error: JudgeReplicaCommand,
    ) -> Replication {
        lock(&log).set_backlog(options.backlog_size, None);
        Replication {
            options,
            history: ReplicationIds::new(random),
            log,
            log_changes: false,
            replicas: Vec::new(),
            snapshot: None,
            file_cut: FileCut::None,
            held: false,
            logs_for_slots: false,
            snapshots: 0,
            waiters: Vec::new(),
            is_heir: false,
            upstream: None,
            first_upstream: None,
            failover: None,
            divergence: Divergence::default(),
            node_state: NodeState::of_start(),
            states_unconfirmed: 0,
            links: 0,
            resume: None,
            alone_since: 0,
            loads_since: None,
            disk: NodeState::of_start().disk,
            pinged_at: 0,
            ticked_at: 0,
            now: 0,
            counters: Counters::default(),
            actions: Vec::new(),
            header,
            router: Arc::new(router),
            halted: false,
            reloading: false,
            clients_paused: false,
            replica_command_error,
        }
    }

    /// Returns what is to be done.
    pub fn take_actions(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.actions)
    }

    /// Locks the commit log. The guard must be dropped before any other method is called.
    pub fn log(&self) -> MutexGuard<'_, CommitLog> {
        lock(&self.log)
    }

    fn has_backlog(&self) -> bool {
        self.log().stream().is_active()
    }

    /// Directives changed.
    pub fn configure(&mut self, options: Options) {
        if std::mem::replace(&mut self.options, options).stall_timeout != self.options.stall_timeout {
            self.apply_stall_timeout();
        }
        self.reframe();
        self.trim();
        self.stand();
    }

    fn is_logging(&self) -> bool {
        self.has_backlog() || self.logs_for_slots
    }

    /// Has the cores log what they change, or not, for slots that move to another node.
    pub fn log_for_slots(&mut self, wanted: bool) {
        self.logs_for_slots = wanted;
        self.stand();
    }

    /// Returns whether all cores do so.
    pub fn logs_for_slots(&self) -> bool {
        self.logs_for_slots && self.node_state.log && self.is_settled()
    }

    /// A random name, 40 hex digits.
    pub fn new_name(&mut self) -> String {
        self.history.random_name()
    }

    /// Returns whether this node copies another.
    pub fn is_replica(&self) -> bool {
        self.upstream.is_some()
    }

    /// Returns whether the data is being replaced by that of a primary.
    pub fn is_loading(&self) -> bool {
        self.upstream.as_ref().is_some_and(|upstream| upstream.is_loading() || upstream.is_loading_beside())
    }

    /// Returns whether data cores were told that replicas get the stream.
    pub fn is_followed(&self) -> bool {
        self.node_state.followed
    }

    /// Returns whether this is the name of the history.
    pub fn is_history(&self, id: &[u8]) -> bool {
        id.eq_ignore_ascii_case(self.history.id.as_bytes())
    }

    /// The replication offset.
    pub fn offset(&self) -> u64 {
        self.log().stream().end()
    }

    /// DEBUG CHANGE-REPL-ID: nobody can go on from here any more.
    pub fn change_id(&mut self) {
        self.history.renew();
    }

    /// A number for a new connection.
    pub fn new_link(&mut self) -> LinkId {
        self.links += 1;
        LinkId(self.links)
    }

    /// Returns whether this node's own log wants the order of the primary's stream, if several cores execute that.
    pub fn logs_stream(&self) -> bool {
        self.node_state.log && self.router.cores() > 1
    }

    /// Sequences all that the cores have logged, whatever is missing of it.
    pub fn drain_log(&mut self) {
        self.log().drain();
        self.poll_log();
    }

    /// Handles the cut at which the commit log has stopped, if it has.
    pub fn poll_log(&mut self) {
        let Some(number) = self.log().take_cut() else { return };
        self.cut_made(number);
        self.actions.push(Action::AtCut(number));
    }

    /// Lets the commit log continue after [`Action::AtCut`].
    pub fn resume_log(&mut self) {
        self.log().resume();
        self.poll_log();
    }

    /// Tells the commit log how much of the stream to keep, besides what replicas still need.
    fn trim(&mut self) {
        let reserved = self.kept_for_reconnects();
        self.log().set_backlog(self.options.backlog_size, reserved);
    }

    /// This node's own disk means this for the data cores from now on.
    pub fn set_disk(&mut self, disk: Disk) {
        self.disk = disk;
        if let Some(upstream) = self.upstream.as_mut().filter(|_| !self.disk.logs) {
            upstream.forget_disk();
        }
        self.stand();
    }

    /// Tells the data cores how the node stands, if that has changed.
    fn stand(&mut self) {
        let loads = self.upstream.as_ref().is_some_and(Upstream::is_loading);
        self.loads_since = loads.then(|| self.loads_since.unwrap_or(self.now));
        let mut node_state = NodeState {
            log: self.upstream.is_none() && self.is_logging() && !self.disk.loading || self.disk.logs,
            replica: self.upstream.is_some(),
            primary: self.upstream.as_ref().map(|upstream| format!("{}:{}", upstream.host(), upstream.port())),
            handing_over: self.is_handing_over(),
            link_up: self.upstream.as_ref().is_some_and(Upstream::is_up),
            loading: loads || self.disk.loading,
            loading_beside: self.upstream.as_ref().is_some_and(Upstream::is_loading_beside),
            disk: self.disk.clone(),
            followed: self.upstream.is_none() && self.replicas.iter().any(Replica::is_online),
            good_replicas: self.good_replicas(),
            waits: PausedClients::Nobody,
        };
        let until_told = if self.is_settled() { PausedClients::Nobody } else { self.node_state.waits };
        let until_heard_out = if self.is_leaving() { PausedClients::Writers } else { PausedClients::Nobody };
        let until_noticed = if self.loads_unseen() { PausedClients::Everybody } else { PausedClients::Nobody };
        node_state.waits =
            node_state.opens_to(&self.node_state).max(until_told).max(until_heard_out).max(until_noticed);
        if node_state != self.node_state {
            self.log_changes |=
                self.node_state.log && (!node_state.log || node_state.replica != self.node_state.replica);
            self.node_state = node_state.clone();
            self.states_unconfirmed += 1;
            self.actions.push(Action::Stand(node_state));
        }
    }

    /// Returns whether this replica has just begun to load what its primary sent. Most often that is over at once: clients
    /// wait, as in Redis, and are told that it is loading only if it takes longer.
    fn loads_unseen(&self) -> bool {
        self.loads_since.is_some_and(|since| self.now.saturating_sub(since) < limits::LOAD_UNSEEN_NS / 1_000_000)
    }

    /// All data cores go by the node's state that they were told.
    pub fn stood(&mut self) {
        self.states_unconfirmed -= 1;
        if self.is_settled() && std::mem::take(&mut self.log_changes) {
            self.drain_log();
        }
        // Who waited for that may go on.
        self.stand();
        self.advance();
    }

    /// Returns whether the data cores go by what they were told last.
    pub fn is_settled(&self) -> bool {
        self.states_unconfirmed == 0
    }

    /// Does what has become possible.
    fn advance(&mut self) {
        if self.is_settled() {
            self.replace_old_data();
            self.connect_upstream();
            self.begin_snapshot();
        }
        self.begin_file_cut();
    }

    /// Returns whether a snapshot is being made.
    pub fn has_snapshot(&self) -> bool {
        self.snapshot.is_some()
    }

    /// Begins no snapshot until it may again: the data cores make another one.
    pub fn hold_snapshots(&mut self, held: bool) {
        self.held = held;
    }

    /// The regular work, ten times a second.
    pub fn tick(&mut self, now: u64) {
        self.now = now;
        if now.saturating_sub(self.ticked_at) >= 1000 {
            self.ticked_at = now;
            self.tend_replicas();
            self.tend_upstream();
        }
        self.log().tick(now);
        self.poll_log();
        self.feed_replicas();
        self.end_waits();
        self.limit_output();
        self.stand();
        self.advance();
    }

    /// Bytes came over a link.
    pub fn received(&mut self, link: LinkId, bytes: impl Into<Bytes>) {
        let bytes = bytes.into();
        if self.upstream.as_ref().is_some_and(|upstream| upstream.is_link(link)) {
            self.upstream_received(bytes);
        } else if self.replicas.iter().any(|replica| replica.link == link) {
            self.replica_received(link, &bytes);
        }
        self.stand();
    }

    /// A link is closed, by the other side or because it could not be made.
    pub fn closed(&mut self, link: LinkId, reason: &str) {
        if self.upstream.as_ref().is_some_and(|upstream| upstream.is_link(link)) {
            self.upstream_lost(reason);
        } else {
            self.replica_gone(link, reason);
        }
        self.stand();
        self.advance();
    }

    /// So many bytes of what was to be sent over a link have left.
    pub fn sent(&mut self, link: LinkId, count: usize) {
        let Some(replica) = self.replicas.iter_mut().find(|replica| replica.link == link) else { return };
        replica.taken(count, self.now);
        self.proceed();
        self.feed_replicas();
    }
}

const _: () = assert!(limits::PIECES_UNDER_WAY > 1);

#[cfg(test)]
mod tests;
