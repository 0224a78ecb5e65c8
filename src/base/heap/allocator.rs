//! The global allocator and its controls. The control names are documented in jemalloc's manual, under "mallctl namespace".
#![allow(unsafe_code)] // For the `GlobalAlloc` implementation, and for calls into jemalloc that have no safe binding.

use super::HeapStats;
use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ptr::null_mut;
use std::sync::{LazyLock, OnceLock};
use tikv_jemalloc_ctl::{Access, AsName, raw};
use tikv_jemalloc_sys as sys;
use tikv_jemallocator::Jemalloc;

pub use sys::{free, malloc, realloc};

/// `MALLOCX_TCACHE_NONE`.
const NO_CACHE: i32 = 1 << 8;
/// How long free pages stay resident.
const DECAY_MS: isize = 3000;

thread_local! {
    /// The `MALLOCX` flags of this thread's allocations. If there are any, they include `NO_CACHE`.
    static FLAGS: Cell<i32> = const { Cell::new(0) };
}

/// The index of the arena for [`in_shared_arena`].
static SHARED_ARENA: OnceLock<u32> = OnceLock::new();

struct Allocator;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

// SAFETY: every call goes to jemalloc, whose allocations can be freed with or without the thread cache.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller guarantees a size above zero.
        unsafe {
            match FLAGS.get() {
                0 => Jemalloc.alloc(layout),
                flags => sys::mallocx(layout.size(), flags | sys::MALLOCX_ALIGN(layout.align())).cast(),
            }
        }
    }

    #[inline]
    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: the caller guarantees a live allocation with this layout.
        unsafe {
            match FLAGS.get() {
                0 => Jemalloc.dealloc(pointer, layout),
                _ => sys::dallocx(pointer.cast(), NO_CACHE),
            }
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds this method's contract, and jemalloc's method has the same contract.
        unsafe { Jemalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller upholds this method's contract, and jemalloc's method has the same contract.
        unsafe {
            match FLAGS.get() {
                0 => Jemalloc.realloc(pointer, layout, size),
                flags => sys::rallocx(pointer.cast(), size, flags | sys::MALLOCX_ALIGN(layout.align())).cast(),
            }
        }
    }
}

/// Runs `work` with jemalloc's thread cache bypassed. During defragmentation, the cache would reuse the addresses that were
/// just freed, and so move data back into sparse slabs.
pub(super) fn without_cache(work: impl FnOnce()) {
    with_flags(NO_CACHE, work);
}

/// Runs `work` with allocations from an arena that all threads share. Use it for large buffers that other threads free. In each
/// thread's own arena, the free pages would add up over the threads until they decay.
#[doc(hidden)]
pub fn in_shared_arena(work: impl FnOnce()) {
    with_flags(SHARED_ARENA.get().map_or(0, |arena| NO_CACHE | sys::MALLOCX_ARENA(*arena as usize)), work);
}

fn with_flags(flags: i32, work: impl FnOnce()) {
    let previous = FLAGS.replace(flags);
    work();
    FLAGS.set(previous);
}

/// Configures the allocator. Call it before starting threads.
pub fn init() {
    for name in [&b"arenas.dirty_decay_ms\0"[..], b"arena.0.dirty_decay_ms\0"] {
        // SAFETY: both settings are of type `ssize_t`.
        if let Err(error) = unsafe { raw::write(name, DECAY_MS) } {
            log::warn!("Cannot set jemalloc's decay time: {error}");
        }
    }
    // SAFETY: this control returns an `unsigned`.
    match unsafe { raw::read(b"arenas.create\0") } {
        Ok(arena) => _ = SHARED_ARENA.set(arena),
        Err(error) => log::warn!("Cannot create a jemalloc arena: {error}"),
    }
}

/// Starts or stops jemalloc's background thread, which returns free pages to the OS. Without that thread, an idle node keeps its
/// free pages. The thread inherits the caller's CPU affinity.
pub fn give_back_in_background(on: bool) {
    if let Err(error) = tikv_jemalloc_ctl::max_background_threads::write(1)
        .and_then(|()| tikv_jemalloc_ctl::background_thread::write(on))
    {
        log::warn!("Cannot configure jemalloc's background thread: {error}");
    }
}

/// Returns all free pages to the OS immediately. Takes time proportional to the number of free pages.
pub fn purge() {
    // SAFETY: this control takes and returns nothing. 4096 is `MALLCTL_ARENAS_ALL`.
    unsafe { sys::mallctl(c"arena.4096.purge".as_ptr(), null_mut(), null_mut(), null_mut(), 0) };
}

