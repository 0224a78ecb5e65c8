//! Fuzzes the cluster state machine. No packet sequence, on any link, from known or unknown nodes, may cause a panic or an
//! inconsistent state. The input encodes a series of steps: mutated valid packets, link events and clock ticks.
//! Run with `RUSTC_BOOTSTRAP=1 cargo fuzz run bus`.
#![no_main]

use coreslot::cluster::load::LoadError;
use coreslot::cluster::now::Now;
use coreslot::cluster::options::Options;
use coreslot::cluster::wire::codec::{decode, encode};
use coreslot::cluster::wire::{Body, OpenSlot, OpenSlots, Packet};
use coreslot::cluster::{Action, Cluster, LinkEnd, LinkId};
use coreslot::contract::topology::{Direction, NodeId};
use coreslot::slot::Slot;
use libfuzzer_sys::fuzz_target;
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::SeedableRng;
use std::sync::LazyLock;

const NODES: usize = 4;

/// Returns the nodes.conf of node `me`. The cluster has three primaries, the first of which has a replica. Only a few slots are
/// assigned, so that the file loads quickly.
fn nodes_conf(me: usize) -> String {
    let id = |node: usize| char::from(b'a' + node as u8).to_string().repeat(40);
    let line = |node: usize| {
        let myself = if node == me { "myself," } else { "" };
        let (role, primary, slots) = match node {
            3 => ("slave", id(0), String::new()),
            _ => ("master", "-".into(), format!(" {}-{}", node * 8, node * 8 + 7)),
        };
        let epoch = node % 3 + 1;
        format!("{} 10.0.0.{node}:7000@17000 {myself}{role} {primary} 0 1 {epoch} connected{slots}\n", id(node))
    };
    (0..NODES).map(line).collect::<String>() + "vars currentEpoch 3 lastVoteEpoch 0\n"
}

fn load(text: &str, now: Now) -> Result<Cluster, LoadError> {
    let options = Options { port: 7000, require_full_coverage: false, ..Options::default() };
    Cluster::load(options, Xoshiro256PlusPlus::seed_from_u64(1), text, now)
}

fn node(me: usize, now: Now) -> Cluster {
    let random = Xoshiro256PlusPlus::seed_from_u64(me as u64);
    Cluster::load(Options { port: 7000, ..Options::default() }, random, &nodes_conf(me), now).expect("a valid file")
}

const START: Now = Now { unix_ms: 1_700_000_000_000, mono_ms: 1_000_000 };

/// Valid encoded packets to mutate. For each node, these are the packets that it sends at startup, plus packets of other
/// message types that reuse the header of its first packet.
static TEMPLATES: LazyLock<Vec<Vec<u8>>> =
    LazyLock::new(|| (0..NODES).flat_map(|me| packets_of(me).into_iter().map(|packet| encoded(&packet))).collect());

fn packets_of(me: usize) -> Vec<Packet> {
    let mut cluster = node(me, START);
    let mut actions = cluster.tick(START);
    actions.extend((0..NODES as u64).flat_map(|link| cluster.opened(LinkId(link), "10.0.0.9", START)));
    let sent = actions.into_iter().filter_map(|action| match action {
        Action::Send(_, packet) => Some(Packet::clone(&packet)),
        _ => None,
    });
    let mut packets: Vec<Packet> = sent.collect();
    let header = packets[0].header.clone();
    let [first, second] = [b'a', b'b'].map(|letter| NodeId::parse(&[letter; 40]).expect("a name"));
    let slot = Slot::new(1).expect("a slot");
    let bodies = [
        Body::Fail(first),
        Body::Fail(second),
        Body::AuthRequest,
        Body::AuthAck,
        Body::ManualFailoverStart,
        Body::Update { config_epoch: 9, node: second, slots: header.slots.clone() },
        Body::OpenSlots(OpenSlots {
            per_key: vec![OpenSlot { slot, direction: Direction::Migrating, other: second }],
            offer: Some((first, header.slots.clone())),
        }),
        Body::OpenSlotsKnown,
        Body::Publish { sharded: false, channel: b"a".into(), message: b"b".into() },
    ];
    packets.extend(bodies.map(|body| Packet { header: header.clone(), body }));
    packets
}

fn encoded(packet: &Packet) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(packet, &mut bytes);
    bytes
}

fuzz_target!(|input: &[u8]| {
    let (mut now, mut saved) = (START, None);
    let Some((first, mut rest)) = input.split_first() else {
        return;
    };
    let me = usize::from(*first) % NODES;
    let mut cluster = node(me, now);
    let mut dialed: Vec<LinkId> = Vec::new();
    while let Some((step, more)) = rest.split_first_chunk::<8>() {
        rest = more;
        let [operation, link_selector, kind, mutation @ ..] = *step;
        let link = match dialed.get(usize::from(link_selector % 8)) {
            Some(link) if link_selector >= 128 => *link,
            _ => LinkId(LinkId::INBOUND + u64::from(link_selector % 8)),
        };
        let actions = match operation % 8 {
            0 => {
                now.mono_ms += u64::from(kind) * 100;
                now.unix_ms += u64::from(kind) * 100;
                cluster.tick(now)
            }
            1 => cluster.opened(link, "10.0.0.7", now),
            2 => cluster.closed(link, if kind & 1 == 0 { LinkEnd::Refused } else { LinkEnd::Lost }, now),
            _ => {
                let mut bytes = TEMPLATES[usize::from(kind) % TEMPLATES.len()].clone();
                // Mutate one byte anywhere in the packet, and one byte in the header's epochs or replication offset.
                let [high, low, value, header_offset, header_value] = mutation;
                let at = usize::from(u16::from_be_bytes([high, low])) % bytes.len();
                bytes[at] ^= value;
                bytes[16 + usize::from(header_offset % 24)] ^= header_value;
                let Ok(packet) = decode(&bytes) else { continue };
                assert_eq!(decode(&encoded(&packet)).as_ref(), Ok(&packet));
                cluster.received(link, packet, "10.0.0.7", now)
            }
        };
        for action in &actions {
            match action {
                Action::Connect { link, .. } => dialed.push(*link),
                Action::SaveConfig => saved = Some(cluster.nodes_conf()),
                Action::Send(_, packet) => {
                    assert!(decode(&encoded(packet)).is_ok(), "peers would reject {packet:?}");
                }
                _ => {}
            }
        }
    }
    if let Some(text) = saved {
        let loaded = load(&text, now);
        assert!(loaded.is_ok(), "the saved nodes.conf cannot be loaded: {text}");
    }
});
