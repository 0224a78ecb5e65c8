//! Checks the invariants that must hold after a simulation *round* (a few seconds of client traffic, faults and operator
//! commands), once its faults are removed. In this file, a *shard* is a primary and its replicas.

use super::client::{self, Fields};
use super::faults::Fault;
use super::fleet::{Fleet, Node, eventually};
use super::focus::Focus;
use super::history::{Guarantees, Key, Values};
use super::loss::Protection;
use super::operator::Operation;
use super::oracle::{self, Place};
use super::plan::{DATABASES, Persistence};
use super::round::{Round, TAGS, slot_of, slots_of};
use super::workload::{ledger, search};
use crate::chance::Chance;
use crate::kernel::{self, MS, SECOND};
use std::collections::BTreeMap;

/// The time after which a write is durable under `appendfsync everysec`.
const FSYNC_DELAY: u64 = 1300 * MS;
const SLOWEST_DISK_CALL: u64 = 4000 * MS;

/// The time in which each core has a tick, and thus shows its data to the oracle.
const TICK: u64 = 300 * MS;
/// The time in which the nodes must converge after a round without faults.
const CALM_RECOVERY: u64 = 20 * SECOND;

/// The INFO command for checks. It omits the `server` section, whose length depends on the Git commit of the build. With that
/// section, the same seed could run differently after each commit.
const INFO: &str = "INFO clients memory persistence stats replication coreslot";

/// `INFO` fields that must be 0 on an idle, healthy node.
const IDLE_FIELDS: [&str; 8] = [
    "loading",
    "active_holds",
    "stuck",
    "core_slots_to_move",
    "rdb_bgsave_in_progress",
    "aof_rewrite_in_progress",
    "aof_rewrite_scheduled",
    "mem_snapshot",
];

/// `INFO` fields that must be 0 when all clients have disconnected.
const CLIENT_FIELDS: [&str; 10] = [
    "blocked_clients",
    "total_blocking_keys",
    "clients_in_timeout_table",
    "tracking_clients",
    "tracking_total_items",
    "tracking_total_prefixes",
    "pubsub_clients",
    "pubsub_channels",
    "pubsub_patterns",
    "total_watched_keys",
];

/// The roles that all nodes agree on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Layout {
    /// The primary of each shard.
    pub primaries: Vec<Node>,
    /// The node that owns each hash tag in `TAGS`.
    pub owners: Vec<Node>,
    /// The cluster ID of each node.
    pub ids: Vec<String>,
}

fn require(condition: bool, reason: impl FnOnce() -> String) -> Result<(), String> {
    if condition { Ok(()) } else { Err(reason()) }
}

fn info(fleet: &Fleet, node: Node) -> Result<Fields, String> {
    assert_eq!(fleet.exit_status(node), None, "node{node} has exited");
    fleet.connect(node).and_then(|client| client.quiet().fields(INFO)).map_err(|lost| format!("node{node}: {lost:?}"))
}

fn require_zero(node: Node, info: &Fields, names: &[&str]) -> Result<(), String> {
    let holds = info.with_prefix("hold_");
    names.iter().try_for_each(|name| {
        require(info.get(name) == "0", || format!("node{node} has {name}:{} {holds:?}", info.get(name)))
    })
}

/// Returns the layout, if the nodes agree on it and no slot is moving.
pub fn read_layout(fleet: &Fleet) -> Result<Layout, String> {
    if !fleet.plan.is_cluster {
        let primary = fleet.standalone_primary();
        return Ok(Layout { primaries: vec![primary], owners: vec![primary; TAGS.len()], ids: Vec::new() });
    }
    let views: Vec<Layout> = fleet.nodes().map(|node| view_of(fleet, node)).collect::<Result<_, _>>()?;
    require(views.iter().all(|view| *view == views[0]), || format!("the nodes disagree: {views:?}"))?;
    Ok(views[0].clone())
}

