//! The bus core's controller: keeps the configuration and the control plane, executes CONFIG, CLUSTER and
//! SHUTDOWN, and sees to it that every data core goes by what was decided before the client is told.
//!
//! Owned by the bus core's thread. Files are written here or by a helper of this thread (nodes.conf, redis.conf, the
//! log), never on a data core.
//!
//! - Commands: `config`, `acl`, `failover`, `connections`, `shutdown`.
//! - Other nodes: `cluster`, `slot_migration`, `replication`, `obeying`.
//! - The disk: `rdb`, `aof`, `loading`, `working_dir`.
//! - Work with all data cores: `steps`, `pause`, `parts`, `data_cores`, `write_path`.
//! - The process: `memory`, `oom_score`, `endpoint`.

mod acl;
mod aof;
mod cluster;
mod config;
mod connections;
pub mod data_cores;
mod endpoint;
mod failover;
mod loading;
mod memory;
mod obeying;
mod oom_score;
pub mod parts;
mod pause;
mod rdb;
mod replication;
mod shutdown;
mod slot_migration;
mod steps;
mod working_dir;
mod write_path;

use crate::base::ids::QueryId;
use crate::cluster::command::Query as Wanted;
use crate::cluster::now::Now;
use crate::cluster::stats::MessageKind;
use crate::cluster::wire::{Body, Packet, codec};
use crate::cluster::{LinkEnd, LinkId};
use crate::cores::bus::driver::{ControlPlane, Outgoing, Signal, SocketOf};
use crate::cores::bus::replica_links::StreamCommand;
use crate::cores::clock;
use crate::cores::commit::WritePath;
use crate::data::acl::Users;
use crate::data::plane::message::query::{Answer, BusCommand, DebugAction, Query, Scope, StatsQuery, StoreQuery};
use crate::data::plane::message::stats::SaveFacts;
use crate::data::plane::message::{Message, Notice, ThreadId};
use crate::node::config::Config;
use crate::node::http::HttpServer;

pub use crate::node::controller::aof::{AofState, names as log_names};
pub use crate::node::controller::cluster::ClusterDriver;
use crate::node::controller::rdb::After;

pub use crate::node::controller::rdb::RdbState;
use crate::node::listeners::Listeners;
use crate::node::log::LogDrain;
use crate::node::resolver::Resolver;
use crate::node::title::Title;
use crate::replication::LinkId as StreamId;
use crate::resp::{Error, Reply};
use crate::slot::owner::OwnerMap;
use crate::tls::Identity;

pub use config::link_settings;
use data_cores::DataCores;
pub use loading::LoadState;
use parts::HeldParts;
use pause::Pause;

pub use replication::ReplicationDriver;
use replication::confirming::Confirmer;
use shutdown::{Ending, Signals};
use slot_migration::{FOR_SLOTS, SlotMigrations};
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use steps::{Pending, Then};

/// What the controller has for each of its tasks.
pub struct Parts {
    /// For the control plane, in a cluster.
    pub cluster: Option<ClusterDriver>,
    /// For replication.
    pub replication: ReplicationDriver,
    /// For files of the whole data.
    pub rdb: RdbState,
    /// For the append-only log.
    pub aof: AofState,
    /// For loading from disk.
    pub loading: LoadState,
    /// For the host names of MIGRATE.
    pub resolver: Resolver,
    /// For the status page and metrics.
    pub http: HttpServer,
    /// What the node shows over TLS.
    pub identity: Identity,
    /// For changing the number of data cores.
    pub data_cores: DataCores,
}

/// See the module's header.
pub struct Controller {
    config: Config,
    users: Arc<Users>,
    part: Option<ClusterDriver>,
    replication_driver: ReplicationDriver,
    rdb: RdbState,
    aof: AofState,
    loading: LoadState,
    resolver: Resolver,
    http: HttpServer,
    slot_migrations: SlotMigrations,
    identity: Identity,
    listeners: Listeners,
    /// Which data core owns which slots.
    owners: OwnerMap,
    cores: usize,
    data_cores: DataCores,
    /// Whether writes are held back for a failover or the end.
    pause: Pause,
    client_pause: pause::client::ClientPause,
    held_parts: HeldParts,
    confirmer: Confirmer,
    /// The end that waits for replicas.
    ending: Option<Ending>,
    signals: Signals,
    drain: LogDrain,
    title: Title,
    oom_score: oom_score::OomScore,
    memory: memory::ProcessMemory,
    obeying: obeying::Obeying,
    pending: HashMap<QueryId, Pending>,
    /// What goes on when so many batches have left the sequencer.
    behind_log: VecDeque<(u64, Then)>,
    last: QueryId,
    over: bool,
}

