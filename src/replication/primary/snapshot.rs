//! Snapshots for replicas: their beginning, their parts on the way from the cores to the replicas, their end.

use super::{Replica, State};
use crate::base::checksum::{checksum, concatenate};
use crate::base::ids::CoreId;
use crate::base::lock::lock;
use crate::base::simulation::{RarePath, Threshold};
use crate::contract::replica_info::snapshot_kind;
use crate::replication::{Action, LinkId, Replication, SnapshotFacts};
use bytes::Bytes;

/// The snapshot that is being made.
pub struct Snapshot {
    number: u64,
    /// Whether its point in time is known.
    cut: bool,
    /// The mark of its end, for those who know it.
    end_mark: String,
    /// Cores that are not at their end.
    cores: usize,
    /// Cores that may make one more part each, once the replicas have taken most of what there is.
    parts: Vec<CoreId>,
    /// Bytes kept.
    pub(super) kept: u64,
    /// Those of them that are not in the file yet.
    unwritten: usize,
    /// The checksum of all bytes so far, if there is to be one.
    sum: Option<u64>,
}

impl Snapshot {
    /// Returns whether it has been cut, and cores are still producing it.
    pub(super) fn is_in_progress(&self) -> bool {
        self.cut && self.cores > 0
    }
}

/// The point in time of a snapshot for a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FileCut {
    /// Nobody wants one.
    #[default]
    None,
    /// It waits until what is being executed is done.
    Wanted(u64),
    /// The cores were told.
    Under(u64),
}

impl Replication {
    /// Begins a snapshot if somebody waits for one and the time has come.
    pub(in crate::replication) fn begin_snapshot(&mut self) {
        let waits = |replica: &&Replica| replica.state == State::Waiting;
        let kind = self.replicas.iter().find(waits).map_or(0, |replica| replica.who.snapshot_kind);
        let waiting = self.replicas.iter().filter(|replica| waits(replica) && replica.who.snapshot_kind == kind);
        let Some(since) = waiting.clone().map(|replica| replica.took_at).min() else {
            if self.snapshot.is_none() && self.file_cut == FileCut::None {
                self.go_on_executing();
            }
            return;
        };
        let enough = self.options.sync_replicas > 0 && waiting.clone().count() >= self.options.sync_replicas;
        let diskless = self.options.diskless && waiting.clone().all(|replica| replica.who.knows_end_mark);
        let delayed = diskless && !enough && self.now < since + self.options.sync_delay;
        // What is being loaded is told to nobody: who has a part of it would never get the rest.
        let held = self.held || self.disk.loading;
        if self.snapshot.is_some() || held || delayed || !self.has_backlog() || !self.may_cut() {
            return;
        }
        self.snapshots += 1;
        let number = self.snapshots | kind | if self.options.checksum { snapshot_kind::CHECKSUMMED } else { 0 };
        let end_mark = self.history.random_name();
        let cores = self.router.cores();
        self.snapshot = Some(Snapshot {
            number,
            cut: false,
            end_mark,
            cores,
            parts: Vec::new(),
            kept: 0,
            unwritten: 0,
            sum: self.options.checksum.then_some(0),
        });
        let target = if diskless { "replicas sockets" } else { "disk" };
        log::info!("Starting BGSAVE for SYNC with target: {target}");
        // Redis's words, here and below, though nothing forks: whoever watches logs looks for them.
        log::info!(
            "Background RDB transfer started by pid {} (the server itself: coreslot does not fork)",
            std::process::id()
        );
        self.actions.push(Action::Cut(number));
    }

    /// Begins the snapshot with this number, which is for a file; [`Action::FileCut`] tells what belongs to it.
    pub fn cut_for_file(&mut self, number: u64) {
        self.file_cut = FileCut::Wanted(number);
        self.begin_file_cut();
    }

    pub(in crate::replication) fn begin_file_cut(&mut self) {
        if let FileCut::Wanted(number) = self.file_cut
            && !self.is_emptied()
            && self.may_cut()
        {
            self.file_cut = FileCut::Under(number);
            self.actions.push(Action::Cut(number));
        }
    }

