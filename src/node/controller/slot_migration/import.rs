//! The target's side of a move.
//!
//! What comes is executed like a primary's stream, in windows, by the cores that own the slots; they log it for this node's
//! replicas and disk as they log everything. Invariant: while an import is in the list, its slots are hidden on every core and
//! named in the file of imports; it leaves the list when its slots are this node's, or nothing of them is here.

use super::{ACK_EVERY, FOR_SLOTS, Job, read_ranges, say, seconds};
use crate::base::ids::Db;
use crate::base::limits;
use crate::cluster::failover::successors::awaits_successors;
use crate::cluster::handover::LEASE_MS;
use crate::contract::topology::NodeId;
use crate::cores::bus::driver::Outgoing;
use crate::cores::bus::replica_links::StreamCommand;
use crate::data::plane::message::query::{Query, StoreQuery};
use crate::data::plane::message::replication::ReplicaHandoff;
use crate::data::plane::registry::Registry;
use crate::data::plane::request::Run;
use crate::data::rdb::shown;
use crate::node::controller::replication::refuse;
use crate::node::controller::replication::windows::spread;
use crate::node::controller::{ClusterDriver, Controller, Then, now};
use crate::replication::LinkId;
use crate::replication::stream_splitter::{self, StreamSplitter, Target, Window};
use crate::resp::Error;
use crate::slot::Slot;
use crate::slot::owner::OwnerMap;
use crate::slot::set::SlotSet;
use crate::tls::Session;
use std::sync::Arc;

/// How far it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// What was decided before it came is being done.
    Arriving,
    /// What is here of the slots is deleted: there should be nothing.
    Preparing,
    WaitingForAck,
    ReceivingSnapshot,
    /// It is here; replicas and the disk are to have it, too.
    Levelling,
    /// The disk gets ready for the claim, so that the pause is short.
    PreparingClaim,
    WaitingForPaused,
    /// The cores let the keys be seen.
    Revealing,
    Requested,
    /// They are taken as soon as this node's replicas know its epoch.
    Granted,
    /// This node ended while they came, and has loaded what was there by then.
    Interrupted,
    /// It has come to nothing: what came is deleted.
    CleaningUp,
}

/// Something that all data cores have done for an import.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ImportStep {
    /// What was decided before it came is done.
    Begun,
    /// What came is in the log.
    Logged,
    /// The keys can be seen.
    Revealed,
}

/// Slots on their way here.
pub(crate) struct Import {
    pub(super) job: Job,
    number: u64,
    stage: Stage,
    link: Option<LinkId>,
    splitter: StreamSplitter,
    /// A window that waits until all before it is done.
    next: Option<Window>,
    /// Windows that the cores execute, and how many cores have not answered.
    under_way: Vec<(u64, usize)>,
    /// Whether what came is being deleted.
    is_dropped: bool,
    is_paused: bool,
    /// Whether the last changes have come.
    has_all: bool,
    heard_at: u64,
    said_at: u64,
    /// When the slots were asked for.
    requested_at: u64,
}

impl Import {
    fn enter(&mut self, stage: Stage) {
        self.stage = stage;
        self.job.enter(match stage {
            Stage::Arriving | Stage::Preparing | Stage::WaitingForAck => "waiting-for-ack",
            Stage::ReceivingSnapshot | Stage::Levelling | Stage::PreparingClaim => "receiving-snapshot",
            Stage::WaitingForPaused | Stage::Revealing => "waiting-for-paused",
            Stage::Requested | Stage::Granted => "failover-requested",
            Stage::Interrupted | Stage::CleaningUp => "cleaning-up",
        });
    }

    fn is_revealed(&self) -> bool {
        (Stage::Revealing..=Stage::Granted).contains(&self.stage)
    }

    fn send(&self, bytes: Vec<u8>, outgoing: &mut Outgoing) {
        outgoing.streams.extend(self.link.map(|link| StreamCommand::Send(link, bytes)));
    }
}

/// What ESTABLISH says.
struct Wanted {
    source: NodeId,
    name: String,
    slots: SlotSet,
}

