//! The cluster bus on real sockets: with other coreslot nodes, with redis-server, and packet by packet.

mod extensions;

use crate::common::client::{self, Client};
use crate::common::secure::Certificates;
use crate::common::{Node, eventually};
use coreslot::cluster::wire::codec::{decode, encode, need};
use coreslot::cluster::wire::{Body, Extensions, GossipKind, Header, MessageFlags, Packet};
use coreslot::contract::topology::{NodeFlags, NodeId};
use std::assert_matches;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

const CLUSTER: [&str; 4] = ["--cluster-enabled", "yes", "--cluster-node-timeout", "2000"];

/// Returns the line that describes `peer` in the CLUSTER NODES reply of `node`.
fn line(node: &Node, peer: &Node) -> String {
    let text = node.connect().run("CLUSTER NODES").text();
    let address = format!("127.0.0.1:{}@", peer.port());
    text.lines().find(|line| line.contains(&address)).unwrap_or_default().to_owned()
}

fn subscriber(node: &Node, line: &str) -> Client {
    let mut client = node.connect();
    client.run(line);
    client
}

#[test]
fn forms_cluster_with_redis() {
    let ours = [Node::start(&CLUSTER), Node::start(&[&CLUSTER[..], &["--data-cores", "2"]].concat())];
    let redis = Node::redis(&CLUSTER);
    let mut third = Node::start(&CLUSTER);
    Node::form_cluster(&[&ours[0], &ours[1], &redis, &third], 4);

    // The nodes redirect clients to each other. `foo` is in slot 12182, and `bar` in slot 5061.
    let moved = |node: &Node, key: &str| node.connect().run(&format!("GET {key}")).text();
    assert_eq!(moved(&redis, "bar"), format!("-MOVED 5061 127.0.0.1:{}\r\n", ours[1].port()));
    assert_eq!(moved(&ours[1], "foo"), format!("-MOVED 12182 127.0.0.1:{}\r\n", redis.port()));

    // PUBLISH reaches subscribers on every node, SPUBLISH only those in the shard. Replies count only local subscribers.
    let mut everywhere = [&ours[1], &redis, &third].map(|node| subscriber(node, "SUBSCRIBE news"));
    let mut shard = subscriber(&ours[1], "SSUBSCRIBE bar");
    for (node, text) in [(&ours[0], "one"), (&redis, "two"), (&ours[1], "three")] {
        let local = if node.port() == ours[0].port() { ":0\r\n" } else { ":1\r\n" };
        assert_eq!(node.connect().run(&format!("PUBLISH news {text}")), local);
        for client in &mut everywhere {
            assert_eq!(client.reply().strings(), ["message", "news", text]);
        }
    }
    assert_eq!(ours[1].connect().run("SPUBLISH bar hello"), ":1\r\n");
    assert_eq!(shard.reply().strings(), ["smessage", "bar", "hello"]);

    // Every surviving node marks a killed node as failed.
    third.signal("KILL");
    third.wait();
    for node in [&ours[0], &ours[1], &redis] {
        eventually("the dead node has failed", || line(node, &third).contains(" master,fail "));
        eventually("the cluster is down", || node.connect().run("CLUSTER INFO").contains("cluster_state:fail"));
        assert!(node.connect().run("GET foo").contains("CLUSTERDOWN"));
    }
}

#[test]
fn restarted_node_rejoins_from_nodes_conf() {
    let a = Node::start(&CLUSTER);
    let mut b = Node::start(&CLUSTER);
    Node::form_cluster(&[&a, &b], 2);
    let id = b.connect().run("CLUSTER MYID");
    b.signal("KILL");
    b.wait();
    b.restart(&CLUSTER);
    assert_eq!(b.connect().run("CLUSTER MYID"), id);
    for node in [&a, &b] {
        eventually("the cluster state is ok", || node.connect().run("CLUSTER INFO").contains("cluster_state:ok"));
    }
}

/// A cluster bus connection.
struct Link {
    stream: TcpStream,
    input: Vec<u8>,
}

impl Link {
    fn new(stream: TcpStream) -> Link {
        stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        Link { stream, input: Vec::new() }
    }

    fn send(&mut self, packet: &Packet) {
        let mut bytes = Vec::new();
        encode(packet, &mut bytes);
        self.stream.write_all(&bytes).unwrap();
    }

    fn receive(&mut self) -> Packet {
        loop {
            let length = need(&self.input).expect("redis-server sends packets");
            if let Some(frame) = self.input.get(..length) {
                let packet = decode(frame).expect("redis-server's packets are well-formed");
                self.input.drain(..length);
                return packet;
            }
            let mut chunk = [0; 4096];
            let count = self.stream.read(&mut chunk).expect("more data from redis-server");
            assert!(count > 0, "redis-server closed the link");
            self.input.extend_from_slice(&chunk[..count]);
        }
    }
}

/// Builds a packet from the mock node that this test runs on `bus_port`.
fn mock_packet(bus_port: u16, kind: GossipKind) -> Packet {
    Packet {
        header: Header {
            sender: NodeId::parse(&[b'a'; 40]).unwrap(),
            flags: NodeFlags::PRIMARY,
            port: bus_port - 10000,
            secondary_port: 0,
            bus_port,
            ip: "127.0.0.1".into(),
            current_epoch: 7,
            config_epoch: 7,
            offset: 0,
            slots: Box::new([0; 2048]),
            replicaof: None,
            down: false,
            extras: None,
            message_flags: MessageFlags::default(),
        },
        body: Body::Gossip { kind, entries: Vec::new(), extensions: Extensions::with_hostname(Some("player.example")) },
    }
}

