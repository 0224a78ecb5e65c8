//! TCP over IPv4, and Unix socket pairs.
//!
//! Streams have bounded buffers and arrive in arbitrary segments. Lost segments are retransmitted with Linux's backoff, so data
//! can arrive long after a partition has healed. Closing a socket with unread input resets the connection. A machine that loses
//! power sends nothing.

use super::poller::Events;
use super::{Errno, HostId, MS, SECOND, US};
use crate::chance::Chance;
use crate::net::Verdict;
use libc::{EADDRINUSE, EAGAIN, ECONNREFUSED, ECONNRESET, EINVAL, ENOTCONN, EPIPE, ETIMEDOUT};
use libc::{EPOLLERR, EPOLLHUP, EPOLLIN, EPOLLOUT, EPOLLRDHUP};
use std::collections::{BTreeMap, VecDeque};
use std::net::{Ipv4Addr, SocketAddrV4};

pub type SocketId = u64;

const MIN_RTO: u64 = 200 * MS;
const MAX_RTO: u64 = 120 * SECOND;
const SYN_RTO: u64 = SECOND;
const PAIR_BUFFER: usize = 64 * 1024;
const ANY_EVENT: Events = EPOLLIN | EPOLLOUT | EPOLLRDHUP | EPOLLERR | EPOLLHUP;
const KEEPALIVE_PROBES: u32 = 3;
/// The time between two segments on a slow link.
const PACING: u64 = 20 * MS;

/// Blocks the packets from one host to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rule {
    pub from: HostId,
    pub to: HostId,
    /// If set, the rule applies only to connections with this port at either end.
    pub port: Option<u16>,
    pub verdict: Verdict,
}

/// Limits what each connection with `port` at either end carries from one host to another.
#[derive(Clone, Copy, Debug)]
pub struct SlowLink {
    pub from: HostId,
    pub to: HostId,
    pub port: u16,
    pub bytes_per_second: u64,
}

#[derive(Clone, Copy, Default)]
pub struct Options {
    pub keeps_alive: bool,
    pub aborts_on_close: bool,
    pub keepalive_idle: Option<u64>,
    pub user_timeout: Option<u64>,
    pub receive_timeout: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    New,
    Listening,
    Connecting,
    Connected,
    /// Reset, refused or timed out.
    Broken,
}

#[derive(Clone, Copy)]
enum Timer {
    Syn,
    SynAck,
    Transmit,
    Reset,
    Keepalive,
}

struct Socket {
    host: HostId,
    state: State,
    local: SocketAddrV4,
    remote: SocketAddrV4,
    peer: Option<SocketId>,
    is_pair: bool,
    options: Options,
    capacity: usize,
    accept_queue: VecDeque<SocketId>,
    input: VecDeque<u8>,
    has_eof: bool,
    error: Option<Errno>,
    output: VecDeque<u8>,
    /// Whether the socket is shut down for writing, so that a FIN follows the remaining output.
    is_write_shut_down: bool,
    /// `Some` once the process has closed the socket. The value is true if a reset, instead of a FIN, follows the remaining
    /// output.
    closed: Option<bool>,
    awaits_writable: bool,
    is_transmitting: bool,
    /// The time of the first unacknowledged transmission, and the number of attempts since.
    stall: Option<(u64, u32)>,
    missed_probes: u32,
}

struct Interface {
    address: Ipv4Addr,
    is_up: bool,
    buffer: usize,
    next_port: u16,
}

pub struct Network {
    now: u64,
    chance: Chance,
    interfaces: Vec<Interface>,
    sockets: BTreeMap<SocketId, Socket>,
    last_id: u64,
    timers: BTreeMap<(u64, u64), (SocketId, Timer)>,
    /// Readiness changes that the kernel has not yet delivered to waiters.
    edges: Vec<(SocketId, Events)>,
    rules: Vec<Rule>,
    slow_links: Vec<SlowLink>,
    /// The extra latency of the connections that a rule matches.
    delays: Vec<(Rule, u64)>,
    latency: u64,
    splits_once_in: u64,
    jitter: u64,
    loses_once_in: Option<u64>,
}

