//! How migrations interact with role changes, pauses, replicas and the disk.

pub(super) mod fixture;

use super::super::durability::Waiter;
use super::super::export::Stage as ExportStage;
use super::*;
use crate::aof::writer::Event;
use crate::controller::loading::state::Reload;
use crate::controller::loading::state::Startup;
use crate::controller::pause::INDEFINITELY;
use crate::controller::rdb::state::Purpose;
use crate::controller::shutdown::state::ShutdownOptions;
use crate::controller::{Controller, Holder, Requester};
use coreslot_base::ids::{ClientId, CoreId, QueryId};
use coreslot_contract::ack_policy::Shortfall;
use coreslot_cores::bus::driver::ControlPlane;
use coreslot_plane::message::replication::ReplicaHandoff;
use coreslot_plane::message::{Notice, ThreadId};
use fixture::{Node, pong, wait_until};

const CLIENT: Requester = Requester { core: ThreadId(0), id: QueryId(1) };
const PROMOTE: &str = "CLUSTER FAILOVER TAKEOVER";

/// Returns primary `a` after its startup delay.
fn serving(directives: &str) -> Node {
    let mut node = Node::new(b'a', directives);
    *node.cluster() = running(b'a');
    node
}

#[test]
fn a_suspended_primary_confirms_no_restore() {
    for (is_suspended, expected) in [(false, Some(Ok(()))), (true, None)] {
        let mut node = serving("");
        if is_suspended {
            node.cluster().was_stopped(at(60_000));
        }
        node.restore();
        assert_eq!(node.confirmation(), expected);
    }
}

#[test]
fn deletions_are_confirmed_in_the_background_while_a_slot_migrates() {
    let mut node = serving("");
    let deletions = node.it.resizer.shared().deletions.clone();
    let barriers_after_tick = |node: &mut Node| {
        node.it.tick_migrations(&mut node.out);
        node.it.migrations.barriers.len()
    };
    let open = format!("CLUSTER SETSLOT 5 MIGRATING {}", id(b'b'));
    deletions.inherit();
    assert_eq!(barriers_after_tick(&mut node), 0);
    for (command, barriers) in [(&*open, 1), (&open, 1), ("CLUSTER SETSLOT 5 STABLE", 0), (&open, 1)] {
        node.plan(command);
        assert_eq!(barriers_after_tick(&mut node), barriers);
    }
    assert!(!deletions.are_confirmed());
    node.answer();
    assert!(deletions.are_confirmed());
    assert_eq!(barriers_after_tick(&mut node), 0);
}

#[test]
fn a_restore_waits_for_the_aof_only_if_that_is_fsynced() {
    for (policy, expected) in [("appendfsync no", Some(Ok(()))), ("appendfsync everysec", None)] {
        let mut node = serving(policy);
        node.open_aof();
        node.restore();
        assert_eq!(node.confirmation(), expected, "{policy}");
    }
}

#[test]
fn a_demoted_target_confirms_no_restore() {
    let mut node = Node::new(b'c', "ack-timeout 1");
    node.restore();
    wait_until(|| {
        node.tick();
        node.confirmation().is_some()
    });
    assert_eq!(node.confirmation(), Some(Err(Shortfall::Deposed)));
}

#[test]
fn a_restore_waits_for_the_lease_that_reads_need() {
    let mut node = serving("read-policy lease");
    node.restore();
    assert_eq!(node.confirmation(), None);
    assert_eq!(node.it.replication.log().take_requests().len(), 1);
}

/// Returns a target whose import waits for a replica to fsync up to offset 50, that replica's link, and the import's number.
fn awaiting_replica_disk(ack: Option<&str>) -> (Node, LinkId, u64) {
    let mut node = Node::new(b'b', "ack-policy replicas-disk 1");
    let link = node.add_replica();
    node.log_write("SET a 1");
    assert_eq!(node.it.replication.offset(), 50);
    ack.into_iter().for_each(|ack| node.ack(link, ack));
    let number = node.add_import(Stage::Syncing);
    node.it.begin_barrier(number, Waiter::Import, &mut node.out);
    node.answer();
    assert_eq!(node.import(number).stage(), Stage::Syncing);
    (node, link, number)
}

