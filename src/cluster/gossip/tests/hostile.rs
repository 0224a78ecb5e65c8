//! Invalid and stale packets.

use super::quick;
use crate::now::Now;
use crate::testing::{Machine, Network};
use crate::wire::Extensions;
use crate::wire::{Body, GossipEntry, GossipKind, Header, Ip, MessageFlags, OpenSlot, OpenSlots, Packet};
use crate::{Action, LinkEnd, LinkId};
use coreslot_contract::topology::{Direction, NodeFlags, NodeId};
use coreslot_slot::Slot;
use proptest::prelude::*;

fn header(sender: NodeId) -> Header {
    Header {
        sender,
        flags: NodeFlags::PRIMARY,
        port: 7000,
        secondary_port: 0,
        bus_port: 17000,
        ip: String::new(),
        current_epoch: 0,
        config_epoch: 0,
        offset: 0,
        slots: Box::new([0; 2048]),
        replicaof: None,
        down: false,
        extras: None,
        message_flags: MessageFlags::default(),
    }
}

fn gossip(kind: GossipKind, entries: Vec<GossipEntry>) -> Body {
    Body::Gossip { kind, entries, extensions: Box::default() }
}

fn entry(id: NodeId, ip: &str, flags: NodeFlags) -> GossipEntry {
    let (port, bus_port, secondary_port) = (7000, 17000, 0);
    GossipEntry { id, ping_sent: 0, pong_received: 0, ip: Ip::from(ip).unwrap(), port, bus_port, flags, secondary_port }
}

fn unknown_id() -> NodeId {
    NodeId::parse(&[b'z'; 40]).unwrap()
}

fn open_slots() -> Body {
    let open = OpenSlot { slot: Slot::new(1).unwrap(), direction: Direction::Importing, other: unknown_id() };
    Body::OpenSlots(OpenSlots { per_key: vec![open], offer: Some((unknown_id(), Box::new([1; 2048]))) })
}

fn conf(network: &Network) -> String {
    network.members[0].cluster.nodes_conf()
}

#[test]
fn unknown_sender_changes_nothing() {
    let mut network = Network::cluster(3, 0, quick());
    let (before, victim) = (conf(&network), network.id(1));
    let reported =
        vec![entry(unknown_id(), "10.9.9.9", NodeFlags::PRIMARY), entry(victim, "10.9.9.9", NodeFlags::FAIL)];
    let claim = Header { config_epoch: 99, current_epoch: 99, slots: Box::new([255; 2048]), ..header(unknown_id()) };
    let bodies = [
        gossip(GossipKind::Ping, reported.clone()),
        gossip(GossipKind::Pong, reported),
        Body::Fail(victim),
        Body::Update { config_epoch: 99, node: victim, slots: Box::new([255; 2048]) },
        Body::AuthRequest,
        Body::AuthAck,
        Body::ManualFailoverStart,
        open_slots(),
        Body::Publish { sharded: false, channel: b"c".to_vec(), message: b"m".to_vec() },
    ];
    for body in bodies {
        network.inject(0, Packet { header: claim.clone(), body }, "10.9.9.9");
    }
    assert_eq!(conf(&network), before);
    assert!(network.members[0].data.is_empty());
    assert!(network.reply_to(0, "CLUSTER INFO").contains("cluster_stats_messages_ignored:9|"));
}

#[test]
fn meet_only_starts_handshake() {
    let mut network = Network::cluster(2, 0, quick());
    let before = conf(&network);
    let reported = vec![entry(NodeId::parse(&[b'y'; 40]).unwrap(), "10.9.9.8", NodeFlags::PRIMARY)];
    let header = Header { config_epoch: 99, slots: Box::new([255; 2048]), ..header(unknown_id()) };
    network.inject(0, Packet { header, body: gossip(GossipKind::Meet, reported) }, "10.9.9.9");
    assert_eq!(conf(&network), before);
    assert!(network.reply_to(0, "CLUSTER NODES").contains(" 10.9.9.9:7000@17000 handshake "));
    network.run(3000);
    assert!(!network.reply_to(0, "CLUSTER NODES").contains("handshake"));
}

#[test]
fn handshakes_are_bounded() {
    let mut network = Network::of(1, quick());
    for number in 0..3000u32 {
        let ip = format!("10.1.{}.{}", number / 250, number % 250);
        network.inject(0, Packet { header: header(unknown_id()), body: gossip(GossipKind::Meet, vec![]) }, &ip);
    }
    assert!(network.reply_to(0, "CLUSTER INFO").contains("cluster_known_nodes:1025|"));
}

