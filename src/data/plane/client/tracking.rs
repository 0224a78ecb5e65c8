//! Per-client state of CLIENT TRACKING.

use coreslot_base::ids::ClientId;
use coreslot_storage::origin::Origin;
use std::collections::BTreeSet;

/// A client's tracking options.
pub struct Tracking {
    /// The keys to track.
    pub mode: Mode,
    /// The REDIRECT target.
    pub redirect: Option<Redirect>,
    /// NOLOOP: whether to suppress invalidations caused by the client's own writes.
    pub no_loop: bool,
}

/// Which keys a client tracks.
pub enum Mode {
    /// The keys that the client has read.
    Reads(TrackedCommands),
    /// BCAST: all keys with one of these prefixes.
    Broadcast(BTreeSet<Box<[u8]>>),
}

/// The commands whose reads are tracked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrackedCommands {
    /// All reads.
    Every,
    /// OPTIN: only after CLIENT CACHING YES.
    OptIn(Caching),
    /// OPTOUT: except after CLIENT CACHING NO.
    OptOut(Caching),
}

impl TrackedCommands {
    pub(crate) fn caching(&mut self) -> Option<&mut Caching> {
        match self {
            TrackedCommands::Every => None,
            TrackedCommands::OptIn(caching) | TrackedCommands::OptOut(caching) => Some(caching),
        }
    }

    /// Returns whether the keys read by the current command are tracked.
    pub(crate) fn counts(self) -> bool {
        match self {
            TrackedCommands::Every => true,
            TrackedCommands::OptIn(caching) => caching != Caching::Unset,
            TrackedCommands::OptOut(caching) => caching == Caching::Unset,
        }
    }
}

/// The state of CLIENT CACHING.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Caching {
    /// Not in effect.
    #[default]
    Unset,
    /// Applies to the next command or transaction.
    Next,
    /// Applies to the current command or transaction.
    This,
}

/// The REDIRECT target: the client that receives invalidation messages on behalf of a tracking client.
pub struct Redirect {
    /// Its client ID.
    pub id: ClientId,
    /// Its core and client reference.
    pub to: Origin,
    /// Whether it is known to have disconnected.
    pub broken: bool,
}