#[test]
fn the_fsync_of_a_replica_ends_the_barrier_at_once() {
    let (mut node, link, number) = awaiting_replica_disk(Some("50 FACK 0"));
    node.ack(link, "50 FACK 50");
    assert_eq!(node.import(number).stage(), Stage::PreparingClaim);
}

#[test]
fn an_import_outlasts_a_slow_replica_but_not_one_without_an_aof() {
    for (ack, fails) in [(None, false), (Some("0 FACK 0"), false), (Some("50"), true)] {
        let (mut node, _, number) = awaiting_replica_disk(ack);
        let import = node.import(number);
        let failure = (0..20).find_map(|tick| {
            import.receive(None);
            import.tick(tick * 100, 1000, false, &mut Outgoing::default())
        });
        assert_eq!(failure.is_some(), fails, "{ack:?}");
    }
}

#[test]
fn the_aof_lists_the_importing_slots() {
    let mut node = Node::new(b'b', "");
    node.open_aof();
    let number = node.add_import(Stage::Arriving);
    node.it.import_step(number, ImportStep::Begun, 0, &mut node.out);
    node.it.aof.flush();
    wait_until(|| matches!(node.it.aof.poll(&node.it.config), Some(Event::Flushed)));
    let path = node.it.config.dir().join("appendonlydir/appendonly.aof.1.incr.aof");
    assert!(std::fs::read_to_string(path).unwrap().contains("#IMPORTING:0-2\r\n"));
}

#[test]
fn a_target_that_has_lost_hidden_keys_does_not_ask_for_the_slots() {
    for flushed_cores in [0, 1] {
        let mut node = Node::new(b'b', "");
        let number = node.add_import(Stage::Revealing);
        node.it.import_step(number, ImportStep::Revealed, flushed_cores, &mut node.out);
        assert_eq!(sent(&mut node.out).contains("REQUEST-FAILOVER"), flushed_cores == 0);
    }
}

#[test]
fn a_load_or_a_disk_error_prevents_an_import() {
    let accepts = |mut node: Node| {
        let line = format!("CLUSTER SYNCSLOTS ESTABLISH SOURCE {0} NAME {0} SLOTSRANGE 0 2", id(b'a'));
        let mut handoff = ReplicaHandoff {
            id: ClientId(1),
            user: node.it.users.default_user().clone(),
            addr: String::new(),
            laddr: String::new(),
            replica_info: Default::default(),
            command: line.split(' ').map(Vec::from).collect(),
            input: Vec::new(),
            fd: None,
            tls: None,
        };
        node.it.accept_import(&mut handoff, &mut node.out).is_ok()
    };
    let [idle, mut reloading, mut full] = [(); 3].map(|()| Node::new(b'b', "save 3600 1"));
    reloading.it.begin_reload(Reload::Aof, CLIENT, &mut reloading.out).unwrap();
    full.it.rdb.begin(Purpose::Background, &mut full.it.cores, &mut full.out);
    full.it.end_save(Err("the disk is full".into()), &mut full.out);
    assert_eq!([idle, Node::loading(b'b', ""), reloading, full].map(accepts), [true, false, false, false]);
}

fn is_importing(node: &mut Node, slot: u16) -> bool {
    node.cluster().nodes_conf().contains(&format!("[{slot}-<-"))
}

#[test]
fn a_promoted_replica_resumes_the_imports_in_a_valkey_snapshot() {
    let (mut node, _) = Node::replicating();
    node.it.load_open_slots(&format!("7<{},", id(b'a')), &mut node.out);
    node.run(PROMOTE);
    assert!(is_importing(&mut node, 7));
}

#[test]
fn keys_of_an_atomic_import_are_not_taken_for_inherited_ones() {
    let mut node = Node::new(b'b', "");
    node.add_import(Stage::ReceivingSnapshot);
    node.it.delete_unowned_keys(slots(&[2, 3]).iter().collect(), &mut node.out);
    assert_eq!([2, 3].map(|slot| is_importing(&mut node, slot)), [false, true]);
}

