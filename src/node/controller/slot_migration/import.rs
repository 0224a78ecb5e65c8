//! The target of a slot migration.
//!
//! Imported commands run in windows like a primary's stream, and are logged for this node's replicas and AOF. Invariant:
//! while an import is listed, its slots are in the imports file, and hidden on every core until just before the claim. It is
//! removed once this node owns the slots or has deleted their keys.

pub(super) mod state;

use super::{Job, parse_ranges, seconds, syncslots};
use crate::contract::topology::NodeId;
use crate::cores::bus::driver::Outgoing;
use crate::cores::bus::replica_links::StreamCommand;
use crate::data::plane::message::query::{Query, StoreQuery};
use crate::data::plane::message::replication::ReplicaHandoff;
use crate::data::rdb::shown;
use crate::node::controller::replication::refuse;
use crate::node::controller::replication::windows::spread;
use crate::node::controller::{ClusterDriver, Controller, FOR_SLOTS, SlotMigrations, Then, cluster_disabled, now};
use crate::replication::LinkId;
use crate::replication::stream_splitter::Window;
use crate::resp::Error;
use crate::slot::Slot;
use crate::slot::set::SlotSet;
use crate::tls::Session;
use state::{Import, Stage};
use std::sync::Arc;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ImportStep {
    /// Earlier control plane actions are done.
    Begun,
    /// The imported commands are sequenced.
    Logged,
    /// The keys are visible.
    Revealed,
}

struct Establish {
    source: NodeId,
    name: String,
    slots: SlotSet,
}

/// Parses `ESTABLISH SOURCE id NAME name SLOTSRANGE first last ...`.
fn parse_establish(args: &[&[u8]]) -> Result<Establish, Error> {
    let [establish, source, id, name, job, ranges, rest @ ..] = args else { return Err(Error::Syntax) };
    let tokens: [(&[u8], &str); 4] =
        [(establish, "establish"), (source, "source"), (name, "name"), (ranges, "slotsrange")];
    if tokens.iter().any(|(keyword, expected)| !keyword.eq_ignore_ascii_case(expected.as_bytes())) {
        return Err(Error::Syntax);
    }
    let (slots, []) = parse_ranges(rest)? else { return Err(Error::Syntax) };
    let source = NodeId::parse(id).ok_or(Error::Syntax)?;
    let name = NodeId::parse(job).ok_or(Error::Syntax)?.to_string();
    Ok(Establish { source, name, slots })
}

impl SlotMigrations {
    pub(super) fn add_import(&mut self, job: Job, link: Option<LinkId>, input: &[u8]) -> u64 {
        self.last += 1;
        let mut import = Import::new(job, self.last, link);
        import.receive(input);
        self.imports.push(import);
        self.last
    }

    fn import(&mut self, number: u64) -> Option<&mut Import> {
        self.imports.iter_mut().find(|import| import.number() == number)
    }

    fn remove_import(&mut self, number: u64) -> Option<Import> {
        self.imports.extract_if(.., |import| import.number() == number).next()
    }

    fn import_of_window(&mut self, window: u64) -> Option<&mut Import> {
        self.imports.iter_mut().find_map(|import| import.windows().contains(window).then_some(import))
    }

    /// Returns the numbers of the matching imports.
    pub(super) fn imports_where(&self, matches: impl Fn(&Import) -> bool) -> Vec<u64> {
        self.imports.iter().filter(|import| matches(import)).map(Import::number).collect()
    }
}

impl Controller {
    pub(crate) fn accept_import(&mut self, handoff: ReplicaHandoff, outgoing: &mut Outgoing) {
        let ReplicaHandoff { addr, command, said, fd, tls, .. } = handoff;
        let Some(fd) = fd else { return };
        let session = tls.and_then(|tls| tls.downcast::<Session>().ok());
        let args: Vec<&[u8]> = command.iter().skip(2).map(Vec::as_slice).collect();
        let Establish { source, name, slots } = match self.check_import(&args) {
            Ok(request) => request,
            Err(error) => {
                log::warn!("Rejected a slot import from {addr}: {error}");
                return refuse(fd, session, &error.to_string());
            }
        };
        let link = self.replication.new_link();
        let Some(driver) = &mut self.cluster else { return };
        driver.cluster.expect_slots(&slots);
        let target = driver.cluster.my_id();
        let task = self.slot_migrations.requested(&slots, source);
        let job = Job { task, ..Job::new(name, false, slots, source, target) };
        let number = self.slot_migrations.add_import(job, Some(link), &said);
        outgoing.streams.push(StreamCommand::Adopt(link, fd, true, session));
        // Queued actions may still delete these slots, if this node has just lost them.
        self.queue_actions(Vec::new(), Then::Import(number, ImportStep::Begun), outgoing);
    }

