//! Feeds events to the control plane and performs its actions, strictly in order.
//!
//! Each call into the control plane returns a list of actions. At an [`Action::SaveConfig`], the rest of the list and all later
//! lists wait until nodes.conf is fsynced, so no vote or slot claim is sent before it is durable. Meanwhile, incoming packets
//! are still processed, and a single later write covers all the lists that they queue.
//!
//! [`Action::WriteConfig`] waits only for write(2), which keeps slot migration fast: moving one slot takes six sequential
//! commands, and each fsync would add about 10 ms.
//!
//! Gaining a role waits for the disk, but losing one never does: a topology in which this node stops serving slots overtakes the
//! queue (`driver.rs`). A promotion also waits for the AOF, so that the files are not older than the role.
//!
//! If a write fails, the actions that depend on it are dropped: a vote is not sent, and a command gets an error. The control
//! plane retries the write, and rejects configuration changes until it succeeds. (redis-server exits instead.)

mod claim;
pub(super) mod driver;

use super::loading::state::Startup;
use super::replication::role::current_primary;
use super::{ClusterDriver, Controller, Holder, Then, cluster_disabled, now};
use crate::config::key;
use crate::controller::fan_out::Answers;
use coreslot_base::simulation::Threshold;
use coreslot_cluster::command::awaits_confirmation;
use coreslot_cluster::gossip::LinkStats;
use coreslot_cluster::{Action, Cluster, DataStatus, Files, LastWrite, LinkId};
use coreslot_contract::publications::Publications;
use coreslot_contract::settings::Fsync;
use coreslot_cores::bus::driver::Outgoing;
use coreslot_cores::bus::links::LinkCommand;
use coreslot_cores::clock;
use coreslot_plane::message::query::{Answer, Query, StoreQuery};
use coreslot_plane::message::{Notice, ThreadId};
use coreslot_plane::push::order::MessageOrder;
use coreslot_plane::subscribers::cores_in;
use coreslot_resp::Error;
use driver::{ClusterCall, ClusterStep};
use std::sync::Arc;

/// The reply to a command whose write of nodes.conf failed. Later commands are rejected before they change anything.
const NOT_SAVED: &str =
    "ERR the cluster configuration file can't be written: the change takes effect when it can; see the log";

/// Pub/sub messages for other nodes, held until the cross-core rounds that published them complete.
pub(super) type Broadcasts = MessageOrder<Publications>;

impl Controller {
    /// Passes an event to the control plane and queues its actions.
    pub(crate) fn with_cluster(&mut self, outgoing: &mut Outgoing, feed: impl FnOnce(&mut Cluster) -> Vec<Action>) {
        // Update the offset and failover eligibility together. The event may *fence* this replica: once it marks its primary FAIL,
        // its acknowledgements no longer confirm writes under `ack-policy`. The offset that it then reports must cover every write
        // that it acknowledged before.
        self.update_cluster();
        if let Some(driver) = &mut self.cluster {
            let actions = feed(&mut driver.cluster);
            self.replication.is_heir = driver.cluster.acks_as_eligible();
            self.replication.member_id = driver.cluster.is_group().then(|| driver.cluster.my_id());
            self.replication.has_never_served = !driver.cluster.may_have_served();
            self.queue_actions(actions, Then::Nothing, outgoing);
            self.advance_startup(outgoing);
        }
    }

