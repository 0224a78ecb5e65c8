//! Moves a connection to the core that `placement` has chosen. A move begins when the connection has input, which goes with it.
//!
//! ```text
//! core A: drains replies, buffers input -- socket, session, input --> core B: serves the client
//!         removes the client            <------- Relocated ---------
//! ```
//!
//! A client is not moved if it uses a transaction, a subscription or tracking, or is the target of a tracking REDIRECT. It
//! returns to its home before it subscribes or tracks, so that such clients do not collect on the active cores.
//!
//! Core A keeps listing the client until core B acknowledges, so CLIENT LIST and CLIENT KILL cannot miss it. These commands query
//! every core. If B answers before the client arrives, the query reaches A before B's acknowledgement does, so A still reports
//! the client. Both cores may report the client, under the same ID.

use crate::Plane;
use crate::client::placement::Placement;
use crate::client::session::Session;
use crate::client::table::Clients;
use crate::client::{Client, NO_SEGMENT};
use crate::message::{Message, Notice, Relocated};
use crate::request::StallReason;
use bumpalo::Bump;
use coreslot_base::ids::{ClientRef, ClientSlot, CoreId};
use coreslot_base::simulation::RarePath;
use coreslot_resp::parse::ParseState;
use std::any::Any;
use std::os::fd::OwnedFd;

/// The maximum number of a core's clients that wait to move.
const MAX_LEAVING: usize = 64;

/// The longest time for which a client's input waits for its earlier replies to be sent. It then stays.
const MAX_DRAIN_NS: u64 = 10_000_000;

/// A client's state in transit.
struct InTransit {
    session: Session,
    input: Vec<u8>,
    parse: ParseState,
    answered_ns: u64,
    home: CoreId,
    /// The version of the ACL user table against which the client's login was last checked.
    users_version: u64,
}

/// A client that waits for its replies to be sent, in order to move.
struct Leaving {
    client: ClientRef,
    to: CoreId,
    until_ns: u64,
}

/// The clients that are to move to other cores.
#[derive(Default)]
pub struct Relocations {
    leaving: Vec<Leaving>,
    here: CoreId,
    /// The cores that take connections.
    active: usize,
    /// Whether that is fewer than all.
    is_packed: bool,
    /// Whether they have room for the connections of other cores.
    has_room: bool,
}

impl Relocations {
    /// Sets this core's ID, how many of the node's `cores` take connections, and whether they have room for those of others.
    #[inline]
    #[doc(hidden)]
    pub fn set_active(&mut self, here: CoreId, active: usize, cores: usize, has_room: bool) {
        (self.here, self.active, self.is_packed, self.has_room) = (here, active, active < cores, has_room);
    }

    /// Stalls a client whose next input should run on another core.
    #[inline(always)]
    pub(crate) fn before_input(&mut self, client: &mut Client, now_ns: u64) {
        if self.is_packed || client.hops.placement.home().is_some() {
            self.check_place(client, now_ns);
        }
    }

    #[inline(never)]
    fn check_place(&mut self, client: &mut Client, now_ns: u64) {
        if self.active > 0
            && let Some(to) = client.hops.placement.destination(self.here, self.active)
            && (self.has_room || client.hops.placement.home() == Some(to))
            && self.leaving.len() < MAX_LEAVING
            && self.leave(client, to, now_ns)
        {
            client.stall = Some(StallReason::Relocation);
        }
    }

    /// Sends a client home before a command that would tie it to its core. If so, the caller must stall it.
    pub(crate) fn return_home(&mut self, client: &mut Client, now_ns: u64) -> bool {
        let placement = client.hops.placement;
        self.active > 0 && placement.is_ready() && placement.home().is_some_and(|home| self.leave(client, home, now_ns))
    }

    fn leave(&mut self, client: &mut Client, to: CoreId, now_ns: u64) -> bool {
        let is_slow = client.backlog.bytes() > 0 || client.withheld_bytes() > 0 || client.long_argument.is_some();
        let can_leave = client.stall.is_none() && !is_slow && !client.is_in_exec() && can_continue(client);
        if can_leave {
            client.hops.placement.begin_attempt();
            self.leaving.push(Leaving { client: client.reference, to, until_ns: now_ns + MAX_DRAIN_NS });
        }
        can_leave
    }

    /// Returns whether a client waits to move.
    #[inline]
    #[doc(hidden)]
    pub fn has_leaving(&self) -> bool {
        !self.leaving.is_empty()
    }

