//! The `core-port-shards` setting. A *core port* is a port served by a single data core. CLUSTER SHARDS advertises each core port
//! as a separate primary, and this setting makes the port behave like one.
//!
//! Cluster clients send commands meant for all primaries to every core port. SCAN, KEYS, DBSIZE and RANDOMKEY therefore cover
//! only the core of the port that they arrive on. A FUNCTION change that is repeated on another port is not applied again, and
//! gets the same reply as the first time.
//!
//! Once the core count has changed, these commands cover the whole node on every port. Keys may have moved to a new
//! core, and clients are not notified of its port, so they could otherwise miss those keys. That would be worse than getting
//! duplicate SCAN results.

use crate::Plane;
use crate::message::ThreadId;
use coreslot_base::ids::ClientSlot;

impl Plane {
    /// Returns whether the client sees this core as a separate primary. Always false on a replica, because replicas do not
    /// advertise core ports.
    pub(super) fn is_shard_for(&self, at: ClientSlot) -> bool {
        let (ends, myself) = (&self.clients[at].session.ends, self.topology.myself());
        let is_advertised = !myself.is_replica() && myself.core_ports.has_kind(ends.tls);
        self.settings.core_port_shards && ends.is_core_port && is_advertised && !self.cross_core.was_resized
    }

    /// Returns the cores that the client's DBSIZE, KEYS and RANDOMKEY commands cover.
    pub(super) fn cores_seen_by(&self, at: ClientSlot) -> impl Iterator<Item = ThreadId> + use<> {
        let only = self.is_shard_for(at).then(|| ThreadId::from(self.core()));
        self.data_cores().filter(move |core| only.is_none_or(|only| only == *core))
    }
}
