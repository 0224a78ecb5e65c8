//! Starts and controls server processes for the tests.
//!
//! [`Node::start`] runs coreslot, and [`Node::redis`] runs redis-server for comparison. Each node has its own directory and block
//! of ports, so tests can run in parallel. Dropping a node kills its process, and prints its log if the test failed. Set
//! `CORESLOT=/path` to test another build.

pub mod client;
pub mod differential;
pub mod secure;
pub mod tiny_io;
pub mod writer;

use client::Client;
use rustix::process::{Pid, Signal, kill_process};
use secure::Certificates;
use std::fs::{self, File};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// A generous timeout for startup, shutdown and other conditions that a test waits for.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A server process with its own directory and ports.
pub struct Node {
    child: Child,
    ports: Ports,
    folder: TempDir,
    crash_expected: bool,
}

impl Node {
    /// Starts coreslot with `args`, and waits until it is ready.
    pub fn start(args: &[&str]) -> Node {
        Node::spawn(&program(), Ports::reserve(), args).ready()
    }

    /// Starts coreslot through the program `wrapper`, which gets the binary's path as its first argument. Waits until the
    /// node is ready.
    pub fn start_with_wrapper(wrapper: &str, args: &[&str]) -> Node {
        let ports = Ports::reserve();
        let folder = TempDir::new().expect("a temporary folder");
        let child = launch(wrapper, &[&program()], ports.base(), args, folder.path());
        Node { child, ports, folder, crash_expected: false }.ready()
    }

    /// Starts coreslot under a wrapper command, without waiting until it is ready.
    pub fn spawn_under(wrapper: &[&str], args: &[&str]) -> Node {
        Node::spawn_with(wrapper[0], &[&wrapper[1..], &[&program()]].concat(), Ports::reserve(), args)
    }

    /// Starts redis-server, and waits until it is ready.
    pub fn redis(args: &[&str]) -> Node {
        Node::spawn("redis-server", Ports::reserve(), args).ready()
    }

    /// Starts `redis-server` (8.8) or `valkey-server` (9.1). Panics unless `scripts/check/newer-servers` has installed it.
    pub fn newer(program: &str, args: &[&str]) -> Node {
        Node::spawn(&Node::newer_path(program), Ports::reserve(), args).ready()
    }

    /// Starts Redis Sentinel 8.8 with the configuration file `path`.
    pub fn sentinel(path: &str) -> Node {
        Node::spawn_with(&Node::newer_path("redis-server"), &[path, "--sentinel"], Ports::reserve(), &[]).ready()
    }

    fn newer_path(program: &str) -> String {
        let target = std::path::Path::new(env!("CARGO_BIN_EXE_coreslot")).ancestors().nth(2).expect("target");
        let program = target.join("newer-servers/bin").join(program);
        assert!(program.exists(), "{} is missing: run scripts/check/newer-servers to install it", program.display());
        program.to_str().expect("a UTF-8 path").to_owned()
    }

    /// Starts Redis 6.2, which is installed with the newer servers.
    pub fn redis_6_2(args: &[&str]) -> Node {
        Node::newer("redis-server-6.2", args)
    }

    /// Starts coreslot as a single-node cluster that serves every slot, with an additional port for each data core.
    pub fn start_cluster(args: &[&str]) -> Node {
        let ports = Ports::reserve();
        let core_ports = ports.core_base().to_string();
        let defaults = ["--cluster-enabled", "yes", "--core-port-base", core_ports.as_str()];
        let node = Node::spawn(&program(), ports, &[&defaults[..], args].concat()).ready();
        node.serve_all_slots();
        node
    }

    /// Starts redis-server as a single-node cluster that serves every slot.
    pub fn redis_cluster(args: &[&str]) -> Node {
        let node = Node::redis(&[&["--cluster-enabled", "yes"], args].concat());
        node.serve_all_slots();
        node
    }

