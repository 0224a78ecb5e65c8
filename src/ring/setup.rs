//! Creates an io_uring instance, and diagnoses setup failures.
//!
//! The kernel counts a ring's queues as locked memory, typically limited to a few MiB for all processes of a user. A process with
//! many rings therefore shrinks them, aiming to use at most half of the limit.

use io_uring::{IoUring, opcode};
use std::io;

/// Sizes of a ring.
#[derive(Clone, Copy, Debug)]
pub struct RingOptions {
    /// The maximum size of the submission queue. Overflowing it in one turn costs an extra system call.
    pub entries: u32,
    /// The number of rings that this process creates.
    pub rings: usize,
    /// The capacity of the file table.
    pub sockets: u32,
    /// The number of receive buffers, a power of two.
    pub buffers: u16,
    /// The size of each receive buffer, in bytes.
    pub buffer_size: usize,
}

impl RingOptions {
    /// Sizes so small that the queues overflow under any load (`debug-tiny-io`). There are more buffers than completion entries,
    /// so a single multishot receive can fill the completion queue.
    pub const TINY: RingOptions = RingOptions { entries: 1, rings: 1, sockets: 16, buffers: 8, buffer_size: 512 };
}

impl Default for RingOptions {
    fn default() -> Self {
        RingOptions { entries: 1024, rings: 1, sockets: 10_240, buffers: 256, buffer_size: 16 * 1024 }
    }
}

/// Why a ring cannot be created, and how to fix that.
#[derive(Debug, thiserror::Error)]
pub enum Unavailable {
    /// The system call is denied.
    #[error(
        "io_uring is not permitted ({0}). To enable it, set kernel.io_uring_disabled=0, and allow io_uring_setup, \
         io_uring_enter and io_uring_register in the container's seccomp profile"
    )]
    Forbidden(io::Error),
    /// The system call does not exist.
    #[error(
        "io_uring is missing from the kernel, or hidden by seccomp. To enable it, use Linux 6.1 or newer, and allow \
         io_uring_setup, io_uring_enter and io_uring_register in the container's seccomp profile"
    )]
    Absent,
    /// The kernel lacks a required feature.
    #[error("this kernel's io_uring lacks {0}. To enable it, use Linux 6.1 or newer")]
    TooOld(&'static str),
    /// Not enough locked memory.
    #[error(
        "io_uring cannot lock {kib} KiB of memory ({error}). To enable it, raise ulimit -l or LimitMEMLOCK, which all \
         processes of a user share"
    )]
    LockedMemory {
        /// The kernel's error.
        error: io::Error,
        /// The locked memory that all rings of the process need, in KiB.
        kib: usize,
    },
    /// Not enough descriptors.
    #[error("io_uring cannot register its file table ({0}). To enable it, raise ulimit -n or LimitNOFILE")]
    Files(io::Error),
    /// No memory for the buffers.
    #[error("cannot allocate the receive buffers ({0}). Raise ulimit -v, or lower data-cores")]
    Memory(io::Error),
    /// The buffer ring is rejected.
    #[error(
        "io_uring cannot register its receive buffers ({0}). To enable it, raise ulimit -l, or update the kernel: \
         some Ubuntu 6.8 kernels reject valid requests"
    )]
    BufferRing(io::Error),
    /// Any other io_uring error.
    #[error("io_uring setup failed ({0}). To enable it, use Linux 6.1 or newer, outside sandboxes such as gVisor")]
    Other(io::Error),
    /// The epoll backend failed.
    #[error("epoll setup failed ({0}). Raise ulimit -n, or lower data-cores")]
    Epoll(io::Error),
}

/// A low locked-memory limit never shrinks the submission queue below this size.
const MIN_ENTRIES: u32 = 128;

/// Completion queue entries per submission queue entry.
const COMPLETIONS: u32 = 4;

/// Returns a ring's locked bytes: its queues, one page for their heads and tails, and one for the buffer ring.
fn locked_bytes(entries: u32) -> usize {
    let page = coreslot_base::pages::page_size();
    (entries as usize * (64 + 4 + COMPLETIONS as usize * 16)).max(page) + 2 * page
}

