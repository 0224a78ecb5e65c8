//! Drops an index together with its documents, in bounded steps: FT.DROPINDEX DD, and the expiry of a `TEMPORARY` index.
//!
//! One core drives a drop. Each step locks one store, and deletes some documents as DEL does. The first and the last step lock all
//! stores, and remove the definition if no document is left. The index thus exists until then, and keys that are written afterwards
//! are never deleted. A drop that a crash or a failover interrupts can be repeated.

use super::indexes::{Indexes, Instance};
use coreslot_base::ids::{CoreId, QueryId};
use coreslot_base::limits::DOCUMENTS_DELETED_PER_STEP;
use coreslot_resp::Error;
use std::collections::VecDeque;

/// The most times that a drop doubles its steps to overtake clients that keep adding documents.
const MAX_DOUBLINGS: u32 = 10;

/// A drop in progress.
pub(crate) struct Job {
    pub instance: Instance,
    /// The query with which a client waits for its result, or `None` if the index has expired.
    pub client: Option<QueryId>,
    /// Whether it only deletes the documents, for a drop that another node drives.
    pub keeps_index: bool,
    /// The store that is being emptied, or `None` if the next step locks all.
    pub store: Option<CoreId>,
    /// How many more documents this pass may delete from that store. It starts at the store's number of keys, which only runs out
    /// if clients add documents meanwhile.
    allowance: Option<usize>,
    /// The passes over all stores that have begun.
    passes: u32,
    pub result: Option<Result<(), Error>>,
}

impl Job {
    fn new(instance: Instance, client: Option<QueryId>, keeps_index: bool) -> Job {
        Job { instance, client, keeps_index, store: None, allowance: None, passes: 0, result: None }
    }

    /// Returns whether it is the expiry of an index, and has not taken a step yet.
    pub fn is_new_expiry(&self) -> bool {
        self.client.is_none() && self.passes == 0
    }

    /// Returns the number of documents that the next step may delete.
    pub fn budget(&self) -> usize {
        DOCUMENTS_DELETED_PER_STEP << self.passes.saturating_sub(1).min(MAX_DOUBLINGS)
    }

    /// Chooses the next step after one that did not end the drop. `left` is the number of keys in its store, or `None` if that has
    /// no more documents.
    pub fn advance(&mut self, deleted: usize, left: Option<usize>, cores: usize) {
        self.allowance = left.and_then(|left| self.allowance.map_or(Some(left), |it| it.checked_sub(deleted)));
        let next = match self.store {
            None => {
                self.passes += 1;
                0
            }
            Some(_) if self.allowance.is_some() => return,
            Some(core) => core.index() + 1,
        };
        self.store = (next < cores).then_some(CoreId(next as u8));
        self.allowance = None;
    }
}

/// The drops that one core drives. They take turns. There is at most one for each client, and one for each expired index.
#[derive(Default)]
pub(crate) struct Drops {
    jobs: VecDeque<Job>,
    /// The index of the drop whose step is waiting for its locks.
    stepping: Option<Instance>,
}

impl Drops {
    pub fn start(&mut self, instance: Instance, client: Option<QueryId>) {
        self.jobs.push_back(Job::new(instance, client, false));
    }

    /// Starts to delete the documents of an index.
    pub fn start_emptying(&mut self, instance: Instance, client: QueryId) {
        self.jobs.push_back(Job::new(instance, Some(client), true));
    }

    /// Starts to drop the indexes that have been idle for too long.
    pub fn start_expired(&mut self, indexes: &Indexes, now_ms: u64) {
        for instance in indexes.expired(now_ms) {
            if !self.has(instance) {
                self.start(instance.clone(), None);
            }
        }
    }

    /// Starts to drop an index that has expired on another node. No use can prevent that.
    pub fn follow_expiry(&mut self, instance: Instance) {
        if !self.has(&instance) {
            self.jobs.push_back(Job { passes: 1, ..Job::new(instance, None, false) });
        }
    }

    fn has(&self, instance: &Instance) -> bool {
        self.stepping.as_ref() == Some(instance) || self.jobs.iter().any(|job| job.instance == *instance)
    }

    /// Returns whether a drop is ready for its next step, or has ended.
    #[inline(always)]
    pub fn is_due(&self) -> bool {
        !self.jobs.is_empty() && self.stepping.is_none()
    }

    /// Removes a drop that has ended.
    pub fn take_ended(&mut self) -> Option<Job> {
        self.jobs.pop_front_if(|job| job.result.is_some())
    }

    /// Takes the drop whose turn it is. The caller must pass it to `end_step`.
    pub fn begin_step(&mut self) -> Option<Job> {
        let job = self.jobs.pop_front()?;
        self.stepping = Some(job.instance.clone());
        Some(job)
    }

    pub fn end_step(&mut self, job: Job) {
        self.stepping = None;
        if job.result.is_some() { self.jobs.push_front(job) } else { self.jobs.push_back(job) }
    }
}
