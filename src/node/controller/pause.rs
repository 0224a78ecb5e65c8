//! Pauses of clients' writes that the node itself needs. Several may want one at a time: it ends when the last has let go.
//! Owned by the controller.
//!
//! ```text
//! every data core is told -> when all are, each says when what was under way is done -> all that this changed has come here
//! ```

pub mod client;

use crate::cores::bus::driver::Outgoing;
use crate::data::plane::message::query::Query;
use crate::node::controller::{Controller, Then, now};

/// The end of a pause that lasts until its holder ends it.
pub const FOR_GOOD: Option<u64> = Some(u64::MAX);

/// Who wants writes to wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holder {
    /// FAILOVER or CLUSTER FAILOVER: a node has one of them only.
    Failover,
    /// DEBUG RELOAD or LOADAOF.
    Reload,
    /// The node's end.
    Shutdown,
}

/// What all data cores have answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Writes are held back.
    Paused,
    /// Those are done that were under way.
    Quiet,
    /// What they changed has come here.
    Drained,
}

/// See the module's header.
#[derive(Default)]
pub struct Pause {
    /// Until when each holder wants it, Unix ms.
    wanted: [Option<u64>; 3],
    /// How often the data cores were told: answers to an earlier time prove nothing.
    round: u64,
    is_drained: bool,
}

impl Pause {
    fn until(&self) -> Option<u64> {
        self.wanted.into_iter().flatten().max()
    }

    /// Returns whether anybody wants writes to wait.
    pub fn is_wanted(&self) -> bool {
        self.until().is_some_and(|until| until > now().unix_ms)
    }

    /// Returns whether no write is executed any more, and all that were have come here.
    pub fn holds(&self) -> bool {
        self.is_drained && self.is_wanted()
    }
}

impl Controller {
    /// Has clients' writes wait until this time, or go on as far as `holder` is concerned.
    pub(crate) fn pause_writes(&mut self, holder: Holder, until: Option<u64>, outgoing: &mut Outgoing) {
        let pause = &mut self.pause;
        pause.wanted[holder as usize] = until;
        (pause.round, pause.is_drained) = (pause.round + 1, false);
        let until = pause.until().filter(|_| pause.is_wanted());
        let then = if until.is_some() { Then::Pause(pause.round, Step::Paused) } else { Then::Nothing };
        self.ask_all(&Query::PauseWrites(until), then, outgoing);
    }

    /// Takes the next step on the way to data that stands still.
    pub(crate) fn advance_pause(&mut self, round: u64, step: Step, outgoing: &mut Outgoing) {
        if round != self.pause.round {
            return;
        }
        match step {
            Step::Paused => self.ask_all(&Query::Quiet, Then::Pause(round, Step::Quiet), outgoing),
            Step::Quiet => self.after_log(Then::Pause(round, Step::Drained), outgoing),
            Step::Drained => {
                self.pause.is_drained = true;
                self.writes_stand_still(outgoing);
                self.advance_shutdown(outgoing);
            }
        }
    }
}
