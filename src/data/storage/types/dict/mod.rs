//! The dict: a hash table with byte string keys, for collections of any size.
//!
//! It uses linear hashing. An insertion splits at most one bucket and a removal merges at most two, so no operation moves more
//! than a few items. Items are packed into their buckets: most have a few bytes of overhead, and a lookup reads a few cache
//! lines.
//!
//! ```text
//! n buckets, 2^L <= n < 2^(L+1): hash h maps to bucket h mod 2^(L+1) if that bucket exists, else to h mod 2^L
//! bucket  see `bucket`
//! large   hash: u64 | key length: u32 | key | value       allocated separately if the key or value is long
//! ```
//!
//! Clones are copy-on-write (see `segments`).
//!
//! [`scan`](Dict::scan) traverses the hash space in bit-reversed order. In that order each bucket is one interval, regardless of
//! the bucket count, so an item that is present throughout a scan is visited exactly once. A cursor is the number of the next
//! bucket, so it stays small enough for clients that store it as a floating-point number.

mod bucket;
mod large;
mod packed;
pub(crate) mod times;

use super::segments::Segments;
use crate::key::KeyHasher;
use bucket::{Bucket, Item, LONGEST, Place, Tag};
use coreslot_base::bytes::are_equal;
use coreslot_base::heap::{Defrag, Relocator};
use coreslot_base::prefetch::prefetch;
use coreslot_base::random::Random;
use large::Large;
use smallvec::SmallVec;

/// Average items per bucket above which a bucket is split.
const MAX_LOAD: usize = 8;
/// Buckets per segment. A write to a shared dict copies one segment, which is about a page of 100-byte items.
const SEGMENT: usize = 7;
/// Average items per bucket below which two buckets are merged.
const MIN_LOAD: usize = 3;
/// The number of hash bits that determine the scan order.
const CURSOR_BITS: u32 = 48;
/// Random sampling picks one of this many positions in a bucket, and retries if it is vacant. An item beyond these positions is
/// never picked, but buckets that large are very rare.
const SAMPLE_POSITIONS: usize = 4 * MAX_LOAD;
/// Size of a large item's header in bytes.
const LARGE_HEAD: usize = 12;

/// The value type of a dict, such as `()` or [`Bytes`].
pub trait Value {
    /// The type that callers insert and read.
    type Of<'v>: Raw;
    /// The size of a value in bytes, if it is fixed.
    const SIZE: Option<usize>;

    /// Decodes a value.
    fn read(bytes: &[u8]) -> Self::Of<'_>;
}

/// A value that can be stored as bytes.
pub trait Raw: Copy {
    /// The encoded form.
    type Bytes: AsRef<[u8]>;

    /// Encodes the value.
    fn raw(self) -> Self::Bytes;
}

/// No value: the dict is a set.
impl Value for () {
    type Of<'v> = ();
    const SIZE: Option<usize> = Some(0);

    fn read(_: &[u8]) {}
}

impl Raw for () {
    type Bytes = [u8; 0];

    fn raw(self) -> [u8; 0] {
        []
    }
}

/// A byte string of any length.
#[derive(Clone, Copy, Debug)]
pub struct Bytes;

impl Value for Bytes {
    type Of<'v> = &'v [u8];
    const SIZE: Option<usize> = None;

    fn read(bytes: &[u8]) -> &[u8] {
        bytes
    }
}

impl<'v> Raw for &'v [u8] {
    type Bytes = &'v [u8];

    fn raw(self) -> &'v [u8] {
        self
    }
}

/// A copy-on-write hash table that resizes one bucket at a time.
#[derive(Clone)]
pub struct Dict<V> {
    hasher: KeyHasher,
    buckets: Segments<Bucket<V>, SEGMENT>,
    /// Items stored outside their buckets. Most dicts have none.
    large: Option<Box<Segments<Large>>>,
    len: usize,
    /// Bytes of the buckets and large items.
    bytes: usize,
}

