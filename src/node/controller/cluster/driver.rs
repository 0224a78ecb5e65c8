//! Orders the control plane's actions after the writes of nodes.conf that they depend on.

use crate::cluster::{Action, Cluster};
use crate::data::plane::message::query::BusCommand;
use crate::node::controller::requester::Requester;
use crate::node::controller::{Then, now};
use crate::node::saver::{Outlives, Saver};
use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;

/// The control plane with its file.
pub struct ClusterDriver {
    /// The state machine.
    pub cluster: Cluster,
    /// Writes nodes.conf.
    saver: Saver,
    /// What was decided and is not done yet.
    lists: VecDeque<List>,
    last: u64,
    /// What a text has to outlive that is not being written yet, if one is wanted.
    unsaved: Option<Outlives>,
    /// The last list whose text is being written.
    saving: Option<(u64, Outlives)>,
    /// The last list whose text outlives the process.
    written: u64,
    /// The last list whose text is on the disk.
    saved: u64,
    /// When it was last said that texts can't be written, ms, if they can't.
    complained: Option<u64>,
    /// Commands that wait for other nodes: one of a client at most.
    postponed: Vec<Postponed>,
}

pub struct Postponed {
    pub requester: Requester,
    pub command: BusCommand,
    pub keys: u64,
    pub until: u64,
}

/// What one call of the control plane decided.
struct List {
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
    /// A state for `cluster`, whose configuration `saver` writes.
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
            complained: None,
            postponed: Vec::new(),
        }
    }

    /// Gets ready for a save that clients will wait for.
    pub(crate) fn prepare_save(&mut self) {
        self.saver.prepare();
    }

    /// Returns whether that is under way.
    pub(crate) fn prepares_save(&self) -> bool {
        self.saver.is_preparing()
    }

    /// Has the configuration kept at `path` from now on.
    pub(crate) fn move_file(&self, path: PathBuf) {
        self.saver.move_to(path);
    }

    /// Adds a list.
    pub(crate) fn add(&mut self, actions: Vec<Action>, then: Then) {
        self.last += 1;
        let wanted = actions.iter().filter_map(|action| match action {
            Action::SaveConfig => Some(Outlives::Machine),
            Action::WriteConfig => Some(Outlives::Process),
            _ => None,
        });
        self.unsaved = self.unsaved.max(wanted.max());
        self.lists.push_back(List { number: self.last, actions: actions.into(), then });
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

    pub(crate) fn postpone(&mut self, command: Postponed) {
        self.postponed.push(command);
    }

    pub(crate) fn take_postponed(&mut self) -> Vec<Postponed> {
        std::mem::take(&mut self.postponed)
    }

    /// Takes the result of a write, and has the next one made. Returns the last list whose text could not be written.
    fn save(&mut self) -> Option<u64> {
        debug_assert!(self.saved <= self.written);
        let mut failed = None;
        if let Some(result) = self.saver.result() {
            match (result, self.saving.take()) {
                (Ok(()), Some((through, outlives))) => {
                    self.cluster.saved();
                    if self.complained.take().is_some() {
                        log::info!("The cluster configuration file is written again");
                    }
                    self.written = through;
                    if outlives == Outlives::Machine {
                        self.saved = through;
                    }
                }
                (Err(error), saving) => {
                    self.complain(&error);
                    failed = saving.map(|(through, _)| through);
                }
                (Ok(()), None) => {}
            }
        }
        if self.saving.is_none() {
            self.save_rest();
        }
        failed
    }

    /// Says that a text could not be written, once a minute: it is tried again all the time.
    fn complain(&mut self, error: &io::Error) {
        const MINUTE: u64 = 60_000;
        let now = now().mono_ms;
        if self.complained.is_none_or(|last| now >= last + MINUTE) {
            self.complained = Some(now);
            log::error!("The cluster configuration file can't be written: {error}. It is tried again.");
        }
    }

    /// Has a text written, if one is wanted. It holds what all lists up to now have decided.
    pub(crate) fn save_rest(&mut self) {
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
