//! The connected replicas, their shared snapshot, and the part of the stream that is retained for them.

use super::ack::Ack;
use super::lag::OffsetAges;
use super::reconnect::{Reservation, resume_offset};
use super::replica::{Replica, State};
use super::snapshot::{Part, Snapshot};
use crate::commit::SharedLog;
use crate::options::Options;
use crate::{Action, LinkId, SnapshotFacts};
use bytes::Bytes;
use coreslot_base::lock::lock;
use coreslot_contract::replica_info::snapshot_kind;

/// This node's replicas. Methods that find connections to close return them to the caller.
#[derive(Default)]
pub(crate) struct Replicas {
    /// The replicas, in the order they connected.
    list: Vec<Replica>,
    snapshot: Option<Snapshot>,
    snapshots_started: u64,
    reservation: Reservation,
    /// When the `repl-backlog-ttl` timer was last restarted.
    idle_since: u64,
    pinged_at: u64,
    ages: OffsetAges,
}

/// The snapshot that the longest-waiting replica needs.
pub(super) struct SnapshotRequest {
    kind: u64,
    diskless: bool,
    /// Whether `repl-diskless-sync-delay` is still running.
    pub is_delayed: bool,
}

impl Replicas {
    pub fn as_slice(&self) -> &[Replica] {
        &self.list
    }

    pub fn iter(&self) -> impl Iterator<Item = &Replica> + Clone {
        self.list.iter()
    }

    pub fn len(&self) -> usize {
        self.list.len()
    }

    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    pub(super) fn get_mut(&mut self, link: LinkId) -> Option<&mut Replica> {
        self.list.iter_mut().find(|replica| replica.link == link)
    }

    /// Returns the connections of the matching replicas.
    pub fn links(&self, matches: impl Fn(&Replica) -> bool) -> Vec<LinkId> {
        self.iter().filter(|replica| matches(replica)).map(|replica| replica.link).collect()
    }

    /// Adds a replica and resets the acknowledgements of older connections from its address, so that a replica that reconnects is
    /// not counted twice. Returns the older connections that have stalled, for the caller to close. The others stay open, because
    /// a connection that keeps sending acknowledgements belongs to another replica behind the same NAT.
    pub fn add(&mut self, new: Replica, now: u64) -> Vec<LinkId> {
        let mut stalled = Vec::new();
        for old in &mut self.list {
            if new.port() != 0 && old.last_ack().is_some() && old.is_at(new.ip(), new.port()) {
                old.reset_acks();
                stalled.extend(old.is_stalled(now).then_some(old.link));
            }
        }
        self.list.push(new);
        stalled
    }

    /// Removes the replica on `link`. Returns whether there was one.
    pub fn remove(&mut self, link: LinkId, reason: &str, now: u64, log: &SharedLog, actions: &mut Vec<Action>) -> bool {
        let Some(index) = self.iter().position(|replica| replica.link == link) else { return false };
        let replica = self.list.remove(index);
        if let Some(offset) = resume_offset(&replica, log) {
            self.reservation.reserve(offset, now);
        }
        lock(log).remove_replica(link, replica.is_online());
        log::info!("Connection with replica {} lost: {reason}", replica.name());
        if self.is_empty() {
            self.restart_backlog_ttl(now);
        }
        self.release_unused_snapshot(actions);
        self.request_parts(actions);
        true
    }

    /// Returns the offset from which the stream is retained for reconnecting replicas. Ignores replicas that are further behind
    /// than the hard output buffer limit.
    pub fn reserved_offset(&self, options: &Options, now: u64, log: &SharedLog) -> Option<u64> {
        options.stall_timeout?;
        let (limit, end) = (options.output_limit.hard, lock(log).stream().end());
        let offsets = self.iter().filter_map(|replica| resume_offset(replica, log)).chain(self.reservation.offset(now));
        offsets.filter(|offset| limit == 0 || end.saturating_sub(*offset) <= limit).min()
    }

    pub fn sample_offset(&mut self, offset: u64, now: u64) {
        self.ages.record(offset, now);
    }

    /// Returns how far a replica is behind offset `end`, in bytes and in milliseconds.
    pub fn lag(&self, replica: &Replica, end: u64, now: u64) -> (u64, u64) {
        let position = replica.position().unwrap_or(end);
        (end.saturating_sub(position), self.ages.age(position, now))
    }

    pub fn restart_backlog_ttl(&mut self, now: u64) {
        self.idle_since = now;
    }

    pub fn is_backlog_expired(&self, ttl: u64, now: u64) -> bool {
        self.is_empty() && ttl > 0 && now > self.idle_since + ttl
    }

