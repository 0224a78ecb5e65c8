//! Feeds events to [`Replication`] and performs its actions.

pub(super) mod confirmations;
pub(super) mod full_sync;
mod install;
pub(super) mod role;
pub(super) mod spool;
pub(super) mod waits;

use super::apply_errors::Verdict;
use super::connections::{adopt, refuse};
use super::windows::{FROM_DISK, make_round, spread};
use super::{Controller, FOR_SLOTS, Holder, Requester, Then, now, parse_number};
use crate::aof::writer::UNANSWERED;
use crate::config::memory::memory_reserve;
use crate::config::{Config, key};
use crate::controller::aof::state::OWN_STREAM;
use crate::controller::rdb::header::header_for_replicas;
use crate::loader::SnapshotLoader;
use confirmations::FOR_POLICY;
use coreslot_base::ids::QueryId;
use coreslot_base::simulation::Threshold;
use coreslot_cluster::lease::LeaseState;
use coreslot_command::spec::flag;
use coreslot_contract::settings::Fsync;
use coreslot_cores::bus::driver::{ControlPlane, Outgoing};
use coreslot_cores::bus::replica_links::{Direction, StreamCommand};
use coreslot_cores::clock;
use coreslot_cores::stream::spool::SpoolOptions;
use coreslot_plane::message::client_filter::ClientFilter;
use coreslot_plane::message::query::Query;
use coreslot_plane::message::replication::ReplicaHandoff;
use coreslot_plane::message::{GlobalOp, Message, Notice, ThreadId};
use coreslot_plane::registry::Registry;
use coreslot_replication::commit::SharedLog;
use coreslot_replication::lineage::Lineage;
use coreslot_replication::options::{Load, Options};
use coreslot_replication::pacing::STANDBY_DELAY;
use coreslot_replication::primary::{DiskWait, ReplicaCommandError};
use coreslot_replication::router::{Router, Window};
use coreslot_replication::{Action, LinkId, Replication};
use coreslot_resp::Error;
use rand_xoshiro::Xoshiro256PlusPlus;
use role::{Primary, is_failover_request};
use spool::Spool;
use std::sync::Arc;

/// Creates the replication state machine.
pub fn create(
    config: &Config,
    router: Router,
    log: SharedLog,
    registry: &'static Registry,
    random: Xoshiro256PlusPlus,
) -> Replication {
    let header = header_for_replicas(config.rdb_version());
    let check = Box::new(|args: &[&[u8]]| replica_command_error(registry, args));
    Replication::new(options(config), log, random, header, router, check)
}

/// Checks a command that a replica sent on its replication connection, which cannot carry replies. Returns `None` for a command
/// that produces no reply, and a description of the violation for any other command.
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

pub fn options(config: &Config) -> Options {
    let seconds = |key| config.number::<u64>(key).saturating_mul(1000);
    let read_delay = 2 * std::time::Duration::from_micros(config.number(key!("batch-wait-us")));
    Options {
        // A node that replicates over TLS announces its TLS port.
        port: match config.number(key!("tls-port")) {
            port if port != 0 && config.flag(key!("tls-replication")) => port,
            _ => config.number(key!("port")),
        },
        user: config.text(key!("masteruser")).to_vec(),
        password: config.text(key!("masterauth")).to_vec(),
        announce_ip: config.text(key!("replica-announce-ip")).to_vec(),
        announce_port: config.number(key!("replica-announce-port")),
        timeout: seconds(key!("repl-timeout")),
        ping_period: seconds(key!("repl-ping-replica-period")),
        backlog_size: backlog_size(config),
        backlog_ttl: seconds(key!("repl-backlog-ttl")),
        diskless: config.flag(key!("repl-diskless-sync")),
        sync_delay: seconds(key!("repl-diskless-sync-delay")),
        sync_replicas: config.number(key!("repl-diskless-sync-max-replicas")),
        checksum: config.flag(key!("rdbchecksum")),
        load: match config.choice(key!("repl-diskless-load")) {
            "swapdb" => Load::Beside,
            "on-empty-db" => Load::DirectIfEmpty,
            _ => Load::Spooled,
        },
        priority: config.number(key!("replica-priority")),
        read_only: config.flag(key!("replica-read-only")),
        announced: config.flag(key!("replica-announced")),
        min_replicas: config.number(key!("min-replicas-to-write")),
        stall_timeout: config.ack_policy().needs_replicas().then_some(coreslot_base::limits::STALL_TIMEOUT_MS),
        read_delay,
        standby_delay: if config.is_explicit(key!("batch-wait-us")) { read_delay } else { STANDBY_DELAY },
        max_lag: config.number(key!("min-replicas-max-lag")),
        output_limit: config.settings().output_limit_replica,
    }
}

