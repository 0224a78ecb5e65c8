//! The replica's side: the link to its primary.
//!
//! ```text
//! Idle -> Connecting -> Handshake: PING, AUTH, REPLCONF, PSYNC -> +CONTINUE:                          Up
//!                                                             -> +FULLRESYNC: Receiving -> Loading -> Up
//! ```
//!
//! The stream is handed to the cores in windows. All whole commands that came before the link was lost are still executed,
//! before this node connects again and before it becomes a primary: its primary may have answered for them. So a link
//! that is up when this node is promoted is read until nothing comes any more. Then the offset says what to go on from.

mod acknowledging;
mod executing;
mod following;
mod handshake;
mod identity;

use super::divergence::Cause;
use super::options::Load;
use super::{Action, LinkId, Replication};
use crate::base::ids::Db;
use crate::replication::apply_queue::ApplyQueue;
use bytes::Bytes;
use std::collections::VecDeque;

/// Bytes of the mark at the end of a snapshot of unknown length.
const END_MARK: usize = 40;

/// The longest line of the handshake with a primary.
const LONGEST_LINE: usize = 1024;

/// How far the link is.
#[derive(Debug)]
enum State {
    Idle,
    Connecting,
    /// What was asked and not answered yet, in order.
    Handshake(VecDeque<Asked>),
    /// The snapshot is coming.
    Receiving(Transfer),
    /// It is here, and is not yet in the place of the data. It gets there also if the link ends: the old data may be gone.
    Loading,
    Up,
}

/// What a primary is asked before it sends anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Asked {
    Ping,
    Auth,
    Identity,
    Port,
    Address,
    Capabilities,
    Psync,
}

/// A snapshot that is coming.
#[derive(Debug)]
struct Transfer {
    id: String,
    offset: u64,
    end: End,
    /// Bytes that came.
    read: u64,
}

#[derive(Debug)]
enum End {
    /// Not told yet.
    Unknown,
    /// After so many bytes.
    After(u64),
    /// With this mark. The last bytes that came may be it.
    Mark(Vec<u8>, Vec<u8>),
}

/// What becomes of the old data while the new comes. See [`Load`](super::options::Load).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    /// It serves while the new comes to a file, and goes when that is whole, before it is loaded.
    Spooled,
    /// It is gone.
    Direct,
    /// It stays until the new is loaded; it serves meanwhile if it is of the same history.
    Beside { serves: bool },
}

/// How far a snapshot is that came to a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kept {
    /// It is not whole, or there is none.
    No,
    /// It is: the old data goes when all cores know that it is not to be answered from.
    Whole,
    /// The old data goes.
    Alone,
}

/// A part of the stream that the cores are executing.
struct UnderWay {
    number: u64,
    bytes: Bytes,
    wants_ack: bool,
    together: bool,
    done: bool,
}

/// The result of loading the primary's snapshot.
#[derive(Clone, Copy, Debug)]
pub struct LoadedSnapshot {
    /// The database that is selected when the stream continues.
    pub db: Db,
    /// Keys dropped by `rdb-skip-unsupported-keys`.
    pub skipped: u64,
    /// Whether a diverged replica wrote it.
    pub diverged: bool,
}

/// The primary that this node copies.
pub struct Upstream {
    host: String,
    port: u16,
    state: State,
    link: Option<LinkId>,
    identity: identity::Identity,
    /// When something last came.
    heard_at: u64,
    /// Since when it is not up.
    down_since: Option<u64>,
    /// Not before this time is the next try to connect.
    retry_at: u64,
    /// Why its snapshot could not be loaded, and how often in a row.
    refused: Option<(String, u32)>,
    /// Whether it was up since this node copies it.
    was_up: bool,
    /// Whether the data is what the stream says, so that it can be gone on from.
    consistent: bool,
    /// Whether the old data was deleted, and no other has come yet.
    emptied: bool,
    way: Way,
    kept: Kept,
    /// How many keys there are, if that matters and is known.
    keys: Option<u64>,
    /// An incomplete line of the handshake.
    input: Vec<u8>,
    /// The stream that has come before it can be applied.
    early: Vec<Bytes>,
    /// Where the stream goes on after the snapshot, under which name.
    target: Option<(String, u64)>,
    queue: ApplyQueue,
    /// The database selected behind all that was handed to the cores.
    db: Db,
    under_way: VecDeque<UnderWay>,
    windows: u64,
    /// Whether the cores get no more for now, because of a snapshot.
    held: bool,
    paused: bool,
    /// Up to where this node has the stream on its disk, if it has a log, and up to where it is being synced.
    on_disk: Option<u64>,
    syncing: Option<u64>,
    /// Whether the primary has asked again meanwhile.
    syncs_again: bool,
    /// Whether this node is to be a primary once everything under way is done.
    leaving: bool,
    /// Whether all keys are deleted then.
    discards: bool,
}

