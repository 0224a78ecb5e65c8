//! Key-by-key slot migration under faults. Models `redis-cli --cluster reshard`, whose steps may be interrupted, repeated or
//! reordered, and `redis-cli --cluster fix`, which repairs the slots that were left *open* (importing or migrating).

use crate::clients::{importing, is_mine, migrating};
use crate::net::HostIx;
use crate::world::{World, share};
use coreslot::cluster::migration::replica_sync::CONFIRMED_WITHIN_MS;
use coreslot::contract::topology::Topology;
use std::collections::{BTreeSet, VecDeque};

/// The maximum delay between a reply and the resharding tool's next command.
const MAX_STEP_DELAY_MS: u64 = 20;

/// The maximum number of `fix` runs needed to close all slots.
const MAX_FIX_RUNS: usize = 12;

/// The time for a command's effect to reach all nodes.
const PROPAGATION_MS: u64 = 3000;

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
    /// SETSLOT NODE at all other nodes.
    Known,
}

/// A command awaiting its reply. `host` and `incarnation` identify the process that received it. `list` is the sequence number of
/// the list of actions that the command caused, such as saving nodes.conf. The process replies once it has executed that list.
#[derive(Clone, Copy, Debug)]
struct PendingCommand {
    host: HostIx,
    incarnation: u32,
    list: u64,
}

/// A slot migration in progress.
#[derive(Debug)]
struct Move {
    slot: u16,
    source: HostIx,
    target: HostIx,
    steps: VecDeque<Step>,
    pending: Option<PendingCommand>,
    next: u64,
    /// When the next step's SETSLOT started waiting for the receiving node's replicas to confirm the migration state.
    waits_since: Option<u64>,
}

/// The migrations in progress, at most one per slot.
#[derive(Default)]
pub struct Moves {
    in_progress: Vec<Move>,
    /// Slots that `fix` assigned to a node, or closed with SETSLOT STABLE, based on the nodes' possibly stale views of the
    /// cluster. Their keys may be on any node until `fix` runs again.
    force_fixed: BTreeSet<u16>,
}

impl Moves {
    /// Starts migrating a slot, or performs a repair step instead if the slot needs one. Like redis-cli, does nothing unless all
    /// nodes are running.
    pub fn begin(&mut self, world: &mut World, slot: u16) {
        if self.is_in_progress(slot) || world.hosts.iter().any(|host| !host.is_running() || host.topology.is_none()) {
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
        self.in_progress.push(Move { slot, source, target, steps, pending: None, next: world.time, waits_since: None });
    }

    fn is_in_progress(&self, slot: u16) -> bool {
        self.in_progress.iter().any(|other| other.slot == slot)
    }

    /// Executes the steps that are due.
    pub fn advance(&mut self, world: &mut World) {
        let now = world.time;
        self.in_progress.retain_mut(|migration| {
            migration.next > now || {
                migration.next = now + world.chance.below(MAX_STEP_DELAY_MS);
                migration.advance(world)
            }
        });
    }

    /// Abandons all migrations.
    pub fn stop(&mut self) {
        self.in_progress.clear();
    }
}

/// The steps of a migration, in the order in which redis-cli performs them.
const STEPS: [Step; 6] = [Step::Importing, Step::Migrating, Step::Keys, Step::Arrived, Step::Left, Step::Known];

/// Returns the steps of one migration, randomly reordered, repeated or truncated.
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
    /// Executes the next step once the previous one has been answered. Returns whether the migration continues.
    fn advance(&mut self, world: &mut World) -> bool {
        if let Some(pending) = self.pending {
            let host = &world.hosts[pending.host];
            match if host.incarnation == pending.incarnation { host.driver.has_done(pending.list) } else { Some(false) }
            {
                None => return true,
                Some(true) => {}
                Some(false) => return false,
            }
        }
        self.pending = None;
        let Some(step) = self.steps.front().copied() else { return false };
        let (source, target) = (self.source, self.target);
        let done = match step {
            Step::Importing => self.send_setslot(world, target, "IMPORTING", source),
            Step::Migrating => self.send_setslot(world, source, "MIGRATING", target),
            Step::Keys => match world.migrate(self.slot, source, target) {
                Some(false) => return true,
                all => all.is_some(),
            },
            Step::Arrived => self.send_setslot(world, target, "NODE", target),
            Step::Left => self.send_setslot(world, source, "NODE", target),
            Step::Known => {
                let others = (0..world.hosts.len()).filter(|host| ![source, target].contains(host));
                others.for_each(|host| _ = self.send_setslot(world, host, "NODE", target));
                true
            }
        };
        if self.waits_since.is_none() {
            self.steps.pop_front();
        }
        done
    }

    fn send_setslot(&mut self, world: &mut World, host: HostIx, what: &str, other: HostIx) -> bool {
        if !world.hosts[host].is_running() {
            return false;
        }
        let (slot, other) = (self.slot.to_string(), world.hosts[other].id);
        let Some(done) = world.try_command(host, &["CLUSTER", "SETSLOT", &slot, what, other.as_str()]) else {
            return world.time < *self.waits_since.get_or_insert(world.time) + CONFIRMED_WITHIN_MS;
        };
        self.waits_since = None;
        if done {
            let receiver = &world.hosts[host];
            self.pending =
                Some(PendingCommand { host, incarnation: receiver.incarnation, list: receiver.driver.last() });
        }
        done
    }
}

