//! Authenticates the bus links of a group with its name and secret. It does not encrypt them; `tls-cluster` does.
//!
//! ```text
//!  dialer                         acceptor
//!  MAGIC, nonce     ---------->
//!                   <----------   MAGIC, nonce
//!  tag of nothing   ---------->
//!                   <----------   tag of nothing
//!  packet, tag ...  <--------->   packet, tag ...
//! ```
//!
//! A tag is an HMAC-SHA256 of the direction, the message's number and the message, under a key that is derived from both nonces.
//!
//! **Invariant:** the control plane sees only packets that a holder of the secret has sent on this link, in their order. A dialer
//! without the secret gets no tag, so it cannot guess the secret offline.

use crate::clock;
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use std::cell::Cell;
use std::io::{self, Read};

pub(super) const TAG: usize = 32;
const MAGIC: &[u8; 8] = b"csgroup1";
const NONCE: usize = 24;
pub(super) const HELLO: usize = MAGIC.len() + NONCE;
const LOG_INTERVAL_NS: u64 = 10_000_000_000;

pub(super) const NO_MEMBER: &str =
    "it is not a member of a group. It must run coreslot 0.5 or later with group-name, and the same tls-cluster";
pub(super) const WRONG_SECRET: &str = "its group-name or group-secret differs. Set the same values on all members";

fn keyed(key: &[u8]) -> Hmac<Sha256> {
    Hmac::new_from_slice(key).expect("HMAC takes keys of any length")
}

pub(super) struct Secret {
    key: Hmac<Sha256>,
    logged_at: Cell<Option<u64>>,
}

impl Secret {
    pub fn new(secret: &[u8]) -> Secret {
        Secret { key: keyed(secret), logged_at: Cell::new(None) }
    }

    /// Returns the keys of a link whose ends have sent these greetings.
    pub fn session(&self, own: &[u8], theirs: &[u8], is_dialer: bool) -> Session {
        let (first, second) = if is_dialer { (own, theirs) } else { (theirs, own) };
        let direction = |from_dialer: bool| {
            let key = self.key.clone().chain_update(first).chain_update(second).chain_update([u8::from(from_dialer)]);
            Direction { key: keyed(&key.finalize().into_bytes()), messages: Cell::new(0) }
        };
        Session { output: direction(is_dialer), input: direction(!is_dialer) }
    }

    /// Logs a failed handshake, unless another one was logged recently.
    pub fn warn(&self, ip: &str, reason: &str) {
        let now = clock::monotonic_ns();
        if self.logged_at.get().is_none_or(|at| now - at > LOG_INTERVAL_NS) {
            self.logged_at.set(Some(now));
            log::warn!("No group bus link with {ip}: {reason}.");
        }
    }
}

pub(super) fn new_hello() -> io::Result<Vec<u8>> {
    let mut nonce = [0; NONCE];
    std::fs::File::open("/dev/urandom")?.read_exact(&mut nonce)?;
    Ok([&MAGIC[..], &nonce].concat())
}

pub(super) fn is_hello(bytes: &[u8]) -> bool {
    bytes.starts_with(MAGIC)
}

struct Direction {
    key: Hmac<Sha256>,
    messages: Cell<u64>,
}

impl Direction {
    fn next(&self, message: &[u8]) -> Hmac<Sha256> {
        let number = self.messages.replace(self.messages.get() + 1);
        self.key.clone().chain_update(number.to_be_bytes()).chain_update(message)
    }
}

pub(super) struct Session {
    output: Direction,
    input: Direction,
}

impl Session {
    /// Returns the next message with its tag.
    pub fn sign(&self, message: &[u8]) -> Vec<u8> {
        [message, &self.output.next(message).finalize().into_bytes()].concat()
    }

    /// Returns whether this is the peer's next message. The comparison takes constant time.
    pub fn verify(&self, message: &[u8], tag: &[u8]) -> bool {
        self.input.next(message).verify_slice(tag).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_is_valid_once_for_one_message_direction_link_and_secret() {
        let [one, two, three] = [(); 3].map(|()| new_hello().unwrap());
        let signed = Secret::new(b"a").session(&one, &two, true).sign(b"text");
        let (message, tag) = signed.split_at(4);
        let acceptor = Secret::new(b"a").session(&two, &one, false);
        assert!(acceptor.verify(message, tag));
        assert!(!acceptor.verify(message, tag), "a replay");
        assert!(!Secret::new(b"a").session(&two, &one, false).verify(b"next", tag));
        assert!(!Secret::new(b"a").session(&one, &two, true).verify(message, tag), "a reflection");
        assert!(!Secret::new(b"a").session(&three, &one, false).verify(message, tag));
        assert!(!Secret::new(b"b").session(&two, &one, false).verify(message, tag));
    }
}
