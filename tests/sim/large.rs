//! Measures the control plane in large clusters: the cost of an idle node, the time to detect a failure, and the time until all
//! slots are served after a tenth of the primaries fail at once. First a tenth of the primaries are killed, so connections to
//! them are refused. Then another tenth lose power, so packets to them are dropped. Latencies are in virtual time; CPU time and
//! memory are real.
//!
//! Run `SIM_CLUSTERS="100+100 250+250" cargo test --profile quick --test sim large -- --ignored --nocapture`. Each size is
//! primaries+replicas. 1000 nodes take about 20 minutes, and over 20 GB while all their links open at once. `250+250:lost` tests
//! only the power loss. `SIM_SEED` selects another seed.

use crate::host::Host;
use crate::meter::{Meter, resident_bytes};
use crate::net::{Delays, HostIx};
use crate::world::{Shape, World};
use coreslot::cluster::options::Options;
use coreslot::contract::topology::{NO_NODE, NodeId, Topology};

/// The network and disk latencies of a data centre.
pub const DELAYS: Delays = Delays { usual: 1, jitter: 1, long_once_in: 1000, long: 20, disk: 10, slow_disk_once_in: 0 };
/// The resolution of the reported times.
const STEP_MS: u64 = 10;
/// The time allowed for a new cluster to reach its steady state. Within this time, every node is pinged again after the initial
/// ping on its new bus connections.
const WARMUP_MS: u64 = 10_000;
const IDLE_MS: u64 = 15_000;
/// The time for the traffic caused by a failure to subside.
const COOLDOWN_MS: u64 = 3000;

/// Measures each cluster size and prints a JSON object for it, one line per result.
pub fn trials(clusters: &str) {
    clusters.split_whitespace().for_each(trial);
}

fn trial(name: &str) {
    let (size, lost_only) = name.strip_suffix(":lost").map_or((name, false), |size| (size, true));
    let (primaries, replicas) = size.split_once('+').expect("PRIMARIES+REPLICAS");
    let (primaries, replicas): (usize, usize) = (primaries.parse().unwrap(), replicas.parse().unwrap());
    let shape = Shape {
        primaries,
        replicas: replicas / primaries,
        spares: 0,
        options: Options::default(),
        delays: DELAYS,
        slow_once_in: 0,
    };
    let nodes = (primaries * (1 + shape.replicas)) as f64;
    println!(
        "{{\"primaries\": {primaries}, \"replicas\": {replicas}, \"node_timeout_ms\": {},",
        shape.options.node_timeout_ms
    );
    let before = resident_bytes();
    let mut world = World::new(&shape, crate::number("SIM_SEED").unwrap_or(1));
    let (up, meter) =
        measured(&mut world, |world| until(world, |host| topology_matches(host, |seen| seen.down.is_none())));
    println!(" \"start\": {{\"all_up_ms\": {}, {}}},", json_ms(up), format_cost(&meter, nodes));
    world.run_for(WARMUP_MS);
    let (_, idle) = measured(&mut world, |world| world.run_for(IDLE_MS));
    let memory = resident_bytes().saturating_sub(before) as f64 / nodes;
    println!(" \"rest\": {},", format_idle_cost(&idle, nodes, memory));
    let tenth = primaries / 10;
    if !lost_only {
        measure_crashes(&mut world, tenth, replicas > 0, nodes);
    }
    let lost = measure_failures(&mut world, tenth + 1..=2 * tenth, replicas > 0, World::unplug);
    println!(" \"tenth_of_machines_lost\": {lost}}}");
}

/// Kills one primary, then a tenth of the primaries.
fn measure_crashes(world: &mut World, tenth: usize, replicated: bool, nodes: f64) {
    let (known, meter) = measured(world, |world| {
        world.kill(0);
        until_marked_failed(world, 0..=0)
    });
    println!(" \"one_process_killed\": {{\"all_agree_ms\": {}, {}}},", json_ms(known), format_cost(&meter, nodes));
    world.run_for(COOLDOWN_MS);
    let killed = measure_failures(world, 1..=tenth, replicated, World::kill);
    println!(" \"tenth_killed\": {killed},");
    world.run_for(COOLDOWN_MS);
}

