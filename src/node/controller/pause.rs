//! Pauses of clients' writes that the node itself needs. Several may want one at a time: it ends when the last has let go.
//! Owned by the controller.
//!
//! ```text
//! every data core is told -> when all are, each says when what was under way is done -> all that this changed has come here
//! ```

use crate::cores::bus::driver::Outgoing;
use crate::data::plane::message::query::Query;
use crate::node::controller::fan_out::FanOut;
use crate::node::controller::{Then, now};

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

/// See the module's header.
#[derive(Default)]
pub struct Pause {
    /// Until when each holder wants it, Unix ms.
    wanted: [Option<u64>; 3],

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

    pub fn is_held_by(&self, holder: Holder) -> bool {
        self.wanted[holder as usize].is_some()
    }

    /// Sets or clears `holder`'s deadline. Any change restarts the drain, which ends in [`Then::WritesDrained`].
    pub fn set(&mut self, holder: Holder, until: Option<u64>, cores: &mut FanOut<Then>, outgoing: &mut Outgoing) {
        self.wanted[holder as usize] = until;
        self.is_drained = false;
        cores.cancel(|then| matches!(then, Then::WritesDrained));
        match self.is_wanted() {
            true => cores.drain(&[Query::PauseWrites(self.until()), Query::Quiet], Then::WritesDrained, outgoing),
            false => cores.ask_all(&Query::PauseWrites(None), Then::Nothing, outgoing),
        }
    }

    pub fn mark_drained(&mut self) {
        self.is_drained = true;
    }
}
