//! The machines of a simulation and the node processes on them: starting, stopping and forming a cluster.

use super::client::{Client, Lost};
use super::grammar::{self, Grammar};
use super::oracle;
use super::plan::Plan;
use super::value::Value;
use crate::chance::Chance;
use crate::kernel::{self, HostId, MS, Pid, SECOND};
use coreslot::base::limits::SLOTS;
use coreslot::cores::bus::driver::Signal;
use coreslot::cores::wake::Waker;
use coreslot::data::plane::memory_limit::defragmenter::HeapGauge;
use coreslot::node::config::Config;
use coreslot::node::log::LogDrain;
use coreslot::node::{boot, title::Title};
use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::IntoRawFd;
use std::os::unix::net::UnixStream;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

pub const PORT: u16 = 6379;
pub const PROXY_PORT: u16 = 6380;
pub const CORE_PORT: u16 = 6400;
pub const BUS_PORT: u16 = 16379;

/// The time limit for any awaited condition or reply, once all faults have been removed.
pub const RECOVERY_TIMEOUT: u64 = 120 * SECOND;

/// The index of a machine. Node `n` belongs to shard `n % shards`, where a *shard* is a primary and its replicas.
pub type Node = usize;

/// For each process that handles SIGTERM, the descriptor that its handler writes to.
static SIGTERM: Mutex<BTreeMap<Pid, i32>> = Mutex::new(BTreeMap::new());

static GAUGES: Mutex<BTreeMap<Pid, HeapGauge>> = Mutex::new(BTreeMap::new());

/// Tells a process that memory is short, and how much its snapshots may still take.
pub fn set_shortage(pid: Pid, allowance: Option<u64>) {
    GAUGES.lock().unwrap().get(&pid).into_iter().for_each(|gauge| gauge.set_shortage(allowance));
}

struct SimulatedProcess;

impl boot::Process for SimulatedProcess {
    fn signals(&self) -> io::Result<Vec<(Signal, UnixStream)>> {
        let (receiver, sender) = UnixStream::pair()?;
        SIGTERM.lock().unwrap().insert(kernel::with(|kernel| kernel.current_pid()), sender.into_raw_fd());
        Ok(vec![(Signal::Terminate, receiver)])
    }

    /// The waker is unused because the simulator's logger does not need to wake the bus core. The heap
    /// gauge is left at zero because all simulated nodes share one heap.
    fn attach(&self, _: Waker, gauge: HeapGauge) -> io::Result<()> {
        GAUGES.lock().unwrap().insert(kernel::with(|kernel| kernel.current_pid()), gauge);
        Ok(())
    }
}

/// The `main` of a node's process.
pub fn serve(config_text: &str) {
    let start = || -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        std::fs::create_dir_all("/data")?;
        std::fs::File::open("/")?.sync_all()?;
        std::env::set_current_dir("/data")?;
        let mut config = Config::default();
        config.load_text(config_text.as_bytes()).expect("a valid configuration");
        boot::start(config, LogDrain::detached(), Title::default(), SimulatedProcess)
    };
    if let Err(error) = start() {
        trace!("{error}");
        kernel::exit(1);
    }
}

/// Sends SIGTERM.
pub fn terminate(pid: Pid) {
    match SIGTERM.lock().unwrap().get(&pid) {
        Some(fd) => kernel::with(|kernel| kernel.write_as(pid, *fd, &[0])),
        None => kernel::with(|kernel| kernel.kill(pid)),
    }
}

/// Polls until `attempt` succeeds. Panics with its last error after [`RECOVERY_TIMEOUT`].
pub fn eventually<T>(goal: &str, mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let (deadline, mut interval) = (kernel::now() + RECOVERY_TIMEOUT, 10 * MS);
    loop {
        match attempt() {
            Ok(result) => return result,
            Err(reason) if kernel::now() > deadline => panic!("timed out waiting until {goal}: {reason}"),
            Err(reason) => trace!("waiting until {goal}: {reason}"),
        }
        kernel::sleep(interval);
        interval = (2 * interval).min(2 * SECOND);
    }
}

impl From<Lost> for String {
    fn from(lost: Lost) -> String {
        format!("no reply ({lost:?})")
    }
}

pub struct Fleet {
    pub plan: Plan,
    pub grammar: Grammar,
    /// One host for each node, followed by a spare host.
    hosts: Vec<HostId>,
    /// The most recent process on each host.
    pids: Mutex<Vec<Pid>>,
    /// In standalone mode, the node that the operator has made the primary.
    primary: AtomicUsize,
}

