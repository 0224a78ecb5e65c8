//! Replica migration across zones and machines. Hosts 0 to 2 are primaries, and host `n` replicates host `n % 3`.

use crate::LAN_DELAYS;
use crate::net::HostIx;
use crate::world::{Shape, World};
use coreslot::cluster::attributes::MachineId;
use coreslot::cluster::options::Options;

/// Seeds vary the node IDs, which break ties.
const SEEDS: [u64; 2] = [1, 2];

fn configure(world: &mut World, host: HostIx, change: impl FnOnce(&mut Options)) {
    change(&mut world.hosts[host].options);
    let options = world.hosts[host].options.clone();
    world.feed(host, |cluster, now| cluster.reconfigure(options, now).unwrap());
}

/// Starts three *shards*, each a primary with `replicas` replicas. `zones` and `machines` give each node's zone or machine as one
/// letter. Spaces separate the shards, and each shard's primary comes first. An empty string leaves the attribute unset.
fn cluster(replicas: usize, zones: &str, machines: &str, seed: u64) -> World {
    let options = Options { node_timeout_ms: 3000, ..Options::default() };
    let mut world =
        World::new(&Shape { primaries: 3, replicas, spares: 0, options, delays: LAN_DELAYS, slow_once_in: 0 }, seed);
    world.run_for(3000);
    for host in 0..world.hosts.len() {
        let letter = |names: &str| names.split(' ').nth(host % 3)?.as_bytes().get(host / 3).copied();
        configure(&mut world, host, |options| {
            options.zone = letter(zones).map_or(0, u32::from);
            options.attributes.machine = MachineId::new(letter(machines).as_slice());
        });
    }
    world
}

/// Kills the replicas of the first `orphans` shards. Returns each replica that migrated, with its new primary.
fn migrations(mut world: World, orphans: usize) -> Vec<(HostIx, HostIx)> {
    let (victims, survivors): (Vec<_>, Vec<_>) = (3..world.hosts.len()).partition(|host| host % 3 < orphans);
    victims.into_iter().for_each(|host| world.kill(host));
    world.run_for(20_000);
    assert_eq!(world.checker.violation, None);
    let primaries = survivors.into_iter().map(|host| (host, world.hosts[host].data.following.unwrap().primary));
    primaries.filter(|(host, primary)| host % 3 != *primary).collect()
}

#[test]
fn only_the_best_placed_replica_migrates() {
    for (case, zones, machines, best) in [
        ("the orphan's zone", "abc baa cab", "", 8),
        ("the donor's zones", "abc bbc caa", "", 4),
        ("the orphan's machine", "", "abc baa cab", 8),
        ("the donor's machines", "aaa aaa aaa", "abc bbc caa", 4),
        ("zones before machines", "abc baa cab", "mno pqr stm", 8),
    ] {
        for seed in SEEDS {
            assert_eq!(migrations(cluster(2, zones, machines, seed), 1), [(best, 0)], "{case}, seed {seed}");
        }
    }
}

#[test]
fn two_orphans_each_get_a_replica_from_another_zone() {
    for seed in SEEDS {
        let moved = migrations(cluster(3, "addd bddd caab", "", seed), 2);
        assert!(matches!(moved[..], [(5 | 8, 1), (11, 0)]), "seed {seed}: {moved:?}");
    }
}

#[test]
fn the_next_candidate_replaces_one_that_may_not_migrate() {
    for seed in SEEDS {
        let mut world = cluster(2, "abc bbc cab", "", seed);
        configure(&mut world, 4, |options| options.allow_replica_migration = false);
        assert_eq!(migrations(world, 1), [(8, 0)], "seed {seed}");
    }
}

#[test]
fn the_lowest_id_migrates_without_zones_or_shared_machines() {
    for seed in SEEDS {
        let world = cluster(2, "", "", seed);
        let lowest = [4, 5, 7, 8].into_iter().min_by_key(|host| world.hosts[*host].id).unwrap();
        assert_eq!(migrations(world, 1), [(lowest, 0)], "seed {seed}");
    }
}
