//! Admits or rejects commands based on the node's role and persistence state, and decides which replies need *confirmation*: they
//! are withheld until `ack-policy` or `read-policy` is satisfied.

use crate::Now;
use crate::client::session::Session;
use crate::client::transaction::WriteChecks;
use crate::client::withheld::Guard;
use crate::request::{Command, Run};
use coreslot_command::spec::flag;
use coreslot_contract::ack_policy::AckPolicy;
use coreslot_contract::node_state::{DiskError, NodeState};
use coreslot_contract::settings::{Fsync, Settings};
use coreslot_contract::topology::{NO_NODE, Topology};
use coreslot_resp::Error;
use coreslot_script::registration::Flags;
use coreslot_slot::Slot;
use std::sync::Arc;

/// Returns whether this is a read-only CLUSTER command, which needs no data and is allowed while loading. Redis rejects these
/// commands while loading, but it rarely reads client input during that time.
fn is_cluster_introspection(command: &Command) -> bool {
    command.spec.group() == "cluster" && command.spec.is(flag::STALE) && !command.spec.is(flag::ADMIN)
}

/// Returns the error for a write rejected after a disk error. Source: Redis 7.0 `writeCommandsGetDiskErrorMessage`.
fn disk_error(error: &DiskError) -> Error {
    match error {
        DiskError::Snapshot => Error::new(
            "MISCONF Redis is configured to save RDB snapshots, but it's currently unable to persist to disk. Commands \
             that may modify the data set are disabled, because this instance is configured to report errors during \
             writes if RDB snapshotting fails (stop-writes-on-bgsave-error option). Please check the Redis logs for \
             details about the RDB error.",
        ),
        DiskError::Log(reason) => Error::new(format!("MISCONF Errors writing to the AOF file: {reason}")),
    }
}

const MIXED_CLUSTER: &str = "ERR This cluster has nodes that are not coreslot, or too old, so ack-policy replicas and read-policy lease \
                     can't be kept in a failover. Replace them, or CONFIG SET ack-in-mixed-cluster try";

const FENCED: &str =
    "This node has no majority of its group, is a witness, or has not joined yet: see INFO replication";

const NEEDS_AOF: &str = "ERR ack-policy disk needs appendonly yes, and an appendfsync other than no";

/// One core's copy of the node state, and the rules that follow from it.
#[derive(Default)]
pub struct Role {
    state: Arc<NodeState>,
    settings: Arc<Settings>,
    /// The latest monotonic time (ms) as of which this replica is known to have caught up.
    caught_up_at_ms: u64,
    was_replaced: bool,
    /// Whether this node is in a group that does not let it serve as the primary.
    lacks_mandate: bool,
    /// Whether it is that group's primary nevertheless, as far as it knows.
    owns_slots: bool,
}

impl Role {
    /// Installs new settings.
    pub fn configure(&mut self, settings: &Arc<Settings>) {
        self.settings = settings.clone();
    }

    /// Installs a new topology.
    pub(crate) fn set_topology(&mut self, topology: &Topology) {
        self.owns_slots = topology.is_group() && topology.owners[0] == topology.me;
        self.lacks_mandate = topology.is_group() && !(self.owns_slots && topology.cluster_ok());
    }

    /// Returns whether this node is a group's primary, and whether it may serve as such.
    pub(crate) fn group_mandate(&self) -> (bool, bool) {
        (self.owns_slots, self.owns_slots && !self.lacks_mandate)
    }

    /// Returns whether this member of a group must not serve data, although it is no replica.
    #[inline]
    fn is_fenced(&self) -> bool {
        self.lacks_mandate && !self.state.replica && !self.state.loading
    }

    /// Returns the error of a fenced node for a command with these effective flags. Its code makes clients look for the primary.
    pub(crate) fn fence_error(&self, flags: u32) -> Option<Error> {
        let code = match flags {
            _ if !self.is_fenced() => return None,
            _ if flags & (flag::WRITE | flag::MAY_REPLICATE) != 0 && flags & flag::READONLY == 0 => "READONLY",
            _ if self.owns_slots && self.settings.cluster_allow_reads_when_down => return None,
            _ if flags & (flag::READONLY | flag::PUBSUB) != 0 => "MASTERDOWN",
            _ => return None,
        };
        Some(Error::new(format!("{code} {FENCED}")))
    }

