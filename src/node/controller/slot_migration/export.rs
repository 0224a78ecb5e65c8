//! The source's side of a move. One at a time: the cores have one snapshot each.
//!
//! The slots' changes since the snapshot are found in the merged log of all cores, and wait here until the snapshot has left.
//! What waits is bounded by `client-output-buffer-limit replica`; a move that comes to that fails.

mod changes;

use super::{ACK_EVERY, FOR_SLOTS, Job, LONGEST_WORD, say, seconds};
use crate::base::ids::{CoreId, Db};
use crate::base::limits;
use crate::cluster::failover::successors::CONFIRMED_WITHIN_MS;
use crate::cluster::now::Now;
use crate::contract::replica_info::snapshot_kind;
use crate::cores::bus::driver::Outgoing;
use crate::cores::bus::replica_links::StreamCommand;
use crate::cores::clock;
use crate::data::plane::message::query::Query;
use crate::data::plane::message::replication::SnapshotPart;
use crate::data::plane::message::{Message, Notice};
use crate::data::store::Progress;
use crate::node::controller::{Controller, Then, now};
use crate::node::slot_commands::{Part, SlotRewriter};
use crate::replication::LinkId;
use crate::resp::parse::{self, Args, Limits, ParseState, Parsed};
use crate::resp::{Proto, Reply};
use crate::slot::set::SlotSet;
use std::collections::VecDeque;

/// Bytes under way from which the target gets no more.
const IN_FLIGHT: usize = 8 * limits::LINK_OUTPUT;
/// Bytes of changes with which writes can be held: the target has them in a moment.
const FEW: usize = 64 * 1024;
/// How long writes are held at most, if the target does not ask for the slots.
const LONGEST_PAUSE_NS: u64 = 1_000_000_000;

/// How far it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// Others are before it.
    Queued,
    Connecting,
    /// So many replies are missing.
    Establishing(u8),
    WaitingToSnapshot,
    Snapshotting,
    Replicating,
    /// The target is level, about.
    WaitingToPause,
    /// Writes are being stopped.
    Pausing,
    Paused,
    Granted,
}

/// Something that has been done for an export.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExportStep {
    /// The disk has which slots the target may take. If it could not be written, the grant is refused.
    Offered,
    /// Writes to the slots wait, and those that were under way are done.
    Quiet,
    /// They are in the log, too.
    Drained,
}

/// Slots on their way to another node.
pub(crate) struct Export {
    pub(super) job: Job,
    stage: Stage,
    link: Option<LinkId>,
    /// What the target says.
    input: Vec<u8>,
    parser: ParseState,
    /// When something was last heard and said.
    heard_at: u64,
    said_at: u64,
    /// Since when writes to the slots wait, in ns.
    paused_ns: Option<u64>,
    /// The snapshot's number.
    number: u64,
    rewriter: Option<SlotRewriter>,
    /// Cores that are not at the end of their share, and those that may make one more part each.
    missing: usize,
    owed: Vec<CoreId>,
    /// Commands of the snapshot, and what has changed since.
    snapshot: VecDeque<Vec<u8>>,
    changes: VecDeque<Vec<u8>>,
    /// The database that is selected at the end of the changes; none: they begin with a SELECT.
    selected: Option<Db>,
    bytes: usize,
    /// Whether changes are noted: the snapshot has begun.
    is_cut: bool,
    /// Since when the disk has that the target may take the slots.
    offered_at: Option<u64>,
    /// Bytes that its socket has not taken yet.
    in_flight: usize,
}

