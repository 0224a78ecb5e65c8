//! A *hold* is a condition under which a core delays its clients' commands, or takes them off the fast path.
//!
//! To add a kind of hold, add a [`Reason`]. Call `Plane::hold` when the condition starts and `Plane::lift` when it ends.
//! Dispatch, expiry, eviction and the resumption of clients depend only on the hold's [`Scope`]. If the hold delays commands,
//! also list its reason in [`board::CAUSES`].

pub mod board;
mod lockers;
pub(crate) mod totals;

use coreslot_command::spec::flag;
use coreslot_slot::Slot;
use coreslot_slot::set::SlotSet;
use std::sync::Arc;

/// The deadline of a [`Reason::Failover`] hold that only a reload needs.
#[doc(hidden)]
pub const UNTIL_RELOADED: u64 = u64::MAX - 1;

/// Why commands are held. Each reason has at most one hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// CLIENT PAUSE.
    ClientPause,
    /// A manual failover, a reload or a shutdown. CLIENT UNPAUSE does not lift it.
    Failover,
    /// Slots are about to be handed over to another node.
    SlotMigration,
    /// This core or the bus core did not run for a while (for example, after SIGSTOP), so a failover may have replaced this node.
    Suspended,
    /// Not all cores have the node's new state yet.
    StateChange,
    /// Slots are moving between cores.
    Halt,
    /// AOF writes are falling behind. All cores have this hold.
    LogFull,
    /// A snapshot exceeds its memory budget. All cores have this hold.
    SnapshotFull,
    /// Another thread is not consuming this core's messages fast enough, or a core has to finish earlier work first.
    MeshFull,
    /// Other cores were asked to evict keys.
    Eviction,
    /// The node rejects some commands: it is a replica, is loading, cannot persist, or has too few replicas.
    Restricted,
    /// `import-mode` is on, so the store retains expired keys.
    Import,
    /// A client runs MONITOR.
    Monitor,
    /// A script has exceeded `busy-reply-threshold`.
    BusyScript,
    /// A blocked command has keys both on this core and on other cores.
    MultiCoreWaiter,
    /// `ack-policy`, `read-policy` or an importing slot delays replies.
    Confirmation,
}

/// The commands that a hold delays. `Input`, `Commands`, `Writes` and `SlotWrites` are *pauses*: they also stop expiry and,
/// except for `SlotWrites`, eviction.
#[derive(Clone, Debug)]
pub enum Scope {
    /// All input, before it is validated.
    Input,
    /// All valid commands.
    Commands,
    /// Commands that may write.
    Writes,
    /// Commands that may write to these slots. Eviction continues.
    SlotWrites(Arc<SlotSet>),
    /// Commands with any of these flags, and all commands from other cores.
    Backpressure(u32),
    /// Commands with any of these flags, from this core's clients only. Commands forwarded by another core still run, so that
    /// forwarded reads never queue behind delayed writes.
    Admission(u32),
    /// Delays no command, but disables the fast path.
    Check,
}

/// An active hold.
#[derive(Clone, Debug)]
pub struct Hold {
    /// Why the commands are held.
    pub reason: Reason,
    /// The commands that are held.
    pub scope: Scope,
    /// The monotonic time in milliseconds at which the hold expires, or `u64::MAX` if it never does.
    pub until: u64,
}

/// The active holds of one core.
#[derive(Clone, Debug, Default)]
pub struct Holds(Vec<Hold>);

impl Holds {
    /// Adds a hold, replacing any with the same reason.
    pub fn insert(&mut self, hold: Hold) {
        self.remove(hold.reason);
        self.0.push(hold);
    }

    /// Removes a hold. Returns whether there was one.
    #[inline]
    pub fn remove(&mut self, reason: Reason) -> bool {
        self.0.iter().position(|hold| hold.reason == reason).map(|index| self.0.swap_remove(index)).is_some()
    }

    /// Adds or removes a hold with [`Scope::Check`].
    pub fn set_check(&mut self, reason: Reason, is_active: bool) {
        self.remove(reason);
        self.0.extend(is_active.then_some(Hold { reason, scope: Scope::Check, until: u64::MAX }));
    }

    /// Returns the hold for `reason`.
    pub fn get(&self, reason: Reason) -> Option<&Hold> {
        self.0.iter().find(|hold| hold.reason == reason)
    }

    /// Returns whether there is a hold for `reason`.
    #[inline]
    pub fn has(&self, reason: Reason) -> bool {
        self.get(reason).is_some()
    }

    /// Returns whether no hold is active, so that commands may take the fast path.
    #[inline(always)]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether there are no holds other than the one for `reason`.
    #[inline(always)]
    pub fn is_empty_except(&self, reason: Reason) -> bool {
        self.0.iter().all(|hold| hold.reason == reason)
    }

