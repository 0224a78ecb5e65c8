//! Both sides of replication: the stream that this node sends to its replicas, and the link to its own primary.
//!
//! The bus core owns this state machine, which does no I/O. The inputs are link events, results from the data cores and the time
//! (monotonic milliseconds), and the outputs are [`Action`]s. [`Replication`] coordinates the components, each of which owns its
//! state.
//!
//! Start with [`commit`] (orders the writes of all cores), [`replication_ids`] and [`stream`] (the backlog). Then read
//! [`primary`] (replicas, snapshots and WAIT, with [`offset_timeline`]), [`upstream`] (the replica side) and [`report`]
//! (INFO, ROLE).
//!
//! ```text
//! primary:  cores' batches -> commit log -> writers -> replicas
//! replica:  primary -> framer -> router -> apply queue -> cores -> done -> stream -> its own replicas
//! ```
//!
//! Invariants:
//! - A primary's stream is what its cores logged. A replica's stream is an exact copy of its primary's stream, up to the last
//!   applied command. The replica's offset therefore matches its data, unless a write failed to apply ([`divergence`]).
//! - A data core logs writes, for replicas or the AOF, exactly when its [`NodeState`] requires it. Work that depends on a new
//!   state waits until every core has confirmed it.
//! - A replica's pending output is bounded by `client-output-buffer-limit`. The number of windows in flight to the data cores is
//!   bounded by [`limits::PIECES_UNDER_WAY`].
#![warn(missing_docs)]

pub mod apply_queue;
pub mod commit;
pub mod divergence;
pub mod failover;
pub mod framer;
mod invariants;
#[doc(hidden)]
pub mod lineage;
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

use crate::replication_ids::ReplicationIds;
use apply_queue::{Framing, RouteTask};
use bytes::Bytes;
use commit::{CommitLog, SharedLog};
use coreslot_base::ids::{CoreId, Db};
use coreslot_base::limits;
use coreslot_base::lock::lock;
use coreslot_contract::node_state::{Disk, NodeState, PausedClients};
use divergence::Divergence;
use failover::Failover;
use options::Options;
use primary::{FileCut, Replica, ReplicaCommandError, Replicas, Waiters};
use rand_xoshiro::Xoshiro256PlusPlus;
use router::{Router, Window};
use std::sync::{Arc, MutexGuard};
use upstream::Upstream;

/// A connection to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId(pub u64);

