//! Builds the bus core's part of INFO, and serves requests from the [HTTP endpoint](crate::http).

use super::{Controller, Holder, Then, now, watchdog};
use crate::config::{Config, key};
use crate::http::{Health, Metrics, Scrape, Topology, WorkerRequest};
use coreslot_base::ids::DbContext;
use coreslot_cluster::command::Facts;
use coreslot_cluster::group::GroupRole;
use coreslot_command::acl::{User, Users};
use coreslot_command::spec;
use coreslot_cores::bus::driver::Outgoing;
use coreslot_cores::clock;
use coreslot_plane::commands::info::Sections;
use coreslot_plane::holds::board::ActiveHold;
use coreslot_plane::message::query::{Answer, Query, StatsQuery};
use coreslot_plane::message::stats::{NodeReport, SaveFacts};
use coreslot_plane::message::{Message, ThreadId};
use coreslot_resp::{Proto, Reply};
use std::sync::Arc;

impl Controller {
    pub(super) fn serve_endpoint(&mut self, outgoing: &mut Outgoing) {
        while let Some(request) = self.http.next_request() {
            match request {
                WorkerRequest::Connection(mut new, host) => {
                    new.ends.local &= host.is_trusted(&self.config);
                    outgoing.push((ThreadId(0), Message::Adopt(Box::new(new))));
                }
                WorkerRequest::Metrics(scrape) => self.scrape(scrape, outgoing),
                WorkerRequest::Health(to) => _ = to.send(self.health()),
            }
        }
    }

    pub(super) fn active_holds(&self) -> Vec<ActiveHold> {
        self.resizer.holds().active(self.cores.count(), clock::monotonic_ns())
    }

    fn health(&self) -> Health {
        let stuck = self.active_holds().into_iter().find(|hold| watchdog::is_stuck(hold, &self.config));
        let is_in_shard = match self.cluster().and_then(|cluster| cluster.group(false, now())) {
            // A disruption budget that counted other members could leave the group without a majority.
            Some(group) => group.nodes.iter().any(|node| node.is_myself && node.is_voter),
            None => self.replication.is_replica() || self.cluster().is_none_or(|it| it.is_voting_primary()),
        };
        Health {
            stuck: stuck.map(|hold| watchdog::describe(&hold, true)),
            readiness: self.readiness(),
            leadership: self.leadership(),
            is_in_shard,
            needs_login: !self.users.default_user().is_open(),
        }
    }

