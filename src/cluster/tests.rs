//! Tests of a single control plane through its public interface.

use super::command::Facts;
use super::options::EndpointType;
use super::*;
use coreslot_contract::topology::DownReason;
use coreslot_contract::topology::Transport;
use coreslot_resp::{Proto, Reply};
use coreslot_slot::owner::OwnerMap;
use proptest::prelude::*;
use rand_xoshiro::rand_core::SeedableRng;
use std::assert_matches;

const PEER: &str = "bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb";

fn random() -> Xoshiro256PlusPlus {
    Xoshiro256PlusPlus::seed_from_u64(7)
}

fn at(mono_ms: u64) -> Now {
    Now { unix_ms: 1_700_000_000_000 + mono_ms, mono_ms }
}

fn slot(number: u16) -> Slot {
    Slot::new(number).unwrap()
}

/// A test harness for one control plane.
struct Node {
    cluster: Cluster,
    now: u64,
    facts: Facts,
    actions: Vec<Action>,
}

impl Node {
    fn with(options: Options) -> Node {
        Node::from_cluster(Cluster::new(Options { port: 7000, ..options }, random()).unwrap())
    }

    fn from_cluster(cluster: Cluster) -> Node {
        let mut node = Node { cluster, now: 0, facts: Facts::default(), actions: Vec::new() };
        node.tick(0);
        node
    }

    fn alone() -> Node {
        Node::with(Options::default())
    }

    /// Creates a node from the nodes.conf in `text`.
    fn loaded(text: &str) -> Node {
        let options = Options { port: 7000, ..Options::default() };
        Node::from_cluster(Cluster::load(options, random(), text, at(0)).unwrap())
    }

    /// Creates a node with slots 0-9 that knows a peer with slots 10-19.
    fn with_peer() -> Node {
        Node::loaded(&format!(
            "{} 10.0.0.1:7000@17000 myself,master - 0 0 1 connected 0-9\n\
             {PEER} 10.0.0.2:7000@17000 master - 0 1 2 connected 10-19\n\
             vars currentEpoch 2 lastVoteEpoch 0\n",
            "a".repeat(40)
        ))
    }

    /// Executes `line`. Returns the RESP2 reply with `|` for CRLF.
    fn reply_to(&mut self, line: &str) -> String {
        self.reply_in(line, Proto::Resp2)
    }

    fn reply_in(&mut self, line: &str, proto: Proto) -> String {
        let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, proto);
        match self.cluster.command(&args, at(self.now), self.facts.clone(), &mut reply) {
            Ok(actions) => self.actions = actions,
            Err(error) => {
                assert_eq!(reply.position(), 0, "a rejected command writes no reply");
                reply.error(&error);
            }
        }
        String::from_utf8(out).unwrap().replace("\r\n", "|")
    }

    fn tick(&mut self, now: u64) {
        self.now = now;
        self.actions = self.cluster.tick(at(now));
    }

    fn published(&self) -> Option<Arc<Topology>> {
        self.actions.iter().find_map(|action| match action {
            Action::PublishTopology(topology) => Some(topology.clone()),
            _ => None,
        })
    }

    fn saved(&self) -> Option<String> {
        let saves = |action: &Action| matches!(action, Action::SaveConfig | Action::WriteConfig);
        self.actions.iter().any(saves).then(|| self.cluster.nodes_conf())
    }

    fn id(&self) -> String {
        self.cluster.my_id().to_string()
    }

    /// Executes `line` and returns the payload of its bulk reply.
    fn text_of(&mut self, line: &str) -> String {
        let reply = self.reply_to(line);
        reply.split_once('|').unwrap().1.trim_end_matches('|').to_string()
    }
}

#[test]
fn a_new_node_saves_and_publishes_itself_on_the_first_tick() {
    let mut node = Node::alone();
    let id = node.id();
    assert_eq!(
        node.saved(),
        Some(format!("{id} :7000@17000 myself,master - 0 0 0 connected\nvars currentEpoch 0 lastVoteEpoch 0\n"))
    );
    assert_eq!(node.published().unwrap().down, Some(DownReason::Starting));
    node.tick(100);
    assert!(node.actions.is_empty(), "nothing has changed since the first tick");
}

