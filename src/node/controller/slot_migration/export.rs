//! An *export* is the source's side of a slot migration. It sends a snapshot of the slots and their later changes, and ends with
//! the *handover*: the source pauses writes to the slots and *grants* them to the target. Exports run one at a time, because a
//! core runs one snapshot at a time.
//!
//! Changes after the snapshot point (the *cut*) are taken from the commit log and buffered until the snapshot is sent. An export
//! fails if that buffer exceeds `client-output-buffer-limit replica`.

pub(super) mod changes;

use super::{HEARTBEAT_MS, Job, MAX_ARG_BYTES, syncslots};
use crate::config::{Config, key};
use crate::controller::{FOR_SLOTS, FanOut, Then, borrowed, now, seconds};
use coreslot_base::ids::{CoreId, Db};
use coreslot_base::limits;
use coreslot_base::silence::Silence;
use coreslot_base::simulation::Threshold;
use coreslot_cluster::Cluster;
use coreslot_cluster::migration::replica_sync::CONFIRMED_WITHIN_MS;
use coreslot_cluster::now::Now;
use coreslot_contract::audit::{self, Event};
use coreslot_contract::log::select;
use coreslot_contract::replica_info::snapshot_kind;
use coreslot_cores::bus::driver::Outgoing;
use coreslot_cores::bus::replica_links::StreamCommand;
use coreslot_cores::clock;
use coreslot_plane::message::Notice;
use coreslot_plane::message::query::{Query, StoreQuery};
use coreslot_plane::message::replication::SnapshotPart;
use coreslot_replication::LinkId;
use coreslot_resp::parse::{Args, Limits, ParseState, Parsed};
use coreslot_resp::{frame, parse};
use coreslot_storage::store::Progress;
use std::collections::VecDeque;

/// If the target lags by at most this many bytes, writes may be paused for the handover, even if the configured limit is lower.
const SMALL_LAG: usize = 64 * 1024;

const _: () = assert!(SMALL_LAG < limits::EXPORT_WINDOW);

/// The count in `Stage::Establishing` at which the next reply is the reply to INFO.
const INFO_REPLY: u8 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Queued,
    Connecting,
    /// Waiting for this many more replies to the handshake (AUTH, INFO and ESTABLISH).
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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExportStep {
    /// The cores have estimated the slots' memory usage. Each core sends its estimate before its first snapshot chunk.
    Measured,
    /// The planned handover is recorded in nodes.conf. This step also completes if writing that file failed, in which case
    /// granting the slots fails later.
    Offered,
    /// Writes to the slots are paused, and the commit log has ordered all earlier writes.
    Drained,
}

/// What the controller does next for an export.
#[derive(Debug, PartialEq)]
pub enum ExportEvent {
    Connect(String, u16),
    /// The target has accepted the migration. Make the data cores log their writes, so that the export can forward them.
    Established,
    /// Start the snapshot with this number.
    Cut(u64),
    SnapshotSent,
    /// Call [`Export::advance`].
    Advance,
    FailoverRequested,
}

/// The export's next event, if any. On `Err`, the controller must fail the export with the given reason.
pub type ExportResult = Result<Option<ExportEvent>, String>;

pub(crate) struct Export {
    pub job: Job,
    stage: Stage,
    link: Option<LinkId>,
    input: Vec<u8>,
    parser: ParseState,
    silence: Silence,
    heartbeat_at: u64,
    /// When writes to the slots were paused.
    paused_ns: Option<u64>,
    number: u64,
    /// The target's `maxmemory`, or 0 if it is unlimited or unknown.
    target_limit: u64,
    /// The number of cores that have not sent their last snapshot chunk.
    unfinished_cores: usize,
    /// The snapshot chunks that are yet to be requested. Each entry is the core to ask for one chunk.
    chunks_to_request: Vec<CoreId>,
    snapshot: VecDeque<Vec<u8>>,
    changes: VecDeque<Vec<u8>>,
    /// The database selected at the end of `changes`.
    selected: Option<Db>,
    /// The total size of `snapshot` and `changes`.
    bytes: usize,
    /// Whether the log has reached the snapshot's cut.
    is_cut: bool,
    is_snapshot_sent: bool,
    offered_at: Option<u64>,
    /// Bytes that the socket has not accepted yet.
    in_flight: usize,
    /// The part of `in_flight` that is on disk.
    spooled: usize,
}