/// Checks that two nodes report the same port for each slot.
fn compare_core_ports(fleet: &Fleet) -> Result<(), String> {
    let ports = |node| -> Result<Vec<[String; 2]>, String> {
        let ranges = fleet.connect(node)?.quiet().run("CLUSTER SLOTS")?;
        Ok(ranges
            .items()
            .iter()
            .map(|it| [&it.items()[1], &it.items()[2].items()[1]].map(|it| it.text().into()))
            .collect())
    };
    require(ports(0)? == ports(fleet.plan.nodes() - 1)?, || "the nodes report different core ports".into())
}

fn view_of(fleet: &Fleet, viewer: Node) -> Result<Layout, String> {
    let mut client = fleet.connect(viewer)?.quiet();
    let (text, migrations) = (client.run("CLUSTER NODES")?, client.run("CLUSTER GETSLOTMIGRATIONS")?);
    let mut states = migrations.items().iter().filter_map(|migration| migration.field("state"));
    let is_finished = |state: &str| ["success", "failed", "cancelled"].contains(&state);
    require(states.all(|state| is_finished(state.text())), || format!("node{viewer} is migrating: {migrations:?}"))?;
    let (mut primaries, mut owners, mut ids) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
    for line in client::lines(&text) {
        let columns: Vec<&str> = line.split(' ').collect();
        let problem = || format!("node{viewer} sees {line}");
        let is_healthy = columns.len() >= 8 && ["master", "slave"].contains(&columns[2].trim_start_matches("myself,"));
        require(is_healthy && columns[7] == "connected" && !line.contains('['), problem)?;
        let node =
            if columns[2].starts_with("myself") { viewer } else { fleet.node_at(columns[1]).ok_or_else(problem)? };
        require(ids.insert(node, columns[0].to_owned()).is_none(), problem)?;
        if columns[2].ends_with("master") {
            require(primaries.insert(node % fleet.plan.shards, node).is_none(), problem)?;
        }
        for range in &columns[8..] {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let slots = first.parse().unwrap()..=last.parse::<u16>().unwrap();
            owners.extend((0..TAGS.len()).filter(|tag| slots.contains(&slot_of(*tag))).map(|tag| (tag, node)));
        }
    }
    let is_complete = (primaries.len(), owners.len(), ids.len()) == (fleet.plan.shards, TAGS.len(), fleet.plan.nodes());
    require(is_complete, || format!("node{viewer} sees only {:?}", client::lines(&text).collect::<Vec<_>>()))?;
    require(client.fields("CLUSTER INFO")?.get("cluster_state") == "ok", || format!("node{viewer} is down"))?;
    Ok(Layout {
        primaries: primaries.into_values().collect(),
        owners: owners.into_values().collect(),
        ids: ids.into_values().collect(),
    })
}

fn digest(fleet: &Fleet, node: Node, place: Place) -> Result<u64, String> {
    oracle::digest(fleet.host(node), place).map_err(|error| format!("node{node} differs from its log in {error}"))
}

/// Waits until the nodes agree, none holds back commands, writes succeed, and each replica has its primary's data.
pub fn converge(fleet: &Fleet) -> Layout {
    eventually("the nodes have converged", || {
        require(!kernel::with(|kernel| kernel.network.has_stalled_connections()), || "TCP is backing off".into())?;
        let layout = read_layout(fleet)?;
        let infos: Vec<Fields> = fleet.nodes().map(|node| info(fleet, node)).collect::<Result<_, _>>()?;
        for (node, info) in infos.iter().enumerate() {
            assert_eq!(info.number("replica_apply_errors").unwrap_or(0), 0, "node{node} failed to apply a write");
            require_zero(node, info, &IDLE_FIELDS)?;
            require(info.get("aof_last_write_status") == "ok", || format!("the AOF of node{node} is failing"))?;
            let primary = layout.primaries[node % fleet.plan.shards];
            let position =
                |info: &Fields| ["master_replid", "master_repl_offset"].map(|name| info.get(name).to_owned());
            let is_in_sync = info.get("master_link_status") == "up" && position(info) == position(&infos[primary]);
            require(node == primary || is_in_sync, || format!("node{node} is not in sync with node{primary}"))?;
        }
        for node in fleet.nodes() {
            let primary = layout.primaries[node % fleet.plan.shards];
            let is_equal = digest(fleet, node, Place::Memory)? == digest(fleet, primary, Place::Memory)?;
            require(is_equal, || format!("node{node} differs from node{primary}"))?;
        }
        if fleet.plan.has_core_ports {
            compare_core_ports(fleet)?;
        }
        for (tag, owner) in TAGS.iter().zip(&layout.owners) {
            fleet.run(*owner, &format!("DEL {{{tag}}}probe"))?;
        }
        Ok(layout)
    })
}

