//! The threads that move the payload of replication and slot migration connections, so that the bus core does not.
//!
//! Every connection has a [`writer`] and a [`reader`]. The bus core opens and closes the connections (see
//! [`replica_links`](super::bus::replica_links)).

mod backlog;
pub mod reader;
pub mod spool;
pub mod transport;
pub mod writer;
