//! Atomic slot migration: CLUSTER MIGRATESLOTS, GETSLOTMIGRATIONS and CANCELSLOTMIGRATIONS.
//!
//! ```text
//!  source (`export`)                                target (`import`)
//!  CLUSTER SYNCSLOTS ESTABLISH SOURCE NAME ..  ->
//!                                              <-   +OK, once the slots are empty
//!  SYNCSLOTS ACK, the snapshot as commands,    ->   applies them to hidden slots
//!  SYNCSLOTS SNAPSHOT-EOF
//!  changes since the snapshot                  <-   SYNCSLOTS REQUEST-PAUSE
//!  pauses writes, SYNCSLOTS PAUSED             ->
//!                                              <-   SYNCSLOTS REQUEST-FAILOVER
//!  SYNCSLOTS FAILOVER-GRANTED                  ->   claims the slots and broadcasts that
//! ```
//!
//! This is the protocol of Valkey 9. The target *hides* the slots during the transfer, so that its clients do not see their keys.
//! The [control plane](coreslot_cluster) decides who owns the slots at each moment.
//!
//! After a failure or cancellation the source still has every key, and the target deletes its copy, if necessary after a
//! restart.

mod durability;
mod export;
mod import;
mod lost;
mod open_slots;
mod rejection;
mod request;
mod routing;

use super::{AofState, Handled, cluster_disabled, parse_number, refusal, seconds};
use crate::config::{Config, key};
use coreslot_cluster::Cluster;
use coreslot_contract::topology::NodeId;
use coreslot_plane::message::stats::MigrationStats;
use coreslot_replication::{LinkId, Replication};
use coreslot_resp::{Error, Proto, Reply};
use coreslot_slot::Slot;
use coreslot_slot::set::SlotSet;
use export::Export;
use import::Imports;
use import::state::Import;
use request::Request;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

pub(crate) use coreslot_contract::replica_info::FOR_SLOTS;
pub(crate) use export::ExportStep;
pub(crate) use import::{ImportStep, interrupted_imports};

/// The size limit of an argument in a control message.
const MAX_ARG_BYTES: u64 = 1024;
const HEARTBEAT_MS: u64 = 1000;
const LEFTOVER_ATTEMPTS: u32 = 8;
const CANCELLED: &str = "cancelled by an operator";

#[derive(Default)]
pub struct SlotMigrations {
    /// The first export is running, and the others are queued.
    exports: VecDeque<Export>,
    pub imports: Imports,
    /// Imports whose slots this node has claimed. They complete when nodes.conf has been saved.
    arrived: VecDeque<Job>,
    requests: Vec<Request>,
    barriers: BTreeMap<u64, durability::Barrier>,
    /// The numbers of full syncs and of online replicas when the open slots were last streamed.
    syncs: (u64, usize),
    /// Finished migrations, oldest first.
    history: VecDeque<Job>,
    /// The serial number of the latest export.
    last: u64,
    /// Whether this node has been a replica, and has yet to look for keys in other nodes' slots.
    has_inherited_keys: bool,
    /// The attempts of `export_leftovers`, and when it began to wait for the next.
    leftovers: (u32, u64),
    stats: MigrationStats,
}

