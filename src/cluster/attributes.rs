//! Optional attributes that a node announces about itself. They are not persisted, because each node repeats its own in every
//! ping.

use std::net::{Ipv4Addr, Ipv6Addr};
use xxhash_rust::xxh3::xxh3_64;

const MAX_LABEL_LENGTH: usize = 255;

/// A node's name, location and address for clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attributes {
    /// `cluster-announce-human-nodename`.
    pub name: Option<Label>,
    /// `availability-zone`.
    pub zone: Option<Label>,
    /// `cluster-announce-machine`.
    pub machine: Option<MachineId>,
    /// `cluster-announce-client-ipv4`.
    pub ipv4: Option<Ipv4Addr>,
    /// `cluster-announce-client-ipv6`.
    pub ipv6: Option<Ipv6Addr>,
    /// `cluster-announce-client-port` and `cluster-announce-client-tls-port`; 0 if unset.
    pub ports: [u16; 2],
}

/// The hash of a machine's name. A hash suffices, because peers only compare machines for equality. A [`Label`] is not used,
/// because sanitizing could make different names equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MachineId(pub(super) u64);

impl MachineId {
    /// Hashes `name`. Returns `None` if it is empty.
    pub fn new(name: &[u8]) -> Option<MachineId> {
        (!name.is_empty()).then(|| MachineId(xxh3_64(name)))
    }
}

/// Text that is safe in a log line, and in the nodes.conf of Redis and Valkey, which store it without validation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Label(String);

impl Label {
    /// Truncates `text` and replaces unsafe bytes with underscores. Returns `None` if it is empty.
    pub fn new(text: &[u8]) -> Option<Label> {
        let safe =
            |byte: &u8| if byte.is_ascii_alphanumeric() || b"-./".contains(byte) { char::from(*byte) } else { '_' };
        (!text.is_empty()).then(|| Label(text.iter().take(MAX_LABEL_LENGTH).map(safe).collect()))
    }

    /// Returns the text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}
