//! Counts distinct keys in bounded memory, by keeping their smallest hashes.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

/// Counts below this are exact. Larger ones have a standard error of about 3%.
const SAMPLES: usize = 1024;

#[derive(Default)]
pub struct Distinct(BTreeSet<u64>);

impl Distinct {
    pub fn insert(&mut self, key: &[u8]) {
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(key);
        if self.0.len() < SAMPLES {
            self.0.insert(hash);
        } else if Some(&hash) < self.0.last() && self.0.insert(hash) {
            self.0.pop_last();
        }
    }

    pub fn count(&self) -> u64 {
        match self.0.last() {
            Some(largest) if self.0.len() == SAMPLES => (SAMPLES as f64 * u64::MAX as f64 / *largest as f64) as u64,
            _ => self.0.len() as u64,
        }
    }
}