    /// Tells the control plane the state of the data.
    pub(super) fn update_cluster(&mut self) {
        let Some(driver) = &mut self.cluster else { return };
        let has_started = self.loading.stage() == Startup::Over;
        if !has_started {
            driver.cluster.set_startup_wait(self.config.number::<i64>(key!("cluster-startup-wait")).try_into().ok());
        }
        let files = match self.shutdown.has_saved() {
            true => Files::Saved,
            false if self.aof.is_on() => Files::Log,
            false => Files::Stale,
        };
        let last_write = match self.role.has_begun() {
            true => self.replication.with_lineage(|lineage, complete| {
                let (segments, written) = lineage.last_write()?;
                Some(LastWrite::new(segments.map(|(id, end)| (id, end.min(complete))), written.min(complete)))
            }),
            false => self.loading.last_write(),
        };
        let upstream = self.replication.upstream();
        let status = driver.status(&self.replication, self.pause.is_drained());
        driver.cluster.data_status(DataStatus {
            replication_id: self.replication.id_at(status.offset),
            last_write,
            is_loading: !has_started || upstream.is_some_and(|upstream| upstream.has_snapshot()),
            is_syncing: upstream.is_some_and(|upstream| upstream.may_get_snapshot()),
            is_stopping: self.shutdown.is_active(),
            files: has_started.then_some(files),
        });
        driver.cluster.replication(status);
    }

    /// Makes the replication IDs of this primary name its shard and term.
    pub(super) fn label_histories(&mut self) {
        if let Some(label) = self.cluster.as_mut().and_then(ClusterDriver::take_new_label) {
            self.replication.label_histories(label.to_string());
            self.confirmer.begin_term(self.replication.offset().max(self.loading.log_offset().unwrap_or(0)));
        }
    }

    /// Lets a promotion be saved once the AOF has the writes that were durable, or confirmed, on the former primary.
    fn advance_promotion(&mut self, outgoing: &mut Outgoing) {
        let Some(driver) = self.cluster.as_mut().filter(|driver| driver.holds_promotion()) else { return };
        let is_promised = match self.config.settings().appendfsync {
            Fsync::Always => true,
            Fsync::No => false,
            _ => driver.cluster.is_in_strict_shard(),
        };
        if !is_promised || !self.aof.is_on() || self.aof.error().is_some() {
            driver.release_promotion();
        } else if !self.replication.is_replica() && self.replication.is_settled() && driver.take_promotion_sync() {
            self.cores.drain(&[], Then::SyncPromotion, outgoing);
        }
    }

    pub(crate) fn tick_cluster(&mut self, loads: &[(LinkId, usize)], outgoing: &mut Outgoing) {
        self.resizer.shared().heartbeat.beat(clock::monotonic_ns(), self.cluster().map(Cluster::max_silence_ms));
        self.cluster.iter_mut().for_each(ClusterDriver::tick);
        if self.cluster().is_some_and(Cluster::has_replicas) {
            // Keep the backlog. Without one, writes do not advance the offset, so a stale replica would not appear to be behind.
            self.replication.keep_backlog();
        }
        self.with_cluster(outgoing, |cluster| {
            for (link, bytes) in loads {
                let (writing, bytes) = (*bytes > 0, *bytes as u64);
                cluster.link_stats(*link, LinkStats { writing, send_buffer_allocated: bytes, send_buffer_used: bytes });
            }
            cluster.tick(now())
        });
        self.retry_unconfirmed(outgoing);
        if let Some(time) = self.cluster.as_mut().and_then(|driver| driver.cluster.take_caught_up_time()) {
            self.cores.notify(|| Notice::CaughtUpAt(time), outgoing);
        }
    }

    /// Reports this primary's replication offset to the cluster immediately if a replica has missed writes, or may miss some
    /// because this node is shutting down. The report prevents a lagging replica from being elected before the node timeout.
    pub(super) fn report_lagging_replicas(&mut self, outgoing: &mut Outgoing) {
        let Some(cluster) = self.cluster() else { return };
        let interrupted_at = match self.shutdown.is_active() {
            true => self.replication.offset().checked_sub(1),
            false => self.replication.interrupted_at(),
        };
        if interrupted_at.is_some_and(|offset| cluster.must_report_beyond(offset)) {
            self.replication.log().announced_offset(true);
            self.with_cluster(outgoing, |cluster| cluster.report_offset(now()));
        }
    }

    pub(crate) fn cluster(&self) -> Option<&Cluster> {
        self.cluster.as_ref().map(|driver| &driver.cluster)
    }

