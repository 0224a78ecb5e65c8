//! FAILOVER: a primary swaps roles with one of its replicas without losing writes.
//!
//! 1. The primary pauses writes and waits for the replica to acknowledge the whole stream. A timeout aborts the failover, unless
//!    FORCE was given.
//! 2. It becomes a replica of the target and sends `PSYNC .. FAILOVER`, which promotes the target.
//! 3. If the target refuses, this node becomes the primary again.
//!
//! Writes are neither accepted nor rejected until the outcome is known, or `OUTCOME_WAIT_MS` have passed.

use super::primary::Replica;
use super::{Action, Replication};

/// How long writes wait for the target's answer. A target that is down or misconfigured never gives one.
const OUTCOME_WAIT_MS: u64 = 3000;

/// A failover in progress.
pub(super) struct Failover {
    /// The replica to promote, or `None` for the first that catches up.
    target: Option<(String, u16)>,
    deadline: Option<u64>,
    /// Whether to promote the target at the deadline even if it has not caught up.
    force: bool,
    /// When this node started to become a replica of the target.
    demoted_at: Option<u64>,
}

impl Failover {
    fn new(
        target: Option<(String, u16)>,
        deadline: Option<u64>,
        force: bool,
        replicas: &[Replica],
    ) -> Result<Failover, &'static str> {
        if replicas.is_empty() {
            return Err("FAILOVER requires connected replicas.");
        }
        if force && (deadline.is_none() || target.is_none()) {
            return Err("FAILOVER with force option requires both a timeout and target HOST and IP.");
        }
        if let Some((host, port)) = &target {
            let replica = replicas.iter().find(|replica| replica.is_at(host, *port));
            let replica = replica.ok_or("FAILOVER target HOST and PORT is not a replica.")?;
            if !replica.is_online() {
                return Err("FAILOVER target replica is not online.");
            }
        }
        Ok(Failover { target, deadline, force, demoted_at: None })
    }

    fn state(&self) -> &'static str {
        if self.demoted_at.is_some() { "failover-in-progress" } else { "waiting-for-sync" }
    }

    fn log_suffix(&self) -> String {
        self.target.as_ref().map(|(host, port)| format!(" to {host}:{port}")).unwrap_or_default()
    }

    fn is_target(&self, replica: &Replica) -> bool {
        self.target.as_ref().is_none_or(|(host, port)| replica.is_at(host, *port))
    }

    /// Returns the address of the replica to promote, once writes are paused and that replica has acknowledged offset `end`, or
    /// once a forced failover has timed out. Returns an error with the reason if the failover must be aborted.
    fn poll(
        &mut self,
        replicas: &[Replica],
        end: u64,
        writes_paused: bool,
        now: u64,
    ) -> Result<Option<(String, u16)>, &'static str> {
        if self.demoted_at.is_some() {
            return Ok(None);
        }
        let timed_out = self.deadline.is_some_and(|deadline| now >= deadline);
        if timed_out && !self.force {
            return Err("Replica never caught up before timeout");
        }
        let is_synced = |replica: &&Replica| replica.has_caught_up(end);
        let ready = replicas.iter().filter(is_synced).find(|replica| writes_paused && self.is_target(replica));
        let (host, port) = match (ready, &self.target) {
            (Some(replica), _) => (replica.ip().to_owned(), replica.port()),
            (None, Some(target)) if timed_out => target.clone(),
            _ => return Ok(None),
        };
        let reason = if ready.is_some() { "is synced" } else { "time out exceeded" };
        log::info!("Failover target {host}:{port} {reason}, failing over.");
        self.target = Some((host, port));
        self.demoted_at = Some(now);
        Ok(self.target.clone())
    }
}

impl Replication {
    /// Returns INFO's `master_failover_state`.
    pub(super) fn failover_state(&self) -> &'static str {
        self.failover.as_ref().map_or("no-failover", Failover::state)
    }

    /// Returns whether a failover is in progress.
    pub fn is_failing_over(&self) -> bool {
        self.failover.is_some()
    }

    /// Returns whether this node has demoted itself, and the failover's target has not yet accepted the promotion.
    pub(super) fn is_handing_over(&self) -> bool {
        self.failover.as_ref().is_some_and(|failover| failover.demoted_at.is_some())
    }

    /// Returns whether this demoted node may be about to become the primary again.
    pub(super) fn awaits_failover_outcome(&self) -> bool {
        let demoted_at = self.failover.as_ref().and_then(|failover| failover.demoted_at);
        demoted_at.is_some_and(|at| self.now.saturating_sub(at) < OUTCOME_WAIT_MS)
    }

    /// Starts a failover to `target`, or to any replica. `timeout` is in ms.
    ///
    /// # Errors
    /// Returns the error reply if the failover cannot start.
    pub fn fail_over(
        &mut self,
        target: Option<(String, u16)>,
        timeout: Option<u64>,
        force: bool,
    ) -> Result<(), &'static str> {
        if self.failover.is_some() {
            return Err("FAILOVER already in progress.");
        }
        if self.upstream.is_some() {
            return Err("FAILOVER is not valid when server is a replica.");
        }
        let failover = Failover::new(target, timeout.map(|timeout| self.now + timeout), force, self.replicas())?;
        log::info!("FAILOVER requested{}.", failover.log_suffix());
        self.failover = Some(failover);
        self.actions.push(Action::HoldWrites(true));
        self.ask_for_acks();
        Ok(())
    }

    /// FAILOVER ABORT.
    ///
    /// # Errors
    /// No failover is in progress.
    pub fn abort_failover(&mut self) -> Result<(), &'static str> {
        if self.failover.is_none() {
            return Err("No failover in progress.");
        }
        self.cancel_failover("Failover manually aborted");
        Ok(())
    }

    /// Aborts the failover and restores this node as the primary.
    pub(super) fn cancel_failover(&mut self, reason: &str) {
        let Some(failover) = self.failover.take() else { return };
        let (name, state) = (failover.log_suffix(), failover.state());
        log::info!("Aborting failover{name} while in state: {state}, error: {reason}");
        if failover.demoted_at.is_some() {
            self.actions.push(Action::Copy(None));
        }
        self.actions.push(Action::HoldWrites(false));
    }

    /// Completes the failover after the target has accepted its promotion.
    pub(super) fn end_failover(&mut self) {
        if self.failover.take().is_some() {
            self.publish_state();
            self.actions.push(Action::HoldWrites(false));
        }
    }

    /// Starts the role swap if the target has caught up, and handles the failover's timeout. `writes_paused` is whether all data
    /// cores have paused writes.
    pub fn advance_failover(&mut self, writes_paused: bool) {
        let end = self.offset();
        let Some(failover) = &mut self.failover else { return };
        match failover.poll(self.replicas.as_slice(), end, writes_paused, self.now) {
            Ok(None) => {}
            Ok(Some(target)) => self.actions.push(Action::Copy(Some(target))),
            Err(reason) => self.cancel_failover(reason),
        }
    }
}
