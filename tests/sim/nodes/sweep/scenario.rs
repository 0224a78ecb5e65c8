//! The scenarios: ordinary operations and failures, none of which is aimed at a known bug.
//!
//! Without an injected fault, a scenario must reach each of its goals. With one, it carries on as well as it can.

use super::fault::{self, LONG, Links, QUICK, SHORT};
use super::ledger::{self, Stop, Trouble};
use super::machines::{self, id, run, run_until_ok};
use super::setup::{NEIGHBOR, PRIMARY, Persistence, REPLICA, Setup, Shape, Tag, VOTER, deployment, host_of};
use super::{claims, explorer, lag, operator, outage, recovery, verdict, voters, writers};
use crate::kernel::{self, MS, SECOND};
use crate::nodes::client::Client;
use crate::nodes::fleet::{Node, PORT, eventually};
use crate::nodes::round::spawn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

pub struct Scenario {
    pub name: &'static str,
    pub shape: Shape,
    pub run: fn(),
    requires: fn(&Setup) -> bool,
}

const fn scenario(name: &'static str, shape: Shape, run: fn()) -> Scenario {
    Scenario { name, shape, run, requires: |_| true }
}

impl Scenario {
    const fn only_if(self, requires: fn(&Setup) -> bool) -> Scenario {
        Scenario { requires, ..self }
    }

    pub fn runs_in(&self, setup: &Setup) -> bool {
        let needs_neighbor = matches!(self.shape, Shape::TwoShards | Shape::TwoSites | Shape::SpareReplica);
        (self.requires)(setup)
            && (!setup.is_single_shard || !needs_neighbor)
            && (setup.is_group || self.shape != Shape::Apprentice)
    }
}

fn has_voters(setup: &Setup) -> bool {
    !setup.has_one_voter()
}

fn has_shards(setup: &Setup) -> bool {
    !setup.is_single_shard
}

pub static SCENARIOS: &[Scenario] = &[
    scenario("manual-failover", Shape::OneShard, manual_failover),
    scenario("early-failover", Shape::OneShard, || replace_primary(Stop::Kill, early())).only_if(has_voters),
    scenario("timed-out-failover", Shape::OneShard, || replace_primary(Stop::Power, LONG)).only_if(has_voters),
    scenario("partition", Shape::OneShard, || fault::cut(PRIMARY, Links::All, || await_successor(LONG)))
        .only_if(has_voters),
    scenario("shutdown-failover", Shape::OneShard, shutdown_failover),
    scenario("join", Shape::Newcomer, || join(REPLICA)).only_if(|it| !it.is_group),
    scenario("resync", Shape::OneShard, resync),
    scenario("change-shard", Shape::TwoShards, || join(deployment().neighbor_replicas.start)),
    scenario("adopt-orphan", Shape::SpareReplica, adopt_orphan),
    scenario("restart-replica", Shape::OneShard, || restart(&[REPLICA], &[REPLICA])),
    scenario("restart-primary", Shape::OneShard, || restart(&[PRIMARY], &[PRIMARY])),
    scenario("reboot-primary", Shape::OneShard, || machines::stop(PRIMARY, Stop::Power, QUICK)),
    // The letters say whether the primary or the replicas stop first, and which start first.
    scenario("restart-shard-pp", Shape::OneShard, || restart(&primary_first(), &primary_first())),
    scenario("restart-shard-pr", Shape::OneShard, || restart(&primary_first(), &replicas_first())),
    scenario("restart-shard-rp", Shape::OneShard, || restart(&replicas_first(), &primary_first())),
    scenario("restart-shard-rr", Shape::OneShard, || restart(&replicas_first(), &replicas_first())),
    scenario("move-slot", Shape::TwoShards, || move_slots(&[Tag::Main])),
    scenario("move-keys", Shape::TwoShards, move_keys),
    scenario("empty-shard", Shape::TwoShards, || move_slots(&[Tag::Main, Tag::Resident])),
    scenario("rewrite", Shape::OneShard, rewrite),
    scenario("failover-amid-epochs", Shape::OneShard, || while_epochs_rise(replace_and_rejoin)).only_if(has_shards),
    scenario("return-amid-epochs", Shape::OneShard, || while_epochs_rise(rejoin_without_replicas)).only_if(has_shards),
    // The letters give the order in which the primary, its replicas and the other voters start.
    scenario("cold-start-prv", Shape::OneShard, || cold_start("prv")).only_if(has_voters),
    scenario("cold-start-pvr", Shape::OneShard, || cold_start("pvr")).only_if(has_voters),
    scenario("cold-start-rpv", Shape::OneShard, || cold_start("rpv")).only_if(has_voters),
    scenario("cold-start-rvp", Shape::OneShard, || cold_start("rvp")).only_if(has_voters),
    scenario("cold-start-vpr", Shape::OneShard, || cold_start("vpr")).only_if(has_voters),
    scenario("cold-start-vrp", Shape::OneShard, || cold_start("vrp")).only_if(has_voters),
    scenario("cold-start-in-failover", Shape::OneShard, cold_start_in_failover).only_if(has_voters),
    // A site with one copy of each shard can confirm nothing.
    scenario("second-site", Shape::TwoSites, operator::move_to_second_site).only_if(|it| !it.waits_for_replica()),
    scenario("recover", Shape::TwoShards, operator::recover),
    scenario("restore-folder", Shape::OneShard, operator::restore_folder),
    scenario("clone-folder", Shape::OneShard, operator::clone_folder),
    scenario("foreign-file", Shape::OneShard, operator::plant_foreign_file).only_if(|it| !it.has_aof()),
    scenario("seed-file", Shape::Unused, operator::seed)
        .only_if(|it| it.persistence == Persistence::Snapshots && !it.is_strict()),
    scenario("replace-replica", Shape::Apprentice, || voters::replace(REPLICA)),
    scenario("replace-primary", Shape::Apprentice, || voters::replace(PRIMARY)),
    scenario("replace-dead-replica", Shape::Apprentice, voters::replace_dead_replica),
    scenario("reseat-witness", Shape::OneShard, voters::reseat_witness).only_if(Setup::has_witness),
    scenario("recover-replica", Shape::OneShard, || voters::recover_from(REPLICA)).only_if(|it| it.is_group),
    scenario("recover-primary", Shape::OneShard, || voters::recover_from(PRIMARY)).only_if(|it| it.is_group),
];

