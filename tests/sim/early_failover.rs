//! Tests which replicas may be elected before the node timeout, and how the cluster recovers when one node takes another's
//! address. "The primary" is host 0.

use crate::chance::Chance;
use crate::data::{Data, LinkFault};
use crate::driver::Driver;
use crate::net::{Delays, HostIx};
use crate::world::{Shape, World};
use crate::{LAN_DELAYS, Sum, failed, number, trials};
use coreslot::cluster::Cluster;
use coreslot::cluster::options::Options;

const NODE_TIMEOUT_MS: u64 = 8000;

type Checked = Result<(), &'static str>;

/// Runs `scenario` on healthy clusters with random settings. The second argument of `scenario` is the primary's first replica.
fn with_any_settings(replicas: usize, scenario: impl Fn(&mut World, HostIx) -> Checked + Sync) {
    trials(number("SIM_HOURS").map_or(8, |_| 400) * 20_000, |seed| {
        let mut chance = Chance::new(seed);
        let options = Options {
            node_timeout_ms: NODE_TIMEOUT_MS,
            replica_validity_factor: chance.pick(&[0, 10]),
            lease_time_ms: chance.pick(&[0, 0, 3000]),
            ack_replicas: chance.pick(&[0, 0, 1]),
            fast_failover: !chance.once_in(4),
            allow_replica_migration: false,
            ..Options::default()
        };
        let (primaries, delays) = (chance.pick(&[3, 5]), Delays { slow_disk_once_in: 0, long: 0, ..LAN_DELAYS });
        let mut world = World::new(&Shape { primaries, replicas, spares: 0, options, delays, slow_once_in: 0 }, seed);
        world.is_busy = true;
        world.run_for(chance.within(4000..=5000));
        match scenario(&mut world, primaries).err().or(world.checker.violation.as_deref()) {
            Some(problem) => failed(&world, problem),
            None => Ok(Sum { time: world.time, failovers: world.checker.failovers, ..Sum::default() }),
        }
    });
}

fn ensure(condition: bool, problem: &'static str) -> Checked {
    if condition { Ok(()) } else { Err(problem) }
}

fn isolate(world: &mut World, host: HostIx) {
    for other in (0..world.hosts.len()).filter(|other| *other != host) {
        world.net.block(host, other);
        world.net.block(other, host);
    }
}

/// Makes `replica` miss writes in one of four ways, and kills the primary.
fn kill_ahead_of(world: &mut World, replica: HostIx) {
    match world.chance.below(4) {
        0 => world.hosts[replica].data.link_fault = Some(LinkFault::Dropped),
        1 => world.hosts[replica].data.link_fault = Some(LinkFault::Stalled),
        2 => world.stop(replica),
        _ => isolate(world, replica),
    }
    let lasts_ms = world.chance.within(220..=1500);
    world.run_for(lasts_ms);
    world.kill(0);
    world.net.unblock_all();
    world.resume(replica);
}

/// Restarts the primary as if from an AOF that does not record the replication offset.
fn restart(world: &mut World) {
    world.hosts[0].data.offset = 0;
    world.start(0);
}

#[test]
fn stale_replica_waits_for_a_restart() {
    with_any_settings(1, |world, replica| {
        kill_ahead_of(world, replica);
        let down_ms = world.chance.within(100..=NODE_TIMEOUT_MS - 2000);
        world.run_for(down_ms);
        restart(world);
        world.run_for(2 * NODE_TIMEOUT_MS);
        ensure(world.checker.failovers == 0 && world.hosts[0].accepts_writes(), "the primary was replaced")
    });
}

#[test]
fn stale_replica_is_elected_after_the_node_timeout() {
    with_any_settings(1, |world, replica| {
        kill_ahead_of(world, replica);
        world.run_for(NODE_TIMEOUT_MS - 100);
        ensure(world.checker.failovers == 0, "a stale replica was elected early")?;
        world.run_for(4000);
        ensure(world.hosts[replica].accepts_writes(), "the replica was not elected")
    });
}

#[test]
fn stale_sibling_does_not_block_an_early_failover() {
    with_any_settings(2, |world, replica| {
        kill_ahead_of(world, replica);
        world.run_for(3000);
        ensure(world.hosts[2 * replica].accepts_writes(), "the replica that is in sync was not elected")
    });
}

#[test]
fn stale_replica_is_not_elected_when_a_lease_expires() {
    with_any_settings(1, |world, replica| {
        world.stop(replica);
        world.run_for(500);
        world.unplug(0);
        world.resume(replica);
        world.run_for(NODE_TIMEOUT_MS - 100);
        ensure(world.checker.failovers == 0, "a stale replica was elected early")
    });
}

#[test]
fn replica_that_missed_a_restart_is_not_in_sync() {
    with_any_settings(1, |world, replica| {
        world.hosts[0].data.offset += 1_000_000;
        world.run_for(NODE_TIMEOUT_MS);
        world.stop(replica);
        world.kill(0);
        restart(world);
        world.run_for(3000);
        world.kill(0);
        world.run_for(50);
        world.resume(replica);
        world.run_for(NODE_TIMEOUT_MS - 200);
        ensure(world.checker.failovers == 0, "a stale replica was elected early")
    });
}

#[test]
fn primary_is_replaced_when_another_node_takes_its_address() {
    with_any_settings(1, |world, replica| {
        world.kill(0);
        let empty = Cluster::new(world.hosts[0].options.clone(), world.chance.fork()).unwrap();
        (world.hosts[0].driver, world.hosts[0].data) = (Driver::new(empty.nodes_conf()), Data::default());
        world.checker.forget(0);
        world.start(0);
        world.run_for(2000);
        ensure(world.hosts[replica].accepts_writes(), "the replica was not elected")
    });
}

#[test]
fn primaries_that_swap_addresses_find_each_other() {
    with_any_settings(0, |world, _| {
        (0..2).for_each(|host| world.kill(host));
        world.addresses.swap(0, 1);
        (0..2).for_each(|host| world.start(host));
        world.run_for(NODE_TIMEOUT_MS - 1000);
        let mut clusters = world.hosts.iter().flat_map(|host| &host.cluster);
        ensure(clusters.all(|cluster| !cluster.nodes_conf().contains("noaddr")), "an address is still missing")
    });
}
