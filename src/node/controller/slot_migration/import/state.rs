//! The state machine of one *import*, the target's side of a slot migration. The imported keys are hidden from clients until all
//! have arrived. The source then *grants* the slots, and this node *claims* them: it persists and announces its ownership.

use super::ImportEvent;
use crate::controller::slot_migration::{HEARTBEAT_MS, Job, Outcome, syncslots};
use crate::controller::{FanOut, InFlightWindows, Then, seconds};
use coreslot_base::silence::Silence;
use coreslot_base::simulation::Threshold;
use coreslot_cluster::migration::handover::LEASE_MS;
use coreslot_cluster::migration::replica_sync::awaits_replica_sync;
use coreslot_cluster::now::Now;
use coreslot_cluster::{Action, Cluster};
use coreslot_cores::bus::driver::Outgoing;
use coreslot_cores::bus::replica_links::StreamCommand;
use coreslot_plane::registry::Registry;
use coreslot_plane::request::Run;
use coreslot_replication::LinkId;
use coreslot_replication::apply_queue::{ApplyQueue, QueuedFrame};
use coreslot_replication::router::{Router, Target, Window};
use coreslot_slot::Slot;
use coreslot_slot::owner::OwnerMap;
use coreslot_slot::set::SlotSet;
use coreslot_storage::rdb::shown;
use std::sync::Arc;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// Waiting for the cluster actions that were queued before this import, because they may delete keys in its slots.
    Arriving,
    /// Deleting leftover keys of the slots.
    Preparing,
    WaitingForAck,
    ReceivingSnapshot,
    /// Waiting for the imported data to reach this node's replicas and disk.
    Syncing,
    /// Preallocating the next nodes.conf, so that the claim can be saved quickly. Writes on the source will be paused during that
    /// save.
    PreparingClaim,
    WaitingForPaused,
    /// Making the keys visible.
    Revealing,
    /// REQUEST-FAILOVER has been sent. Waiting for the source to grant the slots.
    Requested,
    /// The source has granted the slots. The claim waits until this node's replicas have learned this node's epoch.
    Granted,
    /// Partial data was loaded after a restart.
    Interrupted,
    /// Deleting the keys after a failure.
    CleaningUp,
}

pub(crate) struct Import {
    pub job: Job,
    number: u64,
    stage: Stage,
    link: Option<LinkId>,
    queue: ApplyQueue,
    router: Option<Arc<Router>>,
    in_flight: InFlightWindows,
    /// Whether the deletion after a failure has started.
    deletion_started: bool,
    is_cancelled: bool,
    /// Whether backpressure has stopped reading from the source.
    is_paused: bool,
    /// Whether the source has paused writes and sent its last changes.
    has_all_changes: bool,
    silence: Silence,
    /// Whether the import needs a replica that is not even syncing, and for how long that has been so.
    lacks_replicas: bool,
    replica_silence: Silence,
    heartbeat_at: u64,
    requested_at: u64,
}

impl Import {
    /// Creates an import. `source` is `None` for one that was interrupted by a restart.
    pub fn new(job: Job, number: u64, source: Option<(LinkId, Arc<Router>)>) -> Import {
        let (link, router) = source.unzip();
        Import {
            job,
            number,
            stage: if link.is_some() { Stage::Arriving } else { Stage::Interrupted },
            link,
            queue: ApplyQueue::default(),
            router,
            in_flight: InFlightWindows::default(),
            deletion_started: false,
            is_cancelled: false,
            is_paused: false,
            has_all_changes: false,
            silence: Silence::default(),
            lacks_replicas: false,
            replica_silence: Silence::default(),
            heartbeat_at: 0,
            requested_at: 0,
        }
    }

    /// Changes the stage, and the state that CLUSTER GETSLOTMIGRATIONS reports.
    pub fn enter(&mut self, stage: Stage) {
        self.stage = stage;
        self.job.enter(match stage {
            Stage::Arriving | Stage::Preparing | Stage::WaitingForAck => "waiting-for-ack",
            Stage::ReceivingSnapshot | Stage::Syncing | Stage::PreparingClaim => "receiving-snapshot",
            Stage::WaitingForPaused | Stage::Revealing => "waiting-for-paused",
            Stage::Requested | Stage::Granted => "failover-requested",
            Stage::Interrupted | Stage::CleaningUp => "cleaning-up",
        });
    }

    pub fn is_revealed(&self) -> bool {
        (Stage::Revealing..=Stage::Granted).contains(&self.stage)
    }

    pub fn send(&self, bytes: Vec<u8>, outgoing: &mut Outgoing) {
        outgoing.streams.extend(self.link.map(|link| StreamCommand::Send(link, bytes.into())));
    }

