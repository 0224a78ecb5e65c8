//! Completes a forwarded WATCH, and releases watchers.

use super::Completion;
use crate::client::transaction::Watch;
use crate::message::Notice;
use crate::message::hop::{HopCommand, Watched};
use coreslot_base::ids::{CoreId, Db};
use std::collections::BTreeMap;

impl Completion<'_> {
    /// Gives the pending watches of a WATCH their versions, or removes them if it was rejected. Releases the watchers that the
    /// client does not need: it had the key already, or has dropped its watches since.
    pub fn complete_watch(&mut self, entry: &HopCommand, keys: &[&[u8]], watched: &Watched, reply: &[u8]) {
        let versions = if let Watched::Versions(versions) = watched { &versions[..] } else { &[] };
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
        if let Some(client) = self.clients.get_mut(entry.client) {
            self.out.deliver(client, entry.number, reply);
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
