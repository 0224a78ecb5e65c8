//! Injects random faults and repairs them later.

use crate::host::Condition;
use crate::net::{HostIx, Verdict};
use crate::world::World;
use coreslot::contract::topology::NodeId;

/// How many seconds removed nodes have to rejoin a healed cluster.
const REJOIN_SECONDS: usize = 20;

/// The time that a node needs to persist a command's effect and reply.
const REPLY_DELAY_MS: u64 = 200;

/// The active faults and their scheduled repairs.
#[derive(Default)]
pub struct Faults {
    repairs: Vec<(u64, Repair)>,
    /// Hosts that were removed from the cluster and must rejoin.
    removed: Vec<HostIx>,
    /// Slots whose migration was started. A node that was down when the migration ended may still mark the slot as migrating or
    /// importing.
    opened: Vec<u16>,
    pub count: u64,
}

#[derive(Clone, Debug)]
enum Repair {
    Start(HostIx),
    Resume(HostIx),
    /// Resumes a machine that was suspended at the given time.
    Wake(HostIx, u64),
    /// Unblocks these (from, to) network paths.
    Unblock(Vec<(HostIx, HostIx)>),
    /// Restores the normal latency.
    RestoreLatency(crate::net::Delays),
    /// Completes or aborts the migration of a slot.
    Close(u16),
    /// Tells all other nodes which node now owns the slot.
    Spread(u16, NodeId),
    /// Adds a removed node back with CLUSTER MEET.
    Meet(HostIx),
    /// Stops packet loss.
    StopPacketLoss,
}

impl Faults {
    /// Advances the simulation by `ms`, repairing faults as they expire.
    pub fn run_for(&mut self, world: &mut World, ms: u64) {
        let end = world.time + ms;
        while let Some(next) = self.repairs.iter().map(|(at, _)| *at).min().filter(|at| *at <= end) {
            world.run_until(next.max(world.time));
            self.repair(world);
        }
        world.run_until(end);
    }

    /// Injects one random fault.
    pub fn inject_any(&mut self, world: &mut World) {
        self.count += 1;
        let host = world.chance.below(world.hosts.len() as u64) as HostIx;
        let timeout = world.hosts[0].options.node_timeout_ms;
        let duration_ms =
            if world.chance.once_in(2) { world.chance.below(timeout) } else { world.chance.below(4 * timeout) };
        let until = world.time + 50 + duration_ms;
        match world.chance.below(17) {
            0..=2 => self.crash(world, host, Condition::Dead, until),
            3 => self.crash(world, host, Condition::Gone, until),
            4 => self.crash_during_save(world, host, until),
            5 => world.hosts[host].driver.fails = true,
            6 => self.stop(world, host, until),
            7 => self.isolate(world, host, until),
            8 => self.block_one_way(world, host, until),
            9 => self.split(world, until),
            10 => self.slow_down(world, until),
            11 => self.lose_packets(world, until),
            12 => world.leave_links_half_open(host),
            13 => self.move_slot(world, until),
            14 => self.remove_node(world, host, until),
            15 if world.chance.once_in(4) => world.take_over(host),
            _ => self.inject_harmless(world, host),
        }
    }

    fn move_slot(&mut self, world: &mut World, until: u64) {
        let primaries = world.checker.primaries as u64;
        let (part, other) = (world.chance.below(primaries) as usize, world.chance.below(primaries) as usize);
        if let Some(slot) = world.open_slot(part, other) {
            self.opened.push(slot);
            self.schedule_repair(world, until, Repair::Close(slot));
        }
    }

    fn remove_node(&mut self, world: &mut World, host: HostIx, until: u64) {
        if world.remove_node(host) {
            self.removed.push(host);
            self.schedule_repair(world, until, Repair::Meet(host));
        }
    }

    /// Retries making each removed node a replica, until it has rejoined.
    fn rejoin(&mut self, world: &mut World) {
        self.removed.retain(|host| world.rejoin(*host));
    }

    fn crash(&mut self, world: &mut World, host: HostIx, condition: Condition, until: u64) {
        if world.hosts[host].is_running() {
            if condition == Condition::Gone {
                world.unplug(host)
            } else {
                world.kill(host)
            }
            self.schedule_repair(world, until, Repair::Start(host));
        }
    }

    fn schedule_repair(&mut self, world: &World, until: u64, repair: Repair) {
        crate::trace::fault(world.time, format_args!("until {until}: {repair:?}"));
        self.repairs.push((until, repair));
    }

