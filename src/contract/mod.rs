//! What the two planes say to each other. Plain data, no behaviour, owned by no thread.

pub mod ack_policy;
pub mod log;
pub mod node_state;
pub mod publications;
pub mod replica_info;
pub mod server_settings;
pub mod settings;
pub mod topology;
