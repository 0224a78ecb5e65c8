//! Delays the control plane's actions until the writes of nodes.conf that they depend on have completed.

use crate::controller::replication::role::current_primary;
use crate::controller::{Requester, Then, borrowed, now};
use crate::saver::{Outlives, Saver};
use coreslot_cluster::command::Facts;
use coreslot_cluster::{Action, Cluster, Replication as Status};
use coreslot_plane::message::query::BusCommand;
use coreslot_replication::Replication;
use coreslot_replication::divergence::Cause;
use coreslot_resp::{Error, Reply};
use std::collections::VecDeque;
use std::io;

/// The control plane, its queued actions, and the writer of nodes.conf.
pub struct ClusterDriver {
    /// The state machine.
    pub cluster: Cluster,
    pub(crate) saver: Saver,
    lists: VecDeque<ActionList>,
    last: u64,
    /// Whether the next write of nodes.conf must survive a power failure or only a process crash. `None` if no write is due.
    unsaved: Option<Outlives>,
    /// The number of the last action list that the running write of nodes.conf covers, and that write's durability.
    saving: Option<(u64, Outlives)>,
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

    pub(crate) fn add(&mut self, mut actions: Vec<Action>, then: Then) {
        // A promotion must not wait behind earlier saves, because a full sync could flush the data meanwhile.
        if matches!(actions.first(), Some(Action::StopReplication))
            && !self
                .lists
                .iter()
                .flat_map(|list| &list.actions)
                .any(|action| matches!(action, Action::Replicate { .. }))
            && let Some(oldest) = self.lists.front_mut()
        {
            oldest.actions.push_front(actions.remove(0));
        }
        self.last += 1;
        let wanted = actions.iter().filter_map(|action| match action {
            Action::SaveConfig => Some(Outlives::Machine),
            Action::WriteConfig => Some(Outlives::Process),
            _ => None,
        });
        self.unsaved = self.unsaved.max(wanted.max());
        self.lists.push_back(ActionList { number: self.last, actions: actions.into(), then });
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

    /// Polls the writer of nodes.conf. If a write for the oldest action list failed, drops the actions that depend on that
    /// write, and returns the list's `then`: the work, such as a reply, that was to follow its actions.
    pub(crate) fn poll_failed_save(&mut self) -> Option<Then> {
        debug_assert!(self.saved <= self.written);
        let failed = self.collect_result();
        if self.saving.is_none() {
            self.save_pending();
        }
        let failed = failed?;
        self.cluster.save_failed();
        let list = self.lists.front_mut().filter(|list| list.number <= failed)?;
        list.actions
            .retain(|action| matches!(action, Action::StopReplication) || self.cluster.survives_failed_save(action));
        Some(std::mem::replace(&mut list.then, Then::Nothing))
    }

    /// Tells the control plane if its actions have been waiting for nodes.conf since the last tick.
    pub(crate) fn tick(&mut self) {
        let blocked = self.lists.front().map(|list| list.number);
        if std::mem::replace(&mut self.blocked, blocked) == blocked && blocked.is_some() {
            self.cluster.save_is_slow(now());
        }
    }

    pub(crate) fn postpone(&mut self, call: ClusterCall, until: u64) {
        self.postponed.push((call, until));
    }

    pub(crate) fn take_postponed(&mut self) -> Vec<(ClusterCall, u64)> {
        std::mem::take(&mut self.postponed)
    }

    /// Collects the result of a finished write of nodes.conf. If the write failed, returns the number of the last action list
    /// that it covered.
    fn collect_result(&mut self) -> Option<u64> {
        let result = self.saver.result()?.inspect_err(|error| self.log_write_error(error));
        let (through, durability) = self.saving.take()?;
        if result.is_err() {
            return Some(through);
        }
        self.cluster.saved();
        if self.warned_at.take().is_some() {
            log::info!("Writing the cluster configuration file succeeded again");
        }
        self.written = through;
        if durability == Outlives::Machine {
            self.saved = through;
        }
        None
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

    /// Starts a write of nodes.conf if a queued action list needs one. The write covers all lists queued so far.
    pub(crate) fn save_pending(&mut self) {
        if let Some(durability) = self.unsaved.take() {
            let text = self.cluster.nodes_conf();
            if durability == Outlives::Process && self.saving.is_none() && self.saver.overwrite(&text) {
                self.cluster.saved();
                self.written = self.last;
            } else {
                self.saver.save(text, durability);
                self.saving = Some((self.last, durability));
            }
        }
    }
}