    /// Returns whether the node's state can cause commands to be rejected.
    #[inline]
    pub(crate) fn restricts(&self) -> bool {
        self.state.restricts() || self.lacks_mandate
    }

    /// Installs a new node state.
    pub fn set_state(&mut self, state: Arc<NodeState>) {
        self.state = state;
    }

    /// Returns the node state.
    #[inline(always)]
    pub fn state(&self) -> &Arc<NodeState> {
        &self.state
    }

    /// Records that this replica had caught up at a monotonic time.
    pub fn caught_up(&mut self, at_ms: u64) {
        self.caught_up_at_ms = at_ms;
    }

    pub(crate) fn mark_replaced(&mut self) {
        self.was_replaced = true;
    }

    /// Returns true once after this primary was cut off and replaced. The driver must drop the replies that are stuck in a commit.
    #[doc(hidden)]
    #[inline]
    pub fn take_replacement(&mut self) -> bool {
        std::mem::take(&mut self.was_replaced)
    }

    /// Returns whether [`admit`](Self::admit) may reject a command.
    #[inline]
    pub fn is_restricted(&self) -> bool {
        self.restricts() || self.lacks_replicas()
    }

    fn lacks_replicas(&self) -> bool {
        let Settings { min_replicas_to_write, min_replicas_max_lag, .. } = *self.settings;
        self.state.good_replicas < min_replicas_to_write && min_replicas_max_lag > 0 && !self.state.replica
    }

    /// Returns whether this replica has lost its primary and must not serve stale data.
    pub fn is_stale(&self) -> bool {
        self.state.replica && !self.state.link_up && !self.settings.replica_serve_stale_data
    }

    /// Returns whether expired keys are retained. They are retained on a replica, and under the `import-mode` setting. They are
    /// also retained during loading, because the node does not yet know whether it is a replica.
    pub fn keeps_expired(&self) -> bool {
        self.state.replica || self.state.loading || self.is_in_import_mode()
    }

    /// Returns whether eviction is disabled. An eviction during loading would not be logged, and would corrupt keys
    /// that later AOF commands modify.
    pub fn ignores_maxmemory(&self) -> bool {
        self.state.loading || self.state.replica && self.settings.replica_ignore_maxmemory
    }

    /// Returns whether replies wait for their writes to be committed.
    pub fn replies_wait(&self) -> bool {
        self.state.disk.durable || self.state.followed
    }

    /// Checks a newly received command. New writes may have to wait for the next node state, because this node may be a replica
    /// that is about to be promoted. In that case, the checks for a read-only replica and for disk errors are postponed until
    /// that state arrives.
    pub fn admit(&self, session: &Session, command: &Command, is_busy: bool, now: Now) -> Result<(), Error> {
        let flags = session.flags_in_effect(command);
        if self.lacks_replicas() && flags & flag::WRITE != 0 {
            return Err(Error::NotEnoughReplicas);
        }
        if !self.restricts() {
            return Ok(());
        }
        self.check_replica_lag(session, flags, now)?;
        self.admit_in_state(command, if self.state.defers_writes() { flags & !flag::WRITE } else { flags }, is_busy)
    }

    /// Rejects a read if this replica may lag behind its primary by more than the client allows.
    fn check_replica_lag(&self, session: &Session, flags: u32, now: Now) -> Result<(), Error> {
        let lag_ms = (now.mono_ns / 1_000_000).saturating_sub(self.caught_up_at_ms);
        if self.state.replica
            && flags & flag::READONLY != 0
            && session.library().max_lag_ms.is_some_and(|max_lag_ms| lag_ms > max_lag_ms)
        {
            return Err(Error::new(
                "MASTERDOWN This replica may be further behind than the connection allows, or has no availability-zone",
            ));
        }
        Ok(())
    }

    /// Returns whether a command must be redirected to the primary because its client has sent CLIENT CAPA REDIRECT. `flags`
    /// returns the command's *effective* flags, which for EXEC are the combined flags of the queued commands.
    #[inline]
    pub(crate) fn redirects(&self, session: &Session, flags: impl FnOnce() -> u32) -> bool {
        let for_primary = if session.readonly { flag::WRITE } else { flag::WRITE | flag::READONLY };
        self.state.primary.is_some()
            && !self.settings.cluster_enabled
            && session.library().redirects
            && flags() & for_primary != 0
    }