#[test]
fn node_with_all_slots_serves_after_startup_delay() {
    let mut node = Node::alone();
    assert_eq!(node.reply_to("CLUSTER ADDSLOTSRANGE 0 16383"), "+OK|");
    node.tick(1999);
    assert!(node.text_of("CLUSTER INFO").starts_with("cluster_state:fail|cluster_slots_assigned:16384|"));
    node.tick(2000);
    assert!(node.published().unwrap().cluster_ok());
    assert!(node.text_of("CLUSTER INFO").starts_with("cluster_state:ok|"));
}

#[test]
fn late_slot_assignment_triggers_rejoin() {
    let mut node = Node::alone();
    node.tick(10_000);
    node.reply_to("CLUSTER ADDSLOTSRANGE 0 16383");
    assert_eq!(node.published().unwrap().down, Some(DownReason::Rejoining));
    node.tick(10_100);
    assert!(node.published().unwrap().cluster_ok(), "a single primary is its own quorum");
}

#[test]
fn restart_preserves_id_epochs_and_slots() {
    let mut node = Node::alone();
    node.reply_to("CLUSTER ADDSLOTS 0 1 2 9");
    node.reply_to("CLUSTER BUMPEPOCH");
    let text = node.saved().unwrap().to_string();
    let again = Node::loaded(&text);
    assert_eq!(again.id(), node.id());
    assert_eq!(again.cluster.nodes_conf(), text);
}

#[test]
fn a_change_is_saved_before_it_is_published() {
    let mut node = Node::alone();
    node.reply_to("CLUSTER ADDSLOTS 5");
    assert_matches!(node.actions[..], [Action::SaveConfig, Action::PublishTopology(_)]);
    assert!(node.published().unwrap().is_mine(slot(5)));
    assert!(node.saved().unwrap().contains(" connected 5\n"));
    node.reply_to("CLUSTER NODES");
    assert!(node.actions.is_empty(), "a read-only command has no side effects");
}

#[test]
fn announced_address_overrides_nodes_conf() {
    let node = Node::with_peer();
    let options = Options {
        port: 7000,
        announce_ip: Some("1.2.3.4".into()),
        announce_port: 80,
        announce_bus_port: 81,
        announce_hostname: Some("here".into()),
        ..Options::default()
    };
    let mut node =
        Node::from_cluster(Cluster::load(options.clone(), random(), &node.cluster.nodes_conf(), at(0)).unwrap());
    assert!(node.text_of("CLUSTER NODES").contains(" 1.2.3.4:80@81,here myself,master "));
    let unannounced = Options { announce_ip: None, announce_hostname: None, ..options };
    node.actions = node.cluster.reconfigure(unannounced, at(1)).unwrap();
    assert!(node.saved().unwrap().contains(" :80@81 myself,master "));
}

#[test]
fn client_port_change_keeps_bus_port() {
    let mut node = Node::alone();
    let tls = Options { port: 7000, tls_port: 8000, tls_cluster: true, ..Options::default() };
    node.cluster.reconfigure(tls, at(1)).unwrap();
    assert!(node.cluster.nodes_conf().contains(" :8000@17000 myself"));
}

#[test]
fn slots_of_loaded_keys_are_claimed_or_marked_importing() {
    let mut node = Node::with_peer();
    node.actions = node.cluster.adopt_loaded([slot(3), slot(12), slot(100)], at(0));
    let topology = node.published().unwrap();
    assert!(topology.is_mine(slot(100)));
    assert_eq!(topology.importing_from(slot(12)).unwrap().id.as_str(), PEER);
    assert!(node.cluster.adopt_loaded([slot(3), slot(12), slot(100)], at(0)).is_empty());
}

