//! The snapshot that replicas share: its checksum, its spool file, and flow control between the data cores and the sockets.

use super::replica::{Replica, State};
use crate::Action;
use bytes::Bytes;
use coreslot_base::checksum::{checksum, concatenate};
use coreslot_base::ids::CoreId;
use coreslot_base::simulation::Threshold;
use coreslot_contract::replica_info::snapshot_kind;

/// A snapshot that is being produced or transferred.
pub(super) struct Snapshot {
    number: u64,
    /// Whether the commit log has reached the snapshot's cut.
    is_cut: bool,
    /// The delimiter of a diskless transfer.
    end_mark: String,
    /// The number of cores that have not produced their last part.
    unfinished_cores: usize,
    /// The flow control credits. Each entry allows one more part to be requested from that core.
    credits: Vec<CoreId>,
    /// Bytes submitted to the spool file.
    spooled: u64,
    /// The part of `spooled` that is not written yet.
    unwritten: usize,
    /// The running checksum, if enabled.
    sum: Option<u64>,
}

/// A part of a snapshot, produced by a data core.
pub(super) struct Part {
    pub core: CoreId,
    pub bytes: Vec<u8>,
    /// The checksum of `bytes`, if enabled.
    pub sum: u64,
    /// Whether it is the core's last part.
    pub last: bool,
}

impl Snapshot {
    pub fn new(number: u64, end_mark: String, cores: usize, has_checksum: bool) -> Snapshot {
        Snapshot {
            number: number | if has_checksum { snapshot_kind::CHECKSUMMED } else { 0 },
            is_cut: false,
            end_mark,
            unfinished_cores: cores,
            credits: Vec::new(),
            spooled: 0,
            unwritten: 0,
            sum: has_checksum.then_some(0),
        }
    }

    pub fn number(&self) -> u64 {
        self.number
    }

    pub fn end_mark(&self) -> &str {
        &self.end_mark
    }

    pub fn spooled(&self) -> u64 {
        self.spooled
    }

    /// Returns whether the commit log has reached the cut, and some cores are still producing parts.
    pub fn is_in_progress(&self) -> bool {
        self.is_cut && self.unfinished_cores > 0
    }

    /// Returns whether the commit log has reached the cut, and no replica needs the snapshot any longer.
    pub fn is_unused(&self, replicas: &[Replica]) -> bool {
        let is_recipient =
            |replica: &Replica| matches!(replica.state(), State::Receiving | State::Spooling | State::Sending(_));
        self.is_cut && !replicas.iter().any(is_recipient)
    }

    /// Records that the commit log has reached the cut, and starts the checksum with the RDB `header`. If `spools` is set, also
    /// writes the header to the spool file.
    pub fn cut(&mut self, header: Vec<u8>, spools: bool, actions: &mut Vec<Action>) {
        self.is_cut = true;
        self.sum = self.sum.map(|_| checksum(&header));
        if spools {
            (self.spooled, self.unwritten) = (header.len() as u64, header.len());
            actions.push(Action::Keep(header.into()));
        }
    }

    pub fn grant_initial_credits(&mut self, cores: usize) {
        let credits = |core| std::iter::repeat_n(CoreId(core), Threshold::PartsAhead.get());
        self.credits = (0..cores as u8).flat_map(credits).collect();
    }

    /// Distributes a part to the replicas and the spool file. Returns whether it completed the snapshot.
    pub fn add_part(&mut self, part: Part, replicas: &mut [Replica], now: u64, actions: &mut Vec<Action>) -> bool {
        if part.last {
            self.unfinished_cores -= 1;
        } else {
            self.credits.push(part.core);
        }
        self.write(part.bytes, part.sum, replicas, actions);
        let is_complete = self.unfinished_cores == 0;
        if is_complete {
            self.finish(replicas, now, actions);
        }
        is_complete
    }

    fn write(&mut self, bytes: Vec<u8>, sum: u64, replicas: &mut [Replica], actions: &mut Vec<Action>) {
        if bytes.is_empty() {
            return;
        }
        let bytes = Bytes::from(bytes);
        self.sum = self.sum.map(|before| concatenate(before, sum, bytes.len()));
        for replica in replicas.iter_mut().filter(|replica| replica.state() == State::Receiving) {
            replica.send(bytes.clone(), actions);
        }
        if replicas.iter().any(|replica| replica.state() == State::Spooling) {
            self.spooled += bytes.len() as u64;
            self.unwritten += bytes.len();
            actions.push(Action::Keep(bytes));
        }
    }

    fn finish(&mut self, replicas: &mut [Replica], now: u64, actions: &mut Vec<Action>) {
        // The RDB trailer: the EOF opcode, then the checksum or 0.
        self.write(vec![0xff], checksum(&[0xff]), replicas, actions);
        let sum = self.sum.take().unwrap_or(0);
        self.write(sum.to_le_bytes().to_vec(), 0, replicas, actions);
        let up = replicas.iter().filter(|replica| replica.state() == State::Receiving).count();
        if up > 0 {
            log::info!("Diskless rdb transfer, done reading from pipe, {up} replicas still up.");
        }
        for replica in replicas {
            replica.snapshot_complete(&self.end_mark, self.spooled, now, actions);
        }
    }

    pub fn spool_written(&mut self, count: usize) {
        self.unwritten -= count;
    }

    /// Spends the credits to request more parts from the data cores. Withholds one credit for every `Threshold::SnapshotChunk`
    /// bytes that are still queued for the slowest destination, which is either a replica or the spool file.
    pub fn request_parts(&mut self, replicas: &[Replica], actions: &mut Vec<Action>) {
        let receivers = replicas.iter().filter(|replica| replica.state() == State::Receiving);
        let queued = receivers.map(Replica::in_flight).fold(self.unwritten, usize::max);
        let count = self.credits.len().saturating_sub(queued / Threshold::SnapshotChunk.get());
        actions.extend(self.credits.drain(..count).map(|core| Action::Proceed(core, self.number)));
    }

    /// Cancels the remaining work and deletes the spool file.
    pub fn release(self, actions: &mut Vec<Action>) {
        if self.unfinished_cores > 0 {
            log::info!(
                "Diskless rdb transfer, last replica dropped, killing fork child (no process is killed: coreslot does \
                 not fork)."
            );
            actions.push(Action::Abandon(self.number));
        }
        if self.spooled > 0 {
            actions.push(Action::ForgetKept);
        }
    }
}
