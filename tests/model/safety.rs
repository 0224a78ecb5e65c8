//! The oracle for the safety properties, which `main.rs` states. It sees the whole state, and calls no production code. The
//! protocol reports to it, and never reads it.

use crate::state::{Health, Phase, QUORUM, Run, State, bit, has};
use crate::step::Absent;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Violation {
    Behind,
    LostConfirmedWrite,
    LateClaim,
    TakeoverUndone,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Oracle {
    pub violation: Option<Violation>,
    /// The confirmed writes that every leader since has had.
    pub confirmed: u8,
    /// The writes that the last leader lacked when it passed these checks, and those that a replaced primary made since.
    abandoned: u8,
    /// The epoch of the takeover, or 0.
    pub takeover: u8,
    /// Whether a voter has heard of the takeover.
    is_reconnected: bool,
    /// The copies that the list of the last lease lacks, or a later list.
    outsiders: u8,
}

impl Oracle {
    /// Forgets the other writes.
    pub fn retain(&mut self, writes: u8) {
        self.confirmed &= writes;
        self.abandoned &= writes;
    }
}

/// What the oracle remembers about a candidate's poll.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Excuses {
    /// The members that were ahead, outside the exceptions.
    ahead: u8,
    /// The members that it gave up.
    given_up: u8,
    /// The confirmed writes that only those members had. One of them may yet send such a write to a member that has answered.
    forfeited: u8,
}

impl State {
    fn report(&mut self, violation: Violation) {
        self.oracle.violation.get_or_insert(violation);
    }

    /// Returns the copies by which `node` is judged. A stale list is no excuse.
    fn judges(&self, run: &Run, node: usize) -> impl Iterator<Item = usize> + use<> {
        let counted = self.members(run, node) | !self.oracle.outsiders;
        run.others(node).filter(move |member| has(counted, *member))
    }

    pub fn observe_lease(&mut self, run: &Run, node: usize) {
        self.oracle.outsiders = !self.listed(run, node) & (bit(run.copies) - 1);
    }

    pub fn observe_removal(&mut self, copies: u8) {
        self.oracle.outsiders |= copies;
    }

    /// Returns whether a higher claim than that of `node` exists.
    fn is_replaced(&self, node: usize) -> bool {
        self.nodes.iter().any(|other| other.claim.epoch > self.nodes[node].claim.epoch)
    }

    /// Returns the writes by which `member` is ahead of `node`.
    fn lead_of(&self, member: usize, node: usize) -> u8 {
        self.nodes[member].data & self.writes.later_than(self.nodes[node].data)
    }

    /// Judges `node` by the poll of `poller`, which is that node or the primary that invites it.
    fn excuses(&self, run: &Run, poller: usize, node: usize, absent: Absent) -> Excuses {
        let (own, forfeited) = (self.nodes[poller], self.oracle.confirmed & !self.nodes[node].data);
        let mut excuses = Excuses { ahead: 0, given_up: absent.given_up, forfeited };
        for member in self.judges(run, node).filter(|member| !has(absent.given_up, *member)) {
            excuses.forfeited &= !self.nodes[member].data;
            let mut lead = self.lead_of(member, node);
            if own.is_current && has(absent.silent, member) && (member == own.primary() || !run.is_strict) {
                lead &= !self.oracle.abandoned;
                if !self.is_primary(poller) {
                    lead &= !self.writes.of_epoch(own.claim.epoch);
                }
            }
            if lead != 0 {
                excuses.ahead |= bit(member);
            }
        }
        excuses
    }

    /// Notes which members are ahead of a node that goes on after a poll.
    pub fn observe_poll(&mut self, run: &Run, node: usize, absent: Absent) {
        self.nodes[node].excuses = self.excuses(run, node, node, absent);
    }

    /// Notes a poll after the votes. Only the members that it gives up now are excused.
    pub fn observe_second_poll(&mut self, run: &Run, node: usize, absent: Absent) {
        let (first, second) = (self.nodes[node].excuses, self.excuses(run, node, node, absent));
        if first.given_up != u8::MAX {
            self.nodes[node].excuses = Excuses { ahead: first.ahead | (second.ahead & !absent.silent), ..second };
        }
    }

    /// Notes which members are ahead of the node that a restarted primary invites.
    pub fn observe_invitation(&mut self, run: &Run, primary: usize, node: usize, absent: Absent) {
        self.nodes[primary].excuses = self.excuses(run, primary, node, absent);
    }