    /// Starts coreslot with both a plaintext and a TLS port.
    pub fn start_secure(files: &Certificates, args: &[&str]) -> Node {
        Node::spawn_secure(&program(), &[], files, args)
    }

    /// Like `start_secure`, with a configuration file.
    pub fn start_secure_with_file(path: &str, files: &Certificates, args: &[&str]) -> Node {
        Node::spawn_secure(&program(), &[path], files, args)
    }

    /// Starts the release that `$CORESLOT_PREVIOUS` names, or else this build. A restart upgrades it to this build.
    pub fn start_previous(args: &[&str]) -> Node {
        Node::spawn(&std::env::var("CORESLOT_PREVIOUS").unwrap_or_else(|_| program()), Ports::reserve(), args).ready()
    }

    /// Starts redis-server with both a plaintext and a TLS port.
    pub fn redis_secure(files: &Certificates, args: &[&str]) -> Node {
        Node::spawn_secure("redis-server", &[], files, args)
    }

    fn spawn_secure(program: &str, leading_args: &[&str], files: &Certificates, args: &[&str]) -> Node {
        let ports = Ports::reserve();
        let defaults = [vec!["--tls-port".to_owned(), ports.tls().to_string()], files.directives("node")].concat();
        let defaults: Vec<&str> = defaults.iter().map(String::as_str).collect();
        Node::spawn_with(program, leading_args, ports, &[&defaults[..], args].concat()).ready()
    }

    /// Starts coreslot with the configuration file `path`, followed by `args`.
    pub fn start_with_file(path: &str, args: &[&str]) -> Node {
        Node::spawn_with(&program(), &[path], Ports::reserve(), args).ready()
    }

    /// Starts coreslot with `NOTIFY_SOCKET` set to `socket`, as systemd does.
    pub fn start_supervised(socket: &str, args: &[&str]) -> Node {
        let variable = format!("NOTIFY_SOCKET={socket}");
        Node::spawn_with("env", &[&variable, &program()], Ports::reserve(), args).ready()
    }

    /// Starts coreslot with `--daemonize yes`, and waits until it is ready. The daemon is not a child process, so the caller must
    /// terminate it.
    pub fn start_in_background(args: &[&str]) -> Node {
        let mut node = Node::spawn(&program(), Ports::reserve(), &[&["--daemonize", "yes"], args].concat());
        assert!(node.wait().success());
        eventually("the daemon is ready", || node.is_ready());
        node
    }

    /// Starts coreslot with `args` that make startup fail. Returns its exit status and output.
    pub fn refused(args: &[&str]) -> (ExitStatus, String) {
        Node::spawn(&program(), Ports::reserve(), args).wait_with_log()
    }

    /// Like [`Node::refused`], with a configuration file.
    pub fn refused_with_file(path: &str) -> (ExitStatus, String) {
        Node::spawn_with(&program(), &[path], Ports::reserve(), &[]).wait_with_log()
    }

    fn wait_with_log(mut self) -> (ExitStatus, String) {
        let status = self.wait();
        (status, self.log())
    }

    fn spawn(program: &str, ports: Ports, args: &[&str]) -> Node {
        Node::spawn_with(program, &[], ports, args)
    }

    /// Spawns `program`. `leading_args` come first, where the server expects its configuration file. `args` come after the
    /// default options, and so override them.
    fn spawn_with(program: &str, leading_args: &[&str], ports: Ports, args: &[&str]) -> Node {
        let folder = TempDir::new().expect("a temporary folder");
        let child = launch(program, leading_args, ports.base(), args, folder.path());
        Node { child, ports, folder, crash_expected: false }
    }

    /// Starts coreslot in the directory and on the ports of this node, which must have exited. Waits until it is ready.
    pub fn restart(&mut self, args: &[&str]) {
        self.relaunch(args);
        self.await_ready();
    }

