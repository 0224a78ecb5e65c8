//! The target of a slot migration.
//!
//! Imported commands run in *windows* (runs of consecutive commands) like a primary's stream, and are logged for this node's
//! replicas and AOF. Invariant: while an import is in `Imports`, its slots are in the imports file, and their keys are hidden
//! from clients on every core until just before this node claims them. The import is removed once this node owns the slots or has
//! deleted their keys.
//!
//! The *imports file*, stored next to nodes.conf, lists the slots that are being imported. Snapshots also list the importing
//! slots that they contain. After a restart the listed slots may be incomplete, so their keys are deleted unless this node owns
//! the slots by then.

pub(super) mod state;

use super::lost::LostSlots;
use super::rejection::Rejections;
use super::{CANCELLED, Job, parse_ranges, syncslots};
use crate::config::{Config, key};
use crate::controller::windows::spread;
use crate::controller::{AofState, ClusterDriver, FOR_SLOTS, FanOut, Then, now};
use crate::folder;
use coreslot_cluster::Cluster;
use coreslot_contract::audit::{self, Event};
use coreslot_contract::topology::NodeId;
use coreslot_cores::bus::driver::Outgoing;
use coreslot_cores::bus::replica_links::StreamCommand;
use coreslot_plane::message::query::{Query, StoreQuery};
use coreslot_replication::LinkId;
use coreslot_replication::router::Router;
use coreslot_resp::Error;
use coreslot_slot::Slot;
use coreslot_slot::set::SlotSet;
use state::{Import, Stage};
use std::path::PathBuf;
use std::sync::Arc;
use std::{fs, io};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ImportStep {
    /// The cluster actions that were queued before the import have completed, so none of them can delete imported keys.
    Begun,
    /// The imported commands have reached this node's replication stream and the AOF's queue.
    Logged,
    /// All cores have made the imported keys visible.
    Revealed,
}

/// What the controller does next for the import with this number.
pub(crate) enum ImportEvent {
    /// Make the imported data durable.
    Sync(u64),
    Granted(u64),
    /// A failed or cancelled import has been cleaned up and removed.
    Aborted(Box<Import>),
}

#[derive(Default)]
pub struct Imports {
    active: Vec<Import>,
    /// The last number given to an import, a window or a barrier.
    last: u64,
    rejections: Rejections,
    /// Whether the imports file lists finished imports.
    is_file_stale: bool,
    /// Whether imported commands are delayed because the AOF writer or a snapshot has fallen behind.
    is_throttled: bool,
    pub lost: LostSlots,
}

/// Parses `ESTABLISH SOURCE id NAME name SLOTSRANGE first last ...`.
pub fn parse_establish(args: &[&[u8]]) -> Result<(NodeId, String, SlotSet), Error> {
    let [establish, source, id, name, job, ranges, rest @ ..] = args else { return Err(Error::Syntax) };
    let tokens: [(&[u8], &str); 4] =
        [(establish, "establish"), (source, "source"), (name, "name"), (ranges, "slotsrange")];
    if tokens.iter().any(|(keyword, expected)| !keyword.eq_ignore_ascii_case(expected.as_bytes())) {
        return Err(Error::Syntax);
    }
    let (slots, []) = parse_ranges(rest)? else { return Err(Error::Syntax) };
    let source = NodeId::parse(id).ok_or(Error::Syntax)?;
    let name = NodeId::parse(job).ok_or(Error::Syntax)?.to_string();
    Ok((source, name, slots))
}

impl Imports {
    pub fn all(&self) -> &[Import] {
        &self.active
    }

    pub fn is_throttled(&self) -> bool {
        self.is_throttled
    }

    pub fn set_throttled(&mut self, is_throttled: bool) {
        self.is_throttled = is_throttled;
    }

