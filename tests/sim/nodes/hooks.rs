//! The process-wide facilities of a simulation: the *thresholds* (production limits that are shrunk so that rare code paths run
//! often), the events for the oracle, the logger, and the result line that the parent process reads (`runner.rs`).

use super::coverage::{self, Goal};
use super::operator::Operation;
use super::oracle;
use super::plan::Plan;
use super::round::Round;
use super::steps::{self, Step};
use super::workload::records;
use crate::kernel;
use coreslot::base::simulation::{self, Hooks, RarePath};
use coreslot::contract::audit::{self, Event, Occasion};
use coreslot::cores::log_barrier;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Prefixes of the result line.
pub const PASSED: &str = "PASSED";
pub const FAILED: &str = "FAILED";

static THRESHOLDS: OnceLock<Vec<u64>> = OnceLock::new();
static SNAPSHOT_STEP_TIME: AtomicU64 = AtomicU64::new(0);
static MAY_FLUSH: AtomicBool = AtomicBool::new(false);
static IS_CALM: AtomicBool = AtomicBool::new(true);

/// Log messages that show damaged data. A node may recover by a full sync, which would hide the cause.
pub const DAMAGE: [&str; 5] = ["CRITICAL", "rotocol error", "checksum", "diverged", "unexpected message"];
/// Log messages that show a timeout, which only a fault can explain.
const TIMEOUTS: [&str; 5] =
    ["has delayed its part", "timedout", "does not answer in time", "has stalled", "MASTER timeout"];

/// Sets what the nodes may do in this round.
pub fn begin_round(round: &Round) {
    IS_CALM.store(round.faults.is_empty(), Ordering::Relaxed);
    MAY_FLUSH.store(round.flushes || round.has_operation(Operation::FlushDatabase), Ordering::Relaxed);
    oracle::begin_round(round.copies_of_imports());
    let fleet = &round.fleet;
    let watched = fleet.nodes().filter(|_| round.keeps_all_writes());
    oracle::watch_writers(watched.map(|node| (fleet.host(node), node % fleet.plan.shards)).collect());
}

fn on_event(event: Event<'_>) {
    let host = kernel::with(|kernel| kernel.host());
    let (is_cut, is_step) = (matches!(event, Event::Data(Occasion::Cut(_), _)), matches!(event, Event::Serialized));
    let step = match event {
        Event::Data(Occasion::Cut(_) | Occasion::Loaded, _) | Event::Promoted => Some(Step::Major),
        Event::Exported(_) | Event::Imported(_) | Event::Claimed(_) => Some(Step::Handover),
        _ => None,
    };
    oracle::handle(host, event);
    step.into_iter().for_each(steps::count);
    if is_cut {
        records::react(host);
    } else if is_step {
        kernel::sleep(SNAPSHOT_STEP_TIME.load(Ordering::Relaxed));
    }
}

struct Logger;

impl log::Log for Logger {
    fn enabled(&self, metadata: &log::Metadata<'_>) -> bool {
        metadata.target().starts_with("coreslot")
    }

    fn log(&self, record: &log::Record<'_>) {
        if self.enabled(record.metadata()) {
            // Format the text even if tracing is off. Formatting can read a clock, which takes simulated time, and traced and
            // untraced runs must be identical.
            let text = record.args().to_string();
            trace!("{text}");
            let timeouts = TIMEOUTS.iter().filter(|_| IS_CALM.load(Ordering::Relaxed));
            // A flush on the target aborts an import, and the changes that are already on their way then find no keys.
            let is_expected = text.contains("from a slot migration") && MAY_FLUSH.load(Ordering::Relaxed);
            assert!(
                is_expected || !DAMAGE.iter().chain(timeouts).any(|sign| text.contains(sign)),
                "the node logs: {text}"
            );
            if record.level() <= log::Level::Info {
                log_barrier::request();
            }
            steps::count(Step::Any);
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
    coreslot::base::heap::Relocator::simulate();
    THRESHOLDS.get_or_init(|| plan.thresholds.clone());
    simulation::install(Hooks {
        threshold: |threshold| THRESHOLDS.get().expect("set above")[threshold as usize],
        reached: |path| {
            if matches!(path, RarePath::ScriptSuspended | RarePath::TransactionSuspended) {
                kernel::made_progress();
            }
            if coverage::count(Goal::Path(path as usize)) {
                trace!("first {path:?}");
            }
        },
    });
    simulation::Conversion::install(|it, is_in_snapshot| {
        _ = coverage::count(Goal::Conversion(it as usize, is_in_snapshot))
    });
    simulation::SearchPath::install(|path| _ = coverage::count(Goal::Search(path as usize)));
    SNAPSHOT_STEP_TIME.store(plan.snapshot_step_time, Ordering::Relaxed);
    audit::install(on_event);
    log::set_logger(&Logger).expect("the only logger");
    log::set_max_level(log::LevelFilter::Info);
    // Report any panic as a failure of this seed. That covers both node crashes and failed checks.
    std::panic::set_hook(Box::new(|panic| {
        let (at, backtrace) = (kernel::location(), kernel::backtrace());
        kernel::finish(&format!("{FAILED} {at} {panic}\n{}", backtrace.unwrap_or_default()), false)
    }));
}

/// Prints the fingerprint (a hash of all scheduling decisions), the simulated time and the count of each goal, and exits the
/// process.
pub fn succeed() -> ! {
    let counts: Vec<_> = coverage::counts().iter().map(u64::to_string).collect();
    let fingerprint = kernel::with(|kernel| kernel.fingerprint());
    kernel::finish(&format!("{PASSED} {fingerprint} {} {}", kernel::now(), counts.join(" ")), true)
}
