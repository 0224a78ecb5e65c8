//! What each node has said and heard on the cluster bus about who owns the slots.
//!
//! A primary *knows of its replacement* once it has read another primary's claim to its slot with a higher epoch.

use super::setup::{MAX_NODES, Tag, deployment, host_of};
use crate::kernel::disk::View;
use crate::kernel::{self, Io};
use crate::nodes::fleet::Node;
use std::sync::Mutex;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The header of a bus packet, in the layout of Redis's `clusterMsg`.
#[derive(Clone, Copy)]
pub struct Header<'a>(&'a [u8]);

impl<'a> Header<'a> {
    const SLOTS: usize = 80;
    const PRIMARY_ID: usize = 2128;
    const FLAGS: usize = 2250;
    const LENGTH: usize = 2256;
    /// In a group, the size of the tag after each packet, and of each message of the handshake.
    pub const TAG: usize = 32;

    /// Returns the headers of the packets at the start of `bytes`.
    pub fn all(mut bytes: &'a [u8]) -> impl Iterator<Item = Header<'a>> {
        std::iter::from_fn(move || {
            let header = Header(bytes.get(..Self::LENGTH).filter(|it| it.starts_with(b"RCmb"))?);
            let length = header.number(4, 4) as usize;
            bytes = bytes.get(length + if deployment().setup.is_group { Self::TAG } else { 0 }..).unwrap_or_default();
            (length >= Self::LENGTH).then_some(header)
        })
    }

    fn number(self, at: usize, size: usize) -> u64 {
        self.0[at..at + size].iter().fold(0, |sum, it| sum << 8 | u64::from(*it))
    }

    /// Returns the packet's type, unless it is PING or PONG.
    pub fn message(self) -> Option<&'static str> {
        let names = ["MEET", "FAIL", "PUBLISH", "AUTH-REQUEST", "AUTH-ACK", "UPDATE", "MFSTART"];
        Some(names.get(self.number(12, 2).checked_sub(2)? as usize).unwrap_or(&"MODULE"))
    }

    /// Returns a hash of the sender's configuration epoch, slots, role and flags.
    pub fn state(self) -> u64 {
        let seed = self.config_epoch() << 32 | self.number(Self::FLAGS, 4);
        xxh3_64_with_seed(&self.0[Self::SLOTS..Self::PRIMARY_ID + 40], seed)
    }

    fn config_epoch(self) -> u64 {
        self.number(24, 8)
    }

    fn is_replica(self) -> bool {
        self.0[Self::PRIMARY_ID] != 0
    }

    /// Returns whether the sender's shard has the tag's slot.
    fn has(self, tag: Tag) -> bool {
        if deployment().setup.is_group {
            return self.0[Self::SLOTS] == b'1';
        }
        self.0[Self::SLOTS + tag.slot() / 8] >> (tag.slot() % 8) & 1 == 1
    }
}

/// What a node has last announced.
#[derive(Clone, Copy)]
pub struct Role {
    pub is_replica: bool,
    pub epoch: u64,
    tags: [bool; Tag::ALL.len()],
    /// For each tag, the epoch of a better claim, and when the node read it.
    rivals: [Option<(u64, u64)>; Tag::ALL.len()],
}

impl Role {
    pub fn is_in_shard_of(&self, tag: Tag) -> bool {
        self.tags[tag as usize]
    }

    pub fn owns(&self, tag: Tag) -> bool {
        !self.is_replica && self.is_in_shard_of(tag)
    }

    pub fn knows_replacement_since(&self, tag: Tag) -> Option<u64> {
        self.rivals[tag as usize].map(|(_, time)| time)
    }
}

static ROLES: Mutex<[Role; MAX_NODES]> =
    Mutex::new([Role { is_replica: false, epoch: 0, tags: [false; _], rivals: [None; _] }; _]);

pub fn role(node: Node) -> Role {
    ROLES.lock().unwrap()[node]
}

/// Returns the node with the best claim to a tag's slot.
pub fn owner(tag: Tag) -> Option<Node> {
    (0..MAX_NODES).filter(|node| role(*node).owns(tag)).max_by_key(|node| role(*node).epoch)
}

/// Returns the config epoch of a node whose `nodes.conf` makes it a primary. After a takeover that leaves it the only voter, it
/// serves without sending a packet.
pub fn saved_claim(node: Node) -> Option<u64> {
    let text = kernel::with(|kernel| {
        let (_, bytes) = kernel.disk(host_of(node)).inspect("data/nodes.conf", View::Durable).unwrap_or_default();
        String::from_utf8_lossy(bytes).into_owned()
    });
    let own = text.lines().find(|line| line.contains(" myself,"))?;
    let [_, _, _, primary, _, _, epoch, ..] = Vec::from_iter(own.split(' '))[..] else { panic!("{own} is too short") };
    (primary == "-").then(|| epoch.parse().expect("a config epoch"))
}

/// Returns whether a node has saved a claim that outranks the one it has read. While its disk was full, it could announce neither a
/// takeover nor its new epoch.
pub fn has_saved_better_claim(node: Node, tag: Tag) -> bool {
    role(node).rivals[tag as usize].is_some_and(|(rival, _)| saved_claim(node) > Some(rival))
}

/// Takes a node's role from its `nodes.conf`.
pub fn read_saved_role(node: Node) {
    if let Some(epoch) = saved_claim(node).filter(|epoch| *epoch > role(node).epoch) {
        let role = &mut ROLES.lock().unwrap()[node];
        (role.is_replica, role.epoch) = (false, epoch);
    }
}

/// Records that a node has restarted, or has won slots.
pub fn forget_rivals(node: Node) {
    ROLES.lock().unwrap()[node].rivals.fill(None);
}

pub fn observe(node: Node, io: Io<'_>) {
    let role = &mut ROLES.lock().unwrap()[node];
    match io {
        Io::Send(_, bytes) => {
            let Some(header) = Header::all(bytes).last() else { return };
            role.is_replica = header.is_replica();
            role.epoch = header.config_epoch();
            role.tags = Tag::ALL.map(|tag| header.has(tag));
            for tag in Tag::ALL.into_iter().filter(|tag| !header.is_replica() && header.has(*tag)) {
                role.rivals[tag as usize].take_if(|(epoch, _)| *epoch <= header.config_epoch());
            }
        }
        Io::Received(bytes) => {
            for header in Header::all(bytes).filter(|it| it.message().is_none() && !it.is_replica()) {
                // The source of a migration does not replace its target, which defends the slot against such a claim.
                if role.owns(Tag::Neighbor) && !header.has(Tag::Neighbor) {
                    continue;
                }
                for tag in Tag::ALL {
                    if role.owns(tag) && header.has(tag) && header.config_epoch() > role.epoch {
                        role.rivals[tag as usize].get_or_insert((header.config_epoch(), kernel::now()));
                    }
                }
            }
        }
        _ => {}
    }
}