    /// Returns the REDIRECT error that points to this node's primary. Returns `None` during a role change: the command must then
    /// wait, because the new primary might still redirect the client back to this node.
    pub(crate) fn redirection(&self) -> Option<Error> {
        let is_settled = !self.state.handing_over && !self.state.defers_writes();
        self.state.primary.as_deref().filter(|_| is_settled).map(|primary| Error::Redirect(primary.into()))
    }

    /// Checks an already admitted command again, because the node state may have changed since. Unlike `admit`, this does not
    /// postpone any checks, because the command can no longer be deferred.
    pub(crate) fn admit_again(
        &self,
        session: &Session,
        command: &Command,
        flags: u32,
        is_busy: bool,
    ) -> Result<(), Error> {
        match self.redirects(session, || flags).then(|| self.redirection()).flatten() {
            Some(error) => Err(error),
            None => self.admit_in_state(command, flags, is_busy),
        }
    }

    /// Returns whether clients' writes are refused because this node is a replica, or is fenced.
    pub(crate) fn is_read_only(&self) -> bool {
        self.state.replica && self.settings.replica_read_only || self.is_fenced()
    }

    /// Fails if a persistence error disables writes.
    fn check_disk_error(&self) -> Result<(), Error> {
        self.state.disk.error.as_ref().map_or(Ok(()), |error| Err(disk_error(error)))
    }

    /// Captures the conditions that reject commands, at the start of a transaction or script.
    pub(crate) fn write_checks(&self, is_oom: bool) -> WriteChecks {
        let replicas_error = || self.lacks_replicas().then_some(Error::NotEnoughReplicas);
        WriteChecks {
            is_oom,
            refusal: self.check_disk_error().err().or_else(replicas_error),
            is_stale: self.is_stale(),
        }
    }

    /// Checks a command with these effective flags against the node state. `is_busy` is true while a script is *busy*: it has run
    /// for longer than `busy-reply-threshold`.
    pub(crate) fn admit_in_state(&self, command: &Command, flags: u32, is_busy: bool) -> Result<(), Error> {
        let node_state = &self.state;
        self.fence_error(flags).map_or(Ok(()), Err)?;
        if flags & flag::WRITE != 0 || command.spec.full_name() == "ping" {
            self.check_disk_error()?;
        }
        if self.is_read_only() && flags & flag::WRITE != 0 {
            return Err(Error::ReadOnly);
        }

        if self.is_stale() && flags & flag::STALE == 0 {
            return Err(Error::new("MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'."));
        }
        if node_state.loading_beside && command.spec.is(flag::NO_ASYNC_LOADING) {
            return Err(Error::Loading);
        }
        // A busy script prevents the loaded data from being installed. Skip the LOADING error in that case, so that clients get
        // BUSY and can kill the script.
        let loading = node_state.loading && !is_busy;
        if loading && flags & flag::LOADING == 0 && !is_cluster_introspection(command) {
            return Err(Error::Loading);
        }
        Ok(())
    }

    /// Checks a script's declared flags against the node state.
    pub(crate) fn admit_script(&self, flags: Flags, read_only: bool, write_checks: &WriteChecks) -> Result<(), Error> {
        if write_checks.is_stale && !flags.any(Flags::ALLOW_STALE) {
            return Err(Error::new("MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'."));
        }
        if flags.any(Flags::COMPATIBLE) {
            return Ok(());
        }
        if flags.any(Flags::NO_CLUSTER) && self.settings.cluster_enabled {
            return Err(Error::new("ERR Can not run script on cluster, 'no-cluster' flag is set."));
        }
        if !flags.any(Flags::NO_WRITES) {
            if self.is_read_only() {
                return Err(Error::ReadOnly);
            }
            if read_only {
                return Err(Error::new("ERR Can not execute a script with write flag using *_ro command."));
            }
            write_checks.admit_write()?;
        }
        let allows_oom = flags.any(Flags::ALLOW_OOM) || flags.any(Flags::NO_WRITES);
        if !allows_oom && write_checks.is_oom {
            return Err(Error::new(
                "OOM allow-oom flag is not set on the script, can not run it when used memory > 'maxmemory'",
            ));
        }
        Ok(())
    }

