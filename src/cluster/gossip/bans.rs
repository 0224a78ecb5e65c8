//! Temporary bans, which stop gossip from re-adding a forgotten node.

use crate::nodes::NodeTable;
use crate::now::Now;
use coreslot_base::limits::MAX_BANS;
use coreslot_contract::topology::NodeId;
use std::collections::BTreeMap;

/// Two reports of a ban are attributed to the same CLUSTER FORGET if their expiry times differ by at most this much.
const SAME_BAN_MS: u64 = 5000;
/// How long an expired ban is kept to recognize late reports. TCP can deliver them minutes later, when a partition heals.
const RETENTION_MS: u64 = 300_000;
/// The maximum number of bans in one gossip packet, which bounds the packet's size.
const MAX_ANNOUNCED: usize = 256;

#[derive(Debug, Default)]
pub struct Bans {
    /// Monotonic expiry times.
    until: BTreeMap<NodeId, u64>,
    announced: Vec<(NodeId, u64)>,
}

impl Bans {
    /// Bans `id`, evicting the oldest ban if the table is full. Returns whether this is the first report of the ban. Only then
    /// may the caller forget the node. Gossip reports a ban's remaining seconds, not its start time, so a delayed report looks
    /// like a new CLUSTER FORGET. Acting on it could remove a node that CLUSTER MEET has since added back.
    pub fn add(&mut self, id: NodeId, seconds: u64, now: Now) -> bool {
        let until = now.mono_ms.saturating_add(seconds.min(u32::MAX.into()) * 1000);
        let known = self.until.get(&id).copied();
        if known.is_none() && self.until.len() == MAX_BANS {
            let oldest = self.until.iter().min_by_key(|(_, until)| **until).map(|(id, _)| *id);
            oldest.and_then(|id| self.until.remove(&id));
        }
        if known.is_none_or(|known| until > known + SAME_BAN_MS) {
            self.until.insert(id, until);
        }
        known.is_none()
    }

    /// Like [`Bans::add`], but always restarts the ban.
    pub fn restart(&mut self, id: NodeId, seconds: u64, now: Now) {
        self.until.remove(&id);
        self.add(id, seconds, now);
    }

    pub fn holds(&self, id: NodeId, now: Now) -> bool {
        self.until.get(&id).is_some_and(|until| now.mono_ms < *until)
    }

    /// Drops bans past their retention time, and selects the newest active bans for gossip, except for nodes that have rejoined.
    pub fn refresh(&mut self, nodes: &NodeTable, now: Now) {
        self.until.retain(|_, until| now.mono_ms < *until + RETENTION_MS);
        let remaining = self.until.iter().map(|(id, until)| (*id, until.saturating_sub(now.mono_ms) / 1000));
        self.announced = remaining.filter(|(id, seconds)| *seconds > 0 && nodes.find(*id).is_none()).collect();
        self.announced.sort_by_key(|(_, seconds)| std::cmp::Reverse(*seconds));
        self.announced.truncate(MAX_ANNOUNCED);
    }

    /// Returns the bans to gossip, with their remaining seconds.
    pub fn announced(&self) -> &[(NodeId, u64)] {
        &self.announced
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ban_expires_after_its_ttl() {
        let mut bans = Bans::default();
        let id = NodeId::parse(&[b'a'; 40]).unwrap();
        let at = |mono_ms| Now { unix_ms: 0, mono_ms };
        assert!(bans.add(id, 60, at(5)));
        assert!(!bans.add(id, 60, at(900)), "a repeated report");
        assert!(bans.holds(id, at(60_004)));
        assert!(!bans.holds(id, at(60_005)));
    }

    #[test]
    fn a_delayed_report_extends_a_ban_without_starting_another() {
        let mut bans = Bans::default();
        let id = NodeId::parse(&[b'a'; 40]).unwrap();
        let at = |mono_ms| Now { unix_ms: 0, mono_ms };
        assert!(bans.add(id, 60, at(0)));
        assert!(!bans.add(id, 59, at(20_000)));
        assert!(bans.holds(id, at(78_999)));
        let nodes = crate::testing::view_of(0).nodes;
        bans.refresh(&nodes, at(120_000));
        assert!(!bans.add(id, 10, at(120_000)), "a report that arrives after the ban has expired");
        bans.refresh(&nodes, at(430_000));
        assert!(bans.add(id, 60, at(430_000)), "a new FORGET");
    }

    #[test]
    fn full_ban_table_evicts_oldest() {
        let mut bans = Bans::default();
        let at = |mono_ms| Now { unix_ms: 0, mono_ms };
        let id = |number: usize| NodeId::parse(format!("{number:040}").as_bytes()).unwrap();
        (0..=MAX_BANS).for_each(|number| bans.restart(id(number), 60, at(number as u64)));
        let last = at(MAX_BANS as u64);
        assert!(!bans.holds(id(0), last) && bans.holds(id(1), last) && bans.holds(id(MAX_BANS), last));
    }
}
