//! The primary's side (and that of a replica with replicas of its own): who they are, what they have, their snapshots.
//!
//! ```text
//! PSYNC  -> the stream is kept from its place on: +CONTINUE, Online
//!        -> or not: Waiting -> a cut: +FULLRESYNC, Receiving -> snapshot over: Settling -> first ACK: Online
//! ```
//!
//! Replicas that wait at the same time share a snapshot. One that does not know the end mark (`capa eof`) is told the
//! length first, so its snapshot is kept in a file until it is whole.

mod reconnect;
mod snapshot;
mod wait;

use super::{Action, LinkId, Replication};
use crate::base::limits;
use crate::base::lock::lock;
use crate::base::simulation::{RarePath, Threshold};
use crate::contract::replica_info::ReplicaInfo;
use crate::resp::parse::{self, Limits, ParseState, Parsed};
use bytes::Bytes;
pub use snapshot::{FileCut, Snapshot};
pub use wait::{DiskWait, OwnDisk, Waiter};

/// How far a replica is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// For the next snapshot.
    Waiting,
    /// It gets the snapshot as it is made.
    Receiving,
    /// The snapshot is kept until its length is known.
    Kept,
    /// It gets the snapshot from what was kept, of which so much is under way or there.
    Sending(u64),
    /// It has the snapshot, and has not said so yet.
    Settling,
    /// It gets the stream.
    Online,
    /// It wanted a snapshot only, and has been sent all of it.
    Done,
}

/// A replica.
pub struct Replica {
    /// Its connection.
    pub link: LinkId,
    who: ReplicaInfo,
    state: State,
    /// The offset it has acknowledged.
    acked: u64,
    /// The offset up to which it has the stream on its disk, if it has a log.
    on_disk: u64,
    /// What it said last of both.
    last_ack: Option<Ack>,
    /// When it was last heard.
    heard_at: u64,
    /// Bytes of replies and of the snapshot that its socket has not taken yet.
    in_flight: usize,
    /// Those of them that are still being read from the kept snapshot.
    unread: usize,
    /// When it last took some of what it asked for, or asked.
    took_at: u64,
    over_soft_since: Option<u64>,
    input: Vec<u8>,
    state_of_parser: ParseState,
}

impl Replica {
    /// Returns whether the commit log has to keep the stream for it.
    fn needs_stream(&self) -> bool {
        !matches!(self.state, State::Waiting | State::Done) && !self.who.snapshot_only
    }

    pub(super) fn taken(&mut self, count: usize, now: u64) {
        self.in_flight = self.in_flight.saturating_sub(count);
        // While it waits for a snapshot, that is the time it asked, from which the delay of the snapshot counts.
        if self.state != State::Waiting {
            self.took_at = now;
        }
    }

    fn name(&self) -> String {
        match self.who.port {
            // Replicas tell theirs; `redis-cli --rdb` does not.
            0 => format!("{} (a client that fetches a snapshot)", self.ip()),
            port => format!("{}:{port}", self.ip()),
        }
    }

    /// The address it is known by.
    pub fn ip(&self) -> &str {
        self.who.announced_ip.as_deref().unwrap_or(&self.who.ip)
    }

    /// The port it is known by.
    pub fn port(&self) -> u16 {
        self.who.port
    }

    /// Returns whether this is its address.
    pub fn is_at(&self, ip: &str, port: u16) -> bool {
        self.ip() == ip && self.who.port == port
    }

    /// Its state, in INFO's word.
    pub fn state_name(&self) -> &'static str {
        match self.state {
            State::Waiting | State::Kept | State::Receiving => "wait_bgsave",
            State::Sending(_) => "send_bulk",
            State::Settling | State::Online | State::Done => "online",
        }
    }

    /// Returns whether it gets the stream.
    pub fn is_online(&self) -> bool {
        matches!(self.state, State::Settling | State::Online)
    }

    /// The offset it has acknowledged.
    pub fn acked(&self) -> u64 {
        self.acked
    }

    /// Seconds since it was heard.
    pub fn lag(&self, now: u64) -> u64 {
        now.saturating_sub(self.heard_at) / 1000
    }
}

