//! The receiving side of replication: role changes, synchronization with the primary, and applying its stream.
//!
//! ```text
//! Idle -> Connecting -> Handshake -> +CONTINUE:                                               Up
//!                                 -> +FULLRESYNC: AwaitingSnapshot -> Receiving -> Loading -> Up
//! ```
//!
//! Every complete command received on a link is applied before this node reconnects or becomes a primary, because the primary may
//! have acknowledged it to a client. For the same reason, a promotion first reads the remaining input from the link, if the link
//! is up. Only switching to another primary, discarding the data or a protocol error drops queued commands.
//!
//! [`Upstream`] owns the state, with its `Handshake`, `Transfer`, `Applier` and `DiskAck`. This file passes events to `Upstream`,
//! and applies their effects to the rest of the node.
//!
//! A replica has *diverged* if it is missing writes from its primary, for example because it could not apply them. Its data is
//! then *complete* only up to the offset before the first missing write.

mod applier;
mod backoff;
mod disk_ack;
mod full_sync;
mod handshake;
mod link;
mod transfer;
mod wire;

use super::apply_queue::{Framing, QueuedFrame};
use super::router::Router;
use super::{Action, LinkId, Replication, SnapshotFacts};
use bytes::Bytes;
use coreslot_base::ids::Db;
use coreslot_contract::topology::NodeId;
use disk_ack::AfterFsync;
use handshake::PsyncReply;
use link::Event;
pub use link::Upstream;
use std::sync::Arc;

/// The result of loading the primary's snapshot.
#[derive(Clone, Copy, Debug)]
pub struct LoadedSnapshot {
    /// The database that is selected when the stream continues.
    pub db: Db,
    /// The number of keys dropped by `rdb-skip-unsupported-keys`.
    pub skipped: u64,
    /// Whether a diverged replica wrote the snapshot.
    pub diverged: bool,
}

// Startup and role changes.
impl Replication {
    /// Returns this node's primary, or `None` if this node is a primary or is being promoted.
    pub fn upstream(&self) -> Option<&Upstream> {
        self.upstream.as_ref().filter(|upstream| !upstream.is_promoting())
    }

    /// Returns whether the data matches the replication ID and offset.
    pub fn has_data(&self) -> bool {
        self.upstream.as_ref().is_none_or(Upstream::is_consistent)
    }

    /// Returns whether all keys were deleted in preparation for a snapshot that is not loaded yet. The empty data set must not be
    /// saved.
    pub fn is_emptied(&self) -> bool {
        self.upstream.as_ref().is_some_and(Upstream::is_flushed)
    }

    /// Returns the offset up to which the data is complete. A replica with incomplete data reports at least 1, so that it ranks
    /// above a replica without data, which reports 0.
    pub fn offset_of_data(&self) -> u64 {
        if !self.is_replica() {
            return self.log().announced_offset(false);
        }
        let end = if self.has_data() { self.offset() } else { 0 };
        self.divergence.complete_offset(end).max(1).min(end)
    }

    /// Returns whether a promotion is waiting for the former primary's commands to be applied.
    pub fn is_leaving(&self) -> bool {
        self.upstream.as_ref().is_some_and(Upstream::is_promoting)
    }

    /// Returns whether every data core has confirmed the latest node state, and no promotion is in progress.
    pub fn is_calm(&self) -> bool {
        self.is_settled() && !self.is_leaving()
    }

    /// Sets the primary that INFO and ROLE report during the initial load, for Sentinel and load balancers.
    pub fn foretell(&mut self, primary: Option<(String, u16)>) {
        self.startup_upstream = primary.map(|(host, port)| Upstream::new(host, port, self.now));
    }

