//! The controller's work for the control plane: feeds it links, packets, commands and the time, and does what it decides.
//!
//! What it decides is done strictly in order. A list of actions that has come to [`Action::SaveConfig`] waits until
//! the text is on the disk, and all later lists behind it: no vote and no claim leaves before it would survive a
//! crash. Meanwhile the control plane goes on taking packets. Lists that queue up share the next write. At
//! [`Action::WriteConfig`] it waits only until the system has the text: a disk takes some ten milliseconds, and a slot is
//! moved in half a dozen commands, one after the other.
//!
//! When a write fails, the rest of its list is dropped (a vote does not leave, a command is answered with an error) and
//! the control plane is told, so that it tries again, and refuses commands that would change something until it has
//! succeeded. (redis-server ends when it can't write the file.)

pub(super) mod driver;

use crate::cluster::command::{Facts, awaits_confirmation};
use crate::cluster::failover::successors::CONFIRMED_WITHIN_MS;
use crate::cluster::gossip::LinkStats;
use crate::cluster::{Action, Cluster, LinkId, Replication};
use crate::contract::publications::Publications;
use crate::cores::bus::driver::Outgoing;
use crate::cores::bus::links::LinkCommand;
use crate::data::plane::message::query::{Answer, BusCommand, Query, Scope, StoreQuery};
use crate::data::plane::message::{Message, Notice, ThreadId};
use crate::data::subscribers::cores_in;
use crate::node::controller::fan_out::Answers;
use crate::node::controller::pause::Holder;
use crate::node::controller::requester::Requester;
use crate::node::controller::{ClusterDriver, Controller, Then, now};
use crate::replication::divergence::Cause;
use crate::resp::{Error, Reply};
use driver::{ClusterStep, Postponed};
use std::sync::Arc;

/// What is told to the one whose change met a disk that takes nothing: later ones are refused before they change anything.
const NOT_SAVED: &str =
    "ERR the cluster configuration file can't be written: the change takes effect when it can; see the log";

fn words_of(args: &[Vec<u8>]) -> Vec<&[u8]> {
    args.iter().map(Vec::as_slice).collect()
}

fn report(bytes: u64) -> LinkStats {
    LinkStats { writing: bytes > 0, send_buffer_allocated: bytes, send_buffer_used: bytes }
}

/// The data's state, for the control plane.
fn state_for_cluster(
    replication: &crate::replication::Replication,
    writes_paused: bool,
    manual_failover: bool,
) -> Replication {
    let upstream = replication.upstream();
    // An operator who chose to skip keys and then runs CLUSTER FAILOVER accepts losing them.
    let accepts_loss =
        manual_failover && replication.has_data() && replication.divergence_cause() == Some(Cause::Skipped);
    Replication {
        offset: if accepts_loss { replication.offset() } else { replication.offset_of_data() },
        data_missing: !replication.has_data(),
        primary_silent_ms: upstream.and_then(|upstream| upstream.silent_for(now().mono_ms)),
        link_up: upstream.map_or_else(|| replication.online_replicas() > 0, |upstream| upstream.is_up()),
        writes_paused,
    }
}

impl Controller {
    /// Feeds the control plane something and does what it decides.
    pub(crate) fn with_cluster(&mut self, outgoing: &mut Outgoing, feed: impl FnOnce(&mut Cluster) -> Vec<Action>) {
        let replication = self.replication_status();
        if let Some(part) = &mut self.part {
            // In one step, so that the offset that a fenced replica tells is behind all that it has acknowledged as an heir.
            part.cluster.replication(replication);
            let actions = feed(&mut part.cluster);
            self.replication.is_heir = part.cluster.acknowledges_as_heir();
            self.act(actions, Then::Nothing, outgoing);
            self.look_after_start(outgoing);
        }
    }

    /// The control plane's regular work.
    pub(crate) fn tick_cluster(&mut self, loads: &[(LinkId, usize)], outgoing: &mut Outgoing) {
        self.with_cluster(outgoing, |cluster| {
            for (link, bytes) in loads {
                cluster.link_stats(*link, report(*bytes as u64));
            }
            cluster.tick(now())
        });
        self.retry_unconfirmed(outgoing);
        if let Some(time) = self.part.as_mut().and_then(|part| part.cluster.take_level_time()) {
            self.cores.notify(|| Notice::LevelAt(time), outgoing);
        }
    }

