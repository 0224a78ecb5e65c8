//! Persistence and replication.

mod ack_policy;
mod divergence;
pub mod full_sync;
mod group_commit;
mod other_settings;
mod paused_replica;
mod persistence;
mod replay;
mod replica_disk;
pub mod replication;
mod snapshots;
mod stream_replication;
mod working_dir;
