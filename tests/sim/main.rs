//! Deterministic simulations, in virtual time and from a seed. `docs/testing.md` explains how to run and replay them.
//!
//! [`nodes`] runs whole nodes on the simulated [`kernel`]. The other modules are a light model for large clusters and long runs,
//! in which only `Cluster` is real; its trials are in this file.

mod availability;
mod chance;
mod checker;
mod clients;
mod data;
mod driver;
mod early_failover;
mod faults;
mod host;
mod kernel;
mod large;
mod meter;
mod moves;
mod net;
mod nodes;
mod operator;
mod spread;
mod strict;
mod trace;
mod whole;
mod world;

use coreslot::cluster::options::Options;
use faults::Faults;
use net::Delays;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;
use world::{Shape, World};

/// So many trials that failed are enough to go on with.
const ENOUGH_PROBLEMS: usize = 10;

const HOUR_MS: u64 = 3_600_000;

/// How far a long run is, is told after so many trials.
const TELL_EVERY: u64 = 250;

/// A local network.
const QUICK: Delays = Delays { usual: 1, jitter: 2, long_once_in: 1000, long: 50, disk: 10, slow_disk_once_in: 50 };

/// How much was simulated.
#[derive(Clone, Copy, Debug, Default)]
struct Sum {
    time: u64,
    faults: u64,
    failovers: u64,
    packets: u64,
}

impl Sum {
    fn add(&mut self, other: Sum) {
        self.time += other.time;
        self.faults += other.faults;
        self.failovers += other.failovers;
        self.packets += other.packets;
    }
}

/// What a trial comes to: how much was simulated, or what was wrong.
type Outcome = Result<Sum, String>;

/// Runs trials of consecutive seeds on all cores until the sum of their virtual times is reached, and tells of all that
/// failed.
fn trials(time: u64, trial: impl Fn(u64) -> Outcome + Sync) -> Sum {
    if let Some(seed) = number("SIM_SEED") {
        trace::begin();
        return trial(seed).unwrap_or_else(|problem| panic!("{problem}"));
    }
    let first = number("SIM_FIRST").unwrap_or(1);
    let (seeds, sum, problems) = (AtomicU64::new(first), Mutex::new(Sum::default()), Mutex::new(Vec::new()));
    let began = Instant::now();
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while sum.lock().unwrap().time < time && problems.lock().unwrap().len() < ENOUGH_PROBLEMS {
                    let seed = seeds.fetch_add(1, Ordering::Relaxed);
                    match trial(seed) {
                        Ok(done) => {
                            let mut sum = sum.lock().unwrap();
                            sum.add(done);
                            if (seed - first + 1).is_multiple_of(TELL_EVERY) {
                                println!("{:.1} cluster-hours: {sum:?}", sum.time as f64 / HOUR_MS as f64);
                            }
                        }
                        Err(problem) => {
                            println!("SIM_SEED={seed}: {problem}");
                            problems.lock().unwrap().push(format!("SIM_SEED={seed}: {problem}"));
                        }
                    }
                }
            });
        }
    });
    let (sum, problems) = (sum.into_inner().unwrap(), problems.into_inner().unwrap());
    println!("{:.1} cluster-hours in {:.1?}: {sum:?}", sum.time as f64 / HOUR_MS as f64, began.elapsed());
    assert!(problems.is_empty(), "\n{}", problems.join("\n"));
    sum
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} is no number: {text}")))
}

/// Returns what is wrong with a world, which is printed if it is the only one.
fn failed(world: &World, problem: &str) -> Outcome {
    for host in world.hosts.iter().filter(|_| number("SIM_SEED").is_some()) {
        let nodes = host.cluster.as_ref().map(|cluster| cluster.nodes_conf()).unwrap_or_default();
        println!("{:?} {:?}\n{nodes}", host.condition, host.topology.as_ref().map(|topology| topology.down));
    }
    Err(format!("at {} ms: {problem}", world.time))
}

