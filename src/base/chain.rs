//! Long output, from a command's handler to the socket: a list of buffers that moves between cores without a copy.
//!
//! **Invariant:** a chain has all of its bytes or none. Once it is *cut*, it only counts them, and so does every chain that gets a part
//! of it. The client of a cut chain is closed, so it never sees a reply with a hole. `tests/server/operation/memory/replies.rs` checks this.

use crate::limits;
use crate::parcel::Parcel;
use crate::simulation::Threshold;
use std::collections::VecDeque;

/// A shorter range takes less memory as a copy than as a reference.
const REFERENCED_FROM: usize = 128;

/// Returns the size from which output moves to a chain, which is also the size up to which a chain's buffers grow.
#[inline(always)]
pub fn chunk_size() -> usize {
    Threshold::AttachedFrom.scale(limits::ATTACHMENT_PIECE)
}

/// A sequence of bytes in shared buffers.
#[derive(Debug, Default)]
pub struct Chain {
    /// None is empty.
    parcels: VecDeque<Parcel>,
    tail: Vec<u8>,
    len: usize,
    is_cut: bool,
}

impl From<Vec<u8>> for Chain {
    fn from(tail: Vec<u8>) -> Chain {
        Chain { len: tail.len(), tail, ..Chain::default() }
    }
}

impl From<Parcel> for Chain {
    fn from(parcel: Parcel) -> Chain {
        let mut chain = Chain::default();
        chain.push(parcel);
        chain
    }
}

impl Chain {
    #[inline(always)]
    pub fn len(&self) -> usize {
        self.len
    }