impl Controller {
    pub(crate) fn tick_replication(&mut self, outgoing: &mut Outgoing) {
        if let Some((last_ping, answered)) = self.cluster().and_then(|cluster| cluster.primary_pings()) {
            self.replication.verify_primary(last_ping, answered);
        }
        let writes_drained = self.pause.is_drained();
        self.with_replication(outgoing, |replication| {
            replication.tick(now().mono_ms);
            replication.tick_lineage();
            replication.advance_failover(writes_drained);
        });
        if !self.role.has_begun() {
            self.replication.foretell(role::initial_primary(&self.config, self.cluster()));
        }
        self.set_log_role();
    }

    fn set_log_role(&self) {
        self.log_drain.set_role(if self.replication.is_replica() { 'S' } else { 'M' });
    }

    /// Sets the node's initial role and replication offset. Runs after loading, before any client is served.
    pub(crate) fn begin_replication(&mut self, outgoing: &mut Outgoing) {
        let (primary, is_replica) = (role::initial_primary(&self.config, self.cluster()), self.starts_as_replica());
        let resumption = self.loading.resumption().take();
        self.role.begin(primary, is_replica, resumption, &mut self.config, &mut self.replication);
        if let Some(offset) = self.loading.log_offset().filter(|_| !is_replica) {
            self.replication.continue_after(offset);
        }
        // An empty cluster node must not count as having had a write.
        if self.cluster.is_none() || self.loading.last_write().is_some() {
            self.replication.restore_lineage(self.loading.take_lineage(), self.loading.has_log());
        }
        self.run_replication(outgoing);
        self.set_log_role();
    }

    pub(crate) fn starts_as_replica(&self) -> bool {
        self.config.replica_of().is_some() || self.is_cluster_replica()
    }

    /// Makes this node a replica of `primary`, or a primary if the argument is `None`. Answers `requester` when the change is
    /// complete.
    pub(super) fn set_primary(&mut self, primary: Primary, requester: Option<Requester>, outgoing: &mut Outgoing) {
        self.config.set_primary(primary.clone());
        if let Some(requester) = requester {
            self.role.await_change(requester, primary.is_none() && self.replication.is_replica(), outgoing);
        }
        // During startup, `begin_replication` applies the change instead. The local data must be loaded first, so that a partial
        // resync is possible.
        if self.role.has_begun() {
            self.with_replication(outgoing, |replication| replication.follow(primary));
        }
    }

    /// Passes an event to replication and performs its actions.
    pub(super) fn with_replication<T>(
        &mut self,
        outgoing: &mut Outgoing,
        feed: impl FnOnce(&mut Replication) -> T,
    ) -> T {
        self.update_snapshot_hold();
        let result = feed(&mut self.replication);
        self.run_replication(outgoing);
        result
    }

    /// Performs the actions that replication has queued.
    pub(super) fn run_replication(&mut self, outgoing: &mut Outgoing) {
        loop {
            self.replication.set_loader_full(self.full_sync.is_full());
            let actions = self.replication.take_actions();
            if actions.is_empty() {
                break;
            }
            actions.into_iter().for_each(|action| self.perform_replication(action, outgoing));
        }
        for handoff in self.role.poll(&self.replication, outgoing) {
            self.accept_handoff(handoff, outgoing);
        }
        self.begin_loading(outgoing);
    }

