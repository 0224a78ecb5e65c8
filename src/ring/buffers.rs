//! The pool of receive buffers that a ring shares with the kernel (a "provided buffer ring").
//!
//! The kernel owns a buffer, and may write to it at any time, until a completion returns its ID. The application
//! then owns it until [`BufferPool::release`], and may read it only during that time. A [`BufferId`] represents
//! this ownership, so it is not `Clone`.

use super::Unavailable;
use coreslot_base::pages::page_size;
use io_uring::IoUring;
use io_uring::types::BufRingEntry;
use memmap2::{MmapMut, UncheckedAdvice};
use std::sync::atomic::{AtomicU16, Ordering};

/// A buffer that the kernel has filled and that has not been released yet.
#[derive(Debug, PartialEq, Eq)]
pub struct BufferId(pub(super) u16);

pub(super) struct BufferPool {
    /// The ring of free buffers, read by the kernel. It has `count` entries, and the first entry also stores the tail index.
    ring: MmapMut,
    /// The `count` buffers of `size` bytes each. Accessed only through raw pointers, because the kernel writes to the buffers
    /// that it owns.
    memory: MmapMut,
    pub(super) size: usize,
    count: u16,
    tail: u16,
    /// The number of buffers in circulation, whether free or filled. It grows only on demand, because the kernel cycles through
    /// all of these buffers, so each one costs resident memory and cache space.
    offered: u16,
    /// The number of filled buffers that have not been released.
    taken: u16,
    /// The maximum of `taken` since the last call to `take_surplus`.
    peak: u16,
    /// The buffers that are out of circulation. They use no memory.
    spare: Vec<u16>,
}

/// The initial number of buffers in circulation.
pub(super) const INITIAL_BUFFERS: u16 = 8;

impl BufferPool {
    /// The only buffer group of a ring.
    pub(super) const GROUP: u16 = 0;

    /// Allocates `count` (a power of two) buffers of `size` bytes, and provides an initial subset to the kernel.
    pub(super) fn register(uring: &IoUring, count: u16, size: usize) -> Result<BufferPool, Unavailable> {
        assert!(count.is_power_of_two());
        let map = |bytes| MmapMut::map_anon(bytes).map_err(Unavailable::Memory);
        let ring = map(count as usize * size_of::<BufRingEntry>())?;
        let memory = map(count as usize * size)?;
        // SAFETY: `ring` is page-aligned, holds `count` entries, and is unmapped only after the io_uring instance that reads it
        // (fields of `Uring` drop in order, the io_uring first).
        unsafe { uring.submitter().register_buf_ring_with_flags(ring.as_ptr() as u64, count, Self::GROUP, 0) }
            .map_err(Unavailable::BufferRing)?;
        let spare = (0..count).rev().collect();
        let mut pool = BufferPool { ring, memory, size, count, tail: 0, offered: 0, taken: 0, peak: 0, spare };
        pool.offer(INITIAL_BUFFERS);
        pool.publish();
        Ok(pool)
    }

    /// Takes ownership of a buffer that the kernel has filled.
    pub(super) fn take(&mut self, id: u16) -> BufferId {
        self.taken += 1;
        BufferId(id)
    }

    /// Doubles the number of buffers in circulation, up to `count`, if less than a quarter are free.
    pub(super) fn offer_more_if_short(&mut self) {
        self.peak = self.peak.max(self.taken);
        if self.taken > self.offered - self.offered / 4 {
            self.offer(self.offered.saturating_mul(2));
        }
    }

    /// Increases the number of buffers in circulation to `wanted`, or to `count` if that is lower.
    fn offer(&mut self, wanted: u16) {
        while self.offered < wanted
            && let Some(id) = self.spare.pop()
        {
            self.offered += 1;
            self.put(BufferId(id));
        }
    }

    /// Returns how many buffers have not been needed since the last call.
    pub(super) fn take_surplus(&mut self) -> u16 {
        self.offered.saturating_sub(std::mem::take(&mut self.peak).saturating_mul(4).max(INITIAL_BUFFERS))
    }

    /// Takes a buffer out of circulation, and returns its memory to the system.
    pub(super) fn retire(&mut self, id: BufferId) {
        if self.offered <= INITIAL_BUFFERS {
            return self.release(id);
        }
        self.taken -= 1;
        self.offered -= 1;
        self.spare.push(id.0);
        if self.size.is_multiple_of(page_size()) {
            // SAFETY: the range is this buffer, in whole pages of a private mapping. The caller gave up its ID, so neither the
            // kernel nor a reference uses it.
            _ = unsafe {
                self.memory.unchecked_advise_range(UncheckedAdvice::DontNeed, usize::from(id.0) * self.size, self.size)
            };
        }
    }

    pub(super) fn bytes(&self, id: &BufferId, length: usize) -> &[u8] {
        assert!(length <= self.size && id.0 < self.count);
        // SAFETY:
        // - the range lies inside `memory`, by the assertion;
        // - the caller holds the id, so the kernel does not write here, and the `&self` borrow keeps
        //   anyone from releasing it meanwhile.
        unsafe { std::slice::from_raw_parts(self.memory.as_ptr().add(id.0 as usize * self.size), length) }
    }

    /// Returns a buffer to the pool. The kernel sees it after [`publish`](Self::publish).
    pub(super) fn release(&mut self, id: BufferId) {
        self.taken -= 1;
        self.put(id);
    }

    fn put(&mut self, id: BufferId) {
        let index = (self.tail & (self.count - 1)) as usize;
        let address = self.memory.as_ptr() as u64 + (id.0 as usize * self.size) as u64;
        // SAFETY: `index` is below `count`, and the kernel does not read an entry beyond the published
        // tail. The entry's fields are written one by one: the first entry also holds the tail.
        unsafe {
            let entry = &mut *self.ring.as_mut_ptr().cast::<BufRingEntry>().add(index);
            entry.set_addr(address);
            entry.set_len(self.size as u32);
            entry.set_bid(id.0);
        }
        self.tail = self.tail.wrapping_add(1);
    }

    pub(super) fn publish(&mut self) {
        // SAFETY: the tail lies inside the first entry of the mapped ring, 2-byte aligned; the kernel reads
        // it atomically. Release pairs with the kernel's acquire load of the tail.
        unsafe {
            let tail = BufRingEntry::tail(self.ring.as_ptr().cast()).cast_mut();
            AtomicU16::from_ptr(tail).store(self.tail, Ordering::Release);
        }
    }
}
