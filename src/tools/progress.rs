//! Progress output, and waiting for a cluster to converge.

use super::Result;
use crate::base::escape;
use crate::base::lock::lock;
use std::io::Write;
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

/// A step of an operation fails if it makes no progress for this long.
pub const STEP_TIMEOUT: Duration = Duration::from_secs(120);
pub const POLL_INTERVAL: Duration = Duration::from_millis(50);
const REPORT_INTERVAL: Duration = Duration::from_secs(3);

/// The maximum number of files or nodes processed concurrently.
const THREADS: usize = 16;

static USES_STDERR: OnceLock<()> = OnceLock::new();

/// Prints a line. Ignores write errors, because a closed pipe must not interrupt a half-finished operation.
pub fn print(line: impl AsRef<str>) {
    let _ = writeln!(std::io::stdout(), "{}", escape::line(line.as_ref()));
}

/// Prints a status every few seconds.
pub struct Progress(Instant);

impl Progress {
    pub fn start() -> Progress {
        Progress(Instant::now())
    }

    /// Sends all later reports of this process to standard error, for a tool whose standard output is read by programs.
    pub fn redirect_to_stderr() {
        _ = USES_STDERR.set(());
    }

    pub fn report(&mut self, status: &str) {
        if self.0.elapsed() >= REPORT_INTERVAL {
            self.0 = Instant::now();
            match USES_STDERR.get() {
                Some(()) => _ = writeln!(std::io::stderr(), "  {}", escape::line(status)),
                None => print(format!("  {status}")),
            }
        }
    }
}

/// Polls `pending` until it returns `None`. Until then, it returns a status message. Fails if that message stays the same, or
/// alternates among a few, for `STEP_TIMEOUT`.
pub fn wait_while(pending: impl FnMut() -> Result<Option<String>>) -> Result {
    wait_at_most(STEP_TIMEOUT, pending)
}

/// Like [`wait_while`], with another timeout.
pub fn wait_at_most(timeout: Duration, mut pending: impl FnMut() -> Result<Option<String>>) -> Result {
    const REMEMBERED: usize = 8;
    let (mut progress, mut since, mut recent) = (Progress::start(), Instant::now(), Vec::new());
    while let Some(status) = pending()? {
        progress.report(&status);
        if !recent.contains(&status) {
            since = Instant::now();
            recent.insert(0, status);
            recent.truncate(REMEMBERED);
        } else if since.elapsed() > timeout {
            return Err(format!("no progress for {} s: {status}", timeout.as_secs()));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

pub fn wait_until(goal: &str, mut condition: impl FnMut() -> Result<bool>) -> Result {
    wait_while(|| Ok((!condition()?).then(|| format!("waiting until {goal}"))))
}

/// Formats a number of bytes.
pub fn size(bytes: u64) -> String {
    match bytes {
        ..0x10_0000 => format!("{} KiB", bytes.div_ceil(1024)),
        0x10_0000..0x4000_0000 => format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20)),
        _ => format!("{:.2} GiB", bytes as f64 / f64::from(1 << 30)),
    }
}

/// Formats Unix seconds.
pub fn time(seconds: u64) -> String {
    jiff::Timestamp::from_second(seconds as i64).map_or_else(|_| seconds.to_string(), |time| time.to_string())
}

pub fn unix_ms() -> u64 {
    jiff::Timestamp::now().as_millisecond() as u64
}

/// Maps `items` on several threads, and returns the results in input order. No item is started after a failure.
pub fn in_parallel<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> Result<R> + Sync) -> Result<Vec<R>> {
    let mut results = Vec::from_iter(items.iter().map(|_| None));
    let queue = Mutex::new(Some(items.iter().zip(&mut results)));
    let run = || {
        for (item, result) in std::iter::from_fn(|| lock(&queue).as_mut()?.next()) {
            if result.insert(work(item)).is_err() {
                *lock(&queue) = None;
            }
        }
    };
    std::thread::scope(|scope| (0..THREADS.min(items.len())).for_each(|_| _ = scope.spawn(run)));
    results.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alternating_statuses_are_not_progress() {
        let mut statuses = ["up", "down"].into_iter().cycle().take(20).map(String::from);
        assert_eq!(wait_at_most(Duration::ZERO, || Ok(statuses.next())), Err("no progress for 0 s: up".into()));
    }
}
