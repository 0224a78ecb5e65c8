//! Orders the control plane's actions after the writes of nodes.conf that they depend on.

use crate::cluster::{Action, Cluster};
use crate::data::plane::message::query::BusCommand;
use crate::node::controller::{Requester, Then, now};
use crate::node::saver::{Outlives, Saver};
use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;

/// The control plane, its queued actions, and the writer of nodes.conf.
pub struct ClusterDriver {
    /// The state machine.
    pub cluster: Cluster,
    saver: Saver,
    lists: VecDeque<ActionList>,
    last: u64,
    /// The durability that the next write needs, if one is due.
    unsaved: Option<Outlives>,
    /// The last list covered by the write in flight.
    saving: Option<(u64, Outlives)>,
    /// The last list covered by a completed write(2).
    written: u64,
    /// The last list covered by an fsync.
    saved: u64,
    /// When a persisting write error was last logged, in ms.
    warned_at: Option<u64>,
    /// Commands that wait for other nodes, with their deadlines. There is at most one per client.
    postponed: Vec<(ClusterCall, u64)>,
}

/// A CLUSTER command with the key count that it depends on.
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
        let lists = VecDeque::new();
        ClusterDriver {
            cluster,
            saver,
            lists,
            last: 0,
            unsaved: None,
            saving: None,
            written: 0,
            saved: 0,
            warned_at: None,
            postponed: Vec::new(),
        }
    }

    /// Gets ready for a save that clients will wait for.
    pub(crate) fn prepare_save(&mut self) {
        self.saver.prepare();
    }

    pub(crate) fn prepares_save(&self) -> bool {
        self.saver.is_preparing()
    }

    pub(crate) fn move_file(&self, path: PathBuf) {
        self.saver.move_to(path);
    }

    pub(crate) fn add(&mut self, actions: Vec<Action>, then: Then) {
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

    /// Advances the writes. If the one that the oldest list waits for has failed, drops that list and returns its continuation.
    pub(crate) fn poll_failed_save(&mut self) -> Option<Then> {
        let failed = self.save()?;
        self.cluster.save_failed();
        self.lists.pop_front_if(|list| list.number <= failed).map(|list| list.then)
    }

    pub(crate) fn postpone(&mut self, call: ClusterCall, until: u64) {
        self.postponed.push((call, until));
    }

    pub(crate) fn take_postponed(&mut self) -> Vec<(ClusterCall, u64)> {
        std::mem::take(&mut self.postponed)
    }

    /// Collects the result of a write and starts the next. Returns the last list covered by a failed write.
    fn save(&mut self) -> Option<u64> {
        debug_assert!(self.saved <= self.written);
        let mut failed = None;
        if let Some(result) = self.saver.result() {
            match (result, self.saving.take()) {
                (Ok(()), Some((through, outlives))) => {
                    self.cluster.saved();
                    if self.warned_at.take().is_some() {
                        log::info!("Writing the cluster configuration file succeeded again");
                    }
                    self.written = through;
                    if outlives == Outlives::Machine {
                        self.saved = through;
                    }
                }
                (Err(error), saving) => {
                    self.log_write_error(&error);
                    failed = saving.map(|(through, _)| through);
                }
                (Ok(()), None) => {}
            }
        }
        if self.saving.is_none() {
            self.save_pending();
        }
        failed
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

    /// Starts a write that covers all lists so far, if one is due.
    pub(crate) fn save_pending(&mut self) {
        if let Some(outlives) = self.unsaved.take() {
            let text = self.cluster.nodes_conf();
            if outlives == Outlives::Process && self.saving.is_none() && self.saver.overwrite(&text) {
                self.cluster.saved();
                self.written = self.last;
            } else {
                self.saver.save(text, outlives);
                self.saving = Some((self.last, outlives));
            }
        }
    }
}
