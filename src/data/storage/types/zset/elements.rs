//! Element storage for a large sorted set. Each element is stored once, under a dense ID.
//!
//! An ID changes only when the last element moves down to replace a removed one. A scan from the highest ID to the lowest
//! therefore visits every element that is present throughout. Memory is allocated and freed one segment at a time.

use crate::types::segments::Segments;
use coreslot_base::heap::{Defrag, Relocator, touched};
use std::sync::Arc;

/// An element's index in the storage.
pub type Id = u32;

/// Maximum length of a member that is stored inline.
const SHORT: usize = 22;
/// Maximum length of a member that is copied with its segment.
const LONG: usize = 256;

/// A member and its score.
#[derive(Clone, Debug)]
pub struct Element {
    /// The member's score.
    pub score: f64,
    member: Member,
}

/// A member's bytes.
#[derive(Clone, Debug)]
enum Member {
    Short {
        length: u8,
        bytes: [u8; SHORT],
    },
    Long(Box<[u8]>),
    /// Hashing such a member again would read all of it, so it keeps its hash.
    Shared {
        hash: [u8; 7],
        bytes: Arc<[u8]>,
    },
}

/// The bits of a hash that an element can keep. The index ignores the others.
pub const HASH_BITS: u64 = !(0xFF << 48);

const _: () = assert!(size_of::<Element>() == 32);

impl Default for Element {
    fn default() -> Self {
        Element { score: 0.0, member: Member::Short { length: 0, bytes: [0; SHORT] } }
    }
}

impl Element {
    /// Creates an element. `hash` is called only for a long member.
    pub fn new(member: &[u8], score: f64, hash: impl FnOnce() -> u64) -> Element {
        let member = if member.len() <= SHORT {
            let mut bytes = [0; SHORT];
            bytes[..member.len()].copy_from_slice(member);
            Member::Short { length: member.len() as u8, bytes }
        } else if member.len() <= LONG {
            Member::Long(member.into())
        } else {
            let [a, b, c, d, e, f, _, h] = hash().to_le_bytes();
            Member::Shared { hash: [a, b, c, d, e, f, h], bytes: member.into() }
        };
        Element { score, member }
    }

    /// Returns the member's bytes.
    pub fn member(&self) -> &[u8] {
        match &self.member {
            Member::Short { length, bytes } => &bytes[..usize::from(*length)],
            Member::Long(bytes) => bytes,
            Member::Shared { bytes, .. } => bytes,
        }
    }

    /// Returns the hash that a long member was created with.
    pub fn kept_hash(&self) -> Option<u64> {
        let Member::Shared { hash: [a, b, c, d, e, f, h], .. } = self.member else { return None };
        Some(u64::from_le_bytes([a, b, c, d, e, f, 0, h]))
    }

    /// Returns the heap usage in bytes.
    fn heap_bytes(&self) -> usize {
        match &self.member {
            Member::Short { .. } => 0,
            Member::Long(bytes) => touched(bytes.len()),
            Member::Shared { bytes, .. } => touched(bytes.len() + 2 * size_of::<usize>()),
        }
    }
}

/// A copy-on-write array of elements, indexed by ID.
#[derive(Clone, Debug, Default)]
pub struct Elements {
    elements: Segments<Element>,
    /// The heap bytes of the members that are too long to be stored inline.
    long_member_bytes: usize,
}

impl Elements {
    /// Returns the number of elements.
    pub fn len(&self) -> usize {
        self.elements.len()
    }

    /// Returns whether there are no elements.
    pub fn is_empty(&self) -> bool {
        self.elements.len() == 0
    }

    /// Returns the element with this ID.
    #[inline]
    pub fn get(&self, id: Id) -> &Element {
        &self.elements[id as usize]
    }

    /// Changes a score.
    pub fn set_score(&mut self, id: Id, score: f64) {
        self.elements[id as usize].score = score;
    }

    /// Appends an element and returns its ID.
    ///
    /// # Panics
    /// Panics if there are already 2^32 elements. Callers enforce `limits::MAX_ZSET_MEMBERS`.
    pub fn push(&mut self, element: Element) -> Id {
        let id = Id::try_from(self.len()).expect("a sorted set has fewer than 2^32 members");
        self.long_member_bytes += element.heap_bytes();
        self.elements.push(element);
        id
    }

    /// Removes an element. The last element takes over its ID.
    pub fn remove(&mut self, id: Id) -> Element {
        let removed = self.elements.swap_remove(id as usize).expect("the ID is in bounds");
        self.long_member_bytes -= removed.heap_bytes();
        removed
    }

    /// Frees up to about `budget` elements from the end. Returns whether any remain. Afterwards, only `release` may be called.
    pub fn release(&mut self, budget: usize) -> bool {
        for _ in 0..budget {
            if self.elements.pop_shared() {
                self.long_member_bytes = 0;
                break;
            }
            let Some(element) = self.elements.pop() else { break };
            self.long_member_bytes = self.long_member_bytes.saturating_sub(element.heap_bytes());
        }
        !self.is_empty()
    }

    /// Returns the heap usage in bytes. O(1).
    pub fn heap_bytes(&self) -> usize {
        self.elements.heap_bytes() + self.long_member_bytes
    }
}

impl FromIterator<Element> for Elements {
    fn from_iter<I: IntoIterator<Item = Element>>(elements: I) -> Elements {
        let mut long_member_bytes = 0;
        let elements = elements.into_iter().inspect(|element| long_member_bytes += element.heap_bytes()).collect();
        Elements { elements, long_member_bytes }
    }
}

impl Defrag for Element {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        match &mut self.member {
            Member::Short { .. } => false,
            Member::Long(bytes) => bytes.defrag(part, relocator),
            Member::Shared { bytes, .. } => {
                relocator.arc_slice(bytes);
                false
            }
        }
    }
}

impl Defrag for Elements {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        self.elements.defrag(part, relocator)
    }
}
