//! Availability under one network fault: which nodes may stop serving or be replaced, and how soon every shard recovers.
//!
//! Here, a *shard* is a primary with its replicas, and the *voters* are the primaries. A *lease* is a time-limited permission to
//! serve, which a primary must keep renewing.

use crate::chance::Chance;
use crate::net::{HostIx, Verdict};
use crate::world::{Shape, World, share};
use crate::{LAN_DELAYS, Outcome, Sum, failed, number, trials};
use coreslot::cluster::lease::LeaseState;
use coreslot::cluster::options::Options;

/// Every shard must accept writes within this time after the network has healed.
const RECOVERY_MS: u64 = 2000;
/// A fault can still affect the nodes for this long after it has ended, because traffic resumes only with the next retransmission
/// or connection attempt.
const RETRY_MS: u64 = 1100;
/// A primary that the quorum cannot reach must be replaced within the node timeout plus this time. Most of the extra time passes
/// before the voters first ping the primary, because gossip from nodes that still reach it postpones that ping.
const REPLACEMENT_MS: u64 = 15_000;
const STEP_MS: u64 = 50;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Mode {
    Default,
    /// `cluster-lease-time 3000`
    Lease,
    /// `ack-policy "replicas 1"` and `read-policy lease`, with two replicas.
    Strict,
    /// Only some nodes have `cluster-lease-time 3000`, as during a rolling change.
    Mixed,
}

/// Which connections fail. "The primary" is host 0.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Cut {
    Everything,
    BetweenShards,
    /// Two sites are partitioned from each other. One site has host 0 and, from each of the other shards, the first replica. The
    /// other site has all remaining hosts.
    TwoSites,
    Primary,
    Replica,
    Shard,
    /// The primary and its first replica are isolated together. The primary's second replica, if any, may then lack acknowledged
    /// writes.
    PrimaryAndReplica,
    PrimaryFromVoters,
    PrimaryFromOneVoter,
    PacketsToPrimary,
    PacketsFromPrimary,
    /// Only bus connections to the primary fail. Its outbound connections still work.
    BusPort,
    /// All of the primary's bus connections are closed and refused, as if a proxy that carries them had exited. Replication still
    /// works.
    BusProxy,
}

const CUTS: [Cut; 13] = {
    use Cut::*;
    [
        Everything,
        BetweenShards,
        TwoSites,
        Primary,
        Replica,
        Shard,
        PrimaryAndReplica,
        PrimaryFromVoters,
        PrimaryFromOneVoter,
        PacketsToPrimary,
        PacketsFromPrimary,
        BusPort,
        BusProxy,
    ]
};

#[derive(Clone, Copy, Debug)]
struct Scenario {
    mode: Mode,
    cut: Cut,
    verdict: Verdict,
    primaries: usize,
    lasts_ms: u64,
    repeats: u64,
}

impl Scenario {
    fn random(chance: &mut Chance) -> Scenario {
        let (cut, longest) = (chance.pick(&CUTS), chance.pick(&[6000, 20_000, 40_000]));
        Scenario {
            mode: chance.pick(&[Mode::Default, Mode::Default, Mode::Lease, Mode::Strict, Mode::Strict, Mode::Mixed]),
            cut,
            verdict: if cut == Cut::BusProxy || chance.once_in(3) { Verdict::Reject } else { Verdict::Drop },
            primaries: chance.pick(&[3, 3, 3, 5]),
            lasts_ms: chance.within(500..=longest),
            repeats: if longest == 6000 { chance.pick(&[1, 4]) } else { 1 },
        }
    }

    fn start(self, seed: u64) -> World {
        let options = Options {
            ack_replicas: (self.mode == Mode::Strict).into(),
            allow_replica_migration: false,
            ..Options::default()
        };
        let replicas = if self.mode == Mode::Strict { 2 } else { 1 };
        let shape =
            Shape { primaries: self.primaries, replicas, spares: 0, options, delays: LAN_DELAYS, slow_once_in: 0 };
        let mut world = World::new(&shape, seed);
        world.is_busy = seed.is_multiple_of(4);
        for host in 0..world.hosts.len() {
            if self.mode == Mode::Lease || self.mode == Mode::Mixed && world.chance.once_in(2) {
                world.hosts[host].options.lease_time_ms = 3000;
                let options = world.hosts[host].options.clone();
                world.feed(host, |cluster, now| cluster.reconfigure(options, now).unwrap());
            }
        }
        world
    }

