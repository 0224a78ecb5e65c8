//! Records the keys of the commands that tracking clients have forwarded to other cores. An invalidation may be sent ahead of the
//! replies to those commands only if none of them uses the invalidated key.

use crate::client::Client;
use coreslot_base::hash::HashMap;
use coreslot_base::ids::ClientRef;
use std::collections::VecDeque;
use xxhash_rust::xxh3::xxh3_64;

/// The maximum number of keys recorded per client. Further commands are assumed to use any key.
pub(super) const MAX_KEYS: usize = 256;

/// For each client, the keys of its hops in flight, as pairs of reply number and key hash, in reply order. A hash of `None` means
/// that the command may use any key.
#[derive(Default)]
pub(super) struct KeysInFlight(HashMap<ClientRef, VecDeque<(u32, Option<u64>)>>);

impl KeysInFlight {
    /// Records the keys of a client's most recent hop. `None` means that the command may use any key.
    pub(super) fn add(&mut self, client: &Client, keys: Option<&[&[u8]]>) {
        let (pending, number) = (self.0.entry(client.reference).or_default(), client.hops.last);
        drop_answered(pending, client);
        match keys.filter(|keys| pending.len() + keys.len() <= MAX_KEYS) {
            Some(keys) => pending.extend(keys.iter().map(|key| (number, Some(xxh3_64(key))))),
            None => {
                pending.pop_back_if(|(_, hash)| hash.is_none());
                pending.push_back((number, None));
            }
        }
    }

    pub(super) fn remove(&mut self, client: ClientRef) {
        self.0.remove(&client);
    }

    /// Returns whether the client's next reply is that of a hop, and some hop in flight may not use `key`.
    pub(super) fn has_other_keys(&mut self, client: &Client, key: &[u8]) -> bool {
        let Some(pending) = self.0.get_mut(&client.reference) else { return false };
        drop_answered(pending, client);
        let hash = Some(xxh3_64(key));
        pending.front().is_some_and(|(number, _)| *number == client.front)
            && pending
                .make_contiguous()
                .chunk_by(|one, next| one.0 == next.0)
                .any(|keys| keys.iter().all(|(_, used)| *used != hash))
    }

    /// Returns whether the client has hops in flight and none of them uses `key`. Checking hops is enough, because every keyed
    /// command that follows a pending hop is also sent as a hop.
    pub(super) fn is_unrelated(&mut self, client: &Client, key: &[u8]) -> bool {
        // Do not let an invalidation overtake a reply that is withheld for `ack-policy` or `read-policy`: that reply's byte
        // offset in the output is already recorded, and inserting a message would shift it. Replies to proxied commands must not
        // be overtaken either, because their keys are not recorded here.
        let Some(pending) =
            self.0.get_mut(&client.reference).filter(|_| client.withheld.is_none() && !client.session.ends.is_proxied)
        else {
            return false;
        };
        drop_answered(pending, client);
        let hash = xxh3_64(key);
        pending.front().is_some_and(|(number, _)| *number == client.front)
            && pending.iter().all(|(_, used)| used.is_some_and(|used| used != hash))
    }
}

fn drop_answered(pending: &mut VecDeque<(u32, Option<u64>)>, client: &Client) {
    while pending.pop_front_if(|(number, _)| number.wrapping_sub(client.front) as usize >= client.queue.len()).is_some()
    {
    }
}
