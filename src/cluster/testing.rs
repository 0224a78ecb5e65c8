//! An in-memory network of control planes with a shared clock and in-order delivery.

use super::command::Facts;
use super::migration::replica_sync::{CONFIRMED_WITHIN_MS, awaits_replica_sync};
use super::nodes::{Node, NodeIx};
use super::*;
use coreslot_resp::{Proto, Reply};
use rand_xoshiro::rand_core::SeedableRng;
use std::collections::{BTreeMap, VecDeque};

/// The one-way latency.
const DELAY_MS: u64 = 1;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Machine {
    Up,
    /// The process has exited: its links are closed and new connections are refused.
    Dead,
    /// The process runs, but all its traffic is dropped.
    Isolated,
    /// The process does not run, but its sockets are open.
    Stopped,
}

/// One control plane in the network.
pub struct Member {
    pub cluster: Cluster,
    pub machine: Machine,
    pub ip: String,
    /// nodes.conf as last saved.
    pub saved: String,
    /// The actions that this node has issued for its data plane, in order.
    pub data: Vec<Action>,
    pub topology: Option<Arc<Topology>>,
    pub facts: Facts,
}

enum Event {
    Connect { from: usize, link: LinkId, ip: String, port: u16 },
    Packet { to: usize, link: LinkId, packet: Arc<Packet>, ip: String },
    Closed { to: usize, link: LinkId, end: LinkEnd },
}

pub struct Network {
    pub members: Vec<Member>,
    pub now: Now,
    events: VecDeque<(u64, Event)>,
    /// Maps each end of an open link to the opposite end.
    links: BTreeMap<(usize, LinkId), (usize, LinkId)>,
    /// The source and destination of connections that a firewall rejects.
    blocked: Option<(usize, usize)>,
    /// The pairs of members, each in ascending order, whose packets to each other are dropped.
    pub cut: Vec<[usize; 2]>,
    inbound: u64,
    seed: u64,
    options: Options,
}

impl Network {
    /// Creates unconnected nodes. Member `n` is at 10.0.0.`n + 1`:7000.
    pub fn of(count: usize, options: Options) -> Network {
        let mut network = Network {
            members: Vec::new(),
            now: Now { unix_ms: 1_700_000_000_000, mono_ms: 1_000_000 },
            events: VecDeque::new(),
            links: BTreeMap::new(),
            blocked: None,
            cut: Vec::new(),
            inbound: LinkId::INBOUND,
            seed: 1,
            options: Options { port: 7000, ..options },
        };
        (0..count).for_each(|_| network.add());
        network
    }

    /// Creates a converged cluster with `replicas` per primary. The primaries have the lowest member indices.
    pub fn cluster(primaries: usize, replicas: usize, options: Options) -> Network {
        let count = primaries * (1 + replicas);
        let mut network = Network::of(count, options);
        for member in 0..primaries {
            let (start, end) = (SLOTS * member / primaries, SLOTS * (member + 1) / primaries - 1);
            network.reply_to(member, &format!("CLUSTER ADDSLOTSRANGE {start} {end}"));
            network.reply_to(member, &format!("CLUSTER SET-CONFIG-EPOCH {}", member + 1));
        }
        (1..count).for_each(|member| network.meet(0, member));
        network.run(10_000);
        for replica in primaries..count {
            let primary = network.id((replica - primaries) % primaries);
            assert_eq!(network.reply_to(replica, &format!("CLUSTER REPLICATE {primary}")), "+OK|");
        }
        network.run(10_000);
        network
    }

    /// Creates a group of `copies`, of which the first is the primary, and then of `witnesses`.
    pub fn group(copies: usize, witnesses: usize, options: Options) -> Network {
        let mut network = Network::of(copies + witnesses, options);
        for (number, member) in network.members.iter_mut().enumerate() {
            member.cluster.enter_group(number >= copies, 26379).unwrap();
        }
        assert_eq!(network.reply_to(0, "CLUSTER VOTERS CREATE"), "+OK|");
        for member in 1..copies + witnesses {
            network.attach(member, 0);
            assert_eq!(network.change_voters(0, "ADD", member), "+OK|");
        }
        network.run(10_000);
        network
    }

