//! Exchanges open slots with the Valkey nodes of this shard, through the replication stream (see `cluster/migration/streamed.rs`).

use super::encode;
use crate::controller::{Controller, borrowed, now};
use coreslot_cores::bus::driver::Outgoing;

impl Controller {
    /// Applies a CLUSTER command from the primary's stream.
    pub(crate) fn on_slot_state(&mut self, args: &[Vec<u8>], outgoing: &mut Outgoing) {
        self.with_cluster(outgoing, |cluster| cluster.apply_streamed(&borrowed(args), now()));
    }

    /// Applies the open slots that the snapshot of a full sync lists.
    pub(crate) fn load_open_slots(&mut self, states: &str, outgoing: &mut Outgoing) {
        if self.replication.is_stream_from_valkey() {
            self.with_cluster(outgoing, |cluster| cluster.load_streamed(states, now()));
        }
    }

    /// Makes the open slots follow the cut of snapshot `number`, if that snapshot is for replicas.
    pub(crate) fn repeat_open_slots(&mut self, number: u64) {
        if self.replication.snapshot_number() == Some(number) {
            self.cluster.iter_mut().for_each(|driver| driver.cluster.repeat_streamed());
            self.stream_open_slots();
        }
    }

    /// Appends the changes of this primary's open slots to its stream.
    pub(super) fn stream_open_slots(&mut self) {
        let Some(driver) = &mut self.cluster else { return };
        // A manual failover needs a constant offset.
        if self.replication.is_replica() || self.pause.is_active() {
            return;
        }
        let syncs = (self.replication.counters.full, self.replication.online_replicas());
        if std::mem::replace(&mut self.migrations.syncs, syncs) != syncs {
            driver.cluster.repeat_streamed();
        }
        for line in driver.cluster.take_streamed(now()) {
            let mut log = self.replication.log();
            if log.stream().is_active() {
                log.append(&encode(&Vec::from_iter(line.split(' ').map(str::as_bytes))).into());
            }
        }
    }
}
