//! Identities that cross module borders, each its own type so that they cannot be mixed up.

use std::fmt::{Display, Formatter};

/// A data core of this process: 0-based, dense. The bus core has no `CoreId`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CoreId(pub u8);

impl CoreId {
    /// The index of this core in per-core arrays.
    pub fn index(self) -> usize {
        self.0 as usize
    }
}

/// A client connection's id, as CLIENT ID tells it: unique for the life of the process, across cores.
///
/// The low [`CORE_BITS`](ClientId::CORE_BITS) bits name the core that has served it first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientId(pub u64);

impl ClientId {
    /// How many low bits hold the core.
    pub const CORE_BITS: u32 = 8;

    /// The `serial`-th client of `core`.
    pub fn new(serial: u64, core: CoreId) -> Self {
        ClientId(serial << Self::CORE_BITS | u64::from(core.0))
    }
}

/// A client's place in its core's table; the driver's socket slot has the same number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientSlot(pub u32);

/// A client's place in its core's table, with a generation that tells it from earlier users of the place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientRef {
    /// The place.
    pub index: ClientSlot,
    /// Lives of this place so far.
    pub generation: u32,
}

/// A question from one thread to others, numbered by the thread that asks; the answer carries the same id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueryId(pub u64);

impl QueryId {
    /// The id of questions that get no answer. Others are numbered from 1.
    pub const UNANSWERED: QueryId = QueryId(0);
}

/// A borrow of other cores' stores, numbered by the core that borrows. One that begins anew gets another number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BorrowId(pub u64);

/// A logical database, as SELECT numbers them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Db(pub u32);

impl Db {
    /// Returns the databases of a node that has `count`.
    pub fn all(count: usize) -> impl Iterator<Item = Db> + Clone {
        (0..count as u32).map(Db)
    }

    /// Returns the database that a client names, if it is one of the first `count`.
    pub fn named(number: i64, count: usize) -> Option<Db> {
        let number = u32::try_from(number).ok()?;
        ((number as usize) < count).then_some(Db(number))
    }

    /// Returns the database after this one.
    pub fn next(self) -> Db {
        Db(self.0 + 1)
    }

    /// Returns the database after this one, of `count` that are taken in turns.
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

/// The databases as a command sees them.
#[derive(Clone, Copy, Debug)]
pub struct DbContext {
    /// The database that it runs in.
    pub selected: Db,
    /// How many databases the node has.
    pub count: usize,
}

impl Default for DbContext {
    fn default() -> DbContext {
        DbContext { selected: Db(0), count: 1 }
    }
}
