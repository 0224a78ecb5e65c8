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
