//! The simulated hosts, network and clock. Executes the nodes' actions and passes each one to the [`Checker`].

use crate::chance::Chance;
use crate::checker::Checker;
use crate::clients::Ledger;
use crate::data::Data;
use crate::driver::Driver;
use crate::host::{Condition, Host, PORT, address, host_at};
use crate::layout::nodes_confs;
use crate::meter::Meter;
use crate::net::{ConnIx, Delays, HostIx, InTransit, Item, Net, Verdict};
use coreslot::cluster::command::Facts;
use coreslot::cluster::migration::replica_sync::{CONFIRMED_WITHIN_MS, awaits_replica_sync};
use coreslot::cluster::now::Now;
use coreslot::cluster::options::Options;
use coreslot::cluster::{Action, Cluster, LinkEnd, LinkId, Replication};
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;

/// The interval between a node's ticks.
const TICK_MS: u64 = 100;

/// The interval between SYNs. There is no backoff, because `dial` in `cores/bus/socket.rs` keeps retrying with new sockets.
const SYN_INTERVAL_MS: u64 = 1000;

/// An event on a host.
#[derive(Debug)]
pub enum Event {
    /// The periodic timer fires.
    Tick,
    /// A wakeup that the node requested is due.
    Wake,
    /// A save of nodes.conf completes.
    Saved,
    /// All completed writes of nodes.conf become durable.
    Synced,
    /// An inbound connection arrives.
    Dialed(ConnIx),
    /// An outbound connection is established (true) or refused (false).
    Answer(ConnIx, bool),
    /// The kernel retransmits a SYN.
    Redial(ConnIx),
    /// A TCP retransmission timer expires.
    Retransmit(ConnIx, usize),
    /// A packet, FIN or reset arrives on a connection.
    Arrival(ConnIx, usize, Item),
}

impl Event {
    /// Returns whether the event is discarded when the process exits.
    fn is_process_local(&self) -> bool {
        matches!(self, Event::Tick | Event::Wake | Event::Saved | Event::Synced | Event::Redial(_))
    }
}

struct Due {
    at: u64,
    order: u64,
    host: HostIx,
    incarnation: u32,
    event: Event,
}

impl PartialEq for Due {
    fn eq(&self, other: &Due) -> bool {
        (self.at, self.order) == (other.at, other.order)
    }
}
impl Eq for Due {}
impl PartialOrd for Due {
    fn partial_cmp(&self, other: &Due) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Due {
    fn cmp(&self, other: &Due) -> std::cmp::Ordering {
        (self.at, self.order).cmp(&(other.at, other.order))
    }
}

/// The shape of a cluster.
#[derive(Clone, Debug)]
pub struct Shape {
    pub primaries: usize,
    /// The number of replicas of each primary.
    pub replicas: usize,
    /// The number of additional primaries that have no slots yet.
    pub spares: usize,
    pub options: Options,
    pub delays: Delays,
    /// One in this many nodes has fast failover and fast failure detection disabled; 0 means none.
    pub slow_once_in: u64,
}

/// The complete state of a simulation.
pub struct World {
    pub time: u64,
    pub hosts: Vec<Host>,
    /// The current address of each host, given as the index of the host that initially had that address.
    pub addresses: Vec<HostIx>,
    pub net: Net,
    pub chance: Chance,
    pub checker: Checker,
    pub ledger: Ledger,
    /// Whether primaries get simulated client writes on every tick. If not, writes come in bursts, to limit bus traffic.
    pub is_busy: bool,
    queue: BinaryHeap<Reverse<Due>>,
    order: u64,
    /// Measures the nodes' resource usage, if set.
    pub meter: Option<Meter>,
    /// Whether the costliest bookkeeping is omitted. See [`World::lean`].
    pub is_lean: bool,
}

impl World {
    /// Creates and starts a cluster whose nodes already know each other.
    pub fn new(shape: &Shape, seed: u64) -> World {
        World::create(shape, seed, false)
    }

    /// Creates a cluster that omits the costliest bookkeeping. Saves of nodes.conf take time but store nothing, so nodes cannot
    /// restart. A node publishes a new topology only when its primary or the cluster state (up or down) changes.
    pub fn lean(shape: &Shape, seed: u64) -> World {
        World::create(shape, seed, true)
    }

