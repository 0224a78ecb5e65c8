//! Memory limits, eviction, expiry and freeing.

use super::{FREED_IN_STEPS, INT, LONG, OWN_SCHEDULING};
use crate::config::directive::{Directive, choice, flag, memory, number, special};
use crate::config::value::Kind;

const POLICIES: &[&str] = &[
    "volatile-lru",
    "volatile-lfu",
    "volatile-random",
    "volatile-ttl",
    "allkeys-lru",
    "allkeys-lfu",
    "allkeys-random",
    "noeviction",
    "volatile-lrm",
    "allkeys-lrm",
];

pub(super) const ROWS: &[Directive] = &[
    special(
        "maxmemory",
        Kind::MemoryLimit,
        "0",
        "Memory for data and clients, in bytes or percent of the cgroup limit or RAM; 0 is no limit.",
    ),
    choice("maxmemory-policy", POLICIES, "noeviction", "Which keys are evicted when memory is full."),
    number("maxmemory-samples", 1, INT, "5", "Keys sampled per eviction."),
    number("maxmemory-eviction-tenacity", 0, 100, "10", "How long eviction may block clients; 100 is no limit.")
        .without_effect(FREED_IN_STEPS),
    number("lfu-log-factor", 0, INT, "10", "How slowly the access counter of LFU grows."),
    number("lfu-decay-time", 0, INT, "1", "Minutes after which the access counter of LFU is lowered."),
    number("hz", 0, INT, "10", "How many times a second background work runs, 1 to 500.").clamped(1, 500),
    flag("dynamic-hz", "yes", "Run background work more often when there are many clients.")
        .without_effect(OWN_SCHEDULING),
    number("active-expire-effort", 1, 10, "1", "How many expired keys are deleted per step, 1 to 10."),
    flag("lazyfree-lazy-eviction", "no", "Free evicted values in the background.").always(FREED_IN_STEPS),
    flag("lazyfree-lazy-expire", "no", "Free expired values in the background.").always(FREED_IN_STEPS),
    flag("lazyfree-lazy-server-del", "no", "Free values that a command replaces in the background.")
        .always(FREED_IN_STEPS),
    flag("lazyfree-lazy-user-del", "no", "Make DEL behave like UNLINK.").always(FREED_IN_STEPS),
    flag("lazyfree-lazy-user-flush", "no", "Make FLUSHALL and FLUSHDB default to ASYNC.").always(FREED_IN_STEPS),
    flag("activerehashing", "yes", "Use idle time to resize hash tables.").without_effect(OWN_SCHEDULING),
    flag("jemalloc-bg-thread", "yes", "Return freed memory to the system in the background, on the bus core's CPU."),
    flag("activedefrag", "yes", "Move values in the background to release fragmented memory."),
    memory("active-defrag-ignore-bytes", 1, LONG, "1mb", "Minimum fragmented bytes to start defragmentation."),
    number("active-defrag-threshold-lower", 0, 1000, "10", "Fragmentation percentage that starts defragmentation."),
    number("active-defrag-threshold-upper", 0, 1000, "100", "Fragmentation percentage for maximum effort."),
    number("active-defrag-cycle-min", 1, 99, "1", "Minimum CPU percentage for defragmentation."),
    number("active-defrag-cycle-max", 1, 99, "25", "Maximum CPU percentage for defragmentation below maxmemory."),
    number(
        "active-defrag-cycle-us",
        0,
        100_000,
        "500",
        "Longest defragmentation step below maxmemory, in microseconds.",
    )
    .hidden(),
    number("active-defrag-max-scan-fields", 1, LONG, "1000", "Size from which a value is defragmented in steps.")
        .always("every value is defragmented in steps"),
];
