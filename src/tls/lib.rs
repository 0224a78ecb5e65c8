//! Sans-I/O TLS: the node's certificates and trusted CAs ([`Identity`]), and per-connection state ([`Session`]).
//!
//! All threads share the identity. A session belongs to the thread that owns its connection, and moves with the connection.
//! OpenSSL is used because it defines the meaning of directives such as `tls-ciphers` and `tls-ca-cert-dir`. No other module
//! depends on it.
#![warn(missing_docs)]

mod certificate;
mod client;
#[doc(hidden)]
pub mod https;
mod identity;
mod native;
mod session;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod wire;

pub use client::ClientOptions;
pub use identity::{ClientAuth, Identity, Options, Pair};
#[doc(hidden)]
pub use native::use_heap;
pub use session::{Error, Session};
