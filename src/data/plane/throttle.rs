//! Lets one core delay the new writes of all cores, where a single thread would not have reached them yet.

use crate::Plane;
use crate::holds::{Reason, Scope};
use crate::message::Message;
use crate::message::query::{Answer, Query};
use crate::request::StallReason;
use coreslot_base::ids::{ClientRef, ClientSlot, QueryId};
use coreslot_command::spec::flag;
use std::sync::Arc;

const WRITES: u32 = flag::WRITE | flag::MAY_REPLICATE;

/// A client that disconnects after waiting this long may have timed out, and may retry on another connection.
const GAVE_UP_MS: u64 = 10;

/// Why writes wait for [`Reason::MeshFull`].
#[derive(Default)]
pub(crate) struct Throttle {
    /// The bit set of the cores that delay all writes.
    cores: u128,
    /// Whether this core's own messages do not fit into the mesh.
    is_mesh_full: bool,
    /// Whether this core has, or has just had, a reason to delay all writes.
    is_due: bool,
    /// The clients that have disconnected while their commands were waiting.
    departed: Vec<ClientRef>,
}

impl Throttle {
    pub fn is_mesh_full(&self) -> bool {
        self.is_mesh_full
    }

    pub fn schedule_update(&mut self) {
        self.is_due = true;
    }
}

impl Plane {
    /// Turns write backpressure from full mesh queues on or off.
    #[inline]
    pub fn hold_writes(&mut self, hold: bool) {
        if std::mem::replace(&mut self.throttle.is_mesh_full, hold) || hold {
            self.apply_throttle();
        }
    }

    fn apply_throttle(&mut self) {
        let flags = if self.replication.log.on || self.throttle.cores != 0 { WRITES } else { 0 };
        match self.throttle {
            Throttle { is_mesh_full: true, .. } => self.hold(Reason::MeshFull, Scope::Backpressure(flags)),
            Throttle { cores: 1.., .. } => self.hold(Reason::MeshFull, Scope::Admission(flags)),
            _ => self.lift(Reason::MeshFull),
        }
    }

    /// Returns whether backpressure delays a client's command with these flags. A client that has disconnected passes the throttle.
    #[inline]
    pub(crate) fn throttles(&self, at: ClientSlot, flags: impl Fn() -> u32) -> bool {
        let passes = self.clients[at].ended && !self.throttle.is_mesh_full;
        self.holds.throttles_except(passes.then_some(Reason::MeshFull), flags)
    }

    /// Makes new writes wait for the commands of a client that has disconnected while they were waiting. The clients of a core port or of
    /// the proxy do not delay those of other shards.
    pub(crate) fn finish_before_new_writes(&mut self, at: ClientSlot) {
        let client = &self.clients[at];
        let has_waited = self.now.unix_ms.saturating_sub(client.session.activity.active) >= GAVE_UP_MS;
        let is_isolated = client.session.ends.is_core_port || client.session.ends.is_proxied;
        if has_waited && !is_isolated && self.options.cores > 1 && self.has_unstarted_commands(client.reference) {
            self.throttle.departed.push(client.reference);
            self.throttle.schedule_update();
        }
    }

    fn has_unstarted_commands(&self, reference: ClientRef) -> bool {
        self.clients.get(reference).filter(|client| !client.session.closing).is_some_and(|client| match client.stall {
            None | Some(StallReason::Relocation) => false,
            Some(StallReason::Answer) if self.cross_core.requests.purposes().any(|(it, _)| it.is_for(reference)) => {
                true
            }
            Some(_) => !client.input.is_empty(),
        })
    }

    /// Tells all cores if this one has begun or ceased to delay their writes. Called at the end of each turn.
    #[inline(always)]
    pub(crate) fn update_throttle(&mut self) {
        if self.throttle.is_due {
            self.announce_throttle();
        }
    }

    #[cold]
    fn announce_throttle(&mut self) {
        let mut departed = std::mem::take(&mut self.throttle.departed);
        departed.retain(|client| self.has_unstarted_commands(*client));
        let is_on = !departed.is_empty() || self.holds_too_many_messages();
        self.throttle.departed = departed;
        self.throttle.is_due = is_on;
        let bit = 1 << self.core().0;
        if is_on == (self.throttle.cores & bit != 0) {
            return;
        }
        let set = move |plane: &mut Plane| {
            plane.throttle.cores = if is_on { plane.throttle.cores | bit } else { plane.throttle.cores & !bit };
            plane.apply_throttle();
            Answer::Done
        };
        set(self);
        let query = Query::Run(Arc::new(move |plane, _| set(plane)));
        for core in self.all_cores().into_iter().filter(|core| 1 << core.0 != bit) {
            self.outbox.send(core, Message::Ask(QueryId::UNANSWERED, query.clone()));
        }
    }
}
