//! `cluster_state`: whether this node may serve data commands.
//!
//! ```text
//!  Starting --2 s--> ok <--rejoin delay or lease-- Rejoining <--recovery-- SlotsUncovered, Minority
//!                     +------------coverage or quorum lost--------------------^
//! ```
//!
//! The startup and rejoin delays apply only to primaries, which must learn of any lost slots before they accept writes. The
//! rejoin delay follows a loss of quorum, a failover in which the successor took only some of this primary's slots, or a long
//! suspension (SIGSTOP, VM migration). After a suspension, the delay starts only once a quorum has replied. Each delay
//! lasts at least until a majority has confirmed the primary's role (`failover/mod.rs`).
//!
//! A failed or suspected node affects slot coverage and the quorum only after the full node timeout. A failover that starts
//! before that timeout therefore does not stop other shards from serving.

use super::nodes::{Node, NodeTable};
use super::now::Now;
use super::options::Options;
use super::roster::Roster;
use super::slots::SlotMap;
use coreslot_base::limits::SLOTS;
use coreslot_contract::topology::DownReason;

/// A primary's startup delay. Source: Redis 7.0 `CLUSTER_WRITABLE_DELAY`.
const WRITABLE_DELAY_MS: u64 = 2000;
/// Bounds of the rejoin delay. Source: Redis 7.0 `CLUSTER_*_REJOIN_DELAY`.
const MIN_REJOIN_DELAY_MS: u64 = 500;
const MAX_REJOIN_DELAY_MS: u64 = 5000;
/// The minimum gap between ticks that is treated as a suspension of the process, rather than as scheduling delay.
const MIN_SUSPENSION_MS: u64 = 500;

#[derive(Clone, Debug, Default)]
pub struct State {
    down: Option<DownReason>,
    size: usize,
    started: Option<Now>,
    last_in_minority: Option<Now>,
    last_awake: Option<Now>,
    /// When the process resumed from a suspension. Cleared once a quorum has replied.
    resumed: Option<Now>,
    /// The monotonic request time of the latest *lease* that a quorum granted. A lease is a time-limited promise not to replace
    /// this primary.
    leased_at: u64,
    /// Whether this primary must stop serving, because its lease has expired or its peers may consider it crashed.
    pub(super) has_lapsed: bool,
    /// Counts the times at which this node may have missed a failover.
    absences: u64,
    /// Whether a majority has yet to confirm this primary's role after the last absence.
    is_unconfirmed: bool,
}

impl State {
    pub fn starting() -> State {
        // Redis reports a size of 1 until the first evaluation.
        State { down: Some(DownReason::Starting), size: 1, ..State::default() }
    }

    pub fn down(&self) -> Option<DownReason> {
        self.down
    }

    /// Returns the number of voters at the last evaluation.
    pub fn size(&self) -> usize {
        self.size
    }

    /// Returns the time since the first evaluation.
    pub fn uptime_ms(&self, now: Now) -> u64 {
        self.started.map_or(0, |first| now.since(first))
    }

    /// Returns whether the process was suspended long enough for a failover to have replaced this node.
    pub fn was_suspended(&mut self, options: &Options, now: Now) -> bool {
        let threshold = (options.node_timeout_ms / 2).max(MIN_SUSPENSION_MS);
        let stopped = self.last_awake.replace(now).is_some_and(|last| now.since(last) > threshold);
        if stopped {
            log::warn!(
                "This process was stopped for more than {threshold} ms: rejecting writes until a quorum replies"
            );
            self.resumed = Some(now);
            self.record_minority(now);
        }
        stopped
    }

    /// Starts the rejoin delay. Returns whether the state changed.
    pub fn rejoin(&mut self, now: Now) -> bool {
        self.record_minority(now);
        self.transition(self.down.or(Some(DownReason::Rejoining)))
    }

    fn record_minority(&mut self, now: Now) {
        self.last_in_minority = Some(now);
        self.record_absence();
    }

    /// Records that this node may have been replaced. If it is down, it stays down until [`confirm`](Self::confirm).
    pub fn record_absence(&mut self) {
        self.absences += 1;
        self.is_unconfirmed = true;
    }

    pub fn absences(&self) -> u64 {
        self.absences
    }

    pub fn is_unconfirmed(&self) -> bool {
        self.is_unconfirmed
    }

    /// Returns whether no election can do without this primary, because its group has two voters, and both have saved that roster.
    pub fn is_irreplaceable(&self, roster: Option<&Roster>) -> bool {
        roster.is_some_and(|roster| roster.ids().len() == 2) && !self.is_unconfirmed
    }

    /// Ends the absence. Returns whether there was one.
    pub fn confirm(&mut self) -> bool {
        std::mem::take(&mut self.is_unconfirmed)
    }

    /// Records that a quorum has granted the lease requested at `requested_at`, and has thereby confirmed this primary's slots.
    pub fn lease_granted(&mut self, requested_at: u64) {
        self.leased_at = requested_at;
    }

