//! The sending side of replication, on a primary or on a replica that has replicas of its own.
//!
//! ```text
//! PSYNC -> offset in the backlog: +CONTINUE, Online
//!       -> otherwise: Waiting -> cut: +FULLRESYNC, Receiving -> end of snapshot: Draining, AwaitingAck -> first ACK: Online
//! ```
//!
//! Replicas that wait at the same time share a snapshot. A replica without `capa eof` needs the snapshot's length in advance, so
//! its snapshot is spooled to a file.
//!
//! `Replicas` and `Waiters` own the state. This file passes events to them and applies the effects on the rest of the node.

mod ack;
mod lag;
mod reconnect;
mod replica;
mod replicas;
mod snapshot;
mod wait;

use super::commit::SharedLog;
use super::replication_ids::ReplicationIds;
use super::{Action, LinkId, Replication, SnapshotFacts};
use bytes::Bytes;
use coreslot_base::ids::CoreId;
use coreslot_base::lock::lock;
use coreslot_base::simulation::RarePath;
use coreslot_contract::replica_info::{ReplicaInfo, snapshot_kind};
use replica::State;
pub use replica::{Replica, ReplicaCommandError};
pub(super) use replicas::Replicas;
use snapshot::Part;
pub(super) use wait::Waiters;
pub use wait::{DiskWait, OwnDisk};

/// The progress of the cut for a snapshot that is saved to a file. The variants hold the snapshot's number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileCut {
    None,
    /// Not requested from the data cores yet. A replica first waits until they have applied the primary's commands in flight.
    Wanted(u64),
    /// Requested from the data cores.
    InFlight(u64),
}

// Replica connections.
impl Replication {
    /// Handles SYNC or PSYNC. `from` is the requested replication ID and 1-based offset; `rest` is the input after the command.
    pub fn synchronise(&mut self, link: LinkId, info: ReplicaInfo, from: Option<(&[u8], i64)>, rest: &[u8]) {
        let mut replica = Replica::new(link, info, self.now);
        log::info!("Replica {} asks for synchronization", replica.name());
        let from = from.filter(|(id, _)| id.first() != Some(&b'?'));
        match from {
            Some((id, next)) if try_partial_resync(link, id, next, &self.history, &self.log) => {
                RarePath::PartialResync.reached();
                self.counters.partial_ok += 1;
                let missing = self.offset() - (next - 1) as u64;
                log::info!(
                    "Partial resynchronization request from {} accepted. Sending {missing} bytes of backlog starting \
                     from offset {next}.",
                    replica.name()
                );
                replica.accept_partial_resync(&self.history.id, self.history.start_after(next), &mut self.actions);
            }
            _ => {
                self.counters.partial_err += u64::from(from.is_some());
                self.counters.full += 1;
                self.ensure_backlog();
            }
        }
        if !self.is_replica() {
            // DEBUG CHANGE-REPL-ID takes effect only when a replica learns the new ID.
            self.name_writes();
        }
        for stalled in self.replicas.add(replica, self.now) {
            self.close_replica(stalled, "it has reconnected");
        }
        self.replica_received(link, rest);
        self.publish_state();
        self.advance();
        self.feed_replicas();
    }

    fn ensure_backlog(&mut self) {
        if self.has_backlog() {
            return;
        }
        if self.upstream.is_none() {
            self.assume_unlogged_writes();
            self.history.renew();
            log::info!("Replication backlog created, my new replication ID is '{}'", self.history.id);
        }
        let mut log = self.log();
        log.lineage().set_id(&self.history.id);
        log.activate();
    }