    fn blocks(self, from: HostIx, to: HostIx) -> bool {
        let shard = |host: HostIx| host % self.primaries;
        let site = |host: HostIx| (shard(host) == 0) == (host < self.primaries) && host < 2 * self.primaries;
        match self.cut {
            Cut::Everything => true,
            Cut::BetweenShards => shard(from) != shard(to),
            Cut::TwoSites => site(from) != site(to),
            Cut::Primary | Cut::BusProxy => from == 0 || to == 0,
            Cut::Replica => from == self.primaries || to == self.primaries,
            Cut::Shard => (shard(from) == 0) != (shard(to) == 0),
            Cut::PrimaryAndReplica => [0, self.primaries].contains(&from) != [0, self.primaries].contains(&to),
            Cut::PrimaryFromVoters => from.min(to) == 0 && from.max(to) < self.primaries,
            Cut::PrimaryFromOneVoter => from + to == 1,
            Cut::PacketsToPrimary | Cut::BusPort => to == 0,
            Cut::PacketsFromPrimary => from == 0,
        }
    }

    fn inject(self, world: &mut World) {
        let (hosts, is_bus_only) = (world.hosts.len(), matches!(self.cut, Cut::BusPort | Cut::BusProxy));
        let pairs = (0..hosts).flat_map(|from| (0..hosts).map(move |to| (from, to)));
        for (from, to) in pairs.filter(|(from, to)| from != to && self.blocks(*from, *to)) {
            if !is_bus_only {
                world.net.block(from, to);
            }
            if is_bus_only || self.verdict == Verdict::Reject {
                world.net.firewall.insert((from, to), self.verdict);
            }
        }
        if is_bus_only {
            world.close_rejected();
        }
    }

    /// Returns how long a fault must last to have any effect.
    fn tolerance_ms(self) -> u64 {
        // The default mode tolerates a fault until the node timeout, and the other modes until the lease expires. A lease lasts
        // 2.7 s and is renewed at least every 0.6 s, so at least 2.1 s of it remain when a fault begins.
        if self.mode == Mode::Default { 15_000 - RETRY_MS } else { 2100 - RETRY_MS }
    }

    /// Returns whether the fault disconnects the quorum from the primary, but not from the primary's replicas.
    fn requires_failover(self) -> bool {
        use Cut::*;
        matches!(self.cut, TwoSites | Primary | PrimaryFromVoters | PacketsToPrimary | PacketsFromPrimary | BusProxy)
    }

    /// Returns whether `shard` may reject writes because of a fault that has lasted `elapsed_ms`.
    fn may_be_down(self, shard: usize, elapsed_ms: u64) -> bool {
        match self.cut {
            Cut::Replica | Cut::PrimaryFromOneVoter => false,
            // Past the node timeout, any shard may be down, because `cluster-require-full-coverage` can stop the whole cluster.
            _ if elapsed_ms + RETRY_MS > 15_000 => true,
            Cut::BusPort => false,
            Cut::Everything | Cut::BetweenShards => elapsed_ms > self.tolerance_ms(),
            _ => shard == 0 && elapsed_ms > self.tolerance_ms(),
        }
    }

    /// Returns the hosts that accept writes for `shard`. In `Mode::Strict`, a host must hold its lease and, if `confirmed` is
    /// true, also have a replica whose acknowledgements can confirm writes under `ack-policy`.
    fn writable(self, world: &mut World, shard: usize, confirmed: bool) -> Vec<HostIx> {
        let mut hosts = world.owners(share(shard, self.primaries).0 as u16);
        hosts.retain(|host| world.hosts[*host].accepts_writes());
        hosts.retain(|host| {
            self.mode != Mode::Strict || holds_lease(world, *host) && (!confirmed || is_acknowledged(world, *host))
        });
        hosts
    }

    /// Advances the simulation by `ms`. Each shard must accept writes at every step, unless the callback `may_be_down(shard,
    /// elapsed_ms)` returns true.
    fn observe(
        self,
        world: &mut World,
        ms: u64,
        is_healed: bool,
        may_be_down: impl Fn(usize, u64) -> bool,
    ) -> Result<(), String> {
        for elapsed in (STEP_MS..=ms).step_by(STEP_MS as usize) {
            world.run_for(STEP_MS);
            for shard in 0..self.primaries {
                match self.writable(world, shard, is_healed)[..] {
                    [] if !may_be_down(shard, elapsed) => return Err(format!("shard {shard} is down")),
                    [_, _, ..] if is_healed || matches!(self.mode, Mode::Lease | Mode::Strict) => {
                        return Err(format!("shard {shard} has two primaries"));
                    }
                    _ => {}
                }
            }
        }
        world.checker.violation.clone().map_or(Ok(()), Err)
    }