    /// Returns whether the others have had time to report a successor. This node does not vote before that, because its successor
    /// could vote too. It need not be confirmed, or primaries that all need an election would wait for each other.
    pub fn may_vote(&self, options: &Options, now: Now) -> bool {
        let has_started = self.started.is_some_and(|first| now.since(first) >= WRITABLE_DELAY_MS);
        has_started && self.resumed.is_none() && !self.must_wait_to_rejoin(options, now)
    }

    /// Returns whether this node knows that no failover has replaced it.
    pub fn is_role_confirmed(&self, options: &Options, now: Now) -> bool {
        self.may_vote(options, now) && !self.has_lapsed && !self.is_unconfirmed
    }

    /// Returns whether `is_role_confirmed` holds and the full rejoin delay has passed. The delay gives nodes outside the quorum
    /// time to report newer slot claims.
    pub fn may_bump_epoch(&self, options: &Options, now: Now) -> bool {
        self.may_break_tie(options, now) && !self.is_unconfirmed
    }

    /// Like `may_bump_epoch`, if another primary claims the same slots in the same epoch. Neither can then be confirmed.
    pub fn may_break_tie(&self, options: &Options, now: Now) -> bool {
        self.may_vote(options, now) && !self.has_lapsed && !self.was_recently_in_minority(options, now)
    }

    /// Recomputes `cluster_state`. Returns whether the state, or the reason for being down, changed.
    pub fn evaluate(
        &mut self,
        nodes: &NodeTable,
        slots: &SlotMap,
        roster: Option<&Roster>,
        options: &Options,
        am_primary: bool,
        now: Now,
    ) -> bool {
        let started = *self.started.get_or_insert(now);
        if am_primary && self.down.is_some() && now.since(started) < WRITABLE_DELAY_MS {
            return false;
        }
        let uncovered = options.require_full_coverage && !all_covered(nodes, slots);
        let voters = || {
            let owners = slots.owners().filter(|owner| roster.is_none() && nodes[*owner].is_primary());
            owners.chain(roster.into_iter().flat_map(|roster| nodes.listed(roster))).map(|voter| &nodes[voter])
        };
        self.size = voters().count();
        let is_irreplaceable = am_primary && self.is_irreplaceable(roster);
        let minority = voters().filter(|node| !node.has_timed_out()).count() <= self.size / 2 && !is_irreplaceable;
        self.resumed.take_if(|at| voters().filter(|node| has_replied_since(node, *at)).count() > self.size / 2);
        if minority || self.resumed.is_some() {
            self.record_minority(now);
        }
        let down = if uncovered {
            Some(DownReason::SlotsUncovered)
        } else if minority || self.has_lapsed {
            Some(DownReason::Minority)
        } else if am_primary
            && (self.resumed.is_some() || self.down.is_some() && self.must_wait_to_rejoin(options, now))
        {
            Some(DownReason::Rejoining)
        } else {
            let held = self.down.filter(|_| am_primary && self.is_unconfirmed);
            held.map(|down| if down == DownReason::Starting { down } else { DownReason::Rejoining })
        };
        self.transition(down)
    }

    fn transition(&mut self, down: Option<DownReason>) -> bool {
        if down.is_some() != self.down.is_some() {
            log::warn!("Cluster state changed: {}", if down.is_some() { "fail" } else { "ok" });
        }
        std::mem::replace(&mut self.down, down) != down
    }

    /// Returns whether the rejoin delay is still running. A lease that was requested after the delay began ends it early.
    pub fn must_wait_to_rejoin(&self, options: &Options, now: Now) -> bool {
        self.was_recently_in_minority(options, now)
            && self.last_in_minority.is_some_and(|last| last.mono_ms >= self.leased_at)
    }

    fn was_recently_in_minority(&self, options: &Options, now: Now) -> bool {
        let delay = options.node_timeout_ms.clamp(MIN_REJOIN_DELAY_MS, MAX_REJOIN_DELAY_MS);
        self.last_in_minority.is_some_and(|last| now.since(last) < delay)
    }
}

/// Returns whether `node` is the local node, or has replied on a link opened after `moment`. Older links are ignored, because
/// they could still deliver buffered pongs.
fn has_replied_since(node: &Node, moment: Now) -> bool {
    let link_is_new = node.link.is_some_and(|link| link.created.mono_ms >= moment.mono_ms);
    node.is_myself() || link_is_new && node.pong_received.is_some_and(|pong| pong.mono_ms >= moment.mono_ms)
}

fn all_covered(nodes: &NodeTable, slots: &SlotMap) -> bool {
    slots.assigned() == SLOTS
        && slots.owners().all(|owner| !(nodes[owner].has_failed() && nodes[owner].has_timed_out()))
}

#[cfg(test)]
mod tests {
    use super::super::LinkId;
    use super::super::nodes::{Link, NodeIx};
    use super::*;
    use coreslot_contract::topology::{NodeFlags, NodeId};
    use coreslot_slot::Slot;

