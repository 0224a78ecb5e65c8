//! Direct receives: the kernel writes a large value into the caller's buffer, which avoids a copy in user space.

use super::make_header;
use coreslot_base::hash::HashMap;

/// The maximum number of bytes to receive beyond the requested length. They hold the rest of the command, such as its options.
const TAIL: usize = 128;

/// The buffers of one direct receive. The kernel owns the whole struct until the completion.
pub struct Landing {
    /// The caller's buffer, with the received data appended.
    pub bytes: Vec<u8>,
    /// The number of bytes requested.
    wanted: usize,
    tail: [u8; TAIL],
    tail_length: usize,
    parts: [libc::iovec; 2],
    header: libc::msghdr,
}

impl Landing {
    /// Returns the data received after the requested bytes.
    pub fn tail(&self) -> &[u8] {
        &self.tail[..self.tail_length]
    }
}

impl std::fmt::Debug for Landing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Landing").field("bytes", &self.bytes.len()).field("tail", &self.tail()).finish()
    }
}

/// The direct receives in flight.
#[derive(Default)]
pub(super) struct Landings {
    /// Keyed by socket slot.
    all: HashMap<u32, Box<Landing>>,
    /// The total number of bytes requested.
    pub(super) wanted: usize,
}

impl Landings {
    /// Registers a receive that appends up to `wanted` bytes to `bytes`. Returns its `msghdr`, which is valid until
    /// [`end`](Self::end).
    pub(super) fn begin(&mut self, slot: u32, mut bytes: Vec<u8>, wanted: usize) -> *mut libc::msghdr {
        bytes.reserve_exact(wanted);
        let empty = libc::iovec { iov_base: std::ptr::null_mut(), iov_len: 0 };
        let header = make_header(std::ptr::null_mut(), 0);
        let landing = Landing { bytes, wanted, tail: [0; TAIL], tail_length: 0, parts: [empty; 2], header };
        self.wanted += wanted;
        let landing = self.all.try_insert(slot, Box::new(landing)).expect("a socket has one receive at a time");
        landing.parts = [
            libc::iovec { iov_base: landing.bytes.spare_capacity_mut().as_mut_ptr().cast(), iov_len: wanted },
            libc::iovec { iov_base: landing.tail.as_mut_ptr().cast(), iov_len: TAIL },
        ];
        landing.header = make_header(landing.parts.as_mut_ptr(), landing.parts.len());
        &raw mut landing.header
    }

    /// Returns the `msghdr` of the direct receive on `slot`, if any.
    pub(super) fn header(&mut self, slot: u32) -> Option<*mut libc::msghdr> {
        self.all.get_mut(&slot).map(|landing| &raw mut landing.header)
    }

    /// Removes the direct receive on `slot`, if any, and returns its buffers.
    ///
    /// # Safety
    /// The receive must have completed with `count` bytes.
    pub(super) unsafe fn end(&mut self, slot: u32, count: usize) -> Option<Box<Landing>> {
        let mut landing = self.all.remove(&slot)?;
        let appended = count.min(landing.wanted);
        self.wanted -= landing.wanted;
        landing.tail_length = count - appended;
        // SAFETY: `begin` reserved `wanted` bytes, and the kernel fills the first `iovec` before the second, so it has
        // initialized `appended` of them.
        unsafe { landing.bytes.set_len(landing.bytes.len() + appended) };
        Some(landing)
    }
}
