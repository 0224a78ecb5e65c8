//! What clients get without having asked for it just now: messages of channels ([`pubsub`]), the commands of others
//! ([`monitor`]), and word of keys that have changed ([`tracking`]: what a client asks for; [`invalidation`]: who is told).

pub mod channels;
pub mod invalidation;
pub mod monitor;
mod publish;
pub mod pubsub;
pub mod tracking;

#[cfg(test)]
mod tracking_tests;

use crate::base::ids::CoreId;
use crate::data::subscribers::Subscribers;

/// Clients of this core that are told things, and what.
pub struct Push {
    /// Subscribers of this core.
    pub pubsub: channels::PubSub,
    outbox: publish::Outbox,
    /// Clients who see all commands.
    pub monitors: monitor::Monitors,
    /// Clients that track keys, and what they are to be told.
    pub invalidations: invalidation::Invalidations,
}

impl Push {
    /// Returns the state of a core among `cores`, whose clients have asked for nothing yet.
    pub fn new(core: CoreId, cores: usize, directory: Subscribers) -> Push {
        Push {
            pubsub: channels::PubSub::new(core, directory),
            outbox: publish::Outbox::default(),
            monitors: monitor::Monitors::default(),
            invalidations: invalidation::Invalidations::new(core, cores),
        }
    }
}
