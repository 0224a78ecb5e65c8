//! Connections: their limits, their order of replies, and pub/sub.

mod clients_and_info;
pub mod large_replies;
mod limits;
pub mod pipelines;
mod protocol_bad_input;
mod publishing;
mod tiny_io;
