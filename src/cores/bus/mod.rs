//! The bus core: the thread of the control plane. It drives the cluster's state ([`driver`]), links to other nodes ([`links`]),
//! and the streams of replicas and of the primary ([`replica_links`]).

mod dns;
pub mod driver;
pub mod links;
mod nap;
pub mod replica_links;
mod runtime;
mod send_queue;
pub mod socket;
mod tls;
