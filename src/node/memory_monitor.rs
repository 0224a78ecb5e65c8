//! A thread that measures the heap for the data cores' defragmenters. Near `maxmemory`, it also makes the allocator return free
//! pages to the kernel early. During a snapshot, it reports when memory runs short.
//!
//! Both operations take the allocator's locks and can last milliseconds, which neither a data core nor the bus core can afford.

use crate::config::memory::{free_memory, memory_reserve};
use coreslot_base::{heap, pages};
use coreslot_cores::unpinned;
use coreslot_plane::memory_limit::defragmenter::HeapGauge;
use std::io;
use std::time::{Duration, Instant};

/// The interval between heap measurements, unless memory usage is near the limit and changing.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
/// The assumed allocation rate, in bytes per millisecond. Near the limit, the polling interval is the time that it takes to
/// allocate 4% of the limit at this rate.
const RATE: u64 = 500_000;

/// Starts the thread, which runs until the process exits.
///
/// # Errors
/// If it cannot be spawned.
pub fn start(gauge: HeapGauge) -> io::Result<()> {
    unpinned::spawn_light("memory", move || run(&gauge))
}

/// Returns the process's RSS in bytes.
pub fn resident() -> u64 {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    statm.split(' ').nth(1).and_then(|pages| pages.parse().ok()).unwrap_or(0) * pages::page_size() as u64
}

/// Publishes whether the free memory is below a reserve. Returns the milliseconds within which that could change.
fn check_shortage(gauge: &HeapGauge) -> u64 {
    let reserve = memory_reserve();
    let mut free = gauge.is_watched().then(free_memory).flatten().unwrap_or(u64::MAX);
    if free < reserve {
        heap::purge();
        free = free_memory().unwrap_or(free);
    }
    gauge.set_shortage((free < reserve).then_some(reserve / 4));
    free / RATE / 16
}

fn run(gauge: &HeapGauge) {
    let (baseline, mut last_rss, mut next_measurement) = (resident(), 0, Instant::now());
    loop {
        let (limit, rss) = (gauge.limit(), resident().saturating_sub(baseline));
        let (is_near_limit, threshold) = (limit > 0 && rss > limit / 2, (limit / 256).max(128 << 10));
        if Instant::now() >= next_measurement || is_near_limit && rss.abs_diff(last_rss) > threshold {
            let (before, stats) = (gauge.stats(), heap::stats());
            gauge.publish(stats);
            if is_near_limit && rss > limit && stats.dirty > 2 * threshold {
                heap::purge_some((rss - limit).min(stats.dirty - threshold));
            }
            let is_changing = is_near_limit && stats.fragmented.abs_diff(before.fragmented) > threshold;
            (last_rss, next_measurement) =
                (rss, Instant::now() + if is_changing { Duration::ZERO } else { IDLE_INTERVAL });
        }
        let interval = check_shortage(gauge).min(if is_near_limit { limit / 25 / RATE } else { u64::MAX });
        std::thread::sleep(Duration::from_millis(interval.clamp(5, 100)));
    }
}
