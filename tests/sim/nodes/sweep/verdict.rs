//! The name of the case that this process runs, and the lines with which it reports to the runner. Tabs separate their fields.

use crate::kernel::{self, SECOND};
use std::sync::Mutex;

/// Followed by the case and a hash of all scheduling decisions.
pub const PASSED: &str = "PASSED";
/// Followed by the case, the kind of failure and the details.
pub const FAILED: &str = "FAILED";
/// Followed by the text of `guarantees.md` that has allowed a loss.
pub const ALLOWED: &str = "ALLOWED";
/// Followed by a scenario and setup, and the number of their single faults, sampled or not.
pub const COUNTED: &str = "COUNTED";
/// Followed by a case that was not run, and its key.
pub const LISTED: &str = "LISTED";

/// `scenario/setup/`, and then the injections, joined by `+`.
static CASE: Mutex<String> = Mutex::new(String::new());

/// Names the case, and reports any panic as its failure.
pub fn install(name: String) {
    rename(name);
    std::panic::set_hook(Box::new(|panic| {
        let at = kernel::location();
        kernel::backtrace().inspect(|backtrace| kernel::print(backtrace));
        let place = panic.location().map(ToString::to_string).unwrap_or_default();
        fail(&format!("panic at {place}"), &format!("{at} {}", panic.payload_as_str().unwrap_or_default()))
    }));
}

pub fn case() -> String {
    CASE.lock().unwrap().clone()
}

pub fn rename(name: String) {
    *CASE.lock().unwrap() = name;
}

pub fn has_fault() -> bool {
    !case().ends_with('/')
}

/// Formats a time as the trace does.
pub fn seconds(time: u64) -> String {
    format!("{:.3}", time as f64 / SECOND as f64)
}

pub fn failure(case: &str, kind: &str, details: &str) -> String {
    format!("\n{FAILED}\t{case}\t{kind}\t{}", details.replace(['\n', '\t'], " "))
}

pub fn fail(kind: &str, details: &str) -> ! {
    kernel::finish(&failure(&case(), kind, details), false)
}

pub fn pass() -> ! {
    kernel::finish(&format!("\n{PASSED}\t{}\t{}", case(), kernel::with(|kernel| kernel.fingerprint())), true)
}