    /// Returns a client that waits to move and is now idle. `is_sent` reports whether the event loop has sent all of a client's replies.
    #[inline]
    pub fn begin(
        &mut self,
        clients: &mut Clients,
        me: CoreId,
        is_sent: impl Fn(ClientRef) -> bool,
    ) -> Option<ClientRef> {
        let is_ready = |client: &Client| can_continue(client) && is_idle(client) && is_sent(client.reference);
        let index = self.leaving.iter().position(|it| clients.get(it.client).is_some_and(is_ready))?;
        let Leaving { client, to, .. } = self.leaving.swap_remove(index);
        debug_assert_ne!(to, me);
        assert_eq!(clients[client.index].stall, Some(StallReason::Relocation), "a client that leaves runs no command");
        clients[client.index].hops.placement.target = Some(to);
        Some(client)
    }

    /// Returns a client that cannot move after all. The caller must release it.
    #[doc(hidden)]
    pub fn give_up(&mut self, clients: &Clients, now_ns: u64) -> Option<ClientRef> {
        self.leaving.retain(|it| clients.get(it.client).is_some());
        let stays = |it: &Leaving| now_ns >= it.until_ns || !can_continue(&clients[it.client.index]);
        let index = self.leaving.iter().position(stays)?;
        Some(self.leaving.swap_remove(index).client)
    }
}

impl Plane {
    /// Returns whether a client is moving to another core.
    pub fn is_relocating(&self, client: ClientRef) -> bool {
        self.clients.get(client).and_then(target_of).is_some()
    }

    /// Sends a client to its new core.
    pub fn send_client(&mut self, at: ClientSlot, fd: OwnedFd, tls: Option<Box<dyn Any + Send>>) {
        let client = &mut self.clients[at];
        let to = target_of(client).expect("the client is moving");
        let shown = client.session.copy_for_listing();
        let state = InTransit {
            session: std::mem::replace(&mut client.session, shown),
            input: std::mem::take(&mut client.input),
            parse: std::mem::take(&mut client.parse),
            answered_ns: client.answered_ns,
            home: client.hops.placement.home().unwrap_or(self.options.core),
            users_version: self.access.version(),
        };
        let former = client.reference;
        self.outbox.send(to, Message::Relocate(Box::new(Relocated { fd, tls, client: Box::new(state), former })));
    }

    /// Serves a client that another core has sent.
    pub fn take_client(&mut self, reference: ClientRef, client: Box<dyn Any + Send>, bump: &Bump) {
        let Ok(state) = client.downcast::<InTransit>() else { return };
        let InTransit { session, input, parse, answered_ns, home, users_version } = *state;
        self.stats.counters.relocations += 1;
        self.clients.insert(Client { input, parse, answered_ns, ..Client::new(reference, session) });
        self.clients[reference.index].hops.placement = Placement::arrived(home, self.options.core);
        if users_version < self.access.version() && !self.access.renew(&mut self.clients[reference.index], false) {
            self.close(reference.index);
        } else {
            self.run_input(reference.index, bump);
        }
    }

    /// Removes a client that another core has taken over.
    pub(crate) fn end_relocation(&mut self, former: ClientRef) {
        RarePath::ConnectionRelocated.reached();
        if let Some(client) = self.clients.get_mut(former) {
            client.stall = None;
            self.close(former.index);
        }
    }

    /// If the client is being relocated, asks its new core to close it.
    pub(crate) fn close_on_new_core(&mut self, at: ClientSlot) {
        let client = &self.clients[at];
        if let Some(target) = target_of(client) {
            self.outbox.notify(target, Notice::CloseRelocated(client.session.id));
        }
    }
}

fn target_of(client: &Client) -> Option<CoreId> {
    client.hops.placement.target.filter(|_| client.stall == Some(StallReason::Relocation))
}

/// Returns whether the client's session can continue on another core.
fn can_continue(client: &Client) -> bool {
    is_movable(client) && !client.ended && !client.session.closing && client.handoff.is_none()
}

fn is_idle(client: &Client) -> bool {
    let is_answered = client.queue.is_empty() && client.segment == NO_SEGMENT && client.output_bytes() == 0;
    is_answered && client.long_argument.is_none()
}

/// Returns whether a client can move to another core. No other state, such as a subscription or a watch, may refer to the client.
pub(super) fn is_movable(client: &Client) -> bool {
    let session = &client.session;
    let is_referenced =
        client.affinity.is_pinned || session.subscriptions.is_some() || session.tracking.is_some() || session.monitors;
    !is_referenced
        && !session.ends.is_proxied
        && !session.ends.is_core_port
        && session.multi.is_none()
        && session.watches.is_empty()
        && session.debugging.is_none()
}
