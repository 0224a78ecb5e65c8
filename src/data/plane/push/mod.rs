//! Server-initiated messages: [`pubsub`], [`monitor`] and client-side caching ([`tracking`] and [`invalidation`]).

pub mod channels;
pub(crate) mod fence;
mod in_flight;
mod inbox;
pub mod invalidation;
pub(crate) mod messenger;
pub mod monitor;
pub mod order;
mod publish;
pub mod pubsub;
pub mod tracking;

#[cfg(test)]
mod overtaking_tests;
#[cfg(test)]
mod tracking_tests;

use crate::subscribers::Subscribers;
use coreslot_base::ids::CoreId;

/// One core's push message state.
pub struct Push {
    /// Subscribers of this core.
    pub pubsub: channels::PubSub,
    pub(crate) publisher: publish::Publisher,
    pub(crate) inbox: inbox::Inbox,
    /// MONITOR clients.
    pub monitors: monitor::Monitors,
    /// Tracking clients and their pending invalidations.
    pub invalidations: invalidation::Invalidations,
}

impl Push {
    /// Creates the initial state.
    pub fn new(core: CoreId, cores: usize, directory: Subscribers) -> Push {
        Push {
            pubsub: channels::PubSub::new(core, directory),
            publisher: publish::Publisher::default(),
            inbox: inbox::Inbox::default(),
            monitors: monitor::Monitors::default(),
            invalidations: invalidation::Invalidations::new(core, cores),
        }
    }
}
