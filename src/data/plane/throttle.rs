//! Lets one core delay the new writes of all cores, where a single thread would not have reached them yet.

use crate::Plane;
use crate::holds::{Reason, Scope};
use crate::message::Message;
use crate::message::query::{Answer, Query};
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

    /// Returns the commands that have to wait, if any.
    fn scope(&self, is_logging: bool) -> Option<Scope> {
        let flags = if is_logging || self.cores != 0 { WRITES } else { 0 };
        match self {
            Throttle { is_mesh_full: true, .. } => Some(Scope::Backpressure(flags)),
            Throttle { cores: 1.., .. } => Some(Scope::Admission(flags)),
            _ => None,
        }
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
        match self.throttle.scope(self.replication.log.on) {
            Some(scope) => self.hold(Reason::MeshFull, scope),
            None => self.lift(Reason::MeshFull),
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
        if has_waited && !is_isolated && self.options.cores > 1 && self.cross_core.has_unstarted_commands(Some(client))
        {
            self.throttle.departed.push(client.reference);
            self.throttle.is_due = true;
        }
    }

    /// Tells all cores if this one has begun or ceased to delay their writes. Called at the end of each turn.
    #[inline(always)]
    pub(crate) fn update_throttle(&mut self) {
        if self.throttle.is_due || !self.push.inbox.is_empty() {
            self.announce_throttle();
        }
    }

    #[cold]
    fn announce_throttle(&mut self) {
        let mut departed = std::mem::take(&mut self.throttle.departed);
        departed.retain(|client| self.cross_core.has_unstarted_commands(self.clients.get(*client)));
        let is_on = !departed.is_empty() || self.push.inbox.is_full(&self.settings);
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
        for core in self.options.all_cores().into_iter().filter(|core| 1 << core.0 != bit) {
            self.outbox.send(core, Message::Ask(QueryId::UNANSWERED, query.clone()));
        }
    }
}
