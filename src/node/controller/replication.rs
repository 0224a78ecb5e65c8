//! Feeds events to [`Replication`] and performs its actions.

pub(super) mod confirmations;
pub(super) mod full_sync;
mod replicaof;
mod transfer;
mod waiting;
pub(crate) mod windows;

use super::connections::{adopt, refuse};
use super::{Controller, FOR_SLOTS, Holder, Requester, Then, now, parse_number};
use crate::base::ids::{CoreId, Db, QueryId};
use crate::contract::node_state::NodeState;
use crate::cores::bus::driver::Outgoing;
use crate::cores::bus::replica_links::StreamCommand;
use crate::data::command::spec::flag;
use crate::data::load::Facts;
use crate::data::plane::message::client_filter::ClientFilter;
use crate::data::plane::message::query::{Query, Scope, StoreQuery};
use crate::data::plane::message::replication::{ReplicaHandoff, SnapshotPart};
use crate::data::plane::message::{GlobalOp, Message, Notice, ThreadId};
use crate::data::plane::registry::Registry;
use crate::data::plane::request::Run;
use crate::data::store::Progress;
use crate::node::config::Config;
use crate::node::controller::rdb::header::header_for_replicas;
use crate::node::loader::SnapshotLoader;
use crate::replication::divergence::Cause;
use crate::replication::options::{Load, Options};
use crate::replication::primary::{DiskWait, ReplicaCommandError};
use crate::replication::stream_splitter::Target;
use crate::replication::{Action, LinkId, Replication, SnapshotFacts, TargetOf};
use crate::slot::Slot;
use crate::slot::owner::OwnerMap;
use rand_xoshiro::Xoshiro256PlusPlus;
use std::collections::{BTreeSet, HashMap};
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

/// The replication position of a loaded snapshot, and the keys that had expired in it.
pub type Resumption = (Facts, Vec<(Db, Vec<u8>)>);

/// The requests and resources that wait for the replication state machine.
#[derive(Default)]
pub struct ReplicationDriver {
    /// A spooled snapshot, for replicas that need its length first.
    kept: Option<File>,
    /// Commands that are answered once the role change has completed.
    pub(crate) pending: Vec<Requester>,
    /// Replicas that connected during this node's promotion.
    arriving: Vec<ReplicaHandoff>,
    /// Clients in WAIT or WAITAOF, by id.
    waiting: HashMap<u64, Requester>,
    /// Waits for the local disk whose writes are logged, until the AOF writer has answered.
    disk_waits: HashMap<u64, DiskWait>,
    /// Whether the node has assumed its initial role.
    begun: bool,
    pub resumption: Option<Resumption>,
}

/// Creates the replication state machine.
pub fn create(
    config: &Config,
    owners: OwnerMap,
    registry: &'static Registry,
    random: Xoshiro256PlusPlus,
) -> Replication {
    let (cores, header) = (owners.cores().count(), header_for_replicas(config.rdb_version()));
    let target = target_by(registry, owners);
    Replication::new(
        options(config),
        cores,
        random,
        header,
        target,
        Box::new(|args| replica_command_error(registry, args)),
    )
}

/// Returns [`target`] bound to these slot owners.
pub(crate) fn target_by(registry: &'static Registry, owners: OwnerMap) -> TargetOf {
    Box::new(move |args| target(registry, &owners, args))
}

/// Returns the cores that execute a replicated command.
pub(crate) fn target(registry: &Registry, owners: &OwnerMap, args: &[&[u8]]) -> Target {
    let Some(command) = registry.find_logged(args) else { return Target::Core(CoreId(0)) };
    if matches!(command.run, Run::Script) || command.spec.reaches_any_key(args) {
        // It may access undeclared keys.
        return Target::Several;
    }
    let fits = command.spec.arity_fits(args.len());
    if command.single_key > 0 && fits {
        return Target::Core(owners.of(Slot::of_key(args[usize::from(command.single_key)])));
    }
    let positions = if fits { command.spec.key_indexes(args) } else { Default::default() };
    let cores: BTreeSet<CoreId> =
        positions.into_iter().map(|position| owners.of(Slot::of_key(args[position]))).collect();
    match (cores.len(), cores.first(), &command.run) {
        (1, Some(core), _) => Target::Core(*core),
        (0, ..) if matches!(command.run, Run::Keyed(_)) => Target::Core(CoreId(0)),
        // Every core has subscribers. Database-wide commands lock all shards, to get a single log position.
        (0, ..) if command.spec.group() == "pubsub" => Target::All,
        _ => Target::Several,
    }
}