impl Export {
    pub(super) fn new(job: Job) -> Export {
        Export {
            job,
            stage: Stage::Queued,
            link: None,
            input: Vec::new(),
            parser: ParseState::default(),
            heard_at: 0,
            said_at: 0,
            paused_ns: None,
            number: 0,
            rewriter: None,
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

    /// Bytes that the target lacks.
    pub(super) fn waiting(&self) -> usize {
        self.bytes + self.in_flight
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

    /// Sends what there is, as far as `most` bytes are under way.
    fn feed(&mut self, most: usize, outgoing: &mut Outgoing) {
        while self.in_flight < most {
            let next = if self.stage < Stage::Replicating { &mut self.snapshot } else { &mut self.changes };
            let Some(bytes) = next.pop_front() else { return };
            self.bytes -= bytes.len();
            self.send(bytes, outgoing);
        }
    }
}

impl Controller {
    fn export(&mut self) -> Option<&mut Export> {
        self.slot_migrations.exports.front_mut()
    }

    /// Returns whether a snapshot of slots is wanted or under way.
    pub(crate) fn is_exporting_snapshot(&self) -> bool {
        self.slot_migrations.exports.front().is_some_and(|export| export.stage == Stage::Snapshotting)
    }

    /// Does what has become possible.
    pub(crate) fn advance_exports(&mut self, outgoing: &mut Outgoing) {
        match self.slot_migrations.exports.front().map(|export| export.stage) {
            Some(Stage::Queued) => self.connect_export(outgoing),
            Some(Stage::WaitingToSnapshot) => self.begin_export_snapshot(outgoing),
            Some(Stage::WaitingToPause) => self.pause_for_export(outgoing),
            _ => {}
        }
    }

    fn connect_export(&mut self, outgoing: &mut Outgoing) {
        let (Some(part), Some(export)) = (&self.part, self.slot_migrations.exports.front_mut()) else { return };
        let (host, port) = match part.cluster.target_of(&export.job.slots, export.job.target) {
            Ok(address) => address,
            Err(reason) => return self.end_export("failed", &reason, outgoing),
        };
        let link = self.replication_driver.replication.new_link();
        export.link = Some(link);
        export.heard_at = now().mono_ms;
        export.enter(Stage::Connecting);
        self.connect_for_slots(link, host, port, outgoing);
    }

    /// Connects to another node, as a replica does to its primary.
    pub(super) fn connect_for_slots(&self, link: LinkId, host: String, port: u16, outgoing: &mut Outgoing) {
        let source = String::from_utf8_lossy(self.config.text("bind-source-addr")).parse().ok();
        let tls = self.config.flag("tls-replication").then(|| self.identity.clone());
        outgoing.streams.push(StreamCommand::Connect(link, host, port, source, tls));
    }

    /// The command by which this node shows who it is, if it has a password.
    pub(super) fn auth_for_slots(&self) -> Option<Vec<u8>> {
        let (user, password) = (self.config.text("masteruser"), self.config.text("masterauth"));
        let user = Some(user).filter(|user| !user.is_empty());
        let words: Vec<&[u8]> = [&b"AUTH"[..]].into_iter().chain(user).chain([password]).collect();
        let mut bytes = Vec::new();
        let mut command = Reply::new(&mut bytes, Proto::Resp2);
        command.array(words.len());
        words.iter().for_each(|word| command.bulk(word));
        (!password.is_empty()).then_some(bytes)
    }

    /// The connection to the target is there. Returns whether it is one.
    pub(crate) fn export_opened(&mut self, link: LinkId, outgoing: &mut Outgoing) -> bool {
        let auth = self.auth_for_slots();
        let Some(export) = self.export().filter(|export| export.link == Some(link)) else { return false };
        let replies = 1 + u8::from(auth.is_some());
        auth.into_iter().for_each(|auth| export.send(auth, outgoing));
        let numbers = export.job.slots.ranges().into_iter().flat_map(|(first, last)| [first, last]);
        let numbers: Vec<String> = numbers.map(|slot| slot.number().to_string()).collect();
        let (source, name) = (export.job.source, export.job.name.clone());
        let mut words: Vec<&[u8]> =
            vec![b"ESTABLISH", b"SOURCE", source.as_bytes(), b"NAME", name.as_bytes(), b"SLOTSRANGE"];
        words.extend(numbers.iter().map(String::as_bytes));
        export.send(say(&words), outgoing);
        export.enter(Stage::Establishing(replies));
        true
    }

    /// The target says something. Returns whether it is one.
    pub(crate) fn export_received(&mut self, link: LinkId, bytes: &[u8], outgoing: &mut Outgoing) -> bool {
        let Some(export) = self.export().filter(|export| export.link == Some(link)) else { return false };
        export.heard_at = now().mono_ms;
        export.job.acked = seconds();
        export.input.extend_from_slice(bytes);
        while let Some(export) = self.export().filter(|export| export.link == Some(link)) {
            // An error reply is free text: the inline parser would reject its unbalanced quotes.
            if let (Some(b'-'), Some(end)) = (export.input.first(), memchr::memchr(b'\n', &export.input)) {
                let error = export.input[..end].trim_ascii_end().to_vec();
                self.target_said(&[error], outgoing);
                return true;
            }
            let mut spans = Args::new();
            let parsed = parse::parse(&export.input, &mut export.parser, &Limits::new(LONGEST_WORD, true), &mut spans);
            let (consumed, words) = match parsed {
                Parsed::Command { consumed } => {
                    (consumed, spans.iter().map(|span| span.of(&export.input).to_vec()).collect())
                }
                Parsed::Inline { consumed, args } => (consumed, args),
                Parsed::Empty { consumed } => (consumed, Vec::new()),
                Parsed::Incomplete { .. } => return true,
                Parsed::Error(error) => {
                    self.end_export("failed", &format!("the target talks nonsense: {error}"), outgoing);
                    return true;
                }
            };
            export.input.drain(..consumed);
            self.target_said(&words, outgoing);
        }
        true
    }

    fn target_said(&mut self, words: &[Vec<u8>], outgoing: &mut Outgoing) {
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        let Some(export) = self.export() else { return };
        match (export.stage, words.as_slice()) {
            (_, []) => {}
            (_, [first, ..]) if first.starts_with(b"-") => {
                let text = String::from_utf8_lossy(&words.join(&b' ')).into_owned();
                self.end_export("failed", &format!("the target refuses: {}", &text[1..]), outgoing);
            }
            (Stage::Establishing(1), [b"+OK"]) => {
                export.send(say(&[b"ACK"]), outgoing);
                export.enter(Stage::WaitingToSnapshot);
                self.with_replication(outgoing, |replication| replication.log_for_slots(true));
                self.advance_exports(outgoing);
            }
            (Stage::Establishing(replies), [b"+OK"]) => export.stage = Stage::Establishing(replies - 1),
            (_, [_, _, word]) if word.eq_ignore_ascii_case(b"ACK") => {}
            (Stage::Replicating, [_, _, word]) if word.eq_ignore_ascii_case(b"REQUEST-PAUSE") => {
                export.enter(Stage::WaitingToPause);
                self.advance_exports(outgoing);
            }
            (Stage::Paused, [_, _, word]) if word.eq_ignore_ascii_case(b"REQUEST-FAILOVER") => {
                self.grant_slots(outgoing)
            }
            _ => self.end_export("failed", "the target talks out of turn", outgoing),
        }
    }

    /// Begins the snapshot if no other is being made and the cores log.
    fn begin_export_snapshot(&mut self, outgoing: &mut Outgoing) {
        if self.snapshot_is_made() || !self.replication_driver.replication.logs_for_slots() {
            return;
        }
        let (cores, hasher, waker) = (self.cores, self.rdb.hasher, self.rdb.waker.try_clone());
        let rewriter = match waker.and_then(|waker| SlotRewriter::start(cores, hasher, waker)) {
            Ok(rewriter) => rewriter,
            Err(error) => return self.end_export("failed", &error.to_string(), outgoing),
        };
        self.slot_migrations.last += 1;
        let number = self.slot_migrations.last | FOR_SLOTS | snapshot_kind::NO_FUNCTIONS;
        let Some(export) = self.export() else { return };
        (export.number, export.missing, export.rewriter) = (number, cores, Some(rewriter));
        export.enter(Stage::Snapshotting);
        self.with_replication(outgoing, |replication| {
            replication.hold_snapshots(true);
            replication.cut_for_file(number);
        });
    }

    /// Returns the slots that the snapshot with this number is of.
    pub(crate) fn slots_of_snapshot(&self, number: u64) -> Option<std::sync::Arc<SlotSet>> {
        let export = self.slot_migrations.exports.front()?;
        (export.number == number).then(|| export.job.slots.clone())
    }

    /// All cores have begun the snapshot: what comes next in the log is not in it.
    pub(crate) fn export_cut(&mut self, number: u64, outgoing: &mut Outgoing) {
        let cores = self.cores as u8;
        match self.export().filter(|export| export.number == number) {
            Some(export) => {
                export.is_cut = true;
                export.owed = (0..cores).flat_map(|core| [CoreId(core); limits::PARTS_AHEAD]).collect();
                self.feed_export(outgoing);
            }
            None => self.abandon_snapshot(number, outgoing),
        }
    }

    /// A core made a part of the snapshot.
    pub(crate) fn export_part(&mut self, part: SnapshotPart, outgoing: &mut Outgoing) {
        let Some(export) = self.export().filter(|export| export.number == part.number) else { return };
        if part.step.progress == Progress::Lost {
            return self.end_export("failed", "the data was replaced, or changes too fast", outgoing);
        }
        if let Some(rewriter) = &export.rewriter {
            let is_last = part.step.progress == Progress::Complete;
            rewriter.push(Part { core: part.core, bytes: part.bytes, is_last });
        }
    }

    /// Takes what the snapshot was made into.
    pub(crate) fn look_after_export(&mut self, outgoing: &mut Outgoing) {
        while let Some(export) = self.export() {
            match export.rewriter.as_ref().and_then(SlotRewriter::next) {
                None => break,
                Some(Err(error)) => return self.end_export("failed", &error, outgoing),
                Some(Ok(Part { core, bytes, is_last })) => {
                    export.bytes += bytes.len();
                    export.snapshot.push_back(bytes);
                    if is_last {
                        export.missing -= 1;
                    } else {
                        export.owed.push(core);
                    }
                }
            }
        }
        self.feed_export(outgoing);
    }

    /// Sends the target what there is, and goes on as it takes it.
    fn feed_export(&mut self, outgoing: &mut Outgoing) {
        // Only eviction changes the slots in the pause, and the target may as well keep those keys.
        let Some(export) = self.export().filter(|export| export.is_cut && export.stage < Stage::Paused) else {
            return;
        };
        export.feed(IN_FLIGHT, outgoing);
        if export.stage == Stage::Snapshotting {
            if export.snapshot.is_empty() && export.in_flight < IN_FLIGHT {
                let number = export.number;
                let parts = export.owed.drain(..).map(|core| (core.into(), Message::Tell(Notice::MakePart(number))));
                outgoing.messages.extend(parts);
            }
            if export.missing == 0 && export.snapshot.is_empty() {
                export.rewriter = None;
                export.send(say(&[b"SNAPSHOT-EOF"]), outgoing);
                export.enter(Stage::Replicating);
                export.feed(IN_FLIGHT, outgoing);
                self.with_replication(outgoing, |replication| replication.hold_snapshots(false));
                self.offer_slots(outgoing);
            }
        }
    }

    /// Notes on the disk, while the target catches up, that it may take the slots.
    fn offer_slots(&mut self, outgoing: &mut Outgoing) {
        let (Some(part), Some(export)) = (&mut self.part, self.slot_migrations.exports.front()) else { return };
        match part.cluster.offer(&export.job.slots, export.job.target, now()) {
            Ok(actions) => self.act(actions, Then::Export(export.number, ExportStep::Offered), outgoing),
            Err(reason) => self.end_export("failed", &reason, outgoing),
        }
    }

    /// Goes on with the export of this number, if it is still under way.
    pub(crate) fn export_step(&mut self, number: u64, step: ExportStep, outgoing: &mut Outgoing) {
        let Some(export) = self.export().filter(|export| export.number == number) else { return };
        match step {
            ExportStep::Offered => {
                export.offered_at = Some(now().mono_ms);
                self.advance_exports(outgoing);
            }
            ExportStep::Quiet => self.after_log(Then::Export(number, ExportStep::Drained), outgoing),
            ExportStep::Drained => {
                export.feed(usize::MAX, outgoing);
                export.send(say(&[b"PAUSED"]), outgoing);
                export.enter(Stage::Paused);
            }
        }
    }

    /// The target's socket has taken so much. Returns whether it is one.
    pub(crate) fn export_sent(&mut self, link: LinkId, count: usize, outgoing: &mut Outgoing) -> bool {
        let Some(export) = self.export().filter(|export| export.link == Some(link)) else { return false };
        export.in_flight = export.in_flight.saturating_sub(count);
        self.feed_export(outgoing);
        self.advance_exports(outgoing);
        true
    }

    /// Has writes to the slots wait when the target lacks little.
    fn pause_for_export(&mut self, outgoing: &mut Outgoing) {
        let is_free = !self.pause.is_wanted() && self.ending.is_none();
        let few = match self.config.number::<i64>("slot-migration-max-failover-repl-bytes") {
            -1 => usize::MAX,
            bytes => FEW.max(bytes as usize),
        };
        let known = self.part.as_ref().map_or(Ok(()), |part| part.cluster.check_offer(now()));
        let Some(export) = self.export() else { return };
        let Some(offered_at) = export.offered_at else { return };
        if let Err(error) = &known
            && now().mono_ms > offered_at + CONFIRMED_WITHIN_MS
        {
            return self.end_export("failed", &error.to_string(), outgoing);
        }
        if !is_free || known.is_err() || export.waiting() > few {
            return;
        }
        export.enter(Stage::Pausing);
        export.paused_ns = Some(clock::monotonic_ns());
        let (slots, number) = (export.job.slots.clone(), export.number);
        self.tell_all(&Query::PauseSlots(Some(slots)), outgoing);
        self.ask_all(&Query::Quiet, Then::Export(number, ExportStep::Quiet), outgoing);
    }

    /// The target has everything, and asks for the slots.
    fn grant_slots(&mut self, outgoing: &mut Outgoing) {
        let (Some(part), Some(export)) = (&mut self.part, self.slot_migrations.exports.front_mut()) else { return };
        if let Err(reason) = part.cluster.grant(export.job.target, now()) {
            return self.end_export("failed", &reason, outgoing);
        }
        export.send(say(&[b"FAILOVER-GRANTED"]), outgoing);
        export.enter(Stage::Granted);
    }

    /// The slots that were granted are the target's, or served here again.
    pub(crate) fn handed_over(&mut self, number: u64, moved: bool, outgoing: &mut Outgoing) {
        let is_news = self.part.as_mut().is_some_and(|part| part.cluster.handover_noted(number));
        if !is_news || self.export().is_none_or(|export| export.stage != Stage::Granted) {
            return;
        }
        match moved {
            true => self.end_export("success", "", outgoing),
            false => self.end_export("failed", "the target has not taken the slots", outgoing),
        }
        self.advance_exports(outgoing);
    }

    /// Lets the writes go on that wait for granted slots: the cores refuse them by now.
    pub(crate) fn handover_is_late(&mut self, outgoing: &mut Outgoing) {
        if self.export().is_some_and(|export| export.stage == Stage::Granted) {
            self.tell_all(&Query::PauseSlots(None), outgoing);
        }
    }

    /// The connection to the target has ended. Returns whether it was one.
    pub(crate) fn export_ended(&mut self, link: LinkId, reason: &str, outgoing: &mut Outgoing) -> bool {
        let Some(export) = self.export().filter(|export| export.link == Some(link)) else { return false };
        export.link = None;
        // What has become of a grant is for the cluster to tell.
        if export.stage != Stage::Granted {
            let message =
                format!("the connection to the target was lost: {reason}; see CLUSTER GETSLOTMIGRATIONS there");
            self.end_export("failed", &message, outgoing);
        }
        true
    }

    /// Ends the move that is under way. Nothing but the grant needs to be taken back: the slots are here.
    pub(super) fn end_export(&mut self, state: &'static str, message: &str, outgoing: &mut Outgoing) {
        let Some(mut export) = self.slot_migrations.exports.pop_front() else { return };
        outgoing.streams.extend(export.link.map(StreamCommand::Close));
        if let Some(part) = &mut self.part {
            part.cluster.withdraw();
        }
        if let Some(since) = export.paused_ns {
            export.job.paused_us = clock::monotonic_ns().saturating_sub(since) / 1000;
            log::info!("Slot migration {}: writes waited for {} us", export.job.name, export.job.paused_us);
            self.tell_all(&Query::PauseSlots(None), outgoing);
        }
        if export.stage == Stage::Snapshotting {
            self.abandon_snapshot(export.number, outgoing);
        }
        self.remember_migration(export.job, state, message);
        self.with_replication(outgoing, |replication| {
            replication.log_for_slots(false);
            if export.stage == Stage::Snapshotting {
                replication.hold_snapshots(false);
            }
        });
    }

    /// Ends what takes too long, and shows the target that this node is there.
    pub(super) fn tick_export(&mut self, outgoing: &mut Outgoing) {
        let (Now { mono_ms: now, .. }, timeout) = (now(), self.config.number::<u64>("repl-timeout") * 1000);
        let Some(export) = self.export() else { return };
        let is_silent = now > export.heard_at + timeout && export.stage > Stage::Queued;
        let is_late = export.paused_ns.is_some_and(|since| clock::monotonic_ns() > since + LONGEST_PAUSE_NS);
        if export.stage == Stage::Granted {
            return;
        }
        if is_silent || is_late {
            return self.end_export("failed", "the target does not answer in time", outgoing);
        }
        if export.stage >= Stage::WaitingToSnapshot && now >= export.said_at + ACK_EVERY {
            export.said_at = now;
            export.send(say(&[b"ACK"]), outgoing);
        }
    }

    /// Ends all moves: this node is no primary any more, or is about to end.
    pub(crate) fn give_up_exports(&mut self, reason: &str, outgoing: &mut Outgoing) {
        while self.slot_migrations.exports.front().is_some_and(|export| export.stage != Stage::Granted) {
            self.end_export("failed", reason, outgoing);
        }
    }
}

const _: () = assert!(FEW < IN_FLIGHT);
