//! The operator, who saves snapshots, rewrites the AOF, reshards, fails over and changes settings while the clients run.
//!
//! The operator's commands may fail because of concurrent faults, but they must never lose data.

use super::client::args;
use super::faults::Fault;
use super::fleet::{Fleet, Node, PORT, eventually};
use super::plan::{AckPolicy, DATABASES, Persistence, Plan, TUNABLES};
use super::resharding::{move_keys, move_slot};
use super::round::{self, Round};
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
    /// The source or the target is replaced by its replica while a slot is half moved.
    MoveKeysAcrossFailover,
    RestartAof,
    Rechain,
    ChangeUsers,
    ChangeFsync,
}

impl Operation {
    pub fn includes(self, other: Operation) -> bool {
        self == other
            || self == Operation::MoveKeysAcrossFailover && matches!(other, Operation::MoveKeys | Operation::Failover)
    }

    /// Returns the operations that apply to the deployment `plan`. Some are safe only if `is_gentle` is true, which means that
    /// slow threads are the only faults injected while the operations run.
    pub fn choices(plan: &Plan, is_gentle: bool) -> Vec<Operation> {
        use Operation::*;
        let mut choices =
            vec![Save, Reload, Configure, Resize, LimitMemory, LimitMemory, PauseClients, KillClients, FlushScripts];
        let mut add_if = |condition: bool, more: &[Operation]| choices.extend(more.iter().filter(|_| condition));
        add_if(true, &[FlushDatabase, FlushDatabase, ChangeUsers]);
        add_if(plan.has_aof(), &[Rewrite, Rewrite, Rewrite]);
        add_if(plan.has_aof() && plan.persistence != Persistence::AofAlways, &[ChangeFsync]);
        add_if(plan.replicas > 0, &[Reconnect, FullSync, FullSync]);
        add_if(plan.has_automatic_failover() || plan.replicas > 0 && is_gentle, &[Failover; 4]);
        add_if(plan.replicas == 2 && !plan.is_cluster, &[Rechain, Rechain]);
        add_if(plan.shards > 1, &[MoveSlot; 7]);
        add_if(plan.shards > 1 && is_gentle, &[MoveKeys; 6]);
        add_if(plan.has_automatic_failover() && is_gentle, &[MoveKeysAcrossFailover; 3]);
        let may_lose_aof = is_gentle || plan.persistence != Persistence::AofAlways && plan.nodes() == 1;
        add_if(plan.has_aof() && plan.ack_policy == AckPolicy::Memory && may_lose_aof, &[RestartAof]);
        choices
    }
}