    /// Returns whether `import-mode` is in effect, which suspends expiry and eviction while a tool copies data to this node. A
    /// replica ignores it.
    #[inline]
    pub(crate) fn is_in_import_mode(&self) -> bool {
        self.settings.server.import_mode && !self.state.replica
    }

    /// Fails if this node cannot satisfy `policy`. If `is_write` is false, the command is a read under `read-policy lease`.
    pub(crate) fn check_policy(&self, policy: AckPolicy, is_write: bool, topology: &Topology) -> Result<(), Error> {
        if topology.foreign_nodes > 0 && (policy.needs_replicas() || !is_write) && !self.settings.acks_in_mixed_cluster
        {
            return Err(Error::new(MIXED_CLUSTER));
        }
        let is_synced = self.settings.appendonly && self.settings.appendfsync != Fsync::No;
        if policy.disk && !is_synced { Err(Error::new(NEEDS_AOF)) } else { Ok(()) }
    }

    /// Returns the `ack-policy` of a session's next command, if its reply may need confirmation.
    #[inline]
    pub fn confirmation_policy(&self, session: &Session) -> Option<AckPolicy> {
        let policy = session.ack_policy().unwrap_or(self.settings.ack_policy);
        ((policy.is_strict() || self.settings.reads_need_lease) && !self.state.replica).then_some(policy)
    }

    /// Returns what the reply to a command with these effective flags has to wait for, if anything.
    pub fn guard(
        &self,
        policy: AckPolicy,
        (command, flags): (&Command, u32),
        slot: Option<Slot>,
        topology: &Topology,
    ) -> Result<Option<Guard>, Error> {
        let may_write = flags & flag::MAY_REPLICATE != 0 && !command.spec.is(flag::PUBSUB | flag::READONLY);
        let is_write = flags & flag::WRITE != 0 || may_write;
        let is_read = flags & flag::READONLY != 0 || matches!(command.run, Run::Script);
        if !(is_write || is_read && self.settings.reads_need_lease) {
            return Ok(None);
        }
        self.check_policy(policy, is_write, topology)?;
        if !is_write && topology.migrating.iter().any(|(open, to)| *to == NO_NODE && slot.is_none_or(|it| it == *open))
        {
            return Err(Error::new("CLUSTERDOWN The slot is changing hands, and its new owner does not answer"));
        }
        Ok(Some(Guard { policy, is_write }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::Registry;
    use coreslot_base::ids::ClientId;
    use coreslot_command::acl::User;
    use coreslot_contract::node_state::PausedClients;

    /// Returns the error codes for GET and SET.
    fn codes(state: NodeState, settings: Settings) -> [String; 2] {
        let role = Role { state: state.into(), settings: settings.into(), caught_up_at_ms: 0, ..Role::default() };
        let (registry, session) = (Registry::new(), Session::new(ClientId(1), 0, User::superuser()));
        [b"get", b"set"].map(|name| {
            let result = role.admit(&session, registry.find(&[name]).unwrap(), false, Now::default());
            assert!(result.is_ok() || role.is_restricted(), "the fast path would skip this check");
            result.map_or_else(|error| error.to_string().split(' ').next().unwrap().into(), |()| "OK".into())
        })
    }

    #[test]
    fn each_state_rejects_its_commands() {
        let replica = || NodeState { replica: true, ..NodeState::default() };
        let (fresh, guarded) = (
            Settings { replica_serve_stale_data: false, ..Settings::default() },
            Settings { min_replicas_to_write: 1, ..Settings::default() },
        );
        assert_eq!(codes(NodeState::default(), Settings::default()), ["OK", "OK"]);
        assert_eq!(codes(NodeState::default(), guarded), ["OK", "NOREPLICAS"]);
        assert_eq!(codes(NodeState::of_start(), Settings::default()), ["LOADING", "LOADING"]);
        assert_eq!(codes(replica(), Settings::default()), ["OK", "READONLY"]);
        assert_eq!(codes(replica(), fresh), ["MASTERDOWN", "READONLY"]);
        assert_eq!(codes(NodeState { waits: PausedClients::Writers, ..replica() }, Settings::default()), ["OK", "OK"]);
    }
}