    fn perform_replication(&mut self, action: Action, outgoing: &mut Outgoing) {
        match action {
            Action::Stand(node_state) => {
                // The link may be down again by the next cluster event, which would then miss that this replica was in sync.
                self.update_cluster();
                self.observe_shard();
                self.oom_score.apply(&self.config, self.replication.is_replica());
                self.cores.ask_all(&Query::SetState(Arc::new(node_state)), Then::StateApplied, outgoing);
            }
            Action::Cut(number) => {
                self.snapshot.begin(number);
                if number & FOR_SLOTS == 0 {
                    self.cores.count_keys(Then::SnapshotKeys(number), outgoing);
                }
                let op = GlobalOp::Cut(number, self.migrations.slots_of_snapshot(number));
                outgoing.push((ThreadId(0), Message::GlobalOp(QueryId(0), Box::new(op))));
            }
            Action::FileCut(number, facts) => self.rdb.set_position(number, facts, self.lineage_for_file()),
            Action::Abandon(number) => self.cores.notify(|| Notice::EndSnapshot(number), outgoing),
            Action::Proceed(core, number) => outgoing.notify(core.into(), Notice::MakePart(number)),
            Action::Connect(link, host, port) => {
                // Make the handshake verify the primary's node ID. A promoted node can still get here until its promotion is
                // persisted. Having no primary, it expects its own ID instead, so that every peer is rejected.
                if let Some(id) = self.cluster().map(|cluster| cluster.primary_id().unwrap_or(cluster.my_id())) {
                    self.replication.expect_primary(id);
                }
                self.connections.add(link, None, format!("{host}:{port}"), String::new());
                self.connect_stream(link, Direction::In, host, port, outgoing);
            }
            Action::Send(link, bytes) => outgoing.send_stream(link, bytes),
            Action::Follow(link) => outgoing.streams.push(StreamCommand::Follow(link)),
            Action::SpoolStream(link) => {
                outgoing.streams.extend(spool_options(&self.config).map(|it| StreamCommand::Spool(link, it)))
            }
            Action::SpoolSnapshot(link) => self.spool_snapshot(link, outgoing),
            Action::ReadKept(link, from, count) => self.submit_spool_task(spool::Task::Read(link, from, count)),
            Action::Keep(bytes) => self.submit_spool_task(spool::Task::Append(bytes)),
            Action::ForgetKept => self.spool = None,
            Action::Close(link) => {
                self.connections.remove(link);
                outgoing.streams.push(StreamCommand::Close(link));
            }
            Action::HearOut(link) => outgoing.streams.push(StreamCommand::Drain(link)),
            Action::Pause(link, pause) => outgoing.streams.push(StreamCommand::Pause(link, pause)),
            Action::StartFraming(link, framing, db, first) => {
                outgoing.streams.push(StreamCommand::StartFraming(link, framing, db, first))
            }
            Action::Reframe(link, framing) => outgoing.streams.push(StreamCommand::Reframe(link, framing)),
            Action::Route(task) => self.cores.route(task, outgoing),
            Action::SetStallTimeout(link, ms) => outgoing.streams.push(StreamCommand::SetStallTimeout(link, ms)),
            Action::Empty => self.flush_for_sync(outgoing),
            Action::BeginLoad { spooled } => self.begin_load(spooled, outgoing),
            Action::CountKeys => self.cores.count_keys(Then::Counted, outgoing),
            Action::HoldWrites(hold) => {
                self.pause.set(Holder::Failover, hold.then_some(u64::MAX), &mut self.cores, outgoing)
            }
            Action::Copy(primary) => self.set_primary(primary, None, outgoing),
            Action::Load(bytes) => _ = self.full_sync.loader().map(|loader| loader.push(bytes)),
            Action::EndLoad => self.full_sync.loader().into_iter().for_each(SnapshotLoader::end),
            Action::AbortLoad => self.abort_full_sync(outgoing),
            Action::FlushAll => _ = self.cores.run_global(GlobalOp::FlushAll, outgoing),
            Action::RestartLog => self.restart_aof(outgoing),
            Action::Apply(number, window) => {
                if self.disk_error().is_some() && !self.apply_errors.tolerates_disk_error(&self.config, now().mono_ms) {
                    self.fatal("Replica was unable to write command to disk.");
                }
                self.apply(number, window, outgoing);
            }
            Action::AtCut(number) => self.pass_cut(number, outgoing),
            Action::Waited(ticket, count) if ticket & FOR_SLOTS != 0 => self.sync_import(ticket, count, outgoing),
            Action::WaitedForDisks(ticket, ..) if ticket & FOR_SLOTS != 0 => {
                self.on_import_durable(ticket & !FOR_SLOTS, outgoing)
            }
            Action::Waited(ticket, count) => self.waits.reply(ticket, &format!(":{count}\r\n"), outgoing),
            Action::WaitedForDisks(ticket, own, count) => {
                self.waits.reply(ticket, &format!("*2\r\n:{}\r\n:{count}\r\n", u8::from(own)), outgoing);
            }
            Action::SyncLog(offset) => self.cores.drain(&[], Then::SyncLog(offset), outgoing),
        }
    }