/// A side effect that the caller of [`Replication::take_actions`] must perform. Actions must be performed in order.
#[derive(Debug)]
pub enum Action {
    /// Send this state to every data core. Call [`Replication::stood`] once all have confirmed it.
    Stand(NodeState),
    /// Start this snapshot atomically on all cores, and record the cut in the commit log.
    Cut(u64),
    /// Record this stream position in the snapshot file with this number.
    FileCut(u64, Option<SnapshotFacts>),
    /// Cancel this snapshot.
    Abandon(u64),
    /// Request the next part of this snapshot from this core.
    Proceed(CoreId, u64),
    /// Open a link with this ID to this address.
    Connect(LinkId, String, u16),
    /// Send these bytes, and report progress to [`Replication::sent`].
    Send(LinkId, Bytes),
    /// Start sending the replication stream, after the pending output.
    Follow(LinkId),
    /// Start spooling the replication stream to disk, as needed, for a replica whose full sync has begun.
    SpoolStream(LinkId),
    /// Likewise for its snapshot.
    SpoolSnapshot(LinkId),
    /// Read from the snapshot's spool file at this offset and with this length, then call [`Replication::kept_read`].
    ReadKept(LinkId, u64, usize),
    /// Append these bytes to the snapshot's spool file, which serves replicas that need the snapshot's length in advance. Then
    /// call [`Replication::kept`].
    Keep(Bytes),
    /// Delete the snapshot's spool file.
    ForgetKept,
    /// Close the link.
    Close(LinkId),
    /// Read the link's remaining input, close the link, then call [`Replication::closed`].
    HearOut(LinkId),
    /// Pause (`true`) or resume (`false`) reading from the link.
    Pause(LinkId, bool),
    /// From here on, split the link's input into frames and pass them to [`Replication::frame_received`]. The last two fields are
    /// the selected database and the stream bytes that were already received.
    StartFraming(LinkId, Framing, Db, Vec<Bytes>),
    /// Replace the router and the read delay that the link's reader uses.
    Reframe(LinkId, Framing),
    /// Run this task on any data core, then call [`Replication::routed`].
    Route(RouteTask),
    /// Apply [`Options::stall_timeout`] to the link.
    SetStallTimeout(LinkId, Option<u64>),
    /// Delete all keys, then load the spooled snapshot if there is one.
    Empty,
    /// Prepare to receive a snapshot, which is either spooled to a file or loaded as it arrives.
    BeginLoad {
        /// Whether to spool it. Call [`Replication::snapshot_kept`] when the file is complete.
        spooled: bool,
    },
    /// Count the keys, then call [`Replication::counted`].
    CountKeys,
    /// Load or spool this part of the snapshot.
    Load(Bytes),
    /// Replace the data with the complete snapshot, then call [`Replication::loaded`].
    EndLoad,
    /// Discard the partial snapshot.
    AbortLoad,
    /// Restart the AOF, which no longer matches the data: the keys were flushed for a snapshot that will not be loaded.
    RestartLog,
    /// Delete all keys, including on disk, like FLUSHALL.
    FlushAll,
    /// Apply this window on the data cores, then call [`Replication::applied`] with its number.
    Apply(u64, Window),
    /// Pause (`true`) or resume (`false`) client writes.
    HoldWrites(bool),
    /// Become a replica of the node at this address, or a primary if it is `None`.
    Copy(Option<(String, u16)>),
    /// Reply to the WAIT with this ticket. The second field is the number of replicas that acknowledged.
    Waited(u64, usize),
    /// Reply to the WAITAOF with this ticket. The other fields are whether the client's writes are fsynced locally, and how many
    /// replicas have fsynced them.
    WaitedForDisks(u64, bool, usize),
    /// Fsync the AOF up to this offset, then call [`Replication::stream_on_disk`].
    SyncLog(u64),
    /// The commit log has stopped at the cut of the snapshot with this number. Call [`Replication::resume_log`] next.
    AtCut(u64),
}

/// Coordinates a node's commit log, its replicas, the clients blocked in WAIT or WAITAOF, and the link to its primary.
pub struct Replication {
    /// The current configuration.
    options: Options,
    history: ReplicationIds,
    /// The commit log. On a primary, data cores append to it concurrently, so the offset can change whenever the log is unlocked.
    log: SharedLog,
    /// Whether `drain_log` must be called once the data cores confirm the latest state. Set when the cores stop logging, or when
    /// the node's role changes while they are logging.
    needs_drain: bool,
    replicas: Replicas,
    file_cut: FileCut,
    /// Whether new snapshots for replicas are deferred.
    snapshots_held: bool,
    /// Whether a slot migration needs the data cores to log their writes.
    logs_for_slots: bool,
    waiters: Waiters,
    /// Whether this replica adds `HEIR 1` to its ACKs, to report to the primary that it is eligible for failover.
    pub is_heir: bool,
    /// This node's ID, if it is in a group.
    #[doc(hidden)]
    pub member_id: Option<coreslot_contract::topology::NodeId>,
    /// Whether no client can have written yet, because this node's cluster has been down since it started.
    #[doc(hidden)]
    pub has_never_served: bool,
    upstream: Option<Upstream>,
    is_stream_from_valkey: bool,
    /// The primary that INFO and ROLE report during the initial load.
    startup_upstream: Option<Upstream>,
    failover: Option<Failover>,
    divergence: Divergence,
    standby: pacing::Standby,
    /// The state last sent to the data cores.
    node_state: NodeState,
    states_unconfirmed: usize,
    last_link_id: u64,
    /// The persistence state, which is sent to the data cores as part of `node_state`.
    disk: Disk,
    /// When this replica stopped serving its data to load a snapshot.
    loading_since: Option<u64>,
    ticked_at: u64,
    now: u64,
    /// Synchronization statistics.
    pub counters: Counters,
    actions: Vec<Action>,
    header: fn(&SnapshotFacts, bool) -> Vec<u8>,
    router: Arc<Router>,
    /// Whether applying the primary's stream is suspended because slots are moving between data cores.
    halted: bool,
    /// Whether the data is being saved and reloaded. The primary's commands wait meanwhile, because the reload would undo them.
    reloading: bool,
    /// Whether applying the primary's stream is suspended by CLIENT PAUSE.
    clients_paused: bool,
    is_stopping: bool,
    replica_command_error: JudgeReplicaCommand,
}

