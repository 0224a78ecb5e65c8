//! Applies `oom-score-adj`, which has separate values for primaries and replicas.

use crate::node::config::Config;
use crate::node::config::value::Value;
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
    pub fn try_apply(&mut self, config: &Config, replica: bool) -> io::Result<()> {
        let mode = config.choice("oom-score-adj");
        let Value::OomScores(scores) = config.value("oom-score-adj-values") else { return Ok(()) };
        let wanted = scores[usize::from(replica)];
        let score = match (mode, self.base) {
            ("no", None) => return Ok(()),
            ("no", Some(base)) => base,
            ("absolute", _) => wanted,
            _ => self.base()? + wanted,
        };
        self.base()?;
        if self.set != Some(score) {
            std::fs::write(FILE, score.clamp(-1000, 1000).to_string())?;
            self.set = Some(score);
        }
        if mode == "no" {
            *self = OomScore::default();
        }
        Ok(())
    }

    /// Sets the score, and logs a failure.
    pub fn apply(&mut self, config: &Config, replica: bool) {
        if let Err(error) = self.try_apply(config, replica) {
            log::warn!("Unable to write oom_score_adj: {error}");
        }
    }

    fn base(&mut self) -> io::Result<i64> {
        if self.base.is_none() {
            self.base = Some(std::fs::read_to_string(FILE)?.trim().parse().map_err(io::Error::other)?);
        }
        Ok(self.base.unwrap_or(0))
    }
}
