//! What can happen next. A counterexample is a list of these steps, and `protocol.rs` applies them.

use crate::membership::Membership;
use crate::state::Claim;

/// The members that do not answer a poll in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Absent {
    pub silent: u8,
    /// The silent members that are given up.
    pub given_up: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The process ends, and its files lack its last `lost` writes.
    Crash {
        node: usize,
        lost: u32,
    },
    /// The process ends with complete files.
    Stop {
        node: usize,
    },
    Restart {
        node: usize,
    },
    CutOff {
        node: usize,
    },
    /// A primary notices that it is cut off, and stops serving.
    Notice {
        node: usize,
    },
    Reconnect {
        node: usize,
    },
    ReplaceVoter {
        voter: usize,
    },
    /// A voter restarts, which changes nothing that it has saved.
    RestartVoter {
        voter: usize,
    },
    /// These voters receive a node's current header.
    Header {
        node: usize,
        voters: u8,
    },
    /// A voter receives a header from before the node's candidacy.
    OldHeader {
        node: usize,
        voter: usize,
    },
    /// A node hears of a higher claim, or a later list of its own, from a running node or voter.
    Learn {
        node: usize,
        claim: Claim,
        membership: Membership,
    },
    Write {
        node: usize,
    },
    Sync {
        replica: usize,
    },
    Lease {
        node: usize,
        voters: u8,
    },
    LeaseEnds {
        node: usize,
    },
    Confirm {
        node: usize,
    },
    /// A restarted primary polls its members.
    Compare {
        node: usize,
        absent: Absent,
    },
    /// An unconfirmed primary asks the voters.
    Resume {
        node: usize,
    },
    /// A primary that serves asks these voters, and then tells all that earlier votes have elected nobody.
    Clear {
        node: usize,
        voters: u8,
    },
    /// A node stands for election. Unless it is invited, it polls its members.
    Poll {
        node: usize,
        absent: Absent,
    },
    /// These voters vote for the node. Its other requests are lost.
    Votes {
        node: usize,
        voters: u8,
    },
    /// A node with a majority takes the role. A replica that is not invited first polls its members again.
    Win {
        node: usize,
        absent: Absent,
    },
    /// `Poll` and `Votes`, and then `Win` with the same members absent or, if the votes are lost, `TimeOut`.
    Election {
        node: usize,
        absent: Absent,
        voters: u8,
        is_lost: bool,
    },
    /// A candidacy, an invitation or a manual failover times out.
    TimeOut {
        node: usize,
    },
    ManualFailover {
        replica: usize,
    },
    Takeover {
        node: usize,
    },
    /// A primary adds these nodes to its list, or removes them.
    ChangeMembership {
        node: usize,
        toggled: u8,
    },
}
