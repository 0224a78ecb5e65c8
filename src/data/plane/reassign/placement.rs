//! Decides which core serves a connection.
//!
//! Each connection has a *home*: the core that it was given in turn, or later the one that owns most of its keys. While only some cores
//! are [active](crate::active_cores), a connection that keeps sending goes to the active core that stands in for its home, where its commands
//! form batches with those of others. Idle connections stay where they are, so an overload finds them already spread.
//!
//! No core becomes a home if its client count exceeds both `FEW_CLIENTS` and 125% of the average: socket I/O dominates the cost of a
//! request, and must stay spread out even with one hot key.

use super::relocation::{Relocations, is_movable};
use crate::client::table::Clients;
use coreslot_base::ids::{ClientRef, CoreId};
use coreslot_base::simulation::Threshold;
use coreslot_mesh::shared_stats::Counts;
use coreslot_slot::Slot;
use coreslot_slot::owner::OwnerMap;

/// A client's *lead* is a score for its most used core. A sampled command for that core adds 1, and one for another core
/// subtracts this penalty. The lead therefore grows only if over 75% of the samples are for one core.
const MISS_PENALTY: u8 = 3;

/// A core with at most this many clients accepts another one, even if it has more than the average. This suits a job queue, whose
/// few connections all use one slot.
const FEW_CLIENTS: u64 = 8;

/// The maximum number of one core's clients that get a new home per tick.
const MAX_NEW_HOMES: usize = 4;

impl Relocations {
    /// Gives clients the core of their keys as their home, based on samples of their commands. `counts` holds the client count of each core.
    pub(crate) fn follow_keys(
        &self,
        samples: &[(Option<ClientRef>, Slot)],
        clients: &mut Clients,
        (me, owners): (CoreId, &OwnerMap),
        counts: &Counts,
    ) {
        let (mut left, max_lead) = (MAX_NEW_HOMES, Threshold::RelocationLead.get() as u8);
        counts.add(me.index(), clients.len() as i64 - counts.get(me.index()) as i64);
        let all = std::cell::LazyCell::new(|| (0..owners.cores().count()).map(|core| counts.get(core)).sum::<u64>());
        let active = owners.active();
        let has_room = |core: CoreId| {
            core.index() < active && counts.get(core.index()) <= FEW_CLIENTS.max(*all * 5 / 4 / active as u64)
        };
        for (reference, slot) in samples {
            let Some(client) = reference.and_then(|reference| clients.get_mut(reference)) else { continue };
            if client.hops.placement.home().is_some() || !is_movable(client) {
                continue;
            }
            let (core, affinity) = (owners.of(*slot), &mut client.affinity);
            match affinity.lead.checked_sub(MISS_PENALTY) {
                _ if core == affinity.core => affinity.lead = max_lead.min(affinity.lead + 1),
                Some(lead) => affinity.lead = lead,
                None => (affinity.core, affinity.lead) = (core, 1),
            }
            if affinity.lead == max_lead && core == affinity.core && core != me && left > 0 && has_room(core) {
                client.hops.placement.set_home(core);
                counts.add(core.index(), 1);
                counts.add(me.index(), -1);
                left -= 1;
            }
        }
    }
}