    fn play(self, world: &mut World) -> Result<(), String> {
        let warm_up = world.chance.within(8000..=18_000);
        self.observe(world, warm_up, false, |_, _| true)?;
        for _ in 0..self.repeats {
            crate::trace::fault(world.time, format_args!("{self:?}"));
            self.inject(world);
            self.observe(world, self.lasts_ms, false, |shard, elapsed| self.may_be_down(shard, elapsed))?;
            if self.requires_failover() && self.lasts_ms > 15_000 + REPLACEMENT_MS && world.checker.failovers == 0 {
                return Err("the primary was not replaced".into());
            }
            if !self.requires_failover() && world.checker.failovers > 0 {
                return Err("unjustified failover during the fault".into());
            }
            crate::trace::fault(world.time, format_args!("healed"));
            world.net.unblock_all();
            self.observe(world, RECOVERY_MS, false, |shard, _| self.may_be_down(shard, self.lasts_ms))?;
            let healthy_ms = if self.repeats > 1 { world.chance.within(100..=2000) } else { self.lasts_ms + 5000 };
            self.observe(world, healthy_ms, true, |_, _| false)
                .map_err(|problem| format!("{problem} after the recovery time"))?;
            if world.checker.failovers > 0 {
                break;
            }
        }
        // Tolerate a failover when these partitions heal: the voters can reconnect to a replica up to a second before they
        // reconnect to its primary.
        let may_race = matches!(self.cut, Cut::Shard | Cut::PrimaryAndReplica);
        let is_justified = (self.requires_failover() || may_race) && self.lasts_ms > self.tolerance_ms();
        if world.checker.failovers > u64::from(is_justified) { Err("unjustified failover".into()) } else { Ok(()) }
    }

    fn run(self, seed: u64) -> Outcome {
        let mut world = self.start(seed);
        match self.play(&mut world) {
            Ok(()) => Ok(Sum {
                time: world.time,
                faults: self.repeats,
                failovers: world.checker.failovers,
                packets: world.net.packets,
            }),
            Err(problem) => failed(&world, &format!("{problem}: {self:?}")),
        }
    }
}

fn holds_lease(world: &mut World, host: HostIx) -> bool {
    world.feed(host, |cluster, now| if cluster.want_lease(now) { cluster.renew_lease_now(now) } else { Vec::new() });
    let now = world.hosts[host].now(world.time);
    world.hosts[host].cluster.as_mut().is_some_and(|cluster| cluster.lease_state(now) == LeaseState::Held)
}

fn is_acknowledged(world: &World, primary: HostIx) -> bool {
    let mut replicas = world.hosts.iter().filter(|host| host.data.following.is_some_and(|it| it.primary == primary));
    replicas.any(|host| host.cluster.as_ref().is_some_and(|cluster| cluster.acks_as_eligible()))
}

#[test]
fn shards_stay_available_and_recover_promptly() {
    let minutes = number("SIM_HOURS").map_or(40, |hours| hours * 10);
    trials(minutes * 60_000, |seed| Scenario::random(&mut Chance::new(seed)).run(seed));
}

#[test]
fn failure_reports_delayed_by_a_four_second_partition_have_no_effect() {
    for mode in [Mode::Default, Mode::Lease, Mode::Strict] {
        let scenario =
            Scenario { mode, cut: Cut::Everything, verdict: Verdict::Drop, primaries: 3, lasts_ms: 4000, repeats: 1 };
        trials(120_000, |seed| scenario.run(seed));
    }
}

#[test]
fn killed_primary_is_replaced_while_other_shards_serve() {
    trials(number("SIM_HOURS").map_or(10, |_| 500) * 10_000, |seed| {
        let scenario = Scenario::random(&mut Chance::new(seed));
        let mut world = scenario.start(seed);
        (world.net.delays.slow_disk_once_in, world.net.delays.long) = (0, 0);
        scenario.observe(&mut world, 9000, false, |_, _| true)?;
        world.kill(0);
        // Allow one more step in strict mode, where the new primary requests its lease only when `observe` first checks it.
        let limit = if scenario.mode == Mode::Strict { 500 + STEP_MS } else { 500 };
        scenario.observe(&mut world, 1000, false, |shard, elapsed| shard == 0 && elapsed < limit)?;
        Ok(Sum { time: world.time, ..Sum::default() })
    });
}

#[test]
fn the_last_replica_takes_over_if_the_primary_and_its_sibling_stay_lost() {
    let mut world = Scenario { mode: Mode::Strict, primaries: 3, ..Scenario::random(&mut Chance::new(1)) }.start(1);
    world.run_for(10_000);
    holds_lease(&mut world, 0);
    world.run_for(1000);
    [0, 3].into_iter().for_each(|host| world.unplug(host));
    world.run_for(30_000);
    assert_eq!(world.checker.failovers, 0);
    world.run_for(3000);
    assert!(world.hosts[6].accepts_writes());
}
