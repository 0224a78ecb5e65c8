//! Membership and addresses.

use super::{line, quick};
use crate::options::Options;
use crate::testing::{Machine, Network};
use crate::{Action, LinkStats};
use coreslot_contract::topology::NodeFlags;

#[test]
fn membership_propagates_by_gossip() {
    let mut network = Network::of(6, quick());
    (1..6).for_each(|other| network.meet(0, other));
    network.run(5000);
    for member in 0..6 {
        let nodes = network.reply_to(member, "CLUSTER NODES");
        assert_eq!(nodes.matches(" connected").count(), 6, "{nodes}");
        assert!(!nodes.contains("handshake"));
        assert!((0..6).all(|other| nodes.contains(&format!("{} 10.0.0.{}:7000@17000 ", network.id(other), other + 1))));
    }
}

#[test]
fn a_cluster_forms() {
    let mut network = Network::cluster(3, 1, quick());
    for member in 0..6 {
        let info = network.reply_to(member, "CLUSTER INFO");
        assert!(info.contains("cluster_state:ok|cluster_slots_assigned:16384|cluster_slots_ok:16384|"), "{info}");
        assert!(info.contains("cluster_known_nodes:6|cluster_size:3|cluster_current_epoch:"), "{info}");
    }
    for replica in 3..6 {
        let primary = network.id(replica - 3);
        let replicas = network.reply_to(0, &format!("CLUSTER REPLICAS {primary}"));
        assert!(replicas.contains(&network.id(replica).to_string()), "{replicas}");
        let data = &network.members[replica].data;
        let ip = &network.members[replica - 3].ip;
        assert!(matches!(&data[..], [Action::Replicate { ip: of, port: 7000 }] if of == ip), "{data:?}");
    }
}

#[test]
fn restarted_node_relearns_plaintext_ports() {
    let tls = Options { tls_port: 8000, tls_cluster: true, bus_port: 17000, ..quick() };
    let mut network = Network::cluster(2, 1, tls.clone());
    let ports = |network: &Network| {
        let peer = network.view(0, 1).unwrap();
        (peer.port_for(true, &tls), peer.port_for(false, &tls))
    };
    assert_eq!(ports(&network), (8000, 7000));
    let data = &network.members[2].data;
    assert!(matches!(&data[..], [Action::Replicate { port: 7000, .. }]), "tls-replication is off: {data:?}");
    network.set(0, Machine::Dead);
    network.set(0, Machine::Up);
    assert_eq!(ports(&network), (8000, 8000), "nodes.conf omits the secondary port");
    network.run(1000);
    assert_eq!(ports(&network), (8000, 7000));
}

/// With `tls-cluster no`, a packet's `secondary_port` field (`pport` in Redis) must stay 0 instead of carrying the TLS port.
/// Earlier releases read that field as a plaintext port and would send plaintext clients and replicas there.
#[test]
fn coreslot_peers_learn_tls_ports_while_pport_stays_zero() {
    use crate::wire::{Body, GossipKind};
    let options = Options { tls_port: 8000, ..quick() };
    let mut network = Network::cluster(3, 0, options.clone());
    assert_eq!([false, true].map(|tls| network.view(0, 1).unwrap().port_for(tls, &options)), [7000, 8000]);
    let cluster = &mut network.members[0].cluster;
    cluster.bus.gossip_with(&mut cluster.view, GossipKind::Ping, |_| true);
    cluster.bus.gossip_with(&mut cluster.view, GossipKind::Meet, |_| true);
    assert_eq!(cluster.view.pending.outgoing.len(), 4);
    for action in &cluster.view.pending.outgoing {
        let Action::Send(_, packet) = action else { panic!("{action:?}") };
        let Body::Gossip { entries, .. } = &packet.body else { panic!("{packet:?}") };
        assert!(packet.header.secondary_port == 0 && entries.iter().all(|entry| entry.secondary_port == 0));
    }
}

#[test]
fn a_quiet_cluster_saves_nothing() {
    let mut network = Network::cluster(3, 1, quick());
    network.members.iter_mut().for_each(|member| member.saved.clear());
    network.run(20_000);
    assert!(network.members.iter().all(|member| member.saved.is_empty()));
}

#[test]
fn meeting_self_adds_no_node() {
    let mut network = Network::of(1, quick());
    network.meet(0, 0);
    network.run(1000);
    assert!(network.reply_to(0, "CLUSTER INFO").contains("cluster_known_nodes:1|"));
    network.run(3000);
    assert!(network.reply_to(0, "CLUSTER INFO").contains("cluster_known_nodes:1|"));
}

