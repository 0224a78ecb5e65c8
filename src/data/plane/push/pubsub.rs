//! Subscriptions of a core's own connections, and delivery to them. `publish.rs` routes messages between cores.

use super::publish::publish;
use crate::base::glob::{self, Case};
use crate::base::ids::ClientSlot;
use crate::base::limits;
use crate::data::command::help;
use crate::data::plane::Plane;
use crate::data::plane::client::subscriptions::Kind;
use crate::data::plane::message::query::{Answer, PubSubQuestion, Query};
use crate::data::plane::request::{Command, Finish, Flow, Request, SessionHandler};
use crate::data::route::SlotAccess;
use crate::resp::{Error, Proto, Reply};
use crate::slot::Slot;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// Handlers of this file.
pub const HANDLERS: &[(&str, SessionHandler)] = &[
    ("subscribe", |plane, at, request| plane.subscribe(at, request, Kind::Channel)),
    ("psubscribe", |plane, at, request| plane.subscribe(at, request, Kind::Pattern)),
    ("ssubscribe", ssubscribe),
    ("unsubscribe", |plane, at, request| plane.unsubscribe(at, request, Kind::Channel)),
    ("punsubscribe", |plane, at, request| plane.unsubscribe(at, request, Kind::Pattern)),
    ("sunsubscribe", sunsubscribe),
];

/// Handlers that wait for all earlier replies of their client.
pub const NODE_HANDLERS: &[(&str, SessionHandler)] = &[
    ("publish", |plane, at, request| publish(plane, at, request, false)),
    ("spublish", |plane, at, request| publish(plane, at, request, true)),
    ("pubsub|channels", |plane, at, request| channels(plane, at, request, false)),
    ("pubsub|shardchannels", |plane, at, request| channels(plane, at, request, true)),
    ("pubsub|numsub", |plane, at, request| subscribers(plane, at, request, false)),
    ("pubsub|shardnumsub", |plane, at, request| subscribers(plane, at, request, true)),
    ("pubsub|numpat", patterns),
    ("pubsub|help", pubsub_help),
];

/// Who of this core's clients listens to what.
#[derive(Default)]
pub struct PubSub {
    channels: HashMap<Arc<[u8]>, BTreeSet<ClientSlot>>,
    patterns: HashMap<Arc<[u8]>, BTreeSet<ClientSlot>>,
    shards: HashMap<Arc<[u8]>, BTreeSet<ClientSlot>>,
}

impl PubSub {
    fn of(&mut self, kind: Kind) -> &mut HashMap<Arc<[u8]>, BTreeSet<ClientSlot>> {
        match kind {
            Kind::Channel => &mut self.channels,
            Kind::Pattern => &mut self.patterns,
            Kind::Shard => &mut self.shards,
        }
    }

    /// Returns how many channels, patterns and shard channels have subscribers here.
    pub fn counts(&self) -> (usize, usize, usize) {
        (self.channels.len(), self.patterns.len(), self.shards.len())
    }

    /// This core's part of the answer to PUBSUB.
    pub fn answer(&self, question: &PubSubQuestion) -> Answer {
        let table = |sharded: bool| if sharded { &self.shards } else { &self.channels };
        match question {
            PubSubQuestion::Channels { pattern, sharded } => Answer::Strings(
                table(*sharded)
                    .keys()
                    .filter(|channel| {
                        pattern.as_ref().is_none_or(|pattern| glob::matches(pattern, channel, Case::Sensitive))
                    })
                    .map(|channel| channel.to_vec())
                    .collect(),
            ),
            PubSubQuestion::Subscribers { channels, sharded } => Answer::Counts(
                channels
                    .iter()
                    .map(|channel| table(*sharded).get(&**channel).map_or(0, |set| set.len() as u64))
                    .collect(),
            ),
            PubSubQuestion::Patterns => Answer::Strings(self.patterns.keys().map(|pattern| pattern.to_vec()).collect()),
        }
    }
}