/// `ESTABLISH SOURCE id NAME name SLOTSRANGE first last ...`
fn read_wanted(args: &[&[u8]]) -> Result<Wanted, Error> {
    let [establish, source, id, name, job, ranges, rest @ ..] = args else { return Err(Error::Syntax) };
    let words: [(&[u8], &str); 4] =
        [(establish, "establish"), (source, "source"), (name, "name"), (ranges, "slotsrange")];
    if words.iter().any(|(word, expected)| !word.eq_ignore_ascii_case(expected.as_bytes())) {
        return Err(Error::Syntax);
    }
    let (slots, []) = read_ranges(rest)? else { return Err(Error::Syntax) };
    let source = NodeId::parse(id).ok_or(Error::Syntax)?;
    let name = NodeId::parse(job).ok_or(Error::Syntax)?.to_string();
    Ok(Wanted { source, name, slots })
}

impl Controller {
    fn import(&mut self, number: u64) -> Option<&mut Import> {
        self.slot_migrations.imports.iter_mut().find(|import| import.number == number)
    }

    /// A connection wants to send slots.
    pub(crate) fn import_arrived(&mut self, handoff: ReplicaHandoff, outgoing: &mut Outgoing) {
        let ReplicaHandoff { addr, command, said, fd, tls, .. } = handoff;
        let Some(fd) = fd else { return };
        let session = tls.and_then(|tls| tls.downcast::<Session>().ok());
        let args: Vec<&[u8]> = command.iter().skip(2).map(Vec::as_slice).collect();
        let Wanted { source, name, slots } = match self.check_import(&args) {
            Ok(wanted) => wanted,
            Err(error) => {
                log::warn!("Slots from {addr} are refused: {error}");
                return refuse(fd, session, &error.to_string());
            }
        };
        let link = self.replication_driver.replication.new_link();
        let Some(part) = &mut self.part else { return };
        part.cluster.expect_slots(&slots);
        let target = part.cluster.my_id();
        let mut splitter = StreamSplitter::new(Db(0));
        splitter.push(&said);
        let task = self.slot_migrations.requested(&slots, source);
        let job = Job { task, ..Job::new(name, false, slots, source, target) };
        let number = self.add_import(job, Stage::Arriving, Some(link), splitter);
        outgoing.streams.push(StreamCommand::Adopt(link, fd, true, session));
        // Slots that were lost just now may be among those whose keys are yet to be deleted for that.
        self.act(Vec::new(), Then::Import(number, ImportStep::Begun), outgoing);
    }

    fn prepare_import(&mut self, number: u64, outgoing: &mut Outgoing) {
        if let Err(error) = self.write_imports() {
            return self.fail_import(number, &format!("the file of imports can't be written: {error}"), outgoing);
        }
        let Some(import) = self.import(number) else { return };
        import.stage = Stage::Preparing;
        let slots = import.job.slots.clone();
        self.hide_imports(Then::Nothing, outgoing);
        self.drop_lost_slots(slots.iter(), outgoing);
    }

    pub(super) fn add_import(&mut self, job: Job, stage: Stage, link: Option<LinkId>, splitter: StreamSplitter) -> u64 {
        self.slot_migrations.last += 1;
        let number = self.slot_migrations.last;
        self.slot_migrations.imports.push(Import {
            job,
            number,
            stage,
            link,
            splitter,
            next: None,
            under_way: Vec::new(),
            is_dropped: false,
            is_paused: false,
            has_all: false,
            heard_at: now().mono_ms,
            said_at: 0,
            requested_at: 0,
        });
        number
    }

    fn check_import(&self, args: &[&[u8]]) -> Result<Wanted, Error> {
        let refuse = |reason: &str| Error::new(format!("ERR {reason}"));
        let wanted = read_wanted(args)?;
        let part = self.part.as_ref().ok_or_else(|| refuse("This instance has cluster support disabled"))?;
        part.cluster.may_come_from(&wanted.slots, wanted.source).map_err(refuse)?;
        if self.slot_migrations.has_job(&wanted.slots) {
            return Err(refuse("a slot is being moved already"));
        }
        let has_trouble = self.snapshots_fail() || self.log_fails();
        if self.is_loading() || self.loading.reloads || self.ending.is_some() || has_trouble {
            return Err(refuse("this node is not ready for slots"));
        }
        Ok(wanted)
    }

