//! One condition at a time, on the nodes of [`view_of`]: A, B and C own slots 0, 1 and 2, and D and E replicate A.

use super::*;
use crate::command::{Facts, confirmation_timeout_ms};
use crate::nodes::Link;
use crate::testing::{at, view_of};
use Direction::{Importing, Migrating};
use coreslot_contract::topology::NodeFlags;
use coreslot_resp::{Proto, Reply};
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::SeedableRng;
use std::assert_matches;

const A: NodeIx = NodeIx(0);
const B: NodeIx = NodeIx(1);
const C: NodeIx = NodeIx(2);
const D: NodeIx = NodeIx(3);
const E: NodeIx = NodeIx(4);

/// A time after the delays that follow a start.
const LATER: Now = Now { unix_ms: 60_000, mono_ms: 60_000 };

type Change = fn(&mut Cluster);

pub fn slot(number: u16) -> Slot {
    Slot::new(number).unwrap()
}

pub fn id(node: u16) -> NodeId {
    NodeId::parse(&[b'a' + node as u8; 40]).unwrap()
}

pub fn cluster_of(me: u16) -> Cluster {
    let mut cluster = Cluster::assemble(view_of(me), Xoshiro256PlusPlus::seed_from_u64(1)).unwrap();
    (0..5).for_each(|node| cluster.view.nodes[NodeIx(node)].ip = "10.0.0.1".into());
    cluster.settle(at(0));
    cluster
}

fn only(number: u16) -> SlotSet {
    [slot(number)].into_iter().collect()
}

/// Returns a node that has a link to each peer, and whose replicas confirm everything.
fn ready(me: NodeIx) -> Cluster {
    let mut cluster = cluster_of(me.0);
    for peer in cluster.view.peers() {
        let node = &mut cluster.view.nodes[peer];
        node.confirmed = crate::nodes::Confirmed { version: u64::MAX, epoch: u64::MAX };
        node.link = Some(Link::new(LinkId(peer.0.into()), at(0)));
    }
    cluster
}

fn header_of(node: NodeIx, claimed: &[u16]) -> Header {
    let slots = Box::new(bits_of(claimed.iter().copied().map(slot)));
    Header { slots, ..view_of(node.0).packet(Body::OpenSlotsKnown).header }
}

/// Takes the links on which packets were sent.
fn sent(view: &mut View) -> Vec<u64> {
    let actions = view.pending.drain(None).into_iter();
    actions.filter_map(|action| if let Action::Send(link, _) = action { Some(link.0) } else { None }).collect()
}

fn set_slot(cluster: &mut Cluster, line: &str, keys_in_slot: u64) -> Result<Vec<Action>, Error> {
    let expand = |word: &str| if ["a", "b", "c", "d"].contains(&word) { word.repeat(40) } else { word.into() };
    let words = Vec::from_iter(["CLUSTER", "SETSLOT"].into_iter().chain(line.split(' ')).map(expand));
    let args = Vec::from_iter(words.iter().map(String::as_bytes));
    let facts = Facts { keys_in_slot, ..Facts::default() };
    cluster.command(&args, LATER, facts, &mut Reply::new(&mut Vec::new(), Proto::Resp2))
}

/// Checks that `step` succeeds on node A, but not after any one of the `obstacles`.
#[track_caller]
fn needs(prepare: Change, step: fn(&mut Cluster) -> bool, obstacles: &[Change]) {
    for index in 0..=obstacles.len() {
        let cluster = &mut ready(A);
        prepare(cluster);
        obstacles.get(index).inspect(|obstacle| obstacle(cluster));
        assert_eq!(step(cluster), index == obstacles.len(), "obstacle {index}");
    }
}

fn offer(cluster: &mut Cluster) {
    cluster.migration.offer(&mut cluster.view, &only(0), id(1)).unwrap();
}

fn grant(cluster: &mut Cluster) {
    offer(cluster);
    cluster.grant(id(1), at(0)).unwrap();
}

