//! The rule for who may lead a shard. Elections, votes, manual failovers, startup and shutdown compare data only through these
//! pure functions.
//!
//! **Invariant:** until the node timeout or an operator decides otherwise, a node leads only if no other node of its shard is known
//! to have newer data. The simulator's fault sweep checks the consequence, that acknowledged writes survive.
//!
//! A position of `None` means that the node has no data of the shard: it has just joined or moved, or is loading.

use crate::position::{Position, Term};

/// Returns whether a replica has every write up to a position that its primary reported.
pub fn has_caught_up(replica: Option<Position>, primary: Position) -> bool {
    replica.is_some_and(|replica| replica.reaches(primary))
}

/// Returns whether a replica's data can be a prefix of its primary's. If not, it needs a full sync before it may take over.
pub fn can_catch_up(replica: Option<Position>, primary: Position) -> bool {
    replica.is_none_or(|replica| primary.reaches(replica))
}

/// Returns whether `one` is a better successor than `other`.
pub fn outranks(one: Option<Position>, other: Option<Position>) -> bool {
    one.is_some_and(|one| other.is_none_or(|other| one.is_newer(other)))
}

/// Returns whether `one` provably has every write of `other`, and more. A later term does not show that: a replaced primary can
/// begin one from older files.
pub fn has_all_and_more(one: Position, other: Position) -> bool {
    one.term() == other.term() && one.extends(other)
}

/// Returns the first candidate that no other outranks.
pub fn best<T>(candidates: impl Iterator<Item = (T, Option<Position>)>) -> Option<T> {
    candidates.reduce(|best, next| if outranks(next.1, best.1) { next } else { best }).map(|(candidate, _)| candidate)
}

/// A primary that has restarted.
#[derive(Clone, Copy, Debug)]
pub struct Restarted {
    /// What it loaded.
    pub files: Option<Position>,
    /// The history that it wrote before the restart.
    pub term: Term,
}

/// Another node of a restarted primary's shard.
#[derive(Clone, Copy, Debug)]
pub struct Member {
    pub position: Position,
    /// Whether it has replicated from the primary since it last started.
    pub has_stream: bool,
    /// Whether the primary replaced it in a failover.
    pub is_predecessor: bool,
    /// Whether it has its whole history, whatever its offset.
    pub is_whole: bool,
}

impl Restarted {
    /// Returns whether the files may be from before the history that this primary wrote last.
    pub fn files_predate_role(self) -> bool {
        self.files.and_then(Position::term) < Some(self.term)
    }

    /// Returns whether `member` has replicated the history that this primary wrote last.
    pub fn was_followed_by(self, member: Member) -> bool {
        member.position.term().map_or(member.has_stream, |term| term >= self.term)
    }

    /// Returns whether `member` provably has newer data. In doubt the primary keeps its role, as in Valkey.
    pub fn must_yield_to(self, member: Member) -> bool {
        let theirs = member.position;
        if theirs.is_origin() && !member.is_whole {
            return false;
        }
        let has_followed = self.was_followed_by(member);
        let Some(files) = self.files else {
            return has_followed || member.is_predecessor || theirs.term().is_some();
        };
        let has_more = theirs.extends(files) || member.is_whole && theirs.term() >= files.term();
        if files.term().is_some() && theirs.term().is_some() {
            return has_more || has_followed && theirs.is_newer(files);
        }
        // Without both terms, only the roles can show that the offsets count the same writes.
        has_more && (has_followed || member.is_predecessor && self.files_predate_role())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nodes::NodeIx;

    /// Epoch 0 stands for an unknown term.
    fn at((epoch, offset): (u64, u64)) -> Position {
        Position::new(NodeIx(0), (epoch > 0).then(|| Term::elected(epoch)), offset)
    }

    #[test]
    fn a_restarted_primary_yields_only_to_provably_newer_data() {
        for (files, theirs, traits, yields) in [
            (Some((5, 10)), (5, 11), "", true),
            (Some((5, 10)), (5, 10), "stream", false),
            (Some((5, 10)), (4, 99), "stream predecessor whole", false),
            (Some((4, 10)), (4, 11), "", true),
            (Some((4, 10)), (4, 0), "whole", true),
            (Some((3, 99)), (5, 11), "", true),
            (Some((3, 99)), (4, 11), "", false),
            (Some((4, 10)), (0, 11), "", false),
            (Some((4, 10)), (0, 11), "predecessor", true),
            (Some((5, 10)), (0, 11), "predecessor", false),
            (Some((5, 10)), (0, 11), "stream", true),
            (Some((0, 10)), (0, 9), "stream", false),
            (Some((0, 10)), (4, 11), "stream", false),
            (Some((0, 10)), (5, 11), "", true),
            (None, (4, 1), "", true),
            (None, (5, 0), "stream", false),
            (None, (0, 1), "", false),
            (None, (0, 1), "stream", true),
            (None, (0, 1), "predecessor", true),
        ] {
            let [has_stream, is_predecessor, is_whole] =
                ["stream", "predecessor", "whole"].map(|it| traits.contains(it));
            let member = Member { position: at(theirs), has_stream, is_predecessor, is_whole };
            let primary = Restarted { files: files.map(at), term: Term::elected(5) };
            assert_eq!(primary.must_yield_to(member), yields, "{files:?} {theirs:?} {traits}");
        }
    }

    #[test]
    fn a_node_without_data_ranks_last_and_has_not_caught_up() {
        let positions = [None, Some((1, 9)), Some((2, 5)), Some((2, 5)), None];
        assert_eq!(best(positions.into_iter().map(|it| it.map(at)).enumerate()), Some(2));
        assert!(!has_caught_up(None, at((0, 0))) && can_catch_up(None, at((0, 0))));
    }
}