    /// Has the cores hide the slots that are coming, and show all others.
    pub(super) fn hide_imports(&mut self, then: Then, outgoing: &mut Outgoing) {
        let hidden = |import: &&Import| !import.is_revealed();
        let imports = self.slot_migrations.imports.iter().filter(hidden);
        let slots: SlotSet = imports.flat_map(|import| import.job.slots.iter()).collect();
        let slots = (!slots.is_empty()).then(|| Arc::new(slots));
        self.ask_all(&Query::Store(StoreQuery::HideSlots(slots)), then, outgoing);
    }

    /// Goes on with imports of whose slots nothing is here any more.
    pub(super) fn look_after_imports(&mut self, outgoing: &mut Outgoing) {
        // Clients that were sent here with the slots would hear CLUSTERDOWN.
        let may_begin = !self.part.as_ref().is_some_and(|part| part.cluster.is_joining());
        let is_clean = |import: &&Import| {
            let is_waiting =
                import.stage == Stage::Preparing && may_begin || import.stage == Stage::CleaningUp && import.is_dropped;
            is_waiting && !self.slot_migrations.has_lost(&import.job.slots)
        };
        let clean: Vec<u64> =
            self.slot_migrations.imports.iter().filter(is_clean).map(|import| import.number).collect();
        for number in clean {
            match self.import(number) {
                Some(import) if import.stage == Stage::Preparing => {
                    import.enter(Stage::WaitingForAck);
                    import.send(b"+OK\r\n".to_vec(), outgoing);
                    self.dispatch_import(number, outgoing);
                }
                _ => self.forget_import(number, outgoing),
            }
        }
    }

    /// All data cores have done something for an import; `sum`: how many of them may have lost keys that were hidden.
    pub(crate) fn import_step(&mut self, number: u64, step: ImportStep, sum: u64, outgoing: &mut Outgoing) {
        let Some(import) = self.import(number) else { return };
        match (import.stage, step) {
            (Stage::Arriving, ImportStep::Begun) => self.prepare_import(number, outgoing),
            (Stage::Levelling, ImportStep::Logged) => self.level_replicas(number, outgoing),
            (Stage::Revealing, ImportStep::Revealed) if sum > 0 => {
                self.give_up_imports("all keys of this node were deleted", outgoing);
            }
            (Stage::Revealing, ImportStep::Revealed) => {
                import.requested_at = now().mono_ms;
                import.enter(Stage::Requested);
                import.send(say(&[b"REQUEST-FAILOVER"]), outgoing);
            }
            _ => {}
        }
    }

    /// Bytes came over a connection. Returns whether it is a source's.
    pub(crate) fn import_received(&mut self, link: LinkId, bytes: &[u8], outgoing: &mut Outgoing) -> bool {
        let found = self.slot_migrations.imports.iter_mut().find(|import| import.link == Some(link));
        let Some(import) = found else { return false };
        import.heard_at = now().mono_ms;
        import.splitter.push(bytes);
        let number = import.number;
        self.dispatch_import(number, outgoing);
        true
    }

    /// Hands the cores what can be executed now.
    fn dispatch_import(&mut self, number: u64, outgoing: &mut Outgoing) {
        loop {
            let (registry, owners) = (self.replication_driver.registry, &self.owners);
            let imports = &mut self.slot_migrations.imports;
            let Some(import) = imports.iter_mut().find(|import| import.number == number) else { return };
            let is_open = (Stage::WaitingForAck..Stage::Interrupted).contains(&import.stage);
            if !is_open || import.under_way.len() >= limits::PIECES_UNDER_WAY {
                break;
            }
            let slots = import.job.slots.clone();
            let next = import.next.take().map_or_else(
                || import.splitter.next(|args| target(registry, owners, &slots, args)),
                |window| Ok(Some(window)),
            );
            match next {
                Ok(None) => break,
                Ok(Some(window)) if window.together && !import.under_way.is_empty() => {
                    import.next = Some(window);
                    break;
                }
                Ok(Some(window)) if window.together => self.source_said(number, &window, outgoing),
                Ok(Some(window)) => self.execute_import(number, window, outgoing),
                Err(error) => {
                    return self.fail_import(number, &format!("the source talks nonsense: {error}"), outgoing);
                }
            }
        }
        self.limit_import(number, outgoing);
    }

