//! Client memory accounting and `maxmemory-clients` eviction.
//!
//! While `maxmemory-clients` or `maxmemory` is set, a client is measured in every turn in which it has I/O, so eviction is
//! immediate. `maxmemory-clients` applies to the whole node. As in Redis, clients are grouped into size classes. The core with a
//! client in the highest class evicts first; on a tie, the higher-numbered core does. Any core that finds the node over the limit
//! notifies the core that must evict.

use crate::Plane;
use crate::client::MeasuredMemory;
use crate::client::session::ReplyMode;
use crate::client::table::Clients;
use crate::memory_limit::usage::NodeUsage;
use crate::message::Notice;
use coreslot_base::ids::{ClientRef, ClientSlot};
use coreslot_contract::settings::Settings;

/// Memory usage of this core's clients.
#[derive(Default)]
pub struct ClientMemory {
    /// Whether client memory is measured, which is the case if `maxmemory` or `maxmemory-clients` is set.
    is_enabled: bool,
    /// Total bytes at the last measurement.
    total: u64,
    /// The part of `total` that counts toward `maxmemory-clients`, but not toward `maxmemory`.
    referenced: u64,
    /// The number of evictable clients in each size [`class`].
    classes: Classes,
    /// Clients to measure again.
    changed: Vec<ClientRef>,
}

struct Classes([u32; u64::BITS as usize + 1]);

impl Default for Classes {
    fn default() -> Classes {
        Classes([0; u64::BITS as usize + 1])
    }
}

/// Returns the power-of-two size class of `bytes`.
pub fn class(bytes: u64) -> u64 {
    u64::from(u64::BITS - bytes.leading_zeros())
}

impl ClientMemory {
    /// Returns the size class of the largest evictable client, or 0 if there is none.
    pub fn largest(&self) -> u64 {
        self.classes.0.iter().rposition(|clients| *clients > 0).unwrap_or(0) as u64
    }

    /// Replaces a client's measurement.
    pub(crate) fn replace(&mut self, before: MeasuredMemory, now: MeasuredMemory) {
        self.total = (self.total + now.bytes).saturating_sub(before.bytes);
        self.referenced = (self.referenced + now.referenced).saturating_sub(before.referenced);
        if before.evictable {
            self.classes.0[class(before.bytes) as usize] -= 1;
        }
        if now.evictable {
            self.classes.0[class(now.bytes) as usize] += 1;
        }
    }

    /// Enables accounting if `maxmemory` or `maxmemory-clients` is set, and disables it otherwise.
    pub fn configure(&mut self, settings: &Settings) {
        self.is_enabled = settings.maxmemory_clients != 0 || settings.maxmemory != 0;
    }

    /// Returns whether accounting is on.
    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Returns the total bytes at the last measurement.
    pub fn total(&self) -> u64 {
        self.total
    }

    /// Returns the part of the total that counts toward `maxmemory`.
    #[inline]
    pub(crate) fn allocated(&self) -> u64 {
        self.total.saturating_sub(self.referenced)
    }

    /// Schedules a client to be measured again.
    #[inline]
    pub fn mark_changed(&mut self, client: ClientRef) {
        if self.is_enabled {
            self.changed.push(client);
        }
    }

    /// Measures the memory of each client in `listed` that still exists.
    pub fn measure(&mut self, listed: impl IntoIterator<Item = ClientRef>, clients: &mut Clients) {
        for client in listed {
            let Some(client) = clients.get_mut(client) else { continue };
            // Count a closed client as zero: it remains only until its command in flight completes, and counting its memory would
            // cause other clients to be evicted.
            let weight = match client.session.closing && client.session.reply_mode == ReplyMode::Discard {
                true => MeasuredMemory::default(),
                false => MeasuredMemory {
                    bytes: client.memory() as u64,
                    referenced: client.referenced_bytes() as u64,
                    evictable: !client.session.no_evict,
                },
            };
            self.replace(std::mem::replace(&mut client.weight, weight), weight);
        }
    }
}

impl Plane {
    /// Runs client eviction if this client's unprocessed input alone exceeds `maxmemory-clients`. Returns whether this client was
    /// closed.
    pub(crate) fn evicts_for_input(&mut self, at: ClientSlot) -> bool {
        let client = &self.clients[at];
        let limit = self.settings.maxmemory_clients;
        if limit == 0 || client.input_bytes() as u64 <= limit {
            return false;
        }
        let reference = client.reference;
        self.memory.clients.measure([reference], &mut self.clients);
        self.evict_clients();
        self.clients.get(reference).is_none()
    }

    /// Measures the clients marked as changed, and evicts clients if the node exceeds `maxmemory-clients`.
    #[inline]
    pub fn measure_changed_clients(&mut self) {
        if !self.memory.clients.changed.is_empty() {
            let changed = std::mem::take(&mut self.memory.clients.changed);
            self.memory.clients.measure(changed, &mut self.clients);
            self.evict_clients();
            self.evict_soon();
        }
    }

    /// Closes this core's clients, largest first, until the node is within `maxmemory-clients`. If the node's largest client is
    /// on another core, asks that core to continue instead.
    pub(crate) fn evict_clients(&mut self) {
        let limit = self.settings.maxmemory_clients;
        if limit == 0 {
            return;
        }
        let others = self.memory.usage.look().clients + self.memory.usage.referenced_by_others();
        if self.memory.clients.total() + others <= limit {
            return;
        }
        let evictable = self.clients.iter().filter(|client| client.weight.evictable && !client.session.closing);
        let mut sizes: Vec<(u64, ClientSlot)> =
            evictable.map(|client| (client.weight.bytes, client.reference.index)).collect();
        sizes.sort_unstable();
        let largest_elsewhere =
            |usage: &NodeUsage| usage.of_others().map(|(core, used)| (used.largest_client, core)).max();
        while let (true, Some((bytes, at))) = (self.memory.clients.total() + others > limit, sizes.pop()) {
            if largest_elsewhere(&self.memory.usage) > Some((class(bytes), self.core())) {
                break;
            }
            self.evict_client(at);
        }
        if self.memory.clients.total() + others > limit
            && let Some(first @ (1.., core)) = largest_elsewhere(&self.memory.usage)
            && first > (self.memory.clients.largest(), self.core())
        {
            self.outbox.notify(core, Notice::EvictClients);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_classes_are_powers_of_two() {
        assert_eq!([0, 1, 2, 3, 4, 1 << 20, u64::MAX].map(class), [0, 1, 2, 2, 3, 21, 64]);
    }

    #[test]
    fn tracks_largest_evictable_client() {
        let mut accounting = ClientMemory::default();
        let (small, large) = (
            MeasuredMemory { bytes: 10, referenced: 0, evictable: true },
            MeasuredMemory { bytes: 1000, referenced: 0, evictable: true },
        );
        let exempt = MeasuredMemory { evictable: false, ..large };
        accounting.replace(MeasuredMemory::default(), small);
        accounting.replace(MeasuredMemory::default(), large);
        assert_eq!((accounting.total, accounting.largest()), (1010, class(1000)));
        accounting.replace(large, exempt);
        assert_eq!((accounting.total, accounting.largest()), (1010, class(10)));
        accounting.replace(small, MeasuredMemory::default());
        assert_eq!((accounting.total, accounting.largest()), (1000, 0));
    }
}
