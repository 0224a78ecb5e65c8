//! Replies that a client's socket has not taken yet.

use crate::base::limits;
use crate::base::parcel::Parcel;
use crate::base::simulation::Threshold;
use std::collections::VecDeque;

/// A client's released but unsent replies.
#[derive(Default)]
pub struct Backlog {
    /// Bytes left by a short send, or buffered for coalescing.
    pub unsent: Vec<u8>,
    /// Bytes of replies in flight to its slow socket, beyond `unsent`.
    pub in_flight: usize,
    /// Replies from the first attachment on, unencrypted. Sent in chunks after `unsent`.
    pub parcels: Option<Box<Parcels>>,
    /// Unix time, ms, since which the soft output limit is exceeded; 0: it is not.
    pub over_soft_since: u64,
}

/// See [`Backlog::parcels`].
#[derive(Default)]
pub struct Parcels {
    queue: VecDeque<Parcel>,
    bytes: usize,
}

impl Backlog {
    /// Appends parcels.
    pub fn add_parcels(&mut self, more: Vec<Parcel>) {
        for parcel in more.into_iter().filter(|parcel| !parcel.is_empty()) {
            let parcels = self.parcels.get_or_insert_default();
            parcels.bytes += parcel.len();
            parcels.queue.push_back(parcel);
        }
    }

    /// Returns the total size.
    pub fn bytes(&self) -> usize {
        self.unsent.len() + self.in_flight + self.parcels.as_ref().map_or(0, |parcels| parcels.bytes)
    }

    /// Takes the next piece of the parcels.
    pub fn take_piece(&mut self) -> Option<Parcel> {
        let parcels = self.parcels.as_mut()?;
        let piece = parcels.queue.front_mut()?.take_front(Threshold::AttachedFrom.scale(limits::ATTACHMENT_PIECE));
        parcels.bytes -= piece.len();
        parcels.queue.pop_front_if(|rest| rest.is_empty());
        self.parcels.take_if(|parcels| parcels.bytes == 0);
        Some(piece)
    }
}
