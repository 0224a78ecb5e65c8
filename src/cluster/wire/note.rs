//! *Notes*: bytes that the data planes of two nodes exchange, and that the control plane only carries.
//!
//! On the bus, a note is a module packet. [`Body`] is public and exhaustive, so in memory it travels as a batch of one message to a
//! reserved channel. Clients cannot cause that, because their batches have at least two. Only this file knows that.

use super::Body;
use coreslot_contract::publications::Published;

const CARRIER: &[u8] = b"\0note";

impl Body {
    pub(crate) fn of_note(note: &[u8]) -> Body {
        Body::PublishBatch([Published { sharded: true, channel: CARRIER, message: note }].into_iter().collect())
    }

    pub(crate) fn note(&self) -> Option<&[u8]> {
        let Body::PublishBatch(batch) = self else { return None };
        let mut messages = batch.iter();
        let first = messages.next()?;
        (first.sharded && first.channel == CARRIER && messages.next().is_none()).then_some(first.message)
    }
}
