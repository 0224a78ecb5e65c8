//! Cross-core payloads for MONITOR and CLIENT TRACKING.

use crate::base::ids::ClientRef;
use crate::data::origin::Origin;
use std::sync::Arc;

/// Invalidations for one core's clients.
#[derive(Default)]
pub struct Invalidation {
    /// Keys that clients have read, and whether the client has changed it itself.
    pub(crate) reads: Vec<(Arc<[u8]>, ClientRef, bool)>,
    /// Changed keys for clients in broadcast mode.
    pub(crate) broadcast: Arc<[ChangedKey]>,
    /// All keys may have changed.
    pub(crate) all: bool,
}

/// A changed key and the client that changed it.
pub(crate) type ChangedKey = (Arc<[u8]>, Option<Origin>);

/// A command as monitoring clients see it.
#[derive(Clone, Debug)]
pub struct Line {
    /// Unix time in microseconds.
    pub(crate) at: u64,
    /// The encoded line.
    pub(crate) text: Vec<u8>,
}