/// Classifies a command that a replica sent on its replication connection.
fn replica_command_error(registry: &Registry, args: &[&[u8]]) -> Option<ReplicaCommandError> {
    let Some(command) = registry.find(args) else {
        return Some(ReplicaCommandError { name: "unknown", error: Some("ERR unknown command") });
    };
    let name = command.spec.full_name();
    let silent: &[&[u8]] = &[b"ack", b"getack"];
    match name {
        "replconf" if args.get(1).is_some_and(|arg| silent.contains(&&*arg.to_ascii_lowercase())) => None,
        "psync" | "sync" => None,
        _ if command.spec.is(flag::WRITE | flag::READONLY) => {
            Some(ReplicaCommandError { name, error: Some("ERR Replica can't interact with the keyspace") })
        }
        _ => Some(ReplicaCommandError { name, error: None }),
    }
}

fn position_of(facts: &Facts) -> Option<SnapshotFacts> {
    let offset = u64::try_from(facts.replication_offset.filter(|_| !facts.diverged)?).ok()?;
    Some(SnapshotFacts {
        db: facts.replication_db.unwrap_or(0),
        id: facts.replication_id.clone()?,
        offset,
        diverged: false,
    })
}

pub fn options(config: &Config) -> Options {
    let seconds = |name: &str| config.number::<u64>(name) * 1000;
    Options {
        // A node that replicates over TLS announces its TLS port.
        port: match config.number("tls-port") {
            port if port != 0 && config.flag("tls-replication") => port,
            _ => config.number("port"),
        },
        user: config.text("masteruser").to_vec(),
        password: config.text("masterauth").to_vec(),
        announce_ip: config.text("replica-announce-ip").to_vec(),
        announce_port: config.number("replica-announce-port"),
        timeout: seconds("repl-timeout"),
        ping_period: seconds("repl-ping-replica-period"),
        backlog_size: config.number("repl-backlog-size"),
        backlog_ttl: seconds("repl-backlog-ttl"),
        diskless: config.flag("repl-diskless-sync"),
        sync_delay: seconds("repl-diskless-sync-delay"),
        sync_replicas: config.number("repl-diskless-sync-max-replicas"),
        checksum: config.flag("rdbchecksum"),
        load: match config.choice("repl-diskless-load") {
            "swapdb" => Load::Beside,
            "on-empty-db" => Load::DirectIfEmpty,
            _ => Load::Spooled,
        },
        priority: config.number("replica-priority"),
        read_only: config.flag("replica-read-only"),
        announced: config.flag("replica-announced"),
        min_replicas: config.number("min-replicas-to-write"),
        stall_timeout: config.ack_policy().needs_replicas().then_some(crate::base::limits::STALL_TIMEOUT_MS),
        read_delay: 2 * std::time::Duration::from_micros(config.number("batch-wait-us")),
        max_lag: config.number("min-replicas-max-lag"),
        output_limit: config.settings().output_limit_replica,
    }
}

impl Controller {
    pub(crate) fn tick_replication(&mut self, outgoing: &mut Outgoing) {
        let held = self.pause.is_drained();
        self.with_replication(outgoing, |replication| {
            replication.tick(now().mono_ms);
            replication.advance_failover(held);
        });
        if !self.replication_driver.begun {
            let primary = self.initial_primary();
            self.replication.foretell(primary);
        }
        self.set_log_role();
    }

    fn set_log_role(&self) {
        self.log_drain.set_role(if self.replication.is_replica() { 'S' } else { 'M' });
    }

