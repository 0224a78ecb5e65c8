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
//! This is the protocol of Valkey 9. The [control plane](crate::cluster) decides who owns the slots at each moment.
//!
//! After a failure or cancellation the source still has every key, and the target deletes its copy, if necessary after a
//! restart.

mod durability;
mod export;
mod import;
mod lost;
mod recovery;
mod rejection;
mod request;

use super::{ClusterCall, Controller, Then, as_slices, cluster_disabled, now, parse_number, seconds};
use crate::cluster::migration::handover::ASK_AFTER_MS;
use crate::contract::topology::NodeId;
use crate::cores::bus::driver::Outgoing;
use crate::data::plane::message::query::{Answer, Query, StoreQuery};
use crate::node::config::Config;
use crate::replication::LinkId;
use crate::resp::{Error, Proto, Reply};
use crate::slot::Slot;
use crate::slot::set::SlotSet;
use export::state::Export;
use import::state::Import;
use lost::LostSlots;
use request::Request;
use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;

pub(crate) use crate::contract::replica_info::FOR_SLOTS;
pub(crate) use export::ExportStep;
pub(crate) use import::ImportStep;

/// The size limit of an argument in a control message.
const MAX_ARG_BYTES: u64 = 1024;
const HEARTBEAT_MS: u64 = 1000;

#[derive(Default)]
pub struct SlotMigrations {
    /// The first export is running, and the others are queued.
    exports: VecDeque<Export>,
    imports: Vec<Import>,
    /// Claimed imports that wait for nodes.conf to be saved.
    arrived: VecDeque<Job>,
    requests: Vec<Request>,
    /// Finished migrations, oldest first.
    history: VecDeque<Job>,
    last: u64,
    lost: LostSlots,
    rejections: rejection::Rejections,
    was_replica: bool,
    /// Whether the imports file lists finished imports.
    is_file_stale: bool,
}

