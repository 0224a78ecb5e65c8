//! Replies that have not been written to a client's socket yet. This is unrelated to the replication backlog.

use coreslot_base::chain::{Chain, chunk_size};
use coreslot_base::limits;
use coreslot_base::parcel::Parcel;
use std::collections::BTreeMap;

/// A client's replies that are ready to be sent but have not been written to its socket yet.
#[derive(Default)]
pub struct Backlog {
    /// Bytes that remain after a partial send, or that are buffered to be sent together with later replies.
    pub unsent: Vec<u8>,
    /// The number of bytes in the send that is in progress. Does not include `unsent`.
    pub in_flight: usize,
    /// Long output and all that follows it, which are sent in chunks after `unsent`. With TLS, each chunk is encrypted only when it is sent.
    pub parcels: Option<Box<Parcels>>,
    /// The Unix time in milliseconds since which the soft output limit has been exceeded, or 0.
    pub over_soft_since: u64,
}

/// Output in shared buffers. See [`Backlog::parcels`].
#[derive(Default)]
pub struct Parcels {
    ready: Chain,
    /// The long replies in the client's reply queue, by sequence number. Each precedes the bytes of its entry.
    queued: BTreeMap<u32, Chain>,
    queued_bytes: usize,
}

impl Backlog {
    /// Appends reply buffers.
    pub fn add_parcels(&mut self, more: Vec<Parcel>) {
        more.into_iter().for_each(|parcel| self.add_chain(parcel.into()));
    }

    #[doc(hidden)]
    pub fn add_chain(&mut self, chain: Chain) {
        assert!(!chain.is_cut(), "the client of a cut reply is closed");
        if !chain.is_empty() {
            self.parcels.get_or_insert_default().ready.append(chain);
        }
    }

    /// Returns whether `more` bytes have to go to `parcels`, because earlier ones did or `unsent` would grow too large.
    #[doc(hidden)]
    #[inline]
    pub fn needs_parcels(&self, more: usize) -> bool {
        self.ready_bytes() > 0 || self.in_flight > 0 && self.unsent.len() + more > chunk_size()
    }

    /// Returns the total size of the backlog in bytes.
    pub fn bytes(&self) -> usize {
        self.unsent.len() + self.in_flight + self.ready_bytes()
    }

    #[inline]
    fn ready_bytes(&self) -> usize {
        self.parcels.as_ref().map_or(0, |parcels| parcels.ready.len())
    }

    pub(crate) fn queued_bytes(&self) -> usize {
        self.parcels.as_ref().map_or(0, |parcels| parcels.queued_bytes)
    }

    pub(super) fn referenced_bytes(&self) -> usize {
        let chains = self.parcels.iter().flat_map(|parcels| parcels.queued.values().chain([&parcels.ready]));
        chains.map(Chain::referenced_bytes).sum()
    }

    pub(crate) fn enqueue(&mut self, number: u32, chain: Chain) {
        let parcels = self.parcels.get_or_insert_default();
        parcels.queued_bytes += chain.len();
        parcels.queued.entry(number).or_default().append(chain);
    }

    pub(crate) fn dequeue(&mut self, number: u32) -> Option<Chain> {
        let parcels = self.parcels.as_mut()?;
        let chain = parcels.queued.remove(&number)?;
        parcels.queued_bytes -= chain.len();
        self.free_if_empty();
        Some(chain)
    }

    fn free_if_empty(&mut self) {
        self.parcels.take_if(|parcels| parcels.ready.is_empty() && parcels.queued.is_empty());
    }

    /// Takes the next chunk to send from `parcels`.
    pub fn take_piece(&mut self) -> Option<Parcel> {
        self.take_up_to(chunk_size(), chunk_size())
    }

    /// Takes at most `max_shared` bytes of a long buffer, or joins at most `max_copied` bytes of short ones.
    #[doc(hidden)]
    pub fn take_up_to(&mut self, max_shared: usize, max_copied: usize) -> Option<Parcel> {
        let ready = &mut self.parcels.as_mut()?.ready;
        let piece = if ready.buffers() <= 1 || ready.front().len() >= limits::SENT_ALONE_FROM.min(max_copied) {
            ready.pop_front(max_shared)?
        } else {
            let mut joined = Vec::with_capacity(ready.len().min(max_copied));
            while joined.len() < max_copied
                && ready.front().len() < chunk_size()
                && let Some(part) = ready.pop_front(max_copied - joined.len())
            {
                joined.extend_from_slice(&part);
            }
            joined.into()
        };
        self.free_if_empty();
        Some(piece)
    }
}
