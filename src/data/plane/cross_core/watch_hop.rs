//! WATCH. Keys of other cores are watched by a [hop](super::hop) to each, so that the client's pipeline continues.
//!
//! Until a hop returns with the keys' versions, its watches are *pending*: they hold the number of its reply instead.
//!
//! **Invariant:** each watcher in a store belongs to one watch of a client that is not pending, or to a hop in flight. EXEC waits
//! for pending watches. The simulated nodes of `testing.rs` check that no watcher outlives its client's watches.
//!
//! **Invariant:** a store has its watchers before any write that follows the reply to WATCH, and before the client's later reads. The
//! reply normally returns with the hop. While a script is busy, it is given at once, because the client may want to kill that script:
//! no read can run then, and later writes queue behind the hop. `pipeline_tests.rs` checks that.

use crate::Plane;
use crate::admission::Candidate;
use crate::client::transaction::Watch;
use crate::message::hop::{HopCommand, Watched, Work};
use crate::request::{Done, Flow, Request, StallReason};
use coreslot_base::ids::{ClientSlot, CoreId};
use coreslot_base::limits;
use coreslot_base::simulation::Threshold;
use coreslot_resp::Error;
use coreslot_slot::Slot;
use std::collections::{BTreeMap, BTreeSet};

impl Plane {
    /// Handles WATCH outside a transaction.
    pub(super) fn watch(&mut self, at: ClientSlot, request: &Request<'_>) -> Done {
        let (client, command, here) = (&self.clients[at], request.admitted(), self.core());
        let (db, slot_access) = (client.session.db, client.session.slot_access_for(command));
        self.routes.one_slot(&request.args[1..], slot_access, &self.topology)?;
        let mut new: BTreeMap<CoreId, BTreeSet<&[u8]>> = BTreeMap::new();
        for key in &request.args[1..] {
            let first = Watch { db, key: (*key).into(), version: 0 };
            match client.session.watches.range(&first..).next().filter(|old| old.db == db && old.key == first.key) {
                // That WATCH may still fail.
                Some(old) if old.reply_number().is_some_and(|number| client.is_pending(number)) => {
                    return Ok(Flow::Retry(StallReason::Drain));
                }
                Some(_) => {}
                None => _ = new.entry(self.routes.owners().of(Slot::of_key(key))).or_default().insert(key),
            }
        }
        if client.session.watches.len() + new.values().map(BTreeSet::len).sum::<usize>() > limits::MAX_WATCHES {
            return Err(Error::new("ERR too many watched keys"));
        }
        let cores = new.keys().fold(0, |bits, core| bits | 1 << core.0);
        if cores == 0 || cores == 1 << here.0 && !client.must_hop(true) && !self.cross_core.lock.is_contended() {
            let slot = request.key.map(|key| (key.slot, slot_access));
            self.evict_and_admit(&[], Candidate::command((command, request.args), db, slot))?;
            for key in new.into_values().flatten() {
                let version = self.shard(here).expect("the store is not locked").watch(db, key);
                self.clients[at].session.watches.insert(Watch { db, key: key.into(), version });
            }
            return self.ok(at);
        }
        let client = &mut self.clients[at];
        if client.queue.len() >= Threshold::MaxOwedReplies.get() {
            return Ok(Flow::Retry(StallReason::Backlog));
        }
        let Some(order) = self.cross_core.round.add_parts(client, cores, 0) else {
            return Ok(Flow::Retry(StallReason::Drain));
        };
        while let Some((core, keys)) = new.pop_first() {
            // The last hop gives the reply, which waits for the others.
            let number = if new.is_empty() { client.reserve_reply() } else { client.delay_replies() };
            client.hops.last = number;
            client.session.watches.extend(keys.iter().map(|key| Watch::pending(db, key, number)));
            let args = Vec::from_iter([request.args[0]].into_iter().chain(keys));
            if client.session.tracking.is_some() {
                self.push.invalidations.forwarded(client, Some(&args[1..]));
            }
            let key = self.options.hasher.key(args[1]);
            let entry = HopCommand {
                client: client.reference,
                number,
                order,
                command: command.id(),
                db,
                argc: args.len() as u32,
                slot: key.slot,
                hash: key.hash,
                key: 1,
                proto: client.session.proto,
                tracks: false,
                slot_access,
            };
            let batch = self.outbox.batch_for(core, self.access.version(), &self.cross_core.gate);
            batch.push_work(entry, Work::Watch(Watched::Nothing), &args, &self.stores.arguments);
        }
        if self.scripts.is_busy() {
            self.completion().answer_watches(at);
        }
        Ok(Flow::Done)
    }

    /// Runs a forwarded WATCH, which its client's core has counted.
    #[inline(never)]
    pub(super) fn watch_for_hop(&mut self, entry: &HopCommand, args: &[&[u8]], out: &mut Vec<u8>) -> Watched {
        let line = (self.registry.by_id(entry.command), args);
        if let Err(error) = self.evict_and_admit(&[], Candidate::forwarded(entry, line)) {
            self.stats.commands.failed(entry.command);
            out.extend(self.stats.error_reply(&error));
            return Watched::Nothing;
        }
        let mut shard = self.shard(self.core()).expect("a batch runs with its store");
        let versions = Vec::from_iter(args[1..].iter().map(|key| shard.watch(entry.db, key)));
        debug_assert!(!versions.contains(&0), "no slot changes cores while a hop is in flight");
        out.extend_from_slice(b"+OK\r\n");
        Watched::Versions(versions)
    }
}
