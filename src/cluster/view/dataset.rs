//! The position of the data that this node has in memory, and the positions that its peers report.
//!
//! **Invariant:** a node reports an offset only for data of its current shard, and 0 otherwise. Redis, Valkey and earlier releases
//! therefore rank it correctly too.

use super::tenure::Files;
use crate::nodes::NodeIx;
use crate::now::Now;
use crate::position::{Label, LastWrite, Position, Report, ShardHash, Term, Writes};
use crate::view::View;
use crate::wire::{Body, GossipKind, Header};
use coreslot_contract::topology::NodeId;

/// The variable of nodes.conf for a Unix time, in ms, at which this node had its shard's latest data.
pub const SYNCED: &str = "synced";

/// What the driver reports in addition to [`Replication`](crate::Replication).
#[derive(Clone, Copy, Debug, Default)]
pub struct DataStatus<'a> {
    /// The ID of the history that the replication offset counts.
    pub replication_id: &'a str,
    /// The last write in the data, if there was any.
    pub last_write: Option<LastWrite>,
    /// Whether the node is starting, or is loading a whole snapshot of its primary.
    pub is_loading: bool,
    /// Whether its primary's snapshot may be on its way.
    pub is_syncing: bool,
    /// Whether the node is shutting down.
    pub is_stopping: bool,
    /// What the node would have after a restart, once it has started.
    pub files: Option<Files>,
}

/// The files that a node loaded at startup.
#[derive(Clone, Copy, Debug, Default)]
pub struct Loaded<'a> {
    /// Whether it is an AOF.
    pub is_log: bool,
    /// The replication ID, which may be empty, and the offset, if the file records one.
    pub stream: Option<(&'a str, u64)>,
    /// When a snapshot was taken, in Unix ms.
    pub saved_at: Option<u64>,
    /// Whether it is a snapshot that a full sync left behind on a node without persistence.
    pub is_leftover: bool,
}

#[derive(Debug, Default)]
pub struct Dataset {
    /// `cluster-startup-wait`, unless it is derived from the node timeout.
    pub startup_wait_ms: Option<u64>,
    /// The label of the current replication ID.
    label: Option<Label>,
    /// `None` if the driver reports no writes.
    writes: Option<Writes>,
    /// The shard in which this node last wrote, replicated or loaded data.
    shard: Option<ShardHash>,
    /// The shard that nodes.conf named at startup. The node can be moved to another one while it loads its files.
    startup_shard: Option<ShardHash>,
    /// The position of the files, until this node writes or replicates, and whether a replica may report it.
    loaded: Option<(Position, bool)>,
    /// A time, and the age of the data at that time.
    age: Option<(Now, u64)>,
    /// The value of [`SYNCED`].
    synced_at: Option<u64>,
    /// Whether this process has served or replicated.
    has_been_current: bool,
    is_loading: bool,
    is_stopping: bool,
}

impl Dataset {
    pub fn is_stopping(&self) -> bool {
        self.is_stopping
    }

    pub fn has_been_current(&self) -> bool {
        self.has_been_current
    }
}

impl View {
    fn shard_hash(&self) -> ShardHash {
        ShardHash::of(self.myself().shard_id())
    }

    /// Returns the primary of the shard of `node`. A replica may still be listed under a primary that has been demoted.
    pub fn shard_of(&self, node: NodeIx) -> NodeIx {
        let upstream = |node: NodeIx| self.nodes[node].replicaof().unwrap_or(node);
        upstream(upstream(node))
    }

    /// Returns the label for the replication IDs of this primary.
    pub fn label(&self) -> Option<Label> {
        self.myself().is_primary().then(|| Label { shard: self.shard_hash(), term: self.tenure.term() })
    }

    pub fn set_data_status(&mut self, status: DataStatus<'_>) {
        self.dataset.label = Label::parse(status.replication_id);
        self.dataset.writes = Some(status.last_write.map_or(Writes::None, Writes::Last));
        // A snapshot can still complete after its sender has restarted with less data. That of a failed primary never will.
        self.dataset.is_loading = status.is_loading || status.is_syncing && !self.is_fenced();
        self.dataset.is_stopping = status.is_stopping;
        status.files.into_iter().for_each(|files| self.record_files(files));
    }