    /// Like `restart`, with a program of [`Node::newer`].
    pub fn restart_newer(&mut self, program: &str, args: &[&str]) {
        self.crash_expected = false;
        self.child = launch(&Node::newer_path(program), &[], self.port(), args, self.folder.path());
        self.await_ready();
    }

    /// Like `restart`, but does not wait until the node is ready.
    pub fn relaunch(&mut self, args: &[&str]) {
        self.crash_expected = false;
        self.child = launch(&program(), &[], self.port(), args, self.folder.path());
    }

    /// Waits until the node has loaded its data and replies to PING.
    pub fn ready(mut self) -> Node {
        self.await_ready();
        self
    }

    fn await_ready(&mut self) {
        let deadline = Instant::now() + TIMEOUT;
        while !self.is_ready() {
            if let Some(status) = self.child.try_wait().expect("the child's state") {
                panic!("the node exited during startup: {status}");
            }
            assert!(Instant::now() < deadline, "timed out waiting for the node to become ready");
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    fn is_ready(&self) -> bool {
        TcpStream::connect(("127.0.0.1", self.port())).is_ok_and(|stream| {
            let reply = Client::over(stream).try_call(&["PING"]);
            // Errors other than LOADING, such as NOAUTH, also show that the node is ready.
            reply.is_ok_and(|reply| !reply.starts_with(b"-LOADING"))
        })
    }

    fn serve_all_slots(&self) {
        let mut client = self.connect();
        assert_eq!(client.call(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]), "+OK\r\n");
        let deadline = Instant::now() + TIMEOUT;
        while !client.call(&["CLUSTER", "INFO"]).contains("cluster_state:ok") {
            assert!(Instant::now() < deadline, "all slots are assigned, yet the cluster is not ok");
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Forms a cluster from cluster-enabled `nodes`, dividing the slots evenly among the first `primaries` of them. Waits until
    /// every node is connected to all others and reports `cluster_state:ok`.
    pub fn form_cluster(nodes: &[&Node], primaries: usize) {
        for (number, node) in nodes.iter().enumerate() {
            let mut client = node.connect();
            assert_eq!(client.run(&format!("CLUSTER SET-CONFIG-EPOCH {}", number + 1)), "+OK\r\n");
            if number < primaries {
                let (first, end) = (16384 * number / primaries, 16384 * (number + 1) / primaries);
                let command = match client.run("INFO server").contains("redis_version:6.") {
                    true => (first..end).fold("CLUSTER ADDSLOTS".to_owned(), |line, slot| line + &format!(" {slot}")),
                    false => format!("CLUSTER ADDSLOTSRANGE {first} {}", end - 1),
                };
                assert_eq!(client.run(&command), "+OK\r\n");
            }
            if number > 0 {
                assert_eq!(client.run(&format!("CLUSTER MEET 127.0.0.1 {}", nodes[0].main_port())), "+OK\r\n");
            }
        }
        for node in nodes {
            let known = format!("cluster_known_nodes:{}\r\n", nodes.len());
            let mut client = node.connect();
            eventually("the cluster state is ok", || {
                let info = client.run("CLUSTER INFO");
                info.contains(&known) && info.contains("cluster_state:ok")
            });
            eventually("all nodes are connected", || {
                let nodes = client.run("CLUSTER NODES");
                !nodes.contains("handshake") && !nodes.contains("disconnected")
            });
        }
    }

    /// Returns one of the six ports in this node's block that are reserved for the test's own use.
    pub fn spare_port(&self, number: u16) -> u16 {
        assert!(number < 6);
        self.ports.base() + Ports::SIZE - 1 - number
    }

    /// Returns the plaintext client port.
    pub fn port(&self) -> u16 {
        self.ports.base()
    }

    /// Returns the TLS client port of a node that was started with TLS.
    pub fn tls_port(&self) -> u16 {
        self.ports.tls()
    }

    /// Returns the port to use in CLUSTER MEET: the TLS port if `tls-cluster` is on, otherwise the plaintext port.
    pub fn main_port(&self) -> u16 {
        let tls = self.connect().run("CONFIG GET tls-cluster").strings() == ["tls-cluster", "yes"];
        if tls { self.tls_port() } else { self.port() }
    }

    /// Returns the port of data core `core`, for a node started by [`Node::start_cluster`].
    pub fn core_port(&self, core: u16) -> u16 {
        self.ports.core_base() + core
    }

    /// Returns the URL for client libraries.
    pub fn url(&self) -> String {
        format!("redis://127.0.0.1:{}/", self.port())
    }

    /// Returns the node's working directory.
    pub fn folder(&self) -> &std::path::Path {
        self.folder.path()
    }

    /// Opens a new connection.
    pub fn connect(&self) -> Client {
        Client::connect(self.port())
    }

    /// Returns the cluster node ID.
    pub fn id(&self) -> String {
        self.connect().run("CLUSTER MYID").strings().remove(0)
    }

    /// Returns a field of INFO.
    pub fn info(&self, field: &str) -> String {
        let text = self.connect().run("INFO").text();
        text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')).expect(field).to_owned()
    }

    /// Makes this standalone node a replica, and waits until it is in sync.
    pub fn follow(&self, primary: &Node) {
        primary.connect().run_all("CONFIG SET repl-diskless-sync-delay 0");
        self.connect().run_all(&format!("REPLICAOF 127.0.0.1 {}", primary.port()));
        self.catch_up(primary);
    }

    /// Waits until this replica has applied all writes of its primary.
    pub fn catch_up(&self, primary: &Node) {
        eventually("the replica is in sync", || {
            self.info("master_link_status") == "up"
                && self.info("master_repl_offset") == primary.info("master_repl_offset")
        });
    }

    /// Returns the process's resident memory in bytes.
    pub fn resident_bytes(&self) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id())).expect("the node still runs");
        let line = status.lines().find(|line| line.starts_with("VmRSS:")).expect("VmRSS");
        line.split_whitespace().nth(1).and_then(|kib| kib.parse::<u64>().ok()).expect("a number") * 1024
    }

