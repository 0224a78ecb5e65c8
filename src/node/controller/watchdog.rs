//! Logs long-lasting *holds* (conditions that delay commands), and decides whether the node is stuck.

use crate::config::{Config, key};
use coreslot_plane::holds::board::{ActiveHold, Cause};

/// The age at which a hold is first logged.
const FIRST_MS: u64 = 2000;
/// The interval at which a hold is logged again while it remains active.
const REPEAT_MS: u64 = 60_000;

/// Returns whether a hold has reached `stuck-hold-threshold`. Holds that an operator requested never count as stuck.
pub fn is_stuck(hold: &ActiveHold, config: &Config) -> bool {
    !hold.cause.is_requested() && (1..=hold.age_ms).contains(&config.number(key!("stuck-hold-threshold")))
}

/// Describes a hold for the log and the health checks.
pub fn describe(hold: &ActiveHold, is_stuck: bool) -> String {
    let (Cause { name, advice, .. }, age) = (hold.cause, hold.age_ms);
    let state = if is_stuck { "The node is stuck" } else { "Commands are delayed" };
    format!("{state}: hold '{name}' has been active for {age} ms. {advice}")
}

struct Logged {
    /// The hold's state at the last tick.
    hold: ActiveHold,
    was_stuck: bool,
    /// The age at which the hold is logged again.
    next_ms: u64,
}

/// The active holds that have been logged.
#[derive(Default)]
pub struct Watchdog(Vec<Logged>);

impl Watchdog {
    pub fn tick(&mut self, active: &[ActiveHold], config: &Config) {
        let mut before = std::mem::take(&mut self.0);
        for &hold in active {
            let is_stuck = is_stuck(&hold, config);
            if hold.age_ms < FIRST_MS && !is_stuck {
                continue;
            }
            let known = before.extract_if(.., |logged| logged.hold.cause == hold.cause).next();
            if let Some(known) = known.filter(|known| known.was_stuck == is_stuck && hold.age_ms < known.next_ms) {
                self.0.push(Logged { hold, ..known });
            } else {
                log::log!(level(&hold), "{}", describe(&hold, is_stuck));
                self.0.push(Logged { hold, was_stuck: is_stuck, next_ms: hold.age_ms + REPEAT_MS });
            }
        }
        for Logged { hold, .. } in before {
            log::log!(level(&hold), "Hold '{}' ended after {} ms", hold.cause.name, hold.age_ms);
        }
    }
}

fn level(hold: &ActiveHold) -> log::Level {
    if hold.cause.is_requested() { log::Level::Info } else { log::Level::Warn }
}
