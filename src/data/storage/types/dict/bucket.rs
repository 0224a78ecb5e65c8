//! A dict bucket: about eight items in one allocation. The item headers ("heads") are contiguous, so a lookup reads only the
//! first cache line and the matching item.
//!
//! ```text
//! bucket  head head head | zeroed free space | body body body          bodies are in reverse order
//! head    mark: u8 | key length: u8 | value length: u8, if it varies
//! mark    LARGE | TIMED, if the value length varies | a nonzero tag from the key's hash
//! body    key | value | expiry time: u64, if TIMED          a large item stores its index (u32) instead of key and value
//! ```

use super::Value;
use crate::types::block::Block;
use coreslot_base::bytes::are_equal;
use coreslot_base::heap::{Defrag, Relocator, rounded};
use coreslot_base::prefetch::{prefetch, prefetch_lines};
use std::marker::PhantomData;
use std::ops::Range;
use wide::{i16x8, u8x16};

/// Maximum length of a key or value stored inline. A few items of this size are still cheap to move.
pub const LONGEST: usize = u8::MAX as usize - TIME;
const LARGE: u8 = 0x80;
/// The item has an expiry time, which its value length includes.
const TIMED: u8 = 0x40;
const TIME: usize = size_of::<u64>();
/// A bucket of up to this many cache lines is prefetched whole.
const PREFETCH_LINES: usize = 3;

/// The items of one hash bucket, packed into a single allocation.
pub struct Bucket<V>(Block, PhantomData<V>);

/// An item in a bucket.
#[derive(Clone, Copy)]
pub enum Item<'b> {
    /// Key and value.
    Small(&'b [u8], &'b [u8]),
    /// The index of a large item, which is stored outside the bucket.
    Large(u32),
}

/// The position of an item. Valid until its bucket is modified.
#[derive(Clone)]
pub struct Place {
    head: usize,
    mark: u8,
    key_len: u8,
    body: Range<usize>,
}

/// Hash bits that distinguish items within a bucket. They do not overlap the bits that select the bucket.
#[derive(Clone, Copy)]
pub struct Tag(u8);

impl Tag {
    /// Returns the tag of a hash.
    #[inline]
    pub fn of<V: Value>(hash: u64) -> Tag {
        Tag(((hash >> (u64::BITS - Bucket::<V>::TAG.count_ones())) as u8).max(1))
    }
}

impl<V> Default for Bucket<V> {
    fn default() -> Self {
        Bucket(Block::default(), PhantomData)
    }
}

impl<V> Clone for Bucket<V> {
    fn clone(&self) -> Self {
        Bucket(self.0.clone(), PhantomData)
    }
}

impl<V: Value> Bucket<V> {
    /// Size of a header in bytes.
    const HEAD: usize = if V::SIZE.is_some() { 2 } else { 3 };
    /// Bit mask of the offsets in the first 32 bytes that can hold a mark.
    const MARKS: u32 = if V::SIZE.is_some() { 0x5555_5555 } else { 0x4924_9249 };
    /// The bits of a mark that hold the tag.
    const TAG: u8 = if V::SIZE.is_some() { !LARGE } else { !(LARGE | TIMED) };

    /// Wraps the heads and bodies of a bucket.
    pub fn new(bytes: Block) -> Self {
        Bucket(bytes, PhantomData)
    }