#[test]
fn error_messages_match_redis() {
    let mut node = Node::with_peer();
    node.reply_to("CLUSTER ADDSLOTS 5000");
    let cases = [
        ("CLUSTER", "ERR wrong number of arguments for 'cluster' command"),
        ("CLUSTER foo", "ERR unknown subcommand 'foo'. Try CLUSTER HELP."),
        ("CLUSTER MYID x", "ERR wrong number of arguments for 'cluster|myid' command"),
        ("CLUSTER ADDSLOTS", "ERR wrong number of arguments for 'cluster|addslots' command"),
        ("CLUSTER ADDSLOTS x", "ERR Invalid or out of range slot"),
        ("CLUSTER ADDSLOTS 16384", "ERR Invalid or out of range slot"),
        ("CLUSTER ADDSLOTS 5000 x", "ERR Invalid or out of range slot"),
        ("CLUSTER ADDSLOTS 5000", "ERR Slot 5000 is already busy"),
        ("CLUSTER ADDSLOTS 10", "ERR Slot 10 is already busy"),
        ("CLUSTER ADDSLOTS 30 30", "ERR Slot 30 specified multiple times"),
        ("CLUSTER ADDSLOTSRANGE 5 3", "ERR start slot number 5 is greater than end slot number 3"),
        ("CLUSTER ADDSLOTSRANGE 1 2 3", "ERR wrong number of arguments for 'cluster|addslotsrange' command"),
        ("CLUSTER ADDSLOTSRANGE 30 35 35 36", "ERR Slot 35 specified multiple times"),
        ("CLUSTER DELSLOTS 30", "ERR Slot 30 is already unassigned"),
        ("CLUSTER SETSLOT 1 foo", "ERR Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP"),
        ("CLUSTER SETSLOT 1 MIGRATING", "ERR Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP"),
        ("CLUSTER SETSLOT 1 STABLE x", "ERR Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP"),
        ("CLUSTER SETSLOT 10 MIGRATING x", "ERR I'm not the owner of hash slot 10"),
        ("CLUSTER SETSLOT 1 MIGRATING x", "ERR I don't know about node x"),
        ("CLUSTER SETSLOT 1 IMPORTING x", "ERR I'm already the owner of hash slot 1"),
        ("CLUSTER SETSLOT 1 NODE x", "ERR Unknown node x"),
        ("CLUSTER SET-CONFIG-EPOCH x", "ERR value is not an integer or out of range"),
        ("CLUSTER SET-CONFIG-EPOCH -1", "ERR Invalid config epoch specified: -1"),
        (
            "CLUSTER SET-CONFIG-EPOCH 1",
            "ERR The user can assign a config epoch only when the node does not know any other node.",
        ),
        ("CLUSTER REPLICAS x", "ERR Unknown node x"),
        ("CLUSTER RESET x", "ERR syntax error"),
        ("CLUSTER reset soft x", "ERR unknown subcommand or wrong number of arguments for 'reset'. Try CLUSTER HELP."),
        ("CLUSTER MEET x 7001", "ERR Invalid node address specified: x:7001"),
        ("CLUSTER MEET 127.0.0.1 0", "ERR Invalid node address specified: 127.0.0.1:0"),
        ("CLUSTER MEET 127.0.0.1 60000", "ERR Invalid node address specified: 127.0.0.1:60000"),
        ("CLUSTER MEET 127.0.0.1 y", "ERR Invalid TCP base port specified: y"),
        ("CLUSTER MEET 127.0.0.1 7001 y", "ERR Invalid TCP bus port specified: y"),
        ("CLUSTER FORGET x", "ERR Unknown node x"),
        ("CLUSTER FORGET aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa", "ERR I tried hard but I can't forget myself..."),
        ("CLUSTER REPLICATE x", "ERR Unknown node x"),
        ("CLUSTER REPLICATE aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa", "ERR Can't replicate myself"),
        (
            "CLUSTER REPLICATE bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb",
            "ERR To set a master the node must be empty and without assigned slots.",
        ),
    ];
    let before = node.cluster.nodes_conf();
    for (line, error) in cases {
        assert_eq!(node.reply_to(line), format!("-{error}|"), "{line}");
    }
    assert_eq!(node.cluster.nodes_conf(), before, "a refused command changes nothing");
}

#[test]
fn setslot_migrates_slot() {
    let mut node = Node::with_peer();
    assert_eq!(node.reply_to(&format!("CLUSTER SETSLOT 3 MIGRATING {PEER}")), "+OK|");
    assert_eq!(node.published().unwrap().migrating_to(slot(3)).unwrap().id.as_str(), PEER);
    assert!(node.saved().unwrap().contains(&format!(" 0-9 [3->-{PEER}]\n")));
    node.facts.keys_in_slot = 1;
    assert_eq!(
        node.reply_to(&format!("CLUSTER SETSLOT 3 NODE {PEER}")),
        "-ERR Can't assign hashslot 3 to a different node while I still hold keys for this hash slot.|"
    );
    node.facts.keys_in_slot = 0;
    assert_eq!(node.reply_to(&format!("CLUSTER SETSLOT 3 NODE {PEER}")), "+OK|");
    let topology = node.published().unwrap();
    assert_eq!(*topology.owner(slot(3)).unwrap().endpoint, *"10.0.0.2:7000");
    assert!(topology.migrating_to(slot(3)).is_none());
}