    /// Assumes the initial role and replication offset, after loading and before serving clients.
    pub(crate) fn begin_replication(&mut self, outgoing: &mut Outgoing) {
        let primary = self.initial_primary();
        let replica = self.starts_as_replica();
        // A cluster replica resumes from its own history, like a demoted primary.
        let configured = primary.is_some() && self.cluster.is_none();
        self.config.set_primary(primary.clone());
        let driver = &mut self.replication_driver;
        driver.begun = true;
        let diverged = driver.resumption.as_ref().is_some_and(|(facts, _)| facts.diverged);
        let position = driver.resumption.take().and_then(|(facts, expired)| Some((position_of(&facts)?, expired)));
        self.with_replication(outgoing, |replication| {
            replication.tick(now().mono_ms);
            replication.follow(primary);
            if diverged {
                replication.snapshot_incomplete(Cause::Inherited, 0);
            }
            match position {
                Some((position, expired)) => replication.resume(position, replica, &expired),
                None if configured => replication.start_anew(),
                None => {}
            }
        });
        self.set_log_role();
    }

    fn initial_primary(&self) -> Option<(String, u16)> {
        match &self.cluster {
            Some(driver) => driver.cluster.primary_address(),
            None => self.config.replica_of().map(|(host, port)| (String::from_utf8_lossy(host).into_owned(), port)),
        }
    }

    pub(crate) fn starts_as_replica(&self) -> bool {
        self.config.replica_of().is_some() || self.cluster().is_some_and(|cluster| cluster.is_replica())
    }

    /// Passes an event to replication and performs its actions.
    pub(crate) fn with_replication(&mut self, outgoing: &mut Outgoing, feed: impl FnOnce(&mut Replication)) {
        feed(&mut self.replication);
        loop {
            let actions = self.replication.take_actions();
            if actions.is_empty() {
                break;
            }
            actions.into_iter().for_each(|action| self.perform_replication(action, outgoing));
        }
        if !self.replication_driver.pending.is_empty() && self.replication.is_calm() {
            self.replication_driver.pending.drain(..).for_each(|requester| requester.ok(outgoing));
        }
        if !self.replication.is_leaving() {
            for handoff in std::mem::take(&mut self.replication_driver.arriving) {
                self.accept_handoff(handoff, outgoing);
            }
        }
        self.begin_loading(outgoing);
    }