    /// DEBUG CLUSTERLINK KILL
    pub(crate) fn kill_links(&mut self, node: &[u8], direction: &[u8], outgoing: &mut Outgoing) -> Result<(), Error> {
        let off = Error::new("ERR Debug option only available for cluster mode enabled setup!");
        let actions = self.part.as_mut().ok_or(off)?.cluster.kill_links(node, direction, now())?;
        self.act(actions, Then::Nothing, outgoing);
        Ok(())
    }

    /// The data's state, for the control plane.
    fn replication_status(&self) -> Replication {
        let manual_failover = self.part.as_ref().is_some_and(|part| part.cluster.is_in_manual_failover());
        let state = state_for_cluster(&self.replication, self.pause.holds(), manual_failover);
        let wanted = self.part.as_ref().and_then(|part| part.cluster.primary_address());
        if wanted.is_none() || wanted == self.copied() { state } else { state.without_link() }
    }

    /// Returns the address of the node that the data replicates.
    fn copied(&self) -> Option<(String, u16)> {
        let upstream = self.replication.upstream();
        upstream.map(|upstream| (upstream.host().to_owned(), upstream.port()))
    }

    /// Has the data replicate the node at this address, or nobody.
    fn replicate(&mut self, primary: Option<(String, u16)>, outgoing: &mut Outgoing) {
        // At its start the node has begun to, before this was saved.
        if primary.is_none() || self.copied() != primary {
            self.copy(primary, None, outgoing);
        }
    }

    /// A whole CLUSTER command; `keys`: how many keys it depends on.
    pub(crate) fn cluster_command(
        &mut self,
        requester: Requester,
        command: &BusCommand,
        keys: u64,
        outgoing: &mut Outgoing,
    ) {
        if !self.slot_migration_command(requester, command, outgoing) {
            self.try_cluster_command(requester, command, keys, now().mono_ms + CONFIRMED_WITHIN_MS, outgoing);
        }
    }

    /// Executes a command, or keeps it `until` some time if it waits for other nodes to confirm something.
    fn try_cluster_command(
        &mut self,
        requester: Requester,
        command: &BusCommand,
        keys: u64,
        until: u64,
        outgoing: &mut Outgoing,
    ) {
        let followers = command.followers.iter().map(|args| words_of(args));
        let followers = followers.take_while(|args| !self.sets_moving_slot(args));
        let all: Vec<Vec<&[u8]>> = std::iter::once(words_of(&command.args)).chain(followers).collect();
        let may_wait = now().mono_ms < until;
        let reached = command.reached.clone();
        let replication_offset = self.replication_status().offset;
        let facts = Facts { reached, tls: command.tls, keys, keys_in_slot: keys, replication_offset };
        let Some(part) = &mut self.part else {
            return requester.fail(Error::new("ERR This instance has cluster support disabled"), outgoing);
        };
        let mut bytes = Vec::new();
        let mut reply = Reply::new(&mut bytes, command.proto);
        let done = match &all[..] {
            [args] => part.cluster.command(args, now(), facts, &mut reply),
            all => part.cluster.commands(all, now(), may_wait, &mut reply),
        };
        match done {
            Ok(actions) => self.act(actions, Then::Reply(requester, bytes), outgoing),
            Err(error) if awaits_confirmation(&error) && may_wait => {
                part.postpone(Postponed { requester, command: command.clone(), keys, until });
                self.with_cluster(outgoing, |cluster| cluster.wake(now()));
            }
            Err(error) => requester.fail(error, outgoing),
        }
    }

    /// Tries again what waits for that.
    fn retry_unconfirmed(&mut self, outgoing: &mut Outgoing) {
        let postponed = self.part.as_mut().map(ClusterDriver::take_postponed);
        for Postponed { requester, command, keys, until } in postponed.unwrap_or_default() {
            self.try_cluster_command(requester, &command, keys, until, outgoing);
        }
        self.advance_exports(outgoing);
        self.take_granted_slots(outgoing);
    }

