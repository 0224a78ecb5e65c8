//! The operator, who saves snapshots, rewrites the AOF, reshards, fails over and changes settings while the clients run.
//!
//! The operator's commands may fail because of concurrent faults, but they must never lose data.

use super::checkpoint::{self, Layout};
use super::client::args;
use super::coverage::{self, Goal};
use super::faults::Fault;
use super::fleet::{Fleet, Node, PORT, eventually};
use super::plan::{AckPolicy, DATABASES, Plan, TUNABLES};
use super::round::{self, Round, TAGS, hash_tag, slots_of};
use super::value::Value;
use crate::chance::Chance;
use crate::kernel::{self, MS};
use std::sync::Arc;
use std::thread::JoinHandle;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Save,
    Rewrite,
    Reload,
    Configure,
    Resize,
    LimitMemory,
    PauseClients,
    KillClients,
    FlushScripts,
    FlushDatabase,
    Reconnect,
    FullSync,
    Failover,
    MoveSlot,
    MoveKeys,
    RestartAof,
}

impl Operation {
    /// Returns the operations that apply to the deployment `plan`. Some are safe only if `is_gentle` is true, which means that
    /// slow threads are the only faults injected while the operations run.
    pub fn choices(plan: &Plan, is_gentle: bool) -> Vec<Operation> {
        use Operation::*;
        let mut choices =
            vec![Save, Reload, Configure, Resize, LimitMemory, LimitMemory, PauseClients, KillClients, FlushScripts];
        let mut add_if = |condition: bool, more: &[Operation]| choices.extend(more.iter().filter(|_| condition));
        add_if(true, &[FlushDatabase, FlushDatabase]);
        add_if(plan.has_aof(), &[Rewrite, Rewrite, Rewrite]);
        add_if(plan.replicas > 0, &[Reconnect, FullSync, FullSync]);
        add_if(plan.has_automatic_failover() || plan.replicas > 0 && is_gentle, &[Failover; 4]);
        add_if(plan.shards > 1, &[MoveSlot; 7]);
        add_if(plan.shards > 1 && is_gentle, &[MoveKeys; 6]);
        add_if(plan.has_aof() && plan.ack_policy == AckPolicy::Memory && is_gentle, &[RestartAof]);
        choices
    }
}

pub fn start(round: &Arc<Round>, chance: &mut Chance) -> JoinHandle<()> {
    let (round, mut chance) = (round.clone(), chance.split());
    round::spawn("operator".into(), move || {
        for (time, operation) in &round.operations {
            kernel::sleep(time.saturating_sub(kernel::now()));
            let any = chance.below(round.fleet.plan.nodes() as u64) as Node;
            let usual = if *operation == Operation::FullSync { round.source } else { round.target(&mut chance) };
            let node = if chance.once_in(5) { any } else { usual };
            trace!("=== {operation:?} on node{node}");
            if let Err(error) = perform(*operation, node, &round, &mut chance) {
                trace!("=== {operation:?} failed: {error}");
            }
        }
    })
}