/// Fails several primaries at once, and returns the measurements as JSON. Measures the time until every node has marked the first
/// primary FAIL, and until every node has marked all of them FAIL. If there are replicas, also measures the time until all slots
/// are served.
fn measure_failures(
    world: &mut World,
    primaries: std::ops::RangeInclusive<HostIx>,
    replicated: bool,
    fail: impl Fn(&mut World, HostIx),
) -> String {
    let (first, victims) = (*primaries.start(), primaries.clone());
    let failovers = world.checker.failovers;
    let began = world.time;
    let since = |world: &World, known: Option<u64>| known.map(|_| world.time - began);
    let ((known, all_known, served), meter) = measured(world, |world| {
        victims.clone().for_each(|host| fail(world, host));
        let known = until_marked_failed(world, first..=first);
        let all_known = until_marked_failed(world, victims).and(since(world, known));
        let dead: Vec<NodeId> = world.hosts.iter().filter(|host| !host.is_running()).map(|host| host.id).collect();
        let is_served = |host: &Host| topology_matches(host, |seen| is_served_without(seen, &dead));
        let served = if replicated { until(world, is_served) } else { None };
        (known, all_known, since(world, served))
    });
    format!(
        "{{\"primaries\": {}, \"all_agree_on_one_ms\": {}, \"all_agree_on_all_ms\": {}, \"all_served_ms\": {}, \"failovers\": {}, {}}}",
        primaries.count(),
        json_ms(known),
        json_ms(all_known),
        json_ms(served),
        world.checker.failovers - failovers,
        format_cost(&meter, world.hosts.iter().filter(|host| host.is_running()).count() as f64),
    )
}

/// Runs until all running nodes have marked these hosts FAIL. Returns the elapsed time.
fn until_marked_failed(world: &mut World, failed: std::ops::RangeInclusive<HostIx>) -> Option<u64> {
    let ids: Vec<NodeId> = world.hosts[failed].iter().map(|host| host.id).collect();
    until(world, |host| host.cluster.as_ref().is_some_and(|cluster| ids.iter().all(|id| cluster.has_failed(*id))))
}

fn format_idle_cost(meter: &Meter, nodes: f64, memory: f64) -> String {
    let per_second = |sum: f64| sum / nodes / (IDLE_MS as f64 / 1000.0);
    format!(
        concat!(
            "{{\"packets_per_s\": {:.1}, \"bytes_per_s\": {:.0}, \"cpu_percent\": {:.3}, \"codec_percent\": {:.3}, ",
            "\"us_per_packet\": {:.1}, \"memory_kbytes\": {:.0}}}"
        ),
        per_second(meter.packets as f64),
        per_second(meter.bytes as f64),
        per_second(meter.spent().as_secs_f64()) * 100.0,
        per_second(meter.codec.as_secs_f64()) * 100.0,
        meter.spent().as_secs_f64() * 1e6 / meter.packets as f64,
        memory / 1000.0,
    )
}

/// Formats the CPU time, traffic and number of nodes.conf saves per node.
fn format_cost(meter: &Meter, nodes: f64) -> String {
    format!(
        "\"cpu_ms_per_node\": {:.2}, \"packets_per_node\": {:.0}, \"kbytes_per_node\": {:.0}, \"saves_per_node\": {:.1}",
        meter.spent().as_secs_f64() * 1000.0 / nodes,
        meter.packets as f64 / nodes,
        meter.bytes as f64 / 1000.0 / nodes,
        meter.saves as f64 / nodes,
    )
}

fn json_ms(ms: Option<u64>) -> String {
    ms.map_or("null".into(), |ms| ms.to_string())
}

fn measured<T>(world: &mut World, run: impl FnOnce(&mut World) -> T) -> (T, Meter) {
    world.meter = Some(Meter::new());
    let done = run(world);
    let mut meter = world.meter.take().expect("the meter was set above");
    meter.stop();
    (done, meter)
}

/// Runs until `condition` holds on all running hosts. Returns the elapsed time, or `None` after ten node timeouts.
fn until(world: &mut World, condition: impl Fn(&Host) -> bool) -> Option<u64> {
    let began = world.time;
    let mut lagging: HostIx = 0;
    while world.time - began < 10 * world.hosts[0].options.node_timeout_ms {
        world.run_for(STEP_MS);
        let lags = |host: &Host| host.is_running() && !condition(host);
        if lags(&world.hosts[lagging]) {
            continue;
        }
        match world.hosts.iter().position(lags) {
            Some(host) => lagging = host,
            None => return Some(world.time - began),
        }
    }
    None
}

fn topology_matches(host: &Host, condition: impl Fn(&Topology) -> bool) -> bool {
    host.topology.as_ref().is_some_and(|seen| condition(seen))
}

fn is_served_without(seen: &Topology, dead: &[NodeId]) -> bool {
    let is_dead: Vec<bool> = seen.nodes.iter().map(|node| dead.contains(&node.id)).collect();
    seen.down.is_none() && seen.owners.iter().all(|owner| *owner != NO_NODE && !is_dead[usize::from(*owner)])
}
