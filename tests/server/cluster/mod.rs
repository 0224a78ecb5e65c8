//! The cluster bus, the proxy and slot migration.

mod bus;
mod expiry_owner;
mod one_node;
mod ports;
pub mod proxy;
mod resharding;
mod slot_durability;
pub mod slot_migration;
mod slot_migration_failover;
mod slot_migration_rejected;