    struct World {
        nodes: NodeTable,
        slots: SlotMap,
        options: Options,
        state: State,
    }

    impl World {
        /// Creates `primaries` nodes that share all slots.
        fn of(primaries: u8) -> World {
            let mut world = World {
                nodes: NodeTable::default(),
                slots: SlotMap::default(),
                options: Options::default(),
                state: State::starting(),
            };
            for letter in 0..primaries {
                let id = NodeId::parse(&[b'a' + letter; 40]).unwrap();
                world.nodes.insert(Node::new(id, NodeFlags::PRIMARY)).unwrap();
            }
            for slot in Slot::all() {
                world.slots.assign(slot, NodeIx(slot.number() % u16::from(primaries)));
            }
            world
        }

        fn down_at(&mut self, mono_ms: u64) -> Option<DownReason> {
            self.state.confirm();
            self.state.evaluate(&self.nodes, &self.slots, None, &self.options, true, Now { unix_ms: 0, mono_ms });
            self.state.down()
        }

        fn mark(&mut self, node: u16, flags: NodeFlags) {
            let node = &mut self.nodes[NodeIx(node)];
            *node = Node::new(node.id, NodeFlags::PRIMARY.with(flags));
        }
    }

    #[test]
    fn primary_waits_two_seconds_at_startup() {
        let mut world = World::of(1);
        assert_eq!(world.down_at(10_000), Some(DownReason::Starting));
        assert_eq!(world.down_at(11_999), Some(DownReason::Starting));
        assert_eq!(world.down_at(12_000), None);
    }

    #[test]
    fn replica_has_no_startup_delay() {
        let mut world = World::of(1);
        assert!(world.state.evaluate(&world.nodes, &world.slots, None, &world.options, false, Now::default()));
        assert_eq!(world.state.down(), None);
    }

    #[test]
    fn uncovered_slot_fails_cluster_if_full_coverage_is_required() {
        let mut world = World::of(1);
        world.down_at(0);
        world.slots.unassign(Slot::new(5).unwrap());
        assert_eq!(world.down_at(2000), Some(DownReason::SlotsUncovered));
        world.options.require_full_coverage = false;
        assert_eq!(world.down_at(2001), None);
    }

    #[test]
    fn failed_owner_leaves_slots_uncovered() {
        let mut world = World::of(3);
        world.down_at(0);
        assert_eq!(world.down_at(2000), None);
        world.mark(2, NodeFlags::PFAIL);
        assert_eq!(world.down_at(2001), None, "PFAIL does not affect coverage");
        world.mark(2, NodeFlags::FAIL);
        assert_eq!(world.down_at(2002), Some(DownReason::SlotsUncovered));
    }

    #[test]
    fn primary_waits_for_rejoin_delay() {
        let mut world = World::of(3);
        world.down_at(0);
        world.mark(1, NodeFlags::PFAIL);
        world.mark(2, NodeFlags::PFAIL);
        assert_eq!(world.down_at(3000), Some(DownReason::Minority));
        world.mark(2, NodeFlags::default());
        assert_eq!(world.down_at(3001), Some(DownReason::Rejoining));
        assert_eq!(world.down_at(7999), Some(DownReason::Rejoining));
        assert_eq!(world.down_at(8000), None, "the wait is 5 s at most, whatever the node timeout");
    }

    #[test]
    fn resumed_primary_waits_for_quorum() {
        let mut world = World::of(3);
        world.mark(0, NodeFlags::MYSELF);
        let at = |mono_ms| Now { unix_ms: 0, mono_ms };
        world.down_at(0);
        assert_eq!(world.down_at(2000), None);
        assert!(!world.state.was_suspended(&world.options, at(2000)));
        assert!(!world.state.was_suspended(&world.options, at(9500)), "below the suspension threshold");
        assert!(world.state.was_suspended(&world.options, at(17_001)));
        assert_eq!(world.down_at(17_001), Some(DownReason::Rejoining));
        let pong = |world: &mut World, node, created, answered| {
            let link = Link::new(LinkId(u64::from(node)), at(created));
            (world.nodes[NodeIx(node)].link, world.nodes[NodeIx(node)].pong_received) =
                (Some(link), Some(at(answered)));
        };
        pong(&mut world, 1, 100, 30_000);
        assert_eq!(world.down_at(30_000), Some(DownReason::Rejoining), "an old link can deliver stale pongs");
        assert!(!world.state.may_bump_epoch(&world.options, at(30_000)));
        pong(&mut world, 1, 17_001, 31_000);
        assert_eq!(world.down_at(31_000), Some(DownReason::Rejoining));
        assert_eq!(world.down_at(35_000), None);
        assert!(world.state.may_bump_epoch(&world.options, at(35_000)));
    }

    #[test]
    fn the_size_counts_primaries_with_slots() {
        let mut world = World::of(3);
        assert_eq!(world.state.size(), 1);
        world.down_at(0);
        world.down_at(2000);
        assert_eq!(world.state.size(), 3);
    }
}
