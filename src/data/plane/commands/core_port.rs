//! The `core-port-shards` setting. A *core port* is a port served by a single data core. CLUSTER SHARDS advertises each core port
//! as a separate primary, and this setting makes the port behave like one.
//!
//! Cluster clients send commands meant for all primaries to every core port. SCAN, KEYS, DBSIZE and RANDOMKEY therefore cover
//! only the core of the port that they arrive on. A FUNCTION change that is repeated on another port is not applied again, and
//! gets the same reply as the first time.
//!
//! Once the core count has changed, the first four cover the whole node on every port. Keys may have moved to a new
//! core, and clients are not notified of its port, so they could otherwise miss those keys. That would be worse than getting
//! duplicate SCAN results. The same holds once a layout has added or withdrawn ports without any resharding. New connections are
//! no exception, because clients keep their routes when they reconnect.

use crate::Plane;
use crate::message::ThreadId;
use coreslot_base::ids::ClientSlot;
use coreslot_contract::topology::Topology;
use coreslot_slot::Slot;

/// Returns whether this node announces other core ports, although no redirect will make clients reload their routes.
pub(crate) fn changes_ports_silently(old: &Topology, new: &Topology) -> bool {
    let announced = |topology: &Topology| {
        let owners = topology.myself().layout.owners(topology.myself().core_ports.cores.max(1).into());
        Slot::all().filter(|slot| topology.is_mine(*slot)).fold(0_u128, |cores, slot| cores | 1 << owners.of(slot).0)
    };
    old.myself().layout != new.myself().layout
        && old.myself().core_ports.cores > 0
        && old.myself().core_ports.cores == new.myself().core_ports.cores
        && Slot::all().all(|slot| old.is_mine(slot) == new.is_mine(slot))
        && announced(new) != announced(old)
}

impl Plane {
    /// Returns whether the client sees this core as a separate primary. Always false on a replica, because replicas do not
    /// advertise core ports.
    pub(super) fn is_shard_port(&self, at: ClientSlot) -> bool {
        let (ends, myself) = (&self.clients[at].session.ends, self.topology.myself());
        let is_advertised = !myself.is_replica() && myself.core_ports.has_kind(ends.tls);
        self.settings.core_port_shards && ends.is_core_port && is_advertised
    }

    /// Returns whether the client sees only the keys of this core.
    pub(super) fn is_shard_for(&self, at: ClientSlot) -> bool {
        self.is_shard_port(at) && !self.cross_core.has_changed_ports
    }

    /// Returns the cores that the client's DBSIZE, KEYS and RANDOMKEY commands cover.
    pub(super) fn cores_seen_by(&self, at: ClientSlot) -> impl Iterator<Item = ThreadId> + use<> {
        let only = self.is_shard_for(at).then(|| ThreadId::from(self.core()));
        self.data_cores().filter(move |core| only.is_none_or(|only| only == *core))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use coreslot_contract::topology::NO_NODE;
    use coreslot_slot::layout::Layout;

    #[test]
    fn only_a_change_of_ports_for_the_same_slots_is_silent() {
        let topology = |slots: usize, layout: &str| {
            let mut topology = crate::testing::topology();
            topology.owners[slots..].fill(NO_NODE);
            (topology.nodes[0].core_ports.cores, topology.nodes[0].layout) =
                (4, Layout::from_text(layout, 4).unwrap_or_default());
            topology
        };
        for (slots, layout, is_silent) in
            [(256, "0:0,64:2,128:1", true), (256, "0:0", true), (256, "0:0,64:1", false), (257, "0:0,64:2", false)]
        {
            assert_eq!(changes_ports_silently(&topology(256, ""), &topology(slots, layout)), is_silent);
        }
    }
}
