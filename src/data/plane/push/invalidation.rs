//! Invalidation messages for client-side caching (CLIENT TRACKING).
//!
//! ```text
//! store: the readers of each key, and the broadcast prefixes
//!   | after each command; readers on this core are notified at once     `collect`, `notify_local_readers`
//! the changes of this turn
//!   | one message per affected core, ahead of the turn's other messages  `flush`
//! the client's core, which writes or redirects the message              `invalidate`
//! ```
//!
//! An invalidation is sent after the pending replies to commands that use its key, because the client would otherwise cache a
//! stale value. It is sent before the other pending replies. Those may reflect writes made after the key changed, and the client
//! must not see such a write while it still caches the key's old value. If both apply, it is sent more than once.

use crate::client::Client;
use crate::client::table::Clients;
use crate::client::tracking::{Mode, Tracking};
use crate::message::Notice;
use crate::message::push::{ChangedKey, Invalidation};
use crate::output::Out;
use crate::push::fence::{Fences, is_caching};
use crate::push::in_flight::{KeysInFlight, MAX_KEYS};
use crate::request::{Request, Run, StallReason};
use coreslot_base::ids::{ClientRef, CoreId};
use coreslot_base::limits;
use coreslot_base::simulation::RarePath;
use coreslot_resp::{Proto, Reply};
use coreslot_slot::Slot;
use coreslot_storage::origin::Origin;
use coreslot_storage::store::{Cause, Change, Prefixes, Stores};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// The channel on which RESP2 clients receive invalidations.
const CHANNEL: &[u8] = b"__redis__:invalidate";

/// Stands for the hashes of the keys that a script has not declared.
const ANY_KEY: u64 = 0;

/// The keys of one message. `None` means all keys.
pub type Keys = Option<Vec<Arc<[u8]>>>;

/// Where invalidations go.
pub struct Recipients<'a> {
    /// This core's clients.
    pub clients: &'a mut Clients,
    /// The output buffer for this core's clients.
    pub out: &'a mut Out,
    /// Messages for other cores, which the caller sends.
    pub notices: Vec<(CoreId, Notice)>,
}

impl Recipients<'_> {
    fn tracking(&self, client: ClientRef) -> Option<&Tracking> {
        self.clients.get(client)?.session.tracking.as_deref()
    }

    /// Notifies a client that the target of its REDIRECT has disconnected.
    pub fn redirection_broke(&mut self, client: ClientRef) {
        let Some(client) = self.clients.get_mut(client) else { return };
        let Some(redirect) = client.session.tracking.as_mut().and_then(|tracking| tracking.redirect.as_mut()) else {
            return;
        };
        redirect.broken = true;
        let id = redirect.id;
        if client.session.proto == Proto::Resp3 && !client.is_in_exec() {
            let mut reply = self.out.message_to(client);
            reply.push(2);
            reply.bulk(b"tracking-redir-broken");
            reply.int(id.0 as i64);
        }
    }
}

/// The tracking state of one core.
#[derive(Default)]
pub struct Invalidations {
    core: CoreId,
    clients: BTreeSet<ClientRef>,
    /// The broadcast (BCAST) prefixes of each core's clients, indexed by core.
    prefixes: Vec<Prefixes>,
    /// The union of `prefixes`.
    every_prefix: Prefixes,
    /// The last known number of tracked keys on each core.
    sizes: Vec<usize>,
    /// The number of tracked keys that this core last reported to the other cores.
    reported_size: usize,
    /// This turn's changes, each with the client that made it.
    changes: Vec<(Change, Option<Origin>)>,
    was_flushed: bool,
    /// The number of entries at the start of `changes` for which this core has already notified its own clients that read the
    /// key.
    notified: usize,
    /// Invalidations that are delayed because their client must receive a reply first. The flag is true for a redirected message.
    held: Vec<(ClientRef, Keys, bool)>,
    /// The client of the running script.
    script_caller: Option<ClientRef>,
    in_flight: KeysInFlight,
    /// The key hashes of each caching client's last command or transaction, which no gap follows yet.
    last_keys: BTreeMap<ClientRef, Vec<u64>>,
    pub(crate) fences: Fences,
    /// The bytes of invalidations in each client's output of this turn.
    written: BTreeMap<ClientRef, usize>,
}

impl Invalidations {
    /// Creates the state of a core without tracking clients.
    pub fn new(core: CoreId, cores: usize) -> Invalidations {
        let mut invalidations = Invalidations { core, ..Invalidations::default() };
        invalidations.set_cores(cores);
        invalidations
    }

