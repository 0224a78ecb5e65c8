//! The subscriptions of one core's clients, and the delivery of messages to those clients.

use crate::client::Client;
use crate::client::subscriptions::Kind;
use crate::client::table::Clients;
use crate::output::Out;
use crate::subscribers::Subscribers;
use coreslot_base::chain::chunk_size;
use coreslot_base::glob::{self, Case};
use coreslot_base::heap;
use coreslot_base::ids::{ClientSlot, CoreId};
use coreslot_base::limits;
use coreslot_base::parcel::Parcel;
use coreslot_base::simulation::Threshold;
use coreslot_contract::publications::Published;
use coreslot_resp::{Error, Proto, Reply};
use smallvec::SmallVec;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

type Table = HashMap<Arc<[u8]>, BTreeSet<ClientSlot>>;

/// Subscribers by channel and pattern.
pub struct PubSub {
    core: CoreId,
    /// The node-wide subscriber counts, which publishers use for routing.
    directory: Subscribers,
    /// Indexed by [`Kind`].
    tables: [Table; 3],
}

fn confirm(client: &mut Client, out: &mut Out, (kind, verb): (Kind, &str), name: Option<&[u8]>) {
    client.session.subscriptions.take_if(|subscriptions| subscriptions.is_empty());
    client.refresh_fast_path();
    let count = client.session.subscriptions.as_ref().map_or(0, |subscriptions| subscriptions.reply_count(kind));
    let mut reply = out.message_to(client);
    reply.push(3);
    reply.bulk(verb.as_bytes());
    reply.bulk_or_null(name);
    reply.int(count as i64);
}

/// Sends messages to `subscribers`, encoding them once per protocol version. Each consists of `head` and one of `messages`. Returns the
/// number of subscribers.
fn broadcast(
    subscribers: &BTreeSet<ClientSlot>,
    clients: &mut Clients,
    out: &mut Out,
    head: &[&[u8]],
    messages: &[&[u8]],
) -> usize {
    let head_size: usize = head.iter().map(|part| part.len() + 16).sum();
    let size: usize = messages.iter().map(|message| head_size + message.len() + 32).sum();
    let encode = |proto| {
        let mut bytes = Vec::with_capacity(size);
        let mut reply = Reply::new(&mut bytes, proto);
        for message in messages {
            reply.push(head.len() + 1);
            head.iter().chain([message]).for_each(|part| reply.bulk(part));
        }
        bytes
    };
    let is_shared = size >= Threshold::AttachedFrom.get()
        || size >= limits::SHARED_FROM && out.size() + size * subscribers.len() > chunk_size();
    let mut copied = [None, None];
    let mut shared = [None, None];
    for at in subscribers {
        let client = &mut clients[*at];
        let proto = client.session.proto;
        let index = usize::from(proto == Proto::Resp3);
        match is_shared {
            true => {
                out.share_message(client, shared[index].get_or_insert_with(|| Parcel::from(Arc::new(encode(proto)))))
            }
            false => out.push_message(client, copied[index].get_or_insert_with(|| encode(proto))),
        }
    }
    subscribers.len()
}

/// Like [`broadcast`], for one long message whose encoded `payload` is shared with other subscriptions.
fn broadcast_payload(
    subscribers: &BTreeSet<ClientSlot>,
    clients: &mut Clients,
    out: &mut Out,
    head: &[&[u8]],
    payload: &Parcel,
) -> usize {
    let mut bytes = Vec::new();
    for at in subscribers {
        let client = &mut clients[*at];
        bytes.clear();
        let mut reply = Reply::new(&mut bytes, client.session.proto);
        reply.push(head.len() + 1);
        head.iter().for_each(|part| reply.bulk(part));
        out.push_message(client, &bytes);
        out.share_message(client, payload);
    }
    subscribers.len()
}

impl PubSub {
    /// Creates the state of a core without subscribers.
    pub fn new(core: CoreId, directory: Subscribers) -> PubSub {
        PubSub { core, directory, tables: Default::default() }
    }

