//! Measures the load of each slot.

use super::planner::Load;
use crate::base::limits::SLOTS;
use crate::node::simple_client::Reply;
use crate::slot::Slot;
use crate::tools::Result;
use crate::tools::cluster::member::Member;
use crate::tools::progress::{Progress, in_parallel, print};
use std::time::{Duration, Instant};

/// A measurement of time has this many intervals, whose differences show its noise.
const INTERVALS: u32 = 10;
/// A cluster is idle if its commands take less than this fraction of one core.
const IDLE: f64 = 0.001;
/// Totals are comparable if the nodes' uptimes differ by at most a tenth, plus this many seconds.
const START_TOLERANCE: u64 = 60;

/// Returns the load under `metric` of the `primaries`, which have the `owned` slots. Time is measured for `duration`.
pub fn load(primaries: &[Member], owned: &[Vec<Slot>], metric: &str, duration: Duration) -> Result<Load> {
    let owners =
        Vec::from_iter(primaries.iter().zip(owned).filter(|(_, slots)| !slots.is_empty()).map(|(node, _)| node));
    let keys = match metric {
        "time" => return time(&owners, owned, duration),
        "keys" => Some(slot_stats(&owners, "key-count")?).filter(|keys| keys.iter().any(|count| *count > 0)),
        _ => None,
    };
    Ok(Load::exact(keys.unwrap_or_else(|| vec![1; SLOTS])))
}

/// Measures how the counters grow. Their totals mislead, because they restart from 0 when a slot gets another owner.
fn time(owners: &[&Member], owned: &[Vec<Slot>], duration: Duration) -> Result<Load> {
    let (mut totals, mut intervals) = (slot_stats(owners, "cpu-usec")?, Vec::new());
    let (start, mut progress) = (Instant::now(), Progress::start());
    print(format!("measuring the load for {} s", duration.as_secs_f64()));
    for done in 0..INTERVALS {
        progress.report(&format!("measured {}%", 100 * done / INTERVALS));
        std::thread::sleep(duration / INTERVALS);
        let previous = std::mem::replace(&mut totals, slot_stats(owners, "cpu-usec")?);
        intervals.push(Vec::from_iter(totals.iter().zip(previous).map(|(now, before)| now.saturating_sub(before))));
    }
    if Duration::from_micros(intervals.iter().flatten().sum()) >= start.elapsed().mul_f64(IDLE) {
        return Ok(Load::sampled(&intervals, owned));
    }
    if cover_the_same_period(owners)? {
        print("the cluster is idle, so the plan uses the time since its start");
    } else {
        print("warning: the cluster is idle, so its load is unknown: run the command under a typical load");
        totals.fill(0);
    }
    Ok(Load::sampled(&[totals], owned))
}

/// Returns whether the nodes started together, and report neither a slot migration nor a promotion since.
fn cover_the_same_period(owners: &[&Member]) -> Result<bool> {
    let uptimes = in_parallel(owners, |node| {
        let has_migrated = node.call("CLUSTER GETSLOTMIGRATIONS").is_ok_and(|jobs| !jobs.list().is_empty());
        let info = node.info()?;
        Ok((!has_migrated && info.number("second_repl_offset") == 0).then(|| info.number("uptime_in_seconds")))
    })?;
    let longest = uptimes.iter().flatten().max().unwrap_or(&0);
    Ok(uptimes.iter().all(|uptime| uptime.is_some_and(|own| longest - own <= longest / 10 + START_TOLERANCE)))
}

/// Returns a field of CLUSTER SLOT-STATS for each slot. It is 0 for the slots of other nodes.
pub fn slot_stats(nodes: &[&Member], field: &str) -> Result<Vec<u64>> {
    let parse = |entry: &Reply| {
        let [Reply::Number(slot), stats] = entry.list() else { return None };
        Some((Slot::new(u16::try_from(*slot).ok()?)?, stats.field(field)?.text().parse::<u64>().ok()?))
    };
    let replies = in_parallel(nodes, |node| {
        let reply = node.call(&format!("CLUSTER SLOT-STATS SLOTSRANGE 0 {}", SLOTS - 1))?;
        let values = reply.list().iter().map(parse).collect::<Option<Vec<_>>>();
        values.ok_or_else(|| format!("{node} does not report {field} per slot: set cluster-slot-stats-enabled yes"))
    })?;
    let mut values = vec![0; SLOTS];
    replies.into_iter().flatten().for_each(|(slot, value)| values[slot.index()] = value);
    Ok(values)
}