    /// Sets the number of cores.
    pub fn set_cores(&mut self, cores: usize) {
        self.prefixes.resize_with(cores, Prefixes::default);
        self.sizes.resize(cores, 0);
    }

    pub(crate) fn cores(&self) -> usize {
        self.sizes.len()
    }

    /// Turns tracking on or off for a client. Returns its previous state.
    pub fn set_tracking(&mut self, client: &mut Client, tracking: Option<Box<Tracking>>) -> Option<Box<Tracking>> {
        _ = if tracking.is_some() {
            self.clients.insert(client.reference)
        } else {
            self.clients.remove(&client.reference)
        };
        self.in_flight.remove(client.reference);
        self.last_keys.remove(&client.reference);
        self.written.remove(&client.reference);
        self.fences.set_tracking(!self.clients.is_empty());
        let previous = std::mem::replace(&mut client.session.tracking, tracking);
        client.refresh_fast_path();
        previous
    }

    /// Returns the number of tracking clients.
    pub fn client_count(&self) -> usize {
        self.clients.len()
    }

    /// Returns the broadcast prefixes of this core's clients.
    pub fn own_prefixes(&self, clients: &Clients) -> Prefixes {
        let prefixes =
            self.clients.iter().filter_map(|client| match &clients.get(*client)?.session.tracking.as_ref()?.mode {
                Mode::Broadcast(prefixes) => Some(prefixes),
                Mode::Reads(_) => None,
            });
        prefixes.flatten().collect::<BTreeSet<_>>().into_iter().cloned().collect()
    }

    /// Returns the broadcast prefixes of each core.
    pub fn prefixes_by_core(&self) -> &[Prefixes] {
        &self.prefixes
    }

    /// Returns the broadcast prefixes of the node.
    pub fn every_prefix(&self) -> &Prefixes {
        &self.every_prefix
    }

    /// Replaces the broadcast prefixes of `core`.
    pub fn set_prefixes(&mut self, stores: &mut Stores, core: CoreId, prefixes: Prefixes) {
        self.prefixes[core.index()] = prefixes;
        let every: BTreeSet<&Box<[u8]>> = self.prefixes.iter().flat_map(|prefixes| prefixes.iter()).collect();
        self.every_prefix = every.into_iter().cloned().collect();
        stores.iter_mut().for_each(|(_, store)| store.set_heard_prefixes(&self.every_prefix));
    }

    /// Enforces `tracking-table-max-keys`: while the node exceeds the limit `max`, this core evicts tracked keys until it is
    /// within its equal share of the limit.
    pub fn limit_readers(&mut self, stores: &mut Stores, max: usize) {
        let (Some(store), index, cores) = (stores.at(self.core), self.core.index(), self.sizes.len()) else { return };
        self.sizes[index] = store.read_counts().0;
        let total: usize = self.sizes.iter().sum();
        if max > 0 && total > max {
            let excess = self.sizes[index].saturating_sub(max / cores + usize::from(index < max % cores));
            store.forget_readers(excess.min(total - max).min(limits::TRACKING_EVICTIONS_PER_STEP));
            self.sizes[index] = store.read_counts().0;
        }
    }

    /// Returns this core's number of tracked keys if it has changed since it was last reported.
    pub fn take_size_change(&mut self) -> Option<usize> {
        Some(self.sizes[self.core.index()]).filter(|size| std::mem::replace(&mut self.reported_size, *size) != *size)
    }

    /// Records another core's number of tracked keys.
    pub fn set_table_size(&mut self, core: CoreId, size: usize) {
        self.sizes[core.index()] = size;
    }

    /// Takes the changes that the stores have recorded for tracking. `origin` is the client whose command has just run.
    #[cold]
    pub fn collect(&mut self, stores: &mut Stores, origin: Option<Origin>) {
        for (_, store) in stores.iter_mut().filter(|(_, store)| store.has_changes()) {
            let changes = store.take_changes();
            self.was_flushed |= changes.all;
            self.changes.extend(changes.keys.into_iter().map(|change| {
                let by = origin.filter(|_| change.cause == Cause::Written);
                (change, by)
            }));
        }
    }

    /// Records the keys of the command that a tracking client has just forwarded to another core. `None` means that the command
    /// may use any key.
    pub(crate) fn forwarded(&mut self, client: &Client, keys: Option<&[&[u8]]>) {
        self.in_flight.add(client, keys);
    }