    /// Does what the control plane decided, and then what follows, once all data cores know.
    pub(crate) fn act(&mut self, actions: Vec<Action>, then: Then, outgoing: &mut Outgoing) {
        let Some(part) = &mut self.part else { return };
        if actions.is_empty() && matches!(then, Then::Nothing) {
            return;
        }
        part.add(actions, then);
        self.proceed(outgoing);
    }

    /// Performs the queued actions that do not have to wait for nodes.conf.
    pub(crate) fn proceed(&mut self, outgoing: &mut Outgoing) {
        match self.part.as_mut().and_then(ClusterDriver::poll_failed_save) {
            Some(Then::Reply(requester, _)) => requester.fail(Error::new(NOT_SAVED), outgoing),
            Some(then) => self.go_on(then, Answers::new(), outgoing),
            None => {}
        }
        while let Some(step) = self.part.as_mut().and_then(ClusterDriver::next_step) {
            match step {
                ClusterStep::Perform(action) => self.perform(action, outgoing),
                // The queues are FIFO, so the requester's own core sees the changes before the reply.
                ClusterStep::Complete(Then::Reply(requester, bytes)) => match self.cores.count() {
                    1 => requester.answer(Answer::ReplyAfterChanges(bytes), outgoing),
                    _ => self.cores.sync_others(requester.core, Then::ReplyAfterChanges(requester, bytes), outgoing),
                },
                ClusterStep::Complete(then) => self.go_on(then, Answers::new(), outgoing),
            }
        }
    }

    /// A data core did not run for a while: it waits until it knows whether that has changed anything.
    pub(crate) fn was_stopped(&mut self, core: ThreadId, number: u64, outgoing: &mut Outgoing) {
        let actions = self.part.as_mut().map(|part| part.cluster.was_stopped(now()));
        self.act(actions.unwrap_or_default(), Then::StopNoticed(core, number), outgoing);
    }

    fn perform(&mut self, action: Action, outgoing: &mut Outgoing) {
        match action {
            Action::SaveConfig | Action::WriteConfig => debug_assert!(false, "the driver consumes these"),
            Action::StopReplication => self.replicate(None, outgoing),
            Action::Replicate { ip, port } => self.replicate(Some((ip, port)), outgoing),
            Action::FlushAll => self.discard_data(outgoing),
            Action::PublishTopology(topology) => {
                let is_needed = |slot| topology.is_mine(slot) || topology.importing_from(slot).is_some();
                self.finish_lost_slots(is_needed, outgoing);
                self.cores.broadcast(&Query::Adopt(None, Some(topology)), outgoing);
            }
            Action::Connect { link, ip, port } => outgoing.push_link(LinkCommand::Connect { link, ip, port }),
            Action::Send(link, packet) => outgoing.push_link(LinkCommand::Send(link, packet)),
            Action::Close(link) => outgoing.push_link(LinkCommand::Close(link)),
            Action::DropSlots(slots) => self.drop_lost_slots(slots, outgoing),
            Action::PauseWrites(until) => self.pause.set(Holder::Failover, until, &mut self.cores, outgoing),
            Action::HandedOver(number, moved) => self.handed_over(number, moved, outgoing),
            Action::HandoverIsLate => self.handover_is_late(outgoing),
            Action::Confirmed => self.retry_unconfirmed(outgoing),
            Action::Deliver(batch) => self.deliver(batch, outgoing),
        }
    }

    /// Deletes the keys of a replica that is reset.
    fn discard_data(&mut self, outgoing: &mut Outgoing) {
        // This comes before the reply. The FLUSHALL for the disk needs all stores, which a transaction can't wait for.
        self.full_sync.delete(StoreQuery::Flush(Scope::All), Then::Emptied, &mut self.cores, outgoing);
        self.with_replication(outgoing, |replication| replication.discard_data());
    }

    fn deliver(&self, batch: Publications, outgoing: &mut Outgoing) {
        let (batch, subscribers) = (Arc::new(batch), self.data_cores.subscribers());
        let cores = batch.iter().fold(0, |cores, one| cores | subscribers.of(one.channel, one.sharded).cores);
        cores_in(cores).for_each(|core| outgoing.push((core.into(), Message::Tell(Notice::Publish(batch.clone())))));
    }
}