/// Forms the cluster, gives it data that is as safe as the setup can make it, and starts the clients.
pub fn prepare() {
    let deployment = deployment();
    form_cluster();
    if deployment.shape == Shape::Unused {
        let are_linked = || deployment.home_replicas.clone().all(recovery::is_linked);
        expect("the replicas connect", 2 * LONG, are_linked);
        return;
    }
    recovery::wait();
    for tag in Tag::ALL {
        let node = tag.first_owner();
        eventually("the old data is written", || {
            let mut client = Client::connect(machines::address(node))?.quiet();
            client.run("CLIENT ACK-POLICY memory")?;
            for _ in 0..writers::KEYS {
                if writers::write(&mut client, node, tag, None)?.is_error() {
                    return Err("it is refused".into());
                }
            }
            if node == deployment.setup.busy && tag != Tag::Resident {
                client.run(&format!("SET {{{}}}padding {}", tag.text(), "x".repeat(100_000)))?;
                client.run(&format!("DEL {{{}}}padding", tag.text()))?;
            }
            Ok(())
        });
    }
    super::searcher::populate();
    kernel::sleep(100 * MS);
    if deployment.setup.persistence != Persistence::None {
        for node in deployment.nodes() {
            run_until_ok(node, save_command());
        }
    }
    kernel::sleep(if deployment.setup.is_single_shard { 2 * SECOND } else { SECOND });
    for node in deployment.nodes() {
        kernel::with(|kernel| kernel.disk(host_of(node)).sync_all());
    }
    for write in &mut ledger::lock().writes {
        write.is_old = true;
    }
    start_clients();
    kernel::sleep(400 * MS);
}

pub fn start_clients() {
    writers::start();
    super::searcher::start();
    lag::start();
    outage::watch();
}

fn form_cluster() {
    let deployment = deployment();
    if deployment.setup.is_group {
        voters::form_group();
        return kernel::sleep(2 * SECOND);
    }
    let [main, resident, neighbor] = Tag::ALL.map(Tag::slot);
    let rest = [0, resident - 1, resident + 1, main - 1, main + 1, neighbor - 1, neighbor + 1, 16383];
    if deployment.setup.is_single_shard {
        run_until_ok(PRIMARY, "CLUSTER ADDSLOTSRANGE 0 16383");
    } else {
        run_until_ok(PRIMARY, &format!("CLUSTER ADDSLOTS {main} {resident}"));
        run_until_ok(NEIGHBOR, &format!("CLUSTER ADDSLOTS {neighbor}"));
        run_until_ok(VOTER, &format!("CLUSTER ADDSLOTSRANGE {}", rest.map(|slot| slot.to_string()).join(" ")));
    }
    for node in deployment.nodes() {
        run_until_ok(node, &format!("CLUSTER SET-CONFIG-EPOCH {}", node + 1));
        for peer in deployment.nodes().filter(|peer| *peer < node) {
            run_until_ok(node, &format!("CLUSTER MEET {} {PORT}", machines::address(peer).ip()));
        }
    }
    for node in REPLICA + usize::from(deployment.shape == Shape::Newcomer)..deployment.neighbor_replicas.end {
        let primary = if deployment.home_replicas.contains(&node) { PRIMARY } else { NEIGHBOR };
        run_until_ok(node, &format!("CLUSTER REPLICATE {}", id(primary)));
    }
    kernel::sleep(2 * SECOND);
}

