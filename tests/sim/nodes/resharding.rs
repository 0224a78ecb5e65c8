//! The operator's two ways to move slots between primaries.

use super::checkpoint::{self, Layout};
use super::client::args;
use super::coverage::{self, Goal};
use super::faults::Fault;
use super::fleet::{Fleet, Node, PORT, eventually};
use super::operator::Operation;
use super::plan::DATABASES;
use super::round::{Round, TAGS, hash_tag, slot_of, slots_of};
use super::value::Value;
use crate::chance::Chance;
use crate::kernel::{self, MS};

fn tag_to_move(round: &Round, chance: &mut Chance) -> usize {
    if chance.once_in(6) { chance.below(TAGS.len() as u64) as usize } else { round.hot_tag }
}

/// Starts an atomic slot migration, and sometimes cancels it.
pub fn move_slot(round: &Round, chance: &mut Chance) -> Result<(), String> {
    let (fleet, tag) = (&*round.fleet, tag_to_move(round, chance));
    let source = round.route(tag);
    let target = chance.pick(&Vec::from_iter(round.layout.primaries.iter().copied().filter(|node| *node != source)));
    let target = round.victim.filter(|it| *it != source && round.layout.primaries.contains(it)).unwrap_or(target);
    let ranges: String = slots_of(tag).map(|slot| format!("{slot} {slot} ")).collect();
    round.risks().move_slot(tag);
    let (node, start, cancel) = match chance.once_in(5) {
        true => (target, format!("MIGRATION IMPORT {}", ranges.trim_end()), "MIGRATION CANCEL ALL"),
        false => (
            source,
            format!("MIGRATESLOTS SLOTSRANGE {ranges}NODE {}", round.layout.ids[target]),
            "CANCELSLOTMIGRATIONS",
        ),
    };
    fleet.run(node, &format!("CLUSTER {start}"))?;
    if chance.once_in(6) && !round.has_fault(|fault| fault != Fault::SlowThread) {
        round.skip_steps(chance);
        fleet.run(node, &format!("CLUSTER {cancel}"))?;
    }
    Ok(())
}

/// Moves the slots of a tag key by key, as `redis-cli --cluster reshard` does.
pub fn move_keys(round: &Round, fails_over: bool, chance: &mut Chance) -> Result<(), String> {
    let (fleet, tag) = (&*round.fleet, tag_to_move(round, chance));
    let layout = eventually("the cluster is stable", || checkpoint::read_layout(fleet));
    let (source, target) = (layout.owners[tag], chance.pick(&layout.primaries));
    if source == target {
        return Err("the target has the slot".into());
    }
    round.risks().move_slot(tag);
    let mut ends = [source, target];
    for node in [fleet.siblings(target), vec![target]].concat() {
        fleet.run_until_ok(node, "CONFIG SET maxmemory 0");
    }
    for (index, slot) in slots_of(tag).enumerate() {
        let cargo = open_slot(slot, round, &layout, ends, chance);
        if fails_over && index == 0 {
            ends = replace_one_end(slot, fleet, &layout, ends, chance);
        }
        move_keys_of(slot, fleet, &layout, ends, chance);
        cargo.check(round, ends[1]);
    }
    Ok(())
}

fn run_in(fleet: &Fleet, node: Node, db: u64, line: &str) -> Result<Value, String> {
    let mut client = fleet.connect(node)?;
    let mut run = |line: &str| match client.run(line)? {
        reply if reply.is_error() => Err(format!("{reply:?}")),
        reply => Ok(reply),
    };
    run(&format!("SELECT {db}"))?;
    run(line)
}

fn run_until_ok_in(fleet: &Fleet, node: Node, db: u64, line: &str) -> Value {
    eventually(&format!("{line} succeeds"), || run_in(fleet, node, db, line))
}

/// Marks a slot as importing and migrating, with some transfers that fail.
fn open_slot(slot: u16, round: &Round, layout: &Layout, [source, target]: [Node; 2], chance: &mut Chance) -> Cargo {
    let (fleet, ip) = (&*round.fleet, round.fleet.address(target).ip().to_string());
    let cargo = Cargo::create(slot, round, source, chance);
    if chance.once_in(4) {
        // The target rejects this, because it is not importing the slot yet.
        _ = run_in(fleet, source, cargo.db, &format!("MIGRATE {ip} {PORT} {} {} 60000", cargo.key, cargo.db));
    }
    fleet.run_until_ok(target, &format!("CLUSTER SETSLOT {slot} IMPORTING {}", layout.ids[source]));
    _ = remove_stray_key(slot, fleet, target, chance);
    fleet.run_until_ok(source, &format!("CLUSTER SETSLOT {slot} MIGRATING {}", layout.ids[target]));
    if chance.once_in(4) {
        // Without REPLACE, the target then rejects this key and accepts the others.
        run_until_ok_in(
            fleet,
            source,
            cargo.db,
            &format!("MIGRATE {ip} {PORT} {} {} 60000 COPY REPLACE", cargo.key, cargo.db),
        );
    }
    let cargo = cargo.change(fleet, source);
    if chance.once_in(4) {
        _ = interrupt_transfer(fleet, &cargo, [source, target], chance);
    }
    cargo
}