    fn prepare_import(&mut self, number: u64, outgoing: &mut Outgoing) {
        if let Err(error) = self.write_imports() {
            return self.fail_import(number, &format!("writing the imports file failed: {error}"), outgoing);
        }
        let Some(slots) = self.slot_migrations.import(number).map(Import::prepare) else { return };
        self.hide_imports(Then::Nothing, outgoing);
        self.drop_lost_slots(slots.iter(), outgoing);
    }

    fn check_import(&self, args: &[&[u8]]) -> Result<Establish, Error> {
        let refuse = |reason: &str| Error::new(format!("ERR {reason}"));
        let request = parse_establish(args)?;
        let driver = self.cluster.as_ref().ok_or_else(cluster_disabled)?;
        driver.cluster.may_come_from(&request.slots, request.source).map_err(refuse)?;
        if self.slot_migrations.has_job(&request.slots) {
            return Err(refuse("a slot is being moved already"));
        }
        let has_trouble = self.rdb.blocks_writes(&self.config) || self.aof.error().is_some();
        if self.loading.is_loading() || self.loading.is_reloading() || self.shutdown.is_active() || has_trouble {
            return Err(refuse("this node is not ready to import slots"));
        }
        Ok(request)
    }

    /// Broadcasts the set of hidden slots.
    pub(super) fn hide_imports(&mut self, then: Then, outgoing: &mut Outgoing) {
        let hidden = |import: &&Import| !import.is_revealed();
        let imports = self.slot_migrations.imports.iter().filter(hidden);
        let slots: SlotSet = imports.flat_map(|import| import.job.slots.iter()).collect();
        let slots = (!slots.is_empty()).then(|| Arc::new(slots));
        self.cores.ask_all(&Query::Store(StoreQuery::HideSlots(slots)), then, outgoing);
    }

    /// Advances the imports whose slots have been emptied.
    pub(super) fn advance_imports(&mut self, outgoing: &mut Outgoing) {
        // Clients redirected to a joining node would get CLUSTERDOWN.
        let may_begin = !self.cluster().is_some_and(|cluster| cluster.is_joining());
        let lost = &self.slot_migrations.lost;
        let is_clean = |import: &Import| import.awaits_deletion(may_begin) && !lost.overlaps(&import.job.slots);
        for number in self.slot_migrations.imports_where(is_clean) {
            match self.slot_migrations.import(number) {
                Some(import) if import.stage() == Stage::Preparing => {
                    import.enter(Stage::WaitingForAck);
                    import.send(b"+OK\r\n".to_vec(), outgoing);
                    self.dispatch_import(number, outgoing);
                }
                _ => self.forget_import(number, outgoing),
            }
        }
    }

    /// Advances an import. `sum` counts the cores that may have lost hidden keys.
    pub(crate) fn import_step(&mut self, number: u64, step: ImportStep, sum: u64, outgoing: &mut Outgoing) {
        let Some(import) = self.slot_migrations.import(number) else { return };
        match (import.stage(), step) {
            (Stage::Arriving, ImportStep::Begun) => self.prepare_import(number, outgoing),
            (Stage::Syncing, ImportStep::Logged) => self.sync_import_to_replicas(number, outgoing),
            (Stage::Revealing, ImportStep::Revealed) if sum > 0 => {
                self.fail_imports("all keys of this node were deleted", outgoing);
            }
            (Stage::Revealing, ImportStep::Revealed) => import.request_failover(outgoing),
            _ => {}
        }
    }

    /// Sends the data cores the windows that can run now.
    pub(crate) fn dispatch_import(&mut self, number: u64, outgoing: &mut Outgoing) {
        while let Some(import) = self.slot_migrations.imports.iter_mut().find(|import| import.number() == number) {
            match import.next_window(self.registry, &self.owners) {
                Ok(None) => return import.apply_backpressure(outgoing),
                Ok(Some(window)) if window.together => self.on_control_message(number, &window, outgoing),
                Ok(Some(window)) => {
                    self.slot_migrations.last += 1;
                    let id = self.slot_migrations.last | FOR_SLOTS;
                    import.windows().send(id, spread(id, window, self.cores.count()), outgoing);
                }
                Err(reason) => return self.fail_import(number, &reason, outgoing),
            }
        }
    }

    pub(crate) fn import_applied(&mut self, window: u64, outgoing: &mut Outgoing) {
        let Some(import) = self.slot_migrations.import_of_window(window) else { return };
        if !import.windows().complete(window) {
            return;
        }
        let number = import.number();
        if import.stage() == Stage::CleaningUp {
            self.clean_up_import(number, outgoing);
        } else {
            self.dispatch_import(number, outgoing);
        }
    }

