//! The facts by which a loss is judged: each write, the nodes that have had a copy of it, and what has happened to those nodes.
//!
//! A write appends a unique token to a string, so its copies can be found in streams, stores and files alike.

use super::claims;
use super::setup::{MAX_NODES, Tag, deployment, host_of};
use crate::kernel;
use crate::kernel::disk::{Health, View};
use crate::nodes::fleet::Node;
use crate::nodes::oracle;
use coreslot::contract::audit::{Event, Occasion};
use coreslot::data::types::value::Value;
use std::collections::BTreeSet;
use std::sync::{LazyLock, Mutex, MutexGuard};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    Kill,
    Power,
    /// SIGTERM or `SHUTDOWN`.
    Clean,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    Down(Stop),
    Paused,
    /// The bus does not reach the majority.
    Partitioned,
    BusStalled,
    StreamStalled,
    Disk(Health),
}

pub struct Incident {
    pub node: Node,
    pub trouble: Trouble,
    pub start: u64,
    pub end: u64,
    pub was_replica: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    Client,
    Replication,
    /// An atomic slot migration.
    Import,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    /// In the node's memory, or in the files that it will load.
    Held,
    /// Missing from the node's files when it stopped in this incident.
    Erased(usize),
    /// Replaced by a full sync at this time.
    Discarded(u64),
}

#[derive(Clone, Copy)]
pub struct Custody {
    pub since: u64,
    pub origin: Origin,
    pub fate: Fate,
    /// Whether the node was in the neighbor's shard when it last received the write.
    pub is_with_neighbor: bool,
}

pub struct Write {
    pub tag: Tag,
    pub node: Node,
    pub sent: u64,
    pub is_acknowledged: bool,
    /// Whether it is from before the scenario, and was replicated and saved as far as the setup allows.
    pub is_old: bool,
    pub copies: [Option<Custody>; MAX_NODES],
}

/// A node has begun to lead.
pub struct Takeover {
    pub node: Node,
    pub time: u64,
    /// If false, it has restarted as a primary.
    pub is_election: bool,
    pub role: claims::Role,
}

#[derive(Default)]
pub struct Ledger {
    pub writes: Vec<Write>,
    pub incidents: Vec<Incident>,
    pub takeovers: Vec<Takeover>,
    /// When each election was won. The takeover is later if the winner stops before it has announced that.
    pub promotions: Vec<(Node, u64)>,
    /// Whether keys move with `MIGRATE`, which is a client of its target.
    pub moves_keys: bool,
    /// The nodes that have not led since they stopped.
    restarted: BTreeSet<Node>,
}

pub fn lock() -> MutexGuard<'static, Ledger> {
    static LEDGER: LazyLock<Mutex<Ledger>> = LazyLock::new(Mutex::default);
    LEDGER.try_lock().expect("the ledger is not held during a system call")
}

pub fn token(write: usize) -> String {
    format!("<w{write}>")
}

/// Returns the writes whose tokens are in `bytes`.
pub fn tokens(bytes: &[u8]) -> impl Iterator<Item = usize> {
    memchr::memchr_iter(b'<', bytes).filter_map(|at| {
        let rest = &bytes[at + 1..];
        let end = rest.iter().position(|it| *it == b'>')?;
        str::from_utf8(rest[..end].strip_prefix(b"w")?).ok()?.parse().ok()
    })
}

/// Returns the writes in the files that a node would load.
pub fn saved(node: Node, view: View) -> BTreeSet<usize> {
    let host = host_of(node);
    let names = if deployment().setup.has_aof() { oracle::aof_names(host, view) } else { vec!["dump.rdb".into()] };
    let files: Vec<_> = names.iter().filter_map(|name| oracle::read_file(host, view, name, 0)).collect();
    files.iter().flat_map(|(_, bytes)| tokens(bytes)).collect()
}

impl Ledger {
    /// Records a write that is about to be sent to `node`, and returns its number.
    pub fn add(&mut self, node: Node, tag: Tag) -> usize {
        self.writes.push(Write {
            tag,
            node,
            sent: kernel::now(),
            is_acknowledged: false,
            is_old: false,
            copies: [None; _],
        });
        self.writes.len() - 1
    }

    pub fn open(&mut self, node: Node, trouble: Trouble) -> usize {
        trace!("=== node{node} is {trouble:?}");
        let was_replica = claims::role(node).is_replica;
        self.incidents.push(Incident { node, trouble, start: kernel::now(), end: u64::MAX / 2, was_replica });
        self.incidents.len() - 1
    }

