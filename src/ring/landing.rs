//! Receives into memory of the caller's: a long value gets to where it will stay, with no copy but the kernel's.

use super::make_header;
use crate::base::hash::HashMap;

/// Bytes that such a receive takes beyond those that were asked for: the end of a command, with its options.
const TAIL: usize = 128;

/// The memory of one such receive. The kernel has all of it until the completion.
pub struct Landing {
    /// What was given, and what has come behind it.
    pub bytes: Vec<u8>,
    /// How many more of them were asked for.
    wanted: usize,
    tail: [u8; TAIL],
    tail_length: usize,
    parts: [libc::iovec; 2],
    header: libc::msghdr,
}

impl Landing {
    /// Returns what has come beyond the bytes that were asked for.
    pub fn tail(&self) -> &[u8] {
        &self.tail[..self.tail_length]
    }
}

impl std::fmt::Debug for Landing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Landing").field("bytes", &self.bytes.len()).field("tail", &self.tail()).finish()
    }
}

/// The receives of this kind that are in flight.
#[derive(Default)]
pub(super) struct Landings {
    /// By the slots of their sockets.
    all: HashMap<u32, Box<Landing>>,
    /// The bytes that they ask for together.
    pub(super) wanted: usize,
}

impl Landings {
    /// Keeps `bytes` for a receive of `wanted` more. Returns its header, which is valid until [`end`](Self::end).
    pub(super) fn begin(&mut self, slot: u32, mut bytes: Vec<u8>, wanted: usize) -> *mut libc::msghdr {
        bytes.reserve_exact(wanted);
        let nothing = libc::iovec { iov_base: std::ptr::null_mut(), iov_len: 0 };
        let header = make_header(std::ptr::null_mut(), 0);
        let landing = Landing { bytes, wanted, tail: [0; TAIL], tail_length: 0, parts: [nothing; 2], header };
        self.wanted += wanted;
        let landing = self.all.try_insert(slot, Box::new(landing)).expect("a socket has one receive at a time");
        landing.parts = [
            libc::iovec { iov_base: landing.bytes.spare_capacity_mut().as_mut_ptr().cast(), iov_len: wanted },
            libc::iovec { iov_base: landing.tail.as_mut_ptr().cast(), iov_len: TAIL },
        ];
        landing.header = make_header(landing.parts.as_mut_ptr(), landing.parts.len());
        &raw mut landing.header
    }

    /// Returns the header of the receive of `slot`, if it is of this kind.
    pub(super) fn header(&mut self, slot: u32) -> Option<*mut libc::msghdr> {
        self.all.get_mut(&slot).map(|landing| &raw mut landing.header)
    }

    /// Takes the memory back, if the receive of `slot` was of this kind.
    ///
    /// # Safety
    /// That receive has completed, with `count` bytes.
    pub(super) unsafe fn end(&mut self, slot: u32, count: usize) -> Option<Box<Landing>> {
        let mut landing = self.all.remove(&slot)?;
        let own = count.min(landing.wanted);
        self.wanted -= landing.wanted;
        landing.tail_length = count - own;
        // SAFETY: `begin` has reserved `wanted` bytes, and the kernel fills the first part before the second: it has
        // written `own` of them.
        unsafe { landing.bytes.set_len(landing.bytes.len() + own) };
        Some(landing)
    }
}