    /// Returns what a file must tell so that the stream can be gone on with; nothing: there is no stream.
    fn facts(&self) -> Option<SnapshotFacts> {
        let db = match &self.upstream {
            Some(upstream) if !upstream.is_consistent() => return None,
            Some(upstream) => upstream.db().0.into(),
            None if !self.has_backlog() => return None,
            // A primary that starts anew begins with a SELECT.
            None => self.log().selected().unwrap_or_default().0.into(),
        };
        Some(SnapshotFacts {
            db,
            id: self.history.id.clone(),
            offset: self.offset(),
            diverged: self.divergence.is_diverged(),
        })
    }

    /// The snapshot's point in time is this one.
    pub(in crate::replication) fn cut_made(&mut self, number: u64) {
        if self.file_cut == FileCut::Under(number) {
            self.file_cut = FileCut::None;
            self.actions.push(Action::FileCut(number, self.facts()));
            return self.go_on_executing();
        }
        let offset = self.offset();
        let Some(snapshot) = self.snapshot.as_mut().filter(|snapshot| snapshot.number == number) else { return };
        snapshot.cut = true;
        let db = match &self.upstream {
            Some(upstream) => upstream.db().0.into(),
            None => {
                lock(&self.log).forget_db();
                -1
            }
        };
        let for_valkey = number & snapshot_kind::FOR_VALKEY != 0;
        let facts = SnapshotFacts { db, id: self.history.id.clone(), offset, diverged: self.divergence.is_diverged() };
        let header = (self.header)(&facts, for_valkey);
        snapshot.sum = snapshot.sum.map(|_| checksum(&header));
        let (mark, mut to_keep) = (snapshot.end_mark.clone(), false);
        let kind = number & snapshot_kind::ALL;
        let gets = |replica: &&mut Replica| replica.state == State::Waiting && replica.who.snapshot_kind == kind;
        for replica in self.replicas.iter_mut().filter(gets) {
            let has_stream = replica.who.snapshot_only || lock(&self.log).add_replica(replica.link, offset);
            debug_assert!(has_stream, "the log has stopped at the cut");
            let mut bytes = Vec::new();
            if !replica.who.is_old {
                bytes.extend_from_slice(format!("+FULLRESYNC {} {offset}\r\n", self.history.id).as_bytes());
            }
            if replica.who.knows_end_mark && self.options.diskless {
                RarePath::DisklessFullSync.reached();
                replica.state = State::Receiving;
                bytes.extend_from_slice(format!("$EOF:{mark}\r\n").as_bytes());
                bytes.extend_from_slice(&header);
            } else {
                RarePath::DiskFullSync.reached();
                replica.state = State::Kept;
                to_keep = true;
            }
            replica.in_flight += bytes.len();
            replica.took_at = self.now;
            self.actions.push(Action::Send(replica.link, bytes.into()));
        }
        if to_keep {
            (snapshot.kept, snapshot.unwritten) = (header.len() as u64, header.len());
            self.actions.push(Action::Keep(header.into()));
        }
        if let Some(snapshot) = &mut self.snapshot {
            let cores = self.router.cores() as u8;
            let ahead = |core| std::iter::repeat_n(CoreId(core), Threshold::PartsAhead.get());
            snapshot.parts = (0..cores).flat_map(ahead).collect();
        }
        self.forget_snapshot();
        self.proceed();
        self.go_on_executing();
    }

    /// A core made a part of a snapshot, its last perhaps. `sum` is its checksum, if the snapshot has one.
    pub fn snapshot_part(&mut self, number: u64, core: CoreId, bytes: Vec<u8>, sum: u64, last: bool) {
        let Some(snapshot) = self.snapshot.as_mut().filter(|snapshot| snapshot.number == number) else { return };
        if last {
            snapshot.cores -= 1;
        } else {
            snapshot.parts.push(core);
        }
        self.snapshot_bytes(bytes, sum);
        if self.snapshot.as_ref().is_some_and(|snapshot| snapshot.cores == 0) {
            self.end_snapshot();
        }
        self.proceed();
        self.feed_replicas();
    }

    /// Returns the number of the snapshot that is being made for replicas.
    pub fn snapshot_number(&self) -> Option<u64> {
        self.snapshot.as_ref().map(|snapshot| snapshot.number)
    }

    /// A core has lost the snapshot: its data was flushed. Those who were to get it have to ask again.
    pub fn snapshot_lost(&mut self, number: u64) {
        if self.snapshot.as_ref().is_some_and(|snapshot| snapshot.number == number) {
            let gets = |state: State| matches!(state, State::Receiving | State::Kept);
            self.close_replicas(|replica| gets(replica.state));
        }
    }