/// Checks a command from a replica. Returns an error if the command would produce a reply, which the link cannot carry.
pub type JudgeReplicaCommand = Box<dyn Fn(&[&[u8]]) -> Option<ReplicaCommandError>>;

/// The synchronization counters of INFO stats.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counters {
    /// Full resynchronizations.
    pub full: u64,
    /// Accepted partial resynchronizations.
    pub partial_ok: u64,
    /// Rejected partial resynchronizations.
    pub partial_err: u64,
}

/// A snapshot's position in the replication stream.
#[derive(Clone, Debug)]
pub struct SnapshotFacts {
    /// The selected database, or -1 if the stream continues with a SELECT.
    pub db: i64,
    /// The replication ID.
    pub id: String,
    /// The replication offset.
    pub offset: u64,
    /// Whether the data is missing writes from before `offset`.
    pub diverged: bool,
}

impl Counters {
    /// Returns the counters in declaration order.
    pub fn all(self) -> [u64; 3] {
        [self.full, self.partial_ok, self.partial_err]
    }
}

impl Replication {
    /// Creates a primary without replicas. It serves no clients until [`set_disk`](Self::set_disk), which must be called
    /// after [`follow`](Self::follow) and [`resume`](Self::resume). `header` encodes a snapshot's header, in Valkey's format if
    /// its second argument is true.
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
            needs_drain: false,
            replicas: Replicas::default(),
            file_cut: FileCut::None,
            snapshots_held: false,
            logs_for_slots: false,
            waiters: Waiters::default(),
            is_heir: false,
            member_id: None,
            has_never_served: false,
            upstream: None,
            is_stream_from_valkey: false,
            startup_upstream: None,
            failover: None,
            divergence: Divergence::default(),
            standby: pacing::Standby::default(),
            node_state: NodeState::of_start(),
            states_unconfirmed: 0,
            last_link_id: 0,
            loading_since: None,
            disk: NodeState::of_start().disk,
            ticked_at: 0,
            now: 0,
            counters: Counters::default(),
            actions: Vec::new(),
            header,
            router: Arc::new(router),
            halted: false,
            reloading: false,
            clients_paused: false,
            is_stopping: false,
            replica_command_error,
        }
    }

    /// Takes the pending actions.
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

    /// Applies a new configuration.
    pub fn configure(&mut self, options: Options) {
        if std::mem::replace(&mut self.options, options).stall_timeout != self.options.stall_timeout {
            self.apply_stall_timeout();
        }
        self.reframe();
        self.update_backlog();
        self.publish_state();
    }

    fn is_logging(&self) -> bool {
        self.has_backlog() || self.logs_for_slots
    }

    /// Enables or disables write logging for a slot migration.
    pub fn log_for_slots(&mut self, wanted: bool) {
        self.logs_for_slots = wanted;
        self.publish_state();
    }

    /// Returns whether all cores log writes for a slot migration.
    pub fn logs_for_slots(&self) -> bool {
        self.logs_for_slots && self.node_state.log && self.is_settled()
    }

    /// Returns a random ID of 40 hex digits.
    pub fn new_name(&mut self) -> String {
        self.history.random_name()
    }

    /// Returns whether this node is a replica.
    pub fn is_replica(&self) -> bool {
        self.upstream.is_some()
    }

    /// Returns whether the primary that last answered PSYNC is a Valkey server or relays a Valkey server's stream.
    pub fn is_stream_from_valkey(&self) -> bool {
        self.is_stream_from_valkey
    }

    /// Returns whether the data is being replaced by the primary's snapshot.
    pub fn is_loading(&self) -> bool {
        self.upstream.as_ref().is_some_and(|upstream| upstream.is_loading() || upstream.is_loading_beside())
    }

    /// Returns whether the state last sent to the data cores describes this node as a primary with an online replica.
    pub fn is_followed(&self) -> bool {
        self.node_state.followed
    }

    /// Returns whether `id` is the current replication ID.
    pub fn is_history(&self, id: &[u8]) -> bool {
        id.eq_ignore_ascii_case(self.history.id.as_bytes())
    }

    /// Returns the current replication ID.
    #[doc(hidden)]
    pub fn id(&self) -> &str {
        &self.history.id
    }

    /// Returns the ID of the history that the data is in at `offset`. After a failover, a lagging replica gets the new ID first.
    #[doc(hidden)]
    pub fn id_at(&self, offset: u64) -> &str {
        self.history.reached_at(offset)
    }

    /// Makes the histories that this node writes have IDs that end in `label`.
    #[doc(hidden)]
    pub fn label_histories(&mut self, label: String) {
        self.history.set_label(label);
        match self.upstream {
            Some(_) => {}
            None if self.has_backlog() => {
                let id = self.history.new_id();
                self.history.fork(id, self.offset());
                self.disconnect_replicas("the replication ID changed");
            }
            None => {
                self.history.renew();
                self.name_writes();
            }
        }
    }

    /// Sets whether this node is shutting down, and so must not be promoted.
    #[doc(hidden)]
    pub fn set_stopping(&mut self, is_stopping: bool) {
        self.is_stopping = is_stopping;
    }

    /// Returns whether this is a replica that is shutting down.
    #[doc(hidden)]
    pub fn refuses_promotion(&self) -> bool {
        self.is_stopping && self.is_replica()
    }

    /// The replication offset.
    pub fn offset(&self) -> u64 {
        self.log().stream().end()
    }

    /// DEBUG CHANGE-REPL-ID: prevents partial resynchronizations from the current history.
    pub fn change_id(&mut self) {
        self.history.renew();
    }

    /// Allocates an ID for a new connection.
    pub fn new_link(&mut self) -> LinkId {
        self.last_link_id += 1;
        LinkId(self.last_link_id)
    }

    /// Returns whether writes are logged and there are several data cores. If so, the commit log must restore the original order
    /// of the stream commands that those cores apply in parallel.
    pub fn logs_stream(&self) -> bool {
        self.node_state.log && self.router.cores() > 1
    }

    /// Assigns offsets to everything that the cores have logged, without waiting for the missing batches of incomplete rounds.
    pub fn drain_log(&mut self) {
        self.log().drain();
        self.poll_log();
    }

    /// Like `drain_log`, but leaves out a write that only some of its cores have executed.
    #[doc(hidden)]
    pub fn drain_log_for_exit(&mut self) {
        self.log().drain_for_exit();
        self.poll_log();
    }

    /// Handles the snapshot cut at which the commit log has stopped, if any.
    pub fn poll_log(&mut self) {
        let Some(number) = self.log().take_cut() else { return };
        self.cut_reached(number);
        self.actions.push(Action::AtCut(number));
    }

    /// Lets the commit log continue after [`Action::AtCut`].
    pub fn resume_log(&mut self) {
        self.log().resume();
        self.poll_log();
    }

    /// Sets how much of the stream the commit log retains beyond the replicas' pending output.
    fn update_backlog(&mut self) {
        let reserved = self.replicas.reserved_offset(&self.options, self.now, &self.log);
        self.log().set_backlog(self.options.backlog_size, reserved);
    }

    /// Sets the persistence state, and sends any change to the data cores.
    pub fn set_disk(&mut self, disk: Disk) {
        self.disk = disk;
        if let Some(upstream) = self.upstream.as_mut().filter(|_| !self.disk.logs) {
            upstream.reset_disk_ack();
        }
        self.publish_state();
    }

    /// Sends the node state to the data cores if it has changed.
    fn publish_state(&mut self) {
        let loads = self.upstream.as_ref().is_some_and(Upstream::is_loading);
        self.loading_since = loads.then(|| self.loading_since.unwrap_or(self.now));
        let mut node_state = NodeState {
            log: self.upstream.is_none() && self.is_logging() && !self.disk.loading || self.disk.logs,
            replica: self.upstream.is_some(),
            primary: self.upstream.as_ref().map(|upstream| format!("{}:{}", upstream.host(), upstream.port())),
            handing_over: self.is_handing_over(),
            link_up: self.upstream.as_ref().is_some_and(Upstream::is_up),
            relays_valkey: self.is_stream_from_valkey && self.upstream().is_some(),
            loading: loads || self.disk.loading,
            loading_beside: self.upstream.as_ref().is_some_and(Upstream::is_loading_beside),
            disk: self.disk.clone(),
            followed: self.upstream.is_none() && self.replicas.iter().any(Replica::is_online),
            good_replicas: self.replicas.count_good(&self.options, self.now),
            waits: PausedClients::Nobody,
        };
        let unconfirmed = if self.is_settled() { PausedClients::Nobody } else { self.node_state.waits };
        let may_lead_soon = self.is_leaving() || self.awaits_failover_outcome();
        let promotion = if may_lead_soon { PausedClients::Writers } else { PausedClients::Nobody };
        let loading_grace = if self.is_in_loading_grace() { PausedClients::Everybody } else { PausedClients::Nobody };
        node_state.waits = node_state.opens_to(&self.node_state).max(unconfirmed).max(promotion).max(loading_grace);
        if node_state != self.node_state {
            self.needs_drain |=
                self.node_state.log && (!node_state.log || node_state.replica != self.node_state.replica);
            self.node_state = node_state.clone();
            self.states_unconfirmed += 1;
            self.actions.push(Action::Stand(node_state));
        }
    }

    /// Returns whether this replica has just started loading a snapshot. Most loads are short, so clients are paused at first,
    /// as in Redis, and receive -LOADING only if the load takes longer.
    fn is_in_loading_grace(&self) -> bool {
        self.loading_since.is_some_and(|since| self.now.saturating_sub(since) < limits::LOAD_UNSEEN_NS / 1_000_000)
    }

    /// Records that every data core has confirmed an [`Action::Stand`].
    pub fn stood(&mut self) {
        self.states_unconfirmed -= 1;
        if self.is_settled() && std::mem::take(&mut self.needs_drain) {
            self.drain_log();
        }
        // Resume the clients that were paused for the transition.
        self.publish_state();
        self.advance();
    }

    /// Returns whether every data core has confirmed the latest state.
    pub fn is_settled(&self) -> bool {
        self.states_unconfirmed == 0
    }

    /// Starts the deferred work whose preconditions now hold.
    #[doc(hidden)]
    pub fn advance(&mut self) {
        if self.is_settled() {
            self.flush_for_spooled_snapshot();
            self.connect_upstream();
            self.begin_snapshot();
        }
        self.begin_file_cut();
    }

    /// Returns whether a snapshot for replicas is being produced or transferred.
    pub fn has_snapshot(&self) -> bool {
        self.snapshot_number().is_some()
    }

    /// Defers snapshots for replicas while the data cores produce another snapshot.
    pub fn hold_snapshots(&mut self, held: bool) {
        self.snapshots_held = held;
    }

    /// Runs the periodic tasks. Called ten times a second.
    pub fn tick(&mut self, now: u64) {
        self.now = now;
        self.replicas.tick(now);
        self.upstream.iter_mut().for_each(|upstream| upstream.tick(now));
        if now.saturating_sub(self.ticked_at) >= 1000 {
            self.ticked_at = now;
            self.replicas_cron();
            self.upstream_cron();
        }
        self.record_use(self.is_replica() && !self.replicas.is_empty());
        self.log().tick(now);
        self.poll_log();
        self.feed_replicas();
        self.poll_waiters();
        self.enforce_output_limits();
        self.replicas.sample_offset(self.offset(), now);
        self.publish_state();
        self.advance();
    }

    /// Updates the time between ticks. Must precede a command with a timeout, which would otherwise count from the last tick.
    #[doc(hidden)]
    pub fn set_time(&mut self, now: u64) {
        self.now = now;
    }

    /// Handles input from a link.
    pub fn received(&mut self, link: LinkId, bytes: impl Into<Bytes>) {
        let bytes = bytes.into();
        if self.upstream.as_ref().is_some_and(|upstream| upstream.is_link(link)) {
            self.upstream_received(bytes);
        } else {
            self.replica_received(link, &bytes);
        }
        self.publish_state();
    }

    /// Handles a link that the peer closed, or that failed to connect.
    pub fn closed(&mut self, link: LinkId, reason: &str) {
        if self.upstream.as_ref().is_some_and(|upstream| upstream.is_link(link)) {
            self.upstream_lost(reason);
        } else {
            self.remove_replica(link, reason);
        }
        self.publish_state();
        self.advance();
    }
}

const _: () = assert!(limits::PIECES_UNDER_WAY > 1);

#[cfg(test)]
mod tests;