    /// Notes where the data comes from, after a change to the replication state.
    pub fn track_dataset(&mut self) {
        if self.has_stream() || self.replication.data_missing || self.is_leading() {
            self.dataset.shard = Some(self.shard_hash());
            self.dataset.loaded = None;
        }
        let Some(now) = self.own.clock else { return };
        let is_serving = self.is_leading() && self.state.down().is_none();
        if let Some(age_ms) =
            if self.has_stream() { self.replication.primary_silent_ms } else { is_serving.then_some(0) }
        {
            self.dataset.age = Some((now, age_ms));
            self.dataset.has_been_current = true;
        }
        self.record_data_age(now);
    }

    /// Returns `cluster-startup-wait` if it is set, and this node has neither served nor replicated yet.
    pub fn startup_wait_ms(&self) -> Option<u64> {
        self.dataset.startup_wait_ms.filter(|_| !self.dataset.has_been_current)
    }

    /// Returns how long a member must be down to be given up.
    pub fn patience_ms(&self) -> u64 {
        self.startup_wait_ms().unwrap_or(self.options().node_timeout_ms)
    }

    /// Returns the time since this node last served or heard from a primary, which may have been replaced since.
    pub fn data_age_ms(&self) -> Option<u64> {
        let (at, age_ms) = self.dataset.age?;
        Some(self.own.clock?.since(at).saturating_add(age_ms))
    }

    /// Keeps nodes.conf recent enough to tell the age of the data after a crash.
    fn record_data_age(&mut self, now: Now) {
        let is_shared = self.myself().is_replica() || self.shard_members().next().is_some();
        let Some((age_ms, max_ms)) = self.data_age_ms().zip(self.options().max_data_age_ms()).filter(|_| is_shared)
        else {
            return;
        };
        let synced_at = now.unix_ms.saturating_sub(age_ms);
        if self.dataset.synced_at.is_none_or(|saved| saved.abs_diff(synced_at) > max_ms / 4) {
            self.dataset.synced_at = Some(synced_at);
            self.pending.write = true;
        }
    }

    pub fn synced_variable(&self) -> Option<String> {
        self.dataset.synced_at.map(|unix_ms| format!(" {SYNCED} {unix_ms}"))
    }

    /// Sets what nodes.conf says about the data.
    pub fn restore_dataset(&mut self, shard: NodeId, synced_at: Option<u64>) {
        self.set_shard(shard);
        self.dataset.startup_shard = Some(self.shard_hash());
        self.dataset.synced_at = synced_at;
    }

    /// Records the files that were loaded at startup. Returns whether they have all that this node wrote as a primary.
    pub fn set_loaded(&mut self, loaded: Loaded<'_>, now: Now) -> bool {
        let shard = self.dataset.startup_shard.unwrap_or(self.shard_hash());
        let mut writes = self.writes_in(shard);
        let last = if let Some(Writes::Last(last)) = self.dataset.writes { last } else { LastWrite::default() };
        let label = loaded.stream.and_then(|(id, _)| Label::parse(id));
        let origin = label.map(|label| label.shard).or(last.shard);
        if let Writes::Last(last) = &mut writes
            && origin != Some(shard)
        {
            last.term = Some(Term::FOREIGN);
        }
        let is_complete = match self.tenure.files() {
            Files::Stale => false,
            Files::Log => loaded.is_log,
            Files::Saved => loaded.is_log || loaded.stream.is_some() || writes != Writes::None,
        };
        let is_of_shard = origin.is_none_or(|origin| origin == shard);
        let term = label.map(|label| label.term).or(is_complete.then_some(self.tenure.term())).or(last.term);
        let offset = loaded.stream.map_or(last.end(), |(_, offset)| offset);
        let position =
            if is_of_shard { Position { term, offset, writes } } else { Position { term: None, offset: 0, writes } };
        let is_copy = is_of_shard && !loaded.is_leftover;
        self.dataset.loaded = Some((position, is_copy));
        self.dataset.shard = Some(shard);
        self.dataset.is_loading = true;
        // A snapshot with neither a label nor an offset comes from elsewhere, so nodes.conf does not tell its age.
        let is_dated = origin.is_some() || loaded.stream.is_some() || loaded.is_log && writes != Writes::None;
        let synced_at = self.dataset.synced_at.filter(|_| is_copy && is_dated);
        self.dataset.age = synced_at.map(|at| (now, now.unix_ms.saturating_sub(at.min(loaded.saved_at.unwrap_or(at)))));
        if !is_complete {
            // An AOF that this startup has created must not be trusted after another restart.
            self.record_files(Files::Stale);
        }
        is_complete
    }