impl Export {
    pub fn new(job: Job, serial: u64) -> Export {
        Export {
            job,
            stage: Stage::Queued,
            link: None,
            input: Vec::new(),
            parser: ParseState::default(),
            silence: Silence::default(),
            heartbeat_at: 0,
            paused_ns: None,
            number: serial | FOR_SLOTS | snapshot_kind::NO_FUNCTIONS,
            target_limit: 0,
            unfinished_cores: 0,
            chunks_to_request: Vec::new(),
            snapshot: VecDeque::new(),
            changes: VecDeque::new(),
            selected: None,
            bytes: 0,
            is_cut: false,
            is_snapshot_sent: false,
            offered_at: None,
            in_flight: 0,
            spooled: 0,
        }
    }

    /// Returns the target's lag in bytes.
    pub fn waiting(&self) -> usize {
        self.bytes + self.in_flight
    }

    /// Returns the part of the lag that is in memory.
    pub fn memory(&self) -> usize {
        self.waiting().saturating_sub(self.spooled)
    }

    pub fn set_spooled(&mut self, bytes: usize) {
        self.spooled = bytes;
    }

    pub fn stage(&self) -> Stage {
        self.stage
    }

    pub fn link(&self) -> Option<LinkId> {
        self.link
    }

    /// Returns the snapshot's number.
    pub fn number(&self) -> u64 {
        self.number
    }

    pub fn connect(&mut self, link: LinkId) {
        self.link = Some(link);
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
        self.silence.reset();
        self.job.acked = seconds();
        self.input.extend_from_slice(bytes);
    }

    /// Processes the received input up to the next event.
    pub fn poll(&mut self, outgoing: &mut Outgoing) -> ExportResult {
        while let Some(args) = self.next_message()? {
            let args = borrowed(&args);
            match (self.stage, args.as_slice()) {
                (_, []) => {}
                (_, [first, ..]) if first.starts_with(b"-") => {
                    return Err(format!("the target refuses: {}", String::from_utf8_lossy(&args.join(&b' ')[1..])));
                }
                (Stage::Establishing(1), [b"+OK"]) => {
                    self.send(syncslots(&[b"ACK"]), outgoing);
                    self.enter(Stage::WaitingToSnapshot);
                    return Ok(Some(ExportEvent::Established));
                }
                (Stage::Establishing(replies), [b"+OK"]) => self.stage = Stage::Establishing(replies - 1),
                (_, [_, _, name]) if name.eq_ignore_ascii_case(b"ACK") => {}
                (Stage::Replicating, [_, _, name]) if name.eq_ignore_ascii_case(b"REQUEST-PAUSE") => {
                    self.enter(Stage::WaitingToPause);
                    return Ok(Some(ExportEvent::Advance));
                }
                (Stage::Paused, [_, _, name]) if name.eq_ignore_ascii_case(b"REQUEST-FAILOVER") => {
                    return Ok(Some(ExportEvent::FailoverRequested));
                }
                _ => return Err("unexpected message from the target".into()),
            }
        }
        Ok(None)
    }

    /// Consumes the reply to INFO and sets `target_limit`, or returns `None` if the reply is incomplete. After an error reply,
    /// such as NOPERM, the limit remains unknown.
    fn read_info(&mut self) -> Option<()> {
        let end = frame::Framer::default().length(&self.input).ok()??;
        let info = String::from_utf8_lossy(frame::content(&self.input).unwrap_or_default());
        self.target_limit = info.lines().find_map(|line| line.strip_prefix("maxmemory:")?.parse().ok()).unwrap_or(0);
        self.input.drain(..end);
        self.stage = Stage::Establishing(INFO_REPLY - 1);
        Some(())
    }