fn demote(cluster: &mut Cluster) {
    cluster.view.myself_mut().mark_replica();
}

fn restart(cluster: &mut Cluster) {
    cluster.view.state = crate::state::State::starting();
}

#[test]
fn preconditions_of_an_offer() {
    needs(
        |_| (),
        |it| it.migration.offer(&mut it.view, &only(0), id(1)).is_ok(),
        &[
            offer,
            demote,
            |it| it.view.own.in_manual_failover = true,
            |it| it.view.nodes[B].mark_replica(),
            |it| it.view.nodes[B] = crate::nodes::Node::new(id(1), NodeFlags::PRIMARY),
            |it| it.view.slots.open(slot(0), Migrating, C),
        ],
    );
    let view = &mut ready(A).view;
    assert!(view.target_of(&only(0), id(0)).is_err());
    view.nodes[B] = crate::nodes::Node::new(id(1), NodeFlags::HANDSHAKE);
    assert!(view.target_of(&only(0), id(1)).unwrap_err().starts_with("Unknown node"));
}

#[test]
fn preconditions_of_a_grant() {
    needs(
        offer,
        |it| it.grant(id(1), at(0)).is_ok(),
        &[
            Cluster::save_failed,
            |it| it.view.own.in_manual_failover = true,
            |it| it.grant(id(1), at(0)).unwrap(),
            |it| it.migration.handover.offer(C, only(0), 0),
            |it| it.migration.node_forgotten(&mut it.view, B),
            |it| it.migration.redirect_open_slots(&mut it.view, B, C),
        ],
    );
}

#[test]
fn preconditions_of_a_claim() {
    needs(
        |_| (),
        |it| it.take(&only(1), id(1), LATER).is_ok(),
        &[
            demote,
            restart,
            |it| it.view.nodes[B].mark_failed(at(0)),
            |it| it.view.assign(slot(1), C),
            |it| it.view.slots.open(slot(1), Importing, B),
        ],
    );
}

#[test]
fn preconditions_of_a_new_epoch() {
    let unconfirmed: Change = |it| it.view.nodes[D].confirmed.epoch = 0;
    let prepare: Change = |it| {
        grant(it);
        it.view.raise_current_epoch(5);
        it.migration.redirect_open_slots(&mut it.view, B, C);
    };
    let supersede = |it: &mut Cluster| {
        it.migration.handover.supersede_old_target(&mut it.view, LATER);
        it.view.myself().config_epoch() > 5
    };
    needs(prepare, supersede, &[restart, unconfirmed]);
    let defend = |it: &mut Cluster| {
        arrivals::defend_arrivals(&mut it.view, LATER);
        it.view.pending.announce
    };
    needs(prepare, defend, &[restart, unconfirmed, demote, |it| it.view.take_next_epoch()]);
}

#[test]
fn only_a_valid_handover_is_resumed() {
    for (me, target, slots) in [(D, 1, only(0)), (A, 0, only(0)), (A, 1, SlotSet::default())] {
        let Cluster { view, migration, .. } = &mut ready(me);
        migration.resume_handover(view, id(target), slots, at(0));
        assert!(migration.handover.is_idle());
    }
}

#[test]
fn a_grant_covers_only_its_slots_and_target() {
    let cluster = &mut ready(A);
    offer(cluster);
    assert!(!cluster.migration.handover.is_handed_over(slot(0)));
    cluster.withdraw();
    grant(cluster);
    let Cluster { view, migration: Migration { handover, .. }, .. } = cluster;
    assert!(handover.is_granted(slot(0), B) && !handover.is_granted(slot(0), C) && !handover.is_granted(slot(1), B));
    assert_eq!(handover.held_slots().count(), 0);
    for (claimed, config_epoch, is_doubtful) in [(0, 0, true), (1, 0, false), (0, 1, false)] {
        let header = Header { config_epoch, ..header_of(B, &[claimed]) };
        assert_eq!(handover.may_predate_grant(view, B, &header), is_doubtful);
    }
    view.assign(slot(0), B);
    assert!(handover.handle(view, Event::OwnersChanged) && view.pending.urgent.is_some());
}

