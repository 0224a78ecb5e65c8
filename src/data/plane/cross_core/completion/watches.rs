//! Completes a forwarded WATCH, and releases watchers.

use super::Completion;
use crate::client::transaction::Watch;
use crate::client::{Client, PendingReply};
use crate::message::Notice;
use crate::message::hop::{HopCommand, Watched};
use coreslot_base::ids::{ClientSlot, CoreId, Db};
use std::collections::{BTreeMap, BTreeSet};

impl Completion<'_> {
    /// Gives the pending watches of a WATCH their versions, or removes them if it was rejected. Releases the watchers that the
    /// client has dropped since.
    pub fn complete_watch(&mut self, entry: &HopCommand, keys: &[&[u8]], watched: &Watched, reply: &[u8]) {
        let versions = if let Watched::Versions(versions) = watched { &versions[..] } else { &[] };
        let awaits_reply = |client: &Client| {
            matches!(client.queue.get(entry.number.wrapping_sub(client.front) as usize), Some(PendingReply::Waiting))
        };
        let gets_reply = self.clients.get(entry.client).is_some_and(awaits_reply);
        let mut unneeded = Vec::new();
        for (index, key) in keys.iter().enumerate() {
            let pending = Watch::pending(entry.db, key, entry.number);
            let watches = self.clients.get_mut(entry.client).map(|client| &mut client.session.watches);
            let watches = watches.and_then(|watches| watches.remove(&pending).then_some(watches));
            match (watches, versions.get(index)) {
                (Some(watches), Some(&version)) => _ = watches.insert(Watch { version, ..pending }),
                // The client cannot learn of the rejection, so its transaction must fail.
                (Some(watches), None) if !gets_reply => _ = watches.insert(Watch { version: 0, ..pending }),
                (_, None) => {}
                (None, Some(_)) => unneeded.push((entry.db, pending.key)),
            }
        }
        self.unwatch(unneeded.into_iter());
        if let Some(client) = self.clients.get_mut(entry.client).filter(|client| client.is_pending(entry.number)) {
            self.out.deliver(client, entry.number, reply);
        }
    }

    /// Replies to a client's WATCH commands before their hops have returned.
    #[cold]
    pub fn answer_watches(&mut self, at: ClientSlot) {
        let client = &mut self.clients[at];
        for number in BTreeSet::from_iter(client.session.watches.iter().filter_map(Watch::reply_number)) {
            if client.is_pending(number) {
                self.out.deliver(client, number, b"+OK\r\n");
                self.blocked.resume_later(client.reference);
            }
        }
    }

    /// Releases one watcher of each key.
    pub fn unwatch(&mut self, keys: impl Iterator<Item = (Db, Box<[u8]>)>) {
        let mut remote: BTreeMap<CoreId, Vec<_>> = BTreeMap::new();
        for (db, bytes) in keys {
            let key = self.hasher.key(&bytes);
            let core = self.stores.owners().of(key.slot);
            match self.stores.at(core) {
                Some(store) => store.unwatch(db, &key),
                None => remote.entry(core).or_default().push((db, bytes)),
            }
        }
        for (core, keys) in remote {
            self.outbox.notify(core, Notice::Unwatch(keys));
        }
    }
}
