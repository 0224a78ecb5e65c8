//! The output of one turn: ranges of a shared buffer, interleaved with long strings that are not copied into it.

use super::Socket;
use coreslot_base::chain::Chain;
use coreslot_base::parcel::Parcel;
use std::io::IoSlice;

/// The replies of one turn, and their destination sockets.
#[derive(Default)]
pub struct SendBuffer {
    /// All bytes to send, except long strings.
    pub bytes: Vec<u8>,
    /// Ranges of `bytes`, at most one per socket.
    pub sends: Vec<PlannedSend>,
    /// The long strings, ordered by send index.
    pub(super) strings: Vec<LongString>,
}

/// One socket's part of a [`SendBuffer`].
#[derive(Clone, Copy, Debug)]
pub struct PlannedSend {
    /// The destination.
    pub socket: Socket,
    /// The offset of the first byte.
    pub start: usize,
    /// One past the last byte.
    pub end: usize,
}

/// A long string that is spliced into a send.
pub(super) struct LongString {
    /// The index of the send.
    send: usize,
    /// The offset at which the string is inserted, relative to the start of the send's range.
    offset: usize,
    bytes: Parcel,
}

impl SendBuffer {
    /// Adds a send, with each of `strings` inserted at its offset.
    pub fn push_with_strings(&mut self, send: PlannedSend, strings: impl Iterator<Item = (usize, Parcel)>) {
        self.strings.extend(strings.map(|(offset, bytes)| LongString { send: self.sends.len(), offset, bytes }));
        self.sends.push(send);
    }

    /// Returns whether send `index` includes long strings.
    #[inline]
    pub fn has_strings(&self, index: usize) -> bool {
        !self.strings.is_empty() && !self.strings_of(index).is_empty()
    }

    /// Returns the remainder of send `index` after its first `sent` bytes.
    pub fn rest_of(&self, index: usize, mut sent: usize) -> Vec<Parcel> {
        let own = self.own_bytes(index);
        let mut chain = Chain::default();
        let mut start = 0;
        for string in self.strings_of(index) {
            chain.extend(&own[std::mem::replace(&mut start, string.offset)..string.offset]);
            chain.push(string.bytes.clone());
        }
        chain.extend(&own[start..]);
        let mut parts = Vec::from(chain.into_parcels());
        parts.iter_mut().for_each(|part| sent -= part.take_front(sent).len());
        parts
    }

    /// Returns whether no socket has more than one send.
    pub fn has_distinct_sockets(&self) -> bool {
        let mut seen = hashbrown::HashSet::new();
        self.sends.len() < 2 || self.sends.iter().all(|send| seen.insert(send.socket))
    }

    /// Removes the sends and drops their strings.
    pub fn clear_sends(&mut self) {
        self.sends.clear();
        self.strings.clear();
    }

    /// Clears the buffer and shrinks its capacity to `keep` bytes.
    pub fn clear(&mut self, keep: usize) {
        self.bytes.clear();
        self.bytes.shrink_to(keep);
        self.clear_sends();
    }

    /// Returns the slices of send `index`, for a vectored write.
    pub(super) fn slices_of(&self, index: usize) -> Vec<IoSlice<'_>> {
        let (bytes, strings, mut start) = (self.own_bytes(index), self.strings_of(index), 0);
        let mut slices = Vec::with_capacity(2 * strings.len() + 1);
        for string in strings {
            let before = &bytes[std::mem::replace(&mut start, string.offset)..string.offset];
            slices.extend([IoSlice::new(before), IoSlice::new(&string.bytes)]);
        }
        slices.push(IoSlice::new(&bytes[start..]));
        slices
    }

    /// Returns the range of `bytes` that belongs to send `index`. It excludes the long strings.
    #[inline]
    pub(super) fn own_bytes(&self, index: usize) -> &[u8] {
        &self.bytes[self.sends[index].start..self.sends[index].end]
    }

    fn strings_of(&self, index: usize) -> &[LongString] {
        let before = |index| self.strings.partition_point(|string| string.send < index);
        &self.strings[before(index)..before(index + 1)]
    }
}
