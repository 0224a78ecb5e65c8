//! What a node does that can't do as its primary, or its append-only log, says: `propagation-error-behavior` and
//! `replica-ignore-disk-write-errors`.

use crate::cores::bus::driver::Outgoing;
use crate::data::command::foreign::Foreign;
use crate::node::controller::loading::state::FROM_DISK;
use crate::node::controller::{Controller, FOR_SLOTS, now};
use crate::replication::divergence::Cause;
use crate::resp::Error;

/// Milliseconds between two complaints of a disk. Source: Redis 7.0 `processCommand`.
const COMPLAIN_EVERY: u64 = 10_000;

/// What the controller has for that.
#[derive(Default)]
pub struct Obeying {
    /// Commands that could not be executed.
    pub(crate) unexpected_errors: u64,
    /// When the log was last told that the disk takes nothing.
    complained_at: Option<u64>,
}

/// Classifies a failed command by whether the primary's snapshot would fail to load for the same reason.
fn cause_of(name: &str, error: &Error) -> Cause {
    let loads_payload = ["restore", "restore-asking", "function"].iter().any(|known| name.eq_ignore_ascii_case(known));
    let is_unsupported = *error == Error::NoSuchDatabase || Foreign::of(name.as_bytes()).is_some();
    if loads_payload || is_unsupported { Cause::Unloadable } else { Cause::Failed }
}

impl Controller {
    /// A command that comes from the disk or from the primary could not be executed: this node's data may differ from
    /// what it should be, and `propagation-error-behavior` says what follows. A failed command of a slot import fails that import.
    pub(crate) fn cannot_apply(&mut self, number: u64, name: &str, error: &Error, outgoing: &mut Outgoing) {
        if number & FOR_SLOTS != 0 {
            return self.import_refused(number, name, error, outgoing);
        }
        self.obeying.unexpected_errors += 1;
        let from_disk = number & FROM_DISK != 0;
        if from_disk && *error == Error::NoSuchDatabase {
            return self.refuse_log_of_more_databases(outgoing);
        }
        let ends = match self.config.choice("propagation-error-behavior") {
            "panic" => from_disk || self.config.flag("replica-read-only"),
            "panic-on-replicas" => !from_disk && self.config.flag("replica-read-only"),
            _ => false,
        };
        if ends {
            let (this, from) = if from_disk { ("server", "AOF") } else { ("replica", "master") };
            self.give_up(&format!(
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

    /// Commands of the primary are to be executed: what then if they can't be kept on this node's disk?
    pub(crate) fn check_disk_for_primary(&mut self) {
        if !self.rdb.snapshots_fail(&self.config) && self.aof.error().is_none() {
            return;
        }
        if !self.config.flag("replica-ignore-disk-write-errors") {
            self.give_up("Replica was unable to write command to disk.");
        }
        let now = now().mono_ms;
        if self.obeying.complained_at.is_none_or(|last| now > last + COMPLAIN_EVERY) {
            self.obeying.complained_at = Some(now);
            log::warn!("Replica is applying a command even though it is unable to write to disk.");
        }
    }
}