#[test]
fn timers_of_a_grant() {
    let cluster = &mut ready(A);
    grant(cluster);
    let Cluster { view, migration: Migration { handover, .. }, .. } = cluster;
    handover.tick(view, at(1));
    assert_eq!(handover.held_slots().count(), 0);
    assert_eq!([3000, 3001, 3500].map(|ms| handover.tick(view, at(ms))), [Some(B), None, Some(B)]);
    // A target that has become a replica cannot answer for its shard.
    view.nodes.set_replicaof(B, Some(C));
    assert!(handover.handle(view, Event::Replied(B)) && handover.is_granted(slot(0), C));
    handover.supersede_old_target(view, LATER);
    handover.tick(view, LATER);
    view.nodes.set_replicaof(C, Some(A));
    assert!(handover.handle(view, Event::Replied(C)) && !handover.is_handed_over(slot(0)));
    view.pending.outgoing.clear();
    [0, 1, 500].into_iter().for_each(|ms| _ = handover.tick(view, at(LATER.mono_ms + ms)));
    assert_matches!(view.pending.outgoing[..], [Action::HandedOver(1, false)]);
    assert_eq!([0, 1, 1].map(|number| handover.acknowledge(number)), [false, true, false]);
}

#[test]
fn strays_are_deleted_only_when_their_owner_confirms() {
    let is_deleted = |it: &mut Cluster| {
        it.migration.strays.owners_to_query(&it.view, at(0));
        it.migration.strays.owner_replied(&mut it.view, B);
        matches!(it.view.pending.outgoing[..], [Action::DropSlots(_)])
    };
    needs(
        |it| it.migration.strays.add(&mut it.view, vec![slot(1)]),
        is_deleted,
        &[
            demote,
            Cluster::save_failed,
            |it| it.view.slots.open(slot(1), Importing, B),
            |it| it.view.slots.set_claimed(slot(1), false),
        ],
    );
    let Cluster { view, migration: Migration { strays, .. }, .. } = &mut ready(A);
    strays.add(view, vec![slot(0), slot(1)]);
    assert_eq!([0, 1, 500].map(|ms| strays.owners_to_query(view, at(ms)).len()), [1, 0, 1]);
}

#[test]
fn a_replica_catches_up_only_on_slots_that_its_primary_claims() {
    let Cluster { view, migration: Migration { catch_up, .. }, .. } = &mut ready(D);
    view.replication.link_up = true;
    [0, 1].into_iter().for_each(|number| catch_up.add(slot(number)));
    catch_up.primary_reported(&header_of(A, &[]));
    assert!(catch_up.update(view) && catch_up.slots() == [slot(0)]);
    view.set_primary(D);
    view.slots.unassign(slot(0));
    assert!(catch_up.update(view));
}

/// Returns node B, which has imported slots 7 and 8 from A, and slot 9 from C.
fn with_arrivals() -> Cluster {
    let mut cluster = ready(B);
    for (number, source) in [(7, A), (8, A), (9, C)] {
        cluster.view.assign(slot(number), B);
        cluster.view.slots.arrive(slot(number), source);
    }
    cluster.view.take_next_epoch();
    cluster
}

fn sources(view: &View) -> Vec<NodeIx> {
    view.slots.arrivals().map(|(_, source)| source).collect()
}

#[test]
fn each_node_of_the_source_shard_releases_a_slot_in_turn() {
    let Cluster { view, bus, .. } = &mut with_arrivals();
    for (claimed, is_contested) in [(&[7, 8][..], false), (&[8], true)] {
        settle_arrivals(view, bus, A, &Header { config_epoch: 9, ..header_of(A, claimed) }, LATER);
        assert_eq!((view.pending.contested, sources(view)), (is_contested, vec![A, A, C]));
    }
    for (node, next) in [(A, &[D, A, C][..]), (D, &[E, A, C]), (E, &[A, C])] {
        settle_arrivals(view, bus, node, &header_of(node, &[8]), LATER);
        assert_eq!(sources(view), next);
    }
    assert_eq!(sent(view), [3, 3, 4, 4]);
    // A source that replicates this node repeats its claim, and its new siblings have nothing to release.
    [C, E].into_iter().for_each(|node| _ = view.nodes.set_replicaof(node, Some(B)));
    settle_arrivals(view, bus, C, &Header { config_epoch: 9, replicaof: Some(id(1)), ..header_of(C, &[9]) }, LATER);
    assert_eq!(sources(view), [A]);
}

