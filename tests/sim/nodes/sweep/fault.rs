//! The faults, and the operator's commands that are injected like faults. Each heals by itself.

use super::ledger::{self, Stop, Trouble, during};
use super::setup::{MANUAL_FAILOVER_TIMEOUT, NODE_TIMEOUT, Tag, deployment, host_of};
use super::steps::{Medium, Step};
use super::{claims, machines, outage};
use crate::kernel::disk::Health;
use crate::kernel::network::Rule;
use crate::kernel::{self, MS, SECOND};
use crate::net::Verdict;
use crate::nodes::fleet::{BUS_PORT, Node, PORT};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A restart that comes before any failover.
pub const QUICK: u64 = 10 * MS;
/// No timeout expires in this time.
pub const SHORT: u64 = 550 * MS;
/// A failover after the node timeout, and the write pause of a manual failover, both end within this time.
pub const LONG: u64 = 2 * NODE_TIMEOUT + SECOND;
pub const DELAY: u64 = 300 * MS;

/// Which of a node's connections with other nodes a fault affects. Clients always reach it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Links {
    Bus,
    /// The bus connections with the other participants. The voters still reach both sides.
    PeerBus,
    /// Replication and migration.
    Streams,
    All,
}

#[derive(Clone, Copy)]
enum Action {
    Stop(Stop),
    Shutdown(&'static str),
    Pause,
    Cut(Links),
    Delay(Links),
    Reset,
    Disk(Health),
    Failover,
    /// Moves a replica to the other shard.
    Replicate,
}

pub struct Fault {
    pub name: &'static str,
    action: Action,
    duration: u64,
}

const fn fault(name: &'static str, action: Action, duration: u64) -> Fault {
    Fault { name, action, duration }
}

pub static FAULTS: &[Fault] = &[
    fault("kill-quick", Action::Stop(Stop::Kill), QUICK),
    fault("kill-late", Action::Stop(Stop::Kill), LONG),
    fault("power-quick", Action::Stop(Stop::Power), QUICK),
    fault("power-late", Action::Stop(Stop::Power), LONG),
    fault("term-quick", Action::Stop(Stop::Clean), QUICK),
    fault("term-late", Action::Stop(Stop::Clean), LONG),
    fault("pause-short", Action::Pause, SHORT),
    fault("pause-long", Action::Pause, LONG),
    fault("cut-bus", Action::Cut(Links::Bus), LONG),
    fault("cut-peer-bus", Action::Cut(Links::PeerBus), LONG),
    fault("cut-streams", Action::Cut(Links::Streams), LONG),
    fault("cut-all", Action::Cut(Links::All), LONG),
    fault("delay-bus", Action::Delay(Links::Bus), NODE_TIMEOUT),
    fault("delay-streams", Action::Delay(Links::Streams), NODE_TIMEOUT),
    fault("reset", Action::Reset, QUICK),
    fault("disk-slow", Action::Disk(Health::Slow { up_to: DELAY, stalls_writes: true }), NODE_TIMEOUT),
    fault("disk-hung", Action::Disk(Health::Hung), LONG),
    fault("disk-full", Action::Disk(Health::Full { room: 0 }), LONG),
    fault("failover", Action::Failover, MANUAL_FAILOVER_TIMEOUT),
    fault("replicate", Action::Replicate, QUICK),
    fault("shutdown", Action::Shutdown("SHUTDOWN"), SHORT),
    fault("shutdown-failover", Action::Shutdown("SHUTDOWN FAILOVER"), SHORT),
];

/// The number of faults that have not healed yet.
static ACTIVE: AtomicUsize = AtomicUsize::new(0);

pub fn is_active() -> bool {
    ACTIVE.load(Ordering::Relaxed) > 0
}

/// Starts a fault before the calling thread does anything else.
pub fn inject(fault: &'static Fault, node: Node) {
    trace!("=== inject {} into node{node}", fault.name);
    ACTIVE.fetch_add(1, Ordering::Relaxed);
    kernel::interrupt(move || {
        fault.run(node);
        ACTIVE.fetch_sub(1, Ordering::Relaxed);
    });
}

impl Fault {
    pub fn applies_to(&self, node: Node, step: &Step) -> bool {
        let (is_replica, setup) = (claims::role(node).is_replica, deployment().setup);
        match self.action {
            _ if !machines::is_up(node) => false,
            // The end of the first such fault would end the second too.
            Action::Pause if ledger::lock().troubles(node).any(|it| it == Trouble::Paused) => false,
            Action::Disk(_) if ledger::lock().troubles(node).any(|it| matches!(it, Trouble::Disk(_))) => false,
            Action::Replicate if setup.is_single_shard => false,
            Action::Cut(Links::PeerBus) if setup.is_single_shard && !setup.has_witness() => false,
            Action::Stop(Stop::Power) | Action::Pause if step.node == node => true,
            // A witness saves lists and votes, so every fault of its process, its disk and its bus matters.
            Action::Stop(_) | Action::Pause | Action::Disk(_) | Action::Reset if setup.is_group => true,
            Action::Cut(Links::Bus) | Action::Delay(Links::Bus) if setup.is_group => true,
            _ if !deployment().takes_part(node) => false,
            Action::Failover | Action::Replicate => is_replica,
            Action::Shutdown(_) => !is_replica,
            _ => true,
        }
    }

