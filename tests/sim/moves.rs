//! Slots that move while things go wrong: `redis-cli --cluster reshard`, which can be stopped at any step, take a step twice or
//! some in another order, and `redis-cli --cluster fix`, which closes what was left open.

use crate::clients::{importing, is_mine, migrating};
use crate::net::HostIx;
use crate::world::{World, share};
use coreslot::cluster::migration::replica_sync::CONFIRMED_WITHIN_MS;
use coreslot::contract::topology::Topology;
use std::collections::{BTreeSet, VecDeque};

/// An operator's program sends its next command within this time after an answer.
const NEXT_WITHIN_MS: u64 = 20;

/// How often `fix` is run, at most, until nothing is open any more.
const FIXES: usize = 12;

/// What a command does is known to all by then.
const TOLD_WITHIN_MS: u64 = 3000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// SETSLOT IMPORTING at the target.
    Importing,
    /// SETSLOT MIGRATING at the source.
    Migrating,
    /// MIGRATE, until no key is left.
    Keys,
    /// SETSLOT NODE at the target.
    Arrived,
    /// SETSLOT NODE at the source.
    Left,
    /// SETSLOT NODE at all others.
    Known,
}

/// A command that a host may not have answered yet: in which life it was given, and the list of actions to wait for.
#[derive(Clone, Copy, Debug)]
struct Asked {
    host: HostIx,
    life: u32,
    list: u64,
}

/// A slot on its way.
#[derive(Debug)]
struct Move {
    slot: u16,
    source: HostIx,
    target: HostIx,
    steps: VecDeque<Step>,
    asked: Option<Asked>,
    next: u64,
    /// Since when the next step waits for replicas.
    waits_since: Option<u64>,
}

/// All moves under way, each of another slot.
#[derive(Default)]
pub struct Moves {
    under_way: Vec<Move>,
    /// Slots that `fix` has given to a node, or closed, by views that may have been old. Their keys can be anywhere until it is run again.
    overruled: BTreeSet<u16>,
}

impl Moves {
    /// Begins to move a slot. As redis-cli does, it has what was left open fixed first, and neither is done while it can't ask
    /// all nodes.
    pub fn begin(&mut self, world: &mut World, slot: u16) {
        if self.is_under_way(slot) || world.hosts.iter().any(|host| !host.is_running() || host.topology.is_none()) {
            return;
        }
        let Some(source) = self.fix_once(world, slot) else { return };
        let primaries = world.primaries();
        let target = world.chance.pick(&primaries);
        if target != source {
            let steps = steps(world);
            self.add(world, slot, source, target, steps);
        }
    }

    fn add(&mut self, world: &World, slot: u16, source: HostIx, target: HostIx, steps: VecDeque<Step>) {
        crate::trace::fault(world.time, format_args!("slot {slot}: {source} to {target}: {steps:?}"));
        self.under_way.push(Move { slot, source, target, steps, asked: None, next: world.time, waits_since: None });
    }

    fn is_under_way(&self, slot: u16) -> bool {
        self.under_way.iter().any(|other| other.slot == slot)
    }

    /// Takes the steps that are due.
    pub fn go_on(&mut self, world: &mut World) {
        let now = world.time;
        self.under_way.retain_mut(|one| {
            one.next > now || {
                one.next = now + world.chance.below(NEXT_WITHIN_MS);
                one.go_on(world)
            }
        });
    }

    /// Nobody goes on with them.
    pub fn stop(&mut self) {
        self.under_way.clear();
    }
}

/// The steps of redis-cli.
const STEPS: [Step; 6] = [Step::Importing, Step::Migrating, Step::Keys, Step::Arrived, Step::Left, Step::Known];

