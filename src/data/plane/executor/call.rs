//! What the executor is asked to run, and what it reports.

use crate::message::hop::HopCommand;
use crate::request::{Command, Outcome};
use bumpalo::Bump;
use coreslot_base::ids::{ClientRef, CoreId, Db};
use coreslot_resp::{Error, Proto};
use coreslot_storage::key::Key;
use coreslot_storage::origin::Origin;

/// One execution of a keyed command.
pub(crate) struct Call<'c> {
    pub command: &'c Command,
    pub args: &'c [&'c [u8]],
    /// The first key, if routing has hashed it. For a woken command, the key that woke it.
    pub key: Option<&'c Key<'c>>,
    pub db: Db,
    /// The Unix time in milliseconds that decides what has expired.
    pub now: u64,
    pub proto: Proto,
    /// The client, if any, and its core.
    pub client: Option<(CoreId, &'c ClientRef)>,
    pub path: Path,
    pub modes: Modes,
    pub bump: &'c Bump,
}

impl Call<'_> {
    #[inline(always)]
    pub fn origin(&self) -> Option<Origin> {
        self.client.map(|(core, &client)| Origin { core, client })
    }
}

/// How a command has reached the executor.
#[derive(Clone, Copy)]
pub(crate) enum Path {
    /// From a client of this core.
    Local { may_block: bool },
    /// In a hop, alone or in a transaction.
    Forwarded { may_block: bool },
    /// As one key of a split command, which is counted and timed as a whole.
    Step,
    /// From a wait queue.
    Woken,
    /// From a script. The debugger may undo its writes.
    Script { is_undone: bool },
    /// From the primary, the AOF or a slot import, which has no keyspace events.
    Stream { is_step: bool, is_import: bool },
}

impl Path {
    #[inline(always)]
    pub(super) fn may_overflow(self) -> bool {
        matches!(self, Path::Local { .. } | Path::Forwarded { .. } | Path::Step)
    }

    #[inline(always)]
    pub(super) fn may_block(self) -> bool {
        matches!(self, Path::Local { may_block: true } | Path::Forwarded { may_block: true } | Path::Woken)
    }
}

/// The settings of a client that affect execution.
#[derive(Clone, Copy, Default)]
pub(crate) struct Modes {
    /// CLIENT TRACKING.
    pub tracks: bool,
    /// CLIENT NO-TOUCH.
    pub no_touch: bool,
    /// CLIENT IMPORT-SOURCE.
    pub sees_expired: bool,
    /// The size above which the reply is cut, unless it is that of all ordinary clients.
    pub reply_limit: Option<usize>,
}

impl Modes {
    #[inline(always)]
    pub fn of_hop(entry: &HopCommand, reply_limit: Option<usize>) -> Modes {
        Modes { tracks: entry.tracks, no_touch: entry.slot_access.no_touch, sees_expired: false, reply_limit }
    }
}

/// The result of a [`Call`].
pub(crate) struct Executed {
    /// `Done`, `Failed` or `Blocked`.
    pub outcome: Outcome,
    /// Whether invalidations or keyspace events may be waiting for delivery.
    pub has_notices: bool,
    /// Set if it was timed alone. Only then can a whole command have overflowed, or belong in a command log.
    pub cost: Option<Cost>,
    /// The error of a command from a stream.
    pub error: Option<Box<Error>>,
}

/// What the command logs need to know. They are written on the client's core.
#[derive(Clone, Copy)]
pub(crate) struct Cost {
    pub microseconds: u64,
    pub reply_bytes: usize,
}