    /// Returns whether the process still runs.
    pub fn is_alive(&mut self) -> bool {
        self.child.try_wait().expect("the child's state").is_none()
    }

    /// Sends SIGTERM and waits for the process to exit.
    pub fn terminate(&mut self) -> ExitStatus {
        self.signal("TERM");
        self.wait()
    }

    /// Sends a signal by name. After `STOP`, waits until every thread has stopped.
    pub fn signal(&self, name: &str) {
        let sent = Command::new("kill").args(["-s", name, &self.child.id().to_string()]).status();
        assert!(sent.is_ok_and(|status| status.success()), "kill -s {name}");
        if name == "STOP" {
            eventually("every thread has stopped", || self.is_stopped());
        }
    }

    /// Sends SIGSTOP with a direct system call, which takes microseconds, whereas `signal` spawns `kill`. Does not wait for the
    /// threads to stop.
    pub fn freeze(&self) {
        kill_process(Pid::from_child(&self.child), Signal::STOP).expect("the process is running");
    }

    /// Returns whether every thread has stopped. SIGSTOP does not stop all threads at the same instant.
    pub fn is_stopped(&self) -> bool {
        let threads = fs::read_dir(format!("/proc/{}/task", self.child.id())).expect("the process is running");
        let state = |thread: fs::DirEntry| fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        threads.flatten().all(|thread| state(thread).rsplit(')').next().is_some_and(|rest| rest.starts_with(" T")))
    }

