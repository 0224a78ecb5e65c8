//! The hyperloglog commands against a recording of redis-server.

use super::HANDLERS;
use crate::data::command::recorded::replay;
use crate::data::command::testing::{Bench, run};
use crate::data::command::{generic, list, string};

#[test]
fn commands_answer_announce_and_replicate_as_recorded_from_redis() {
    let mut bench = Bench::new(&[HANDLERS, generic::HANDLERS, list::HANDLERS, string::HANDLERS]);
    replay(&mut bench, include_str!("recorded.txt"));
}

#[test]
fn pfadd_that_changes_nothing_marks_its_key_as_used() {
    let mut bench = Bench::new(&[HANDLERS, generic::HANDLERS]);
    run(&mut bench, "PFADD counted one");
    run(&mut bench, "PFDEBUG TODENSE counted");
    bench.now += 60_000;
    assert_eq!(run(&mut bench, "OBJECT IDLETIME counted"), b":60\r\n");
    assert_eq!(run(&mut bench, "PFADD counted one"), b":0\r\n");
    assert_eq!(run(&mut bench, "OBJECT IDLETIME counted"), b":0\r\n");
}

/// Replicas hear nothing of a command that fails.
#[test]
fn pfadd_that_fails_at_a_later_element_adds_none() {
    let mut bench = Bench::new(&[HANDLERS, string::HANDLERS]);
    run(&mut bench, "PFADD damaged");
    // The damage shows when the value outgrows 3000 bytes, and is to become dense.
    run(&mut bench, "SETRANGE damaged 2990 x");
    let before = run(&mut bench, "GET damaged");
    assert_eq!(run(&mut bench, "PFADD damaged a b c d e f"), b"-INVALIDOBJ Corrupted HLL object detected\r\n");
    assert_eq!(run(&mut bench, "GET damaged"), before);
    assert_eq!(run(&mut bench, "PFADD damaged a"), b":1\r\n");
}
