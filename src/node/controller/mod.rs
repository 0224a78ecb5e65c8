//! The controller executes node-wide commands and routes events between the subsystems of the bus core. A command that
//! changes the node is answered only after every data core has applied the change.
//!
//! Each subsystem is a type with private state and no access to the [`Controller`]. It takes its inputs as arguments, writes its
//! messages to [`Outgoing`], and returns what the controller must do next. The `impl Controller` blocks connect the subsystems.
//!
//! - Waiting for the data cores: `fan_out`, `continuation`, `pause`, `windows`.
//! - Commands: `requester`, `config`, `acl`, `discovery`, `failover`, `connections`, `shutdown`.
//! - Other nodes: `cluster`, `slot_migration`, `replication`, `apply_errors`.
//! - Persistence: `rdb`, `chunks`, `aof`, `loading`, `rollback`.
//! - The process: `data_cores`, `memory`, `oom_score`, `endpoint`, `sentinel`, `watchdog`.

mod acl;
mod aof;
mod apply_errors;
mod chunks;
mod cluster;
mod config;
mod connections;
mod continuation;
pub mod data_cores;
mod debug;
mod discovery;
mod endpoint;
mod failover;
mod fan_out;
mod group;
mod loading;
mod memory;
mod messages;
mod oom_score;
mod pause;
mod rdb;
mod replication;
mod requester;
mod rollback;
mod sentinel;
mod shutdown;
mod slot_migration;
mod tls_reload;
mod watchdog;
mod windows;

use crate::aof::writer::LogWriter;
use crate::config::{Config, key};
use crate::controller::aof::state::AofState;
use crate::controller::cluster::driver::ClusterCall;
use crate::controller::connections::Connections;
use crate::controller::fan_out::FanOut;
use crate::controller::loading::state::{LoadState, Phase};
use crate::controller::rdb::state::{RdbState, snapshot_path};
use crate::controller::replication::full_sync::FullSync;
use crate::controller::replication::spool::Spool;
use crate::controller::requester::Requester;
use crate::controller::shutdown::state::Shutdown;
use crate::controller::windows::InFlightWindows;
use crate::http::HttpServer;
use crate::listeners::Listeners;
use crate::log::LogDrain;
use crate::resolver::Resolver;
use crate::title::Title;
use bytes::Bytes;
use chunks::ChunkQueue;
use continuation::Then;
use coreslot_base::ids::QueryId;
use coreslot_cluster::command::Query as KeyCount;
use coreslot_cluster::now::Now;
use coreslot_cluster::stats::MessageKind;
use coreslot_cluster::wire::{Body, Packet, codec};
use coreslot_cluster::{LinkEnd, LinkId};
use coreslot_command::acl::Users;
use coreslot_cores::bus::driver::{ControlPlane, Outgoing, Signal};
use coreslot_cores::bus::replica_links::StreamCommand;
use coreslot_cores::clock;
use coreslot_cores::wake::Waker;
use coreslot_plane::memory_limit::defragmenter::HeapGauge;
use coreslot_plane::message::query::{Answer, BusCommand, Query, StatsQuery, StoreQuery};
use coreslot_plane::message::{Message, ThreadId};
use coreslot_plane::registry::Registry;
use coreslot_plane::request::borrowed;
use coreslot_replication::apply_queue::QueuedFrame;
use coreslot_replication::{LinkId as StreamId, Replication};
use coreslot_resp::Error;
use coreslot_slot::owner::OwnerMap;
use coreslot_storage::key::KeyHasher;
use coreslot_tls::Identity;
use data_cores::CoreResizer;
use pause::{Holder, WritePause};
use rand_xoshiro::Xoshiro256PlusPlus;
use replication::confirmations::Confirmer;
use replication::role::{Role, parse_replicaof};
use replication::waits::Waits;
use slot_migration::{FOR_SLOTS, LinkOwner, Outcome, SlotMigrations, auth_command, interrupted_imports};
use std::sync::Arc;

pub use aof::state::names as log_names;
pub use cluster::driver::ClusterDriver;
pub use config::link_settings;