    /// Hands bytes of the snapshot to those who get it.
    fn snapshot_bytes(&mut self, bytes: Vec<u8>, sum: u64) {
        let Some(snapshot) = self.snapshot.as_mut().filter(|_| !bytes.is_empty()) else { return };
        let bytes = Bytes::from(bytes);
        snapshot.sum = snapshot.sum.map(|before| concatenate(before, sum, bytes.len()));
        for replica in self.replicas.iter_mut().filter(|replica| replica.state == State::Receiving) {
            replica.in_flight += bytes.len();
            self.actions.push(Action::Send(replica.link, bytes.clone()));
        }
        if self.replicas.iter().any(|replica| replica.state == State::Kept) {
            snapshot.kept += bytes.len() as u64;
            snapshot.unwritten += bytes.len();
            self.actions.push(Action::Keep(bytes));
        }
    }

    /// Records that `count` more bytes of the kept snapshot are in its file.
    pub fn kept(&mut self, count: usize) {
        self.snapshot.iter_mut().for_each(|snapshot| snapshot.unwritten -= count);
        self.proceed();
    }

    /// Sends a replica the next part of the kept snapshot.
    pub fn kept_read(&mut self, link: LinkId, bytes: Bytes) {
        let Some(replica) = self.replicas.iter_mut().find(|replica| replica.link == link) else { return };
        replica.unread -= bytes.len();
        self.actions.push(Action::Send(link, bytes));
        self.feed_replicas();
    }

    /// Every core is at its end.
    fn end_snapshot(&mut self) {
        // The end of the file; a checksum of 0 says that there is none.
        self.snapshot_bytes(vec![0xff], checksum(&[0xff]));
        let sum = self.snapshot.as_mut().and_then(|snapshot| snapshot.sum.take()).unwrap_or(0);
        self.snapshot_bytes(sum.to_le_bytes().to_vec(), 0);
        let Some(snapshot) = &self.snapshot else { return };
        let up = self.replicas.iter().filter(|replica| replica.state == State::Receiving).count();
        if up > 0 {
            log::info!("Diskless rdb transfer, done reading from pipe, {up} replicas still up.");
        }
        for replica in &mut self.replicas {
            let bytes = match replica.state {
                State::Receiving => {
                    replica.state = if replica.who.snapshot_only { State::Done } else { State::Settling };
                    replica.heard_at = self.now;
                    snapshot.end_mark.clone().into_bytes()
                }
                State::Kept => {
                    replica.state = State::Sending(0);
                    format!("${}\r\n", snapshot.kept).into_bytes()
                }
                _ => continue,
            };
            replica.in_flight += bytes.len();
            self.actions.push(Action::Send(replica.link, bytes.into()));
        }
        // Before anybody can have heard that they are online: who writes then counts on them.
        self.stand();
    }

    /// Lets the cores go on with the snapshot if everybody has taken most of what there is.
    pub(in crate::replication) fn proceed(&mut self) {
        let getting = |replica: &Replica| replica.state == State::Receiving;
        let slow = |replica: &Replica| getting(replica) && replica.in_flight > Threshold::LinkOutput.get();
        if self.replicas.iter().any(slow) {
            return;
        }
        if let Some(snapshot) = self.snapshot.as_mut().filter(|it| it.unwritten <= Threshold::LinkOutput.get()) {
            let number = snapshot.number;
            self.actions.extend(snapshot.parts.drain(..).map(|core| Action::Proceed(core, number)));
        }
    }

    /// Forgets the snapshot when nobody gets it any more.
    pub(super) fn forget_snapshot(&mut self) {
        let Some(snapshot) = self.snapshot.as_ref().filter(|snapshot| snapshot.cut) else { return };
        let gets = |replica: &Replica| matches!(replica.state, State::Receiving | State::Kept | State::Sending(_));
        if self.replicas.iter().any(gets) {
            return;
        }
        if snapshot.cores > 0 {
            log::info!(
                "Diskless rdb transfer, last replica dropped, killing fork child (no process is killed: coreslot does \
                 not fork)."
            );
            self.actions.push(Action::Abandon(snapshot.number));
        }
        if snapshot.kept > 0 {
            self.actions.push(Action::ForgetKept);
        }
        self.snapshot = None;
    }
}
