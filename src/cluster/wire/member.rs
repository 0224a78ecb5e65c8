//! What a member of a group says about itself in every packet.
//!
//! A group's primary has all slots, so the header has no use for a bitmap. It holds this text there instead, and the list of voters
//! thus arrives with each claim, request and answer. Only members of groups see these packets.
//!
//! ```text
//! HAS-SLOTS STATUS DISCOVERY-PORT [ROSTER IP,PORT,BUS-PORT,IS-WITNESS...]
//! ```
//!
//! The status is 1 for a witness, 2 for a primary that is cut off, and otherwise 0.

use super::Header;
use crate::options::is_ip_text;
use crate::roster::Roster;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub is_witness: bool,
    /// Whether it is the primary, and reaches some voters but no majority.
    pub is_cut_off: bool,
    pub discovery_port: u16,
    /// `None` until the node knows a group.
    pub roster: Option<Roster>,
    /// One for each voter. Gossip would not tell a new member about a voter that is down.
    pub contacts: Vec<Contact>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contact {
    /// Empty if the sender does not know it.
    pub ip: String,
    pub port: u16,
    pub bus_port: u16,
    pub is_witness: bool,
}

impl Contact {
    fn parse(text: &str) -> Option<Contact> {
        let [ip, port, bus_port, is_witness] = Vec::from_iter(text.split(','))[..] else { return None };
        let (port, bus_port) = (port.parse().ok()?, bus_port.parse().ok()?);
        is_ip_text(ip).then(|| Contact { ip: ip.into(), port, bus_port, is_witness: is_witness == "1" })
    }
}

impl Member {
    pub fn put(&self, header: &mut Header) {
        let has_slots = u8::from(header.slots.iter().any(|bits| *bits != 0));
        let roster = self.roster.as_ref().map(|roster| format!(" {roster}")).unwrap_or_default();
        let status = if self.is_cut_off { 2 } else { u8::from(self.is_witness) };
        let mut text = format!("{has_slots} {status} {}{roster}", self.discovery_port);
        for Contact { ip, port, bus_port, is_witness } in &self.contacts {
            text += &format!(" {ip},{port},{bus_port},{}", u8::from(*is_witness));
        }
        header.slots.fill(0);
        header.slots[..text.len()].copy_from_slice(text.as_bytes());
    }

    /// Reads the text, and restores the bitmap.
    pub fn take(header: &mut Header) -> Option<Member> {
        let text = str::from_utf8(header.slots.split(|byte| *byte == 0).next()?).ok()?;
        let [has_slots, status, port, rest @ ..] = &Vec::from_iter(text.split(' '))[..] else { return None };
        let roster = match rest.first() {
            Some(text) => Some(Roster::parse(text)?),
            None => None,
        };
        let contacts = rest.iter().skip(1).map(|text| Contact::parse(text)).collect::<Option<_>>()?;
        let member = Member {
            is_witness: *status == "1",
            is_cut_off: *status == "2",
            discovery_port: port.parse().ok()?,
            roster,
            contacts,
        };
        let bits = if *has_slots == "1" { u8::MAX } else { 0 };
        header.slots.fill(bits);
        Some(member)
    }
}
