//! Lets faults, operations and clients strike between two *steps* of a protocol, however short that window is. A step is a log
//! message, or an event such as a snapshot's cut, on any node.

use crate::chance::Chance;
use crate::kernel::{self, MS};
use std::sync::Mutex;
use std::thread::{self, Thread};
use std::time::Duration;

/// The kinds of steps. Each includes the later ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    Any,
    /// A cut, a load or a promotion.
    Major,
    /// The end of an export or an import, or a claim.
    Handover,
}

/// The sleeping threads, each with the steps that it still waits for, last first.
static SLEEPERS: Mutex<Vec<(Vec<Step>, Thread)>> = Mutex::new(Vec::new());

pub fn count(step: Step) {
    let is_due = |(left, _): &mut (Vec<Step>, Thread)| left.pop_if(|next| *next <= step).is_some() && left.is_empty();
    let woken: Vec<_> = SLEEPERS.lock().unwrap().extract_if(.., is_due).collect();
    woken.iter().for_each(|(_, thread)| thread.unpark());
}

fn sleep(steps: Vec<Step>, timeout: u64) {
    SLEEPERS.lock().unwrap().push((steps, thread::current()));
    thread::park_timeout(Duration::from_nanos(timeout));
    SLEEPERS.lock().unwrap().retain(|(_, other)| other.id() != thread::current().id());
}

pub fn await_handover(steps: u64) {
    sleep(vec![Step::Handover; steps as usize], 500 * MS);
}

/// Sleeps for a few steps, or until the timeout.
pub fn skip(timeout: u64, chance: &mut Chance) {
    let major = chance.pick(&[0, 0, 0, 1, 1, 2, 2, 3, 3, 4]);
    let any = if major == 0 { chance.within(1..=12) as usize } else { chance.pick(&[0, 0, 1, 2, 3]) };
    sleep([vec![Step::Any; any], vec![Step::Major; major]].concat(), timeout);
    let longest = chance.pick(&[0, 0, MS / 2, 5 * MS]);
    kernel::sleep(chance.below(longest));
}
