//! Tests of stream deletion, trimming and reads with consumer groups.

use super::HANDLERS;
use crate::testing::{Bench, run};

/// Runs each command, and checks its reply (with CRLF replaced by a space) and the replicated commands.
fn check(bench: &mut Bench, lines: &[(&str, &str, &[&str])]) {
    for (line, expected, replicated) in lines {
        let reply = String::from_utf8(run(bench, line)).unwrap().replace("\r\n", " ");
        assert_eq!(reply.trim_end(), *expected, "{line}");
        assert_eq!(bench.replicated(), *replicated, "{line}");
    }
}

/// A stream of six entries. The group `a` has read four and acknowledged two; `b` has read three and acknowledged one.
fn bench() -> Bench {
    let mut bench = Bench::new(&[HANDLERS]);
    for line in [
        "XADD s 1 f v",
        "XADD s 2 f v",
        "XADD s 3 f v",
        "XADD s 4 f v",
        "XADD s 5 f v",
        "XADD s 6 f v",
        "XGROUP CREATE s a 0",
        "XGROUP CREATE s b 0",
        "XREADGROUP GROUP a me COUNT 4 STREAMS s >",
        "XREADGROUP GROUP b me COUNT 3 STREAMS s >",
        "XACK s a 1 2",
        "XACK s b 1",
    ] {
        run(&mut bench, line);
    }
    bench
}

#[test]
fn xdelex_reference_policies() {
    check(
        &mut bench(),
        &[
            ("XDELEX s ACKED IDS 4 1 2 5 9", "*4 :1 :2 :2 :2", &["XDEL s 1-0"]),
            ("XDELEX s IDS 1 2", "*1 :1", &["XDEL s 2-0"]),
            ("XDELEX s IDS 1 2 DELREF", "*1 :-1", &["XACK s b 2-0"]),
            ("XDELEX s DELREF IDS 2 3 6", "*2 :1 :1", &["XDEL s 3-0 6-0", "XACK s a 3-0", "XACK s b 3-0"]),
            ("XDELEX none IDS 2 1 2", "*2 :-1 :-1", &[]),
            ("XDELEX s IDS 0 1", "-ERR Number of IDs must be a positive integer", &[]),
            ("XDELEX s IDS 2 1", "-ERR The `numids` parameter must match the number of arguments", &[]),
            ("XDELEX s IDS 1 1 2", "-ERR syntax error", &[]),
            ("XDELEX s ACKED DELREF IDS 1 1", "-ERR syntax error", &[]),
            ("XDELEX s IDS 1 x", "-ERR Invalid stream ID specified as stream command argument", &[]),
        ],
    );
}

#[test]
fn xackdel_reference_policies() {
    check(
        &mut bench(),
        &[
            ("XACKDEL s b ACKED IDS 3 1 2 3", "*3 :-1 :1 :2", &["XDEL s 2-0", "XACK s b 2-0 3-0"]),
            ("XACKDEL s a ACKED IDS 2 3 4", "*2 :1 :2", &["XDEL s 3-0", "XACK s a 3-0 4-0"]),
            ("XACKDEL s none IDS 1 1", "*1 :-1", &[]),
        ],
    );
    check(&mut bench(), &[("XACKDEL s b DELREF IDS 1 3", "*1 :1", &["XDEL s 3-0", "XACK s b 3-0", "XACK s a 3-0"])]);
    check(&mut bench(), &[("XACKDEL s b IDS 1 3", "*1 :1", &["XDEL s 3-0", "XACK s b 3-0"])]);
}

#[test]
fn trim_reference_policies() {
    let last = "XADD s 7-0 f v";
    check(
        &mut bench(),
        &[
            ("XTRIM s MAXLEN 2 ACKED", ":1", &["XDEL s 1-0"]),
            (
                "XADD s DELREF MAXLEN 3 7 f v",
                "$3 7-0",
                &[last, "XTRIM s MAXLEN = 3", "XACK s a 3-0 4-0", "XACK s b 2-0 3-0"],
            ),
            ("XTRIM s KEEPREF MINID 6", ":1", &["XTRIM s MAXLEN = 2"]),
            ("XTRIM s MAXLEN 0 ACKED", ":0", &[]),
            ("XADD s KEEPREF 8 f v", "$3 8-0", &["XADD s 8-0 f v"]),
            ("XTRIM s KEEPREF ACKED MINID 6", "-ERR syntax error", &[]),
        ],
    );
    let bench = &mut Bench::new(&[HANDLERS]);
    check(
        bench,
        &[("XADD new 1 f v", "$3 1-0", &["XADD new 1-0 f v"]), ("XTRIM new MAXLEN 0 ACKED", ":1", &["XDEL new 1-0"])],
    );
}

