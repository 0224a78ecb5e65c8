//! Encodes and decodes bus packets in Redis 7.0's layout, without I/O. All integers are big-endian. In the layout below, a number
//! before a field is its offset, and a number after it is its size in bytes.
//!
//! ```text
//! 0 "RCmb" | totlen 4 | version 2, port 2 | type 2, count 2 | current epoch 8, config epoch 8, offset 8
//! 40 sender | 80 slots 2048 | 2128 replica of 40 | 2168 ip 46 | 2214 extensions 2 | 4 reserved
//! 2220 extras: secondary port 2, "cs", zone 4, core port 2, TLS core port 2, cores 1, terms 1, lease 4, stamp 8
//!      (all zero from Redis and Valkey)
//! 2246 secondary port 2, bus port 2, flags 2, state 1, message flags 3 | 2256 body
//! ```
//!
//! [`need`] finds the end of a packet in a stream, [`decode`] reads one, [`encode`] writes one. Here, a *frame* is the bytes of
//! one packet. An invalid signature or packet length closes the link ([`NotBus`]); a frame with invalid content is skipped
//! ([`Malformed`]).
//!
//! Invariant: decoding validates every length, count, ID and address.

use super::extensions::{EXTENSION, Extensions};
use super::{
    Body, Contact, Extras, GossipEntry, GossipKind, Header, Ip, MessageFlags, OpenSlot, OpenSlots, Packet, SlotBits,
    Terms, has_valkey_types,
};
use crate::options::is_ip_text;
use crate::stats::MessageKind;
use coreslot_base::limits;
use coreslot_contract::publications::Publications;
use coreslot_contract::topology::{Direction, NodeFlags, NodeId};
use coreslot_slot::Slot;
use coreslot_slot::owner::CorePorts;

/// The size of the header in bytes.
const HEADER: usize = 2256;

/// The protocol's version.
const VERSION: u16 = 1;

/// The size of a zero-padded address field. Source: Redis 7.0 `NET_IP_STR_LEN`.
const IP: usize = 46;

/// The module ID and packet types of coreslot's protocol extensions.
const MODULE: &[u8; 8] = b"coreslot";
const OPEN_SLOTS: u8 = 0;
const TAKE_OVER: u8 = 1;
const OPEN_SLOTS_KNOWN: u8 = 2;
/// The payload is the target ID and slot bitmap of an atomic slot migration, followed by the *open* slots: those that are
/// migrating or importing key by key.
const OFFER_AND_OPEN_SLOTS: u8 = 3;
/// The payload is a node ID, followed in the reply by one byte of [`Contact`].
const CONTACT_REQUEST: u8 = 4;
const CONTACT_REPLY: u8 = 5;
const PUBLISH_BATCH: u8 = 6;
const STEP_DOWN: u8 = 7;
/// See `poll.rs`.
const POLL: u8 = 8;
const NOTE: u8 = 9;

/// The magic bytes that mark the *extras*: coreslot's own fields, in header bytes that Redis leaves zero.
const EXTRAS: &[u8; 2] = b"cs";

/// The encoded size of an open slot: slot number (2 bytes), direction (1), reserved (1) and the peer's ID.
const OPEN_SLOT: usize = 4 + NodeId::LENGTH;

/// The node flags that the decoder keeps. Other flags, which newer peers may set, are ignored.
const KNOWN_FLAGS: u16 = 0x3ff | NodeFlags::LIGHT_HEADERS.0 | NodeFlags::PRIMARY_FAILED.0;

/// The bits of the first byte of the message flags (`mflags[0]` in Redis).
const PAUSED: u8 = 1;
const FORCE_ACK: u8 = 2;
const EXTENSIONS: u8 = 4;

/// A framing error, which closes the link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotBus {
    /// The packet does not begin with `RCmb`.
    #[error("invalid cluster bus signature")]
    Signature,
    /// The length is out of range.
    #[error("a packet of {0} bytes")]
    Length(u32),
}

/// The reason for dropping an invalid packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// Unsupported protocol version.
    #[error("protocol version {0}")]
    Version(u16),
    /// Unknown packet type or module.
    #[error("packet of type {0}")]
    Kind(u16),
    /// The length does not match the content.
    #[error("inconsistent length")]
    Length,
    /// Invalid node ID.
    #[error("invalid node ID")]
    Name,
    /// Invalid address.
    #[error("invalid address")]
    Address,
    /// The sender has no bus port.
    #[error("a sender without a bus port")]
    Port,
    /// Invalid extension.
    #[error("a malformed extension")]
    Extension,
    /// Invalid open slot.
    #[error("invalid open slot")]
    OpenSlot,
}

