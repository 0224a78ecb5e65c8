//! Pauses client writes for a failover, reload or shutdown. Each of these is a *holder* of the pause, and writes resume when the
//! last holder has released it.

use super::{FanOut, Then, now};
use coreslot_cores::bus::driver::Outgoing;
use coreslot_plane::message::query::Query;

pub const INDEFINITELY: Option<u64> = Some(u64::MAX);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holder {
    /// FAILOVER or CLUSTER FAILOVER. They can share a holder, because they never run on the same node: one needs standalone mode
    /// and the other cluster mode.
    Failover,
    /// DEBUG RELOAD or LOADAOF.
    Reload,
    Shutdown,
}

#[derive(Default)]
pub struct WritePause {
    /// Each holder's deadline, in monotonic ms.
    deadlines: [Option<u64>; 3],
    is_drained: bool,
}

impl WritePause {
    fn until(&self) -> Option<u64> {
        self.deadlines.into_iter().flatten().max()
    }

    pub fn is_active(&self) -> bool {
        self.until().is_some_and(|until| until > now().mono_ms)
    }

    /// Returns whether writes are paused and all earlier writes have reached the replication stream and the AOF's queue.
    pub fn is_drained(&self) -> bool {
        self.is_drained && self.is_active()
    }

    pub fn is_held_by(&self, holder: Holder) -> bool {
        self.deadlines[holder as usize].is_some()
    }

    /// Sets or clears `holder`'s deadline. If writes are paused afterwards, restarts the wait for in-flight writes.
    /// [`Then::WritesDrained`] runs when that wait completes.
    pub fn set(&mut self, holder: Holder, until: Option<u64>, cores: &mut FanOut<Then>, outgoing: &mut Outgoing) {
        self.deadlines[holder as usize] = until;
        self.is_drained = false;
        cores.cancel(|then| matches!(then, Then::WritesDrained));
        match self.is_active() {
            true => cores.drain(&[Query::PauseWrites(self.until()), Query::Drain], Then::WritesDrained, outgoing),
            false => cores.ask_all(&Query::PauseWrites(None), Then::Nothing, outgoing),
        }
    }

    pub fn mark_drained(&mut self) {
        self.is_drained = true;
    }
}
