//! Checks that if RESTORE accepts a payload, the restored value works with all commands of its type.
//!
//! A valid checksum does not make a payload well-formed. Each restored value is read, written, dumped and restored again.
//! Used by a property test and the fuzz target `restore`. Redis's equivalent is `integration/corrupt-dump-fuzzer`.

use super::testing::{Connection, Node, encode_args};
use coreslot_contract::settings::Settings;
use coreslot_storage::rdb::{VERSION, checksum::checksum};
use std::sync::LazyLock;

/// The size of a payload's footer: the RDB version and the checksum.
const FOOTER: usize = 10;

/// Generates a payload without a footer. A first byte below 0xE0 selects a valid payload, which the remaining bytes
/// mutate. Otherwise the remaining bytes are the payload.
pub fn payload(bytes: &[u8]) -> Vec<u8> {
    match bytes {
        [] => Vec::new(),
        [which @ 0..=0xDF, changes @ ..] => mutate(&PAYLOADS[usize::from(*which) % PAYLOADS.len()], changes),
        [_, payload @ ..] => payload.to_vec(),
    }
}

/// Restores the payload generated from `bytes`.
///
/// # Panics
/// If the node panics, fails to reply, or cannot restore its own dump of the value.
pub fn restores(bytes: &[u8]) {
    let payload = payload(bytes);
    let mut node = Node::new(1, 1, Settings { enable_debug_command: 2, ..Settings::default() });
    let client = node.connect(0);
    if restore(&mut node, client, "key", &payload).starts_with('+') {
        exercise_value(&mut node, client);
    }
    assert_eq!(node.call(client, "PING"), "+PONG\r\n");
    node.disconnect(client);
    node.assert_idle();
}

/// Returns a mutated copy of `payload`. Each 3-byte group of `bytes` encodes a flag bit, a 15-bit offset and a value. If the flag
/// is clear, the value overwrites the byte at the offset. If the flag is set, an odd value is inserted at the offset, and an even
/// value truncates the payload there.
fn mutate(payload: &[u8], bytes: &[u8]) -> Vec<u8> {
    let mut payload = payload.to_vec();
    for change in bytes.as_chunks::<3>().0 {
        let offset = usize::from(u16::from_be_bytes([change[0] & 0x7F, change[1]])) % payload.len().max(1);
        match (payload.get_mut(offset), change[0] & 0x80) {
            (Some(byte), 0) => *byte = change[2],
            (Some(_), _) if change[2] & 1 == 0 => payload.truncate(offset),
            (Some(_), _) => payload.insert(offset, change[2]),
            (None, _) => {}
        }
    }
    payload
}

fn restore(node: &mut Node, client: Connection, key: &str, payload: &[u8]) -> String {
    let mut payload = payload.to_vec();
    payload.extend(VERSION.to_le_bytes());
    let sum = checksum(&payload);
    payload.extend(sum.to_le_bytes());
    call(node, client, &[b"RESTORE", key.as_bytes(), b"0", &payload, b"REPLACE"])
}

fn call(node: &mut Node, client: Connection, args: &[&[u8]]) -> String {
    node.send(client, &encode_args(args));
    node.settle();
    String::from_utf8_lossy(&node.take_replies(client)).into_owned()
}

/// Returns the DUMP payload of `key`, without its footer.
fn dump(node: &mut Node, client: Connection, key: &str) -> Vec<u8> {
    node.send(client, format!("DUMP {key}\r\n").as_bytes());
    node.settle();
    let reply = node.take_replies(client);
    let head = reply.iter().position(|byte| *byte == b'\n').expect("a bulk string") + 1;
    reply[head..reply.len() - 2 - FOOTER].to_vec()
}

/// Runs the read and write commands for the type of `key`, then deletes it.
fn exercise_value(node: &mut Node, client: Connection) {
    let run = |node: &mut Node, line: &str| {
        let reply = node.call(client, line);
        assert!(!reply.is_empty(), "no reply to {line}");
        reply
    };
    let kind = run(node, "TYPE key");
    let kind = kind.trim_start_matches('+').trim_end();
    let (_, reads, writes) = COMMANDS.iter().find(|(name, ..)| *name == kind).expect("COMMANDS covers every type");
    for line in GENERIC_COMMANDS.iter().chain(*reads) {
        run(node, line);
    }
    // The reads have deleted a hash whose fields had all expired.
    if kind == "hash" && run(node, "EXISTS key") == ":0\r\n" {
        return;
    }
    let (digest, dumped) = (run(node, "DEBUG DIGEST-VALUE key"), dump(node, client, "key"));
    assert!(digest.starts_with('*'), "{digest}");
    assert!(restore(node, client, "again", &dumped).starts_with('+'), "RESTORE rejected the node's own dump");
    let run = |node: &mut Node, line: &str| assert!(!node.call(client, line).is_empty(), "no reply to {line}");
    assert_eq!(node.call(client, "DEBUG DIGEST-VALUE again"), digest);
    for line in writes.iter().chain(reads.iter()) {
        run(node, line);
    }
    for key in ["key", "again"] {
        run(node, &format!("UNLINK {key}"));
    }
    run(node, "FLUSHALL");
}

