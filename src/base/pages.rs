//! A large virtual memory reservation in which only written pages use physical memory.
//!
//! Memory reads as zeroes initially and after [`Pages::release`]. Miri has no demand paging, so it uses a small vector instead.
#![allow(unsafe_code)] // For libc calls, and for memmap2's remap and MADV_DONTNEED, which are sound only for some mappings.

use std::io;
use std::ops::{Deref, DerefMut, Range};

/// Returns the size of a memory page: 4 KiB on x86-64, and up to 64 KiB on aarch64.
pub fn page_size() -> usize {
    // SAFETY: `sysconf` has no preconditions.
    usize::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }).expect("Linux reports its page size")
}

/// Returns the machine's RAM in bytes without reading /proc.
pub fn total_ram() -> Option<u64> {
    // SAFETY: `sysinfo` consists of integers, so zeroes are valid, and the call writes only to it.
    let (result, info) = unsafe {
        let mut info: libc::sysinfo = std::mem::zeroed();
        (libc::sysinfo(&raw mut info), info)
    };
    (result == 0).then(|| info.totalram * u64::from(info.mem_unit))
}

/// Disables transparent huge pages for this process. The kernel would otherwise collapse sparse heap regions into huge pages,
/// which makes released memory resident again.
pub fn disable_huge_pages() -> io::Result<()> {
    let (on, unused): (libc::c_ulong, libc::c_ulong) = (1, 0);
    // SAFETY: this operation takes only integers.
    let result = unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, on, unused, unused, unused) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Returns whether unused address space counts against a limit: `ulimit -v`, or strict overcommit.
pub fn address_space_is_limited() -> bool {
    !cfg!(miri)
        && (rlimit::Resource::AS.get_soft().is_ok_and(|limit| limit != rlimit::INFINITY)
            || std::fs::read("/proc/sys/vm/overcommit_memory").is_ok_and(|mode| mode.starts_with(b"2")))
}

/// A large buffer that is read once, from front to back. It returns the pages that have been read to the system.
#[doc(hidden)]
pub struct Draining {
    bytes: Vec<u8>,
    position: usize,
    /// A page boundary before which the content is gone.
    released: usize,
}

impl Draining {
    const STEP: usize = 1 << 20;

    pub fn new(bytes: Vec<u8>) -> Draining {
        Draining { released: bytes.as_ptr().align_offset(page_size()), position: 0, bytes }
    }

    /// Returns the whole buffer. The bytes before the position are arbitrary.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Appends the bytes from `start` on.
    pub fn append_to(mut self, start: usize, out: &mut Vec<u8>) {
        out.reserve_exact(self.bytes.len() - start);
        for position in (start..self.bytes.len()).step_by(Self::STEP) {
            self.advance_to(position);
            out.extend_from_slice(&self.bytes[position..self.bytes.len().min(position + Self::STEP)]);
        }
    }

    #[inline]
    pub fn advance_to(&mut self, position: usize) {
        self.position = position;
        while !cfg!(miri) && position.saturating_sub(self.released) >= 2 * Self::STEP {
            let pages = &mut self.bytes[self.released..][..Self::STEP];
            // SAFETY: these are whole pages of the heap, which is anonymous and private. They are borrowed exclusively, and read
            // as zeroes afterwards.
            unsafe { libc::madvise(pages.as_mut_ptr().cast(), pages.len(), libc::MADV_DONTNEED) };
            self.released += Self::STEP;
        }
    }
}

impl io::Read for Draining {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let count = (&self.bytes[self.position..]).read(out)?;
        self.advance_to(self.position + count);
        Ok(count)
    }
}

