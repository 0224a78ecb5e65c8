//! What a replica tells its primary: how far it has executed the stream, and how far that is on its disk.

use crate::replication::{Action, Replication};

impl Replication {
    /// Tells the primary how far this node is, and finds out how far its disk is.
    pub(super) fn acknowledge(&mut self) {
        self.tell_offsets();
        let (end, logs) = (self.offset(), self.disk.logs);
        let Some(upstream) = self.upstream.as_mut().filter(|upstream| upstream.is_up() && logs) else { return };
        upstream.syncs_again = upstream.syncing.is_some();
        if upstream.syncing.is_none() && upstream.on_disk != Some(end) {
            upstream.syncing = Some(end);
            self.actions.push(Action::SyncLog(end));
        }
    }

    fn tell_offsets(&mut self) {
        let Some(upstream) = self.upstream.as_ref().filter(|upstream| upstream.is_up()) else { return };
        let complete = |offset| self.divergence.complete_offset(offset).to_string();
        let (offset, on_disk) = (complete(self.offset()), upstream.on_disk.map(complete));
        let mut words: Vec<&[u8]> = vec![b"REPLCONF", b"ACK", offset.as_bytes()];
        words.extend(on_disk.iter().flat_map(|on_disk| [b"FACK", on_disk.as_bytes()]));
        if self.is_heir {
            words.extend([&b"HEIR"[..], b"1"]);
        }
        self.say(&words);
    }

    /// The append-only log has the stream up to this offset on the disk.
    pub fn stream_on_disk(&mut self, offset: u64) {
        let Some(upstream) = self.upstream.as_mut().filter(|upstream| upstream.syncing == Some(offset)) else { return };
        (upstream.on_disk, upstream.syncing) = (Some(offset), None);
        if upstream.syncs_again { self.acknowledge() } else { self.tell_offsets() }
    }
}
