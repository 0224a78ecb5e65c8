//! The bus core's answers to data cores whose replies wait for `ack-policy` or `read-policy`
//! ([`confirm`](crate::data::plane::replication::confirm)).
//!
//! A question is about all batches of the log that came before it. When these have their places, replicas and disk are asked. The
//! lease is looked at last: a node that holds it now was not replaced when it executed the commands, however long ago that is.

use crate::cluster::lease::Tenure;
use crate::contract::ack_policy::{AckPolicy, Shortfall};
use crate::cores::bus::driver::Outgoing;
use crate::data::plane::message::{Message, Notice, ThreadId};
use crate::node::controller::{Controller, now};
use std::collections::VecDeque;

/// The mark of the numbers under which the log's writer is asked for these; no client has it.
pub(super) const FOR_POLICY: u64 = 1 << 58;

const ACTIVE_MS: u64 = 10;

/// The questions that are open.
#[derive(Default)]
pub struct Confirmer {
    /// Until when more questions are expected.
    active_until: u64,
    /// Those whose batches, up to these, wait for their places.
    unplaced: VecDeque<(Vec<u64>, Question)>,
    /// The others, by policy: of each, earlier ones are met first.
    placed: Vec<VecDeque<Question>>,
    /// The last sync that was asked for, and the last that is done.
    syncs: u64,
    pub(super) synced: u64,
}

struct Question {
    core: ThreadId,
    ticket: u64,
    policy: AckPolicy,
    deadline: u64,
    /// The offset of the stream, and the sync, behind what it is about.
    offset: u64,
    sync: u64,
}

impl Confirmer {
    /// Returns whether no client has waited lately. While some do, writes and the request for acknowledgements share one send.
    pub fn is_idle(&self) -> bool {
        self.unplaced.is_empty() && now().mono_ms >= self.active_until
    }
}

impl Controller {
    /// Takes a data core's question.
    pub(crate) fn confirm(&mut self, core: ThreadId, ticket: u64, policy: AckPolicy, outgoing: &mut Outgoing) {
        let now = now();
        if self.part.as_mut().is_some_and(|part| part.cluster.want_lease(now)) {
            self.with_cluster(outgoing, |cluster| cluster.renew_lease_now(now));
        }
        let deadline = now.mono_ms + self.config.number::<u64>("ack-timeout");
        let question = Question { core, ticket, policy, deadline, offset: 0, sync: 0 };
        self.confirmer.unplaced.push_back((self.replication_driver.replication.received_batches(), question));
        self.confirmer.active_until = now.mono_ms + ACTIVE_MS;
    }

    /// Answers the questions that are met, or have waited long enough.
    pub(crate) fn answer_confirmations(&mut self, outgoing: &mut Outgoing) {
        self.ask_replicas_and_disk(outgoing);
        if self.confirmer.placed.is_empty() {
            return;
        }
        let (now, mut placed) = (now(), std::mem::take(&mut self.confirmer.placed));
        let tenure = self.part.as_mut().map_or(Tenure::Unleased, |part| part.cluster.tenure(now));
        for questions in &mut placed {
            while let Some(question) = questions.front() {
                let verdict = self.judge(question, tenure);
                if verdict.is_err_and(|shortfall| shortfall != Shortfall::Deposed) && now.mono_ms < question.deadline {
                    break;
                }
                outgoing.push((question.core, Message::Tell(Notice::Confirmed(question.ticket, verdict))));
                questions.pop_front();
            }
        }
        placed.retain(|questions| !questions.is_empty());
        self.confirmer.placed = placed;
    }

    /// Asks about the batches that have their places by now.
    pub(crate) fn ask_replicas_and_disk(&mut self, outgoing: &mut Outgoing) {
        let mut wants_sync = false;
        let is_placed =
            |came: &[u64], recorded: &[u64]| came.iter().zip(recorded).all(|(came, recorded)| came <= recorded);
        while let Some((_, mut question)) =
            self.confirmer.unplaced.pop_front_if(|(came, _)| is_placed(came, &self.aof.recorded))
        {
            if question.policy.needs_replicas() {
                self.with_replication(outgoing, |replication| question.offset = replication.offset_to_confirm());
            }
            (question.sync, wants_sync) = (self.confirmer.syncs + 1, wants_sync || question.policy.disk);
            match self.confirmer.placed.iter_mut().find(|questions| questions[0].policy == question.policy) {
                Some(questions) => questions.push_back(question),
                None => self.confirmer.placed.push([question].into()),
            }
        }
        if wants_sync {
            self.confirmer.syncs += 1;
            self.aof.ask_synced(self.confirmer.syncs | FOR_POLICY);
        }
    }

    fn judge(&self, question: &Question, tenure: Tenure) -> Result<(), Shortfall> {
        let (replication, policy) = (&self.replication_driver.replication, question.policy);
        let (replicas, disks) = replication.count_acks(question.offset, tenure != Tenure::Unleased);
        if replication.is_replica() || tenure == Tenure::Lost {
            Err(Shortfall::Deposed)
        } else if replicas < policy.replicas.into() {
            Err(Shortfall::Replicas(replicas, policy.replicas))
        } else if disks < policy.replica_disks.into() {
            Err(Shortfall::ReplicaDisks(disks, policy.replica_disks))
        } else if policy.disk && self.confirmer.synced < question.sync {
            Err(Shortfall::Disk)
        } else if tenure == Tenure::InDoubt {
            Err(Shortfall::Lease)
        } else {
            Ok(())
        }
    }
}
