//! The fault sweep: runs a short [`scenario`] in a [`setup`], and tries each [`fault`] at each of its [`steps`], in a forked copy of
//! the simulation ([`explorer`]). One such attempt is a *case*. `docs/testing.md` explains how to run it.
//!
//! [`writers`] keep writing to every node that takes part. Each case checks that:
//!
//! - every acknowledged write survives, unless an [`allowance`] covers each of its copies in the [`ledger`];
//! - a node that knows of its replacement acknowledges nothing ([`claims`]);
//! - [`readers`] get stale data only where the guarantees allow it;
//! - the [`searcher`] gets a complete answer or an error;
//! - a shard that can serve does so within a limit, even while the fault lasts ([`outage`]);
//! - the whole cluster recovers within a bound, without an operator ([`recovery`]).
//!
//! The checkers run inside the nodes' threads. They take no simulated time, and hold no lock during a system call.

mod allowance;
mod claims;
mod explorer;
mod fault;
mod key;
mod lag;
mod ledger;
mod machines;
mod operator;
mod outage;
mod readers;
mod recovery;
mod runner;
mod scenario;
mod searcher;
mod setup;
mod steps;
mod verdict;
mod voters;
mod writers;

use super::{hooks, oracle};
use crate::kernel::{self, HostId, Io};
use coreslot::contract::audit::{self, Event};
use explorer::Search;
use scenario::Scenario;
use setup::{Deployment, Setup};

/// Runs scenarios of one shape with the cases that `search` selects, and exits the process. They share the forming of the cluster.
fn simulate(scenarios: Vec<&'static Scenario>, setup: &'static Setup, search: Search) -> ! {
    let name = move |scenario: &Scenario| format!("{}/{}/", scenario.name, setup.name);
    let shape = scenarios[0].shape;
    verdict::install(name(scenarios[0]));
    if !cfg!(debug_assertions) {
        verdict::fail("the simulation needs debug assertions", "use --profile sim");
    }
    // jemalloc's background thread is a real thread, and would call the simulated clock and locks.
    coreslot::base::heap::give_back_in_background(false);
    kernel::fork::limit_life();
    Deployment::install(setup, shape);
    audit::install(on_event);
    log::set_logger(&Logger).expect("the only logger");
    log::set_max_level(log::LevelFilter::Info);
    let seed = xxhash_rust::xxh3::xxh3_64(format!("{shape:?}/{}", setup.name).as_bytes());
    let is_tracing = matches!(search, Search::Replay(_));
    kernel::run(seed, is_tracing, kernel::Taps { after_fsync: |_| {}, on_io }, move || {
        // Fixes the origin of the nodes' monotonic clocks, as in `nodes::simulate`.
        coreslot::cores::clock::monotonic_ns();
        machines::start();
        scenario::prepare();
        let Some(scenario) = scenarios.into_iter().find(|it| is_tracing || explorer::is_copy(&name(it))) else {
            kernel::finish("", true)
        };
        verdict::rename(name(scenario));
        explorer::begin(search);
        (scenario.run)();
        recovery::wait();
        explorer::end();
        recovery::check();
        explorer::finish()
    })
}

fn on_io(host: HostId, io: Io<'_>) {
    let Some(node) = setup::node_of(host) else { return };
    oracle::check_packets(host, io);
    if let Some(step) = steps::recognize(node, io) {
        writers::hurry();
        explorer::visit(&step);
    }
    let was_replica = claims::role(node).is_replica;
    claims::observe(node, io);
    if was_replica && !claims::role(node).is_replica {
        ledger::lock().announce(node);
    } else if matches!(io, Io::Send(_, bytes) if bytes.trim_ascii_start().starts_with(b"+FULLRESYNC")) {
        ledger::lock().serve(node);
    }
    // On every other machine, an fsync of the AOF outlasts several round trips and a save of `nodes.conf`.
    if node % 2 == 1 && matches!(io, Io::Sync(inode) if steps::is_log(node, inode)) {
        kernel::sleep(setup::SLOW_FSYNC);
    }
}

fn on_event(event: Event<'_>) {
    let Some(node) = setup::node_of(kernel::with(|kernel| kernel.host())) else { return };
    if matches!(event, Event::Promoted | Event::Claimed(_)) {
        claims::forget_rivals(node);
    }
    ledger::lock().observe(node, event);
}

struct Logger;

impl log::Log for Logger {
    fn enabled(&self, metadata: &log::Metadata<'_>) -> bool {
        metadata.target().starts_with("coreslot")
    }

    fn log(&self, record: &log::Record<'_>) {
        if self.enabled(record.metadata()) {
            // Formatting can read a clock, so it must not depend on whether the run is traced.
            let text = record.args().to_string();
            trace!("{text}");
            let Some(node) = setup::node_of(kernel::with(|kernel| kernel.host())) else { return };
            if text.starts_with("Failover election won") {
                ledger::lock().win(node);
            } else if text.starts_with("Ready to accept connections") {
                ledger::lock().start(node);
            }
            if hooks::DAMAGE.iter().any(|sign| text.contains(sign)) {
                verdict::fail("a node logs damage", &text);
            }
        }
    }

    fn flush(&self) {}
}