#[test]
fn unanswered_handshake_times_out() {
    let mut network = Network::of(1, quick());
    assert_eq!(network.reply_to(0, "CLUSTER MEET 10.9.9.9 7000"), "+OK|");
    assert_eq!(network.reply_to(0, "CLUSTER MEET 10.9.9.9 7000"), "+OK|");
    assert!(network.reply_to(0, "CLUSTER INFO").contains("cluster_known_nodes:2|"));
    assert!(network.reply_to(0, "CLUSTER NODES").contains(" 10.9.9.9:7000@17000 handshake - 0 0 0 disconnected"));
    assert!(!network.members[0].cluster.nodes_conf().contains("handshake"));
    network.run(1999);
    assert!(network.reply_to(0, "CLUSTER INFO").contains("cluster_known_nodes:2|"));
    network.run(200);
    assert!(network.reply_to(0, "CLUSTER INFO").contains("cluster_known_nodes:1|"));
}

#[test]
fn repeated_meet_adds_no_duplicate() {
    let mut network = Network::cluster(3, 0, quick());
    network.meet(0, 1);
    network.meet(1, 0);
    network.run(1000);
    assert!((0..3).all(|member| network.reply_to(member, "CLUSTER INFO").contains("cluster_known_nodes:3|")));
    assert!(line(&mut network, 0, 1).contains(" connected "));
}

#[test]
fn a_forgotten_node_stays_forgotten_everywhere() {
    let mut network = Network::cluster(4, 0, quick());
    let forget = format!("CLUSTER FORGET {}", network.id(3));
    assert_eq!(network.reply_to(0, &forget), "+OK|");
    network.run(50_000);
    assert_eq!(network.reply_to(1, &forget), "+OK|");
    network.run(20_000);
    assert!((0..3).all(|member| network.view(member, 3).is_none()));
    assert!(network.reply_to(1, &forget).starts_with("-ERR Unknown node"));
}

#[test]
fn gossip_about_a_ban_does_not_undo_a_later_meet() {
    let mut network = Network::cluster(4, 0, quick());
    let id = network.id(3);
    network.reply_to(0, &format!("CLUSTER FORGET {id}"));
    network.run(2000);
    let port = network.members[3].cluster.view.myself().port;
    network.reply_to(1, &format!("CLUSTER MEET 10.0.0.4 {port}"));
    network.run(50_000);
    assert!(network.view(1, 3).is_some() && network.view(0, 3).is_none());
    network.run(20_000);
    assert!((0..3).all(|member| network.view(member, 3).is_some()));
}

#[test]
fn forget_on_all_nodes_removes_node() {
    let mut network = Network::cluster(4, 0, quick());
    let id = network.id(3);
    for member in 0..3 {
        network.reply_to(member, &format!("CLUSTER FORGET {id}"));
    }
    assert_eq!(network.reply_to(3, "CLUSTER RESET HARD"), "+OK|");
    network.run(80_000);
    assert!((0..3).all(|member| network.reply_to(member, "CLUSTER INFO").contains("cluster_known_nodes:3|")));
    assert!(network.reply_to(3, "CLUSTER INFO").contains("cluster_known_nodes:1|"));
}

#[test]
fn replica_cannot_forget_its_primary() {
    let mut network = Network::cluster(1, 1, quick());
    let primary = network.id(0);
    assert_eq!(network.reply_to(1, &format!("CLUSTER FORGET {primary}")), "-ERR Can't forget my master!|");
    let replica = network.id(1);
    assert_eq!(
        network.reply_to(0, &format!("CLUSTER REPLICATE {replica}")),
        "-ERR I can only replicate a master, not a replica.|"
    );
}

#[test]
fn hard_reset_leaves_old_id_without_address() {
    let mut network = Network::cluster(2, 0, quick());
    let before = network.id(1).to_string();
    network.reply_to(1, "CLUSTER RESET HARD");
    network.run(1000);
    let nodes = network.reply_to(0, "CLUSTER NODES");
    assert!(nodes.contains(&format!("{before} :0@0 master,fail?,noaddr ")), "{nodes}");
}

#[test]
fn a_node_that_moved_is_found_at_its_new_address() {
    let mut network = Network::cluster(3, 1, quick());
    network.set(1, Machine::Dead);
    network.run(100);
    network.members[1].ip = "10.0.1.9".into();
    network.set(1, Machine::Up);
    network.run(3000);
    for member in [0, 2, 3, 4, 5] {
        let line = line(&mut network, member, 1);
        assert!(line.contains(" 10.0.1.9:7000@17000 master - 0 ") && line.contains(" connected "), "{line}");
    }
    let last = network.members[4].data.last();
    assert!(matches!(last, Some(Action::Replicate { ip, port: 7000 }) if ip == "10.0.1.9"), "{last:?}");
    assert!(line(&mut network, 1, 1).contains(" 10.0.1.9:"));
}

#[test]
fn announced_address_overrides_socket_address() {
    let mut network = Network::cluster(2, 0, quick());
    let announced = Options {
        port: 7000,
        announce_ip: Some("10.0.0.2".into()),
        announce_port: 7777,
        announce_bus_port: 17000,
        ..quick()
    };
    let actions = network.members[1].cluster.reconfigure(announced, network.now).unwrap();
    network.act(1, actions);
    network.run(3000);
    assert!(line(&mut network, 0, 1).contains(" 10.0.0.2:7777@17000 master "));
}