    /// Called before each command of a tracking client is dispatched.
    pub(crate) fn begin_command(&mut self, client: &mut Client, request: &Request<'_>, out: &Out) {
        if self.sizes.len() == 1 || !is_caching(client) {
            return;
        }
        let keys = self.last_keys.entry(client.reference).or_default();
        if client.session.multi.is_none() && !keys.is_empty() {
            out.leave_gap(client, std::mem::take(keys));
        }
        let is_answered =
            !client.session.reply_mode.is_silent() && client.session.multi.as_ref().is_none_or(|multi| !multi.broken);
        if let Some(command) = request.command.filter(|it| is_answered && it.spec.arity_fits(request.args.len())) {
            keys.extend(command.spec.keys_in(request.args).iter().map(|key| xxh3_64(key)));
            keys.extend(matches!(command.run, Run::Script).then_some(ANY_KEY));
        }
    }

    /// Called if that command has to be dispatched again.
    pub(crate) fn retract_command(&mut self, client: &Client) {
        if client.session.multi.is_none() {
            self.last_keys.remove(&client.reference);
        }
    }

    pub(crate) fn set_script_caller(&mut self, client: Option<ClientRef>) {
        self.script_caller = client;
    }

    /// Invalidates the collected keys for the clients of this core that have read them.
    pub(crate) fn notify_local_readers(&mut self, to: &mut Recipients<'_>) {
        let (first, mut reads) = (std::mem::replace(&mut self.notified, self.changes.len()), Vec::new());
        for (Change { key, readers, .. }, by) in &mut self.changes[first..] {
            let local = readers.iter().filter(|reader| reader.core == self.core);
            reads.extend(local.map(|reader| (key.clone(), reader.client, *by == Some(*reader))));
            readers.retain(|reader| reader.core != self.core);
        }
        self.invalidate(to, &Invalidation { reads, ..Invalidation::default() });
    }

    /// Returns whether an invalidation of all keys is pending.
    pub(crate) fn was_flushed(&self) -> bool {
        self.was_flushed
    }

    /// Returns whether [`flush`](Self::flush) has work.
    #[inline]
    pub fn has_pending(&self) -> bool {
        !self.changes.is_empty() || !self.held.is_empty() || self.was_flushed
    }

    /// Sends the invalidations for this turn's changes, and retries the delayed ones.
    pub fn flush(&mut self, to: &mut Recipients<'_>) {
        for (client, keys, is_redirected) in std::mem::take(&mut self.held) {
            self.write(to, client, keys, is_redirected);
        }
        let (all, mut broadcast) = (std::mem::take(&mut self.was_flushed), BTreeMap::new());
        let mut reads = vec![Vec::new(); self.sizes.len()];
        self.notified = 0;
        for (change, by) in std::mem::take(&mut self.changes) {
            for reader in change.readers {
                reads[reader.core.index()].push((change.key.clone(), reader.client, by == Some(reader)));
            }
            if change.cause != Cause::Forgotten {
                broadcast.insert(change.key, by);
            }
        }
        let broadcast: Arc<[_]> = broadcast.into_iter().collect();
        for (core, reads) in (0..).map(CoreId).zip(reads) {
            let broadcast = if self.prefixes[core.index()].is_empty() { Arc::default() } else { broadcast.clone() };
            if core == self.core {
                self.invalidate(to, &Invalidation { reads, broadcast, all });
            } else if all || !reads.is_empty() || !broadcast.is_empty() {
                to.notices.push((core, Notice::Invalidate(Box::new(Invalidation { reads, broadcast, all }))));
            }
        }
    }

    /// Notifies this core's clients.
    pub fn invalidate(&mut self, to: &mut Recipients<'_>, what: &Invalidation) {
        for (key, client, is_own) in &what.reads {
            // The client may have changed its mode since it read the key.
            let Some(Tracking { mode: Mode::Reads(_), no_loop, redirect }) = to.tracking(*client) else { continue };
            let keys = Some(vec![key.clone()]);
            match is_own {
                true if *no_loop => {}
                // The change was made by this client's own blocking command, which has just been unblocked. Hold the message
                // until that command's reply is written, later in this turn.
                true if redirect.is_none() && is_blocked(&to.clients[client.index]) => {
                    self.held.push((*client, keys, false))
                }
                true if self.insert_own(&mut to.clients[client.index], key) => {}
                true => self.notify(to, *client, keys),
                false => {
                    self.write_early_copy(to, *client, key);
                    self.notify(to, *client, keys)
                }
            }
        }
        if what.all {
            // Reset the known sizes of all tracking tables. Cores whose table is not empty will report its size again.
            self.sizes.fill(0);
            self.reported_size = usize::MAX;
            self.clients.clone().into_iter().for_each(|client| self.notify(to, client, None));
        }
        if !what.broadcast.is_empty() {
            self.clients.clone().into_iter().for_each(|client| self.broadcast(to, client, &what.broadcast));
        }
    }

