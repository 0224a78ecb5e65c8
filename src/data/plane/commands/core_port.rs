//! Core ports that answer as the shards which CLUSTER SHARDS says they are (`core-port-shards`).
//!
//! Clients that do something "on all primaries" do it at each core port. So SCAN, KEYS, DBSIZE and RANDOMKEY keep to the port's core,
//! and a change of functions that has come by another port is answered once more. Each data core decides for its own clients.
//!
//! Once slots have changed cores, every port answers for the whole node: nothing tells clients of a new port, and a key that SCAN gives
//! twice does less harm than one that it misses.

use crate::base::ids::ClientSlot;
use crate::data::plane::Plane;
use crate::data::plane::message::ThreadId;
use crate::data::plane::message::script::Change;

impl Plane {
    /// Returns whether a client takes this core for a shard of its own. A replica's core ports are told to nobody.
    pub(super) fn is_shard_for(&self, at: ClientSlot) -> bool {
        let (ends, myself) = (&self.clients[at].session.ends, self.topology.myself());
        let is_told = !myself.is_replica() && myself.core_ports.has_kind(ends.tls);
        self.settings.core_port_shards && ends.is_core_port && is_told && !self.cross_core.has_new_owners
    }

    /// Returns the cores whose keys a client counts and lists.
    pub(super) fn cores_seen_by(&self, at: ClientSlot) -> impl Iterator<Item = ThreadId> + use<> {
        let only = self.is_shard_for(at).then(|| ThreadId::from(self.core()));
        self.data_cores().filter(move |core| only.is_none_or(|only| only == *core))
    }

    /// Returns the answer to a change of functions if it is the last one, and a shard's client has not asked for it yet.
    pub(super) fn repeat_change(&mut self, at: ClientSlot, change: &Change) -> Option<Vec<u8>> {
        let is_shard = self.is_shard_for(at);
        self.scripts.told_change.take_if(|(told, _)| is_shard && told == change).map(|(_, answer)| answer)
    }
}
