//! Tests of Redis's routing rules for slots of other nodes, open slots, and a cluster that is down.

use super::*;
use coreslot_contract::topology::{DownReason, NO_NODE, NodeFlags, NodeId, NodeView};

const PLAIN: Transport = Transport { tls: false, ipv6: false };
const TLS: Transport = Transport { tls: true, ..PLAIN };
const WRITE: SlotAccess = SlotAccess {
    write: true,
    readonly: false,
    asking: false,
    channels: false,
    migrates: false,
    transport: PLAIN,
    no_touch: false,
};
const READ: SlotAccess = SlotAccess { write: false, ..WRITE };
const CHANNELS: SlotAccess = SlotAccess { channels: true, ..READ };

fn slot(number: u16) -> Slot {
    Slot::new(number).unwrap()
}

fn node(letter: u8, port: u16) -> NodeView {
    NodeView {
        id: NodeId::parse(&[letter; 40]).unwrap(),
        ip: "h".into(),
        hostname: "".into(),
        port,
        bus_port: port + 10000,
        flags: NodeFlags::PRIMARY,
        replicaof: NO_NODE,
        config_epoch: 0,
        endpoint: format!("h:{port}").into(),
        plain_endpoint: None,
        ipv6_host: None,
        core_ports: Default::default(),
        layout: Default::default(),
        zone: 0,
        is_foreign: false,
    }
}

/// Returns a topology in which this node owns slots 0 to 9, and another node owns 10 to 19. This node is migrating slot 1 and
/// importing slot 11.
fn topology() -> Topology {
    let mut owners = Box::new([NO_NODE; SLOTS]);
    owners[..10].fill(0);
    owners[10..20].fill(1);
    Topology {
        me: 0,
        nodes: vec![node(b'a', 1), node(b'b', 2)],
        owners,
        migrating: vec![(slot(1), 1)],
        importing: vec![(slot(11), 1)],
        down: None,
        foreign_nodes: 0,
        visible_imports: None,
        unsynced: Vec::new(),
    }
}

fn settings() -> Settings {
    Settings { cluster_enabled: true, ..Settings::default() }
}

fn served(
    settings: &Settings,
    topology: &Topology,
    number: u16,
    slot_access: SlotAccess,
) -> Result<SlotService, String> {
    let routes = Routes::new(settings, topology, OwnerMap::even(1));
    routes.service(slot(number), slot_access, topology).map_err(|error| error.to_string())
}

#[test]
fn only_the_owner_serves_a_slot() {
    let topology = topology();
    let of = |number, slot_access| served(&settings(), &topology, number, slot_access);
    assert_eq!(of(0, WRITE), Ok(SlotService::Full));
    assert_eq!(of(10, READ), Err("MOVED 10 h:2".into()));
    assert_eq!(of(30, READ), Err("CLUSTERDOWN Hash slot not served".into()));
}

#[test]
fn redirect_matches_client_transport() {
    let mut topology = topology();
    topology.nodes[1].plain_endpoint = Some("h:102".into());
    let of = |number, slot_access| served(&settings(), &topology, number, slot_access);
    assert_eq!(of(10, READ), Err("MOVED 10 h:102".into()));
    assert_eq!(of(10, SlotAccess { transport: TLS, ..READ }), Err("MOVED 10 h:2".into()));
    assert_eq!(of(1, SlotAccess { transport: TLS, ..READ }), Ok(SlotService::Migrating { transport: TLS }));
}

#[test]
fn an_open_slot_depends_on_the_keys() {
    let topology = topology();
    let of = |number, slot_access| served(&settings(), &topology, number, slot_access);
    assert_eq!(of(1, WRITE), Ok(SlotService::Migrating { transport: PLAIN }));
    assert_eq!(of(11, WRITE), Err("MOVED 11 h:2".into()));
    assert_eq!(of(11, SlotAccess { asking: true, ..WRITE }), Ok(SlotService::Importing));
    assert_eq!(of(10, SlotAccess { asking: true, ..WRITE }), Err("MOVED 10 h:2".into()));
    assert_eq!(of(1, SlotAccess { migrates: true, ..WRITE }), Ok(SlotService::Full));
    assert_eq!(of(11, SlotAccess { migrates: true, ..WRITE }), Ok(SlotService::Full));
    assert_eq!(of(1, CHANNELS), Ok(SlotService::Full), "channels are served until the slot has migrated");
    assert_eq!(Routes::new(&settings(), &topology, OwnerMap::even(1)).core(slot(1)), None);
}

#[test]
fn replica_serves_readonly_clients() {
    let mut topology = topology();
    topology.nodes[0].replicaof = 1;
    topology.owners[..10].fill(NO_NODE);
    let of = |number, slot_access| served(&settings(), &topology, number, slot_access);
    assert_eq!(of(12, READ), Err("MOVED 12 h:2".into()));
    assert_eq!(of(12, SlotAccess { readonly: true, ..READ }), Ok(SlotService::Full));
    assert_eq!(of(12, SlotAccess { readonly: true, ..WRITE }), Err("MOVED 12 h:2".into()));
    assert_eq!(of(12, CHANNELS), Ok(SlotService::Full));
    let lagging = Topology { unsynced: vec![Slot::new(12).unwrap()], ..topology };
    let of = |slot_access| served(&settings(), &lagging, 12, slot_access);
    assert_eq!(of(SlotAccess { readonly: true, ..READ }), Err("MOVED 12 h:2".into()));
    assert_eq!(of(CHANNELS), Ok(SlotService::Full));
}

#[test]
fn a_cluster_that_is_down_serves_what_the_settings_allow() {
    let topology = Topology { down: Some(DownReason::Minority), ..topology() };
    let of = |settings: &Settings, number, slot_access| served(settings, &topology, number, slot_access);
    let strict = settings();
    assert_eq!(of(&strict, 0, READ), Err("CLUSTERDOWN The cluster is down".into()));
    assert_eq!(of(&strict, 0, CHANNELS), Ok(SlotService::Full));
    let reads =
        Settings { cluster_allow_reads_when_down: true, cluster_allow_pubsubshard_when_down: false, ..settings() };
    assert_eq!(of(&reads, 0, READ), Ok(SlotService::Full));
    assert_eq!(of(&reads, 10, READ), Err("MOVED 10 h:2".into()));
    let refusal = "CLUSTERDOWN The cluster is down and only accepts read commands";
    assert_eq!(of(&reads, 0, WRITE), Err(refusal.into()));
    assert_eq!(of(&reads, 0, CHANNELS), Err("CLUSTERDOWN The cluster is down".into()));
}

#[test]
fn unassigned_slot_precedes_crossslot() {
    let topology = topology();
    let routes = Routes::new(&settings(), &topology, OwnerMap::even(1));
    let refused = |keys: &[&[u8]]| routes.one_slot(keys, READ, &topology).unwrap_err().to_string();
    assert_eq!(refused(&[b"a", b"b"]), "CLUSTERDOWN Hash slot not served");
    let mut all = topology.clone();
    all.owners.fill(0);
    let refusal = routes.one_slot(&[b"a", b"b"], READ, &all).unwrap_err().to_string();
    assert!(refusal.starts_with("CROSSSLOT"), "{refusal}");
}
