//! Most seeds concentrate on one subsystem. They use the smallest deployment that has it, and only the faults and operations that
//! affect it, so that each combination of those occurs far more often per CPU second.

use super::faults::Fault::{self, *};
use super::operator::Operation::{self, *};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Focus {
    Persistence,
    Replication,
    Migration,
    Cores,
}

impl Focus {
    /// Consecutive seeds take turns, so that even a short run has every focus.
    pub fn of_seed(seed: u64) -> Option<Focus> {
        use Focus::*;
        [Persistence, Replication, Migration, Cores].get(seed as usize % 5).copied()
    }

    /// Returns the deployments to choose from: whether it is a cluster, its shards, and the replicas of each.
    pub fn deployments(focus: Option<Focus>) -> &'static [(bool, usize, usize)] {
        match focus {
            Some(Focus::Persistence) => &[(false, 1, 0), (false, 1, 0), (true, 1, 0), (false, 1, 1)],
            Some(Focus::Replication) => &[(false, 1, 1), (false, 1, 1), (false, 1, 2), (true, 1, 2), (true, 1, 1)],
            Some(Focus::Migration) => &[(true, 2, 0), (true, 2, 0), (true, 3, 0), (true, 3, 1), (true, 3, 1)],
            Some(Focus::Cores) => &[(false, 1, 0), (false, 1, 0), (false, 1, 1), (true, 1, 0)],
            None => &[(true, 1, 2), (true, 3, 1), (true, 3, 1), (true, 3, 1), (true, 3, 2)],
        }
    }

    pub fn operations(self) -> &'static [Operation] {
        match self {
            Focus::Persistence => {
                &[Rewrite, Rewrite, Rewrite, Save, Save, Reload, RestartAof, RestartAof, FullSync, ChangeFsync]
            }
            Focus::Replication => &[Reconnect, Reconnect, FullSync, FullSync, Failover, Failover, Rechain],
            Focus::Migration => &[MoveSlot, MoveSlot, MoveKeys, MoveKeysAcrossFailover, MoveKeysAcrossFailover],
            Focus::Cores => &[Resize, Resize, Resize, Resize, Save, Reload, PauseClients, KillClients, ChangeUsers],
        }
    }

    /// Returns the faults, other than stops.
    pub fn faults(self) -> &'static [Fault] {
        match self {
            Focus::Persistence => {
                &[SlowDisk, SlowDisk, FullDisk, FullDisk, FailingDisk, FailingDisk, SlowThread, LowMemory]
            }
            Focus::Replication => &[
                BlockReplication,
                ResetConnections,
                PacketLoss,
                SlowLink,
                SlowThread,
                SlowDisk,
                FailingDisk,
                FullDisk,
                Pause,
                LowMemory,
            ],
            Focus::Migration => &[
                BlockBus,
                BlockMigration,
                BlockReplication,
                ResetConnections,
                PacketLoss,
                SlowLink,
                SlowThread,
                SlowDisk,
                Pause,
                LowMemory,
            ],
            Focus::Cores => &[SlowThread, SlowThread, SlowThread, SlowBusCore],
        }
    }
}