    /// Notes that a replica stands without a poll of its own. It is judged by that of its primary, if there was one.
    pub fn observe_acceptance(&mut self, run: &Run, node: usize) {
        let primary = self.nodes[self.nodes[node].primary()];
        if primary.must_poll {
            self.nodes[node].excuses = primary.excuses;
        } else {
            self.observe_no_poll(run, node);
        }
    }

    /// Like `observe_poll`, for a node that goes on without one.
    pub fn observe_no_poll(&mut self, run: &Run, node: usize) {
        let is_ahead = |member: &usize| self.lead_of(*member, node) & !self.oracle.abandoned != 0;
        let ahead = self.judges(run, node).filter(is_ahead).map(bit).sum();
        self.nodes[node].excuses = Excuses { ahead, ..Excuses::default() };
    }

    /// Checks a node for which a majority has just voted. Writes since its poll count if a reachable primary has them.
    pub fn observe_majority(&mut self, run: &Run, node: usize) {
        for member in run.others(node) {
            let is_reachable_primary = self.is_primary(member) && self.nodes[member].health == Health::Up;
            if is_reachable_primary && self.lead_of(member, node) & !self.oracle.abandoned != 0 {
                self.nodes[node].excuses.ahead |= bit(member);
            }
        }
        let epoch = self.nodes[node].epoch;
        if (self.nodes[node].claim.epoch + 1..=epoch).contains(&self.oracle.takeover) {
            let witnesses = self.voters.iter().filter(|voter| voter.claim.epoch >= self.oracle.takeover);
            if !self.oracle.is_reconnected || witnesses.count() >= QUORUM {
                self.report(Violation::TakeoverUndone);
            }
            // Its epoch has spread without its claim. No vote stands for a takeover, so nothing protects its writes then.
            self.nodes[node].excuses.given_up = u8::MAX;
        }
    }

    /// Notes that a voter has received a header of a node that knows a claim of this epoch.
    pub fn observe_header(&mut self, epoch: u8) {
        self.oracle.is_reconnected |= self.oracle.takeover != 0 && epoch >= self.oracle.takeover;
    }

    /// Checks a node that has been elected, resumes, or may feed its first sync.
    pub fn observe_leader(&mut self, run: &Run, node: usize) {
        // Votes can arrive after a later election. Such a winner is like any primary that has not heard of its successor.
        if self.is_replaced(node) {
            return;
        }
        let leader = self.nodes[node];
        for member in self.judges(run, node).filter(|member| !has(leader.excuses.given_up, *member)) {
            if self.nodes[member].data & self.oracle.confirmed & !(leader.data | leader.excuses.forfeited) != 0 {
                self.report(Violation::LostConfirmedWrite);
            }
            if has(leader.excuses.ahead, member) {
                self.report(Violation::Behind);
            }
        }
        if run.budget.faults - self.budget.faults <= 1 && self.oracle.confirmed & !leader.data != 0 {
            self.report(Violation::LostConfirmedWrite);
        }
        self.oracle.confirmed &= leader.data;
        self.oracle.abandoned = self.writes.all() & !leader.data;
    }

    /// Checks that no node has, or is about to make, a claim that would displace this primary.
    pub fn observe_authority(&mut self, run: &Run, node: usize) {
        let epoch = self.nodes[node].claim.epoch;
        if epoch < self.oracle.takeover {
            return;
        }
        for member in run.others(node) {
            let other = self.nodes[member];
            let has_claim = self.is_primary(member) && other.claim.epoch >= epoch;
            if has_claim || other.claim.epoch > epoch || (other.phase == Phase::Chosen && other.epoch >= epoch) {
                self.report(Violation::LateClaim);
            }
        }
    }

    pub fn observe_write(&mut self, node: usize, write: u8) {
        if self.is_replaced(node) {
            self.oracle.abandoned |= write;
        }
    }

    /// Notes a takeover, which may discard any write.
    pub fn observe_takeover(&mut self, node: usize) {
        let leader = self.nodes[node];
        self.oracle.takeover = leader.claim.epoch;
        self.oracle.confirmed &= leader.data;
        self.oracle.abandoned = self.writes.all() & !leader.data;
        let highest = |other: usize| self.nodes[other].claim.epoch;
        if (0..self.nodes.len()).any(|other| other != node && highest(other) >= leader.claim.epoch) {
            self.report(Violation::TakeoverUndone);
        }
    }
}
