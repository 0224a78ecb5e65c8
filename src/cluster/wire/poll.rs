//! The packets with which a node that wants to lead polls its shard and the voters (`failover/survey.rs`).
//!
//! ```text
//! ? ROUND CLEARED MEMBER...
//! ! ROUND VERDICT POSITION MEMBER:MS...
//! ```
//!
//! On the bus, a poll is a module packet with this text. [`Body`] is public and exhaustive, so in memory it travels as an offer
//! to a reserved node ID. Only this file knows that.

use super::{Body, OpenSlots, SlotBits};
use crate::position::Position;
use crate::succession::Verdict;
use coreslot_contract::topology::NodeId;

/// With more members, an answer might not fit.
pub const MAX_MEMBERS: usize = 26;
const CARRIER: &[u8; NodeId::LENGTH] = b"poll000000000000000000000000000000000000";
const VERDICTS: [Verdict; 3] = [Verdict::Clear, Verdict::Elect, Verdict::Refuse];

#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "a poll is built or parsed, and never stored")]
pub enum Poll {
    /// The number of the survey, an epoch in which a majority was clear about the sender, and the other members of its shard.
    Question(u64, u64, Vec<NodeId>),
    Answer(u64, Answer),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The verdict on the claim in the question's header.
    pub verdict: Verdict,
    /// `None` while the sender's data can still change without its primary.
    pub position: Option<Position>,
    /// For how long the sender has seen each member down. It lists itself while it cannot save nodes.conf.
    pub down_ms: Vec<(NodeId, u64)>,
}

impl Poll {
    pub fn into_body(self) -> Body {
        let text = match self {
            Poll::Question(round, cleared, members) => {
                format!("? {round} {cleared}{}", String::from_iter(members.iter().map(|id| format!(" {id}"))))
            }
            Poll::Answer(round, Answer { verdict, position, down_ms }) => {
                let position = position.map_or("?".into(), |position| position.to_string());
                let down = String::from_iter(down_ms.iter().map(|(id, ms)| format!(" {id}:{ms}")));
                format!("! {round} {} {position}{down}", verdict as u8)
            }
        };
        Body::from_poll_text(text.as_bytes()).expect("MAX_MEMBERS bounds the text")
    }

    pub fn parse(text: &[u8]) -> Option<Poll> {
        let id = |text: &str| NodeId::parse(text.as_bytes());
        let down = |text: &&str| text.split_once(':').and_then(|(node, ms)| id(node).zip(ms.parse().ok()));
        match &Vec::from_iter(str::from_utf8(text).ok()?.split(' '))[..] {
            ["?", round, cleared, members @ ..] if members.len() <= MAX_MEMBERS => {
                let members = members.iter().map(|text| id(text)).collect::<Option<_>>()?;
                Some(Poll::Question(round.parse().ok()?, cleared.parse().ok()?, members))
            }
            ["!", round, verdict, position, members @ ..] => {
                let answer = Answer {
                    verdict: *VERDICTS.get(verdict.parse::<usize>().ok()?)?,
                    position: if *position == "?" { None } else { Some(Position::parse(position)?) },
                    down_ms: members.iter().map(down).collect::<Option<_>>()?,
                };
                Some(Poll::Answer(round.parse().ok()?, answer))
            }
            _ => None,
        }
    }
}

impl Body {
    pub(super) fn from_poll_text(text: &[u8]) -> Option<Body> {
        let mut bytes: Box<SlotBits> = Box::new([0; _]);
        bytes.get_mut(..text.len())?.copy_from_slice(text);
        Some(Body::OpenSlots(OpenSlots { per_key: Vec::new(), offer: Some((NodeId::parse(CARRIER)?, bytes)) }))
    }

    /// Returns the text, if this is a poll.
    #[doc(hidden)]
    pub fn poll_text(&self) -> Option<&[u8]> {
        let Body::OpenSlots(OpenSlots { per_key, offer: Some((target, bytes)) }) = self else { return None };
        let length = || bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        (target.as_bytes() == CARRIER && per_key.is_empty()).then(|| &bytes[..length()])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::view_of;
    use crate::wire::codec::{decode, encode};

    #[test]
    fn the_largest_polls_survive_the_bus() {
        let (id, max) = (NodeId::parse(&[b'a'; 40]).unwrap(), u64::MAX);
        let term = "4294967295.65535";
        let position = Position::parse(&format!("{term}/{max}/{term}/{max}{}", format!("/ffffffff:{max}").repeat(10)));
        let down_ms = vec![(id, max); MAX_MEMBERS];
        let answer = Answer { verdict: Verdict::Elect, position, down_ms };
        for poll in [Poll::Question(max, max, vec![id; MAX_MEMBERS]), Poll::Answer(max, answer)] {
            let mut bytes = Vec::new();
            let mut packet = view_of(0).packet(poll.clone().into_body());
            packet.header.bus_port = 1;
            encode(&packet, &mut bytes);
            assert_eq!(decode(&bytes).unwrap().body.poll_text().and_then(Poll::parse), Some(poll));
        }
        let too_many = format!("? 1 0{}", format!(" {id}").repeat(MAX_MEMBERS + 1));
        for text in ["", "?", "? x 0", "? 1", "? 1 0 a", "! 1 3 ?", "! 1 0 ? a:1", &too_many] {
            assert_eq!(Poll::parse(text.as_bytes()), None, "{text}");
        }
    }
}
