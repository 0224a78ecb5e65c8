//! Tests of the sorted set commands: a recording of redis-server, and cases that a recording cannot cover.

use super::HANDLERS;
use crate::recorded::replay;
use crate::testing::{Bench, run};
use crate::{generic, set, string};

fn bench() -> Bench {
    Bench::new(&[HANDLERS, generic::HANDLERS, set::HANDLERS, string::HANDLERS])
}

#[test]
fn matches_redis_recording() {
    replay(&mut bench(), include_str!("recorded.txt"));
}

/// Replays the recording with the listpack encoding disabled.
#[test]
fn skiplist_matches_redis_recording() {
    let mut bench = bench();
    bench.settings.encodings.zset_entries = 0;
    // Replace the score -0 in the recording with 0, because a skiplist, unlike a listpack, would preserve its sign.
    let recording = include_str!("recorded.txt").replace(" -0 o", " 0 o");
    replay(&mut bench, &recording);
    assert_eq!(run(&mut bench, "ZADD k 1 a"), b":1\r\n");
    assert_eq!(run(&mut bench, "OBJECT ENCODING k"), b"$8\r\nskiplist\r\n");
}

#[test]
fn noop_writes_do_not_invalidate_watch() {
    let mut bench = bench();
    run(&mut bench, "ZADD z 1 a");
    let key = b"z";
    let version = |bench: &mut Bench| {
        let key = bench.key(key);
        let (db, now) = (bench.db, bench.now);
        bench.stores.of(key.slot).watch(db, &key, now)
    };
    let before = version(&mut bench);
    for line in ["ZADD z 1 a", "ZADD z NX 2 a", "ZREM z b", "ZREMRANGEBYSCORE z 5 6"] {
        run(&mut bench, line);
        assert_eq!(version(&mut bench), before, "{line}");
    }
    run(&mut bench, "ZADD z 2 a");
    assert_ne!(version(&mut bench), before);
}

#[test]
fn zrank_withscore() {
    let mut bench = bench();
    run(&mut bench, "ZADD z 1 a 2 b 3.5 c");
    for (line, expected) in [
        ("ZRANK z c WITHSCORE", "*2\r\n:2\r\n$3\r\n3.5\r\n"),
        ("ZREVRANK z c withscore", "*2\r\n:0\r\n$3\r\n3.5\r\n"),
        ("ZRANK z x WITHSCORE", "*-1\r\n"),
        ("ZRANK none x WITHSCORE", "*-1\r\n"),
        ("ZRANK none b x", "-ERR syntax error\r\n"),
        ("ZRANK z b WITHSCORE x", "-ERR wrong number of arguments for 'zrank' command\r\n"),
    ] {
        assert_eq!(String::from_utf8(run(&mut bench, line)).unwrap(), expected, "{line}");
    }
}

#[test]
fn lexicographic_writes_are_replicated_by_rank_if_the_scores_differ() {
    let mut bench = bench();
    run(&mut bench, "ZADD z 1 a 2 b 3 c");
    for (line, replicated) in [
        ("ZRANGESTORE to z + [b BYLEX REV LIMIT 0 1", "ZRANGESTORE to z 2 2"),
        ("ZRANGESTORE to z [x + BYLEX", "ZRANGESTORE to z 1 0"),
        ("ZREMRANGEBYLEX z [a (c", "ZREMRANGEBYRANK z 0 1"),
    ] {
        run(&mut bench, line);
        assert_eq!(bench.replicated(), [replicated]);
    }
}