#[test]
fn hostnames_propagate() {
    let mut network = Network::cluster(2, 0, quick());
    let named = Options { port: 7000, announce_hostname: Some("here".into()), ..quick() };
    let actions = network.members[1].cluster.reconfigure(named, network.now).unwrap();
    network.act(1, actions);
    network.run(10); // The change is broadcast immediately.
    assert!(line(&mut network, 0, 1).contains(" 10.0.0.2:7000@17000,here master "));
    let actions = network.members[1].cluster.reconfigure(Options { port: 7000, ..quick() }, network.now).unwrap();
    network.act(1, actions);
    network.run(3000);
    assert!(line(&mut network, 0, 1).contains(" 10.0.0.2:7000@17000 master "));
}

#[test]
fn nofailover_flag_propagates() {
    let mut network = Network::cluster(1, 1, quick());
    let options = Options { port: 7000, replica_no_failover: true, ..quick() };
    let actions = network.members[1].cluster.reconfigure(options, network.now).unwrap();
    network.act(1, actions);
    network.run(3000);
    assert!(line(&mut network, 0, 1).contains(" slave,nofailover "));
}

#[test]
fn replication_offset_propagates() {
    let mut network = Network::cluster(1, 1, quick());
    let replication = crate::Replication { offset: 77, primary_silent_ms: Some(0), ..Default::default() };
    network.members[1].cluster.replication(replication);
    network.run(3000);
    assert!(network.reply_to(0, "CLUSTER SHARDS").contains("|replication-offset|:77|$6|health|$6|online|"));
    assert!(network.view(0, 1).unwrap().replication_offset == 77);
}

#[test]
fn cluster_links_reports_buffer_stats() {
    let mut network = Network::cluster(2, 0, quick());
    let link = network.view(0, 1).unwrap().link.unwrap().id;
    let stats = LinkStats { writing: true, send_buffer_allocated: 9, send_buffer_used: 3 };
    network.members[0].cluster.link_stats(link, stats);
    let links = network.reply_to(0, "CLUSTER LINKS");
    let to = format!("|$2|to|$4|node|$40|{}|", network.id(1));
    assert!(links.starts_with("*2|") && links.contains(&to) && links.contains("|$4|from|"), "{links}");
    assert!(links.contains("|$2|rw|$21|send-buffer-allocated|:9|$16|send-buffer-used|:3|"), "{links}");
}

#[test]
fn a_restarted_node_finds_the_others_again() {
    let mut network = Network::cluster(3, 1, quick());
    network.set(4, Machine::Dead);
    network.run(50);
    network.set(4, Machine::Up);
    let took = network.run_until(1000, |network| {
        (0..6).filter(|other| *other != 4).all(|other| {
            network.view(4, other).unwrap().link.is_some() && network.view(other, 4).unwrap().link.is_some()
        })
    });
    assert!(took < 700, "{took} ms");
    let data = &network.members[4].data;
    assert!(matches!(data.last(), Some(Action::Replicate { .. })), "it replicates again: {data:?}");
}

#[test]
fn published_messages_reach_cluster_or_shard() {
    let mut network = Network::cluster(2, 1, quick());
    let received = |network: &mut Network, sharded: bool| -> Vec<usize> {
        network.members.iter_mut().for_each(|member| member.data.clear());
        let batch = [coreslot_contract::publications::Published { sharded, channel: b"c", message: b"m" }; 2]
            .into_iter()
            .collect();
        let actions = network.members[0].cluster.publish(&batch, network.now);
        network.act(0, actions);
        network.run(10);
        let got = |data: &[Action]| data.iter().any(|action| matches!(action, Action::Deliver(got) if *got == batch));
        (0..4).filter(|member| got(&network.members[*member].data)).collect()
    };
    assert_eq!(received(&mut network, false), [1, 2, 3]);
    assert_eq!(received(&mut network, true), [2]);
}

#[test]
fn migrate_to_flag_tracks_replicas() {
    let mut network = Network::cluster(2, 1, quick());
    let has_flag = |network: &Network, of: usize| network.view(1, of).unwrap().flags().any(NodeFlags::MIGRATE_TO);
    assert!(has_flag(&network, 0));
    assert!(!has_flag(&network, 2));
    let other = network.id(1);
    network.reply_to(2, &format!("CLUSTER REPLICATE {other}"));
    network.run(3000);
    assert!(!has_flag(&network, 0), "its replica left without failing");
}

#[test]
fn the_ping_interval_is_configurable() {
    let sent = |ping_interval_ms| {
        let mut network = Network::cluster(2, 0, Options { ping_interval_ms, ..Options::default() });
        network.run(20_000);
        network.members[0].cluster.bus.stats.sent.total()
    };
    assert!(sent(100) > sent(0) + 100);
}