    /// Builds a bucket by copying items from other buckets.
    pub fn of<'b>(items: impl Iterator<Item = (&'b Self, Place)> + Clone) -> Self
    where
        V: 'b,
    {
        let size = items.clone().map(|(_, place)| Self::HEAD + place.body.len()).sum();
        let mut bytes = vec![0; rounded(size)];
        let mut room = &mut bytes[..];
        for (bucket, place) in items {
            let (head, rest) = room.split_at_mut(Self::HEAD);
            let (rest, body) = rest.split_at_mut(rest.len() - place.body.len());
            head.copy_from_slice(&bucket.0[place.head..][..Self::HEAD]);
            body.copy_from_slice(&bucket.0[place.body]);
            room = rest;
        }
        Bucket::new(Block::of(bytes))
    }

    /// Iterates over the item positions in insertion order.
    #[inline(always)]
    pub fn places(&self) -> impl Iterator<Item = Place> + Clone {
        let (mut head, mut rest) = (0, &self.0[..]);
        std::iter::from_fn(move || {
            let bytes = rest.get(..Self::HEAD).filter(|bytes| bytes[0] != 0)?;
            let (mark, key_len) = (bytes[0], bytes[1]);
            let length = usize::from(key_len) + V::SIZE.unwrap_or_else(|| usize::from(bytes[Self::HEAD - 1]));
            let body = head + rest.len() - length..head + rest.len();
            let place = Place { head, mark, key_len, body };
            (head, rest) = (head + Self::HEAD, &rest[Self::HEAD..rest.len() - length]);
            Some(place)
        })
    }

    /// Iterates over the positions of the items with this tag.
    #[inline(always)]
    pub fn candidates(&self, tag: Tag) -> impl Iterator<Item = Place> {
        self.places().filter(move |place| place.mark & Self::TAG == tag.0)
    }

    /// Finds a member among the `count` small items of a set, eight at a time. There must be more than 16.
    pub fn find_among(&self, count: usize, tag: Tag, key: &[u8]) -> Option<Place> {
        let key_len = u8::try_from(key.len()).ok()?;
        let wanted = i16x8::splat(i16::from_le_bytes([tag.0, key_len]));
        // The lengths of the earlier items, summed by lane.
        let mut passed = i16x8::splat(0);
        for (number, bytes) in self.0.as_chunks::<16>().0[..count.div_ceil(8)].iter().enumerate() {
            let heads =
                i16x8::from_array(std::array::from_fn(|at| i16::from_le_bytes([bytes[2 * at], bytes[2 * at + 1]])));
            let lengths: i16x8 = (heads >> 8_u32) & i16x8::splat(0xFF);
            let mut matches = heads.simd_eq(wanted).to_bitmask();
            while matches != 0 {
                let lane = matches.trailing_zeros() as usize;
                matches &= matches - 1;
                if 8 * number + lane >= count {
                    break;
                }
                let is_earlier = i16x8::splat(lane as i16).simd_gt(i16x8::from_array([0, 1, 2, 3, 4, 5, 6, 7]));
                let end = self.0.len() - (passed + (lengths & is_earlier)).reduce_add() as usize;
                let body = end - key.len()..end;
                if are_equal(&self.0[body.clone()], key) {
                    return Some(Place { head: 2 * (8 * number + lane), mark: tag.0, key_len, body });
                }
            }
            passed += lengths;
        }
        None
    }

    /// Returns the heads and the bodies.
    pub fn parts(&self) -> (&[u8], &[u8]) {
        let gap = self.gap();
        (&self.0[..gap.start], &self.0[gap.end..])
    }

    /// Like `parts`, but faster, given the number of items.
    #[expect(clippy::chunks_exact_to_as_chunks, reason = "`HEAD` depends on `V`, so it cannot be a const argument")]
    pub fn parts_of(&self, count: usize) -> (&[u8], &[u8]) {
        let heads = &self.0[..count * Self::HEAD];
        let length = |head: &[u8]| usize::from(head[1]) + V::SIZE.unwrap_or_else(|| head[Self::HEAD - 1].into());
        (heads, &self.0[self.0.len() - heads.chunks_exact(Self::HEAD).map(length).sum::<usize>()..])
    }

    /// Returns whether an item may have this tag. A SIMD check of the first 32 bytes avoids the unpredictable exit branch of a
    /// loop over the headers.
    #[inline(always)]
    pub fn may_have(&self, tag: Tag) -> bool {
        let Some(([low, high], _)) = self.0.first_chunk::<32>().map(|first| first.as_chunks()) else { return true };
        let marks_equal_to = |value: u8| {
            let mask =
                |bytes| (u8x16::from_array(bytes) & u8x16::splat(Self::TAG)).simd_eq(u8x16::splat(value)).to_bitmask();
            (mask(*low) | mask(*high) << 16) & Self::MARKS
        };
        // No head has the mark 0, so a match after the first zero mark lies beyond the heads and is ignored.
        marks_equal_to(tag.0).trailing_zeros() <= marks_equal_to(0).trailing_zeros()
    }

    /// Returns the item at `place`.
    #[inline(always)]
    pub fn item(&self, place: &Place) -> Item<'_> {
        let (key, value) = self.0[place.body.start..Self::value_end(place)].split_at(place.key_len.into());
        match key.first_chunk() {
            Some(number) if place.mark & LARGE != 0 => Item::Large(u32::from_le_bytes(*number)),
            _ => Item::Small(key, value),
        }
    }

    /// Returns a mutable reference to a small item's value.
    pub fn value_mut(&mut self, place: &Place) -> &mut [u8] {
        &mut self.0[place.body.start + usize::from(place.key_len)..Self::value_end(place)]
    }

    #[inline(always)]
    fn value_end(place: &Place) -> usize {
        place.body.end - if V::SIZE.is_none() && place.mark & TIMED != 0 { TIME } else { 0 }
    }

    /// Returns an item's expiry time.
    #[inline]
    pub fn time(&self, place: &Place) -> Option<u64> {
        self.0[Self::value_end(place)..place.body.end].try_into().ok().map(u64::from_le_bytes)
    }

    /// Sets or removes an item's expiry time. The item keeps its position among the others.
    pub fn set_time(&mut self, place: &Place, time: Option<u64>) {
        assert!(V::SIZE.is_none(), "a time counts toward the value length");
        let (old, new) = (place.body.end - Self::value_end(place), if time.is_some() { TIME } else { 0 });
        let mut end = place.body.end;
        if old != new {
            let mut gap = self.gap();
            if gap.len() < new {
                let size = self.0.len();
                gap = self.resize(gap.clone(), rounded(size - gap.len() + new));
                end += self.0.len() - size;
            }
            self.0.copy_within(gap.end..end - old, gap.end + old - new);
            self.0[gap.end..gap.end + old].fill(0);
            self.0[place.head] ^= TIMED;
            self.0[place.head + 2] = self.0[place.head + 2] + new as u8 - old as u8;
        }
        if let Some(time) = time {
            self.0[end - TIME..end].copy_from_slice(&time.to_le_bytes());
        }
    }

    /// Updates the index of the large item at `place`.
    pub fn renumber(&mut self, place: &Place, number: u32) {
        self.0[place.body.start..][..4].copy_from_slice(&number.to_le_bytes());
    }

    /// Adds a small item.
    pub fn push(&mut self, tag: Tag, key: &[u8], value: &[u8]) {
        self.add(tag.0, key, value.len()).copy_from_slice(value);
    }

    /// Adds a reference to a large item.
    pub fn push_large(&mut self, tag: Tag, number: u32) {
        self.add(tag.0 | LARGE, &number.to_le_bytes(), V::SIZE.unwrap_or(0));
    }

    /// Removes an item.
    pub fn remove(&mut self, place: &Place) {
        let gap = self.gap();
        let wider = gap.start - Self::HEAD..gap.end + place.body.len();
        self.0.copy_within(place.head + Self::HEAD..gap.start, place.head);
        self.0.copy_within(gap.end..place.body.start, wider.end);
        self.0[wider.clone()].fill(0);
        let left = self.0.len() - wider.len();
        if self.0.len() > rounded(left) + left / 4 {
            self.resize(wider, rounded(left));
        }
    }

    /// Prefetches the headers, or the whole bucket if it is small.
    #[inline]
    pub fn prefetch_heads(&self) {
        prefetch_lines(&self.0, if self.0.len() <= PREFETCH_LINES * 64 { PREFETCH_LINES } else { 1 });
    }

    /// Prefetches all small items.
    #[inline]
    pub fn prefetch_all(&self) {
        self.0.iter().step_by(64).for_each(prefetch);
    }

    /// Prefetches the body of the first item with this tag. The headers should already be cached.
    #[inline]
    pub fn prefetch_body(&self, tag: Tag) {
        if self.0.len() > PREFETCH_LINES * 64
            && let Some(place) = self.candidates(tag).next()
        {
            let body = &self.0[place.body];
            prefetch_lines(body, PREFETCH_LINES);
            body.last().into_iter().for_each(prefetch);
        }
    }

    /// Returns the size of the bucket's allocation, excluding the `Bucket` value itself.
    pub fn bytes(&self) -> usize {
        self.0.len()
    }

    /// Adds a header and a key. Returns the space for the value.
    fn add(&mut self, mark: u8, key: &[u8], value_len: usize) -> &mut [u8] {
        let (mut gap, size) = (self.gap(), Self::HEAD + key.len() + value_len);
        if gap.len() < size {
            gap = self.resize(gap.clone(), rounded(self.0.len() - gap.len() + size));
        }
        self.0[gap.start..][..Self::HEAD].copy_from_slice(&[mark, key.len() as u8, value_len as u8][..Self::HEAD]);
        let (key_room, value_room) = self.0[gap.end - value_len - key.len()..gap.end].split_at_mut(key.len());
        key_room.copy_from_slice(key);
        value_room
    }

    /// Returns the free range between the headers and the bodies.
    fn gap(&self) -> Range<usize> {
        self.places().last().map_or(0..self.0.len(), |last| last.head + Self::HEAD..last.body.start)
    }

    /// Reallocates to `size` bytes by growing or shrinking `gap`. Returns the new gap.
    fn resize(&mut self, gap: Range<usize>, size: usize) -> Range<usize> {
        let (heads, bodies) = (&self.0[..gap.start], &self.0[gap.end..]);
        let gap = heads.len()..size - bodies.len();
        let mut bytes = Vec::with_capacity(size);
        bytes.extend_from_slice(heads);
        bytes.resize(gap.end, 0);
        bytes.extend_from_slice(bodies);
        self.0 = Block::of(bytes);
        gap
    }
}

impl<V> Defrag for Bucket<V> {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        self.0.defrag(part, relocator)
    }
}