    /// Elections need the lineage in an AOF's base too, because the next file may not reach the disk.
    fn lineage_for_file(&self) -> Lineage {
        if self.cluster.is_some() || !self.rdb.is_rewriting() { self.replication.lineage() } else { Lineage::default() }
    }

    /// Handles the commit log reaching the cut of snapshot `number`: starts the save or slot export, then resumes the log.
    fn pass_cut(&mut self, number: u64, outgoing: &mut Outgoing) {
        if self.migrations.slots_of_snapshot(number).is_some() {
            // Discard the changes collected so far: the snapshot contains them.
            self.replication.log().take_exported();
            let cores = self.cores.count();
            self.with_export(outgoing, |export, _, outgoing| Ok(export.on_cut(cores, outgoing)));
        } else {
            self.on_cut(number, outgoing);
        }
        self.replication.resume_log();
        self.repeat_open_slots(number);
    }

    /// Advances replication, slot imports and AOF loading, which may each be waiting for a data core to parse a frame and split
    /// it by core.
    pub(super) fn routed(&mut self, outgoing: &mut Outgoing) {
        self.with_replication(outgoing, Replication::routed);
        self.advance_imports(outgoing);
        self.poll_load(outgoing);
    }

    pub(super) fn spool_snapshot(&self, link: LinkId, outgoing: &mut Outgoing) {
        let options = spool_options(&self.config);
        outgoing.streams.extend(options.map(|it| StreamCommand::SpoolSnapshot(link, it)));
    }

    fn submit_spool_task(&mut self, task: spool::Task) {
        self.spool.get_or_insert_with(|| Spool::start(self.config.dir(), &self.waker)).submit(task, &self.waker);
    }

    /// Passes to replication the I/O results of the snapshot spool, a temporary file for replicas that need the snapshot's length
    /// in advance. A read error disconnects the replica, which would otherwise keep waiting.
    pub(super) fn poll_spool(&mut self, outgoing: &mut Outgoing) {
        while let Some(event) = self.spool.as_ref().and_then(Spool::event) {
            match event {
                spool::Event::Appended(count) => self.replication.kept(count),
                spool::Event::Read(link, Ok(bytes)) => self.replication.kept_read(link, bytes),
                spool::Event::Read(link, Err(error)) => {
                    log::warn!("Reading the spooled snapshot for a replica failed: {error}");
                    outgoing.streams.push(StreamCommand::Close(link));
                    self.connections.remove(link);
                    self.replication.closed(link, "its snapshot could not be spooled");
                }
            }
            self.run_replication(outgoing);
        }
    }

    /// Opens a connection for replication or slot migration.
    pub(super) fn connect_stream(
        &self,
        link: LinkId,
        direction: Direction,
        host: String,
        port: u16,
        outgoing: &mut Outgoing,
    ) {
        let source = String::from_utf8_lossy(self.config.text(key!("bind-source-addr"))).parse().ok();
        let tls = self.config.flag(key!("tls-replication")).then(|| self.identity.clone());
        outgoing.streams.push(StreamCommand::Connect(link, direction, host, port, source, tls));
    }

    /// Closes the replication connections that match CLIENT KILL, and returns their ids.
    pub(crate) fn kill_clients(&mut self, filter: &ClientFilter, outgoing: &mut Outgoing) -> Vec<u64> {
        let ids = self.connections.lines(filter).into_iter().map(|(id, _)| id.0).collect();
        let links = self.connections.matching(filter);
        links.iter().for_each(|link| self.replication.resync_if_diverged(*link));
        self.close_streams(&links, outgoing);
        ids
    }

