//! Keeps two commands from changing a cluster at once.
//!
//! A lock is a named connection to every reachable node. It stores nothing, works with any server, and ends with its process.
//! A command first names its connections, and then looks for other locks in CLIENT LIST. Of two commands that start together,
//! at least one therefore sees the other, and backs off for a random time.

use super::member::{Access, Member, request};
use super::{Result, seconds, switch};
use crate::node::simple_client::Reply;
use crate::tools::progress::{Progress, in_parallel, print};
use clap::{Arg, ArgMatches};
use indexmap::IndexSet;
use std::hash::{BuildHasher, RandomState};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

const PREFIX: &str = "coreslot-lock:";
/// CLIENT LIST is slow with many clients, so only this many nodes are asked, besides those that a command adds.
const WITNESSES: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(5);
/// Renewal keeps the connections from being closed as idle, and restores them after a node restarts.
const RENEWAL: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// Even a command that does not queue tries this often. The other lock may be backing off, or its process may have just exited.
const MIN_ATTEMPTS: u32 = 5;
const DEFAULT_QUEUE: Duration = Duration::from_secs(3600);

/// Returns whether the subcommand `wanted` must wait for `running`, which may be from a later release.
fn conflicts(wanted: &str, running: &str) -> bool {
    match (wanted, running) {
        // The failure that needs recovery may have left the other command stuck, or cut off its machine.
        ("recover", _) => running == "recover",
        // The other command may be stuck until a setting or password is corrected.
        ("config" | "acl" | "function", "restore" | "import" | "rebalance") => false,
        // Loading keys follows slot migrations, and may need more shards.
        ("restore" | "import", "add" | "rebalance") | ("add" | "rebalance", "restore" | "import") => false,
        _ => true,
    }
}

/// Returns whether `wanted` waits for `running` by default. Scripts run some subcommands in parallel, one per node or file. The
/// others fail instead, because they could undo a command whose outcome their operator has not seen.
fn queues(wanted: &str, running: &str) -> bool {
    let is_per_node = |command| ["create", "add", "remove", "replace", "config", "acl", "function"].contains(&command);
    is_per_node(wanted) || is_per_node(running) || ["restore", "apply"].contains(&wanted)
}

/// A running command whose lock conflicts with ours.
#[derive(Clone)]
struct Rival {
    command: String,
    description: String,
}

/// Held until it is dropped.
pub struct Lock {
    /// Dropping this stops the thread that owns the connections.
    _renewal: Sender<()>,
}

impl Lock {
    pub fn arguments() -> [Arg; 2] {
        let help = "How long to wait for another running command [default: 3600, or 0 if this one could undo it]";
        [seconds("queue", "", help).default_value(None), switch("no-lock", "Ignore other running commands")]
    }

    /// Locks the cluster and the new nodes that the subcommand `command` names. Returns `None` if it needs no lock.
    pub fn take(command: &str, options: &ArgMatches, access: &Access) -> Result<Option<Lock>> {
        let listed = |argument| options.try_get_many::<String>(argument).ok().flatten().into_iter().flatten().cloned();
        let nodes = Vec::from_iter(["nodes", "NEW", "to"].into_iter().flat_map(listed));
        Lock::take_at(command, options, access, &nodes, listed("cluster").next())
    }

    /// Locks `nodes`, and the cluster of `entry`.
    pub fn take_at(
        command: &str,
        options: &ArgMatches,
        access: &Access,
        nodes: &[String],
        entry: Option<String>,
    ) -> Result<Option<Lock>> {
        if options.get_flag("dry-run") || options.get_flag("no-lock") {
            return Ok(None);
        }
        let (random, host) = (RandomState::new(), super::host_name());
        let name = format!("{PREFIX}{command}:{:x}:{}@{host}", random.hash_one(0), std::process::id());
        let (start, mut progress, mut attempts) = (Instant::now(), Progress::start(), 0);
        loop {
            let Rival { command: running, description: rival } =
                match attempt(command, &name, nodes, entry.as_deref(), access)? {
                    Ok(nodes) => return Ok(Some(Lock::hold(nodes, name))),
                    Err(rival) => rival,
                };
            attempts += 1;
            let patience = options.get_one("queue").copied().or(queues(command, &running).then_some(DEFAULT_QUEUE));
            if attempts >= MIN_ATTEMPTS && start.elapsed() >= patience.unwrap_or_default() {
                let remedy = "Let it finish or stop it, then run this command again. If it is gone, use --no-lock";
                return Err(format!("{rival} is changing this cluster, so nothing was done. {remedy}"));
            }
            progress.report(&format!("waiting for {rival}"));
            let longest = (start.elapsed() / 4 + Duration::from_millis(200)).min(MAX_BACKOFF);
            std::thread::sleep(longest.mul_f64(random.hash_one(attempts) as f64 / u64::MAX as f64));
        }
    }

