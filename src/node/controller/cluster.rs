//! The controller's work for the control plane: feeds it links, packets, commands and the time, and does what it decides.
//!
//! What it decides is done strictly in order. A list of actions that has come to [`Action::SaveConfig`] waits until
//! the text is on the disk, and all later lists behind it: no vote and no claim leaves before it would survive a
//! crash. Meanwhile the control plane goes on taking packets. Lists that queue up share the next write. At
//! [`Action::WriteConfig`] it waits only until the system has the text: a disk takes some ten milliseconds, and a slot is
//! moved in half a dozen commands, one after the other.
//!
//! When a write fails, the rest of its list is dropped (a vote does not leave, a command is answered with an error) and
//! the control plane is told, so that it tries again, and refuses commands that would change something until it has
//! succeeded. (redis-server ends when it can't write the file.)

use crate::base::ids::QueryId;
use crate::cluster::command::{Facts, awaits_confirmation};
use crate::cluster::failover::successors::CONFIRMED_WITHIN_MS;
use crate::cluster::gossip::LinkStats;
use crate::cluster::{Action, Cluster, LinkId, Replication};
use crate::contract::publications::Publications;
use crate::cores::bus::driver::Outgoing;
use crate::cores::bus::links::LinkCommand;
use crate::data::plane::message::query::{Answer, BusCommand, Query, Scope, StoreQuery};
use crate::data::plane::message::{Message, Notice, ThreadId};
use crate::data::subscribers::cores_in;
use crate::node::controller::pause::Holder;
use crate::node::controller::{Controller, Then, answer, now};
use crate::node::saver::{Outlives, Saver};
use crate::resp::{Error, Reply};
use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// The control plane with its file.
pub struct ClusterDriver {
    /// The state machine.
    pub cluster: Cluster,
    /// Writes nodes.conf.
    saver: Saver,
    /// What was decided and is not done yet.
    lists: VecDeque<List>,
    last: u64,
    /// What a text has to outlive that is not being written yet, if one is wanted.
    unsaved: Option<Outlives>,
    /// The last list whose text is being written.
    rdb: Option<(u64, Outlives)>,
    /// The last list whose text outlives the process.
    written: u64,
    /// The last list whose text is on the disk.
    saved: u64,
    /// When it was last said that texts can't be written, ms, if they can't.
    complained: Option<u64>,
    /// Commands that wait for other nodes: one of a client at most.
    postponed: Vec<Postponed>,
}

struct Postponed {
    asker: (ThreadId, QueryId),
    command: BusCommand,
    keys: u64,
    until: u64,
}

/// What one call of the control plane decided.
struct List {
    number: u64,
    actions: VecDeque<Action>,
    then: Then,
}

impl ClusterDriver {
    /// A state for `cluster`, whose configuration `saver` writes.
    pub fn new(cluster: Cluster, saver: Saver) -> ClusterDriver {
        let lists = VecDeque::new();
        ClusterDriver {
            cluster,
            saver,
            lists,
            last: 0,
            unsaved: None,
            rdb: None,
            written: 0,
            saved: 0,
            complained: None,
            postponed: Vec::new(),
        }
    }

    /// Gets ready for a save that clients will wait for.
    pub(super) fn prepare_save(&mut self) {
        self.saver.prepare();
    }

    /// Returns whether that is under way.
    pub(super) fn prepares_save(&self) -> bool {
        self.saver.is_preparing()
    }

    /// Has the configuration kept at `path` from now on.
    pub(super) fn move_file(&self, path: PathBuf) {
        self.saver.move_to(path);
    }

    /// Adds a list.
    fn add(&mut self, actions: Vec<Action>, then: Then) {
        self.last += 1;
        let wanted = actions.iter().filter_map(|action| match action {
            Action::SaveConfig => Some(Outlives::Machine),
            Action::WriteConfig => Some(Outlives::Process),
            _ => None,
        });
        self.unsaved = self.unsaved.max(wanted.max());
        self.lists.push_back(List { number: self.last, actions: actions.into(), then });
    }