impl Upstream {
    /// Its address.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Its port.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns whether the stream comes.
    pub fn is_up(&self) -> bool {
        matches!(self.state, State::Up)
    }

    /// Returns whether the data is being replaced, and nothing is answered from the old meanwhile.
    pub fn is_loading(&self) -> bool {
        match self.way {
            Way::Spooled => self.kept != Kept::No,
            Way::Direct | Way::Beside { serves: false } => self.target.is_some() && self.is_synchronising(),
            Way::Beside { serves: true } => false,
        }
    }

    /// Returns whether it is being replaced while the old serves.
    pub fn is_loading_beside(&self) -> bool {
        self.target.is_some() && self.is_synchronising() && self.way == Way::Beside { serves: true }
    }

    /// Returns whether a snapshot is coming or being loaded.
    pub fn is_synchronising(&self) -> bool {
        matches!(self.state, State::Receiving(_) | State::Loading)
    }

    /// Returns whether a snapshot may take the place of old data that is still there, at any moment.
    fn may_be_replaced(&self) -> bool {
        matches!((&self.state, self.way), (State::Loading, Way::Beside { .. }))
    }

    /// Returns whether the cores may get what came: from a stream that comes, or the rest of one that has ended.
    fn executes(&self) -> bool {
        matches!(self.state, State::Up | State::Idle)
    }

    /// Returns whether all whole commands that came are executed.
    fn is_drained(&self) -> bool {
        self.link.is_none() && self.under_way.is_empty() && self.queue.is_empty()
    }

    /// The word of ROLE for its state.
    pub fn state_name(&self) -> &'static str {
        match self.state {
            State::Idle => "connect",
            State::Connecting => "connecting",
            State::Handshake(_) => "handshake",
            State::Receiving(_) | State::Loading => "sync",
            State::Up => "connected",
        }
    }

    /// Bytes of the snapshot: how many there are, if that is known, and how many came.
    pub fn progress(&self) -> (u64, u64) {
        match &self.state {
            State::Receiving(Transfer { end: End::After(left), read, .. }) => (left + read, *read),
            State::Receiving(transfer) => (0, transfer.read),
            _ => (0, 0),
        }
    }

    /// Milliseconds since something came.
    pub fn silence(&self, now: u64) -> u64 {
        now.saturating_sub(self.heard_at)
    }

    /// Milliseconds since it was last heard as a primary, none if it never was.
    pub fn silent_for(&self, now: u64) -> Option<u64> {
        self.was_up.then(|| self.down_for(now).unwrap_or_else(|| self.silence(now)))
    }

    /// Milliseconds since it is not up; none: it is.
    pub fn down_for(&self, now: u64) -> Option<u64> {
        self.down_since.map(|since| now.saturating_sub(since))
    }

    /// Bytes of the stream that came but are not executed yet.
    pub fn unexecuted(&self) -> usize {
        self.queue.waiting() + self.under_way.iter().map(|window| window.bytes.len()).sum::<usize>()
    }

    pub(super) fn is_link(&self, link: LinkId) -> bool {
        self.link == Some(link)
    }

    /// Returns whether the data is what the stream says.
    pub(super) fn is_consistent(&self) -> bool {
        self.consistent
    }

    /// What is on this node's disk is not known any more.
    pub(super) fn forget_disk(&mut self) {
        (self.on_disk, self.syncing) = (None, None);
    }

    /// The database that is selected at the end of what was executed.
    pub(super) fn db(&self) -> Db {
        self.db
    }

    fn new(host: String, port: u16, now: u64) -> Upstream {
        Upstream {
            host,
            port,
            state: State::Idle,
            link: None,
            identity: identity::Identity::Accepted,
            heard_at: now,
            down_since: Some(now),
            retry_at: now,
            refused: None,
            was_up: false,
            consistent: true,
            emptied: false,
            way: Way::Spooled,
            kept: Kept::No,
            keys: None,
            input: Vec::new(),
            early: Vec::new(),
            target: None,
            queue: ApplyQueue::default(),
            db: Db(0),
            under_way: VecDeque::new(),
            windows: 0,
            held: false,
            paused: false,
            on_disk: None,
            syncing: None,
            syncs_again: false,
            leaving: false,
            discards: false,
        }
    }
}