impl Controller {
    /// An controller for a node whose data cores own these slots.
    pub fn new(
        config: Config,
        users: Arc<Users>,
        parts: Parts,
        listeners: Listeners,
        owners: OwnerMap,
        drain: LogDrain,
        title: Title,
    ) -> Self {
        let Parts {
            cluster: part,
            replication: replication_driver,
            rdb,
            aof,
            loading,
            resolver,
            http,
            identity,
            data_cores,
        } = parts;
        Controller {
            config,
            users,
            part,
            replication_driver,
            rdb,
            aof,
            loading,
            resolver,
            http,
            slot_migrations: SlotMigrations::default(),
            identity,
            listeners,
            cores: owners.cores().count(),
            owners,
            data_cores,
            pause: Pause::default(),
            client_pause: pause::client::ClientPause::default(),
            held_parts: HeldParts::default(),
            confirmer: Confirmer::default(),
            ending: None,
            signals: Signals::default(),
            drain,
            title,
            oom_score: oom_score::OomScore::default(),
            memory: memory::ProcessMemory::default(),
            obeying: obeying::Obeying::default(),
            pending: HashMap::new(),
            behind_log: VecDeque::new(),
            last: QueryId::default(),
            over: false,
        }
    }

    fn execute(&mut self, from: ThreadId, number: QueryId, command: Box<BusCommand>, outgoing: &mut Outgoing) {
        let name = command.args.first().map(|name| name.to_ascii_lowercase()).unwrap_or_default();
        match name.as_slice() {
            b"acl" => self.acl(from, number, &command, outgoing),
            b"config" => self.config(from, number, &command, outgoing),
            b"cluster" => {
                let args: Vec<&[u8]> = command.args.iter().map(Vec::as_slice).collect();
                if let Some(keys) = command.keys {
                    return self.cluster_command(from, number, &command, keys, outgoing);
                }
                let query = match Wanted::of(&args) {
                    Wanted::Nothing => return self.cluster_command(from, number, &command, 0, outgoing),
                    Wanted::Keys => Query::Store(StoreQuery::Size(Scope::All)),
                    Wanted::KeysInSlot(slot) => {
                        Query::Store(StoreQuery::SlotKeys { slot: slot.number(), scope: Scope::All, limit: 0 })
                    }
                };
                self.ask_all(&query, Then::Cluster(from, number, command), outgoing);
            }
            b"save" | b"bgsave" | b"lastsave" => self.save_command(from, number, &command, outgoing),
            b"debug" if command.args[1].eq_ignore_ascii_case(b"reload") => {
                self.reload(from, number, &command, outgoing);
            }
            b"debug" if command.args[1].eq_ignore_ascii_case(b"loadaof") => {
                self.load_log_command(from, number, &command, outgoing);
            }
            b"bgrewriteaof" => self.rewrite_command(from, number, &command, outgoing),
            b"debug" => {
                let done = self.debug(&command.args[1..], outgoing);
                answer(from, number, &command, outgoing, |reply| {
                    done?;
                    reply.ok();
                    Ok(())
                });
            }
            b"replicaof" | b"slaveof" => self.replicaof(from, number, &command, outgoing),
            b"psync" => answer(from, number, &command, outgoing, |_| Err(Error::NotAnInteger)),
            b"role" => answer(from, number, &command, outgoing, |reply| {
                self.replication_driver.replication.role(reply);
                Ok(())
            }),
            b"failover" => {
                let done = self.fail_over(&command, outgoing);
                answer(from, number, &command, outgoing, |reply| {
                    done?;
                    reply.ok();
                    Ok(())
                });
            }
            b"wait" => self.wait(from, number, &command, outgoing),
            b"waitaof" => self.wait_for_disks(from, number, &command, outgoing),
            b"shutdown" => self.shutdown(from, number, &command, outgoing),
            _ => answer(from, number, &command, outgoing, |_| Err(Error::new("ERR unknown command"))),
        }
    }