/// The resources of the controller, acquired at startup.
pub struct Resources {
    /// The memory monitor's measurements.
    pub heap: HeapGauge,
    /// The cluster driver, in cluster mode.
    pub cluster: Option<ClusterDriver>,
    /// The command table.
    pub registry: &'static Registry,
    /// The key hasher of all shards.
    pub hasher: KeyHasher,
    /// The random number generator for replication IDs.
    pub random: Xoshiro256PlusPlus,
    /// Wakes the bus core.
    pub waker: Waker,
    /// The AOF writer thread.
    pub aof_writer: LogWriter,
    /// Resolves host names for MIGRATE.
    pub resolver: Resolver,
    /// Serves the status page and metrics.
    pub http: HttpServer,
    /// The node's TLS identity.
    pub identity: Identity,
    /// Changes the number of data cores.
    pub resizer: CoreResizer,
}

/// The result of a command handler. On `Ok` the handler has replied or will reply; on `Err` the caller sends the error.
type Handled = Result<(), Error>;

/// The event handler of the bus core. It owns the subsystems that run on that core.
pub struct Controller {
    broadcasts: cluster::Broadcasts,
    config: Config,
    users: Arc<Users>,
    cluster: Option<ClusterDriver>,
    registry: &'static Registry,
    hasher: KeyHasher,
    waker: Waker,
    replication: Replication,
    revealed: discovery::Revealed,
    role: Role,
    waits: Waits,
    spool: Option<Spool>,
    windows: InFlightWindows,
    full_sync: FullSync,
    rollbacks: rollback::Rollbacks,
    connections: Connections,
    rdb: RdbState,
    aof: AofState,
    loading: LoadState,
    resolver: Resolver,
    http: HttpServer,
    sentinel: sentinel::SentinelPort,
    migrations: SlotMigrations,
    identity: Identity,
    tls_reloader: tls_reload::TlsReloader,
    listeners: Listeners,
    /// Which data core owns which slots.
    owners: OwnerMap,
    cores: FanOut<Then>,
    resizer: CoreResizer,
    pause: WritePause,
    /// When the current CLIENT PAUSE expires, in monotonic ms. The primary's replication stream is not applied until then.
    stream_paused_until: Option<u64>,
    chunks: ChunkQueue,
    snapshot: rdb::monitor::SnapshotMonitor,
    confirmer: Confirmer,
    shutdown: Shutdown,
    log_drain: LogDrain,
    title: Title,
    oom_score: oom_score::OomScore,
    memory: memory::ProcessMemory,
    apply_errors: apply_errors::ApplyErrors,
    watchdog: watchdog::Watchdog,
    is_over: bool,
}

impl Controller {
    /// Creates the controller. Loading starts with the first tick.
    pub fn new(
        config: Config,
        users: Arc<Users>,
        resources: Resources,
        listeners: Listeners,
        owners: OwnerMap,
        log_drain: LogDrain,
        title: Title,
    ) -> Self {
        let (cores, router) = (owners.cores().count(), windows::router(resources.registry, owners.clone()));
        let log = resources.aof_writer.log();
        Controller {
            broadcasts: Default::default(),
            replication: replication::create(&config, router, log.clone(), resources.registry, resources.random),
            // With `appendonly`, always start a load, because that also creates a missing AOF. Also start one if the RDB file is
            // inaccessible, so that the loader reports the error.
            loading: LoadState::new(
                config.flag(key!("appendonly")) || snapshot_path(&config).try_exists().unwrap_or(true),
            ),
            config,
            users,
            cluster: resources.cluster,
            registry: resources.registry,
            hasher: resources.hasher,
            waker: resources.waker,
            revealed: Default::default(),
            role: Role::default(),
            waits: Waits::default(),
            spool: None,
            windows: InFlightWindows::default(),
            full_sync: FullSync::default(),
            rollbacks: Default::default(),
            connections: Connections::default(),
            rdb: RdbState::new(),
            aof: AofState::new(resources.aof_writer, log),
            resolver: resources.resolver,
            http: resources.http,
            sentinel: Default::default(),
            migrations: SlotMigrations::default(),
            identity: resources.identity,
            tls_reloader: Default::default(),
            listeners,
            cores: FanOut::new(cores),
            owners,
            resizer: resources.resizer,
            pause: WritePause::default(),
            stream_paused_until: None,
            chunks: ChunkQueue::default(),
            snapshot: Default::default(),
            confirmer: Confirmer::default(),
            shutdown: Shutdown::default(),
            log_drain,
            title,
            oom_score: oom_score::OomScore::default(),
            memory: memory::ProcessMemory::new(resources.heap),
            apply_errors: apply_errors::ApplyErrors::default(),
            watchdog: Default::default(),
            is_over: false,
        }
    }