#[test]
fn only_electable_replicas_must_release_a_slot() {
    let Cluster { view, bus, .. } = &mut with_arrivals();
    [C, D].into_iter().for_each(|node| _ = view.nodes[node].set_flag(NodeFlags::NO_FAILOVER, true));
    settle_arrivals(view, bus, A, &header_of(A, &[8]), LATER);
    assert_eq!(sources(view), [E, A, C]);
    view.slots.arrive(slot(8), D);
    query_sources(view, bus, LATER);
    assert_eq!(sources(view), [E, E, C]);
    redirect_arrivals(view, A, D);
    assert_eq!(sources(view), [D, D, C]);
    view.nodes.set_replicaof(A, Some(C));
    view.slots.arrive(slot(9), C);
    settle_arrivals(view, bus, C, &header_of(C, &[]), LATER);
    assert_eq!(sources(view), [D, D, A]);
}

#[test]
fn arrivals_are_announced_at_a_limited_rate_except_to_foreign_replicas() {
    let Cluster { view, bus, migration, .. } = &mut ready(A);
    [B, D].into_iter().for_each(|node| view.nodes[node].data_received = Some(at(0)));
    for (is_urgent, is_announced) in [(false, true), (false, false), (true, true)] {
        migration.announce_arrival(view, bus, is_urgent, LATER);
        assert_eq!(std::mem::take(&mut view.pending.announce), is_announced);
        assert_eq!(sent(view), [3]);
    }
}

#[test]
fn state_is_resent_only_to_replicas_that_can_still_confirm() {
    let prepare: Change = |it| {
        it.view.nodes[D].confirmed.version = 0;
        offer(it);
        it.migration.sync_if_changed(&mut it.view, &mut it.bus);
        assert_eq!(sent(&mut it.view), [3, 4]);
    };
    fn is_resent(it: &mut Cluster) -> bool {
        it.migration.sync_tick(&mut it.view, &mut it.bus, LATER);
        !sent(&mut it.view).is_empty()
    }
    needs(
        prepare,
        is_resent,
        &[
            |it| _ = is_resent(it),
            |it| it.view.nodes[D].confirmed.version = u64::MAX,
            |it| it.view.nodes[D].mark_failed(at(0)),
            |it| it.view.nodes[D].data_received = Some(at(0)),
        ],
    );
}

#[test]
fn a_new_link_and_a_withdrawn_offer_are_synchronized() {
    let cluster = &mut ready(A);
    cluster.view.pending.publish = true;
    cluster.migration.sync_if_changed(&mut cluster.view, &mut cluster.bus);
    assert_eq!(sent(&mut cluster.view), [3, 4]);
    offer(cluster);
    cluster.settle(LATER);
    cluster.withdraw();
    assert!(cluster.migration.sync.has_unsent_changes(&cluster.view));
}

#[test]
fn a_candidate_confirms_nothing_and_an_empty_primary_needs_no_confirmation() {
    let Cluster { view, bus, migration, .. } = &mut ready(D);
    view.own.is_candidate = true;
    migration.confirm_sync(view, bus, LinkId(0), &header_of(A, &[0]));
    assert!(sent(view).is_empty());
    let mut view = view_of(0);
    view.slots.unassign(slot(0));
    assert_eq!(view.check_confirmed(1, at(0)), Ok(()));
}