    fn perform_replication(&mut self, action: Action, outgoing: &mut Outgoing) {
        let driver = &mut self.replication_driver;
        match action {
            Action::Stand(node_state) => self.change_state(node_state, outgoing),
            Action::Cut(number) => {
                let order = match self.migrations.slots_of_snapshot(number) {
                    Some(slots) => GlobalOp::CutSlots(number, slots),
                    None => GlobalOp::Cut(number),
                };
                outgoing.push((ThreadId(0), Message::GlobalOp(QueryId(0), Box::new(order))));
            }
            Action::FileCut(number, facts) => self.rdb.set_position(number, facts),
            Action::Abandon(number) => self.cores.notify(|| Notice::EndSnapshot(number), outgoing),
            Action::Proceed(core, number) => outgoing.push((core.into(), Message::Tell(Notice::MakePart(number)))),
            Action::Connect(link, host, port) => {
                self.full_sync.set_upstream(link);
                self.connections.add(link, None, format!("{host}:{port}"), String::new());
                self.connect_stream(link, host, port, outgoing);
            }
            Action::Send(link, bytes) => outgoing.send_stream(link, bytes),
            Action::SendKept(link, from, count) => match driver.read_spooled(from, count) {
                Ok(bytes) => outgoing.streams.push(StreamCommand::Send(link, bytes)),
                Err(error) => log::warn!("Reading the spooled snapshot for a replica failed: {error}"),
            },
            Action::Keep(bytes) => {
                let folder = self.config.dir();
                if let Err(error) = driver.keep(&bytes, || tempfile::tempfile_in(folder)) {
                    log::warn!("Spooling the snapshot for a replica failed: {error}");
                }
            }
            Action::ForgetKept => driver.kept = None,
            Action::Close(link) => {
                self.connections.remove(link);
                outgoing.streams.push(StreamCommand::Close(link));
            }
            Action::HearOut(link) => outgoing.streams.push(StreamCommand::Drain(link)),
            Action::Pause(link, pause) => outgoing.streams.push(StreamCommand::Pause(link, pause)),
            Action::DelayRead(link, delay) => outgoing.streams.push(StreamCommand::DelayRead(link, delay)),
            Action::SetStallTimeout(link, ms) => outgoing.streams.push(StreamCommand::SetStallTimeout(link, ms)),
            Action::Empty => self.flush_for_sync(outgoing),
            Action::BeginLoad { spooled } => self.begin_load(spooled, outgoing),
            Action::CountKeys => {
                self.cores.ask_all(&Query::Store(StoreQuery::Size(Scope::All)), Then::Counted, outgoing)
            }
            Action::HoldWrites(hold) => {
                self.pause.set(Holder::Failover, hold.then_some(u64::MAX), &mut self.cores, outgoing)
            }
            Action::Copy(primary) => self.set_primary(primary, None, outgoing),
            Action::Load(bytes) => self.full_sync.push(bytes, outgoing),
            Action::EndLoad => self.full_sync.loader().into_iter().for_each(SnapshotLoader::end),
            Action::AbortLoad => self.full_sync.abort(),
            Action::FlushAll => _ = self.cores.run_global(GlobalOp::FlushAll, outgoing),
            Action::RestartLog => self.restart_aof(outgoing),
            Action::Apply(number, window) => {
                self.check_disk_for_primary();
                self.apply(number, window, outgoing);
            }
            Action::Record(batch) => self.record(&batch, outgoing),
            Action::Waited(ticket, count) if ticket & FOR_SLOTS != 0 => self.sync_import(ticket, count, outgoing),
            Action::WaitedForDisks(ticket, ..) if ticket & FOR_SLOTS != 0 => {
                self.on_import_durable(ticket & !FOR_SLOTS, outgoing)
            }
            Action::Waited(ticket, count) => self.reply_to_wait(ticket, &format!(":{count}\r\n"), outgoing),
            Action::WaitedForDisks(ticket, own, count) => {
                self.reply_to_wait(ticket, &format!("*2\r\n:{}\r\n:{count}\r\n", u8::from(own)), outgoing);
            }
            Action::SyncLog(offset) => self.cores.drain(&[], Then::SyncLog(offset), outgoing),
        }
    }

    /// Opens a connection for replication or slot migration.
    pub(super) fn connect_stream(&self, link: LinkId, host: String, port: u16, outgoing: &mut Outgoing) {
        let source = String::from_utf8_lossy(self.config.text("bind-source-addr")).parse().ok();
        let tls = self.config.flag("tls-replication").then(|| self.identity.clone());
        outgoing.streams.push(StreamCommand::Connect(link, host, port, source, tls));
    }

    fn change_state(&mut self, node_state: NodeState, outgoing: &mut Outgoing) {
        self.oom_score.apply(&self.config, self.replication.is_replica());
        if node_state.followed && self.aof.is_off() {
            self.aof.acknowledge_all(outgoing);
        }
        self.cores.ask_all(&Query::Stand(Arc::new(node_state)), Then::StateApplied, outgoing);
    }

    pub(crate) fn send_chunk_to_replicas(&mut self, chunk: SnapshotPart, outgoing: &mut Outgoing) {
        let SnapshotPart { number, core, bytes, step } = chunk;
        self.with_replication(outgoing, |replication| match step.progress {
            Progress::Lost => replication.snapshot_lost(number),
            Progress::More => replication.snapshot_part(number, core, bytes, false),
            Progress::Complete => replication.snapshot_part(number, core, bytes, true),
        });
    }

    pub(crate) fn stream_lost(&mut self, link: LinkId, reason: &str, outgoing: &mut Outgoing) {
        self.connections.remove(link);
        self.with_replication(outgoing, |replication| replication.closed(link, reason));
    }

