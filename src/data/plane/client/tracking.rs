//! How a client tracks keys (CLIENT TRACKING).

use crate::base::ids::ClientId;
use crate::data::origin::Origin;
use std::collections::BTreeSet;

/// How a client tracks keys.
pub struct Tracking {
    /// Which keys.
    pub mode: Mode,
    /// The REDIRECT target.
    pub redirect: Option<Redirect>,
    /// NOLOOP: whether to suppress invalidations for its own writes.
    pub no_loop: bool,
}

/// Which keys a client tracks.
pub enum Mode {
    /// Those that it has read.
    Reads(TrackedCommands),
    /// All that begin with one of these.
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

    /// Returns whether the keys of the command being executed count.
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
    /// Applies to the current one.
    This,
}

/// A client that receives another's invalidations.
pub struct Redirect {
    /// Its client ID.
    pub id: ClientId,
    /// Where it is.
    pub to: Origin,
    /// Whether it was found to be gone.
    pub broken: bool,
}
