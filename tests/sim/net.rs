//! The simulated network. A connection delivers its packets in order, but may delay or lose them.
//!
//! A connection behaves as TCP does. Data that is not acknowledged waits, and is retransmitted with exponential backoff, so it
//! can arrive long after a partition has healed. A process that exits closes its connections; a machine that loses power does
//! not. Unlike in TCP, single packets can also be lost, as if the receiver dropped them.

use crate::chance::Chance;
use coreslot::cluster::LinkId;
use coreslot::cluster::wire::Packet;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The index of a host.
pub type HostIx = usize;

/// A unit of transmission on a connection.
#[derive(Clone, Debug)]
pub enum Item {
    Packet(Arc<Packet>),
    /// The sender has closed its side.
    Fin,
    /// A TCP reset: the sender has no such connection.
    Reset,
}

/// What a firewall does with a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Drop,
    /// Answers with a TCP reset.
    Reject,
}

/// Linux's bounds for the retransmission timeout. Linux drops a connection after retransmitting for `GIVE_UP_MS`.
const MIN_RTO_MS: u64 = 200;
const MAX_RTO_MS: u64 = 120_000;
const GIVE_UP_MS: u64 = 924_000;

/// One direction of a connection that has unacknowledged data.
#[derive(Debug)]
struct Stall {
    since: u64,
    waiting: Vec<Item>,
}

/// One side of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Side {
    pub host: HostIx,
    /// Identifies the process that owns this side. A host's *incarnation* number increases each time its process exits.
    pub incarnation: u32,
    /// The host's ID for the connection; `None` until it is accepted.
    pub link: Option<LinkId>,
    pub open: bool,
    /// The latest arrival time scheduled for this side. No later item may arrive before it, which keeps delivery in order.
    last_arrival: u64,
}

/// A connection, initiated by side 0.
#[derive(Debug)]
pub struct Conn {
    pub sides: [Side; 2],
    /// Data awaiting retransmission, indexed by the sending side.
    stalled: [Option<Stall>; 2],
}

/// A connection handle, which is never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnIx {
    index: u32,
    serial: u32,
}

/// An event scheduled for one side of a connection.
#[derive(Debug)]
pub struct InTransit {
    pub at: u64,
    pub conn: ConnIx,
    pub side: usize,
    /// The item that arrives, or `None` when the retransmission timer expires.
    pub item: Option<Item>,
}

/// Network and disk latencies, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct Delays {
    pub usual: u64,
    pub jitter: u64,
    /// One in this many packets is delayed by up to `long` additional milliseconds.
    pub long_once_in: u64,
    pub long: u64,
    /// The maximum fsync latency. One fsync in `slow_disk_once_in` takes up to twenty times as long.
    pub disk: u64,
    pub slow_disk_once_in: u64,
}

/// All connections and blocked paths.
pub struct Net {
    conns: Vec<(u32, Option<Conn>)>,
    free: Vec<u32>,
    blocked: BTreeSet<(HostIx, HostIx)>,
    /// Firewall rules for bus connections, keyed by the connecting host and the listening host.
    pub firewall: BTreeMap<(HostIx, HostIx), Verdict>,
    /// Machines without power.
    pub unplugged: BTreeSet<HostIx>,
    pub delays: Delays,
    /// One in this many packets is lost; 0 disables packet loss.
    pub loses_once_in: u64,
    pub packets: u64,
}

impl Net {
    pub fn new(delays: Delays) -> Net {
        Net {
            conns: Vec::new(),
            free: Vec::new(),
            blocked: BTreeSet::new(),
            firewall: BTreeMap::new(),
            unplugged: BTreeSet::new(),
            delays,
            loses_once_in: 0,
            packets: 0,
        }
    }

    pub fn conn(&mut self, ix: ConnIx) -> Option<&mut Conn> {
        let (serial, conn) = &mut self.conns[ix.index as usize];
        if *serial == ix.serial { conn.as_mut() } else { None }
    }

    pub fn is_blocked(&self, from: HostIx, to: HostIx) -> bool {
        self.blocked.contains(&(from, to))
    }

    pub fn block(&mut self, from: HostIx, to: HostIx) {
        self.blocked.insert((from, to));
    }

    pub fn unblock_all(&mut self) {
        self.blocked.clear();
        self.firewall.clear();
    }

    pub fn unblock(&mut self, from: HostIx, to: HostIx) {
        self.blocked.remove(&(from, to));
        self.firewall.remove(&(from, to));
    }

    /// Creates a connection that the peer has not accepted yet.
    pub fn dial(&mut self, host: HostIx, incarnation: u32, link: LinkId, to: HostIx) -> ConnIx {
        let side = |host, incarnation, link, open| Side { host, incarnation, link, open, last_arrival: 0 };
        let sides = [side(host, incarnation, Some(link), true), side(to, 0, None, false)];
        let conn = Conn { sides, stalled: Default::default() };
        match self.free.pop() {
            Some(index) => {
                let (serial, slot) = &mut self.conns[index as usize];
                *serial += 1;
                *slot = Some(conn);
                ConnIx { index, serial: *serial }
            }
            None => {
                self.conns.push((0, Some(conn)));
                ConnIx { index: self.conns.len() as u32 - 1, serial: 0 }
            }
        }
    }

