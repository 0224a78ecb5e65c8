//! A *view* is a read-only collection that borrows a [packed form](crate::types::packed). A command reads it like any other.
#![allow(unsafe_code, reason = "a view borrows the bytes of its entry")]

use super::{Kind, Object, Value};
use crate::key::KeyHasher;
use crate::types::packed::Unpacker;
use bumpalo::Bump;
use std::cell::RefCell;
use std::ptr::NonNull;

/// The number of views that are freed together.
const VIEWS_PER_BATCH: usize = 16;
/// The most bytes that are kept for the next batch.
const KEPT_BYTES: usize = 32 << 10;

/// Holds the views of a store.
#[derive(Default)]
pub struct Views {
    bump: Bump,
    objects: RefCell<Vec<NonNull<Object>>>,
}

// SAFETY: the pointers refer to `bump`, which moves with them, and an `Object` is `Send`.
unsafe impl Send for Views {}

impl Views {
    /// Returns a view of a packed collection. It takes memory until a later call of `trim`.
    #[inline]
    pub fn unpack<'v>(&'v self, kind: Kind, bytes: &'v [u8], hasher: KeyHasher) -> Value<'v> {
        // SAFETY: the caller gets only a shared reference, for `'v`.
        let unpacker = unsafe { Unpacker::lending(bytes, hasher, &self.bump) };
        let object = NonNull::from(self.bump.alloc(Object::unpack(kind, unpacker)));
        self.objects.borrow_mut().push(object);
        // SAFETY: only `clear` drops or changes the object, and that cannot run while `self` is borrowed.
        unsafe { object.as_ref() }.value()
    }

    /// Frees the views if there are enough of them.
    #[inline(always)]
    pub fn trim(&mut self) {
        if self.objects.get_mut().len() >= VIEWS_PER_BATCH {
            self.clear();
        }
    }

    #[inline(never)]
    fn clear(&mut self) {
        for object in self.objects.get_mut().drain(..) {
            // SAFETY: each object is listed once and no longer borrowed. Dropping a lent block does not read its bytes.
            unsafe { object.drop_in_place() };
        }
        if self.bump.allocated_bytes() > KEPT_BYTES {
            (self.bump, self.objects) = Default::default();
        } else {
            self.bump.reset();
        }
    }
}

impl Drop for Views {
    fn drop(&mut self) {
        self.clear();
    }
}