    /// Takes the result of a write, and has the next one made. Returns the last list whose text could not be written.
    fn save(&mut self) -> Option<u64> {
        let mut failed = None;
        if let Some(result) = self.saver.result() {
            match (result, self.rdb.take()) {
                (Ok(()), Some((through, outlives))) => {
                    self.cluster.saved();
                    if self.complained.take().is_some() {
                        log::info!("The cluster configuration file is written again");
                    }
                    self.written = through;
                    if outlives == Outlives::Machine {
                        self.saved = through;
                    }
                }
                (Err(error), rdb) => {
                    self.complain(&error);
                    failed = rdb.map(|(through, _)| through);
                }
                (Ok(()), None) => {}
            }
        }
        if self.rdb.is_none() {
            self.save_rest();
        }
        failed
    }

    /// Says that a text could not be written, once a minute: it is tried again all the time.
    fn complain(&mut self, error: &io::Error) {
        const MINUTE: u64 = 60_000;
        let now = now().mono_ms;
        if self.complained.is_none_or(|last| now >= last + MINUTE) {
            self.complained = Some(now);
            log::error!("The cluster configuration file can't be written: {error}. It is tried again.");
        }
    }

    /// Has a text written, if one is wanted. It holds what all lists up to now have decided.
    pub(crate) fn save_rest(&mut self) {
        if let Some(outlives) = self.unsaved.take() {
            let text = self.cluster.nodes_conf();
            if outlives == Outlives::Process && self.rdb.is_none() && self.saver.overwrite(&text) {
                self.cluster.saved();
                self.written = self.last;
            } else {
                self.saver.save(text, outlives);
                self.rdb = Some((self.last, outlives));
            }
        }
    }
}

/// What is told to the one whose change met a disk that takes nothing: later ones are refused before they change anything.
const NOT_SAVED: &str =
    "ERR the cluster configuration file can't be written: the change takes effect when it can; see the log";

fn words_of(args: &[Vec<u8>]) -> Vec<&[u8]> {
    args.iter().map(Vec::as_slice).collect()
}

fn report(bytes: u64) -> LinkStats {
    LinkStats { writing: bytes > 0, send_buffer_allocated: bytes, send_buffer_used: bytes }
}

impl Controller {
    /// Feeds the control plane something and does what it decides.
    pub(crate) fn with_cluster(&mut self, outgoing: &mut Outgoing, feed: impl FnOnce(&mut Cluster) -> Vec<Action>) {
        let replication = self.replication();
        if let Some(part) = &mut self.part {
            // In one step, so that the offset that a fenced replica tells is behind all that it has acknowledged as an heir.
            part.cluster.replication(replication);
            let actions = feed(&mut part.cluster);
            self.replication_driver.replication.is_heir = part.cluster.acknowledges_as_heir();
            self.act(actions, Then::Nothing, outgoing);
            self.look_after_start(outgoing);
        }
    }

    /// The control plane's regular work.
    pub(crate) fn tick_cluster(&mut self, loads: &[(LinkId, usize)], outgoing: &mut Outgoing) {
        self.with_cluster(outgoing, |cluster| {
            for (link, bytes) in loads {
                cluster.link_stats(*link, report(*bytes as u64));
            }
            cluster.tick(now())
        });
        self.retry_unconfirmed(outgoing);
        if let Some(time) = self.part.as_mut().and_then(|part| part.cluster.take_level_time()) {
            (0..self.cores as u16)
                .for_each(|core| outgoing.push((ThreadId(core), Message::Tell(Notice::LevelAt(time)))));
        }
    }

    /// DEBUG CLUSTERLINK KILL
    pub(crate) fn kill_links(&mut self, node: &[u8], direction: &[u8], outgoing: &mut Outgoing) -> Result<(), Error> {
        let off = Error::new("ERR Debug option only available for cluster mode enabled setup!");
        let actions = self.part.as_mut().ok_or(off)?.cluster.kill_links(node, direction, now())?;
        self.act(actions, Then::Nothing, outgoing);
        Ok(())
    }

    /// The data's state, for the control plane.
    fn replication(&self) -> Replication {
        let manual_failover = self.part.as_ref().is_some_and(|part| part.cluster.is_in_manual_failover());
        let state = self.replication_driver.state_for_cluster(self.pause.holds(), manual_failover);
        let wanted = self.part.as_ref().and_then(|part| part.cluster.primary_address());
        if wanted.is_none() || wanted == self.copied() { state } else { state.without_link() }
    }

