//! The facts by which a loss is judged: each write, the nodes that have had a copy of it, and what has happened to those nodes.
//!
//! A write appends a unique token to a string, so its copies can be found in streams, stores and files alike.

use super::claims;
use super::setup::{MAX_NODES, Persistence, Tag, deployment, host_of};
use crate::kernel;
use crate::kernel::disk::{Health, View};
use crate::nodes::fleet::Node;
use crate::nodes::oracle;
use coreslot::contract::audit::{Event, Occasion};
use coreslot::data::types::value::Value;
use memchr::memmem;
use std::collections::{BTreeMap, BTreeSet};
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
    /// The bus reaches only the nodes that do nothing but vote.
    CutFromPeers,
    BusStalled,
    StreamStalled,
    /// It is at the site that the operator has abandoned, and does not reach the other.
    Abandoned,
    /// It is told to follow another primary.
    Reassigned,
    Disk(Health),
}

pub struct Incident {
    pub node: Node,
    pub trouble: Trouble,
    /// When a node was asked to stop. Otherwise, it equals `start`.
    pub asked: u64,
    pub start: u64,
    pub end: u64,
    pub was_replica: bool,
}

impl Incident {
    const OPEN: u64 = u64::MAX / 2;

    pub fn is_open(&self) -> bool {
        self.end == Incident::OPEN
    }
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
    /// Missing from the files that the operator has put in place at this time.
    Overwritten(u64),
}

#[derive(Clone, Copy)]
pub struct Custody {
    pub since: u64,
    pub origin: Origin,
    pub fate: Fate,
    /// Whether the node was in the neighbor's shard when it last received the write.
    pub is_with_neighbor: bool,
}

#[derive(Clone)]
pub struct Write {
    pub tag: Tag,
    pub node: Node,
    pub sent: u64,
    /// The configuration epoch of its node.
    pub epoch: u64,
    /// When a client has learned that it is safe, from its reply or from a read under `read-policy lease`.
    pub acknowledged: Option<u64>,
    /// Whether it is from before the scenario, and was replicated and saved as far as the setup allows.
    pub is_old: bool,
    pub copies: [Option<Custody>; MAX_NODES],
}

impl Write {
    pub fn is_held_by(&self, node: Node) -> bool {
        self.copies[node].is_some_and(|copy| copy.fate == Fate::Held)
    }
}

/// How a node has come to lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mandate {
    /// It was a replica, and has won an election.
    Elected,
    /// It was the primary, and serves again after a restart or an election.
    Resumed,
    /// It was a replica, and the operator has promoted it without an election.
    Forced,
}

/// A node has begun to lead.
pub struct Takeover {
    pub node: Node,
    pub time: u64,
    /// When it has won or, after a restart without an election, compared its data with its replicas'. That is earlier than `time`
    /// if it could not announce that or serve at once.
    pub decided: u64,
    pub mandate: Mandate,
    /// When it won its election. A primary that resumes may have needed one too.
    pub election: Option<u64>,
    pub role: claims::Role,
}

#[derive(Default)]
pub struct Ledger {
    pub writes: Vec<Write>,
    pub incidents: Vec<Incident>,
    pub takeovers: Vec<Takeover>,
    /// Whether keys move with `MIGRATE`, which is a client of its target.
    pub moves_keys: bool,
    /// Whether the operator is promoting replicas with `TAKEOVER`.
    pub is_forcing: bool,
    /// The replicas that the operator has chosen for TAKEOVER, without a tool.
    pub chosen: Vec<Node>,
    /// When each node has last finished loading data.
    pub loaded: [u64; MAX_NODES],
    /// The primaries that have stopped or stood for election, and have not served since. Also the replicas that have stopped.
    returning: BTreeSet<Node>,
    /// The replica that has won an election and does not lead yet, and when.
    winners: BTreeMap<Node, u64>,
    /// The primaries that have won an election and not served since, and when they won.
    reelected: BTreeMap<Node, u64>,
    /// The running nodes that have neither led nor won an election since their startup, and when that ended.
    started: BTreeMap<Node, u64>,
}

pub fn lock() -> MutexGuard<'static, Ledger> {
    static LEDGER: LazyLock<Mutex<Ledger>> = LazyLock::new(Mutex::default);
    LEDGER.try_lock().expect("the ledger is not held during a system call")
}