    /// Crashes the process during its next save. It restarts with either the old or the new nodes.conf.
    fn crash_during_save(&mut self, world: &mut World, host: HostIx, until: u64) {
        if world.hosts[host].is_running() {
            crate::trace::fault(world.time, format_args!("host {host} dies in its next save"));
            world.hosts[host].driver.crashes_on_save = true;
            self.schedule_repair(world, until, Repair::Start(host));
        }
    }

    fn stop(&mut self, world: &mut World, host: HostIx, until: u64) {
        if world.hosts[host].is_running() {
            world.stop(host);
            self.schedule_repair(world, until, Repair::Resume(host));
        }
    }

    fn isolate(&mut self, world: &mut World, host: HostIx, until: u64) {
        let others = (0..world.hosts.len()).filter(|other| *other != host);
        let paths = others.flat_map(|other| [(host, other), (other, host)]).collect();
        self.block(world, paths, until);
    }

    fn block_one_way(&mut self, world: &mut World, host: HostIx, until: u64) {
        let mut paths = Vec::new();
        let once_in = world.chance.pick(&[1, 2, 4]);
        for other in (0..world.hosts.len()).filter(|other| *other != host) {
            if world.chance.once_in(once_in) {
                paths.push(if world.chance.once_in(2) { (host, other) } else { (other, host) });
            }
        }
        self.block(world, paths, until);
    }

    fn split(&mut self, world: &mut World, until: u64) {
        let mut halves = [Vec::new(), Vec::new()];
        for host in 0..world.hosts.len() {
            halves[world.chance.below(2) as usize].push(host);
        }
        let [left, right] = &halves;
        let pairs = left.iter().flat_map(|a| right.iter().map(|b| (*a, *b)));
        let paths =
            if world.chance.once_in(3) { pairs.collect() } else { pairs.flat_map(|(a, b)| [(a, b), (b, a)]).collect() };
        self.block(world, paths, until);
    }

    fn block(&mut self, world: &mut World, paths: Vec<(HostIx, HostIx)>, until: u64) {
        let rejects = world.chance.once_in(4);
        for (from, to) in &paths {
            world.net.block(*from, *to);
            world.net.firewall.extend(rejects.then_some(((*from, *to), Verdict::Reject)));
        }
        self.schedule_repair(world, until, Repair::Unblock(paths));
    }

    fn slow_down(&mut self, world: &mut World, until: u64) {
        if self.repairs.iter().any(|(_, repair)| matches!(repair, Repair::RestoreLatency(_))) {
            return;
        }
        self.schedule_repair(world, until, Repair::RestoreLatency(world.net.delays));
        world.net.delays.jitter += world.chance.pick(&[20, 200, 1000]);
    }

    fn lose_packets(&mut self, world: &mut World, until: u64) {
        world.net.loses_once_in = world.chance.pick(&[2, 10, 100]);
        self.schedule_repair(world, until, Repair::StopPacketLoss);
    }

    /// Injects a fault that must not cause a failover. Any interruption ends within `slack` milliseconds.
    pub fn inject_transient(&mut self, world: &mut World, primaries: usize, slack: u64) {
        /// Data sent on a blocked path is retransmitted within this time after the path is restored.
        const RETRANSMISSION_MS: u64 = 1000;
        self.count += 1;
        let host = world.chance.below(world.hosts.len() as u64) as HostIx;
        let short = world.time + world.chance.below(slack.saturating_sub(RETRANSMISSION_MS).max(1));
        match world.chance.below(6) {
            0 | 1 => {
                let until = world.time + world.chance.below(slack.saturating_sub(100).max(1));
                self.stop(world, host, until);
            }
            2 => self.isolate(world, host, short),
            3 => self.split(world, short),
            4 if host >= primaries => {
                let until = world.time + world.chance.below(10_000);
                self.crash(world, host, Condition::Dead, until);
            }
            4 => world.leave_links_half_open(host),
            _ => world.cut_links(host),
        }
    }