    /// Returns the address of the node that the data replicates.
    fn copied(&self) -> Option<(String, u16)> {
        let upstream = self.replication_driver.replication.upstream();
        upstream.map(|upstream| (upstream.host().to_owned(), upstream.port()))
    }

    /// Has the data replicate the node at this address, or nobody.
    fn replicate(&mut self, primary: Option<(String, u16)>, outgoing: &mut Outgoing) {
        // At its start the node has begun to, before this was saved.
        if primary.is_none() || self.copied() != primary {
            self.copy(primary, None, outgoing);
        }
    }

    /// A whole CLUSTER command; `keys`: how many keys it depends on.
    pub(crate) fn cluster_command(
        &mut self,
        from: ThreadId,
        number: QueryId,
        command: &BusCommand,
        keys: u64,
        outgoing: &mut Outgoing,
    ) {
        if !self.slot_migration_command(from, number, command, outgoing) {
            self.try_cluster_command((from, number), command, keys, now().mono_ms + CONFIRMED_WITHIN_MS, outgoing);
        }
    }

    /// Executes a command, or keeps it `until` some time if it waits for other nodes to confirm something.
    fn try_cluster_command(
        &mut self,
        (from, number): (ThreadId, QueryId),
        command: &BusCommand,
        keys: u64,
        until: u64,
        outgoing: &mut Outgoing,
    ) {
        let followers = command.followers.iter().map(|args| words_of(args));
        let followers = followers.take_while(|args| !self.sets_moving_slot(args));
        let all: Vec<Vec<&[u8]>> = std::iter::once(words_of(&command.args)).chain(followers).collect();
        let may_wait = now().mono_ms < until;
        let reached = command.reached.clone();
        let replication_offset = self.replication().offset;
        let facts = Facts { reached, tls: command.tls, keys, keys_in_slot: keys, replication_offset };
        let Some(part) = &mut self.part else {
            let error = Error::new("ERR This instance has cluster support disabled");
            return answer(from, number, command, outgoing, |_| Err(error));
        };
        let mut bytes = Vec::new();
        let mut reply = Reply::new(&mut bytes, command.proto);
        let done = match &all[..] {
            [args] => part.cluster.command(args, now(), facts, &mut reply),
            all => part.cluster.commands(all, now(), may_wait, &mut reply),
        };
        match done {
            Ok(actions) => self.act(actions, Then::Reply(from, number, bytes), outgoing),
            Err(error) if awaits_confirmation(&error) && may_wait => {
                part.postponed.push(Postponed { asker: (from, number), command: command.clone(), keys, until });
                self.with_cluster(outgoing, |cluster| cluster.wake(now()));
            }
            Err(error) => answer(from, number, command, outgoing, |_| Err(error)),
        }
    }

    /// Tries again what waits for that.
    fn retry_unconfirmed(&mut self, outgoing: &mut Outgoing) {
        let postponed = self.part.as_mut().map(|part| std::mem::take(&mut part.postponed));
        for Postponed { asker, command, keys, until } in postponed.unwrap_or_default() {
            self.try_cluster_command(asker, &command, keys, until, outgoing);
        }
        self.advance_exports(outgoing);
        self.take_granted_slots(outgoing);
    }

    /// Does what the control plane decided, and then what follows, once all data cores know.
    pub(crate) fn act(&mut self, actions: Vec<Action>, then: Then, outgoing: &mut Outgoing) {
        let Some(part) = &mut self.part else { return };
        if actions.is_empty() && matches!(then, Then::Nothing) {
            return;
        }
        part.add(actions, then);
        self.proceed(outgoing);
    }

