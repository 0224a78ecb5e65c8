//! Nodes that exchange entries, without a network.

use super::*;
use crate::catalogue::indexes::{Author, is_drop};
use crate::catalogue::stamps::MAX_TOMBSTONES;
use crate::scripts::runtime::Attempt;
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

fn execute(node: &mut Indexes, args: &[&[u8]]) -> bool {
    let name = String::from_utf8_lossy(args[0]).to_ascii_lowercase();
    if is_drop(&name) {
        node.remove(args[1]);
        return true;
    }
    node.execute(&name, args, &mut Author { attempt: Attempt::Replay, now_ms: 0, admit: &mut |_, _| Ok(()) }).is_ok()
}

/// Runs a client's command at this time, and returns what the node announces.
fn change(node: &mut Indexes, line: &str, now_us: u64) -> Entries {
    let before = node.entries();
    match line {
        "FLUSHALL" => *node = Indexes::default(),
        _ => _ = execute(node, &Vec::from_iter(line.split(' ').map(str::as_bytes))),
    }
    let changes = restamp(&before, &node.entries(), Change::Deletion, now_us);
    for (name, entry) in &changes.0 {
        assert!(execute(node, &borrowed(&entry.stamp.command(name))));
    }
    changes
}

fn adopt(node: &mut Indexes, entries: &Entries) {
    for command in commands(node, &Entries::decode(&entries.encode()).unwrap()) {
        assert!(execute(node, &borrowed(&command)), "{command:?}");
    }
}

fn has(node: &Indexes, name: &str) -> bool {
    node.find(name.as_bytes()).is_some()
}

#[test]
fn nodes_agree_whatever_notes_are_lost_and_however_their_clocks_differ() {
    for seed in 0..300 {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        let mut pick = |bound: u64| (random.next_u64() % bound) as usize;
        let mut nodes = [(); 3].map(|()| Indexes::default());
        for _ in 0..30 {
            let (index, alias) = (["a", "b"][pick(2)], ["x", "y"][pick(2)]);
            let line = match pick(12) {
                0..=2 => format!("FT.CREATE {index} SCHEMA f{} TAG", pick(2)),
                3 => format!("FT.ALTER {index} SCHEMA ADD g{} TAG", pick(9)),
                4 | 5 => format!("FT.DROPINDEX {index}"),
                6..=8 => format!("FT.ALIASUPDATE {alias} {index}"),
                9 | 10 => format!("FT.ALIASDEL {alias}"),
                _ => "FLUSHALL".into(),
            };
            let changes = change(&mut nodes[pick(3)], &line, 1 + pick(50) as u64);
            adopt(&mut nodes[pick(3)], &changes);
        }
        for (from, to) in [(0, 1), (1, 2), (2, 0)].repeat(3) {
            let entries = nodes[from].entries();
            adopt(&mut nodes[to], &entries);
        }
        assert!(nodes.iter().all(|node| node.entries() == nodes[0].entries()), "seed {seed}");
    }
}

#[test]
fn a_late_deletion_spares_the_next_index_of_that_name() {
    let (mut first, mut late) = (Indexes::default(), Indexes::default());
    adopt(&mut late, &change(&mut first, "FT.CREATE a SCHEMA f TAG", 100));
    change(&mut first, "FT.DROPINDEX a", 200);
    change(&mut first, "FT.CREATE a SCHEMA g TAG", 300);
    adopt(&mut first, &change(&mut late, "FLUSHALL", 400));
    adopt(&mut late, &first.entries());
    assert!(has(&first, "a") && has(&late, "a"));
}

#[test]
fn an_altered_index_keeps_its_aliases_and_a_dropped_one_stays_dropped() {
    let (mut first, mut second) = (Indexes::default(), Indexes::default());
    for (line, time) in
        ["FT.CREATE a SCHEMA f TAG", "FT.ALIASADD x a", "FT.ALTER a SCHEMA ADD g TAG"].into_iter().zip(1..)
    {
        adopt(&mut second, &change(&mut first, line, time));
    }
    assert!(has(&second, "x") && second.entries() == first.entries());
    change(&mut first, "FT.DROPINDEX a", 9);
    adopt(&mut first, &second.entries());
    adopt(&mut second, &first.entries());
    assert!(!has(&first, "a") && !has(&second, "a") && second.aliases().is_empty());
}

#[test]
fn the_newest_deletions_keep_their_tombstones() {
    let mut node = Indexes::default();
    change(&mut node, "FT.CREATE old SCHEMA f TAG", 1);
    let stale = node.entries();
    for number in 0..MAX_TOMBSTONES {
        execute(&mut node, &[b"FT._STAMP", b"INDEX", number.to_string().as_bytes(), b"50", b"50"]);
    }
    change(&mut node, "FT.DROPINDEX old", 100);
    adopt(&mut node, &stale);
    assert_eq!((has(&node, "old"), node.entries().0.len()), (false, MAX_TOMBSTONES));
}

#[test]
fn only_the_expiry_of_the_same_version_deletes_documents() {
    let mut node = Indexes::default();
    change(&mut node, "FT.CREATE a TEMPORARY 1 SCHEMA f TAG", 100);
    let [expiry, deletion] =
        [Change::Expiry, Change::Deletion].map(|removal| restamp(&node.entries(), &Entries::default(), removal, 200));
    assert_eq!((expired(&node, &expiry).len(), commands(&node, &expiry).len()), (1, 0));
    assert!(expired(&node, &deletion).is_empty() && !deletion.newer_than(&expiry).is_empty());
    change(&mut node, "FT.ALTER a SCHEMA ADD g TAG", 1);
    assert!([expiry, deletion].iter().all(|it| expired(&node, it).is_empty() && commands(&node, it).is_empty()));
}