    /// Sends a BCAST client one invalidation for each of its prefixes that matches a changed key.
    fn broadcast(&mut self, to: &mut Recipients<'_>, client: ClientRef, changed: &[ChangedKey]) {
        let Some(Tracking { mode: Mode::Broadcast(prefixes), no_loop, .. }) = to.tracking(client) else { return };
        let wanted = changed.iter().filter(|(_, by)| !*no_loop || *by != Some(Origin { core: self.core, client }));
        let matching =
            |prefix: &[u8]| wanted.clone().map(|(key, _)| key).filter(|key| key.starts_with(prefix)).cloned().collect();
        let messages: Vec<Vec<_>> = prefixes.iter().map(|prefix| matching(prefix)).collect();
        messages.into_iter().filter(|keys| !keys.is_empty()).for_each(|keys| self.notify(to, client, Some(keys)));
    }

    /// Sends a message to a tracking client, or to the target of its REDIRECT.
    pub fn notify(&mut self, to: &mut Recipients<'_>, client: ClientRef, keys: Keys) {
        let (Some(tracking), from) = (to.tracking(client), Origin { core: self.core, client }) else { return };
        match tracking.redirect.as_ref().map(|redirect| redirect.to) {
            None => self.write(to, client, keys, false),
            Some(target) if target.core == self.core => self.redirected(to, from, target.client, keys),
            Some(target) => to.notices.push((target.core, Notice::Redirected { from, to: target.client, keys })),
        }
    }

    /// Delivers a message that `from` has redirected to a client of this core.
    pub fn redirected(&mut self, to: &mut Recipients<'_>, from: Origin, target: ClientRef, keys: Keys) {
        match to.clients.get(target) {
            Some(_) => self.write(to, target, keys, true),
            None if from.core == self.core => to.redirection_broke(from.client),
            None => to.notices.push((from.core, Notice::RedirectionBroke(from.client))),
        }
    }

    /// Writes an invalidation message. In RESP2, only a subscriber can receive invalidations, and only redirected ones.
    fn write(&mut self, to: &mut Recipients<'_>, target: ClientRef, keys: Keys, is_redirected: bool) {
        let Some(client) = to.clients.get_mut(target) else { return };
        let head: &[&[u8]] = match client.session.proto {
            Proto::Resp3 => &[b"invalidate"],
            Proto::Resp2 if is_redirected && client.session.subscriptions.is_some() => &[b"message", CHANNEL],
            Proto::Resp2 => return,
        };
        let overtakes = client.waiting.as_ref().is_some_and(|waiting| waiting.number == client.front)
            || matches!(keys.as_deref(), Some([key]) if self.in_flight.is_unrelated(client, key));
        // The message must follow the replies to the client's hops. At the end of the reply queue, however, it would be behind
        // the client's blocking command, and could wait forever. Keep it in `held` until the replies to the hops have arrived.
        let awaits_hops = !overtakes && is_blocked(client) && client.has_hops();
        if awaits_hops || client.is_in_exec() || self.script_caller == Some(target) {
            return self.held.push((target, keys, is_redirected));
        }
        RarePath::InvalidationSent.reached();
        let slot = keys.as_ref().and_then(|keys| keys.first()).filter(|_| overtakes).map(|key| Slot::of_key(key));
        let message = encode(client.session.proto, head, keys);
        if let Some(waiting) = client.waiting.as_deref_mut().filter(|_| overtakes && !is_redirected)
            && let Some(overtaken) = &mut waiting.overtaken
            && slot.is_none_or(|slot| waiting.slots.contains(&slot))
            && std::mem::replace(&mut overtaken.is_due, true)
        {
            overtaken.messages.insert(message.clone());
        }
        if is_caching(client) && (overtakes || client.takes_messages_at_once()) {
            *self.written.entry(target).or_default() += message.len();
        }
        if overtakes { to.out.push_ahead(client, &message) } else { to.out.push_message(client, &message) }
    }