#[test]
fn import_bumps_epoch() {
    let mut node = Node::with_peer();
    let me = node.id();
    node.reply_to(&format!("CLUSTER SETSLOT 12 IMPORTING {PEER}"));
    assert!(node.saved().unwrap().contains(&format!(" 0-9 [12-<-{PEER}]\n")));
    assert_eq!(node.reply_to(&format!("CLUSTER SETSLOT 12 NODE {me}")), "+OK|");
    assert!(node.saved().unwrap().contains(&format!("master - 0 0 3 connected 0-9 12 [12-<-{PEER}]\n")));
    assert!(node.published().unwrap().importing.is_empty());
    assert!(node.text_of("CLUSTER NODES").contains("master - 0 0 3 connected 0-9 12\n"));
}

#[test]
fn an_opened_slot_can_be_closed_again() {
    let mut node = Node::with_peer();
    node.reply_to(&format!("CLUSTER SETSLOT 3 MIGRATING {PEER}"));
    node.reply_to(&format!("CLUSTER SETSLOT 12 IMPORTING {PEER}"));
    node.reply_to("CLUSTER SETSLOT 3 STABLE");
    node.reply_to("CLUSTER SETSLOT 12 STABLE");
    let topology = node.published().unwrap();
    assert!(topology.migrating.is_empty() && topology.importing.is_empty());
}

#[test]
fn emptied_primary_replicates_new_owner() {
    let mut node = Node::with_peer();
    node.reply_to("CLUSTER DELSLOTS 1 2 3 4 5 6 7 8 9");
    node.reply_to(&format!("CLUSTER SETSLOT 0 NODE {PEER}"));
    assert_matches!(&node.actions[2], Action::Replicate { ip, port: 7000 } if ip == "10.0.0.2");
    let topology = node.published().unwrap();
    assert!(topology.myself().is_replica());
    assert!(topology.is_my_primarys(slot(0)));
    assert_eq!(node.reply_to("CLUSTER SETSLOT 0 STABLE"), "-ERR Please use SETSLOT only with masters.|");
    node.facts.keys = 1;
    assert_eq!(node.reply_to("CLUSTER RESET"), "+OK|", "a replica with keys can be reset");
    assert_matches!(node.actions[..2], [Action::StopReplication, Action::FlushAll]);
    assert!(!node.published().unwrap().myself().is_replica());
}

#[test]
fn soft_reset_forgets_peers_and_hard_reset_changes_id() {
    let mut node = Node::with_peer();
    let id = node.id();
    node.facts.keys = 1;
    assert_eq!(node.reply_to("CLUSTER RESET"), "-ERR CLUSTER RESET can't be called with master nodes containing keys|");
    node.facts.keys = 0;
    assert_eq!(node.reply_to("CLUSTER RESET SOFT"), "+OK|");
    let soft =
        format!("{id} 10.0.0.1:7000@17000 myself,master - 0 0 1 connected\nvars currentEpoch 2 lastVoteEpoch 0\n");
    assert_eq!(node.saved(), Some(soft));
    assert_eq!(node.reply_to("CLUSTER RESET HARD"), "+OK|");
    assert_ne!(node.id(), id);
    assert!(node.saved().unwrap().ends_with("vars currentEpoch 0 lastVoteEpoch 0\n"));
    assert_eq!(node.published().unwrap().nodes.len(), 1);
}

#[test]
fn slots_are_flushed_only_from_an_empty_node() {
    let mut node = Node::with_peer();
    node.facts.keys = 1;
    assert_eq!(node.reply_to("CLUSTER FLUSHSLOTS"), "-ERR DB must be empty to perform CLUSTER FLUSHSLOTS.|");
    node.facts.keys = 0;
    assert_eq!(node.reply_to("CLUSTER FLUSHSLOTS"), "+OK|");
    let topology = node.published().unwrap();
    assert!(topology.owner(slot(0)).is_none());
    assert!(topology.owner(slot(10)).is_some(), "the peer's slots stay");
}

