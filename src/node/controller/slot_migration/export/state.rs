//! The state machine of one export. An `Err` is the reason for which the controller must fail it.

use super::changes;
use crate::base::ids::{CoreId, Db};
use crate::base::limits;
use crate::cluster::migration::replica_sync::CONFIRMED_WITHIN_MS;
use crate::contract::log::select;
use crate::cores::bus::driver::Outgoing;
use crate::cores::bus::replica_links::StreamCommand;
use crate::cores::clock;
use crate::data::plane::message::query::Query;
use crate::data::plane::message::replication::SnapshotPart;
use crate::data::plane::message::{Message, Notice};
use crate::data::plane::registry::Registry;
use crate::data::store::Progress;
use crate::node::controller::slot_migration::{ExportStep, HEARTBEAT_MS, Job, MAX_ARG_BYTES, syncslots};
use crate::node::controller::{FanOut, Then, now, seconds};
use crate::replication::LinkId;
use crate::resp::parse;
use crate::resp::parse::{Args, Limits, ParseState, Parsed};
use std::collections::VecDeque;

/// Unsent bytes at which backpressure starts.
const IN_FLIGHT: usize = 8 * limits::LINK_OUTPUT;

/// A lag in bytes that is always small enough to pause writes.
const SMALL_LAG: usize = 64 * 1024;

const _: () = assert!(SMALL_LAG < IN_FLIGHT);

/// The number of outstanding replies when that of INFO is next.
const INFO_REPLY: u8 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Queued,
    Connecting,
    /// This many replies are outstanding.
    Establishing(u8),
    WaitingToSnapshot,
    Snapshotting,
    Replicating,
    /// The target has nearly caught up.
    WaitingToPause,
    Pausing,
    Paused,
    Granted,
}

/// A message from the target that the controller has to act on.
#[derive(Debug, PartialEq, Eq)]
pub enum TargetEvent {
    Established,
    PauseRequested,
    FailoverRequested,
}

pub(crate) struct Export {
    pub job: Job,
    stage: Stage,
    link: Option<LinkId>,
    input: Vec<u8>,
    parser: ParseState,
    received_at: u64,
    heartbeat_at: u64,
    /// When writes to the slots were paused.
    paused_ns: Option<u64>,
    number: u64,
    /// The target's `maxmemory`, or 0 if it is unlimited or unknown.
    target_limit: u64,
    /// Cores that have not sent their last chunk, and one entry per chunk that may be requested.
    missing: usize,
    owed: Vec<CoreId>,
    snapshot: VecDeque<Vec<u8>>,
    changes: VecDeque<Vec<u8>>,
    /// The database selected at the end of `changes`.
    selected: Option<Db>,
    bytes: usize,
    /// Whether the log has reached the snapshot's cut.
    is_cut: bool,
    offered_at: Option<u64>,
    /// Bytes that the socket has not accepted yet.
    in_flight: usize,
}

impl Export {
    pub fn new(job: Job) -> Export {
        Export {
            job,
            stage: Stage::Queued,
            link: None,
            input: Vec::new(),
            parser: ParseState::default(),
            received_at: 0,
            heartbeat_at: 0,
            paused_ns: None,
            number: 0,
            target_limit: 0,
            missing: 0,
            owed: Vec::new(),
            snapshot: VecDeque::new(),
            changes: VecDeque::new(),
            selected: None,
            bytes: 0,
            is_cut: false,
            offered_at: None,
            in_flight: 0,
        }
    }

    /// Returns the target's lag in bytes.
    pub fn waiting(&self) -> usize {
        self.bytes + self.in_flight
    }

    pub fn stage(&self) -> Stage {
        self.stage
    }

    pub fn link(&self) -> Option<LinkId> {
        self.link
    }

    /// Returns the snapshot's number, or 0 before the snapshot has started.
    pub fn number(&self) -> u64 {
        self.number
    }

    pub fn connect(&mut self, link: LinkId) {
        (self.link, self.received_at) = (Some(link), now().mono_ms);
        self.enter(Stage::Connecting);
    }