    fn hold(nodes: Vec<Member>, name: String) -> Lock {
        let (sender, receiver) = mpsc::channel();
        std::thread::spawn(move || {
            while receiver.recv_timeout(RENEWAL) == Err(RecvTimeoutError::Timeout) {
                announce(&nodes, &name);
            }
        });
        Lock { _renewal: sender }
    }
}

/// Tries once to take the lock. Returns the named connections, or the conflicting command.
fn attempt(
    command: &str,
    name: &str,
    nodes: &[String],
    entry: Option<&str>,
    access: &Access,
) -> Result<std::result::Result<Vec<Member>, Rival>> {
    let mut addresses = IndexSet::<String>::from_iter(nodes.iter().cloned());
    let witnesses = addresses.len() + WITNESSES;
    if let Some(entry) = entry {
        let entry = access.unidentified(entry)?;
        if !entry.is_cluster() {
            // The subcommand explains this mistake.
            return Ok(Ok(Vec::new()));
        }
        // Ask one node before connecting to all, so that queued commands are cheap and do not obstruct each other.
        if let Ok(Some(rival)) = find_rival(&entry, command, name) {
            return Ok(Err(rival));
        }
        addresses.insert(entry.to_string());
        addresses.extend(
            entry.rows()?.into_iter().filter(|row| row.is_connected() && !row.is("myself")).map(|row| row.address),
        );
    }
    // The subcommand decides whether an unreachable node is an error.
    let access = access.clone().with_timeout(TIMEOUT);
    let nodes = in_parallel(&Vec::from_iter(addresses), |address| Ok(access.unidentified(address).ok()))?;
    let nodes = Vec::from_iter(nodes.into_iter().flatten());
    let is_visible = announce(&nodes, name);
    let answers = in_parallel(&nodes[..witnesses.min(nodes.len())], |node| Ok(find_rival(node, command, name)))?;
    if let Some(rival) = answers.iter().flatten().flatten().next() {
        return Ok(Err(rival.clone()));
    }
    let failure = answers.into_iter().find_map(Result::err);
    if let Some(reason) = failure.or((!is_visible).then(|| "CLIENT SETNAME failed".into())) {
        print(format!("warning: make sure that no other command changes this cluster meanwhile, because {reason}"));
    }
    Ok(Ok(nodes))
}

/// Names the connections. Returns whether any node accepted the name.
fn announce(nodes: &[Member], name: &str) -> bool {
    // HELLO needs no ACL permission, but it can be renamed.
    let commands = ["HELLO 2", "CLIENT"].map(|command| [request(&format!("{command} SETNAME {name}"))]);
    let accepts = |node: &Member| {
        for command in &commands {
            if !matches!(node.pipeline(command).ok()?[0], Reply::Error(_)) {
                return Some(());
            }
        }
        None
    };
    in_parallel(nodes, |node| Ok(accepts(node))).is_ok_and(|accepted| accepted.contains(&Some(())))
}

/// Finds a command whose lock on `node` conflicts with `command`.
fn find_rival(node: &Member, command: &str, own_name: &str) -> Result<Option<Rival>> {
    let describe = |line: &str| {
        let field = |name| line.split(' ').find_map(|field| field.strip_prefix(name));
        let (running, rest) = field("name=").filter(|name| *name != own_name)?.strip_prefix(PREFIX)?.split_once(':')?;
        let ((process, host), idle) = (rest.split_once(':')?.1.split_once('@')?, field("idle=")?);
        let description = format!("coreslot cluster {running} (process {process} on {host}, last seen {idle} s ago)");
        conflicts(command, running).then(|| Rival { command: running.into(), description })
    };
    Ok(node.call("CLIENT LIST TYPE normal")?.text().lines().find_map(describe))
}