    /// Closes the replication connections that match CLIENT KILL, and returns their ids.
    pub(crate) fn kill_clients(&mut self, filter: &ClientFilter, outgoing: &mut Outgoing) -> Vec<u64> {
        let ids = self.connections.lines(filter).into_iter().map(|(id, _)| id.0).collect();
        let links = self.connections.matching(filter);
        links.iter().for_each(|link| self.replication.resync_if_diverged(*link));
        self.close_streams(&links, outgoing);
        ids
    }

    pub(crate) fn close_deleted_users(&mut self, outgoing: &mut Outgoing) {
        let links = self.connections.of_deleted_users(&self.users);
        self.close_streams(&links, outgoing);
    }

    fn close_streams(&mut self, links: &[LinkId], outgoing: &mut Outgoing) {
        for link in links {
            outgoing.streams.push(StreamCommand::Close(*link));
            self.stream_lost(*link, "closed by a client", outgoing);
        }
    }

    /// Takes over the connection of a replica or of a slot migration source.
    pub(crate) fn accept_handoff(&mut self, mut handoff: ReplicaHandoff, outgoing: &mut Outgoing) {
        if handoff.fd.is_none() {
            return;
        }
        if handoff.command.first().is_some_and(|name| name.eq_ignore_ascii_case(b"cluster")) {
            let result = self.accept_import(&mut handoff, outgoing);
            return result.unwrap_or_else(|error| refuse(handoff, &error.to_string()));
        }
        match is_failover_request(&handoff.command, &self.replication) {
            Err(reason) => return refuse(handoff, reason),
            Ok(false) => {}
            Ok(true) => {
                self.set_primary(None, None, outgoing);
                log::info!("MASTER MODE enabled (failover request from '{}')", handoff.addr);
                // If the handoff is deferred, its retry must not repeat the failover.
                handoff.command.truncate(3);
            }
        }
        if self.replication.is_leaving() {
            // The former primary's stream is still being applied.
            return self.replication_driver.arriving.push(handoff);
        }
        let link = self.replication.new_link();
        if let Some(reason) = self.replication.refusal() {
            return refuse(handoff, reason);
        }
        adopt(&mut handoff, link, !self.config.flag("repl-disable-tcp-nodelay"), outgoing);
        let ReplicaHandoff { id, user, addr, laddr, replica_info, command, said, .. } = handoff;
        self.connections.add(link, Some((id, user)), addr, laddr);
        let from = command.get(1).map(Vec::as_slice).zip(command.get(2).and_then(|next| parse_number(next).ok()));
        self.with_replication(outgoing, |replication| replication.synchronise(link, replica_info, from, &said));
    }
}

impl ReplicationDriver {
    fn keep(&mut self, bytes: &[u8], open: impl FnOnce() -> io::Result<File>) -> io::Result<()> {
        let file = match &mut self.kept {
            Some(file) => file,
            None => self.kept.insert(open()?),
        };
        file.write_all(bytes)
    }

    fn read_spooled(&self, from: u64, count: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; count];
        let file = self.kept.as_ref().ok_or(io::ErrorKind::NotFound)?;
        file.read_exact_at(&mut bytes, from)?;
        Ok(bytes)
    }
}

/// Returns whether `command` is a valid PSYNC FAILOVER, or the error for an invalid one.
pub fn is_failover_request(command: &[Vec<u8>], replication: &Replication) -> Result<bool, &'static str> {
    if !command.get(3).is_some_and(|arg| arg.eq_ignore_ascii_case(b"failover")) {
        return Ok(false);
    }
    log::warn!("Failover request received for replid {}.", String::from_utf8_lossy(&command[1]));
    match (replication.is_replica(), replication.is_history(&command[1])) {
        (false, _) => Err("ERR PSYNC FAILOVER can't be sent to a master."),
        (true, false) => Err("ERR PSYNC FAILOVER replid must match my replid."),
        (true, true) => Ok(true),
    }
}

#[cfg(test)]
mod order_tests;
#[cfg(test)]
mod tests;