    fn create(shape: &Shape, seed: u64, is_lean: bool) -> World {
        let mut chance = Chance::new(seed);
        let texts = nodes_confs(shape, &mut chance);
        let hosts: Vec<Host> = texts
            .into_iter()
            .enumerate()
            .map(|(ix, (id, text))| {
                let mut options = Options { port: PORT, ..shape.options.clone() };
                if shape.slow_once_in > 0 && chance.once_in(shape.slow_once_in) {
                    (options.fast_failover, options.fast_failure_detection) = (false, false);
                }
                Host::new(ix, id, text, options)
            })
            .collect();
        let checker = Checker::new(hosts.len(), shape.primaries);
        let net = Net::new(shape.delays);
        let (ledger, queue) = (Ledger::default(), BinaryHeap::new());
        let addresses = (0..hosts.len()).collect();
        let mut world = World {
            time: 0,
            hosts,
            addresses,
            net,
            chance,
            checker,
            ledger,
            is_busy: false,
            queue,
            order: 0,
            meter: None,
            is_lean,
        };
        for host in 0..world.hosts.len() {
            world.start(host);
            if is_lean {
                let (new, earlier) = world.hosts[..=host].split_last_mut().expect("the range is not empty");
                new.driver = Driver::new(String::new());
                let cluster = new.cluster.as_mut().expect("a running host has a node");
                cluster.filter_topologies();
                if let Some(first) = earlier.first().and_then(|first| first.cluster.as_ref()) {
                    cluster.share_slot_bitmaps(first);
                }
            }
        }
        world
    }

    /// Processes events until `time`.
    pub fn run_until(&mut self, time: u64) {
        while self.queue.peek().is_some_and(|Reverse(due)| due.at <= time) {
            let Reverse(Due { at, host, incarnation, event, .. }) = self.queue.pop().expect("the queue is not empty");
            self.time = at;
            if event.is_process_local() && incarnation != self.hosts[host].incarnation {
                continue;
            }
            self.handle_event(host, event);
        }
        self.time = time;
    }

    pub fn run_for(&mut self, ms: u64) {
        self.run_until(self.time + ms);
    }

    pub fn schedule(&mut self, at: u64, host: HostIx, event: Event) {
        self.order += 1;
        let incarnation = self.hosts[host].incarnation;
        self.queue.push(Reverse(Due { at, order: self.order, host, incarnation, event }));
    }

    /// Starts a node that is down.
    pub fn start(&mut self, host: HostIx) {
        crate::trace::set(self.time, host);
        let random = self.chance.fork();
        let at = self.time + self.chance.below(TICK_MS);
        self.net.unplugged.remove(&host);
        // Close the replication links to the previous process, even if the restart was too quick for the replicas to notice.
        let replicas = self.hosts.iter_mut().filter(|other| other.data.following.is_some_and(|it| it.primary == host));
        replicas.for_each(|replica| replica.data.sync_from(None, self.time, 0));
        self.hosts[host].postponed.clear();
        self.hosts[host].start(random, self.time);
        self.schedule(at, host, Event::Tick);
    }

    /// Kills a process. Its kernel closes its connections.
    pub fn kill(&mut self, host: HostIx) {
        crate::trace::fault(self.time, format_args!("host {host} is killed"));
        for (conn, side) in self.hosts[host].end(Condition::Dead, &mut self.chance) {
            self.close_side(conn, side);
        }
    }

    /// Powers off a machine without closing its connections.
    pub fn unplug(&mut self, host: HostIx) {
        self.net.unplugged.insert(host);
        self.hosts[host].end(Condition::Gone, &mut self.chance);
    }

    pub fn stop(&mut self, host: HostIx) {
        self.hosts[host].condition = Condition::Stopped;
    }

    /// Resumes a process that `stop` has paused, and delivers its queued events in order.
    pub fn resume(&mut self, host: HostIx) {
        self.hosts[host].condition = Condition::Running;
        for event in std::mem::take(&mut self.hosts[host].inbox) {
            self.handle_event(host, event);
        }
    }

    /// Resets a host's outbound connections at both ends.
    pub fn cut_links(&mut self, host: HostIx) {
        for (conn, side) in self.hosts[host].outbound() {
            self.send(conn, 1 - side, Item::Reset);
            self.send(conn, side, Item::Reset);
        }
    }

