//! Moves a connection to the core to which most of its commands are forwarded.
//!
//! ```text
//! core A: drains replies, buffers input -- socket, session, input --> core B: serves the client
//!         removes the client            <------- Relocated ---------
//! ```
//!
//! A client is not moved if it uses a transaction, a subscription or tracking, or is the target of a tracking REDIRECT. No client
//! moves to a core whose client count exceeds both `FEW_CLIENTS` and 125% of the average: socket I/O dominates the cost of a
//! request, and must stay spread out even with one hot key.
//!
//! Core A keeps listing the client until core B acknowledges, so CLIENT LIST and CLIENT KILL cannot miss it. These commands query
//! every core. If B answers before the client arrives, the query reaches A before B's acknowledgement does, so A still reports
//! the client. Both cores may report the client, under the same ID.

use crate::Plane;
use crate::client::session::Session;
use crate::client::table::Clients;
use crate::client::{Client, NO_SEGMENT};
use crate::message::{Message, Notice, Relocated};
use crate::request::StallReason;
use bumpalo::Bump;
use coreslot_base::ids::{ClientRef, ClientSlot, CoreId};
use coreslot_base::simulation::{RarePath, Threshold};
use coreslot_mesh::shared_stats::Counts;
use coreslot_resp::parse::ParseState;
use coreslot_slot::Slot;
use coreslot_slot::owner::OwnerMap;
use std::any::Any;
use std::os::fd::OwnedFd;

/// A client's *lead* is a score for its most used core. A sampled command for that core adds 1, and one for another core
/// subtracts this penalty. The lead therefore grows only if over 75% of the samples are for one core.
const MISS_PENALTY: u8 = 3;

/// A core with at most this many clients accepts another one, even if it has more than the average. This suits a job queue, whose
/// few connections all use one slot.
const FEW_CLIENTS: u64 = 8;

/// The maximum number of clients that move away from one core per tick.
const MAX_MOVES_PER_TICK: usize = 4;

/// A client's state in transit.
struct InTransit {
    session: Session,
    input: Vec<u8>,
    parse: ParseState,
    answered_ns: u64,
    /// The version of the ACL user table against which the client's login was last checked.
    users_version: u64,
}

/// The clients that are to move to other cores.
#[derive(Default)]
pub struct Relocations {
    chosen: Vec<ClientRef>,
}

impl Relocations {
    /// Chooses the clients to move, based on samples of their commands. `counts` holds the client count of each core.
    pub(crate) fn choose(
        &mut self,
        samples: &[(Option<ClientRef>, Slot)],
        clients: &mut Clients,
        (me, owners): (CoreId, &OwnerMap),
        counts: &Counts,
    ) {
        let (chosen, max_lead) = (&mut self.chosen, Threshold::RelocationLead.get() as u8);
        counts.add(me.index(), clients.len() as i64 - counts.get(me.index()) as i64);
        let all = std::cell::LazyCell::new(|| (0..owners.cores().count()).map(|core| counts.get(core)).sum::<u64>());
        let active = owners.active();
        let has_room = |core: CoreId| {
            core.index() < active && counts.get(core.index()) <= FEW_CLIENTS.max(*all * 5 / 4 / active as u64)
        };
        chosen.clear();
        for (reference, slot) in samples {
            let Some(client) = reference.and_then(|reference| clients.get_mut(reference)) else { continue };
            if client.stall == Some(StallReason::Relocation) || !is_movable(client) {
                continue;
            }
            let (core, affinity) = (owners.of(*slot), &mut client.affinity);
            match affinity.lead.checked_sub(MISS_PENALTY) {
                _ if core == affinity.core => affinity.lead = max_lead.min(affinity.lead + 1),
                Some(lead) => affinity.lead = lead,
                None => (affinity.core, affinity.lead) = (core, 1),
            }
            let should_move = affinity.lead == max_lead && core != me && has_room(core);
            if should_move && chosen.len() < MAX_MOVES_PER_TICK && !chosen.contains(&client.reference) {
                chosen.push(client.reference);
                counts.add(core.index(), 1);
                counts.add(me.index(), -1);
            }
        }
    }

    /// Finds a client that was chosen to move and is idle, stalls it and returns it. `is_sent` reports whether the event loop has
    /// sent all of a client's replies.
    #[inline]
    pub fn begin(
        &mut self,
        clients: &mut Clients,
        me: CoreId,
        is_sent: impl Fn(ClientRef) -> bool,
    ) -> Option<ClientRef> {
        let is_ready = |client: &Client| is_movable(client) && is_idle(client) && client.affinity.core != me;
        let index = self.chosen.iter().position(|it| clients.get(*it).is_some_and(is_ready) && is_sent(*it))?;
        clients[self.chosen[index].index].stall = Some(StallReason::Relocation);
        Some(self.chosen.swap_remove(index))
    }
}

impl Plane {
    /// Returns whether a client is moving to another core.
    pub fn is_relocating(&self, client: ClientRef) -> bool {
        self.clients.get(client).is_some_and(|client| client.stall == Some(StallReason::Relocation))
    }

    /// Sends a client to its new core.
    pub fn send_client(&mut self, at: ClientSlot, fd: OwnedFd, tls: Option<Box<dyn Any + Send>>) {
        let client = &mut self.clients[at];
        let shown = client.session.copy_for_listing();
        let state = InTransit {
            session: std::mem::replace(&mut client.session, shown),
            input: std::mem::take(&mut client.input),
            parse: std::mem::take(&mut client.parse),
            answered_ns: client.answered_ns,
            users_version: self.access.version(),
        };
        let (to, former) = (client.affinity.core, client.reference);
        self.outbox.send(to, Message::Relocate(Box::new(Relocated { fd, tls, client: Box::new(state), former })));
    }

    /// Serves a client that another core has sent.
    pub fn take_client(&mut self, reference: ClientRef, client: Box<dyn Any + Send>, bump: &Bump) {
        let Ok(state) = client.downcast::<InTransit>() else { return };
        let InTransit { session, input, parse, answered_ns, users_version } = *state;
        self.stats.counters.relocations += 1;
        self.clients.insert(Client { input, parse, answered_ns, ..Client::new(reference, session) });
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
        if client.stall == Some(StallReason::Relocation) {
            self.outbox.notify(client.affinity.core, Notice::CloseRelocated(client.session.id));
        }
    }
}

/// Returns whether a client can move to another core. No other state, such as a subscription or a watch, may refer to the client.
fn is_movable(client: &Client) -> bool {
    let session = &client.session;
    let is_referenced =
        client.affinity.is_pinned || session.subscriptions.is_some() || session.tracking.is_some() || session.monitors;
    !is_referenced
        && !session.ends.is_proxied
        && session.multi.is_none()
        && session.watches.is_empty()
        && session.debugging.is_none()
}

fn is_idle(client: &Client) -> bool {
    let is_answered = client.queue.is_empty() && client.segment == NO_SEGMENT && client.output_bytes() == 0;
    is_answered && client.long_argument.is_none() && client.stall.is_none() && !client.ended && !client.session.closing
}