    /// Makes a node of a group follow its primary, and gives a copy its data.
    pub fn attach(&mut self, member: usize, primary: usize) {
        self.meet(primary, member);
        self.run(100);
        assert_eq!(self.reply_to(member, &format!("CLUSTER REPLICATE {}", self.id(primary))), "+OK|");
        let cluster = &mut self.members[member].cluster;
        if cluster.primary_address().is_some() {
            cluster.replication(Replication { link_up: true, primary_silent_ms: Some(0), ..Replication::default() });
        }
    }

    /// Runs CLUSTER VOTERS, and repeats it for up to 5 s while it replies TRYAGAIN.
    pub fn change_voters(&mut self, primary: usize, action: &str, member: usize) -> String {
        let line = format!("CLUSTER VOTERS {action} {}", self.id(member));
        for _ in 0..50 {
            if !self.reply_to(primary, &line).starts_with("-TRYAGAIN") {
                break;
            }
            self.run(100);
        }
        self.reply_to(primary, &line)
    }

    /// Adds a node with no peers.
    pub fn add(&mut self) {
        self.seed += 1;
        let random = Xoshiro256PlusPlus::seed_from_u64(self.seed);
        let cluster = Cluster::new(self.options.clone(), random).unwrap();
        let ip = format!("10.0.0.{}", self.members.len() + 1);
        let facts = Facts::default();
        let member =
            Member { cluster, machine: Machine::Up, ip, saved: String::new(), data: Vec::new(), topology: None, facts };
        self.members.push(member);
    }

    pub fn id(&self, member: usize) -> NodeId {
        self.members[member].cluster.my_id()
    }

    /// Returns the entry for `other` in the node table of `member`.
    pub fn view(&self, member: usize, other: usize) -> Option<&Node> {
        let nodes = &self.members[member].cluster.view.nodes;
        nodes.find(self.id(other)).map(|ix: NodeIx| &nodes[ix])
    }

    pub fn meet(&mut self, member: usize, other: usize) {
        let ip = self.members[other].ip.clone();
        assert_eq!(self.reply_to(member, &format!("CLUSTER MEET {ip} 7000")), "+OK|");
    }

    /// Executes the command `line`, and retries it while the member's replicas have not confirmed its change. Returns the RESP2
    /// reply with `|` for CRLF.
    pub fn reply_to(&mut self, member: usize, line: &str) -> String {
        self.reply_within(member, line, CONFIRMED_WITHIN_MS)
    }

