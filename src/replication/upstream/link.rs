//! The state machine of a replica's link to its primary.

mod loading;

use super::applier::Applier;
use super::backoff::{Backoff, MAX_BACKOFF_MS};
use super::disk_ack::{AfterFsync, DiskAck};
use super::handshake::{Handshake, Step};
use super::transfer::{LoadMode, Transfer};
use super::wire::{send_command, take_line};
use crate::apply_queue::{Framing, QueuedFrame};
use crate::divergence::Divergence;
use crate::options::{Load, Options};
use crate::router::Router;
use crate::{Action, LinkId};
use bytes::Bytes;
use coreslot_base::ids::Db;
use coreslot_base::silence::Silence;
use coreslot_contract::topology::NodeId;
use std::sync::Arc;

enum State {
    Idle,
    Connecting,
    Handshake,
    /// +FULLRESYNC has announced a snapshot at this replication ID and offset.
    AwaitingSnapshot(String, u64),
    Receiving(Transfer),
    /// The snapshot is complete. It is loaded even if the link closes, because the old data may have been flushed.
    Loading,
    Up,
}

/// The progress of a spooled snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Spool {
    /// The file is incomplete or absent.
    Incomplete,
    /// The file is complete. The old data will be flushed once every core has stopped serving it.
    AwaitingFlush,
    Flushed,
}

/// The outcome of reading lines from the primary.
pub(super) enum Event {
    /// More input is needed.
    Pending,
    SendPsync,
    /// The reply to PSYNC, and whether the stream comes from Valkey.
    PsyncReply(String, bool),
    /// The snapshot's preamble (`$<length>` or `$EOF:<mark>`) was read.
    BeginLoad(LoadMode),
    /// The buffered input after the preamble.
    SnapshotData(Bytes),
}

/// The primary that this node replicates.
pub struct Upstream {
    host: String,
    port: u16,
    state: State,
    link: Option<LinkId>,
    handshake: Handshake,
    applier: Applier,
    disk_ack: DiskAck,
    /// The time of the last input.
    last_seen: u64,
    silence: Silence,
    down_since: Option<u64>,
    /// The earliest time of the next connection attempt.
    retry_at: u64,
    backoff: Backoff,
    /// The last load error, and the number of consecutive failures before it.
    load_failure: Option<(String, u32)>,
    /// Whether the link to this primary has ever been up.
    was_up: bool,
    /// Whether the data matches the replication ID and offset, which a partial resynchronization requires.
    consistent: bool,
    /// Whether the old data was flushed and has not been replaced yet.
    flushed: bool,
    /// Whether a loaded snapshot is replacing the data in memory and on disk, which cannot be cancelled.
    installing: bool,
    load_mode: LoadMode,
    spool: Spool,
    /// The local key count at the start of the handshake.
    keys: Option<u64>,
    /// Unparsed input of the handshake.
    input: Vec<u8>,
    /// The replication ID and offset of the snapshot being loaded.
    target: Option<(String, u64)>,
    /// Whether this node becomes a primary once the received commands are applied.
    promoting: bool,
    /// Whether the promotion deletes all keys.
    discards_data: bool,
}

// Status.
impl Upstream {
    /// Returns the primary's host.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Returns the primary's port.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns whether the stream is being received.
    pub fn is_up(&self) -> bool {
        matches!(self.state, State::Up)
    }

    /// Returns whether the data is being replaced and cannot be served.
    pub fn is_loading(&self) -> bool {
        match self.load_mode {
            LoadMode::Spooled => self.spool != Spool::Incomplete,
            LoadMode::Direct | LoadMode::Swap { serves: false } => self.target.is_some() && self.is_synchronising(),
            LoadMode::Swap { serves: true } => false,
        }
    }

    /// Returns whether a snapshot is loading while the old data is served.
    pub fn is_loading_beside(&self) -> bool {
        self.target.is_some() && self.is_synchronising() && self.load_mode == LoadMode::Swap { serves: true }
    }

    /// Returns whether a full resynchronization is in progress.
    pub fn is_synchronising(&self) -> bool {
        matches!(self.state, State::AwaitingSnapshot(..) | State::Receiving(_) | State::Loading)
    }

