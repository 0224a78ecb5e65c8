//! What clients get without having asked for it just now: messages of channels ([`pubsub`]), the commands of others
//! ([`monitor`]), and word of keys that have changed ([`tracking`]: what a client asks for; [`invalidation`]: who is told).

pub mod invalidation;
pub mod monitor;
mod publish;
pub mod pubsub;
pub mod tracking;

#[cfg(test)]
mod tracking_tests;

/// Clients of this core that are told things, and what.
pub struct Push {
    /// Subscribers of this core.
    pub pubsub: pubsub::PubSub,
    outbox: publish::Outbox,
    /// Clients who see all commands.
    pub monitors: monitor::Monitors,
    /// Clients that track keys, and what they are to be told.
    pub invalidations: invalidation::Invalidations,
}

impl Push {
    /// Returns the state of a core among `cores`, whose clients have asked for nothing yet.
    pub fn new(cores: usize) -> Push {
        Push {
            pubsub: pubsub::PubSub::default(),
            outbox: publish::Outbox::default(),
            monitors: monitor::Monitors::default(),
            invalidations: invalidation::Invalidations::new(cores),
        }
    }
}