    /// Subscribes a client to `names`, and sends it a confirmation for each name.
    pub fn subscribe(&mut self, client: &mut Client, out: &mut Out, kind: Kind, names: &[&[u8]]) -> Result<(), Error> {
        for name in names.iter().map(|name| Arc::<[u8]>::from(*name)) {
            let own = client.session.subscriptions.get_or_insert_default().of(kind);
            if own.len() >= limits::MAX_SUBSCRIPTIONS {
                return Err(Error::new("ERR too many subscriptions"));
            }
            if own.insert(name.clone()) {
                self.tables[kind as usize].entry(name.clone()).or_default().insert(client.reference.index);
                self.count(kind, &name, 1);
            }
            confirm(client, out, (kind, kind.verbs().0), Some(&name));
        }
        Ok(())
    }

    /// Unsubscribes a client from `names`, or from all subscriptions of this kind if `names` is empty.
    pub fn unsubscribe(&mut self, client: &mut Client, out: &mut Out, kind: Kind, names: &[&[u8]]) {
        let names: Vec<Arc<[u8]>> = match (names, &mut client.session.subscriptions) {
            ([], Some(own)) => own.of(kind).iter().cloned().collect(),
            _ => names.iter().map(|name| Arc::from(*name)).collect(),
        };
        if names.is_empty() {
            confirm(client, out, (kind, kind.verbs().1), None);
        }
        for name in names {
            if client.session.subscriptions.as_mut().is_some_and(|own| own.of(kind).remove(&name)) {
                self.remove(kind, &name, client.reference.index);
            }
            confirm(client, out, (kind, kind.verbs().1), Some(&name));
        }
    }

    /// Removes all of a client's subscriptions without sending replies.
    pub fn remove_client(&mut self, client: &mut Client) {
        let Some(mut own) = client.session.subscriptions.take() else { return };
        for kind in [Kind::Channel, Kind::Pattern, Kind::Shard] {
            own.of(kind).iter().for_each(|name| self.remove(kind, name, client.reference.index));
        }
    }

    /// Unsubscribes clients from shard channels that this node no longer serves. Proxied clients stay subscribed, because the
    /// proxy resubscribes on the new owner.
    pub fn retain_shard_channels(&mut self, clients: &mut Clients, out: &mut Out, is_served: impl Fn(&[u8]) -> bool) {
        let lost = self.channels(true).iter().filter(|(name, _)| !is_served(name));
        let lost: Vec<_> =
            lost.flat_map(|(name, subscribers)| subscribers.iter().map(|at| (name.clone(), *at))).collect();
        for (name, at) in lost {
            if !clients[at].session.ends.is_proxied {
                self.unsubscribe(&mut clients[at], out, Kind::Shard, &[&name]);
            }
        }
    }

    /// Delivers a message. Returns the number of matching subscriptions.
    pub fn deliver(&self, clients: &mut Clients, out: &mut Out, published: Published<'_>) -> usize {
        let Published { sharded, channel, message } = published;
        self.deliver_run(clients, out, sharded, channel, &[message])
    }

    /// Delivers consecutive messages of one channel. If one channel or pattern matches, its subscribers share them as one buffer.
    pub(crate) fn deliver_run(
        &self,
        clients: &mut Clients,
        out: &mut Out,
        sharded: bool,
        channel: &[u8],
        messages: &[&[u8]],
    ) -> usize {
        let direct = self.channels(sharded).get(channel);
        let patterns = self.tables[Kind::Pattern as usize].iter().take_while(|_| !sharded);
        let matching = patterns.filter(|(pattern, _)| glob::matches(pattern, channel, Case::Sensitive));
        let matching = SmallVec::<[_; 4]>::from_iter(matching);
        // A client with several matching subscriptions gets each message for all of them before the next message.
        let has_several = matching.len() + usize::from(direct.is_some()) > 1;
        let at_once = if has_several { 1 } else { messages.len() };
        let head = [if sharded { &b"smessage"[..] } else { b"message" }, channel];
        let mut count = 0;
        for messages in messages.chunks(at_once) {
            let payload = (has_several && messages[0].len() >= Threshold::AttachedFrom.get()).then(|| {
                let mut bytes = Vec::with_capacity(messages[0].len() + 32);
                Reply::new(&mut bytes, Proto::Resp2).bulk(messages[0]);
                Parcel::from(Arc::new(bytes))
            });
            let mut send = |subscribers, head: &[&[u8]]| match &payload {
                Some(payload) => broadcast_payload(subscribers, clients, out, head, payload),
                None => broadcast(subscribers, clients, out, head, messages),
            };
            count += direct.map_or(0, |subscribers| send(subscribers, &head));
            for (pattern, subscribers) in &matching {
                count += send(subscribers, &[b"pmessage", pattern, channel]);
            }
        }
        count
    }