    /// Returns the number of bytes received but not yet dispatched to the data cores.
    pub fn waiting(&self) -> usize {
        self.queue.waiting()
    }

    pub fn number(&self) -> u64 {
        self.number
    }

    pub fn stage(&self) -> Stage {
        self.stage
    }

    pub fn link(&self) -> Option<LinkId> {
        self.link
    }

    pub fn windows(&mut self) -> &mut InFlightWindows {
        &mut self.in_flight
    }

    /// Queues a frame. `None` means that a partial frame arrived, which only resets the timeout.
    pub fn receive(&mut self, frame: Option<QueuedFrame>) {
        self.silence.reset();
        frame.into_iter().for_each(|frame| self.queue.push(frame));
    }

    /// Returns the slots to empty before the import starts.
    pub fn prepare(&mut self) -> Vec<Slot> {
        self.stage = Stage::Preparing;
        self.job.slots.iter().collect()
    }

    pub fn set_lacks_replicas(&mut self, lacks_replicas: bool) {
        self.lacks_replicas = lacks_replicas;
    }

    pub fn mark_cancelled(&mut self) {
        self.is_cancelled = true;
    }

    /// Returns the outcome of an aborted import.
    pub fn outcome(&self) -> Outcome<'_> {
        debug_assert_eq!(self.stage, Stage::CleaningUp);
        if self.is_cancelled { Outcome::Cancelled(&self.job.message) } else { Outcome::Failed(&self.job.message) }
    }

    pub fn take_link(&mut self) -> Option<LinkId> {
        self.link.take()
    }

    /// Returns the slots to empty if the import has failed and none of its commands are in flight. Returns `Some` at most once.
    pub fn clean_up(&mut self) -> Option<Vec<Slot>> {
        let is_due = self.stage == Stage::CleaningUp && !self.deletion_started && self.in_flight.count() == 0;
        self.deletion_started |= is_due;
        is_due.then(|| self.job.slots.iter().collect())
    }

    /// Returns whether the import can proceed as soon as its slots are empty.
    pub fn awaits_deletion(&self, cluster: &Cluster) -> bool {
        // Do not start an import while this node is still joining the cluster: clients redirected to it would get CLUSTERDOWN.
        self.stage == Stage::Preparing && !cluster.is_joining() || self.deletion_started
    }

    /// Returns the next *window* (a run of consecutive commands) that can execute. A *control message* (CLUSTER SYNCSLOTS) waits
    /// until all earlier windows are done.
    pub fn next_window(
        &mut self,
        is_throttled: bool,
        cores: &mut FanOut<Then>,
        outgoing: &mut Outgoing,
    ) -> Result<Option<Window>, String> {
        let is_open = (Stage::WaitingForAck..Stage::Interrupted).contains(&self.stage);
        let Some(router) = self.router.as_ref().filter(|_| is_open) else { return Ok(None) };
        self.queue.take_tasks(router).for_each(|task| cores.route(task, outgoing));
        let in_flight = self.in_flight.count();
        let has_room = !is_throttled && in_flight < Threshold::PiecesUnderWay.get();
        let next = self.queue.pop_if(router, |window| if window.together { in_flight == 0 } else { has_room });
        next.map_err(|error| format!("protocol error from the source: {error}"))
    }

    /// Stops reading while enough is queued to keep the data cores busy.
    pub fn apply_backpressure(&mut self, outgoing: &mut Outgoing) {
        let is_full = self.queue.waiting() > Threshold::LinkInput.get() / 2;
        if std::mem::replace(&mut self.is_paused, is_full) != is_full {
            outgoing.streams.extend(self.link.map(|link| StreamCommand::Pause(link, is_full)));
        }
    }

    /// Handles a CLUSTER SYNCSLOTS message, after all earlier commands have been applied.
    pub fn on_control(&mut self, args: &[&[u8]]) -> Result<Option<ImportEvent>, String> {
        if args.len() != 3 || !args[0].eq_ignore_ascii_case(b"CLUSTER") || !args[1].eq_ignore_ascii_case(b"SYNCSLOTS") {
            let name = shown(args.first().copied().unwrap_or_default());
            return Err(format!("the command '{name}' is unsupported or uses keys outside the migrating slots"));
        }
        match (self.stage, args[2].to_ascii_uppercase().as_slice()) {
            (stage, b"ACK") => {
                self.job.acked = seconds();
                if stage == Stage::WaitingForAck {
                    self.enter(Stage::ReceivingSnapshot);
                }
                Ok(None)
            }
            (Stage::ReceivingSnapshot, b"SNAPSHOT-EOF") => {
                self.enter(Stage::Syncing);
                Ok(Some(ImportEvent::Sync(self.number)))
            }
            (Stage::WaitingForPaused, b"PAUSED") => {
                (self.stage, self.has_all_changes) = (Stage::Syncing, true);
                Ok(Some(ImportEvent::Sync(self.number)))
            }
            (Stage::Requested, b"FAILOVER-GRANTED") => Ok(Some(ImportEvent::Granted(self.number))),
            _ => Err("unexpected message from the source".into()),
        }
    }

    /// Advances once the replicas and the disk have the imported data. Returns the new stage.
    pub fn on_durable(&mut self) -> Option<Stage> {
        let next = if self.has_all_changes { Stage::Revealing } else { Stage::PreparingClaim };
        (self.stage == Stage::Syncing).then(|| self.enter(next)).map(|()| next)
    }

    pub fn request_failover(&mut self, now: u64, outgoing: &mut Outgoing) {
        self.requested_at = now;
        self.enter(Stage::Requested);
        self.send(syncslots(&[b"REQUEST-FAILOVER"]), outgoing);
    }

    /// Claims the granted slots, and returns the cluster actions to perform. Returns `None` if this node's replicas have not
    /// confirmed its epoch yet, in which case the caller retries later.
    pub fn claim(&mut self, cluster: &mut Cluster, now: Now) -> Result<Option<Vec<Action>>, String> {
        self.stage = Stage::Granted;
        if now.mono_ms > self.requested_at + LEASE_MS {
            return Err("the grant has expired".into());
        }
        match cluster.take(&self.job.slots, self.job.source, now) {
            Err(error) if awaits_replica_sync(&error) && now.mono_ms < self.requested_at + LEASE_MS / 2 => Ok(None),
            result => result.map(Some).map_err(|error| error.to_string()),
        }
    }

    /// Sends a heartbeat if one is due. Returns a reason if the import must fail.
    pub fn tick(&mut self, now: u64, timeout: u64, is_loading: bool, outgoing: &mut Outgoing) -> Option<&'static str> {
        if self.stage >= Stage::Interrupted {
            return (self.stage == Stage::Interrupted && !is_loading).then_some("interrupted by a restart");
        }
        self.replica_silence.tick(self.stage == Stage::Syncing && self.lacks_replicas, now);
        if self.replica_silence.exceeds(timeout) {
            return Some(
                "the target's replicas are disconnected or lack the AOF that its ack-policy needs, so a failover \
                 would lose the keys: repair or remove them",
            );
        }
        let lease_expired = self.stage == Stage::Requested && now > self.requested_at + LEASE_MS;
        // The source sends nothing until this node has emptied the slots and replied.
        self.silence.tick(self.stage >= Stage::WaitingForAck && !self.is_paused, now);
        let timed_out = lease_expired || self.silence.exceeds(timeout);
        if !timed_out && self.stage > Stage::WaitingForAck && now >= self.heartbeat_at + HEARTBEAT_MS {
            self.heartbeat_at = now;
            self.send(syncslots(&[b"ACK"]), outgoing);
        }
        timed_out.then_some("the source does not answer in time")
    }
}