impl Replication {
    /// A connection asks to be synchronised, from the byte `next` (from 1) of history `id` on if possible. `rest` is
    /// what it has said after that.
    pub fn synchronise(&mut self, link: LinkId, who: ReplicaInfo, from: Option<(&[u8], i64)>, rest: &[u8]) {
        let mut replica = Replica {
            link,
            who,
            state: State::Waiting,
            acked: 0,
            on_disk: 0,
            last_ack: None,
            heard_at: self.now,
            in_flight: 0,
            unread: 0,
            took_at: self.now,
            over_soft_since: None,
            input: Vec::new(),
            state_of_parser: ParseState::default(),
        };
        log::info!("Replica {} asks for synchronization", replica.name());
        match from {
            Some((id, next)) if self.continues(link, id, next) => {
                replica.state = State::Online;
                RarePath::PartialResync.reached();
                self.counters.partial_ok += 1;
                let missing = self.offset() - (next - 1) as u64;
                log::info!(
                    "Partial resynchronization request from {} accepted. Sending {missing} bytes of backlog starting \
                     from offset {next}.",
                    replica.name()
                );
                let id = if replica.who.psync2 { format!(" {}", self.history.id) } else { String::new() };
                self.replicas.push(replica);
                self.send(link, format!("+CONTINUE{id}\r\n").into_bytes());
                self.actions.push(Action::Follow(link));
            }
            _ => {
                self.counters.partial_err += u64::from(from.is_some_and(|(id, _)| id.first() != Some(&b'?')));
                self.counters.full += 1;
                self.replicas.push(replica);
                if !self.has_backlog() {
                    if self.upstream.is_none() {
                        self.history.renew();
                        log::info!("Replication backlog created, my new replication ID is '{}'", self.history.id);
                    }
                    self.log().activate();
                }
            }
        }
        self.supersede_old_connections();
        self.replica_received(link, rest);
        self.stand();
        self.advance();
        self.feed_replicas();
    }