    /// Waits for the process to exit.
    pub fn wait(&mut self) -> ExitStatus {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            if let Some(status) = self.child.try_wait().expect("the child's state") {
                return status;
            }
            assert!(Instant::now() < deadline, "timed out waiting for the node to exit");
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Waits for a crash that the test caused on purpose, and returns the fatal signal. Without this call, a crash fails the test
    /// when the node is dropped.
    pub fn wait_for_crash(&mut self) -> Option<i32> {
        self.crash_expected = true;
        self.wait().signal()
    }

    /// Returns the node's standard output and standard error so far.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.folder.path().join("log")).expect("the log")).into_owned()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        tiny_io::record(self);
        let status = self.child.try_wait().ok().flatten().filter(|_| !self.crash_expected);
        // Kill only our own child process. Ignore errors, because it may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
        let log = fs::read(self.folder.path().join("log")).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        if std::thread::panicking() {
            eprintln!("--- log of the node on port {} ---\n{log}---", self.port());
        } else {
            assert!(!has_crashed(status, &log), "the node on port {} crashed ({status:?}):\n{log}", self.port());
        }
    }
}

/// Returns whether a node panicked or died from a fault signal.
fn has_crashed(status: Option<ExitStatus>, log: &str) -> bool {
    let signal = status.and_then(|status| status.signal());
    let faulted = matches!(signal, Some(libc::SIGSEGV | libc::SIGABRT | libc::SIGBUS | libc::SIGILL | libc::SIGFPE));
    log.contains("panicked at") || faulted
}

#[test]
#[should_panic(expected = "crashed")]
fn unexpected_crash_fails_the_test() {
    let mut node = Node::start(&[]);
    node.signal("ILL");
    node.wait();
}

fn launch(program: &str, leading_args: &[&str], port: u16, args: &[&str], folder: &std::path::Path) -> Child {
    let log = File::options().create(true).append(true).open(folder.join("log")).expect("a log file");
    let mut command = Command::new(program);
    command.args(leading_args).args(["--port", &port.to_string(), "--save", "", "--appendonly", "no"]).args(args);
    command.args(tiny_io::args(program));
    command.current_dir(folder).stdin(Stdio::null());
    command.stdout(log.try_clone().expect("a second handle")).stderr(log);
    command.spawn().unwrap_or_else(|error| panic!("cannot start {program}: {error}"))
}

/// Polls until `condition` is true. Panics after `TIMEOUT`, with `what` as the description of the condition.
pub fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting until: {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Returns the path of the binary under test, which the `CORESLOT` environment variable overrides.
pub fn program() -> String {
    std::env::var("CORESLOT").unwrap_or_else(|_| env!("CARGO_BIN_EXE_coreslot").to_string())
}

/// A block of ports for one node. The client port comes first, followed by the per-core ports. The bus port is the client port
/// plus 10000.
///
/// Tests run in parallel processes, so a block is reserved by binding a UDP socket to its first port. Only one process can bind
/// that port, and the kernel releases it even if the process crashes. All ports are below the ephemeral port range.
pub struct Ports {
    reservation: UdpSocket,
}

impl Ports {
    const SIZE: u16 = 16;
    const BUS_OFFSET: u16 = 10000;

    pub fn reserve() -> Ports {
        let blocks = (11000..20900).step_by(usize::from(Ports::SIZE));
        // Each process starts at a different block, so that a released port is not reused immediately.
        let first = std::process::id() as usize * 7 % blocks.len();
        for base in blocks.clone().skip(first).chain(blocks.take(first)) {
            let Ok(reservation) = UdpSocket::bind(("127.0.0.1", base)) else { continue };
            let mut wanted = (base..base + Ports::SIZE).chain([base + Ports::BUS_OFFSET]);
            if wanted.all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok()) {
                return Ports { reservation };
            }
        }
        panic!("no free block of ports between 11000 and 20900");
    }

    pub fn base(&self) -> u16 {
        self.reservation.local_addr().expect("a bound socket").port()
    }

    fn core_base(&self) -> u16 {
        self.base() + 1
    }

    /// Returns the TLS port, which is just below the six spare ports.
    fn tls(&self) -> u16 {
        self.base() + Ports::SIZE - 7
    }
}