    /// Returns the reason of an expired hold, if there is one.
    pub fn expired(&self, now_ms: u64) -> Option<Reason> {
        self.0.iter().find(|hold| hold.until <= now_ms).map(|hold| hold.reason)
    }

    /// Returns whether input has to wait before it is validated.
    pub fn pauses_input(&self) -> bool {
        self.any(|scope| matches!(scope, Scope::Input))
    }

    /// Returns whether a command is paused. `slot` is `None` if the command may access any slot. `flags` is evaluated lazily.
    pub fn pauses(&self, slot: Option<Slot>, flags: impl Fn() -> u32) -> bool {
        self.any(|scope| matches!(scope, Scope::Commands))
            || (self.pauses_all_writes() || self.pauses_slot(slot))
                && flags() & (flag::WRITE | flag::MAY_REPLICATE) != 0
    }

    /// Returns whether a [`Scope::SlotWrites`] covers `slot`, or any slot if it is `None`.
    pub fn pauses_slot(&self, slot: Option<Slot>) -> bool {
        self.any(|scope| matches!(scope, Scope::SlotWrites(slots) if slot.is_none_or(|slot| slots.has(slot))))
    }

    /// Returns whether writes to all slots are paused.
    #[inline]
    pub fn pauses_all_writes(&self) -> bool {
        self.any(|scope| matches!(scope, Scope::Input | Scope::Commands | Scope::Writes))
    }

    /// Returns whether there is any pause.
    pub fn is_paused(&self) -> bool {
        self.any(|scope| !matches!(scope, Scope::Backpressure(_) | Scope::Admission(_) | Scope::Check))
    }

    /// Returns whether backpressure delays a command with these flags.
    pub fn throttles(&self, flags: impl Fn() -> u32) -> bool {
        self.throttles_except(None, flags)
    }

    #[inline]
    pub(crate) fn throttles_except(&self, ignored: Option<Reason>, flags: impl Fn() -> u32) -> bool {
        let mut holds = self.0.iter().filter(|hold| Some(hold.reason) != ignored);
        holds
            .any(|hold| matches!(hold.scope, Scope::Backpressure(mask) | Scope::Admission(mask) if flags() & mask != 0))
    }

    /// Returns whether backpressure delays the commands from other cores. A suspension does too, because they may have been
    /// admitted before a failover.
    #[inline]
    pub fn has_backpressure(&self) -> bool {
        self.0.iter().any(|hold| matches!(hold.scope, Scope::Backpressure(_)) || hold.reason == Reason::Suspended)
    }

    #[inline]
    fn any(&self, test: impl Fn(&Scope) -> bool) -> bool {
        self.0.iter().any(|hold| test(&hold.scope))
    }

    /// Returns whether there is a pause that Redis has too: CLIENT PAUSE, a failover, a shutdown or a slot handover.
    pub(crate) fn has_visible_pause(&self) -> bool {
        self.node_pauses().any(|hold| hold.until != UNTIL_RELOADED)
    }

    /// Returns the pauses that apply to the whole node, in order of precedence. INFO reports the first one.
    pub fn node_pauses(&self) -> impl Iterator<Item = Hold> {
        let reasons = [Reason::ClientPause, Reason::Failover, Reason::SlotMigration];
        reasons.into_iter().filter_map(|reason| self.get(reason).cloned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holds(scope: Scope) -> Holds {
        Holds(vec![Hold { reason: Reason::Failover, scope, until: 10 }])
    }

    #[test]
    fn each_scope_pauses_its_own_commands() {
        let (mut slots, [inside, outside]) = (SlotSet::default(), [1, 2].map(Slot::new));
        slots.insert(inside.unwrap());
        let paused = |scope| {
            let holds = holds(scope);
            [(inside, flag::READONLY), (inside, flag::WRITE), (outside, flag::WRITE), (None, flag::MAY_REPLICATE)]
                .map(|(slot, flags)| holds.pauses(slot, || flags))
        };
        assert_eq!(paused(Scope::Commands), [true; 4]);
        assert_eq!(paused(Scope::Writes), [false, true, true, true]);
        assert_eq!(paused(Scope::SlotWrites(slots.into())), [false, true, false, true]);
        assert_eq!(paused(Scope::Check), [false; 4]);
        let full = holds(Scope::Backpressure(flag::DENYOOM));
        assert!(!full.is_paused() && full.throttles(|| flag::DENYOOM) && !full.throttles(|| flag::WRITE));
    }

    #[test]
    fn reasons_end_independently() {
        let mut holds = holds(Scope::Writes);
        for until in [5, 20] {
            holds.insert(Hold { reason: Reason::ClientPause, scope: Scope::Commands, until });
        }
        assert_eq!((holds.expired(9), holds.expired(10)), (None, Some(Reason::Failover)));
        assert!(holds.remove(Reason::ClientPause) && holds.is_paused());
        assert!(holds.remove(Reason::Failover) && holds.is_empty());
    }
}
