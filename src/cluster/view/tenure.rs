//! What nodes.conf records about this node's time as a primary, so that it can judge its files after a restart.

use crate::nodes::{Node, NodeIx};
use crate::position::Term;
use crate::view::View;
use crate::wire::Header;
use coreslot_contract::topology::NodeId;

/// The name of the variable.
pub const TENURE: &str = "tenure";

/// What a primary would have after a restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Files {
    /// At most a snapshot, of any age.
    Stale,
    /// An AOF, which can lack only the latest writes. This is assumed if nodes.conf says nothing.
    #[default]
    Log,
    /// Everything, because it has saved for a shutdown.
    Saved,
}

impl Files {
    fn name(self) -> &'static str {
        match self {
            Files::Stale => "stale",
            Files::Log => "aof",
            Files::Saved => "saved",
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tenure {
    term: Term,
    files: Files,
    /// The shard's former primaries that have not returned since they were replaced.
    predecessors: Vec<NodeId>,
}

impl Tenure {
    /// Returns the tenure for a nodes.conf that has none. Its config epoch still orders the primaries of a shard.
    pub fn unrecorded(config_epoch: u64) -> Tenure {
        Tenure { term: Term::elected(config_epoch), ..Tenure::default() }
    }

    /// Parses `TERM,FILES[,PREDECESSOR...]`. Skips the `?EPOCH` that 0.4 can write after the files.
    pub fn parse(text: &str) -> Option<Tenure> {
        let mut fields = text.split(',').peekable();
        let term = fields.next().and_then(Term::parse)?;
        let name = fields.next().unwrap_or_default();
        let files =
            [Files::Stale, Files::Log, Files::Saved].into_iter().find(|it| it.name().eq_ignore_ascii_case(name));
        fields.next_if(|field| field.strip_prefix('?').is_some_and(|epoch| epoch.parse::<u64>().is_ok()));
        let predecessors = fields.map(|id| NodeId::parse(id.as_bytes()));
        Some(Tenure { term, files: files?, predecessors: predecessors.collect::<Option<_>>()? })
    }

    /// Returns the last history that this node began.
    pub fn term(&self) -> Term {
        self.term
    }

    pub fn files(&self) -> Files {
        self.files
    }

    pub fn predecessors(&self) -> &[NodeId] {
        &self.predecessors
    }
}

impl View {
    /// Returns the variable for nodes.conf, if this is a primary whose data other nodes may have.
    pub fn tenure_variable(&self) -> Option<String> {
        let Tenure { term, files, predecessors } = &self.tenure;
        let is_shared = !predecessors.is_empty() || self.nodes.replicas_of(self.me()).next().is_some();
        let rest = String::from_iter(predecessors.iter().map(|id| format!(",{id}")));
        (self.myself().is_primary() && is_shared).then(|| format!(" {TENURE} {term},{}{rest}", files.name()))
    }

    /// Returns the shard's other replicas, this primary's predecessors, and the replicas of both. Any of them may have followed the
    /// primary, or have won an election, without this node's knowledge.
    /// In a group, these are the copies on the roster instead.
    pub fn shard_members(&self) -> impl Iterator<Item = NodeIx> {
        let primary = self.myself().replicaof().unwrap_or(self.me());
        let predecessors = self.tenure.predecessors.iter().filter(move |_| primary == self.me());
        let known =
            self.nodes.replicas_of(primary).map(|(ix, _)| ix).chain(predecessors.filter_map(|id| self.find_peer(*id)));
        let known = known.filter(|_| !self.is_group()).flat_map(|ix| self.with_replicas(ix));
        let listed = self.roster().into_iter().flat_map(|roster| self.nodes.listed(roster));
        known.chain(listed.filter(|ix| self.may_stand(*ix))).filter(move |ix| *ix != self.me() && *ix != primary)
    }

    pub fn with_replicas(&self, node: NodeIx) -> impl Iterator<Item = NodeIx> {
        self.nodes.replicas_of(node).map(|(ix, _)| ix).chain([node])
    }

    /// Records this replica's promotion. Must be called after its epoch is raised, and before its role changes.
    pub fn succeed(&mut self, old: NodeIx) {
        let was_replaced = |ix: NodeIx, node: &Node| {
            node.is_primary() && !self.leads(ix) && node.shard_id() == self.myself().shard_id()
        };
        let predecessors = self.nodes.iter().filter(|(ix, node)| *ix == old || was_replaced(*ix, node));
        self.tenure.predecessors = predecessors.map(|(_, node)| node.id).collect();
        self.begin_term_in_epoch();
    }

    /// Begins a history that also follows those of all winners in lower epochs than this node's.
    pub fn begin_term_in_epoch(&mut self) {
        self.begin_term();
        self.tenure.term = self.tenure.term.max(Term::elected(self.myself().config_epoch()));
    }

    /// Begins a history that follows all those of the shard that this node knows.
    pub fn begin_term(&mut self) {
        let known = self.with_replicas(self.shard_of(self.me())).filter_map(|member| self.position_of(member)?.term);
        self.tenure.term = known.fold(self.tenure.term, Term::max).next();
        // The voters need the term to tell whether a replica is in sync.
        let is_shared = self.tenure_variable().is_some();
        self.pending.save |= is_shared;
        self.pending.announce |= is_shared;
    }

    pub fn record_files(&mut self, files: Files) {
        if std::mem::replace(&mut self.tenure.files, files) != files {
            self.pending.save |= self.tenure_variable().is_some();
        }
    }

    /// Forgets a predecessor once its header, which has been applied, shows that it has another role. A replica that turns out to
    /// have won an election, or to follow such a winner, counts as a predecessor for as long as that claim is not settled.
    pub fn track_predecessor(&mut self, sender: NodeIx, header: &Header, was_my_replica: bool) {
        let was_predecessor = self.tenure.predecessors.contains(&header.sender);
        let claimant = || header.replicaof.map_or(Some(sender), |id| self.nodes.find(id));
        let is_rival = || !claimant().is_some_and(|ix| self.leads(ix)) && header.slots.iter().any(|bits| *bits != 0);
        let is_predecessor = (was_predecessor || was_my_replica) && is_rival();
        if is_predecessor != was_predecessor {
            self.tenure.predecessors.retain(|id| *id != header.sender);
            self.tenure.predecessors.extend(is_predecessor.then_some(header.sender));
            self.pending.write_later = true;
        }
    }
}
