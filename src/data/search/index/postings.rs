//! The documents that have a term.

use super::slab::allocation_bytes;
use super::window::{Bits, DocId, WINDOW};
use roaring::RoaringBitmap;
use smallvec::SmallVec;

/// Most terms are rare, and a bitmap has a fixed cost of about 200 bytes.
const MAX_FEW: usize = 128;

pub(crate) enum Postings {
    /// In ascending order.
    Few(SmallVec<[DocId; 4]>),
    /// Also has the length.
    Many(Box<RoaringBitmap>, u32),
}

impl Default for Postings {
    fn default() -> Postings {
        Postings::Few(SmallVec::new())
    }
}

impl Postings {
    pub fn len(&self) -> usize {
        match self {
            Postings::Few(docs) => docs.len(),
            Postings::Many(_, len) => *len as usize,
        }
    }

    pub fn insert(&mut self, doc: DocId) {
        match self {
            Postings::Many(docs, len) => *len += u32::from(docs.insert(doc)),
            Postings::Few(docs) => match docs.binary_search(&doc) {
                Ok(_) => {}
                Err(at) if docs.len() < MAX_FEW => docs.insert(at, doc),
                Err(_) => {
                    let all = docs.iter().copied().chain([doc]).collect();
                    *self = Postings::Many(Box::new(all), MAX_FEW as u32 + 1);
                }
            },
        }
    }

    pub fn remove(&mut self, doc: DocId) {
        match self {
            Postings::Few(docs) => {
                if let Ok(at) = docs.binary_search(&doc) {
                    docs.remove(at);
                }
                if docs.spilled() && docs.len() * 4 <= docs.capacity() {
                    docs.shrink_to_fit();
                }
            }
            Postings::Many(docs, len) => {
                *len -= u32::from(docs.remove(doc));
                if *len as usize <= MAX_FEW / 4 {
                    *self = Postings::Few(docs.iter().collect());
                }
            }
        }
    }

    /// Adds the documents of the window at `start` to `bits`. Returns their number.
    pub fn fill(&self, start: DocId, bits: &mut Bits) -> usize {
        match self {
            Postings::Many(docs, _) => {
                let (mut docs, mut buffer, mut count) = (docs.range(start..start + WINDOW), [0; 512], 0);
                loop {
                    let batch = docs.next_many(&mut buffer);
                    if batch.is_empty() {
                        return count;
                    }
                    bits.insert_ascending(batch);
                    count += batch.len();
                }
            }
            Postings::Few(docs) => {
                let rest = &docs[docs.partition_point(|doc| *doc < start)..];
                let count = rest.partition_point(|doc| *doc < start + WINDOW);
                for doc in &rest[..count] {
                    bits.insert(*doc);
                }
                count
            }
        }
    }

    /// Estimates the heap usage.
    pub fn bytes(&self) -> usize {
        match self {
            Postings::Few(docs) if docs.spilled() => allocation_bytes(docs.capacity() * size_of::<DocId>()),
            Postings::Few(_) => 0,
            Postings::Many(_, len) => 200 + *len as usize * 5 / 2,
        }
    }
}
