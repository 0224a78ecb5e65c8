//! Expiry times in a dict: as its values, or attached to some items of a dict of byte strings.

use super::{Bytes, Dict, Raw, Value};

/// A dict value that holds a Unix time in milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct Moment;

impl Value for Moment {
    type Of<'v> = u64;
    const SIZE: Option<usize> = Some(8);

    fn read(bytes: &[u8]) -> u64 {
        bytes.try_into().map_or(u64::MAX, u64::from_le_bytes)
    }
}

impl Raw for u64 {
    type Bytes = [u8; 8];

    fn raw(self) -> [u8; 8] {
        self.to_le_bytes()
    }
}

impl Dict<Moment> {
    /// Returns a key that has this time, and these low bits in its hash. The dict must not be empty.
    pub(crate) fn key_due_at(&self, time: u64, hash: u32) -> Option<&[u8]> {
        let mut items = self.piece(self.bucket_of(hash.into()));
        items.find(|(key, own)| *own == time && self.hash(key) as u32 == hash).map(|(key, _)| key)
    }
}

impl Dict<Bytes> {
    /// Returns the time of `key`, if it has one. Returns `None` if the key is missing.
    pub(crate) fn time_of(&self, key: &[u8]) -> Option<Option<u64>> {
        let (found, _) = self.find(key, self.hash(key))?;
        Some(self.buckets[found.bucket].time(&found.place))
    }

    /// Sets or removes the time of `key`, and returns the previous one. Returns `None` if the key is missing.
    pub(crate) fn replace_time(&mut self, key: &[u8], time: Option<u64>) -> Option<Option<u64>> {
        let (found, _) = self.find(key, self.hash(key))?;
        let old = self.buckets[found.bucket].time(&found.place);
        if old != time {
            self.change(found.bucket, |bucket| bucket.set_time(&found.place, time));
        }
        Some(old)
    }

    /// Iterates over the keys, values and times of bucket `number`.
    pub(crate) fn timed_items(&self, number: usize) -> impl Iterator<Item = (&[u8], &[u8], Option<u64>)> {
        let bucket = &self.buckets[number];
        bucket.places().map(|place| {
            let (key, value) = self.pair(bucket.item(&place));
            (key, value, bucket.time(&place))
        })
    }

    /// Returns a key that has this time, and these low bits in its hash. The dict must not be empty.
    pub(crate) fn key_due_at(&self, time: u64, hash: u32) -> Option<&[u8]> {
        let mut items = self.timed_items(self.bucket_of(hash.into()));
        items.find(|(key, _, own)| *own == Some(time) && self.hash(key) as u32 == hash).map(|(key, ..)| key)
    }
}