    /// Returns whether traffic on a connection from `dialer` to `listener` is dropped or rejected, or `None` if it passes in both
    /// directions.
    pub fn obstacle(&self, dialer: HostIx, listener: HostIx) -> Option<Verdict> {
        let is_cut = self.is_blocked(dialer, listener) || self.is_blocked(listener, dialer);
        let is_gone = self.unplugged.contains(&dialer) || self.unplugged.contains(&listener);
        self.firewall.get(&(dialer, listener)).copied().or((is_cut || is_gone).then_some(Verdict::Drop))
    }

    /// Sends `item` from side `from`. Returns the resulting arrival and retransmission timer, if any.
    pub fn send(
        &mut self,
        ix: ConnIx,
        from: usize,
        item: Item,
        now: u64,
        chance: &mut Chance,
    ) -> [Option<InTransit>; 2] {
        self.packets += 1;
        let is_lost = self.loses_once_in > 0 && matches!(item, Item::Packet(_)) && chance.once_in(self.loses_once_in);
        let Some(hosts) = self.conn(ix).filter(|_| !is_lost).map(|conn| conn.sides.map(|side| side.host)) else {
            return [None, None];
        };
        let (obstacle, arrival) = (self.obstacle(hosts[0], hosts[1]), now + self.delay(chance));
        let loses_only_acks =
            self.is_blocked(hosts[1 - from], hosts[from]) && !self.is_blocked(hosts[from], hosts[1 - from]);
        let stalled = &mut self.conn(ix).expect("the connection exists").stalled[from];
        match (stalled.as_mut(), obstacle) {
            (Some(stall), _) => {
                stall.waiting.push(item);
                [None, None]
            }
            (None, None) => [self.arrive(ix, from, item, arrival), None],
            (None, Some(Verdict::Reject)) => [self.arrive(ix, 1 - from, Item::Reset, now), None],
            (None, Some(Verdict::Drop)) => {
                let (delivered, waiting) = if loses_only_acks { (Some(item), Vec::new()) } else { (None, vec![item]) };
                *stalled = Some(Stall { since: now, waiting });
                let timer = InTransit { at: now + MIN_RTO_MS, conn: ix, side: from, item: None };
                [delivered.and_then(|item| self.arrive(ix, from, item, arrival)), Some(timer)]
            }
        }
    }

    /// Handles an expired retransmission timer. `user_timeout` is the socket's TCP_USER_TIMEOUT.
    pub fn retransmit(&mut self, ix: ConnIx, from: usize, now: u64, user_timeout: Option<u64>) -> Vec<InTransit> {
        let Some(conn) = self.conn(ix) else { return Vec::new() };
        let (sides, stall) = (conn.sides, conn.stalled[from].take().expect("a timer belongs to a stall"));
        let deadline = stall.since + user_timeout.unwrap_or(GIVE_UP_MS);
        match self.obstacle(sides[0].host, sides[1].host) {
            None if now < deadline => {
                let arrival = now + self.delays.usual;
                stall.waiting.into_iter().filter_map(|item| self.arrive(ix, from, item, arrival)).collect()
            }
            Some(Verdict::Drop) if now < deadline => {
                let at = deadline.min(now + MAX_RTO_MS.min(now - stall.since + MIN_RTO_MS));
                self.conn(ix).expect("the connection exists").stalled[from] = Some(stall);
                vec![InTransit { at, conn: ix, side: from, item: None }]
            }
            _ => vec![InTransit { at: now, conn: ix, side: from, item: Some(Item::Reset) }],
        }
    }

    fn arrive(&mut self, ix: ConnIx, from: usize, item: Item, earliest: u64) -> Option<InTransit> {
        let side = 1 - from;
        let receiver = &mut self.conn(ix)?.sides[side];
        let at = earliest.max(receiver.last_arrival);
        receiver.last_arrival = at;
        Some(InTransit { at, conn: ix, side, item: Some(item) })
    }

    pub fn delay(&self, chance: &mut Chance) -> u64 {
        let Delays { usual, jitter, long_once_in, long, .. } = self.delays;
        let long = if long > 0 && chance.once_in(long_once_in) { chance.below(long) } else { 0 };
        usual + chance.below(jitter + 1) + long
    }

    /// Returns a random fsync latency.
    pub fn disk(&self, chance: &mut Chance) -> u64 {
        let Delays { disk, slow_disk_once_in, .. } = self.delays;
        let slow = slow_disk_once_in > 0 && chance.once_in(slow_disk_once_in);
        chance.below(if slow { 20 * disk } else { disk } + 1)
    }

    /// Frees a connection if both sides are closed.
    pub fn reap(&mut self, ix: ConnIx) {
        if self.conn(ix).is_some_and(|conn| !conn.sides[0].open && !conn.sides[1].open) {
            self.conns[ix.index as usize].1 = None;
            self.free.push(ix.index);
        }
    }
}
