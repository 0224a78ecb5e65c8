//! A client's pub/sub subscriptions.

use coreslot_command::acl::User;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The three kinds of subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// SUBSCRIBE.
    Channel,
    /// PSUBSCRIBE.
    Pattern,
    /// SSUBSCRIBE.
    Shard,
}

impl Kind {
    pub(crate) fn verbs(self) -> (&'static str, &'static str) {
        match self {
            Kind::Channel => ("subscribe", "unsubscribe"),
            Kind::Pattern => ("psubscribe", "punsubscribe"),
            Kind::Shard => ("ssubscribe", "sunsubscribe"),
        }
    }
}

/// One client's subscriptions.
#[derive(Default)]
pub struct Subscriptions {
    pub(crate) channels: BTreeSet<Arc<[u8]>>,
    pub(crate) patterns: BTreeSet<Arc<[u8]>>,
    pub(crate) shards: BTreeSet<Arc<[u8]>>,
}

impl Subscriptions {
    pub(crate) fn of(&mut self, kind: Kind) -> &mut BTreeSet<Arc<[u8]>> {
        match kind {
            Kind::Channel => &mut self.channels,
            Kind::Pattern => &mut self.patterns,
            Kind::Shard => &mut self.shards,
        }
    }

    /// Returns the numbers of channels, patterns and shard channels (those of SSUBSCRIBE).
    pub fn counts(&self) -> (usize, usize, usize) {
        (self.channels.len(), self.patterns.len(), self.shards.len())
    }

    /// Returns the approximate memory usage of the subscriptions in bytes.
    pub fn memory(&self) -> usize {
        // The overhead per subscription: one entry each in the client's set, the core's subscriber table and the node-wide
        // directory of subscribers.
        const OVERHEAD: usize = 256;
        let all = self.channels.iter().chain(&self.patterns).chain(&self.shards);
        all.map(|channel| channel.len() + OVERHEAD).sum()
    }

    /// Returns whether `user` has permission for every subscribed channel and pattern.
    pub fn all_allowed(&self, user: &User) -> bool {
        let mut channels = self.channels.iter().chain(&self.shards);
        channels.all(|channel| user.may_subscribe(channel, false))
            && self.patterns.iter().all(|pattern| user.may_subscribe(pattern, true))
    }

    /// Returns the subscription count that (un)subscribe replies report. Shard channels are counted separately.
    pub(crate) fn reply_count(&self, kind: Kind) -> usize {
        if kind == Kind::Shard { self.shards.len() } else { self.channels.len() + self.patterns.len() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.channels.is_empty() && self.patterns.is_empty() && self.shards.is_empty()
    }
}
