//! Checks the atomic slot migration protocol of `cluster/migration/handover.rs` under faults. Messages between source and target
//! may be delayed or lost, and either node may crash, pause or be partitioned at any step.

use crate::clients::is_mine;
use crate::net::HostIx;
use crate::world::World;
use coreslot::cluster::Cluster;
use coreslot::cluster::migration::handover::LEASE_MS;
use coreslot::cluster::migration::replica_sync::awaits_replica_sync;
use coreslot::slot::Slot;
use coreslot::slot::set::SlotSet;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The usual maximum delay of a message between source and target.
const MESSAGE_DELAY_MS: u64 = 10;

/// The next step of a handover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The source pauses writes once it has persisted its offer of the slot to the target. The target then has all keys.
    PauseWrites,
    /// The target requests the slot.
    Request,
    /// The source grants the slot.
    Grant,
    /// The target claims the slot.
    Claim,
}

/// An atomic migration in progress.
struct Handover {
    slot: u16,
    source: HostIx,
    target: HostIx,
    /// The incarnation numbers of the source and target when the migration began. A host's number increases when its process
    /// exits.
    incarnations: [u32; 2],
    /// Identifies the action list that persists the source's offer. Pass it to `Driver::has_done` to check whether the offer has
    /// been persisted.
    offer: u64,
    /// The keys copied to the target.
    keys: Arc<BTreeSet<u32>>,
    step: Step,
    next: u64,
    /// When the target requested the slot, according to the target's monotonic clock.
    requested_at: u64,
}

/// All atomic migrations in progress.
#[derive(Default)]
pub struct Handovers {
    in_progress: Vec<Handover>,
    /// The number of slots that targets have claimed.
    pub taken: u64,
}

impl Handovers {
    /// Offers `slot` to a random primary, as if nearly all its keys had already been copied.
    pub fn begin(&mut self, world: &mut World, slot: u16) {
        let [source] = world.owners(slot)[..] else { return };
        let targets = world.primaries();
        let target = world.chance.pick(&targets);
        let is_busy = self.in_progress.iter().any(|other| other.source == source);
        if target == source || is_busy || !world.hosts[source].accepts_writes() {
            return;
        }
        let slots: SlotSet = Slot::new(slot).into_iter().collect();
        let (target_id, now) = (world.hosts[target].id, world.hosts[source].now(world.time));
        let offered = world.hosts[source].cluster.as_mut().map(|cluster| cluster.offer(&slots, target_id, now));
        let Some(Ok(actions)) = offered else { return };
        world.perform(source, actions);
        let offer = world.hosts[source].driver.last();
        let incarnations = [world.hosts[source].incarnation, world.hosts[target].incarnation];
        crate::trace::fault(world.time, format_args!("slot {slot}: {source} to {target} as a whole"));
        let (keys, step, next, requested_at) = (Arc::default(), Step::PauseWrites, world.time, 0);
        self.in_progress.push(Handover { slot, source, target, incarnations, offer, keys, step, next, requested_at });
    }

    /// Executes the steps that are due.
    pub fn advance(&mut self, world: &mut World) {
        let (now, mut taken) = (world.time, 0);
        self.in_progress.retain_mut(|handover| {
            handover.next > now || {
                handover.next = now + 1 + world.message_delay();
                handover.advance(world, &mut taken)
            }
        });
        self.taken += taken;
    }
}

impl Handover {
    /// Executes the next step. Returns whether the handover continues.
    fn advance(&mut self, world: &mut World, taken: &mut u64) -> bool {
        let (source, target) = (self.source, self.target);
        if [world.hosts[source].incarnation, world.hosts[target].incarnation] != self.incarnations {
            return self.abort(world);
        }
        let is_cut = world.net.is_blocked(source, target) || world.net.is_blocked(target, source);
        let actor = if matches!(self.step, Step::PauseWrites | Step::Grant) { source } else { target };
        if is_cut || !world.hosts[actor].is_running() {
            // The message is delivered after the fault ends, unless the connection breaks first.
            return !world.chance.once_in(50) || self.abort(world);
        }
        let slots: SlotSet = Slot::new(self.slot).into_iter().collect();
        let (source_id, target_id) = (world.hosts[source].id, world.hosts[target].id);
        let now = world.hosts[actor].now(world.time);
        crate::trace::set(world.time, actor);
        let Some(cluster) = world.hosts[actor].cluster.as_mut() else { return self.abort(world) };
        match self.step {
            Step::PauseWrites if cluster.check_offer(now).is_err() => !world.chance.once_in(50) || self.abort(world),
            Step::PauseWrites => {
                match world.hosts[source].driver.has_done(self.offer) {
                    None => return true,
                    Some(true) if !world.hosts[source].data.paused => {}
                    Some(_) => return self.abort(world),
                }
                let data = &mut world.hosts[source].data;
                data.paused = true;
                self.keys = data.keys.get(&self.slot).cloned().unwrap_or_default();
                self.step = Step::Request;
                true
            }
            Step::Request => {
                (self.requested_at, self.step) = (now.mono_ms, Step::Grant);
                true
            }
            Step::Grant => {
                let is_granted = cluster.grant(target_id, now).is_ok();
                if !is_granted || !world.hosts[source].data.paused {
                    return self.abort(world);
                }
                self.step = Step::Claim;
                true
            }
            Step::Claim => {
                if now.mono_ms > self.requested_at + LEASE_MS {
                    return false;
                }
                let taken_now = cluster.take(&slots, source_id, now);
                if taken_now.as_ref().is_err_and(awaits_replica_sync) {
                    return true;
                }
                if let Ok(actions) = taken_now {
                    *taken += 1;
                    crate::trace::fault(world.time, format_args!("slot {}: host {target} takes it", self.slot));
                    for key in self.keys.iter() {
                        world.hosts[target].data.add(self.slot, *key);
                    }
                    world.perform(target, actions);
                }
                false
            }
        }
    }

    /// Handles a lost connection. The source resumes writes, unless it has granted the slot and must wait for the outcome. Always
    /// returns false, so that `advance` stops the handover.
    fn abort(&self, world: &mut World) -> bool {
        let host = &mut world.hosts[self.source];
        let hands_over = host.cluster.as_ref().is_some_and(|cluster| cluster.hands_over());
        if host.incarnation == self.incarnations[0] && !hands_over {
            host.data.paused &= self.step == Step::PauseWrites;
            host.cluster.iter_mut().for_each(Cluster::withdraw);
        }
        false
    }
}

impl World {
    fn message_delay(&mut self) -> u64 {
        let longest = if self.chance.once_in(20) { 2 * LEASE_MS } else { MESSAGE_DELAY_MS };
        self.chance.below(longest)
    }

    /// Returns whether any host has paused writes, or owns `slot` but rejects writes to it.
    pub fn is_held(&self, slot: u16) -> bool {
        let holds = |host: &crate::host::Host| {
            let seen = host.topology.as_deref().filter(|seen| is_mine(seen, slot));
            host.data.paused || seen.is_some_and(|seen| Slot::new(slot).is_some_and(|slot| seen.is_held(slot)))
        };
        self.hosts.iter().any(holds)
    }
}
