//! The origin of a command, by which any core can address its client.

use crate::base::ids::{ClientRef, CoreId};

/// A client of the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Origin {
    /// The core that owns the connection.
    pub core: CoreId,
    /// The client's handle on that core.
    pub client: ClientRef,
}
