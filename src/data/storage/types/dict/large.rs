//! Large dict items. Clones of a dict share them, and huge ones are freed incrementally.

use coreslot_base::heap::{Defrag, Relocator, rounded_arc};
use coreslot_base::limits;
use std::ops::Deref;
use std::sync::Arc;

/// A reference-counted item that is stored outside its bucket.
#[derive(Clone)]
pub enum Large {
    /// A single allocation, freed in one step.
    Whole(Arc<[u8]>),
    /// A buffer that can be freed incrementally.
    Huge(Arc<Vec<u8>>),
}

impl Large {
    /// Joins `parts` with one allocation.
    pub fn concat(parts: &[&[u8]]) -> Large {
        let len = parts.iter().map(|part| part.len()).sum();
        if len > limits::FREED_AT_ONCE {
            return parts.concat().into();
        }
        let mut bytes: Arc<[u8]> = std::iter::repeat_n(0, len).collect();
        let mut rest = Arc::make_mut(&mut bytes);
        for part in parts {
            rest.split_off_mut(..part.len()).expect("the parts fit").copy_from_slice(part);
        }
        Large::Whole(bytes)
    }
}

impl Default for Large {
    fn default() -> Self {
        Large::Whole(Arc::default())
    }
}

impl From<Vec<u8>> for Large {
    fn from(bytes: Vec<u8>) -> Large {
        if bytes.len() > limits::FREED_AT_ONCE { Large::Huge(Arc::new(bytes)) } else { Large::Whole(bytes.into()) }
    }
}

impl Deref for Large {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Large::Whole(bytes) => bytes,
            Large::Huge(bytes) => bytes,
        }
    }
}

impl Large {
    /// Returns the heap usage in bytes.
    pub fn heap_bytes(&self) -> usize {
        match self {
            Large::Whole(bytes) => rounded_arc(bytes.len()),
            Large::Huge(bytes) => bytes.len(),
        }
    }

    /// Frees a bounded number of the item's bytes, and returns the shortened item. Returns `None` once the item has been dropped.
    pub fn shrunk(self) -> Option<Large> {
        let Large::Huge(mut bytes) = self else { return None };
        let left = Arc::get_mut(&mut bytes)?;
        left.truncate(left.len().saturating_sub(limits::FREED_AT_ONCE));
        left.shrink_to_fit();
        (left.len() > limits::FREED_AT_ONCE).then_some(Large::Huge(bytes))
    }
}

impl Defrag for Large {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        match self {
            Large::Whole(bytes) => {
                relocator.arc_slice(bytes);
                false
            }
            Large::Huge(bytes) => bytes.defrag(part, relocator),
        }
    }
}