    /// Resets a host's outbound connections without notifying the peers. After the host reconnects, each peer has two connections
    /// from it, and packets in flight on the old connection arrive late.
    pub fn leave_links_half_open(&mut self, host: HostIx) {
        for (conn, side) in self.hosts[host].outbound() {
            self.handle_event(host, Event::Arrival(conn, side, Item::Reset));
        }
    }

    /// Closes both ends of each bus connection that the firewall rejects. This simulates the exit of a TCP proxy between nodes.
    pub fn close_rejected(&mut self) {
        for (conn, _) in self.hosts.iter().flat_map(Host::outbound).collect::<Vec<_>>() {
            let sides = self.net.conn(conn).expect("a link has a connection").sides;
            if self.net.obstacle(sides[0].host, sides[1].host) == Some(Verdict::Reject) {
                (0..2).for_each(|side| {
                    self.schedule_transit(InTransit { at: self.time, conn, side, item: Some(Item::Fin) })
                });
            }
        }
    }

    fn schedule_transit(&mut self, InTransit { at, conn, side, item }: InTransit) {
        if let Some(receiver) = self.net.conn(conn).map(|conn| conn.sides[side].host) {
            self.schedule(
                at,
                receiver,
                item.map_or(Event::Retransmit(conn, side), |item| Event::Arrival(conn, side, item)),
            );
        }
    }

    fn send(&mut self, conn: ConnIx, side: usize, item: Item) {
        for in_transit in self.net.send(conn, side, item, self.time, &mut self.chance).into_iter().flatten() {
            self.schedule_transit(in_transit);
        }
    }

    fn close_side(&mut self, conn: ConnIx, side: usize) {
        let Some(open) = self.net.conn(conn).map(|conn| &mut conn.sides[side].open) else { return };
        if std::mem::replace(open, false) {
            self.send(conn, side, Item::Fin);
        }
        self.net.reap(conn);
    }

    fn handle_event(&mut self, host: HostIx, event: Event) {
        crate::trace::set(self.time, host);
        match (self.hosts[host].condition, event) {
            (_, Event::Retransmit(conn, side)) => {
                let timeout = self.hosts[host].options.stall_timeout_ms();
                self.net
                    .retransmit(conn, side, self.time, timeout)
                    .into_iter()
                    .for_each(|next| self.schedule_transit(next));
            }
            (_, Event::Redial(conn)) => self.send_syn(conn),
            (Condition::Gone, _) => {}
            (Condition::Dead, Event::Dialed(conn)) => self.refuse(conn),
            (Condition::Dead, Event::Arrival(conn, side, Item::Packet(_))) => self.reset(conn, side),
            (Condition::Dead, _) => {}
            (Condition::Stopped, event) => self.hosts[host].inbox.push(event),
            (Condition::Running, Event::Tick) => self.tick(host),
            (Condition::Running, Event::Wake) => self.wake(host),
            (Condition::Running, Event::Saved) => self.saved(host),
            (Condition::Running, Event::Synced) => self.synced(host),
            (Condition::Running, Event::Dialed(conn)) => self.accept(host, conn),
            (Condition::Running, Event::Answer(conn, is_open)) => self.finish_connect(host, conn, is_open),
            (Condition::Running, Event::Arrival(conn, side, item)) => self.arrived(host, conn, side, item),
        }
    }

    /// Calls into a node's control plane and executes the resulting actions.
    pub fn feed(&mut self, host: HostIx, call: impl FnOnce(&mut Cluster, Now) -> Vec<Action>) {
        let now = self.hosts[host].now(self.time);
        let cluster = self.hosts[host].cluster.as_mut().expect("a running host has a node");
        let actions = match &mut self.meter {
            Some(meter) => meter.time(|| call(cluster, now)),
            None => call(cluster, now),
        };
        self.perform(host, actions);
    }