    fn execute(&mut self, requester: Requester, command: Box<BusCommand>, outgoing: &mut Outgoing) -> Handled {
        self.replication.set_time(now().mono_ms);
        let name = command.args.first().map(|name| name.to_ascii_lowercase()).unwrap_or_default();
        match name.as_slice() {
            b"acl" => match acl::execute(&borrowed(&command.args), &self.users, &mut self.config)? {
                (Some(users), reply) => {
                    self.set_users(users, Some(command.client), Then::Reply(requester, reply.into()), outgoing)
                }
                (None, reply) => requester.reply(reply, outgoing),
            },
            b"config" => self.config(requester, &command, outgoing)?,
            // A data core forwards only SET DEFAULT_DIALECT.
            b"ft.config" => {
                let mut command = command;
                command.args[2] = b"search-default-dialect".to_vec();
                self.config(requester, &command, outgoing)?;
            }
            b"cluster" => {
                let call = ClusterCall { requester, keys: command.keys.unwrap_or(0), command };
                match key_count_query(&call.command) {
                    Some(query) => self.cores.ask_all(&Query::Store(query), Then::Cluster(call), outgoing),
                    None => self.cluster_command(call, outgoing),
                }
            }
            b"save" | b"bgsave" => self.save(requester, &command, outgoing)?,
            b"info" => requester.answer(self.report_for_info(&borrowed(&command.args[1..])), outgoing),
            b"lastsave" => requester.reply(format!(":{}\r\n", self.rdb.facts().last), outgoing),
            b"bgrewriteaof" => self.rewrite_command(requester, &command, outgoing),
            b"debug" => self.debug(requester, &command.args[1..], outgoing)?,
            b"replicaof" | b"slaveof" => match parse_replicaof(&command.args, &self.config, &self.replication)? {
                Some(primary) => self.set_primary(primary, Some(requester), outgoing),
                None => requester.reply("+OK Already connected to specified master\r\n", outgoing),
            },
            b"psync" => return Err(Error::NotAnInteger),
            b"role" => requester.reply_with(command.proto, outgoing, |reply| self.replication.role(reply)),
            b"failover" if self.config.group_name().is_some() => {
                self.switch_primary(requester, &command.args, outgoing)?
            }
            b"failover" => {
                let result = failover::execute(&command.args, self.cluster.is_some(), &mut self.replication);
                self.run_replication(outgoing);
                requester.finish(result, outgoing);
            }
            // Normally, the wait starts once the commit log has ordered the client's writes. They have all been submitted: this
            // command runs after their replies, and a core submits before it sends any message. Inside a transaction (`keys` is
            // set) that could deadlock, because the log may be waiting for work on the shards that the transaction has locked. In
            // that case, start as soon as the data cores have processed all earlier messages.
            b"wait" | b"waitaof" => match self.waits.begin(requester, &command, self.aof.is_off())? {
                then if command.keys.is_some() => self.cores.ask_all(&Query::Barrier, then, outgoing),
                then => self.cores.await_sequencer(self.replication.log().position(), then),
            },
            b"shutdown" => self.shutdown(requester, &command, outgoing)?,
            _ => return Err(Error::new("ERR unknown command")),
        }
        Ok(())
    }