impl Network {
    pub fn new(mut chance: Chance) -> Network {
        Network {
            now: 0,
            latency: chance.pick(&[10 * US, 50 * US, 300 * US]),
            splits_once_in: chance.pick(&[3, 20, 1000]),
            chance,
            interfaces: Vec::new(),
            sockets: BTreeMap::new(),
            last_id: 0,
            timers: BTreeMap::new(),
            edges: Vec::new(),
            rules: Vec::new(),
            slow_links: Vec::new(),
            delays: Vec::new(),
            jitter: 0,
            loses_once_in: None,
        }
    }

    pub(super) fn set_time(&mut self, now: u64) {
        self.now = now;
    }

    pub(super) fn add_host(&mut self, address: Ipv4Addr, buffer: usize) {
        self.interfaces.push(Interface { address, is_up: true, buffer, next_port: 32768 });
    }

    pub fn address(&self, host: HostId) -> Ipv4Addr {
        self.interfaces[host].address
    }

    /// Changes a host's address, and discards its remaining sockets. No process may have a socket open on the host.
    pub fn set_address(&mut self, host: HostId, address: Ipv4Addr) {
        self.sockets.retain(|_, socket| socket.host != host);
        self.interfaces[host].address = address;
    }

    pub(super) fn set_power(&mut self, host: HostId, is_up: bool) {
        self.interfaces[host].is_up = is_up;
        self.sockets.retain(|_, socket| is_up || socket.host != host);
    }

    pub fn add_rules(&mut self, rules: &[Rule]) {
        self.rules.extend(rules);
    }

    pub fn remove_rules(&mut self, rules: &[Rule]) {
        for rule in rules {
            let index = self.rules.iter().position(|other| other == rule).expect("the rule was added");
            self.rules.remove(index);
        }
    }

    pub fn set_slow_links(&mut self, links: Vec<SlowLink>) {
        self.slow_links = links;
    }

    /// Delays the packets that `rules` match, instead of blocking them.
    pub fn set_delay(&mut self, rules: &[Rule], delay: u64) {
        self.delays = rules.iter().map(|rule| (*rule, delay)).collect();
    }

    pub(super) fn calm(&mut self) {
        self.latency = 200 * US;
        self.splits_once_in = u64::MAX;
    }

    pub(super) fn destination(&self, id: SocketId) -> Option<HostId> {
        self.interfaces.iter().position(|interface| interface.address == *self.sockets[&id].remote.ip())
    }

    pub fn degrade(&mut self, jitter: u64, loses_once_in: Option<u64>) {
        (self.jitter, self.loses_once_in) = (jitter, loses_once_in);
    }

    /// Returns whether any connection is waiting to retransmit.
    pub fn has_stalled_connections(&self) -> bool {
        let is_routed = |socket: &Socket| self.route(*socket.remote.ip()).is_some();
        self.sockets.values().any(|socket| socket.stall.is_some() && socket.state != State::Broken && is_routed(socket))
    }

    /// Resets each of a host's TCP connections with probability 1 / `once_in`. This simulates a firewall that loses its state.
    pub fn reset_connections(&mut self, host: HostId, once_in: u64) {
        let is_tcp = |socket: &Socket| socket.host == host && socket.state == State::Connected && !socket.is_pair;
        let ids: Vec<_> = self.sockets.iter().filter(|(_, socket)| is_tcp(socket)).map(|(id, _)| *id).collect();
        for id in ids {
            if self.chance.once_in(once_in) {
                self.abort(id, ECONNRESET);
            }
        }
    }

    pub(super) fn take_edges(&mut self) -> Vec<(SocketId, Events)> {
        std::mem::take(&mut self.edges)
    }

    // System calls.

