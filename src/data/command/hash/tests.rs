//! Tests of the hash commands: replies, events and replication.

use super::HANDLERS;
use crate::generic;
use crate::recorded::replay;
use crate::testing::{Bench, run};
use coreslot_resp::Proto;
use coreslot_storage::types::value::{Kind, Value};
use std::assert_matches;

fn bench() -> Bench {
    Bench::new(&[HANDLERS, generic::HANDLERS, crate::string::HANDLERS])
}

fn reply(bench: &mut Bench, line: &str) -> String {
    String::from_utf8(run(bench, line)).unwrap().replace("\r\n", " ").trim_end().into()
}

/// Runs each command and checks its reply, with CRLF replaced by a space.
fn check(bench: &mut Bench, lines: &[(&str, &str)]) {
    for (line, expected) in lines {
        assert_eq!(reply(bench, line), *expected, "{line}");
    }
}

#[test]
fn field_expiry_matches_redis_8_recording() {
    replay(&mut bench(), include_str!("recorded.txt"));
}

#[test]
fn expired_field_is_treated_as_missing() {
    for fields in [3, 200] {
        let bench = &mut bench();
        // Disable lazy expiry, so that the writes still find the expired fields after the reads.
        bench.stores.home_mut().policy.keep_expired = true;
        (0..fields).for_each(|field| _ = run(bench, &format!("HSET h {field} {field}")));
        check(bench, &[("HPEXPIRE h 100 FIELDS 3 0 1 2", "*3 :1 :1 :1"), ("HSTRLEN h 0", ":1")]);
        bench.now += 100;
        check(
            bench,
            &[
                ("HGET h 0", "$-1"),
                ("HMGET h 0 1", "*2 $-1 $-1"),
                ("HEXISTS h 1", ":0"),
                ("HSTRLEN h 1", ":0"),
                ("HTTL h FIELDS 1 1", "*1 :-2"),
                ("HEXPIRE h 10 FIELDS 1 1", "*1 :-2"),
                ("HINCRBY h 2 5", ":5"),
            ],
        );
        assert_eq!(bench.replicated(), ["HSET h 2 5"]);
        check(bench, &[("HTTL h FIELDS 1 2", "*1 :-1"), ("HSET h 1 x", ":1"), ("HSETNX h 0 y", ":1")]);
        assert_eq!(bench.replicated(), ["HSET h 0 y"]);
        check(bench, &[("HPEXPIRE h 100 FIELDS 2 0 1", "*2 :1 :1")]);
        bench.now += 100;
        let left = fields - 2;
        for line in ["HGETALL h", "HRANDFIELD h 1000 WITHVALUES", "HSCAN h 0 COUNT 1000"] {
            let reply = reply(bench, line);
            let reply = reply.strip_prefix("*2 $1 0 ").unwrap_or(&reply);
            assert!(reply.starts_with(&format!("*{} ", 2 * left)), "{line}: {reply}");
        }
        check(bench, &[("HDEL h 0 1", ":0")]);
        assert_eq!((bench.effects.changed, reply(bench, "HLEN h")), (2, format!(":{left}")));
    }
}

#[test]
fn field_ttls_survive_copy_and_rename() {
    let bench = &mut bench();
    check(
        bench,
        &[
            ("HSET h a 1 b 2", ":2"),
            ("HPEXPIRE h 5000 FIELDS 1 a", "*1 :1"),
            ("COPY h copy", ":1"),
            ("RENAME h new", "+OK"),
            ("HPTTL new FIELDS 2 a b", "*2 :5000 :-1"),
            ("HINCRBY copy a 1", ":2"),
            ("HPTTL copy FIELDS 2 a b", "*2 :5000 :-1"),
            ("OBJECT ENCODING copy", "$10 listpackex"),
            ("HSET copy a 1", ":0"),
            ("OBJECT ENCODING copy", "$8 listpack"),
            ("HPTTL copy FIELDS 1 a", "*1 :-1"),
        ],
    );
}

