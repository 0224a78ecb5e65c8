//! The bus core, which runs the control plane: its event loop ([`driver`]), cluster bus connections ([`links`]) and
//! replication connections ([`replica_links`]).

mod auth;
mod channel;
mod control_plane;
mod dns;
pub mod driver;
pub mod links;
pub mod replica_links;
mod runtime;
mod send_queue;
mod short_wait;
pub mod socket;
mod state;
mod tls;