    /// Ends the wait for the shard that follows [`set_loaded`](Self::set_loaded).
    pub fn end_startup(&mut self) {
        self.begin_term();
        self.dataset.is_loading = false;
    }

    fn is_leading(&self) -> bool {
        self.myself().is_primary() && !self.dataset.is_loading
    }

    /// Returns the writes. Their term says nothing about another shard.
    fn writes_in(&self, shard: ShardHash) -> Writes {
        match self.dataset.writes.unwrap_or(Writes::Unreported) {
            Writes::Last(last) if last.shard != Some(shard) => Writes::Last(LastWrite { term: None, ..last }),
            writes => writes,
        }
    }

    /// Returns the position of this node's data, if that belongs to its shard.
    pub fn position(&self) -> Option<Position> {
        let Dataset { label, shard, loaded, .. } = self.dataset;
        let (current, offset) = (self.shard_hash(), self.replication.offset);
        let writes = self.writes_in(current);
        if self.is_leading() {
            return Some(Position { term: Some(self.tenure.term()), offset, writes });
        }
        if let Some((position, is_reported)) = loaded {
            return (shard == Some(current) && (is_reported || self.myself().is_primary())).then_some(position);
        }
        let is_of_shard = self.has_stream() || label.map(|label| label.shard).or(shard) == Some(current);
        let term = label.filter(|label| label.shard == current).map(|label| label.term);
        (is_of_shard && !self.replication.data_missing).then_some(Position { term, offset, writes })
    }

    /// Returns whether this node cannot tell yet what data it will have, or is about to restart with it.
    pub fn is_position_pending(&self) -> bool {
        let has_files = self.myself().is_primary() && self.dataset.loaded.is_some();
        self.dataset.is_loading && !has_files || self.dataset.is_stopping
    }

    /// Returns the offset for this node's packets.
    pub fn reported_offset(&self) -> u64 {
        self.position().map_or(0, |position| position.offset)
    }

    pub fn report(&self) -> Report {
        let term = self.position().and_then(|position| position.term);
        Report { term, is_loading: self.dataset.is_loading, takes_polls: true }
    }

    /// Returns the position in the last packet of `node`, which may be this node.
    pub fn position_of(&self, node: NodeIx) -> Option<Position> {
        match node == self.me() {
            true => self.position(),
            false => Some(self.position_at(node, self.nodes[node].replication_offset)),
        }
    }

    /// Returns the position that an `offset` from the peer `node` stands for.
    pub fn position_at(&self, node: NodeIx, offset: u64) -> Position {
        Position::in_stream(self.nodes[node].report.and_then(|report| report.term), offset)
    }

    pub fn report_received(&mut self, sender: NodeIx, header: &Header, body: &Body) {
        let report = Report::decode(header.stamp());
        if carries_report(body) && (report.is_some() || header.stamp() == 0) {
            self.nodes[sender].report = report;
        }
    }
}

pub fn carries_report(body: &Body) -> bool {
    matches!(body, Body::Gossip { kind: GossipKind::Pong, .. } | Body::AuthRequest)
}