    fn handle_query(&mut self, requester: Requester, query: Query, outgoing: &mut Outgoing) {
        match query {
            Query::Command(command) => {
                self.execute(requester, command, outgoing).unwrap_or_else(|error| requester.fail(error, outgoing))
            }
            Query::Ping => requester.answer(Answer::Done, outgoing),
            Query::Stats(StatsQuery::Report { .. }) => requester.answer(self.report(), outgoing),
            Query::Barrier => self.cores.ask_all(&query, Then::Reply(requester, Vec::new()), outgoing),
            Query::Pause(pause) => {
                self.pause_stream(pause.map(|pause| pause.until), outgoing);
                requester.answer(Answer::Done, outgoing);
            }
            Query::Drain => {
                self.cores.drain_stream(Then::StreamDrained(requester));
                self.advance_client_pause(outgoing);
            }
            Query::ClientList(filter) => requester.answer(Answer::Clients(self.connections.lines(&filter)), outgoing),
            Query::ClientKill(filter) => {
                requester.answer(Answer::Counts(self.kill_clients(&filter, outgoing)), outgoing)
            }
            Query::Stats(StatsQuery::ResetStats) => {
                self.replication.counters = Default::default();
                self.rollbacks.reset_stats();
                self.resizer.reset_stats();
                self.migrations.reset_stats();
                requester.answer(Answer::Done, outgoing);
            }
            Query::Sleep(time) => {
                // Hold the replication streams, so that the rest of a transaction with DEBUG SLEEP runs before any input that
                // arrives during the sleep, as in single-threaded Redis.
                outgoing.streams.push(StreamCommand::HoldAll(true));
                self.cores.ask_all(&query, Then::Slept(requester), outgoing);
                outgoing.sleep = Some(time);
            }
            _ => debug_assert_eq!(requester.id, QueryId::UNANSWERED, "a request would never be answered"),
        }
    }

    /// Panics if the states of the subsystems are inconsistent. Debug builds call this on every tick.
    fn check_invariants(&self) {
        assert_eq!(self.cores.count(), self.owners.cores().count());
        assert_eq!(self.pause.is_held_by(Holder::Reload), self.loading.is_reloading());
        assert!(self.shutdown.is_active() || !self.pause.is_held_by(Holder::Shutdown));
        assert!(self.loading.phase() == Phase::Idle || !self.loading.is_running());
        self.cores.check_invariants();
        self.replication.check_invariants();
        self.migrations.check_invariants();
    }
}

impl ControlPlane for Controller {
    fn message(&mut self, from: ThreadId, message: Message, outgoing: &mut Outgoing) {
        self.route(from, message, outgoing);
    }

    fn tick(&mut self, loads: &[(LinkId, usize)], outgoing: &mut Outgoing) {
        self.follow_renamed_dir();
        self.publish_shared_settings();
        self.invalidate_replies();
        self.dispatch_chunks(outgoing);
        self.tick_loading(outgoing);
        self.tick_rdb(outgoing);
        let now_ms = now().mono_ms;
        self.tls_reloader.tick(&self.config, &self.identity, now_ms);
        coreslot_cores::affinity::restore(now_ms);
        self.advance_client_pause(outgoing);
        self.tick_replication(outgoing);
        self.poll_sequencer(outgoing);
        self.tick_rollbacks(outgoing);
        self.tick_aof(outgoing);
        self.tick_cluster(loads, outgoing);
        self.tick_migrations(outgoing);
        self.process_signal(outgoing);
        self.advance_shutdown(outgoing);
        self.resizer.rebalance(&self.owners, self.config.balances_cores() && self.may_halt(), now().mono_ms);
        self.halt_if_due(outgoing);
        self.sample_buffers();
        self.resizer.recorder().note_lag(self.replication.lag_bytes());
        self.watchdog.tick(&self.active_holds(), &self.config);
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
    }

    fn links_share(&mut self, bytes: usize) {
        self.memory.record_shared_link_bytes(bytes as u64);
    }

    fn alarm_at(&self) -> Option<u64> {
        self.cluster().and_then(|cluster| cluster.wake_at()).into_iter().chain(self.resizer.next_at()).min()
    }

    fn alarm(&mut self, outgoing: &mut Outgoing) {
        self.with_cluster(outgoing, |cluster| cluster.wake(now()));
        self.halt_if_due(outgoing);
    }