#[derive(Default)]
pub struct Checkpoints {
    /// For each earlier round, the final values of its *ledger keys*: the keys to which clients append unique IDs.
    settled: Vec<Values>,
}

impl Checkpoints {
    /// Checks a round, and makes its writes durable.
    pub fn check(&mut self, round: &Round, chance: &mut Chance) -> Layout {
        let (fleet, plan) = (&*round.fleet, &round.fleet.plan);
        trace!("=== checkpoint, after {:?}", round.risks());
        let risks_disk_errors = round.has_fault(|fault| matches!(fault, Fault::FullDisk | Fault::FailingDisk));
        for node in fleet.nodes() {
            fleet.run_until_ok(node, "CONFIG SET maxmemory 0");
            if round.erases_all {
                fleet.run_until_ok(node, "CONFIG SET maxmemory-policy volatile-lru");
            }
            // After a failed snapshot, a node rejects writes until another snapshot succeeds, so save again.
            if eventually("INFO answers", || info(fleet, node)).get("rdb_last_bgsave_status") != "ok" {
                assert!(risks_disk_errors, "a snapshot of node{node} failed on a working disk");
                fleet.run_until_ok(node, "SAVE");
            }
        }
        if round.has_operation(Operation::MoveSlot) && !round.risks().is_lossless() {
            fleet
                .nodes()
                .for_each(|node| eventually("outdated keys are deleted", || delete_outdated_keys(fleet, node)));
        }
        if plan.focus == Some(Focus::Cores) {
            fleet.run_until_ok(0, &format!("CONFIG SET data-cores {}", chance.within(3..=4)));
        }
        let layout = converge(fleet);
        assert!(!round.faults.is_empty() || round.time_since_healed() < CALM_RECOVERY, "the nodes converged late");
        let values = ledger::read_values(fleet, &layout, round.number);
        let risks = round.risks();
        let has_bad_disk = fleet.nodes().any(|node| risks.has_bad_disk(node));
        let may_lose = |tag, time, protection| risks.may_lose(tag, Some(time), protection, plan);
        // Reads may be stale after a standalone failover, because the demoted primary keeps answering them as a replica.
        let has_demotion = !plan.is_cluster && round.has_operation(Operation::Failover);
        let is_single_history = !plan.is_cluster && plan.replicas == 0
            || risks.is_lossless() && !has_demotion && !risks.may_hide_handover();
        let is_leased = plan.has_lease_reads && !may_lose(usize::MAX, u64::MAX, Protection::FULL);
        let guarantees = Guarantees {
            may_lose: &may_lose,
            has_fresh_reads: is_single_history || is_leased,
            is_sharded: plan.is_cluster,
        };
        if let Err(violation) = round.history().check(&values, &guarantees) {
            panic!("round {}: {violation}\n{risks:?}", round.number);
        }
        for (number, settled) in self.settled.iter_mut().enumerate() {
            let current = ledger::read_values(fleet, &layout, number);
            let may_lose = |key: &Key| risks.may_lose(key.tag, None, Protection::FULL, plan);
            for (key, ids) in settled.iter().filter(|(key, _)| !round.erases_all && !may_lose(key)) {
                assert_eq!(&current[key], ids, "{key:?} of round {number} has changed, after {risks:?}");
            }
            *settled = current;
        }
        self.settled.push(values);
        fleet.nodes().for_each(|node| check_clients_are_freed(fleet, node));
        check_call_counts(fleet);
        if plan.has_indexes {
            search::check(fleet, &layout, chance);
        }
        if has_bad_disk {
            // A slow fsync can outlast its fault.
            kernel::sleep(SLOWEST_DISK_CALL.saturating_sub(round.time_since_healed()));
        }
        check_idle_writes(fleet, &layout, chance);
        if plan.persistence == Persistence::Snapshots && plan.saves_often && !round.may_change_roles() {
            layout.primaries.iter().for_each(|node| await_automatic_save(fleet, *node));
        }
        check_files(fleet);
        check_foreign_keys(fleet, &layout);
        load_files(fleet, round.target(chance));
        layout
    }
}