/// Fails the source or the target over, and returns the new pair. Both must still have the slot open.
fn replace_one_end(slot: u16, fleet: &Fleet, layout: &Layout, mut ends: [Node; 2], chance: &mut Chance) -> [Node; 2] {
    let replaced = chance.below(2) as usize;
    ends[replaced] = chance.pick(&fleet.siblings(ends[replaced]));
    eventually("the replica has taken over", || match fleet.run(ends[replaced], "CLUSTER FAILOVER") {
        Err(error) if error.contains("to a replica") => Ok(()),
        reply => Err(format!("{reply:?}")),
    });
    for (node, arrow, peer) in [(ends[0], "->-", ends[1]), (ends[1], "-<-", ends[0])] {
        eventually("the slot is open between the new pair", || {
            let view = fleet.run(node, "CLUSTER NODES")?;
            view.text()
                .contains(&format!("[{slot}{arrow}{}]", layout.ids[peer]))
                .then_some(())
                .ok_or(view.text().into())
        });
    }
    ends
}

fn move_keys_of(slot: u16, fleet: &Fleet, layout: &Layout, [source, target]: [Node; 2], chance: &mut Chance) {
    let ip = *fleet.address(target).ip();
    for db in 0..DATABASES {
        while let keys =
            run_until_ok_in(fleet, source, db, &format!("CLUSTER GETKEYSINSLOT {slot} {}", chance.within(1..=20)))
            && !keys.items().is_empty()
        {
            let keys = keys.texts().collect::<Vec<_>>().join(" ");
            let line = |option| format!("MIGRATE {ip} {PORT}  {db} 60000 {option}KEYS {keys}");
            let reply = run_in(fleet, source, db, &line(""))
                .unwrap_or_else(|_| run_until_ok_in(fleet, source, db, &line("REPLACE ")));
            if reply.text() == "OK" {
                coverage::count(Goal::Write("migrate"));
            }
            kernel::sleep(chance.below(3 * MS));
        }
    }
    // Let clients meet the slot of the ledger while it is open and empty on the source.
    kernel::sleep(chance.below(if (0..TAGS.len()).any(|tag| slot_of(tag) == slot) { 300 * MS } else { 0 }));
    for node in [target, source] {
        fleet.run_until_ok(node, &format!("CLUSTER SETSLOT {slot} NODE {}", layout.ids[target]));
    }
}

/// Starts a MIGRATE that times out, or loses its client or its link. Late replies must not be taken for those of the next one.
fn interrupt_transfer(
    fleet: &Fleet,
    cargo: &Cargo,
    [source, target]: [Node; 2],
    chance: &mut Chance,
) -> Result<(), String> {
    let (Cargo { db, key, .. }, ip, timeout) = (cargo, *fleet.address(target).ip(), chance.pick(&[1, 1000]));
    let mut client = fleet.connect(source)?;
    client.run(&format!("SELECT {db}"))?;
    fleet.run(target, "CLIENT PAUSE 20 WRITE")?;
    client.send(&[args(&format!("MIGRATE {ip} {PORT} {key} {db} {timeout} REPLACE"))])?;
    kernel::sleep(chance.below(2 * MS));
    fleet.run(chance.pick(&[source, target]), chance.pick(&["PING", "CLIENT KILL TYPE normal"]))?;
    Ok(client.read(3000 * MS).map(drop)?)
}

/// A key that no client uses, and that must therefore arrive unchanged.
struct Cargo {
    db: u64,
    key: String,
    /// Its digest and its expiry time on the source.
    expected: (String, i64),
}

impl Cargo {
    fn create(slot: u16, round: &Round, source: Node, chance: &mut Chance) -> Cargo {
        let (db, key) = (chance.below(DATABASES), format!("{{{}}}cargo", hash_tag(slot)));
        let fields: String = (0..chance.pick(&[1, 200])).map(|number| format!(" field{number} {number}")).collect();
        _ = run_in(&round.fleet, source, db, &format!("HSET {key}{fields}"));
        if chance.once_in(2) {
            _ = run_in(&round.fleet, source, db, &format!("EXPIRE {key} 100000"));
        }
        Cargo { db, key, expected: Default::default() }
    }

    fn read(&self, fleet: &Fleet, node: Node) -> Result<(String, i64), String> {
        let run = |command| run_in(fleet, node, self.db, &format!("{command} {}", self.key));
        Ok((run("DEBUG DIGEST-VALUE")?.texts().collect(), run("EXPIRETIME")?.text().parse().expect("a time")))
    }

    fn change(self, fleet: &Fleet, source: Node) -> Cargo {
        _ = run_in(fleet, source, self.db, &format!("HINCRBY {} field0 1", self.key));
        Cargo { expected: self.read(fleet, source).unwrap_or_default(), ..self }
    }

    fn check(self, round: &Round, target: Node) {
        let found = eventually("the target serves the slot", || self.read(&round.fleet, target));
        // MIGRATE sends a relative TTL.
        let is_equal = found.0 == self.expected.0 && found.1.abs_diff(self.expected.1) < 5;
        let may_vanish = round.flushes || round.has_operation(Operation::LimitMemory);
        assert!(is_equal || may_vanish, "{} arrived as {found:?}, not {:?}", self.key, self.expected);
        _ = run_in(&round.fleet, target, self.db, &format!("DEL {}", self.key));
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
