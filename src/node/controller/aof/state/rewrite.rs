//! Rewrites of the append-only log: when one begins, and what follows from its end.
//!
//! ```text
//! cut in the logs -> new file for what comes behind it; parts of the cores' snapshots -> base -> manifest
//! ```

use super::{AofState, State, names};
use crate::node::aof::writer::{Incr, Task};
use crate::node::config::Config;
use crate::node::controller::seconds;
use std::path::PathBuf;

/// Failures in a row from which rewriting waits before it is tried again, and the longest wait in minutes. Source:
/// Redis 7.0 `aofRewriteLimited`.
const PATIENT_FOR: u64 = 3;
const LONGEST_WAIT: u64 = 60;
/// Seconds that it waits instead while the disk has no whole log.
const URGENT_WAIT: u64 = 5;

impl AofState {
    /// Returns whether rewrites have failed so often that the next one has to wait.
    pub fn is_held_back(&self) -> bool {
        self.retry_at != 0
    }

    /// Lets the next rewrite begin at once: somebody has seen to what made the last ones fail.
    pub fn forget_failures(&mut self) {
        self.facts.failures = 0;
    }

    /// Has the log rewritten until that succeeds: nothing that is on the disk can be trusted to be all there.
    pub fn note_damage(&mut self) {
        if self.state != State::Off {
            (self.damaged, self.facts.scheduled) = (true, true);
            self.retry_at = self.retry_at.min(seconds() + URGENT_WAIT);
        }
    }

    /// Returns whether the disk lacks data until a rewrite succeeds.
    fn needs_rewrite(&self) -> bool {
        self.damaged || self.state == State::Waiting
    }

    pub fn is_limited(&mut self, now: u64) -> bool {
        if self.facts.failures < PATIENT_FOR {
            (self.wait, self.retry_at) = (0, 0);
            return false;
        }
        if self.retry_at != 0 {
            let limited = now < self.retry_at;
            if !limited {
                self.retry_at = 0;
            }
            return limited;
        }
        if self.needs_rewrite() {
            self.retry_at = now + URGENT_WAIT;
            log::warn!("Background AOF rewrite has repeatedly failed, will retry in {URGENT_WAIT} seconds");
            return true;
        }
        self.wait = (self.wait * 2).clamp(1, LONGEST_WAIT);
        self.retry_at = now + self.wait * 60;
        log::warn!(
            "Background AOF rewrite has repeatedly failed and triggered the limit, will retry in {} minutes",
            self.wait
        );
        true
    }

    pub fn schedule_rewrite(&mut self) {
        self.facts.scheduled = true;
    }

    /// Begins a file for what is not in the base that is being written, the snapshot with this number.
    pub fn begin_incr(&mut self, config: &Config, number: u64) {
        let names = names(config);
        self.next_names = Some(names.clone());
        self.facts.rewrites += 1;
        self.facts.scheduled = false;
        let incr = match self.state {
            State::Off => Incr::None,
            State::Waiting => Incr::Temporary,
            State::On => Incr::Listed,
        };
        self.hand_over();
        (self.selected, self.accepts) = (None, incr != Incr::None);
        self.writer.give(Task::Cut(number, incr, names));
    }

    /// The base is written, or can't be.
    pub fn base_written(&mut self, result: Result<PathBuf, String>, snapshot: bool, seconds: u64) {
        self.facts.took = seconds as i64;
        match result {
            Ok(path) => {
                log::info!("Background AOF rewrite terminated with success");
                self.hand_over();
                self.placing = true;
                self.writer.give(Task::Rewritten(path, snapshot));
            }
            Err(error) => self.rewrite_failed(&error),
        }
    }

    pub fn rewrite_failed(&mut self, error: &str) {
        log::warn!("Background AOF rewrite terminated with error: {error}");
        self.facts.failed = true;
        self.facts.failures += 1;
        self.wait_for_rewrite();
    }

    /// A log that needs a rewrite waits for the next.
    pub fn wait_for_rewrite(&mut self) {
        self.facts.scheduled |= self.needs_rewrite();
        if self.state == State::Waiting {
            self.accepts = false;
            self.pending.clear();
        }
        if self.state != State::Off {
            self.writer.give(Task::GiveUp);
        }
    }

    /// Looks whether the log has grown so much that it is to be rewritten.
    pub fn check_auto_rewrite(&mut self, config: &Config) {
        let percentage: u64 = config.number("auto-aof-rewrite-percentage");
        let least: u64 = config.number("auto-aof-rewrite-min-size");
        let (facts, now) = (self.facts(), seconds());
        let grown = (facts.current * 100 / facts.base.max(1)).saturating_sub(100);
        let due = self.state == State::On && percentage > 0 && facts.current > least && grown >= percentage;
        let moves = self.moves(config);
        let free = !facts.scheduled && !facts.placing;
        if (due || moves) && free && !self.is_limited(now) {
            match moves {
                true => log::info!("Starting a rewrite of the AOF, which is to be in another folder"),
                false => log::info!("Starting automatic rewriting of AOF on {grown}% growth"),
            }
            self.facts.scheduled = true;
        }
    }

    pub fn rewritten(&mut self) {
        self.rewritten_size = self.sizes.base + self.sizes.incr;
        (self.facts.failed, self.facts.failures) = (false, 0);
        // What was lost behind the cut has scheduled the next.
        self.damaged &= self.facts.scheduled;
        self.names = self.next_names.take();
        if self.state == State::Waiting {
            self.state = State::On;
        }
        log::info!("Background AOF rewrite finished successfully");
    }
}
