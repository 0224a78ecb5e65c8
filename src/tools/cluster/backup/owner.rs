//! Decides which node supplies which slots.
//!
//! A snapshot is valid for a slot only if the primary owned that slot, and was not migrating it key by key, from the snapshot
//! request until the snapshot was taken. A replica's snapshot must also be at an offset that the primary had in that time.

use crate::slot::set::SlotSet;
use crate::tools::Result;
use crate::tools::cluster::download::{Offer, request_snapshot};
use crate::tools::cluster::member::{Info, Member, Row};
use crate::tools::cluster::router::Router;
use crate::tools::progress::{POLL_INTERVAL, Progress, print};
use std::time::{Duration, Instant};

const SAVE_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
/// A replica is in sync if it reaches its primary's offset within this time.
const MAX_LAG: Duration = Duration::from_secs(3);

/// A primary, and the slots that it has owned without interruption.
#[derive(Clone)]
pub struct Owner {
    pub node: Member,
    pub slots: SlotSet,
    /// Its own entry in CLUSTER NODES, unless it is standalone.
    last: Option<Row>,
}

/// A replication ID and an offset.
type Position = (String, u64);

fn position(info: &Info) -> Position {
    (info.text("master_replid").into(), info.number("master_repl_offset"))
}

fn has_reached(own: &Position, needed: &Position) -> bool {
    own.0 == needed.0 && own.1 >= needed.1
}

impl Owner {
    /// Returns the nodes that can supply some of the `missing` slots. Each slot is assigned to at most one node.
    pub fn find_all(router: &mut Router, missing: &SlotSet) -> Result<Vec<Owner>> {
        if let [node] = router.primaries()
            && !node.is_cluster()
        {
            return Ok(vec![Owner { node: node.clone(), slots: missing.clone(), last: None }]);
        }
        router.refresh()?;
        let rows = router.primaries().iter().map(Member::myself).collect::<Result<Vec<_>>>()?;
        // Skip slots that any node marks as migrating or importing: an importing node may hold keys even if the owner shows no
        // migration.
        let available = rows.iter().fold(missing.clone(), |slots, row| slots.without(&row.open));
        let owners = router.shards().zip(rows).map(|((node, slots), last)| {
            let slots = slots.iter().filter(|slot| available.has(*slot) && last.slots.has(*slot)).collect();
            Owner { node: node.clone(), slots, last: Some(last) }
        });
        let owners = Vec::from_iter(owners.filter(|owner| !owner.slots.is_empty()));
        if owners.is_empty() {
            return Err(format!("the slots {missing} are being migrated: finish that first (redis-cli --cluster fix)"));
        }
        Ok(owners)
    }

    /// Returns the node to read from. For a replica, also returns the position that its snapshot must have reached.
    fn source(&self, prefers_replica: bool) -> Result<(Member, Option<Position>)> {
        if prefers_replica {
            let (info, started) = (self.node.info()?, Instant::now());
            let (needed, replicas) = (position(&info), self.replicas(&info)?);
            let is_in_sync = |info: Info| {
                info.text("master_link_status") == "up"
                    && info.number("replica_diverged") == 0
                    && has_reached(&position(&info), &needed)
            };
            while !replicas.is_empty() {
                match replicas.iter().find(|replica| replica.info().is_ok_and(is_in_sync)) {
                    Some(replica) => return Ok((self.node.access().server(&replica.to_string())?, Some(needed))),
                    None if started.elapsed() > MAX_LAG => break,
                    None => std::thread::sleep(POLL_INTERVAL),
                }
            }
            print(format!("warning: {} has no replica in sync, and is read itself", self.node));
        }
        Ok((self.node.clone(), None))
    }

    fn replicas(&self, info: &Info) -> Result<Vec<Member>> {
        let announced = |number| {
            let field = |name| info.text(&format!("slave{number}")).split(',').find_map(|it| it.strip_prefix(name));
            Some(format!("{}:{}", field("ip=")?, field("port=")?))
        };
        let is_own = |row: &Row| row.primary.as_ref() == Some(&self.node.id) && row.is_connected() && !row.is_witness();
        let addresses: Vec<String> = match self.node.is_cluster() {
            true => self.node.rows()?.into_iter().filter(is_own).map(|row| row.address).collect(),
            false => (0..).map_while(announced).collect(),
        };
        let access = self.node.access().clone().with_timeout(MAX_LAG);
        Ok(addresses.iter().filter_map(|address| access.server(address).ok()).collect())
    }

    /// Requests a snapshot, and returns it with its source. Afterwards, `slots` has those for which it is valid.
    pub fn request(&mut self, prefers_replica: bool) -> Result<(Member, Offer)> {
        let (source, needed) = self.source(prefers_replica)?;
        self.wait_for_save(&source)?;
        match request_snapshot(&source, false, || self.poll())? {
            Offer::Snapshot(download) if needed.is_some_and(|needed| !has_reached(&download.position, &needed)) => {
                Err(format!("{source} is no longer in sync with {}", self.node))
            }
            offer => Ok((source, offer)),
        }
    }

    fn poll(&mut self) -> Result {
        let Some(last) = &mut self.last else { return Ok(()) };
        let row = self.node.myself()?;
        // If the node has a new config epoch but no new slots, some slots may have migrated away and back since the last poll. It
        // is unknown which ones, so treat all slots as lost.
        let is_unexplained = row.epoch != last.epoch && row.slots.without(&last.slots).is_empty();
        let lost = if is_unexplained { self.slots.clone() } else { self.slots.without(&row.slots) };
        (self.slots, *last) = (self.slots.without(&lost).without(&row.open), row);
        Ok(())
    }

    /// Waits for a running snapshot to finish. The node might otherwise serve our request from that snapshot, whose data predates
    /// the request.
    fn wait_for_save(&mut self, node: &Member) -> Result {
        let (started, mut progress) = (Instant::now(), Progress::start());
        while node.field("INFO persistence", "rdb_bgsave_in_progress")? == "1" {
            if started.elapsed() > SAVE_TIMEOUT {
                return Err(format!("{node} has not finished its snapshot: check its log"));
            }
            progress.report(&format!("waiting for {node} to finish another snapshot"));
            std::thread::sleep(POLL_INTERVAL);
            self.poll()?;
        }
        Ok(())
    }
}