    fn tick(&mut self, host: HostIx) {
        self.schedule(self.time + TICK_MS, host, Event::Tick);
        self.replicate(host);
        let data = &self.hosts[host].data;
        let is_replica_online = |replica: &HostIx| {
            let Data { following, link_up, .. } = self.hosts[*replica].data;
            self.hosts[*replica].is_up() && link_up && following.is_some_and(|following| following.primary == host)
        };
        let replication = Replication {
            offset: data.offset,
            data_missing: data.offset == 0,
            primary_silent_ms: data.last_contact.map(|at| self.time - at),
            link_up: data.link_up || data.following.is_none() && data.acks.keys().any(is_replica_online),
            writes_paused: data.paused,
        };
        let upstream = data.following.map(|following| self.addresses[following.primary]);
        self.feed(host, |cluster, now| {
            let follows_old_primary = cluster.primary_address().is_some_and(|(ip, _)| Some(host_at(&ip)) != upstream);
            cluster.replication(if follows_old_primary { replication.without_link() } else { replication });
            cluster.tick(now)
        });
    }

    fn wake(&mut self, host: HostIx) {
        self.hosts[host].wake_at = None;
        self.feed(host, Cluster::wake);
        self.retry_postponed(host);
    }

    /// Simulates one tick of writes on a primary, or of replication on a replica.
    fn replicate(&mut self, host: HostIx) {
        let Some(following) = self.hosts[host].data.following else {
            let is_burst = self.time % 10_000 < 1000 && self.meter.is_none() || self.hosts[host].data.offset == 0;
            if self.hosts[host].accepts_writes() && (self.is_busy || is_burst) {
                self.hosts[host].data.offset += 1 + self.chance.below(1000);
            }
            return self.feed_replicas(host);
        };
        let primary = following.primary;
        let seen = &self.hosts[primary];
        let reachable = seen.is_running() && !self.net.is_blocked(host, primary) && !self.net.is_blocked(primary, host);
        let topology = self.hosts[host].topology.as_ref();
        let expected = topology.and_then(|topology| topology.nodes.get(usize::from(topology.myself().replicaof)));
        let is_verified = expected.map(|node| node.id) == seen.cluster.as_ref().map(Cluster::my_id);
        let can_sync = reachable && is_verified && seen.data.following.is_none();
        let primary = can_sync.then(|| (seen.data.offset, seen.data.keys.clone()));
        let copy_ms = self.chance.within(50..=3000);
        self.hosts[host].data.sync_from(primary, self.time, copy_ms);
        let Host { data, cluster, .. } = &self.hosts[host];
        if data.link_up && cluster.as_ref().is_some_and(Cluster::acks_as_eligible) {
            let offset = data.offset;
            self.hosts[following.primary].data.acks.insert(host, offset);
        }
    }

    /// Writes the replication stream to the replicas' sockets. A real primary does this before it reports its new offset.
    fn feed_replicas(&mut self, primary: HostIx) {
        for host in 0..self.hosts.len() {
            let Data { following, link_up, link_fault, .. } = self.hosts[host].data;
            let is_linked = following.is_some_and(|it| it.primary == primary) && link_up && link_fault.is_none();
            if is_linked && self.hosts[host].is_running() && !self.net.is_blocked(primary, host) {
                let Data { offset, keys, .. } = &self.hosts[primary].data;
                self.hosts[host].data.unread = Some((*offset, keys.clone()));
            }
        }
    }

    fn address_of(&self, host: HostIx) -> String {
        address(self.addresses[host])
    }

    fn host_at(&self, ip: &str) -> HostIx {
        let wanted = host_at(ip);
        if self.addresses[wanted] == wanted {
            return wanted;
        }
        self.addresses.iter().position(|address| *address == wanted).expect("every address has a host")
    }

    fn accept(&mut self, host: HostIx, conn: ConnIx) {
        let Some(dialer) = self.net.conn(conn).map(|conn| conn.sides[0]) else { return };
        let link = self.hosts[host].accept();
        let incarnation = self.hosts[host].incarnation;
        let side = &mut self.net.conn(conn).expect("the connection exists").sides[1];
        (side.link, side.incarnation, side.open) = (Some(link), incarnation, true);
        self.hosts[host].links.insert(link, (conn, 1));
        let (remote, local) = (self.address_of(dialer.host), self.address_of(host));
        self.feed(host, |cluster, now| {
            let actions = cluster.opened(link, &remote, now);
            cluster.local_address(link, &local);
            actions
        });
    }

    fn refuse(&mut self, conn: ConnIx) {
        let Some(dialer) = self.net.conn(conn).map(|conn| conn.sides[0]) else { return };
        let at = self.time + self.net.delay(&mut self.chance);
        self.schedule(at, dialer.host, Event::Answer(conn, false));
    }