/// How a migration ended, and why.
#[derive(Clone, Copy)]
pub enum Outcome<'a> {
    Success,
    Failed(&'a str),
    Cancelled(&'a str),
}

/// The migration that a connection belongs to.
pub enum LinkOwner<'a> {
    Export(&'a mut Export),
    Import(&'a mut Import),
    Request(&'a mut Request),
}

impl SlotMigrations {
    /// Returns the metrics for INFO.
    pub(crate) fn stats(&self) -> MigrationStats {
        MigrationStats {
            exports: self.exports.len() as u64,
            imports: (self.imports.all().len() + self.arrived.len()) as u64,
            ..self.stats
        }
    }

    /// Resets the counters for CONFIG RESETSTAT.
    pub(crate) fn reset_stats(&mut self) {
        self.stats = MigrationStats::default();
    }

    /// Returns the bytes buffered by imports and by exports.
    pub fn buffered_bytes(&self) -> [u64; 2] {
        let imports: usize = self.imports.all().iter().map(Import::waiting).sum();
        [imports as u64, self.exports.front().map_or(0, Export::memory) as u64]
    }

    /// Returns the unsent bytes of the running export: in memory, and in total.
    pub(crate) fn unsent_export(&self) -> Option<[u64; 2]> {
        let export = self.exports.front().filter(|export| export.stage() < export::Stage::Pausing)?;
        Some([export.memory() as u64, export.waiting() as u64])
    }

    pub(crate) fn has_imports(&self) -> bool {
        !self.imports.all().is_empty()
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.exports.is_empty() && self.imports.all().is_empty()
    }

    pub fn owner_of(&mut self, link: LinkId) -> Option<LinkOwner<'_>> {
        let export = self.exports.front_mut().filter(|export| export.link() == Some(link)).map(LinkOwner::Export);
        let import = self.imports.of_link(link).map(LinkOwner::Import);
        export.or(import).or(self.requests.iter_mut().find(|request| request.link() == link).map(LinkOwner::Request))
    }

    fn jobs(&self) -> impl Iterator<Item = &Job> {
        self.exports.iter().map(|export| &export.job).chain(self.imports.all().iter().map(|import| &import.job))
    }

    /// Returns whether any of `slots` is migrating.
    fn has_job(&self, slots: &SlotSet) -> bool {
        self.jobs().any(|job| job.slots.overlaps(slots))
    }

    /// `MIGRATESLOTS SLOTSRANGE first last [first last ...] NODE id [SLOTSRANGE ...]`
    fn migrate(&mut self, mut args: &[&[u8]], cluster: &Cluster, replication: &mut Replication) -> Handled {
        let mut wanted = Vec::<(SlotSet, NodeId)>::new();
        while let [arg, rest @ ..] = args {
            if !is_keyword(arg, b"slotsrange") {
                return Err(Error::Syntax);
            }
            let (slots, rest) = parse_ranges(rest)?;
            let [arg, id, rest @ ..] = rest else { return Err(Error::Syntax) };
            if !is_keyword(arg, b"node") {
                return Err(Error::Syntax);
            }
            let unknown = || Error::new(format!("ERR Unknown node {}", String::from_utf8_lossy(id)));
            let target = NodeId::parse(id).ok_or_else(unknown)?;
            cluster.target_of(&slots, target).map_err(refusal)?;
            let moves = |other: &SlotSet| other.overlaps(&slots);
            if wanted.iter().any(|(other, _)| moves(other)) || self.has_job(&slots) {
                return Err(Error::new("ERR A slot is being moved already"));
            }
            wanted.push((slots, target));
            args = rest;
        }
        wanted.into_iter().for_each(|(slots, target)| self.queue_export(slots, target, cluster, replication));
        Ok(())
    }

    fn queue_export(&mut self, slots: SlotSet, target: NodeId, cluster: &Cluster, replication: &mut Replication) {
        self.last += 1;
        let job = Job::new(replication.new_name(), true, slots, cluster.my_id(), target);
        self.exports.push_back(Export::new(job, self.last));
    }

    /// Moves the last slots of a replaced primary to its successor. It then becomes a replica, so the shard is redundant again.
    fn export_leftovers(
        &mut self,
        leftovers: Option<(SlotSet, NodeId)>,
        cluster: &Cluster,
        replication: &mut Replication,
        now: u64,
    ) {
        let Some((slots, successor)) = leftovers else { return self.leftovers = (0, now) };
        let (attempts, since) = self.leftovers;
        let is_due = attempts < LEFTOVER_ATTEMPTS && now >= since + (HEARTBEAT_MS << attempts);
        if is_due && self.is_idle() && cluster.target_of(&slots, successor).is_ok() {
            log::warn!(
                "This node was replaced in a failover, but still owns slots {slots}. Moving them to {successor}."
            );
            self.leftovers = (attempts + 1, now);
            self.queue_export(slots, successor, cluster, replication);
        }
    }

    /// Checks a source's ESTABLISH command, and returns the job for its import.
    fn admit(&mut self, args: &[&[u8]], cluster: Option<&mut Cluster>, is_ready: bool) -> Result<Job, Error> {
        let (source, name, slots) = import::parse_establish(args.get(2..).unwrap_or_default())?;
        let cluster = cluster.ok_or_else(cluster_disabled)?;
        cluster.may_come_from(&slots, source).map_err(refusal)?;
        if self.has_job(&slots) {
            return Err(refusal("a slot is being moved already"));
        }
        if !is_ready {
            return Err(refusal("this node is not ready to import slots"));
        }
        cluster.expect_slots(&slots);
        Ok(Job { task: self.requested(&slots, source), ..Job::new(name, false, slots, source, cluster.my_id()) })
    }

    /// Cancels the matching exports, except the running one. Returns how many were cancelled.
    fn cancel_queued_exports(&mut self, matches: impl Fn(&Job) -> bool) -> usize {
        let (before, current) = (self.exports.len(), self.exports.front().map(Export::number));
        self.exports.retain(|export| Some(export.number()) == current || !matches(&export.job));
        let count = before - self.exports.len();
        self.stats.cancelled += count as u64;
        count
    }

    /// Records the oldest import in `arrived` as successful, and updates the file that lists the slots of unfinished imports.
    pub fn complete_import(&mut self, config: &Config, aof: &AofState) {
        if let Some(job) = self.arrived.pop_front() {
            self.archive(job, Outcome::Success, config);
        }
        self.imports.update_file(config, aof);
    }

    pub(crate) fn promoted(&mut self) {
        self.has_inherited_keys = true;
    }

    /// Returns whether slots are being handed over, or their keys are being deleted.
    pub(crate) fn is_giving_up_slots(&self) -> bool {
        self.exports.front().is_some_and(|export| export.stage() >= export::Stage::Pausing)
            || self.imports.lost.is_deleting()
    }

    pub fn has_granted(&self) -> bool {
        self.exports.front().is_some_and(|export| export.stage() == export::Stage::Granted)
    }

    /// Logs the outcome of a migration, and adds it to the history.
    fn archive(&mut self, mut job: Job, outcome: Outcome<'_>, config: &Config) {
        let stats = &mut self.stats;
        let (state, message, count) = match outcome {
            Outcome::Success => ("success", "", &mut stats.succeeded),
            Outcome::Failed(reason) => ("failed", reason, &mut stats.failed),
            Outcome::Cancelled(reason) => ("cancelled", reason, &mut stats.cancelled),
        };
        *count += 1;
        stats.paused_us += job.paused_us;
        if matches!(outcome, Outcome::Success) {
            let moved = if job.is_export { &mut stats.slots_exported } else { &mut stats.slots_imported };
            *moved += job.slots.len() as u64;
        }
        job.enter(state);
        job.message = message.to_owned();
        let direction = if job.is_export { "from" } else { "to" };
        match state {
            "success" => log::info!("Slots {} were migrated {direction} this node (migration {})", job.slots, job.name),
            _ => {
                log::warn!(
                    "Slots {} were not migrated {direction} this node (migration {}): {message}",
                    job.slots,
                    job.name
                )
            }
        }
        self.history.push_back(job);
        self.history
            .drain(..self.history.len().saturating_sub(config.number(key!("cluster-slot-migration-log-max-len"))));
    }

    /// Writes the reply to GETSLOTMIGRATIONS, latest first.
    fn write(&self, reply: &mut Reply<'_>) {
        reply.array(self.exports.len() + self.imports.all().len() + self.arrived.len() + self.history.len());
        self.exports.iter().rev().for_each(|export| export.job.write(reply, export.waiting()));
        self.imports.all().iter().rev().for_each(|import| import.job.write(reply, 0));
        self.history.iter().chain(&self.arrived).rev().for_each(|job| job.write(reply, 0));
    }

    pub(crate) fn is_exporting_snapshot(&self) -> bool {
        self.exports.front().is_some_and(|export| export.stage() == export::Stage::Snapshotting)
    }

    pub(crate) fn slots_of_snapshot(&self, number: u64) -> Option<Arc<SlotSet>> {
        let export = self.exports.front()?;
        (export.number() == number).then(|| export.job.slots.clone())
    }

    /// Returns whether the command is SETSLOT for a slot in an atomic migration.
    pub(crate) fn sets_moving_slot(&self, args: &[&[u8]]) -> bool {
        let [_, name, slot, ..] = args else { return false };
        let slot = std::str::from_utf8(slot).ok().and_then(|slot| Slot::new(slot.parse().ok()?));
        is_keyword(name, b"setslot") && self.has_job(&slot.into_iter().collect())
    }

    pub fn check_invariants(&self) {
        self.exports.iter().enumerate().for_each(|(index, export)| export.check_invariants(index == 0));
        for (index, import) in self.imports.all().iter().enumerate() {
            assert!(!self.imports.all()[..index].iter().any(|other| other.job.slots.overlaps(&import.job.slots)));
        }
    }
}

/// The status of a migration, as reported to clients.
#[derive(Clone, Debug)]
pub struct Job {
    name: String,
    is_export: bool,
    slots: Arc<SlotSet>,
    source: NodeId,
    target: NodeId,
    /// Unix times in seconds.
    created: u64,
    updated: u64,
    acked: u64,
    state: &'static str,
    message: String,
    /// The task ID that CLUSTER MIGRATION reports, if it differs from `name`.
    task: Option<String>,
    paused_us: u64,
}

impl Job {
    fn new(name: String, is_export: bool, slots: SlotSet, source: NodeId, target: NodeId) -> Job {
        let [created, updated, acked] = [seconds(); 3];
        let (state, message) = (if is_export { "connecting" } else { "waiting-for-ack" }, String::new());
        log::info!("Migrating slots {slots} {} this node (migration {name})", if is_export { "from" } else { "to" });
        let slots = Arc::new(slots);
        Job {
            name,
            is_export,
            slots,
            source,
            target,
            created,
            updated,
            acked,
            state,
            message,
            task: None,
            paused_us: 0,
        }
    }

    fn enter(&mut self, state: &'static str) {
        log::debug!("Slot migration {} ({}): {} -> {state}", self.name, self.slots, self.state);
        (self.state, self.updated) = (state, seconds());
    }

    /// Returns the slots as `first last ...` arguments.
    fn range_args(&self) -> Vec<String> {
        let bounds = self.slots.ranges().into_iter().flat_map(|(first, last)| [first, last]);
        bounds.map(|slot| slot.number().to_string()).collect()
    }

    fn write(&self, reply: &mut Reply<'_>, waiting: usize) {
        let operation = if self.is_export { "EXPORT" } else { "IMPORT" };
        reply.map(12);
        let texts = [("name", self.name.as_str()), ("operation", operation), ("slot_ranges", &self.slots.to_string())];
        write_fields(reply, &texts, &[]);
        let times = [("create_time", self.created), ("last_update_time", self.updated), ("last_ack_time", self.acked)];
        write_fields(reply, &[("target_node", self.target.as_str()), ("source_node", self.source.as_str())], &times);
        let sizes = [("cow_size", 0), ("remaining_repl_size", waiting as u64)];
        write_fields(reply, &[("state", self.state), ("message", &self.message)], &sizes);
    }
}

fn write_fields(reply: &mut Reply<'_>, texts: &[(&str, &str)], numbers: &[(&str, u64)]) {
    texts.iter().flat_map(|(name, text)| [name, text]).for_each(|text| reply.bulk(text.as_bytes()));
    for (name, number) in numbers {
        reply.bulk(name.as_bytes());
        reply.int(*number as i64);
    }
}

fn encode(args: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut command = Reply::new(&mut bytes, Proto::Resp2);
    command.array(args.len());
    args.iter().for_each(|arg| command.bulk(arg));
    bytes
}

/// Encodes a CLUSTER SYNCSLOTS command.
fn syncslots(args: &[&[u8]]) -> Vec<u8> {
    encode(&[&[&b"CLUSTER"[..], b"SYNCSLOTS"], args].concat())
}

/// Encodes AUTH, if `masterauth` is set.
pub(super) fn auth_command(config: &Config) -> Option<Vec<u8>> {
    let (user, password) = (config.text(key!("masteruser")), config.text(key!("masterauth")));
    let user = Some(user).filter(|user| !user.is_empty());
    let args: Vec<&[u8]> = [&b"AUTH"[..]].into_iter().chain(user).chain([password]).collect();
    (!password.is_empty()).then(|| encode(&args))
}

/// Matches a keyword case-insensitively. Ignores a trailing NUL byte, which valkey-cli 9.1 sends.
fn is_keyword(arg: &[u8], keyword: &[u8]) -> bool {
    arg.strip_suffix(b"\0").unwrap_or(arg).eq_ignore_ascii_case(keyword)
}

/// Parses `first last ...`, and returns the slots and the remaining arguments.
fn parse_ranges<'a, 'b>(args: &'a [&'b [u8]]) -> Result<(SlotSet, &'a [&'b [u8]]), Error> {
    let invalid = || Error::new("ERR Invalid or out of range slot");
    let slot = |text: &[u8]| parse_number(text).ok().and_then(Slot::new).ok_or_else(invalid);
    let is_number = |text: &&[u8]| text.first().is_some_and(|byte| byte.is_ascii_digit() || *byte == b'-');
    let (mut slots, mut rest) = (SlotSet::default(), args);
    while let Some(first) = rest.first().filter(|text| is_number(text)) {
        let first = slot(first)?;
        let last = slot(rest.get(1).ok_or_else(|| Error::new("ERR the last range of slots has no end"))?)?;
        if first > last {
            let (first, last) = (first.number(), last.number());
            return Err(Error::new(format!("ERR start slot number {first} is greater than end slot number {last}")));
        }
        for slot in (first.number()..=last.number()).filter_map(Slot::new) {
            if !slots.insert(slot) {
                return Err(Error::new(format!("ERR Slot {} specified multiple times", slot.number())));
            }
        }
        rest = &rest[2..];
    }
    if slots.is_empty() { Err(Error::new("ERR no range of slots is given")) } else { Ok((slots, rest)) }
}

#[cfg(test)]
mod tests;