    fn woken(&mut self, outgoing: &mut Outgoing) {
        self.with_replication(outgoing, Replication::poll_log);
        self.take_exported(outgoing);
        self.poll_sequencer(outgoing);
        self.poll_spool(outgoing);
        // A full sync must not replace the data that the final save is writing.
        if !self.shutdown.is_saving() {
            self.poll_full_sync(outgoing);
        }
        while let Some(result) = self.rdb.poll(outgoing) {
            self.end_save(result, outgoing);
            self.offer_snapshot(outgoing);
        }
        self.poll_load(outgoing);
        self.annotate_aof();
        self.poll_aof(outgoing);
        self.serve_endpoint(outgoing);
        self.serve_sentinel(outgoing);
        self.migrations.imports.request_pauses(self.cluster.as_ref(), outgoing);
        outgoing.messages.extend(std::iter::from_fn(|| self.resolver.next_answer()));
        self.run_cluster_actions(outgoing);
    }

    fn before_sending(&mut self, outgoing: &mut Outgoing) {
        if self.applies_backpressure() != self.migrations.imports.is_throttled() {
            self.throttle_streams(outgoing);
        }
        self.answer_confirmations(outgoing);
        self.replication.log().wake_bus_at(self.cores.awaited_position());
        self.resizer.note_sent(outgoing);
        self.check_revealed();
        self.publish_group();
        self.log_drain.drain();
    }

    fn streams_flushed(&mut self, outgoing: &mut Outgoing) {
        self.report_lagging_replicas(outgoing);
    }

    fn awaits_applies(&self) -> bool {
        self.replication.has_queued_frames() || self.migrations.has_imports()
    }

    fn stream_opened(&mut self, link: StreamId, outgoing: &mut Outgoing) {
        match self.migrations.owner_of(link) {
            Some(LinkOwner::Export(export)) => export.establish(auth_command(&self.config), outgoing),
            Some(LinkOwner::Request(request)) => request.send(auth_command(&self.config), outgoing),
            _ => self.with_replication(outgoing, |replication| replication.opened(link)),
        }
    }

    fn stream_received(&mut self, link: StreamId, bytes: Bytes, outgoing: &mut Outgoing) {
        match self.migrations.owner_of(link) {
            Some(LinkOwner::Export(export)) => {
                export.receive(&bytes);
                self.poll_export(link, outgoing);
            }
            Some(LinkOwner::Import(import)) => {
                debug_assert!(bytes.is_empty(), "import data must arrive as frames");
                import.receive(None);
            }
            Some(LinkOwner::Request(request)) => {
                if let Err(reason) = request.receive(&bytes, outgoing) {
                    self.stream_ended(link, &reason, outgoing);
                }
            }
            None => self.with_replication(outgoing, |replication| replication.received(link, bytes)),
        }
    }

    fn stream_frame(&mut self, link: StreamId, frame: QueuedFrame, outgoing: &mut Outgoing) {
        let Some(LinkOwner::Import(import)) = self.migrations.owner_of(link) else {
            return self.with_replication(outgoing, |replication| replication.frame_received(link, frame));
        };
        import.receive(Some(frame));
        self.advance_imports(outgoing);
    }

    fn stream_sent(&mut self, link: StreamId, count: usize, outgoing: &mut Outgoing) {
        let Some(LinkOwner::Export(_)) = self.migrations.owner_of(link) else {
            return self.with_replication(outgoing, |replication| replication.sent(link, count));
        };
        self.with_export(outgoing, |export, _, outgoing| export.on_sent(count, outgoing));
        self.advance_exports(outgoing);
    }

    fn stream_spooled(&mut self, link: StreamId, bytes: usize, outgoing: &mut Outgoing) {
        match self.migrations.owner_of(link) {
            Some(LinkOwner::Export(export)) => export.set_spooled(bytes),
            _ => self.replication.set_spooled(link, bytes),
        }
        self.stream_sent(link, 0, outgoing);
    }

    fn stream_ended(&mut self, link: StreamId, reason: &str, outgoing: &mut Outgoing) {
        match self.migrations.owner_of(link) {
            Some(LinkOwner::Export(_)) => self.with_export(outgoing, |export, _, _| export.on_disconnect(reason)),
            Some(LinkOwner::Import(import)) => {
                import.take_link();
                let number = import.number();
                self.fail_imports(&[number], &format!("the connection to the source was lost: {reason}"), outgoing);
            }
            Some(LinkOwner::Request(_)) => {
                let failed = Outcome::Failed(reason);
                self.migrations.end_requests(|request| request.link() == link, failed, &self.config, outgoing);
            }
            None => {
                self.connections.remove(link);
                self.with_replication(outgoing, |replication| replication.closed(link, reason));
            }
        }
    }