    /// Returns what INFO tells of this node's disk.
    fn save_facts(&self) -> SaveFacts {
        let facts = self.rdb.facts();
        // One for replicas is one that is being made.
        let under_way = facts.under_way || self.replication_driver.replication.has_snapshot();
        let mut log = self.aof.facts();
        // A rewrite that nothing stands against is one that was begun, though the cores have not come to it yet.
        let begins = log.scheduled && !self.snapshot_is_made() && !self.is_loading() && !self.aof.is_held_back();
        (log.placing, log.scheduled) = (log.placing || begins, log.scheduled && !begins);
        SaveFacts { log, loading: self.loading.facts(), under_way, ..facts }
    }

    /// Those DEBUG subcommands that are about what the bus core has.
    fn debug(&mut self, args: &[Vec<u8>], outgoing: &mut Outgoing) -> Result<(), Error> {
        let [name, args @ ..] = args else { return Err(Error::Syntax) };
        match (name.to_ascii_lowercase().as_slice(), args) {
            (b"segfault", []) => Self::crash(libc::SIGSEGV),
            (b"panic", []) => Self::crash(libc::SIGABRT),
            (b"config-rewrite-force-all", []) => self.config.rewrite(true, self.user_lines()),
            (b"change-repl-id", []) => {
                self.replication_driver.replication.change_id();
                Ok(())
            }
            (b"aof-flush-sleep", [time]) => {
                let time = std::str::from_utf8(time).ok().and_then(|time| time.parse().ok());
                self.sleep_before_writes(time.ok_or(Error::NotAnInteger)?);
                Ok(())
            }
            (b"drop-cluster-packet-filter", [kind]) => self.drop_packets(kind),
            (b"clusterlink", [_, direction, node]) => self.kill_links(node, direction, outgoing),
            _ => Err(Error::Syntax),
        }
    }

    fn drop_packets(&mut self, kind: &[u8]) -> Result<(), Error> {
        let number: i64 =
            std::str::from_utf8(kind).ok().and_then(|kind| kind.parse().ok()).ok_or(Error::NotAnInteger)?;
        if let Some(part) = &mut self.part {
            let kind = usize::try_from(number).ok().and_then(|number| MessageKind::ALL.get(number));
            part.cluster.drop_kind(kind.copied());
        }
        Ok(())
    }
}