    pub(crate) fn establish(&mut self, auth: Option<Vec<u8>>, outgoing: &mut Outgoing) {
        let replies = INFO_REPLY + u8::from(auth.is_some());
        auth.into_iter().for_each(|auth| self.send(auth, outgoing));
        self.send(b"*2\r\n$4\r\nINFO\r\n$6\r\nmemory\r\n".to_vec(), outgoing);
        let numbers = self.job.range_args();
        let (source, name) = (self.job.source, self.job.name.clone());
        let mut args: Vec<&[u8]> =
            vec![b"ESTABLISH", b"SOURCE", source.as_bytes(), b"NAME", name.as_bytes(), b"SLOTSRANGE"];
        args.extend(numbers.iter().map(String::as_bytes));
        self.send(syncslots(&args), outgoing);
        self.enter(Stage::Establishing(replies));
    }

    pub fn receive(&mut self, bytes: &[u8]) {
        (self.received_at, self.job.acked) = (now().mono_ms, seconds());
        self.input.extend_from_slice(bytes);
    }

    /// Processes the received input up to the next event.
    pub fn poll(&mut self, outgoing: &mut Outgoing) -> Result<Option<TargetEvent>, String> {
        while let Some(args) = self.next_message()? {
            let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
            match (self.stage, args.as_slice()) {
                (_, []) => {}
                (_, [first, ..]) if first.starts_with(b"-") => {
                    return Err(format!("the target refuses: {}", String::from_utf8_lossy(&args.join(&b' ')[1..])));
                }
                (Stage::Establishing(1), [b"+OK"]) => {
                    self.send(syncslots(&[b"ACK"]), outgoing);
                    self.enter(Stage::WaitingToSnapshot);
                    return Ok(Some(TargetEvent::Established));
                }
                (Stage::Establishing(replies), [b"+OK"]) => self.stage = Stage::Establishing(replies - 1),
                (_, [_, _, name]) if name.eq_ignore_ascii_case(b"ACK") => {}
                (Stage::Replicating, [_, _, name]) if name.eq_ignore_ascii_case(b"REQUEST-PAUSE") => {
                    self.enter(Stage::WaitingToPause);
                    return Ok(Some(TargetEvent::PauseRequested));
                }
                (Stage::Paused, [_, _, name]) if name.eq_ignore_ascii_case(b"REQUEST-FAILOVER") => {
                    return Ok(Some(TargetEvent::FailoverRequested));
                }
                _ => return Err("unexpected message from the target".into()),
            }
        }
        Ok(None)
    }

    /// Consumes the reply to INFO once it is complete. An error, such as a missing permission, leaves the limit unknown.
    fn read_info(&mut self) -> Option<()> {
        let header = memchr::memchr(b'\n', &self.input)? + 1;
        let length = String::from_utf8_lossy(&self.input[..header])
            .strip_prefix('$')
            .and_then(|text| text.trim().parse::<u16>().ok());
        let end = header + length.map_or(0, |length| usize::from(length) + 2);
        let info = String::from_utf8_lossy(self.input.get(header..end)?);
        self.target_limit = info.lines().find_map(|line| line.strip_prefix("maxmemory:")?.parse().ok()).unwrap_or(0);
        self.input.drain(..end);
        self.stage = Stage::Establishing(INFO_REPLY - 1);
        Some(())
    }

    fn next_message(&mut self) -> Result<Option<Vec<Vec<u8>>>, String> {
        if self.stage == Stage::Establishing(INFO_REPLY) && self.read_info().is_none() {
            return if self.input.len() <= u16::MAX.into() {
                Ok(None)
            } else {
                Err("the target's INFO reply is too long".into())
            };
        }
        // An error reply is free text: the inline parser would reject its unbalanced quotes.
        if let (Some(b'-'), Some(end)) = (self.input.first(), memchr::memchr(b'\n', &self.input)) {
            return Ok(Some(vec![self.input[..end].trim_ascii_end().to_vec()]));
        }
        let (mut spans, limits) = (Args::new(), Limits::new(MAX_ARG_BYTES, true));
        let (consumed, args) = match parse::parse(&self.input, &mut self.parser, &limits, &mut spans) {
            Parsed::Command { consumed } => (consumed, spans.iter().map(|at| at.of(&self.input).to_vec()).collect()),
            Parsed::Inline { consumed, args } => (consumed, args),
            Parsed::Empty { consumed } => (consumed, Vec::new()),
            Parsed::Incomplete { .. } => return Ok(None),
            Parsed::Error(error) => return Err(format!("protocol error from the target: {error}")),
        };
        self.input.drain(..consumed);
        Ok(Some(args))
    }