    /// Starts replicating `primary`, or promotes this node if it is `None`.
    pub fn follow(&mut self, primary: Option<(String, u16)>) {
        self.startup_upstream = None;
        let was_primary = self.upstream.is_none();
        self.upstream = Some(match (self.upstream.take(), primary) {
            (None, None) => return,
            (None, Some((host, port))) => Upstream::new(host, port, self.now),
            (Some(upstream), Some((host, port))) => upstream.switch_to(host, port, self.now, &mut self.actions),
            (Some(mut upstream), None) => {
                upstream.promote(&mut self.actions);
                upstream
            }
        });
        self.log().set_copy(true);
        if let Some(upstream) = self.upstream() {
            if was_primary {
                log::info!(
                    "Before turning into a replica, using my own master parameters to synthesize a cached master: I may \
                     be able to synchronize with the new master with just a partial transfer."
                );
            }
            log::info!("Connecting to MASTER {}:{}", upstream.host(), upstream.port());
        }
        self.dispatch();
        self.finish_promotion();
        self.publish_state();
        self.advance();
    }

    /// Deletes all keys. A replica is promoted first: it finishes the windows in flight, but drops the rest
    /// of its primary's stream.
    pub fn discard_data(&mut self) {
        let Some(upstream) = &mut self.upstream else { return self.flush_all() };
        upstream.promote_and_discard(&mut self.actions);
        self.dispatch();
        self.finish_promotion();
    }

    fn flush_all(&mut self) {
        // Prevent partial resyncs with the former replication ID. A replica that resumed could keep the deleted keys, because
        // cores that still have the replica role omit the flush from the stream.
        self.history.forget_former();
        self.set_lineage(Default::default());
        self.actions.push(Action::FlushAll);
    }

    /// Forces a full resynchronization, for a replica that started without a saved position in the stream.
    pub fn force_full_sync(&mut self) {
        if let Some(upstream) = &mut self.upstream {
            upstream.mark_inconsistent();
        }
    }

    #[doc(hidden)]
    #[deprecated = "renamed to force_full_sync"]
    pub fn start_anew(&mut self) {
        self.force_full_sync()
    }

    /// Restores the stream position of the data loaded at startup, which allows partial resynchronizations. `expired` lists the
    /// keys that were not loaded because they had expired. If this node is a primary, it appends a DEL for each to the stream,
    /// because its replicas still have them.
    pub fn resume(&mut self, position: SnapshotFacts, replica: bool, expired: &[(Db, Vec<u8>)]) {
        if replica && !expired.is_empty() {
            // The load started in the primary role, so it skipped expired keys. Do not resume: the new primary's stream may
            // extend their TTLs, but would not recreate them.
            return log::info!(
                "{} expired keys were not loaded, so a full resynchronization is required.",
                expired.len()
            );
        }
        let SnapshotFacts { db, id, offset, diverged } = position;
        debug_assert!(!diverged, "an incomplete snapshot has no position in the stream");
        self.log().restart(offset);
        if replica {
            self.history.id = id;
            self.history.forget_former();
            if let Some(upstream) = &mut self.upstream {
                upstream.applier_mut().select(Db(u32::try_from(db).unwrap_or(0)));
            }
            return;
        }
        self.history.follow_on(id, offset);
        self.log().activate();
        self.keep_backlog();
        for (db, key) in expired {
            let mut command = format!("*2\r\n$3\r\nDEL\r\n${}\r\n", key.len()).into_bytes();
            command.extend_from_slice(key);
            command.extend_from_slice(b"\r\n");
            self.log().append_on(*db, &command.into());
        }
        self.update_backlog();
        self.publish_state();
    }

    /// Starts a primary's new replication history far above `offset`, the last offset in its AOF. Replicas of the old history can
    /// be ahead of `offset`, and must never appear more up to date than nodes of the new history.
    pub fn continue_after(&mut self, offset: u64) {
        /// The distance to skip. It exceeds the number of bytes that an AOF can lose in a power failure.
        const GAP: u64 = 1 << 36;
        debug_assert!(!self.is_replica() && !self.has_backlog());
        self.log().restart(offset + GAP);
    }