#[test]
fn unidentified_links_are_bounded() {
    let mut network = Network::of(1, quick());
    let mut refused = 0;
    for number in 0..5000 {
        let link = LinkId(LinkId::INBOUND + 100_000 + number);
        let actions = network.members[0].cluster.opened(link, "10.9.9.9", network.now);
        refused += actions.iter().filter(|action| matches!(action, Action::Close(closed) if *closed == link)).count();
    }
    assert_eq!(refused, 904);
    for number in 0..4096 {
        let link = LinkId(LinkId::INBOUND + 100_000 + number);
        network.members[0].cluster.closed(link, LinkEnd::Lost, network.now);
    }
    let link = LinkId(LinkId::INBOUND + 200_000);
    assert!(network.members[0].cluster.opened(link, "10.9.9.9", network.now).is_empty());
}

#[test]
fn packets_with_own_id_are_ignored() {
    let mut network = Network::cluster(3, 1, quick());
    let (before, me) = (conf(&network), network.id(0));
    let mine = Header { config_epoch: 99, current_epoch: 99, replicaof: Some(network.id(1)), ..header(me) };
    for kind in [GossipKind::Meet, GossipKind::Ping, GossipKind::Pong] {
        let reported = vec![entry(me, "10.9.9.9", NodeFlags::FAIL)];
        network.inject(0, Packet { header: mine.clone(), body: gossip(kind, reported) }, "10.9.9.9");
    }
    assert_eq!(conf(&network), before);
    assert!(network.reply_to(0, "CLUSTER INFO").contains("cluster_known_nodes:6|"));
}

#[test]
fn inconsistent_packets_from_peers_are_harmless() {
    let mut network = Network::cluster(3, 1, quick());
    let (me, peer) = (network.id(0), network.id(1));
    let inconsistent = Header { replicaof: Some(peer), slots: Box::new([255; 2048]), config_epoch: 50, ..header(peer) };
    let bodies = [
        gossip(GossipKind::Ping, vec![entry(me, "10.9.9.9", NodeFlags::FAIL)]),
        Body::Fail(me),
        Body::Update { config_epoch: 99, node: me, slots: Box::new([0; 2048]) },
        Body::Fail(unknown_id()),
        Body::Update { config_epoch: 99, node: unknown_id(), slots: Box::new([255; 2048]) },
        Body::ManualFailoverStart,
        open_slots(),
    ];
    for body in bodies {
        network.inject(0, Packet { header: inconsistent.clone(), body }, "10.0.0.2");
    }
    let myself = network.view(0, 0).unwrap();
    assert!(myself.is_primary() && !myself.has_failed());
    network.run(5000);
    assert!((0..6).all(|member| network.reply_to(member, "CLUSTER INFO").contains("cluster_state:ok|")));
}

#[test]
fn a_replica_claims_no_slots() {
    let mut network = Network::cluster(2, 1, quick());
    let claim = Header {
        flags: NodeFlags::REPLICA,
        replicaof: Some(network.id(1)),
        config_epoch: 99,
        slots: Box::new([255; 2048]),
        ..header(network.id(3))
    };
    network.inject(0, Packet { header: claim, body: gossip(GossipKind::Ping, vec![]) }, "10.0.0.4");
    let (me, peer) = (network.view(0, 0).unwrap().id, network.id(1));
    let topology = network.members[0].topology.as_ref().unwrap();
    let owners: Vec<NodeId> = [0, 16383].map(|slot| topology.owner(Slot::new(slot).unwrap()).unwrap().id).to_vec();
    assert_eq!(owners, [me, peer]);
}

#[test]
fn invalid_addresses_are_ignored() {
    let mut network = Network::cluster(2, 0, quick());
    let other = NodeId::parse(&[b'y'; 40]).unwrap();
    let reported = ["a b", "1,2", "x@y", "", "1\n2"].map(|ip| entry(other, ip, NodeFlags::PRIMARY)).to_vec();
    let peer = header(network.id(1));
    let peer = Header {
        config_epoch: 2,
        slots: Box::new(*network.members[1].cluster.view.slots.bits(network.members[1].cluster.view.me())),
        ..peer
    };
    let body = Body::Gossip {
        kind: GossipKind::Pong,
        entries: reported,
        extensions: Extensions::with_hostname(Some("a,b c")),
    };
    network.inject(0, Packet { header: peer, body }, "10.0.0.2");
    assert!(network.reply_to(0, "CLUSTER INFO").contains("cluster_known_nodes:2|"));
    assert!(crate::nodes_conf::NodesConf::parse(&conf(&network)).is_ok());
}