    #[inline(always)]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn is_cut(&self) -> bool {
        self.is_cut
    }

    /// Returns the sum of [`Parcel::referenced_bytes`]. For a very long chain, it is extrapolated from the first buffers.
    pub fn referenced_bytes(&self) -> usize {
        const MAX_EXAMINED: usize = 1024;
        let examined = || self.parcels.iter().take(MAX_EXAMINED);
        let referenced: usize = examined().map(Parcel::referenced_bytes).sum();
        if self.parcels.len() <= MAX_EXAMINED {
            return referenced;
        }
        let length: usize = examined().map(|parcel| parcel.len()).sum();
        (referenced as u128 * (self.len - self.tail.len()) as u128 / length as u128) as usize
    }

    /// Frees the bytes if there are more than `limit`.
    pub fn cut_above(&mut self, limit: usize) {
        if self.len > limit {
            *self = Chain::cut(self.len);
        }
    }

    fn cut(len: usize) -> Chain {
        Chain { len, is_cut: len > 0, ..Chain::default() }
    }

    /// Appends a copy of `bytes`, which stay contiguous.
    pub fn extend(&mut self, bytes: &[u8]) {
        self.len += bytes.len();
        if self.is_cut || bytes.is_empty() {
            return;
        }
        let needed = self.tail.len() + bytes.len();
        if needed > chunk_size() {
            self.seal();
        } else if needed > self.tail.capacity() && 2 * needed > chunk_size() && !self.tail.is_empty() {
            self.tail.reserve_exact(chunk_size() - self.tail.len());
        }
        self.tail.extend_from_slice(bytes);
    }

    /// Appends a reference.
    pub fn push(&mut self, parcel: Parcel) {
        if self.is_cut || parcel.len() < REFERENCED_FROM {
            return self.extend(&parcel);
        }
        self.seal();
        self.len += parcel.len();
        self.parcels.push_back(parcel);
    }

    pub fn append(&mut self, other: Chain) {
        if self.is_empty() {
            *self = other;
        } else if other.is_cut {
            *self = Chain::cut(self.len + other.len);
        } else {
            other.parcels.into_iter().for_each(|parcel| self.push(parcel));
            if other.tail.len() < chunk_size() / 4 { self.extend(&other.tail) } else { self.push(other.tail.into()) }
        }
    }

    /// Moves `buffer[start..]` to the end. Takes over the allocation of a huge buffer.
    pub fn take_end_of(&mut self, buffer: &mut Vec<u8>, start: usize) {
        if buffer.len() - start > (16 * chunk_size()).max(4 * start) {
            let mut parcel = Parcel::from(std::mem::take(buffer));
            buffer.extend_from_slice(&parcel.take_front(start));
            return self.push(parcel);
        }
        self.extend(&buffer[start..]);
        buffer.truncate(start);
    }

    fn seal(&mut self) {
        if !self.tail.is_empty() {
            self.parcels.push_back(std::mem::take(&mut self.tail).into());
        }
    }

    /// Moves the first `count` bytes to the end of `to`.
    pub fn move_front(&mut self, mut count: usize, to: &mut Chain) {
        if self.is_cut {
            *self = Chain::cut(self.len - count);
            return to.append(Chain::cut(count));
        }
        while count > 0 {
            let parcel = self.pop_front(count).expect("the chain is long enough");
            count -= parcel.len();
            to.push(parcel);
        }
    }

    /// Takes at most `max_len` bytes from the first buffer.
    pub fn pop_front(&mut self, max_len: usize) -> Option<Parcel> {
        if self.parcels.is_empty() {
            self.seal();
        }
        let parcel = self.parcels.front_mut()?.take_front(max_len);
        self.parcels.pop_front_if(|rest| rest.is_empty());
        self.len -= parcel.len();
        Some(parcel)
    }

    /// Takes the bytes from offset `at` on.
    pub fn split_off(&mut self, at: usize) -> Chain {
        let len = self.len - at;
        if self.is_cut {
            *self = Chain::cut(at);
            return Chain::cut(len);
        }
        self.seal();
        let mut rest = Chain { len, ..Chain::default() };
        while self.len > at
            && let Some(mut last) = self.parcels.pop_back()
        {
            let kept = last.len().saturating_sub(self.len - at);
            self.parcels.extend((kept > 0).then(|| last.take_front(kept)));
            self.len -= last.len();
            rest.parcels.push_front(last);
        }
        rest
    }

    /// Returns the first buffer.
    pub fn front(&self) -> &[u8] {
        self.parcels.front().map_or(&self.tail, |parcel| parcel)
    }

    /// Returns the number of buffers.
    pub fn buffers(&self) -> usize {
        self.parcels.len() + usize::from(!self.tail.is_empty())
    }

    /// Returns a function from an offset to the rest of the buffer that contains it. The offsets must not decrease.
    pub fn reader<'c>(&'c self) -> impl FnMut(usize) -> &'c [u8] {
        let mut parcels = self.parcels.iter().peekable();
        let mut start = 0;
        move |offset| {
            while let Some(passed) = parcels.next_if(|parcel| start + parcel.len() <= offset) {
                start += passed.len();
            }
            let buffer: &[u8] = parcels.peek().map_or(&self.tail, |parcel| *parcel);
            buffer.get(offset - start..).unwrap_or_default()
        }
    }

    pub fn into_parcels(mut self) -> VecDeque<Parcel> {
        self.seal();
        self.parcels
    }

    pub fn into_vec(self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(if self.is_cut { 0 } else { self.len });
        self.into_parcels().into_iter().for_each(|parcel| bytes.extend_from_slice(&parcel));
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> (Chain, Vec<u8>) {
        let bytes = Vec::from_iter((0..700u32).map(|number| (number % 251) as u8));
        let mut chain = Chain::from(bytes[..10].to_vec());
        chain.push(bytes[10..300].to_vec().into());
        chain.append(Parcel::from(bytes[300..690].to_vec()).into());
        chain.extend(&bytes[690..]);
        (chain, bytes)
    }

    #[test]
    fn splits_at_any_offset() {
        for at in 0..=700 {
            let (mut chain, bytes) = sample();
            assert_eq!(chain.reader()(at).first(), bytes.get(at));
            assert_eq!(chain.split_off(at).into_vec(), bytes[at..]);
            let mut front = Chain::default();
            chain.move_front(at / 2, &mut front);
            assert_eq!(front.into_vec(), bytes[..at / 2]);
            assert_eq!(chain.into_vec(), bytes[at / 2..at]);
        }
    }

    #[test]
    fn a_cut_spreads_with_its_bytes() {
        let mut chain = sample().0;
        chain.cut_above(700);
        assert!(!chain.is_cut());
        chain.cut_above(699);
        let mut other = sample().0;
        chain.move_front(1, &mut other);
        other.extend(b"more");
        assert_eq!((other.is_cut(), other.len(), other.buffers()), (true, 705, 0));
        assert!(chain.split_off(0).is_cut() && !chain.is_cut());
    }
}