    pub(super) fn close_streams(&mut self, links: &[LinkId], outgoing: &mut Outgoing) {
        for link in links {
            outgoing.streams.push(StreamCommand::Close(*link));
            self.stream_ended(*link, "closed by a client", outgoing);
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
                // Drop the FAILOVER argument, so that the failover is not repeated if the handoff is deferred and retried.
                handoff.command.truncate(3);
            }
        }
        if self.replication.is_leaving() {
            // This node is being promoted. Defer the new replica until the rest of the former primary's stream has been applied.
            return self.role.defer(handoff);
        }
        let link = self.replication.new_link();
        if let Some(reason) = self.replication.refusal_from(resumed_at(&handoff.command)) {
            return refuse(handoff, reason);
        }
        if self.cluster.as_ref().is_some_and(|driver| driver.is_unannounced_replica()) {
            // A former replica would take another shard's data for a loss of its own.
            return refuse(handoff, "NOMASTERLINK Can't SYNC before my role is announced");
        }
        if self.is_outside_group() {
            return refuse(handoff, "NOMASTERLINK Can't SYNC from a witness, or a node that has not joined its group");
        }
        adopt(&mut handoff, link, Direction::Out, !self.config.flag(key!("repl-disable-tcp-nodelay")), outgoing);
        let ReplicaHandoff { id, user, addr, laddr, replica_info, command, input, .. } = handoff;
        self.connections.add(link, Some((id, user)), addr, laddr);
        let from = resumed_at(&command);
        self.with_replication(outgoing, |replication| replication.synchronise(link, replica_info, from, &input));
    }

    pub(crate) fn apply(&mut self, number: u64, window: Window, outgoing: &mut Outgoing) {
        let from_valkey = number & FROM_DISK == 0 && self.replication.is_stream_from_valkey();
        let (wants_ack, mut messages) = (window.wants_ack, spread(number, window, from_valkey));
        if self.replication.logs_stream()
            && let Some(round) = make_round(&mut messages)
        {
            self.replication.log().expect(round, clock::monotonic_ns());
        }
        self.windows.send(number, messages, wants_ack, outgoing);
    }

    /// Records that a core has executed its part of `window`.
    pub(crate) fn applied(&mut self, window: u64, outgoing: &mut Outgoing) {
        if window & FOR_SLOTS != 0 {
            if self.migrations.imports.of_window(window).is_some_and(|import| import.windows().complete(window)) {
                self.advance_imports(outgoing);
            }
        } else if self.windows.complete(window) {
            while let Some(round) = self.windows.pop_published() {
                self.cores.notify(|| Notice::RoundEnded(round), outgoing);
            }
            if window & FROM_DISK != 0 {
                self.loading.window_applied(window);
                return self.poll_load(outgoing);
            }
            self.with_replication(outgoing, |replication| replication.applied(window));
        }
    }

    /// Handles a failed command from the AOF, the primary or a slot import.
    pub(super) fn on_apply_error(&mut self, window: u64, name: &str, error: &Error, outgoing: &mut Outgoing) {
        if window & FOR_SLOTS != 0 {
            let Some((import, reason)) = self.migrations.imports.explain_error(window, name, error) else { return };
            return self.fail_imports(&[import], &reason, outgoing);
        }
        match self.apply_errors.record(window & FROM_DISK != 0, name, error, &self.config) {
            Verdict::Diverged(cause) => self.replication.write_lost(cause),
            Verdict::RejectAof(reason) if self.loading.is_running() => self.load_failed(&reason, outgoing),
            Verdict::RejectAof(_) => {}
            Verdict::Exit(reason) => self.fatal(&reason),
        }
    }

    /// Starts a WAITAOF-style wait. The local fsync is requested first, because the reply includes its result.
    pub(crate) fn await_local_sync(&mut self, ticket: u64, wait: DiskWait, outgoing: &mut Outgoing) {
        self.waits.await_sync(ticket, wait);
        match self.aof.is_off() {
            true => self.on_aof_synced(&[ticket], false, outgoing),
            false => self.aof.request_sync(ticket),
        }
    }

    /// Passes the AOF writer's answer to the requesters of `tickets` (fsync requests). `is_synced` is whether their writes are on
    /// disk.
    pub(crate) fn on_aof_synced(&mut self, tickets: &[u64], is_synced: bool, outgoing: &mut Outgoing) {
        for ticket in tickets.iter().filter(|ticket| **ticket != UNANSWERED) {
            if *ticket == OWN_STREAM {
                if is_synced && let Some(offset) = self.aof.take_stream_offset() {
                    self.with_replication(outgoing, |replication| replication.stream_on_disk(offset));
                }
            } else if ticket & FOR_POLICY != 0 {
                self.confirmer.on_synced(if is_synced { ticket & !FOR_POLICY } else { 0 });
            } else {
                self.waits.on_synced(*ticket, is_synced, &mut self.replication);
                self.run_replication(outgoing);
            }
        }
    }

    /// Queues the *confirmation requests* whose writes the commit log has ordered. A data core makes such a request for replies
    /// that it withholds under `ack-policy` or `read-policy`. If the requests need it, starts an fsync and renews the lease that
    /// proves that this node is still the primary.
    fn take_confirmations(&mut self, outgoing: &mut Outgoing) {
        let requests = self.replication.log().take_requests();
        if requests.is_empty() {
            return;
        }
        let (now, timeout, mut needs_sync) = (now(), self.config.number(key!("ack-timeout")), false);
        if self.cluster.as_mut().is_some_and(|driver| driver.cluster.want_lease(now)) {
            self.with_cluster(outgoing, |cluster| cluster.renew_lease_now(now));
        }
        self.annotate_aof();
        for (mut request, offset) in requests {
            // If the policy requires an fsync on replicas, fsync locally too. After the whole shard has lost power, this
            // node may have to resume without them. A write that was only on their disks would then be lost.
            request.policy.disk |=
                request.policy.replica_disks > 0 && self.aof.is_on() && self.config.settings().appendfsync != Fsync::No;
            needs_sync |= request.policy.disk;
            self.confirmer.push(request, offset, timeout);
        }
        if needs_sync {
            self.aof.request_sync(self.confirmer.next_sync_ticket());
        }
    }

    /// Answers the confirmation requests that are satisfied or have timed out.
    pub(crate) fn answer_confirmations(&mut self, outgoing: &mut Outgoing) {
        self.take_confirmations(outgoing);
        if self.confirmer.awaits_acks() {
            let now = now();
            let lease = self.cluster.as_mut().map_or(LeaseState::Unleased, |driver| driver.cluster.lease_state(now));
            let lease = if self.replication.is_replica() { LeaseState::Lost } else { lease };
            let voters = self.cluster.as_ref().and_then(|driver| driver.cluster.group_voters());
            let acks = |offset| match voters {
                Some(voters) => self.replication.count_acks_of(offset, voters),
                None => self.replication.count_acks(offset, lease != LeaseState::Unleased),
            };
            self.confirmer.answer(lease, acks, now.mono_ms, outgoing);
        }
    }
}