#[test]
fn the_first_epoch_is_set_once() {
    let mut node = Node::alone();
    assert_eq!(node.reply_to("CLUSTER SET-CONFIG-EPOCH 7"), "+OK|");
    assert_eq!(node.reply_to("CLUSTER SET-CONFIG-EPOCH 8"), "-ERR Node config epoch is already non-zero|");
    assert_eq!(node.reply_to("CLUSTER BUMPEPOCH"), "+STILL 7|");
    assert!(node.saved().is_none(), "nothing was bumped");
}

#[test]
fn reply_formats_match_redis() {
    let mut node = Node::alone();
    let id = node.id();
    node.reply_to("CLUSTER ADDSLOTS 0 1 3");
    let endpoint = format!("*4|$0||:7000|$40|{id}|");
    assert_eq!(node.reply_to("CLUSTER SLOTS"), format!("*2|*3|:0|:1|{endpoint}*0|*3|:3|:3|{endpoint}*0|"));
    assert!(node.reply_in("CLUSTER SLOTS", Proto::Resp3).ends_with("%0|"));
    let shard = format!(
        "$5|slots|*4|:0|:1|:3|:3|$5|nodes|*1|%7|$2|id|$40|{id}|$4|port|:7000|$2|ip|$0||$8|endpoint|$0||\
         $4|role|$6|master|$18|replication-offset|:0|$6|health|$6|online|"
    );
    assert_eq!(node.reply_in("CLUSTER SHARDS", Proto::Resp3), format!("*1|%2|{shard}"));
    assert_eq!(node.reply_to("CLUSTER SHARDS"), format!("*1|*4|{}", shard.replace("%7", "*14")));
    assert_eq!(node.reply_to("CLUSTER LINKS"), "*0|");
    assert_eq!(node.reply_to("CLUSTER REPLICAS x".replace('x', &id).as_str()), "*0|");
    assert_eq!(node.reply_to("CLUSTER COUNT-FAILURE-REPORTS x".replace('x', &id).as_str()), ":0|");
    assert_eq!(node.reply_to("CLUSTER KEYSLOT a"), ":15495|");
    assert!(node.reply_in("CLUSTER NODES", Proto::Resp3).starts_with("="));
    assert!(node.reply_to("CLUSTER HELP").starts_with("*68|+CLUSTER <subcommand> [<arg> [value] [opt] ...]."));
}

#[test]
fn cluster_info_matches_redis() {
    let mut node = Node::with_peer();
    node.cluster.bus.stats.sent.count(MessageKind::Ping);
    node.cluster.bus.stats.sent.count(MessageKind::FailoverAuthRequest);
    node.cluster.bus.stats.received.count(MessageKind::Pong);
    let peer = node.cluster.view.nodes.find(NodeId::parse(PEER.as_bytes()).unwrap()).unwrap();
    node.cluster.view.nodes[peer].mark_suspected();
    assert_eq!(
        node.text_of("CLUSTER INFO"),
        "cluster_state:fail|cluster_slots_assigned:20|cluster_slots_ok:10|cluster_slots_pfail:10|\
         cluster_slots_fail:0|cluster_known_nodes:2|cluster_size:1|cluster_current_epoch:2|cluster_my_epoch:1|\
         cluster_stats_messages_ping_sent:1|cluster_stats_messages_auth-req_sent:1|cluster_stats_messages_sent:2|\
         cluster_stats_messages_pong_received:1|cluster_stats_messages_received:1|\
         total_cluster_links_buffer_limit_exceeded:0"
    );
}

#[test]
fn cluster_links_reports_direction() {
    let mut node = Node::with_peer();
    let peer = node.cluster.view.nodes.find(NodeId::parse(PEER.as_bytes()).unwrap()).unwrap();
    let link = nodes::Link {
        tracked_ping: None,
        takes_batches: false,
        id: LinkId(LinkId::INBOUND),
        created: Now { unix_ms: 5, mono_ms: 0 },
        pings: 0,
        pongs: 0,
        stale_pings: 0,
        synced_version: None,
        stats: LinkStats { writing: false, send_buffer_allocated: 9, send_buffer_used: 3 },
    };
    node.cluster.view.nodes[peer].inbound_link = Some(link);
    assert_eq!(
        node.reply_in("CLUSTER LINKS", Proto::Resp3),
        format!(
            "*1|%6|$9|direction|$4|from|$4|node|$40|{PEER}|$11|create-time|:5|$6|events|$1|r|\
             $21|send-buffer-allocated|:9|$16|send-buffer-used|:3|"
        )
    );
}