pub fn start(round: &Arc<Round>, chance: &mut Chance) -> JoinHandle<()> {
    let (round, mut chance) = (round.clone(), chance.split());
    round::spawn("operator".into(), move || {
        let mut previous = 0;
        for (time, operation) in &round.operations {
            kernel::sleep(time.saturating_sub(kernel::now()));
            if std::mem::replace(&mut previous, *time) == *time {
                round.skip_steps(&mut chance);
            }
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

/// Writes to a full cache while its data cores are slow. Most of the memory is evictable keys, on several cores, so that a core
/// has the choice not to wait for another's eviction.
fn fill_cache(node: Node, round: &Round) -> Result<(), String> {
    let (mut client, pid) = (round.fleet.connect(node)?.quiet(), round.fleet.pid(node));
    let write = |number: u32| format!("PSETEX cached{number} 500 {}", "v".repeat(3000));
    (0..80).try_for_each(|number| client.run(&write(number)).map(drop))?;
    let info = client.fields("INFO memory")?;
    let used = info
        .number("used_memory")
        .ok_or("no INFO")?
        .saturating_sub(info.number("mem_not_counted_for_evict").unwrap_or(0));
    client.run(&format!("CONFIG SET maxmemory {}", used - used / 8))?;
    let set_lag = |lag| {
        if !round.has_fault(|fault| matches!(fault, Fault::SlowThread | Fault::SlowBusCore)) {
            kernel::with(|kernel| kernel.set_lag(pid, "data-", lag));
        }
    };
    set_lag(MS / 50);
    let written = (80..120).try_for_each(|number| client.run(&write(number)).map(drop));
    set_lag(0);
    Ok(written?)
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
        Operation::LimitMemory if fleet.plan.has_core_ports && !chance.once_in(4) => fill_cache(node, round),
        Operation::LimitMemory => {
            let used = fleet.connect(node)?.quiet().fields("INFO memory")?.number("used_memory").ok_or("no INFO")?;
            if round.erases_all {
                run(&format!("CONFIG SET maxmemory-policy allkeys-{}", chance.pick(&["lru", "lfu", "random"])))?;
            }
            run(&format!("CONFIG SET maxmemory {}", used - chance.below(used / 4)))
        }
        Operation::PauseClients => {
            run(&format!("CLIENT PAUSE {} {}", chance.within(1..=300), chance.pick(&["WRITE", "ALL"])))?;
            kernel::sleep(chance.below(3 * MS));
            if chance.once_in(2) { run("CLIENT UNPAUSE") } else { Ok(()) }
        }
        Operation::KillClients => run(chance.pick(&["CLIENT KILL TYPE normal", "CLIENT KILL TYPE pubsub"])),
        Operation::ChangeUsers => (0..20).try_for_each(|it| run(&format!("ACL SETUSER default resetkeys ~{it} ~*"))),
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
        Operation::Failover if round.has_operation(Operation::MoveKeys) => Err("keys may be moving".into()),
        Operation::Failover if fleet.plan.is_cluster => fleet
            .run(chance.pick(&fleet.siblings(node)), "CLUSTER FAILOVER")
            .map(drop)
            .or_else(|_| run("CLUSTER FAILOVER")),
        Operation::Failover => fail_over_standalone(fleet, chance),
        Operation::Rechain => rechain(round, chance),
        Operation::MoveSlot => move_slot(round, chance),
        Operation::MoveKeys => move_keys(round, false, chance),
        Operation::MoveKeysAcrossFailover => move_keys(round, true, chance),
        Operation::ChangeFsync => {
            round.risks().impair_disk(node);
            let usual = if fleet.plan.syncs_aof() { "everysec" } else { "no" };
            run(chance.pick(&["CONFIG SET appendfsync always", "CONFIG SET no-appendfsync-on-rewrite yes"]))
                .and_then(|()| run(chance.pick(&["PING", "BGREWRITEAOF", "BGSAVE"])))
                .unwrap_or_default();
            round.skip_steps(chance);
            fleet.run_until_ok(node, &format!("CONFIG SET appendfsync {usual} no-appendfsync-on-rewrite no"));
            Ok(())
        }
        Operation::RestartAof => {
            round.risks().impair_disk(node);
            for setting in ["no", "yes"].repeat(chance.pick(&[1, 1, 2])) {
                _ = run(chance.pick(&["PING", "BGREWRITEAOF", "BGSAVE"]));
                let longest = chance.pick(&[MS, 20 * MS]);
                kernel::sleep(chance.below(longest));
                round.risks().set_aof_off(true);
                fleet.run_until_ok(node, &format!("CONFIG SET appendonly {setting}"));
                round.risks().set_aof_off(setting == "no");
            }
            Ok(())
        }
    }
}

fn fail_over_standalone(fleet: &Fleet, chance: &mut Chance) -> Result<(), String> {
    let old = fleet.standalone_primary();
    let new = chance.pick(&fleet.siblings(old));
    // Each history ends and begins in a database of its own.
    let mark = |node: Node| {
        let lines = [format!("SELECT {}", node as u64 % DATABASES), "INCR terms".into()];
        _ = fleet.connect(node).and_then(|mut client| lines.iter().try_for_each(|line| client.run(line).map(drop)));
    };
    mark(old);
    let is_rejected = chance.once_in(5);
    if is_rejected {
        // The replica then rejects the promotion, after the primary has demoted itself.
        _ = fleet.run(new, "DEBUG CHANGE-REPL-ID");
    }
    let timeout = chance.pick(&[1, 2000, 2000]);
    let result = fleet.run(old, &format!("FAILOVER TO {} {PORT} TIMEOUT {timeout}", fleet.address(new).ip()));
    if chance.once_in(6) {
        _ = fleet.run(old, "CLIENT KILL TYPE replica");
    }
    let has_failed_over = eventually("the failover has ended", || {
        let info = fleet.connect(old)?.quiet().fields("INFO replication")?;
        let state = info.get("master_failover_state");
        if state == "no-failover" { Ok(info.get("role") == "slave") } else { Err(state.into()) }
    });
    if is_rejected {
        fleet.run_until_ok(new, "CLIENT KILL TYPE master");
    }
    if has_failed_over {
        mark(new);
        fleet.set_standalone_primary(new);
        let line = format!("REPLICAOF {} {PORT}", fleet.address(new).ip());
        fleet.siblings(new).into_iter().for_each(|node| _ = fleet.run_until_ok(node, &line));
    }
    result.map(drop)
}

/// Makes one of two standalone replicas follow the primary, and the other follow either of them.
fn rechain(round: &Round, chance: &mut Chance) -> Result<(), String> {
    if round.has_fault(|fault| fault == Fault::Promote) {
        return Err("the roles may be changing".into());
    }
    let (fleet, primary) = (&*round.fleet, round.fleet.standalone_primary());
    let (replicas, first) = (fleet.siblings(primary), chance.below(2) as usize);
    let follow = |node, upstream| fleet.run(node, &format!("REPLICAOF {} {PORT}", fleet.address(upstream).ip()));
    follow(replicas[first], primary)?;
    follow(replicas[1 - first], if chance.once_in(4) { primary } else { replicas[first] }).map(drop)
}