#[test]
fn packets_on_closed_link_are_dropped() {
    let mut network = Network::cluster(2, 0, quick());
    let packet = Packet { header: header(network.id(1)), body: Body::Fail(network.id(0)) };
    let link = network.inject(0, packet.clone(), "10.0.0.2");
    network.members[0].cluster.closed(link, LinkEnd::Lost, network.now);
    assert!(network.members[0].cluster.received(link, packet, "10.0.0.2", network.now).is_empty());
    assert!(network.members[0].cluster.closed(LinkId(77_777), LinkEnd::Refused, network.now).is_empty());
    assert!(network.members[0].cluster.opened(LinkId(77_777), "10.0.0.2", network.now).is_empty());
}

/// Generates arbitrary well-formed packets from and about the nodes in `ids`.
fn packets(ids: Vec<NodeId>) -> impl Strategy<Value = Packet> {
    let id = prop::sample::select(ids);
    let flags = any::<u16>().prop_map(NodeFlags);
    let slots = prop_oneof![Just(Box::new([0u8; 2048])), any::<u8>().prop_map(|byte| Box::new([byte; 2048]))];
    let headers = (id.clone(), flags.clone(), any::<(bool, bool, bool)>(), 0u64..20, 0u64..20, slots.clone())
        .prop_flat_map({
            let id = id.clone();
            move |(sender, flags, (paused, force_ack, extensions), current_epoch, config_epoch, slots)| {
                (prop::option::of(id.clone()), any::<u16>()).prop_map(move |(replicaof, bus_port)| Header {
                    flags,
                    current_epoch,
                    config_epoch,
                    replicaof,
                    bus_port,
                    slots: slots.clone(),
                    extras: None,
                    message_flags: MessageFlags { batches: true, paused, force_ack, extensions },
                    ..header(sender)
                })
            }
        });
    let ip = prop::sample::select(vec!["", "10.0.0.1", "10.0.0.2", "10.9.9.9", "x y"]);
    let reported = (id.clone(), ip, flags, any::<u32>())
        .prop_map(|(id, ip, flags, pong_received)| GossipEntry { pong_received, ..entry(id, ip, flags) });
    let kind = prop::sample::select(vec![GossipKind::Ping, GossipKind::Pong, GossipKind::Meet]);
    let body = prop_oneof![
        6 => (kind, prop::collection::vec(reported, 0..4)).prop_map(|(kind, entries)| gossip(kind, entries)),
        1 => id.clone().prop_map(Body::Fail),
        1 => (id, 0u64..20, slots).prop_map(|(node, config_epoch, slots)| Body::Update { config_epoch, node, slots }),
        1 => Just(Body::AuthRequest),
        1 => Just(Body::AuthAck),
        1 => Just(Body::ManualFailoverStart),
        1 => Just(open_slots()),
        1 => Just(Body::OpenSlotsKnown),
    ];
    (headers, body).prop_map(|(header, body)| Packet { header, body })
}

fn node_ids() -> Vec<NodeId> {
    let network = Network::of(4, quick());
    (0..4).map(|member| network.id(member)).chain([unknown_id()]).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]
    #[test]
    fn no_packet_breaks_a_node(packets in prop::collection::vec((0usize..4, packets(node_ids()), 0usize..5), 1..40)) {
        let mut network = Network::cluster(2, 1, quick());
        for (member, packet, from) in packets {
            network.inject(member, packet, &format!("10.0.0.{from}"));
            network.run(30);
            network.reply_to(member, "CLUSTER SHARDS");
            network.reply_to(member, "CLUSTER SLOTS");
        }
        network.set(1, Machine::Dead);
        network.run(500);
        for member in &network.members[..4] {
            let cluster = &member.cluster;
            let text = cluster.nodes_conf();
            let again = crate::Cluster::load(
                crate::options::Options { port: 7000, ..quick() },
                rand_xoshiro::rand_core::SeedableRng::seed_from_u64(1),
                &text,
                Now::default(),
            );
            prop_assert!(again.is_ok(), "{:?}\n{}", again.err(), text);
            prop_assert!(cluster.view.myself().is_primary() || cluster.view.slots.count(cluster.view.me()) == 0);
        }
    }
}
