//! Waits for a shard and its cluster to be healthy. Nodes are found by ID, because a restart can change their address.
//!
//! Only the shard and a few *witnesses* are asked, so that a step does not get slower with the size of the cluster.

use crate::tools::Result;
use crate::tools::cluster::member::{Member, Row};
use crate::tools::cluster::survey::Survey;
use crate::tools::progress::{size, wait_at_most};
use std::collections::BTreeSet;
use std::time::Duration;

const WITNESSES: usize = 12;
/// A node does not vote in its first 2 s, which would prolong the write pause of the next failover.
const MIN_UPTIME: u64 = 3;
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

pub struct Monitor {
    witnesses: Vec<Member>,
    timeout: Duration,
}

impl Monitor {
    pub fn new(cluster: &Survey, timeout: Duration) -> Monitor {
        Monitor { witnesses: cluster.members().into_iter().rev().take(WITNESSES).cloned().collect(), timeout }
    }

    pub fn witnesses(&self) -> &[Member] {
        &self.witnesses
    }

    /// Returns the node `id` and the others of its shard, once all are healthy. The node's process must not be `old_run_id`.
    pub fn healthy_shard(&mut self, id: &str, old_run_id: Option<&str>) -> Result<(Member, Vec<Member>)> {
        let (mut shard, mut runs) = (Err(String::new()), BTreeSet::new());
        wait_at_most(self.timeout, || {
            shard = self.inspect(id, old_run_id, &mut runs);
            if runs.len() > 1 {
                return Err("it has restarted again, and may be crashing: see its log".into());
            }
            Ok(shard.as_ref().err().cloned())
        })?;
        shard
    }

    /// Adds the run ID of a new process to `runs`.
    fn inspect(
        &mut self,
        id: &str,
        old_run_id: Option<&str>,
        runs: &mut BTreeSet<String>,
    ) -> Result<(Member, Vec<Member>)> {
        let witness = self.witnesses.iter().find(|it| it.id != id).unwrap_or(&self.witnesses[0]);
        let (rows, access) = (witness.all_rows()?, witness.access().clone().with_timeout(PROBE_TIMEOUT));
        let connect = |row: &Row| match access.member(&row.address) {
            Ok(member) if member.id == row.id => Ok(member),
            Err(error) if !row.is("noaddr") => Err(error),
            _ => Err(format!("another node has the address of {}: a restart must keep nodes.conf", row.id)),
        };
        let node = connect(rows.iter().find(|row| row.id == id).ok_or("it has left the cluster")?)?;
        let run_id = node.field("INFO server", "run_id")?;
        if Some(&*run_id) == old_run_id {
            return Err(format!("{node} has not restarted"));
        }
        runs.insert(run_id);
        self.witnesses.iter_mut().filter(|it| it.id == id).for_each(|it| *it = node.clone());
        check_node(&node)?;
        let shard_of = |row: &Row| row.primary.clone().unwrap_or(row.id.clone());
        let shard = shard_of(&node.myself()?);
        let peers = rows
            .iter()
            .filter(|row| row.id != id && shard_of(row) == shard)
            .map(connect)
            .collect::<Result<Vec<_>>>()?;
        peers.iter().try_for_each(check_node)?;
        for member in peers.iter().chain([&node]).chain(&self.witnesses) {
            for row in member.all_rows()?.iter().filter(|row| !row.is("handshake")) {
                row.check()?;
                if !row.is_connected()
                    || (shard_of(row) == shard) != (row.id == id || peers.iter().any(|it| it.id == row.id))
                {
                    return Err(format!("waiting for {member} to hear from {}", row.name()));
                }
            }
        }
        Ok((node, peers))
    }
}

/// Fails unless a node has its data. The error changes as long as the node makes progress.
fn check_node(node: &Member) -> Result {
    let info = node.info()?;
    if info.number("loading") == 1 || info.text("master_link_status") == "down" {
        let [received, loaded] = ["master_sync_read_bytes", "loading_loaded_bytes"].map(|name| size(info.number(name)));
        Err(format!("{node} is not in sync: it has received {received} and loaded {loaded}"))
    } else if info.number("replica_diverged") + info.number("stuck") > 0
        || ["aof_last_write_status", "rdb_last_bgsave_status"].iter().any(|name| info.text(name) == "err")
        || !node.is_cluster_ok()?
    {
        Err(format!("{node} is unhealthy: see coreslot cluster check"))
    } else if info.number("uptime_in_seconds") < MIN_UPTIME {
        Err(format!("{node} has just started"))
    } else {
        Ok(())
    }
}
