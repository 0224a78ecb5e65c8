//! Tests the HyperLogLog commands against a recorded session with redis-server.

use super::HANDLERS;
use crate::recorded::replay;
use crate::testing::{Bench, run};
use crate::{generic, list, string};

#[test]
fn matches_redis_recording() {
    let mut bench = Bench::new(&[HANDLERS, generic::HANDLERS, list::HANDLERS, string::HANDLERS]);
    replay(&mut bench, include_str!("recorded.txt"));
}

#[test]
fn noop_pfadd_touches_key() {
    let mut bench = Bench::new(&[HANDLERS, generic::HANDLERS]);
    run(&mut bench, "PFADD counted one");
    run(&mut bench, "PFDEBUG TODENSE counted");
    bench.now += 60_000;
    assert_eq!(run(&mut bench, "OBJECT IDLETIME counted"), b":60\r\n");
    assert_eq!(run(&mut bench, "PFADD counted one"), b":0\r\n");
    assert_eq!(run(&mut bench, "OBJECT IDLETIME counted"), b":0\r\n");
}

/// A failed command is not replicated, so it must not change the value.
#[test]
fn failed_pfadd_changes_nothing() {
    let mut bench = Bench::new(&[HANDLERS, string::HANDLERS]);
    run(&mut bench, "PFADD damaged");
    // The corruption is detected when the value exceeds 3000 bytes and is converted to the dense encoding.
    run(&mut bench, "SETRANGE damaged 2990 x");
    let before = run(&mut bench, "GET damaged");
    assert_eq!(run(&mut bench, "PFADD damaged a b c d e f"), b"-INVALIDOBJ Corrupted HLL object detected\r\n");
    assert_eq!(run(&mut bench, "GET damaged"), before);
    assert_eq!(run(&mut bench, "PFADD damaged a"), b":1\r\n");
}