    /// Completes a pending promotion once the former primary's commands have been applied.
    fn finish_promotion(&mut self) {
        let Some(former) = self.upstream.take_if(|upstream| upstream.is_promoting() && upstream.is_drained()) else {
            return;
        };
        self.log().set_copy(false);
        let id = self.history.new_id();
        self.history.fork(id, self.offset());
        if !former.is_consistent() || self.divergence.is_diverged() {
            // Prevent partial resyncs with the former replication ID, because other nodes with that ID have different data.
            self.history.forget_former();
        }
        if self.divergence.is_diverged() {
            log::warn!("Promoting a diverged replica: the writes that it could not apply are lost.");
            self.divergence.clear(self.now);
        }
        log::info!(
            "MASTER MODE enabled. Setting secondary replication ID to {}, valid up to offset: {}. New replication ID is {}",
            self.history.former,
            self.history.second_offset,
            self.history.id
        );
        // Disconnect the replicas, so that they reconnect and receive the new ID in the reply to PSYNC.
        self.disconnect_replicas("the replication ID changed");
        self.keep_backlog();
        self.publish_state();
        if former.discards_data() {
            self.flush_all();
        }
        if former.is_flushed() {
            self.actions.push(Action::RestartLog);
        }
    }
}

// Connection and synchronization.
impl Replication {
    pub(super) fn connect_upstream(&mut self) {
        let link = self.new_link();
        if let Some(upstream) = &mut self.upstream {
            upstream.connect_if_due(link, self.now, &mut self.actions);
        }
    }

    /// Starts the handshake after [`Action::Connect`] has succeeded.
    pub fn opened(&mut self, link: LinkId) {
        if let Some(upstream) = self.upstream.as_mut().filter(|upstream| upstream.is_link(link)) {
            upstream.start_handshake(&self.options, self.now, &mut self.actions);
        }
    }

    fn upstream_link(&self) -> Option<LinkId> {
        self.upstream.as_ref().and_then(Upstream::link)
    }

    pub(super) fn apply_stall_timeout(&mut self) {
        self.actions.extend(self.upstream_link().map(|link| Action::SetStallTimeout(link, self.options.stall_timeout)));
    }

    /// Returns whether this replica was empty when it connected.
    pub fn has_no_keys(&self) -> bool {
        self.upstream.as_ref().is_some_and(Upstream::has_no_keys)
    }

    /// Records the result of [`Action::CountKeys`].
    pub fn counted(&mut self, keys: u64) {
        if let Some(upstream) = &mut self.upstream {
            upstream.set_key_count(keys);
        }
    }

    /// Sets the node ID that the primary must have. The handshake verifies it on the connection that is being opened.
    pub fn expect_primary(&mut self, id: NodeId) {
        if let Some(upstream) = &mut self.upstream {
            upstream.expect_primary(id);
        }
    }

    /// Advances the verification of the primary's identity over the cluster bus. `last_ping` is the sequence number of the latest
    /// ping sent. `answered` is the sequence number of the latest ping that the primary has answered.
    pub fn verify_primary(&mut self, last_ping: u64, answered: u64) {
        if self.upstream.as_mut().is_some_and(|upstream| upstream.verify_over_bus(last_ping, answered)) {
            self.send_psync();
        }
    }

    /// Handles input from the primary before the link is up.
    pub(super) fn upstream_received(&mut self, bytes: Bytes) {
        let is_empty = bytes.is_empty();
        if let Some(bytes) = self.upstream.as_mut().and_then(|upstream| upstream.receive(bytes, self.now)) {
            self.snapshot_received(bytes);
        } else if !is_empty {
            self.process_upstream_input();
            self.upstream.iter_mut().for_each(|upstream| upstream.update_backpressure(&mut self.actions));
        }
    }

    fn process_upstream_input(&mut self) {
        while let Some(upstream) = &mut self.upstream {
            match upstream.next_event(&self.options, &self.history.id, &mut self.actions) {
                Ok(Event::Pending) => return,
                Ok(Event::SendPsync) => self.send_psync(),
                Ok(Event::PsyncReply(line, is_valkey)) => {
                    self.is_stream_from_valkey = is_valkey;
                    self.handle_psync_reply(&line);
                }
                Ok(Event::BeginLoad(mode)) => self.begin_load(mode),
                Ok(Event::SnapshotData(bytes)) => return self.snapshot_received(bytes),
                Err(reason) => return self.close_upstream(&reason),
            }
        }
    }

    fn send_psync(&mut self) {
        let position = (!self.divergence.needs_full_sync()).then_some((self.history.id.as_str(), self.offset()));
        let failover = self.is_handing_over();
        if let Some(upstream) = &mut self.upstream {
            upstream.send_psync(position, failover, &mut self.actions);
        }
    }

