//! The conditions that a write must meet before it is acknowledged to the client.

use std::fmt;

/// Where a write must be stored before it is acknowledged. The default is `memory`: only this node's memory, as in Redis.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct AckPolicy {
    /// Whether the write must be on this node's disk.
    pub disk: bool,
    /// The number of replicas that must have received the write.
    pub replicas: u8,
    /// The number of replicas that must have the write on disk.
    pub replica_disks: u8,
}

impl AckPolicy {
    /// The error message for an invalid policy.
    pub const USAGE: &str = "the policy must be memory, disk, replicas N or replicas-disk N, with N from 1 to 255";

    /// Parses `memory`, `disk`, `replicas N` or `replicas-disk N`.
    pub fn parse(args: &[&[u8]]) -> Option<AckPolicy> {
        let (name, rest) = args.split_first()?;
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

    /// Returns whether the policy is stricter than `memory`.
    pub fn is_strict(self) -> bool {
        self != AckPolicy::default()
    }

    /// Returns whether the policy requires acknowledgments from replicas.
    pub fn needs_replicas(self) -> bool {
        self.replicas > 0 || self.replica_disks > 0
    }

    /// Returns the weakest policy that satisfies both `self` and `other`.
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

/// The reason why the conditions for sending a withheld reply were not met.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the error messages describe the variants")]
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