impl ControlPlane for Controller {
    fn message(&mut self, from: ThreadId, message: Message, outgoing: &mut Outgoing) {
        match message {
            Message::Ask(number, Query::Command(command)) => self.execute(from, number, command, outgoing),
            Message::Ask(number, Query::Stats(StatsQuery::Report { .. })) => {
                outgoing.push((from, Message::Answer(number, self.report())));
            }
            Message::Ask(number, Query::Barrier) => {
                self.ask_all(&Query::Barrier, Then::Reply(from, number, Vec::new()), outgoing);
            }
            Message::Ask(number, Query::Pause(pause)) => {
                self.pause_stream(pause.map(|pause| pause.until), outgoing);
                outgoing.push((from, Message::Answer(number, Answer::Done)));
            }
            Message::Ask(number, Query::Quiet) => self.answer_when_stream_rests(from, number, outgoing),
            Message::Ask(number, Query::ClientList(filter)) => {
                let lines = self.client_lines(&filter);
                outgoing.push((from, Message::Answer(number, Answer::Clients(lines))));
            }
            Message::Ask(number, Query::ClientKill(filter)) => {
                let killed = self.kill_clients(&filter, outgoing);
                outgoing.push((from, Message::Answer(number, Answer::Counts(killed))));
            }
            Message::Ask(number, Query::Stats(StatsQuery::ResetStats)) => {
                self.replication_driver.replication.counters = Default::default();
                (self.data_cores.moved, self.data_cores.longest_halt_ns) = (0, 0);
                outgoing.push((from, Message::Answer(number, Answer::Done)));
            }
            Message::Ask(number, Query::Debug(DebugAction::Sleep(time))) => {
                // In Redis's one thread, what a transaction does after its sleep comes before all that arrived meanwhile.
                outgoing.streams.push(StreamCommand::HoldAll(true));
                self.ask_all(&Query::Debug(DebugAction::Sleep(time)), Then::Slept(from, number), outgoing);
                outgoing.sleep = Some(time);
            }
            Message::Log(batch) => self.with_replication(outgoing, |replication| replication.logged(batch)),
            Message::Tell(Notice::Confirm(ticket, policy)) => self.confirm(from, ticket, policy, outgoing),
            Message::Resolve(number, target) => self.resolver.resolve(from, number, *target),
            Message::Reassign(step) => self.halt_answered(from, step, outgoing),
            Message::Tell(Notice::Load(samples)) => self.data_cores.balancer.add(&samples),
            Message::Applied(batch) => {
                self.applied(&batch, outgoing);
                self.advance_client_pause(outgoing);
            }
            Message::Snapshot(part) => self.part_made(part, outgoing),
            Message::Depart(handoff) => self.arrived(*handoff, outgoing),
            Message::Tell(Notice::FlushedAll) => self.save_flushed(outgoing),
            Message::Tell(Notice::CountAnew(owed)) => self.count_anew(from, owed, outgoing),
            Message::Tell(Notice::WaitNoMore(client)) => self.wait_no_more(client),
            // The log is written before this leaves.
            Message::Tell(Notice::Said(number)) => outgoing.push((from, Message::Tell(Notice::Written(number)))),
            Message::Tell(Notice::WasStopped(number)) => self.was_stopped(from, number, outgoing),
            Message::Tell(Notice::PauseCron(on)) => self.signals.paused = on,
            Message::Tell(Notice::CannotApply(window, name, error)) => {
                self.cannot_apply(window, &name, &error, outgoing)
            }
            Message::Tell(Notice::SkippedWrite(name)) => self.write_skipped(&name),
            Message::Tell(Notice::EndWait(client, error)) => self.end_wait(client, error, outgoing),
            Message::Answer(number, Answer::Stores(old)) => {
                self.replaced(number, old, outgoing);
                self.placed(number, Ok(()), outgoing);
            }
            Message::Answer(number, Answer::Reply(Err(error))) => {
                self.refused(number, &error, outgoing);
                self.placed(number, Err(&error), outgoing);
            }
            Message::Ask(number, Query::Ping) => outgoing.push((from, Message::Answer(number, Answer::Done))),
            Message::Tell(Notice::Broadcast(batch)) => {
                self.with_cluster(outgoing, |cluster| cluster.publish(&batch, now()))
            }
            Message::Answer(number, answer) => self.core_answered(from, number, answer, outgoing),
            _ => {}
        }
    }

    fn tick(&mut self, loads: &[(LinkId, usize)], outgoing: &mut Outgoing) {
        self.follow_renamed_dir();
        self.hand_out_parts(outgoing);
        self.tick_loading(outgoing);
        self.tick_saving(outgoing);
        self.advance_client_pause(outgoing);
        self.tick_replication(outgoing);
        self.go_on_after_log(outgoing);
        self.tick_appending(outgoing);
        self.tick_cluster(loads, outgoing);
        self.tick_slot_migrations(outgoing);
        self.tick_shutdown(outgoing);
        self.tick_cores(outgoing);
        self.note_buffers();
    }

    fn alarm_at(&self) -> Option<u64> {
        self.part.as_ref().and_then(|part| part.cluster.wake_at()).into_iter().chain(self.data_cores.next_at).min()
    }

    fn alarm(&mut self, outgoing: &mut Outgoing) {
        self.with_cluster(outgoing, |cluster| cluster.wake(now()));
        self.halt_if_due(outgoing);
    }