    pub(crate) fn import_refused(&mut self, window: u64, name: &str, error: &Error, outgoing: &mut Outgoing) {
        if let Some(number) = self.slot_migrations.import_of_window(window).map(|import| import.number()) {
            let reason = match error {
                Error::OutOfMemory => "the target is out of memory: raise its maxmemory".to_owned(),
                Error::NoSuchDatabase => "the target has too few databases: raise its cluster-databases".to_owned(),
                _ => format!("the command '{name}' can't be executed: {error}"),
            };
            self.fail_import(number, &reason, outgoing);
        }
    }

    /// Handles a control message. All earlier commands have been applied.
    fn on_control_message(&mut self, number: u64, window: &Window, outgoing: &mut Outgoing) {
        let tokens: Vec<&[u8]> = window.spans.iter().map(|span| span.of(&window.stream)).collect();
        let Some(import) = self.slot_migrations.import(number) else { return };
        let keyword = match tokens.as_slice() {
            [cluster, syncslots, keyword] if is_syncslots(&[cluster, syncslots]) => keyword.to_ascii_uppercase(),
            _ => {
                let name = shown(tokens.first().copied().unwrap_or_default());
                let reason = format!("the command '{name}' is unsupported or uses keys outside the migrating slots");
                return self.fail_import(number, &reason, outgoing);
            }
        };
        match (import.stage(), keyword.as_slice()) {
            (stage, b"ACK") => {
                import.job.acked = seconds();
                if stage == Stage::WaitingForAck {
                    import.enter(Stage::ReceivingSnapshot);
                }
            }
            (Stage::ReceivingSnapshot, b"SNAPSHOT-EOF") => {
                import.enter(Stage::Syncing);
                self.cores.drain(&[], Then::Import(number, ImportStep::Logged), outgoing);
            }
            (Stage::WaitingForPaused, b"PAUSED") => self.source_paused(number, outgoing),
            (Stage::Requested, b"FAILOVER-GRANTED") => self.take_slots(number, outgoing),
            _ => self.fail_import(number, "unexpected message from the source", outgoing),
        }
    }

    /// Handles the end of the changes. Writes confirmed under an `ack-policy` must first be as durable here as on the
    /// source.
    fn source_paused(&mut self, number: u64, outgoing: &mut Outgoing) {
        let Some(import) = self.slot_migrations.import(number) else { return };
        import.on_source_paused();
        match self.cluster.as_ref().is_some_and(|driver| driver.cluster.is_strict(import.job.source)) {
            true => self.cores.drain(&[], Then::Import(number, ImportStep::Logged), outgoing),
            false => self.on_import_durable(number, outgoing),
        }
    }

    pub(crate) fn on_import_durable(&mut self, number: u64, outgoing: &mut Outgoing) {
        match self.slot_migrations.import(number).and_then(Import::on_durable) {
            Some(Stage::Revealing) => self.hide_imports(Then::Import(number, ImportStep::Revealed), outgoing),
            Some(_) => self.cluster.iter_mut().for_each(ClusterDriver::prepare_save),
            None => {}
        }
    }

    /// Asks the sources to pause writes once nodes.conf is ready for a fast save.
    pub(crate) fn request_pauses(&mut self, outgoing: &mut Outgoing) {
        let ready = self.slot_migrations.imports.iter_mut().filter(|import| import.stage() == Stage::PreparingClaim);
        for import in ready.filter(|_| !self.cluster.as_ref().is_some_and(ClusterDriver::prepares_save)) {
            import.enter(Stage::WaitingForPaused);
            import.send(syncslots(&[b"REQUEST-PAUSE"]), outgoing);
        }
    }

    fn take_slots(&mut self, number: u64, outgoing: &mut Outgoing) {
        let (Some(driver), Some(import)) = (&mut self.cluster, self.slot_migrations.import(number)) else { return };
        let actions = match import.claim(&mut driver.cluster, now()) {
            Ok(Some(actions)) => actions,
            Ok(None) => return,
            Err(reason) => return self.fail_import(number, &reason, outgoing),
        };
        let Some(import) = self.slot_migrations.remove_import(number) else { return };
        self.slot_migrations.arrived.push_back(import.job.clone());
        // Close the link afterwards: that is slow, and the source's clients are waiting.
        self.queue_actions(actions, Then::Arrived(import.link()), outgoing);
    }

    pub(crate) fn take_granted_slots(&mut self, outgoing: &mut Outgoing) {
        for number in self.slot_migrations.imports_where(|import| import.stage() == Stage::Granted) {
            self.take_slots(number, outgoing);
        }
    }

    pub(crate) fn complete_import(&mut self) {
        if let Some(job) = self.slot_migrations.arrived.pop_front() {
            self.archive_migration(job, "success", "");
        }
        self.imports_changed();
    }