    fn handle_psync_reply(&mut self, line: &str) {
        if line.starts_with("+CONTINUE") || line.starts_with("+FULLRESYNC") {
            self.end_failover();
        } else if self.is_handing_over() {
            return self.cancel_failover("Failover target rejected psync request");
        }
        let Some(upstream) = &mut self.upstream else { return };
        match PsyncReply::parse(line) {
            Ok(PsyncReply::FullResync { id, offset }) => upstream.expect_snapshot(id, offset),
            Ok(PsyncReply::Continue { id, start }) => self.finish_partial_resync(id, start),
            Err(reason) => self.close_upstream(&reason),
        }
    }

    fn finish_partial_resync(&mut self, id: Option<&str>, start: Option<u64>) {
        log::info!("Successful partial resynchronization with master.");
        if let Some(id) = id.filter(|id| *id != self.history.id) {
            log::info!("Master replication ID changed to {id}");
            self.history.adopt(id.to_owned(), self.offset(), start.unwrap_or(0));
            self.disconnect_replicas("the replication ID changed");
        }
        self.start_streaming();
        log::info!("MASTER <-> REPLICA sync: Master accepted a Partial Resynchronization.");
    }

    fn close_upstream(&mut self, reason: &str) {
        self.actions.extend(self.upstream_link().map(Action::Close));
        self.upstream_lost(reason);
    }

    pub(super) fn upstream_lost(&mut self, reason: &str) {
        if self.upstream.as_mut().is_some_and(|upstream| upstream.disconnected(reason, self.now, &mut self.actions)) {
            self.publish_state();
            self.dispatch();
            self.finish_promotion();
        }
    }

    /// Enforces the timeout, repairs divergence and sends an acknowledgement. Runs once a second.
    pub(super) fn upstream_cron(&mut self) {
        let Some(upstream) = &self.upstream else { return };
        if let Some(reason) = upstream.timed_out(self.options.timeout) {
            return self.close_upstream(reason);
        }
        // Only a read-only replica resynchronizes automatically: a writable one would lose its clients' writes.
        let may_resync = upstream.is_up() && !upstream.is_promoting() && self.options.read_only;
        if may_resync && self.divergence.start_resync_if_due(self.now) {
            return self.close_upstream("this replica has diverged and requests a full resynchronization");
        }
        upstream.send_keepalive(&mut self.actions);
        self.acknowledge();
    }
}

// Applying the stream.
impl Replication {
    fn start_streaming(&mut self) {
        self.log().activate();
        self.name_writes();
        let framing = self.framing();
        if let Some(upstream) = &mut self.upstream {
            upstream.start_streaming(framing, &mut self.actions);
            upstream.update_backpressure(&mut self.actions);
        }
        self.acknowledge();
        self.publish_state();
    }

    fn framing(&self) -> Framing {
        Framing { router: self.router.clone(), read_delay: self.read_delay() }
    }

    pub(super) fn read_delay(&self) -> std::time::Duration {
        if self.standby.is_on() { self.options.standby_delay } else { self.options.read_delay }
    }

    /// Records whether a client or a downstream replica needs this replica to be up to date. An unused replica becomes a
    /// *standby*: it delays its reads of the stream by `Options::standby_delay` instead of `Options::read_delay`.
    pub fn record_use(&mut self, is_used: bool) {
        if self.standby.update(is_used, self.now) {
            self.reframe();
        }
    }

    /// Sends the current router and read delay to the link's reader.
    pub(super) fn reframe(&mut self) {
        self.actions.extend(self.upstream_link().map(|link| Action::Reframe(link, self.framing())));
    }

    /// Queues commands from the primary.
    pub fn frame_received(&mut self, link: LinkId, frame: QueuedFrame) {
        self.record_use(frame.wants_ack());
        if let Some(upstream) = self.upstream.as_mut().filter(|upstream| upstream.is_link(link)) {
            upstream.receive_frame(frame, self.now);
            self.dispatch();
        }
    }

    /// Continues applying the stream after a data core has parsed a frame and split it into windows.
    pub fn routed(&mut self) {
        self.dispatch();
        self.finish_promotion();
        self.advance();
    }

