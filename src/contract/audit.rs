//! Reports a node's data and log to the simulator, which compares all copies of the data.
//!
//! Without debug assertions, the reports compile to nothing.

use coreslot_base::ids::Db;
use coreslot_slot::set::SlotSet;
use std::any::Any;
use std::ops::Range;
use std::sync::OnceLock;

/// The data that one core holds.
pub struct Data<'a> {
    /// Its `Stores`, a type of a higher layer.
    pub stores: &'a mut dyn Any,
    /// The source code of its function libraries.
    pub libraries: Vec<&'a [u8]>,
    /// The commands that recreate its search indexes and aliases.
    pub definitions: Vec<Vec<Vec<u8>>>,
    /// Whether later changes are reported as [`Event::Logged`] or [`Event::Applied`].
    pub is_tracked: bool,
    /// Whether the node is loading its own files, and serves no clients.
    pub is_loading: bool,
}

/// Why a core reports its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    /// A timer tick.
    Tick,
    /// The snapshot with this number starts. The core holds all stores.
    Cut(u64),
    /// A snapshot has been loaded. The core holds all stores.
    Loaded,
    /// The set of hidden slots has changed.
    Visibility,
}

/// Something that has happened to a node's data.
pub enum Event<'a> {
    /// A core reports its data.
    Data(Occasion, Data<'a>),
    /// A client's command has changed data.
    Changed(&'a [&'a [u8]]),
    /// The data changes without being logged.
    Untracked,
    /// A primary has ordered these commands. They end at this offset, if there is a replication stream.
    Logged(Db, &'a [u8], Option<u64>),
    /// A replica has applied this part of the stream, which ends at this offset.
    Applied(&'a [u8], u64),
    /// The log has reached a snapshot's cut. Holds the snapshot's number and the offset.
    CutLogged(u64, u64),
    /// A core has serialized a part of a snapshot.
    Serialized,
    /// These offsets are sent to a replica from its spool.
    Unspooled(Range<u64>),
    /// The AOF has been replayed.
    AofLoaded,
    /// A migration source has sent the last change to these slots.
    Exported(&'a SlotSet),
    /// A migration target has applied all changes to these slots.
    Imported(&'a SlotSet),
    /// A migration target has claimed these slots.
    Claimed(&'a SlotSet),
    /// A replica has become a primary.
    Promoted,
}

static AUDITOR: OnceLock<fn(Event<'_>)> = OnceLock::new();

/// Sets the receiver of all events. Any thread may call it, even while it holds a lock.
pub fn install(auditor: fn(Event<'_>)) {
    AUDITOR.get_or_init(|| auditor);
}

/// Reports an event, which is built only if there is a receiver.
#[inline(always)]
pub fn report<'a>(event: impl FnOnce() -> Event<'a>) {
    if cfg!(debug_assertions)
        && let Some(auditor) = AUDITOR.get()
    {
        auditor(event());
    }
}