    /// Returns whether a snapshot may be on its way, or is being loaded.
    #[doc(hidden)]
    pub fn may_get_snapshot(&self) -> bool {
        self.is_synchronising() || matches!(self.state, State::Handshake) && self.handshake.has_sent_psync()
    }

    /// Returns whether a whole snapshot has arrived, and is being loaded.
    #[doc(hidden)]
    pub fn has_snapshot(&self) -> bool {
        matches!(self.state, State::Loading)
    }

    /// Returns the link's state as ROLE reports it.
    pub fn state_name(&self) -> &'static str {
        match self.state {
            State::Idle => "connect",
            State::Connecting => "connecting",
            State::Handshake => "handshake",
            State::AwaitingSnapshot(..) | State::Receiving(_) | State::Loading => "sync",
            State::Up => "connected",
        }
    }

    /// Returns the snapshot's length (0 if unknown) and the number of bytes received.
    pub fn progress(&self) -> (u64, u64) {
        match &self.state {
            State::Receiving(transfer) => (transfer.length().unwrap_or(0), transfer.received()),
            _ => (0, 0),
        }
    }

    /// Returns the milliseconds since the last input.
    pub fn silence(&self, now: u64) -> u64 {
        now.saturating_sub(self.last_seen)
    }

    /// Returns the milliseconds since the link went down or, if it is up, since the last input. `None` if it was never up.
    pub fn silent_for(&self, now: u64) -> Option<u64> {
        self.was_up.then(|| self.down_for(now).unwrap_or_else(|| self.silence(now)))
    }

    /// Returns the milliseconds since the link went down, or `None` if it is up.
    pub fn down_for(&self, now: u64) -> Option<u64> {
        self.down_since.map(|since| now.saturating_sub(since))
    }

    /// Returns the bytes of the stream that are received but not yet applied.
    pub fn unexecuted(&self) -> usize {
        self.applier.pending_bytes()
    }

    pub(super) fn link(&self) -> Option<LinkId> {
        self.link
    }

    pub(crate) fn is_link(&self, link: LinkId) -> bool {
        self.link == Some(link)
    }

    pub(crate) fn is_consistent(&self) -> bool {
        self.consistent && !self.installing
    }

    pub(super) fn has_no_keys(&self) -> bool {
        self.keys == Some(0)
    }

    pub(super) fn is_flushed(&self) -> bool {
        self.flushed
    }

    pub(super) fn is_promoting(&self) -> bool {
        self.promoting
    }

    pub(super) fn discards_data(&self) -> bool {
        self.discards_data
    }

    /// Returns whether the link is closed, and every complete command or loaded snapshot has been applied.
    pub(super) fn is_drained(&self) -> bool {
        self.link.is_none() && !self.installing && !self.applier.has_in_flight() && !self.applier.has_queued()
    }

    /// Returns the selected database after the last dispatched command.
    pub(crate) fn db(&self) -> Db {
        self.applier.db()
    }

    pub(crate) fn check_invariants(&self) {
        self.applier.check_invariants();
    }
}

// Connection and role changes.
impl Upstream {
    pub(super) fn new(host: String, port: u16, now: u64) -> Upstream {
        Upstream {
            host,
            port,
            state: State::Idle,
            link: None,
            handshake: Handshake::default(),
            applier: Applier::default(),
            disk_ack: DiskAck::default(),
            last_seen: now,
            silence: Silence::default(),
            down_since: Some(now),
            retry_at: now,
            backoff: Backoff::default(),
            load_failure: None,
            was_up: false,
            consistent: true,
            flushed: false,
            installing: false,
            load_mode: LoadMode::Spooled,
            spool: Spool::Incomplete,
            keys: None,
            input: Vec::new(),
            target: None,
            promoting: false,
            discards_data: false,
        }
    }

    /// Closes the link and returns the upstream for another primary.
    pub(super) fn switch_to(mut self, host: String, port: u16, now: u64, actions: &mut Vec<Action>) -> Upstream {
        self.abort(actions);
        Upstream {
            consistent: self.consistent,
            flushed: self.flushed,
            installing: self.installing,
            applier: self.applier.for_new_primary(),
            ..Upstream::new(host, port, now)
        }
    }

