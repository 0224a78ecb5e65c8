//! The cursors of FT.AGGREGATE and FT.HYBRID. A cursor holds the rest of a complete answer, so later writes and slot moves cannot affect it.
//!
//! It stays on the core that created it, which its ID names. Any connection can read it, because client libraries use pools.

use super::indexes::{Indexes, Instance};
use crate::client::charge::{Account, Charge};
use coreslot_base::hash::HashMap;
use coreslot_base::ids::CoreId;
use coreslot_mesh::shared_stats::Counts;
use coreslot_resp::{Error, Proto, Reply};
use coreslot_search::command::{Answer, CursorOptions};
use coreslot_search::limits::{MAX_CURSOR_BYTES, MAX_CURSORS};

/// A cursor's ID. Clients in JavaScript keep 53 bits.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct CursorId(pub u64);

impl CursorId {
    pub fn new(random: u64, core: CoreId) -> CursorId {
        CursorId((random >> 20 | 1) << 8 | u64::from(core.0))
    }

    pub fn core(self) -> CoreId {
        CoreId(self.0 as u8)
    }
}

/// One cursor's part of the node's limits.
struct Share {
    used: Counts,
    bytes: usize,
}

impl Share {
    fn take(used: &Counts, bytes: usize) -> Result<Share, Error> {
        used.add(0, 1);
        used.add(1, bytes as i64);
        let share = Share { used: used.clone(), bytes };
        if used.get(0) > MAX_CURSORS as u64 || used.get(1) > MAX_CURSOR_BYTES as u64 {
            return Err(Error::new(format!(
                "ERR A node can have at most {MAX_CURSORS} cursors, with {} MiB: read or delete them, or lower MAXIDLE",
                MAX_CURSOR_BYTES >> 20
            )));
        }
        Ok(share)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.used.add(0, -1);
        self.used.add(1, -(self.bytes as i64));
    }
}

pub(crate) struct Cursor {
    index: Instance,
    answer: Answer,
    options: CursorOptions,
    /// The monotonic time of its last use.
    used_ms: u64,
    memory: Option<(Share, Charge)>,
}

impl Cursor {
    pub fn new(index: Instance, answer: Answer, options: CursorOptions) -> Cursor {
        Cursor { index, answer, options, used_ms: 0, memory: None }
    }

    /// Counts a cursor that will outlive its command. Fails if the node has no room for it. `used` counts the node's cursors.
    pub fn charge(&mut self, used: &Counts, account: &mut Account) -> Result<(), Error> {
        let bytes = self.answer.bytes();
        self.memory = Some((Share::take(used, bytes)?, account.charge(bytes)));
        Ok(())
    }
}

/// What a client asks of a cursor.
#[derive(Clone, Copy)]
pub(crate) enum Use {
    /// A count replaces that of the earlier reads.
    Read(Option<usize>, Proto),
    Delete,
}

/// One core's cursors.
#[derive(Default)]
pub(crate) struct Cursors(HashMap<CursorId, Cursor>);

impl Cursors {
    pub fn has(&self, id: CursorId) -> bool {
        self.0.contains_key(&id)
    }

    /// Returns the reply with a cursor's next rows, and keeps the cursor if more are left.
    pub fn read(&mut self, id: CursorId, mut cursor: Cursor, now_ms: u64) -> Vec<u8> {
        let mut bytes = Vec::new();
        let reply = &mut Reply::new(&mut bytes, cursor.answer.proto());
        reply.array(2);
        cursor.answer.reply(cursor.options.count, 0.0, reply);
        let has_more = cursor.answer.rows_left() > 0;
        reply.int(if has_more { id.0 as i64 } else { 0 });
        if has_more {
            self.keep(id, cursor, now_ms);
        }
        bytes
    }

    pub fn keep(&mut self, id: CursorId, cursor: Cursor, now_ms: u64) {
        debug_assert!(cursor.memory.is_some(), "a cursor that is kept counts toward the limits");
        self.0.insert(id, Cursor { used_ms: now_ms, ..cursor });
    }

    /// Returns the reply to FT.CURSOR. The client's permissions have been checked for `index`.
    pub fn apply(&mut self, id: CursorId, index: &Instance, request: Use, now_ms: u64) -> Result<Vec<u8>, Error> {
        let is_live = |cursor: &&Cursor| cursor.index == *index && !is_idle(cursor, now_ms);
        let cursor = self.0.get(&id).filter(is_live).ok_or_else(|| not_found(id, request))?;
        if matches!(request, Use::Read(_, proto) if proto != cursor.answer.proto()) {
            return Err(Error::new("ERR The cursor was created with another protocol version: use the same HELLO"));
        }
        let mut cursor = self.0.remove(&id).expect("it has just been found");
        let Use::Read(count, _) = request else { return Ok(b"+OK\r\n".to_vec()) };
        cursor.options.count = count.unwrap_or(cursor.options.count);
        Ok(self.read(id, cursor, now_ms))
    }

    /// Deletes the cursors that are idle, or whose index is gone.
    pub fn expire(&mut self, indexes: &Indexes, now_ms: u64) {
        self.0.retain(|_, cursor| !is_idle(cursor, now_ms) && indexes.schema_of(&cursor.index).is_some());
    }
}

fn is_idle(cursor: &Cursor, now_ms: u64) -> bool {
    now_ms.saturating_sub(cursor.used_ms) > cursor.options.max_idle_ms
}

/// Returns Redis's error for a missing cursor.
pub(crate) fn not_found(id: CursorId, request: Use) -> Error {
    match request {
        Use::Read(..) => Error::new(format!("Cursor not found, id: {}", id.0)),
        Use::Delete => Error::new("Cursor does not exist"),
    }
}