    pub fn on_sent(&mut self, count: usize) {
        self.in_flight = self.in_flight.saturating_sub(count);
    }

    pub fn on_disconnect(&mut self, reason: &str) -> Result<(), String> {
        self.link = None;
        if self.stage == Stage::Granted {
            return Ok(()); // The cluster bus reports the outcome of a grant.
        }
        Err(format!("the connection to the target was lost: {reason}; see CLUSTER GETSLOTMIGRATIONS there"))
    }

    pub fn begin_snapshot(&mut self, number: u64, cores: usize) {
        (self.number, self.missing) = (number, cores);
        self.enter(Stage::Snapshotting);
    }

    /// Starts collecting changes: the log has reached the snapshot's cut.
    pub fn on_cut(&mut self, cores: usize) {
        self.is_cut = true;
        self.owed = (0..cores as u8).flat_map(|core| [CoreId(core); limits::PARTS_AHEAD]).collect();
    }

    pub fn push_chunk(&mut self, chunk: SnapshotPart) -> Result<(), String> {
        match chunk.step.progress {
            _ if chunk.number != self.number || self.stage != Stage::Snapshotting => return Ok(()),
            Progress::Lost => return Err("the data was replaced, or changes too fast".into()),
            Progress::Complete => self.missing -= 1,
            Progress::More => self.owed.push(chunk.core),
        }
        self.bytes += chunk.bytes.len();
        self.snapshot.push_back(chunk.bytes);
        Ok(())
    }

    pub fn has_target_limit(&self) -> bool {
        self.target_limit > 0
    }

    /// Fails if the slots cannot fit, before the target evicts its own keys for them.
    pub fn check_size(&self, bytes: u64) -> Result<(), String> {
        if bytes <= self.target_limit {
            return Ok(());
        }
        let sizes = format!("the slots need about {bytes} bytes, and its limit is {}", self.target_limit);
        Err(format!("the target is out of memory: raise its maxmemory or move fewer slots ({sizes})"))
    }

    /// Queues the logged `commands` that follow the cut and touch the migrating slots.
    pub fn record(&mut self, registry: &Registry, db: Db, commands: &[u8]) -> Result<(), String> {
        if !self.is_cut {
            return Ok(());
        }
        let mut kept = changes::filter(registry, &self.job.slots, commands).ok_or("all keys were deleted")?;
        if !kept.is_empty() {
            if self.selected.replace(db) != Some(db) {
                kept.splice(..0, select(db));
            }
            self.bytes += kept.len();
            self.changes.push_back(kept);
        }
        Ok(())
    }

    pub fn exceeds(&self, limit: usize) -> bool {
        limit > 0 && self.bytes > limit
    }

    /// Sends queued data as backpressure allows. Returns true once, when the whole snapshot has been sent.
    pub fn transmit(&mut self, outgoing: &mut Outgoing) -> bool {
        // During the pause only eviction changes the slots, and the target may keep those keys.
        if !self.is_cut || self.stage >= Stage::Paused {
            return false;
        }
        self.feed(IN_FLIGHT, outgoing);
        if self.stage != Stage::Snapshotting || !self.snapshot.is_empty() {
            return false;
        }
        if self.in_flight < IN_FLIGHT {
            let requests = self.owed.drain(..).map(|core| (core.into(), Message::Tell(Notice::MakePart(self.number))));
            outgoing.messages.extend(requests);
        }
        if self.missing == 0 {
            self.send(syncslots(&[b"SNAPSHOT-EOF"]), outgoing);
            self.enter(Stage::Replicating);
            self.feed(IN_FLIGHT, outgoing);
        }
        self.missing == 0
    }

    pub fn on_offered(&mut self) {
        self.offered_at = Some(now().mono_ms);
    }

    /// Returns whether this node's replicas should have confirmed the offer by now.
    pub fn is_offer_overdue(&self) -> bool {
        self.offered_at.is_some_and(|at| now().mono_ms > at + CONFIRMED_WITHIN_MS)
    }