    /// Deletes the keys of `slots`, in batches.
    pub(crate) fn drop_lost_slots(&mut self, slots: impl IntoIterator<Item = Slot>, outgoing: &mut Outgoing) {
        let limit = self.slot_migrations.lost.add(slots);
        self.delete_slot_batch(limit, outgoing);
    }

    pub(crate) fn lost_slots_dropped(&mut self, outgoing: &mut Outgoing) {
        self.on_deletion_done(outgoing);
        self.slot_migrations.lost.batch_done();
        self.drop_lost_slots([], outgoing);
        self.advance_imports(outgoing);
    }

    /// Sends all queued deletions at once if one of their slots is needed again, so that they precede the next message.
    pub(crate) fn finish_lost_slots(&mut self, is_needed: impl Fn(Slot) -> bool, outgoing: &mut Outgoing) {
        self.delete_slot_batch(self.slot_migrations.lost.has_queued(is_needed).then_some(usize::MAX), outgoing);
    }

    fn delete_slot_batch(&mut self, limit: Option<usize>, outgoing: &mut Outgoing) {
        let is_replica = self.cluster().is_some_and(|cluster| cluster.is_replica());
        if let Some(slots) = limit.and_then(|limit| self.slot_migrations.lost.next_batch(limit, is_replica)) {
            self.full_sync.delete(
                StoreQuery::DropSlots(slots.into()),
                Then::LostSlotsDropped,
                &mut self.cores,
                outgoing,
            );
        }
    }

    pub(crate) fn fail_import(&mut self, number: u64, reason: &str, outgoing: &mut Outgoing) {
        let Some(import) = self.slot_migrations.import(number).filter(|import| import.stage() != Stage::CleaningUp)
        else {
            return;
        };
        let (link, stage) = (import.take_link(), import.stage());
        let was_seen = import.is_revealed();
        import.enter(Stage::CleaningUp);
        import.job.message = reason.to_owned();
        log::warn!("Slot migration {}: {reason}", import.job.name);
        match link {
            Some(link) if stage < Stage::Requested => {
                let rejections = &mut self.slot_migrations.rejections;
                outgoing.streams.extend(rejections.reject(link, reason, stage >= Stage::WaitingForAck, now().mono_ms));
            }
            // The source may have granted the slots by now. It must learn the outcome from the cluster bus.
            _ => outgoing.streams.extend(link.map(StreamCommand::Close)),
        }
        if was_seen {
            self.hide_imports(Then::Nothing, outgoing);
        }
        self.clean_up_import(number, outgoing);
    }

    fn clean_up_import(&mut self, number: u64, outgoing: &mut Outgoing) {
        if let Some(slots) = self.slot_migrations.import(number).and_then(Import::clean_up) {
            self.drop_lost_slots(slots.iter(), outgoing);
            self.advance_imports(outgoing);
        }
    }

    fn forget_import(&mut self, number: u64, outgoing: &mut Outgoing) {
        let Some(import) = self.slot_migrations.remove_import(number) else { return };
        let message = import.job.message.clone();
        self.archive_migration(import.job, "failed", &message);
        // Update the file on the next tick, when the deletion has had time to reach the AOF.
        self.slot_migrations.is_file_stale = true;
        self.hide_imports(Then::Nothing, outgoing);
    }

    pub(crate) fn fail_imports(&mut self, reason: &str, outgoing: &mut Outgoing) {
        let numbers = self.slot_migrations.imports_where(|_| true);
        numbers.into_iter().for_each(|number| self.fail_import(number, reason, outgoing));
    }

    pub(super) fn tick_imports(&mut self, outgoing: &mut Outgoing) {
        let (now, timeout) = (now().mono_ms, self.config.number::<u64>("repl-timeout") * 1000);
        outgoing.streams.extend(self.slot_migrations.rejections.expire(now));
        if self.cluster().is_none_or(|cluster| cluster.is_replica()) {
            self.fail_imports("this node is a replica now", outgoing);
        }
        if std::mem::take(&mut self.slot_migrations.is_file_stale) {
            self.imports_changed();
        }
        self.advance_imports(outgoing);
        let mut late = Vec::new();
        let is_loading = self.loading.is_loading();
        for import in &mut self.slot_migrations.imports {
            late.extend(import.tick(now, timeout, is_loading, outgoing).then_some(import.number()));
        }
        late.into_iter().for_each(|number| self.fail_import(number, "the source does not answer in time", outgoing));
    }
}

fn is_syncslots(tokens: &[&[u8]]) -> bool {
    matches!(tokens, [cluster, syncslots, ..] if cluster.eq_ignore_ascii_case(b"CLUSTER") && syncslots.eq_ignore_ascii_case(b"SYNCSLOTS"))
}