    /// Tries to put the invalidation of a client's own write before the replies to its later commands on other keys.
    fn insert_own(&self, client: &mut Client, key: &Arc<[u8]>) -> bool {
        let hashes = [xxh3_64(key), ANY_KEY];
        let is_last = self
            .last_keys
            .get(&client.reference)
            .is_some_and(|last| last.len() > MAX_KEYS || hashes.iter().any(|it| last.contains(it)));
        !is_last
            && is_caching(client)
            && client.withheld.as_mut().is_some_and(|withheld| {
                withheld
                    .gaps()
                    .insert_after_last(hashes, &encode(Proto::Resp3, &[b"invalidate"], Some(vec![key.clone()])))
            })
    }

    /// Sends copies of an invalidation ahead of the replies that the invalidation itself has to follow.
    fn write_early_copy(&mut self, to: &mut Recipients<'_>, target: ClientRef, key: &Arc<[u8]>) {
        let client = &mut to.clients[target.index];
        client.hops.flags.may_have_partial_reply &= client.awaits_reply();
        if self.sizes.len() == 1 || !is_caching(client) || client.hops.flags.may_have_partial_reply {
            return;
        }
        let message = || encode(Proto::Resp3, &[b"invalidate"], Some(vec![key.clone()]));
        if client.withheld.is_some() || self.fences.needed().is_some() && self.has_replies(client, to.out) {
            let withheld = client.withheld.get_or_insert_default();
            withheld.push_front(&message());
            withheld.gaps().insert_after_each(xxh3_64(key), &message());
        } else if self.in_flight.has_other_keys(client, key) && !self.in_flight.is_unrelated(client, key) {
            to.out.push_ahead(client, &message());
        }
    }

    /// Returns whether the client's output of this turn has more than invalidations and neutral replies.
    pub(crate) fn has_replies(&self, client: &Client, out: &Out) -> bool {
        out.bytes_of(client)
            > out.neutral_bytes(client.reference) + self.written.get(&client.reference).copied().unwrap_or(0)
    }

    pub(crate) fn end_turn(&mut self) {
        self.written.clear();
    }

    /// Panics unless `self.clients` contains exactly the clients that have tracking enabled.
    pub fn check_invariants(&self, clients: &Clients) {
        assert_eq!(
            self.clients,
            clients.iter().filter(|client| client.session.tracking.is_some()).map(|client| client.reference).collect()
        );
    }
}

pub(crate) fn encode(proto: Proto, head: &[&[u8]], keys: Keys) -> Vec<u8> {
    let mut message = Vec::with_capacity(128);
    let mut reply = Reply::new(&mut message, proto);
    reply.push(head.len() + 1);
    head.iter().for_each(|part| reply.bulk(part));
    match keys {
        Some(keys) => reply.bulks(keys),
        None => reply.null(),
    }
    message
}

fn is_blocked(client: &Client) -> bool {
    client.stall == Some(StallReason::Blocked)
}

#[cfg(test)]
mod tests {
    use super::*;
    use coreslot_base::ids::Db;
    use coreslot_storage::key::KeyHasher;
    use coreslot_storage::store::{Deadline, Store, StoreOptions};

    #[test]
    fn a_write_reaches_local_broadcast_clients_and_remote_readers_but_not_its_author() {
        let (hasher, mut clients, mut out) = (KeyHasher::new(1), Clients::default(), Out::default());
        let mut stores = Stores::single(Store::new(StoreOptions { databases: 1, hasher, seed: 1 }));
        let (mut state, client) = (Invalidations::new(CoreId(0), 3), clients.connect());
        let tracking = Tracking { mode: Mode::Broadcast([b"a"[..].into()].into()), redirect: None, no_loop: true };
        state.set_tracking(&mut clients[client.index], Some(Box::new(tracking)));
        state.set_prefixes(&mut stores, CoreId(0), state.own_prefixes(&clients));
        stores.home_mut().remember_reader(b"b1", Origin { core: CoreId(2), client });
        for (key, author) in [(b"a1", 0), (b"a2", 1), (b"b1", 1)] {
            stores.home_mut().set_string(Db(0), &hasher.key(key), b"", Deadline::Clear, 1);
            state.collect(&mut stores, Some(Origin { core: CoreId(author), client }));
        }
        let mut to = Recipients { clients: &mut clients, out: &mut out, notices: Vec::new() };
        state.flush(&mut to);
        assert!(matches!(&to.notices[..], [(CoreId(2), Notice::Invalidate(what))] if *what.reads[0].0 == *b"b1"));
        assert_eq!(out.bytes, b">2\r\n$10\r\ninvalidate\r\n*1\r\n$2\r\na2\r\n");
        assert!(!state.has_pending());
    }
}