/// Repairs a migration source that restarted from files older than the slot handover, following `docs/resharding.md`.
fn delete_outdated_keys(fleet: &Fleet, node: Node) -> Result<(), String> {
    require_zero(node, &info(fleet, node)?, &["loading"])?;
    let view = fleet.run(node, "CLUSTER NODES")?;
    for (slot, _) in view.text().split('[').skip(1).filter_map(|open| open.split_once("-<-")) {
        let mut client = fleet.connect(node)?;
        for db in 0..DATABASES {
            client.run(&format!("SELECT {db}"))?;
            for key in client.run(&format!("CLUSTER GETKEYSINSLOT {slot} 100000"))?.texts() {
                let reply = client.run("ASKING").and_then(|_| client.call(vec!["DEL".into(), key]))?;
                require(!reply.is_error(), || format!("{reply:?}"))?;
            }
        }
        fleet.run(node, &format!("CLUSTER SETSLOT {slot} STABLE"))?;
        fleet.run(node, "CLUSTER SAVECONFIG")?;
    }
    Ok(())
}

fn check_clients_are_freed(fleet: &Fleet, node: Node) {
    eventually("the closed clients are freed", || {
        let list = fleet.run(node, "CLIENT LIST")?;
        let ours: Vec<_> = client::lines(&list).filter(|line| line.contains(" addr=10.0.0.1:")).collect();
        require(ours.len() == 1, || format!("node{node} still has {ours:?}"))?;
        require_zero(node, &info(fleet, node)?, &CLIENT_FIELDS)
    });
    // A pause is answered only when no work is in flight.
    fleet.run_until_ok(node, "CLIENT PAUSE 1 WRITE");
}

/// Checks that `INFO commandstats` counts no `EVAL` twice, although a script may have been suspended, restarted or forwarded.
fn check_call_counts(fleet: &Fleet) {
    let calls = |node| {
        let info = eventually("INFO answers", || Ok(fleet.connect(node)?.quiet().fields("INFO commandstats")?));
        let calls = info.get("cmdstat_eval").split(',').find_map(|field| field.strip_prefix("calls="));
        calls.map_or(0, |calls| calls.parse::<u64>().expect("a count"))
    };
    let (counted, sent) = (fleet.nodes().map(calls).sum::<u64>(), client::scripts_sent());
    assert!(counted <= sent, "the nodes count {counted} calls of EVAL, but only {sent} were sent");
}

fn await_automatic_save(fleet: &Fleet, node: Node) {
    eventually("a save point has saved all changes", || {
        require_zero(node, &info(fleet, node)?, &["rdb_changes_since_last_save", "rdb_bgsave_in_progress"])
    });
    oracle::check_acknowledged(fleet.host(node), Place::Dump);
}

/// Checks that no migration has left keys on a node that does not own them. They would return with their slot.
fn check_foreign_keys(fleet: &Fleet, layout: &Layout) {
    for node in layout.primaries.iter().filter(|_| fleet.plan.shards > 1) {
        let used = oracle::slots(fleet.host(*node), durable_place(fleet));
        for tag in (0..TAGS.len()).filter(|tag| layout.owners[*tag] != *node) {
            let found = used.iter().find(|slot| slots_of(tag).any(|it| it == slot.number()));
            assert_eq!(found, None, "node{node} has keys in a slot of node{}", layout.owners[tag]);
        }
    }
}

