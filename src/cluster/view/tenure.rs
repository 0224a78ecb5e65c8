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
    /// The current epoch before an election that one of this primary's replicas may have won.
    open_election: Option<u64>,
    /// The shard's former primaries that have not returned since they were replaced.
    predecessors: Vec<NodeId>,
}

impl Tenure {
    /// Returns the tenure for a nodes.conf that has none. Its config epoch still orders the primaries of a shard.
    pub fn unrecorded(config_epoch: u64) -> Tenure {
        Tenure { term: Term::elected(config_epoch), ..Tenure::default() }
    }

    /// Parses `TERM,FILES[,?EPOCH][,PREDECESSOR...]`.
    pub fn parse(text: &str) -> Option<Tenure> {
        let mut fields = text.split(',').peekable();
        let term = fields.next().and_then(Term::parse)?;
        let name = fields.next().unwrap_or_default();
        let files =
            [Files::Stale, Files::Log, Files::Saved].into_iter().find(|it| it.name().eq_ignore_ascii_case(name));
        let open_election = fields.next_if(|field| field.starts_with('?')).map(|field| field[1..].parse());
        let open_election = open_election.transpose().ok()?;
        let predecessors = fields.map(|id| NodeId::parse(id.as_bytes()));
        Some(Tenure { term, files: files?, open_election, predecessors: predecessors.collect::<Option<_>>()? })
    }

    /// Returns the last history that this node began.
    pub fn term(&self) -> Term {
        self.term
    }

    pub fn files(&self) -> Files {
        self.files
    }

    pub fn open_election(&self) -> Option<u64> {
        self.open_election
    }

    pub fn predecessors(&self) -> &[NodeId] {
        &self.predecessors
    }
}

impl View {
    /// Returns the variable for nodes.conf, if this is a primary whose data other nodes may have.
    pub fn tenure_variable(&self) -> Option<String> {
        let Tenure { term, files, open_election, predecessors } = &self.tenure;
        let is_shared = !predecessors.is_empty() || self.nodes.replicas_of(self.me()).next().is_some();
        let election = open_election.iter().map(|epoch| format!(",?{epoch}"));
        let rest = String::from_iter(election.chain(predecessors.iter().map(|id| format!(",{id}"))));
        (self.myself().is_primary() && is_shared).then(|| format!(" {TENURE} {term},{}{rest}", files.name()))
    }

    /// Returns this primary's replicas, its predecessors, and the replicas of both. Any of them may have followed it, or have won an
    /// election, without its knowledge.
    pub fn shard_members(&self) -> impl Iterator<Item = NodeIx> {
        let replicas = |primary: NodeIx| self.nodes.replicas_of(primary).map(|(ix, _)| ix);
        let predecessors = self.tenure.predecessors.iter().filter_map(|id| self.find_peer(*id));
        replicas(self.me()).chain(predecessors).flat_map(move |ix| replicas(ix).chain([ix]))
    }

    /// Records this replica's promotion. Must be called after its epoch is raised, and before its role changes.
    pub fn succeed(&mut self, old: NodeIx) {
        let was_replaced = |ix: NodeIx, node: &Node| {
            node.is_primary() && !self.is_voter(ix) && node.shard_id() == self.myself().shard_id()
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
        let primary = self.shard_of(self.me());
        let members = self.nodes.replicas_of(primary).map(|(ix, _)| ix).chain([primary]);
        let known = members.filter_map(|member| self.position_of(member)?.term());
        self.tenure.term = known.fold(self.tenure.term, Term::max).next();
        self.pending.save |= self.tenure_variable().is_some();
    }

    pub fn record_files(&mut self, files: Files) {
        if std::mem::replace(&mut self.tenure.files, files) != files {
            self.pending.save |= self.tenure_variable().is_some();
        }
    }

    /// Records the current epoch from before this primary could have been replaced, if there has been an election since.
    pub fn record_open_election(&mut self, since: Option<u64>) {
        let open_election = since.filter(|epoch| *epoch < self.epochs().current());
        self.pending.write_later |= std::mem::replace(&mut self.tenure.open_election, open_election) != open_election;
    }

    /// Forgets a predecessor once its header, which has been applied, shows that it has another role.
    pub fn release_predecessor(&mut self, sender: NodeIx, header: &Header) {
        if let Some(index) = self.tenure.predecessors.iter().position(|id| *id == header.sender)
            && (header.replicaof.is_some() || self.is_voter(sender) || header.slots.iter().all(|bits| *bits == 0))
        {
            self.tenure.predecessors.remove(index);
            self.pending.write_later = true;
        }
    }
}
