//! The commands that clients send when they connect: CLUSTER SLOTS, CLUSTER SHARDS and INFO. They use the core's cache if they can.

use crate::Plane;
use crate::commands::info::{Sections, text};
use crate::commands::stats::collect;
use crate::cross_core::query::host_of;
use crate::discovery::{Question, Topic};
use crate::message::ThreadId;
use crate::message::query::{BusCommand, Query};
use crate::request::{Done, Request};
use coreslot_base::ids::ClientSlot;
use coreslot_resp::Reply;

/// Returns `None` if the reply must not be cached.
fn question(plane: &Plane, at: ClientSlot, topic: Topic) -> Option<Question> {
    let versions = &plane.options.common.versions;
    let stamp = match topic {
        _ if plane.transacting(at) => return None,
        Topic::Slots => [versions.topology.peek(), 0, 0],
        _ if !plane.replication.log.is_empty() => return None,
        _ => [versions.topology.peek(), versions.replication.peek(), plane.discovery.settled_position()?],
    };
    let session = &plane.clients[at].session;
    Some(Question {
        topic,
        proto: session.proto,
        tls: session.ends.tls,
        reached: host_of(&session.ends.laddr).to_owned(),
        stamp,
    })
}

/// Replies from the cache, or calls `ask`, which passes its reply to the cache.
fn answer(
    plane: &mut Plane,
    at: ClientSlot,
    topic: Topic,
    ask: impl FnOnce(&mut Plane, Option<Question>) -> Done,
) -> Done {
    let question = question(plane, at, topic);
    match question.as_ref().and_then(|question| plane.discovery.find(question)) {
        Some(bytes) => plane.respond(at, |reply| reply.raw(&bytes)),
        None => ask(plane, question),
    }
}

/// CLUSTER SLOTS and CLUSTER SHARDS.
pub(super) fn describe_cluster(plane: &mut Plane, at: ClientSlot, request: &Request<'_>, topic: Topic) -> Done {
    answer(plane, at, topic, |plane, question| plane.ask_bus_caching(at, request.args, question))
}

/// INFO. Asks only the threads that contribute to the requested sections.
pub(super) fn info(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let sections = Sections::parse(&request.args[1..]);
    let is_cached = sections.has("replication") && sections.has_only(&["replication"]);
    let ask = |plane: &mut Plane, question: Option<Question>| {
        let own = ThreadId::from(plane.core());
        let asks_cores = !sections.has_only(&["server", "replication", "cpu", "modules", "tls", "cluster"]);
        let asks_bus =
            !sections.has_only(&["modules", "commandstats", "errorstats", "latencystats", "cluster", "keyspace"]);
        let threads =
            plane.data_cores().filter(|core| asks_cores || *core == own).chain(asks_bus.then_some(ThreadId::BUS));
        let args = ["info"].iter().chain(sections.names()).map(|name| name.as_bytes().to_vec()).collect();
        collect(plane, at, threads, Query::Command(Box::new(BusCommand::replicated(args))), move |plane, report| {
            let mut bytes = Vec::new();
            Reply::new(&mut bytes, plane.proto(at)).verbatim(text(&sections, report).as_bytes());
            plane.discovery.keep(question, &bytes);
            plane.respond(at, |reply| reply.raw(&bytes))
        })
    };
    if is_cached { answer(plane, at, Topic::Replication, ask) } else { ask(plane, None) }
}
