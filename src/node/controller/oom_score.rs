//! Applies `oom-score-adj`, which has separate values for primaries and replicas.

use crate::config::value::Value;
use crate::config::{Config, key};
use std::io;

const FILE: &str = "/proc/self/oom_score_adj";

#[derive(Default)]
pub struct OomScore {
    /// The score before it was first changed.
    base: Option<i64>,
    set: Option<i64>,
}

impl OomScore {
    /// Sets the configured score for the role, or restores the original one.
    fn try_apply(&mut self, config: &Config, replica: bool) -> io::Result<()> {
        let mode = config.choice(key!("oom-score-adj"));
        let Value::OomScores(scores) = config.value(key!("oom-score-adj-values")) else { return Ok(()) };
        let wanted = scores[usize::from(replica)];
        let base = match self.base {
            Some(base) => base,
            None if mode == "no" => return Ok(()),
            None => *self.base.insert(std::fs::read_to_string(FILE)?.trim().parse().map_err(io::Error::other)?),
        };
        let score = match mode {
            "no" => base,
            "absolute" => wanted,
            _ => base + wanted,
        };
        if self.set != Some(score) {
            std::fs::write(FILE, score.clamp(-1000, 1000).to_string())?;
            self.set = Some(score);
        }
        if mode == "no" {
            *self = OomScore::default();
        }
        Ok(())
    }

    /// Sets the score. On failure, logs the error and returns false.
    pub fn apply(&mut self, config: &Config, replica: bool) -> bool {
        self.try_apply(config, replica)
            .inspect_err(|error| log::warn!("Unable to write oom_score_adj: {error}"))
            .is_ok()
    }
}