#[test]
fn packet_format_is_compatible_with_redis() {
    let named = [&CLUSTER[..], &["--cluster-announce-hostname", "redis.example"]].concat();
    let (redis, other) = (Node::redis(&named), Node::redis(&CLUSTER));
    Node::form_cluster(&[&redis, &other], 2);
    let bus_listener = TcpListener::bind(("127.0.0.1", redis.spare_port(0) + 10000)).unwrap();
    let bus_port = bus_listener.local_addr().unwrap().port();

    // Redis replies to MEET with PONG, then opens its own link to the mock node.
    let mut outbound = Link::new(TcpStream::connect(("127.0.0.1", redis.port() + 10000)).unwrap());
    outbound.send(&mock_packet(bus_port, GossipKind::Meet));
    let pong = outbound.receive();
    let Body::Gossip { kind: GossipKind::Pong, entries, extensions } = &pong.body else { panic!("{pong:?}") };
    let id = redis.id();
    assert!(id.contains(pong.header.sender.as_str()), "{id}");
    assert_eq!((pong.header.port, pong.header.bus_port), (redis.port(), redis.port() + 10000));
    assert_eq!((pong.header.slots[0], pong.header.slots[1023], pong.header.slots[1024]), (0xff, 0xff, 0));
    assert_eq!(extensions.hostname.as_deref(), Some("redis.example"));
    assert!(entries.iter().all(|entry| entry.port == other.port()));
    let mut inbound = Link::new(bus_listener.accept().unwrap().0);
    assert_matches!(inbound.receive().body, Body::Gossip { kind: GossipKind::Ping, .. });
    inbound.send(&mock_packet(bus_port, GossipKind::Pong));

    // The mock node is now a cluster member: Redis lists its ID and hostname, and forwards published messages to it.
    let mock_id = "a".repeat(40);
    eventually("Redis lists the mock node's ID", || redis.connect().run("CLUSTER NODES").contains(&mock_id));
    inbound.send(&mock_packet(bus_port, GossipKind::Pong));
    eventually("Redis lists the mock node's hostname", || {
        redis.connect().run("CLUSTER NODES").contains("player.example")
    });
    redis.connect().run("PUBLISH news hello");
    let published = loop {
        match inbound.receive().body {
            Body::Gossip { .. } => {}
            other => break other,
        }
    };
    assert_eq!(published, Body::Publish { sharded: false, channel: b"news".into(), message: b"hello".into() });

    // Messages published by the mock node reach Redis's subscribers.
    let mut listener = subscriber(&redis, "SUBSCRIBE news");
    let body = Body::Publish { sharded: false, channel: b"news".into(), message: b"there".into() };
    outbound.send(&Packet { body, ..mock_packet(bus_port, GossipKind::Ping) });
    assert_eq!(listener.reply().strings(), ["message", "news", "there"]);
}

#[test]
fn packets_survive_full_socket_buffer() {
    let files = Certificates::make();
    for tls in ["no", "yes"] {
        // The long node timeout keeps the link to the stopped node open, even on a slow machine.
        let args = ["--cluster-enabled", "yes", "--tls-cluster", tls, "--cluster-node-timeout", "60000"];
        let (node, redis) = (Node::start_secure(&files, &args), Node::redis_secure(&files, &args));
        let source = Node::start_secure(&files, &args);
        Node::form_cluster(&[&node, &source, &redis], 2);
        let [from, to] = [&source, &node].map(Node::id);
        assert_eq!(redis.connect().run(&format!("CLUSTER REPLICATE {to}")), "+OK\r\n");
        eventually("the primary knows its replica", || node.connect().run("CLUSTER NODES").contains(" slave "));
        let (mut publisher, mut receiver) = (node.connect(), subscriber(&redis, "SUBSCRIBE news"));
        // The first 200 messages (12 MB) overflow the socket buffer. The last 100 are sent while that backlog drains.
        let messages: Vec<String> = (0..300).map(|number| format!("{number:03}").repeat(20_000)).collect();
        let mut publish = |number: usize| {
            // Mix both send paths: the link's task sends published messages, but slot updates for a replica are flushed directly.
            let slot = (8192 + number).to_string();
            assert_eq!(publisher.call(&["CLUSTER", "SETSLOT", &slot, "IMPORTING", &from]), "+OK\r\n");
            publisher.send(&client::encode(&["PUBLISH", "news", &messages[number]]));
            publisher.begin(&format!("CLUSTER SETSLOT {slot} NODE {to}"));
            assert_eq!([publisher.reply(), publisher.reply()], [":0\r\n", "+OK\r\n"]);
        };
        redis.freeze();
        (0..200).for_each(&mut publish);
        redis.signal("CONT");
        (200..300).for_each(&mut publish);
        for (number, message) in messages.iter().enumerate() {
            assert!(receiver.reply().strings()[2] == *message, "message {number}, tls-cluster {tls}");
        }
    }
}