    pub(super) fn is_cluster_replica(&self) -> bool {
        self.cluster().is_some_and(Cluster::is_replica)
    }

    /// Executes a CLUSTER command. If it first needs a confirmation from other nodes, it is postponed, but not past the deadline
    /// `until` (monotonic ms).
    pub(super) fn try_cluster_command(&mut self, call: ClusterCall, until: u64, outgoing: &mut Outgoing) {
        self.update_cluster();
        self.report_complete_copies();
        let is_discovery = call
            .command
            .args
            .get(1)
            .is_some_and(|name| name.eq_ignore_ascii_case(b"slots") || name.eq_ignore_ascii_case(b"shards"));
        if is_discovery {
            self.reveal_replication();
        }
        let (requester, may_wait) = (call.requester, now().mono_ms < until);
        let Some(driver) = &mut self.cluster else { return requester.fail(cluster_disabled(), outgoing) };
        let offset = driver.status(&self.replication, self.pause.is_drained()).offset;
        match driver.execute(&call, offset, may_wait, |args| !self.migrations.sets_moving_slot(args)) {
            // It changes nothing, so the other data cores need not confirm it.
            Ok((actions, bytes)) if is_discovery => {
                self.queue_actions(actions, Then::ReplyAfterChanges(requester, bytes), outgoing)
            }
            Ok((actions, bytes)) => self.queue_actions(actions, Then::Reply(requester, bytes), outgoing),
            Err(error) if awaits_confirmation(&error) && may_wait => {
                driver.postpone(call, until);
                self.with_cluster(outgoing, |cluster| cluster.wake(now()));
            }
            Err(error) => requester.fail(error, outgoing),
        }
    }

    /// Queues the control plane's actions. The continuation `then` runs once they have all been performed.
    pub(crate) fn queue_actions(&mut self, actions: Vec<Action>, then: Then, outgoing: &mut Outgoing) {
        if self.cluster.is_some() && (!actions.is_empty() || !matches!(then, Then::ReplyAfterChanges(..))) {
            self.invalidate_replies();
        }
        let Some(driver) = &mut self.cluster else { return };
        if !actions.is_empty() || !matches!(then, Then::Nothing) {
            driver.add(actions, then);
            self.run_cluster_actions(outgoing);
        }
    }

    /// Performs the queued actions that do not have to wait for nodes.conf.
    pub(crate) fn run_cluster_actions(&mut self, outgoing: &mut Outgoing) {
        if self.role.has_begun() {
            self.label_histories();
        }
        self.advance_promotion(outgoing);
        for then in self.cluster.as_mut().map(ClusterDriver::poll_failed_save).unwrap_or_default() {
            match then {
                Then::Reply(requester, _) => requester.fail(Error::new(NOT_SAVED), outgoing),
                then => self.resume(then, Answers::new(), outgoing),
            }
        }
        while let Some(step) = self.cluster.as_mut().and_then(ClusterDriver::next_step) {
            match step {
                ClusterStep::Perform(action) => self.perform(action, outgoing),
                // Reply once the other data cores have applied the changes. There is no need to wait for the requester's core:
                // its queue is FIFO, so it sees the changes before the reply.
                ClusterStep::Complete(Then::Reply(requester, bytes)) => match self.cores.count() {
                    1 => requester.answer(Answer::ReplyAfterChanges(bytes), outgoing),
                    _ => self.cores.sync_others(requester.core, Then::ReplyAfterChanges(requester, bytes), outgoing),
                },
                ClusterStep::Complete(then) => self.resume(then, Answers::new(), outgoing),
            }
        }
    }

    /// Handles a data core's report that its thread was suspended, in which case this node may have missed a failover. The core
    /// delays writes until the report is acknowledged, which happens after any resulting cluster actions.
    pub(crate) fn on_core_suspended(&mut self, core: ThreadId, number: u64, outgoing: &mut Outgoing) {
        let actions = self.cluster.as_mut().map(|driver| driver.cluster.was_stopped(now()));
        self.queue_actions(actions.unwrap_or_default(), Then::AckSuspension(core, number), outgoing);
    }

