//! Open slots as Valkey replicates them: as CLUSTER SETSLOT commands in the replication stream.
//!
//! A promoted Valkey replica deletes the keys of every slot that it neither owns nor imports, and it cannot read the `OpenSlots`
//! packets of `replica_sync`. Invariants:
//!
//! - In the stream of a primary with Valkey replicas, a slot opens before its first key moves, and again after each full sync.
//! - A shard with a Redis replica gets no SETSLOT, because Redis rejects it. Such a shard starts no import that a Valkey replica
//!   would delete.
//! - The state outlives a failover within the shard, because a promoted Valkey replica does not repeat it.

use crate::nodes::{Node, NodeIx};
use crate::now::Now;
use crate::view::View;
use crate::wire::{Dialect, OpenSlot};
use crate::{Action, Cluster};
use coreslot_contract::topology::{Direction, NodeId};
use coreslot_resp::Error;
use coreslot_slot::Slot;
use std::collections::BTreeMap;

/// How often the open slots are sent to a new replica, which ignores them until it has learned of their peers.
const REPEATS: u32 = 5;
/// The first interval between repeats. It doubles each time.
const REPEAT_MS: u64 = 500;

#[derive(Debug, Default)]
pub struct Streamed {
    moves: BTreeMap<Slot, Move>,
    /// The shard that `moves` describes.
    shard: Option<NodeId>,
    /// Whether this replica has followed the state since a full sync from Valkey. A restart loses it.
    is_complete: bool,
    /// The number of replicas that were last sent commands.
    readers: usize,
    repeats: u32,
    repeat_at: u64,
}

#[derive(Clone, Copy, Debug)]
struct Move {
    direction: Direction,
    other: NodeId,
    /// Whether SETSLOT NODE has ended the move, but the cluster bus has not reported the new owner yet.
    is_ending: bool,
    /// Whether the slot map has ever agreed with the move. The stream can be ahead of the cluster bus.
    was_under_way: bool,
}

impl Move {
    fn new(direction: Direction, other: NodeId) -> Move {
        Move { direction, other, is_ending: false, was_under_way: false }
    }
}

/// Returns whether `slot` has yet to leave or enter this node's shard.
fn is_under_way(view: &View, slot: Slot, direction: Direction) -> bool {
    let primary = view.myself().replicaof().unwrap_or(view.me());
    (view.slots.owner(slot) == Some(primary)) == (direction == Direction::Migrating)
}

fn runs_valkey(node: &Node) -> bool {
    node.dialect == Dialect::Valkey
}

/// Valkey 7.2 counts as Redis.
fn runs_redis(node: &Node) -> bool {
    node.is_foreign() && !runs_valkey(node)
}

fn replicas(view: &View) -> impl Iterator<Item = &Node> {
    view.nodes.replicas_of(view.me()).map(|(_, node)| node)
}

fn parse_slot(text: &[u8]) -> Option<Slot> {
    Slot::new(str::from_utf8(text).ok()?.parse().ok()?)
}

/// Checks that no replica would delete the keys of a key-by-key import after a failover.
pub fn check_import(view: &View) -> Result<(), Error> {
    let valkey = replicas(view).find(|node| runs_valkey(node) && node.is_electable());
    let Some((valkey, redis)) = valkey.zip(replicas(view).find(|node| runs_redis(node))) else { return Ok(()) };
    Err(Error::new(format!(
        "ERR Valkey replica {valkey} needs SETSLOT to keep the imported keys in a failover, but Redis replica {redis} \
         rejects it. Remove one of them, or set cluster-replica-no-failover on the Valkey replica"
    )))
}

impl Streamed {
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Replaces the state with those of the `open` slots that have not changed owner yet.
    pub fn replace(&mut self, view: &View, open: impl Iterator<Item = OpenSlot>) {
        let open = open.filter(|open| is_under_way(view, open.slot, open.direction));
        let entry = |open: OpenSlot| (open.slot, Move { was_under_way: true, ..Move::new(open.direction, open.other) });
        self.moves = open.map(entry).collect();
    }

    /// Forgets the moves that have ended, or that this node's primary cannot know of.
    pub fn prune(&mut self, view: &View) {
        let shard = Some(view.myself().shard_id());
        if self.shard != shard || view.myself().replicaof().is_some_and(|primary| runs_redis(&view.nodes[primary])) {
            *self = Streamed { shard, ..Streamed::default() };
        }
        self.moves.retain(|slot, entry| {
            let is_under_way = is_under_way(view, *slot, entry.direction);
            entry.was_under_way |= is_under_way;
            is_under_way || !entry.was_under_way
        });
    }

    /// Returns the state as `primary` would encode it in an `OpenSlots` packet.
    pub fn open_slots(&self, primary: NodeId) -> Vec<OpenSlot> {
        let mut open = Vec::new();
        for (&slot, &Move { direction, other, is_ending, .. }) in &self.moves {
            open.push(OpenSlot { slot, direction, other });
            if is_ending && direction == Direction::Importing {
                open.push(OpenSlot { slot, direction, other: primary });
            }
        }
        open
    }

    /// Handles this node's promotion. Gives up the slots that the former primary assigned to other nodes, which would otherwise
    /// lose them to this node's new epoch.
    pub fn promote(&mut self, view: &mut View) {
        for (slot, entry) in &self.moves {
            let has_left = entry.is_ending && entry.direction == Direction::Migrating;
            view.nodes.find(entry.other).filter(|_| has_left).into_iter().for_each(|owner| view.assign(*slot, owner));
        }
    }

