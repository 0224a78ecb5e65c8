//! Routes a proxied client's commands to nodes.
//!
//! A *link* is a connection from the proxy to a node, which is called the *upstream* node. A *call* is a request sent on a link,
//! and a *wave* is a group of one client's calls that are in flight together.

use super::calls::is_unavailable;
use super::forwarder::{Forwarder, Gather, Kind, Sink, Target};
use super::links::{Purpose, encode};
use super::merge::Merge;
use super::{Effect, Relay};
use crate::request::{Command, Flow, Request, Run, StallReason};
use coreslot_base::hash::HashMap;
use coreslot_base::ids::ClientSlot;
use coreslot_base::limits::SLOTS;
use coreslot_base::simulation::Threshold;
use coreslot_command::keyspace::parse_cursor;
use coreslot_command::spec::options::xread_blocks;
use coreslot_command::spec::{Combine, Separable, flag};
use coreslot_contract::topology::NO_NODE;
use coreslot_resp::Error;
use coreslot_script::known::sha_of;
use coreslot_slot::Slot;
use coreslot_storage::store::slot_of_cursor;

/// Prefixes of directives that affect how data is handled. A CONFIG SET that changes only these directives is sent to all nodes.
const DATA_DIRECTIVES: [&str; 9] =
    ["hash-max-", "list-", "set-max-", "zset-max-", "stream-", "hll-", "lazyfree-", "maxmemory-policy", "notify-"];

/// How to route a command.
pub(super) enum Plan {
    /// Execute locally.
    Here,
    /// Send to the owner of this slot.
    One(Slot, Kind),
    /// Split by slot.
    Split(Separable),
    /// Send to every primary that owns slots.
    Primaries(Merge, Kind),
    /// Send to this node first, then to the other nodes. With `Kind::Optional`, the other nodes get a short timeout.
    Nodes(Merge, Kind),
    Scan,
    Exec,
}

/// One of the calls into which a command is split.
pub(super) type Part<'a> = (Target, Kind, Vec<&'a [u8]>);

/// Returns the slot that all keys share, or an error if they are in different slots.
pub(super) fn common_slot(name: &str, slots: impl IntoIterator<Item = Slot>) -> Result<Option<Slot>, Error> {
    let mut slots = slots.into_iter();
    let first = slots.next();
    if slots.all(|slot| Some(slot) == first) {
        return Ok(first);
    }
    Err(Error::new(format!(
        "ERR The keys of '{name}' lie in several slots. Use one hash tag for all, as in {{user1}}:a and {{user1}}:b"
    )))
}

#[inline]
fn kind_of(command: &Command) -> Kind {
    if command.spec.is(flag::READONLY) { Kind::Read } else { Kind::Write }
}

/// Returns the layout of a command that is split by slot.
fn layout_of(command: &Command) -> Option<Separable> {
    match command.spec.full_name() {
        // It is not separable, because one bad path fails all keys. The proxy promises atomicity only within a slot.
        "json.mset" => Some(Separable { group: 3, suffix: 0, combine: Combine::Ok }),
        _ => command.spec.separable(command.spec.arity().unsigned_abs().into()),
    }
}