    fn perform(&mut self, action: Action, outgoing: &mut Outgoing) {
        match action {
            Action::SaveConfig | Action::WriteConfig => debug_assert!(false, "the driver consumes these"),
            Action::StopReplication => {
                // The shard's newest snapshot may be on the failed node, so this one needs its own.
                if self.aof.is_off() && self.cluster().is_some_and(Cluster::has_failed_predecessor) {
                    self.rdb.make_save_due();
                }
                self.migrations.promoted();
                self.resizer.shared().deletions.inherit();
                self.set_primary(None, None, outgoing)
            }
            // Already replicating this primary: at startup, replication can begin while this action still waits for nodes.conf.
            Action::Replicate { ip, port } if current_primary(&self.replication) == Some((ip.clone(), port)) => {}
            Action::Replicate { ip, port } => self.set_primary(Some((ip, port)), None, outgoing),
            Action::FlushAll => {
                // Flush the stores directly, so that they are empty before the reply. `discard_data` also issues a FLUSHALL,
                // which is replicated. However, that has to lock all shards, and a command inside a transaction cannot wait for
                // the locks.
                self.cores.ask_all(&Query::Store(StoreQuery::Flush), Then::Emptied, outgoing);
                self.with_replication(outgoing, |replication| replication.discard_data());
            }
            Action::PublishTopology(topology) => {
                if topology.down.is_some() || self.is_cluster_replica() {
                    self.resizer.shared().heartbeat.interrupt();
                }
                self.migrations.imports.lost.flush_for(&topology, self.is_cluster_replica(), &mut self.cores, outgoing);
                self.cores.broadcast(&Query::Adopt(None, Some(topology)), outgoing);
                self.follow_core_layout();
            }
            Action::Connect { link, ip, port } => outgoing.push_link(LinkCommand::Connect { link, ip, port }),
            Action::Send(link, packet) => outgoing.push_link(LinkCommand::Send(link, packet)),
            Action::Close(link) => outgoing.push_link(LinkCommand::Close(link)),
            Action::DropSlots(slots) => {
                self.schedule_slot_deletions(outgoing);
                self.migrations.imports.lost.delete(&slots, self.is_cluster_replica(), &mut self.cores, outgoing)
            }
            Action::PauseWrites(until) => self.pause.set(Holder::Failover, until, &mut self.cores, outgoing),
            Action::HandedOver(number, moved) => self.handed_over(number, moved, outgoing),
            // The migration target has not claimed its granted slots in time, but may already own them. Unpause the writes to
            // those slots, so that the data cores reject them instead of keeping the clients waiting.
            Action::HandoverIsLate if self.migrations.has_granted() => {
                self.cores.broadcast(&Query::PauseSlots(None), outgoing)
            }
            Action::HandoverIsLate => {}
            Action::Confirmed => self.retry_unconfirmed(outgoing),
            Action::Deliver(batch) => self.deliver(batch, outgoing),
        }
    }

    /// Calls `release` to collect the pub/sub messages that are ready, and sends them to the other nodes.
    pub(super) fn broadcast(
        &mut self,
        outgoing: &mut Outgoing,
        release: impl FnOnce(&mut Broadcasts) -> Vec<Publications>,
    ) {
        for batch in Publications::coalesce(release(&mut self.broadcasts), Threshold::PublishAhead.get()) {
            self.with_cluster(outgoing, |cluster| cluster.publish(&batch, now()));
        }
    }

    fn deliver(&self, batch: Publications, outgoing: &mut Outgoing) {
        let (batch, subscribers) = (Arc::new(batch), self.resizer.subscribers());
        let cores = batch.iter().fold(0, |cores, one| cores | subscribers.of(one.channel, one.sharded).cores);
        cores_in(cores).for_each(|core| outgoing.notify(core.into(), Notice::Publish(batch.clone())));
    }
}
