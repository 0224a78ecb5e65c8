//! Injects the faults of a simulation *round* (a few seconds of client traffic, faults and operator commands), records the data
//! loss that they may cause, and removes the faults again.

use super::checkpoint::durable_place;
use super::client::{self, Client};
use super::events::Durations;
use super::fleet::{BUS_PORT, Fleet, Node, PORT, eventually, set_shortage};
use super::loss::Stop;
use super::operator::Operation;
use super::oracle;
use super::plan::Plan;
use super::round::Round;
use super::steps;
use crate::chance::Chance;
use crate::kernel::disk::{Call, Health};
use crate::kernel::network::{Rule, SlowLink};
use crate::kernel::{self, MS, Pid, SECOND, US};
use crate::net::Verdict;
use std::collections::{BTreeMap, BTreeSet};

/// The default of `cluster-manual-failover-timeout`.
const MANUAL_FAILOVER_TIMEOUT: u64 = 5 * SECOND;

/// How long a node may take to shut down before it is killed, as a service manager would do.
const STOP_TIMEOUT: u64 = 3 * SECOND;
/// How long it may wait before that for a replica to take over.
const STEP_DOWN_TIMEOUT: u64 = 10 * SECOND;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Crash,
    PowerLoss,
    CleanRestart,
    Pause,
    /// The node restarts at the same address without any files.
    ReturnEmpty,
    /// Two nodes restart at each other's addresses.
    SwapAddresses,
    Isolate,
    OneWayPartition,
    Split,
    BlockReplication,
    /// The node's migrations stall, while the cluster bus works.
    BlockMigration,
    BlockBus,
    ResetConnections,
    PacketLoss,
    /// The node sends its replication and migration streams slowly.
    SlowLink,
    SlowDisk,
    FullDisk,
    FailingDisk,
    LowMemory,
    ClockJump,
    /// A data core or a background thread runs far behind the others.
    SlowThread,
    SlowBusCore,
    /// Idle connections use up `maxclients` and the descriptors.
    ConnectionFlood,
    /// A replica is promoted without its primary's consent, as by Sentinel or `CLUSTER FAILOVER TAKEOVER`.
    Promote,
    /// A primary stays down until its replica has taken over.
    Outage,
}

impl Fault {
    /// Returns the faults that apply to the deployment `plan`. More important ones are listed several times, so that they are
    /// picked more often. `has_one_victim` means that all faults of the round are aimed at the same node.
    pub fn choices(plan: &Plan, has_one_victim: bool) -> Vec<Fault> {
        use Fault::*;
        let mut choices = vec![Crash, Crash, PowerLoss, PowerLoss, PowerLoss, CleanRestart, Pause, ClockJump];
        choices.extend([
            SlowDisk,
            SlowDisk,
            FullDisk,
            FailingDisk,
            LowMemory,
            SlowThread,
            SlowBusCore,
            ResetConnections,
        ]);
        let mut add_if = |condition: bool, faults: &[Fault]| choices.extend(faults.iter().filter(|_| condition));
        add_if(plan.open_files < 1000, &[ConnectionFlood]);
        add_if(plan.nodes() > 1, &[Isolate, OneWayPartition, Split, PacketLoss, SlowLink]);
        add_if(plan.replicas > 0, &[BlockReplication; 6]);
        add_if(plan.replicas > 0 && plan.shards == 1, &[Promote; 8]);
        add_if(plan.shards > 1, &[BlockBus, BlockMigration, Crash, CleanRestart]);
        add_if(plan.shards > 2 && !has_one_victim, &[SwapAddresses, SwapAddresses]);
        add_if(plan.has_automatic_failover() && has_one_victim, &[ReturnEmpty, ReturnEmpty]);
        choices
    }

    pub fn is_stop(self) -> bool {
        matches!(self, Fault::Crash | Fault::PowerLoss | Fault::CleanRestart | Fault::ReturnEmpty | Fault::Outage)
    }
}

#[derive(Debug)]
enum Repair {
    Start(Node),
    Resume(Pid),
    Unblock(Vec<Rule>),
    RestoreNetwork,
    RestoreBandwidth,
    RestoreDisk(Node),
    RestoreMemory(Pid),
    SetClock(Node),
    RemoveLag(Pid),
    EndFlood,
}

