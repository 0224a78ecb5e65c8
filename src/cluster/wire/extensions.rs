//! Extensions of PING, PONG and MEET. Each has a 4-byte length, a 2-byte type, 2 unused bytes, and then its content, padded to a
//! multiple of 8 bytes.

use crate::attributes::{Attributes, Label, MachineId};
use crate::options::{MAX_HOSTNAME_LENGTH, is_hostname};
use coreslot_contract::topology::NodeId;
use coreslot_slot::layout::Layout;

/// The size of an extension's header in bytes.
pub(super) const EXTENSION: usize = 8;

const HOSTNAME: u16 = 0;
const NODE_NAME: u16 = 1;
const FORGOTTEN_NODE: u16 = 2;
const SHARD_ID: u16 = 3;
const CLIENT_IPV4: u16 = 4;
const CLIENT_IPV6: u16 = 5;
const CLIENT_PORT: u16 = 6;
const CLIENT_TLS_PORT: u16 = 7;
const ZONE: u16 = 8;
/// The extension types of coreslot. Their numbers are far above the numbers that Redis and Valkey assign sequentially.
const MACHINE: u16 = u16::from_be_bytes(*b"cs");
const LAYOUT: u16 = MACHINE + 1;

/// The extension types that a peer accepts. Redis logs a warning for each unknown one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Dialect {
    /// None: Redis 6.2 drops a packet that has an extension. Assumed until the peer's packets show that it supports more, which
    /// those of Redis 7.0 do only if it has a hostname.
    #[default]
    Redis62,
    /// Type 0 only.
    Redis70,
    /// Types 0 to 3. This also applies to Redis 8, where type 4 is an internal secret instead of Valkey's `CLIENT_IPV4`.
    Redis72,
    /// Types 0 to 8.
    Valkey,
    /// All types. Earlier coreslot releases silently skip the types that they do not know.
    Coreslot,
}

/// The extensions of one packet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extensions {
    /// The sender's announced host name.
    pub hostname: Option<String>,
    /// The sender's shard ID.
    pub shard: Option<NodeId>,
    /// The sender's name, zone and machine ID, and the addresses and ports that it announces to clients.
    pub attributes: Attributes,
    /// Which of the sender's core ports serves each slot.
    pub layout: Layout,
    /// The nodes removed by CLUSTER FORGET, each with the number of seconds until it may be added again.
    pub forgotten: Vec<(NodeId, u64)>,
}

impl Extensions {
    /// Returns extensions with only a host name.
    pub fn with_hostname(hostname: Option<&str>) -> Box<Extensions> {
        Box::new(Extensions { hostname: hostname.map(str::to_owned), ..Extensions::default() })
    }

    /// Removes the extensions that `dialect` does not support.
    pub fn restrict(&mut self, dialect: Dialect) {
        if dialect != Dialect::Coreslot {
            self.layout = Layout::default();
        }
        match dialect {
            Dialect::Redis62 => *self = Extensions::default(),
            Dialect::Redis70 => *self = Extensions { hostname: self.hostname.take(), ..Extensions::default() },
            Dialect::Redis72 => {
                self.attributes = Attributes { name: self.attributes.name.take(), ..Attributes::default() }
            }
            Dialect::Valkey => self.attributes.machine = None,
            Dialect::Coreslot => {}
        }
    }

