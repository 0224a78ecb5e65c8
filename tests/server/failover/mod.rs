//! Failover in a cluster and in a group, and changes of role.

mod election;
mod first_replies;
pub mod group;
mod group_discovery;
mod roles;
mod shutdown_failover;