/// Records an incident that lasts as long as `work`.
pub fn during<T>(node: Node, trouble: Trouble, work: impl FnOnce() -> T) -> T {
    let incident = lock().open(node, trouble);
    let result = work();
    lock().close(incident);
    result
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

/// Returns the paths of the files that a node would load.
fn data_files(node: Node, view: View) -> Vec<String> {
    let names = match deployment().setup.persistence {
        // The file that a full sync leaves behind does not count.
        Persistence::None => Vec::new(),
        Persistence::Snapshots => vec!["dump.rdb".into()],
        Persistence::EverySecond | Persistence::Always => oracle::aof_names(host_of(node), view),
    };
    names.iter().map(|name| format!("data/{name}")).collect()
}

fn inspect<T>(node: Node, view: View, path: &str, look: impl FnOnce(&[u8]) -> T) -> T {
    kernel::with(|kernel| look(kernel.disk(host_of(node)).inspect(path, view).unwrap_or_default().1))
}

/// Returns the writes that a node would load after a crash of its process.
pub fn saved(node: Node) -> BTreeSet<usize> {
    let mut saved = BTreeSet::new();
    for path in data_files(node, View::Cached) {
        inspect(node, View::Cached, &path, |bytes| saved.extend(tokens(bytes)));
    }
    saved
}

/// Returns whether a node would load a write after a power loss.
pub fn is_durable(node: Node, write: usize) -> bool {
    let has_it = |bytes: &[u8]| memmem::rfind(bytes, token(write).as_bytes()).is_some();
    data_files(node, View::Durable).iter().rev().any(|path| inspect(node, View::Durable, path, has_it))
}

impl Ledger {
    /// Records a write that is about to be sent to `node`, and returns its number.
    pub fn add(&mut self, node: Node, tag: Tag) -> usize {
        let sent = kernel::now();
        let epoch = claims::role(node).epoch;
        self.writes.push(Write { tag, node, sent, epoch, acknowledged: None, is_old: false, copies: [None; _] });
        self.writes.len() - 1
    }

    /// Returns the troubles that a node has now.
    pub fn troubles(&self, node: Node) -> impl Iterator<Item = Trouble> {
        self.incidents.iter().filter(move |it| it.node == node && it.is_open()).map(|it| it.trouble)
    }

    pub fn is_returning(&self, node: Node) -> bool {
        self.returning.contains(&node)
    }

    pub fn open(&mut self, node: Node, trouble: Trouble) -> usize {
        trace!("=== node{node} is {trouble:?}");
        let was_replica = claims::role(node).is_replica;
        let start = kernel::now();
        self.incidents.push(Incident { node, trouble, asked: start, start, end: Incident::OPEN, was_replica });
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
        self.incidents[incident].asked = asked.unwrap_or(kernel::now());
        let saved = saved(node);
        self.returning.insert(node);
        self.started.remove(&node);
        self.keep_only(node, &saved, Fate::Erased(incident));
        // A stopping replica need not save what still arrives, but must then not count as a copy.
        let promises_to_save = stop == Stop::Clean && deployment().setup.persistence != Persistence::None;
        for write in self.writes.iter_mut().filter(|_| promises_to_save) {
            write.copies[node].take_if(|it| {
                it.fate == Fate::Erased(incident) && it.origin == Origin::Replication && Some(it.since) > asked
            });
        }
        incident
    }

    /// Records that the operator has replaced the files of a node that is down.
    pub fn replace_files(&mut self, node: Node) {
        let saved = saved(node);
        self.keep_only(node, &saved, Fate::Overwritten(kernel::now()));
        for write in saved {
            self.copy(write, node, Origin::Client);
        }
    }

    pub fn observe(&mut self, node: Node, event: Event<'_>) {
        if matches!(event, Event::Data(Occasion::Loaded, _) | Event::AofLoaded) {
            self.loaded[node] = kernel::now();
        }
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
            // It may have announced its promotion while it still counted as returning.
            Event::Promoted => {
                let was_returning = self.returning.remove(&node);
                if was_returning && !claims::role(node).is_replica {
                    self.announce(node);
                }
            }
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
        if self.returning.remove(&node) {
            self.take_over(node, Mandate::Resumed);
        }
    }

    /// Records that a node has finished its startup. A primary has then decided which replicas to wait for.
    pub fn start(&mut self, node: Node) {
        self.started.insert(node, kernel::now());
    }

    /// Records that a node has won an election.
    pub fn win(&mut self, node: Node) {
        self.started.remove(&node);
        if claims::role(node).is_replica {
            self.winners.insert(node, kernel::now());
        } else {
            self.returning.insert(node);
            self.reelected.insert(node, kernel::now());
        }
    }

    /// Records that a replica calls itself a primary. If it has restarted since its promotion, it leads only once it serves.
    pub fn announce(&mut self, node: Node) {
        if self.is_forcing && !self.winners.contains_key(&node) {
            self.take_over(node, Mandate::Forced);
        } else if !self.returning.contains(&node) {
            self.take_over(node, Mandate::Elected);
        }
    }

    fn take_over(&mut self, node: Node, mandate: Mandate) {
        let time = kernel::now();
        let won = self.winners.remove(&node);
        let mandate = if won.is_some() { Mandate::Elected } else { mandate };
        trace!("=== node{node} leads: {mandate:?}");
        let role = claims::role(node);
        let is_home = role.is_in_shard_of(Tag::Resident);
        self.winners.retain(|rival, _| claims::role(*rival).is_in_shard_of(Tag::Resident) != is_home);
        let started = self.started.remove(&node).filter(|_| mandate == Mandate::Resumed);
        let decided = won.or(started).unwrap_or(time);
        let reelected = self.reelected.remove(&node).filter(|_| mandate == Mandate::Resumed);
        let election = if mandate == Mandate::Elected { Some(decided) } else { reelected };
        self.takeovers.push(Takeover { node, time, decided, mandate, election, role });
    }

    /// Records that a client may rely on a write.
    pub fn acknowledge(&mut self, write: usize) {
        let Write { node, sent, acknowledged, copies, .. } = &mut self.writes[write];
        acknowledged.get_or_insert_with(kernel::now);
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
