//! Observers of keys: blocked commands ([`waits`]), WATCH ([`watch`]) and client tracking ([`tracking`]).

pub(crate) mod tracking;
pub(crate) mod waits;
pub(crate) mod watch;