    /// Advances the ping timer. Returns whether a PING is due.
    pub fn poll_ping(&mut self, period: u64, now: u64) -> bool {
        if now < self.pinged_at + period {
            return false;
        }
        let previous = std::mem::replace(&mut self.pinged_at, now);
        previous != 0 && !self.is_empty()
    }

    /// Sends a newline to each replica whose transfer has not started.
    pub fn send_keepalives(&mut self, actions: &mut Vec<Action>) {
        for replica in &mut self.list {
            if matches!(replica.state(), State::Waiting | State::Spooling) {
                replica.send(Bytes::from_static(b"\n"), actions);
            }
        }
    }

    pub fn tick(&mut self, now: u64) {
        self.list.iter_mut().for_each(|replica| replica.tick(now));
    }

    /// Returns a replica that has timed out, and the phase in which it did.
    pub fn find_timed_out(&self, timeout: u64) -> Option<(&Replica, &'static str)> {
        self.iter().find_map(|replica| Some((replica, replica.timed_out(timeout)?)))
    }

    /// Returns a snapshot-only client whose transfer is complete.
    pub fn find_finished(&self) -> Option<&Replica> {
        self.iter().find(|replica| replica.state() == State::Done && replica.in_flight() + replica.on_disk() == 0)
    }

    /// Returns the replicas whose offset is no longer in the stream. They must reconnect for a full resynchronization.
    pub fn outside_stream(&self, log: &SharedLog) -> Vec<LinkId> {
        self.links(|replica| replica.needs_stream() && lock(log).taken(replica.link).is_none())
    }

    /// Returns the replicas that exceed `client-output-buffer-limit`.
    pub fn check_output_limits(&mut self, options: &Options, now: u64, log: &SharedLog) -> Vec<LinkId> {
        let check = |replica: &mut Replica| replica.check_output_limit(options, now, log).then_some(replica.link);
        self.list.iter_mut().filter_map(check).collect()
    }

    pub fn snapshot_number(&self) -> Option<u64> {
        self.snapshot.as_ref().map(Snapshot::number)
    }

    /// Returns the next snapshot to produce, if any replica is waiting.
    pub(super) fn snapshot_request(&self, options: &Options, now: u64) -> Option<SnapshotRequest> {
        let kind = self.iter().find(|replica| replica.state() == State::Waiting)?.info().snapshot_kind;
        let mut waiting = self.iter().filter(|replica| replica.waits_for_snapshot(kind));
        let since = waiting.clone().map(Replica::requested_at).min()?;
        let enough = options.sync_replicas > 0 && waiting.clone().count() >= options.sync_replicas;
        let diskless = options.diskless && waiting.all(|replica| replica.info().knows_end_mark);
        Some(SnapshotRequest { kind, diskless, is_delayed: diskless && !enough && now < since + options.sync_delay })
    }

    /// Creates the snapshot and requests its cut.
    pub(super) fn begin_snapshot(
        &mut self,
        request: SnapshotRequest,
        end_mark: String,
        cores: usize,
        options: &Options,
        actions: &mut Vec<Action>,
    ) {
        self.snapshots_started += 1;
        let snapshot = Snapshot::new(self.snapshots_started | request.kind, end_mark, cores, options.checksum);
        let target = if request.diskless { "replicas sockets" } else { "disk" };
        log::info!("Starting BGSAVE for SYNC with target: {target}");
        // Use Redis's wording although coreslot does not fork, because log monitoring tools search for it.
        log::info!(
            "Background RDB transfer started by pid {} (the server itself: coreslot does not fork)",
            std::process::id()
        );
        actions.push(Action::Cut(snapshot.number()));
        self.snapshot = Some(snapshot);
    }

    /// Attaches the waiting replicas to the snapshot. The commit log must be stopped at the snapshot's cut.
    pub fn begin_full_syncs(
        &mut self,
        position: &SnapshotFacts,
        header: Vec<u8>,
        options: &Options,
        log: &SharedLog,
        actions: &mut Vec<Action>,
    ) {
        let Some(snapshot) = &mut self.snapshot else { return };
        let (kind, mut spools) = (snapshot.number() & snapshot_kind::ALL, false);
        for replica in self.list.iter_mut().filter(|replica| replica.waits_for_snapshot(kind)) {
            let has_stream = replica.info().snapshot_only || lock(log).add_replica(replica.link, position.offset);
            debug_assert!(has_stream, "the commit log must be stopped at the cut");
            replica.begin_full_sync(position, options.diskless.then_some(snapshot.end_mark()), &header, actions);
            actions.push(Action::SpoolSnapshot(replica.link));
            // Spooling of the stream stops only after the replica's first ACK. A replica that uses the old SYNC command sends no
            // ACKs, so do not spool for it.
            actions.extend(
                (replica.needs_stream() && !replica.info().is_old).then_some(Action::SpoolStream(replica.link)),
            );
            spools |= replica.state() == State::Spooling;
        }
        snapshot.cut(header, spools, actions);
    }