fn perform(operation: Operation, node: Node, round: &Round, chance: &mut Chance) -> Result<(), String> {
    let fleet = &*round.fleet;
    let run = |line: &str| fleet.run(node, line).map(drop);
    match operation {
        Operation::Save => run(chance.pick(&["BGSAVE", "BGSAVE SCHEDULE", "SAVE"])),
        Operation::Rewrite => run("BGREWRITEAOF"),
        Operation::Reload => {
            // Use DEBUG LOADAOF only if the AOF is certain to be current. As in Redis, the command loads the AOF even if it is
            // outdated, which can happen after a full sync or a disk error.
            let is_current = fleet.plan.has_aof()
                && fleet.plan.replicas == 0
                && !round.has_operation(Operation::RestartAof)
                && !round.has_fault(|fault| matches!(fault, Fault::FullDisk | Fault::FailingDisk));
            let reload = if is_current && chance.once_in(2) { "DEBUG LOADAOF" } else { "DEBUG RELOAD" };
            let lines: &[&str] = if chance.once_in(2) { &[reload] } else { &["MULTI", "DBSIZE", reload, "EXEC"] };
            let mut client = fleet.connect(node)?;
            Ok(lines.iter().try_for_each(|line| client.run(line).map(drop))?)
        }
        Operation::Configure => {
            let (name, values) = chance.pick(TUNABLES);
            let command = [args("CONFIG SET"), vec![name.into(), chance.pick(values).into()]].concat();
            Ok(fleet.connect(node)?.call(command).map(drop)?)
        }
        Operation::Resize => run(&format!("CONFIG SET data-cores {}", chance.within(1..=4))),
        Operation::LimitMemory => {
            let used = fleet.connect(node)?.quiet().fields("INFO memory")?.number("used_memory").ok_or("no INFO")?;
            if round.erases_all {
                run(&format!("CONFIG SET maxmemory-policy allkeys-{}", chance.pick(&["lru", "lfu", "random"])))?;
            }
            run(&format!("CONFIG SET maxmemory {}", used - chance.below(used / 4)))
        }
        Operation::PauseClients => {
            run(&format!("CLIENT PAUSE {} {}", chance.within(1..=300), chance.pick(&["WRITE", "ALL"])))
        }
        Operation::KillClients => run(chance.pick(&["CLIENT KILL TYPE normal", "CLIENT KILL TYPE pubsub"])),
        Operation::FlushScripts => run("SCRIPT FLUSH"),
        Operation::FlushDatabase => {
            let mut client = fleet.connect(node)?;
            if !client.run(&format!("SELECT {}", chance.within(1..=DATABASES - 1)))?.is_error() {
                client.run(chance.pick(&["FLUSHDB", "FLUSHDB ASYNC", "SWAPDB 1 2"]))?;
            }
            Ok(())
        }
        Operation::Reconnect => run("CLIENT KILL TYPE replica").and(run("CLIENT KILL TYPE master")),
        Operation::FullSync => {
            run("DEBUG CHANGE-REPL-ID").and(run("CLIENT KILL TYPE replica")).and(run("CLIENT KILL TYPE master"))
        }
        Operation::Failover if fleet.plan.is_cluster => fleet
            .run(chance.pick(&fleet.siblings(node)), "CLUSTER FAILOVER")
            .map(drop)
            .or_else(|_| run("CLUSTER FAILOVER")),
        Operation::Failover => fail_over_standalone(fleet, chance),
        Operation::MoveSlot => move_slot(round, chance),
        Operation::MoveKeys => move_keys(round, chance),
        Operation::RestartAof => {
            fleet.run_until_ok(node, "CONFIG SET appendonly no");
            kernel::sleep(chance.below(20 * MS));
            fleet.run_until_ok(node, "CONFIG SET appendonly yes");
            Ok(())
        }
    }
}

fn fail_over_standalone(fleet: &Fleet, chance: &mut Chance) -> Result<(), String> {
    let old = fleet.standalone_primary();
    let new = chance.pick(&fleet.siblings(old));
    let result = fleet.run(old, &format!("FAILOVER TO {} {PORT} TIMEOUT 2000", fleet.address(new).ip()));
    let has_failed_over = eventually("the failover has ended", || {
        let info = fleet.connect(old)?.quiet().fields("INFO replication")?;
        let state = info.get("master_failover_state");
        if state == "no-failover" { Ok(info.get("role") == "slave") } else { Err(state.into()) }
    });
    if has_failed_over {
        fleet.set_standalone_primary(new);
        let line = format!("REPLICAOF {} {PORT}", fleet.address(new).ip());
        fleet.siblings(new).into_iter().for_each(|node| _ = fleet.run_until_ok(node, &line));
    }
    result.map(drop)
}

fn tag_to_move(round: &Round, chance: &mut Chance) -> usize {
    if chance.once_in(6) { chance.below(TAGS.len() as u64) as usize } else { round.hot_tag }
}

