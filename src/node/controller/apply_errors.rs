//! Errors while applying the primary's stream or the AOF: `propagation-error-behavior` and
//! `replica-ignore-disk-write-errors`.

use super::{Controller, FOR_SLOTS, now};
use crate::cores::bus::driver::Outgoing;
use crate::data::command::foreign::Foreign;
use crate::node::controller::in_flight::FROM_DISK;
use crate::replication::divergence::Cause;
use crate::resp::Error;

/// The interval between disk error warnings. Source: Redis 7.0 `processCommand`.
const WARN_INTERVAL_MS: u64 = 10_000;

#[derive(Default)]
pub struct ApplyErrors {
    pub(crate) unexpected_errors: u64,
    warned_at: Option<u64>,
}

/// Classifies a failed command by whether the primary's snapshot would fail to load for the same reason.
fn cause_of(name: &str, error: &Error) -> Cause {
    let loads_payload = ["restore", "restore-asking", "function"].iter().any(|known| name.eq_ignore_ascii_case(known));
    let is_unsupported = *error == Error::NoSuchDatabase || Foreign::of(name.as_bytes()).is_some();
    if loads_payload || is_unsupported { Cause::Unloadable } else { Cause::Failed }
}

impl Controller {
    /// Handles a failed command from the AOF, the primary or a slot import. The dataset may have diverged.
    pub(crate) fn on_apply_error(&mut self, number: u64, name: &str, error: &Error, outgoing: &mut Outgoing) {
        if number & FOR_SLOTS != 0 {
            let Some((import, reason)) = self.migrations.imports.explain_error(number, name, error) else { return };
            return self.fail_imports(&[import], &reason, outgoing);
        }
        self.apply_errors.unexpected_errors += 1;
        let from_disk = number & FROM_DISK != 0;
        if from_disk && *error == Error::NoSuchDatabase {
            return self.reject_aof_database(outgoing);
        }
        let ends = match self.config.choice("propagation-error-behavior") {
            "panic" => from_disk || self.config.flag("replica-read-only"),
            "panic-on-replicas" => !from_disk && self.config.flag("replica-read-only"),
            _ => false,
        };
        if ends {
            let (this, from) = if from_disk { ("server", "AOF") } else { ("replica", "master") };
            self.fatal(&format!(
                "This {this} panicked sending an error to its {from} after processing the command '{name}'"
            ));
        }
        self.replication.write_lost(cause_of(name, error));
    }

    /// A data core dropped a command because of `rdb-skip-unsupported-keys`. Only the first is logged: there may be millions.
    pub(crate) fn write_skipped(&mut self, name: &str) {
        let replication = &mut self.replication;
        if replication.is_replica() && replication.divergence_cause().is_none() {
            log::warn!("Skipped the primary's command '{name}' because of rdb-skip-unsupported-keys");
        }
        replication.write_lost(Cause::Skipped);
    }

    /// Exits or warns if the primary's commands cannot be persisted.
    pub(crate) fn check_disk_for_primary(&mut self) {
        if !self.rdb.blocks_writes(&self.config) && self.aof.error().is_none() {
            return;
        }
        if !self.config.flag("replica-ignore-disk-write-errors") {
            self.fatal("Replica was unable to write command to disk.");
        }
        let now = now().mono_ms;
        if self.apply_errors.warned_at.is_none_or(|last| now > last + WARN_INTERVAL_MS) {
            self.apply_errors.warned_at = Some(now);
            log::warn!("Replica is applying a command even though it is unable to write to disk.");
        }
    }
}