    /// Injects a fault that neither loses data nor causes an empty node to be promoted.
    pub fn inject_lossless(&mut self, world: &mut World) {
        self.count += 1;
        let host = world.chance.below(world.hosts.len() as u64) as HostIx;
        let timeout = world.hosts[0].options.node_timeout_ms;
        let longest = world.chance.pick(&[100, timeout, 3 * timeout]);
        let until = world.time + 50 + world.chance.below(longest);
        match world.chance.below(11) {
            0 | 1 => self.crash(world, host, Condition::Dead, until),
            2 => self.crash_during_save(world, host, until),
            3 => world.hosts[host].driver.fails = true,
            4 => self.stop(world, host, until),
            5 => self.isolate(world, host, until),
            6 => self.block_one_way(world, host, until),
            7 => self.split(world, until),
            8 => self.slow_down(world, until),
            9 => self.lose_packets(world, until),
            _ => world.leave_links_half_open(host),
        }
    }

    /// Injects a fault that the primaries' leases (`cluster-lease-time`) must tolerate. Either targets `host`, or calls
    /// `inject_lossless`, which picks a random host.
    pub fn inject_lease_fault(&mut self, world: &mut World, host: HostIx) {
        let until = world.time + 50 + world.chance.below(12_000);
        match world.chance.below(12) {
            0 => self.crash(world, host, Condition::Dead, until),
            1 => self.crash(world, host, Condition::Gone, until),
            2 => self.stop(world, host, until),
            3 if world.hosts[host].is_running() => {
                world.stop(host);
                self.schedule_repair(world, until, Repair::Wake(host, world.time));
            }
            4 => self.isolate(world, host, until),
            5 => self.block_one_way(world, host, until),
            6 if world.hosts[host].is_running() => {
                world.hosts[host].clock_error = world.chance.within(0..=60_000) as i64 - 30_000;
                world.run_for(100);
            }
            _ => return self.inject_lossless(world),
        }
        self.count += 1;
    }

    /// Triggers a manual failover, a connection reset or a wall clock jump. None of them may harm the cluster.
    fn inject_harmless(&mut self, world: &mut World, host: HostIx) {
        let step = world.chance.within(0..=7_200_000) as i64 - 3_600_000;
        let kind = world.chance.below(4);
        crate::trace::fault(world.time, format_args!("host {host}: trouble {kind}"));
        match kind {
            0 => _ = world.command(host, &["CLUSTER", "FAILOVER"]),
            1 => _ = world.command(host, &["CLUSTER", "FAILOVER", "FORCE"]),
            2 => world.cut_links(host),
            _ => world.hosts[host].clock_error = step,
        }
    }

    /// Repairs the faults that have expired.
    fn repair(&mut self, world: &mut World) {
        let now = world.time;
        let (due, later) = std::mem::take(&mut self.repairs).into_iter().partition(|(at, _)| *at <= now);
        self.repairs = later;
        self.undo(world, due);
        self.rejoin(world);
    }

    /// Repairs all faults.
    pub fn repair_all(&mut self, world: &mut World) {
        let all = std::mem::take(&mut self.repairs);
        self.undo(world, all);
        for host in &mut world.hosts {
            (host.driver.crashes_on_save, host.driver.fails) = (false, false);
        }
        world.net.unblock_all();
        self.opened.drain(..).for_each(|slot| world.close_slot(slot));
        for _ in 0..REJOIN_SECONDS {
            self.rejoin(world);
            world.run_for(1000);
        }
    }

    fn undo(&mut self, world: &mut World, repairs: Vec<(u64, Repair)>) {
        for (_, repair) in repairs {
            match repair {
                Repair::Start(host) if !world.hosts[host].is_up() => world.start(host),
                Repair::Start(host) => world.hosts[host].driver.crashes_on_save = false,
                Repair::Resume(host) if world.hosts[host].condition == Condition::Stopped => world.resume(host),
                Repair::Resume(_) => {}
                Repair::Wake(host, since) => {
                    world.hosts[host].was_suspended(world.time - since);
                    world.resume(host);
                }
                Repair::Unblock(paths) => {
                    paths.into_iter().for_each(|(from, to)| world.net.unblock(from, to));
                }
                Repair::RestoreLatency(delays) => world.net.delays = delays,
                Repair::Close(slot) => {
                    let completes = world.chance.once_in(2);
                    match completes.then(|| world.hand_over(slot)).flatten() {
                        Some(target) => {
                            self.schedule_repair(world, world.time + REPLY_DELAY_MS, Repair::Spread(slot, target))
                        }
                        None => world.close_slot(slot),
                    }
                }
                Repair::Spread(slot, target) => {
                    world.spread(slot, target);
                    world.close_slot(slot);
                }
                Repair::Meet(host) => world.meet_random_node(host),
                Repair::StopPacketLoss => world.net.loses_once_in = 0,
            }
        }
    }
}
