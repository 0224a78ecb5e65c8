//! The commands that create, change, list and drop indexes and aliases. The definitions belong to the catalogue.

use crate::Plane;
use crate::catalogue::indexes::is_drop;
use crate::request::{Done, Flow, Request};
use coreslot_base::ids::{ClientSlot, Db};
use coreslot_command::spec::access::ACCESS;
use coreslot_resp::Error;
use coreslot_search::schema::Schema;

pub(super) fn create(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    if plane.clients[at].session.db != Db(0) {
        return Err(Error::new("Cannot create index on db != 0"));
    }
    change(plane, at, request)
}

pub(super) fn change(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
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
            plane.routes.check_whole_keyspace(&plane.topology)?;
            plane.drops.start(removal.instance, Some(client.reference));
            return Ok(Flow::Wait);
        }
    }
    plane.on_locked_node(at, request, move |plane, args| {
        plane.change_indexes(Some(at), (command, args))?;
        plane.ok(at)
    })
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