/// Sends single writes to idle nodes, where no other traffic can make up for a lost wake-up. The first must be confirmed. Nothing
/// asks for the second, which must still reach the replicas, and the disk in [`check_files`].
fn check_idle_writes(fleet: &Fleet, layout: &Layout, chance: &mut Chance) {
    let tag = chance.below(TAGS.len() as u64) as usize;
    let (owner, key) = (layout.owners[tag], format!("{}{{{}}}idle", oracle::PROMISE, TAGS[tag]));
    let mut client = fleet.connect(owner).expect("a healthy node");
    let mut run = |line: String| {
        let reply = client.run(&line);
        assert!(reply.as_ref().is_ok_and(|it| !it.is_error()), "node{owner} answers {line} with {reply:?}");
    };
    run(format!("SET {key} {}", kernel::now()));
    run(format!("{} {} 0", if fleet.plan.syncs_aof() { "WAITAOF 1" } else { "WAIT" }, fleet.plan.replicas));
    let longest = chance.pick(&[MS, TICK]);
    kernel::sleep(chance.below(longest));
    let value = kernel::now();
    run(format!("SET {key} {value}"));
    for replica in fleet.siblings(owner) {
        let has_write = || oracle::has_held(fleet.host(replica), Place::Memory, &key, value);
        (0..5).take_while(|_| !has_write()).for_each(|_| kernel::sleep(TICK / 5));
        assert!(has_write(), "node{replica} does not get the write of an idle primary");
    }
}

pub fn durable_place(fleet: &Fleet) -> Place {
    if fleet.plan.has_aof() { Place::Aof } else { Place::Dump }
}

/// Makes all writes durable, in the way that the persistence mode requires.
fn make_durable(fleet: &Fleet) {
    match fleet.plan.persistence {
        Persistence::Snapshots => fleet.nodes().for_each(|node| _ = fleet.run_until_ok(node, "SAVE")),
        Persistence::AofNoFsync => {
            kernel::sleep(TICK);
            fleet.nodes().for_each(|node| kernel::with(|kernel| kernel.disk(fleet.host(node)).sync_all()))
        }
        Persistence::AofEverySecond => kernel::sleep(FSYNC_DELAY),
        Persistence::AofAlways => kernel::sleep(TICK),
    }
}

/// Makes all writes durable, and asserts that each node's files then have its data.
fn check_files(fleet: &Fleet) {
    let digests = |place| fleet.nodes().map(|node| digest(fleet, node, place)).collect::<Result<Vec<_>, _>>();
    eventually("the data stays unchanged", || {
        let before = digests(Place::Memory)?;
        make_durable(fleet);
        fleet.nodes().for_each(|node| oracle::check_disk(fleet.host(node)));
        require(before == digests(Place::Memory)?, || "keys have expired".into())?;
        let durable = digests(durable_place(fleet))?;
        assert_eq!(durable, before, "the files of a node do not have its data");
        Ok(())
    });
}

/// Starts an isolated node from what a power loss would leave of the files of `node`, so that the oracle checks the load.
fn load_files(fleet: &Fleet, node: Node) {
    use crate::kernel::network::Rule;
    let (spare, verdict) = (fleet.spare(), crate::net::Verdict::Drop);
    let isolation = fleet.nodes().map(|to| Rule { from: fleet.host(spare), to: fleet.host(to), port: None, verdict });
    let isolation: Vec<Rule> = isolation.collect();
    kernel::with(|kernel| kernel.network.add_rules(&isolation));
    kernel::with(|kernel| {
        let mut disk = kernel.disk(fleet.host(node)).clone();
        disk.lose_power(true);
        *kernel.disk(fleet.host(spare)) = disk;
    });
    // A primary gives up its replicas only with a majority, which an isolated copy never reaches. The manual gives this remedy.
    fleet.launch_with(spare, fleet.plan.config(node) + "data-cores 2\ncluster-startup-wait 0\n");
    eventually("the copy has loaded", || require_zero(spare, &info(fleet, spare)?, &["loading"]));
    kernel::sleep(TICK);
    eventually("the logs explain all data", || {
        (0..=spare).try_for_each(|it| digest(fleet, it, Place::Memory).map(drop))
    });
    kernel::with(|kernel| kernel.cut_power(fleet.host(spare)));
    kernel::with(|kernel| kernel.network.remove_rules(&isolation));
}