    /// Starts a promotion. If the link is up, its remaining input is read and applied first.
    pub(super) fn promote(&mut self, actions: &mut Vec<Action>) {
        if self.installing {
            actions.extend(self.link.take().map(Action::Close));
        } else if !self.is_up() {
            self.abort(actions);
        } else if !self.promoting {
            actions.extend(self.link.map(Action::HearOut));
        }
        self.promoting = true;
    }

    /// Starts a promotion that drops the queued commands and deletes all keys.
    pub(super) fn promote_and_discard(&mut self, actions: &mut Vec<Action>) {
        self.abort(actions);
        self.applier.clear_queue();
        (self.promoting, self.discards_data, self.consistent) = (true, true, false);
    }

    fn abort(&mut self, actions: &mut Vec<Action>) {
        if matches!((&self.state, self.load_mode), (State::Loading, LoadMode::Swap { .. })) {
            // The snapshot may already have replaced the data, so the old offset must not be used for a partial resync.
            self.consistent = false;
        }
        if self.is_synchronising() {
            actions.push(Action::AbortLoad);
        }
        actions.extend(self.link.take().map(Action::Close));
        self.state = State::Idle;
    }

    pub(super) fn mark_inconsistent(&mut self) {
        self.consistent = false;
    }

    /// Connects if a retry is due and the previous connection's commands have been applied.
    pub(super) fn connect_if_due(&mut self, link: LinkId, now: u64, actions: &mut Vec<Action>) {
        let is_idle = matches!(self.state, State::Idle) && !self.promoting && !self.applier.is_held();
        if !is_idle || !self.is_drained() || now < self.retry_at || !self.backoff.begin(now) {
            return;
        }
        self.state = State::Connecting;
        self.link = Some(link);
        self.mark_seen(now);
        self.retry_at = now + 1000;
        self.applier.reset_backpressure();
        self.input.clear();
        self.applier.take_early();
        actions.push(Action::Connect(link, self.host.clone(), self.port));
    }

    /// Handles the loss of the connection. Resets the state and returns true, unless a complete snapshot is still loading.
    pub(super) fn disconnected(&mut self, reason: &str, now: u64, actions: &mut Vec<Action>) -> bool {
        if self.link.take().is_some() && self.is_synchronising() {
            self.backoff.abort(now);
        }
        if matches!(self.state, State::Loading) && self.target.is_some() {
            log::warn!("The link to the primary closed: {reason}. Its snapshot is complete and will be loaded.");
            return false;
        }
        if self.promoting {
            log::info!("Closed the link to the former primary: {reason}");
        } else if self.is_up() {
            log::warn!("Connection with master lost: {reason}");
            log::info!("Reconnecting to MASTER {}:{}", self.host, self.port);
        } else {
            log::warn!("Connection with the master {}:{} failed: {reason}", self.host, self.port);
        }
        if self.is_up() || self.is_synchronising() {
            // Reconnect at once: the primary may have closed the link only to announce a new replication ID.
            self.retry_at = now;
        }
        if self.is_synchronising() {
            if self.load_mode != LoadMode::Spooled && !matches!(self.state, State::Loading) {
                let (_, read) = self.progress();
                log::warn!("Internal error in RDB reading offset {read}: the link was lost");
            }
            actions.push(Action::AbortLoad);
        }
        self.reset_disk_ack();
        self.spool = Spool::Incomplete;
        self.state = State::Idle;
        self.target = None;
        self.down_since.get_or_insert(now);
        self.input.clear();
        self.applier.take_early();
        true
    }

    fn mark_seen(&mut self, now: u64) {
        self.last_seen = now;
        self.silence.reset();
    }

    pub(crate) fn tick(&mut self, now: u64) {
        let is_busy = self.applier.is_read_paused() || matches!(self.state, State::Loading);
        self.silence.tick(self.link.is_some() && !is_busy, now);
    }