    /// Sends a TCP reset to the other side.
    fn reset(&mut self, conn: ConnIx, side: usize) {
        self.send(conn, side, Item::Reset);
    }

    fn finish_connect(&mut self, host: HostIx, conn: ConnIx, is_open: bool) {
        let Some(side) = self.net.conn(conn).map(|conn| conn.sides[0]) else { return };
        if !side.open || side.incarnation != self.hosts[host].incarnation {
            return;
        }
        let link = side.link.expect("the connecting side has a link ID");
        if is_open {
            let peer = self.net.conn(conn).expect("the connection exists").sides[1].host;
            let ip = self.address_of(peer);
            self.feed(host, |cluster, now| cluster.opened(link, &ip, now));
        } else {
            self.close_silently(host, conn, 0, link);
            self.feed(host, |cluster, now| cluster.closed(link, LinkEnd::Refused, now));
        }
    }

    /// Closes one side of a connection without notifying the peer.
    fn close_silently(&mut self, host: HostIx, conn: ConnIx, side: usize, link: LinkId) {
        self.hosts[host].links.remove(&link);
        self.net.conn(conn).expect("the connection exists").sides[side].open = false;
        self.net.reap(conn);
    }

    fn arrived(&mut self, host: HostIx, conn: ConnIx, side: usize, item: Item) {
        let Some(sides) = self.net.conn(conn).map(|conn| conn.sides) else { return };
        let (mine, other) = (sides[side], sides[1 - side]);
        let is_open = mine.open && mine.incarnation == self.hosts[host].incarnation;
        let Some(link) = mine.link.filter(|_| is_open) else {
            if matches!(item, Item::Packet(_)) {
                self.reset(conn, side);
            }
            return;
        };
        match item {
            Item::Packet(packet) => {
                // The receiver owns its copy of the packet, as if it had decoded it.
                let (packet, ip) = (Arc::unwrap_or_clone(packet), self.address_of(other.host));
                self.feed(host, |cluster, now| cluster.received(link, packet, &ip, now));
            }
            Item::Fin => {
                self.close_silently(host, conn, side, link);
                self.feed(host, |cluster, now| cluster.closed(link, LinkEnd::Closed, now));
            }
            Item::Reset => {
                self.close_silently(host, conn, side, link);
                self.feed(host, |cluster, now| cluster.closed(link, LinkEnd::Lost, now));
            }
        }
    }

    fn dial(&mut self, host: HostIx, link: LinkId, ip: &str) {
        let to = self.host_at(ip);
        let conn = self.net.dial(host, self.hosts[host].incarnation, link, to);
        self.hosts[host].links.insert(link, (conn, 0));
        self.send_syn(conn);
    }

    fn send_syn(&mut self, conn: ConnIx) {
        let Some([host, to]) = self.net.conn(conn).map(|conn| conn.sides.map(|side| side.host)) else { return };
        match self.net.obstacle(host, to) {
            Some(Verdict::Drop) => return self.schedule(self.time + SYN_INTERVAL_MS, host, Event::Redial(conn)),
            Some(Verdict::Reject) => return self.refuse(conn),
            None => {}
        }
        let syn_at = self.time + self.net.delay(&mut self.chance);
        let syn_ack_at = syn_at + self.net.delay(&mut self.chance);
        self.schedule(syn_at, to, Event::Dialed(conn));
        if self.hosts[to].is_up() {
            self.schedule(syn_ack_at, host, Event::Answer(conn, true));
        }
    }