/// The steps of a program that moves a slot. Some begin at the source, or end there, and any can be stopped.
fn steps(world: &mut World) -> VecDeque<Step> {
    let mut steps = STEPS.to_vec();
    if world.chance.once_in(4) {
        steps.swap(0, 1);
    }
    if world.chance.once_in(8) {
        steps.swap(3, 4);
    }
    if world.chance.once_in(4) {
        let twice = world.chance.below(steps.len() as u64) as usize;
        steps.insert(twice, steps[twice]);
    }
    if world.chance.once_in(3) {
        steps.truncate(1 + world.chance.below(steps.len() as u64) as usize);
    }
    steps.into()
}

impl Move {
    /// Takes the next step if the last one was answered. Returns whether there is more to do.
    fn go_on(&mut self, world: &mut World) -> bool {
        if let Some(asked) = self.asked {
            let host = &world.hosts[asked.host];
            match if host.life == asked.life { host.driver.has_done(asked.list) } else { Some(false) } {
                None => return true,
                Some(true) => {}
                Some(false) => return false,
            }
        }
        self.asked = None;
        let Some(step) = self.steps.front().copied() else { return false };
        let (source, target) = (self.source, self.target);
        let done = match step {
            Step::Importing => self.ask(world, target, "IMPORTING", source),
            Step::Migrating => self.ask(world, source, "MIGRATING", target),
            Step::Keys => match world.migrate(self.slot, source, target) {
                Some(false) => return true,
                all => all.is_some(),
            },
            Step::Arrived => self.ask(world, target, "NODE", target),
            Step::Left => self.ask(world, source, "NODE", target),
            Step::Known => {
                let others = (0..world.hosts.len()).filter(|host| ![source, target].contains(host));
                others.for_each(|host| _ = self.ask(world, host, "NODE", target));
                true
            }
        };
        if self.waits_since.is_none() {
            self.steps.pop_front();
        }
        done
    }

    fn ask(&mut self, world: &mut World, host: HostIx, what: &str, other: HostIx) -> bool {
        if !world.hosts[host].is_running() {
            return false;
        }
        let (slot, other) = (self.slot.to_string(), world.hosts[other].id);
        let Some(done) = world.try_command(host, &["CLUSTER", "SETSLOT", &slot, what, other.as_str()]) else {
            return world.time < *self.waits_since.get_or_insert(world.time) + CONFIRMED_WITHIN_MS;
        };
        self.waits_since = None;
        if done {
            let host_is = &world.hosts[host];
            self.asked = Some(Asked { host, life: host_is.life, list: host_is.driver.last() });
        }
        done
    }
}

impl World {
    /// The slots that move: the last one of each share.
    pub fn moving_slots(&self) -> Vec<u16> {
        (0..self.checker.primaries).map(|part| share(part, self.checker.primaries).1 as u16).collect()
    }

    fn seen_by(&self, wanted: impl Fn(&Topology) -> bool) -> Vec<HostIx> {
        let sees = |host: &HostIx| {
            let host = &self.hosts[*host];
            host.is_running() && host.topology.as_deref().is_some_and(&wanted)
        };
        (0..self.hosts.len()).filter(sees).collect()
    }

    /// Returns who takes a slot for its own.
    pub fn owners(&self, slot: u16) -> Vec<HostIx> {
        self.seen_by(|seen| is_mine(seen, slot))
    }

    pub fn primaries(&self) -> Vec<HostIx> {
        self.seen_by(|seen| !seen.myself().is_replica())
    }

    fn own(&mut self, host: HostIx, slot: u16) {
        let text = slot.to_string();
        self.setslot(host, slot.into(), "STABLE", None);
        self.command(host, &["CLUSTER", "DELSLOTS", &text]);
        self.command(host, &["CLUSTER", "ADDSLOTS", &text]);
        self.command(host, &["CLUSTER", "BUMPEPOCH"]);
    }
}