    /// Returns the error for SYNC and PSYNC, if they must be refused now.
    pub fn refusal(&self) -> Option<&'static str> {
        if self.failover.is_some() {
            return Some("NOMASTERLINK Can't SYNC while failing over");
        }
        let lost = self.upstream.as_ref().is_some_and(|upstream| !upstream.is_up());
        lost.then_some("NOMASTERLINK Can't SYNC while not connected with my master")
    }

    /// Like `refusal`, for a request to resume at the 1-based offset `next`. A replica that has yet to receive that offset makes
    /// the requester wait, because a full sync would replace its data with older data.
    #[doc(hidden)]
    pub fn refusal_from(&self, from: Option<(&[u8], i64)>) -> Option<&'static str> {
        let is_ahead = |(id, next): (&[u8], i64)| self.is_history(id) && next > self.offset() as i64 + 1;
        let must_catch_up = self.upstream.is_some() && from.is_some_and(is_ahead);
        self.refusal().or(must_catch_up.then_some("NOMASTERLINK Can't SYNC while catching up with my master"))
    }

    /// Advances transfers from the spool file, and releases the snapshot and stream data that no replica needs any longer.
    /// Disconnects replicas whose offset is no longer in the stream, and snapshot-only clients whose transfer is complete.
    pub(super) fn feed_replicas(&mut self) {
        for link in self.replicas.outside_stream(&self.log) {
            self.close_replica(link, "its offset is outside the replication stream");
        }
        let came_online = self.replicas.request_spooled(self.now, &mut self.actions);
        while let Some(replica) = self.replicas.find_finished() {
            log::info!("RDB transfer completed, rdb only replica ({}) is disconnected", replica.name());
            self.close_replica(replica.link, "it requested only an RDB");
        }
        self.replicas.release_unused_snapshot(&mut self.actions);
        self.update_backlog();
        if came_online {
            // Update the data cores immediately: a client that sees the replica online expects it to count toward
            // `min-replicas-to-write`.
            self.publish_state();
        }
    }

    pub(super) fn replica_received(&mut self, link: LinkId, bytes: &[u8]) {
        let Some(replica) = self.replicas.get_mut(link) else { return };
        if !replica.receive(bytes, &self.replica_command_error, self.now, &mut self.actions) {
            return self.close_replica(link, "protocol error");
        }
        if replica.last_ack().is_some() {
            self.log().mark_loaded(link);
        }
        self.feed_replicas();
        self.poll_waiters();
    }

    /// Records that `count` bytes were written to a link's socket.
    pub fn sent(&mut self, link: LinkId, count: usize) {
        let Some(replica) = self.replicas.get_mut(link) else { return };
        replica.sent(count);
        self.replicas.request_parts(&mut self.actions);
        self.feed_replicas();
    }

    /// Records how many of a link's unsent bytes are on disk. [`sent`](Self::sent) must follow.
    #[doc(hidden)]
    pub fn set_spooled(&mut self, link: LinkId, bytes: usize) {
        self.replicas.get_mut(link).into_iter().for_each(|replica| replica.set_on_disk(bytes));
    }

    /// Disconnects the replicas in a full sync that need more than `limit` bytes of memory. Returns whether there were any.
    #[doc(hidden)]
    pub fn close_syncs_above(&mut self, limit: u64, counts_files: bool) -> bool {
        let links = self.replicas.links(|replica| {
            let log = self.log();
            let files = replica.on_disk() as u64 + self.replicas.file_bytes();
            let stream = log.unsent(replica.link).unwrap_or(0);
            !matches!(replica.state(), State::Waiting | State::Online)
                && limit < if counts_files { stream + files } else { stream.saturating_sub(log.spooled(replica.link)) }
        });
        links.iter().for_each(|link| self.close_replica(*link, "memory is short"));
        !links.is_empty()
    }

    fn close_replica(&mut self, link: LinkId, reason: &str) {
        self.actions.push(Action::Close(link));
        self.remove_replica(link, reason);
    }

    pub(super) fn remove_replica(&mut self, link: LinkId, reason: &str) {
        if self.replicas.remove(link, reason, self.now, &self.log, &mut self.actions) {
            self.update_backlog();
        }
    }

    /// Disconnects all replicas after the replication ID has changed.
    pub(super) fn disconnect_replicas(&mut self, reason: &str) {
        self.name_writes();
        for link in self.replicas.links(|_| true) {
            self.close_replica(link, reason);
        }
    }

    /// Disconnects the matching replicas and returns their number.
    pub fn close_replicas(&mut self, matches: impl Fn(&Replica) -> bool) -> usize {
        let links = self.replicas.links(matches);
        links.iter().for_each(|link| self.close_replica(*link, "closed by a client"));
        links.len()
    }

    /// Sends pings, enforces timeouts and frees an unused backlog. Runs once a second.
    pub(super) fn replicas_cron(&mut self) {
        let is_primary = self.upstream.is_none();
        let mut log = lock(&self.log);
        // The stream must still end at a cut when the snapshot takes its offset.
        let is_due = !log.is_at_cut() && self.replicas.poll_ping(self.options.ping_period, self.now);
        if is_due && is_primary && self.failover.is_none() {
            log.append(&Bytes::from_static(b"*1\r\n$4\r\nPING\r\n"));
        }
        drop(log);
        self.replicas.send_keepalives(&mut self.actions);
        while let Some((replica, phase)) = self.replicas.find_timed_out(self.options.timeout) {
            log::warn!("Disconnecting timedout replica ({phase}): {}", replica.name());
            self.close_replica(replica.link, "timeout");
        }
        let ttl = self.options.backlog_ttl;
        if is_primary && self.has_backlog() && self.replicas.is_backlog_expired(ttl, self.now) {
            log::info!("Replication backlog freed after {} seconds without connected replicas.", ttl / 1000);
            self.history.renew();
            self.name_writes();
            self.log().deactivate();
        }
        self.feed_replicas();
    }

    /// Restarts the `repl-backlog-ttl` timer.
    pub fn keep_backlog(&mut self) {
        self.replicas.restart_backlog_ttl(self.now);
    }

    pub(super) fn enforce_output_limits(&mut self) {
        for link in self.replicas.check_output_limits(&self.options, self.now, &self.log) {
            self.close_replica(link, "client-output-buffer-limit");
        }
    }

    /// Returns the connected replicas.
    pub fn replicas(&self) -> &[Replica] {
        self.replicas.as_slice()
    }

    /// Counts the replicas that receive the stream.
    pub fn online_replicas(&self) -> usize {
        self.replicas.iter().filter(|replica| replica.state() == State::Online).count()
    }

    /// Returns the highest offset at which a full or closed socket has interrupted a replica's stream.
    pub fn interrupted_at(&self) -> Option<u64> {
        self.log()
            .interrupted_at(|link| self.replicas.iter().any(|replica| replica.link == link && replica.is_online()))
    }

    /// Counts the online replicas that have not acknowledged the whole stream.
    pub fn lagging_replicas(&self) -> usize {
        let end = self.offset();
        self.replicas.iter().filter(|replica| replica.is_online() && !replica.has_caught_up(end)).count()
    }

    /// Returns whether all replicas, including any that are still synchronizing, have acknowledged the whole stream.
    pub fn is_all_there(&self) -> bool {
        let end = self.offset();
        self.replicas.iter().all(|replica| replica.info().snapshot_only || replica.has_caught_up(end))
    }

    /// Logs the replicas' lag at shutdown.
    pub fn report_lagging(&self) {
        self.replicas.report_lagging(self.offset(), self.now);
    }

    /// Returns the stream's memory usage in bytes: the total, the backlog's share and the replicas' share.
    pub fn memory(&self) -> [u64; 3] {
        let total = self.log().stream().kept();
        let backlog = total.min(self.options.backlog_size);
        let in_flight: u64 = self.replicas.iter().map(|replica| replica.in_flight() as u64).sum();
        [total, backlog, if self.replicas.is_empty() { 0 } else { in_flight.max(total - backlog) }]
    }
}