    fn opened(&mut self, link: LinkId, ip: &str, local: &str, outgoing: &mut Outgoing) {
        self.with_cluster(outgoing, |cluster| {
            let actions = cluster.opened(link, ip, now());
            cluster.local_address(link, local);
            actions
        });
    }

    fn closed(&mut self, link: LinkId, end: LinkEnd, outgoing: &mut Outgoing) {
        self.with_cluster(outgoing, |cluster| cluster.closed(link, end, now()));
    }

    fn overfull(&mut self, link: LinkId, outgoing: &mut Outgoing) {
        self.with_cluster(outgoing, |cluster| {
            cluster.link_over_buffer_limit();
            cluster.closed(link, LinkEnd::Lost, now())
        });
    }

    fn received(&mut self, link: LinkId, packet: Packet, ip: &str, outgoing: &mut Outgoing) {
        let is_diverged = self.replication.divergence_cause().is_some();
        if matches!(packet.body, Body::StepDown) && is_diverged {
            return;
        }
        let mut note = None;
        self.with_cluster(outgoing, |cluster| {
            let actions = cluster.received(link, packet, ip, now());
            note = cluster.take_note();
            actions
        });
        if let Some((from, note)) = note {
            let task = coreslot_plane::catalogue::note_task(from, note);
            outgoing.messages.push((ThreadId(0), Message::Ask(QueryId::UNANSWERED, Query::Run(task))));
        }
    }

    fn malformed(&mut self, kind: Option<MessageKind>, ip: &str, error: codec::Malformed) {
        log::debug!("Dropped a cluster bus packet from {ip}: {error}");
        if let Some(driver) = &mut self.cluster {
            driver.cluster.malformed(kind);
        }
    }

    fn signalled(&mut self, signal: Signal, outgoing: &mut Outgoing) {
        match signal {
            Signal::Reload => self.reload_files(outgoing),
            signal => self.on_signal(signal, outgoing),
        }
    }

    fn is_portable(&self) -> bool {
        true
    }

    fn bus_secret(&self) -> Option<Vec<u8>> {
        self.config.bus_secret()
    }

    fn is_over(&self) -> bool {
        self.is_over
    }
}

/// Returns the current wall-clock and monotonic time.
pub fn now() -> Now {
    Now { unix_ms: clock::unix_us() / 1000, mono_ms: clock::monotonic_ns() / 1_000_000 }
}

fn seconds() -> u64 {
    now().unix_ms / 1000
}

/// Returns monotonic seconds, for timers that must not be extended when the wall clock is set back.
fn monotonic_seconds() -> u64 {
    now().mono_ms / 1000
}

fn parse_number<N: std::str::FromStr>(arg: &[u8]) -> Result<N, Error> {
    std::str::from_utf8(arg).ok().and_then(|text| text.parse().ok()).ok_or(Error::NotAnInteger)
}

/// Returns a generic error reply.
fn refusal(reason: impl std::fmt::Display) -> Error {
    Error::new(format!("ERR {reason}"))
}

fn cluster_disabled() -> Error {
    Error::new("ERR This instance has cluster support disabled")
}

/// Returns the query that counts keys for a CLUSTER command. Returns `None` if the command needs no count, or runs in a
/// transaction that has already supplied one.
fn key_count_query(command: &BusCommand) -> Option<StoreQuery> {
    let args = borrowed(&command.args);
    match command.keys.is_none().then(|| KeyCount::of(&args))? {
        KeyCount::Nothing => None,
        KeyCount::Keys => Some(StoreQuery::Size),
        KeyCount::KeysInSlot(slot) => Some(StoreQuery::SlotSize(slot)),
    }
}

/// Raises a fatal signal, whose handler logs it and terminates the process.
pub(crate) fn crash(signal: i32) -> ! {
    let _ = signal_hook::low_level::raise(signal);
    std::process::abort()
}

#[cfg(test)]
mod tests;
