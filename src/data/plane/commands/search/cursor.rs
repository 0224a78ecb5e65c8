//! FT.CURSOR, and the reply of `FT.AGGREGATE WITHCURSOR`.

use crate::Plane;
use crate::catalogue::cursors::{Cursor, CursorId, Use, not_found};
use crate::catalogue::indexes::Instance;
use crate::request::{Done, Request};
use coreslot_base::ids::ClientSlot;
use coreslot_resp::Error;
use coreslot_search::command::{Answer, CursorOptions};
use rand_xoshiro::rand_core::Rng;

/// Replies with the first rows of an answer, and keeps the rest.
pub(super) fn open(plane: &mut Plane, at: ClientSlot, index: Instance, rows: (Answer, CursorOptions)) -> Done {
    let core = plane.core();
    let client = &mut plane.clients[at];
    let cursor = Cursor::new(index, rows, &plane.options.common.cursors, &mut client.account)?;
    plane.memory.clients.mark_changed(client.reference);
    let ids = std::iter::repeat_with(|| CursorId::new(plane.random.next_u64(), core));
    let id = ids.take(8).find(|id| !plane.cursors.has(*id)).ok_or(Error::new("TRYAGAIN No cursor ID was free"))?;
    let bytes = plane.cursors.read(id, cursor, plane.now.mono_ns / 1_000_000);
    plane.respond(at, |reply| reply.raw(&bytes))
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
