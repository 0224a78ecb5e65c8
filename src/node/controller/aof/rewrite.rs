//! Rewrites of the append-only log: when one begins, and what follows from its end.
//!
//! ```text
//! cut in the logs -> new file for what comes behind it; parts of the cores' snapshots -> base -> manifest
//! ```

use super::{AofState, State, names};
use crate::base::ids::QueryId;
use crate::cores::bus::driver::Outgoing;
use crate::cores::clock;
use crate::data::plane::message::ThreadId;
use crate::data::plane::message::query::BusCommand;
use crate::node::aof::writer::{Incr, Task};
use crate::node::controller::Controller;
use crate::node::controller::rdb::{After, Purpose};
use crate::resp::Error;
use std::path::PathBuf;

/// Failures in a row from which rewriting waits before it is tried again, and the longest wait in minutes. Source:
/// Redis 7.0 `aofRewriteLimited`.
const PATIENT_FOR: u64 = 3;
const LONGEST_WAIT: u64 = 60;
/// Seconds that it waits instead while the disk has no whole log.
const URGENT_WAIT: u64 = 5;

impl AofState {
    /// Returns whether rewrites have failed so often that the next one has to wait.
    pub(crate) fn is_held_back(&self) -> bool {
        self.retry_at != 0
    }

    /// Lets the next rewrite begin at once: somebody has seen to what made the last ones fail.
    pub(crate) fn forget_failures(&mut self) {
        self.facts.failures = 0;
    }

    /// Has the log rewritten until that succeeds: nothing that is on the disk can be trusted to be all there.
    pub(super) fn note_damage(&mut self) {
        if self.state != State::Off {
            (self.damaged, self.facts.scheduled) = (true, true);
            self.retry_at = self.retry_at.min(clock::unix_us() / 1_000_000 + URGENT_WAIT);
        }
    }

    /// Returns whether the disk lacks data until a rewrite succeeds.
    fn needs_rewrite(&self) -> bool {
        self.damaged || self.state == State::Waiting
    }

    fn is_limited(&mut self, now: u64) -> bool {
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
}

impl Controller {
    /// Begins a file for what is not in the base that is being written, the snapshot with this number.
    pub(crate) fn begin_incr(&mut self, number: u64) {
        let names = names(&self.config);
        let part = &mut self.aof;
        part.next_names = Some(names.clone());
        part.facts.rewrites += 1;
        part.facts.scheduled = false;
        let incr = match part.state {
            State::Off => Incr::None,
            State::Waiting => Incr::Temporary,
            State::On => Incr::Listed,
        };
        part.hand_over();
        (part.selected, part.accepts) = (None, incr != Incr::None);
        part.writer.give(Task::Cut(number, incr, names));
    }

    /// The base is written, or can't be.
    pub(crate) fn base_written(&mut self, result: Result<PathBuf, String>, snapshot: bool, seconds: u64) {
        self.aof.facts.took = seconds as i64;
        match result {
            Ok(path) => {
                log::info!("Background AOF rewrite terminated with success");
                self.aof.hand_over();
                self.aof.placing = true;
                self.aof.writer.give(Task::Rewritten(path, snapshot));
            }
            Err(error) => self.rewrite_failed(&error),
        }
    }

    pub(super) fn rewrite_failed(&mut self, error: &str) {
        log::warn!("Background AOF rewrite terminated with error: {error}");
        self.aof.facts.failed = true;
        self.aof.facts.failures += 1;
        self.wait_for_rewrite();
    }

    /// Gives up the rewrite under way, if there is one, for a reason that is nobody's fault: it is made again.
    pub(crate) fn postpone_rewrite(&mut self, reason: &str, outgoing: &mut Outgoing) {
        if self.is_rewriting() {
            log::info!("The AOF rewrite is given up, and scheduled again: {reason}");
            self.abandon_save(outgoing);
            self.aof.facts.scheduled = true;
            self.wait_for_rewrite();
        }
    }

