//! Making a ring, and saying in plain words why there is none.
//!
//! Kernels count a ring's queues as locked memory, of which all processes of a user have a few MiB together. So a
//! process with many rings makes each smaller, as far as that is needed for all of them to take half of the limit at
//! most.

use io_uring::{IoUring, opcode};
use std::io;

/// Sizes of a ring.
#[derive(Clone, Copy, Debug)]
pub struct RingOptions {
    /// Submission entries at most; more in one turn cost another system call.
    pub entries: u32,
    /// Rings that this process makes.
    pub rings: usize,
    /// Sockets the file table has room for.
    pub sockets: u32,
    /// Receive buffers, a power of two.
    pub buffers: u16,
    /// Bytes of a receive buffer.
    pub buffer_size: usize,
}

impl RingOptions {
    /// Sizes that overflow under any load (`debug-tiny-io`). There are more buffers than completion entries, so a single
    /// multishot receive can fill the completion queue.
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
        /// What all rings of the process need.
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

/// The fewest entries of a ring, however little memory may be locked.
const FEWEST_ENTRIES: u32 = 128;

/// Completions that a ring has room for, for each submission.
const COMPLETIONS: u32 = 4;

/// The bytes that a ring with so many entries locks: its queues, and a page each for their ends and for the receive buffers.
fn locked_bytes(entries: u32) -> usize {
    let page = crate::base::pages::page_size();
    (entries as usize * (64 + 4 + COMPLETIONS as usize * 16)).max(page) + 2 * page
}

/// The KiB of locked memory that a node with so many data cores needs: for their rings, and for the bus core's.
pub fn locked_kib(rings: usize) -> usize {
    let needed = BUS_CORE_BYTES + rings * locked_bytes(FEWEST_ENTRIES);
    if needed < LEAST_LIMIT { LEAST_LIMIT / 1024 } else { needed.div_ceil(1024) }
}

/// What the bus core's three rings lock, with the buffers that they have registered.
const BUS_CORE_BYTES: usize = 280 * 1024;

/// The bus core does not start below this limit. Source: glommio 0.9, `Reactor::new`.
const LEAST_LIMIT: usize = 512 * 1024;

/// The entries of each of `rings` rings, `most` if they fit into half of `limit` bytes.
fn entries_within(limit: usize, rings: usize, most: u32) -> u32 {
    let mut entries = most;
    while entries > FEWEST_ENTRIES && rings * locked_bytes(entries) > limit / 2 {
        entries /= 2;
    }
    entries
}

/// The bytes that this process may lock, for which it counts together with all others of its user.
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

/// Makes the largest ring that there is locked memory for.
fn allocate(options: &RingOptions) -> io::Result<IoUring> {
    let mut entries = entries_within(lockable_bytes(), options.rings, options.entries);
    loop {
        let made = IoUring::builder()
            .setup_single_issuer()
            .setup_defer_taskrun()
            .setup_taskrun_flag()
            .setup_submit_all()
            .setup_clamp()
            .setup_cqsize(entries * COMPLETIONS)
            .build(entries);
        match made {
            // Other nodes of the same user may have taken the rest.
            Err(error) if error.raw_os_error() == Some(libc::ENOMEM) && entries > FEWEST_ENTRIES => entries /= 2,
            made => return made,
        }
    }
}

/// A ring, and whether it can make descriptors of its sockets.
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
    fn many_rings_are_small_enough_to_leave_half_of_the_limit() {
        const LIMIT: usize = 8 << 20;
        for rings in [1, 8, 29, 31, 63, 128] {
            let entries = entries_within(LIMIT, rings, 1024);
            assert!(entries == FEWEST_ENTRIES || rings * locked_bytes(entries) <= LIMIT / 2);
            assert!(entries == 1024 || rings * locked_bytes(2 * entries) > LIMIT / 2);
        }
        assert_eq!(entries_within(usize::MAX, 128, 1024), 1024);
        assert!(locked_kib(1) == 512 && locked_kib(63) >= 1824);
    }
}
