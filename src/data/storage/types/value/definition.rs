//! The interface of a value type.

use super::decode::Decoder;
use crate::codec::Style;
use crate::codec::batch::Batch;
use crate::codec::module::ModuleId;
use crate::codec::version::Version;
use crate::types::packed::{Packer, Unpacker};
use coreslot_base::digest::Digest;
use coreslot_base::heap::Defrag;

/// A value with more heap bytes than this is freed in the background.
pub const SLOW_TO_FREE: usize = 64 * 1024;

/// Everything that the store, snapshots and files need from a value type.
pub trait ValueType {
    /// The owned form: the type itself, or a pointer if the type is larger than two machine words. COPY clones this form.
    type Owned: Clone + Send;
    /// The element type of the store's slab: `Owned` if its default value allocates nothing, otherwise `Option<Owned>`.
    type Stored: SlabEntry<Self::Owned> + Defrag;

    /// The reply of TYPE.
    const NAME: &str;
    /// Redis's `OBJ_*` number, which is part of the digest.
    const REDIS_TYPE: u32;

    /// Returns the reply of OBJECT ENCODING.
    fn encoding(&self) -> &'static str;

    /// Returns the heap usage in bytes, in O(1).
    fn size(&self) -> usize;

    /// Returns the heap usage of the owned form in bytes. A type overrides this if `size` cannot compute the usage from `&self`.
    fn owned_size(&self, _owned: &Self::Owned) -> usize {
        self.size()
    }

    /// Returns whether dropping this value of `size` bytes would stall the event loop.
    fn is_slow_to_free(&self, size: usize) -> bool {
        size > SLOW_TO_FREE
    }

    /// Frees about `budget` elements. Returns false once the rest is cheap to drop.
    fn free_some(owned: &mut Self::Owned, budget: usize) -> bool;

    /// Returns a lower bound on the time at which a part of the value, such as a hash field, expires.
    #[inline(always)]
    fn next_expiry(&self) -> Option<u64> {
        None
    }

    /// Whether the type has a [packed form](crate::types::packed), and so defines the next two methods.
    const PACKS: bool = false;

    /// Writes the start of the packed form, and returns the rest. Returns `None` if this value has no such form.
    #[inline(always)]
    fn pack(&self, _: &mut Packer<'_>) -> Option<&[u8]> {
        None
    }

    /// Reverses `pack`.
    fn unpack(_: Unpacker<'_>) -> Self
    where
        Self: Sized,
    {
        unreachable!("the type has no packed form")
    }

    /// Like `next_expiry`, for a packed form.
    #[inline(always)]
    fn packed_expiry(_: &[u8]) -> Option<u64> {
        None
    }

    /// Adds the content to a DEBUG DIGEST, independently of its encoding.
    fn add_to_digest(&self, digest: &mut Digest);

    /// Returns the RDB type byte, and the oldest RDB version that has it.
    fn rdb_type(&self, style: Style) -> (u8, Version);

    /// Writes the value in RDB format, without its type byte.
    fn put_rdb(&self, out: &mut Vec<u8>, style: Style);

    /// Writes commands that recreate the value.
    fn put_commands(&self, batch: &mut Batch<'_>);

    /// Returns a copy-on-write clone of a large value, for a snapshot. `None` makes the snapshot write the value in one step.
    fn freeze(&self) -> Option<Box<dyn Pieces>>;

    /// Returns a decoder if `rdb_type` is an encoding of this type.
    fn decoder(rdb_type: u8) -> Option<Decoder>;

    /// Returns a decoder for the data after a module type ID, if the ID belongs to this type. Only types that Redis implements as
    /// modules have such IDs.
    fn module_decoder(_id: ModuleId) -> Option<Decoder> {
        None
    }
}

/// Holds a `T` in a slab, where the default value marks a vacant entry. The methods return `None` only for a vacant entry.
pub trait SlabEntry<T>: Default + From<T> {
    fn owned(&self) -> Option<&T>;
    fn owned_mut(&mut self) -> Option<&mut T>;
    fn into_owned(self) -> Option<T>;
}

impl<T: Default> SlabEntry<T> for T {
    fn owned(&self) -> Option<&T> {
        Some(self)
    }

    fn owned_mut(&mut self) -> Option<&mut T> {
        Some(self)
    }

    fn into_owned(self) -> Option<T> {
        Some(self)
    }
}

impl<T> SlabEntry<T> for Option<T> {
    fn owned(&self) -> Option<&T> {
        self.as_ref()
    }

    fn owned_mut(&mut self) -> Option<&mut T> {
        self.as_mut()
    }

    fn into_owned(self) -> Option<T> {
        self
    }
}

/// The owned form of a type.
pub type Owned<T> = <T as ValueType>::Owned;

/// Writes an RDB string, and charges it to the budget of a snapshot step.
pub type PutString<'a> = &'a mut dyn FnMut(&mut Vec<u8>, &[u8]);

/// A point-in-time copy of a large value, which is serialized in pieces of bounded size. Pieces are requested in order from 0.
pub trait Pieces: Send {
    /// Writes the RDB bytes that precede the pieces, such as the element count.
    fn put_head(&self, out: &mut Vec<u8>, style: Style);

    /// Writes a piece in RDB format. Returns false when the value is complete.
    fn put_piece(&mut self, number: usize, out: &mut Vec<u8>, style: Style, put: PutString<'_>) -> bool;

    /// Returns the bytes that the last `put_piece` has read without passing them to `put`.
    fn bytes_read(&self) -> usize {
        0
    }

    /// Writes a piece as commands. Returns false when the value is complete.
    fn put_piece_commands(&mut self, number: usize, batch: &mut Batch<'_>) -> bool;

    /// Frees about `budget` elements that the live value no longer shares. Returns whether any remain.
    fn free_unshared(&mut self, budget: usize) -> bool;
}
