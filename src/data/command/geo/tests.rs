//! Tests the geo commands against a recorded session with redis-server.

use super::HANDLERS;
use crate::recorded::replay;
use crate::testing::Bench;
use crate::{generic, string, zset};

fn bench() -> Bench {
    Bench::new(&[HANDLERS, generic::HANDLERS, string::HANDLERS, zset::HANDLERS])
}

#[test]
fn matches_redis_recording() {
    replay(&mut bench(), include_str!("recorded.txt"));
}

#[test]
fn skiplist_matches_redis_recording() {
    let mut bench = bench();
    bench.settings.encodings.zset_entries = 0;
    replay(&mut bench, include_str!("recorded.txt"));
}