pub fn expect(goal: &str, timeout: u64, condition: impl FnMut() -> bool) {
    if !machines::wait_until(timeout, condition) && !verdict::has_fault() {
        verdict::fail("a scenario misses its goal", goal);
    }
}

/// Lets the clients write for a while, with a step in the middle.
pub fn linger(label: &str) {
    kernel::sleep(SHORT / 2);
    explorer::mark(label);
    kernel::sleep(SHORT / 2);
}

/// Returns the time for a failover that needs no timeout, unless the replica is behind.
fn early() -> u64 {
    if deployment().setup.lag.is_some() { LONG } else { SECOND }
}

fn await_successor(timeout: u64) {
    expect("a replica takes over", timeout, || claims::owner(Tag::Main).is_some_and(|owner| owner != PRIMARY));
    linger("the successor serves");
}

fn manual_failover() {
    _ = run(REPLICA, "CLUSTER FAILOVER");
    await_successor(early());
}

fn shutdown_failover() {
    machines::shut_down(PRIMARY, "SHUTDOWN FAILOVER", SHORT);
    await_successor(0);
}

fn replace_primary(stop: Stop, timeout: u64) {
    machines::hold(PRIMARY, true);
    machines::stop(PRIMARY, stop, 0);
    await_successor(timeout);
    machines::hold(PRIMARY, false);
}

/// Lets the other shards take new epochs, as resharding between them does.
fn while_epochs_rise(work: fn()) {
    let is_done = Arc::new(AtomicBool::new(false));
    let must_stop = is_done.clone();
    spawn("resharding".into(), move || {
        for node in [NEIGHBOR, VOTER].into_iter().cycle().take_while(|_| !must_stop.load(Ordering::Relaxed)) {
            _ = run(node, "CLUSTER BUMPEPOCH");
            kernel::sleep(300 * MS);
        }
    });
    work();
    is_done.store(true, Ordering::Relaxed);
}

fn replace_and_rejoin() {
    fault::cut(PRIMARY, Links::All, || await_successor(LONG));
    expect("the old primary follows", LONG, || claims::role(PRIMARY).is_replica);
}

fn rejoin_without_replicas() {
    halt(deployment().home_replicas.clone(), Stop::Power);
    fault::cut(PRIMARY, Links::All, || kernel::sleep(LONG));
    let is_up = || run(PRIMARY, "CLUSTER INFO").is_ok_and(|info| info.text().contains("cluster_state:ok"));
    expect("the primary serves again", LONG, is_up);
    linger("the primary serves");
    release(deployment().home_replicas.clone());
}

fn join(node: Node) {
    _ = machines::replicate(node, Tag::Main);
    expect("the replica joins", SECOND, || claims::role(node).is_in_shard_of(Tag::Main));
    linger("the replica waits for its sync");
}

/// Disconnects the replicas twice. The second time, the backlog lacks what they have missed, unless `ack-policy` reserves it.
fn resync() {
    _ = ledger::during(PRIMARY, Trouble::StreamStalled, || run(PRIMARY, "CLIENT KILL TYPE replica"));
    linger("the replicas have reconnected");
    _ = run(PRIMARY, "CONFIG SET repl-backlog-size 16kb");
    fault::cut(PRIMARY, Links::Streams, || {
        _ = run(PRIMARY, "CLIENT KILL TYPE replica");
        _ = Client::connect(machines::address(PRIMARY)).map(Client::quiet).and_then(|mut client| {
            client.run("CLIENT ACK-POLICY memory")?;
            let key = format!("{{{}}}padding", Tag::Resident.text());
            (0..4).try_for_each(|_| client.run(&format!("SET {key} {}", "x".repeat(30_000))).map(drop))?;
            client.run(&format!("DEL {key}"))
        });
    });
    linger("the replicas wait for their sync");
    let full_syncs =
        || Client::connect(machines::address(PRIMARY)).ok()?.quiet().fields("INFO stats").ok()?.number("sync_full");
    expect("a full sync starts", LONG, || {
        verdict::has_fault()
            || deployment().setup.waits_for_replica()
            || full_syncs() > Some(deployment().setup.replicas as u64)
    });
}

