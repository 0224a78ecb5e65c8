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
use crate::admission::Candidate;
use crate::client::transaction::Watch;
use crate::message::hop::{HopCommand, Watched, Work};
use crate::request::{Flow, Outcome, Request};
use coreslot_base::ids::ClientSlot;
use coreslot_base::limits;
use coreslot_slot::Slot;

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
        let flow =
            self.hop(at, request, session.slot_access_for(request.admitted()), core, Work::Watch(Watched::Nothing));
        if flow == Flow::Done {
            let client = &mut self.clients[at];
            let number = client.hops.last;
            client.session.watches.extend(new.into_iter().map(|key| Watch::pending(db, key, number)));
        }
        Some(flow)
    }

    /// Runs a forwarded WATCH.
    #[inline(never)]
    pub(crate) fn watch_for_hop(&mut self, entry: &HopCommand, args: &[&[u8]], out: &mut Vec<u8>) -> Watched {
        let line = (self.registry.by_id(entry.command), args);
        if let Err(error) = self.evict_and_admit(&[], Candidate::forwarded(entry, line)) {
            out.extend(self.stats.rejection(entry.command, &error));
            return Watched::Nothing;
        }
        let mut shard = self.shard(self.core()).expect("a batch runs with its store");
        let versions = Vec::from_iter(args[1..].iter().map(|key| shard.watch(entry.db, key)));
        debug_assert!(!versions.contains(&0), "no slot changes cores while a hop is in flight");
        out.extend_from_slice(b"+OK\r\n");
        self.stats.defer(entry.command, Outcome::Done);
        Watched::Versions(versions)
    }
}
