//! The nodes' processes, and a supervisor that restarts each one that exits.

use super::ledger::{self, Stop, Trouble};
use super::setup::{Lag, SPARE, Tag, deployment, host_of};
use super::{claims, steps, verdict};
use crate::kernel::{self, MS, Pid, SECOND};
use crate::nodes::client::{Client, args};
use crate::nodes::fleet::{self, Node, PORT};
use crate::nodes::round::spawn;
use crate::nodes::value::Value;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Mutex;

const POLL_INTERVAL: u64 = 10 * MS;
const SHUTDOWN_TIMEOUT: u64 = 20 * SECOND;
const SOCKET_BUFFER: usize = 256 << 10;
/// The buffer in a setup with a backlog. It is small, so that little data fills it.
pub const SMALL_SOCKET_BUFFER: usize = 8 << 10;
const KILLED: i32 = 128 + libc::SIGKILL;

#[derive(Default)]
struct Machine {
    pid: Pid,
    id: String,
    /// When the process was asked to shut down.
    stopping_since: Option<u64>,
    /// How long the node stays down after its next exit.
    downtime: u64,
    /// While the node is down, its incident in the ledger and the time of its restart.
    outage: Option<(usize, u64)>,
    /// Whether the scenario keeps it down.
    is_held: bool,
    /// The number of requests to shut down that it has neither followed nor refused yet.
    requests: usize,
}

static MACHINES: Mutex<Vec<Machine>> = Mutex::new(Vec::new());

fn with<T>(node: Node, work: impl FnOnce(&mut Machine) -> T) -> T {
    work(&mut MACHINES.lock().unwrap()[node])
}

pub fn address(node: Node) -> SocketAddrV4 {
    SocketAddrV4::new(Ipv4Addr::new(10, 0, 1, 100 + node as u8), PORT)
}

pub fn pid(node: Node) -> Pid {
    with(node, |it| it.pid)
}

pub fn id(node: Node) -> String {
    with(node, |it| it.id.clone())
}

fn status(node: Node) -> Option<i32> {
    kernel::with(|kernel| kernel.status(pid(node)))
}

pub fn is_up(node: Node) -> bool {
    status(node).is_none()
}

pub fn is_stopping(node: Node) -> bool {
    with(node, |it| it.requests > 0)
}

pub fn start() {
    let has_backlog = matches!(deployment().setup.lag, Some(Lag::Backlog(_)));
    let buffer = if has_backlog { SMALL_SOCKET_BUFFER } else { SOCKET_BUFFER };
    for node in 0..=SPARE {
        kernel::with(|kernel| kernel.add_host(&format!("node{node}"), *address(node).ip(), buffer));
        MACHINES.lock().unwrap().push(Machine::default());
    }
    kernel::with(kernel::Kernel::calm);
    for node in deployment().nodes() {
        launch(node);
        let id = run_until_ok(node, "CLUSTER MYID");
        with(node, |it| it.id = id.text().into());
    }
    spawn("supervisor".into(), || {
        loop {
            for node in deployment().nodes() {
                supervise(node);
            }
            kernel::sleep(POLL_INTERVAL);
        }
    });
}

fn launch(node: Node) {
    trace!("=== start node{node}");
    steps::restart(node);
    claims::forget_rivals(node);
    let pid = serve(node, deployment().config(node));
    with(node, |it| it.pid = pid);
}

/// Starts a server on a machine.
pub fn serve(node: Node, config: String) -> Pid {
    kernel::with(|kernel| kernel.spawn(host_of(node), 1024, move || fleet::serve(&config)))
}