pub struct Injector<'a> {
    round: &'a Round,
    fleet: &'a Fleet,
    chance: Chance,
    repairs: Vec<(u64, Repair)>,
    /// Stopped nodes that are waiting to be restarted.
    stopped: BTreeSet<Node>,
    /// Processes that may exit by themselves, because their disk has returned errors.
    may_exit: BTreeSet<Pid>,
    broken_disks: BTreeSet<Node>,
    /// Nodes that have lost their files.
    erased: BTreeSet<Node>,
    flood: Vec<Client>,
    has_promoted: bool,
    /// The cluster nodes that were told to fail over.
    candidates: Vec<Node>,
    has_swapped: bool,
}

impl<'a> Injector<'a> {
    pub fn new(round: &'a Round, chance: Chance) -> Injector<'a> {
        let [stopped, may_exit, broken_disks, erased] = Default::default();
        let (fleet, repairs, flood) = (&*round.fleet, Vec::new(), Vec::new());
        let (has_promoted, has_swapped) = (false, false);
        Injector {
            round,
            fleet,
            chance,
            repairs,
            stopped,
            may_exit,
            broken_disks,
            erased,
            flood,
            has_promoted,
            candidates: Vec::new(),
            has_swapped,
        }
    }

    /// Injects the round's faults, and removes each after a while, at the latest when the round ends.
    pub fn run(&mut self) {
        for (time, fault) in &self.round.faults {
            self.run_until(*time);
            let node = self.round.target(&mut self.chance);
            if self.round.durations == Durations::FromHandover {
                steps::await_handover(self.chance.within(1..=3));
            } else if self.round.operations.iter().any(|(other, _)| other == time) {
                self.round.skip_steps(&mut self.chance);
            }
            let longest = match self.round.durations {
                Durations::Short if !self.chance.once_in(8) => self.chance.pick(&[50 * MS, 200 * MS]),
                _ => self.chance.pick(&[10 * MS, 500 * MS, 3 * SECOND, 5 * SECOND]),
            };
            let min_duration = if matches!(self.round.durations, Durations::UntilEnd | Durations::FromHandover) {
                self.round.end - time
            } else {
                0
            };
            let duration = min_duration + self.chance.within(MS..=longest);
            trace!("=== {fault:?} on node{node} for {} ms", duration / MS);
            let repairs = self.inject(*fault, node);
            self.repairs.extend(repairs.into_iter().map(|repair| (kernel::now() + duration, repair)));
        }
        let last = self.repairs.iter().map(|(time, _)| *time).max().unwrap_or(0);
        self.run_until(last.clamp(self.round.end, self.round.end + 4 * SECOND));
        // Repair the disks first, so that the stopped nodes can restart.
        self.repairs.sort_by_key(|(_, repair)| matches!(repair, Repair::Start(_)));
        std::mem::take(&mut self.repairs).into_iter().for_each(|(_, repair)| self.repair(repair));
        self.restart_exited();
    }

    /// Restores the deployment as an operator would: restarts exited nodes, reconfigures replication after a promotion, and
    /// re-adds the nodes that lost their files.
    pub fn heal(&mut self) {
        // A process can take a while to exit after a disk error.
        while !self.may_exit.is_empty() {
            kernel::sleep(SECOND);
            if !self.restart_exited() {
                self.may_exit.clear();
            }
        }
        self.restart_exited();
        if self.has_promoted && !self.fleet.plan.is_cluster || self.round.has_operation(Operation::Rechain) {
            self.fleet.nodes().for_each(|node| _ = self.fleet.run_until_ok(node, &self.replicaof(node)));
        }
        self.erased.iter().for_each(|node| self.readmit(*node));
        self.await_forced_failovers();
        trace!("=== healed");
        self.round.mark_healed();
    }

    /// A forced failover retries until it wins or times out, and would otherwise change the roles during the checkpoint.
    fn await_forced_failovers(&self) {
        let deadline = kernel::now() + MANUAL_FAILOVER_TIMEOUT;
        for node in &self.candidates {
            let has_won = || self.fleet.run(*node, "ROLE").is_ok_and(|role| role.items()[0].text() == "master");
            while kernel::now() < deadline && !has_won() {
                kernel::sleep(100 * MS);
            }
        }
    }

    fn run_until(&mut self, time: u64) {
        self.repairs.sort_by_key(|(time, _)| std::cmp::Reverse(*time));
        while let Some((due, repair)) = self.repairs.pop_if(|(due, _)| *due <= time) {
            kernel::sleep(due.saturating_sub(kernel::now()));
            self.repair(repair);
        }
        kernel::sleep(time.saturating_sub(kernel::now()));
    }

    /// Returns whether the node was a replica at the start of the round, and nothing can have promoted it.
    fn is_replica(&self, node: Node) -> bool {
        let may_fail_over = self.has_promoted || self.round.has_operation(Operation::Failover);
        !may_fail_over && !self.round.layout.primaries.contains(&node)
    }

    fn disrupt(&self, node: Node) {
        self.round.risks().disrupt(node, self.is_replica(node), &self.fleet.plan);
    }

    fn inject(&mut self, fault: Fault, node: Node) -> Vec<Repair> {
        let (pid, host) = (self.fleet.pid(node), self.fleet.host(node));
        let others: Vec<Node> = self.fleet.nodes().filter(|other| *other != node).collect();
        match fault {
            Fault::Crash => self.stop(node, Stop::Crash),
            Fault::PowerLoss => self.stop(node, Stop::PowerLoss),
            Fault::CleanRestart => self.stop(node, Stop::Clean),
            Fault::Pause => {
                self.disrupt(node);
                self.round.risks().impair_disk(node);
                kernel::with(|kernel| kernel.pause(pid));
                vec![Repair::Resume(pid)]
            }
            Fault::ReturnEmpty => {
                let stop = self.chance.pick(&[Stop::Crash, Stop::PowerLoss]);
                let repairs = self.stop(node, stop);
                self.round.risks().wait_for_election();
                self.erased.insert(node);
                kernel::with(|kernel| kernel.disk(host).erase());
                repairs
            }
            // Swap at most once per round. After a second swap, a node and its peers might have only outdated addresses for each
            // other.
            Fault::SwapAddresses if std::mem::replace(&mut self.has_swapped, true) => Vec::new(),
            Fault::SwapAddresses => {
                let other = self.chance.pick(&others);
                self.swap_addresses(node, other)
            }
            Fault::Isolate => self.block(&[node], &others, None, false),
            Fault::OneWayPartition => self.block(&[node], &others, None, true),
            Fault::Split => {
                let (near, far): (Vec<_>, Vec<_>) = others.iter().partition(|_| self.chance.once_in(2));
                self.block(&[near, vec![node]].concat(), &far, None, false)
            }
            Fault::BlockReplication => self.block(&[node], &self.fleet.siblings(node), Some(PORT), false),
            Fault::BlockMigration => {
                let siblings = self.fleet.siblings(node);
                self.block(
                    &[node],
                    &Vec::from_iter(others.into_iter().filter(|it| !siblings.contains(it))),
                    Some(PORT),
                    false,
                )
            }
            Fault::BlockBus => self.block(&[node], &others, Some(BUS_PORT), false),
            Fault::ResetConnections => {
                self.disrupt(node);
                let once_in = self.chance.pick(&[1, 3]);
                kernel::with(|kernel| kernel.network.reset_connections(host, once_in));
                Vec::new()
            }
            Fault::PacketLoss => {
                self.fleet.nodes().for_each(|node| self.disrupt(node));
                let (jitter, losses) = self.chance.pick(&[(20 * MS, None), (0, Some(10)), (MS, Some(100))]);
                kernel::with(|kernel| kernel.network.degrade(jitter, losses));
                vec![Repair::RestoreNetwork]
            }
            Fault::SlowLink => self.throttle(self.round.source),
            Fault::Promote => self.promote(),
            Fault::Outage => self.await_failover(node),
            _ => self.impair_machine(fault, node),
        }
    }

    fn impair_machine(&mut self, fault: Fault, node: Node) -> Vec<Repair> {
        let (pid, host) = (self.fleet.pid(node), self.fleet.host(node));
        match fault {
            Fault::SlowDisk => {
                let (up_to, stalls_writes) =
                    (self.chance.pick(&[30 * MS, 100 * MS, 4 * SECOND]), self.chance.once_in(3));
                self.impair_disk(node, Health::Slow { up_to, stalls_writes })
            }
            Fault::FullDisk => {
                let most = self.chance.pick(&[100, 2000, 40_000]);
                let room = self.chance.below(most) as usize;
                self.impair_disk(node, Health::Full { room })
            }
            Fault::FailingDisk if !self.chance.once_in(3) => {
                let call = self.chance.pick(&[Call::Write, Call::Write, Call::Sync, Call::Sync, Call::Rename]);
                let on_new_files = call == Call::Rename || self.chance.once_in(3);
                self.impair_disk(node, Health::Broken { call, on_new_files })
            }
            Fault::FailingDisk => {
                let once_in = self.chance.pick(&[1, 5, 30]);
                self.impair_disk(node, Health::Failing { once_in })
            }
            Fault::LowMemory => {
                set_shortage(pid, Some(self.chance.pick(&[0, 2000])));
                vec![Repair::RestoreMemory(pid)]
            }
            Fault::ClockJump => {
                let size = self.chance.pick(&[SECOND, 3600 * SECOND]);
                let offset = self.chance.below(2 * size) as i64 - size as i64;
                kernel::with(|kernel| kernel.set_clock_offset(host, offset));
                vec![Repair::SetClock(node)]
            }
            Fault::SlowThread | Fault::SlowBusCore => self.slow_down(node, fault == Fault::SlowBusCore),
            Fault::ConnectionFlood => {
                self.disrupt(node);
                let connections = (0..self.fleet.plan.open_files).map_while(|_| self.fleet.connect(node).ok());
                self.flood.extend(connections);
                vec![Repair::EndFlood]
            }
            _ => unreachable!("{fault:?} is not a fault of one machine"),
        }
    }

    fn stop(&mut self, node: Node, mut stop: Stop) -> Vec<Repair> {
        let (pid, host) = (self.fleet.pid(node), self.fleet.host(node));
        self.record_own_exit(node);
        if stop == Stop::Clean && self.fleet.exit_status(node).is_none() {
            let timeout = STOP_TIMEOUT + if self.fleet.plan.fails_over_on_sigterm { STEP_DOWN_TIMEOUT } else { 0 };
            // The node must not wait for a slow link.
            let repairs = self.repairs.iter_mut().filter(|(_, repair)| matches!(repair, Repair::RestoreBandwidth));
            repairs.for_each(|(time, _)| *time = kernel::now() + timeout);
            self.request_shutdown(node);
            let deadline = kernel::now() + timeout;
            while self.fleet.exit_status(node).is_none() && kernel::now() < deadline {
                self.run_until(kernel::now() + 5 * MS);
            }
            if self.fleet.pid(node) != pid {
                return Vec::new();
            }
            let has_exited = self.fleet.exit_status(node).is_some();
            assert!(has_exited || self.round.risks().has_bad_disk(node), "node{node} does not shut down");
            stop = if self.fleet.exit_status(node) == Some(0) { stop } else { Stop::Crash };
            if stop == Stop::Clean && !self.may_exit.contains(&pid) && !self.round.risks().is_aof_off() {
                self.check_final_files(node);
            }
        }
        trace!("=== node{node} stops: {stop:?}");
        kernel::with(|kernel| if stop == Stop::PowerLoss { kernel.cut_power(host) } else { kernel.kill(pid) });
        self.record_stop(node, stop);
        vec![Repair::Start(node)]
    }

    /// However slow its disk, a primary that exits cleanly has made all acknowledged writes durable.
    fn check_final_files(&self, node: Node) {
        if self.round.layout.primaries.contains(&node) && !self.round.may_change_roles() {
            oracle::check_acknowledged(self.fleet.host(node), durable_place(self.fleet));
        }
    }

    /// Sends SIGTERM, sometimes after SHUTDOWN. Only the signal is certain to reach a node under other faults and operations.
    fn request_shutdown(&mut self, node: Node) {
        if self.chance.once_in(4)
            && let Ok(mut client) = self.fleet.connect(node)
        {
            _ = client.send(&[client::args("SHUTDOWN")]).and_then(|()| client.read(200 * MS));
            if self.chance.once_in(2) && self.fleet.run(node, "SHUTDOWN ABORT").is_ok() {
                kernel::sleep(100 * MS);
            }
        }
        if self.fleet.exit_status(node).is_none() {
            self.fleet.terminate(node);
        }
    }

    fn record_stop(&mut self, node: Node, stop: Stop) {
        self.stopped.insert(node);
        self.round.risks().stop(node, self.is_replica(node), stop, &self.fleet.plan, kernel::now());
    }

    /// Records a crash if the node's process has exited by itself. Panics unless a disk fault explains the exit.
    fn record_own_exit(&mut self, node: Node) {
        if let Some(status) = self.fleet.exit_status(node).filter(|_| !self.stopped.contains(&node)) {
            assert!(self.may_exit.contains(&self.fleet.pid(node)), "node{node} exited with status {status}");
            self.record_stop(node, Stop::Crash);
        }
    }

    /// Restarts the node if it is down. Returns whether it was restarted.
    fn start(&mut self, node: Node) -> bool {
        self.record_own_exit(node);
        let was_stopped = self.stopped.remove(&node);
        if was_stopped {
            self.fleet.launch(node);
            self.may_exit.extend(self.broken_disks.contains(&node).then(|| self.fleet.pid(node)));
        }
        was_stopped
    }

    fn restart_exited(&mut self) -> bool {
        self.fleet.nodes().filter(|node| self.start(*node)).count() > 0
    }

    fn swap_addresses(&mut self, one: Node, other: Node) -> Vec<Repair> {
        let repairs = [one, other].into_iter().flat_map(|node| self.stop(node, Stop::Crash)).collect();
        // Let the connections close.
        kernel::sleep(MS);
        for (node, address) in [(one, self.fleet.address(other)), (other, self.fleet.address(one))] {
            kernel::with(|kernel| kernel.network.set_address(self.fleet.host(node), *address.ip()));
        }
        repairs
    }

    fn block(&mut self, near: &[Node], far: &[Node], port: Option<u16>, is_one_way: bool) -> Vec<Repair> {
        if port != Some(PORT) {
            near.iter().for_each(|node| self.disrupt(*node));
            far.iter().filter(|_| near.len() > 1).for_each(|node| self.disrupt(*node));
        }
        let verdict = self.chance.pick(&[Verdict::Drop, Verdict::Drop, Verdict::Reject]);
        let directions: &[bool] = if is_one_way { self.chance.pick(&[&[false][..], &[true]]) } else { &[false, true] };
        let mut rules = Vec::new();
        for (one, other) in near.iter().flat_map(|one| far.iter().map(move |other| (*one, *other))) {
            let ways = directions.iter().map(|is_back| if *is_back { (other, one) } else { (one, other) });
            rules.extend(ways.map(|(from, to)| Rule {
                from: self.fleet.host(from),
                to: self.fleet.host(to),
                port,
                verdict,
            }));
        }
        kernel::with(|kernel| kernel.network.add_rules(&rules));
        vec![Repair::Unblock(rules)]
    }

    fn throttle(&mut self, node: Node) -> Vec<Repair> {
        // A stop should find a transfer still in progress. Otherwise, most transfers should complete.
        let rates = if self.round.has_fault(Fault::is_stop) { [100, 500, 20_000] } else { [5000, 15_000, 50_000] };
        let (from, bytes_per_second) = (self.fleet.host(node), self.chance.pick(&rates));
        let links =
            self.fleet.nodes().map(|to| SlowLink { from, to: self.fleet.host(to), port: PORT, bytes_per_second });
        kernel::with(|kernel| kernel.network.set_slow_links(links.collect()));
        vec![Repair::RestoreBandwidth]
    }

    fn impair_disk(&mut self, node: Node, health: Health) -> Vec<Repair> {
        trace!("=== {health:?}");
        self.disrupt(node);
        self.round.risks().impair_disk(node);
        if !matches!(health, Health::Slow { .. }) {
            self.may_exit.insert(self.fleet.pid(node));
            self.broken_disks.insert(node);
        }
        kernel::with(|kernel| kernel.disk(self.fleet.host(node)).set_health(health));
        vec![Repair::RestoreDisk(node)]
    }

    fn slow_down(&mut self, node: Node, is_bus_core: bool) -> Vec<Repair> {
        let names = [
            "data-0",
            "data-1",
            "data-2",
            "data-",
            "aof",
            "snapshot",
            "loader",
            "log-keeper",
            "link-writer",
            "link-reader",
            "sync-spool",
        ];
        let (pid, name) = (self.fleet.pid(node), if is_bus_core { "main" } else { self.chance.pick(&names) });
        let lag = self.chance.pick(&[20 * US, 200 * US, 2 * MS]);
        trace!("=== threads {name}* lag by up to {} us per call", lag / US);
        if is_bus_core {
            self.disrupt(node);
        }
        self.round.risks().impair_disk(node);
        kernel::with(|kernel| kernel.set_lag(pid, name, lag));
        vec![Repair::RemoveLag(pid)]
    }

    fn replicaof(&self, node: Node) -> String {
        match self.fleet.standalone_primary() {
            primary if primary == node => "REPLICAOF NO ONE".into(),
            primary => format!("REPLICAOF {} {PORT}", self.fleet.address(primary).ip()),
        }
    }

    fn promote(&mut self) -> Vec<Repair> {
        let is_first = !std::mem::replace(&mut self.has_promoted, true);
        let primary = self.chance.pick(&self.fleet.siblings(self.round.route(0)));
        self.round.risks().force_failover();
        if self.fleet.plan.is_cluster {
            self.candidates.push(primary);
            _ = self.fleet.run(primary, self.chance.pick(&["CLUSTER FAILOVER TAKEOVER", "CLUSTER FAILOVER FORCE"]));
        } else if is_first {
            self.fleet.set_standalone_primary(primary);
            // `heal` reconfigures the nodes that are left out or do not answer. Until then, the histories diverge.
            let is_late = self.chance.once_in(2);
            let command = |node| if is_late { "CLIENT KILL TYPE normal".into() } else { self.replicaof(node) };
            if self.fleet.run(primary, &self.replicaof(primary)).is_ok() {
                self.fleet.siblings(primary).into_iter().for_each(|node| _ = self.fleet.run(node, &command(node)));
            }
        }
        Vec::new()
    }

    fn await_failover(&mut self, primary: Node) -> Vec<Repair> {
        let is_silent = self.fleet.plan.times_out() && !self.chance.once_in(4);
        let repairs = self.stop(primary, if is_silent { Stop::PowerLoss } else { Stop::Crash });
        self.round.risks().wait_for_election();
        eventually("a replica has taken over", || {
            let role = |node| self.fleet.run(node, "ROLE").map(|role| role.items()[0].text().to_owned());
            let roles = Vec::from_iter(self.fleet.siblings(primary).into_iter().map(role));
            roles.contains(&Ok("master".into())).then_some(()).ok_or(format!("{roles:?}"))
        });
        repairs
    }

    /// Re-adds a node that lost its files. Waits until another node of its shard (a primary and its replicas) is the primary,
    /// makes the peers forget the node's old ID, and then adds the node as a replica.
    fn readmit(&self, node: Node) {
        let (fleet, old_id) = (self.fleet, &self.round.layout.ids[node]);
        let primary = eventually("the shard of the empty node has a primary", || {
            let mut views = BTreeMap::new();
            for sibling in fleet.siblings(node) {
                let view = fleet.run(sibling, "CLUSTER NODES")?;
                if client::lines(&view).any(|line| line.contains("myself,master")) {
                    return Ok(sibling);
                }
                views.insert(sibling, client::lines(&view).find(|line| line.starts_with(old_id)).map(str::to_owned));
            }
            Err(format!("its replicas see {views:?}"))
        });
        for member in fleet.nodes().filter(|member| *member != node) {
            eventually("the old identity is forgotten", || {
                match fleet.run(member, &format!("CLUSTER FORGET {old_id}")) {
                    Err(error) if !error.contains("Unknown node") => Err(error),
                    _ => Ok(()),
                }
            });
        }
        fleet.meet(node, primary);
        fleet.replicate(node, primary);
    }

    fn repair(&mut self, repair: Repair) {
        trace!("=== {:.100}", format!("{repair:?}"));
        match repair {
            Repair::Start(node) => _ = self.start(node),
            Repair::Resume(pid) => kernel::with(|kernel| kernel.resume(pid)),
            Repair::Unblock(rules) => kernel::with(|kernel| kernel.network.remove_rules(&rules)),
            Repair::RestoreNetwork => kernel::with(|kernel| kernel.network.degrade(0, None)),
            Repair::RestoreBandwidth => kernel::with(|kernel| kernel.network.set_slow_links(Vec::new())),
            Repair::RestoreDisk(node) => {
                self.broken_disks.remove(&node);
                kernel::with(|kernel| kernel.disk(self.fleet.host(node)).set_health(Health::Good));
            }
            Repair::SetClock(node) => kernel::with(|kernel| kernel.set_clock_offset(self.fleet.host(node), 0)),
            Repair::RemoveLag(pid) => kernel::with(|kernel| kernel.set_lag(pid, "", 0)),
            Repair::RestoreMemory(pid) => set_shortage(pid, None),
            Repair::EndFlood => self.flood.clear(),
        }
    }
}