/// An hour of a cluster in which something goes wrong every now and then, and heals; after each bad quarter of an hour
/// everything is healed, and ten node timeouts later all must agree.
fn bad_hour(seed: u64) -> Outcome {
    let mut chance = chance::Chance::new(seed);
    // Mostly small ones: an hour of 30 nodes takes the time of ten hours of 6.
    let primaries = if chance.once_in(16) { chance.pick(&[4, 5, 7, 10]) } else { 3 };
    let replicas = if chance.once_in(8) { 2 } else { 1 };
    let options = Options {
        node_timeout_ms: chance.pick(&[5000, 15_000, 15_000, 15_000]),
        fast_failover: !chance.once_in(4),
        fast_failure_detection: !chance.once_in(4),
        ack_replicas: chance.once_in(2).into(),
        ..Options::default()
    };
    let settled = 10 * options.node_timeout_ms;
    let slow_once_in = chance.pick(&[0, 0, 2]);
    let shape = Shape { primaries, replicas, spares: 0, options, delays: QUICK, slow_once_in };
    let mut world = World::new(&shape, seed);
    let mut faults = Faults::default();
    while world.time < HOUR_MS {
        let end = world.time + HOUR_MS / 4 - settled;
        let pace = world.chance.pick(&[20_000, 60_000, 150_000]);
        while world.time < end {
            let calm = world.chance.below(pace);
            faults.run_for(&mut world, calm);
            faults.strike(&mut world);
            if let Some(violation) = &world.checker.violation {
                return failed(&world, violation);
            }
        }
        faults.cure_all(&mut world);
        world.run_for(settled);
        let violation = world.checker.violation.clone();
        if let Some(problem) = violation.or_else(|| world.checker.disagreement(&world.hosts)) {
            return failed(&world, &problem);
        }
    }
    Ok(Sum { time: world.time, faults: faults.count, failovers: world.checker.failovers, packets: world.net.packets })
}

#[test]
fn a_cluster_survives_whatever_goes_wrong() {
    let hours = number("SIM_HOURS").unwrap_or(2);
    let sum = trials(hours * HOUR_MS, bad_hour);
    assert!(sum.failovers > 0 || number("SIM_SEED").is_some());
}

/// Everything that is no failure: packets that take long, processes that are stopped, ways that are blocked and
/// connections that break, all for less than the node timeout; and replicas that really die. No primary may be taken
/// for failed.
fn false_alarms(seed: u64) -> Outcome {
    let mut chance = chance::Chance::new(seed);
    let options = Options { node_timeout_ms: 5000, ..Options::default() };
    let timeout = options.node_timeout_ms;
    // A ping and its pong, and what goes before them on their connections, together within the timeout.
    let slow = Delays { usual: chance.below(100), jitter: chance.below(400), long_once_in: 20, long: 1500, ..QUICK };
    let delays = if chance.once_in(2) { slow } else { QUICK };
    let shape = Shape { primaries: chance.pick(&[3, 5]), replicas: 1, spares: 0, options, delays, slow_once_in: 0 };
    let mut world = World::new(&shape, seed);
    world.run_for(3 * timeout);
    let mut faults = Faults::default();
    while world.time < TRIAL_MS {
        let slack = timeout - 2 * (delays.usual + delays.jitter + delays.long);
        faults.annoy(&mut world, shape.primaries, slack);
        faults.run_for(&mut world, 2 * timeout + chance.below(timeout));
    }
    let alarm = world.hosts[..shape.primaries].iter().any(|host| world.checker.declared_failed.contains(&host.id));
    if alarm || world.checker.elections > 0 {
        return failed(&world, "a primary that was up was taken for failed");
    }
    Ok(Sum { time: world.time, faults: faults.count, packets: world.net.packets, ..Sum::default() })
}

const TRIAL_MS: u64 = 120_000;

#[test]
fn nobody_is_failed_over_who_has_not_failed() {
    let times = number("SIM_HOURS").map_or(20, |_| 1000);
    trials(times * TRIAL_MS, false_alarms);
}

/// Slots that move, whatever goes wrong and wherever a move is stopped. Without replicas nobody can take a node's place, so that
/// no key may ever be lost; three clusters in four have some.
fn moving_slots(seed: u64, as_whole: bool) -> Outcome {
    let mut chance = chance::Chance::new(seed);
    let options = Options {
        node_timeout_ms: chance.pick(&[2000, 5000]),
        allow_replica_migration: chance.once_in(2),
        ..Options::default()
    };
    let settled = 10 * options.node_timeout_ms;
    let spares = chance.below(2) as usize;
    let replicas = [1, 0, 1, 2][seed as usize % 4];
    let shape = Shape { primaries: 3, replicas, spares, options, delays: QUICK, slow_once_in: 0 };
    let mut world = World::new(&shape, seed);
    world.run_for(settled);
    let (mut faults, mut moves) = (Faults::default(), moves::Moves::default());
    let mut handovers = whole::Handovers::default();
    let slots = world.moving_slots();
    while world.time < TRIAL_MS {
        let end = world.time + TRIAL_MS / 4;
        while world.time < end {
            let slot = world.chance.pick(&slots);
            match world.chance.below(100) {
                0..=9 => world.write(slot),
                10 if as_whole && !world.chance.once_in(8) => handovers.begin(&mut world, slot),
                10 => moves.begin(&mut world, slot),
                11 if world.chance.once_in(4) => faults.hinder(&mut world),
                _ => {}
            }
            moves.go_on(&mut world);
            handovers.go_on(&mut world);
            let step = 1 + world.chance.below(8);
            faults.run_for(&mut world, step);
            if let Some(violation) = &world.checker.violation {
                return failed(&world, violation);
            }
        }
        moves.stop();
        faults.cure_all(&mut world);
        let end = world.time + settled;
        while world.time < end {
            handovers.go_on(&mut world);
            world.run_for(10);
        }
        for slot in &slots {
            if let Some(problem) = moves.trouble_with(&world, *slot) {
                return failed(&world, &format!("slot {slot} {problem}"));
            }
        }
        let owners = match moves.fix(&mut world, &slots) {
            Ok(owners) => owners,
            Err(problem) => return failed(&world, &problem),
        };
        for (slot, owner) in slots.iter().zip(owners) {
            if let Some(lost) = world.missing(*slot, owner) {
                return failed(&world, &format!("host {owner} lacks {lost}"));
            }
        }
    }
    Ok(Sum { time: world.time, faults: faults.count, failovers: world.checker.failovers, packets: world.net.packets })
}

