//! Identifies the client that sent a command, so that any core can address that client.

use coreslot_base::ids::{ClientRef, CoreId};

/// A node-wide reference to a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Origin {
    /// The core that owns the connection.
    pub core: CoreId,
    /// The client's handle on that core.
    pub client: ClientRef,
}
