//! The process-wide facilities of a simulation: the *thresholds* (production limits that are shrunk so that rare code paths run
//! often), the counters of those rare paths, the logger, and the result line that the parent process reads (`runner.rs`).

use super::plan::Plan;
use crate::kernel;
use coreslot::base::simulation::{self, Hooks, RarePath};
use coreslot::cores::log_barrier;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// Prefixes of the result line.
pub const PASSED: &str = "PASSED";
pub const FAILED: &str = "FAILED";

static THRESHOLDS: OnceLock<Vec<u64>> = OnceLock::new();
static REACHED: [AtomicU64; RarePath::ALL.len()] = [const { AtomicU64::new(0) }; RarePath::ALL.len()];

struct Logger;

impl log::Log for Logger {
    fn enabled(&self, metadata: &log::Metadata<'_>) -> bool {
        metadata.target().starts_with("coreslot")
    }

    fn log(&self, record: &log::Record<'_>) {
        if self.enabled(record.metadata()) {
            // Format the text even if tracing is off. Formatting can read a clock, which takes simulated time, and traced and
            // untraced runs must be identical.
            trace!("{}", record.args().to_string());
            if record.level() <= log::Level::Info {
                log_barrier::request();
            }
        }
    }

    fn flush(&self) {}
}

pub fn install(plan: &Plan) {
    if !cfg!(debug_assertions) {
        kernel::finish(&format!("{FAILED} the simulation needs debug assertions: use --profile sim"), false);
    }
    // Disable jemalloc's background thread. It is a real thread, and would call the simulated clock and locks.
    coreslot::base::heap::give_back_in_background(false);
    THRESHOLDS.get_or_init(|| plan.thresholds.clone());
    simulation::install(Hooks {
        threshold: |threshold| THRESHOLDS.get().expect("set above")[threshold as usize],
        reached: |path| {
            if matches!(path, RarePath::ScriptSuspended | RarePath::TransactionSuspended) {
                kernel::made_progress();
            }
            if REACHED[path as usize].fetch_add(1, Ordering::Relaxed) == 0 {
                trace!("first {path:?}");
            }
        },
    });
    log::set_logger(&Logger).expect("the only logger");
    log::set_max_level(log::LevelFilter::Info);
    // Report any panic as a failure of this seed. That covers both node crashes and failed checks.
    std::panic::set_hook(Box::new(|panic| {
        let (at, backtrace) = (kernel::location(), kernel::backtrace());
        kernel::finish(&format!("{FAILED} {at} {panic}\n{}", backtrace.unwrap_or_default()), false)
    }));
}

/// Prints the fingerprint (a hash of all scheduling decisions), the simulated time and the count of each rare path, and exits the
/// process.
pub fn succeed() -> ! {
    let counts: Vec<_> = REACHED.iter().map(|count| count.load(Ordering::Relaxed).to_string()).collect();
    let fingerprint = kernel::with(|kernel| kernel.fingerprint());
    kernel::finish(&format!("{PASSED} {fingerprint} {} {}", kernel::now(), counts.join(" ")), true)
}
