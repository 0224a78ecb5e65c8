//! `import-mode` and CLIENT IMPORT-SOURCE, for tools that replay another server's writes on this primary.
//!
//! The other server decides when keys expire and sends the deletions, so this node neither expires nor evicts. Ordinary clients
//! do not see expired keys, but an *import source* (a client that has sent CLIENT IMPORT-SOURCE ON) does. An import source's
//! commands run with all shards locked, so that the ordinary paths for local and forwarded commands need not handle this special
//! case.

use crate::Plane;
use crate::request::{Done, Request};
use coreslot_base::ids::ClientSlot;
use coreslot_resp::Error;

/// `CLIENT IMPORT-SOURCE ON | OFF`
pub(super) fn import_source(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let session = &mut plane.clients[at].session;
    let is_on = match request.args[2].to_ascii_lowercase().as_slice() {
        b"off" => false,
        _ if !plane.settings.server.import_mode => return Err(Error::new("ERR Server is not in import mode")),
        b"on" if session.ends.is_proxied => return Err(Error::new("ERR An import source cannot use the proxy")),
        b"on" => true,
        _ => return Err(Error::Syntax),
    };
    session.library.get_or_insert_default().import_source = is_on;
    plane.ok(at)
}

impl Plane {
    /// Returns whether the node is in import mode and the client is an import source, which sees expired keys.
    #[inline]
    pub(crate) fn is_import_source(&self, at: ClientSlot) -> bool {
        self.role.is_in_import_mode()
            && self.clients.at(at).is_some_and(|client| client.session.library().import_source)
    }
}