/// Returns the length of the first packet in `input`. If the length field is incomplete, returns the input size needed to read
/// it.
pub fn need(input: &[u8]) -> Result<usize, NotBus> {
    let Some((signature, rest)) = input.split_first_chunk::<4>() else { return Ok(8) };
    if signature != b"RCmb" {
        return Err(NotBus::Signature);
    }
    let Some(length) = rest.first_chunk() else { return Ok(8) };
    let length = u32::from_be_bytes(*length);
    let plausible = HEADER..=limits::MAX_BUS_PACKET;
    if plausible.contains(&(length as usize)) { Ok(length as usize) } else { Err(NotBus::Length(length)) }
}

/// Returns the message kind of `frame`, for statistics.
pub fn kind(frame: &[u8]) -> Option<MessageKind> {
    let number = u16::from_be_bytes(*frame.get(12..)?.first_chunk()?);
    MessageKind::ALL.get(usize::from(number)).copied()
}

/// Decodes exactly one frame, as delimited by [`need`].
pub fn decode(frame: &[u8]) -> Result<Packet, Malformed> {
    let mut reader = Reader(frame);
    let _signature: [u8; 4] = reader.array()?;
    if reader.u32()? as usize != frame.len() {
        return Err(Malformed::Length);
    }
    let version = reader.u16()?;
    if version != VERSION {
        return Err(Malformed::Version(version));
    }
    let port = reader.u16()?;
    let (kind, count) = (reader.u16()?, reader.u16()?);
    let (current_epoch, config_epoch, offset) = (reader.u64()?, reader.u64()?, reader.u64()?);
    let sender = reader.name()?;
    let slots = reader.slots()?;
    let replicaof = reader.optional_name()?;
    let ip = reader.ip()?.to_string();
    let extensions = reader.u16()?;
    let _reserved: [u8; 4] = reader.array()?;
    let mut extras = reader.extras()?;
    let (secondary_port, bus_port) = (reader.u16()?, reader.u16()?);
    let flags = reader.flags()?;
    let [state, message_flags, _, own_flags] = reader.array()?;
    let message_flags = MessageFlags {
        paused: message_flags & PAUSED != 0,
        force_ack: message_flags & FORCE_ACK != 0,
        extensions: message_flags & EXTENSIONS != 0,
        batches: own_flags & 1 != 0,
    };
    if let Some(Extras { terms, .. }) = &mut extras {
        (terms.has_stream, terms.spreads_replicas) = (own_flags & 2 != 0, own_flags & 4 != 0);
        terms.reads_layouts = own_flags & 8 != 0;
    }
    if bus_port == 0 {
        return Err(Malformed::Port);
    }
    let extensions = if message_flags.extensions { extensions } else { 0 };
    let body = reader.body(kind, count, extensions, has_valkey_types(flags, extras))?;
    let header = Header {
        sender,
        flags,
        port,
        secondary_port,
        bus_port,
        ip,
        current_epoch,
        config_epoch,
        offset,
        slots,
        replicaof,
        down: state != 0,
        message_flags,
        extras,
    };
    Ok(Packet { header, body })
}

/// A bounds-checked cursor over a packet.
struct Reader<'p>(&'p [u8]);

