//! Keeps this node's [`Layout`] even for the slots of its shard. A replica does the same, so that it is ready for a failover.
//!
//! A new layout is announced at once, and the keys follow later, because clients reload their routes just after a resharding. Any
//! port serves any slot meanwhile. Older releases would keep sending clients to the default stripes, so those stay until every peer
//! is known to understand layouts.

use crate::Cluster;
use crate::nodes::Node;
use crate::now::Now;
use crate::slots::slots_in;
use crate::view::View;
use crate::wire::SlotBits;
use coreslot_base::simulation::RarePath;
use coreslot_slot::layout::Layout;
use coreslot_slot::owner::OwnerMap;

/// How often the peers are checked if no slot changes.
const CHECK_MS: u64 = 100;

#[derive(Default)]
pub(crate) struct CoreLayout {
    /// The slots and the core count that the layout was balanced for. `None` while it must be the default.
    basis: Option<(Box<SlotBits>, usize)>,
    checked_at: u64,
    has_named_older: bool,
}

fn served(view: &View) -> &SlotBits {
    view.slots.bits(view.myself().replicaof().unwrap_or(view.me()))
}

fn has_core_ports(view: &View) -> bool {
    view.options().core_port_base.or(view.options().tls_core_port_base).is_some()
}

impl CoreLayout {
    pub fn poll(&mut self, view: &mut View, now: Now) {
        if !has_core_ports(view) || !view.pending.publish && now.mono_ms < self.checked_at + CHECK_MS {
            return;
        }
        self.checked_at = now.mono_ms;
        let agrees = |node: &Node| match node.lease.terms {
            _ if node.is_myself() || node.is_in_handshake() || node.is_foreign() => true,
            Some(terms) => terms.reads_layouts,
            None => self.basis.is_some() || node.has_failed(),
        };
        let Some((_, older)) = view.nodes.iter().find(|(_, node)| !agrees(node)) else { return self.balance(view) };
        if older.lease.terms.is_some() && !std::mem::replace(&mut self.has_named_older, true) {
            log::info!("Core ports keep their default slots until node {} is upgraded or forgotten", older.id);
        }
        if self.basis.take().is_some() {
            announce(view, Layout::default());
        }
    }

    /// Continues with a saved layout, which clients may still route by, unless it needs more cores than there are.
    pub fn restore(&mut self, view: &mut View, text: &str) {
        let (slots, cores) = (served(view), view.options().cores.active());
        if has_core_ports(view) {
            let layout = Layout::from_text(text, cores).unwrap_or_default().balanced(&slots_in(slots).collect(), cores);
            self.basis = Some((Box::new(*slots), cores));
            announce(view, layout);
        }
    }

    /// Adapts the layout to the current slots and cores. The peers must understand layouts.
    fn balance(&mut self, view: &mut View) {
        let (slots, cores) = (served(view), view.options().cores.active());
        if self.basis.as_ref().is_none_or(|(known, count)| (&**known, *count) != (slots, cores)) {
            let layout = self.start_for(view, cores).balanced(&slots_in(slots).collect(), cores);
            self.basis = Some((Box::new(*slots), cores));
            announce(view, layout);
        }
    }

    /// Returns the current layout if it is for this many cores, and otherwise the default.
    fn start_for(&self, view: &View, cores: usize) -> Layout {
        let is_current = self.basis.as_ref().is_some_and(|(_, count)| *count == cores);
        if is_current { view.myself().layout.clone() } else { Layout::default() }
    }
}

fn announce(view: &mut View, layout: Layout) {
    if view.myself().layout != layout {
        RarePath::LayoutChanged.reached();
        view.pending.write_later = true;
        log::debug!("Announcing a new layout of the core ports");
        (view.myself_mut().layout, view.pending.publish, view.pending.announce) = (layout, true, true);
    }
}

impl Cluster {
    /// Returns the core that should own each slot on this many cores, if the node has core ports.
    #[doc(hidden)]
    pub fn core_owners(&self, cores: usize) -> Option<OwnerMap> {
        let view = Some(&self.view).filter(|view| has_core_ports(view))?;
        let layout = self.core_layout.start_for(view, cores);
        Some(match self.core_layout.basis {
            Some((_, count)) if count != cores => {
                layout.balanced(&slots_in(served(view)).collect(), cores).owners(cores)
            }
            _ => layout.owners(cores),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Options;
    use crate::testing::{Network, at};
    use rand_xoshiro::Xoshiro256PlusPlus;
    use rand_xoshiro::rand_core::SeedableRng;

    fn options() -> Options {
        Options { core_port_base: Some(9000), cores: OwnerMap::new(63, true), ..Options::default() }
    }

    #[test]
    fn peers_learn_a_layout_and_an_older_peer_restores_the_stripes() {
        let mut network = Network::cluster(3, 1, options());
        network.run(1000);
        for member in 0..network.members.len() {
            let layout = &network.members[member].cluster.view.myself().layout;
            assert!(layout.is_custom() && network.view(0, member).unwrap().layout == *layout);
        }
        let Cluster { view, core_layout, .. } = &mut network.members[0].cluster;
        let peer = view.peers()[0];
        for reads_layouts in [false, true] {
            (view.nodes[peer].lease.terms.as_mut().unwrap().reads_layouts, view.pending.publish) =
                (reads_layouts, true);
            core_layout.poll(view, at(0));
            assert_eq!(view.myself().layout.is_custom(), reads_layouts);
        }
    }

    #[test]
    fn a_restart_uses_all_cores_only_if_the_peers_had_agreed() {
        for (variable, used) in [("", 43), (" layout 0:7,100:3", 63), (" layout 0:99", 63)] {
            let text = format!(
                "{} 127.0.0.1:7000@17000 myself,master - 0 0 1 connected 0-5460\n\
                 {} 127.0.0.1:7001@17001 master - 0 0 2 connected 5461-16383\n\
                 vars currentEpoch 2 lastVoteEpoch 0{variable}\n",
                "a".repeat(40),
                "b".repeat(40)
            );
            let mut cluster = Cluster::load(options(), Xoshiro256PlusPlus::seed_from_u64(1), &text, at(0)).unwrap();
            cluster.settle(at(1000));
            let cores = cluster.core_owners(63).unwrap().of_all(&Vec::from_iter(slots_in(served(&cluster.view))));
            assert_eq!(cores.len(), used);
            let again = Cluster::load(options(), Xoshiro256PlusPlus::seed_from_u64(1), &cluster.nodes_conf(), at(0));
            assert_eq!(again.unwrap().view.myself().layout, cluster.view.myself().layout);
            assert_eq!(cluster.nodes_conf().contains(" layout 0:7,"), variable.contains("0:7"));
        }
    }
}
