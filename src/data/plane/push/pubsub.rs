//! The pub/sub commands. `channels.rs` has the subscriptions, and `publish.rs` routes messages between cores.

use super::publish::publish;
use crate::Plane;
use crate::client::session::Session;
use crate::client::subscriptions::Kind;
use crate::request::{Command, Done, Flow, Request, SessionHandler, StallReason, owned};
use coreslot_base::ids::ClientSlot;
use coreslot_command::help;
use coreslot_command::route::SlotAccess;
use coreslot_resp::{Error, Proto};
use std::collections::BTreeSet;

/// Handlers that run immediately on the client's core.
pub const HANDLERS: &[(&str, SessionHandler)] = &[
    ("subscribe", |plane, at, request| subscribe(plane, at, request, Kind::Channel)),
    ("psubscribe", |plane, at, request| subscribe(plane, at, request, Kind::Pattern)),
    ("ssubscribe", |plane, at, request| subscribe(plane, at, request, Kind::Shard)),
    ("unsubscribe", |plane, at, request| unsubscribe(plane, at, request, Kind::Channel)),
    ("punsubscribe", |plane, at, request| unsubscribe(plane, at, request, Kind::Pattern)),
    ("sunsubscribe", |plane, at, request| unsubscribe(plane, at, request, Kind::Shard)),
];

/// Handlers that wait for all earlier replies of their client.
pub const NODE_HANDLERS: &[(&str, SessionHandler)] = &[
    ("publish", |plane, at, request| publish(plane, at, request, false)),
    ("spublish", |plane, at, request| publish(plane, at, request, true)),
    ("pubsub|channels", |plane, at, request| channels(plane, at, request, Kind::Channel)),
    ("pubsub|shardchannels", |plane, at, request| channels(plane, at, request, Kind::Shard)),
    ("pubsub|numsub", |plane, at, request| subscribers(plane, at, request, Kind::Channel)),
    ("pubsub|shardnumsub", |plane, at, request| subscribers(plane, at, request, Kind::Shard)),
    ("pubsub|numpat", numpat),
    ("pubsub|help", |plane, at, _| plane.respond(at, |reply| help::write(reply, "PUBSUB", HELP))),
];

fn subscribe(plane: &mut Plane, at: ClientSlot, request: &Request<'_>, kind: Kind) -> Done {
    if kind == Kind::Shard {
        plane.check_channels(at, &request.args[1..])?;
    }
    if plane.messenger().awaits_earlier_messages(at) {
        return Ok(Flow::Retry(StallReason::Drain));
    }
    if plane.relocations.return_home(&mut plane.clients[at], plane.now.mono_ns) {
        return Ok(Flow::Retry(StallReason::Relocation));
    }
    plane.push.pubsub.subscribe(&mut plane.clients[at], &mut plane.output.replies, kind, &request.args[1..])?;
    Ok(Flow::Done)
}

fn unsubscribe(plane: &mut Plane, at: ClientSlot, request: &Request<'_>, kind: Kind) -> Done {
    if kind == Kind::Shard {
        plane.check_channels(at, &request.args[1..])?;
    }
    if plane.messenger().awaits_earlier_messages(at) {
        return Ok(Flow::Retry(StallReason::Drain));
    }
    plane.push.pubsub.unsubscribe(&mut plane.clients[at], &mut plane.output.replies, kind, &request.args[1..]);
    Ok(Flow::Done)
}

fn numpat(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    let patterns = plane.options.common.subscribers.patterns();
    plane.respond(at, |reply| reply.int(patterns as i64))
}

fn channels(plane: &mut Plane, at: ClientSlot, request: &Request<'_>, kind: Kind) -> Done {
    if request.args.len() > 3 {
        return Err(help::syntax_error(request.args));
    }
    let pattern = request.args.get(2).map(|pattern| pattern.to_vec());
    let list = move |plane: &mut Plane| plane.push.pubsub.names(kind, pattern.as_deref());
    plane.on_cores(at, plane.data_cores(), list, move |plane, names| {
        let names = BTreeSet::from_iter(names.into_iter().flatten());
        plane.respond(at, |reply| reply.bulks(&names))
    })
}

fn subscribers(plane: &mut Plane, at: ClientSlot, request: &Request<'_>, kind: Kind) -> Done {
    let (names, requested) = (owned(&request.args[2..]), owned(&request.args[2..]));
    let count = move |plane: &mut Plane| plane.push.pubsub.subscribers(kind, &requested);
    plane.on_cores(at, plane.data_cores(), count, move |plane, cores| {
        let mut reply = plane.reply(at);
        reply.array(2 * names.len());
        for (index, name) in names.iter().enumerate() {
            reply.field(name).int(cores.iter().map(|counts| counts[index] as i64).sum());
        }
        Ok(Flow::Done)
    })
}

impl Plane {
    /// Checks that this node serves these shard channels.
    pub(super) fn check_channels(&self, at: ClientSlot, channels: &[&[u8]]) -> Result<(), Error> {
        if self.clients[at].session.ends.is_proxied {
            return Ok(());
        }
        let slot_access = SlotAccess { channels: true, ..self.clients[at].session.slot_access() };
        self.routes.one_slot(channels, slot_access, &self.topology).map(drop)
    }
}

/// Rejects most commands from a RESP2 subscriber, because the client could not distinguish their replies from messages.
pub(crate) fn admit_subscriber(session: &Session, command: &Command) -> Result<(), Error> {
    let name = command.spec.full_name();
    let is_restricted = session.subscriptions.is_some() && session.proto == Proto::Resp2;
    if !is_restricted || name.ends_with("subscribe") || matches!(name, "ping" | "quit" | "reset") {
        return Ok(());
    }
    Err(Error::new(format!(
        "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
    )))
}

const HELP: &[&str] = &[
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
];
