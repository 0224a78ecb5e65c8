//! Tracks what an AOF's timestamps prove about the time of its commands.

use crate::tools::Result;
use crate::tools::progress::time;

/// All times are in Unix seconds.
#[derive(Default)]
pub struct Clock {
    /// The last second to replay.
    until: Option<u64>,
    /// When the AOF's snapshot was taken.
    created: Option<u64>,
    /// The last timestamp that is not after `until`, and the first one that is.
    last: Option<u64>,
    next: Option<u64>,
    /// Whether `last` applies to the next command.
    is_running: bool,
    /// Whether there are commands since `last`, and whether the time of some of them is unknown.
    has_commands: bool,
    has_untimed: bool,
}

impl Clock {
    pub fn new(until: Option<u64>) -> Clock {
        Clock { until, ..Clock::default() }
    }

    pub fn on_snapshot(&mut self, created: u64) -> Result {
        self.created = Some(created);
        if self.until.is_some_and(|until| created > until) { Err(too_late(created)) } else { Ok(()) }
    }

    /// Takes a timestamp, or `None` if the last one no longer applies.
    pub fn set(&mut self, now: Option<u64>) {
        match now {
            None => self.is_running = false,
            Some(_) if self.until.is_some() && now > self.until => self.next = now,
            Some(_) => (self.last, self.is_running, self.has_commands, self.has_untimed) = (now, true, false, false),
        }
    }

    /// Handles the first command after a restart. If timestamps are still enabled, one comes directly before it.
    pub fn on_restart(&mut self) {
        self.is_running &= !self.has_commands;
    }

    pub fn on_command(&mut self) {
        self.has_commands = true;
        self.has_untimed |= !self.is_running;
    }

    pub fn now(&self) -> Option<u64> {
        self.last.filter(|_| self.is_running)
    }

    /// Returns whether the following commands are too late to replay.
    pub fn has_passed(&self) -> bool {
        self.next.is_some()
    }

    /// Returns the time of the last replayed write, if that is known.
    pub fn reached(&self) -> Option<u64> {
        self.last.or(self.created).filter(|_| !self.has_untimed)
    }

    /// Fails if the AOF has no state for the requested time. `is_at_start` is whether nothing would be replayed.
    pub fn check(&self, is_at_start: bool) -> Result {
        match self.next {
            Some(next) if is_at_start => Err(too_late(next)),
            _ if self.until.is_none() || self.last.is_some() || !self.has_commands => Ok(()),
            Some(next) => Err(format!("its timestamps start only at {}: choose a later time", time(next))),
            None => Err("--until needs an AOF that was written with aof-timestamp-enabled yes".into()),
        }
    }

    /// Returns the timestamps around the requested time, if seconds are missing between them.
    pub fn gap(&self) -> Option<(u64, u64)> {
        self.last.zip(self.next).filter(|(last, next)| next - last > 1 && !self.has_untimed)
    }

    /// Returns why the replayed state may be that of a later time.
    pub fn doubt(&self) -> Option<String> {
        let until = time(self.until.filter(|_| self.has_untimed)?);
        Some(format!(
            "its timestamps stop at {}, so writes after {until} may be included: choose an earlier time",
            self.end()
        ))
    }

    /// Returns a warning if the AOF ends before the requested time, which is normal for a quiet shard.
    pub fn early_end(&self) -> Option<String> {
        let until = time(self.until.filter(|_| !self.has_untimed && !self.has_passed())?);
        Some(format!(
            "it has no timestamp after {}. Unless its shard had no more writes until {until}, use a newer copy",
            self.end()
        ))
    }

    fn end(&self) -> String {
        self.last.or(self.created).map_or("its start".into(), time)
    }
}

fn too_late(start: u64) -> String {
    format!("the AOF was last rewritten at {}: choose a later time, or use an older copy", time(start))
}