/// The location of an item.
struct Found {
    bucket: usize,
    place: Place,
}

/// A staged prefetch of a key's item. Each step prefetches the memory that the next one reads.
pub struct Probe<'d, V> {
    bucket: &'d Bucket<V>,
    tag: Tag,
}

impl<V: Value> Probe<'_, V> {
    /// Prefetches the bucket's headers, or the item's body if `is_last` is set.
    #[inline]
    pub fn step(&self, is_last: bool) {
        if is_last { self.bucket.prefetch_body(self.tag) } else { self.bucket.prefetch_heads() }
    }
}

impl<V: Value> Dict<V> {
    /// Creates an empty dict without allocating.
    pub fn new(hasher: KeyHasher) -> Self {
        Dict { hasher, buckets: Segments::default(), large: None, len: 0, bytes: 0 }
    }

    /// Returns the number of items.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the dict is empty.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the heap usage in bytes. O(1).
    #[inline(always)]
    pub fn heap_bytes(&self) -> usize {
        let large = self.large.as_ref().map_or(0, |large| size_of::<Segments<Large>>() + large.heap_bytes());
        self.bytes + self.buckets.heap_bytes() + large
    }

    /// The value of `key`.
    #[inline]
    pub fn get(&self, key: &[u8]) -> Option<V::Of<'_>> {
        self.find(key, self.hasher.hash(key)).map(|(_, value)| V::read(value))
    }

    pub(crate) fn hash(&self, key: &[u8]) -> u64 {
        self.hasher.hash(key)
    }

    /// Starts a staged prefetch of `key`.
    #[inline]
    pub fn probe(&self, key: &[u8]) -> Option<Probe<'_, V>> {
        let hash = self.hasher.hash(key);
        let bucket = (self.len > 0).then(|| &self.buckets[self.bucket_of(hash)])?;
        prefetch(bucket);
        Some(Probe { bucket, tag: Tag::of::<V>(hash) })
    }

    /// Returns whether `key` exists.
    #[inline]
    pub fn contains(&self, key: &[u8]) -> bool {
        let hash = self.hasher.hash(key);
        // Optimized for misses, which are common in commands such as SINTER.
        self.len > 0
            && self.buckets[self.bucket_of(hash)].may_have(Tag::of::<V>(hash))
            && self.find(key, hash).is_some()
    }

    /// Inserts or replaces the value of `key`. Returns true if the key is new.
    pub fn insert(&mut self, key: &[u8], value: V::Of<'_>) -> bool {
        let (hash, raw) = (self.hasher.hash(key), value.raw());
        let found = self.find(key, hash).map(|(found, old)| (found, old.len()));
        let is_new = found.is_none();
        let mut time = None;
        if let Some((found, length)) = found {
            if V::SIZE == Some(0) {
                return false;
            }
            if length == raw.as_ref().len() && is_small(key, raw.as_ref()) {
                self.buckets[found.bucket].value_mut(&found.place).copy_from_slice(raw.as_ref());
                return false;
            }
            if let Item::Large(number) = self.buckets[found.bucket].item(&found.place)
                && !is_small(key, raw.as_ref())
                && let Some(large) = &mut self.large
            {
                let item = new_large(key, hash, raw.as_ref());
                self.bytes += item.heap_bytes();
                self.bytes -= std::mem::replace(&mut large[number as usize], item).heap_bytes();
                return false;
            }
            time = self.buckets[found.bucket].time(&found.place);
            self.remove_item(&found);
        }
        let was_wide = self.is_wide(MAX_LOAD);
        self.add_item(key, hash, raw.as_ref());
        if time.is_some() {
            self.change(self.bucket_of(hash), |bucket| {
                let added = bucket.places().last().expect("an item was added");
                bucket.set_time(&added, time);
            });
        }
        if was_wide {
            self.split_unless_packable();
        } else if self.len > self.buckets.len() * MAX_LOAD && !self.postpones_split() {
            self.split();
        }
        is_new
    }

    /// Adds the buckets that `count` items need, so that inserting them moves no items. Does nothing if the dict is empty.
    pub(crate) fn reserve(&mut self, count: usize) {
        while self.len > 0 && self.buckets.len() * MAX_LOAD < count {
            self.split();
        }
    }

    /// Removes `key`. Returns whether it existed.
    pub fn remove(&mut self, key: &[u8]) -> bool {
        let Some((found, _)) = self.find(key, self.hasher.hash(key)) else { return false };
        self.remove_item(&found);
        if self.buckets.len() > 1 && self.len < self.buckets.len() * MIN_LOAD {
            self.merge();
        }
        true
    }

    /// Returns a uniformly random item.
    pub fn random(&self, random: &mut Random) -> Option<(&[u8], V::Of<'_>)> {
        if self.len == 0 {
            return None;
        }
        if self.buckets.len() == 1 {
            return self.items(&self.buckets[0]).nth(random.index(self.len));
        }
        loop {
            let (bucket, place) = (random.index(self.buckets.len()), random.index(SAMPLE_POSITIONS));
            let bucket = &self.buckets[bucket];
            if let Some(place) = bucket.places().nth(place) {
                let (key, value) = self.pair(bucket.item(&place));
                return Some((key, V::read(value)));
            }
        }
    }

    /// Visits the bucket at `cursor`. Returns the next cursor, or 0 at the end. A full scan starts at 0 and visits every item
    /// that is present throughout, regardless of insertions and removals between calls.
    pub fn scan(&self, cursor: u64, mut visit: impl FnMut(&[u8], V::Of<'_>)) -> u64 {
        let count = self.buckets.len();
        if count == 0 {
            return 0;
        }
        let position = scan_position(cursor);
        let bucket = self.bucket_of(cursor);
        let level = 1 << count.ilog2();
        let bits = count.ilog2() + u32::from(bucket >= level || bucket + level < count);
        let start = scan_position(bucket as u64);
        for (key, value) in self.items(&self.buckets[bucket]) {
            // If buckets were merged since the previous call, the cursor may point inside this one. Skip the items before it.
            if position == start || scan_position(self.hasher.hash(key)) >= position {
                visit(key, value);
            }
        }
        scan_position(start + (1 << (CURSOR_BITS - bits)))
    }

    /// All items, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], V::Of<'_>)> {
        self.buckets.iter().enumerate().flat_map(|(number, bucket)| {
            if number == 0 {
                bucket.prefetch_all();
            }
            if number + 1 < self.buckets.len() {
                self.buckets[number + 1].prefetch_all();
            }
            self.items(bucket)
        })
    }

    /// Returns the number of buckets, each of which has about eight items.
    pub fn pieces(&self) -> usize {
        self.buckets.len()
    }

    /// Iterates over the items of bucket `number`.
    pub fn piece(&self, number: usize) -> impl Iterator<Item = (&[u8], V::Of<'_>)> {
        self.items(&self.buckets[number])
    }

    /// Frees about `budget` items. Returns whether any remain. Afterwards, only `release` may be called.
    pub fn release(&mut self, budget: usize) -> bool {
        let mut freed = 0;
        while freed < budget {
            let large = self.large.get_or_insert_default();
            if large.pop_shared() || self.buckets.pop_shared() {
                // A snapshot shares this segment and will free it. Its item sizes are not summed here, so reset the byte count.
                self.bytes = 0;
                freed += MAX_LOAD;
            } else if let Some(item) = large.pop() {
                freed += 1;
                self.bytes = self.bytes.saturating_sub(item.heap_bytes());
                if let Some(left) = item.shrunk() {
                    self.bytes += left.heap_bytes();
                    large.push(left);
                    return true;
                }
            } else if let Some(bucket) = self.buckets.pop() {
                self.bytes = self.bytes.saturating_sub(bucket.bytes());
                freed += MAX_LOAD;
            } else {
                break;
            }
        }
        self.len = self.buckets.len() * MAX_LOAD;
        self.len > 0
    }

    /// The items of one bucket.
    #[inline]
    fn items<'d>(&'d self, bucket: &'d Bucket<V>) -> impl Iterator<Item = (&'d [u8], V::Of<'d>)> {
        bucket.places().map(|place| {
            let (key, value) = self.pair(bucket.item(&place));
            (key, V::read(value))
        })
    }

    #[inline(always)]
    fn pair<'d>(&'d self, item: Item<'d>) -> (&'d [u8], &'d [u8]) {
        match item {
            Item::Small(key, value) => (key, value),
            Item::Large(number) => parts(self.large_item(number)),
        }
    }

    fn large_item(&self, number: u32) -> &Large {
        &self.large.as_ref().expect("a bucket refers to this large item")[number as usize]
    }

    #[inline]
    fn bucket_of(&self, hash: u64) -> usize {
        let count = self.buckets.len();
        let level = 1 << count.ilog2();
        let bucket = hash as usize & (2 * level - 1);
        if bucket < count { bucket } else { bucket & (level - 1) }
    }

    /// Returns where `key` is, and the bytes of its value.
    #[inline(always)]
    fn find(&self, key: &[u8], hash: u64) -> Option<(Found, &[u8])> {
        let number = (self.len > 0).then(|| self.bucket_of(hash))?;
        let bucket = &self.buckets[number];
        if self.is_wide(2 * MAX_LOAD) {
            let place = bucket.find_among(self.len, Tag::of::<V>(hash), key)?;
            return Some((Found { bucket: number, place }, &[]));
        }
        for place in bucket.candidates(Tag::of::<V>(hash)) {
            let (own, value) = self.pair(bucket.item(&place));
            if are_equal(own, key) {
                return Some((Found { bucket: number, place }, value));
            }
        }
        None
    }

    /// Modifies a bucket and updates the byte count.
    fn change(&mut self, bucket: usize, change: impl FnOnce(&mut Bucket<V>)) {
        let bucket = &mut self.buckets[bucket];
        self.bytes -= bucket.bytes();
        change(bucket);
        self.bytes += bucket.bytes();
    }

    /// Adds an item. The key must not exist.
    fn add_item(&mut self, key: &[u8], hash: u64, value: &[u8]) {
        if self.buckets.len() == 0 {
            self.buckets.push(Bucket::default());
        }
        let (bucket, tag) = (self.bucket_of(hash), Tag::of::<V>(hash));
        if is_small(key, value) {
            self.change(bucket, |bucket| bucket.push(tag, key, value));
        } else {
            let large = self.large.get_or_insert_default();
            let number = large.len() as u32;
            let item = new_large(key, hash, value);
            self.bytes += item.heap_bytes();
            large.push(item);
            self.change(bucket, |bucket| bucket.push_large(tag, number));
        }
        self.len += 1;
    }

    fn remove_item(&mut self, found: &Found) {
        let large = match self.buckets[found.bucket].item(&found.place) {
            Item::Small(..) => None,
            Item::Large(number) => Some(number),
        };
        self.change(found.bucket, |bucket| bucket.remove(&found.place));
        self.len -= 1;
        large.into_iter().for_each(|number| self.remove_large(number));
    }

    /// Frees a large item that no bucket references any more. The last large item moves to the vacated index.
    fn remove_large(&mut self, number: u32) {
        let Some(large) = &mut self.large else { return };
        self.bytes -= large.swap_remove(number as usize).map_or(0, |item| item.heap_bytes());
        let old = large.len() as u32;
        if number < old {
            let home = self.bucket_of(large_hash(self.large_item(number)));
            let bucket = &mut self.buckets[home];
            let place = bucket.places().find(|place| matches!(bucket.item(place), Item::Large(own) if own == old));
            place.into_iter().for_each(|place| bucket.renumber(&place, number));
        }
    }

    /// Adds a bucket by splitting the next one in linear hashing order.
    fn split(&mut self) {
        let new = self.buckets.len();
        let old = new - (1 << new.ilog2());
        let both = std::mem::take(&mut self.buckets[old]);
        self.bytes -= both.bytes();
        self.buckets.push(Bucket::default());
        if both.bytes() == 0 {
            return;
        }
        let home = |place: &Place| match both.item(place) {
            Item::Small(key, _) => self.bucket_of(self.hasher.hash(key)),
            Item::Large(number) => self.bucket_of(large_hash(self.large_item(number))),
        };
        let homes: SmallVec<[usize; SAMPLE_POSITIONS]> = both.places().map(|place| home(&place)).collect();
        for half in [old, new] {
            let places = both.places().zip(&homes).filter(|(_, home)| **home == half);
            self.change(half, |bucket| *bucket = Bucket::of(places.map(|(place, _)| (&both, place))));
        }
    }

    /// A split changes two more buckets. While a snapshot shares them, a slightly higher load is cheaper than copying them.
    fn postpones_split(&self) -> bool {
        let count = self.buckets.len();
        self.len <= count * (MAX_LOAD + 1)
            && [count - 1, count - (1 << count.ilog2())].iter().any(|&at| self.buckets.is_shared(at))
    }

    /// Merges the last bucket into the one it was split from.
    fn merge(&mut self) {
        let last = self.buckets.len() - 1;
        let Some(removed) = self.buckets.pop() else { return };
        self.bytes -= removed.bytes();
        self.change(last - (1 << last.ilog2()), |into| {
            let both = [&*into, &removed].into_iter();
            *into = Bucket::of(both.flat_map(|bucket| bucket.places().map(move |place| (bucket, place))));
        });
    }
}