impl<'p> Reader<'p> {
    fn take(&mut self, length: usize) -> Result<&'p [u8], Malformed> {
        let (taken, rest) = self.0.split_at_checked(length).ok_or(Malformed::Length)?;
        self.0 = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (taken, rest) = self.0.split_first_chunk().ok_or(Malformed::Length)?;
        self.0 = rest;
        Ok(*taken)
    }

    fn u16(&mut self) -> Result<u16, Malformed> {
        self.array().map(u16::from_be_bytes)
    }

    fn u32(&mut self) -> Result<u32, Malformed> {
        self.array().map(u32::from_be_bytes)
    }

    fn u64(&mut self) -> Result<u64, Malformed> {
        self.array().map(u64::from_be_bytes)
    }

    fn name(&mut self) -> Result<NodeId, Malformed> {
        NodeId::parse(self.take(NodeId::LENGTH)?).ok_or(Malformed::Name)
    }

    fn optional_name(&mut self) -> Result<Option<NodeId>, Malformed> {
        let id = self.take(NodeId::LENGTH)?;
        if id == [0; NodeId::LENGTH] { Ok(None) } else { NodeId::parse(id).map(Some).ok_or(Malformed::Name) }
    }

    fn slots(&mut self) -> Result<Box<SlotBits>, Malformed> {
        self.array().map(Box::new)
    }

    fn flags(&mut self) -> Result<NodeFlags, Malformed> {
        self.u16().map(|flags| NodeFlags(flags & KNOWN_FLAGS))
    }

    fn extras(&mut self) -> Result<Option<Extras>, Malformed> {
        let (secondary_port, mark, zone) = (self.u16()?, self.array::<2>()?, self.u32()?);
        let (bases, [cores]) = ([self.u16()?, self.u16()?], self.array()?);
        let ([bits], lease_ms, stamp) = (self.array()?, self.u32()?, self.u64()?);
        let mut terms = Terms { lease_ms, ..Terms::default() };
        term_bits(&mut terms).into_iter().zip(0..).for_each(|(is_set, bit)| *is_set = bits >> bit & 1 != 0);
        let core_ports = CorePorts { bases, cores };
        Ok((&mark == EXTRAS).then_some(Extras { secondary_port, core_ports, zone, terms, stamp }))
    }

    /// Reads an IP address, or a hostname announced in its place.
    fn ip(&mut self) -> Result<Ip, Malformed> {
        let text = text(self.take(IP)?).filter(|ip| is_ip_text(ip)).ok_or(Malformed::Address)?;
        Ip::from(text).map_err(|_| Malformed::Address)
    }

    fn body(&mut self, kind: u16, count: u16, extensions: u16, is_valkey: bool) -> Result<Body, Malformed> {
        let known = MessageKind::ALL.get(usize::from(kind)).ok_or(Malformed::Kind(kind))?;
        let body = match known {
            MessageKind::Ping => self.gossip(GossipKind::Ping, count, extensions, is_valkey)?,
            MessageKind::Pong => self.gossip(GossipKind::Pong, count, extensions, is_valkey)?,
            MessageKind::Meet => self.gossip(GossipKind::Meet, count, extensions, is_valkey)?,
            MessageKind::Fail => Body::Fail(self.name()?),
            MessageKind::Publish => self.publish(false)?,
            MessageKind::PublishShard => self.publish(true)?,
            MessageKind::FailoverAuthRequest => Body::AuthRequest,
            MessageKind::FailoverAuthAck => Body::AuthAck,
            MessageKind::Update => Body::Update { config_epoch: self.u64()?, node: self.name()?, slots: self.slots()? },
            MessageKind::ManualFailoverStart => Body::ManualFailoverStart,
            MessageKind::Module => self.module()?,
        };
        if self.0.is_empty() { Ok(body) } else { Err(Malformed::Length) }
    }

    fn gossip(&mut self, kind: GossipKind, count: u16, extensions: u16, is_valkey: bool) -> Result<Body, Malformed> {
        let entries = (0..count).map(|_| self.gossip_entry()).collect::<Result<_, _>>()?;
        let mut decoded = Box::<Extensions>::default();
        for _ in 0..extensions {
            let (kind, content) = self.extension()?;
            decoded.decode(kind, content, is_valkey).ok_or(Malformed::Extension)?;
        }
        Ok(Body::Gossip { kind, entries, extensions: decoded })
    }

    fn gossip_entry(&mut self) -> Result<GossipEntry, Malformed> {
        let entry = GossipEntry {
            id: self.name()?,
            ping_sent: self.u32()?,
            pong_received: self.u32()?,
            ip: self.ip()?,
            port: self.u16()?,
            bus_port: self.u16()?,
            flags: self.flags()?,
            secondary_port: self.u16()?,
        };
        let _unused = self.u16()?;
        Ok(entry)
    }

    fn extension(&mut self) -> Result<(u16, &'p [u8]), Malformed> {
        let length = self.u32()? as usize;
        let (kind, _unused) = (self.u16()?, self.u16()?);
        if length < EXTENSION || !length.is_multiple_of(8) {
            return Err(Malformed::Extension);
        }
        Ok((kind, self.take(length - EXTENSION)?))
    }

    fn module(&mut self) -> Result<Body, Malformed> {
        let (module, length, [kind]) = (self.array::<8>()?, self.u32()? as usize, self.array()?);
        if &module != MODULE || kind > NOTE {
            return Err(Malformed::Kind(MessageKind::Module as u16));
        }
        if length != self.0.len() {
            return Err(Malformed::Length);
        }
        let offer = match kind {
            POLL => return Body::from_poll_text(self.take(length)?).ok_or(Malformed::Length),
            NOTE => return Ok(Body::of_note(self.take(length)?)),
            STEP_DOWN => return Ok(Body::StepDown),
            TAKE_OVER => return Ok(Body::TakeOver),
            OPEN_SLOTS_KNOWN => return Ok(Body::OpenSlotsKnown),
            CONTACT_REQUEST => return Ok(Body::ContactRequest(self.name()?)),
            CONTACT_REPLY => return Ok(Body::ContactReply(self.name()?, self.contact()?)),
            PUBLISH_BATCH => {
                return Publications::parse(self.take(length)?).map(Body::PublishBatch).ok_or(Malformed::Length);
            }
            OPEN_SLOTS => None,
            _ => Some((self.name()?, self.slots()?)),
        };
        let per_key = (0..self.0.len() / OPEN_SLOT).map(|_| self.open_slot()).collect::<Result<_, _>>()?;
        Ok(Body::OpenSlots(OpenSlots { per_key, offer }))
    }

    fn contact(&mut self) -> Result<Contact, Malformed> {
        let [code] = self.array()?;
        let known = [Contact::Connected, Contact::Closed, Contact::Lost].into_iter().find(|known| *known as u8 == code);
        known.ok_or(Malformed::Kind(MessageKind::Module as u16))
    }

    fn open_slot(&mut self) -> Result<OpenSlot, Malformed> {
        let slot = Slot::new(self.u16()?).ok_or(Malformed::OpenSlot)?;
        let direction = match self.array()? {
            [0, _reserved] => Direction::Migrating,
            [1, _reserved] => Direction::Importing,
            _ => return Err(Malformed::OpenSlot),
        };
        Ok(OpenSlot { slot, direction, other: self.name()? })
    }

    fn publish(&mut self, sharded: bool) -> Result<Body, Malformed> {
        let (channel, message) = (self.u32()? as usize, self.u32()? as usize);
        let (channel, message) = (self.take(channel)?.to_vec(), self.take(message)?.to_vec());
        Ok(Body::Publish { sharded, channel, message })
    }
}