/// Returns how many trials of moves are played. `SIM_MOVES` says it for those who hunt.
fn trials_of_moves() -> u64 {
    number("SIM_MOVES").unwrap_or(number("SIM_HOURS").map_or(8, |_| 600))
}

#[test]
fn a_slot_that_moves_loses_no_key() {
    let times = trials_of_moves();
    trials(times * TRIAL_MS, |seed| moving_slots(seed, false));
}

#[test]
fn a_slot_that_moves_as_a_whole_loses_no_key_and_takes_writes_again() {
    let times = trials_of_moves();
    trials(times * TRIAL_MS, |seed| moving_slots(seed, true));
}

/// Clients under strict policies, while things befall their primary above all. A trial ends early when a failover has more losses
/// than its policy bears.
fn strict_clients(seed: u64) -> Outcome {
    let mut chance = chance::Chance::new(seed);
    let node_timeout_ms = chance.pick(&[2000, 15_000]);
    let options = Options {
        node_timeout_ms,
        ack_replicas: chance.pick(&[0, 1, 1, 1]),
        allow_replica_migration: false,
        ..Options::default()
    };
    let (replicas, wanted) = chance.pick(&[(1, 1), (2, 1), (2, 1), (2, 2), (3, 2)]);
    let mut world =
        World::new(&Shape { primaries: 3, replicas, spares: 0, options, delays: QUICK, slow_once_in: 0 }, seed);
    let (mut faults, mut history) = (Faults::default(), strict::History::default());
    world.run_for(10_000);
    let mut healed = None;
    while healed.is_none_or(|(writes, reads)| history.writes.len() == writes || history.reads == reads) {
        if world.time < TRIAL_MS && world.chance.once_in(100) {
            let host = world.owners(0).first().copied().unwrap_or(0);
            faults.unsettle(&mut world, host);
        } else if world.time >= TRIAL_MS && healed.is_none() {
            faults.cure_all(&mut world);
            healed = Some((history.writes.len(), history.reads));
        } else if world.time > 2 * TRIAL_MS {
            return failed(&world, "nothing is confirmed any more");
        }
        faults.run_for(&mut world, chance.below(100));
        history.access(&mut world, wanted);
        if wanted < replicas && world.ledger.most_lost >= wanted {
            break;
        }
        if let Some(problem) = history.confirm(&mut world).err().or(world.checker.violation.clone()) {
            return failed(&world, &problem);
        }
    }
    Ok(Sum { time: world.time, faults: faults.count, failovers: world.checker.failovers, packets: world.net.packets })
}

#[test]
fn strict_clients_lose_no_write_and_read_nothing_stale() {
    let times = number("SIM_HOURS").map_or(4, |_| 1000);
    trials(times * TRIAL_MS, strict_clients);
}

#[test]
fn a_silent_primary_is_replaced_within_five_seconds_and_a_slow_one_is_not() {
    for seed in 1..=number("SIM_HOURS").map_or(3, |_| 200) {
        let options = Options { ack_replicas: 1, ..Options::default() };
        let shape = Shape { primaries: 3, replicas: 1, spares: 0, options, delays: QUICK, slow_once_in: 0 };
        let mut world = World::new(&shape, seed);
        world.run_for(10_000 + 37 * seed);
        world.stop(0);
        world.run_for(2500);
        world.resume(0);
        world.run_for(5000 + 53 * seed);
        assert!(world.checker.elections == 0 && world.hosts[0].takes_writes(), "seed {seed}");
        world.unplug(0);
        world.run_for(5000);
        assert!(world.hosts[3].takes_writes(), "seed {seed}");
    }
}

#[test]
#[ignore = "a measurement, not a test: it asserts nothing that the trials do not, and takes minutes"]
fn large_clusters() {
    large::trials(&std::env::var("SIM_CLUSTERS").unwrap_or("50+50".into()));
}