impl Replication {
    /// Returns whether the data is that of the history: a replica in the middle of a synchronisation has none.
    pub fn has_data(&self) -> bool {
        self.upstream.as_ref().is_none_or(|upstream| upstream.consistent)
    }

    /// Returns whether the old data was deleted for that of the primary, which is not there yet: nothing of this is to
    /// be saved.
    pub fn is_emptied(&self) -> bool {
        self.upstream.as_ref().is_some_and(|upstream| upstream.emptied)
    }

    /// Returns the offset up to which the data is complete. Incomplete data ranks above none, which has offset 0.
    pub fn offset_of_data(&self) -> u64 {
        if !self.is_replica() {
            return self.log().announced_offset(false);
        }
        let end = if self.has_data() { self.offset() } else { 0 };
        self.divergence.complete_offset(end).max(1).min(end)
    }

    /// The primary that is copied, if one is.
    pub fn upstream(&self) -> Option<&Upstream> {
        self.upstream.as_ref().filter(|upstream| !upstream.leaving)
    }

    /// Connects if it is time to, and nothing is under way any more.
    pub(super) fn connect_upstream(&mut self) {
        self.links += 1;
        let link = LinkId(self.links);
        let now = self.now;
        let Some(upstream) = &mut self.upstream else { return };
        let idle = matches!(upstream.state, State::Idle) && !upstream.leaving && !upstream.held;
        if !idle || !upstream.is_drained() || now < upstream.retry_at {
            return;
        }
        upstream.state = State::Connecting;
        upstream.link = Some(link);
        upstream.heard_at = now;
        upstream.retry_at = now + 1000;
        upstream.paused = false;
        upstream.input.clear();
        upstream.early.clear();
        self.actions.push(Action::Connect(link, upstream.host.clone(), upstream.port));
    }

    /// The connection that was asked for is there.
    pub fn opened(&mut self, link: LinkId) {
        let now = self.now;
        let Some(upstream) = self.upstream.as_mut().filter(|upstream| upstream.is_link(link)) else { return };
        log::info!("MASTER <-> REPLICA sync started");
        upstream.heard_at = now;
        upstream.state = State::Handshake([Asked::Ping].into());
        upstream.keys = None;
        if self.options.load == Load::DirectIfEmpty {
            self.actions.push(Action::CountKeys);
        }
        if self.options.stall_timeout.is_some() {
            self.apply_stall_timeout();
        }
        self.say(&[b"PING"]);
    }

    pub(super) fn apply_stall_timeout(&mut self) {
        let link = self.upstream.as_ref().and_then(|upstream| upstream.link);
        self.actions.extend(link.map(|link| Action::SetStallTimeout(link, self.options.stall_timeout)));
    }

    /// Notes how many keys there are.
    pub fn counted(&mut self, keys: u64) {
        if let Some(upstream) = &mut self.upstream {
            upstream.keys = Some(keys);
        }
    }

    /// The snapshot is in the place of the data, or it can't be loaded.
    pub fn loaded(&mut self, result: Result<LoadedSnapshot, String>) {
        let Some(upstream) = &mut self.upstream else { return };
        upstream.kept = Kept::No;
        match (result, upstream.target.take()) {
            (Ok(LoadedSnapshot { db, skipped, diverged }), Some((id, offset)))
                if matches!(upstream.state, State::Loading) =>
            {
                log::info!("MASTER <-> REPLICA sync: Finished with success");
                self.divergence.clear(self.now);
                if diverged || skipped > 0 {
                    self.snapshot_incomplete(if diverged { Cause::Inherited } else { Cause::Skipped }, skipped);
                }
                self.disconnect_replicas("the replication history changed");
                let Some(upstream) = &mut self.upstream else { return };
                self.history.id = id;
                self.history.forget_former();
                (upstream.queue, upstream.db) = (ApplyQueue::default(), db);
                upstream.emptied = false;
                let has_link = upstream.link.is_some();
                self.log().restart(offset);
                self.up();
                if !has_link {
                    self.upstream_lost("the link closed while the snapshot was loading")
                }
            }
            (Err(reason), _) if upstream.is_synchronising() => {
                self.refuse(reason);
            }
            _ => {}
        }
    }

