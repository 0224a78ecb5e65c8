//! Delays the control plane's actions until the writes of nodes.conf that they depend on have completed.
//!
//! **Invariant:** the data cores serve only slots that both nodes.conf and the control plane give to this node. The fault sweep checks
//! that a replaced primary with a full or hung disk acknowledges nothing.

use super::claim::Claim;
use crate::controller::replication::role::current_primary;
use crate::controller::{Requester, Then, borrowed, now};
use crate::saver::{Outlives, Saver};
use coreslot_cluster::command::Facts;
use coreslot_cluster::wire::Body;
use coreslot_cluster::{Action, Cluster, Label, Replication as Status};
use coreslot_contract::topology::{DownReason, Topology};
use coreslot_plane::message::query::BusCommand;
use coreslot_replication::Replication;
use coreslot_replication::divergence::Cause;
use coreslot_resp::{Error, Reply};
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

/// The longest time for which a promotion waits for the AOF.
const PROMOTION_SYNC_MS: u64 = 5000;

/// The control plane, its queued actions, and the writer of nodes.conf.
pub struct ClusterDriver {
    /// The state machine.
    pub cluster: Cluster,
    pub(crate) saver: Saver,
    lists: VecDeque<ActionList>,
    last: u64,
    /// Whether the next write of nodes.conf must survive a power failure or only a process crash. `None` if no write is due.
    unsaved: Option<Outlives>,
    /// The number of the last action list that the running write of nodes.conf covers, and that write's durability and claim.
    saving: Option<(u64, Outlives, Claim)>,
    /// The claim in nodes.conf.
    written_claim: Claim,
    /// The claim in the last queued topology.
    queued_claim: Claim,
    /// While a promotion waits for the AOF: its deadline, and whether the fsync was requested.
    promotion: Option<(u64, bool)>,
    label: Option<Label>,
    /// Since when failed writes have caused all packets to be dropped.
    muted_since: Option<u64>,
    /// The number of the last action list whose changes have been written to nodes.conf, though not necessarily fsynced.
    written: u64,
    /// The number of the last action list whose changes have been fsynced.
    saved: u64,
    /// The number of the action list that was waiting for nodes.conf at the last tick.
    blocked: Option<u64>,
    /// The time in ms at which a failed write of nodes.conf was last logged. A successful write clears it.
    warned_at: Option<u64>,
    /// Commands that await a confirmation from other nodes, with their deadlines. There is at most one per client.
    postponed: Vec<(ClusterCall, u64)>,
}

/// A CLUSTER command. If the command needs the number of keys on this node or in one slot, `keys` holds that count.
pub struct ClusterCall {
    pub requester: Requester,
    pub command: Box<BusCommand>,
    pub keys: u64,
}

/// The actions from one call into the control plane.
struct ActionList {
    number: u64,
    queued_at: u64,
    /// Whether its packets and topology have a claim that was not saved when it was queued.
    has_gain: bool,
    actions: VecDeque<Action>,
    then: Then,
}

/// The next thing to do for the oldest action list.
pub(crate) enum ClusterStep {
    Perform(Action),
    Complete(Then),
}

impl ClusterDriver {
    /// Creates a driver with an empty queue.
    pub fn new(cluster: Cluster, saver: Saver) -> ClusterDriver {
        ClusterDriver {
            written_claim: Claim::loaded(&cluster, || saver.durable_text()),
            queued_claim: Claim::of(&cluster),
            promotion: None,
            label: None,
            muted_since: None,
            cluster,
            saver,
            lists: VecDeque::new(),
            last: 0,
            unsaved: None,
            saving: None,
            written: 0,
            saved: 0,
            blocked: None,
            warned_at: None,
            postponed: Vec::new(),
        }
    }

