//! Tests of the string commands against a recording of redis-server 7.0.15: replies, keyspace events and replication.

use super::HANDLERS;
use crate::recorded::replay;
use crate::testing::{Bench, START, run, words};
use crate::{generic, set};
use coreslot_base::ids::Db;
use coreslot_resp::Proto;
use proptest::prelude::*;

/// One command of `replies.txt`, with the reply, keyspace events and replicated commands that Redis produced.
#[derive(Default)]
struct Row<'a> {
    line: usize,
    command: &'a str,
    reply: &'a str,
    events: Vec<&'a str>,
    replicated: Vec<&'a str>,
}

fn rows(text: &str) -> Vec<Row<'_>> {
    let mut rows: Vec<Row<'_>> = Vec::new();
    for (index, line) in text.lines().enumerate() {
        let Some((mark, rest)) = line.split_once(' ') else { continue };
        if mark == ">" {
            rows.push(Row { line: index + 1, command: rest, ..Row::default() });
        } else if let Some(row) = rows.last_mut() {
            match mark {
                "<" => row.reply = rest,
                "e" => row.events = rest.split(' ').collect(),
                "r" => row.replicated.push(rest),
                _ => {}
            }
        }
    }
    rows
}

/// Escapes bytes in the format of `replies.txt`.
fn escape(bytes: &[u8]) -> String {
    let mut text = String::new();
    for &byte in bytes {
        match byte {
            b'\r' => text.push_str("\\r"),
            b'\n' => text.push_str("\\n"),
            b'\\' => text.push_str("\\\\"),
            b' '..=b'~' => text.push(byte as char),
            _ => text.push_str(&format!("\\x{byte:02x}")),
        }
    }
    relative_times(&text)
}

/// Rewrites the timestamps in `text` that are close to `START` as offsets from it.
fn relative_times(text: &str) -> String {
    const NEAR: u64 = 1_000_000_000;
    let mut out = String::new();
    for part in text.split_inclusive(|letter: char| !letter.is_ascii_digit()) {
        let digits = part.trim_end_matches(|letter: char| !letter.is_ascii_digit());
        match digits.parse::<u64>() {
            Ok(time) if digits.len() == 13 && time.abs_diff(START) < NEAR => {
                out.push_str(&format!("@{:+}{}", time as i64 - START as i64, &part[13..]));
            }
            _ => out.push_str(part),
        }
    }
    out
}

/// Emulates PEXPIRETIME, which is not among the string handlers.
fn pexpiretime(bench: &mut Bench, key: &[u8]) -> Vec<u8> {
    let key = bench.key(key);
    let store = bench.stores.of(key.slot);
    let deadline = store.peek(bench.db, &key, bench.now).map(|entry| store.deadline(entry));
    format!(":{}\r\n", deadline.map_or(-2, |deadline| deadline.map_or(-1, |time| time as i64))).into_bytes()
}

#[test]
fn matches_redis_recording() {
    let mut bench = Bench::new(&[HANDLERS]);
    for row in rows(include_str!("replies.txt")) {
        let args = words(row.command);
        let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        let at = format!("replies.txt:{}: {}", row.line, row.command);
        let reply = match args[..] {
            [b"FLUSHALL"] => {
                bench = Bench::new(&[HANDLERS]);
                continue;
            }
            [b"HELLO", version] => {
                bench.proto = if version == b"3" { Proto::Resp3 } else { Proto::Resp2 };
                continue;
            }
            [b"CONFIG", b"SET", b"proto-max-bulk-len", limit] => {
                bench.settings.proto_max_bulk_len = std::str::from_utf8(limit).unwrap().parse().unwrap();
                continue;
            }
            [b"CONFIG", b"SET", b"lazyfree-lazy-user-del", value] => {
                bench.settings.lazyfree_user_del = value == b"yes";
                continue;
            }
            [b"PEXPIRETIME", key] => {
                let reply = pexpiretime(&mut bench, key);
                assert_eq!(escape(&reply), row.reply, "{at}");
                continue;
            }
            _ => bench.run_args(&args),
        };
        assert_eq!(escape(&reply), row.reply, "reply, {at}");
        let events: Vec<String> = bench.events().iter().map(|event| escape(event.as_bytes())).collect();
        assert_eq!(events, row.events, "events, {at}");
        let replicated = match (bench.effects.changed, bench.effects.rewritten.len()) {
            (0, _) => vec![],
            (_, 0) => vec![escape(&args.join(&b' '))],
            _ => bench.replicated().iter().map(|command| escape(command.as_bytes())).collect(),
        };
        assert_eq!(replicated, row.replicated, "replicated, {at}");
    }
}

#[test]
fn newer_commands_match_valkey_9_recording() {
    replay(&mut Bench::new(&[HANDLERS, generic::HANDLERS, set::HANDLERS]), include_str!("newer.txt"));
}