    /// Called after the cut. Requests the first parts of the snapshot from the data cores, or releases the snapshot if its
    /// replicas have disconnected.
    pub fn request_first_parts(&mut self, cores: usize, actions: &mut Vec<Action>) {
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.grant_initial_credits(cores);
        }
        self.release_unused_snapshot(actions);
        self.request_parts(actions);
    }

    /// Requests more parts of the snapshot if flow control allows it.
    pub fn request_parts(&mut self, actions: &mut Vec<Action>) {
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.request_parts(&self.list, actions);
        }
    }

    /// Distributes a part of the snapshot. Returns whether it completed the snapshot.
    pub(super) fn add_part(&mut self, part: Part, now: u64, actions: &mut Vec<Action>) -> bool {
        self.snapshot.as_mut().is_some_and(|snapshot| snapshot.add_part(part, &mut self.list, now, actions))
    }

    /// Records that `count` bytes were written to the spool file.
    pub fn spool_written(&mut self, count: usize, actions: &mut Vec<Action>) {
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.spool_written(count);
        }
        self.request_parts(actions);
    }

    /// Returns the size of the spool file.
    pub fn file_bytes(&self) -> u64 {
        self.snapshot.as_ref().map_or(0, Snapshot::spooled)
    }

    /// Advances the transfers from disk. Returns whether a replica came online.
    pub fn request_spooled(&mut self, now: u64, actions: &mut Vec<Action>) -> bool {
        let (length, mut came_online) = (self.file_bytes(), false);
        for replica in &mut self.list {
            came_online |= replica.request_spooled(length, now, actions);
        }
        came_online
    }

    pub fn release_unused_snapshot(&mut self, actions: &mut Vec<Action>) {
        if let Some(snapshot) = self.snapshot.take_if(|snapshot| snapshot.is_unused(&self.list)) {
            snapshot.release(actions);
        }
    }

    /// Counts the replicas within `min-replicas-max-lag`. Returns 0 if `min-replicas-to-write` is disabled.
    pub fn count_good(&self, options: &Options, now: u64) -> usize {
        let is_good = |replica: &&Replica| replica.is_online() && replica.lag(now) <= options.max_lag;
        if options.min_replicas == 0 { 0 } else { self.iter().filter(is_good).count() }
    }

    /// Returns how many replicas have applied the stream up to `offset`, and how many have fsynced it, according to their last
    /// ACKs.
    pub(super) fn count_acks(&self, offset: u64, counts: impl Fn(&Ack) -> bool) -> (usize, usize) {
        let acks = self.iter().filter_map(Replica::last_ack).filter(&counts);
        let on_disk = acks.clone().filter(|ack| ack.has_fsynced(offset)).count();
        (acks.filter(|ack| ack.has_applied(offset)).count(), on_disk)
    }

    /// Logs the replicas that have not acknowledged offset `end`.
    pub fn report_lagging(&self, end: u64, now: u64) {
        let lagging: Vec<&Replica> = self.iter().filter(|replica| !replica.has_caught_up(end)).collect();
        for replica in &lagging {
            let (name, behind, lag) = (replica.name(), end.saturating_sub(replica.acked()), replica.lag(now));
            let state = replica.state_name();
            log::warn!("Lagging replica {name} reported offset {behind} behind master, lag={lag}, state={state}.");
        }
        let count = self.len();
        if count > 0 {
            log::info!("{} of {count} replicas are in sync when shutting down.", count - lagging.len());
        }
    }

    /// Panics unless each replica can receive the rest of its snapshot and stream.
    pub fn check_invariants(&self, log: &SharedLog) {
        for (index, replica) in self.iter().enumerate() {
            let (link, state) = (replica.link, replica.state());
            assert!(self.list[..index].iter().all(|other| other.link != link), "{link:?} is listed twice");
            assert!(!replica.needs_stream() || lock(log).taken(link).is_some(), "{link:?} is outside the backlog");
            let has_snapshot = match state {
                State::Receiving | State::Spooling => self.snapshot.as_ref().is_some_and(Snapshot::is_in_progress),
                State::Sending(sent) => self.snapshot.as_ref().is_some_and(|snapshot| sent <= snapshot.spooled()),
                State::Waiting | State::Draining { .. } | State::AwaitingAck | State::Online | State::Done => true,
            };
            assert!(has_snapshot, "{link:?} is {state:?} without a snapshot");
        }
    }
}
