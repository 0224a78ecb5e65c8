//! A simulated machine that runs one node, which can be killed, restarted and suspended.

use crate::chance::Chance;
use crate::data::Data;
use crate::driver::Driver;
use crate::net::{ConnIx, HostIx};
use coreslot::cluster::now::Now;
use coreslot::cluster::options::Options;
use coreslot::cluster::{Cluster, LinkId};
use coreslot::contract::topology::{NodeId, Topology};
use rand_xoshiro::Xoshiro256PlusPlus;
use std::collections::HashMap;
use std::sync::Arc;

/// The client port of every node. Hosts differ by IP address.
pub const PORT: u16 = 7000;

/// The run state of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    Running,
    /// Stopped, as by SIGSTOP: the kernel still accepts connections and packets for it.
    Stopped,
    /// The process has exited: connections are refused.
    Dead,
    /// The machine is powered off: packets are dropped.
    Gone,
}

/// A machine and its node.
pub struct Host {
    pub id: NodeId,
    pub condition: Condition,
    pub cluster: Option<Cluster>,
    pub options: Options,
    /// Incremented when the process exits, which invalidates its timers and connections.
    pub incarnation: u32,
    pub driver: Driver,
    pub links: HashMap<LinkId, (ConnIx, usize)>,
    next_inbound: u64,
    /// Events queued while the process is stopped.
    pub inbox: Vec<crate::world::Event>,
    /// The wall clock's skew in milliseconds.
    pub clock_error: i64,
    /// The value of the monotonic clock at the start of the simulation.
    mono_base: u64,
    pub data: Data,
    pub topology: Option<Arc<Topology>>,
    /// The time of the wakeup that the node has requested between ticks.
    pub wake_at: Option<u64>,
    /// CLUSTER commands that are retried until this node's replicas have confirmed the change, each with its deadline.
    pub postponed: Vec<(u64, Vec<String>)>,
}

impl Host {
    pub fn new(ix: HostIx, id: NodeId, text: String, options: Options) -> Host {
        Host {
            id,
            condition: Condition::Dead,
            cluster: None,
            options,
            incarnation: 0,
            driver: Driver::new(text),
            links: HashMap::new(),
            next_inbound: 0,
            inbox: Vec::new(),
            clock_error: 0,
            mono_base: 1_000_000 * (ix as u64 + 1),
            data: Data::default(),
            topology: None,
            wake_at: None,
            postponed: Vec::new(),
        }
    }

    pub fn is_running(&self) -> bool {
        self.condition == Condition::Running
    }

    /// Returns whether the process exists, even if it is stopped.
    pub fn is_up(&self) -> bool {
        matches!(self.condition, Condition::Running | Condition::Stopped)
    }

    /// Converts simulation time to this host's clocks.
    pub fn now(&self, time: u64) -> Now {
        const START: u64 = 1_700_000_000_000;
        Now { unix_ms: (START + time).saturating_add_signed(self.clock_error), mono_ms: self.mono_base + time }
    }

    /// Converts this host's monotonic time to simulation time.
    pub fn time_of(&self, mono_ms: u64) -> u64 {
        mono_ms.saturating_sub(self.mono_base)
    }

    /// Sets the monotonic clock back by `ms`, because that clock does not advance while a machine is suspended.
    pub fn was_suspended(&mut self, ms: u64) {
        self.mono_base -= ms;
    }

    /// Starts the process from its nodes.conf.
    pub fn start(&mut self, random: Xoshiro256PlusPlus, time: u64) {
        let now = self.now(time);
        let cluster = Cluster::load(self.options.clone(), random, self.driver.text(), now);
        self.cluster = Some(cluster.unwrap_or_else(|error| panic!("{}: {error}", self.driver.text())));
        self.condition = Condition::Running;
        self.next_inbound = LinkId::INBOUND;
        self.data.restart();
    }

    /// Kills the process or powers off the machine. Returns the connections that were open.
    pub fn end(&mut self, condition: Condition, chance: &mut Chance) -> Vec<(ConnIx, usize)> {
        self.condition = condition;
        self.driver.end(condition, chance);
        self.cluster = None;
        self.incarnation += 1;
        self.inbox.clear();
        self.wake_at = None;
        self.topology = None;
        let mut conns: Vec<_> = std::mem::take(&mut self.links).into_iter().collect();
        conns.sort_by_key(|(link, _)| *link);
        conns.into_iter().map(|(_, conn)| conn).collect()
    }

    /// Returns the outbound connections in order of creation.
    pub fn outbound(&self) -> Vec<(ConnIx, usize)> {
        let mut links: Vec<_> = self.links.iter().filter(|(link, _)| !link.is_inbound()).collect();
        links.sort_by_key(|(link, _)| **link);
        links.into_iter().map(|(_, conn)| *conn).collect()
    }

    /// Allocates a link ID for an inbound connection.
    pub fn accept(&mut self) -> LinkId {
        self.next_inbound += 1;
        LinkId(self.next_inbound)
    }

    /// Returns whether the node accepts writes as a primary, according to its own topology.
    pub fn accepts_writes(&self) -> bool {
        self.is_running()
            && !self.data.paused
            && self.topology.as_ref().is_some_and(|topology| {
                topology.down.is_none() && !topology.nodes[usize::from(topology.me)].is_replica()
            })
    }
}

/// Returns the initial IP address of a host.
pub fn address(host: HostIx) -> String {
    format!("10.0.{}.{}", host / 250, host % 250 + 1)
}

/// Returns the host whose initial address is `ip`.
pub fn host_at(ip: &str) -> HostIx {
    let mut parts = ip.split('.').skip(2).map(|part| part.parse::<HostIx>().expect("a simulated address"));
    let (third, fourth) = (parts.next().expect("four parts"), parts.next().expect("four parts"));
    third * 250 + fourth - 1
}
