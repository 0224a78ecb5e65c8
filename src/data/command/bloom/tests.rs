//! Tests the Bloom filter commands against a recorded session with Redis. Also tests their replication and memory limits.

use super::HANDLERS;
use crate::testing::{Bench, run, words};
use crate::{generic, string};
use coreslot_contract::settings::BloomSettings;
use coreslot_resp::Proto;

fn bench() -> Bench {
    Bench::new(&[HANDLERS, generic::HANDLERS, string::HANDLERS])
}

/// Runs `line` on the primary, and checks that the replicated commands have the same effect on the replica.
fn run_replicated(primary: &mut Bench, replica: &mut Bench, line: &str) -> Vec<u8> {
    replica.proto = primary.proto;
    let reply = run(primary, line);
    if primary.effects.changed > 0 && primary.effects.rewritten.is_empty() {
        run(replica, line);
    }
    for command in primary.effects.rewritten.iter() {
        assert_ne!(replica.run_args(&command)[0], b'-', "{line}");
    }
    let dump = format!("DUMP {}", line.split(' ').nth(1).unwrap());
    assert_eq!(run(primary, &dump), run(replica, &dump), "{line}");
    reply
}

fn replica_with_other_settings() -> Bench {
    let mut replica = bench();
    replica.now = 0;
    replica.settings.bloom = BloomSettings { error_rate: 0.2, capacity: 1, expansion: 0, usable_memory: 1 };
    replica.settings.maxmemory = 1;
    replica
}

#[test]
fn matches_redis_recording_and_replicates() {
    let (mut primary, mut replica) = (bench(), replica_with_other_settings());
    for block in include_str!("recorded.txt").split("\n> ").skip(1) {
        let Some((line, expected)) = block.split_once("\n< ") else {
            assert_eq!(block, "HELLO 3");
            primary.proto = Proto::Resp3;
            continue;
        };
        let (mut reply, mut expected) = (run_replicated(&mut primary, &mut replica, line), words(expected).remove(0));
        if line.starts_with("DUMP") {
            // Ignore the end of the payload, because the RDB version and the checksum differ from the recording.
            reply.truncate(reply.len() - 12);
            expected.truncate(expected.len() - 12);
        }
        assert_eq!(reply.escape_ascii().to_string(), expected.escape_ascii().to_string(), "{line}");
    }
}

#[test]
fn filter_cannot_outgrow_memory() {
    for (maxmemory, usable_memory) in [(10_000, 0), (0, 10_000)] {
        let (mut primary, mut replica) = (bench(), replica_with_other_settings());
        (primary.settings.maxmemory, primary.settings.bloom.usable_memory) = (maxmemory, usable_memory);
        let mut send = |line: &str| run_replicated(&mut primary, &mut replica, line);
        assert_eq!(send("BF.RESERVE k 0.01 1000000"), b"-ERR Insufficient memory to create filter\r\n");
        assert_eq!(send("BF.RESERVE k 0.01 1 EXPANSION 32768"), b"+OK\r\n");
        assert_eq!(send("BF.MADD k a b a"), b"*3\r\n:1\r\n-ERR problem inserting into filter\r\n:0\r\n");
        assert_eq!(send("BF.ADD k b"), b"-ERR problem inserting into filter\r\n");
    }
}