fn ssubscribe(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Result<Flow, Error> {
    plane.check_channels(at, &request.args[1..])?;
    plane.subscribe(at, request, Kind::Shard)
}

fn sunsubscribe(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Result<Flow, Error> {
    plane.check_channels(at, &request.args[1..])?;
    plane.unsubscribe(at, request, Kind::Shard)
}

fn merged_strings(answers: Vec<Answer>) -> BTreeSet<Vec<u8>> {
    answers
        .into_iter()
        .flat_map(|answer| if let Answer::Strings(strings) = answer { strings } else { Vec::new() })
        .collect()
}

fn channels(plane: &mut Plane, at: ClientSlot, request: &Request<'_>, sharded: bool) -> Result<Flow, Error> {
    if request.args.len() > 3 {
        return Err(help::syntax_error(request.args));
    }
    let pattern = request.args.get(2).map(|pattern| Arc::from(*pattern));
    let finish: Finish = Box::new(|plane, at, answers| {
        let channels = merged_strings(answers);
        let mut reply = plane.reply(at);
        reply.array(channels.len());
        channels.iter().for_each(|channel| reply.bulk(channel));
    });
    let query = Query::PubSub(PubSubQuestion::Channels { pattern, sharded });
    plane.ask(at, plane.data_cores(), query, finish)
}

fn subscribers(plane: &mut Plane, at: ClientSlot, request: &Request<'_>, sharded: bool) -> Result<Flow, Error> {
    let channels: Arc<[Box<[u8]>]> = request.args[2..].iter().map(|channel| Box::from(*channel)).collect();
    let asked = channels.clone();
    let finish: Finish = Box::new(move |plane, at, answers| {
        let mut sums = vec![0; asked.len()];
        for answer in answers {
            let Answer::Counts(counts) = answer else { continue };
            sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
        }
        let mut reply = plane.reply(at);
        reply.array(2 * asked.len());
        for (channel, sum) in asked.iter().zip(sums) {
            reply.bulk(channel);
            reply.int(sum as i64);
        }
    });
    let query = Query::PubSub(PubSubQuestion::Subscribers { channels, sharded });
    plane.ask(at, plane.data_cores(), query, finish)
}

fn patterns(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Result<Flow, Error> {
    let finish: Finish = Box::new(|plane, at, answers| {
        let count = merged_strings(answers).len();
        plane.reply(at).int(count as i64);
    });
    plane.ask(at, plane.data_cores(), Query::PubSub(PubSubQuestion::Patterns), finish)
}

fn pubsub_help(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Result<Flow, Error> {
    help::write(
        &mut plane.reply(at),
        "PUBSUB",
        &[
            "CHANNELS [<pattern>]",
            "    Return the currently active channels matching a <pattern> (default: '*').",
            "NUMPAT",
            "    Return number of subscriptions to patterns.",
            "NUMSUB [<channel> ...]",
            "    Return the number of subscribers for the specified channels, excluding",
            "    pattern subscriptions(default: no channels).",
            "SHARDCHANNELS [<pattern>]",
            "    Return the currently active shard level channels matching a <pattern> (default: '*').",
            "SHARDNUMSUB [<shardchannel> ...]",
            "    Return the number of subscribers for the specified shard level channel(s)",
        ],
    );
    Ok(Flow::Done)
}

fn write_subscription(reply: &mut Reply<'_>, word: &str, channel: Option<&[u8]>, count: usize) {
    reply.push(3);
    reply.bulk(word.as_bytes());
    reply.bulk_or_null(channel);
    reply.int(count as i64);
}

impl Plane {
    /// Returns whether this node serves these shard channels.
    pub(super) fn check_channels(&self, at: ClientSlot, channels: &[&[u8]]) -> Result<(), Error> {
        if self.clients[at].session.ends.is_proxied {
            return Ok(());
        }
        let slot_access = SlotAccess { channels: true, ..self.clients[at].session.slot_access() };
        self.routes.one_slot(channels, slot_access, &self.topology).map(drop)
    }

    fn subscribe(&mut self, at: ClientSlot, request: &Request<'_>, kind: Kind) -> Result<Flow, Error> {
        for channel in &request.args[1..] {
            let channel: Arc<[u8]> = Arc::from(*channel);
            let subscriptions = self.clients[at].session.subscriptions.get_or_insert_default();
            if subscriptions.of(kind).len() >= limits::MAX_SUBSCRIPTIONS {
                return Err(Error::new("ERR too many subscriptions"));
            }
            if subscriptions.of(kind).insert(channel.clone()) {
                self.push.pubsub.of(kind).entry(channel.clone()).or_default().insert(at);
                self.count_subscription(kind, &channel, 1);
            }
            let count = self.clients[at].session.subscriptions.get_or_insert_default().told(kind);
            write_subscription(&mut self.message_to(at), kind.words().0, Some(&channel), count);
        }
        self.clients[at].refresh_fast_path();
        Ok(Flow::Done)
    }

    fn unsubscribe(&mut self, at: ClientSlot, request: &Request<'_>, kind: Kind) -> Result<Flow, Error> {
        let mut subscriptions = self.clients[at].session.subscriptions.take().unwrap_or_default();
        let named: Vec<Arc<[u8]>> = match &request.args[1..] {
            [] => subscriptions.of(kind).iter().cloned().collect(),
            channels => channels.iter().map(|channel| Arc::from(*channel)).collect(),
        };
        if named.is_empty() {
            write_subscription(&mut self.message_to(at), kind.words().1, None, subscriptions.told(kind));
        }
        for channel in named {
            if subscriptions.of(kind).remove(&channel) {
                self.remove_listener(kind, &channel, at);
            }
            write_subscription(&mut self.message_to(at), kind.words().1, Some(&channel), subscriptions.told(kind));
        }
        if !subscriptions.is_empty() {
            self.clients[at].session.subscriptions = Some(subscriptions);
        }
        self.clients[at].refresh_fast_path();
        Ok(Flow::Done)
    }

    fn remove_listener(&mut self, kind: Kind, channel: &Arc<[u8]>, at: ClientSlot) {
        let table = self.push.pubsub.of(kind);
        if let Some(listeners) = table.get_mut(channel)
            && listeners.remove(&at)
        {
            if listeners.is_empty() {
                table.remove(channel);
            }
            self.count_subscription(kind, channel, -1);
        }
    }

    fn count_subscription(&self, kind: Kind, name: &Arc<[u8]>, change: i32) {
        let subscribers = &self.options.common.subscribers;
        match kind {
            Kind::Pattern => subscribers.count_pattern(name, self.core(), change),
            Kind::Channel | Kind::Shard => subscribers.count_channel(name, kind == Kind::Shard, self.core(), change),
        }
    }

    /// The topology has changed: shard channels that are another shard's now are left, and their subscribers told.
    pub(crate) fn leave_lost_channels(&mut self) {
        let kept = |channel: &Arc<[u8]>| self.routes.has_channels(Slot::of_key(channel), &self.topology);
        let lost: Vec<Arc<[u8]>> = self.push.pubsub.shards.keys().filter(|channel| !kept(channel)).cloned().collect();
        for channel in lost {
            for at in self.push.pubsub.shards[&channel].clone() {
                if self.clients[at].session.ends.is_proxied {
                    continue;
                }
                self.remove_listener(Kind::Shard, &channel, at);
                let Some(mut subscriptions) = self.clients[at].session.subscriptions.take() else { continue };
                subscriptions.shards.remove(&channel);
                write_subscription(
                    &mut self.message_to(at),
                    "sunsubscribe",
                    Some(&channel),
                    subscriptions.shards.len(),
                );
                if !subscriptions.is_empty() {
                    self.clients[at].session.subscriptions = Some(subscriptions);
                }
                self.clients[at].refresh_fast_path();
            }
        }
    }

    /// Ends all subscriptions of a client without telling it: it leaves, or says RESET.
    pub(crate) fn drop_subscriptions(&mut self, at: ClientSlot) {
        let Some(mut subscriptions) = self.clients[at].session.subscriptions.take() else { return };
        for kind in [Kind::Channel, Kind::Pattern, Kind::Shard] {
            for channel in std::mem::take(subscriptions.of(kind)) {
                self.remove_listener(kind, &channel, at);
            }
        }
    }

    /// Writes a message to this core's subscribers; how many there are.
    pub(crate) fn deliver_message(&mut self, channel: &[u8], message: &[u8], sharded: bool) -> usize {
        let table = if sharded { &self.push.pubsub.shards } else { &self.push.pubsub.channels };
        let (mut count, mut texts) = (0, [Vec::new(), Vec::new()]);
        for at in table.get(channel).into_iter().flatten() {
            let client = &mut self.clients[*at];
            let text = &mut texts[usize::from(client.session.proto == Proto::Resp3)];
            if text.is_empty() {
                text.reserve(channel.len() + message.len() + 96);
                let mut reply = Reply::new(text, client.session.proto);
                reply.push(3);
                [if sharded { &b"smessage"[..] } else { b"message" }, channel, message]
                    .iter()
                    .for_each(|word| reply.bulk(word));
            }
            self.output.replies.push_message(client, text);
            count += 1;
        }
        if !sharded && !self.push.pubsub.patterns.is_empty() {
            let matching: Vec<(Arc<[u8]>, ClientSlot)> = self
                .push
                .pubsub
                .patterns
                .iter()
                .filter(|(pattern, _)| glob::matches(pattern, channel, Case::Sensitive))
                .flat_map(|(pattern, listeners)| listeners.iter().map(|at| (pattern.clone(), *at)))
                .collect();
            count += matching.len();
            for (pattern, at) in matching {
                let mut reply = self.message_to(at);
                reply.push(4);
                reply.bulk(b"pmessage");
                reply.bulk(&pattern);
                reply.bulk(channel);
                reply.bulk(message);
            }
        }
        count
    }

    /// Returns whether a subscriber may use this command: in RESP2 only a few, since messages look like replies.
    pub(crate) fn admit_subscriber(&self, at: ClientSlot, command: &Command) -> Result<(), Error> {
        const ALLOWED: [&str; 9] = [
            "ping",
            "subscribe",
            "ssubscribe",
            "unsubscribe",
            "sunsubscribe",
            "psubscribe",
            "punsubscribe",
            "quit",
            "reset",
        ];
        let session = &self.clients[at].session;
        if session.subscriptions.is_none()
            || session.proto == Proto::Resp3
            || ALLOWED.contains(&command.spec.full_name())
        {
            return Ok(());
        }
        Err(Error::new(format!(
            "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
            command.spec.full_name()
        )))
    }
}