    /// Why no replica can be synchronised now, if that is so.
    pub fn refusal(&self) -> Option<&'static str> {
        if self.failover.is_some() {
            return Some("NOMASTERLINK Can't SYNC while failing over");
        }
        let lost = self.upstream.as_ref().is_some_and(|upstream| !upstream.is_up());
        lost.then_some("NOMASTERLINK Can't SYNC while not connected with my master")
    }

    /// Returns whether a replica can continue from byte `next` (from 1) of history `id`. If so, the stream is kept for it.
    fn continues(&self, link: LinkId, id: &[u8], next: i64) -> bool {
        if id.first() == Some(&b'?') {
            return false;
        }
        let id_text = String::from_utf8_lossy(id);
        if !self.history.covers(id, next) {
            log::info!(
                "Partial resynchronization not accepted: Replica asked for '{id_text}' from {next} on, my replication \
                 IDs are '{}' and '{}' (up to {})",
                self.history.id,
                self.history.former,
                self.history.second_offset
            );
            return false;
        }
        let there = next > 0 && self.log().add_replica(link, (next - 1) as u64);
        if !there {
            RarePath::PartialResyncLacksBacklog.reached();
            log::info!("Unable to partial resync with a replica for lack of backlog (Replica request was: {next}).");
        }
        there
    }

    fn send(&mut self, link: LinkId, bytes: Vec<u8>) {
        if let Some(replica) = self.replicas.iter_mut().find(|replica| replica.link == link) {
            replica.in_flight += bytes.len();
        }
        self.actions.push(Action::Send(link, bytes.into()));
    }

    /// Sends replicas the kept snapshot, as far as their sockets take it.
    pub(super) fn feed_replicas(&mut self) {
        self.close_misplaced();
        let mut more_online = false;
        for replica in &mut self.replicas {
            if let (State::Sending(sent), Some(snapshot)) = (&mut replica.state, &self.snapshot) {
                while *sent < snapshot.kept && replica.in_flight < Threshold::LinkOutput.get() {
                    let count = (snapshot.kept - *sent).min(Threshold::LinkOutput.get() as u64) as usize;
                    self.actions.push(Action::ReadKept(replica.link, *sent, count));
                    *sent += count as u64;
                    replica.in_flight += count;
                    replica.unread += count;
                }
                if *sent == snapshot.kept && replica.unread == 0 {
                    // The stream follows on its heels: the length tells where it begins.
                    replica.state = if replica.who.snapshot_only { State::Done } else { State::Online };
                    more_online |= replica.is_online();
                    replica.heard_at = self.now;
                    replica.acked = lock(&self.log).taken(replica.link).unwrap_or(0);
                    self.actions.extend(replica.is_online().then_some(Action::Follow(replica.link)));
                    log::info!("Synchronization with replica {} succeeded", replica.name());
                }
            }
        }
        self.dismiss();
        self.forget_snapshot();
        self.trim();
        if more_online {
            // Before anybody can have heard of it: who writes then counts on a replica.
            self.stand();
        }
    }

    /// Closes replicas whose place is not in the stream: nothing could be sent to them, ever. They come again, and get all
    /// data.
    fn close_misplaced(&mut self) {
        let is_misplaced = |replica: &&Replica| replica.needs_stream() && self.log().taken(replica.link).is_none();
        let links: Vec<LinkId> = self.replicas.iter().filter(is_misplaced).map(|replica| replica.link).collect();
        links.into_iter().for_each(|link| self.close_replica(link, "its offset is outside the replication stream"));
    }

    /// Lets go of those that wanted a snapshot only, when it has left.
    fn dismiss(&mut self) {
        let over = |replica: &Replica| replica.state == State::Done && replica.in_flight == 0;
        while let Some(replica) = self.replicas.iter().find(|replica| over(replica)) {
            log::info!("RDB transfer completed, rdb only replica ({}) is disconnected", replica.name());
            self.close_replica(replica.link, "it requested only an RDB");
        }
    }

    /// A replica says something: it can only be an acknowledgement.
    pub(super) fn replica_received(&mut self, link: LinkId, bytes: &[u8]) {
        let Some(replica) = self.replicas.iter_mut().find(|replica| replica.link == link) else { return };
        replica.input.extend_from_slice(bytes);
        let (mut used, mut spans) = (0, Vec::new());
        let mut malformed = replica.input.len() > limits::MAX_INLINE;
        loop {
            spans.clear();
            let input = &replica.input[used..];
            match parse::parse(input, &mut replica.state_of_parser, &Limits::new(1024, true), &mut spans) {
                Parsed::Command { consumed } => {
                    let args: Vec<&[u8]> = spans.iter().map(|span| span.of(input)).collect();
                    if let Some(error) = (self.replica_command_error)(&args) {
                        error.tell(&replica.name());
                        malformed = true;
                        break;
                    }
                    if let Some(ack) = acknowledged(&args) {
                        replica.acked = replica.acked.max(ack.offset);
                        replica.on_disk = replica.on_disk.max(ack.on_disk.unwrap_or(0));
                        replica.last_ack = Some(ack);
                        replica.heard_at = self.now;
                        if replica.state == State::Settling {
                            replica.state = State::Online;
                            self.actions.push(Action::Follow(link));
                            log::info!("Synchronization with replica {} succeeded", replica.name());
                        }
                    }
                    used += consumed;
                }
                Parsed::Empty { consumed } => {
                    // It is loading, and there.
                    replica.heard_at = self.now;
                    used += consumed;
                }
                Parsed::Inline { consumed, args } => {
                    let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
                    if let Some(error) = (self.replica_command_error)(&args) {
                        error.tell(&replica.name());
                        malformed = true;
                        break;
                    }
                    used += consumed;
                }
                Parsed::Incomplete { .. } => break,
                Parsed::Error(_) => {
                    malformed = true;
                    break;
                }
            }
        }
        replica.input.drain(..used);
        if malformed {
            return self.close_replica(link, "protocol error");
        }
        self.feed_replicas();
        self.end_waits();
    }

    fn close_replica(&mut self, link: LinkId, reason: &str) {
        self.actions.push(Action::Close(link));
        self.replica_gone(link, reason);
    }

    pub(super) fn replica_gone(&mut self, link: LinkId, reason: &str) {
        let Some(at) = self.replicas.iter().position(|replica| replica.link == link) else { return };
        let replica = self.replicas.remove(at);
        self.await_reconnect(&replica);
        self.log().remove_replica(link, replica.is_online());
        log::info!("Connection with replica {} lost: {reason}", replica.name());
        if self.replicas.is_empty() {
            self.alone_since = self.now;
        }
        self.forget_snapshot();
        self.proceed();
        self.trim();
    }

    /// Closes the connections of all replicas.
    pub(super) fn disconnect_replicas(&mut self, reason: &str) {
        let links: Vec<LinkId> = self.replicas.iter().map(|replica| replica.link).collect();
        links.into_iter().for_each(|link| self.close_replica(link, reason));
    }

    /// Closes the connections of the replicas that `matches`; how many there were.
    pub fn close_replicas(&mut self, matches: impl Fn(&Replica) -> bool) -> usize {
        let links: Vec<LinkId> =
            self.replicas.iter().filter(|replica| matches(replica)).map(|replica| replica.link).collect();
        links.iter().for_each(|link| self.close_replica(*link, "closed by a client"));
        links.len()
    }

    /// The regular work, once a second: pings, timeouts, the end of an unused backlog.
    pub(super) fn tend_replicas(&mut self) {
        let (now, timeout) = (self.now, self.options.timeout);
        let streaming = self.upstream.is_none();
        if now >= self.pinged_at + self.options.ping_period {
            let quiet = self.replicas.is_empty() || self.failover.is_some() || self.pinged_at == 0;
            self.pinged_at = now;
            if streaming && !quiet {
                self.log().append(&Bytes::from_static(b"*1\r\n$4\r\nPING\r\n"));
            }
        }
        let mut late = Vec::new();
        for replica in &mut self.replicas {
            match replica.state {
                State::Waiting | State::Kept => {
                    replica.in_flight += 1;
                    self.actions.push(Action::Send(replica.link, "\n".into()));
                }
                State::Receiving | State::Sending(_) if replica.in_flight > 0 && now > replica.took_at + timeout => {
                    late.push((replica.link, "full sync"));
                }
                State::Settling | State::Online if !replica.who.is_old && now > replica.heard_at + timeout => {
                    late.push((replica.link, "streaming sync"));
                }
                _ => {}
            }
        }
        for (link, reason) in late {
            let name = self.replicas.iter().find(|replica| replica.link == link).map(Replica::name);
            log::warn!("Disconnecting timedout replica ({reason}): {}", name.unwrap_or_default());
            self.close_replica(link, "timeout");
        }
        let unused = streaming && self.replicas.is_empty() && self.has_backlog();
        let ttl = self.options.backlog_ttl;
        if unused && ttl > 0 && now > self.alone_since + ttl {
            log::info!("Replication backlog freed after {} seconds without connected replicas.", ttl / 1000);
            self.history.renew();
            self.log().deactivate();
        }
        self.feed_replicas();
    }

    /// Restarts `repl-backlog-ttl`.
    pub fn keep_backlog(&mut self) {
        self.alone_since = self.now;
    }

    /// Closes replicas that let too much of the stream wait.
    pub(super) fn limit_output(&mut self) {
        let (limit, now) = (self.options.output_limit, self.now);
        let mut over = Vec::new();
        for replica in &mut self.replicas {
            let waits = lock(&self.log).unsent(replica.link).unwrap_or(0) + replica.in_flight as u64;
            let over_soft = limit.soft > 0 && waits > limit.soft;
            let since = *replica.over_soft_since.get_or_insert(now);
            if !over_soft {
                replica.over_soft_since = None;
            }
            let hard = limit.hard > 0 && waits > limit.hard.max(self.options.backlog_size);
            if hard || over_soft && now - since > limit.soft_seconds * 1000 {
                RarePath::ReplicaOutputLimit.reached();
                over.push(replica.link);
            }
        }
        over.into_iter().for_each(|link| self.close_replica(link, "client-output-buffer-limit"));
    }

    /// Panics unless each replica can get the rest of its snapshot and stream.
    pub(super) fn check_replicas(&self) {
        for (index, replica) in self.replicas.iter().enumerate() {
            let (link, state) = (replica.link, replica.state);
            assert!(self.replicas[..index].iter().all(|other| other.link != link), "{link:?} is listed twice");
            assert!(!replica.needs_stream() || self.log().taken(link).is_some(), "{link:?} is outside the backlog");
            let has_snapshot = match state {
                State::Receiving | State::Kept => self.snapshot.as_ref().is_some_and(Snapshot::is_in_progress),
                State::Sending(sent) => self.snapshot.as_ref().is_some_and(|snapshot| sent <= snapshot.kept),
                State::Waiting | State::Settling | State::Online | State::Done => true,
            };
            assert!(has_snapshot, "{link:?} is {state:?} without a snapshot");
        }
    }

    /// Replicas that get the stream.
    pub fn online_replicas(&self) -> usize {
        self.replicas.iter().filter(|replica| replica.state == State::Online).count()
    }

    /// Returns the highest offset at which a full or closed socket has cut a replica's stream short.
    pub fn interrupted_at(&self) -> Option<u64> {
        self.log()
            .interrupted_at(|link| self.replicas.iter().any(|replica| replica.link == link && replica.is_online()))
    }

    /// Replicas that have not acknowledged all of the stream.
    pub fn lagging_replicas(&self) -> usize {
        let end = self.offset();
        self.replicas.iter().filter(|replica| replica.is_online() && replica.acked < end).count()
    }

    /// Replicas that have acknowledged something lately.
    pub(super) fn good_replicas(&self) -> usize {
        let good = |replica: &&Replica| replica.is_online() && replica.lag(self.now) <= self.options.max_lag;
        if self.options.min_replicas == 0 { 0 } else { self.replicas.iter().filter(good).count() }
    }

    /// Returns the bytes of the stream in memory: all, the backlog's share, and what is held for replicas.
    pub fn memory(&self) -> [u64; 3] {
        let kept = self.log().stream().kept();
        let backlog = kept.min(self.options.backlog_size);
        let in_flight: u64 = self.replicas.iter().map(|replica| replica.in_flight as u64).sum();
        [kept, backlog, if self.replicas.is_empty() { 0 } else { in_flight.max(kept - backlog) }]
    }

    /// The replicas.
    pub fn replicas(&self) -> &[Replica] {
        &self.replicas
    }
}