    /// Stops reading while whole commands wait: in the socket they cost no copy.
    fn limit_import(&mut self, number: u64, outgoing: &mut Outgoing) {
        let Some(import) = self.import(number) else { return };
        let is_full = !import.splitter.is_exhausted() && import.splitter.waiting() > stream_splitter::WINDOW_BYTES;
        if std::mem::replace(&mut import.is_paused, is_full) != is_full {
            outgoing.streams.extend(import.link.map(|link| StreamCommand::Pause(link, is_full)));
        }
    }

    fn execute_import(&mut self, number: u64, window: Window, outgoing: &mut Outgoing) {
        self.slot_migrations.last += 1;
        let name = self.slot_migrations.last | FOR_SLOTS;
        let messages = spread(name, window, self.cores);
        if let Some(import) = self.import(number).filter(|_| !messages.is_empty()) {
            import.under_way.push((name, messages.len()));
            outgoing.messages.extend(messages);
        }
    }

    /// A core has executed its part of a window.
    pub(crate) fn import_applied(&mut self, window: u64, outgoing: &mut Outgoing) {
        let has = |import: &Import| import.under_way.iter().position(|(name, _)| *name == window);
        let mut found = self.slot_migrations.imports.iter_mut().filter_map(|import| Some((has(import)?, import)));
        let Some((place, import)) = found.next() else { return };
        import.under_way[place].1 -= 1;
        if import.under_way[place].1 > 0 {
            return;
        }
        import.under_way.remove(place);
        let number = import.number;
        if import.stage == Stage::CleaningUp {
            self.clean_up_import(number, outgoing);
        } else {
            self.dispatch_import(number, outgoing);
        }
    }

    /// A core could not execute a command of this window.
    pub(crate) fn import_refused(&mut self, window: u64, name: &str, error: &Error, outgoing: &mut Outgoing) {
        let has = |import: &&Import| import.under_way.iter().any(|(name, _)| *name == window);
        if let Some(number) = self.slot_migrations.imports.iter().find(has).map(|import| import.number) {
            let reason = match error {
                Error::OutOfMemory => "the target is out of memory: raise its maxmemory".to_owned(),
                Error::NoSuchDatabase => "the target has too few databases: raise its cluster-databases".to_owned(),
                _ => format!("the command '{name}' can't be executed: {error}"),
            };
            self.fail_import(number, &reason, outgoing);
        }
    }

    /// Something that is not for the cores: all that came before is done.
    fn source_said(&mut self, number: u64, window: &Window, outgoing: &mut Outgoing) {
        let words: Vec<&[u8]> = window.spans.iter().map(|span| span.of(&window.stream)).collect();
        let Some(import) = self.import(number) else { return };
        let word = match words.as_slice() {
            [cluster, syncslots, word] if is_syncslots(&[cluster, syncslots]) => word.to_ascii_uppercase(),
            _ => {
                let name = shown(words.first().copied().unwrap_or_default());
                let reason = format!("the command '{name}' is unsupported or uses keys outside the migrating slots");
                return self.fail_import(number, &reason, outgoing);
            }
        };
        match (import.stage, word.as_slice()) {
            (stage, b"ACK") => {
                import.job.acked = seconds();
                if stage == Stage::WaitingForAck {
                    import.enter(Stage::ReceivingSnapshot);
                }
            }
            (Stage::ReceivingSnapshot, b"SNAPSHOT-EOF") => {
                import.enter(Stage::Levelling);
                self.after_log(Then::Import(number, ImportStep::Logged), outgoing);
            }
            (Stage::WaitingForPaused, b"PAUSED") => self.source_paused(number, outgoing),
            (Stage::Requested, b"FAILOVER-GRANTED") => self.take_slots(number, outgoing),
            _ => self.fail_import(number, "the source talks out of turn", outgoing),
        }
    }

