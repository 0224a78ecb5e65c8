//! One connected replica: its synchronization state, acknowledgements and pending output.

use super::ack::Ack;
use crate::commit::SharedLog;
use crate::options::Options;
use crate::{Action, JudgeReplicaCommand, LinkId, SnapshotFacts};
use bytes::Bytes;
use coreslot_base::limits;
use coreslot_base::lock::lock;
use coreslot_base::silence::Silence;
use coreslot_base::simulation::{RarePath, Threshold};
use coreslot_contract::replica_info::ReplicaInfo;
use coreslot_resp::parse::{self, Limits, ParseState, Parsed};

/// A replica's synchronization state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// Waiting for the next snapshot.
    Waiting,
    /// Receiving the snapshot while it is produced.
    Receiving,
    /// Waiting for the snapshot to be spooled, because its length must be sent first.
    Spooling,
    /// Receiving the spool file. Holds the file offset up to which reads have been requested.
    Sending(u64),
    /// The snapshot has ended, and its rest is in the connection's own spool. A diskless transfer then `needs_ack`.
    Draining { needs_ack: bool },
    /// The whole snapshot is sent or queued. The stream starts after the first acknowledgement.
    AwaitingAck,
    /// Receiving the stream.
    Online,
    /// The peer requested only a snapshot (as `redis-cli --rdb` does), and the whole snapshot is sent or queued.
    Done,
}

/// A connected replica.
pub struct Replica {
    /// Its connection.
    pub link: LinkId,
    info: ReplicaInfo,
    state: State,
    /// The offset of its snapshot, if it got one.
    snapshot_offset: Option<u64>,
    /// Its latest acknowledgement since it came online.
    last_ack: Option<Ack>,
    last_seen: u64,
    /// Bytes of replies and snapshot data not yet written to its socket.
    in_flight: usize,
    /// The part of `in_flight` that is still being read from the spool file.
    unread: usize,
    /// The part of `in_flight` that is in the connection's own spool.
    on_disk: usize,
    /// When it requested the sync.
    requested_at: u64,
    silence: Silence,
    over_soft_since: Option<u64>,
    input: Vec<u8>,
    parser: ParseState,
}

impl Replica {
    pub(super) fn new(link: LinkId, info: ReplicaInfo, now: u64) -> Replica {
        Replica {
            link,
            info,
            state: State::Waiting,
            snapshot_offset: None,
            last_ack: None,
            last_seen: now,
            in_flight: 0,
            unread: 0,
            on_disk: 0,
            requested_at: now,
            silence: Silence::default(),
            over_soft_since: None,
            input: Vec::new(),
            parser: ParseState::default(),
        }
    }

    /// Returns its announced IP address, or else its peer address.
    pub fn ip(&self) -> &str {
        self.info.announced_ip.as_deref().unwrap_or(&self.info.ip)
    }

    /// Returns its announced port.
    pub fn port(&self) -> u16 {
        self.info.port
    }

    /// Returns whether it has this address.
    pub fn is_at(&self, ip: &str, port: u16) -> bool {
        self.ip() == ip && self.info.port == port
    }