    /// Returns how many channels, patterns and shard channels have subscribers.
    pub fn counts(&self) -> (usize, usize, usize) {
        self.tables.each_ref().map(Table::len).into()
    }

    /// Returns the names of this kind that have subscribers. If `pattern` is given, returns only the names that match it.
    pub fn names(&self, kind: Kind, pattern: Option<&[u8]>) -> Vec<Vec<u8>> {
        let matches = |name: &[u8]| pattern.is_none_or(|pattern| glob::matches(pattern, name, Case::Sensitive));
        self.tables[kind as usize].keys().filter(|name| matches(name)).map(|name| name.to_vec()).collect()
    }

    /// Returns the number of subscribers to each name.
    pub fn subscribers(&self, kind: Kind, names: &[Vec<u8>]) -> Vec<usize> {
        names.iter().map(|name| self.tables[kind as usize].get(&name[..]).map_or(0, BTreeSet::len)).collect()
    }

    /// Panics unless the tables and the clients have the same numbers of subscriptions.
    pub fn check_invariants(&self, clients: &Clients) {
        let own = clients.iter().filter_map(|client| Some(client.session.subscriptions.as_ref()?.counts()));
        let listed = self.tables.each_ref().map(|table| table.values().map(BTreeSet::len).sum::<usize>());
        assert_eq!(listed, own.fold([0; 3], |[a, b, c], own| [a + own.0, b + own.1, c + own.2]));
    }

    fn channels(&self, sharded: bool) -> &Table {
        &self.tables[if sharded { Kind::Shard } else { Kind::Channel } as usize]
    }

    fn remove(&mut self, kind: Kind, name: &Arc<[u8]>, at: ClientSlot) {
        let table = &mut self.tables[kind as usize];
        if table.get_mut(name).is_some_and(|subscribers| subscribers.remove(&at) && subscribers.is_empty()) {
            table.remove(name);
            if heap::is_sparse(table.len(), table.capacity()) {
                table.shrink_to_fit();
            }
        }
        self.count(kind, name, -1);
    }

    fn count(&self, kind: Kind, name: &Arc<[u8]>, change: i32) {
        match kind {
            Kind::Pattern => self.directory.count_pattern(name, self.core, change),
            Kind::Channel | Kind::Shard => self.directory.count_channel(name, kind == Kind::Shard, self.core, change),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deliveries_and_the_directory_follow_the_subscriptions() {
        let (directory, mut clients, mut out) = (Subscribers::default(), Clients::default(), Out::default());
        let (mut pubsub, at) = (PubSub::new(CoreId(1), directory.clone()), clients.connect().index);
        for (kind, name) in
            [(Kind::Channel, b"ab"), (Kind::Channel, b"ab"), (Kind::Pattern, b"a*"), (Kind::Shard, b"ab")]
        {
            pubsub.subscribe(&mut clients[at], &mut out, kind, &[name]).unwrap();
        }
        for (sharded, count) in [(true, 1), (false, 2)] {
            assert_eq!(
                pubsub.deliver(&mut clients, &mut out, Published { sharded, channel: b"ab", message: b"x" }),
                count
            );
            assert_eq!(directory.of(b"ab", sharded).count, count as u64);
        }
        assert!(out.bytes.ends_with(b">4\r\n$8\r\npmessage\r\n$2\r\na*\r\n$2\r\nab\r\n$1\r\nx\r\n"));
        pubsub.retain_shard_channels(&mut clients, &mut out, |_| false);
        assert!(out.bytes.ends_with(b"sunsubscribe\r\n$2\r\nab\r\n:0\r\n"));
        pubsub.check_invariants(&clients);
        pubsub.remove_client(&mut clients[at]);
        assert_eq!((pubsub.counts(), directory.of(b"ab", false).cores), ((0, 0, 0), 0));
    }
}