    pub fn close(&mut self, incident: usize) {
        let incident = &mut self.incidents[incident];
        trace!("=== node{} is no longer {:?}", incident.node, incident.trouble);
        incident.end = kernel::now();
    }

    pub fn had_full_disk(&self, node: Node, since: u64) -> bool {
        let is_full = |it: &Incident| matches!(it.trouble, Trouble::Disk(Health::Full { .. }));
        self.incidents.iter().any(|it| it.node == node && it.end >= since && is_full(it))
    }

    /// Records a node's exit, and returns the incident. `asked` is when its shutdown began.
    pub fn stop(&mut self, node: Node, stop: Stop, asked: Option<u64>) -> usize {
        let incident = self.open(node, Trouble::Down(stop));
        let saved = saved(node, View::Cached);
        self.restarted.insert(node);
        self.keep_only(node, &saved, Fate::Erased(incident));
        // A stopping replica need not save what still arrives, but must then not count as a copy.
        let promises_to_save = stop == Stop::Clean && deployment().setup.persistence != super::setup::Persistence::None;
        for write in self.writes.iter_mut().filter(|_| promises_to_save) {
            write.copies[node].take_if(|it| {
                it.fate == Fate::Erased(incident) && it.origin == Origin::Replication && Some(it.since) > asked
            });
        }
        incident
    }

    pub fn observe(&mut self, node: Node, event: Event<'_>) {
        match event {
            Event::Changed(args) => args.iter().for_each(|arg| self.execute(node, arg)),
            Event::Logged(_, bytes, _) => self.execute(node, bytes),
            Event::Applied(bytes, _) => tokens(bytes).for_each(|write| self.copy(write, node, Origin::Replication)),
            Event::Data(Occasion::Loaded, data) if !data.is_loading => {
                let mut loaded = BTreeSet::new();
                oracle::for_each_key(data.stores.downcast_mut().expect("stores"), |store, _, handle| {
                    if let Value::Bytes(bytes) = store.value(handle) {
                        loaded.extend(tokens(bytes));
                    }
                });
                trace!("=== node{node} has loaded {} writes", loaded.len());
                self.keep_only(node, &loaded, Fate::Discarded(kernel::now()));
                loaded.into_iter().for_each(|write| self.copy(write, node, Origin::Replication));
            }
            Event::Promoted => _ = self.restarted.remove(&node),
            _ => {}
        }
    }

    fn execute(&mut self, node: Node, bytes: &[u8]) {
        for write in tokens(bytes) {
            let is_import = self.writes[write].node != node && !self.moves_keys;
            self.copy(write, node, if is_import { Origin::Import } else { Origin::Client });
            self.serve(node);
        }
    }

    /// Records that a node executes a write or feeds a full sync.
    pub fn serve(&mut self, node: Node) {
        if self.restarted.remove(&node) {
            self.take_over(node, false);
        }
    }

    pub fn take_over(&mut self, node: Node, is_election: bool) {
        trace!("=== node{node} leads");
        self.takeovers.push(Takeover { node, time: kernel::now(), is_election, role: claims::role(node) });
    }

    /// Records that a node has acknowledged a write.
    pub fn acknowledge(&mut self, write: usize) {
        let Write { node, sent, is_acknowledged, copies, .. } = &mut self.writes[write];
        *is_acknowledged = true;
        // A node without replicas and without an AOF has no log.
        let is_with_neighbor = claims::role(*node).is_in_shard_of(Tag::Neighbor);
        copies[*node].get_or_insert(Custody {
            since: *sent,
            origin: Origin::Client,
            fate: Fate::Held,
            is_with_neighbor,
        });
    }

    fn copy(&mut self, write: usize, node: Node, origin: Origin) {
        let is_with_neighbor = claims::role(node).is_in_shard_of(Tag::Neighbor);
        match &mut self.writes[write].copies[node] {
            Some(copy) if copy.fate == Fate::Held => copy.is_with_neighbor = is_with_neighbor,
            copy => *copy = Some(Custody { since: kernel::now(), origin, fate: Fate::Held, is_with_neighbor }),
        }
    }

    fn keep_only(&mut self, node: Node, kept: &BTreeSet<usize>, fate: Fate) {
        for (_, write) in self.writes.iter_mut().enumerate().filter(|(number, _)| !kept.contains(number)) {
            write.copies[node].iter_mut().filter(|it| it.fate == Fate::Held).for_each(|it| it.fate = fate);
        }
    }
}