    /// Pauses and drains writes to the slots if the target lags by at most `max_lag` bytes. -1 means any lag.
    pub fn try_pause(&mut self, max_lag: i64, cores: &mut FanOut<Then>, outgoing: &mut Outgoing) {
        if self.offered_at.is_some() && (max_lag == -1 || self.waiting() <= SMALL_LAG.max(max_lag as usize)) {
            self.enter(Stage::Pausing);
            self.paused_ns = Some(clock::monotonic_ns());
            cores.broadcast(&Query::PauseSlots(Some(self.job.slots.clone())), outgoing);
            cores.drain(&[Query::Quiet], Then::Export(self.number, ExportStep::Drained), outgoing);
        }
    }

    pub fn on_drained(&mut self, outgoing: &mut Outgoing) {
        debug_assert_eq!(self.stage, Stage::Pausing);
        self.feed(usize::MAX, outgoing);
        self.send(syncslots(&[b"PAUSED"]), outgoing);
        self.enter(Stage::Paused);
    }

    pub fn grant(&mut self, outgoing: &mut Outgoing) {
        self.send(syncslots(&[b"FAILOVER-GRANTED"]), outgoing);
        self.enter(Stage::Granted);
    }

    /// Closes the connection, and releases the pause and the snapshot on the data cores.
    pub fn close(&mut self, cores: &mut FanOut<Then>, outgoing: &mut Outgoing) {
        outgoing.streams.extend(self.link.map(StreamCommand::Close));
        if let Some(since) = self.paused_ns {
            self.job.paused_us = clock::monotonic_ns().saturating_sub(since) / 1000;
            log::info!("Slot migration {}: writes waited for {} us", self.job.name, self.job.paused_us);
            cores.cancel(|then| matches!(then, Then::Export(..)));
            cores.broadcast(&Query::PauseSlots(None), outgoing);
        }
        if self.stage == Stage::Snapshotting {
            cores.notify(|| Notice::EndSnapshot(self.number), outgoing);
        }
    }

    /// Checks the timeouts and sends a heartbeat.
    pub fn tick(&mut self, now: u64, timeout: u64, max_pause_ms: u64, outgoing: &mut Outgoing) -> Result<(), String> {
        let is_silent = now > self.received_at + timeout && self.stage > Stage::Queued;
        let is_late =
            self.paused_ns.is_some_and(|since| clock::monotonic_ns().saturating_sub(since) / 1_000_000 > max_pause_ms);
        if self.stage == Stage::Granted {
            return Ok(());
        }
        if is_silent || is_late {
            return Err("the target does not answer in time".into());
        }
        if self.stage >= Stage::WaitingToSnapshot && now >= self.heartbeat_at + HEARTBEAT_MS {
            self.heartbeat_at = now;
            self.send(syncslots(&[b"ACK"]), outgoing);
        }
        Ok(())
    }

    pub fn check_invariants(&self, is_current: bool) {
        assert!(is_current || self.stage == Stage::Queued);
        assert_eq!(self.bytes, self.snapshot.iter().chain(&self.changes).map(Vec::len).sum::<usize>());
        assert_eq!(self.paused_ns.is_some(), self.stage >= Stage::Pausing);
    }

    fn enter(&mut self, stage: Stage) {
        self.stage = stage;
        let state = match stage {
            Stage::Queued | Stage::Connecting => "connecting",
            Stage::Establishing(_) => "reading-establish-response",
            Stage::WaitingToSnapshot => "waiting-to-snapshot",
            Stage::Snapshotting => "snapshotting",
            Stage::Replicating => "replicating",
            Stage::WaitingToPause | Stage::Pausing => "waiting-to-pause",
            Stage::Paused => "failover-paused",
            Stage::Granted => "failover-granted",
        };
        if state != self.job.state {
            self.job.enter(state);
        }
    }

    fn send(&mut self, bytes: Vec<u8>, outgoing: &mut Outgoing) {
        if let Some(link) = self.link {
            self.in_flight += bytes.len();
            outgoing.streams.push(StreamCommand::Send(link, bytes));
        }
    }

    /// Sends queued data until `limit` bytes are in flight.
    fn feed(&mut self, limit: usize, outgoing: &mut Outgoing) {
        while self.in_flight < limit {
            let next = if self.stage < Stage::Replicating { &mut self.snapshot } else { &mut self.changes };
            let Some(bytes) = next.pop_front() else { return };
            self.bytes -= bytes.len();
            self.send(bytes, outgoing);
        }
    }
}