const GENERIC_COMMANDS: &[&str] = &[
    "OBJECT ENCODING key",
    "MEMORY USAGE key",
    "DEBUG OBJECT key",
    "COPY key other",
    "RENAME other another",
    "SORT key ALPHA LIMIT 0 3",
];

/// For each type: its name, read commands and write commands.
const COMMANDS: &[(&str, &[&str], &[&str])] = &[
    (
        "string",
        &["STRLEN key", "GETRANGE key -3 -1", "BITCOUNT key", "PFCOUNT key"],
        &["APPEND key a", "SETBIT key 9 1", "INCR key", "GETDEL key"],
    ),
    (
        "list",
        &[
            "LLEN key",
            "LRANGE key 0 -1",
            "LRANGE key -3 -2",
            "LINDEX key 1",
            "LINDEX key -1",
            "LPOS key a COUNT 0",
            "LPOS key 1 RANK -1",
        ],
        &[
            "LINSERT key BEFORE 1 x",
            "LPUSH key x",
            "RPUSH key y",
            "LSET key 1 other",
            "LSET key -1 7",
            "LREM key 1 a",
            "LREM key -2 1",
            "LTRIM key 1 -1",
            "LMOVE key key LEFT RIGHT",
            "RPOPLPUSH key key",
            "LPOP key 3",
            "RPOP key 2",
        ],
    ),
    (
        "set",
        &[
            "SCARD key",
            "SMEMBERS key",
            "SISMEMBER key 1",
            "SMISMEMBER key a 1",
            "SRANDMEMBER key -5",
            "SSCAN key 0",
            "SINTER key key",
            "SINTERCARD 1 key",
        ],
        &[
            "SADD key 1 a 70000",
            "SREM key 1 b",
            "SMOVE key moved a",
            "SUNIONSTORE sum key moved",
            "SDIFFSTORE rest key moved",
            "SPOP key",
            "SPOP key 3",
        ],
    ),
    (
        "zset",
        &[
            "ZCARD key",
            "ZRANGE key 0 -1 WITHSCORES",
            "ZREVRANGE key 0 -1",
            "ZRANGEBYSCORE key -inf +inf",
            "ZRANGEBYLEX key - +",
            "ZCOUNT key 1 2",
            "ZLEXCOUNT key [a [c",
            "ZRANK key a",
            "ZREVRANK key b",
            "ZSCORE key a",
            "ZMSCORE key a b",
            "ZSCAN key 0",
            "ZRANDMEMBER key -5 WITHSCORES",
            "GEOPOS key a",
            "GEODIST key a b",
            "ZINTER 1 key WITHSCORES",
        ],
        &[
            "ZADD key 1 x 2 a",
            "ZADD key INCR 1 a",
            "ZINCRBY key 2 b",
            "ZREM key x",
            "ZRANGESTORE part key 0 1",
            "ZUNIONSTORE sum 2 key part",
            "ZPOPMIN key",
            "ZPOPMAX key 2",
            "ZREMRANGEBYRANK key 0 0",
            "ZREMRANGEBYSCORE key 1 1",
            "ZREMRANGEBYLEX key [a [b",
        ],
    ),
    (
        "hash",
        &[
            "HLEN key",
            "HGETALL key",
            "HKEYS key",
            "HVALS key",
            "HGET key a",
            "HMGET key a b",
            "HEXISTS key a",
            "HSTRLEN key a",
            "HSCAN key 0",
            "HRANDFIELD key -5 WITHVALUES",
            "HPTTL key FIELDS 2 a b",
        ],
        &[
            "HSETEX key KEEPTTL FIELDS 1 a 1",
            "HPERSIST key FIELDS 1 a",
            "HSET key a 1 x y",
            "HEXPIRE key 100 FIELDS 2 a x",
            "HSETNX key b 1",
            "HINCRBY key a 1",
            "HINCRBYFLOAT key a 1.5",
            "HGETEX key EX 0 FIELDS 1 x",
            "HDEL key a b x",
        ],
    ),
    (
        "stream",
        &[
            "XLEN key",
            "XRANGE key - +",
            "XREVRANGE key + - COUNT 2",
            "XINFO STREAM key FULL",
            "XINFO STREAM key",
            "XINFO GROUPS key",
            "XINFO CONSUMERS key group",
            "XREAD STREAMS key 0",
            "XPENDING key group",
            "XPENDING key group - + 10",
        ],
        &[
            "XREADGROUP GROUP group a COUNT 1 STREAMS key >",
            "XREADGROUP GROUP group a STREAMS key 0",
            "XADD key * a 1",
            "XDEL key 1-1",
            "XACK key group 1-1",
            "XCLAIM key group b 0 1-1 2-1",
            "XAUTOCLAIM key group c 0 0",
            "XGROUP CREATE key more 0",
            "XGROUP SETID key group 0",
            "XGROUP DELCONSUMER key group a",
            "XTRIM key MAXLEN 2",
            "XSETID key 5000000000000-1",
            "XADD key MAXLEN 1 * b 2",
            "XGROUP DESTROY key group",
        ],
    ),
];

