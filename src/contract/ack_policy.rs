//! What has to be so before a client is told that its write is done.

use std::fmt;

/// The places that must have a write. `Default` is `memory`: none but this node's memory, as in Redis.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct AckPolicy {
    /// This node's disk.
    pub disk: bool,
    /// So many replicas.
    pub replicas: u8,
    /// The disks of so many replicas.
    pub replica_disks: u8,
}

impl AckPolicy {
    /// What is told to somebody who names no policy.
    pub const USAGE: &str = "the policy must be memory, disk, replicas N or replicas-disk N, with N from 1 to 255";

    /// Reads `memory`, `disk`, `replicas N` or `replicas-disk N`.
    pub fn parse(words: &[&[u8]]) -> Option<AckPolicy> {
        let (name, rest) = words.split_first()?;
        let count = |text: &[u8]| str::from_utf8(text).ok()?.parse().ok().filter(|count| *count > 0);
        let memory = AckPolicy::default();
        match (name.to_ascii_lowercase().as_slice(), rest) {
            (b"memory", []) => Some(memory),
            (b"disk", []) => Some(AckPolicy { disk: true, ..memory }),
            (b"replicas", [number]) => Some(AckPolicy { replicas: count(number)?, ..memory }),
            (b"replicas-disk", [number]) => Some(AckPolicy { replica_disks: count(number)?, ..memory }),
            _ => None,
        }
    }

    /// Returns whether it asks for more than Redis does.
    pub fn is_strict(self) -> bool {
        self != AckPolicy::default()
    }

    /// Returns whether replicas have a part in it.
    pub fn needs_replicas(self) -> bool {
        self.replicas > 0 || self.replica_disks > 0
    }

    /// Returns what meets both.
    pub fn and(self, other: AckPolicy) -> AckPolicy {
        AckPolicy {
            disk: self.disk || other.disk,
            replicas: self.replicas.max(other.replicas),
            replica_disks: self.replica_disks.max(other.replica_disks),
        }
    }
}

impl fmt::Display for AckPolicy {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            AckPolicy { replica_disks: count @ 1.., .. } => write!(to, "replicas-disk {count}"),
            AckPolicy { replicas: count @ 1.., .. } => write!(to, "replicas {count}"),
            AckPolicy { disk: true, .. } => write!(to, "disk"),
            _ => write!(to, "memory"),
        }
    }
}

/// Why replies are not confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the texts say it")]
pub enum Shortfall {
    #[error("the disk did not have it within ack-timeout")]
    Disk,
    #[error("{0} of {1} replicas had it within ack-timeout")]
    Replicas(usize, u8),
    #[error("{0} of {1} replicas had it on their disks within ack-timeout; they need appendonly yes")]
    ReplicaDisks(usize, u8),
    #[error("the majority of the masters did not renew this node's lease within ack-timeout")]
    Lease,
    #[error("another node has taken this one's place")]
    Deposed,
}
