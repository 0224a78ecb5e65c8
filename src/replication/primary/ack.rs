//! A replica's acknowledgement, which is the only evidence of what data the replica has.

use coreslot_contract::topology::NodeId;

/// `REPLCONF ACK offset [FACK offset] [HEIR 1|node-id]`. Only [`Ack::parse`] creates one.
///
/// There is no default value, because even offset 0 stands for data: writes do not advance the offset until a replica connects.
#[derive(Clone, Copy)]
pub(super) struct Ack {
    applied: u64,
    fsynced: Option<u64>,
    is_eligible: bool,
    /// In a group, an eligible replica sends its ID, because only its primary knows whether it is still a voter.
    member: Option<NodeId>,
}

impl Ack {
    pub fn parse(args: &[&[u8]]) -> Option<Ack> {
        let number = |text: &[u8]| std::str::from_utf8(text).ok()?.parse::<u64>().ok();
        let [name, option, offset, rest @ ..] = args else { return None };
        if !name.eq_ignore_ascii_case(b"REPLCONF") || !option.eq_ignore_ascii_case(b"ACK") {
            return None;
        }
        let fsynced = match rest {
            [option, offset, ..] if option.eq_ignore_ascii_case(b"FACK") => number(offset),
            _ => None,
        };
        let heir = if let [.., b"HEIR", heir] = rest { *heir } else { b"" };
        Some(Ack { applied: number(offset)?, fsynced, is_eligible: heir == b"1", member: NodeId::parse(heir) })
    }

    /// Returns the offset up to which the replica has applied the stream.
    pub fn offset(self) -> u64 {
        self.applied
    }

    pub fn has_applied(self, offset: u64) -> bool {
        self.applied >= offset
    }

    /// Returns whether the replica has an AOF, and has fsynced it up to `offset`.
    pub fn has_fsynced(self, offset: u64) -> bool {
        self.fsynced.is_some_and(|fsynced| fsynced >= offset)
    }

    pub fn member(self) -> Option<NodeId> {
        self.member
    }

    /// Returns whether the replica sent `HEIR 1`: it was eligible for failover when it acknowledged this offset. See
    /// `cluster/failover/eligibility.rs`.
    pub fn is_eligible(self) -> bool {
        self.is_eligible
    }
}
