//! Tests the JSON commands against a recorded session with Redis 8.8. Also tests their limits, and replication from Valkey.

use super::HANDLERS;
use crate::testing::{Bench, run};
use crate::{generic, recorded, string};

fn bench_with(document: &str) -> Bench {
    let mut bench = Bench::new(&[HANDLERS, generic::HANDLERS, string::HANDLERS]);
    assert_eq!(bench.run_args(&[b"JSON.SET", b"k", b"$", document.as_bytes()]), b"+OK\r\n");
    bench
}

fn text(bench: &mut Bench) -> String {
    String::from_utf8(run(bench, "JSON.GET k")).unwrap().lines().nth(1).unwrap().to_owned()
}

#[test]
fn matches_redis_recording() {
    recorded::replay(&mut Bench::new(&[HANDLERS, generic::HANDLERS, string::HANDLERS]), include_str!("recorded.txt"));
}

#[test]
fn other_types_are_not_overwritten() {
    let mut bench = bench_with("1");
    run(&mut bench, "SET k text");
    for command in ["JSON.GET k", "JSON.SET k $ 1", "JSON.MSET k $ 1", "JSON.DEL k", "JSON.ARRPOP k"] {
        assert!(run(&mut bench, command).starts_with(b"-WRONGTYPE"), "{command}");
    }
}

#[test]
fn overlapping_matches_are_edited_in_redis_order() {
    let mut bench = bench_with(r#"{"a":[1],"b":{"a":[2]}}"#);
    assert_eq!(run(&mut bench, "JSON.ARRPOP k ..a"), b"$1\r\n2\r\n");
    bench = bench_with(r#"{"a":{"b":1},"c":[1,"a"]}"#);
    run(&mut bench, "JSON.MERGE k $..* [3,true]");
    assert_eq!(text(&mut bench), r#"{"a":[3,true],"c":[[3,true],[3,true]]}"#);
}

#[test]
fn mset_requires_preexisting_parents() {
    let mut bench = bench_with("{}");
    run(&mut bench, "JSON.MSET k $.q {} k $.q.r 1");
    assert_eq!(text(&mut bench), r#"{"q":{}}"#);
}

#[test]
fn half_precision_prints_the_fewest_digits() {
    let mut bench = bench_with("{}");
    run(&mut bench, "JSON.SET k $ [0.1] FPHA BF16");
    assert_eq!(text(&mut bench), "[0.1]");
}

#[test]
fn many_matches_respect_maxmemory_and_allow_large_patterns() {
    let mut bench = bench_with(&format!("[{}0]", r#""someone@example.com","#.repeat(5000)));
    bench.settings.maxmemory = 10_000;
    assert!(run(&mut bench, "JSON.SET k $[*] true").starts_with(b"-OOM"));
    assert_eq!(run(&mut bench, "JSON.DEL k $[?(@=~'^.{1,255}@example')]"), b":5000\r\n");
}

#[test]
fn failed_writes_change_nothing() {
    let document = format!(r#"{{"a":[1,2],"b":[],"m":1,"n":{},"z":[{}0]}}"#, i64::MAX, "0,".repeat(30_000));
    let (deep, long, mut bench) = ("[".repeat(127) + &"]".repeat(127), "x".repeat(100_000), bench_with(&document));
    for (command, error) in [
        ("JSON.ARRINSERT k $.* 2 7".to_owned(), "out of bounds"),
        ("JSON.NUMINCRBY k $.* 1".to_owned(), "overflow"),
        ("JSON.MSET k $.m 2 k $.n {".to_owned(), "EOF"),
        (format!("JSON.MSET k $.m 2 k $.n {deep}"), "127 levels"),
        (format!("JSON.MERGE k $.new {deep}"), "127 levels"),
        (format!("JSON.ARRAPPEND k $.a 3 {deep}"), "127 levels"),
        (format!("JSON.SET k $ [{deep}]"), "127 levels"),
        (format!("JSON.SET k $.z[*] [\"{long}\"]"), "2 GiB"),
        (format!("JSON.GET k INDENT {long}"), "2 GiB"),
        (format!("JSON.DEL k $[{}'z'][*]", "'z',".repeat(50)), "too expensive"),
        (format!("JSON.STRAPPEND k $.a[{}0] {long:.100}", "0,".repeat(9000)), "too expensive"),
    ] {
        let reply = String::from_utf8(run(&mut bench, &command)).unwrap();
        assert!(reply.contains(error) && bench.effects.changed == 0, "{command:.40}: {reply:.80}");
        assert!(text(&mut bench) == document, "{command:.40}");
    }
}

/// The expected documents are the results that Valkey 9.1 produces.
#[test]
fn valkey_writes_match_valkey_on_replica_and_after_replay() {
    for (document, command, expected) in [
        ("[1,2,3,4]", "JSON.ARRTRIM k $ 1 -2", "[]"),
        (r#"[1.5,"a",true]"#, "JSON.CLEAR k $[*]", r#"[0.0,"",false]"#),
        ("[]", "JSON.ARRINSERT k $ -2 1", "[1]"),
        (r#"{"x":1}"#, "JSON.DEL k $[?(@.x==1)]", r#"{"x":1}"#),
        ("9007199254740993", "JSON.NUMMULTBY k $ 1", "9007199254740992"),
        ("[2.5]", "JSON.NUMINCRBY k $[0] 0.5", "[3]"),
        ("[1]", "JSON.NUMINCRBY k $[0,0] 1", "[2]"),
        (r#"{"a":1}"#, "JSON.DEL k $.a", "{}"),
        (r#"{"a":1,"b":2,"c":3}"#, "JSON.DEL k $.a", r#"{"b":2,"c":3}"#),
        (r#"[{"x":1},{}]"#, "JSON.SET k $[*].x 5", r#"[{"x":5},{"x":5}]"#),
        (r#"[{"x":2},{}]"#, "JSON.DEL k $[?(@.x!=1)]", "[{}]"),
        (r#"{"x":1}"#, "JSON.SET k $[?(@.x==1)].x 2", r#"{"x":2}"#),
    ] {
        let (mut replica, mut restarted) = (bench_with(document), bench_with(document));
        (replica.now, replica.effects.from_valkey) = (0, true);
        run(&mut replica, command);
        replica.effects.rewritten.iter().for_each(|logged| _ = restarted.run_args(&logged));
        assert_eq!([text(&mut replica), text(&mut restarted)], [expected; 2], "{command}");
    }
}