/// The migration that a connection belongs to.
pub enum LinkOwner<'a> {
    Export(&'a mut Export),
    Import(&'a mut Import),
    Request(&'a mut Request),
}

impl SlotMigrations {
    /// Returns the bytes buffered by imports and by exports.
    pub fn buffered_bytes(&self) -> [u64; 2] {
        let imports: usize = self.imports.iter().map(Import::waiting).sum();
        [imports as u64, self.exports.front().map_or(0, Export::waiting) as u64]
    }

    pub(crate) fn has_imports(&self) -> bool {
        !self.imports.is_empty()
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.exports.is_empty() && self.imports.is_empty()
    }

    pub fn owner_of(&mut self, link: LinkId) -> Option<LinkOwner<'_>> {
        let export = self.exports.front_mut().filter(|export| export.link() == Some(link)).map(LinkOwner::Export);
        let import = self.imports.iter_mut().find(|import| import.link() == Some(link)).map(LinkOwner::Import);
        export.or(import).or(self.requests.iter_mut().find(|request| request.link() == link).map(LinkOwner::Request))
    }

    /// Returns whether any of `slots` is migrating.
    fn has_job(&self, slots: &SlotSet) -> bool {
        let exports = self.exports.iter().map(|export| &export.job);
        exports.chain(self.imports.iter().map(|import| &import.job)).any(|job| job.slots.overlaps(slots))
    }

    pub(crate) fn importing_slots(&self) -> Option<SlotSet> {
        let slots: SlotSet = self.imports.iter().flat_map(|import| import.job.slots.iter()).collect();
        (!slots.is_empty()).then_some(slots)
    }

    /// Writes the reply to GETSLOTMIGRATIONS, latest first.
    fn write(&self, reply: &mut Reply<'_>) {
        reply.array(self.exports.len() + self.imports.len() + self.arrived.len() + self.history.len());
        self.exports.iter().rev().for_each(|export| export.job.write(reply, export.waiting()));
        self.imports.iter().rev().for_each(|import| import.job.write(reply, 0));
        self.history.iter().chain(&self.arrived).rev().for_each(|job| job.write(reply, 0));
    }

    pub(crate) fn is_exporting_snapshot(&self) -> bool {
        self.exports.front().is_some_and(|export| export.stage() == export::state::Stage::Snapshotting)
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
        for (index, import) in self.imports.iter().enumerate() {
            assert!(!self.imports[..index].iter().any(|other| other.job.slots.overlaps(&import.job.slots)));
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
    /// Its id in CLUSTER MIGRATION, if that differs from `name`.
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
    let (user, password) = (config.text("masteruser"), config.text("masterauth"));
    let user = Some(user).filter(|user| !user.is_empty());
    let args: Vec<&[u8]> = [&b"AUTH"[..]].into_iter().chain(user).chain([password]).collect();
    (!password.is_empty()).then(|| encode(&args))
}

/// Matches a keyword. valkey-cli 9.1 sends a trailing NUL byte.
fn is_keyword(arg: &[u8], keyword: &[u8]) -> bool {
    arg.strip_suffix(b"\0").unwrap_or(arg).eq_ignore_ascii_case(keyword)
}

/// Parses `first last ...`, and returns the slots and the remaining arguments.
fn parse_ranges<'a>(args: &'a [&'a [u8]]) -> Result<(SlotSet, &'a [&'a [u8]]), Error> {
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

impl Controller {
    /// Executes an atomic slot migration subcommand. Returns false for any other.
    pub(crate) fn slot_migration_command(&mut self, call: &ClusterCall, outgoing: &mut Outgoing) -> bool {
        let ClusterCall { requester, command, .. } = call;
        let args = as_slices(&command.args);
        let done = match args.get(1).map(|name| name.to_ascii_lowercase()).as_deref() {
            Some(b"migrateslots") => self.migrate_slots(&args[2..]),
            Some(b"cancelslotmigrations") => self.cancel_exports(outgoing),
            Some(b"getslotmigrations") => {
                requester.reply_with(command.proto, outgoing, |reply| self.slot_migrations.write(reply));
                return true;
            }
            Some(b"migration") => {
                let mut bytes = Vec::new();
                let done = self.migration_command(&args[2..], &mut Reply::new(&mut bytes, command.proto), outgoing);
                requester.answer(Answer::Reply(done.map(|()| bytes)), outgoing);
                return true;
            }
            _ if self.slot_migrations.sets_moving_slot(&args) => {
                Err(Error::new("ERR the slot is part of an atomic slot migration"))
            }
            _ => return false,
        };
        requester.answer(Answer::Reply(done.map(|()| b"+OK\r\n".to_vec())), outgoing);
        self.advance_exports(outgoing);
        true
    }

    /// `MIGRATESLOTS SLOTSRANGE first last [first last ...] NODE id [SLOTSRANGE ...]`
    fn migrate_slots<'a>(&mut self, mut args: &'a [&'a [u8]]) -> Result<(), Error> {
        let (cluster, mut wanted) = (self.cluster().ok_or_else(cluster_disabled)?, Vec::<(SlotSet, NodeId)>::new());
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
            cluster.target_of(&slots, target).map_err(|reason| Error::new(format!("ERR {reason}")))?;
            let moves = |other: &SlotSet| other.overlaps(&slots);
            if wanted.iter().any(|(other, _)| moves(other)) || self.slot_migrations.has_job(&slots) {
                return Err(Error::new("ERR A slot is being moved already"));
            }
            wanted.push((slots, target));
            args = rest;
        }
        let source = cluster.my_id();
        for (slots, target) in wanted {
            let name = self.replication.new_name();
            self.slot_migrations.exports.push_back(Export::new(Job::new(name, true, slots, source, target)));
        }
        Ok(())
    }

    fn cancel_exports(&mut self, outgoing: &mut Outgoing) -> Result<(), Error> {
        if self.slot_migrations.exports.is_empty() {
            return Err(Error::new("ERR No slot migration is in progress"));
        }
        self.slot_migrations.exports.truncate(1);
        if self.cluster().is_some_and(|cluster| cluster.hands_over()) {
            // The other node may have the slots already.
            let taken_back = self.cluster.as_mut().and_then(|driver| driver.cluster.take_back(now()));
            let Some(actions) = taken_back else {
                let seconds = ASK_AFTER_MS / 1000;
                let text = format!("ERR the slots are changing hands right now. Try again in {seconds} seconds.");
                return Err(Error::new(text));
            };
            self.queue_actions(actions, Then::Nothing, outgoing);
            return Ok(());
        }
        self.end_export("cancelled", "cancelled by an operator", outgoing);
        Ok(())
    }

    pub(crate) fn tick_slot_migrations(&mut self, outgoing: &mut Outgoing) {
        self.tick_imports(outgoing);
        let is_replica = self.cluster().is_some_and(|cluster| cluster.is_replica());
        if is_replica {
            self.fail_exports("this node is a replica now", outgoing);
        }
        if !is_replica && self.slot_migrations.was_replica && !self.replication.is_replica() {
            // The former primary may have been importing slots.
            self.cores.ask_all(&Query::Store(StoreQuery::PopulatedSlots), Then::Strays, outgoing);
        }
        self.slot_migrations.was_replica = is_replica || self.replication.is_replica();
        let timeout = self.config.number::<u64>("repl-timeout") * 1000;
        let max_pause_ms = self.config.number("cluster-slot-migration-write-pause-timeout");
        self.try_export(outgoing, |export, outgoing| export.tick(now().mono_ms, timeout, max_pause_ms, outgoing));
        self.tick_requests(outgoing);
        self.advance_exports(outgoing);
    }

    /// Logs the outcome of a migration, and adds it to the history.
    fn archive_migration(&mut self, mut job: Job, state: &'static str, message: &str) {
        job.enter(state);
        job.message = message.to_owned();
        let way = if job.is_export { "from" } else { "to" };
        match state {
            "success" => log::info!("Slots {} have moved {way} this node (migration {})", job.slots, job.name),
            _ => log::warn!("Slots {} have not moved {way} this node (migration {}): {message}", job.slots, job.name),
        }
        let kept = self.config.number::<usize>("cluster-slot-migration-log-max-len");
        let history = &mut self.slot_migrations.history;
        history.push_back(job);
        history.drain(..history.len().saturating_sub(kept));
    }

    fn imports_file(&self) -> PathBuf {
        let name = String::from_utf8_lossy(self.config.text("cluster-config-file")).into_owned();
        self.config.dir().join(format!("{name}.imports"))
    }
}

#[cfg(test)]
mod tests;
