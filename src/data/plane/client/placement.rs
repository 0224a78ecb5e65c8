//! A connection's place among the cores. `reassign/placement.rs` describes the policy.

use coreslot_base::ids::CoreId;
use coreslot_base::simulation::Threshold;

/// The reads before a connection leaves its home. A short connection would not repay the move.
const READS_AT_HOME: usize = 16;

/// Where a connection belongs, and whether it is moving.
#[derive(Clone, Copy)]
pub(crate) struct Placement {
    /// Its home, unless that is this core.
    home: Option<CoreId>,
    /// The reads that it must make before it may move.
    delay: u8,
    /// Where it is going, once its socket is being detached.
    pub target: Option<CoreId>,
}

impl Default for Placement {
    fn default() -> Placement {
        Placement { home: None, delay: Threshold::RelocationLead.scale(READS_AT_HOME) as u8, target: None }
    }
}

impl Placement {
    /// Returns the placement of a connection that has arrived on core `here`.
    pub fn arrived(home: CoreId, here: CoreId) -> Placement {
        if home == here { Placement::default() } else { Placement { home: Some(home), delay: 0, target: None } }
    }

    /// Returns its home, unless that is this core.
    #[inline(always)]
    pub fn home(self) -> Option<CoreId> {
        self.home
    }

    pub fn set_home(&mut self, home: CoreId) {
        self.home = Some(home);
    }

    /// Counts a read. Returns the core that should serve the connection instead of `here`, while `active` cores are.
    pub fn destination(&mut self, here: CoreId, active: usize) -> Option<CoreId> {
        if self.delay > 0 {
            self.delay -= 1;
            return None;
        }
        Some(CoreId(self.home.unwrap_or(here).0 % active as u8)).filter(|core| *core != here)
    }

    /// Returns whether the connection may move now.
    pub fn is_ready(self) -> bool {
        self.delay == 0
    }

    /// Begins an attempt to move. If that fails, the next one is not made soon.
    pub fn begin_attempt(&mut self) {
        (self.delay, self.target) = (u8::MAX, None);
    }
}