/// Returns about `bytes` of free pages to the OS, from the arenas that had the most at the last call of [`stats`]. The other
/// arenas keep their pages for reuse, because each purged range costs a TLB shootdown on all cores, and later page faults.
#[doc(hidden)]
pub fn purge_some(bytes: u64) {
    let read = |name: String| -> u64 { name.as_bytes().name().read().unwrap_or(0) };
    let page = read("arenas.page\0".into());
    let arenas = 0..tikv_jemalloc_ctl::arenas::narenas::read().unwrap_or(0);
    let mut dirty = Vec::from_iter(arenas.map(|arena| (page * read(format!("stats.arenas.{arena}.pdirty\0")), arena)));
    dirty.sort_unstable();
    let mut left = bytes;
    while left > 0
        && let Some((size @ 1.., arena)) = dirty.pop()
    {
        let name = format!("arena.{arena}.purge\0");
        // SAFETY: the name ends with a zero byte, and this control takes and returns nothing.
        unsafe { sys::mallctl(name.as_ptr().cast(), null_mut(), null_mut(), null_mut(), 0) };
        left = left.saturating_sub(size);
    }
}

/// Returns the bytes that this thread has allocated, minus those that it has freed.
#[doc(hidden)]
pub fn thread_balance() -> isize {
    use tikv_jemalloc_ctl::thread::{ThreadLocal, allocatedp, deallocatedp};
    thread_local! {
        static COUNTERS: Option<(ThreadLocal<u64>, ThreadLocal<u64>)> = allocatedp::read().ok().zip(deallocatedp::read().ok());
    }
    COUNTERS.with(|it| it.map_or(0, |(allocated, freed)| allocated.get().wrapping_sub(freed.get()) as isize))
}

/// Measures the heap. This locks each jemalloc arena in turn and so can block, which is why data cores do not call it.
pub fn stats() -> HeapStats {
    /// For each size class, the number of regions (allocations) that fit in a slab, and the slab size in bytes.
    static BINS: LazyLock<Vec<(u64, u64)>> = LazyLock::new(|| {
        let count = |name: String| -> u32 { name.as_bytes().name().read().unwrap_or(0) };
        let bin = |bin| (count(format!("arenas.bin.{bin}.nregs\0")), read(format!("arenas.bin.{bin}.slab_size\0")));
        (0..count("arenas.nbins\0".into())).map(bin).map(|(regions, bytes)| (regions.max(1).into(), bytes)).collect()
    });
    fn read(name: String) -> u64 {
        name.as_bytes().name().read().unwrap_or(0)
    }

    let arenas = tikv_jemalloc_ctl::epoch::advance().and_then(|_| tikv_jemalloc_ctl::arenas::narenas::read());
    let dirty = read("stats.arenas.4096.pdirty\0".into()) * read("arenas.page\0".into());
    let [slabs_of, regions_of] = ["curslabs", "curregs"].map(|name| {
        let mut mib = [0; 6];
        let is_known = raw::name_to_mib(format!("stats.arenas.4096.bins.0.{name}\0").as_bytes(), &mut mib).is_ok();
        move |arena: u32, bin: usize| {
            let mib = [mib[0], mib[1], arena as usize, mib[3], bin, mib[5]];
            // SAFETY: both statistics are of type `size_t`.
            if is_known { unsafe { raw::read_mib::<usize>(&mib) }.unwrap_or(0) as u64 } else { 0 }
        }
    });
    let mut fragmented = 0;
    for arena in (0..arenas.unwrap_or(0)).filter(|arena| read(format!("stats.arenas.{arena}.pactive\0")) > 0) {
        for (bin, (regions, bytes)) in BINS.iter().enumerate() {
            if let slabs @ 2.. = slabs_of(arena, bin) {
                let needed = regions_of(arena, bin).div_ceil(*regions);
                fragmented += slabs.saturating_sub(needed) * bytes;
            }
        }
    }
    HeapStats { fragmented, dirty }
}

/// The result of `experimental.utilization.query`.
#[derive(Default)]
#[repr(C)]
struct Utilization {
    /// The address of the slab that is being filled.
    current: usize,
    free: usize,
    regions: usize,
    bytes: usize,
    class_free: usize,
    class_regions: usize,
}

/// Returns whether the slab of `pointer` is emptier than the average of its size class, and the other slabs of that class have
/// room for its contents.
///
/// # Safety
/// `pointer` must lie in the first 4 KiB of a live heap allocation.
pub(super) unsafe fn is_in_sparse_slab(mut pointer: *const u8) -> bool {
    static QUERY: LazyLock<[usize; 3]> = LazyLock::new(|| {
        let mut mib = [0; 3];
        raw::name_to_mib(b"experimental.utilization.query\0", &mut mib)
            .expect("the bundled jemalloc supports this query");
        mib
    });
    let (mut slab, mut size) = (Utilization::default(), size_of::<Utilization>());
    let (output, input) = ((&raw mut slab).cast(), (&raw mut pointer).cast());
    // SAFETY: both buffers have the stated sizes, and the caller guarantees an address that jemalloc allocated.
    let status =
        unsafe { sys::mallctlbymib(QUERY.as_ptr(), QUERY.len(), output, &mut size, input, size_of::<usize>()) };
    status == 0
        && slab.class_free >= slab.regions
        && slab.free * slab.class_regions >= slab.class_free * slab.regions
        && !(slab.current..slab.current + slab.bytes).contains(&pointer.addr())
}
