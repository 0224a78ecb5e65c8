//! Scheduling, backoff and completion of AOF rewrites.
//!
//! ```text
//! writes after the snapshot's cut -> new incremental file
//! snapshot chunks                 -> new base file -> manifest update
//! ```

use super::{AofState, State, names};
use crate::aof::received::ReceivedBase;
use crate::aof::writer::{Incr, Task};
use crate::config::{Config, key};
use crate::controller::rdb::header::empty_snapshot;
use crate::controller::rdb::state::Save;
use crate::controller::{monotonic_seconds, seconds};
use coreslot_base::lock::lock;
use coreslot_base::simulation::RarePath;
use coreslot_plane::message::stats::LogFacts;
use coreslot_resp::Error;
use std::path::PathBuf;

/// The number of consecutive failed rewrites that starts the backoff, and the longest backoff. Source: Redis 7.0
/// `aofRewriteLimited`.
const BACKOFF_THRESHOLD: u64 = 3;
const MAX_BACKOFF_MINUTES: u64 = 60;
/// The shorter backoff that applies while the AOF on disk is incomplete.
const URGENT_BACKOFF_SECS: u64 = 5;

impl AofState {
    /// Returns the AOF status for INFO. A scheduled rewrite is reported as already running if nothing prevents it from starting.
    pub fn report(&self, may_rewrite: bool) -> LogFacts {
        let facts = self.facts();
        let begins = facts.scheduled && may_rewrite && self.retry_at == 0;
        LogFacts { placing: facts.placing || begins, scheduled: facts.scheduled && !begins, ..facts }
    }

    /// Executes BGREWRITEAOF, and returns its reply.
    pub fn request_rewrite(&mut self, is_running: bool, is_deferred: bool) -> Result<Vec<u8>, Error> {
        if is_running || self.facts.placing {
            return Err(Error::new("ERR Background append only file rewriting already in progress"));
        }
        (self.facts.scheduled, self.facts.failures) = (true, 0);
        let status = if is_deferred { "scheduled" } else { "started" };
        Ok(format!("+Background append only file rewriting {status}\r\n").into())
    }

    pub fn reset_failures(&mut self) {
        self.facts.failures = 0;
    }

    /// Records that the AOF files may be incomplete. Rewrites are then scheduled until one succeeds.
    pub fn mark_damaged(&mut self) {
        if self.state != State::Off {
            (self.damaged, self.facts.scheduled) = (true, true);
            self.retry_at = self.retry_at.min(monotonic_seconds() + URGENT_BACKOFF_SECS);
        }
    }

    /// Returns whether the AOF on disk is incomplete, which only a successful rewrite can fix.
    fn needs_rewrite(&self) -> bool {
        self.damaged || self.state == State::Waiting
    }

    pub fn is_in_backoff(&mut self, now: u64) -> bool {
        if self.facts.failures < BACKOFF_THRESHOLD {
            (self.backoff, self.retry_at) = (0, 0);
            return false;
        }
        if self.retry_at != 0 {
            self.retry_at = if now < self.retry_at { self.retry_at } else { 0 };
            return self.retry_at != 0;
        }
        if self.needs_rewrite() {
            self.retry_at = now + URGENT_BACKOFF_SECS;
            log::warn!("Background AOF rewrite has repeatedly failed, will retry in {URGENT_BACKOFF_SECS} seconds");
            return true;
        }
        self.backoff = (self.backoff * 2).clamp(1, MAX_BACKOFF_MINUTES);
        self.retry_at = now + self.backoff * 60;
        log::warn!(
            "Background AOF rewrite has repeatedly failed and triggered the limit, will retry in {} minutes",
            self.backoff
        );
        true
    }

    /// Starts a new incremental file for the writes that follow the cut of snapshot `number`.
    pub fn begin_incr(&mut self, config: &Config, number: u64) {
        self.facts.rewrites += 1;
        self.cut(config, number);
    }

    /// Starts the AOF again, with a snapshot of the current data as its base. A rewrite follows unless this node could have
    /// written that snapshot itself. `has_skipped` means that some of its keys were not loaded.
    pub fn rebase(&mut self, config: &Config, base: Option<ReceivedBase>, has_skipped: bool) {
        if self.closed {
            return self.state = State::Waiting;
        }
        self.disable();
        self.enable();
        let Some(base) = base else { return };
        self.cut(config, 0);
        let has_format = config.flag(key!("aof-use-rdb-preamble")) && base.has_version_of(&empty_snapshot(config));
        self.facts.scheduled = has_skipped || !has_format;
        self.place(base.into_path(), true);
    }

