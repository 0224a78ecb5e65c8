//! The position of the data that this node has in memory, and the positions that its peers report.
//!
//! **Invariant:** a node reports an offset only for data of its current shard, and 0 otherwise. Redis, Valkey and earlier releases
//! therefore rank it correctly too.

use super::tenure::Files;
use crate::nodes::NodeIx;
use crate::now::Now;
use crate::position::{Label, Position, Report, ShardHash, Term};
use crate::view::View;
use crate::wire::{Body, GossipKind, Header};
use coreslot_contract::topology::NodeId;

/// What the driver reports in addition to [`Replication`](crate::Replication).
#[derive(Clone, Copy, Debug, Default)]
pub struct DataStatus<'a> {
    /// The ID of the history that the replication offset counts.
    pub replication_id: &'a str,
    /// Whether the node is starting, or is receiving or loading its primary's snapshot.
    pub is_loading: bool,
    /// Whether the node is shutting down.
    pub is_stopping: bool,
    /// What the node would have after a restart, once it has started.
    pub files: Option<Files>,
}

/// The data that a node loaded at startup.
#[derive(Clone, Copy, Debug)]
pub enum Loaded<'a> {
    /// No key and no position.
    Nothing,
    /// A snapshot with this replication ID and offset, which are empty and 0 if it has none.
    Snapshot(&'a str, u64),
    /// An AOF that reaches at least this offset. `None` if it is known to have all writes that the node acknowledged.
    Log(Option<u64>),
}

#[derive(Debug, Default)]
pub struct Dataset {
    /// The label of the current replication ID.
    label: Option<Label>,
    /// The shard in which this node last wrote, replicated or loaded data.
    shard: Option<ShardHash>,
    /// The shard that nodes.conf named at startup. The node can be moved to another one while it loads its files.
    startup_shard: Option<ShardHash>,
    /// The term and offset of the files, until this node writes or replicates.
    loaded: Option<(Option<Term>, u64)>,
    /// When this replica's last stream was current: the time of the last report of its link, and the link's silence until then.
    last_contact: Option<(Now, u64)>,
    /// See [`Report::is_whole`].
    is_whole: bool,
    is_loading: bool,
    is_stopping: bool,
}

impl Dataset {
    pub fn is_stopping(&self) -> bool {
        self.is_stopping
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
        self.dataset.is_loading = status.is_loading;
        self.dataset.is_stopping = status.is_stopping;
        status.files.into_iter().for_each(|files| self.record_files(files));
    }

    /// Notes where the data comes from, after a change to the replication state.
    pub fn track_dataset(&mut self) {
        let is_replaced = self.has_stream() || self.replication.data_missing;
        self.dataset.is_whole &= !is_replaced;
        if is_replaced || self.is_leading() {
            self.dataset.shard = Some(self.shard_hash());
            self.dataset.loaded = None;
            self.dataset.last_contact =
                self.own.clock.zip(self.replication.primary_silent_ms.filter(|_| self.has_stream()));
        }
    }

    /// Returns the time since this replica last heard from a primary, which may have been replaced since.
    pub fn data_age_ms(&self) -> Option<u64> {
        let (at, silent_ms) = self.dataset.last_contact?;
        Some(self.own.clock?.since(at) + silent_ms)
    }

    /// Sets the shard that nodes.conf names.
    pub fn restore_shard(&mut self, shard: NodeId) {
        self.set_shard(shard);
        self.dataset.startup_shard = Some(self.shard_hash());
    }

    /// Records the data that was loaded at startup, and returns its position.
    pub fn set_loaded(&mut self, loaded: Loaded<'_>) -> Option<Position> {
        let shard = self.dataset.startup_shard.unwrap_or(self.shard_hash());
        self.dataset.shard = Some(shard);
        self.dataset.is_whole = self.has_own_log(loaded);
        self.dataset.is_loading = true;
        self.dataset.loaded = match loaded {
            Loaded::Nothing => None,
            Loaded::Log(offset) if self.dataset.is_whole => Some((Some(self.tenure.term()), offset.unwrap_or(0))),
            Loaded::Log(_) => Some((None, 0)),
            Loaded::Snapshot(id, offset) => match Label::parse(id) {
                Some(label) if label.shard != shard => Some((None, 0)),
                Some(label) => Some((Some(label.term), offset)),
                // A primary without a backlog saves no replication ID.
                None => Some(((self.tenure.files() == Files::Saved).then_some(self.tenure.term()), offset)),
            },
        };
        self.dataset.loaded.map(|(term, offset)| Position::new(self.shard_of(self.me()), term, offset))
    }

    /// Ends the wait for the shard that follows [`set_loaded`](Self::set_loaded).
    pub fn end_startup(&mut self) {
        self.begin_term();
        self.dataset.is_loading = false;
    }

    /// Returns whether `loaded` is the AOF to which this node was appending as a primary when it stopped.
    pub fn has_own_log(&self, loaded: Loaded<'_>) -> bool {
        matches!(loaded, Loaded::Log(_)) && self.tenure.files() != Files::Stale
    }

    fn is_leading(&self) -> bool {
        self.myself().is_primary() && !self.dataset.is_loading
    }

    /// Returns the term and offset of this node's data, if that belongs to its shard.
    fn own_data(&self) -> Option<(Option<Term>, u64)> {
        let Dataset { label, shard, loaded, .. } = self.dataset;
        if self.is_leading() {
            return Some((Some(self.tenure.term()), self.replication.offset));
        }
        let current = self.shard_hash();
        if loaded.is_some() {
            return loaded.filter(|_| shard == Some(current));
        }
        let is_of_shard = self.has_stream() || label.map(|label| label.shard).or(shard) == Some(current);
        let term = label.filter(|label| label.shard == current).map(|label| label.term);
        (is_of_shard && !self.replication.data_missing).then_some((term, self.replication.offset))
    }

    /// Returns the offset for this node's packets.
    pub fn reported_offset(&self) -> u64 {
        self.own_data().map_or(0, |(_, offset)| offset)
    }

    pub fn report(&self) -> Report {
        let term = self.own_data().and_then(|(term, _)| term);
        Report { term, is_loading: self.dataset.is_loading, is_whole: self.dataset.is_whole && term.is_some() }
    }

    pub fn position(&self) -> Option<Position> {
        self.own_data().map(|(term, offset)| Position::new(self.shard_of(self.me()), term, offset))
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
        Position::new(self.shard_of(node), self.nodes[node].report.and_then(|report| report.term), offset)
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