// Snapshots.
impl Replication {
    /// Starts a snapshot for the waiting replicas if one is due.
    pub(super) fn begin_snapshot(&mut self) {
        let Some(request) = self.replicas.snapshot_request(&self.options, self.now) else {
            if !self.has_snapshot() && self.file_cut == FileCut::None {
                self.release_cut_hold();
            }
            return;
        };
        // Wait for a local load to finish. Loaded keys are not written to the stream, so a replica would never receive the keys
        // that are loaded after the cut.
        let held = self.snapshots_held || self.disk.loading;
        if self.has_snapshot() || held || request.is_delayed || !self.has_backlog() || !self.hold_for_cut() {
            return;
        }
        let end_mark = self.history.random_name();
        self.replicas.begin_snapshot(request, end_mark, self.router.cores(), &self.options, &mut self.actions);
    }

    /// Requests the cut for a snapshot that is saved to a file. [`Action::FileCut`] reports its position in the stream.
    pub fn cut_for_file(&mut self, number: u64) {
        self.file_cut = FileCut::Wanted(number);
        self.begin_file_cut();
    }

    pub(super) fn begin_file_cut(&mut self) {
        if let FileCut::Wanted(number) = self.file_cut
            && !self.is_emptied()
            && self.hold_for_cut()
        {
            self.file_cut = FileCut::InFlight(number);
            self.actions.push(Action::Cut(number));
        }
    }