impl Fleet {
    /// Starts the nodes, and connects them.
    pub fn start(plan: Plan, chance: &mut Chance) -> Fleet {
        let add = |node: usize| {
            let (name, address) = (format!("node{node}"), Ipv4Addr::new(10, 0, 1, node as u8 + 100));
            kernel::with(|kernel| kernel.add_host(&name, address, plan.socket_buffer))
        };
        let hosts: Vec<_> = (0..=plan.nodes()).map(add).collect();
        let pids = Mutex::new(vec![0; hosts.len()]);
        let mut fleet = Fleet { plan, grammar: Grammar::new(), hosts, pids, primary: AtomicUsize::new(0) };
        for node in fleet.nodes() {
            fleet.launch(node);
            kernel::sleep(chance.below(100 * MS));
        }
        fleet.nodes().for_each(|node| _ = fleet.run_until_ok(node, "PING"));
        let mut client = fleet.connect(0).expect("node 0 is up").quiet();
        fleet.grammar = grammar::read(|line| client.run(line).expect("node 0 is up"));
        if fleet.plan.is_cluster {
            fleet.form_cluster();
        }
        fleet
    }

    fn form_cluster(&self) {
        let shards = self.plan.shards;
        for shard in 0..shards {
            let (first, end) = (shard * SLOTS / shards, (shard + 1) * SLOTS / shards);
            self.run_until_ok(shard, &format!("CLUSTER ADDSLOTSRANGE {first} {}", end - 1));
            self.run_until_ok(shard, &format!("CLUSTER SET-CONFIG-EPOCH {}", shard + 1));
        }
        self.nodes().skip(1).for_each(|node| self.meet(node, 0));
        self.nodes().skip(shards).for_each(|node| self.replicate(node, node % shards));
    }

    pub fn meet(&self, node: Node, member: Node) {
        self.run_until_ok(node, &format!("CLUSTER MEET {} {PORT}", self.address(member).ip()));
    }

    pub fn replicate(&self, node: Node, primary: Node) {
        self.run_until_ok(node, &format!("CLUSTER REPLICATE {}", self.run_until_ok(primary, "CLUSTER MYID").text()));
    }

    pub fn nodes(&self) -> std::ops::Range<Node> {
        0..self.plan.nodes()
    }

    /// Returns a machine that is not part of the deployment.
    pub fn spare(&self) -> Node {
        self.plan.nodes()
    }

    /// Returns the other nodes of a node's shard.
    pub fn siblings(&self, node: Node) -> Vec<Node> {
        self.nodes().filter(|other| *other != node && other % self.plan.shards == node % self.plan.shards).collect()
    }

    pub fn host(&self, node: Node) -> HostId {
        self.hosts[node]
    }

    pub fn pid(&self, node: Node) -> Pid {
        self.pids.lock().unwrap()[node]
    }

    pub fn exit_status(&self, node: Node) -> Option<i32> {
        let pid = self.pid(node);
        kernel::with(|kernel| kernel.status(pid))
    }

    pub fn address(&self, node: Node) -> SocketAddrV4 {
        SocketAddrV4::new(kernel::with(|kernel| kernel.network.address(self.hosts[node])), PORT)
    }

    pub fn node_at(&self, address: &str) -> Option<Node> {
        self.nodes().find(|node| address.split(':').next() == Some(&self.address(*node).ip().to_string()))
    }

    pub fn standalone_primary(&self) -> Node {
        self.primary.load(Ordering::Relaxed)
    }

    pub fn set_standalone_primary(&self, node: Node) {
        self.primary.store(node, Ordering::Relaxed);
    }

    /// Starts a node's process.
    pub fn launch(&self, node: Node) {
        let (mut config, primary) = (self.plan.config(node), self.standalone_primary());
        if !self.plan.is_cluster && node != primary {
            config += &format!("replicaof {} {PORT}\n", self.address(primary).ip());
        }
        if self.plan.is_cluster && self.plan.nodes() == 1 {
            // Without peers, a node does not learn its address, and its proxy would use loopback, which is not simulated.
            config += &format!("cluster-announce-ip {}\n", self.address(node).ip());
        }
        self.launch_with(node, config);
    }

    pub fn launch_with(&self, node: Node, config: String) {
        trace!("=== start node{node} at {}", self.address(node));
        oracle::restart(self.hosts[node]);
        let pid = kernel::with(|kernel| kernel.spawn(self.hosts[node], self.plan.open_files, move || serve(&config)));
        self.pids.lock().unwrap()[node] = pid;
    }

    /// Sends SIGTERM.
    pub fn terminate(&self, node: Node) {
        terminate(self.pid(node));
    }

    pub fn connect(&self, node: Node) -> Result<Client, Lost> {
        Client::connect(self.address(node))
    }

    /// Runs a command on a new connection. Returns `Err` for an error reply as well as for a missing reply.
    pub fn run(&self, node: Node, line: &str) -> Result<Value, String> {
        let reply = self
            .connect(node)
            .and_then(|mut client| client.run(line))
            .map_err(|lost| format!("node{node}: {lost:?}"))?;
        if reply.is_error() { Err(format!("node{node}: {reply:?}")) } else { Ok(reply) }
    }

    /// Repeats a command until the node accepts it.
    pub fn run_until_ok(&self, node: Node, line: &str) -> Value {
        eventually(&format!("{line} succeeds"), || self.run(node, line))
    }
}
