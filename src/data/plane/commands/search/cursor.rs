//! FT.CURSOR, and the replies to `WITHCURSOR`.

use crate::Plane;
use crate::catalogue::cursors::{Cursor, CursorId, Use, not_found};
use crate::catalogue::indexes::Instance;
use crate::request::{Done, Request};
use coreslot_base::ids::ClientSlot;
use coreslot_resp::Error;
use coreslot_search::command::{Answer, CursorOptions};
use rand_xoshiro::rand_core::Rng;

/// Creates a cursor for each answer. FT.AGGREGATE has one, and replies with its first rows. FT.HYBRID replies with the IDs of two.
pub(super) fn open(
    plane: &mut Plane,
    at: ClientSlot,
    index: Instance,
    answers: Vec<Answer>,
    options: CursorOptions,
) -> Done {
    let (core, now_ms) = (plane.core(), plane.now.mono_ns / 1_000_000);
    let (client, reads_now) = (&mut plane.clients[at], answers.len() == 1);
    plane.memory.clients.mark_changed(client.reference);
    let mut created = Vec::new();
    for answer in answers {
        let is_kept = !reads_now || answer.rows_left() > options.count;
        let mut cursor = Cursor::new(index.clone(), answer, options);
        if is_kept {
            cursor.charge(&plane.options.common.cursors, &mut client.account)?;
        }
        let is_free = |id: &CursorId| !plane.cursors.has(*id) && created.iter().all(|(other, _)| other != id);
        let id = std::iter::repeat_with(|| CursorId::new(plane.random.next_u64(), core)).take(8).find(is_free);
        created.push((id.ok_or(Error::new("TRYAGAIN No cursor ID was free"))?, cursor));
    }
    if let Some((id, cursor)) = created.pop_if(|_| reads_now) {
        let bytes = plane.cursors.read(id, cursor, now_ms);
        return plane.respond(at, |reply| reply.raw(&bytes));
    }
    let ids = Vec::from_iter(created.iter().map(|(id, _)| id.0 as i64));
    for (id, cursor) in created {
        plane.cursors.keep(id, cursor, now_ms);
    }
    plane.respond(at, |reply| {
        reply.map(3);
        reply.field("SEARCH").int(ids[0]);
        reply.field("VSIM").int(ids[1]);
        reply.field("warnings").array(0);
    })
}

fn number(arg: &[u8]) -> Option<u64> {
    std::str::from_utf8(arg).ok()?.parse().ok()
}

pub(super) fn command(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let (action, proto) = (request.args[1].to_ascii_uppercase(), plane.clients[at].session.proto);
    let (id, wanted) = match (&action[..], &request.args[3..]) {
        (b"READ", [id]) => (id, Use::Read(None, proto)),
        (b"READ", [id, option, count]) if option.eq_ignore_ascii_case(b"COUNT") => {
            let count = number(count).ok_or(Error::new("ERR COUNT must be an integer that is not negative"))?;
            (id, Use::Read((count > 0).then_some(count as usize), proto))
        }
        (b"DEL", [id]) => (id, Use::Delete),
        _ => {
            return Err(Error::new("ERR Use FT.CURSOR READ index cursor [COUNT count], or FT.CURSOR DEL index cursor"));
        }
    };
    let id = CursorId(number(id).ok_or(Error::new("Bad cursor ID"))?);
    plane.open_index(at, request)?;
    let index = plane.catalogue.indexes.instance(request.args[2]).expect("it has just been opened").clone();
    // The cursor's core may be waiting for a lock that the transaction holds.
    if plane.transacting(at) {
        return Err(Error::new("ERR FT.CURSOR cannot run in a transaction or script"));
    }
    if id.core().index() >= plane.options.cores {
        return Err(not_found(id, wanted));
    }
    let apply = move |plane: &mut Plane| plane.cursors.apply(id, &index, wanted, plane.now.mono_ns / 1_000_000);
    plane.on_cores(at, [id.core().into()], apply, move |plane, mut replies| {
        let bytes = replies.pop().expect("one core was asked")?;
        plane.respond(at, |reply| reply.raw(&bytes))
    })
}