    fn next_message(&mut self) -> Result<Option<Vec<Vec<u8>>>, String> {
        if self.stage == Stage::Establishing(INFO_REPLY) && self.read_info().is_none() {
            let fits = self.input.len() <= u16::MAX.into();
            return if fits { Ok(None) } else { Err("the target's INFO reply is too long".into()) };
        }
        // Return an error reply as one argument. It is free text, and the inline parser would reject any unbalanced quotes in it.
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

    pub fn on_sent(&mut self, count: usize, outgoing: &mut Outgoing) -> ExportResult {
        self.in_flight = self.in_flight.saturating_sub(count);
        Ok(self.transmit(outgoing))
    }

    pub fn on_disconnect(&mut self, reason: &str) -> ExportResult {
        self.link = None;
        if self.stage == Stage::Granted {
            return Ok(None); // The cluster bus reports the outcome of a grant.
        }
        Err(format!("the connection to the target was lost: {reason}; see CLUSTER GETSLOTMIGRATIONS there"))
    }

    /// Advances the export if it was waiting for a local condition that now holds.
    pub fn advance(
        &mut self,
        cluster: &Cluster,
        config: &Config,
        may_snapshot: bool,
        may_pause: bool,
        cores: &mut FanOut<Then>,
        outgoing: &mut Outgoing,
    ) -> ExportResult {
        match self.stage {
            Stage::Queued => {
                let (host, port) = cluster.target_of(&self.job.slots, self.job.target)?;
                return Ok(Some(ExportEvent::Connect(host, port)));
            }
            Stage::WaitingToSnapshot if may_snapshot => {
                self.unfinished_cores = cores.count();
                self.enter(Stage::Snapshotting);
                if self.target_limit > 0 {
                    let query = Query::Store(StoreQuery::SlotBytes(self.job.slots.clone()));
                    cores.ask_all(&query, Then::Export(self.number, ExportStep::Measured), outgoing);
                }
                return Ok(Some(ExportEvent::Cut(self.number)));
            }
            Stage::WaitingToPause if self.is_offer_confirmed(cluster, now())? && may_pause => {
                self.try_pause(config, cores, outgoing)
            }
            _ => {}
        }
        Ok(None)
    }

    /// Returns whether nodes.conf and this node's replicas have the planned handover. Fails if the replicas take too long.
    pub(super) fn is_offer_confirmed(&self, cluster: &Cluster, now: Now) -> Result<bool, String> {
        let Some(at) = self.offered_at else { return Ok(false) };
        match cluster.check_offer(now) {
            Err(error) if now.mono_ms > at + CONFIRMED_WITHIN_MS => Err(error.to_string()),
            result => Ok(result.is_ok()),
        }
    }

    /// Continues after `step` of export `number` has completed, unless that export has ended since. For `Measured`, `sum` is the
    /// slots' estimated size in bytes.
    pub fn resume(&mut self, number: u64, step: ExportStep, sum: u64, outgoing: &mut Outgoing) -> ExportResult {
        match step {
            _ if number != self.number => {}
            // Fail before the target evicts its own keys for slots that cannot fit.
            ExportStep::Measured if sum > self.target_limit => {
                let sizes = format!("the slots need about {sum} bytes, and its limit is {}", self.target_limit);
                return Err(format!("the target is out of memory: raise its maxmemory or move fewer slots ({sizes})"));
            }
            ExportStep::Measured => {}
            ExportStep::Offered => {
                self.offered_at = Some(now().mono_ms);
                return Ok(Some(ExportEvent::Advance));
            }
            ExportStep::Drained => {
                debug_assert_eq!(self.stage, Stage::Pausing);
                audit::report(|| Event::Exported(&self.job.slots));
                self.feed(usize::MAX, outgoing);
                self.send(syncslots(&[b"PAUSED"]), outgoing);
                self.enter(Stage::Paused);
            }
        }
        Ok(None)
    }

    pub fn push_chunk(&mut self, chunk: SnapshotPart, outgoing: &mut Outgoing) -> ExportResult {
        match chunk.step.progress {
            _ if chunk.number != self.number || self.stage != Stage::Snapshotting => return Ok(None),
            Progress::Lost => return Err("the data was replaced".into()),
            Progress::Complete => self.unfinished_cores -= 1,
            Progress::More => self.chunks_to_request.push(chunk.core),
        }
        self.bytes += chunk.bytes.len();
        self.snapshot.push_back(chunk.bytes);
        Ok(self.transmit(outgoing))
    }

    /// Starts requesting snapshot chunks from the cores. Called when the commit log reaches the cut.
    pub fn on_cut(&mut self, cores: usize, outgoing: &mut Outgoing) -> Option<ExportEvent> {
        self.is_cut = true;
        self.chunks_to_request =
            (0..cores as u8).flat_map(|core| std::iter::repeat_n(CoreId(core), Threshold::PartsAhead.get())).collect();
        self.transmit(outgoing)
    }

    /// Queues `changes`, the logged commands that touch the migrating slots, to be sent to the target. Ignores changes before the
    /// cut, because the snapshot contains them. A `None` in `changes` means that a database was flushed or swapped, which fails
    /// the export.
    pub fn record(
        &mut self,
        changes: Vec<(Db, Option<Vec<u8>>)>,
        config: &Config,
        outgoing: &mut Outgoing,
    ) -> ExportResult {
        if !self.is_cut {
            return Ok(None);
        }
        for (db, commands) in changes {
            self.push_changes(db, commands.ok_or("all keys were deleted")?);
        }
        let limit = config.settings().output_limit_replica.hard as usize;
        if limit > 0 && self.bytes - self.snapshot.iter().map(Vec::len).sum::<usize>() > limit {
            return Err("the slots change faster than they can be sent".into());
        }
        Ok(self.transmit(outgoing))
    }

    fn push_changes(&mut self, db: Db, mut commands: Vec<u8>) {
        if self.selected.replace(db) != Some(db) {
            commands.splice(..0, select(db));
        }
        self.bytes += commands.len();
        self.changes.push_back(commands);
    }

    /// Sends queued data as backpressure allows. Returns `SnapshotSent` exactly once, when the whole snapshot has been sent.
    fn transmit(&mut self, outgoing: &mut Outgoing) -> Option<ExportEvent> {
        // Send nothing before the cut or during the write pause. In the pause only eviction changes the slots, and it is harmless
        // if the target keeps the evicted keys.
        if !self.is_cut || self.stage >= Stage::Paused {
            return None;
        }
        self.feed(Threshold::ExportWindow.get(), outgoing);
        if self.stage != Stage::Snapshotting {
            // The target asks for the pause once it has the snapshot, even if later changes are still spooled.
            let is_sent = self.spooled == 0 || self.stage == Stage::WaitingToPause;
            return (is_sent && !std::mem::replace(&mut self.is_snapshot_sent, true))
                .then_some(ExportEvent::SnapshotSent);
        }
        let queued = self.in_flight.saturating_sub(self.spooled) + self.snapshot.iter().map(Vec::len).sum::<usize>();
        let count = self.chunks_to_request.len().saturating_sub(queued / Threshold::SnapshotChunk.get());
        self.chunks_to_request
            .drain(..count)
            .for_each(|core| outgoing.notify(core.into(), Notice::MakePart(self.number)));
        if self.unfinished_cores > 0 || !self.snapshot.is_empty() {
            return None;
        }
        self.send(syncslots(&[b"SNAPSHOT-EOF"]), outgoing);
        self.enter(Stage::Replicating);
        self.transmit(outgoing)
    }

    /// Pauses and drains writes to the slots if the target's lag is within the configured limit. A limit of -1 allows any lag.
    fn try_pause(&mut self, config: &Config, cores: &mut FanOut<Then>, outgoing: &mut Outgoing) {
        let max_lag = match config.number::<i64>(key!("slot-migration-max-failover-repl-bytes")) {
            0 => config.number(key!("cluster-slot-migration-handoff-max-lag-bytes")),
            bytes => bytes,
        };
        let max_lag = usize::try_from(max_lag).unwrap_or(usize::MAX);
        if self.waiting() <= Threshold::ExportWindow.scale(SMALL_LAG).max(max_lag) {
            self.enter(Stage::Pausing);
            self.paused_ns = Some(clock::monotonic_ns());
            cores.broadcast(&Query::PauseSlots(Some(self.job.slots.clone())), outgoing);
            cores.drain(&[Query::Drain], Then::Export(self.number, ExportStep::Drained), outgoing);
        }
    }

    pub fn grant(&mut self, cluster: &mut Cluster, outgoing: &mut Outgoing) -> ExportResult {
        cluster.grant(self.job.target, now())?;
        self.send(syncslots(&[b"FAILOVER-GRANTED"]), outgoing);
        self.enter(Stage::Granted);
        Ok(None)
    }

    /// Closes the connection, and makes the data cores resume writes and abort an unfinished snapshot.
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
    pub fn tick(&mut self, now: u64, timeout: u64, max_pause_ms: u64, outgoing: &mut Outgoing) -> ExportResult {
        self.silence.tick(self.stage > Stage::Queued, now);
        let pause_expired =
            self.paused_ns.is_some_and(|since| clock::monotonic_ns().saturating_sub(since) / 1_000_000 > max_pause_ms);
        if self.stage == Stage::Granted {
            return Ok(None);
        }
        if self.silence.exceeds(timeout) || pause_expired {
            return Err("the target does not answer in time".into());
        }
        if self.stage >= Stage::WaitingToSnapshot && now >= self.heartbeat_at + HEARTBEAT_MS {
            self.heartbeat_at = now;
            self.send(syncslots(&[b"ACK"]), outgoing);
        }
        Ok(None)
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
            outgoing.send_stream(link, bytes);
        }
    }

    /// Sends queued data until `limit` bytes are in flight in memory.
    fn feed(&mut self, limit: usize, outgoing: &mut Outgoing) {
        while self.in_flight.saturating_sub(self.spooled) < limit {
            let next = if self.stage < Stage::Replicating { &mut self.snapshot } else { &mut self.changes };
            let Some(bytes) = next.pop_front() else { return };
            self.bytes -= bytes.len();
            self.send(bytes, outgoing);
        }
    }
}
