//! The rules of the protocol, each with a run that fails without it. The steps say what removing one means.

use crate::runs;
use crate::state::Run;

/// Declares each rule together with its run, so that none can be left out of the test.
macro_rules! rules {
    ($($(#[$doc:meta])* $rule:ident => $run:ident,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Rule {
            $($(#[$doc])* $rule,)*
        }

        pub const RULES: &[(Rule, Run)] = &[$((Rule::$rule, runs::$run),)*];
    };
}

rules! {
    // Who may lead, by its data.
    /// A restarted primary feeds no sync before its poll.
    PollBeforeSync => RACES,
    /// A primary yields to a member that is ahead.
    PrimaryYields => RACES,
    /// So does a replica.
    ReplicaYields => RACES,
    /// A member that has failed counts until it is given up.
    FailureIsNotEnough => RACES,
    /// A restarted primary is current only with complete files.
    CurrentNeedsCompleteFiles => RACES,
    /// A replica is current only if it has been in sync since it started.
    CurrentNeedsSync => RACES,
    /// A primary that needs an election is not current.
    ElectedPrimaryAwaitsAll => RACES,
    /// Nor does it stand while a member is ahead.
    ElectedPrimaryYields => RACES,
    /// A replica passes over a silent member only until its primary has been down for a node timeout.
    EarlyFailoverEndsAtTimeout => THREE_COPIES_OLD_SNAPSHOT,
    /// That includes the primary, which may have been elected again.
    TimeoutAppliesToPrimary => THREE_ELECTIONS,
    /// A restarted primary begins a new history.
    RestartBeginsHistory => THREE_FAULTS,

    // Votes.
    /// A voter votes once per epoch.
    OneVotePerEpoch => RACES,
    /// A winner has the votes of a majority.
    WinNeedsMajority => RACES,
    /// A replica gets a vote only if its primary is down or has invited it.
    VoteNeedsFailure => RACES,
    /// The shard's own primary does not vote for itself.
    NoVoteForItself => THREE_SHARDS,
    /// While it is unconfirmed, it votes for a replica only if its tally is `Clear`.
    UnconfirmedPrimaryNeedsClear => THREE_SHARDS_THREE_COPIES,
    /// An open vote survives the voter's restart.
    VoteIsSaved => RACES,
    /// It counts against the whole shard, even if the voter has not seen the claim of the candidate's primary.
    VoteBindsWholeShard => THREE_COPIES_AOF,
    /// A claim survives the winner's restart.
    ClaimIsSaved => RACES,
    /// A header's claim is applied before the header closes a vote.
    ClaimBeforeClosing => RACES,
    /// A candidate's header closes no vote.
    CandidateKeepsVoteOpen => RACES,
    /// Nor does a header of an earlier epoch.
    OldHeaderKeepsVoteOpen => RACES,
    /// Nor does one whose sender follows a later claim. The voter must learn that claim.
    LaterClaimKeepsVoteOpen => THREE_SHARDS_THREE_COPIES,
    /// A new voter has an open vote for each replica.
    NewVoterDoubtsReplicas => VOTER_CHANGE,
    /// It also has one for each primary.
    NewVoterDoubtsPrimaries => VOTER_CHANGE,
    /// A primary voids earlier votes only if its tally is `Clear`.
    ClearingNeedsClear => VOTER_CHANGE_RACES,
    /// A takeover skips epochs.
    TakeoverSkipsEpochs => TAKEOVER,

    // Verdicts.
    /// An open vote counts as a rival.
    OpenVoteIsRival => RACES,
    /// So does a known claim.
    ClaimIsRival => RACES,
    /// A rival that is not given up means `Refuse`.
    RivalIsAwaited => RACES,
    /// So does a higher claim, even if its owner is given up.
    SuccessorIsFinal => STRICT_SUCCESSOR_RACES,
    /// A tally needs a majority.
    TallyNeedsMajority => RACES,
    /// A primary resumes only on `Clear`.
    ResumingNeedsClear => RACES,
    /// It asks the voters after a restart.
    TallyAfterRestart => RACES,
    /// It asks them after it was cut off or suspended.
    TallyAfterPartition => RACES,
    /// It asks them after a manual failover has timed out.
    TallyAfterTimeout => RACES,
    /// It does not resume while its invitation is valid.
    InvitationBarsResuming => RACES,

    // Strict shards.
    /// A write is confirmed only with a replica's acknowledgement.
    ConfirmNeedsReplica => STRICT_RACES,
    /// It is confirmed only under a lease.
    ConfirmNeedsLease => STRICT_RACES,
    /// A lease needs `Clear`.
    LeaseNeedsClear => STRICT_RACES,
    /// A voter gives no vote against its lease.
    PromiseBarsVote => STRICT_RACES,
    /// Even a current node waits for silent replicas.
    StrictAwaitsSiblings => STRICT_SIBLING_RACES,
    /// A replica is not current if a sibling has not replicated since it started.
    RestartedSiblingMayHaveLost => STRICT_SIBLING_RACES,
    /// Nor if a sibling is silent, unless the replica has synchronized since.
    SilentSiblingMayHaveLost => STRICT_SIBLING_RACES,
    /// That exception needs a sibling that has crashed. One that is cut off may still reach the primary.
    OnlyCrashedSiblingIsOutlasted => STRICT_SIBLING_RACES,
    /// A replica polls its members again once it has a majority.
    WinnerPollsAgain => STRICT_SIBLING_RACES,
    /// A primary that is elected again confirms no write from before.
    ElectionDropsUnconfirmed => THREE_COPIES_STRICT,

    // Changes of a group's membership.
    /// A change adds or removes one node.
    OneChangeAtATime => GROUP_WITH_WITNESS,
    /// It needs a lease.
    ChangeNeedsLease => GROUP_WITH_WITNESS,
    /// It ends that lease.
    ChangeEndsLease => GROUP_WITH_WITNESS,
    /// A voter saves the list before it grants a lease.
    LeaseSavesList => GROUP_WITH_WITNESS,
    /// It gives no vote to a node with an earlier list.
    VoteNeedsLatestList => GROUP_WITH_WITNESS,
    /// An invited replica stands with the list by which its primary has polled.
    InvitationCarriesList => GROUP_WITHOUT_FILES,
    /// A copy outside the list confirms no write.
    OnlyMembersAcknowledge => GROUP_WITH_WITNESS,
    /// A copy is removed only if another has the confirmed writes.
    RemovalNeedsSecondCopy => GROUP_OF_COPIES,

    // Progress. Without one of these, the shard does not recover.
    /// A member that stays down is given up.
    MemberIsGivenUp => RACES,
    /// So is a rival.
    RivalIsGivenUp => RACES,
    /// A later header closes a vote.
    HeaderClosesVote => RACES,
    /// A primary invites the member that it yields to.
    PrimaryInvites => RACES,
    /// An unconfirmed primary votes.
    UnconfirmedPrimaryVotes => COLD_START,
}
