//! FT.SEARCH, FT.EXPLAIN and FT.INFO. The client's core carries a search's rounds to the stores, and serves other clients between them.
//!
//! A search always has a query in flight, so no halt can move slots between its stores.

use crate::Plane;
use crate::message::ThreadId;
use crate::request::{Done, Request};
use crate::shard::Shard;
use coreslot_base::ids::{ClientSlot, CoreId};
use coreslot_base::simulation::SearchPath;
use coreslot_resp::Error;
use coreslot_search::{Output, Round, Search, Status, request};

/// A search in progress.
struct Running {
    search: Search,
    /// The monotonic time in nanoseconds at which it fails.
    deadline: Option<u64>,
    /// Whether its last round used up its budget.
    is_suspended: bool,
}

impl Running {
    fn absorb(&mut self, outputs: Vec<Output>) -> Result<(), Error> {
        self.is_suspended = outputs.iter().any(Output::is_suspended);
        self.search.absorb(outputs)
    }
}

pub(super) fn search(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let schema = plane.open_index(at, request)?;
    let request =
        request::Request::parse_with_dialect(&schema, &request.args[2..], plane.options.common.default_dialect())?;
    let deadline = request.timeout_ms.map(|ms| plane.now.mono_ns.saturating_add(ms.saturating_mul(1_000_000)));
    let search = Search::new(schema, request, plane.clients[at].session.proto, plane.options.cores)?;
    advance(plane, at, Running { search, deadline, is_suspended: false })
}

/// Runs rounds until one has to wait.
fn advance(plane: &mut Plane, at: ClientSlot, mut running: Running) -> Done {
    loop {
        // Both can change between rounds.
        plane.routes.check_whole_keyspace(&plane.topology)?;
        if plane.role.state().loading && !plane.role.state().loading_beside {
            return Err(Error::Loading);
        }
        let Some(round) = running.search.next_round() else {
            return plane.respond(at, |reply| running.search.reply(reply));
        };
        running.is_suspended |= running.search.is_suspended();
        plane.catalogue.indexes.touch(running.search.index_name(), plane.now.mono_ns / 1_000_000);
        if running.is_suspended && running.deadline.is_some_and(|deadline| (plane.options.clock)() > deadline) {
            return Err(Error::new("Timeout limit was reached: raise TIMEOUT, or make the query more selective"));
        }
        let cores = Vec::from_iter(round.stores().map(|store| CoreId(store as u8)));
        let is_local = cores == [plane.core()] && !running.is_suspended && plane.can_ask_stores(at);
        if !is_local && !plane.transacting(at) {
            if running.is_suspended {
                let client = &plane.clients[at];
                if client.ended || client.session.closing {
                    return Err(Error::new("ERR The search was stopped, because its connection is closing"));
                }
                SearchPath::Suspended.reached();
            }
            let threads = cores.into_iter().map(ThreadId::from);
            return plane.on_shards_later(
                at,
                threads,
                move |shard| run(&round, shard),
                move |plane, outputs| {
                    running.absorb(outputs)?;
                    advance(plane, at, running)
                },
            );
        }
        let held = cores.iter().map(|core| run(&round, plane.shard(*core).expect("this core holds the store")));
        running.absorb(held.collect())?;
    }
}

fn run(round: &Round, shard: Shard<'_>) -> Output {
    round.run(shard.core.index(), shard.store, shard.now)
}

pub(super) fn explain(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let schema = plane.open_index(at, request)?;
    let parsed =
        request::Request::parse_with_dialect(&schema, &request.args[2..], plane.options.common.default_dialect())?;
    let text = parsed.query.explain(&schema, parsed.language)?;
    if request.admitted().spec.full_name() == "ft.explain" {
        return plane.respond(at, |reply| reply.bulk(text.as_bytes()));
    }
    plane.respond(at, |reply| {
        reply.array(text.split('\n').count());
        for line in text.split('\n') {
            reply.simple(line);
        }
    })
}

pub(super) fn info(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let schema = plane.open_index(at, request)?;
    plane.routes.check_whole_keyspace(&plane.topology)?;
    let measured = schema.clone();
    let measure = move |shard: Shard<'_>| Status::of(shard.store, &measured, shard.now);
    plane.on_shards(at, plane.data_cores(), measure, move |plane, parts| {
        let mut status = Status::default();
        for part in parts {
            status.merge(part.ok_or_else(|| Error::new("TRYAGAIN The index was dropped or altered"))?);
        }
        plane.respond(at, |reply| status.reply(&schema, reply))
    })
}