    pub fn next_number(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    pub fn add(&mut self, job: Job, source: Option<(LinkId, Arc<Router>)>) -> u64 {
        self.last += 1;
        self.active.push(Import::new(job, self.last, source));
        self.last
    }

    pub fn get(&mut self, number: u64) -> Option<&mut Import> {
        self.active.iter_mut().find(|import| import.number() == number)
    }

    pub fn of_link(&mut self, link: LinkId) -> Option<&mut Import> {
        self.active.iter_mut().find(|import| import.link() == Some(link))
    }

    pub fn of_window(&mut self, window: u64) -> Option<&mut Import> {
        self.active.iter_mut().find_map(|import| import.windows().contains(window).then_some(import))
    }

    pub fn remove(&mut self, number: u64) -> Option<Import> {
        self.active.extract_if(.., |import| import.number() == number).next()
    }

    pub fn numbers(&self, matches: impl Fn(&Import) -> bool) -> Vec<u64> {
        self.active.iter().filter(|import| matches(import)).map(Import::number).collect()
    }

    /// Returns the slots of the matching imports, if there are any.
    pub fn slots(&self, matches: impl Fn(&&Import) -> bool) -> Option<SlotSet> {
        let slots: SlotSet = self.active.iter().filter(matches).flat_map(|import| import.job.slots.iter()).collect();
        (!slots.is_empty()).then_some(slots)
    }

    /// Broadcasts the set of hidden slots.
    fn hide(&self, then: Then, cores: &mut FanOut<Then>, outgoing: &mut Outgoing) {
        let slots = self.slots(|import| !import.is_revealed()).map(Arc::new);
        cores.ask_all(&Query::Store(StoreQuery::HideSlots(slots)), then, outgoing);
    }

    /// Hides and empties the slots of a new import.
    pub fn prepare(&mut self, number: u64, is_replica: bool, cores: &mut FanOut<Then>, outgoing: &mut Outgoing) {
        let Some(slots) = self.get(number).map(Import::prepare) else { return };
        self.hide(Then::Nothing, cores, outgoing);
        self.lost.delete(&slots, is_replica, cores, outgoing);
    }

    /// Advances all imports: starts new ones, dispatches received commands, and cleans up after failures. Stops at the first
    /// event that the controller must handle, and returns it.
    pub fn poll(
        &mut self,
        cluster: &Cluster,
        cores: &mut FanOut<Then>,
        outgoing: &mut Outgoing,
    ) -> Option<ImportEvent> {
        let mut index = 0;
        loop {
            let import = self.active.get_mut(index)?;
            if let Some(slots) = import.clean_up() {
                self.lost.delete(&slots, cluster.is_replica(), cores, outgoing);
            }
            if import.awaits_deletion(cluster) && !self.lost.overlaps(&import.job.slots) {
                if import.stage() == Stage::CleaningUp {
                    let import = self.active.remove(index);
                    // Update the imports file on the next tick, when the deletion has had time to reach the AOF.
                    self.is_file_stale = true;
                    self.hide(Then::Nothing, cores, outgoing);
                    return Some(ImportEvent::Aborted(Box::new(import)));
                }
                import.enter(Stage::WaitingForAck);
                import.send(b"+OK\r\n".to_vec(), outgoing);
            }
            let number = import.number();
            match import.next_window(self.is_throttled, cores, outgoing) {
                Ok(None) => {
                    import.apply_backpressure(outgoing);
                    index += 1;
                }
                Ok(Some(window)) if window.together => {
                    let spans = window.parts.iter().flat_map(|(_, part)| &part.spans);
                    let args: Vec<&[u8]> = spans.map(|span| span.of(&window.frame)).collect();
                    match import.on_control(&args) {
                        Ok(None) => {}
                        Ok(event) => return event,
                        Err(reason) => self.fail(number, &reason, cores, outgoing),
                    }
                }
                Ok(Some(window)) => {
                    self.last += 1;
                    let id = self.last | FOR_SLOTS;
                    let messages = spread(id, window, cluster.is_valkey(import.job.source));
                    import.windows().send(id, messages, false, outgoing);
                }
                Err(reason) => self.fail(number, &reason, cores, outgoing),
            }
        }
    }

    /// Advances an import whose data is durable. Returns whether the caller must preallocate the next nodes.conf, so that this
    /// node's claim to the slots can be saved quickly.
    pub fn on_durable(&mut self, number: u64, cores: &mut FanOut<Then>, outgoing: &mut Outgoing) -> bool {
        let stage = self.get(number).and_then(Import::on_durable);
        if stage == Some(Stage::Revealing) {
            self.get(number).into_iter().for_each(|import| audit::report(|| Event::Imported(&import.job.slots)));
            self.hide(Then::Import(number, ImportStep::Revealed), cores, outgoing);
        }
        stage == Some(Stage::PreparingClaim)
    }

    /// Asks the sources to pause writes, once nodes.conf has been preallocated so that the claim can be saved quickly.
    pub fn request_pauses(&mut self, driver: Option<&ClusterDriver>, outgoing: &mut Outgoing) {
        let ready = self.active.iter_mut().filter(|import| import.stage() == Stage::PreparingClaim);
        for import in ready.filter(|_| !driver.is_some_and(|driver| driver.saver.is_preparing())) {
            import.enter(Stage::WaitingForPaused);
            import.send(syncslots(&[b"REQUEST-PAUSE"]), outgoing);
        }
    }

    /// Fails an import. [`Self::poll`] deletes its keys.
    pub fn fail(&mut self, number: u64, reason: &str, cores: &mut FanOut<Then>, outgoing: &mut Outgoing) {
        let Some(import) = self.get(number).filter(|import| import.stage() != Stage::CleaningUp) else { return };
        let (link, stage, was_revealed) = (import.take_link(), import.stage(), import.is_revealed());
        import.enter(Stage::CleaningUp);
        import.job.message = reason.to_owned();
        log::warn!("Slot migration {}: {reason}", import.job.name);
        match link {
            Some(link) if stage < Stage::Requested => {
                let is_established = stage >= Stage::WaitingForAck;
                outgoing.streams.extend(self.rejections.reject(link, reason, is_established, now().mono_ms));
            }
            // Close the link without sending the reason. The source may have granted the slots by now, so it must learn the
            // outcome from the cluster bus.
            _ => outgoing.streams.extend(link.map(StreamCommand::Close)),
        }
        if was_revealed {
            self.hide(Then::Nothing, cores, outgoing);
        }
    }

    /// Cancels an import, unless it is already being cleaned up. Returns whether it was cancelled.
    pub fn cancel(&mut self, number: u64, cores: &mut FanOut<Then>, outgoing: &mut Outgoing) -> bool {
        let Some(import) = self.get(number).filter(|import| import.stage() != Stage::CleaningUp) else { return false };
        import.mark_cancelled();
        self.fail(number, CANCELLED, cores, outgoing);
        true
    }

    /// Returns the import that a failed command belongs to, and the reason to report.
    pub fn explain_error(&mut self, window: u64, name: &str, error: &Error) -> Option<(u64, String)> {
        let reason = match error {
            Error::OutOfMemory => "the target is out of memory: raise its maxmemory".to_owned(),
            Error::ReadOnly => "the target has become a replica".to_owned(),
            Error::NoSuchDatabase => "the target has too few databases: raise its cluster-databases".to_owned(),
            _ => format!("the command '{name}' can't be executed: {error}"),
        };
        Some((self.of_window(window)?.number(), reason))
    }

    /// Does the periodic work, and returns the imports that must fail, each with the reason.
    pub fn tick(
        &mut self,
        config: &Config,
        aof: &AofState,
        is_loading: bool,
        outgoing: &mut Outgoing,
    ) -> Vec<(u64, &'static str)> {
        let (now, timeout) = (now().mono_ms, config.number::<u64>(key!("repl-timeout")) * 1000);
        outgoing.streams.extend(self.rejections.expire(now));
        if std::mem::take(&mut self.is_file_stale) {
            self.update_file(config, aof);
        }
        let tick = |import: &mut Import| Some((import.number(), import.tick(now, timeout, is_loading, outgoing)?));
        self.active.iter_mut().filter_map(tick).collect()
    }

    pub fn update_file(&self, config: &Config, aof: &AofState) {
        if let Err(error) = self.write_file(config, aof) {
            log::warn!("Writing the imports file failed: {error}");
        }
    }

    pub fn write_file(&self, config: &Config, aof: &AofState) -> io::Result<()> {
        let (path, slots) = (imports_file(config), self.slots(|_| true));
        if config.flag(key!("cluster-enabled")) {
            aof.record_imports(slots.clone());
        }
        let Some(slots) = slots else {
            return fs::remove_file(path)
                .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) });
        };
        let unfinished = path.with_extension("imports.tmp");
        fs::write(&unfinished, slots.to_string())?;
        fs::rename(unfinished, &path)?;
        aof.sync_file_first(path);
        Ok(())
    }

    /// Removes from `populated` (the slots that hold loaded keys) the slots whose import was `interrupted` by a restart, and
    /// schedules the deletion of their keys.
    pub fn recover(
        &mut self,
        populated: &mut Vec<Slot>,
        interrupted: &SlotSet,
        cluster: &Cluster,
        new_name: impl FnOnce() -> String,
        cores: &mut FanOut<Then>,
        outgoing: &mut Outgoing,
    ) {
        if interrupted.is_empty() || cluster.is_replica() {
            return;
        }
        let is_partial = |slot: &mut Slot| interrupted.has(*slot) && cluster.other_owner(*slot).is_some();
        let partial: Vec<Slot> = populated.extract_if(.., is_partial).collect();
        self.is_file_stale = true;
        if let Some(owner) = partial.first().and_then(|slot| cluster.other_owner(*slot)) {
            self.add(Job::new(new_name(), false, partial.into_iter().collect(), owner, cluster.my_id()), None);
            self.hide(Then::Nothing, cores, outgoing);
        }
    }
}

fn imports_file(config: &Config) -> PathBuf {
    config.dir().join(format!("{}.imports", String::from_utf8_lossy(config.text(key!("cluster-config-file")))))
}

/// Returns the slots that the imports file or the loaded snapshot lists as importing.
pub fn interrupted_imports(config: &Config, in_snapshot: Option<&str>) -> Result<SlotSet, String> {
    let path = imports_file(config);
    let file =
        folder::if_exists(fs::read(&path)).map_err(|error| format!("Cannot read {}: {error}", path.display()))?;
    let text = String::from_utf8_lossy(file.as_deref().unwrap_or_default());
    Ok(read_slots(&text).chain(read_slots(in_snapshot.unwrap_or_default())).collect())
}

/// Parses the display format of [`SlotSet`].
fn read_slots(text: &str) -> impl Iterator<Item = Slot> {
    let ranges = text.split(' ').filter_map(|range| {
        let (first, last) = range.split_once('-')?;
        Some(first.parse::<u16>().ok()?..=last.trim_end().parse::<u16>().ok()?)
    });
    ranges.flatten().filter_map(Slot::new)
}