/// Anonymous private memory, seen as bytes.
pub struct Pages(#[cfg(not(miri))] memmap2::MmapMut, #[cfg(miri)] Vec<u8>);

impl Pages {
    /// Reserves `max_len` bytes. On failure, retries with half the size as long as that is at least `min_len`.
    #[cfg(not(miri))]
    pub fn reserve(max_len: usize, min_len: usize) -> io::Result<Pages> {
        let mut length = max_len;
        loop {
            match memmap2::MmapOptions::new().len(length).no_reserve_swap().map_anon() {
                Ok(map) => {
                    // Avoid huge pages. They gave no speedup in a benchmark of random access to 10 million keys, and the first
                    // write to each huge page stalls for 0.2 ms (5 ms in a VM). The advice is only a hint, so a failure is
                    // harmless.
                    let _ = map.advise(memmap2::Advice::NoHugePage);
                    return Ok(Pages(map));
                }
                Err(_) if length / 2 >= min_len => length /= 2,
                Err(error) => return Err(error),
            }
        }
    }

    /// Allocates enough memory for a test.
    #[cfg(miri)]
    pub fn reserve(max_len: usize, _min_len: usize) -> io::Result<Pages> {
        Ok(Pages(vec![0; max_len.min(1 << 20)]))
    }

    /// Extends the mapping to `length` bytes. It may move, but no data is copied.
    #[cfg(not(miri))]
    pub fn grow(&mut self, length: usize) -> io::Result<()> {
        // SAFETY: the mapping is anonymous, so all of it is backed, and `&mut self` proves that nothing refers into it.
        unsafe { self.0.remap(length, memmap2::RemapOptions::new().may_move(true)) }
    }

    /// Extends the vector to `length` bytes.
    #[cfg(miri)]
    pub fn grow(&mut self, length: usize) -> io::Result<()> {
        self.0.resize(length, 0);
        Ok(())
    }

    /// Prefaults the part of `range` inside the mapping: one system call is cheaper than a fault per page. This is only a hint.
    #[cfg_attr(miri, allow(unused_variables))]
    pub fn populate(&mut self, range: Range<usize>) {
        #[cfg(not(miri))]
        let _ =
            self.0.advise_range(memmap2::Advice::PopulateWrite, range.start, range.end.min(self.0.len()) - range.start);
    }

    /// Gives the memory behind `range` back to the system; the range reads as zeroes afterwards.
    /// Partial pages at its ends are cleared, and stay resident.
    #[cfg(not(miri))]
    pub fn release(&mut self, range: Range<usize>) {
        assert!(range.start <= range.end && range.end <= self.0.len());
        // Release only the whole pages inside the range. The kernel would round outward, and erase neighbouring data.
        let page = page_size();
        let start = range.start.next_multiple_of(page).min(range.end);
        let end = (range.end / page * page).max(start);
        self.0[range.start..start].fill(0);
        self.0[end..range.end].fill(0);
        let range = start..end;
        if range.is_empty() {
            return;
        }
        // SAFETY:
        // - the mapping is anonymous and private, so dropped pages read as zeroes, and zeroes are valid bytes;
        // - `&mut self` proves that no reference into the mapping is alive that could see the change;
        // - the range was checked to lie inside the mapping.
        let dropped =
            unsafe { self.0.unchecked_advise_range(memmap2::UncheckedAdvice::DontNeed, range.start, range.len()) };
        if dropped.is_err() {
            // The kernel refused, for example because the memory is locked. The range must still read as zeroes.
            self.0[range].fill(0);
        }
    }

    /// Clears `range`.
    #[cfg(miri)]
    pub fn release(&mut self, range: Range<usize>) {
        self.0[range].fill(0);
    }
}

impl Deref for Pages {
    type Target = [u8];

    #[inline(always)]
    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl DerefMut for Pages {
    #[inline(always)]
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releasing_clears_exactly_the_range_whatever_its_alignment() {
        let (mut pages, page) = (Pages::reserve(1 << 20, 1 << 20).unwrap(), page_size());
        for range in [page..2 * page, page / 4..page / 2, page - 1..3 * page + 1, 0..page / 4] {
            pages[..4 * page].fill(7);
            pages.release(range.clone());
            assert!((0..4 * page).all(|at| (pages[at] == 0) == range.contains(&at)), "{range:?}");
        }
    }
}