    /// Returns whether frames wait for the data cores.
    pub fn has_queued_frames(&self) -> bool {
        self.upstream.as_ref().is_some_and(|upstream| upstream.applier().has_queued())
    }

    /// Returns whether the data cores are applying commands from the primary.
    pub fn is_executing(&self) -> bool {
        self.upstream.as_ref().is_some_and(|upstream| upstream.applier().has_in_flight())
    }

    /// Sends the data cores every window of the primary's stream that can run now.
    fn dispatch(&mut self) {
        while !self.halted
            && !self.reloading
            && let Some(upstream) = &mut self.upstream
        {
            match upstream.dispatch_next(&self.router, self.clients_paused, &mut self.actions) {
                Ok(true) => self.commit_applied(),
                Ok(false) => break,
                Err(error) => return self.close_upstream(&format!("Protocol error from the primary: {error}")),
            }
        }
        if let Some(upstream) = &mut self.upstream {
            upstream.update_backpressure(&mut self.actions);
        }
    }

    /// Records that the data cores have applied window `number`.
    pub fn applied(&mut self, number: u64) {
        let Some(upstream) = &mut self.upstream else { return };
        upstream.applier_mut().mark_applied(number);
        self.commit_applied();
        self.dispatch();
        self.finish_promotion();
        self.advance();
    }

    fn commit_applied(&mut self) {
        if self.upstream.as_mut().is_some_and(|upstream| upstream.applier_mut().commit(&self.log, &self.history)) {
            self.acknowledge();
        }
    }

    /// Stops applying the primary's stream until [`end_halt`](Self::end_halt), so that slots can move between data cores.
    pub fn halt(&mut self) {
        self.halted = true;
    }

    /// Resumes applying the primary's stream after `halt`. `router` has the new assignment of slots to data cores.
    pub fn end_halt(&mut self, router: Router) {
        (self.halted, self.router) = (false, Arc::new(router));
        self.reframe();
        self.dispatch();
        self.finish_promotion();
    }

    /// Sets whether the data is being reloaded from disk. The primary's stream is not applied during a reload.
    pub fn hold_stream(&mut self, reloading: bool) {
        self.reloading = reloading;
        self.dispatch();
        self.finish_promotion();
    }

    /// Sets whether CLIENT PAUSE is in effect. The primary's writes are not applied during a pause, unless this node is being
    /// promoted.
    pub fn set_clients_paused(&mut self, paused: bool) {
        self.clients_paused = paused;
        self.dispatch();
    }

    /// Stops applying the primary's stream until a snapshot's cut is made. Returns whether the cut can be made now, which
    /// requires that no window is in flight.
    pub(super) fn hold_for_cut(&mut self) -> bool {
        self.upstream.as_mut().is_none_or(|upstream| upstream.applier_mut().hold())
    }

    /// Resumes applying the primary's stream after a cut was made or cancelled.
    pub(super) fn release_cut_hold(&mut self) {
        if self.upstream.as_mut().is_some_and(|upstream| upstream.applier_mut().release()) {
            self.dispatch();
            self.finish_promotion();
        }
    }

    /// Reports the applied and fsynced offsets to the primary, and requests an fsync if the AOF is enabled.
    fn acknowledge(&mut self) {
        self.send_ack();
        let offset = self.offset();
        if let Some(upstream) = self.upstream.as_mut().filter(|_| self.disk.logs) {
            upstream.request_fsync(offset, &mut self.actions);
        }
    }

    fn send_ack(&mut self) {
        if let Some(upstream) = &self.upstream {
            let heir = self.is_heir.then(|| self.member_id.as_ref().map_or(&b"1"[..], NodeId::as_bytes));
            upstream.send_ack(self.offset(), &self.divergence, heir, &mut self.actions);
        }
    }

    /// Records that the AOF is fsynced up to `offset`.
    pub fn stream_on_disk(&mut self, offset: u64) {
        let Some(upstream) = &mut self.upstream else { return };
        match upstream.fsync_complete(offset) {
            AfterFsync::Ignore => {}
            AfterFsync::Acknowledge => self.send_ack(),
            AfterFsync::AcknowledgeAndFsync => self.acknowledge(),
        }
    }
}