impl Dict<Bytes> {
    /// Adds an item, and releases the pages of `value` while copying them. Returns false if the key exists.
    pub(crate) fn add_owned(&mut self, key: &[u8], value: Vec<u8>) -> bool {
        // Enough of the value to make the item large, and thus the last of `large`.
        let head = value.len().min(LONGEST + 1);
        let is_new = self.insert(key, &value[..head]);
        if let Some(large) = self.large.as_mut().filter(|_| head < value.len()) {
            let last = large.len() - 1;
            let mut item = large[last].to_vec();
            coreslot_base::pages::Draining::new(value).append_to(head, &mut item);
            self.bytes -= std::mem::replace(&mut large[last], item.into()).heap_bytes();
            self.bytes += large[last].heap_bytes();
        }
        is_new
    }
}

impl<V: Value> PartialEq for Dict<V>
where
    for<'v> V::Of<'v>: PartialEq,
{
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().all(|(key, value)| other.get(key).is_some_and(|found| found == value))
    }
}

impl<V: Value> std::fmt::Debug for Dict<V>
where
    for<'v> V::Of<'v>: std::fmt::Debug,
{
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

/// Maps a hash to its position in scan order. The function is its own inverse on the low `CURSOR_BITS` bits.
fn scan_position(hash: u64) -> u64 {
    hash.reverse_bits() >> (u64::BITS - CURSOR_BITS)
}

/// Returns whether an item is stored inline in its bucket.
fn is_small(key: &[u8], value: &[u8]) -> bool {
    key.len() <= LONGEST && value.len() <= LONGEST
}

fn new_large(key: &[u8], hash: u64, value: &[u8]) -> Large {
    Large::concat(&[&hash.to_le_bytes(), &(key.len() as u32).to_le_bytes(), key, value])
}

fn large_hash(item: &[u8]) -> u64 {
    u64::from_le_bytes(item[..8].try_into().expect("large items have a header"))
}

/// Key and value of a large item.
fn parts(item: &[u8]) -> (&[u8], &[u8]) {
    let key_len = u32::from_le_bytes([item[8], item[9], item[10], item[11]]) as usize;
    item[LARGE_HEAD..].split_at(key_len)
}

impl<V> Defrag for Dict<V> {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        self.buckets.defrag(part, relocator) | self.large.defrag(part, relocator)
    }
}

#[cfg(test)]
mod tests;