/// Returns node D, whose primary has reported these open slots.
fn heir(open: &[(u16, Direction, NodeIx)], offered: &[u16]) -> Cluster {
    let mut cluster = ready(D);
    let per_key =
        open.iter().map(|&(number, direction, other)| OpenSlot { slot: slot(number), direction, other: id(other.0) });
    let open = OpenSlots { per_key: per_key.collect(), offer: Some((id(1), header_of(A, offered).slots)) };
    cluster.migration.inherited.update(&mut cluster.view, open, &header_of(A, &[0]));
    cluster.migration.follow_stream(&cluster.view);
    cluster
}

fn promote(cluster: &mut Cluster) -> [Phase; 3] {
    cluster.view.set_primary(D);
    cluster.migration.inherit_slots(&mut cluster.view, A, LATER);
    [0, 1, 2].map(|number| cluster.view.slots.phase(slot(number), D))
}

#[test]
fn a_successor_resumes_only_moves_that_fit_the_slot_map() {
    let void = [(0, Importing, D), (0, Migrating, D), (1, Migrating, B), (1, Importing, A)];
    let cluster = &mut heir(&void, &[2]);
    assert_eq!(promote(cluster), [Phase::Owned, Phase::Remote(B), Phase::Remote(C)]);
    assert!(cluster.migration.handover.is_idle() && cluster.view.slots.all_open(Migrating).count() == 0);
    assert!(cluster.migration.knew_imports);
    let cluster = &mut heir(&[(1, Importing, B), (1, Importing, A), (2, Importing, B), (2, Importing, A)], &[]);
    assert!(cluster.migration.streamed.open_slots(id(0)).iter().all(|open| open.other == id(1)));
    assert_eq!(promote(cluster), [Phase::Owned, Phase::Arrived(B), Phase::Importing]);
}

#[test]
fn a_replica_knows_where_each_slot_moves() {
    let Cluster { view, migration: Migration { inherited, .. }, .. } =
        &mut heir(&[(5, Migrating, C), (1, Importing, B)], &[0]);
    let moves = [(0, B), (5, C), (0, C), (5, B)].map(|(number, to)| inherited.is_migrating_to(view, slot(number), to));
    assert_eq!(moves, [true, true, false, false]);
    assert!(inherited.imports_slots(view) && inherited.per_key_imports() == [slot(1)]);
    inherited.redirect(id(2), id(4));
    assert_eq!(inherited.exports(), [(slot(0), id(1)), (slot(5), id(4))].into());
    inherited.update(view, OpenSlots::default(), &header_of(A, &[]));
    assert_eq!(inherited.exports(), [(slot(0), id(1))].into());
    inherited.update(view, OpenSlots::default(), &header_of(A, &[0]));
    assert!(inherited.exports().is_empty());
    view.slots.open(slot(0), Migrating, C);
    assert!(inherited.is_migrating_to(view, slot(0), C));
}

#[test]
fn a_successor_leaves_only_slots_that_were_moving_and_are_disclaimed() {
    for (offered, is_claimed, is_taken) in [(0, false, false), (0, true, true), (7, false, true)] {
        let cluster = &mut heir(&[], &[offered]);
        cluster.migration.inherited.update(&mut cluster.view, OpenSlots::default(), &header_of(A, &[]));
        cluster.view.slots.set_claimed(slot(0), is_claimed);
        assert_eq!(promote(cluster)[0] == Phase::Owned, is_taken);
    }
}

#[test]
fn a_new_peer_is_saved() {
    let Cluster { view, migration, .. } = &mut with_arrivals();
    view.pending.save = false;
    migration.redirect_open_slots(view, A, D);
    assert!(view.pending.save);
}