/// Returns the bytes before the first NUL, if they are valid UTF-8.
fn text(bytes: &[u8]) -> Option<&str> {
    std::str::from_utf8(bytes.split(|byte| *byte == 0).next()?).ok()
}

/// Appends `packet` to `out`.
pub fn encode(packet: &Packet, out: &mut Vec<u8>) {
    let (header, body) = (&packet.header, &packet.body);
    let start = out.len();
    let (count, (extensions, trailer)) = match body {
        Body::Gossip { entries, extensions, .. } => (entries.len(), extensions.encode()),
        _ => (0, (0, Vec::new())),
    };
    let count = u16::try_from(count).expect("the node table bounds the entry count");
    out.extend_from_slice(b"RCmb");
    out.extend_from_slice(&[0; 4]); // The length is patched in below.
    put_u16s(out, [VERSION, header.port, body.kind() as u16, count]);
    for number in [header.current_epoch, header.config_epoch, header.offset] {
        out.extend_from_slice(&number.to_be_bytes());
    }
    out.extend_from_slice(header.sender.as_bytes());
    out.extend_from_slice(&header.slots[..]);
    put_padded(out, header.replicaof.as_ref().map_or(&[], NodeId::as_bytes), NodeId::LENGTH);
    put_padded(out, header.ip.as_bytes(), IP);
    out.extend_from_slice(&extensions.to_be_bytes());
    out.extend_from_slice(&[0; 4]);
    put_extras(out, header.extras);
    put_u16s(out, [header.secondary_port, header.bus_port, header.flags.0]);
    let MessageFlags { paused, force_ack, extensions: understood, batches } = header.message_flags;
    let bits = [(PAUSED, paused), (FORCE_ACK, force_ack), (EXTENSIONS, understood || extensions > 0)];
    let message_flags = bits.into_iter().filter(|(_, set)| *set).map(|(bit, _)| bit).sum();
    let Terms { has_stream, spreads_replicas, reads_layouts, .. } = header.extras.unwrap_or_default().terms;
    let own_flags =
        u8::from(batches) | u8::from(has_stream) << 1 | u8::from(spreads_replicas) << 2 | u8::from(reads_layouts) << 3;
    out.extend_from_slice(&[header.down.into(), message_flags, 0, own_flags]);
    debug_assert_eq!(out.len() - start, HEADER);
    put_body(out, body);
    out.extend_from_slice(&trailer);
    let length = length_of(&[&out[start..]]);
    out[start + 4..start + 8].copy_from_slice(&length);
}

/// Returns the flags of `terms` in wire order, lowest bit first.
fn term_bits(terms: &mut Terms) -> [&mut bool; 8] {
    let Terms { is_strict, lapses, is_eligible, is_fenced, is_freshest, is_candidate, has_arrivals, confirms, .. } =
        terms;
    [is_strict, lapses, is_eligible, is_fenced, is_freshest, is_candidate, has_arrivals, confirms]
}