#[test]
fn xread_plus_returns_last_entry() {
    let bench = &mut bench();
    check(
        bench,
        &[
            ("XREAD COUNT 9 STREAMS s +", "*1 *2 $1 s *1 *2 $3 6-0 *2 $1 f $1 v", &[]),
            ("XREAD STREAMS none +", "*-1", &[]),
            ("XTRIM s MAXLEN 0", ":6", &[]),
            ("XREAD STREAMS s +", "*-1", &[]),
        ],
    );
    assert!(run(bench, "XREADGROUP GROUP a me STREAMS s +").starts_with(b"-ERR The + ID is meaningless"));
}

#[test]
fn xreadgroup_claims_idle_entries_first() {
    let bench = &mut bench();
    let entry = |id: u8, idle: u64, count: u8| format!("*4 $3 {id}-0 *2 $1 f $1 v :{idle} :{count}");
    let read = |bench: &mut Bench, line: &str, entries: &[String]| {
        let reply = String::from_utf8(run(bench, line)).unwrap().replace("\r\n", " ");
        assert_eq!(reply.trim_end(), format!("*1 *2 $1 s *{} {}", entries.len(), entries.join(" ")), "{line}");
    };
    let line = "XREADGROUP GROUP a you COUNT 3 CLAIM 500 STREAMS s >";
    bench.now += 499;
    read(bench, "XREADGROUP GROUP a you COUNT 1 CLAIM 500 STREAMS s >", &[entry(5, 0, 0)]);
    bench.now += 1;
    read(bench, line, &[entry(3, 500, 1), entry(4, 500, 1), entry(6, 0, 0)]);
    let time = bench.now;
    let xclaim = |id: u8, count: u8, last: u8| {
        format!("XCLAIM s a you 0 {id}-0 TIME {time} RETRYCOUNT {count} FORCE JUSTID LASTID {last}-0")
    };
    assert_eq!(
        bench.replicated(),
        [xclaim(3, 2, 5), xclaim(4, 2, 5), xclaim(6, 1, 6), "XGROUP SETID s a 6-0 ENTRIESREAD 6".into()]
    );
    check(bench, &[(line, "*-1", &[])]);
}

#[test]
fn group_position_is_replicated() {
    let mut replica = bench();
    let primary = &mut bench();
    run(primary, "XREADGROUP GROUP a me STREAMS s >");
    let sent = primary.replicated();
    assert_eq!(sent[2..], ["XGROUP SETID s a 6-0 ENTRIESREAD 6"]);
    replica.now = 0;
    // Older servers send only the claims.
    sent[..2].iter().for_each(|line| drop(run(&mut replica, line)));
    assert_eq!(run(&mut replica, "XINFO GROUPS s"), run(primary, "XINFO GROUPS s"));
}

#[test]
fn xclaim_keeps_the_group_with_and_without_lastid() {
    for last_id in ["", " LASTID 9-0"] {
        let bench = &mut bench();
        let groups = run(bench, "XINFO GROUPS s")[..4].to_vec();
        assert!(run(bench, &format!("XCLAIM s a you 0 3-0{last_id}")).starts_with(b"*1\r\n"), "{last_id}");
        assert_eq!(run(bench, "XINFO GROUPS s")[..4], groups, "{last_id}");
    }
}

#[test]
fn only_changes_to_entries_abort_transactions() {
    for (line, aborts, hits) in [
        ("XACK s a 3", false, 1),
        ("XCLAIM s a you 0 3", false, 1),
        ("XAUTOCLAIM s a you 0 0", false, 1),
        ("XREADGROUP GROUP a you STREAMS s >", false, 2),
        ("XGROUP CREATE s c 0 MKSTREAM", false, 0),
        ("XGROUP CREATECONSUMER s a you", false, 0),
        ("XGROUP DELCONSUMER s a me", false, 0),
        ("XGROUP SETID s a 0", false, 0),
        ("XGROUP DESTROY s a", false, 0),
        ("XSETID s 9", false, 0),
        ("XNACK s a FAIL IDS 1 3", false, 0),
        ("XCFGSET s IDMP-DURATION 50", false, 0),
        ("XIDMPRECORD s p i 1-0", false, 0),
        ("XACKDEL s a ACKED IDS 1 4", false, 1),
        ("XACKDEL s a IDS 1 4", true, 1),
        ("XDELEX s IDS 1 4", true, 0),
        ("XADD s IDMP p i * f v", true, 0),
        ("XGROUP CREATE new a 0 MKSTREAM", true, 0),
    ] {
        let mut bench = bench();
        let (key, db, now) = (bench.key(if line.contains("new") { b"new" } else { b"s" }), bench.db, bench.now);
        let version = bench.stores.of(key.slot).watch(db, &key, now);
        bench.stores.of(key.slot).stats.hits = 0;
        assert!(!run(&mut bench, line).starts_with(b"-"), "{line}");
        let store = bench.stores.of(key.slot);
        assert_eq!(store.watch_version(db, &key, now) != version, aborts, "{line}");
        assert_eq!(store.stats.hits, hits, "{line}");
    }
}