    /// The primary's snapshot can't be loaded. It will hardly be another soon, and costs the primary much: after each failure
    /// the next try waits twice as long, a minute at most. The log tells the reason once.
    fn refuse(&mut self, reason: String) {
        const LONGEST_WAIT: u64 = 60_000;
        let refused = self.upstream.as_mut().and_then(|upstream| upstream.refused.take());
        let times = refused.as_ref().map_or(0, |(_, times)| times + 1);
        let wait = (1000 << times.min(6)).min(LONGEST_WAIT);
        if refused.is_some_and(|(before, _)| before == reason) {
            self.fail(&format!("loading its snapshot failed again; next try in {} s", wait / 1000));
        } else {
            self.fail(&format!("Failed trying to load the MASTER synchronization DB: {reason}"));
        }
        let retry_at = self.now + wait;
        if let Some(upstream) = &mut self.upstream {
            (upstream.retry_at, upstream.refused) = (retry_at, Some((reason, times)));
        }
    }

    fn fail(&mut self, reason: &str) {
        if let Some(link) = self.upstream.as_ref().and_then(|upstream| upstream.link) {
            self.actions.push(Action::Close(link));
        }
        self.upstream_lost(reason);
    }

    /// The link is no more.
    pub(super) fn upstream_lost(&mut self, reason: &str) {
        let now = self.now;
        let Some(upstream) = &mut self.upstream else { return };
        upstream.link = None;
        if matches!(upstream.state, State::Loading) && upstream.target.is_some() {
            return log::warn!(
                "The link to the primary closed: {reason}. Its snapshot is complete and will be loaded."
            );
        }
        if upstream.leaving {
            log::info!("The link to the former master is closed: {reason}");
        } else if upstream.is_up() {
            log::warn!("Connection with master lost: {reason}");
            log::info!("Reconnecting to MASTER {}:{}", upstream.host, upstream.port);
        } else {
            log::warn!("Connection with the master {}:{} failed: {reason}", upstream.host, upstream.port);
        }
        if upstream.is_up() || upstream.is_synchronising() {
            // It may have been closed on purpose: for its new name.
            upstream.retry_at = now;
        }
        if upstream.is_synchronising() {
            if upstream.way != Way::Spooled && matches!(upstream.state, State::Receiving(_)) {
                let (_, read) = upstream.progress();
                log::warn!("Internal error in RDB reading offset {read}: the link was lost");
            }
            self.actions.push(Action::AbortLoad);
        }
        upstream.forget_disk();
        upstream.kept = Kept::No;
        upstream.state = State::Idle;
        upstream.target = None;
        upstream.down_since.get_or_insert(now);
        upstream.input.clear();
        upstream.early.clear();
        self.stand();
        self.dispatch();
        self.leave_upstream();
    }

    /// The regular work, once a second: acknowledgement, timeouts.
    pub(super) fn tend_upstream(&mut self) {
        let Some(upstream) = &self.upstream else { return };
        let late = upstream.link.is_some() && upstream.silence(self.now) > self.options.timeout && !upstream.paused;
        let reason = match upstream.state {
            State::Idle | State::Loading => None,
            State::Connecting | State::Handshake(_) => Some("Timeout connecting to the MASTER..."),
            State::Receiving(_) => Some(
                "Timeout receiving bulk data from MASTER... If the problem persists try to set the 'repl-timeout' \
                 parameter in redis.conf to a larger value.",
            ),
            State::Up => Some("MASTER timeout: no data nor PING received..."),
        };
        if let Some(reason) = reason.filter(|_| late) {
            return self.fail(reason);
        }
        // A writable replica would lose its clients' writes.
        let may_resync = upstream.is_up() && !upstream.leaving && self.options.read_only;
        if may_resync && self.divergence.start_resync_if_due(self.now) {
            return self.fail("this replica has diverged and requests a full resynchronization");
        }
        if matches!(upstream.state, State::Loading) {
            // It takes its time: the primary is to know that this node is still there.
            let link = upstream.link;
            self.actions.extend(link.map(|link| Action::Send(link, "\n".into())));
        }
        self.acknowledge();
    }
}
