//! Replies that have not been written to a client's socket yet. This is unrelated to the replication backlog.

use coreslot_base::limits;
use coreslot_base::parcel::Parcel;
use coreslot_base::simulation::Threshold;
use std::collections::VecDeque;

/// A client's replies that are ready to be sent but have not been written to its socket yet.
#[derive(Default)]
pub struct Backlog {
    /// Bytes that remain after a partial send, or that are buffered to be sent together with later replies.
    pub unsent: Vec<u8>,
    /// The number of bytes in the send that is in progress. Does not include `unsent`.
    pub in_flight: usize,
    /// Used once a reply contains an *attachment* (a long string that is shared instead of copied). Holds that attachment and all
    /// later output, which are sent in chunks after `unsent`. With TLS, each chunk is encrypted only when it is sent.
    pub parcels: Option<Box<Parcels>>,
    /// The Unix time in milliseconds since which the soft output limit has been exceeded, or 0.
    pub over_soft_since: u64,
}

/// A queue of reply buffers and their total size. See [`Backlog::parcels`].
#[derive(Default)]
pub struct Parcels {
    queue: VecDeque<Parcel>,
    bytes: usize,
}

impl Backlog {
    /// Appends reply buffers.
    pub fn add_parcels(&mut self, more: Vec<Parcel>) {
        for parcel in more.into_iter().filter(|parcel| !parcel.is_empty()) {
            let parcels = self.parcels.get_or_insert_default();
            parcels.bytes += parcel.len();
            parcels.queue.push_back(parcel);
        }
    }

    /// Returns the total size of the backlog in bytes.
    pub fn bytes(&self) -> usize {
        self.unsent.len() + self.in_flight + self.parcels.as_ref().map_or(0, |parcels| parcels.bytes)
    }

    /// Takes the next chunk to send from `parcels`.
    pub fn take_piece(&mut self) -> Option<Parcel> {
        let parcels = self.parcels.as_mut()?;
        let chunk = parcels.queue.front_mut()?.take_front(Threshold::AttachedFrom.scale(limits::ATTACHMENT_PIECE));
        parcels.bytes -= chunk.len();
        parcels.queue.pop_front_if(|rest| rest.is_empty());
        self.parcels.take_if(|parcels| parcels.bytes == 0);
        Some(chunk)
    }
}