impl World {
    /// Returns the slots to migrate: the last one of each primary's initial range.
    pub fn moving_slots(&self) -> Vec<u16> {
        (0..self.checker.primaries).map(|part| share(part, self.checker.primaries).1 as u16).collect()
    }

    fn hosts_with_view(&self, wanted: impl Fn(&Topology) -> bool) -> Vec<HostIx> {
        let sees = |host: &HostIx| {
            let host = &self.hosts[*host];
            host.is_running() && host.topology.as_deref().is_some_and(&wanted)
        };
        (0..self.hosts.len()).filter(sees).collect()
    }

    /// Returns the running hosts that claim `slot`.
    pub fn owners(&self, slot: u16) -> Vec<HostIx> {
        self.hosts_with_view(|seen| is_mine(seen, slot))
    }

    pub fn primaries(&self) -> Vec<HostIx> {
        self.hosts_with_view(|seen| !seen.myself().is_replica())
    }

    fn force_claim(&mut self, host: HostIx, slot: u16) {
        let text = slot.to_string();
        self.setslot(host, slot.into(), "STABLE", None);
        self.command(host, &["CLUSTER", "DELSLOTS", &text]);
        self.command(host, &["CLUSTER", "ADDSLOTS", &text]);
        self.command(host, &["CLUSTER", "BUMPEPOCH"]);
    }
}

impl Moves {
    /// Describes an inconsistency of `slot`, if there is one. Call this after the cluster has converged, but before `fix` has
    /// run.
    pub fn check_slot(&self, world: &World, slot: u16) -> Option<String> {
        if world.is_held(slot) {
            return Some("still rejects writes".to_owned());
        }
        let owner = match world.owners(slot)[..] {
            [] => return None,
            [owner] => owner,
            ref owners => return Some(format!("has several owners: {owners:?}")),
        };
        let id = world.hosts[owner].id;
        let owner_in =
            |seen: &Topology| seen.nodes.get(usize::from(seen.owners[usize::from(slot)])).map(|node| node.id);
        if let Some(host) = world.hosts_with_view(|seen| owner_in(seen) != Some(id)).first() {
            return Some(format!("is owned by host {owner}, but host {host} disagrees"));
        }
        let is_stable = !world.hosts_with_view(|seen| migrating(seen, slot).is_some()).contains(&owner);
        let lost = world.missing(slot, owner).filter(|_| is_stable && !self.force_fixed.contains(&slot));
        lost.map(|lost| format!("is served by host {owner} without {lost}"))
    }

    /// Repeats `redis-cli --cluster fix` until nothing is left to fix. All nodes must be up. Returns the owners of `slots`.
    pub fn fix(&mut self, world: &mut World, slots: &[u16]) -> Result<Vec<HostIx>, String> {
        for _ in 0..MAX_FIX_RUNS {
            let owners: Vec<Option<HostIx>> = slots.iter().map(|slot| self.fix_once(world, *slot)).collect();
            if let Some(owners) = owners.into_iter().collect() {
                self.force_fixed.clear();
                return Ok(owners);
            }
            let end = world.time + PROPAGATION_MS;
            while world.time < end || !self.in_progress.is_empty() {
                self.advance(world);
                world.run_for(MAX_STEP_DELAY_MS);
            }
        }
        Err("the slots can't be fixed".to_owned())
    }

    /// Performs one repair step on `slot`. Returns its owner if it needs no repair.
    fn fix_once(&mut self, world: &mut World, slot: u16) -> Option<HostIx> {
        let owners = world.owners(slot);
        let keys = |world: &World, host: HostIx| world.hosts[host].data.count(slot);
        let fullest = |world: &World, hosts: &[HostIx]| hosts.iter().copied().max_by_key(|host| keys(world, *host));
        let Some(owner) = fullest(world, &owners) else {
            // The slot is unassigned: give it to the primary with the most keys.
            let owner = fullest(world, &world.primaries())?;
            world.force_claim(owner, slot);
            self.force_fixed.insert(slot);
            return None;
        };
        if owners.len() > 1 {
            for other in owners.into_iter().filter(|other| *other != owner) {
                world.command(other, &["CLUSTER", "DELSLOTS", &slot.to_string()]);
                world.setslot(other, slot.into(), "IMPORTING", Some(world.hosts[owner].id));
            }
            world.command(owner, &["CLUSTER", "BUMPEPOCH"]);
            self.force_fixed.insert(slot);
            return None;
        }
        let from = world.hosts_with_view(|seen| migrating(seen, slot).is_some());
        let mut to = world.hosts_with_view(|seen| importing(seen, slot).is_some() && migrating(seen, slot).is_none());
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
                self.force_fixed.insert(slot);
            }
        }
        None
    }
}