    fn woken(&mut self, outgoing: &mut Outgoing) {
        self.go_on_after_log(outgoing);
        self.look_after_loader(outgoing);
        self.look_after_files(outgoing);
        self.look_after_loading(outgoing);
        self.ask_replicas_and_disk(outgoing);
        self.look_after_log(outgoing);
        self.serve_endpoint(outgoing);
        self.look_after_export(outgoing);
        self.request_pauses(outgoing);
        outgoing.messages.extend(std::iter::from_fn(|| self.resolver.next_answer()));
        self.proceed(outgoing);
    }

    fn before_sending(&mut self, outgoing: &mut Outgoing) {
        self.answer_confirmations(outgoing);
        self.data_cores.note_sent(outgoing);
        self.drain.drain();
    }

    fn delegate(&mut self, socket_of: SocketOf<'_>) -> Option<WritePath> {
        self.detach_write_path(socket_of)
    }

    fn reclaimed(&mut self, path: WritePath, outgoing: &mut Outgoing) {
        self.attach_write_path(path, outgoing);
    }

    fn stream_opened(&mut self, link: StreamId, outgoing: &mut Outgoing) {
        if !self.export_opened(link, outgoing) && !self.request_opened(link, outgoing) {
            self.with_replication(outgoing, |replication| replication.opened(link));
        }
    }

    fn stream_received(&mut self, link: StreamId, bytes: &[u8], outgoing: &mut Outgoing) {
        let is_of_slots = self.export_received(link, bytes, outgoing)
            || self.import_received(link, bytes, outgoing)
            || self.request_answered(link, bytes, outgoing);
        if !is_of_slots {
            self.with_replication(outgoing, |replication| replication.received(link, bytes));
        }
    }

    fn stream_sent(&mut self, link: StreamId, count: usize, outgoing: &mut Outgoing) {
        if !self.export_sent(link, count, outgoing) {
            self.with_replication(outgoing, |replication| replication.sent(link, count));
        }
    }

    fn stream_ended(&mut self, link: StreamId, reason: &str, outgoing: &mut Outgoing) {
        let is_of_slots = self.export_ended(link, reason, outgoing)
            || self.import_ended(link, reason, outgoing)
            || self.request_ended(link, reason, outgoing);
        if !is_of_slots {
            self.stream_lost(link, reason, outgoing);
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
        let is_diverged = self.replication_driver.replication.divergence_cause().is_some();
        if matches!(packet.body, Body::StepDown) && (self.ending.is_some() || is_diverged) {
            return;
        }
        self.with_cluster(outgoing, |cluster| cluster.received(link, packet, ip, now()));
    }

    fn malformed(&mut self, kind: Option<MessageKind>, ip: &str, error: codec::Malformed) {
        log::debug!("A packet from {ip} on the cluster bus is dropped: {error}");
        if let Some(part) = &mut self.part {
            part.cluster.malformed(kind);
        }
    }

    fn signalled(&mut self, signal: Signal, outgoing: &mut Outgoing) {
        match signal {
            Signal::Reload => self.reload_files(outgoing),
            signal => self.hear_signal(signal == Signal::Interrupt, outgoing),
        }
    }

    fn is_over(&self) -> bool {
        self.over
    }
}

/// The time for the control plane.
pub fn now() -> Now {
    Now { unix_ms: clock::unix_us() / 1000, mono_ms: clock::monotonic_ns() / 1_000_000 }
}

/// Returns where a command is answered, when something is done that needs the cores' stores: a transaction that asked for
/// it lets its own go. Every command that waits for such a thing comes through here, or tells so itself as REPLICAOF does.
fn answer_later(from: ThreadId, number: QueryId, outgoing: &mut Outgoing) -> (ThreadId, QueryId) {
    outgoing.push((from, Message::Tell(Notice::LetGo(number))));
    (from, number)
}

/// Answers a command.
fn answer(
    to: ThreadId,
    number: QueryId,
    command: &BusCommand,
    outgoing: &mut Outgoing,
    write: impl FnOnce(&mut Reply<'_>) -> Result<(), Error>,
) {
    let mut bytes = Vec::new();
    let written = write(&mut Reply::new(&mut bytes, command.proto));
    outgoing.push((to, Message::Answer(number, Answer::Reply(written.map(|()| bytes)))));
}
