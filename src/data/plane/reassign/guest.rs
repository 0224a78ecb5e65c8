//! What a plane may do as a *guest*: on another core's thread, while its own sleeps.
//!
//! **Invariant:** a script that can be suspended stays on its core's own thread, because its native stack may refer to that thread's
//! storage. A guest therefore starts no forwarded script, and resumes no client. `Engine::resume` asserts that in debug builds.

use crate::Plane;
use crate::message::hop::Work;
use crate::message::query::Query;
use crate::message::{Message, Notice};

impl Message {
    /// Returns whether a guest can handle this message. The others concern a core's clients, sockets or thread, or are rare.
    #[inline]
    #[doc(hidden)]
    pub fn is_portable(&self) -> bool {
        match self {
            Message::Hop(batch) => !batch.envelope.is_special || !matches!(batch.work.first(), Some(Work::Script(_))),
            Message::Apply(_) | Message::Lock(_) | Message::CatchUp(_) | Message::Unlock(..) => true,
            Message::Ask(_, query) => matches!(query, Query::Store(_) | Query::Ping),
            Message::Notice(notice) => matches!(notice, Notice::Unwatch(_) | Notice::Cancel(..) | Notice::Evict),
            _ => false,
        }
    }
}

impl Plane {
    /// Returns whether a [portable](Message::is_portable) message would continue only portable work.
    #[inline]
    #[doc(hidden)]
    pub fn is_portable(&self) -> bool {
        !self.scripts.has_store()
            && !self.scripts.is_busy()
            && self.input.stalled_clients.is_empty()
            && self.cross_core.requests.is_empty()
            && self.cross_core.lock.deferred().iter().all(|stalled| stalled.message.is_portable())
    }
}