/// Returns the replication ID and the offset of a PSYNC command.
fn resumed_at(command: &[Vec<u8>]) -> Option<(&[u8], i64)> {
    command.get(1).map(Vec::as_slice).zip(command.get(2).and_then(|next| parse_number(next).ok()))
}

/// Returns the options for spooling a transfer to disk, or `None` if spooling is disabled.
fn spool_options(config: &Config) -> Option<SpoolOptions> {
    let (disk, settings) = (config.number(key!("repl-sync-spool-size")), config.settings());
    // Spooling starts well before any limit at which the replica is disconnected.
    let limits = [settings.output_limit_replica.soft, settings.output_limit_replica.hard, memory_reserve() / 4];
    let memory = limits
        .into_iter()
        .filter(|limit| *limit > 0)
        .map(|limit| limit / 4)
        .fold(Threshold::SpoolFrom.get() as u64, u64::min);
    let saves = config.flag(key!("appendonly")) || super::rdb::state::has_save_points(config);
    (disk > 0).then(|| SpoolOptions {
        dir: config.dir().to_owned(),
        disk,
        memory,
        reserved: if saves { crate::memory_monitor::resident() } else { 0 },
    })
}

/// Returns `repl-backlog-size`. The setting's minimum equals the production size of one backlog block. If the setting is at that
/// minimum and a simulation overrides the block size, returns the overridden block size instead.
fn backlog_size(config: &Config) -> u64 {
    let size = config.number(key!("repl-backlog-size"));
    if size == Threshold::BacklogBlock.standard() { Threshold::BacklogBlock.get() as u64 } else { size }
}

#[cfg(test)]
mod order_tests;
#[cfg(test)]
mod tests;