    /// Goes on with what was decided, as far as it may be done by now.
    pub(crate) fn proceed(&mut self, outgoing: &mut Outgoing) {
        let Some(part) = &mut self.part else { return };
        if let Some(failed) = part.save() {
            self.give_up_list(failed, outgoing);
        }
        while let Some(part) = &mut self.part {
            let Some(list) = part.lists.front_mut() else { return };
            match list.actions.pop_front() {
                Some(Action::SaveConfig) if list.number <= part.saved => {}
                Some(Action::WriteConfig) if list.number <= part.written => {}
                Some(save @ (Action::SaveConfig | Action::WriteConfig)) => return list.actions.push_front(save),
                Some(action) => self.perform(action, outgoing),
                None => {
                    let Some(List { then, .. }) = part.lists.pop_front() else { return };
                    match then {
                        // Behind whatever was sent above: the queues keep their order.
                        Then::Reply(to, number, bytes) => {
                            let then = Then::ReplyAfterChanges(to, number, bytes);
                            self.ask_all_but(Some(to), &Query::Barrier, then, outgoing);
                        }
                        then => self.go_on(then, 0, outgoing),
                    }
                }
            }
        }
    }

    /// The first list is not to be done if it waited for the write that failed.
    fn give_up_list(&mut self, failed: u64, outgoing: &mut Outgoing) {
        let Some(part) = &mut self.part else { return };
        part.cluster.save_failed();
        let waited = part.lists.pop_front_if(|list| list.number <= failed);
        match waited.map(|list| list.then) {
            Some(Then::Reply(to, number, _)) => {
                let error = Error::new(NOT_SAVED);
                outgoing.push((to, Message::Answer(number, Answer::Reply(Err(error)))));
            }
            Some(then) => self.go_on(then, 0, outgoing),
            None => {}
        }
    }

    /// A data core did not run for a while: it waits until it knows whether that has changed anything.
    pub(crate) fn was_stopped(&mut self, core: ThreadId, number: u64, outgoing: &mut Outgoing) {
        let actions = self.part.as_mut().map(|part| part.cluster.was_stopped(now()));
        self.act(actions.unwrap_or_default(), Then::StopNoticed(core, number), outgoing);
    }

    fn perform(&mut self, action: Action, outgoing: &mut Outgoing) {
        match action {
            Action::SaveConfig | Action::WriteConfig => {}
            Action::StopReplication => self.replicate(None, outgoing),
            Action::Replicate { ip, port } => self.replicate(Some((ip, port)), outgoing),
            Action::FlushAll => self.discard_data(outgoing),
            Action::PublishTopology(topology) => {
                let is_needed = |slot| topology.is_mine(slot) || topology.importing_from(slot).is_some();
                self.finish_lost_slots(is_needed, outgoing);
                self.tell_all(&Query::Adopt(None, Some(topology)), outgoing);
            }
            Action::Connect { link, ip, port } => outgoing.push_link(LinkCommand::Connect { link, ip, port }),
            Action::Send(link, packet) => outgoing.push_link(LinkCommand::Send(link, packet)),
            Action::Close(link) => outgoing.push_link(LinkCommand::Close(link)),
            Action::DropSlots(slots) => self.drop_lost_slots(slots, outgoing),
            Action::PauseWrites(until) => self.pause_writes(Holder::Failover, until, outgoing),
            Action::HandedOver(number, moved) => self.handed_over(number, moved, outgoing),
            Action::HandoverIsLate => self.handover_is_late(outgoing),
            Action::Confirmed => self.retry_unconfirmed(outgoing),
            Action::Deliver(batch) => self.deliver(batch, outgoing),
        }
    }

    /// Deletes the keys of a replica that is reset.
    fn discard_data(&mut self, outgoing: &mut Outgoing) {
        // This comes before the reply. The FLUSHALL for the disk needs all stores, which a transaction can't wait for.
        self.empty(&Query::Store(StoreQuery::Flush(Scope::All)), outgoing);
        self.with_replication(outgoing, |replication| replication.discard_data());
    }

    fn deliver(&self, batch: Publications, outgoing: &mut Outgoing) {
        let (batch, subscribers) = (Arc::new(batch), self.data_cores.subscribers());
        let cores = batch.iter().fold(0, |cores, one| cores | subscribers.of(one.channel, one.sharded).cores);
        cores_in(cores).for_each(|core| outgoing.push((core.into(), Message::Tell(Notice::Publish(batch.clone())))));
    }
}