/// Commands that create values of various types and encodings.
const FILL: &[&str] = &[
    "SET key hello",
    "SET key 12345",
    "SET key aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa",
    "RPUSH key a 1 b 200 -5 70000 c",
    "SADD key 1 2 3",
    "SADD key 1 70000",
    "SADD key 1 5000000000",
    "SADD key a b 1",
    "HSET key a 1 b 2 c xyz",
    "HSETEX key EX 100 FIELDS 2 a 1 b 2",
    "ZADD key 1 a 2.5 b 3 c",
    "GEOADD key 13.36 38.11 a 15.08 37.5 b",
    "PFADD key a b c",
];

/// Valid payloads without footers: those dumped by a node, plus hard-coded ones in legacy encodings.
static PAYLOADS: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| {
    let mut node = Node::new(1, 1, Settings::default());
    let client = node.connect(0);
    let mut payloads: Vec<Vec<u8>> = LEGACY.iter().map(|payload| payload.to_vec()).collect();
    let long = "x".repeat(70);
    let elements = (0..300).map(|number| format!(" {number}")).collect::<String>();
    let pairs = (0..200).map(|number| format!(" {number} member{number}")).collect::<String>();
    let large_values = [
        format!("HSET key a {long}"),
        format!("ZADD key 1 {long} 2 a"),
        format!("SADD key a{elements}"),
        format!("RPUSH key{}", elements.repeat(9)),
        format!("HSET key{pairs}"),
        format!("ZADD key{pairs}"),
        format!("XADD key 1-1 a {long}"),
    ];
    let large_values = large_values.iter().map(|line| vec![line.as_str()]);
    let stream = vec![
        "XADD key 1-1 a 1 b 2",
        "XADD key 2-1 a 3 b 4",
        "XADD key 3-1 c 5",
        "XADD key 4-1 a 5 b 6",
        "XDEL key 4-1",
        "XGROUP CREATE key group 0",
        "XREADGROUP GROUP group a COUNT 2 STREAMS key >",
        "XREADGROUP GROUP group b COUNT 1 STREAMS key >",
        "XACK key group 1-1",
    ];
    for lines in FILL.iter().map(|line| vec![*line]).chain(large_values).chain([stream]) {
        for line in lines {
            let reply = node.call(client, line);
            assert!(!reply.starts_with('-'), "{line}: {reply}");
        }
        payloads.push(dump(&mut node, client, "key"));
        node.call(client, "DEL key");
    }
    node.disconnect(client);
    payloads
});

/// Payloads in legacy encodings: length-prefixed collections, ziplists, a zipmap, and a quicklist of ziplists.
const LEGACY: &[&[u8]] = &[
    b"\x01\x03\x01a\x011\x01b",
    b"\x02\x02\x01a\x01b",
    b"\x03\x02\x01a\x011\x01b\x032.0",
    b"\x04\x02\x01a\x011\x01b\x012",
    b"\x09\x0c\x02\x01a\x01\x001\x01b\x01\x002\xff",
    b"\x0a\x13\x13\0\0\0\x0f\0\0\0\x03\0\0\x01a\x03\xf2\x02\x01b\xff",
    b"\x0c\x15\x15\0\0\0\x12\0\0\0\x04\0\0\x01a\x03\xf2\x02\x01b\x03\xf3\xff",
    b"\x0d\x15\x15\0\0\0\x12\0\0\0\x04\0\0\x01a\x03\xf2\x02\x01b\x03\xf3\xff",
    b"\x0e\x01\x13\x13\0\0\0\x0f\0\0\0\x03\0\0\x01a\x03\xf2\x02\x01b\xff",
];

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn valid_payloads_are_usable() {
        for (number, payload) in PAYLOADS.iter().enumerate() {
            let mut node = Node::new(1, 1, Settings { enable_debug_command: 2, ..Settings::default() });
            let client = node.connect(0);
            let reply = restore(&mut node, client, "key", payload);
            assert_eq!(reply, "+OK\r\n", "{number}: {payload:?}");
            exercise_value(&mut node, client);
        }
    }

    proptest! {
        #[test]
        fn mutated_payload_is_rejected_or_usable(bytes in prop::collection::vec(any::<u8>(), 1..16)) {
            restores(&bytes);
        }
    }
}