    /// Executes `line` with a confirmation timeout of `ms`.
    pub fn reply_within(&mut self, member: usize, line: &str, ms: u64) -> String {
        let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, Proto::Resp2);
        let facts = self.members[member].facts.clone();
        for waited in 0.. {
            match self.members[member].cluster.command(&args, self.now, facts.clone(), &mut reply) {
                Ok(actions) => self.act(member, actions),
                Err(error) if awaits_replica_sync(&error) && waited < ms => {
                    let actions = self.members[member].cluster.wake(self.now);
                    self.act(member, actions);
                    self.run(1);
                    continue;
                }
                Err(error) => reply.error(&error),
            }
            break;
        }
        String::from_utf8(out).unwrap().replace("\r\n", "|")
    }

    /// Advances the clock by `ms`, delivering events and running ticks as they become due.
    pub fn run(&mut self, ms: u64) {
        for _ in 0..ms {
            self.now.mono_ms += 1;
            self.now.unix_ms += 1;
            while self.events.front().is_some_and(|(due, _)| *due <= self.now.mono_ms) {
                let (_, event) = self.events.pop_front().unwrap();
                self.handle_event(event);
            }
            for member in 0..self.members.len() {
                // Stagger the ticks.
                if (self.now.mono_ms + 7 * member as u64).is_multiple_of(100) && self.is_running(member) {
                    let actions = self.members[member].cluster.tick(self.now);
                    self.act(member, actions);
                }
            }
        }
    }

    /// Runs until `done` and returns the elapsed time. Panics after `timeout_ms`.
    pub fn run_until(&mut self, timeout_ms: u64, done: impl Fn(&Network) -> bool) -> u64 {
        for elapsed in 0..timeout_ms {
            if done(self) {
                return elapsed;
            }
            self.run(1);
        }
        panic!("not within {timeout_ms} ms:\n{}", self.reply_to(0, "CLUSTER NODES").replace('\n', "\n  "));
    }

    /// Changes a machine's state. A restarted process loads its saved nodes.conf.
    pub fn set(&mut self, member: usize, machine: Machine) {
        let before = std::mem::replace(&mut self.members[member].machine, machine);
        if machine == Machine::Dead {
            let own: Vec<_> = self.links.keys().filter(|(end, _)| *end == member).copied().collect();
            own.into_iter().for_each(|(_, link)| self.close(member, link));
            let id = self.id(member);
            for Member { cluster, .. } in &mut self.members {
                cluster.view.replication.link_up &= cluster.view.myself().replicaof() != cluster.view.nodes.find(id);
            }
            // Drop in-flight events.
            self.events.retain(
                |(_, event)| !matches!(event, Event::Packet { to, .. } | Event::Closed { to, .. } if *to == member),
            );
        }
        if before == Machine::Dead && machine == Machine::Up {
            self.seed += 1;
            let random = Xoshiro256PlusPlus::seed_from_u64(self.seed);
            let text = self.members[member].saved.clone();
            self.members[member].cluster = Cluster::load(self.options.clone(), random, &text, self.now).unwrap();
        }
    }

    /// Closes the links that `from` opened to `to`, and refuses new ones.
    pub fn block_connections(&mut self, from: usize, to: usize) {
        self.blocked = Some((from, to));
        let is_blocked =
            |end: &(usize, LinkId), other: &(usize, LinkId)| end.0 == from && other.0 == to && !end.1.is_inbound();
        let ends: Vec<_> =
            self.links.iter().filter(|(end, other)| is_blocked(end, other)).map(|(end, _)| *end).collect();
        for (member, link) in ends {
            self.close(member, link);
            self.schedule(Event::Closed { to: member, link, end: LinkEnd::Lost });
        }
    }

    pub fn unblock_connections(&mut self) {
        self.blocked = None;
    }

    pub fn is_up(&self, member: usize) -> bool {
        self.members[member].machine == Machine::Up
    }

    /// Delivers a packet to a member as if it came over a new link from `ip`. Returns the link.
    pub fn inject(&mut self, member: usize, packet: Packet, ip: &str) -> LinkId {
        self.inbound += 1;
        let link = LinkId(self.inbound);
        let actions = self.members[member].cluster.opened(link, ip, self.now);
        self.act(member, actions);
        let actions = self.members[member].cluster.received(link, packet, ip, self.now);
        self.act(member, actions);
        link
    }

    fn is_running(&self, member: usize) -> bool {
        matches!(self.members[member].machine, Machine::Up | Machine::Isolated)
    }

    fn schedule(&mut self, event: Event) {
        self.events.push_back((self.now.mono_ms + DELAY_MS, event));
    }

    pub fn act(&mut self, member: usize, actions: Vec<Action>) {
        self.members[member].cluster.check_invariants();
        for action in actions {
            match action {
                Action::Connect { link, ip, port } => self.schedule(Event::Connect { from: member, link, ip, port }),
                Action::Send(link, packet) => self.send(member, link, packet),
                Action::Close(link) => self.close(member, link),
                Action::SaveConfig | Action::WriteConfig => {
                    self.members[member].saved = self.members[member].cluster.nodes_conf();
                }
                Action::PublishTopology(topology) => self.members[member].topology = Some(topology),
                Action::Confirmed => {}
                other => self.members[member].data.push(other),
            }
        }
    }

    fn send(&mut self, member: usize, link: LinkId, packet: Arc<Packet>) {
        let Some((to, end)) = self.links.get(&(member, link)).copied() else { return };
        let ip = self.members[member].ip.clone();
        let is_cut = self.cut.contains(&[member.min(to), member.max(to)]);
        if !is_cut && [member, to].iter().all(|end| self.members[*end].machine != Machine::Isolated) {
            self.schedule(Event::Packet { to, link: end, packet, ip });
        }
    }

    fn close(&mut self, member: usize, link: LinkId) {
        let Some((to, end)) = self.links.remove(&(member, link)) else { return };
        self.links.remove(&(to, end));
        self.schedule(Event::Closed { to, link: end, end: LinkEnd::Closed });
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Connect { from, link, ip, port } => self.connect(from, link, &ip, port),
            Event::Packet { to, link, packet, ip } if self.is_running(to) && self.links.contains_key(&(to, link)) => {
                let actions = self.members[to].cluster.received(link, (*packet).clone(), &ip, self.now);
                self.act(to, actions);
            }
            Event::Closed { to, link, end } if self.is_running(to) => {
                let actions = self.members[to].cluster.closed(link, end, self.now);
                self.act(to, actions);
            }
            _ => {}
        }
    }

    fn connect(&mut self, from: usize, link: LinkId, ip: &str, port: u16) {
        let target = self.members.iter().position(|member| member.ip == ip).filter(|_| port == 17000);
        let machine = target.map(|target| self.members[target].machine);
        match (target, machine) {
            _ if self.members[from].machine != Machine::Up => {}
            (Some(target), _) if self.blocked == Some((from, target)) => {
                self.schedule(Event::Closed { to: from, link, end: LinkEnd::Refused });
            }
            (Some(target), Some(Machine::Up)) => {
                self.inbound += 1;
                let end = LinkId(self.inbound);
                self.links.insert((from, link), (target, end));
                self.links.insert((target, end), (from, link));
                let address = self.members[from].ip.clone();
                let actions = self.members[target].cluster.opened(end, &address, self.now);
                self.members[target].cluster.local_address(end, ip);
                self.act(target, actions);
                let actions = self.members[from].cluster.opened(link, ip, self.now);
                self.act(from, actions);
            }
            (_, Some(Machine::Dead)) => self.schedule(Event::Closed { to: from, link, end: LinkEnd::Refused }),
            _ => {} // The attempt gets no response.
        }
    }
}

const SLOTS: usize = coreslot_base::limits::SLOTS;

pub fn bus_of(view: &View) -> Bus {
    Bus::new(view, Xoshiro256PlusPlus::seed_from_u64(1))
}

pub fn at(mono_ms: u64) -> Now {
    Now { unix_ms: mono_ms, mono_ms }
}

/// Returns the view of node `me`. Nodes 0 to 2 each own the slot with their number, and nodes 3 and 4 replicate node 0.
pub fn view_of(me: u16) -> View {
    let mut view = View::new(Options::default(), NodeTable::default(), NodeIx(me));
    for number in 0..5 {
        let role = if number < 3 { NodeFlags::PRIMARY } else { NodeFlags::REPLICA };
        let flags = if number == me { role.with(NodeFlags::MYSELF) } else { role };
        let node = view.nodes.insert(Node::new(NodeId::parse(&[b'a' + number as u8; 40]).unwrap(), flags)).unwrap();
        match number {
            0..3 => view.slots.assign(Slot::new(number).unwrap(), node),
            _ => _ = view.nodes.set_replicaof(node, Some(NodeIx(0))),
        }
    }
    view
}