    /// Decodes one extension, skipping unknown types. Returns `None` if it is malformed.
    pub(super) fn decode(&mut self, kind: u16, content: &[u8], has_valkey_types: bool) -> Option<()> {
        let bytes = content.split(|byte| *byte == 0).next()?;
        let text = || std::str::from_utf8(bytes).ok();
        let id = || NodeId::parse(content.get(..NodeId::LENGTH)?);
        match kind {
            HOSTNAME => {
                let name = text()
                    .filter(|name| content.ends_with(&[0]) && is_hostname(name) && name.len() <= MAX_HOSTNAME_LENGTH)?;
                self.hostname = (!name.is_empty()).then(|| name.to_owned());
            }
            NODE_NAME => self.attributes.name = Label::new(bytes),
            FORGOTTEN_NODE => {
                self.forgotten.push((id()?, u64::from_be_bytes(*content.get(NodeId::LENGTH..)?.first_chunk()?)))
            }
            SHARD_ID => self.shard = Some(id()?),
            _ if !has_valkey_types => {}
            CLIENT_IPV4 => self.attributes.ipv4 = text().and_then(|ip| ip.parse().ok()),
            CLIENT_IPV6 => self.attributes.ipv6 = text().and_then(|ip| ip.parse().ok()),
            CLIENT_PORT => self.attributes.ports[0] = u16::from_be_bytes(*content.first_chunk()?),
            CLIENT_TLS_PORT => self.attributes.ports[1] = u16::from_be_bytes(*content.first_chunk()?),
            ZONE => self.attributes.zone = Label::new(bytes),
            MACHINE => self.attributes.machine = Some(MachineId(u64::from_be_bytes(*content.first_chunk()?))),
            LAYOUT => self.layout = Layout::decode(content)?,
            _ => {}
        }
        Some(())
    }

    /// Returns the number of extensions and their encoding.
    pub(super) fn encode(&self) -> (u16, Vec<u8>) {
        let (mut count, mut out) = (0, Vec::new());
        let mut put = |kind: u16, content: &[u8], suffix: &[u8]| {
            let length = (EXTENSION + content.len() + suffix.len()).next_multiple_of(8);
            let end = out.len() + length;
            for part in [&(length as u32).to_be_bytes()[..], &kind.to_be_bytes(), &[0; 2], content, suffix] {
                out.extend_from_slice(part);
            }
            out.resize(end, 0);
            count += 1;
        };
        let Attributes { name, zone, machine, ipv4, ipv6, ports } = &self.attributes;
        let (ipv4, ipv6) = (ipv4.map(|ip| ip.to_string()), ipv6.map(|ip| ip.to_string()));
        for (kind, text) in [
            (HOSTNAME, self.hostname.as_deref()),
            (NODE_NAME, name.as_ref().map(Label::as_str)),
            (CLIENT_IPV4, ipv4.as_deref()),
            (CLIENT_IPV6, ipv6.as_deref()),
            (ZONE, zone.as_ref().map(Label::as_str)),
        ] {
            text.into_iter().for_each(|text| put(kind, text.as_bytes(), &[0]));
        }
        for (kind, port) in [CLIENT_PORT, CLIENT_TLS_PORT].into_iter().zip(ports).filter(|(_, port)| **port != 0) {
            put(kind, &port.to_be_bytes(), &[]);
        }
        machine.iter().for_each(|machine| put(MACHINE, &machine.0.to_be_bytes(), &[]));
        self.layout.encode().iter().for_each(|layout| put(LAYOUT, layout, &[]));
        self.forgotten.iter().for_each(|(id, seconds)| put(FORGOTTEN_NODE, id.as_bytes(), &seconds.to_be_bytes()));
        self.shard.iter().for_each(|shard| put(SHARD_ID, shard.as_bytes(), &[]));
        (count, out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_extensions_are_malformed() {
        for (kind, length) in
            [(FORGOTTEN_NODE, 40), (FORGOTTEN_NODE, 8), (SHARD_ID, 32), (CLIENT_PORT, 0), (MACHINE, 0)]
        {
            assert_eq!(Extensions::default().decode(kind, &[b'a'; 40][..length], true), None);
        }
    }

    #[test]
    fn type_4_is_an_address_only_from_valkey() {
        for is_valkey in [false, true] {
            let mut extensions = Extensions::default();
            extensions.decode(CLIENT_IPV4, b"1.2.3.4\0", is_valkey).unwrap();
            assert_eq!(extensions.attributes.ipv4.is_some(), is_valkey);
        }
    }
}