    /// Returns the replication status to pass to the control plane.
    pub(crate) fn status(&self, replication: &Replication, writes_paused: bool) -> Status {
        let upstream = replication.upstream();
        // A queued action may still lift the current pause.
        let mut queued = self.lists.iter().flat_map(|list| &list.actions);
        let writes_paused = writes_paused && !queued.any(|action| matches!(action, Action::PauseWrites(_)));
        // A replica that skipped unsupported keys normally reports only the offset up to which its data is complete. During a
        // manual failover it reports its real offset: by running CLUSTER FAILOVER, the operator accepts the loss of those keys.
        let has_skipped = replication.has_data() && replication.divergence_cause() == Some(Cause::Skipped);
        let accepts_loss = has_skipped && self.cluster.is_in_manual_failover();
        if writes_paused {
            // Announce the exact end of the stream, because a manual failover must wait for every write, acknowledged or not.
            replication.log().announced_offset(true);
        }
        let status = Status {
            offset: if accepts_loss { replication.offset() } else { replication.offset_of_data() },
            data_missing: !replication.has_data(),
            primary_silent_ms: upstream.and_then(|upstream| upstream.silent_for(now().mono_ms)),
            link_up: upstream.map_or_else(|| replication.online_replicas() > 0, |upstream| upstream.is_up()),
            writes_paused,
        };
        let wanted = self.cluster.primary_address();
        if wanted.is_none() || wanted == current_primary(replication) { status } else { status.without_link() }
    }

    /// Executes a CLUSTER command together with the commands pipelined after it, stopping before the first one that `may_follow`
    /// rejects. Returns the actions and the encoded replies.
    pub(crate) fn execute(
        &mut self,
        &ClusterCall { ref command, keys, .. }: &ClusterCall,
        replication_offset: u64,
        may_wait: bool,
        may_follow: impl Fn(&[&[u8]]) -> bool,
    ) -> Result<(Vec<Action>, Vec<u8>), Error> {
        let followers = command.followers.iter().map(|args| borrowed(args)).take_while(|args| may_follow(args));
        let all: Vec<Vec<&[u8]>> = std::iter::once(borrowed(&command.args)).chain(followers).collect();
        let (reached, mut bytes) = (command.reached.clone(), Vec::new());
        let facts = Facts { reached, tls: command.tls, keys, keys_in_slot: keys, replication_offset };
        let mut reply = Reply::new(&mut bytes, command.proto);
        let actions = match &all[..] {
            [args] => self.cluster.command(args, now(), facts, &mut reply)?,
            all => self.cluster.commands(all, now(), may_wait, &mut reply)?,
        };
        Ok((actions, bytes))
    }

    pub(crate) fn add(&mut self, actions: Vec<Action>, then: Then) {
        let is_promotion = matches!(actions.first(), Some(Action::StopReplication));
        let topology = actions.iter().find_map(|action| match action {
            Action::PublishTopology(topology) => Some(topology.clone()),
            _ => None,
        });
        self.last += 1;
        let wanted = actions.iter().filter_map(|action| match action {
            Action::SaveConfig => Some(Outlives::Machine),
            Action::WriteConfig => Some(Outlives::Process),
            _ => None,
        });
        self.unsaved = self.unsaved.max(wanted.max());
        let is_saved = self.unsaved.is_none() && self.saving.is_none();
        // A packet can precede the change that the same call made.
        let exceeds = |claim: &Claim| claim.exceeds(&self.written_claim);
        let has_gain = !is_saved && (exceeds(&self.queued_claim) || exceeds(&Claim::of(&self.cluster)));
        self.lists.push_back(ActionList {
            number: self.last,
            queued_at: now().mono_ms,
            has_gain,
            actions: actions.into(),
            then,
        });
        if let Some(topology) = topology {
            self.expedite_loss(&topology);
        }
        if is_promotion {
            // Replication must stop at once, because a full sync could flush the data meanwhile.
            self.expedite(changes_primary);
            self.promotion = self.cluster.is_voting_primary().then(|| (now().mono_ms + PROMOTION_SYNC_MS, false));
        }
    }

    /// Lets `topology`, the last in the queue, take effect now if this node serves less in it.
    fn expedite_loss(&mut self, topology: &Topology) {
        let earlier = std::mem::replace(&mut self.queued_claim, Claim::of(&self.cluster));
        if !self.queued_claim.has_lost_since(&earlier) {
            return;
        }
        if self.cluster.is_replica() {
            self.expedite(|action| matches!(action, Action::PauseWrites(_)));
            self.expedite(changes_primary);
        }
        if !self.queued_claim.has_slots_beyond(&self.written_claim) {
            return self.expedite(is_topology);
        }
        // It also has a gain, so serve nothing until it is saved.
        self.lists.iter_mut().rev().skip(1).for_each(|list| list.actions.retain(|action| !is_topology(action)));
        let stopped = Topology { down: topology.down.or(Some(DownReason::Rejoining)), ..topology.clone() };
        self.lists[0].actions.push_front(Action::PublishTopology(Arc::new(stopped)));
    }

