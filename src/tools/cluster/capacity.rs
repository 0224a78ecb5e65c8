//! Checks that data fits in a node's memory, and detects keys lost during a copy.

use super::Result;
use super::member::{Info, Member, keyed};
use crate::base::limits::SLOTS;
use crate::node::simple_client::Reply;
use crate::slot::Slot;
use crate::tools::progress::{Progress, print, size};
use std::time::{Duration, Instant};

const WATCH_INTERVAL: Duration = Duration::from_millis(250);

/// The approximate number of bytes to request from a node at once. It is small because the node's output buffer counts toward
/// `maxmemory`, and can cause evictions.
const READ_BYTES: i64 = 256 << 10;

/// Splits `keys` into batches whose values total about `READ_BYTES`. `sizes` holds the MEMORY USAGE reply for each key. A default
/// size is assumed for an error reply.
pub fn read_groups<T>(keys: &[T], sizes: Vec<Reply>) -> impl Iterator<Item = &[T]> {
    let mut sizes = sizes.into_iter().map(|size| match size {
        Reply::Number(bytes) => bytes,
        Reply::Error(_) => READ_BYTES / 8,
        _ => 0,
    });
    let mut sum = 0;
    keys.split_inclusive(move |_| {
        sum = sizes.next().unwrap_or(0) + if sum < READ_BYTES { sum } else { 0 };
        sum >= READ_BYTES
    })
}

/// Returns the bytes that count toward `maxmemory`.
fn used(info: &Info) -> u64 {
    info.number("used_memory").saturating_sub(info.number("mem_not_counted_for_evict"))
}

/// Estimates the size of a node's dataset, excluding server overhead.
pub fn data_size(info: &Info) -> u64 {
    let backlog = if info.is_coreslot() { 0 } else { info.number("mem_replication_backlog") };
    used(info).saturating_sub(info.number("used_memory_startup") + info.number("mem_clients_normal") + backlog)
}

/// Returns the memory usage of each slot in bytes, by running MEMORY USAGE on every key.
pub fn slot_sizes(node: &Member) -> Result<Vec<f64>> {
    let (mut sizes, mut count, mut progress) = (vec![0.0; SLOTS], 0, Progress::start());
    for (db, _) in node.info()?.databases() {
        node.scan(db, |keys| {
            let queries = Vec::from_iter(keys.iter().map(|key| keyed("MEMORY USAGE", key, "")));
            for (key, reply) in keys.iter().zip(node.pipeline_in(db, &queries)?) {
                match reply {
                    Reply::Number(bytes) => sizes[Slot::of_key(key).index()] += bytes as f64,
                    Reply::Error(error) => return Err(format!("MEMORY USAGE failed on {node}: {error}")),
                    _ => {}
                }
            }
            count += keys.len();
            progress.report(&format!("measured {count} keys on {node}"));
            Ok(())
        })?;
    }
    Ok(sizes)
}

/// Returns an error message if `node` has too little memory for its data, and over 5% less than a node that reported `reference`. A full
/// cache is always at its limit, so that alone is no problem.
pub fn lost_capacity(reference: &Info, node: &Member) -> Result<Option<String>> {
    let info = node.info()?;
    let bytes = |info| limit(info).map_or(u64::MAX, |(bytes, _)| bytes);
    Ok(memory_shortfall(node, &info, 0).filter(|_| bytes(&info) < bytes(reference) / 20 * 19))
}

/// Returns an error message if `node` lacks the memory for `more` bytes, which complete its copy of a node that reported
/// `original`. If that one is full, a copy with the same limit is no worse off, and far better than none. Both allow for 5%.
pub fn copy_shortfall(original: &Info, node: &Member, info: &Info, more: i64) -> Option<String> {
    if let Some(((old_limit, old_name), (new_limit, new_name))) = limit(original).zip(limit(info)) {
        let nearly = old_limit / 20 * 19;
        if used(original) >= nearly && new_name == old_name && new_limit >= nearly {
            return None;
        }
    }
    memory_shortfall(node, info, more)
}

/// Returns a node's lowest memory limit, and its name.
fn limit(info: &Info) -> Option<(u64, &'static str)> {
    let limits = [("maxmemory", "maxmemory"), ("cgroup_memory_limit", "memory limit"), ("total_system_memory", "RAM")];
    limits.into_iter().map(|(field, name)| (info.number(field), name)).filter(|(limit, _)| *limit > 0).min()
}

/// Returns an error message if a node lacks the memory for `more` additional bytes.
pub fn memory_shortfall(node: &Member, info: &Info, more: i64) -> Option<String> {
    let (limit, name) = limit(info)?;
    let needed = used(info).saturating_add_signed(more);
    let effect = match info.text("maxmemory_policy") {
        _ if name != "maxmemory" => "run out of memory",
        "noeviction" => "reject writes",
        _ => "evict keys",
    };
    (needed > limit).then(|| {
        let (needed, limit) = (size(needed), size(limit));
        format!(
            "{node} needs about {needed}, but its {name} is {limit}, so it would {effect}: raise that, or add shards"
        )
    })
}

/// Detects when target nodes may have lost keys through eviction, a restart or a failover.
pub struct Watch {
    nodes: Vec<(Member, Info)>,
    allows_eviction: bool,
    checked: Instant,
}

impl Watch {
    pub fn start(nodes: &[Member], allows_eviction: bool) -> Result<Watch> {
        let nodes = nodes.iter().map(|node| Ok((node.clone(), node.info()?))).collect::<Result<_>>()?;
        Ok(Watch { nodes, allows_eviction, checked: Instant::now() })
    }

    /// Fails if a node may have lost keys. Queries the nodes at most once per `WATCH_INTERVAL`.
    pub fn poll(&mut self) -> Result {
        if self.checked.elapsed() > WATCH_INTERVAL {
            self.evictions()?;
            self.checked = Instant::now();
        }
        Ok(())
    }

    pub fn finish(self) -> Result {
        if let count @ 1.. = self.evictions()? {
            print(format!("warning: {count} keys were evicted meanwhile"));
        }
        Ok(())
    }

    fn evictions(&self) -> Result<u64> {
        let count = |(node, before): &(Member, Info)| {
            let now = node.info().map_err(|error| format!("{error}. It may have lost keys: run the command again"))?;
            if now.text("run_id") != before.text("run_id") || now.text("role") != "master" {
                return Err(format!(
                    "{node} has restarted or is no longer a primary, which can lose keys: run the command again"
                ));
            }
            match now.number("evicted_keys").saturating_sub(before.number("evicted_keys")) {
                count if count == 0 || self.allows_eviction => Ok(count),
                count => Err(format!(
                    "{node} is full, and has evicted at least {count} keys: raise its maxmemory, or use --force"
                )),
            }
        };
        self.nodes.iter().map(count).sum()
    }
}
