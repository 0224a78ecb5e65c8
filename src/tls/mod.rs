//! TLS, as bytes in and bytes out: what this node shows and trusts ([`Identity`]), and one connection's state
//! ([`Session`]).
//!
//! An identity is shared by all threads, a session belongs to the thread that has its connection, and moves with it.
//! Nothing here names a socket. The library is OpenSSL, since the directives (`tls-ciphers`, `tls-ca-cert-dir`) mean what
//! they mean there; only this module names it.

mod certificate;
mod client;
mod identity;
mod native;
mod session;
#[cfg(test)]
pub mod testing;
#[cfg(test)]
mod tests;

pub use client::ClientOptions;
pub use identity::{ClientAuth, Identity, Options, Pair};
pub use session::{Error, Session};