    /// Executes one action of a node.
    pub fn execute(&mut self, host: HostIx, action: Action) {
        match action {
            Action::PublishTopology(topology) => {
                self.note_successor(host, &topology);
                self.hosts[host].topology = Some(topology);
            }
            Action::Connect { link, ip, .. } => self.dial(host, link, &ip),
            Action::Send(link, packet) => {
                if let Some(meter) = &mut self.meter {
                    meter.sent(&packet);
                }
                if let Some((conn, side)) = self.hosts[host].links.get(&link).copied() {
                    self.send(conn, side, Item::Packet(packet));
                }
            }
            Action::Close(link) => {
                if let Some((conn, side)) = self.hosts[host].links.remove(&link) {
                    self.close_side(conn, side);
                }
            }
            Action::Replicate { ip, .. } => {
                // A demoted primary loses its own keys in the full sync.
                if self.hosts[host].data.following.is_none() {
                    self.delete(host, |_| true);
                }
                let primary = self.host_at(&ip);
                self.hosts[host].data.follow(primary);
            }
            Action::StopReplication => {
                self.record_promotion(host);
                self.hosts[host].data.promote();
            }
            Action::HandedOver(number, _) => {
                let host = &mut self.hosts[host];
                let is_new = host.cluster.as_mut().is_some_and(|cluster| cluster.handover_noted(number));
                host.data.paused &= !is_new;
            }
            Action::HandoverIsLate => self.hosts[host].data.paused = false,
            Action::PauseWrites(until) => self.hosts[host].data.paused = until.is_some(),
            Action::SaveConfig | Action::WriteConfig => {}
            Action::FlushAll => self.delete(host, |_| true),
            Action::DropSlots(slots) => self.delete(host, |slot| slots.iter().any(|lost| lost.number() == slot)),
            Action::Confirmed if !self.hosts[host].postponed.is_empty() => self.schedule(self.time, host, Event::Wake),
            Action::Deliver { .. } | Action::Confirmed => {}
        }
    }

    pub fn schedule_wake(&mut self, host: HostIx) {
        let Some(wake_at) = self.hosts[host].cluster.as_ref().and_then(|cluster| cluster.wake_at()) else { return };
        let at = self.hosts[host].time_of(wake_at).max(self.time + 1);
        if self.hosts[host].wake_at != Some(at) {
            self.hosts[host].wake_at = Some(at);
            self.schedule(at, host, Event::Wake);
        }
    }

    /// Runs a CLUSTER command. Returns false if the host is down, if the command is rejected, or if it is postponed until the
    /// node's replicas have confirmed the node's migration state.
    pub fn command(&mut self, host: HostIx, argv: &[&str]) -> bool {
        let done = self.try_command(host, argv);
        if done.is_none() {
            let argv = argv.iter().map(ToString::to_string).collect();
            self.hosts[host].postponed.push((self.time + CONFIRMED_WITHIN_MS, argv));
        }
        done == Some(true)
    }

    /// Retries the commands that wait for replica confirmation, as a real node's `Controller` does.
    fn retry_postponed(&mut self, host: HostIx) {
        for (until, argv) in std::mem::take(&mut self.hosts[host].postponed) {
            let args: Vec<&str> = argv.iter().map(String::as_str).collect();
            if self.time <= until && self.try_command(host, &args).is_none() {
                self.hosts[host].postponed.push((until, argv));
            }
        }
    }

    /// Runs a CLUSTER command once. Returns whether it succeeded, or `None` if it must wait for replica confirmation.
    pub fn try_command(&mut self, host: HostIx, argv: &[&str]) -> Option<bool> {
        let args: Vec<&[u8]> = argv.iter().map(|arg| arg.as_bytes()).collect();
        let (mut out, now) = (Vec::new(), self.hosts[host].now(self.time));
        let mut reply = coreslot::resp::Reply::new(&mut out, coreslot::resp::Proto::Resp2);
        crate::trace::set(self.time, host);
        let data = &self.hosts[host].data;
        let slot = argv.get(2).and_then(|arg| arg.parse().ok());
        let facts = Facts {
            keys: data.keys.keys().map(|slot| data.count(*slot) as u64).sum(),
            keys_in_slot: slot.map_or(0, |slot| data.count(slot) as u64),
            ..Facts::default()
        };
        let Some(cluster) = &mut self.hosts[host].cluster else { return Some(false) };
        match cluster.command(&args, now, facts, &mut reply) {
            Ok(actions) => {
                crate::trace::fault(self.time, format_args!("host {host}: {argv:?}"));
                self.perform(host, actions);
                Some(true)
            }
            Err(error) if awaits_replica_sync(&error) => {
                self.feed(host, Cluster::wake);
                None
            }
            Err(_) => Some(false),
        }
    }
}

/// Returns the first and last slot initially assigned to a primary.
pub fn share(primary: usize, primaries: usize) -> (usize, usize) {
    const SLOTS: usize = 16384;
    (primary * SLOTS / primaries, (primary + 1) * SLOTS / primaries - 1)
}