#[test]
fn cluster_slots_lists_replica_once_it_has_data() {
    let mut node = Node::with_peer();
    let replica = "c".repeat(40);
    let text = node.cluster.nodes_conf() + &format!("{replica} 10.0.0.3:1@2 slave {PEER} 0 0 2 connected\n");
    node = Node::loaded(&text);
    assert!(!node.reply_to("CLUSTER SLOTS").contains(&replica));
    assert!(node.reply_to("CLUSTER SHARDS").contains("|replica|$18|replication-offset|:0|$6|health|$7|loading|"));
    let ix = node.cluster.view.nodes.find(NodeId::parse(replica.as_bytes()).unwrap()).unwrap();
    node.cluster.view.nodes[ix].replication_offset = 1;
    assert!(node.reply_to("CLUSTER SLOTS").contains(&replica));
    let line = format!("{replica} 10.0.0.3:1@2 slave {PEER} 0 0 2 disconnected");
    assert_eq!(node.reply_to(&format!("CLUSTER SLAVES {PEER}")), format!("*1|${}|{line}|", line.len()));
}

#[test]
fn clients_receive_preferred_endpoint() {
    let announced =
        Options { announce_ip: Some("1.2.3.4".into()), announce_hostname: Some("here".into()), ..Options::default() };
    let reported = |endpoint, hostname: Option<&str>| {
        let announce_hostname = hostname.map(str::to_string);
        let mut node = Node::with(Options { endpoint, announce_hostname, ..announced.clone() });
        node.reply_to("CLUSTER ADDSLOTS 0");
        let target = node.published().unwrap().owner(slot(0)).unwrap().endpoint.to_string();
        (node.reply_to("CLUSTER SLOTS").replace(&node.id(), "ID"), target)
    };
    let (reply, target) = reported(EndpointType::Ip, Some("here"));
    assert_eq!(reply, "*1|*3|:0|:0|*4|$7|1.2.3.4|:7000|$40|ID|*2|$8|hostname|$4|here|");
    assert_eq!(target, "1.2.3.4:7000");
    let (reply, target) = reported(EndpointType::Hostname, Some("here"));
    assert_eq!(reply, "*1|*3|:0|:0|*4|$4|here|:7000|$40|ID|*2|$2|ip|$7|1.2.3.4|");
    assert_eq!(target, "here:7000");
    let (reply, target) = reported(EndpointType::Hostname, None);
    assert_eq!(reply, "*1|*3|:0|:0|*4|$1|?|:7000|$40|ID|*2|$2|ip|$7|1.2.3.4|");
    assert_eq!(target, "?:7000");
    let (reply, target) = reported(EndpointType::Unknown, Some("here"));
    assert_eq!(reply, "*1|*3|:0|:0|*4|$-1|:7000|$40|ID|*4|$2|ip|$7|1.2.3.4|$8|hostname|$4|here|");
    assert_eq!(target, ":7000");
}

/// Returns options for two data cores, each with its own port.
fn core_ports() -> Options {
    Options { core_port_base: Some(7100), cores: OwnerMap::new(2, true), ..Options::default() }
}

#[test]
fn slot_ranges_report_core_ports() {
    let mut node = Node::with(core_ports());
    node.reply_to("CLUSTER ADDSLOTSRANGE 0 200");
    let slots = node.reply_to("CLUSTER SLOTS").replace(&node.id(), "ID");
    assert_eq!(slots, "*2|*3|:0|:100|*4|$0||:7100|$40|ID|*0|*3|:101|:200|*4|$0||:7101|$40|ID|*0|");
    let shards = node.reply_to("CLUSTER SHARDS");
    assert!(shards.starts_with("*2|*4|$5|slots|*2|:0|:100|"));
    assert!(shards.contains("|$4|port|:7100|") && shards.contains("|$4|port|:7101|"));
    assert!(node.text_of("CLUSTER NODES").contains(" :7000@17000 myself,master - 0 0 0 connected 0-200"));
}