    /// Follows a failover of a peer. Valkey replicas do the same without a command.
    pub fn redirect(&mut self, old: NodeId, successor: NodeId) {
        self.moves.values_mut().filter(|entry| entry.other == old).for_each(|entry| entry.other = successor);
    }

    /// Applies the arguments of SETSLOT. Returns `None` if they are malformed.
    fn set_slot(&mut self, primary: NodeId, args: &[&[u8]]) -> Option<()> {
        let slot = parse_slot(args.first()?)?;
        let other = args.get(2).and_then(|id| NodeId::parse(id));
        let ending = |entry| Move { is_ending: true, was_under_way: true, ..entry };
        let import = self.moves.get(&slot).copied().filter(|entry| entry.direction == Direction::Importing);
        let next = match args.get(1)?.to_ascii_lowercase().as_slice() {
            b"importing" => Some(Move::new(Direction::Importing, other?)),
            b"migrating" => Some(Move::new(Direction::Migrating, other?)),
            b"node" if other? == primary => import.map(ending),
            b"node" => import.or(Some(ending(Move::new(Direction::Migrating, other?)))),
            b"stable" => None,
            _ => return None,
        };
        self.moves.remove(&slot);
        self.moves.extend(next.map(|entry| (slot, entry)));
        Some(())
    }

    fn restart_repeats(&mut self) {
        self.repeats = 0;
        self.repeat_at = 0;
    }

    /// Records this primary's open slots, and returns the commands that bring its Valkey replicas up to date.
    fn take_commands(&mut self, view: &View, now: Now) -> Vec<String> {
        let before = std::mem::take(&mut self.moves);
        let open = [Direction::Migrating, Direction::Importing].into_iter().flat_map(|direction| {
            let encode = move |(slot, other): (_, NodeIx)| OpenSlot { slot, direction, other: view.nodes[other].id };
            view.slots.all_open(direction).map(encode)
        });
        self.replace(view, open);
        let has_redis = replicas(view).any(runs_redis);
        let readers = if has_redis { 0 } else { replicas(view).filter(|node| runs_valkey(node)).count() };
        if std::mem::replace(&mut self.readers, readers) < readers {
            self.restart_repeats();
        }
        if readers == 0 {
            return Vec::new();
        }
        let repeats = self.repeats < REPEATS && now.mono_ms >= self.repeat_at;
        if repeats {
            self.repeat_at = now.mono_ms + (REPEAT_MS << self.repeats);
            self.repeats += 1;
        }
        let mut commands = Vec::new();
        let mut push = |slot: &Slot, action: &str| commands.push(format!("CLUSTER SETSLOT {} {action}", slot.number()));
        for (slot, old) in &before {
            if self.moves.get(slot).is_some_and(|new| new.direction == old.direction) {
                continue;
            }
            match view.slots.owner(*slot).filter(|_| !is_under_way(view, *slot, old.direction)) {
                // NODE for the last slot would make the replicas leave the shard. They learn of it from the cluster bus.
                Some(_) if !view.leads(view.me()) => continue,
                Some(owner) => push(slot, &format!("NODE {}", view.nodes[owner].id)),
                None => {}
            }
            push(slot, "STABLE");
        }
        for (slot, new) in &self.moves {
            let is_known = before.get(slot).is_some_and(|old| (old.direction, old.other) == (new.direction, new.other));
            let is_valid = view.nodes.find(new.other).is_some_and(|other| view.nodes[other].is_primary());
            if (repeats || !is_known) && is_valid {
                let action = if new.direction == Direction::Importing { "IMPORTING" } else { "MIGRATING" };
                push(slot, &format!("{action} {}", new.other));
            }
        }
        commands
    }
}

#[doc(hidden)]
impl Cluster {
    /// Applies a CLUSTER command from the primary's replication stream.
    pub fn apply_streamed(&mut self, args: &[&[u8]], now: Now) -> Vec<Action> {
        let Some(primary) = self.primary_id() else { return Vec::new() };
        let streamed = &mut self.migration.streamed;
        match args {
            [_, name, rest @ ..] if name.eq_ignore_ascii_case(b"setslot") => _ = streamed.set_slot(primary, rest),
            // Valkey starts an atomic import only if it has no open slots.
            [_, _, name, ..] if name.eq_ignore_ascii_case(b"establish") => streamed.moves.clear(),
            _ => {}
        }
        self.view.pending.publish = true;
        self.settle(now)
    }

    /// Applies the `cluster-slot-states` field of a full sync from Valkey, such as `7<source,9>target,`.
    pub fn load_streamed(&mut self, states: &str, now: Now) -> Vec<Action> {
        let parse = |state: &str| {
            let (slot, other) = state.split_once(['<', '>'])?;
            let direction = if state.contains('<') { Direction::Importing } else { Direction::Migrating };
            Some((parse_slot(slot.as_bytes())?, Move::new(direction, NodeId::parse(other.as_bytes())?)))
        };
        self.migration.streamed.moves = states.split(',').filter_map(parse).collect();
        self.migration.streamed.is_complete = true;
        self.view.pending.publish = true;
        self.settle(now)
    }

    /// Records that a replica has been sent a snapshot, which lacks the open slots.
    pub fn repeat_streamed(&mut self) {
        self.migration.streamed.restart_repeats();
    }

    /// Returns the commands to append to this primary's replication stream. Spaces separate their arguments.
    pub fn take_streamed(&mut self, now: Now) -> Vec<String> {
        if self.is_replica() { Vec::new() } else { self.migration.streamed.take_commands(&self.view, now) }
    }
}

#[cfg(test)]
mod tests;
