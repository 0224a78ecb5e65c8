//! Sends a WATCH whose keys are on one core as a [hop](super::hop), so that the client's pipeline continues.
//!
//! Until the hop returns with the keys' versions, the client's watches are *pending*: they hold the number of its reply instead.
//!
//! **Invariant:** each watcher in a store belongs to one watch of a client that is not pending, or to a hop in flight. EXEC waits
//! for pending watches. The simulated nodes of `testing.rs` check that no watcher outlives its client's watches.
//!
//! **Invariant:** a WATCH replies OK only after the store has its watchers. It is therefore never refused with its batch, but waits
//! for a busy script that has the store. `tests/server/several_cores/one_server.rs` checks that.

use crate::Plane;
use crate::client::transaction::Watch;
use crate::message::ThreadId;
use crate::message::hop::{HopBatch, HopCommand};
use crate::request::{Command, Flow, Outcome, Request};
use bumpalo::Bump;
use coreslot_base::ids::{ClientSlot, Db};
use coreslot_base::limits;
use coreslot_slot::Slot;

/// No version has this bit.
const PENDING: u64 = 1 << 63;

impl Watch {
    pub(crate) fn is_pending(&self) -> bool {
        self.version & PENDING != 0
    }

    fn pending(db: Db, key: &[u8], number: u32) -> Watch {
        Watch { db, key: key.into(), version: PENDING | u64::from(number) }
    }
}

impl Command {
    pub(crate) fn is_watch(&self) -> bool {
        self.spec.full_name() == "watch"
    }
}

impl Plane {
    /// Forwards a WATCH. Returns `None` if its handler must run instead.
    pub(crate) fn forward_watch(&mut self, at: ClientSlot, request: &Request<'_>) -> Option<Flow> {
        let slot = request.key?.slot;
        let core = self.routes.core(slot)?;
        let client = &self.clients[at];
        let session = &client.session;
        let keys = &request.args[1..];
        let is_there = |key: &&[u8]| match self.settings.cluster_enabled {
            true => Slot::of_key(key) == slot,
            false => self.routes.core(Slot::of_key(key)) == Some(core),
        };
        let is_plain = session.multi.is_none()
            && !session.ends.is_proxied
            && !self.role.state().loading
            && !self.scripts.is_busy()
            // A forwarded WATCH is not timed.
            && !self.stats.is_slow(0)
            && session.watches.len() + keys.len() <= limits::MAX_WATCHES
            && keys[1..].iter().all(is_there);
        if !is_plain || core == self.core() && !client.has_hops() {
            return None;
        }
        let db = session.db;
        let mut new = Vec::new();
        for key in keys {
            let first = Watch { db, key: (*key).into(), version: 0 };
            match session.watches.range(&first..).next().filter(|old| old.db == db && old.key == first.key) {
                // That hop may fail.
                Some(old) if old.is_pending() => return None,
                Some(_) => {}
                None => new.push(*key),
            }
        }
        let flow = self.hop(at, request, session.slot_access_for(request.admitted()), core);
        if flow == Flow::Done {
            let client = &mut self.clients[at];
            let number = client.hops.last;
            client.session.watches.extend(new.into_iter().map(|key| Watch::pending(db, key, number)));
        }
        Some(flow)
    }

    /// Replies BUSY to the commands of a batch, except for WATCH. Returns a batch of those, which takes the place of `batch`.
    #[cold]
    pub(crate) fn refuse_all_but_watches(
        &mut self,
        from: ThreadId,
        mut batch: Box<HopBatch>,
        bump: &Bump,
    ) -> Option<Box<HopBatch>> {
        let is_watch = |entry: &HopCommand| self.registry.by_id(entry.command).is_watch();
        if batch.has_watch && batch.commands.iter().all(is_watch) {
            return Some(batch);
        }
        let mut watches = None;
        if batch.commands.iter().any(is_watch) {
            debug_assert!(batch.round.is_none(), "a round with a WATCH waits whole");
            let kept: &mut Box<HopBatch> = watches.insert(Box::default());
            kept.stamp = batch.stamp;
            kept.acl_version = batch.acl_version;
            kept.pass = batch.pass.clone();
            kept.has_watch = true;
            let mut rest = batch.args(bump);
            for entry in &batch.commands {
                let args = rest.split_off(..entry.argc as usize).unwrap_or_default();
                if is_watch(entry) {
                    kept.push_from(*entry, args, &batch.long_arguments);
                }
            }
            batch.drop_commands(is_watch);
            batch.has_left_watches = true;
        }
        self.refuse_batch(from, batch, &self.scripts.busy_error(), bump);
        watches
    }

    /// Runs a forwarded WATCH. Returns the versions of its keys, unless it is rejected.
    #[inline(never)]
    pub(crate) fn watch_for_hop(&mut self, entry: &HopCommand, args: &[&[u8]], out: &mut Vec<u8>) -> Option<Vec<u64>> {
        if let Err(error) = self.admit_hop(entry, self.registry.by_id(entry.command), args) {
            out.extend(self.stats.rejection(entry.command, &error));
            return None;
        }
        let mut shard = self.shard(self.core()).expect("a batch runs with its store");
        let versions = Vec::from_iter(args[1..].iter().map(|key| shard.watch(entry.db, key)));
        debug_assert!(!versions.contains(&0), "no slot changes cores while a hop is in flight");
        out.extend_from_slice(b"+OK\r\n");
        self.stats.defer(entry.command, Outcome::Done);
        Some(versions)
    }

    /// Ends the pending watches of the commands that a returned batch has answered.
    #[inline(never)]
    pub(super) fn settle_watches(&mut self, batch: &HopBatch, bump: &Bump) {
        if batch.has_left_watches {
            self.outbox.expect_batch();
        }
        let mut rest = batch.args(bump);
        let mut versions = batch.versions.iter().peekable();
        for (index, entry) in batch.commands[..batch.ends.len()].iter().enumerate() {
            let args = rest.split_off(..entry.argc as usize).unwrap_or_default();
            if self.registry.by_id(entry.command).is_watch() {
                let versions = versions.next_if(|(of, _)| *of == index).map_or(&[][..], |(_, versions)| versions);
                self.settle_watch(entry, &args[1..], versions);
            }
        }
    }

    /// Gives the pending watches of a WATCH their `versions`, or removes them if there are none. Releases the watchers that the
    /// client does not need: it had the key already, or has dropped its watches since.
    pub(super) fn settle_watch(&mut self, entry: &HopCommand, keys: &[&[u8]], versions: &[u64]) {
        let mut unneeded = Vec::new();
        for (index, key) in keys.iter().enumerate() {
            let pending = Watch::pending(entry.db, key, entry.number);
            let watches = self.clients.get_mut(entry.client).map(|client| &mut client.session.watches);
            let watches = watches.and_then(|watches| watches.remove(&pending).then_some(watches));
            match (watches, versions.get(index)) {
                (Some(watches), Some(&version)) => _ = watches.insert(Watch { version, ..pending }),
                (_, None) => {}
                (None, Some(_)) => unneeded.push((entry.db, pending.key)),
            }
        }
        self.unwatch(unneeded.into_iter());
    }
}