#[test]
fn core_ports_match_transport_unless_remapped() {
    for (announce_port, tls, reported) in [(0, true, 8101), (7000, false, 7101), (30_000, false, 30_000)] {
        let mut node = Node::with(Options { announce_port, tls_core_port_base: Some(8100), ..core_ports() });
        node.facts.tls = tls;
        node.reply_to("CLUSTER ADDSLOTS 128");
        assert!(node.reply_to("CLUSTER SLOTS").contains(&format!("|:{reported}|")));
        assert_eq!(
            node.cluster.topology().myself().redirection(slot(128), Transport { tls, ipv6: false }),
            format!("128 :{reported}")
        );
    }
}

#[test]
fn slotless_shard_reports_canonical_port() {
    let mut node = Node::with(core_ports());
    assert!(node.reply_to("CLUSTER SHARDS").starts_with("*1|*4|$5|slots|*0|$5|nodes|*1|"));
    assert!(node.reply_to("CLUSTER SHARDS").contains("|$4|port|:7000|"));
}

#[test]
fn reported_ports_match_client_transport() {
    let mut node = Node::with(Options { tls_port: 8000, tls_cluster: true, ..core_ports() });
    node.reply_to("CLUSTER ADDSLOTSRANGE 0 16383");
    assert!(node.cluster.nodes_conf().contains(" :8000@18000 myself"));
    assert!(node.text_of("CLUSTER NODES").contains(" :7000@18000 myself"));
    assert!(node.reply_to("CLUSTER SLOTS").contains(":127|*4|$0||:7100|"));
    assert!(node.reply_to("CLUSTER SHARDS").contains("|$4|port|:7100|$8|tls-port|:8000|"));
    node.facts.tls = true;
    assert!(node.text_of("CLUSTER NODES").contains(" :8000@18000 myself"));
    assert!(node.reply_to("CLUSTER SLOTS").starts_with("*1|*3|:0|:16383|*4|$0||:8000|"));
    assert!(node.reply_to("CLUSTER SHARDS").contains("|$4|port|:7000|$8|tls-port|:8000|"));
    let me = node.cluster.topology().myself().clone();
    assert_eq!((me.endpoint_for(true), me.endpoint_for(false)), (":8000", ":7000"));
}

/// Returns the slots covered by a CLUSTER SLOTS reply, reading each pair of adjacent integers as a range.
fn slots_in(reply: &str) -> Vec<bool> {
    let mut covered = vec![false; 16384];
    let tokens: Vec<&str> = reply.split('|').collect();
    for pair in tokens.windows(2) {
        if let (Some(Ok(start)), Some(Ok(end))) = (number(pair[0]), number(pair[1])) {
            covered[start..=end].fill(true);
        }
    }
    covered
}

fn number(token: &str) -> Option<Result<usize, std::num::ParseIntError>> {
    token.strip_prefix(':').map(str::parse)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]
    #[test]
    fn slots_shards_and_nodes_always_agree(numbers in prop::collection::btree_set(0u16..16384, 1..40), cores: bool) {
        let mut node = Node::with(if cores { core_ports() } else { Options::default() });
        let mut owned = vec![false; 16384];
        let listed: Vec<String> = numbers.iter().map(u16::to_string).collect();
        node.reply_to(&format!("CLUSTER ADDSLOTS {}", listed.join(" ")));
        numbers.into_iter().for_each(|number| owned[usize::from(number)] = true);
        prop_assert_eq!(&slots_in(&node.reply_to("CLUSTER SLOTS")), &owned);
        // A shard's ranges form one flat list, so `slots_in` would mistake the gaps between them for ranges.
        let shards = node.reply_to("CLUSTER SHARDS");
        let reported: usize = shards.split("|slots|").skip(1).map(|shard| {
            let numbers: Vec<usize> = shard.split('|').skip(1).map_while(number).filter_map(Result::ok).collect();
            numbers.chunks(2).map(|pair| owned[pair[0]..=pair[1]].iter().filter(|owned| **owned).count()).sum::<usize>()
        }).sum();
        prop_assert_eq!(reported, owned.iter().filter(|owned| **owned).count());
        let line = node.text_of("CLUSTER NODES");
        let on_line: usize = line.split(" connected").nth(1).unwrap().split_ascii_whitespace().map(|range| {
            let (start, end) = range.trim_end_matches('\n').split_once('-').unwrap_or((range, range));
            end.parse::<usize>().unwrap() - start.parse::<usize>().unwrap() + 1
        }).sum();
        prop_assert_eq!(on_line, reported);
    }
}