/// Runs each command and checks its reply, with CRLF replaced by a space.
fn check(bench: &mut Bench, lines: &[(&str, &str)]) {
    for (line, expected) in lines {
        assert_eq!(escape(&run(bench, line)).replace("\\r\\n", " ").trim_end(), *expected, "{line}");
    }
}

/// The expected digests match Redis 8.4.
#[test]
fn digest_and_value_conditions() {
    let bench = &mut Bench::new(&[HANDLERS, set::HANDLERS]);
    let zeroes = "v8lf0c11xh8ymlqztfd3eeq16kfn4sspw7fqmnuuq3k3t75em5wdizgcdw7uc26nnf961u2jkfzkjytls2kwlj7626sd";
    check(
        bench,
        &[
            (&format!("SET zeroes {zeroes}"), "+OK"),
            ("DIGEST zeroes", "$16 00006c38adf31777"),
            ("SET a \"Hello world\"", "+OK"),
            ("DIGEST a", "$16 b6acb9d84a38ff74"),
            ("DIGEST none", "$-1"),
            ("SET a x IFDEQ 0000000000000000", "$-1"),
            ("SET a x IFDNE B6ACB9D84A38FF74", "$-1"),
            ("SET a x IFDEQ b6acb9d84a38ff7", "-ERR must be exactly 16 hexadecimal characters"),
            ("SET a x IFDEQ +6acb9d84a38ff74", "-ERR must be exactly 16 hexadecimal characters"),
            ("SET a x IFDEQ B6ACB9D84A38FF74 GET", "$11 Hello world"),
            ("SET a y IFNE x", "$-1"),
            ("SET a y IFNE z", "+OK"),
            ("SET new y IFNE z", "+OK"),
            ("SET newer y IFDNE 0000000000000000", "+OK"),
            ("SET none y IFDEQ 0000000000000000", "$-1"),
            ("DELEX a IFEQ x", ":0"),
            ("DELEX a IFNE y", ":0"),
            ("DELEX a IFDNE 0000000000000000", ":1"),
            ("DELEX a IFNE y", ":0"),
            ("SADD s x", ":1"),
            ("DIGEST s", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
            ("DELEX s IFEQ x", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
            ("DELEX s IFEQ", "-ERR wrong number of arguments for 'delex' command"),
            ("DELEX s NX x", "-ERR syntax error"),
            ("DELEX s", ":1"),
        ],
    );
    assert_eq!(bench.replicated(), ["DEL s"]);
}

#[test]
fn increx_bounds_and_expiry() {
    let bench = &mut Bench::new(&[HANDLERS, generic::HANDLERS]);
    check(
        bench,
        &[
            ("INCREX a", "*2 :1 :1"),
            ("INCREX a BYINT 98", "*2 :99 :98"),
            ("INCREX a BYINT 5 UBOUND 100", "*2 :99 :0"),
            ("INCREX a BYINT 5 UBOUND 100 SATURATE", "*2 :100 :1"),
            ("INCREX a BYINT -500 UBOUND 50 LBOUND 0", "*2 :100 :0"),
            ("INCREX a BYINT -60 UBOUND 50 LBOUND 0", "*2 :40 :-60"),
            ("INCREX a BYINT 9223372036854775807", "*2 :40 :0"),
            ("INCREX a BYINT 9223372036854775807 SATURATE", "*2 :9223372036854775807 :9223372036854775767"),
            (
                "INCREX a BYINT -1 LBOUND -9223372036854775808 UBOUND -9 SATURATE",
                "-ERR increment or decrement would overflow",
            ),
            ("INCREX none UBOUND 0", "*2 :0 :0"),
            ("EXISTS none", ":0"),
            ("INCREX a LBOUND 2 UBOUND 1", "-ERR LBOUND can't be greater than UBOUND"),
            ("INCREX a LBOUND 1.5", "-ERR value is not an integer or out of range"),
            ("INCREX a BYINT 1 BYFLOAT 1", "-ERR syntax error"),
            ("INCREX a BYINT", "-ERR syntax error"),
            ("INCREX a ENX", "-ERR ENX flag requires an expiration"),
            ("INCREX a ENX PERSIST", "-ERR syntax error"),
            ("INCREX a KEEPTTL", "-ERR syntax error"),
            ("INCREX a EX 0", "-ERR invalid expire time in 'increx' command"),
            ("INCREX f BYFLOAT 1.75 LBOUND -1e3 UBOUND 2.5", "*2 $4 1.75 $4 1.75"),
            ("INCREX f BYFLOAT 1 UBOUND 2.5", "*2 $4 1.75 $1 0"),
            ("INCREX f BYFLOAT 1 UBOUND 2.5 SATURATE", "*2 $3 2.5 $4 0.75"),
            ("INCREX f BYFLOAT inf", "-ERR value is NaN or Infinity"),
            ("INCREX f", "-ERR value is not an integer or out of range"),
            ("INCREX rate EX 60 ENX", "*2 :1 :1"),
        ],
    );
    let replicated = |bench: &Bench, end: &str| assert_eq!(bench.replicated(), [format!("SET rate {end}")]);
    replicated(bench, &format!("1 PXAT {}", START + 60_000));
    check(bench, &[("INCREX rate EX 90 ENX", "*2 :2 :1")]);
    replicated(bench, "2 KEEPTTL");
    check(bench, &[("PTTL rate", ":60000"), ("INCREX rate PERSIST", "*2 :3 :1")]);
    replicated(bench, "3");
    assert_eq!(bench.events(), ["incrby:rate", "persist:rate"]);
    bench.proto = Proto::Resp3;
    check(bench, &[("PTTL rate", ":-1"), ("INCREX f BYFLOAT -2.25", "*2 ,0.25 ,-2.25")]);
}

/// As in Redis, a key still exists during the millisecond of its expiry time.
#[test]
fn expired_key_is_missing() {
    let mut bench = Bench::new(&[HANDLERS]);
    run(&mut bench, "SET a 1 PX 10");
    bench.now += 10;
    assert_eq!(run(&mut bench, "GET a"), b"$1\r\n1\r\n");
    bench.now += 1;
    assert_eq!(run(&mut bench, "GET a"), b"$-1\r\n");
    assert_eq!(run(&mut bench, "SET a 2 XX"), b"$-1\r\n");
    run(&mut bench, "SET a 1 PX 10");
    bench.now += 11;
    assert_eq!(run(&mut bench, "INCR a"), b":1\r\n");
    assert_eq!(pexpiretime(&mut bench, b"a"), b":-1\r\n");
}

#[test]
fn keepttl_ignores_expired_key() {
    for command in ["SET a 2 KEEPTTL", "INCR a", "INCRBYFLOAT a 1", "SETRANGE a 3 x", "APPEND a x"] {
        let mut bench = Bench::new(&[HANDLERS]);
        run(&mut bench, "SET a 1 PX 10");
        bench.now += 11;
        run(&mut bench, command);
        assert_eq!(pexpiretime(&mut bench, b"a"), b":-1\r\n", "{command}");
    }
}

#[test]
fn disabled_events_are_not_recorded() {
    let mut bench = Bench::new(&[HANDLERS]);
    bench.settings.notify = coreslot_base::notify::Class::default();
    run(&mut bench, "SET a 1 EX 1 GET");
    run(&mut bench, "MGET a b c");
    assert!(bench.events().is_empty());
}

#[test]
fn databases_are_isolated() {
    let mut bench = Bench::new(&[HANDLERS]);
    run(&mut bench, "SET a 1");
    bench.db = Db(1);
    assert_eq!(run(&mut bench, "GET a"), b"$-1\r\n");
}

/// Generates option keywords, boundary numbers and random bytes.
fn argument() -> impl Strategy<Value = Vec<u8>> {
    const CANDIDATES: [&str; 24] = [
        "a",
        "b",
        "",
        "EX",
        "PX",
        "EXAT",
        "PXAT",
        "KEEPTTL",
        "PERSIST",
        "NX",
        "XX",
        "GET",
        "LEN",
        "IDX",
        "MINMATCHLEN",
        "WITHMATCHLEN",
        "0",
        "-1",
        "1",
        "1e4932",
        "inf",
        "4294967296",
        "9223372036854775807",
        "-9223372036854775808",
    ];
    prop_oneof![
        8 => prop::sample::select(&CANDIDATES[..]).prop_map(|candidate| candidate.as_bytes().to_vec()),
        1 => any::<i64>().prop_map(|number| number.to_string().into_bytes()),
        1 => any::<Vec<u8>>(),
    ]
}

proptest! {
    /// Handlers may assume a valid arity, because dispatch checks it first, but must cope with any argument values.
    #[test]
    fn any_arguments_get_exactly_one_reply(
        commands in prop::collection::vec((prop::sample::select(HANDLERS), prop::collection::vec(argument(), 3..8)), 1..20),
    ) {
        let mut bench = Bench::new(&[HANDLERS]);
        bench.settings.proto_max_bulk_len = 1 << 16;
        for ((name, _), arguments) in commands {
            let mut args = vec![name.as_bytes()];
            args.extend(arguments.iter().map(Vec::as_slice));
            if let Ok(exact) = usize::try_from(crate::spec::lookup(&args).unwrap().arity()) {
                args.truncate(exact);
            }
            let reply = bench.run_args(&args);
            prop_assert!(matches!(reply.first(), Some(b'+' | b'-' | b':' | b'$' | b'*')), "{}", escape(&reply));
            prop_assert!(reply.ends_with(b"\r\n"));
            let wrote = bench.effects.changed > 0;
            prop_assert!(wrote || bench.effects.rewritten.is_empty());
            prop_assert!(!wrote || reply[0] != b'-', "an error changes nothing");
        }
    }
}