    /// Checks whether the node is ready, and returns the reason if not. A replica is ready only if it could take over from its
    /// primary, so that a rolling restart never leaves a primary and all its replicas without data.
    fn readiness(&self) -> Result<(), &'static str> {
        if self.shutdown.is_active() {
            Err("The node is shutting down.")
        } else if self.loading.is_loading() {
            Err("The node is loading its data.")
        } else if self.replication.upstream().is_some_and(|upstream| !upstream.is_up()) {
            Err("The replica is not in sync with its primary: see INFO replication.")
        } else if let Some(group) = self.cluster().and_then(|cluster| cluster.group(false, now())) {
            let has_joined = self.cluster().is_some_and(|it| it.is_replica() || it.group_role() == GroupRole::Primary);
            match group.primary {
                _ if !has_joined => Err("The node has not joined its group yet: see INFO replication."),
                None => Err("The node is not in contact with a majority of its group: see INFO replication."),
                Some(_) => Ok(()),
            }
        } else if self.cluster().is_some_and(|cluster| cluster.is_down()) {
            Err("The cluster is down or not created yet: see CLUSTER INFO.")
        } else {
            Ok(())
        }
    }

    /// Checks whether the node accepts writes as a primary, and returns the reason if not.
    fn leadership(&self) -> Result<(), &'static str> {
        if self.cluster().is_some_and(|cluster| cluster.is_group() && cluster.group_role() == GroupRole::Witness) {
            return Err("The node is a witness.");
        }
        if self.replication.is_replica() || self.is_cluster_replica() {
            return Err("The node is a replica.");
        }
        self.readiness()?;
        if self.cluster().is_some_and(|cluster| !cluster.is_voting_primary()) {
            Err("The node has no slots.")
        } else if self.pause.is_held_by(Holder::Failover) || self.has_unsaved_gain() {
            Err("The node is changing its role.")
        } else if self.disk_error().is_some() {
            Err("The node refuses writes after a disk error: see INFO persistence.")
        } else {
            Ok(())
        }
    }

    pub(super) fn report(&mut self) -> Answer {
        self.report_with(true)
    }

    /// Collects what INFO with these arguments prints.
    pub(super) fn report_for_info(&mut self, args: &[&[u8]]) -> Answer {
        let sections = Sections::parse(args);
        if !sections.has_only(&["replication"]) {
            return self.report_with(sections.has_any(&["memory", "cpu"]));
        }
        let report = NodeReport { replication: self.reveal_replication().to_owned(), ..NodeReport::default() };
        Answer::Replication(Box::new((report, SaveFacts::default())))
    }

    fn report_with(&mut self, has_process: bool) -> Answer {
        self.sample_buffers();
        let log = self.aof.report(!self.is_snapshotting() && !self.loading.is_loading());
        let mut saves = SaveFacts { log, loading: self.loading.facts(), ..self.rdb.facts() };
        // INFO reports the snapshot of a full sync as a background save.
        saves.in_progress |= self.replication.has_snapshot();
        Answer::Replication(Box::new((self.node_report(has_process), saves)))
    }

    pub(crate) fn sample_buffers(&mut self) {
        let stream = self.replication.memory()[0];
        let links = self.memory.link_bytes(self.cluster());
        self.memory.record_buffers(stream + links + self.aof.facts().buffer);
    }

    pub(crate) fn node_report(&self, has_process: bool) -> NodeReport {
        let replication = &self.replication;
        let [stream_bytes, backlog_bytes, replica_bytes] = replication.memory();
        let waiting = replication.waiting_clients() + self.shutdown.clients();
        let (slots_to_move, slots_moved, longest_halt_ns) = self.resizer.stats();
        let holds = self.active_holds();
        NodeReport {
            is_stuck: holds.iter().any(|hold| watchdog::is_stuck(hold, &self.config)),
            holds,
            io_backend: self.resizer.backend().name(),
            slots_to_move,
            slots_moved,
            longest_halt_ns,
            replication: self.replication_info(),
            syncs: replication.counters.all(),
            stream_bytes,
            backlog_bytes,
            replica_bytes,
            link_bytes: self.memory.link_bytes(self.cluster()),
            waiting: waiting as u64,
            unexpected_errors: self.apply_errors.count(),
            ends_in: self.shutdown.remaining_ms(now().mono_ms),
            snapshot_bytes: (self.chunks.bytes()
                + self.rdb.unwritten_bytes()
                + self.replication.unsent_snapshot_bytes()) as u64,
            migrations: self.migrations.stats(),
            migration_bytes: self.migrations.buffered_bytes(),
            certificates: if self.config.uses_tls() { self.identity.certificates() } else { Default::default() },
            ..if has_process { self.memory.report() } else { NodeReport::default() }
        }
    }

    /// Collects the metrics that the user's ACL permissions allow. A user who may not run INFO gets none.
    fn scrape(&mut self, scrape: Scrape, outgoing: &mut Outgoing) {
        let Some(user) = authenticate(&scrape, &self.users, &self.config) else { return };
        let may_run = |args: &[&[u8]]| {
            spec::lookup(args).is_some_and(|spec| user.check(spec, args, DbContext::default()).is_ok())
        };
        if !may_run(&[b"info", b"everything"]) {
            return;
        }
        let mut ask = |subcommand: &str, is_wanted: bool| {
            let (args, mut bytes) = (["cluster", subcommand].map(str::as_bytes), Vec::new());
            if is_wanted && may_run(&args) {
                let mut reply = Reply::new(&mut bytes, Proto::Resp2);
                self.with_cluster(outgoing, |cluster| {
                    cluster.command(&args, now(), Facts::default(), &mut reply).unwrap_or_default()
                });
            }
            bytes
        };
        let cluster = ask("info", true);
        let [nodes, slots] = ["nodes", "slots"].map(|subcommand| ask(subcommand, scrape.with_topology));
        let metrics = Metrics {
            answers: [(ThreadId::BUS, self.report())].into(),
            cluster,
            topology: Box::new(Topology { nodes, slots }),
            recorder: self.resizer.recorder().clone(),
            with_slow_log: may_run(&[b"slowlog", b"get"]),
        };
        self.cores.ask_all(&Query::Stats(StatsQuery::Scrape), Then::Scraped(scrape.to, metrics), outgoing);
    }
}

fn authenticate(scrape: &Scrape, users: &Users, config: &Config) -> Option<Arc<User>> {
    let default = users.default_user();
    let is_local = scrape.is_local && scrape.host.is_trusted(config);
    if !is_local && config.flag(key!("protected-mode")) && default.is_without_password() {
        return None;
    }
    match &scrape.user {
        Some((name, password)) => users.get(name.as_bytes()).filter(|user| user.accepts(password.as_bytes())).cloned(),
        None => default.is_open().then(|| default.clone()),
    }
}