fn put_extras(out: &mut Vec<u8>, extras: Option<Extras>) {
    let Extras { secondary_port, core_ports, zone, mut terms, stamp } = extras.unwrap_or_default();
    put_u16s(out, [secondary_port]);
    out.extend_from_slice(if extras.is_some() { EXTRAS } else { &[0; 2] });
    out.extend_from_slice(&zone.to_be_bytes());
    put_u16s(out, core_ports.bases);
    out.push(core_ports.cores);
    out.push(term_bits(&mut terms).into_iter().zip(0..).map(|(is_set, bit)| u8::from(*is_set) << bit).sum());
    out.extend_from_slice(&terms.lease_ms.to_be_bytes());
    out.extend_from_slice(&stamp.to_be_bytes());
}

fn put_body(out: &mut Vec<u8>, body: &Body) {
    match body {
        Body::Gossip { entries, .. } => entries.iter().for_each(|entry| put_gossip_entry(out, entry)),
        Body::Fail(node) => out.extend_from_slice(node.as_bytes()),
        Body::Publish { channel, message, .. } => {
            put(out, &[&length_of(&[channel]), &length_of(&[message]), channel, message])
        }
        Body::Update { config_epoch, node, slots } => {
            put(out, &[&config_epoch.to_be_bytes(), node.as_bytes(), &slots[..]])
        }
        _ if let Some(text) = body.poll_text() => put_module(out, POLL, &[text]),
        _ if let Some(note) = body.note() => put_module(out, NOTE, &[note]),
        Body::OpenSlots(open) => put_open_slots(out, open),
        Body::OpenSlotsKnown => put_module(out, OPEN_SLOTS_KNOWN, &[]),
        Body::StepDown => put_module(out, STEP_DOWN, &[]),
        Body::TakeOver => put_module(out, TAKE_OVER, &[]),
        Body::PublishBatch(batch) => put_module(out, PUBLISH_BATCH, &[batch.as_bytes()]),
        Body::ContactRequest(node) => put_module(out, CONTACT_REQUEST, &[node.as_bytes()]),
        Body::ContactReply(node, contact) => put_module(out, CONTACT_REPLY, &[node.as_bytes(), &[*contact as u8]]),
        Body::AuthRequest | Body::AuthAck | Body::ManualFailoverStart => {}
    }
}

fn put_gossip_entry(out: &mut Vec<u8>, entry: &GossipEntry) {
    out.extend_from_slice(entry.id.as_bytes());
    out.extend_from_slice(&entry.ping_sent.to_be_bytes());
    out.extend_from_slice(&entry.pong_received.to_be_bytes());
    put_padded(out, entry.ip.as_bytes(), IP);
    put_u16s(out, [entry.port, entry.bus_port, entry.flags.0, entry.secondary_port, 0]);
}

fn put_module(out: &mut Vec<u8>, kind: u8, payload: &[&[u8]]) {
    put(out, &[MODULE, &length_of(payload), &[kind]]);
    put(out, payload);
}

fn put(out: &mut Vec<u8>, parts: &[&[u8]]) {
    parts.iter().for_each(|part| out.extend_from_slice(part));
}

/// Encodes the total length of `parts`.
fn length_of(parts: &[&[u8]]) -> [u8; 4] {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    u32::try_from(length).expect("commands are shorter than 4 GiB").to_be_bytes()
}

fn put_open_slots(out: &mut Vec<u8>, OpenSlots { per_key, offer }: &OpenSlots) {
    let mut open = Vec::with_capacity(per_key.len() * OPEN_SLOT);
    for OpenSlot { slot, direction, other } in per_key {
        let direction = u8::from(*direction == Direction::Importing);
        put(&mut open, &[&slot.number().to_be_bytes(), &[direction, 0], other.as_bytes()]);
    }
    match offer {
        Some((target, slots)) => put_module(out, OFFER_AND_OPEN_SLOTS, &[target.as_bytes(), &slots[..], &open]),
        None => put_module(out, OPEN_SLOTS, &[&open]),
    }
}

fn put_u16s<const N: usize>(out: &mut Vec<u8>, numbers: [u16; N]) {
    numbers.into_iter().for_each(|number| out.extend_from_slice(&number.to_be_bytes()));
}

/// Writes `bytes`, truncated or zero-padded to `length`.
fn put_padded(out: &mut Vec<u8>, bytes: &[u8], length: usize) {
    let end = out.len() + length;
    out.extend_from_slice(&bytes[..bytes.len().min(length)]);
    out.resize(end, 0);
}

#[cfg(test)]
mod tests;