/// What a command of a replica would have made of it, had it been a client's. Replicas get no replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaCommandError {
    /// The command.
    pub name: &'static str,
    /// The error it is answered with, if it is.
    pub error: Option<&'static str>,
}

impl ReplicaCommandError {
    fn tell(self, replica: &str) {
        let name = self.name;
        if let Some(error) = self.error {
            log::warn!(
                "== CRITICAL == This master is sending an error to its replica: '{error}' after processing the command \
                 '{name}'"
            );
        }
        log::warn!("Replica generated a reply to command '{name}', disconnecting it: {replica}");
    }
}

/// `REPLCONF ACK offset [FACK offset] [HEIR 1]`
#[derive(Clone, Copy)]
struct Ack {
    /// What the replica has, and what of it is on its disk.
    offset: u64,
    on_disk: Option<u64>,
    /// Whether an election would go by that: `cluster/failover/eligibility.rs`.
    is_heir: bool,
}

fn acknowledged(args: &[&[u8]]) -> Option<Ack> {
    let number = |text: &[u8]| std::str::from_utf8(text).ok()?.parse::<u64>().ok();
    let [name, word, offset, rest @ ..] = args else { return None };
    if !name.eq_ignore_ascii_case(b"REPLCONF") || !word.eq_ignore_ascii_case(b"ACK") {
        return None;
    }
    let on_disk = match rest {
        [word, offset, ..] if word.eq_ignore_ascii_case(b"FACK") => number(offset),
        _ => None,
    };
    Some(Ack { offset: number(offset)?, on_disk, is_heir: matches!(rest, [.., b"HEIR", b"1"]) })
}