    /// Returns the error to log if the primary has been silent for longer than `timeout`.
    pub(super) fn timed_out(&self, timeout: u64) -> Option<&'static str> {
        match self.state {
            _ if !self.silence.exceeds(timeout) => None,
            State::Idle | State::Loading => None,
            State::Connecting | State::Handshake => Some("Timeout connecting to the MASTER..."),
            State::AwaitingSnapshot(..) | State::Receiving(_) => Some(
                "Timeout receiving bulk data from MASTER... If the problem persists try to set the 'repl-timeout' \
                 parameter in redis.conf to a larger value.",
            ),
            State::Up => Some("MASTER timeout: no data nor PING received..."),
        }
    }
}

// Handshake and full resynchronization.
impl Upstream {
    pub(super) fn start_handshake(&mut self, options: &Options, now: u64, actions: &mut Vec<Action>) {
        log::info!("MASTER <-> REPLICA sync started");
        self.mark_seen(now);
        self.state = State::Handshake;
        self.keys = None;
        actions.push(Action::CountKeys);
        if options.stall_timeout.is_some() {
            actions.extend(self.link.map(|link| Action::SetStallTimeout(link, options.stall_timeout)));
        }
        self.handshake.start(|args| send_command(self.link, args, actions));
    }

    pub(super) fn set_key_count(&mut self, keys: u64) {
        self.keys = Some(keys);
    }

    pub(super) fn expect_primary(&mut self, id: NodeId) {
        self.handshake.expect_primary(id);
    }

    /// Advances the verification of the primary's identity over the cluster bus. Returns whether PSYNC must be sent now.
    pub(super) fn verify_over_bus(&mut self, last_ping: u64, answered: u64) -> bool {
        matches!(self.state, State::Handshake) && self.handshake.verify_over_bus(last_ping, answered)
    }

    /// Sends PSYNC. Requests a partial resynchronization only if the data matches `position` (a replication ID and offset).
    pub(super) fn send_psync(&mut self, position: Option<(&str, u64)>, failover: bool, actions: &mut Vec<Action>) {
        let position = position.filter(|_| self.consistent);
        self.handshake.send_psync(position, failover, |args| send_command(self.link, args, actions));
    }

    /// Buffers input from the primary, or returns it if it is snapshot data.
    pub(super) fn receive(&mut self, bytes: Bytes, now: u64) -> Option<Bytes> {
        self.mark_seen(now);
        debug_assert!(bytes.is_empty() || !self.is_up(), "the stream comes in frames");
        match self.state {
            _ if bytes.is_empty() => {}
            State::Receiving(_) => return Some(bytes),
            State::Loading => self.applier.push_early(bytes),
            _ => self.input.extend_from_slice(&bytes),
        }
        None
    }

    /// Processes buffered lines until the caller must act. `own_id` is this node's replication ID. Returns an error with the
    /// reason if the connection must be closed.
    pub(super) fn next_event(
        &mut self,
        options: &Options,
        own_id: &str,
        actions: &mut Vec<Action>,
    ) -> Result<Event, String> {
        if matches!(self.state, State::Receiving(_)) {
            return Ok(Event::SnapshotData(std::mem::take(&mut self.input).into()));
        }
        while matches!(self.state, State::Handshake | State::AwaitingSnapshot(..))
            && let Some(line) = take_line(&mut self.input)?
        {
            if let State::AwaitingSnapshot(id, offset) = &self.state {
                let transfer = Transfer::from_preamble(&line)?;
                self.target = Some((id.clone(), *offset));
                self.begin_transfer(transfer, options.load, id == own_id);
                return Ok(Event::BeginLoad(self.load_mode));
            }
            match self.handshake.handle_reply(&line, options, |args| send_command(self.link, args, actions))? {
                Step::Wait => {}
                Step::SendPsync => return Ok(Event::SendPsync),
                Step::HandlePsyncReply { is_valkey } => return Ok(Event::PsyncReply(line, is_valkey)),
            }
        }
        Ok(Event::Pending)
    }

    pub(super) fn expect_snapshot(&mut self, id: &str, offset: u64) {
        log::info!("Full resync from master: {id}:{offset}");
        self.state = State::AwaitingSnapshot(id.to_owned(), offset);
    }

