//! Logs the progress of a long operation, and the time left.

use coreslot_cores::clock;

const INTERVAL_MS: u64 = 5000;

/// When an operation started and when its progress was last logged, in monotonic milliseconds.
pub struct ProgressLog {
    began: u64,
    logged: u64,
}

impl ProgressLog {
    /// Starts timing an operation.
    pub fn start() -> ProgressLog {
        let began = clock::monotonic_ns() / 1_000_000;
        ProgressLog { began, logged: began }
    }

    /// Logs a line every few seconds. A `total` of 0 means that the total is unknown.
    pub fn report(&mut self, operation: &str, done: u64, total: u64, unit: &str) {
        if let Some(line) = self.line(done, total, unit, clock::monotonic_ns() / 1_000_000) {
            log::info!("{operation}: {line}");
        }
    }

    fn line(&mut self, done: u64, total: u64, unit: &str, now: u64) -> Option<String> {
        self.logged = Some(now).filter(|now| *now >= self.logged + INTERVAL_MS)?;
        let seconds = (now - self.began) / 1000;
        if done == 0 || total < done {
            return Some(format!("{done} {unit} in {seconds} s"));
        }
        let left = seconds as f64 * (total - done) as f64 / done as f64;
        Some(format!("{done} of {total} {unit} ({}%), about {left:.0} s left", done * 100 / total))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_left_follows_the_rate_so_far() {
        let mut log = ProgressLog { began: 1000, logged: 1000 };
        assert_eq!(log.line(20, 100, "keys", 5999), None);
        assert_eq!(log.line(25, 100, "keys", 6000).unwrap(), "25 of 100 keys (25%), about 15 s left");
        assert_eq!(log.line(26, 100, "keys", 7000), None);
        assert_eq!(log.line(50, 0, "keys", 11_000).unwrap(), "50 keys in 10 s");
    }
}