/// Returns the KiB of locked memory that a node with `rings` data cores needs, including the bus core's rings.
pub fn locked_kib(rings: usize) -> usize {
    let needed = BUS_CORE_BYTES + rings * locked_bytes(MIN_ENTRIES);
    if needed < MIN_MEMLOCK { MIN_MEMLOCK / 1024 } else { needed.div_ceil(1024) }
}

/// The locked memory of the bus core's three rings, including their registered buffers.
const BUS_CORE_BYTES: usize = 280 * 1024;

/// The bus core cannot start if the locked-memory limit is below this many bytes. Source: glommio 0.9, `Reactor::new`.
const MIN_MEMLOCK: usize = 512 * 1024;

/// Returns a submission queue size at which `rings` rings fit in half of `limit` bytes. Halves `max_entries` until they fit or
/// the size reaches `MIN_ENTRIES`.
fn entries_within(limit: usize, rings: usize, max_entries: u32) -> u32 {
    let mut entries = max_entries;
    while entries > MIN_ENTRIES && rings * locked_bytes(entries) > limit / 2 {
        entries /= 2;
    }
    entries
}

/// Returns the locked-memory limit in bytes. All processes of the same user count toward it.
fn lockable_bytes() -> usize {
    const CAP_IPC_LOCK: u64 = 1 << 14;
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let capabilities =
        status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("CapEff:")?.trim(), 16).ok());
    if capabilities.is_some_and(|capabilities| capabilities & CAP_IPC_LOCK != 0) {
        return usize::MAX;
    }
    rlimit::Resource::MEMLOCK.get().map_or(usize::MAX, |(soft, _)| usize::try_from(soft).unwrap_or(usize::MAX))
}

/// Creates the largest ring that fits in the available locked memory.
fn allocate(options: &RingOptions) -> io::Result<IoUring> {
    let mut entries = entries_within(lockable_bytes(), options.rings, options.entries);
    loop {
        let result = IoUring::builder()
            .setup_single_issuer()
            .setup_defer_taskrun()
            .setup_taskrun_flag()
            .setup_submit_all()
            .setup_clamp()
            .setup_cqsize(entries * COMPLETIONS)
            .build(entries);
        match result {
            // Retry with a smaller ring: other nodes of the same user may have used up the locked-memory limit.
            Err(error) if error.raw_os_error() == Some(libc::ENOMEM) && entries > MIN_ENTRIES => entries /= 2,
            result => return result,
        }
    }
}

/// Creates a ring. Also returns whether it can convert direct descriptors to regular ones.
pub(super) fn build(options: &RingOptions) -> Result<(IoUring, bool), Unavailable> {
    let uring = allocate(options).map_err(|error| match error.raw_os_error() {
        Some(libc::EPERM | libc::EACCES) => Unavailable::Forbidden(error),
        Some(libc::ENOSYS) => Unavailable::Absent,
        Some(libc::EINVAL) => Unavailable::TooOld("SINGLE_ISSUER and DEFER_TASKRUN (Linux 6.1)"),
        Some(libc::ENOMEM) => Unavailable::LockedMemory { error, kib: locked_kib(options.rings) },
        _ => Unavailable::Other(error),
    })?;
    let mut probe = io_uring::Probe::new();
    uring.submitter().register_probe(&mut probe).map_err(Unavailable::Other)?;
    if !probe.is_supported(opcode::MsgRingData::CODE) {
        return Err(Unavailable::TooOld("messages between rings (MSG_RING)"));
    }
    if !uring.params().is_feature_skip_cqe_on_success() || !uring.params().is_feature_ext_arg() {
        return Err(Unavailable::TooOld("CQE_SKIP and EXT_ARG"));
    }
    uring.submitter().register_files_sparse(options.sockets).map_err(Unavailable::Files)?;
    Ok((uring, probe.is_supported(opcode::FixedFdInstall::CODE)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rings_fit_in_half_of_memlock_limit() {
        const LIMIT: usize = 8 << 20;
        for rings in [1, 8, 29, 31, 63, 128] {
            let entries = entries_within(LIMIT, rings, 1024);
            assert!(entries == MIN_ENTRIES || rings * locked_bytes(entries) <= LIMIT / 2);
            assert!(entries == 1024 || rings * locked_bytes(2 * entries) > LIMIT / 2);
        }
        assert_eq!(entries_within(usize::MAX, 128, 1024), 1024);
        assert!(locked_kib(1) == 512 && locked_kib(63) >= 1824);
    }
}