    fn begin_transfer(&mut self, transfer: Transfer, load: Load, same_history: bool) {
        self.load_mode = match load {
            Load::Beside => LoadMode::Swap { serves: same_history },
            Load::DirectIfEmpty if self.has_no_keys() => LoadMode::Direct,
            Load::DirectIfEmpty | Load::Spooled => LoadMode::Spooled,
        };
        let sink = if self.load_mode == LoadMode::Spooled { "disk" } else { "parser" };
        match transfer.length() {
            Some(length) => log::info!("MASTER <-> REPLICA sync: receiving {length} bytes from master to {sink}"),
            None => log::info!("MASTER <-> REPLICA sync: receiving streamed RDB from master with EOF to {sink}"),
        }
        self.state = State::Receiving(transfer);
    }
}

// Streaming.
impl Upstream {
    /// Marks the link as up and starts splitting its input into frames, beginning with the input that is already buffered.
    pub(super) fn start_streaming(&mut self, framing: Framing, actions: &mut Vec<Action>) {
        self.state = State::Up;
        self.was_up = true;
        self.load_failure = None;
        if self.link.is_some() {
            self.backoff = Backoff::default();
        }
        self.down_since = None;
        self.consistent = true;
        let mut input = self.applier.take_early();
        input.push(std::mem::take(&mut self.input).into());
        match self.link {
            Some(link) => actions.push(Action::StartFraming(link, framing, self.db(), input)),
            None => self.applier.push_unframed(input, &framing.router),
        }
    }

    pub(super) fn applier(&self) -> &Applier {
        &self.applier
    }

    pub(super) fn applier_mut(&mut self) -> &mut Applier {
        &mut self.applier
    }

    pub(super) fn receive_frame(&mut self, frame: QueuedFrame, now: u64) {
        self.mark_seen(now);
        self.applier.push(frame);
    }

    /// Dispatches the next window, even if the link has closed, and returns whether it did. Fails on a protocol error.
    pub(super) fn dispatch_next(
        &mut self,
        router: &Arc<Router>,
        clients_paused: bool,
        actions: &mut Vec<Action>,
    ) -> Result<bool, String> {
        if !matches!(self.state, State::Up | State::Idle) {
            return Ok(false);
        }
        // A promotion must neither wait for CLIENT PAUSE to end nor lose the commands received during the pause.
        self.applier.dispatch_next(router, clients_paused && !self.promoting, actions).inspect_err(|_| {
            self.consistent = false;
            self.applier.clear_queue();
        })
    }

    pub(super) fn update_backpressure(&mut self, actions: &mut Vec<Action>) {
        if let Some(link) = self.link {
            self.applier.update_backpressure(link, actions);
        }
    }

    /// Sends REPLCONF ACK if the link is up. A replica that is missing writes reports only the offset up to which it has them
    /// all.
    pub(super) fn send_ack(
        &self,
        offset: u64,
        divergence: &Divergence,
        heir: Option<&[u8]>,
        actions: &mut Vec<Action>,
    ) {
        if !self.is_up() {
            return;
        }
        let complete = |offset| divergence.complete_offset(offset).to_string();
        let (offset, on_disk) = (complete(offset), self.disk_ack.offset().map(complete));
        let mut args: Vec<&[u8]> = vec![b"REPLCONF", b"ACK", offset.as_bytes()];
        args.extend(on_disk.iter().flat_map(|on_disk| [b"FACK", on_disk.as_bytes()]));
        if let Some(heir) = heir {
            args.extend([b"HEIR", heir]);
        }
        send_command(self.link, &args, actions);
    }

    pub(super) fn request_fsync(&mut self, offset: u64, actions: &mut Vec<Action>) {
        if self.is_up() && self.disk_ack.request(offset) {
            actions.push(Action::SyncLog(offset));
        }
    }

    pub(super) fn fsync_complete(&mut self, offset: u64) -> AfterFsync {
        self.disk_ack.complete(offset)
    }

    pub(crate) fn reset_disk_ack(&mut self) {
        self.disk_ack = DiskAck::default();
    }
}