fn supervise(node: Node) {
    let Some(status) = status(node) else { return };
    let now = kernel::now();
    if let Some((incident, _)) = with(node, |it| it.outage.take_if(|(_, due)| now >= *due && !it.is_held)) {
        ledger::lock().close(incident);
        launch(node);
    } else if with(node, |it| it.outage.is_none()) {
        let was_asked = with(node, |it| it.stopping_since.is_some());
        if !was_asked {
            // As in Redis, a node may exit if it cannot write its AOF or `nodes.conf`.
            if !ledger::lock().had_full_disk(node, now - SECOND) {
                verdict::fail("a node exits by itself", &format!("node{node}, with status {status}"));
            }
            with(node, |it| it.downtime = SECOND);
        }
        record_exit(node, if was_asked && status != KILLED { Stop::Clean } else { Stop::Kill });
    }
}

fn record_exit(node: Node, stop: Stop) {
    with(node, |it| {
        let incident = ledger::lock().stop(node, stop, it.stopping_since.take());
        it.outage = Some((incident, kernel::now() + std::mem::take(&mut it.downtime)));
    });
}

/// Sets whether a node stays down once it has exited.
pub fn hold(node: Node, is_held: bool) {
    with(node, |it| it.is_held = is_held);
}

/// Stops a node for at least `downtime`, and waits for its exit.
pub fn stop(node: Node, stop: Stop, downtime: u64) {
    let pid = pid(node);
    match stop {
        _ if !is_up(node) => return,
        Stop::Kill => kernel::with(|kernel| kernel.kill(pid)),
        Stop::Power => kernel::with(|kernel| kernel.cut_power_losing(host_of(node), true)),
        Stop::Clean => {
            return request_exit(node, downtime, || {
                fleet::terminate(pid);
                true
            });
        }
    }
    with(node, |it| it.downtime = it.downtime.max(downtime));
    record_exit(node, stop);
}

/// Like [`stop`], but with a command, which the node may refuse.
pub fn shut_down(node: Node, command: &str, downtime: u64) {
    let Ok(mut client) = Client::connect(address(node)) else { return };
    request_exit(node, downtime, || {
        _ = client.send(&[args(command)]).and_then(|()| client.read(SHUTDOWN_TIMEOUT));
        false
    });
}

/// `request` returns whether the node is obliged to exit.
fn request_exit(node: Node, downtime: u64, request: impl FnOnce() -> bool) {
    trace!("=== shut down node{node}");
    let began = kernel::now();
    let process = with(node, |it| {
        it.downtime = it.downtime.max(downtime);
        it.stopping_since.get_or_insert(began);
        it.requests += 1;
        it.pid
    });
    let is_binding = request();
    let has_exited = || kernel::with(|kernel| kernel.status(process)).is_some();
    let may_refuse =
        || kernel::now() > began + 3 * SECOND && (!is_binding || ledger::lock().had_full_disk(node, began));
    if !wait_until(SHUTDOWN_TIMEOUT, || has_exited() || may_refuse()) {
        verdict::fail("a node ignores SIGTERM", &format!("node{node}"));
    }
    with(node, |it| it.requests -= 1);
}

/// Polls for up to `timeout`, and returns whether the condition came true.
pub fn wait_until(timeout: u64, mut condition: impl FnMut() -> bool) -> bool {
    let began = kernel::now();
    while !condition() {
        let waited = kernel::now() - began;
        if waited > timeout {
            return false;
        }
        kernel::sleep((waited / 8).clamp(POLL_INTERVAL, 500 * MS));
    }
    true
}

/// Runs a command on a new connection. Returns `Err` for an error reply as well as for a missing reply.
pub fn run(node: Node, line: &str) -> Result<Value, String> {
    let reply = Client::connect(address(node))?.run(line)?;
    if reply.is_error() { Err(format!("node{node}: {reply:?}")) } else { Ok(reply) }
}

pub fn run_until_ok(node: Node, line: &str) -> Value {
    fleet::eventually(&format!("{line} succeeds"), || run(node, line))
}

/// Makes a node a replica of the tag's owner.
pub fn replicate(node: Node, tag: Tag) -> Result<Value, String> {
    let primary = claims::owner(tag).ok_or("the slot has no owner")?;
    ledger::during(node, Trouble::Reassigned, || run(node, &format!("CLUSTER REPLICATE {}", id(primary))))
}