    /// Goes on when all has come. What the source has confirmed under an `ack-policy` must be as safe here as it was there.
    fn source_paused(&mut self, number: u64, outgoing: &mut Outgoing) {
        let source = self.import(number).map(|import| import.job.source);
        let is_strict = self.part.as_ref().zip(source).is_some_and(|(part, source)| part.cluster.is_strict(source));
        let Some(import) = self.import(number) else { return };
        (import.stage, import.has_all) = (Stage::Levelling, true);
        match is_strict {
            true => self.after_log(Then::Import(number, ImportStep::Logged), outgoing),
            false => self.import_is_level(number, outgoing),
        }
    }

    /// What came is as safe as can be: the source may stop writes when it likes, or grant the slots if it has.
    pub(super) fn import_is_level(&mut self, number: u64, outgoing: &mut Outgoing) {
        if let Some(import) = self.import(number).filter(|import| import.stage == Stage::Levelling) {
            if import.has_all {
                import.enter(Stage::Revealing);
                return self.hide_imports(Then::Import(number, ImportStep::Revealed), outgoing);
            }
            import.enter(Stage::PreparingClaim);
            self.part.iter_mut().for_each(ClusterDriver::prepare_save);
        }
    }

    /// Has the sources stop writes for whose slots the disk is ready.
    pub(crate) fn request_pauses(&mut self, outgoing: &mut Outgoing) {
        let ready = self.slot_migrations.imports.iter_mut().filter(|import| import.stage == Stage::PreparingClaim);
        for import in ready.filter(|_| !self.part.as_ref().is_some_and(ClusterDriver::prepares_save)) {
            import.enter(Stage::WaitingForPaused);
            import.send(say(&[b"REQUEST-PAUSE"]), outgoing);
        }
    }

    /// The source has granted the slots: they are this node's from now on.
    fn take_slots(&mut self, number: u64, outgoing: &mut Outgoing) {
        let (Some(part), now) = (&mut self.part, now()) else { return };
        let imports = &mut self.slot_migrations.imports;
        let Some(place) = imports.iter().position(|import| import.number == number) else { return };
        let import = &mut imports[place];
        import.stage = Stage::Granted;
        if now.mono_ms > import.requested_at + LEASE_MS {
            return self.fail_import(number, "the grant came too late", outgoing);
        }
        let actions = match part.cluster.take(&import.job.slots, import.job.source, now) {
            Ok(actions) => actions,
            Err(error) if awaits_successors(&error) && now.mono_ms < import.requested_at + LEASE_MS / 2 => return,
            Err(error) => return self.fail_import(number, &error.to_string(), outgoing),
        };
        let import = imports.remove(place);
        self.slot_migrations.arrived.push_back(import.job);
        // The link is closed afterwards: that takes a while, and the source's clients wait.
        self.act(actions, Then::Arrived(import.link), outgoing);
    }

    /// Tries again to take the slots that were granted.
    pub(crate) fn take_granted_slots(&mut self, outgoing: &mut Outgoing) {
        let granted = self.slot_migrations.imports.iter().filter(|import| import.stage == Stage::Granted);
        for number in granted.map(|import| import.number).collect::<Vec<_>>() {
            self.take_slots(number, outgoing);
        }
    }

    /// The slots of the first import that has arrived are served.
    pub(crate) fn slots_arrived(&mut self) {
        if let Some(job) = self.slot_migrations.arrived.pop_front() {
            self.remember_migration(job, "success", "");
        }
        self.imports_changed();
    }

    /// The connection to a source has ended. Returns whether it was one.
    pub(crate) fn import_ended(&mut self, link: LinkId, reason: &str, outgoing: &mut Outgoing) -> bool {
        let found = self.slot_migrations.imports.iter_mut().find(|import| import.link == Some(link));
        let Some(import) = found else { return false };
        import.link = None;
        let number = import.number;
        self.fail_import(number, &format!("the connection to the source was lost: {reason}"), outgoing);
        true
    }