    /// Returns whether it stops the step itself. Otherwise, it cannot separate steps that follow each other immediately.
    pub fn preempts(&self, node: Node, step: &Step) -> bool {
        step.node == node
            && matches!(self.action, Action::Stop(Stop::Kill | Stop::Power) | Action::Pause | Action::Disk(_))
    }

    /// Returns whether it matters if the fault comes just before or just after a step.
    pub fn touches(&self, node: Node, step: &Step) -> bool {
        let is_own = step.node == node;
        match (self.action, step.medium) {
            (_, Medium::Scenario) => true,
            (Action::Stop(Stop::Kill), Medium::Write | Medium::Entry) => is_own,
            (Action::Stop(Stop::Power) | Action::Disk(Health::Hung), Medium::Sync) => is_own,
            (Action::Stop(Stop::Clean) | Action::Disk(_), Medium::Write) => is_own,
            (Action::Disk(_), _) | (_, Medium::Write | Medium::Sync | Medium::Entry) => false,
            (Action::Cut(Links::Streams) | Action::Delay(Links::Streams), Medium::Bus(_)) => false,
            (Action::Cut(Links::Bus | Links::PeerBus) | Action::Delay(Links::Bus), Medium::Stream(_)) => false,
            (_, Medium::Bus(to) | Medium::Stream(to)) => is_own || to == node,
        }
    }

    fn run(&self, node: Node) {
        let host = host_of(node);
        let wait = || kernel::sleep(self.duration);
        match self.action {
            Action::Stop(stop) => machines::stop(node, stop, self.duration),
            Action::Shutdown(command) => machines::shut_down(node, command, self.duration),
            Action::Pause => during(node, Trouble::Paused, || {
                let pid = machines::pid(node);
                kernel::with(|kernel| kernel.pause(pid));
                wait();
                kernel::with(|kernel| kernel.resume(pid));
            }),
            Action::Cut(links) => cut(node, links, wait),
            Action::Delay(links) => during(node, links.trouble(Trouble::BusStalled), || {
                delay(&links.rules(node));
                wait();
                end_delay(&links.rules(node));
            }),
            Action::Reset => during(node, Trouble::BusStalled, || {
                kernel::with(|kernel| kernel.network.reset_connections(host, 1));
                wait();
            }),
            Action::Disk(health) => during(node, Trouble::Disk(health), || {
                kernel::with(|kernel| kernel.disk(host).set_health(health));
                wait();
                kernel::with(|kernel| kernel.disk(host).set_health(Health::Good));
            }),
            Action::Failover => {
                outage::restart_clock();
                if machines::run(node, "CLUSTER FAILOVER").is_ok() {
                    machines::wait_until(self.duration, || !claims::role(node).is_replica);
                }
            }
            Action::Replicate => {
                let other =
                    if claims::role(node).is_in_shard_of(Tag::Neighbor) { Tag::Resident } else { Tag::Neighbor };
                _ = machines::replicate(node, other);
                wait();
            }
        }
    }
}

/// Drops a node's packets until `wait` returns.
pub fn cut(node: Node, links: Links, wait: impl FnOnce()) {
    during(node, links.trouble(Trouble::Partitioned), || {
        kernel::with(|kernel| kernel.network.add_rules(&links.rules(node)));
        wait();
        kernel::with(|kernel| kernel.network.remove_rules(&links.rules(node)));
    });
}

/// The connections whose packets are late. The network takes only the whole list.
static DELAYED: Mutex<Vec<Rule>> = Mutex::new(Vec::new());

pub fn delay(rules: &[Rule]) {
    let mut delayed = DELAYED.lock().unwrap();
    delayed.extend(rules);
    kernel::with(|kernel| kernel.network.set_delay(&delayed, DELAY));
}

fn end_delay(rules: &[Rule]) {
    let mut delayed = DELAYED.lock().unwrap();
    for rule in rules {
        let index = delayed.iter().position(|other| other == rule).expect("the rule was added");
        delayed.remove(index);
    }
    kernel::with(|kernel| kernel.network.set_delay(&delayed, DELAY));
}

impl Links {
    fn trouble(self, with_voters: Trouble) -> Trouble {
        match self {
            Links::Bus | Links::All => with_voters,
            Links::PeerBus => Trouble::CutFromPeers,
            Links::Streams => Trouble::StreamStalled,
        }
    }

    pub fn rules(self, node: Node) -> Vec<Rule> {
        let port = match self {
            Links::Bus | Links::PeerBus => Some(BUS_PORT),
            Links::Streams => Some(PORT),
            Links::All => None,
        };
        let is_affected = |peer: &Node| *peer != node && (self != Links::PeerBus || deployment().takes_part(*peer));
        let rule = |from, to| Rule { from: host_of(from), to: host_of(to), port, verdict: Verdict::Drop };
        deployment().nodes().filter(is_affected).flat_map(|peer| [rule(node, peer), rule(peer, node)]).collect()
    }
}
