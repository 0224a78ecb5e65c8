//! Simulates saving nodes.conf, as in `node/controller/cluster.rs`. `Cluster` returns lists of actions, which are executed in
//! order. When the next action is a save, the rest of its list and all later lists wait until the save completes. Only one save
//! runs at a time, and it includes all changes made before it started.
//!
//! A process crash preserves the last completed write, or possibly the one in progress. A power loss preserves the last fsynced
//! version, or any later one.

use crate::chance::Chance;
use crate::host::Condition;
use crate::net::HostIx;
use crate::world::{Event, World};
use coreslot::cluster::Action;
use std::collections::VecDeque;

/// The delay before a write without fsync reaches the disk.
const SYNC_AFTER_MS: u64 = 1000;

/// The kind of crash that a save must survive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Durability {
    Process,
    Machine,
}

/// A host's nodes.conf and its queued action lists.
#[derive(Default)]
pub struct Driver {
    /// The last fsynced version of the file, followed by later versions that survive only a process crash.
    versions: VecDeque<String>,
    saving: Option<Saving>,
    unsaved: Option<Durability>,
    lists: VecDeque<(u64, VecDeque<Action>)>,
    last: u64,
    written: u64,
    saved: u64,
    /// The sequence number of the last action list that was dropped because its save failed.
    dropped: u64,
    /// Whether the process crashes during its next save.
    pub crashes_on_save: bool,
    /// Whether the next save fails, as if the disk were full.
    pub fails: bool,
}

struct Saving {
    text: String,
    through: u64,
    durability: Durability,
}

impl Driver {
    pub fn new(text: String) -> Driver {
        Driver { versions: VecDeque::from([text]), ..Driver::default() }
    }

    /// Returns the nodes.conf that a starting process would load.
    pub fn text(&self) -> &str {
        self.versions.back().expect("nodes.conf has at least one version")
    }

    /// Simulates a process crash or a power loss.
    pub fn end(&mut self, condition: Condition, chance: &mut Chance) {
        self.versions.extend(self.saving.take().map(|saving| saving.text).filter(|_| chance.once_in(2)));
        if condition == Condition::Gone {
            let surviving = 1 + chance.below(self.versions.len() as u64) as usize;
            self.versions.truncate(surviving);
        }
        let text = self.versions.pop_back().expect("nodes.conf has at least one version");
        *self = Driver::new(text);
    }

    fn add(&mut self, actions: Vec<Action>) {
        self.last += 1;
        self.unsaved = self.unsaved.max(actions.iter().filter_map(required_durability).max());
        self.lists.push_back((self.last, actions.into()));
    }

    /// Returns the sequence number of the most recently queued action list.
    pub fn last(&self) -> u64 {
        self.last
    }

    /// Returns whether the action list `number` succeeded, or `None` while it is queued. If a command produced the list, the
    /// command is answered only after the list has finished.
    pub fn has_done(&self, number: u64) -> Option<bool> {
        let waits = self.lists.front().is_some_and(|(first, _)| *first <= number);
        (!waits).then_some(self.dropped != number)
    }

    /// Returns whether the action list at the front of the queue still contains a save.
    fn saves_next(&self) -> bool {
        self.lists.front().is_some_and(|(_, list)| list.iter().any(|action| required_durability(action).is_some()))
    }

    /// Returns the next action, unless it must wait for a save.
    fn next(&mut self) -> Option<Action> {
        loop {
            let (number, list) = self.lists.front_mut()?;
            let Some(action) = list.front() else {
                self.lists.pop_front();
                continue;
            };
            let done = match required_durability(action) {
                Some(Durability::Machine) => self.saved,
                Some(Durability::Process) => self.written,
                None => *number,
            };
            if done < *number {
                return None;
            }
            let action = list.pop_front().expect("the queue is not empty");
            if required_durability(&action).is_none() {
                return Some(action);
            }
        }
    }
}

fn required_durability(action: &Action) -> Option<Durability> {
    match action {
        Action::SaveConfig => Some(Durability::Machine),
        Action::WriteConfig => Some(Durability::Process),
        _ => None,
    }
}

impl World {
    /// Queues a node's actions and executes those that are ready.
    pub fn perform(&mut self, host: HostIx, actions: Vec<Action>) {
        // The invariant check takes time linear in the number of nodes, so measurements of large clusters skip it.
        if let (Some(cluster), None, false) = (&self.hosts[host].cluster, &self.meter, self.is_lean) {
            cluster.check_invariants();
        }
        if !actions.is_empty() {
            self.hosts[host].driver.add(actions);
            self.proceed(host);
        }
        self.schedule_wake(host);
    }

    /// Executes queued actions until one has to wait for a save.
    fn proceed(&mut self, host: HostIx) {
        self.save_if_due(host);
        while let Some(action) = self.hosts[host].driver.next() {
            // A topology published before its save is not checked, because a crash can revert it.
            if !matches!(action, Action::PublishTopology(_)) || !self.hosts[host].driver.saves_next() {
                self.checker.action(host, self.time, &action);
            }
            self.execute(host, action);
        }
    }

    fn save_if_due(&mut self, host: HostIx) {
        let driver = &mut self.hosts[host].driver;
        if driver.saving.is_some() {
            return;
        }
        let Some(durability) = driver.unsaved.take() else { return };
        let cluster = self.hosts[host].cluster.as_ref().expect("a running host has a node");
        let text = match &mut self.meter {
            _ if self.is_lean => String::new(),
            Some(meter) => meter.save(|| cluster.nodes_conf()),
            None => cluster.nodes_conf(),
        };
        let driver = &mut self.hosts[host].driver;
        driver.saving = Some(Saving { text, through: driver.last, durability });
        let duration_ms = match durability {
            Durability::Process => 0,
            Durability::Machine => self.net.disk(&mut self.chance),
        };
        self.schedule(self.time + duration_ms, host, Event::Saved);
    }

    /// Handles the completion of a save.
    pub fn saved(&mut self, host: HostIx) {
        let driver = &mut self.hosts[host].driver;
        if std::mem::take(&mut driver.crashes_on_save) {
            return self.kill(host);
        }
        let Saving { text, through, durability } = driver.saving.take().expect("a save is in progress");
        if std::mem::take(&mut driver.fails) {
            // Drop the list that was waiting for this save.
            if let Some((number, _)) = driver.lists.pop_front_if(|(number, _)| *number <= through) {
                driver.dropped = number;
            }
            self.hosts[host].cluster.as_mut().expect("a running host has a node").save_failed();
        } else {
            self.hosts[host].cluster.as_mut().expect("a running host has a node").saved();
            let driver = &mut self.hosts[host].driver;
            driver.written = through;
            if durability == Durability::Machine {
                driver.saved = through;
                driver.versions.clear();
            } else if driver.versions.len() == 1 {
                self.schedule(self.time + SYNC_AFTER_MS, host, Event::Synced);
            }
            self.hosts[host].driver.versions.push_back(text);
        }
        self.proceed(host);
    }

    /// Marks all completed writes as durable.
    pub fn synced(&mut self, host: HostIx) {
        let versions = &mut self.hosts[host].driver.versions;
        versions.drain(..versions.len() - 1);
    }
}