    /// Returns the position to record in a snapshot file, or `None` if no stream can be resumed from it.
    fn file_position(&self) -> Option<SnapshotFacts> {
        let db = match &self.upstream {
            Some(upstream) if !upstream.is_consistent() => return None,
            Some(upstream) => upstream.db(),
            None if !self.has_backlog() => return None,
            // If no database is selected, the default is safe, because the stream continues with a SELECT.
            None => self.log().selected().unwrap_or_default(),
        };
        Some(self.position(db.0.into()))
    }

    fn position(&self, db: i64) -> SnapshotFacts {
        SnapshotFacts {
            db,
            id: self.history.id.clone(),
            offset: self.offset(),
            diverged: self.divergence.is_diverged(),
        }
    }

    /// Handles the commit log reaching the cut of snapshot `number`.
    pub(super) fn cut_reached(&mut self, number: u64) {
        if self.file_cut == FileCut::InFlight(number) {
            self.file_cut = FileCut::None;
            self.actions.push(Action::FileCut(number, self.file_position()));
            return self.release_cut_hold();
        }
        if self.snapshot_number() != Some(number) {
            return;
        }
        let position = self.position(self.upstream.as_ref().map_or(-1, |upstream| upstream.db().0.into()));
        if self.upstream.is_none() {
            self.log().forget_db();
        }
        let mut header = (self.header)(&position, number & snapshot_kind::FOR_VALKEY != 0);
        self.lineage().append_to(&mut header);
        self.replicas.begin_full_syncs(&position, header, &self.options, &self.log, &mut self.actions);
        self.replicas.request_first_parts(self.router.cores(), &mut self.actions);
        self.release_cut_hold();
    }

    /// Handles a part of a snapshot from a data core. `sum` is the checksum of `bytes`, if checksums are enabled. `last` marks
    /// the core's final part.
    pub fn snapshot_part(&mut self, number: u64, core: CoreId, bytes: Vec<u8>, sum: u64, last: bool) {
        if self.snapshot_number() != Some(number) {
            return;
        }
        if self.replicas.add_part(Part { core, bytes, sum, last }, self.now, &mut self.actions) {
            // Update the data cores immediately: a client that sees the replicas online expects them to count toward
            // `min-replicas-to-write`.
            self.publish_state();
        }
        self.replicas.request_parts(&mut self.actions);
        self.feed_replicas();
    }

    /// Returns the number of snapshot bytes queued for the slowest replica.
    pub fn unsent_snapshot_bytes(&self) -> usize {
        self.replicas.iter().map(Replica::in_flight).max().unwrap_or(0)
    }

    /// Returns the number of the current snapshot for replicas.
    pub fn snapshot_number(&self) -> Option<u64> {
        self.replicas.snapshot_number()
    }

    /// Disconnects the recipients of a snapshot that a data core has aborted.
    pub fn snapshot_lost(&mut self, number: u64) {
        self.close_recipients(number, "its snapshot was invalidated", |replica| {
            matches!(replica.state(), State::Receiving | State::Spooling)
        });
    }

    /// Handles a snapshot that has stalled: disconnects the replicas that have stopped reading it. If no replica has stopped
    /// reading, disconnects all of the snapshot's recipients.
    pub fn snapshot_stalled(&mut self, number: u64) {
        let is_blocked = |replica: &Replica| replica.state() == State::Receiving && replica.in_flight() > 0;
        let has_blocked = self.replicas.iter().any(is_blocked);
        match has_blocked {
            true => self.close_recipients(number, "it has stopped reading its snapshot", is_blocked),
            false => self.snapshot_lost(number),
        }
    }

    fn close_recipients(&mut self, number: u64, reason: &str, matches: impl Fn(&Replica) -> bool) {
        if self.snapshot_number() == Some(number) {
            self.replicas.links(matches).into_iter().for_each(|link| self.close_replica(link, reason));
        }
    }

    /// Records that `count` bytes were written to the spool file.
    pub fn kept(&mut self, count: usize) {
        self.replicas.spool_written(count, &mut self.actions);
    }

    /// Sends a replica the bytes read for [`Action::ReadKept`].
    pub fn kept_read(&mut self, link: LinkId, bytes: Bytes) {
        let Some(replica) = self.replicas.get_mut(link) else { return };
        replica.send_spooled(bytes, &mut self.actions);
        self.feed_replicas();
    }
}

