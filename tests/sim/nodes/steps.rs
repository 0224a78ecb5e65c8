//! Lets faults, operations and clients strike between two *steps* of a protocol, however short that window is. A step is a log
//! message, or an event such as a snapshot's cut, on any node.

use crate::chance::Chance;
use crate::kernel::MS;
use std::sync::Mutex;
use std::thread::{self, Thread};
use std::time::Duration;

const TIMEOUT: u64 = 150 * MS;

/// The sleeping threads, each with the number of steps that it still waits for.
static WAITING: Mutex<Vec<(u64, Thread)>> = Mutex::new(Vec::new());

pub fn count() {
    let is_due = |(left, _): &mut (u64, Thread)| {
        *left -= 1;
        *left == 0
    };
    let woken: Vec<_> = WAITING.lock().unwrap().extract_if(.., is_due).collect();
    woken.iter().for_each(|(_, thread)| thread.unpark());
}

/// Sleeps for a few steps.
pub fn skip(chance: &mut Chance) {
    let (me, most) = (thread::current(), chance.pick(&[4, 10, 20]));
    WAITING.lock().unwrap().push((chance.within(1..=most), me.clone()));
    thread::park_timeout(Duration::from_nanos(TIMEOUT));
    WAITING.lock().unwrap().retain(|(_, other)| other.id() != me.id());
}