impl Moves {
    /// Returns what is wrong with a slot of a cluster that has settled, though nobody has run `fix` yet.
    pub fn trouble_with(&self, world: &World, slot: u16) -> Option<String> {
        if world.is_held(slot) {
            return Some("still takes no writes".to_owned());
        }
        let owner = match world.owners(slot)[..] {
            [] => return None,
            [owner] => owner,
            ref owners => return Some(format!("has several owners: {owners:?}")),
        };
        let id = world.hosts[owner].id;
        let told = |seen: &Topology| seen.nodes.get(usize::from(seen.owners[usize::from(slot)])).map(|node| node.id);
        if let Some(host) = world.seen_by(|seen| told(seen) != Some(id)).first() {
            return Some(format!("is of host {owner}, but not for host {host}"));
        }
        let is_whole = !world.seen_by(|seen| migrating(seen, slot).is_some()).contains(&owner);
        let lost = world.missing(slot, owner).filter(|_| is_whole && !self.overruled.contains(&slot));
        lost.map(|lost| format!("is served by host {owner} without {lost}"))
    }

    /// `redis-cli --cluster fix`, as often as there is something to do, in a cluster whose nodes are all up. Returns the owners.
    pub fn fix(&mut self, world: &mut World, slots: &[u16]) -> Result<Vec<HostIx>, String> {
        for _ in 0..FIXES {
            let owners: Vec<Option<HostIx>> = slots.iter().map(|slot| self.fix_once(world, *slot)).collect();
            if let Some(owners) = owners.into_iter().collect() {
                self.overruled.clear();
                return Ok(owners);
            }
            let end = world.time + TOLD_WITHIN_MS;
            while world.time < end || !self.under_way.is_empty() {
                self.go_on(world);
                world.run_for(NEXT_WITHIN_MS);
            }
        }
        Err("the slots can't be fixed".to_owned())
    }

    /// Takes the next step to close a slot. Returns whose it is if there is nothing to do.
    fn fix_once(&mut self, world: &mut World, slot: u16) -> Option<HostIx> {
        let owners = world.owners(slot);
        let keys = |world: &World, host: HostIx| world.hosts[host].data.count(slot);
        let fullest = |world: &World, hosts: &[HostIx]| hosts.iter().copied().max_by_key(|host| keys(world, *host));
        let Some(owner) = fullest(world, &owners) else {
            // Nobody has it: whoever has most keys is to.
            let owner = fullest(world, &world.primaries())?;
            world.own(owner, slot);
            self.overruled.insert(slot);
            return None;
        };
        if owners.len() > 1 {
            for other in owners.into_iter().filter(|other| *other != owner) {
                world.command(other, &["CLUSTER", "DELSLOTS", &slot.to_string()]);
                world.setslot(other, slot.into(), "IMPORTING", Some(world.hosts[owner].id));
            }
            world.command(owner, &["CLUSTER", "BUMPEPOCH"]);
            self.overruled.insert(slot);
            return None;
        }
        let from = world.seen_by(|seen| migrating(seen, slot).is_some());
        let mut to = world.seen_by(|seen| importing(seen, slot).is_some() && migrating(seen, slot).is_none());
        let holds =
            |host: &HostIx| *host != owner && !from.contains(host) && !to.contains(host) && keys(world, *host) > 0;
        let others: Vec<HostIx> = world.primaries().into_iter().filter(holds).collect();
        to.extend(others);
        match (&from[..], &to[..]) {
            ([], []) => return Some(owner),
            (&[source], &[target]) => self.add(world, slot, source, target, STEPS.into()),
            ([], _) => {
                for host in to.into_iter().filter(|host| *host != owner) {
                    while world.migrate(slot, host, owner) == Some(false) {}
                    if world.hosts[host].data.count(slot) == 0 {
                        world.setslot(host, slot.into(), "STABLE", None);
                    }
                }
            }
            _ => {
                from.into_iter().for_each(|host| _ = world.setslot(host, slot.into(), "STABLE", None));
                self.overruled.insert(slot);
            }
        }
        None
    }
}
