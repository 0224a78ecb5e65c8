//! Runs whole nodes on the simulated [`kernel`](crate::kernel), with clients, an operator and faults. Each node runs production
//! code, starting at `boot::start`. `docs/testing.md` describes what is checked, and how to run the simulation.
//!
//! A simulation derives a [`plan`] (a topology and settings) from its seed, starts a [`fleet`] of nodes, and runs several
//! [`round`]s. Here, a *round* is a few seconds of client traffic, faults and operator commands. Each round ends with a
//! [`checkpoint`], which checks the invariants. Throughout, the [`oracle`] compares all copies of the data.

/// Adds a line to the trace.
macro_rules! trace {
    ($($text:tt)*) => { $crate::kernel::trace(format_args!($($text)*)) };
}

mod checkpoint;
mod client;
mod coverage;
mod events;
mod faults;
mod fleet;
mod focus;
mod history;
mod hooks;
mod loss;
mod operator;
mod oracle;
mod overload;
mod plan;
mod resharding;
mod round;
mod runner;
mod steps;
mod sweep;
mod workload;

// The command generator is shared with the differential tests. The simulator uses only part of it, hence `allow(dead_code)`.
#[allow(dead_code)]
#[path = "../../server/compatibility/generated/grammar.rs"]
mod grammar;
#[allow(dead_code)]
#[path = "../../server/compatibility/generated/samples.rs"]
mod samples;
#[allow(dead_code)]
#[path = "../../server/compatibility/generated/value.rs"]
mod value;

use crate::chance::Chance;
use crate::kernel;
use checkpoint::Checkpoints;
use fleet::Fleet;
use plan::Plan;
use round::Round;
use std::sync::Arc;

/// Simulates one seed, and exits the process.
fn simulate(seed: u64, is_tracing: bool) -> ! {
    let mut chance = Chance::new(seed);
    let plan = Plan::choose(focus::Focus::of_seed(seed), &mut chance);
    hooks::install(&plan);
    let taps = kernel::Taps { after_fsync: oracle::check_disk, on_io: oracle::check_packets };
    kernel::run(chance.below(u64::MAX), is_tracing, taps, move || {
        // Each simulated process has a monotonic clock that starts near zero. `monotonic_ns` subtracts the reading of its first
        // call, which is stored in a static that all simulated nodes share. Make that call here, while the reading is near zero,
        // so that on each node `monotonic_ns` counts from the node's own start, as in production.
        coreslot::cores::clock::monotonic_ns();
        trace!("{plan}");
        let fleet = Arc::new(Fleet::start(plan, &mut chance));
        let mut checkpoints = Checkpoints::default();
        let mut layout = checkpoint::converge(&fleet);
        for number in 0..fleet.plan.rounds {
            workload::records::populate(&fleet, &layout, &mut chance).expect("idle nodes answer");
            if fleet.plan.has_indexes {
                workload::search::populate(&fleet, &layout, &mut chance).expect("idle nodes answer");
            }
            let round = Arc::new(Round::choose(number, fleet.clone(), layout, &mut chance));
            hooks::begin_round(&round);
            let clients = workload::start(&round, &mut chance);
            let operator = operator::start(&round, &mut chance);
            let mut faults = faults::Injector::new(&round, chance.split());
            faults.run();
            operator.join().expect("a panic exits the process");
            faults.heal();
            round.finish(clients);
            layout = checkpoints.check(&round, &mut chance);
        }
        hooks::succeed()
    })
}
