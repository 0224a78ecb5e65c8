//! The state needed to retry a blocked command on any core.

use coreslot_base::ids::DbContext;
use coreslot_base::ids::{ClientRef, CoreId, Db};
use coreslot_resp::Proto;
use coreslot_slot::Slot;

/// Identifies a blocked command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct WaiterId {
    /// The core that owns the connection.
    pub home: CoreId,
    /// The client.
    pub client: ClientRef,
    /// The sequence number of the reply on that connection.
    pub number: u32,
}

/// A record of the ACL check that a blocked command has passed. If the user table has changed by the time the command is retried,
/// the check is repeated.
#[derive(Clone, Copy)]
pub struct Grant {
    /// The user's unique number (`User::born`).
    pub user: u64,
    /// The version of the user table that was checked.
    pub users_number: u64,
    /// The database that was checked.
    pub db: DbContext,
}

/// The settings of a blocked command's client that affect its retry.
#[derive(Clone, Copy, Default)]
#[doc(hidden)]
pub struct WaiterModes {
    /// CLIENT TRACKING.
    pub tracks: bool,
    /// CLIENT NO-TOUCH.
    pub no_touch: bool,
}

/// A blocked command.
#[derive(Clone)]
pub struct Waiter {
    /// The ID of this blocked command.
    pub id: WaiterId,
    /// The command's position in the wait queues of its keys. Later commands have higher values, node-wide.
    pub place: u64,
    /// The command's numeric ID in the command table.
    pub command: u16,
    /// The client's database.
    pub db: Db,
    /// The protocol version of the reply.
    pub proto: Proto,
    /// The arguments for a retry.
    pub args: Vec<Box<[u8]>>,
    /// The keys that the command waits for.
    pub keys: Vec<Box<[u8]>>,
    /// The slots of all key arguments, including keys that the command does not wait for.
    pub slots: Vec<Slot>,
    /// The cores whose stores the command needs, in ascending order.
    pub cores: Vec<CoreId>,
    /// Whether deleting a key also triggers a retry.
    pub on_deletion: bool,
    /// Whether the command can be retried at a set time, without any key changing. See
    /// `exec::Block::retry_at`.
    pub is_timed: bool,
    /// Identifies commands that wait for the same condition. See `exec::Block::cohort`.
    pub cohort: Option<Box<[u8]>>,
    /// The ACL check that the command passed.
    pub grant: Grant,
}

impl Waiter {
    /// Returns the approximate memory usage in bytes of a blocked command, including the wait queues of `keys`.
    #[doc(hidden)]
    pub fn bytes(args: &[&[u8]], keys: &[Box<[u8]>]) -> usize {
        const QUEUE: usize = 320;
        let queues: usize = keys.iter().map(|key| QUEUE + 2 * key.len()).sum();
        size_of::<Waiter>() + size_of_val(args) + args.iter().map(|arg| arg.len()).sum::<usize>() + queues
    }

    /// Returns whether the command needs the stores of several cores.
    pub fn is_multi_core(&self) -> bool {
        self.cores.len() > 1
    }

    /// Returns whether the command has a key that it does not wait for, such as the destination of BLMOVE.
    pub(crate) fn moves(&self) -> bool {
        self.slots.len() > self.keys.len()
    }
}