fn looks_for_keys(node: &mut Node) -> bool {
    node.tick().iter().any(|query| matches!(query, Query::Store(StoreQuery::PopulatedSlots)))
}

/// Returns a promoted node that is still reading its former primary's stream from the link.
fn promoting() -> (Node, LinkId) {
    let (mut node, link) = Node::replicating();
    node.tick();
    node.run(PROMOTE);
    assert!(node.it.replication.is_leaving());
    (node, link)
}

#[test]
fn inherited_keys_are_sought_after_the_end_of_the_stream() {
    let (mut node, link) = promoting();
    assert!(!looks_for_keys(&mut node));
    node.it.stream_ended(link, "closed", &mut node.out);
    assert!(looks_for_keys(&mut node));
}

#[test]
fn inherited_keys_are_sought_once_even_if_no_tick_saw_the_replica() {
    let (mut node, link) = Node::replicating();
    node.run(PROMOTE);
    node.it.stream_ended(link, "closed", &mut node.out);
    assert!(looks_for_keys(&mut node));
    assert!(!looks_for_keys(&mut node));
}

#[test]
fn inherited_keys_are_sought_even_if_replication_never_began() {
    let mut node = Node::loading(b'c', "");
    assert!(!looks_for_keys(&mut node));
    node.plan(PROMOTE);
    assert!(looks_for_keys(&mut node));
}

#[test]
fn imports_stand_still_during_a_promotion() {
    let (mut node, link) = promoting();
    node.add_import(Stage::CleaningUp);
    node.tick();
    assert!(node.it.migrations.has_imports());
    node.it.stream_ended(link, "closed", &mut node.out);
    node.tick();
    assert!(!node.it.migrations.has_imports());
}

/// Returns `b` with a Valkey replica, to which it has streamed an open slot.
fn streaming() -> Node {
    let mut node = Node::new(b'b', "");
    node.hear(b'c', Some(b'b'), 10000..16384, now());
    node.add_replica();
    node.plan(&format!("CLUSTER SETSLOT 0 IMPORTING {}", id(b'a')));
    assert!(streams(&mut node, Controller::stream_open_slots));
    node
}

/// Returns whether `event` appends to the replication stream.
fn streams(node: &mut Node, event: impl FnOnce(&mut Controller)) -> bool {
    let before = node.it.replication.offset();
    event(&mut node.it);
    let has_grown = node.it.replication.offset() > before;
    if has_grown {
        // Postpone the timed repeats.
        node.cluster().take_streamed(at(u64::MAX / 2));
    }
    has_grown
}

#[test]
fn open_slots_are_repeated_for_a_new_replica_and_after_its_snapshot() {
    let node = &mut streaming();
    assert!(!streams(node, Controller::stream_open_slots));
    node.begin_full_sync();
    node.answer();
    assert!(streams(node, Controller::stream_open_slots));
    let number = node.it.replication.snapshot_number().unwrap();
    assert!(!streams(node, |it| it.repeat_open_slots(number + 1)));
    assert!(streams(node, |it| it.repeat_open_slots(number)));
}

#[test]
fn open_slots_do_not_move_a_paused_offset() {
    let node = &mut streaming();
    node.plan("CLUSTER SETSLOT 0 STABLE");
    for until in [INDEFINITELY, None] {
        node.it.pause.set(Holder::Failover, until, &mut node.it.cores, &mut node.out);
        assert_eq!(streams(node, Controller::stream_open_slots), until.is_none());
    }
}

#[test]
fn open_slots_do_not_enter_the_history_of_the_former_primary() {
    let (mut node, link) = promoting();
    node.hear(b'b', Some(b'c'), 10000..16384, now());
    node.plan(&format!("CLUSTER SETSLOT 0 IMPORTING {}", id(b'a')));
    assert!(!streams(&mut node, Controller::stream_open_slots));
    node.it.stream_ended(link, "closed", &mut node.out);
    assert!(streams(&mut node, Controller::stream_open_slots));
}

