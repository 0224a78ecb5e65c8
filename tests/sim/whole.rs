//! Slots that move as a whole while things go wrong: what is said between source and target comes late or never, and either
//! can end, stop, or be cut off at any step. What is checked is the rule of `cluster/migration/handover.rs`.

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

/// What one end says is with the other within this time, most often.
const SAID_WITHIN_MS: u64 = 10;

/// Who comes next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The source, whose disk has by now what may be taken, holds its writes: the target has everything.
    Hold,
    /// The target, which has everything, asks for the slot.
    Ask,
    /// The source grants it.
    Grant,
    /// The target takes it.
    Take,
}

/// A slot on its way.
struct Handover {
    slot: u16,
    source: HostIx,
    target: HostIx,
    /// The processes that know of it.
    lives: [u32; 2],
    /// The list of actions with which the source noted it.
    offer: u64,
    /// What the target has.
    keys: Arc<BTreeSet<u32>>,
    step: Step,
    next: u64,
    /// When the target asked, by its clock.
    asked: u64,
}

/// All that are under way.
#[derive(Default)]
pub struct Handovers {
    under_way: Vec<Handover>,
    /// How many slots were taken.
    pub taken: u64,
}

impl Handovers {
    /// A source has sent about all of a slot to another primary.
    pub fn begin(&mut self, world: &mut World, slot: u16) {
        let [source] = world.owners(slot)[..] else { return };
        let targets = world.primaries();
        let target = world.chance.pick(&targets);
        let is_busy = self.under_way.iter().any(|other| other.source == source);
        if target == source || is_busy || !world.hosts[source].takes_writes() {
            return;
        }
        let slots: SlotSet = Slot::new(slot).into_iter().collect();
        let (target_id, now) = (world.hosts[target].id, world.hosts[source].now(world.time));
        let offered = world.hosts[source].cluster.as_mut().map(|cluster| cluster.offer(&slots, target_id, now));
        let Some(Ok(actions)) = offered else { return };
        world.perform(source, actions);
        let offer = world.hosts[source].driver.last();
        let lives = [world.hosts[source].life, world.hosts[target].life];
        crate::trace::fault(world.time, format_args!("slot {slot}: {source} to {target} as a whole"));
        let (keys, step, next, asked) = (Arc::default(), Step::Hold, world.time, 0);
        self.under_way.push(Handover { slot, source, target, lives, offer, keys, step, next, asked });
    }

    /// Takes the steps that are due.
    pub fn go_on(&mut self, world: &mut World) {
        let (now, mut taken) = (world.time, 0);
        self.under_way.retain_mut(|one| {
            one.next > now || {
                one.next = now + 1 + world.delay_of_words();
                one.go_on(world, &mut taken)
            }
        });
        self.taken += taken;
    }
}

impl Handover {
    /// Takes the next step. Returns whether there is another.
    fn go_on(&mut self, world: &mut World, taken: &mut u64) -> bool {
        let (source, target) = (self.source, self.target);
        if [world.hosts[source].life, world.hosts[target].life] != self.lives {
            return self.give_up(world);
        }
        let is_cut = world.net.is_blocked(source, target) || world.net.is_blocked(target, source);
        let actor = if matches!(self.step, Step::Hold | Step::Grant) { source } else { target };
        if is_cut || !world.hosts[actor].is_running() {
            // It comes when that is over, if the connection lasts so long.
            return !world.chance.once_in(50) || self.give_up(world);
        }
        let slots: SlotSet = Slot::new(self.slot).into_iter().collect();
        let (source_id, target_id) = (world.hosts[source].id, world.hosts[target].id);
        let now = world.hosts[actor].now(world.time);
        crate::trace::set(world.time, actor);
        let Some(cluster) = world.hosts[actor].cluster.as_mut() else { return self.give_up(world) };
        match self.step {
            Step::Hold if cluster.check_offer(now).is_err() => !world.chance.once_in(50) || self.give_up(world),
            Step::Hold => {
                match world.hosts[source].driver.has_done(self.offer) {
                    None => return true,
                    Some(true) if !world.hosts[source].data.paused => {}
                    Some(_) => return self.give_up(world),
                }
                let data = &mut world.hosts[source].data;
                data.paused = true;
                self.keys = data.keys.get(&self.slot).cloned().unwrap_or_default();
                self.step = Step::Ask;
                true
            }
            Step::Ask => {
                (self.asked, self.step) = (now.mono_ms, Step::Grant);
                true
            }
            Step::Grant => {
                let is_granted = cluster.grant(target_id, now).is_ok();
                if !is_granted || !world.hosts[source].data.paused {
                    return self.give_up(world);
                }
                self.step = Step::Take;
                true
            }
            Step::Take => {
                if now.mono_ms > self.asked + LEASE_MS {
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

    /// The connection is lost. A source that has granted nothing goes on; another waits for the target's word.
    fn give_up(&self, world: &mut World) -> bool {
        let host = &mut world.hosts[self.source];
        let hands_over = host.cluster.as_ref().is_some_and(|cluster| cluster.hands_over());
        if host.life == self.lives[0] && !hands_over {
            host.data.paused &= self.step == Step::Hold;
            host.cluster.iter_mut().for_each(Cluster::withdraw);
        }
        false
    }
}

impl World {
    fn delay_of_words(&mut self) -> u64 {
        let longest = if self.chance.once_in(20) { 2 * LEASE_MS } else { SAID_WITHIN_MS };
        self.chance.below(longest)
    }

    /// Returns whether somebody takes no writes to a slot of its own.
    pub fn is_held(&self, slot: u16) -> bool {
        let holds = |host: &crate::host::Host| {
            let seen = host.topology.as_deref().filter(|seen| is_mine(seen, slot));
            host.data.paused || seen.is_some_and(|seen| Slot::new(slot).is_some_and(|slot| seen.is_held(slot)))
        };
        self.hosts.iter().any(holds)
    }
}