// WAIT and WAITAOF.
impl Replication {
    /// Implements WAIT. Emits [`Action::Waited`] after `timeout` ms, or as soon as `wanted` replicas have acknowledged all writes
    /// made up to `last_reply_ns` (the time of the client's last reply). A timeout of 0 waits indefinitely.
    pub fn wait(&mut self, ticket: u64, wanted: usize, timeout: u64, last_reply_ns: u64) {
        self.wait_for_disks(ticket, wanted, None, timeout, last_reply_ns);
    }

    /// Like [`wait`](Self::wait), but implements WAITAOF if `disk` is set: the replicas must have fsynced the writes.
    pub fn wait_for_disks(
        &mut self,
        ticket: u64,
        wanted: usize,
        disk: Option<OwnDisk>,
        timeout: u64,
        last_reply_ns: u64,
    ) {
        let deadline = (timeout > 0).then(|| self.now + timeout);
        let offset = self.log().offset_at(last_reply_ns);
        self.waiters.add(ticket, offset, wanted, disk, deadline);
        self.poll_waiters();
        if self.waiters.contains(ticket) && !self.log().has_unsent_getack(offset) {
            self.ask_for_acks();
        }
    }

    /// Requests an immediate acknowledgement from every replica.
    pub fn ask_for_acks(&mut self) {
        if !self.replicas.is_empty() && self.upstream.is_none() {
            self.log().ask_for_acks();
        }
    }

    /// Returns how many replicas have acknowledged `offset` as applied, and how many as fsynced. If `eligible_only` is set, a
    /// replica is included only if its last ACK reported it as eligible for failover.
    pub fn count_acks(&self, offset: u64, eligible_only: bool) -> (usize, usize) {
        self.replicas.count_acks(offset, |ack| ack.is_eligible() || !eligible_only)
    }

    /// Like `count_acks`, for the eligible replicas among these members of a group.
    #[doc(hidden)]
    pub fn count_acks_of(&self, offset: u64, members: &[coreslot_contract::topology::NodeId]) -> (usize, usize) {
        self.replicas.count_acks(offset, |ack| ack.member().is_some_and(|id| members.contains(&id)))
    }

    /// Records that a blocked client's writes are fsynced locally.
    pub fn is_on_disk(&mut self, ticket: u64) {
        self.waiters.mark_fsynced(ticket);
        self.poll_waiters();
    }

    /// Returns the tickets of the clients that wait for a local fsync.
    pub fn waits_for_own_disk(&self) -> Vec<u64> {
        self.waiters.awaiting_local_fsync()
    }

    /// Implements CLIENT UNBLOCK: replies with the number of replicas that have acknowledged so far.
    pub fn end_wait(&mut self, ticket: u64) {
        self.waiters.unblock(ticket);
        self.poll_waiters();
    }

    /// Counts the clients blocked in WAIT or WAITAOF.
    pub fn waiting_clients(&self) -> usize {
        self.waiters.count()
    }

    /// Removes a blocked client that has disconnected.
    pub fn wait_no_more(&mut self, ticket: u64) {
        self.waiters.remove(ticket);
    }

    pub(super) fn poll_waiters(&mut self) {
        self.waiters.poll(self.replicas.as_slice(), self.now, &mut self.actions);
    }
}

/// Registers `link` with the commit log if the replica can resume from replication ID `id` at the 1-based offset `next`. Returns
/// false if the replica needs a full sync instead.
fn try_partial_resync(link: LinkId, id: &[u8], next: i64, history: &ReplicationIds, log: &SharedLog) -> bool {
    if !history.covers(id, next) {
        let id_text = String::from_utf8_lossy(id);
        log::info!(
            "Partial resynchronization not accepted: Replica asked for '{id_text}' from {next} on, my replication \
             IDs are '{}' and '{}' (up to {})",
            history.id,
            history.former,
            history.second_offset
        );
        return false;
    }
    let in_backlog = next > 0 && lock(log).add_replica(link, (next - 1) as u64);
    if !in_backlog {
        RarePath::PartialResyncLacksBacklog.reached();
        log::info!("Unable to partial resync with a replica for lack of backlog (Replica request was: {next}).");
    }
    in_backlog
}