#[test]
fn setslot_is_fsynced_where_writes_are_durable() {
    for (directives, has_aof, expected) in [
        ("appendfsync always", true, true),
        ("ack-policy replicas 1", true, true),
        ("appendfsync always", false, false),
        ("appendfsync everysec", true, false),
    ] {
        let mut node = Node::new(b'a', directives);
        if has_aof {
            node.open_aof();
        }
        node.run(&format!("CLUSTER SETSLOT 0 MIGRATING {}", id(b'b')));
        let actions = node.plan(&format!("CLUSTER SETSLOT 1 MIGRATING {}", id(b'b')));
        assert_eq!(actions.iter().any(|it| matches!(it, Action::SaveConfig)), expected, "{directives}, {has_aof}");
    }
}

#[test]
fn an_export_takes_its_snapshot_once_the_cores_log_their_writes() {
    let mut node = Node::exporting(ExportStage::WaitingToSnapshot);
    node.it.with_replication(&mut node.out, |it| it.log_for_slots(true));
    assert_eq!(node.advance_export(), ExportStage::WaitingToSnapshot);
    node.answer();
    assert_eq!(node.advance_export(), ExportStage::Snapshotting);
}

#[test]
fn an_export_leaves_the_snapshot_to_a_save() {
    let mut node = Node::exporting(ExportStage::WaitingToSnapshot);
    node.it.rdb.enqueue(Purpose::Background);
    node.it.with_replication(&mut node.out, |it| it.log_for_slots(true));
    node.answer();
    assert_eq!(node.advance_export(), ExportStage::WaitingToSnapshot);
    node.it.rdb.dequeue();
    assert_eq!(node.advance_export(), ExportStage::Snapshotting);
}

#[test]
fn no_handover_starts_during_a_failover_or_a_shutdown() {
    let [mut idle, mut paused, mut stopping] = [ExportStage::WaitingToPause; 3].map(Node::exporting);
    paused.it.pause.set(Holder::Failover, INDEFINITELY, &mut paused.it.cores, &mut paused.out);
    stopping.it.shutdown.request(ShutdownOptions::new(true, |_| false), None, 0);
    assert_eq!(idle.advance_export(), ExportStage::Pausing);
    assert_eq!([paused.advance_export(), stopping.advance_export()], [ExportStage::WaitingToPause; 2]);
}

#[test]
fn a_demotion_fails_an_export_unless_it_has_granted_the_slots() {
    for (stage, failures) in [(ExportStage::Replicating, 1), (ExportStage::Granted, 0)] {
        let mut node = Node::exporting(stage);
        node.tick();
        assert_eq!(node.it.migrations.stats().failed, 0);
        node.hear(b'b', None, 0..16384, now());
        assert!(node.it.is_cluster_replica());
        node.tick();
        assert_eq!(node.it.migrations.stats().failed, failures);
    }
}

#[test]
fn the_outcome_of_an_earlier_grant_does_not_end_an_export() {
    let mut node = Node::exporting(ExportStage::Granted);
    node.it.handed_over(0, false, &mut node.out);
    assert!(node.it.migrations.has_granted());
    // A grant that is resumed after a restart has no export, so the first export is an unrelated one.
    node.it.migrations.exports[0] = exports::export_at(ExportStage::Replicating).0;
    node.cluster().take_back(at(now().mono_ms + 60_000)).unwrap();
    node.it.handed_over(1, false, &mut node.out);
    assert_eq!(node.it.migrations.stats().exports, 1);
}

#[test]
fn a_replaced_primary_exports_its_last_slots() {
    let mut node = Node::new(b'b', "");
    *node.cluster() = running(b'b');
    let mut claim = pong(b'c', None, 10001..16384);
    claim.header.config_epoch += 1;
    claim.header.extras = Some(Default::default());
    node.receive(claim, at(6000));
    // Let the rejoin delay pass.
    (60..115).for_each(|tick| _ = node.cluster().tick(at(tick * 100)));
    wait_until(|| now().mono_ms >= HEARTBEAT_MS);
    node.tick();
    let jobs = node.it.migrations.jobs().map(|job| (job.slots.to_string(), job.target));
    assert_eq!(Vec::from_iter(jobs), [("10000-10000".to_owned(), id(b'c'))]);
}
