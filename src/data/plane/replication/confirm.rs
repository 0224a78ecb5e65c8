//! Decides which replies `ack-policy` and `read-policy` delay. [`confirmations`](super::confirmations) delays them.

use crate::base::ids::ClientSlot;
use crate::contract::ack_policy::AckPolicy;
use crate::contract::settings::Fsync;
use crate::contract::topology::NO_NODE;
use crate::data::command::spec::flag;
use crate::data::plane::Plane;
use crate::data::plane::client::withheld::Guard;
use crate::data::plane::request::{Command, Request, Run};
use crate::resp::Error;

const MIXED: &str = "ERR This cluster has nodes that are not coreslot, or too old, so ack-policy replicas and read-policy lease \
                     can't be kept in a failover. Replace them, or CONFIG SET ack-in-mixed-cluster try";
const NO_LOG: &str = "ERR ack-policy disk needs appendonly yes, and an appendfsync other than no";

impl Plane {
    /// Returns the policy of a client's next command.
    pub(crate) fn ack_policy(&self, at: ClientSlot) -> AckPolicy {
        self.clients[at].session.ack_policy().unwrap_or(self.settings.ack_policy)
    }

    /// Rejects a policy that this node cannot satisfy for a write or a leased read.
    pub(crate) fn check_policy(&self, policy: AckPolicy, is_write: bool) -> Result<(), Error> {
        if self.topology.foreign_nodes > 0
            && (policy.needs_replicas() || !is_write)
            && !self.settings.acks_in_mixed_cluster
        {
            return Err(Error::new(MIXED));
        }
        let is_synced = self.settings.appendonly && self.settings.appendfsync != Fsync::No;
        if policy.disk && !is_synced { Err(Error::new(NO_LOG)) } else { Ok(()) }
    }

    /// Returns what the reply of a command has to wait for, if anything.
    #[inline]
    pub(crate) fn guard_for(
        &self,
        at: ClientSlot,
        request: &Request<'_>,
        command: &Command,
    ) -> Result<Option<Guard>, Error> {
        let policy = self.ack_policy(at);
        if !policy.is_strict() && !self.settings.reads_need_lease || self.replication.state.replica {
            return Ok(None);
        }
        let flags = self.flags_of(at, request.args, command);
        let may_write = || flags & flag::MAY_REPLICATE != 0 && !command.spec.is(flag::PUBSUB | flag::READONLY);
        let is_write = flags & flag::WRITE != 0 || may_write();
        let is_read = flags & flag::READONLY != 0 || matches!(command.run, Run::Script);
        let is_guarded = is_write || is_read && self.settings.reads_need_lease;
        if !is_guarded {
            return Ok(None);
        }
        self.check_policy(policy, is_write)?;
        let mut open = self.topology.migrating.iter();
        if !is_write && open.any(|(slot, to)| *to == NO_NODE && request.key.is_none_or(|key| key.slot == *slot)) {
            return Err(Error::new("CLUSTERDOWN The slot is changing hands, and its new owner does not answer"));
        }
        Ok((!self.clients[at].session.reply_mode.is_silent()).then_some(Guard { policy, is_write }))
    }
}
