//! Handles errors that occur while applying the primary's stream or the AOF, as configured by `propagation-error-behavior` and
//! `replica-ignore-disk-write-errors`.

use crate::config::{Config, key};
use coreslot_command::foreign::Foreign;
use coreslot_replication::Replication;
use coreslot_replication::divergence::Cause;
use coreslot_resp::Error;

/// The interval between disk error warnings. Source: Redis 7.0 `processCommand`.
const WARN_INTERVAL_MS: u64 = 10_000;

#[derive(Default)]
pub struct ApplyErrors {
    unexpected_errors: u64,
    warned_at: Option<u64>,
}

/// The consequence of a failed command.
pub enum Verdict {
    Diverged(Cause),
    RejectAof(String),
    Exit(String),
}

/// Classifies a failed command, which has made this node's data diverge from the primary's. Returns `Unloadable` if a snapshot
/// from the primary would fail to load for the same reason, otherwise `Failed`.
fn cause_of(name: &str, error: &Error) -> Cause {
    // BF.INSERT is listed because Valkey uses it, with options that Redis lacks, to create its own kind of Bloom filter.
    const LOADERS: [&str; 7] =
        ["restore", "restore-asking", "function", "ft._createifnx", "ft._alterifnx", "bf.loadchunk", "bf.insert"];
    let loads_payload = LOADERS.iter().any(|known| name.eq_ignore_ascii_case(known));
    let is_unsupported = *error == Error::NoSuchDatabase || Foreign::of(name.as_bytes()).is_some();
    if loads_payload || is_unsupported { Cause::Unloadable } else { Cause::Failed }
}

impl ApplyErrors {
    pub fn count(&self) -> u64 {
        self.unexpected_errors
    }

    /// Records a failed command from the AOF or the primary, and returns how the node must react.
    pub fn record(&mut self, from_disk: bool, name: &str, error: &Error, config: &Config) -> Verdict {
        self.unexpected_errors += 1;
        if from_disk && *error == Error::NoSuchDatabase {
            // Reject the AOF instead of skipping the command, or the next rewrite would lose the keys of that database.
            let directive = config.databases_key().name();
            let count: u64 = config.number(config.databases_key());
            return Verdict::RejectAof(format!(
                "The append-only file uses more databases than the {count} of this node: raise '{directive}'"
            ));
        }
        let (this, from) = match (config.choice(key!("propagation-error-behavior")), from_disk) {
            ("panic", true) => ("server", "AOF"),
            ("panic" | "panic-on-replicas", false) if config.flag(key!("replica-read-only")) => ("replica", "master"),
            _ => return Verdict::Diverged(cause_of(name, error)),
        };
        Verdict::Exit(format!(
            "This {this} panicked sending an error to its {from} after processing the command '{name}'"
        ))
    }

    /// Returns whether the primary's commands may be applied although they cannot be persisted, and warns if so.
    pub fn tolerates_disk_error(&mut self, config: &Config, now: u64) -> bool {
        let tolerates = config.flag(key!("replica-ignore-disk-write-errors"));
        if tolerates && self.warned_at.is_none_or(|last| now > last + WARN_INTERVAL_MS) {
            self.warned_at = Some(now);
            log::warn!("Replica is applying a command even though it is unable to write to disk.");
        }
        tolerates
    }
}

/// Handles a command that was skipped because of `rdb-skip-unsupported-keys`. Only the first skipped command is logged, because
/// there may be millions.
pub fn write_skipped(name: &str, replication: &mut Replication) {
    if replication.is_replica() && replication.divergence_cause().is_none() {
        log::warn!("Skipped the primary's command '{name}' because of rdb-skip-unsupported-keys");
    }
    replication.write_lost(Cause::Skipped);
}