    /// Gives an import up, and deletes what came of it.
    fn fail_import(&mut self, number: u64, reason: &str, outgoing: &mut Outgoing) {
        let Some(import) = self.import(number).filter(|import| import.stage != Stage::CleaningUp) else { return };
        let (link, stage) = (import.link.take(), import.stage);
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

    /// Begins to delete when the cores have nothing of it to execute any more.
    fn clean_up_import(&mut self, number: u64, outgoing: &mut Outgoing) {
        if let Some(import) = self.import(number).filter(|import| import.under_way.is_empty()) {
            import.is_dropped = true;
            let slots = import.job.slots.clone();
            self.drop_lost_slots(slots.iter(), outgoing);
            self.look_after_imports(outgoing);
        }
    }

    /// Nothing of a failed import is here any more.
    fn forget_import(&mut self, number: u64, outgoing: &mut Outgoing) {
        let imports = &mut self.slot_migrations.imports;
        let Some(place) = imports.iter().position(|import| import.number == number) else { return };
        let import = imports.remove(place);
        let message = import.job.message.clone();
        self.remember_migration(import.job, "failed", &message);
        // The file goes when the deletion has had time to get into the append-only log.
        self.slot_migrations.is_file_old = true;
        self.hide_imports(Then::Nothing, outgoing);
    }

    /// Gives up the import of this name.
    pub(super) fn cancel_import(&mut self, name: &str, outgoing: &mut Outgoing) {
        let found = self.slot_migrations.imports.iter().find(|import| import.job.name == name);
        if let Some(number) = found.map(|import| import.number) {
            self.fail_import(number, "cancelled by an operator", outgoing);
        }
    }

    /// Gives up all imports.
    pub(crate) fn give_up_imports(&mut self, reason: &str, outgoing: &mut Outgoing) {
        let numbers: Vec<u64> = self.slot_migrations.imports.iter().map(|import| import.number).collect();
        numbers.into_iter().for_each(|number| self.fail_import(number, reason, outgoing));
    }

    /// Ends what takes too long, and shows sources that this node is there.
    pub(super) fn tick_imports(&mut self, outgoing: &mut Outgoing) {
        let (now, timeout) = (now().mono_ms, self.config.number::<u64>("repl-timeout") * 1000);
        outgoing.streams.extend(self.slot_migrations.rejections.expire(now));
        let is_primary = self.part.as_ref().is_some_and(|part| !part.cluster.is_replica());
        if !is_primary {
            self.give_up_imports("this node is a replica now", outgoing);
        }
        if std::mem::take(&mut self.slot_migrations.is_file_old) {
            self.imports_changed();
        }
        self.look_after_imports(outgoing);
        let mut late = Vec::new();
        let is_loading = self.is_loading();
        for import in &mut self.slot_migrations.imports {
            if import.stage >= Stage::Interrupted {
                if import.stage == Stage::Interrupted && !is_loading {
                    late.push(import.number);
                }
                continue;
            }
            let lease_is_over = import.stage == Stage::Requested && now > import.requested_at + LEASE_MS;
            if lease_is_over || now > import.heard_at + timeout && !import.is_paused {
                late.push(import.number);
            } else if import.stage > Stage::WaitingForAck && now >= import.said_at + ACK_EVERY {
                import.said_at = now;
                import.send(say(&[b"ACK"]), outgoing);
            }
        }
        late.into_iter().for_each(|number| self.fail_import(number, "the source does not answer in time", outgoing));
    }
}

fn is_syncslots(words: &[&[u8]]) -> bool {
    matches!(words, [cluster, syncslots, ..] if cluster.eq_ignore_ascii_case(b"CLUSTER") && syncslots.eq_ignore_ascii_case(b"SYNCSLOTS"))
}

/// Returns who executes a command of a source. What is not of its slots, and what it says to the bus core, stands alone.
fn target(registry: &Registry, owners: &OwnerMap, slots: &SlotSet, args: &[&[u8]]) -> Target {
    let Some(command) = registry.find_logged(args) else { return Target::Several };
    if !matches!(command.run, Run::Keyed(_))
        || !command.spec.arity_fits(args.len())
        || command.spec.reaches_any_key(args)
    {
        return Target::Several;
    }
    if command.single_key > 0 {
        let slot = Slot::of_key(args[usize::from(command.single_key)]);
        return if slots.has(slot) { Target::Core(owners.of(slot)) } else { Target::Several };
    }
    let mut keys = command.spec.key_indexes(args).into_iter().map(|position| Slot::of_key(args[position]));
    match keys.next() {
        Some(slot) if slots.has(slot) && keys.all(|other| other == slot) => Target::Core(owners.of(slot)),
        _ => Target::Several,
    }
}