fn adopt_orphan() {
    machines::hold(REPLICA, true);
    machines::stop(REPLICA, Stop::Kill, 0);
    let has_moved = |node| claims::role(node).is_in_shard_of(Tag::Main);
    expect("a spare replica moves", 2 * LONG, || deployment().neighbor_replicas.clone().any(has_moved));
    linger("the replica waits for its sync");
    machines::hold(REPLICA, false);
}

fn primary_first() -> Vec<Node> {
    deployment().home()
}

fn replicas_first() -> Vec<Node> {
    deployment().home().into_iter().rev().collect()
}

fn restart(stops: &[Node], starts: &[Node]) {
    for node in stops {
        machines::hold(*node, true);
        machines::stop(*node, Stop::Clean, 0);
        linger("a node has stopped");
    }
    for node in starts {
        machines::hold(*node, false);
        kernel::sleep(SHORT + 100 * MS);
    }
}

/// Stops machines, which stay down until they are released.
pub fn halt(nodes: impl IntoIterator<Item = Node>, stop: Stop) {
    for node in nodes {
        machines::hold(node, true);
        machines::stop(node, stop, 0);
    }
}

pub fn release(nodes: impl IntoIterator<Item = Node>) {
    for node in nodes {
        machines::hold(node, false);
    }
}

/// Cuts the power of all machines, and starts them in groups.
fn cold_start(order: &str) {
    halt(deployment().nodes(), Stop::Power);
    for group in order.chars() {
        match group {
            'p' => release([PRIMARY]),
            'r' => release(deployment().home_replicas.clone()),
            _ => release([NEIGHBOR, VOTER]),
        }
        kernel::sleep(SHORT + 100 * MS);
    }
}

/// Kills all nodes just after a failover, whose winner has not saved. The other voters start long after the shard.
fn cold_start_in_failover() {
    halt([PRIMARY], Stop::Clean);
    await_successor(early());
    halt(deployment().nodes(), Stop::Kill);
    release(deployment().home());
    kernel::sleep(LONG);
    release([NEIGHBOR, VOTER]);
}

fn has_moved() -> bool {
    claims::owner(Tag::Main) == claims::owner(Tag::Neighbor)
}

fn move_slots(tags: &[Tag]) {
    let ranges: String = tags.iter().map(|tag| format!("{0} {0} ", tag.slot())).collect();
    _ = run(PRIMARY, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {ranges}NODE {}", id(NEIGHBOR)));
    expect("the slots move", 2 * early(), has_moved);
    linger("the target serves");
}

/// Moves a slot key by key. After a fault, the operator starts over with the current primaries.
fn move_keys() {
    ledger::lock().moves_keys = true;
    let slot = Tag::Main.slot();
    let attempt = || -> Result<(), String> {
        let source = claims::owner(if has_moved() { Tag::Resident } else { Tag::Main }).ok_or("no source")?;
        let target = claims::owner(Tag::Neighbor).ok_or("no target")?;
        if !has_moved() {
            run(target, &format!("CLUSTER SETSLOT {slot} IMPORTING {}", id(source)))?;
            run(source, &format!("CLUSTER SETSLOT {slot} MIGRATING {}", id(target)))?;
            while let Some(key) = run(source, &format!("CLUSTER GETKEYSINSLOT {slot} 1"))?.texts().next() {
                run(source, &format!("MIGRATE {} {PORT} {key} 0 2000 REPLACE", machines::address(target).ip()))?;
                kernel::sleep(20 * MS);
            }
        }
        [target, source]
            .into_iter()
            .try_for_each(|node| run(node, &format!("CLUSTER SETSLOT {slot} NODE {}", id(target))).map(drop))
    };
    let mut error = None;
    let is_done = machines::wait_until(8 * LONG, || {
        let case = verdict::case();
        let was_healed = recovery::is_healed();
        // A shard whose last replica has moved away cannot confirm the transfers.
        for tag in [Tag::Resident, Tag::Neighbor].into_iter().filter(|tag| recovery::shard(*tag).len() == 1) {
            claims::owner(tag).into_iter().for_each(|node| _ = run(node, "CONFIG SET ack-policy memory"));
        }
        error = attempt().err();
        linger("the operator has tried to move the slot");
        machines::wait_until(2 * LONG, recovery::is_healed);
        error.is_none() && was_healed && case == verdict::case() && has_moved()
    });
    if !is_done {
        verdict::fail("a slot cannot be moved key by key", &error.unwrap_or_default());
    }
}

fn save_command() -> &'static str {
    if deployment().setup.has_aof() { "BGREWRITEAOF" } else { "BGSAVE" }
}

fn rewrite() {
    [PRIMARY, REPLICA].into_iter().for_each(|node| _ = run(node, save_command()));
    linger("the files are rewritten");
}