    pub(super) fn create(&mut self, host: HostId) -> SocketId {
        let unspecified = SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0);
        self.last_id += 1;
        let socket = Socket {
            host,
            state: State::New,
            local: unspecified,
            remote: unspecified,
            peer: None,
            is_pair: false,
            options: Options::default(),
            capacity: self.interfaces[host].buffer,
            accept_queue: VecDeque::new(),
            input: VecDeque::new(),
            has_eof: false,
            error: None,
            output: VecDeque::new(),
            is_write_shut_down: false,
            closed: None,
            awaits_writable: false,
            is_transmitting: false,
            stall: None,
            missed_probes: 0,
        };
        self.sockets.insert(self.last_id, socket);
        self.last_id
    }

    pub(super) fn pair(&mut self, host: HostId) -> [SocketId; 2] {
        let ids = [self.create(host), self.create(host)];
        for (id, peer) in [(ids[0], ids[1]), (ids[1], ids[0])] {
            let socket = self.socket(id);
            (socket.state, socket.peer, socket.is_pair) = (State::Connected, Some(peer), true);
            socket.capacity = PAIR_BUFFER;
        }
        ids
    }

    fn socket(&mut self, id: SocketId) -> &mut Socket {
        self.sockets.get_mut(&id).expect("an open socket")
    }

    pub(super) fn options(&mut self, id: SocketId) -> &mut Options {
        &mut self.socket(id).options
    }

    pub(super) fn take_error(&mut self, id: SocketId) -> Option<Errno> {
        self.socket(id).error.take()
    }

    pub(super) fn local_address(&self, id: SocketId) -> SocketAddrV4 {
        self.sockets[&id].local
    }

    pub(super) fn remote_address(&self, id: SocketId) -> Result<SocketAddrV4, Errno> {
        Some(&self.sockets[&id]).filter(|it| it.state == State::Connected).map(|it| it.remote).ok_or(ENOTCONN)
    }

    fn listener(&self, host: HostId, port: u16) -> Option<SocketId> {
        let listens = |it: &Socket| it.host == host && it.state == State::Listening && it.local.port() == port;
        self.sockets.iter().find(|(_, socket)| listens(socket)).map(|(id, _)| *id)
    }

    pub(super) fn bind(&mut self, id: SocketId, address: SocketAddrV4) -> Result<(), Errno> {
        if self.listener(self.sockets[&id].host, address.port()).is_some() {
            return Err(EADDRINUSE);
        }
        self.socket(id).local = address;
        Ok(())
    }

    pub(super) fn listen(&mut self, id: SocketId) {
        self.socket(id).state = State::Listening;
    }

    pub(super) fn accept(&mut self, id: SocketId) -> Result<(SocketId, SocketAddrV4), Errno> {
        if self.sockets[&id].state != State::Listening {
            return Err(EINVAL);
        }
        let accepted = self.socket(id).accept_queue.pop_front().ok_or(EAGAIN)?;
        Ok((accepted, self.sockets[&accepted].remote))
    }

    pub(super) fn connect(&mut self, id: SocketId, remote: SocketAddrV4) {
        let interface = &mut self.interfaces[self.sockets[&id].host];
        interface.next_port = interface.next_port.wrapping_add(1) | 32768;
        let local = SocketAddrV4::new(interface.address, interface.next_port);
        let socket = self.socket(id);
        (socket.state, socket.local, socket.remote) = (State::Connecting, local, remote);
        self.after_transit(id, Timer::Syn);
    }

    pub(super) fn send(&mut self, id: SocketId, bytes: &[u8]) -> Result<usize, Errno> {
        let socket = self.socket(id);
        socket.error.take().map_or(Ok(()), Err)?;
        match socket.state {
            State::Connected if !socket.is_write_shut_down => {}
            State::Connecting => return Err(EAGAIN),
            _ => return Err(EPIPE),
        }
        let count = bytes.len().min(socket.capacity - socket.output.len());
        socket.awaits_writable |= count < bytes.len();
        socket.output.extend(&bytes[..count]);
        self.start_transmitting(id);
        if count == 0 && !bytes.is_empty() { Err(EAGAIN) } else { Ok(count) }
    }

    pub(super) fn receive(&mut self, id: SocketId, buffer: &mut [u8]) -> Result<usize, Errno> {
        let socket = self.socket(id);
        if socket.input.is_empty() {
            return socket.error.take().or((!socket.has_eof).then_some(EAGAIN)).map_or(Ok(0), Err);
        }
        let count = buffer.len().min(socket.input.len());
        std::io::Read::read_exact(&mut socket.input, &mut buffer[..count]).expect("enough bytes are buffered");
        if let Some(peer) = socket.peer {
            self.start_transmitting(peer);
        }
        Ok(count)
    }

    pub(super) fn shutdown(&mut self, id: SocketId, how: i32) -> Result<(), Errno> {
        let socket = self.socket(id);
        match socket.state {
            State::Listening => self.stop_listening(id),
            State::Connected => {
                socket.has_eof |= how != libc::SHUT_WR;
                socket.is_write_shut_down |= how != libc::SHUT_RD;
                self.start_transmitting(id);
            }
            _ => return Err(ENOTCONN),
        }
        self.edges.push((id, ANY_EVENT));
        Ok(())
    }

    fn stop_listening(&mut self, id: SocketId) {
        self.socket(id).state = State::New;
        for pending in std::mem::take(&mut self.socket(id).accept_queue) {
            self.socket(pending).closed = Some(true);
            self.abort(pending, ECONNRESET);
        }
    }

    pub(super) fn close(&mut self, id: SocketId) {
        let Some(socket) = self.sockets.get_mut(&id) else { return };
        (socket.closed, socket.is_write_shut_down) = (Some(!socket.input.is_empty()), true);
        match socket.state {
            State::Connected if !socket.options.aborts_on_close => return self.transmit_soon(id),
            State::Listening => self.stop_listening(id),
            _ => self.abort(id, ECONNRESET),
        }
        self.sockets.remove(&id);
    }

    pub(super) fn readiness(&self, id: SocketId) -> Events {
        let socket = &self.sockets[&id];
        let flag = |is_set, events| if is_set { events } else { 0 };
        match socket.state {
            State::New => EPOLLOUT | EPOLLHUP,
            State::Listening => flag(!socket.accept_queue.is_empty(), EPOLLIN),
            State::Connecting => 0,
            State::Broken => ANY_EVENT & !flag(socket.error.is_none(), EPOLLERR),
            State::Connected => {
                flag(!socket.input.is_empty(), EPOLLIN)
                    | flag(socket.has_eof, EPOLLIN | EPOLLRDHUP)
                    | flag(socket.has_eof && socket.is_write_shut_down, EPOLLHUP)
                    | flag(socket.output.len() < socket.capacity, EPOLLOUT)
            }
        }
    }

    // Packets.

    pub(super) fn next_timer(&self) -> Option<u64> {
        self.timers.first_key_value().map(|((time, _), _)| *time)
    }

    pub(super) fn run_timer(&mut self) {
        let (_, (id, timer)) = self.timers.pop_first().expect("a timer is due");
        match (timer, self.sockets.get(&id).map(|socket| socket.state)) {
            (Timer::Syn, Some(State::Connecting)) => self.deliver_syn(id),
            (Timer::SynAck, Some(State::Connecting)) => self.establish(id),
            (Timer::Transmit, Some(State::Connected)) => self.transmit(id),
            (Timer::Keepalive, Some(State::Connected)) => self.probe(id),
            (Timer::Reset, Some(State::Connected | State::Connecting)) => self.fail(id, ECONNRESET),
            _ => {}
        }
    }

    fn set_timer(&mut self, id: SocketId, timer: Timer, delay: u64) {
        self.last_id += 1;
        self.timers.insert((self.now + delay, self.last_id), (id, timer));
    }

    fn after_transit(&mut self, id: SocketId, timer: Timer) {
        let matches = |rule: &Rule, socket: &Socket| {
            (rule.from, self.address(rule.to)) == (socket.host, *socket.remote.ip())
                && rule.port.is_none_or(|port| [socket.local.port(), socket.remote.port()].contains(&port))
        };
        let extra = self.delays.iter().find(|(rule, _)| self.sockets.get(&id).is_some_and(|it| matches(rule, it)));
        let delay = extra.map_or(0, |it| it.1) + self.latency / 2 + self.chance.below(self.latency + self.jitter);
        let is_paced = matches!(timer, Timer::Transmit) && self.paced_segment(id).is_some();
        self.set_timer(id, timer, delay + if is_paced { PACING } else { 0 });
    }

    /// Returns the maximum size of a socket's segments, if it sends on a slow link.
    fn paced_segment(&self, id: SocketId) -> Option<usize> {
        let link = self.slow_links.iter().find(|link| {
            let Socket { host, local, remote, .. } = self.sockets[&id];
            (link.from, self.address(link.to)) == (host, *remote.ip())
                && [local.port(), remote.port()].contains(&link.port)
        })?;
        Some((link.bytes_per_second * PACING / SECOND) as usize)
    }

    fn route(&self, address: Ipv4Addr) -> Option<HostId> {
        self.interfaces.iter().position(|interface| interface.is_up && interface.address == address)
    }

    /// Returns the fate of two packets: one that this socket sends, and the peer's answer. Each is either dropped or rejected
    /// (`Some`), or arrives (`None`).
    fn verdicts(&mut self, id: SocketId) -> [Option<Verdict>; 2] {
        let socket = &self.sockets[&id];
        let remote = if socket.is_pair { Some(socket.host) } else { self.route(*socket.remote.ip()) };
        let Some(remote) = remote else { return [Some(Verdict::Drop); 2] };
        let ports = [socket.local.port(), socket.remote.port()];
        [(socket.host, remote), (remote, socket.host)].map(|(from, to)| {
            let applies = |it: &&Rule| (it.from, it.to) == (from, to) && it.port.is_none_or(|it| ports.contains(&it));
            let is_lost = from != to && self.loses_once_in.is_some_and(|times| self.chance.once_in(times));
            self.rules.iter().find(applies).map(|rule| rule.verdict).or(is_lost.then_some(Verdict::Drop))
        })
    }

    /// Schedules a retransmission with exponential backoff. If `TCP_USER_TIMEOUT` has expired, fails the connection instead.
    fn back_off(&mut self, id: SocketId, timer: Timer, first: u64) {
        let now = self.now;
        let socket = self.socket(id);
        let (since, attempts) = *socket.stall.get_or_insert((now, 0));
        socket.stall = Some((since, attempts + 1));
        let left = socket.options.user_timeout.map_or(MAX_RTO, |timeout| (since + timeout).saturating_sub(now));
        if left == 0 {
            self.fail(id, ETIMEDOUT)
        } else {
            self.set_timer(id, timer, left.min(first << attempts.min(10)))
        }
    }

    fn deliver_syn(&mut self, id: SocketId) {
        match self.verdicts(id) {
            [None, None] => {}
            [Some(Verdict::Reject), _] => return self.fail(id, ECONNREFUSED),
            _ => return self.back_off(id, Timer::Syn, SYN_RTO),
        }
        let Socket { local, remote, .. } = self.sockets[&id];
        let host = self.route(*remote.ip()).expect("the packet arrived");
        let Some(listener) = self.listener(host, remote.port()) else { return self.fail(id, ECONNREFUSED) };
        let (accepted, options) = (self.create(host), self.sockets[&listener].options);
        let socket = self.socket(accepted);
        (socket.local, socket.remote, socket.peer, socket.options) = (remote, local, Some(id), options);
        self.establish(accepted);
        self.socket(listener).accept_queue.push_back(accepted);
        self.edges.push((listener, EPOLLIN));
        self.socket(id).peer = Some(accepted);
        self.after_transit(id, Timer::SynAck);
    }

    fn establish(&mut self, id: SocketId) {
        let socket = self.socket(id);
        (socket.state, socket.stall) = (State::Connected, None);
        self.edges.push((id, EPOLLIN | EPOLLOUT));
        self.set_timer(id, Timer::Keepalive, SECOND);
    }

    fn start_transmitting(&mut self, id: SocketId) {
        let has_output = |socket: &Socket| !socket.output.is_empty() || socket.is_write_shut_down;
        if self.sockets.get(&id).is_some_and(|socket| socket.state == State::Connected && has_output(socket)) {
            self.transmit_soon(id);
        }
    }

    fn transmit_soon(&mut self, id: SocketId) {
        if self.sockets[&id].is_pair {
            self.transmit(id);
        } else if !std::mem::replace(&mut self.socket(id).is_transmitting, true) {
            self.after_transit(id, Timer::Transmit);
        }
    }

    /// Returns the peer socket, or `None` if the peer would answer this socket's next segment with a reset.
    fn live_peer(&self, id: SocketId) -> Option<SocketId> {
        let socket = &self.sockets[&id];
        let accepts =
            |peer: &Socket| peer.state != State::Broken && (peer.closed.is_none() || socket.output.is_empty());
        socket.peer.filter(|peer| self.sockets.get(peer).is_some_and(accepts))
    }

    fn transmit(&mut self, id: SocketId) {
        let [forward, back] = self.verdicts(id);
        let is_reset = self.sockets[&id].closed == Some(true);
        match (forward, self.live_peer(id)) {
            (Some(Verdict::Reject), _) => return self.fail(id, ECONNRESET),
            (None, None) if back.is_none() => return self.reset_by_peer(id),
            // If the return path is blocked, no acknowledgement arrives, so only the first segment is delivered.
            (None, Some(peer)) if back.is_none() || self.sockets[&id].stall.is_none() => self.deliver(id, peer),
            _ => {}
        }
        if is_reset {
            return self.abort(id, ECONNRESET);
        }
        if forward.or(back).is_some() {
            return self.back_off(id, Timer::Transmit, MIN_RTO);
        }
        let has_window =
            self.live_peer(id).is_some_and(|it| self.sockets[&it].input.len() < self.sockets[&it].capacity);
        let socket = self.socket(id);
        (socket.is_transmitting, socket.stall) = (false, None);
        if socket.output.is_empty() && socket.closed.is_some() {
            self.sockets.remove(&id);
        } else if !socket.output.is_empty() && has_window {
            self.transmit_soon(id);
        }
    }

    /// Handles a reset from a peer that has closed its socket. Data that the peer sent earlier is still delivered.
    fn reset_by_peer(&mut self, id: SocketId) {
        if let Some(peer) =
            self.sockets[&id].peer.filter(|it| self.sockets.get(it).is_some_and(|it| it.closed.is_some()))
        {
            self.deliver(peer, id);
            self.sockets.remove(&peer);
        }
        self.fail(id, if self.sockets[&id].has_eof { EPIPE } else { ECONNRESET });
    }

    fn deliver(&mut self, from: SocketId, to: SocketId) {
        let (sender, receiver) = (&self.sockets[&from], &self.sockets[&to]);
        let mut count = sender.output.len().min(receiver.capacity - receiver.input.len());
        count = count.min(self.paced_segment(from).unwrap_or(count));
        if !sender.is_pair && sender.closed.is_none() && count > 1 && self.chance.once_in(self.splits_once_in) {
            count = self.chance.within(1..=count as u64) as usize;
        }
        let sender = self.socket(from);
        let mut bytes = vec![0; count];
        std::io::Read::read_exact(&mut sender.output, &mut bytes).expect("enough bytes are buffered");
        let has_fin = sender.is_write_shut_down && sender.output.is_empty() && sender.closed != Some(true);
        if count > 0 && std::mem::take(&mut sender.awaits_writable) {
            self.edges.push((from, EPOLLOUT));
        }
        let receiver = self.socket(to);
        receiver.input.extend(bytes);
        if has_fin && !std::mem::replace(&mut receiver.has_eof, true) {
            self.edges.push((to, EPOLLIN | EPOLLRDHUP));
        } else if count > 0 {
            self.edges.push((to, EPOLLIN));
        }
    }

    fn probe(&mut self, id: SocketId) {
        let Options { keeps_alive, keepalive_idle, .. } = self.sockets[&id].options;
        let Some(idle) = keepalive_idle.filter(|_| keeps_alive) else {
            return self.set_timer(id, Timer::Keepalive, 5 * SECOND);
        };
        let is_answered = self.verdicts(id) == [None, None];
        if is_answered && self.live_peer(id).is_none() && !self.sockets[&id].has_eof {
            return self.reset_by_peer(id);
        }
        let missed = &mut self.socket(id).missed_probes;
        *missed = if is_answered { 0 } else { *missed + 1 };
        if *missed > KEEPALIVE_PROBES { self.fail(id, ETIMEDOUT) } else { self.set_timer(id, Timer::Keepalive, idle) }
    }

    /// Fails a socket with `error`, and sends its peer a reset.
    fn abort(&mut self, id: SocketId, error: Errno) {
        if let Some(peer) = self.sockets.get(&id).and_then(|socket| socket.peer)
            && self.verdicts(id)[0].is_none()
        {
            self.after_transit(peer, Timer::Reset);
        }
        self.fail(id, error);
    }

    /// Fails a socket with `error`, without notifying its peer.
    fn fail(&mut self, id: SocketId, error: Errno) {
        let Some(socket) = self.sockets.get_mut(&id) else { return };
        if socket.closed.is_some() {
            self.sockets.remove(&id);
        } else {
            (socket.state, socket.error, socket.has_eof) = (State::Broken, Some(error), true);
            socket.output.clear();
            self.edges.push((id, ANY_EVENT));
        }
    }
}