/// Starts an atomic slot migration, and sometimes cancels it.
fn move_slot(round: &Round, chance: &mut Chance) -> Result<(), String> {
    let (fleet, tag) = (&*round.fleet, tag_to_move(round, chance));
    let source = round.route(tag);
    let target = chance.pick(&Vec::from_iter(round.layout.primaries.iter().copied().filter(|node| *node != source)));
    let target = round.victim.filter(|it| *it != source && round.layout.primaries.contains(it)).unwrap_or(target);
    let ranges: String = slots_of(tag).map(|slot| format!("{slot} {slot} ")).collect();
    round.risks().move_slot(tag);
    fleet.run(source, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {ranges}NODE {}", round.layout.ids[target]))?;
    if chance.once_in(6) && !round.has_fault(|fault| fault != Fault::SlowThread) {
        kernel::sleep(chance.below(5 * MS));
        fleet.run(source, "CLUSTER CANCELSLOTMIGRATIONS")?;
    }
    Ok(())
}

/// Moves the slots of a tag key by key, as `redis-cli --cluster reshard` does.
fn move_keys(round: &Round, chance: &mut Chance) -> Result<(), String> {
    let (fleet, tag) = (&*round.fleet, tag_to_move(round, chance));
    if round.has_operation(Operation::Failover) {
        return Err("the roles may be changing".into());
    }
    let layout = eventually("the cluster is stable", || checkpoint::read_layout(fleet));
    let (source, target) = (layout.owners[tag], chance.pick(&layout.primaries));
    if source == target {
        return Err("the target has the slot".into());
    }
    round.risks().move_slot(tag);
    fleet.run_until_ok(target, "CONFIG SET maxmemory 0");
    slots_of(tag).for_each(|slot| move_keys_of(slot, fleet, &layout, [source, target], chance));
    Ok(())
}

fn move_keys_of(slot: u16, fleet: &Fleet, layout: &Layout, [source, target]: [Node; 2], chance: &mut Chance) {
    fleet.run_until_ok(target, &format!("CLUSTER SETSLOT {slot} IMPORTING {}", layout.ids[source]));
    _ = remove_stray_key(slot, fleet, target, chance);
    fleet.run_until_ok(source, &format!("CLUSTER SETSLOT {slot} MIGRATING {}", layout.ids[target]));
    let run = |db: u64, line: &str| {
        eventually(&format!("{line} succeeds"), || {
            let mut client = fleet.connect(source)?;
            let replies = [client.run(&format!("SELECT {db}"))?, client.run(line)?];
            if replies.iter().any(Value::is_error) { Err(format!("{replies:?}")) } else { Ok(replies[1].clone()) }
        })
    };
    for db in 0..DATABASES {
        while let keys = run(db, &format!("CLUSTER GETKEYSINSLOT {slot} {}", chance.within(1..=20)))
            && !keys.items().is_empty()
        {
            let keys = keys.texts().collect::<Vec<_>>().join(" ");
            let reply =
                run(db, &format!("MIGRATE {} {PORT}  {db} 60000 REPLACE KEYS {keys}", fleet.address(target).ip()));
            if reply.text() == "OK" {
                coverage::count(Goal::Write("migrate"));
            }
            kernel::sleep(chance.below(3 * MS));
        }
    }
    for node in [target, source] {
        fleet.run_until_ok(node, &format!("CLUSTER SETSLOT {slot} NODE {}", layout.ids[target]));
    }
}

/// Puts a key into an empty slot that `target` is importing, as an interrupted migration would, and then empties the slot.
fn remove_stray_key(slot: u16, fleet: &Fleet, target: Node, chance: &mut Chance) -> Result<(), String> {
    let (mut client, count) = (fleet.connect(target)?, format!("CLUSTER COUNTKEYSINSLOT {slot}"));
    let (name, line) = match chance.once_in(2) {
        true => ("trimslots", format!("TRIMSLOTS RANGES 1 {slot} {slot}")),
        false => ("cluster|flushslot", format!("CLUSTER FLUSHSLOT {slot}")),
    };
    client.run("ASKING")?;
    if !client.run(&format!("SET {{{}}}stray 1", hash_tag(slot)))?.is_error() && !client.run(&line)?.is_error() {
        assert_eq!(fleet.run(target, &count)?.text(), "0", "{line} has left a key");
        coverage::count(Goal::Write(name));
    }
    Ok(())
}
