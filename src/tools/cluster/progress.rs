//! Progress output, and waiting for a cluster to converge.

use super::Result;
use crate::base::escape;
use std::io::Write;
use std::time::{Duration, Instant};

/// How long a step may go without progress.
pub const STEP_TIMEOUT: Duration = Duration::from_secs(120);
pub const POLL_INTERVAL: Duration = Duration::from_millis(50);
const REPORT_INTERVAL: Duration = Duration::from_secs(3);

/// Prints a line. A closed pipe must not interrupt a half-finished operation.
pub fn print(line: impl AsRef<str>) {
    let _ = writeln!(std::io::stdout(), "{}", escape::line(line.as_ref()));
}

/// Prints a status every few seconds.
pub struct Progress(Instant);

impl Progress {
    pub fn start() -> Progress {
        Progress(Instant::now())
    }

    pub fn report(&mut self, status: &str) {
        if self.0.elapsed() >= REPORT_INTERVAL {
            self.0 = Instant::now();
            print(format!("  {status}"));
        }
    }
}

/// Polls until `obstacle` returns `None`. The timeout restarts whenever its text changes.
pub fn wait_while(mut obstacle: impl FnMut() -> Result<Option<String>>) -> Result {
    let (mut progress, mut since, mut previous) = (Progress::start(), Instant::now(), String::new());
    while let Some(status) = obstacle()? {
        progress.report(&status);
        if status != previous {
            (since, previous) = (Instant::now(), status);
        } else if since.elapsed() > STEP_TIMEOUT {
            return Err(format!("no progress for {} s: {status}", STEP_TIMEOUT.as_secs()));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

pub fn wait_until(goal: &str, mut condition: impl FnMut() -> Result<bool>) -> Result {
    wait_while(|| Ok((!condition()?).then(|| format!("waiting until {goal}"))))
}
