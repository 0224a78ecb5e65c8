//! The packed form of a small collection: one run of bytes, which the store keeps in the key's entry.
//!
//! ```text
//! listpack  0 | listpack                    or, if it is short:  entry count | entries
//! intset    0 | intset                      or, if it is short:  width | integers
//! dict      DICT | item count | one bucket
//! ```
//!
//! `hash/packed.rs` adds field TTLs. The form exists only in memory, so it is trusted.
//!
//! **Invariant:** unpacking gives a collection with the same content, encoding and RDB type. Only the order of a dict may differ.
//! `store/values/packed/tests.rs` checks this against collections that were never packed.
#![allow(unsafe_code, reason = "a view borrows the bytes of its entry")]

use super::block::Block;
use crate::key::KeyHasher;
use bumpalo::Bump;
use coreslot_base::heap::rounded;

/// The first byte of a listpack or intset that has kept its header, so that a view needs no copy.
pub const WHOLE: u8 = 0;
/// First bytes from this one on belong to hashes with field TTLs, and to dicts.
pub const TIMED: u8 = 0xF0;
pub const DICT: u8 = 0xFF;
/// The spare bytes of an unpacked listpack or intset, which save most edits a reallocation.
const SPARE: usize = 32;

/// Receives the start of a packed form. A collection returns the rest as a slice of its own bytes, which saves a copy.
pub struct Packer<'p> {
    pub head: &'p mut Vec<u8>,
    /// The store's hasher. A dict with another one is not packed.
    pub hasher: KeyHasher,
    /// The store rejects a longer form. A collection must give up in O(1) if it is far beyond this.
    pub limit: usize,
}

impl Packer<'_> {
    /// Returns whether a listpack or intset of this size is worth copying for each read, in order to save its header.
    pub fn is_short(&self, size: usize) -> bool {
        size <= self.limit / 8
    }
}

/// Reads a packed form from its start.
pub struct Unpacker<'u> {
    rest: &'u [u8],
    pub hasher: KeyHasher,
    /// Set for a view: its blocks borrow `rest`, or this arena.
    lender: Option<&'u Bump>,
}

impl<'u> Unpacker<'u> {
    /// Unpacks a collection that owns its memory.
    #[inline]
    pub fn new(bytes: &'u [u8], hasher: KeyHasher) -> Unpacker<'u> {
        Unpacker { rest: bytes, hasher, lender: None }
    }

    /// Unpacks a view, whose blocks borrow `bytes` or `bump`.
    ///
    /// # Safety
    /// The view must never be changed. After `'u`, it may only be dropped.
    #[inline]
    pub unsafe fn lending(bytes: &'u [u8], hasher: KeyHasher, bump: &'u Bump) -> Unpacker<'u> {
        Unpacker { rest: bytes, hasher, lender: Some(bump) }
    }

    /// Returns the next byte without consuming it.
    #[inline]
    pub fn peek(&self) -> u8 {
        self.rest[0]
    }

    #[inline]
    pub fn byte(&mut self) -> u8 {
        self.bytes(1)[0]
    }

    #[inline]
    pub fn bytes(&mut self, count: usize) -> &'u [u8] {
        self.rest.split_off(..count).expect("a packed form is complete")
    }

    /// Consumes `count` bytes, and returns them as a block.
    #[inline]
    pub fn block(&mut self, count: usize) -> Block {
        Unpacker { rest: self.bytes(count), ..*self }.into_exact_block()
    }

    /// Returns the number of unread bytes.
    #[inline]
    pub fn remaining(&self) -> usize {
        self.rest.len()
    }

    /// Returns a block of exactly the unread bytes.
    #[inline]
    pub fn into_exact_block(self) -> Block {
        match self.lender {
            // SAFETY: the caller of `lending` has made the same promise for the collection that gets this block.
            Some(_) => unsafe { Block::lent(self.rest) },
            None => Block::of(self.rest.to_vec()),
        }
    }

    /// Returns a block that starts with `head`, the unread bytes and `tail`.
    #[inline]
    pub fn into_block(self, head: &[u8], tail: &[u8]) -> Block {
        let size = head.len() + self.rest.len() + tail.len();
        match self.lender {
            Some(_) if size == self.rest.len() => self.into_exact_block(),
            Some(bump) => {
                let mut bytes = bumpalo::collections::Vec::with_capacity_in(size, bump);
                bytes.extend_from_slices_copy(&[head, self.rest, tail]);
                Unpacker { rest: bytes.into_bump_slice(), ..self }.into_exact_block()
            }
            None => {
                let mut bytes = Vec::with_capacity(rounded(size + SPARE));
                for part in [head, self.rest, tail] {
                    bytes.extend_from_slice(part);
                }
                bytes.resize(bytes.capacity(), 0);
                Block::of(bytes)
            }
        }
    }
}