/// Plans a command outside a transaction.
pub(super) fn plan(command: &Command, args: &[&[u8]]) -> Result<Plan, Error> {
    let name = command.spec.full_name();
    let is_data_directive =
        |name: &&[u8]| DATA_DIRECTIVES.iter().any(|start| name.to_ascii_lowercase().starts_with(start.as_bytes()));
    if let Some(layout) = layout_of(command) {
        let is_complete = (args.len() - 1 - layout.suffix).is_multiple_of(layout.group);
        return if is_complete { Ok(Plan::Split(layout)) } else { Err(Error::Arity(name.into())) };
    }
    Ok(match name {
        "dbsize" => Plan::Primaries(Merge::Sum, Kind::Read),
        "keys" | "pubsub|shardchannels" => Plan::Primaries(Merge::Union, Kind::Read),
        "randomkey" => Plan::Primaries(Merge::Random, Kind::Read),
        "flushall" | "flushdb" | "function|load" | "function|delete" | "function|flush" | "function|restore" => {
            Plan::Primaries(Merge::All, Kind::Write)
        }
        "wait" | "waitaof" => Plan::Primaries(Merge::Min, Kind::Blocking),
        "script|kill" | "function|kill" => Plan::Nodes(Merge::Any, Kind::Blocking),
        "script|load" | "script|flush" => Plan::Nodes(Merge::First, Kind::Optional),
        "config|set" if args[2..].iter().step_by(2).all(is_data_directive) => Plan::Nodes(Merge::All, Kind::Write),
        "acl|setuser" | "acl|deluser" => Plan::Nodes(Merge::All, Kind::Write),
        "publish" => Plan::Nodes(Merge::Receivers, Kind::Optional),
        "pubsub|channels" => Plan::Nodes(Merge::Union, Kind::Read),
        "pubsub|numsub" => Plan::Nodes(Merge::Counts, Kind::Read),
        "info" => Plan::Nodes(Merge::Info, Kind::Optional),
        "scan" => Plan::Scan,
        "spublish" => Plan::One(Slot::of_key(args[1]), Kind::Write),
        "monitor" | "sync" | "psync" | "clusterscan" => {
            return Err(Error::new(format!("ERR '{name}' would show one node only: use each node's own port")));
        }
        // Any primary can answer. The name chooses one, so that a cursor is found again. A query may take long, so it gets a link
        // of its own.
        "ft.search" | "ft.aggregate" | "ft.hybrid" | "ft.info" => Plan::One(Slot::of_key(args[1]), Kind::Blocking),
        "ft.cursor" => Plan::One(Slot::of_key(args[2]), Kind::Write),
        "ft._list" | "ft.explain" | "ft.explaincli" => Plan::One(Slot::of_key(b""), Kind::Read),
        _ if name.starts_with("ft.") && command.spec.is(flag::WRITE) && !command.spec.has_keys() => {
            Plan::One(Slot::of_key(b""), Kind::Write)
        }
        _ if !command.spec.has_keys() => Plan::Here,
        _ => {
            let kind = match name {
                "watch" => Kind::Watch,
                _ if command.spec.is(flag::BLOCKING) && (!name.starts_with("xread") || xread_blocks(args)) => {
                    Kind::Blocking
                }
                _ => kind_of(command),
            };
            let slot = common_slot(name, command.spec.keys_in(args).into_iter().map(Slot::of_key))?;
            slot.map_or(Plan::Here, |slot| Plan::One(slot, kind))
        }
    })
}