    fn place(&mut self, base: PathBuf, is_snapshot: bool) {
        self.placements += 1;
        self.facts.placing = true;
        self.writer.give(Task::Rewritten(base, is_snapshot));
    }

    fn cut(&mut self, config: &Config, number: u64) {
        let names = names(config);
        self.next_names = Some(names.clone());
        self.facts.scheduled = false;
        let incr = match self.state {
            State::Off => Incr::None,
            State::Waiting => Incr::Temporary,
            State::On => Incr::Listed,
        };
        // The commit log is paused at the snapshot's cut, so nothing is appended between these two calls.
        self.begin_file(incr != Incr::None);
        self.writer.give(Task::Cut(number, incr, names));
        // A base of commands has no position of its own.
        lock(&self.log).record_lineage();
        let imports = lock(&self.log).disk().imports();
        if imports.is_some() {
            self.record_imports(imports);
        }
    }

    pub fn base_written(&mut self, save: Save, result: Result<(), String>) {
        self.facts.took = seconds().saturating_sub(save.began) as i64;
        match result {
            Ok(()) => {
                log::info!("Background AOF rewrite terminated with success");
                if lock(&self.log).disk().has_offset() {
                    // The AOF records replication offsets for use after a restart. The new base has none, and the older files
                    // are about to be deleted. Fsync the new incremental file first, so that an offset is always on disk.
                    self.writer.give(Task::Persist);
                }
                self.place(save.path, save.is_snapshot);
            }
            Err(error) => self.rewrite_failed(&error),
        }
    }

    pub fn rewrite_failed(&mut self, error: &str) {
        RarePath::AofRewriteFailed.reached();
        log::warn!("Background AOF rewrite terminated with error: {error}");
        self.facts.failed = true;
        self.facts.failures += 1;
        if self.stale {
            self.write_error = Some(error.to_owned());
        }
        self.abort_rewrite(false);
    }

    /// Cleans up after an unfinished rewrite. Schedules another one if `retry` is set or the AOF is incomplete.
    pub fn abort_rewrite(&mut self, retry: bool) {
        self.facts.scheduled |= retry || self.needs_rewrite();
        if self.state == State::Waiting {
            self.begin_file(false);
        }
        if self.state != State::Off {
            self.writer.give(Task::GiveUp);
        }
    }

    /// Schedules a rewrite if the AOF has reached the `auto-aof-rewrite-*` thresholds, or must be moved because `dir` changed.
    pub fn check_auto_rewrite(&mut self, config: &Config) {
        let percentage: u64 = config.number(key!("auto-aof-rewrite-percentage"));
        let min_size: u64 = config.number(key!("auto-aof-rewrite-min-size"));
        let (facts, now) = (self.facts(), monotonic_seconds());
        let grown = (facts.current * 100 / facts.base.max(1)).saturating_sub(100);
        let due = self.state == State::On && percentage > 0 && facts.current > min_size && grown >= percentage;
        let must_move = self.must_move(config);
        let free = !facts.scheduled && !facts.placing;
        if (due || must_move) && free && !self.is_in_backoff(now) {
            match must_move {
                true => log::info!("Starting an AOF rewrite to move it to the new directory"),
                false => log::info!("Starting automatic rewriting of AOF on {grown}% growth"),
            }
            self.facts.scheduled = true;
        }
    }

    pub fn rewritten(&mut self) {
        RarePath::AofRewriteFinished.reached();
        self.facts.base = self.facts().current;
        (self.facts.failed, self.facts.failures) = (false, 0);
        // A rewrite repairs only damage from before its cut. Later damage has scheduled another rewrite, so `damaged` stays set
        // if one is scheduled.
        self.damaged &= self.facts.scheduled;
        self.names = self.next_names.take();
        if std::mem::take(&mut self.stale) {
            self.write_error = None;
        }
        if self.state == State::Waiting {
            self.state = State::On;
        }
        log::info!("Background AOF rewrite finished successfully");
    }
}