#[test]
fn each_setslot_step_waits_for_as_much_of_the_disk_as_it_needs() {
    let steps = ["1 IMPORTING b", "1 NODE a", "0 MIGRATING b", "0 NODE b", "2 NODE b"];
    for (is_wanted, replicated, expected) in [(false, B, "wwww-"), (true, B, "wffw-"), (false, A, "fffw-")] {
        let cluster = &mut ready(A);
        [D, E].into_iter().for_each(|node| _ = cluster.view.nodes.set_replicaof(node, Some(replicated)));
        cluster.view.take_next_epoch();
        cluster.settle(LATER);
        cluster.fsync_slot_moves(is_wanted);
        let wait = |action: &Action| match action {
            Action::SaveConfig => Some('f'),
            Action::WriteConfig => Some('w'),
            _ => None,
        };
        let waits = steps.map(|step| set_slot(cluster, step, 0).unwrap().iter().find_map(wait).unwrap_or('-'));
        assert_eq!(String::from_iter(waits), expected);
    }
}

#[test]
fn setslot_ends_an_arrival_only_if_its_source_is_unreachable() {
    let cluster = &mut with_arrivals();
    cluster.view.nodes[C].link = None;
    ["7 NODE b", "8 STABLE TIMEOUT 1", "9 STABLE"].iter().for_each(|step| _ = set_slot(cluster, step, 1).unwrap());
    assert_eq!(sources(&cluster.view), [A, A]);
}

#[test]
fn a_primary_follows_the_owner_of_its_last_slot_unless_it_imports() {
    let follows = |it: &mut Cluster| set_slot(it, "0 NODE b", 0).is_ok() && it.is_replica();
    needs(|_| (), follows, &[|it| it.view.slots.open(slot(2), Importing, C), |it| it.view.assign(slot(0), C)]);
    let cluster = &mut ready(A);
    ["1 IMPORTING b", "1 NODE c"].iter().for_each(|step| _ = set_slot(cluster, step, 1).unwrap());
    assert_eq!(cluster.view.slots.phase(slot(1), A), Phase::Importing);
    assert_eq!(set_slot(cluster, "1 STABLE TIMEOUT", 0).err(), Some(Error::new("ERR Missing timeout value")));
    let timeout = |name| confirmation_timeout_ms(&[b"cluster", name, b"1", b"stable", b"timeout", b"7"]);
    assert_eq!([timeout(b"setslot"), timeout(b"another")], [7, replica_sync::CONFIRMED_WITHIN_MS]);
}

#[test]
fn a_replica_that_cannot_be_elected_needs_no_keys() {
    let cluster = &mut ready(A);
    cluster.view.nodes[D].dialect = crate::wire::Dialect::Valkey;
    cluster.view.nodes[E].data_received = Some(at(0));
    assert!(set_slot(cluster, "1 IMPORTING b", 0).is_err());
    cluster.view.nodes[D].set_flag(NodeFlags::NO_FAILOVER, true);
    assert!(set_slot(cluster, "1 IMPORTING b", 0).is_ok() && cluster.electable_replicas() == 1);
}

#[test]
fn setslot_checks_roles_owners_and_keys() {
    for (me, step) in [(D, "0 STABLE"), (A, "0 IMPORTING b"), (A, "1 MIGRATING c"), (A, "0 NODE b"), (A, "1 NODE d")] {
        assert!(set_slot(&mut ready(me), step, 1).is_err(), "{step}");
    }
    let cluster = &mut ready(A);
    for step in ["0 MIGRATING b", "0 NODE a", "1 IMPORTING b", "1 NODE a", "2 IMPORTING c", "2 NODE a"] {
        set_slot(cluster, step, 0).unwrap();
    }
    assert_eq!((cluster.view.slots.phase(slot(0), A), sources(&cluster.view)), (Phase::Owned, vec![B, C]));
    assert!(cluster.migration.announcements.due_at().is_some(), "a claim in the same epoch is not urgent");
}

#[test]
fn a_lost_slot_voids_an_offer_and_a_silent_target_is_queried() {
    let cluster = &mut ready(A);
    offer(cluster);
    cluster.view.assign(slot(0), C);
    assert!(cluster.migration.handover.handle(&mut cluster.view, Event::OwnersChanged));
    let cluster = &mut ready(A);
    grant(cluster);
    cluster.migration.handover_tick(&mut cluster.view, &mut cluster.bus, LATER);
    assert_eq!(sent(&mut cluster.view), [1]);
}