#[test]
fn fields_are_set_read_and_deleted() {
    let bench = &mut bench();
    check(
        bench,
        &[
            ("HSET h a 1 b 2 a 3", ":2"),
            ("HSET h a 1 b", "-ERR wrong number of arguments for 'hset' command"),
            ("HMSET h a 1 b", "-ERR wrong number of arguments for 'hmset' command"),
            ("HMSET h c x", "+OK"),
            ("HSETNX h c y", ":0"),
            ("HSETNX h d y", ":1"),
            ("HGET h a", "$1 3"),
            ("HGET h z", "$-1"),
            ("HGET no z", "$-1"),
            ("HMGET h a z c", "*3 $1 3 $-1 $1 x"),
            ("HMGET no a", "*1 $-1"),
            ("HGETALL h", "*8 $1 a $1 3 $1 b $1 2 $1 c $1 x $1 d $1 y"),
            ("HKEYS h", "*4 $1 a $1 b $1 c $1 d"),
            ("HVALS h", "*4 $1 3 $1 2 $1 x $1 y"),
            ("HGETALL no", "*0"),
            ("HLEN h", ":4"),
            ("HSTRLEN h c", ":1"),
            ("HSTRLEN h z", ":0"),
            ("HEXISTS h c", ":1"),
            ("HEXISTS no c", ":0"),
            ("HDEL h a z b", ":2"),
            ("HDEL h c d e", ":2"),
            ("EXISTS h", ":0"),
            ("SET s x", "+OK"),
            ("HGET s a", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
            ("HSET s a b", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
            ("HDEL s a", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
        ],
    );
    bench.proto = Proto::Resp3;
    check(bench, &[("HSET h a 1", ":1"), ("HGETALL h", "%1 $1 a $1 1"), ("HGETALL no", "%0"), ("HGET h b", "_")]);
}

#[test]
fn writes_report_effects() {
    let bench = &mut bench();
    run(bench, "HSET h a 1 b 2");
    assert_eq!((bench.events(), bench.effects.changed), (vec!["new:h".into(), "hset:h".into()], 2));
    run(bench, "HSETNX h a 1");
    assert_eq!((bench.events().len(), bench.effects.changed), (0, 0));
    run(bench, "HDEL h z");
    assert_eq!((bench.events().len(), bench.effects.changed), (0, 0));
    run(bench, "HINCRBYFLOAT h a 0.5");
    assert_eq!((bench.events(), bench.replicated()), (vec!["hincrbyfloat:h".into()], vec!["HSET h a 1.5".into()]));
    run(bench, "HDEL h a b");
    assert_eq!((bench.events(), bench.effects.changed), (vec!["hdel:h".into(), "del:h".into()], 2));
    run(bench, "HGET h a");
    assert_eq!(bench.events(), ["keymiss:h"]);
}

#[test]
fn invalid_increment_creates_no_key() {
    let bench = &mut bench();
    check(
        bench,
        &[
            ("HINCRBY h a 5", ":5"),
            ("HINCRBY h a -7", ":-2"),
            ("HINCRBY h a x", "-ERR value is not an integer or out of range"),
            ("HSET h b text c 9223372036854775807 d \" 1\"", ":3"),
            ("HINCRBY h b 1", "-ERR hash value is not an integer"),
            ("HINCRBY h d 1", "-ERR hash value is not an integer"),
            ("HINCRBY h c 1", "-ERR increment or decrement would overflow"),
            ("HINCRBYFLOAT h a 2.25", "$4 0.25"),
            ("HINCRBYFLOAT h b 1", "-ERR hash value is not a float"),
            ("HINCRBYFLOAT h a x", "-ERR value is not a valid float"),
            ("HINCRBYFLOAT no a inf", "-ERR value is NaN or Infinity"),
            ("HSET s f 1e4932", ":1"),
            ("HINCRBYFLOAT s f 1e4932", "-ERR increment would produce NaN or Infinity"),
            ("HINCRBY no a x", "-ERR value is not an integer or out of range"),
            ("EXISTS no", ":0"),
        ],
    );
}

#[test]
fn hrandfield_respects_count() {
    for size in [10, 600] {
        let bench = &mut bench();
        (0..size).for_each(|number| _ = run(bench, &format!("HSET h f{number} v{number}")));
        for (count, expected) in [(0, 0), (1, 1), (5, 5), (9, 9), (500, size.min(500)), (1000, size), (-30, 30)] {
            let reply = reply(bench, &format!("HRANDFIELD h {count}"));
            let fields: Vec<_> = reply.split(' ').filter(|token| token.starts_with('f')).collect();
            assert_eq!(fields.len(), expected, "{count}");
            let unique = fields.iter().collect::<std::collections::HashSet<_>>().len();
            assert!(count < 0 || unique == expected, "{count}");
        }
        let pairs = reply(bench, "HRANDFIELD h -3 withvalues");
        assert!(pairs.starts_with("*6 ") && pairs.matches('v').count() == 3, "{pairs}");
        bench.proto = Proto::Resp3;
        assert!(reply(bench, "HRANDFIELD h 2 withvalues").starts_with("*2 *2 $"));
    }
    let range = "-ERR value is out of range";
    check(
        &mut bench(),
        &[
            ("HRANDFIELD no", "$-1"),
            ("HRANDFIELD no 3", "*0"),
            ("HRANDFIELD h 3 x", "-ERR syntax error"),
            ("HRANDFIELD h x", "-ERR value is not an integer or out of range"),
            (
                "HRANDFIELD h -9223372036854775808",
                "-ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807",
            ),
            ("HRANDFIELD h -9223372036854775807 WITHVALUES", range),
            ("HRANDFIELD h 9223372036854775807 WITHVALUES", range),
            ("HRANDFIELD no -9223372036854775807", "*0"),
            ("HSET h a b", ":1"),
            ("HRANDFIELD h -9223372036854775807", range),
        ],
    );
}

#[test]
fn hscan_iterates_and_filters() {
    for size in [10, 2000] {
        let bench = &mut bench();
        (0..size).for_each(|number| _ = run(bench, &format!("HSET h f{number} v{number}")));
        let (mut cursor, mut found, mut steps) = (String::from("0"), Vec::new(), 0);
        loop {
            let reply = reply(bench, &format!("HSCAN h {cursor} COUNT 100"));
            let tokens: Vec<_> = reply.split(' ').map(String::from).collect();
            found.extend(tokens.iter().filter(|token| token.starts_with('f')).cloned());
            cursor.clone_from(&tokens[2]);
            steps += 1;
            if cursor == "0" {
                break;
            }
        }
        found.sort();
        found.dedup();
        assert_eq!(found.len(), size);
        assert_eq!(steps > 10, size > 512);
    }
    check(
        &mut bench(),
        &[
            ("HSET h aa 1 b 2", ":2"),
            ("HSCAN h 0 MATCH a*", "*2 $1 0 *2 $2 aa $1 1"),
            ("HSCAN h 0 COUNT 5 NOVALUES MATCH a*", "*2 $1 0 *1 $2 aa"),
            ("HSCAN h 0 MATCH novalues", "*2 $1 0 *0"),
            ("HSCAN no 0 nonsense", "*2 $1 0 *0"),
            ("HSCAN h 0 TYPE hash", "-ERR syntax error"),
            ("HSCAN h 0 COUNT 0", "-ERR syntax error"),
            ("HSCAN no x", "-ERR invalid cursor"),
        ],
    );
}

#[test]
fn copy_is_independent() {
    let bench = &mut bench();
    check(
        bench,
        &[("HSET h a 1", ":1"), ("COPY h g", ":1"), ("HSET g a 2", ":0"), ("HGET h a", "$1 1"), ("HGET g a", "$1 2")],
    );
    let key = bench.key(b"h");
    let (db, now) = (bench.db, bench.now);
    let store = bench.stores.of(key.slot);
    let handle = store.peek(db, &key, now).unwrap();
    assert_eq!(store.kind(handle), Kind::Hash);
    assert_matches!(store.value(handle), Value::Hash(_));
}
