//! When the data cores may [commit](crate::cores::commit) their writes themselves.

use super::Controller;
use crate::cores::bus::driver::{Outgoing, SocketOf};
use crate::cores::commit::WritePath;

impl Controller {
    /// Detaches the write path, unless something here has to see each batch.
    pub(super) fn detach_write_path(&mut self, socket_of: SocketOf<'_>) -> Option<WritePath> {
        let is_busy = self.cores.needs_log() || self.shutdown.is_active() || self.loading.is_loading();
        let needs_batches = self.resizer.has_moves() || !self.confirmer.is_idle();
        if is_busy || needs_batches || !self.aof.may_be_delegated(&self.config) {
            return None;
        }
        let log = self.replication.detach_log(socket_of)?;
        let (aof, aof_db, ordered) = self.aof.delegate();
        Some(WritePath { log, aof, aof_db, ordered })
    }

    pub(super) fn attach_write_path(&mut self, path: WritePath, outgoing: &mut Outgoing) {
        self.aof.reclaim(path.aof_db, path.ordered);
        self.with_replication(outgoing, |replication| replication.attach_log(path.log));
    }
}