    /// Moves the last queued action of a kind to the front, and drops the earlier ones, which it supersedes.
    fn expedite(&mut self, is_of_kind: fn(&Action) -> bool) {
        let last = self.lists.iter().flat_map(|list| &list.actions).rfind(|action| is_of_kind(action)).cloned();
        self.lists.iter_mut().for_each(|list| list.actions.retain(|action| !is_of_kind(action)));
        last.into_iter().for_each(|action| self.lists[0].actions.push_front(action));
    }

    /// Returns the label for this primary's replication IDs, if it has changed.
    pub(crate) fn take_new_label(&mut self) -> Option<Label> {
        self.cluster.history_label().filter(|label| self.label.replace(*label) != Some(*label))
    }

    /// Returns whether nodes.conf must not be written yet, because it has a promotion that waits for the AOF.
    pub(crate) fn holds_promotion(&self) -> bool {
        self.promotion.is_some_and(|(deadline, _)| now().mono_ms < deadline)
    }

    /// Returns true once per promotion. The caller must fsync the AOF, then call `release_promotion`.
    pub(crate) fn take_promotion_sync(&mut self) -> bool {
        self.promotion.as_mut().is_some_and(|(_, is_requested)| !std::mem::replace(is_requested, true))
    }

    pub(crate) fn release_promotion(&mut self) {
        self.promotion = None;
    }

    /// Returns whether this node has gained a role or slots that the data cores cannot use until nodes.conf is saved.
    pub(crate) fn has_unsaved_gain(&self) -> bool {
        Claim::of(&self.cluster).has_gain_over(&self.written_claim)
    }

    /// Returns whether the deletion of lost slots waits for nodes.conf.
    pub(crate) fn has_deletions(&self) -> bool {
        self.lists.iter().flat_map(|list| &list.actions).any(|action| matches!(action, Action::DropSlots(_)))
    }

    /// Returns whether this node is a replica whose packets wait for nodes.conf. Its peers may still take it for a primary.
    pub(crate) fn is_unannounced_replica(&self) -> bool {
        self.cluster.is_replica() && !self.lists.is_empty()
    }

    /// Returns the next step, unless it has to wait for nodes.conf.
    pub(crate) fn next_step(&mut self) -> Option<ClusterStep> {
        let list = self.lists.front_mut()?;
        loop {
            match list.actions.front() {
                Some(Action::SaveConfig) if list.number > self.saved => return None,
                Some(Action::WriteConfig) if list.number > self.written => return None,
                Some(Action::SaveConfig | Action::WriteConfig) => _ = list.actions.pop_front(),
                Some(_) => return list.actions.pop_front().map(ClusterStep::Perform),
                None => return self.lists.pop_front().map(|list| ClusterStep::Complete(list.then)),
            }
        }
    }

    /// Polls the writer of nodes.conf. If a write failed, drops the queued actions that depend on it. Returns the `then` of each list
    /// that needed the write: the work, such as a reply, that was to follow its actions.
    pub(crate) fn poll_failed_save(&mut self) -> Vec<Then> {
        debug_assert!(self.saved <= self.written);
        let failed = if self.collect_result() { self.drop_unsaved() } else { Vec::new() };
        if self.saving.is_none() {
            self.save_pending();
        }
        failed
    }

