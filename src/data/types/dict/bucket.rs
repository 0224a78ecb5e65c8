//! A bucket: some eight items in one piece of memory. Their heads lie side by side, so that a search reads the first cache
//! line and the item that it finds.
//!
//! ```text
//! bucket  head head head | zeroes, if there is room | body body body          the first item's body is the last
//! head    mark: u8 | key length: u8 | value length: u8, if it varies
//! mark    a tag of 1 to 127 out of the key's hash; the highest bit: it is a large item
//! body    key | value          in the place of a large item's key its number: u32
//! ```

use super::Value;
use crate::base::heap::{Defrag, Relocator, rounded};
use crate::base::prefetch::{prefetch, prefetch_lines};
use std::marker::PhantomData;
use std::ops::Range;
use wide::u8x16;

/// The longest key or value that lies in its bucket. Moving some of these is still quick.
pub const LONGEST: usize = 250;
const LARGE: u8 = 0x80;
/// Cache lines of a bucket that is fetched as a whole.
const FEW_LINES: usize = 3;

/// See the module's description.
pub struct Bucket<V>(Box<[u8]>, PhantomData<V>);

/// What is at one place.
#[derive(Clone, Copy)]
pub enum Item<'b> {
    /// Key and value.
    Small(&'b [u8], &'b [u8]),
    /// The large item with this number.
    Large(u32),
}

/// Where an item lies in its bucket. Valid until that changes.
#[derive(Clone)]
pub struct Place {
    head: usize,
    mark: u8,
    key_len: u8,
    body: Range<usize>,
}

/// The part of a hash that tells the items of a bucket apart: not the bits that the bucket is chosen by.
#[derive(Clone, Copy)]
pub struct Tag(u8);

impl Tag {
    /// Returns the tag of a hash.
    #[inline]
    pub fn of(hash: u64) -> Tag {
        Tag(((hash >> 57) as u8).max(1))
    }
}

impl<V> Default for Bucket<V> {
    fn default() -> Self {
        Bucket(Box::default(), PhantomData)
    }
}

impl<V> Clone for Bucket<V> {
    fn clone(&self) -> Self {
        Bucket(self.0.clone(), PhantomData)
    }
}

impl<V: Value> Bucket<V> {
    /// Bytes of a head.
    const HEAD: usize = if V::SIZE.is_some() { 2 } else { 3 };
    /// Where marks can be in the first 32 bytes, as bits.
    const MARKS: u32 = if V::SIZE.is_some() { 0x5555_5555 } else { 0x4924_9249 };

    /// Returns a bucket of these items of others.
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
        Bucket(bytes.into_boxed_slice(), PhantomData)
    }

    /// Returns the places of its items, in the order in which they came.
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

    /// Returns the places of the items that have this tag.
    #[inline(always)]
    pub fn candidates(&self, tag: Tag) -> impl Iterator<Item = Place> {
        self.places().filter(move |place| place.mark & !LARGE == tag.0)
    }

    /// Returns whether an item may have this tag, by one look at the first bytes: a walk over the heads ends where no processor
    /// can foresee it.
    #[inline(always)]
    pub fn may_have(&self, tag: Tag) -> bool {
        let Some(([low, high], _)) = self.0.first_chunk::<32>().map(|first| first.as_chunks()) else { return true };
        let marks_equal_to = |value: u8| {
            let mask =
                |bytes| (u8x16::new(bytes) & u8x16::splat(!LARGE)).cmp_eq(u8x16::splat(value)).move_mask() as u32;
            (mask(*low) | mask(*high) << 16) & Self::MARKS
        };
        // No head has the mark 0.
        marks_equal_to(tag.0).trailing_zeros() <= marks_equal_to(0).trailing_zeros()
    }

    /// Returns the item at `place`.
    #[inline(always)]
    pub fn item(&self, place: &Place) -> Item<'_> {
        let (key, value) = self.0[place.body.clone()].split_at(place.key_len.into());
        match key.first_chunk() {
            Some(number) if place.mark & LARGE != 0 => Item::Large(u32::from_le_bytes(*number)),
            _ => Item::Small(key, value),
        }
    }

    /// Returns a small item's value, to change it.
    pub fn value_mut(&mut self, place: &Place) -> &mut [u8] {
        &mut self.0[place.body.start + usize::from(place.key_len)..place.body.end]
    }

    /// Gives the large item at `place` another number.
    pub fn renumber(&mut self, place: &Place, number: u32) {
        self.0[place.body.start..][..4].copy_from_slice(&number.to_le_bytes());
    }

    /// Adds a small item.
    pub fn push(&mut self, tag: Tag, key: &[u8], value: &[u8]) {
        self.add(tag.0, key, value.len()).copy_from_slice(value);
    }

    /// Adds a large one.
    pub fn push_large(&mut self, tag: Tag, number: u32) {
        self.add(tag.0 | LARGE, &number.to_le_bytes(), V::SIZE.unwrap_or(0));
    }

    /// Takes an item away.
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

    /// Brings its heads nearer, and its bodies if they are short.
    #[inline]
    pub fn prefetch_heads(&self) {
        prefetch_lines(&self.0, if self.0.len() <= FEW_LINES * 64 { FEW_LINES } else { 1 });
    }

    /// Brings nearer the body of the first item with this tag, when the heads are near.
    #[inline]
    pub fn prefetch_body(&self, tag: Tag) {
        if self.0.len() > FEW_LINES * 64
            && let Some(place) = self.candidates(tag).next()
        {
            let body = &self.0[place.body];
            prefetch_lines(body, FEW_LINES);
            body.last().into_iter().for_each(prefetch);
        }
    }

    /// Bytes it takes besides its place in the directory.
    pub fn bytes(&self) -> usize {
        self.0.len()
    }

    /// Adds a head and a key. Returns where the value goes.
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

    /// Returns where the zeroes between heads and bodies are.
    fn gap(&self) -> Range<usize> {
        self.places().last().map_or(0..self.0.len(), |last| last.head + Self::HEAD..last.body.start)
    }

    /// Gives it `size` bytes in all, by another `gap`. Returns that.
    fn resize(&mut self, gap: Range<usize>, size: usize) -> Range<usize> {
        let (heads, bodies) = (&self.0[..gap.start], &self.0[gap.end..]);
        let gap = heads.len()..size - bodies.len();
        let mut bytes = Vec::with_capacity(size);
        bytes.extend_from_slice(heads);
        bytes.resize(gap.end, 0);
        bytes.extend_from_slice(bodies);
        self.0 = bytes.into_boxed_slice();
        gap
    }
}

impl<V> Defrag for Bucket<V> {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        self.0.defrag(part, relocator)
    }
}
