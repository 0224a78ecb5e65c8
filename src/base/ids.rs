//! Identifiers shared between modules. Each has its own type, so that they cannot be confused.

use std::fmt::{Display, Formatter};

/// Identifies a data core of this process. Data cores are numbered consecutively from 0. The bus core has no `CoreId`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CoreId(pub u8);

impl CoreId {
    /// The index of this core in per-core arrays.
    pub fn index(self) -> usize {
        self.0 as usize
    }
}

/// A connection's ID, as reported by CLIENT ID. It is unique across cores for the life of the process.
///
/// The low [`CORE_BITS`](ClientId::CORE_BITS) bits identify the core that first served the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientId(pub u64);

impl ClientId {
    /// How many low bits hold the core.
    pub const CORE_BITS: u32 = 8;

    /// Returns the ID of the client with the serial number `serial` on `core`.
    pub fn new(serial: u64, core: CoreId) -> Self {
        ClientId(serial << Self::CORE_BITS | u64::from(core.0))
    }
}

/// An index into a core's client table. The I/O driver uses the same index for the client's socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientSlot(pub u32);

/// A client table index, with a generation that distinguishes the client from earlier occupants of the slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientRef {
    /// The index in the client table.
    pub index: ClientSlot,
    /// Incremented each time the slot is reused.
    pub generation: u32,
}

/// Identifies a request between threads. The sender assigns it, and the response carries the same ID.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueryId(pub u64);

impl QueryId {
    /// The ID of requests that expect no response. Other IDs start at 1.
    pub const UNANSWERED: QueryId = QueryId(0);
}

/// Identifies a request to lock other cores' shards. The requesting core assigns it, and a restarted request gets a new ID.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BorrowId(pub u64);

/// The number of a logical database, as passed to SELECT.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Db(pub u32);

impl Db {
    /// Iterates over the first `count` databases.
    pub fn all(count: usize) -> impl Iterator<Item = Db> + Clone {
        (0..count as u32).map(Db)
    }

    /// Validates a client-supplied database number against the database `count`.
    pub fn named(number: i64, count: usize) -> Option<Db> {
        let number = u32::try_from(number).ok()?;
        ((number as usize) < count).then_some(Db(number))
    }

    /// Returns the database after this one.
    pub fn next(self) -> Db {
        Db(self.0 + 1)
    }

    /// Returns the next of `count` databases in round-robin order.
    pub fn next_in_turn(self, count: usize) -> Db {
        let next = self.next();
        if next.index() < count { next } else { Db(0) }
    }

    /// The index of this database in per-database arrays.
    pub fn index(self) -> usize {
        self.0 as usize
    }
}

impl Display for Db {
    fn fmt(&self, to: &mut Formatter<'_>) -> std::fmt::Result {
        Display::fmt(&self.0, to)
    }
}

/// A command's selected database, and the number of databases.
#[derive(Clone, Copy, Debug)]
pub struct DbContext {
    /// The database that the command runs in.
    pub selected: Db,
    /// How many databases the node has.
    pub count: usize,
}

impl Default for DbContext {
    fn default() -> DbContext {
        DbContext { selected: Db(0), count: 1 }
    }
}