impl Relay<'_> {
    /// Forwards the single-key commands at the start of `requests` on a fast path. Returns the number of commands forwarded.
    #[inline(never)]
    pub(crate) fn forward_simple(&mut self, at: ClientSlot, requests: &[Request<'_>]) -> usize {
        if !self.clients[at].session.is_plain() {
            return 0;
        }
        self.with_forwarder(at, |relay, forwarder| {
            let mut count = 0;
            for request in requests {
                let (Some(command), Some(key)) = (request.command, request.key) else { break };
                let is_simple = command.is_simple && command.spec.arity_fits(request.args.len());
                if !is_simple || !relay.join_wave(forwarder, kind_of(command), false) {
                    break;
                }
                relay.clients[at].session.activity.last = Some(command.spec);
                relay.forward(forwarder, request.args, key.slot, kind_of(command));
                count += 1;
            }
            count
        })
    }

    /// Updates a client's links to match its session. `held` is the number of a placeholder reply that delays the client's later
    /// replies. Those replies are released once the upstream nodes have applied the change.
    pub(super) fn follow_session(&mut self, at: ClientSlot, held: Option<u32>) {
        if self.clients.at(at).is_some() {
            self.with_forwarder(at, |relay, forwarder| {
                relay.renew_identity(forwarder, false);
                relay.renew_listeners(forwarder);
                held.into_iter().for_each(|number| relay.await_subscriptions(forwarder, number));
            });
        }
    }

    /// Returns whether a call may be sent now. If it may, and the client has no calls in flight, also starts a new wave.
    /// `is_alone` means that the call must not join a wave that is already in flight.
    #[inline]
    pub(super) fn join_wave(&mut self, forwarder: &mut Forwarder, kind: Kind, is_alone: bool) -> bool {
        let is_near =
            kind == Kind::Read && !is_alone && self.settings.max_lag_ms.is_some() && forwarder.identity.owner.is_none();
        let is_same = forwarder.generation == self.proxy.generation && forwarder.is_near == is_near;
        if forwarder.wave.open > 0 {
            return is_same && !is_alone && forwarder.wave.has_room();
        }
        if !is_alone
            && !forwarder.is_flooding
            && self.clients[forwarder.client.index].backlog.bytes() > Threshold::ProxyWindow.get()
        {
            return false;
        }
        if !is_same {
            (forwarder.generation, forwarder.is_near) = (self.proxy.generation, is_near);
            forwarder.routes.clear();
        }
        forwarder.wave.clear();
        forwarder.wave.since = self.now;
        true
    }

    /// Executes a plan. Returns `None` if the command is local.
    pub(super) fn dispatch(
        &mut self,
        at: ClientSlot,
        request: &Request<'_>,
        command: &Command,
        plan: Plan,
    ) -> Result<Option<Flow>, Error> {
        self.with_forwarder(at, |relay, forwarder| relay.execute_plan(forwarder, request, command, plan))
    }

    fn execute_plan(
        &mut self,
        forwarder: &mut Forwarder,
        request: &Request<'_>,
        command: &Command,
        plan: Plan,
    ) -> Result<Option<Flow>, Error> {
        let (args, at) = (request.args, forwarder.client.index);
        let (kind, is_alone) = match plan {
            Plan::Here => return Ok(None),
            Plan::One(_, kind) => (kind, matches!(kind, Kind::Blocking | Kind::Watch)),
            Plan::Primaries(_, kind) | Plan::Nodes(_, kind) => (kind, true),
            Plan::Split(_) | Plan::Exec => (kind_of(command), false),
            Plan::Scan => (Kind::Read, true),
        };
        if !self.join_wave(forwarder, kind, is_alone) {
            return Ok(Some(Flow::Retry(StallReason::Drain)));
        }
        let is_private = matches!(kind, Kind::Blocking | Kind::Watch);
        if forwarder.wave.open == 0 && (is_private || self.clients[at].session.tracking.is_some()) {
            self.renew_identity(forwarder, true);
        }
        let is_untracked =
            kind == Kind::Read && forwarder.identity.tracking.is_some() && !self.clients[at].session.tracks_reads();
        let kind = if is_untracked { Kind::UntrackedRead } else { kind };
        match plan {
            Plan::Here | Plan::Exec => return self.forward_transaction(forwarder),
            Plan::One(slot, _) => {
                common_slot(
                    "watch",
                    forwarder.watch.filter(|_| kind == Kind::Watch).map(|(slot, _)| slot).into_iter().chain([slot]),
                )?;
                match self.body_of_script(command, args) {
                    Some((name, body)) => self.forward(forwarder, &[&[name, &body], &args[2..]].concat(), slot, kind),
                    None => self.forward(forwarder, args, slot, kind),
                }
            }
            Plan::Split(layout) => self.split(forwarder, args, layout, kind),
            Plan::Primaries(merge, _) => {
                let parts: Vec<Part<'_>> =
                    self.first_slots().into_iter().map(|(_, slot)| (Target::Slot(slot), kind, args.to_vec())).collect();
                parts.first().ok_or(Error::ClusterDown)?;
                self.gather(forwarder, merge, &parts);
            }
            Plan::Nodes(merge, _) => self.send_to_all_nodes(forwarder, args, merge, kind)?,
            Plan::Scan => self.scan_cluster(forwarder, args)?,
        }
        Ok(Some(if is_alone { Flow::Blocked } else { Flow::Done }))
    }

    /// Rewrites EVALSHA to EVAL if the script is cached here, because the upstream node may lack it. Caches EVAL bodies
    /// for this purpose.
    pub(super) fn body_of_script(&mut self, command: &Command, args: &[&[u8]]) -> Option<(&'static [u8], Vec<u8>)> {
        let name: &[u8] = match command.spec.full_name() {
            _ if !matches!(command.run, Run::Script) => return None,
            "evalsha" => b"EVAL",
            "evalsha_ro" => b"EVAL_RO",
            "eval" | "eval_ro" if !self.scripts.has(&sha_of(args[1])) => {
                self.proxy.effects.push(Effect::CacheScript(args[1].into()));
                return None;
            }
            _ => return None,
        };
        self.scripts.find(args[1]).map(|(_, script)| (name, script.body.to_vec()))
    }

    /// Forwards a command. The command is re-encoded, because the upstream node might parse the client's original bytes
    /// differently, which would desynchronize a shared link.
    #[inline(always)]
    fn forward(&mut self, forwarder: &mut Forwarder, args: &[&[u8]], slot: Slot, kind: Kind) {
        let (start, number) = (forwarder.wave.text.len(), self.clients[forwarder.client.index].reserve_reply());
        encode(&mut forwarder.wave.text, args);
        self.call(forwarder, (start, 0), Target::Slot(slot), kind, Sink::Client(number));
        self.retry_if_due(forwarder, false);
    }

    fn gather(&mut self, forwarder: &mut Forwarder, merge: Merge, parts: &[Part<'_>]) {
        let number = self.clients[forwarder.client.index].reserve_reply();
        self.gather_into(forwarder, number, merge, parts);
    }

    /// Sends one or more calls whose replies are merged into reply `number`.
    pub(super) fn gather_into(&mut self, forwarder: &mut Forwarder, number: u32, merge: Merge, parts: &[Part<'_>]) {
        let gather = forwarder.wave.gathers.len() as u32;
        forwarder.wave.gathers.push(Gather {
            merge,
            number,
            parts: vec![Vec::new(); parts.len()],
            missing: parts.len(),
        });
        for ((target, kind, args), part) in parts.iter().zip(0..) {
            let start = forwarder.wave.text.len();
            encode(&mut forwarder.wave.text, args);
            self.call(forwarder, (start, 0), *target, *kind, Sink::Gather(gather, part));
        }
    }

    fn split(&mut self, forwarder: &mut Forwarder, args: &[&[u8]], layout: Separable, kind: Kind) {
        let (mut parts, mut part_by_slot, mut order): (Vec<Part<'_>>, _, _) =
            (Vec::new(), HashMap::default(), Vec::new());
        let (args, suffix) = args.split_at(args.len() - layout.suffix);
        for key_args in args[1..].chunks(layout.group) {
            let slot = Slot::of_key(key_args[0]);
            let index = *part_by_slot.entry(slot).or_insert_with(|| {
                parts.push((Target::Slot(slot), kind, vec![args[0]]));
                parts.len() - 1
            });
            parts[index].2.extend(key_args);
            order.push(index as u32);
        }
        parts.iter_mut().for_each(|part| part.2.extend(suffix));
        let merge = match layout.combine {
            Combine::Values => Merge::Values(order),
            Combine::Ok => Merge::All,
            Combine::Sum => Merge::Sum,
        };
        self.gather(forwarder, merge, &parts);
    }

    /// Returns each primary's topology index and first slot.
    pub(super) fn first_slots(&self) -> Vec<(u16, Slot)> {
        let mut seen = vec![false; self.topology.nodes.len()];
        let owned = self.topology.owners.iter().copied().zip(Slot::all()).filter(|(node, _)| *node != NO_NODE);
        owned.filter(|(node, _)| !std::mem::replace(&mut seen[usize::from(*node)], true)).collect()
    }

    fn send_to_all_nodes(
        &mut self,
        forwarder: &mut Forwarder,
        args: &[&[u8]],
        merge: Merge,
        kind: Kind,
    ) -> Result<(), Error> {
        let topology = self.topology;
        let own = self.link_to(forwarder, topology.me, Purpose::Commands)?;
        let mut parts = vec![(Target::Link(own), Kind::Write, args.to_vec())];
        for (node, index) in topology.nodes.iter().zip(0..).filter(|(node, _)| !is_unavailable(node)) {
            let args = match merge {
                Merge::Info if node.is_replica() => continue,
                Merge::Info => args.to_vec(),
                _ if index == topology.me => continue,
                Merge::Receivers => vec![&b"PUBSUB"[..], b"NUMSUB", args[1]],
                _ => args.to_vec(),
            };
            parts.push((Target::Link(self.link_to(forwarder, index, Purpose::Commands)?), kind, args));
        }
        self.gather(forwarder, merge, &parts);
        Ok(())
    }

    /// Runs a SCAN step on the node that owns the cursor's slot. The step is limited to the consecutive slots with the same
    /// owner, starting at the cursor's slot.
    fn scan_cluster(&mut self, forwarder: &mut Forwarder, args: &[&[u8]]) -> Result<(), Error> {
        let cursor = parse_cursor(args[1])?;
        let slot = Slot::new(slot_of_cursor(cursor) as u16).ok_or(Error::Syntax)?;
        let owners = &self.topology.owners[slot.index()..];
        let slots = slot.index()..slot.index() + owners.iter().take_while(|owner| **owner == owners[0]).count();
        let is_foreign = self.topology.owner(slot).is_some_and(|node| node.is_foreign);
        let cursor = if is_foreign { cursor / SLOTS as u64 } else { cursor }.to_string();
        let args = [&[args[0], cursor.as_bytes()], &args[2..]].concat();
        self.gather(forwarder, Merge::Scan { slots, is_foreign }, &[(Target::Slot(slot), Kind::Read, args)]);
        Ok(())
    }
}
