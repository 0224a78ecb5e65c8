//! Invalidates the data cores' cached replies to CLUSTER SLOTS, CLUSTER SHARDS and INFO replication.
//!
//! Every input of the control plane advances the topology's version. Replication has too many inputs for that, so its state is compared
//! with what the cores may have cached, after each event until the next tick.

use super::Controller;
use coreslot_cores::clock;

/// What the cached replies say about replication.
#[derive(Default)]
pub(super) struct Revealed {
    info: Option<String>,
    /// CLUSTER SLOTS omits a replica that has no data.
    is_empty_replica: Option<bool>,
}

impl Controller {
    pub(super) fn replication_info(&self) -> String {
        let mut info = self.replication.info() + &self.rollbacks.info();
        info.extend(self.cluster().map(|cluster| format!("shard_position:{}\r\n", cluster.position())));
        info.extend(self.group_info());
        match self.config.uses_tls().then(|| self.identity.status((clock::unix_us() / 1_000_000) as i64)).flatten() {
            Some(status) => format!("{info}tls_cert_status:{status}\r\n"),
            None => info,
        }
    }

    fn is_empty_replica(&self) -> bool {
        self.replication.is_replica() && self.replication.offset_of_data() == 0
    }

    /// Returns INFO replication. Must precede a reply that can be cached.
    pub(super) fn reveal_replication(&mut self) -> &str {
        self.check_revealed();
        self.revealed.is_empty_replica = Some(self.is_empty_replica());
        let info = self.revealed.info.take().unwrap_or_else(|| self.replication_info());
        self.revealed.info.insert(info)
    }

    /// Must precede the output of each event.
    pub(super) fn check_revealed(&mut self) {
        if self.revealed.is_empty_replica.is_some_and(|was_empty| was_empty != self.is_empty_replica()) {
            self.invalidate_replies();
        } else if self.revealed.info.as_ref().is_some_and(|info| *info != self.replication_info()) {
            self.revealed.info = None;
            self.resizer.shared().versions.replication.take();
        }
    }

    pub(super) fn invalidate_replies(&mut self) {
        self.revealed = Revealed::default();
        self.sentinel.invalidate();
        self.resizer.shared().versions.topology.take();
    }
}