/// Returns the router for an import of `slots`.
pub fn router(registry: &'static Registry, owners: OwnerMap, slots: Arc<SlotSet>) -> Arc<Router> {
    Arc::new(Router::new(owners.cores().count(), Box::new(move |args| target(registry, &owners, &slots, args))))
}

/// Routes an imported command. Control messages and commands outside `slots` get a window of their own, which goes to
/// `on_control` instead of a data core. There, anything but a control message fails the import.
fn target(registry: &Registry, owners: &OwnerMap, slots: &SlotSet, args: &[&[u8]]) -> Target {
    let Some(command) = registry.find_logged(args) else { return Target::Alone };
    if !matches!(command.run, Run::Keyed(_))
        || !command.spec.arity_fits(args.len())
        || command.spec.reaches_any_key(args)
    {
        return Target::Alone;
    }
    if command.single_key > 0 {
        let slot = Slot::of_key(args[usize::from(command.single_key)]);
        return if slots.has(slot) { Target::Core(owners.of(slot)) } else { Target::Alone };
    }
    let mut keys = command.spec.key_indexes(args).into_iter().map(|position| Slot::of_key(args[position]));
    match keys.next() {
        Some(slot) if slots.has(slot) && keys.all(|other| other == slot) => Target::Core(owners.of(slot)),
        _ => Target::Alone,
    }
}