    /// A log that needs a rewrite waits for the next.
    fn wait_for_rewrite(&mut self) {
        let part = &mut self.aof;
        part.facts.scheduled |= part.needs_rewrite();
        if part.state == State::Waiting {
            part.accepts = false;
            part.pending.clear();
        }
        if part.state != State::Off {
            part.writer.give(Task::GiveUp);
        }
    }

    /// BGREWRITEAOF.
    pub(crate) fn rewrite_command(
        &mut self,
        from: ThreadId,
        number: QueryId,
        command: &BusCommand,
        outgoing: &mut Outgoing,
    ) {
        let scheduled = self.snapshot_is_made() || command.keys.is_some() || self.is_loading();
        crate::node::controller::answer(from, number, command, outgoing, |reply| {
            if self.is_rewriting() || self.aof.placing {
                return Err(Error::new("ERR Background append only file rewriting already in progress"));
            }
            self.aof.facts.scheduled = true;
            self.aof.forget_failures();
            let word = if scheduled { "scheduled" } else { "started" };
            reply.simple(&format!("Background append only file rewriting {word}"));
            Ok(())
        });
        self.begin_scheduled(outgoing);
    }

    /// Begins what was scheduled, if it can be.
    pub(crate) fn begin_scheduled(&mut self, outgoing: &mut Outgoing) {
        if self.ending.is_some() {
            // No rewrite any more, but the last snapshot may still have to be begun.
            return self.begin_waiting_save(outgoing);
        }
        if self.snapshot_is_made() || self.aof.placing || self.is_loading() {
            return;
        }
        if self.replication_driver.replication.is_emptied() {
            // What is on the disk is all there is.
            return;
        }
        let now = clock::unix_us() / 1_000_000;
        let settled = self.replication_driver.replication.is_settled();
        if self.aof.facts.scheduled && settled && !self.aof.is_limited(now) {
            log::info!("Background append only file rewriting started");
            return self.begin_save(Purpose::Base, After::Nothing, outgoing);
        }
        self.begin_waiting_save(outgoing);
    }

    /// Looks whether the log has grown so much that it is to be rewritten.
    pub(crate) fn tick_appending(&mut self, outgoing: &mut Outgoing) {
        self.configure_writer();
        let percentage: u64 = self.config.number("auto-aof-rewrite-percentage");
        let least: u64 = self.config.number("auto-aof-rewrite-min-size");
        let (facts, now) = (self.aof.facts(), clock::unix_us() / 1_000_000);
        let grown = (facts.current * 100 / facts.base.max(1)).saturating_sub(100);
        let due = self.aof.state == State::On && percentage > 0 && facts.current > least && grown >= percentage;
        let moves = self.aof.moves(&self.config);
        let free = !self.snapshot_is_made() && !self.is_loading() && !facts.scheduled && !facts.placing;
        if (due || moves) && free && !self.aof.is_limited(now) {
            match moves {
                true => log::info!("Starting a rewrite of the AOF, which is to be in another folder"),
                false => log::info!("Starting automatic rewriting of AOF on {grown}% growth"),
            }
            self.aof.facts.scheduled = true;
        }
        self.begin_scheduled(outgoing);
    }

    pub(super) fn kill_rewrite(&mut self, outgoing: &mut Outgoing) {
        if self.is_rewriting() {
            log::info!("Killing running AOF rewrite child: {}", std::process::id());
            self.abandon_save(outgoing);
        }
    }

    pub(super) fn rewritten(&mut self) {
        let part = &mut self.aof;
        part.rewritten_size = part.sizes.base + part.sizes.incr;
        (part.facts.failed, part.facts.failures) = (false, 0);
        // What was lost behind the cut has scheduled the next.
        part.damaged &= part.facts.scheduled;
        part.names = part.next_names.take();
        if part.state == State::Waiting {
            part.state = State::On;
        }
        log::info!("Background AOF rewrite finished successfully");
    }
}