    fn drop_unsaved(&mut self) -> Vec<Then> {
        self.cluster.save_failed();
        self.unsaved = None;
        // Each packet and topology repeats this node's claim, so none may pass while that is not saved.
        let is_muted = Claim::of(&self.cluster).exceeds(&self.written_claim);
        if is_muted && self.muted_since.is_none() {
            log::warn!("Silent on the cluster bus until the cluster configuration file is saved. Check the disk.");
        }
        self.muted_since = is_muted.then(|| self.muted_since.unwrap_or(now().mono_ms));
        let mut failed = Vec::new();
        // The actions before the first save do not depend on it.
        let mut is_due = true;
        for list in &mut self.lists {
            if list.actions.iter().any(is_save) {
                failed.push(std::mem::take(&mut list.then));
            }

            list.actions.retain(|action| {
                is_due &= !is_save(action);
                is_due
                    || match action {
                        Action::StopReplication
                        | Action::Replicate { .. }
                        | Action::FlushAll
                        | Action::PauseWrites(_) => true,
                        Action::PublishTopology(_) => !list.has_gain,
                        Action::Send(_, packet) => !list.has_gain && !is_promise(&packet.body),
                        _ => self.cluster.survives_failed_save(action),
                    }
            });
        }
        failed
    }

    /// Tells the control plane if its actions have been waiting for nodes.conf since the last tick.
    pub(crate) fn tick(&mut self) {
        let blocked = self.lists.front().map(|list| list.number);
        if std::mem::replace(&mut self.blocked, blocked) == blocked && blocked.is_some() {
            self.cluster.save_is_slow(now());
        }
        if let Some(since) = self.muted_since.or(self.lists.front().map(|list| list.queued_at)) {
            self.cluster.was_silenced(now().mono_ms.saturating_sub(since), now());
        }
    }

    pub(crate) fn postpone(&mut self, call: ClusterCall, until: u64) {
        self.postponed.push((call, until));
    }

    pub(crate) fn take_postponed(&mut self) -> Vec<(ClusterCall, u64)> {
        std::mem::take(&mut self.postponed)
    }

    /// Collects the result of a finished write of nodes.conf. Returns whether it failed.
    fn collect_result(&mut self) -> bool {
        let Some(result) = self.saver.result() else { return false };
        let Some((through, durability, claim)) = self.saving.take() else { return false };
        if let Err(error) = result {
            self.log_write_error(&error);
            return true;
        }
        self.written_claim = claim;
        self.muted_since = None;
        self.cluster.saved();
        if self.warned_at.take().is_some() {
            log::info!("Writing the cluster configuration file succeeded again");
        }
        self.written = through;
        if durability == Outlives::Machine {
            self.saved = through;
        }
        false
    }

    /// Logs a write error at most once per minute, because the write is retried continuously.
    fn log_write_error(&mut self, error: &io::Error) {
        const MINUTE: u64 = 60_000;
        let now = now().mono_ms;
        if self.warned_at.is_none_or(|last| now >= last + MINUTE) {
            self.warned_at = Some(now);
            log::error!("Writing the cluster configuration file failed: {error}. Retrying.");
        }
    }

    /// Performs the last write of nodes.conf, which records whether the node `has_saved` its data. Blocks until that write and
    /// any that is already running are complete.
    pub(crate) fn save_for_exit(&mut self, has_saved: bool) {
        self.unsaved = self.unsaved.max(has_saved.then_some(Outlives::Machine));
        self.save_pending();
        self.saver.finish();
    }

    /// Starts a write of nodes.conf if a queued action list needs one. The write covers all lists queued so far.
    fn save_pending(&mut self) {
        if !self.holds_promotion()
            && let Some(durability) = self.unsaved.take()
        {
            let text = self.cluster.nodes_conf();
            if durability == Outlives::Process && self.saving.is_none() && self.saver.overwrite(&text) {
                self.cluster.saved();
                self.written = self.last;
                self.written_claim = Claim::of(&self.cluster);
            } else {
                self.saver.save(text, durability);
                self.saving = Some((self.last, durability, Claim::of(&self.cluster)));
            }
        }
    }
}

fn is_save(action: &Action) -> bool {
    matches!(action, Action::SaveConfig | Action::WriteConfig)
}

fn is_topology(action: &Action) -> bool {
    matches!(action, Action::PublishTopology(_))
}

fn changes_primary(action: &Action) -> bool {
    matches!(action, Action::Replicate { .. } | Action::StopReplication)
}

/// Returns whether the receiver relies on this node remembering the packet after a restart.
fn is_promise(body: &Body) -> bool {
    matches!(body, Body::AuthRequest | Body::AuthAck | Body::OpenSlots(_) | Body::OpenSlotsKnown)
        && body.poll_text().is_none()
}
