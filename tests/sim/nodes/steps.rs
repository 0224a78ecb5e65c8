//! Lets faults, operations and clients strike between two *steps* of a protocol, however short that window is. A step is a log
//! message, or an event such as a snapshot's cut, on any node.

use crate::chance::Chance;
use crate::kernel::{self, MS};
use std::sync::Mutex;
use std::thread::{self, Thread};
use std::time::Duration;

struct Sleeper {
    thread: Thread,
    /// How many major steps it still waits for, and then how many of any kind.
    left: [u64; 2],
}

static SLEEPERS: Mutex<Vec<Sleeper>> = Mutex::new(Vec::new());

/// Counts a step. The major ones are cuts, loads, promotions and the stages of a handover.
pub fn count(is_major: bool) {
    let is_due = |Sleeper { left: [major, any], .. }: &mut Sleeper| {
        if *major == 0 {
            *any -= 1
        } else {
            *major -= u64::from(is_major)
        }
        *major + *any == 0
    };
    let woken: Vec<_> = SLEEPERS.lock().unwrap().extract_if(.., is_due).collect();
    woken.iter().for_each(|sleeper| sleeper.thread.unpark());
}

/// Sleeps for a few steps, or until the timeout.
pub fn skip(timeout: u64, chance: &mut Chance) {
    let left = if chance.once_in(3) {
        [0, chance.within(1..=12)]
    } else {
        [chance.pick(&[1, 1, 2, 2, 3, 3, 4]), chance.pick(&[0, 0, 1, 2, 3])]
    };
    SLEEPERS.lock().unwrap().push(Sleeper { thread: thread::current(), left });
    thread::park_timeout(Duration::from_nanos(timeout));
    SLEEPERS.lock().unwrap().retain(|sleeper| sleeper.thread.id() != thread::current().id());
    let longest = chance.pick(&[0, 0, MS / 2, 5 * MS]);
    kernel::sleep(chance.below(longest));
}
