//! The commands that create, change, list and drop indexes and aliases. The definitions belong to the catalogue.

use super::fan_out::{FanOut, Order, PATIENCE_MS, run_fan_out};
use super::job::Job;
use super::serve;
use super::subrequest::{Subrequest, Task};
use crate::Plane;
use crate::catalogue::gossip;
use crate::catalogue::indexes::{Indexes, Instance, is_drop};
use crate::catalogue::stamps::Change;
use crate::request::{Done, Flow, Request};
use coreslot_base::ids::{ClientSlot, Db};
use coreslot_command::spec::access::ACCESS;
use coreslot_resp::Error;
use coreslot_search::schema::Schema;
use std::rc::Rc;

pub(super) fn create(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    if plane.clients[at].session.db != Db(0) {
        return Err(Error::new("Cannot create index on db != 0"));
    }
    change(plane, at, request)
}

pub(super) fn change(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    if let Some(subrequest) = Subrequest::decode(request.args[1]) {
        return serve::subrequest(plane, at, request, subrequest?);
    }
    let command = request.admitted();
    // A transaction or script has been admitted as a whole.
    if !plane.transacting(at) && plane.is_oom(command.spec.flags(), &[plane.core()]) {
        return Err(Error::OutOfMemory);
    }
    if is_drop(command.spec.full_name()) && !plane.transacting(at) {
        let (client, line, now) = (&plane.clients[at], (command, request.args), plane.now);
        let mut admit =
            |schema: &Schema, access| plane.access.admit_prefixes(client, line, &schema.prefixes, access, now);
        let removal = plane.catalogue.indexes.removal(command.spec.full_name(), request.args, &mut admit)?;
        if let Some(removal) = removal.filter(|removal| removal.deletes_documents) {
            plane.routes.check_readable(&plane.topology)?;
            let schema = plane.catalogue.indexes.schema_of(&removal.instance).map(|schema| &**schema);
            let order = Order::about(schema, &client.session, request.args);
            if plane.routes.has_whole_keyspace(&plane.topology) {
                return drop_here(plane, at, removal.instance, order);
            }
            // The index must exist until the last node has deleted its documents.
            let fan_out = FanOut::new(order.clone(), Task::Delete, Job::new(plane.now, None), &plane.topology)?;
            let next = move |plane: &mut Plane, fan_out: Result<FanOut, Error>| {
                fan_out.and_then(|_| drop_here(plane, at, removal.instance, order))
            };
            return run_fan_out(plane, at, fan_out, Box::new(next));
        }
    }
    plane.on_locked_node(at, request, move |plane, args| {
        let before = plane.catalogue.indexes.clone();
        plane.change_indexes(Some(at), (command, args))?;
        plane.spread_changes(&before, Change::Deletion);
        await_adoption(plane, at, &before, Order::about(None, &plane.clients[at].session, args))
    })
}

/// Deletes this node's documents of an index, and then the index.
fn drop_here(plane: &mut Plane, at: ClientSlot, instance: Instance, order: Rc<Order>) -> Done {
    let before = plane.catalogue.indexes.clone();
    let next = move |plane: &mut Plane, result: Result<(), Error>| {
        result.and_then(|()| await_adoption(plane, at, &before, order))
    };
    let query = plane.cross_core.queries.expect(plane.clients[at].reference, Box::new(next));
    plane.drops.start(instance, Some(query));
    Ok(Flow::Wait)
}

/// Replies OK once the other primaries have the changes since `before`, so that the client's next command can go to any of them.
/// The changes have been made in any case, and a primary that does not answer in time gets them later.
fn await_adoption(plane: &mut Plane, at: ClientSlot, before: &Indexes, order: Rc<Order>) -> Done {
    if gossip::peers(&plane.topology).next().is_none() {
        return plane.ok(at);
    }
    let task = Task::Adopt(plane.catalogue.indexes.entries().newer_than(&before.entries()).encode());
    let fan_out = FanOut::new(order, task, Job::new(plane.now, Some(PATIENCE_MS)), &plane.topology)?;
    run_fan_out(plane, at, fan_out, Box::new(move |plane, _| plane.ok(at)))
}

/// A stamp belongs to its own cluster, so it is ignored when a client replays an AOF or a stream.
pub(super) fn stamp(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    plane.ok(at)
}

/// Lists the indexes whose keys the client may read.
pub(super) fn list(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let (indexes, session) = (plane.catalogue.indexes.clone(), &plane.clients[at].session);
    let line = (request.admitted(), request.args);
    let is_readable = |prefixes| plane.access.denied_prefix(session, line, prefixes, ACCESS).is_none();
    let listed = Vec::from_iter(indexes.schemas().iter().filter(|schema| is_readable(&schema.prefixes)));
    plane.respond(at, |reply| {
        reply.set(listed.len());
        for schema in listed {
            reply.bulk(&schema.name);
        }
    })
}