    /// Returns its state as INFO reports it.
    pub fn state_name(&self) -> &'static str {
        match self.state {
            State::Waiting | State::Spooling | State::Receiving => "wait_bgsave",
            State::Sending(_) | State::Draining { .. } => "send_bulk",
            State::AwaitingAck | State::Online | State::Done => "online",
        }
    }

    /// Returns whether it receives the stream, or will after its first acknowledgement.
    pub fn is_online(&self) -> bool {
        matches!(self.state, State::AwaitingAck | State::Online)
    }

    /// Returns the acknowledged offset as INFO and ROLE report it, which is 0 before the first acknowledgement.
    pub fn acked(&self) -> u64 {
        self.last_ack.map_or(0, Ack::offset)
    }

    /// Returns whether it has acknowledged the whole stream, which ends at offset `end`.
    pub(crate) fn has_caught_up(&self, end: u64) -> bool {
        self.last_ack.is_some_and(|ack| ack.offset() == end)
    }

    /// Returns the seconds since its last acknowledgement or keepalive.
    pub fn lag(&self, now: u64) -> u64 {
        now.saturating_sub(self.last_seen) / 1000
    }

    /// Returns its name in log messages.
    pub(super) fn name(&self) -> String {
        match self.info.port {
            // Replicas announce a port; `redis-cli --rdb` does not.
            0 => format!("{} (a client that fetches a snapshot)", self.ip()),
            port => format!("{}:{port}", self.ip()),
        }
    }

    pub(super) fn info(&self) -> &ReplicaInfo {
        &self.info
    }

    pub(super) fn state(&self) -> State {
        self.state
    }

    /// Returns its last acknowledged offset, or else the offset of its snapshot.
    pub(super) fn position(&self) -> Option<u64> {
        self.last_ack.map(Ack::offset).or(self.snapshot_offset)
    }

    pub(super) fn last_ack(&self) -> Option<Ack> {
        self.last_ack
    }

    /// Returns the unsent bytes of replies and snapshot data that are in memory.
    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.saturating_sub(self.on_disk)
    }

    pub(crate) fn on_disk(&self) -> usize {
        self.on_disk
    }

    pub(super) fn set_on_disk(&mut self, bytes: usize) {
        self.on_disk = bytes;
    }

    pub(super) fn requested_at(&self) -> u64 {
        self.requested_at
    }

    /// Returns whether the commit log must retain the stream for it.
    pub(super) fn needs_stream(&self) -> bool {
        !matches!(self.state, State::Waiting | State::Done) && !self.info.snapshot_only
    }

    pub(super) fn waits_for_snapshot(&self, kind: u64) -> bool {
        self.state == State::Waiting && self.info.snapshot_kind == kind
    }

    pub(super) fn is_stalled(&self, now: u64) -> bool {
        now >= self.last_seen + limits::STALL_TIMEOUT_MS
    }

    pub(super) fn reset_acks(&mut self) {
        self.last_ack = None;
    }

    pub(super) fn send(&mut self, bytes: Bytes, actions: &mut Vec<Action>) {
        self.in_flight += bytes.len();
        actions.push(Action::Send(self.link, bytes));
    }

    /// Records that `count` bytes were written to its socket.
    pub(super) fn sent(&mut self, count: usize) {
        self.in_flight = self.in_flight.saturating_sub(count);
        if count > 0 {
            self.silence.reset();
        }
    }

    /// Replies +CONTINUE and starts the stream. `start` is where history `id` begins, which only coreslot can be told.
    pub(super) fn accept_partial_resync(&mut self, id: &str, start: Option<i64>, actions: &mut Vec<Action>) {
        self.state = State::Online;
        let reply = match start {
            _ if !self.info.psync2 => "+CONTINUE\r\n".to_owned(),
            Some(start) if self.info.reads_any_format => format!("+CONTINUE {id} {start}\r\n"),
            _ => format!("+CONTINUE {id}\r\n"),
        };
        self.send(reply.into(), actions);
        actions.push(Action::Follow(self.link));
    }

    /// Replies +FULLRESYNC. Also starts a diskless transfer if `end_mark`, the delimiter that ends such a transfer, is given and
    /// the replica supports delimiters.
    pub(super) fn begin_full_sync(
        &mut self,
        position: &SnapshotFacts,
        end_mark: Option<&str>,
        header: &[u8],
        actions: &mut Vec<Action>,
    ) {
        self.snapshot_offset = Some(position.offset);
        let mut bytes = Vec::new();
        if !self.info.is_old {
            bytes.extend_from_slice(format!("+FULLRESYNC {} {}\r\n", position.id, position.offset).as_bytes());
        }
        if let Some(mark) = end_mark.filter(|_| self.info.knows_end_mark) {
            RarePath::DisklessFullSync.reached();
            self.state = State::Receiving;
            bytes.extend_from_slice(format!("$EOF:{mark}\r\n").as_bytes());
            bytes.extend_from_slice(header);
        } else {
            RarePath::DiskFullSync.reached();
            self.state = State::Spooling;
        }
        self.send(bytes.into(), actions);
    }

    /// Ends a diskless transfer, or starts the transfer of a spool file of `length` bytes.
    pub(super) fn snapshot_complete(&mut self, end_mark: &str, length: u64, now: u64, actions: &mut Vec<Action>) {
        match self.state {
            State::Receiving => {
                self.state = State::Draining { needs_ack: true };
                self.send(end_mark.to_owned().into(), actions);
                self.end_transfer(now, actions);
            }
            State::Spooling => {
                self.state = State::Sending(0);
                self.send(format!("${length}\r\n").into(), actions);
            }
            _ => {}
        }
    }

    /// Requests reads from the spool file, which has `length` bytes, until the replica's output buffer is full. Returns whether
    /// the replica came online.
    pub(super) fn request_spooled(&mut self, length: u64, now: u64, actions: &mut Vec<Action>) -> bool {
        let State::Sending(sent) = &mut self.state else { return self.end_transfer(now, actions) };
        while *sent < length && self.in_flight < self.on_disk + 3 * Threshold::LinkOutput.get() {
            let count = (length - *sent).min(Threshold::LinkOutput.get() as u64) as usize;
            actions.push(Action::ReadKept(self.link, *sent, count));
            *sent += count as u64;
            self.in_flight += count;
            self.unread += count;
        }
        if *sent != length || self.unread > 0 {
            return false;
        }
        // The length delimits the snapshot, so the stream can follow without an acknowledgement.
        self.state = State::Draining { needs_ack: false };
        self.end_transfer(now, actions)
    }

    /// Ends the transfer once none of it is on disk. Returns whether the replica came online.
    fn end_transfer(&mut self, now: u64, actions: &mut Vec<Action>) -> bool {
        let (State::Draining { needs_ack }, 0) = (self.state, self.on_disk) else { return false };
        self.state = match needs_ack {
            _ if self.info.snapshot_only => State::Done,
            true => State::AwaitingAck,
            false => State::Online,
        };
        self.last_seen = now;
        if !needs_ack {
            actions.extend(self.is_online().then_some(Action::Follow(self.link)));
            log::info!("Synchronization with replica {} succeeded", self.name());
        }
        self.is_online()
    }

    /// Sends bytes read from the spool file. `request_spooled` has already added them to `in_flight`.
    pub(super) fn send_spooled(&mut self, bytes: Bytes, actions: &mut Vec<Action>) {
        self.unread -= bytes.len();
        actions.push(Action::Send(self.link, bytes));
    }

    /// Parses acknowledgements and keepalives. Returns false on a protocol error.
    pub(super) fn receive(
        &mut self,
        bytes: &[u8],
        check: &JudgeReplicaCommand,
        now: u64,
        actions: &mut Vec<Action>,
    ) -> bool {
        if self.is_online() {
            self.silence.reset();
        }
        self.input.extend_from_slice(bytes);
        let (mut used, mut spans) = (0, Vec::new());
        let is_valid = loop {
            spans.clear();
            let input = &self.input[used..];
            match parse::parse(input, &mut self.parser, &Limits::new(1024, true), &mut spans) {
                Parsed::Command { consumed } => {
                    let args: Vec<&[u8]> = spans.iter().map(|span| span.of(input)).collect();
                    if let Some(error) = check(&args) {
                        error.log(&self.name());
                        break false;
                    }
                    if let Some(ack) = Ack::parse(&args) {
                        self.record_ack(ack, now, actions);
                    }
                    used += consumed;
                }
                Parsed::Empty { consumed } => {
                    // A keepalive, sent while the replica loads its snapshot.
                    self.last_seen = now;
                    used += consumed;
                }
                Parsed::Inline { consumed, args } => {
                    let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
                    if let Some(error) = check(&args) {
                        error.log(&self.name());
                        break false;
                    }
                    used += consumed;
                }
                Parsed::Incomplete { .. } => break input.len() <= limits::MAX_INLINE,
                Parsed::Error(_) => break false,
            }
        };
        self.input.drain(..used);
        is_valid
    }

    fn record_ack(&mut self, ack: Ack, now: u64, actions: &mut Vec<Action>) {
        // A replica cannot have the data before its whole snapshot has been sent.
        self.last_ack = self.is_online().then_some(ack);
        self.last_seen = now;
        if self.state == State::AwaitingAck {
            self.state = State::Online;
            actions.push(Action::Follow(self.link));
            log::info!("Synchronization with replica {} succeeded", self.name());
        }
    }

    /// Advances the `repl-timeout` timer, unless the replica is waiting for this node's data cores or disk.
    pub(super) fn tick(&mut self, now: u64) {
        let awaits_replica = match self.state {
            State::Waiting | State::Spooling => false,
            State::Receiving | State::Sending(_) | State::Draining { .. } | State::Done => self.in_flight > self.unread,
            State::AwaitingAck | State::Online => !self.info.is_old,
        };
        self.silence.tick(awaits_replica, now);
    }

    /// If the replica has timed out, returns the name of its sync phase for the log message.
    pub(super) fn timed_out(&self, timeout: u64) -> Option<&'static str> {
        self.silence.exceeds(timeout).then_some(if self.is_online() { "streaming sync" } else { "full sync" })
    }

    /// Updates the soft limit's timer. Returns whether the replica exceeds `client-output-buffer-limit`.
    pub(super) fn check_output_limit(&mut self, options: &Options, now: u64, log: &SharedLog) -> bool {
        let limit = options.output_limit;
        // The limit applies only to the stream, because flow control already bounds the queued snapshot data.
        let (unsent, spooled) = {
            let log = lock(log);
            (log.unsent(self.link).unwrap_or(0), log.spooled(self.link))
        };
        let pending = unsent - spooled;
        let over_soft = limit.soft > 0 && pending > limit.soft;
        let since = self.over_soft_since.unwrap_or(now);
        self.over_soft_since = over_soft.then_some(since);
        let over_hard = limit.hard > 0 && pending > limit.hard.max(options.backlog_size);
        let is_exceeded = over_hard || over_soft && now - since > limit.soft_seconds * 1000;
        RarePath::ReplicaOutputLimit.reached_if(is_exceeded);
        if is_exceeded {
            let remedy = match (self.state, spooled) {
                (State::Online, 0) => "Raise the limit",
                (_, 0) => "Its full sync cannot finish at this write rate. Raise the limit, set repl-sync-spool-size",
                _ => "Its spool is full, or the disk is too slow. Raise repl-sync-spool-size",
            };
            log::warn!(
                "Replica {} exceeds client-output-buffer-limit: {pending} bytes wait in memory, and {spooled} on disk. \
                 {remedy}, or use a faster network or replica.",
                self.name()
            );
        }
        is_exceeded
    }
}

/// A command from a replica that would produce a reply, which a replication link cannot carry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaCommandError {
    /// The command name.
    pub name: &'static str,
    /// The reply, if it is an error.
    pub error: Option<&'static str>,
}

impl ReplicaCommandError {
    fn log(self, replica: &str) {
        let name = self.name;
        if let Some(error) = self.error {
            log::warn!(
                "== CRITICAL == This master is sending an error to its replica: '{error}' after processing the command \
                 '{name}'"
            );
        }
        log::warn!("Replica generated a reply to command '{name}', disconnecting it: {replica}");
    }
}
