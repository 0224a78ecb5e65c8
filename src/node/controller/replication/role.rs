//! Manages the node's replication role: the role at startup, REPLICAOF, and the requests that wait for a role change.

use crate::config::{Config, key};
use crate::controller::loading::state::Resumption;
use crate::controller::{Requester, now, parse_number};
use coreslot_cluster::Cluster;
use coreslot_cores::bus::driver::Outgoing;
use coreslot_plane::message::Notice;
use coreslot_plane::message::replication::ReplicaHandoff;
use coreslot_replication::divergence::Cause;
use coreslot_replication::{Replication, SnapshotFacts};
use coreslot_resp::Error;
use coreslot_storage::load::Facts;

const STOPPING: &str = "ERR This replica is shutting down. Promote another one, or run SHUTDOWN ABORT first";

/// The host and port to replicate from, or `None` for a primary.
pub type Primary = Option<(String, u16)>;

#[derive(Default)]
pub struct Role {
    /// Whether the node has assumed its initial role.
    has_begun: bool,
    /// Commands that are answered once the data cores have applied the node's state.
    pending: Vec<Requester>,
    /// Replicas that connected during this node's promotion.
    deferred: Vec<ReplicaHandoff>,
}

impl Role {
    pub fn has_begun(&self) -> bool {
        self.has_begun
    }

    /// Sets the initial role, and resumes from the replication offset of the loaded snapshot if it has one.
    pub fn begin(
        &mut self,
        primary: Primary,
        is_replica: bool,
        resumption: Option<Resumption>,
        config: &mut Config,
        replication: &mut Replication,
    ) {
        self.has_begun = true;
        // If no offset was saved, a standalone replica is forced into a full sync. A cluster replica instead tries a partial
        // resync with its own replication ID and offset, like a demoted primary.
        let is_configured = primary.is_some() && !config.has_bus();
        config.set_primary(primary.clone());
        replication.tick(now().mono_ms);
        replication.follow(primary);
        if resumption.as_ref().is_some_and(|(facts, _)| facts.diverged) {
            replication.snapshot_incomplete(Cause::Inherited, 0);
        }
        match resumption.and_then(|(facts, expired)| Some((position_of(&facts)?, expired))) {
            Some((position, expired)) => replication.resume(position, is_replica, &expired),
            None if is_configured => replication.force_full_sync(),
            None => {}
        }
    }

    pub fn await_change(&mut self, requester: Requester, is_promotion: bool, outgoing: &mut Outgoing) {
        // The command may be part of a transaction. A promotion first applies the rest of the primary's stream, so the
        // transaction must release its shard locks. For any other change, the transaction keeps its locks, but its core must
        // apply the new role at once instead of deferring it.
        let notice = if is_promotion { Notice::ReleaseLocks(requester.id) } else { Notice::ChangesRole(requester.id) };
        outgoing.notify(requester.core, notice);
        self.reply_when_settled(requester);
    }

    pub fn reply_when_settled(&mut self, requester: Requester) {
        self.pending.push(requester);
    }

    pub fn defer(&mut self, handoff: ReplicaHandoff) {
        self.deferred.push(handoff);
    }

    /// Answers the commands whose change is complete, and returns the replicas that can be accepted now.
    pub fn poll(&mut self, replication: &Replication, outgoing: &mut Outgoing) -> Vec<ReplicaHandoff> {
        if !self.pending.is_empty() && replication.is_calm() {
            self.pending.drain(..).for_each(|requester| requester.ok(outgoing));
        }
        if replication.is_leaving() { Vec::new() } else { std::mem::take(&mut self.deferred) }
    }
}

pub fn initial_primary(config: &Config, cluster: Option<&Cluster>) -> Primary {
    let configured = || config.replica_of().map(|(host, port)| (String::from_utf8_lossy(host).into_owned(), port));
    cluster.map_or_else(configured, Cluster::primary_address)
}

pub fn current_primary(replication: &Replication) -> Primary {
    replication.upstream().map(|upstream| (upstream.host().to_owned(), upstream.port()))
}

/// Parses and validates REPLICAOF. Returns the requested primary, or `None` if this node already replicates it.
pub fn parse_replicaof(args: &[Vec<u8>], config: &Config, replication: &Replication) -> Result<Option<Primary>, Error> {
    if config.flag(key!("cluster-enabled")) {
        return Err(Error::new("ERR REPLICAOF not allowed in cluster mode."));
    }
    if config.group_name().is_some() {
        return Err(Error::new("ERR REPLICAOF not allowed in a group. Use FAILOVER, or coreslot cluster add."));
    }
    if replication.is_failing_over() {
        return Err(Error::new("ERR REPLICAOF not allowed while failing over."));
    }
    if args[1].eq_ignore_ascii_case(b"no") && args[2].eq_ignore_ascii_case(b"one") {
        return if replication.refuses_promotion() { Err(Error::new(STOPPING)) } else { Ok(Some(None)) };
    }
    let host = String::from_utf8_lossy(&args[1]).into_owned();
    let port = u16::try_from(parse_number::<i64>(&args[2])?).map_err(|_| Error::new("ERR Invalid master port"))?;
    let is_same =
        replication.upstream().is_some_and(|old| old.host().eq_ignore_ascii_case(&host) && old.port() == port);
    Ok((!is_same).then_some(Some((host, port))))
}

/// Returns whether `command` is a valid PSYNC FAILOVER, or the error for an invalid one.
pub fn is_failover_request(command: &[Vec<u8>], replication: &Replication) -> Result<bool, &'static str> {
    if !command.get(3).is_some_and(|arg| arg.eq_ignore_ascii_case(b"failover")) {
        return Ok(false);
    }
    log::warn!("Failover request received for replid {}.", String::from_utf8_lossy(&command[1]));
    match (replication.is_replica(), replication.is_history(&command[1])) {
        (false, _) => Err("ERR PSYNC FAILOVER can't be sent to a master."),
        (true, false) => Err("ERR PSYNC FAILOVER replid must match my replid."),
        (true, true) if replication.refuses_promotion() => Err(STOPPING),
        (true, true) => Ok(true),
    }
}

fn position_of(facts: &Facts) -> Option<SnapshotFacts> {
    let offset = u64::try_from(facts.replication_offset.filter(|_| !facts.diverged)?).ok()?;
    let (db, id) = (facts.replication_db.unwrap_or(0), facts.replication_id.clone()?);
    Some(SnapshotFacts { db, id, offset, diverged: false })
}
