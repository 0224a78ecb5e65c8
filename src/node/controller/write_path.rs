//! When the data cores may [commit](crate::cores::commit) their writes themselves.

use super::Controller;
use crate::cores::bus::driver::{Outgoing, SocketOf};
use crate::cores::commit::WritePath;

impl Controller {
    /// Detaches the write path, unless something here has to see each batch.
    pub(super) fn detach_write_path(&mut self, socket_of: SocketOf<'_>) -> Option<WritePath> {
        let is_busy =
            !self.pending.is_empty() || !self.behind_log.is_empty() || self.ending.is_some() || self.is_loading();
        if is_busy
            || !self.data_cores.moves.is_empty()
            || !self.confirmer.is_idle()
            || !self.aof.may_be_delegated(&self.config)
        {
            return None;
        }
        let log = self.replication_driver.replication.detach_log(socket_of)?;
        let (aof, aof_db) = self.aof.delegate();
        Some(WritePath { log, aof, aof_db, ordered: std::mem::take(&mut self.aof.recorded) })
    }

    pub(super) fn attach_write_path(&mut self, path: WritePath, outgoing: &mut Outgoing) {
        self.aof.recorded = path.ordered;
        self.aof.reclaim(path.aof_db);
        self.with_replication(outgoing, |replication| replication.attach_log(path.log));
    }
}
