//! Types shared by the data plane and the control plane. They are plain data, owned by no thread.
#![warn(missing_docs)]

pub mod ack_policy;
#[doc(hidden)]
pub mod audit;
#[doc(hidden)]
pub mod footprint;
pub mod log;
pub mod node_state;
pub mod publications;
pub mod replica_info;
pub mod server_settings;
pub mod settings;
pub mod topology;
