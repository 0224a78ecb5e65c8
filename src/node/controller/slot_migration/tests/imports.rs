//! The target's side, one condition at a time. Slot 3300, which has the key `b`, moves from node `a` to node `b`.

use super::super::durability::Copies;
use super::*;
use crate::aof::directory::Directory;
use crate::aof::writer::LogWriter;
use coreslot_base::ids::Db;
use coreslot_base::limits::{LINK_INPUT, PIECES_UNDER_WAY};
use coreslot_cluster::migration::handover::LEASE_MS;
use coreslot_contract::ack_policy::Shortfall;
use coreslot_cores::commit::GroupCommit;
use coreslot_replication::apply_queue::QueuedFrame;
use coreslot_replication::framer::Framer;

struct Receiver {
    imports: Imports,
    router: Arc<Router>,
    cluster: Cluster,
    cores: FanOut<Then>,
    out: Outgoing,
}

impl Receiver {
    fn at(stage: Stage) -> Receiver {
        let job = Job { slots: slots(&[3300]).into(), ..job(false) };
        let router = import::state::router(registry(), OwnerMap::even(1), job.slots.clone());
        let mut imports = Imports::default();
        imports.add(job, Some((LinkId(1), router.clone())));
        imports.get(1).unwrap().enter(stage);
        Receiver { imports, router, cluster: starting(b'b'), cores: FanOut::new(1), out: Outgoing::default() }
    }

    fn import(&mut self) -> &mut Import {
        self.imports.get(1).unwrap()
    }

    /// Returns the stage afterwards, unless the import has ended.
    fn poll(&mut self) -> Option<Stage> {
        self.imports.poll(&self.cluster, &mut self.cores, &mut self.out);
        self.imports.get(1).map(|import| import.stage())
    }

    fn receive(&mut self, line: &str) -> Option<Stage> {
        let mut framer = Framer::new(Db(0));
        framer.input().extend(encode(&words(line)));
        let frame = framer.next_frame().map(|frame| QueuedFrame::new(frame, &self.router));
        self.import().receive(frame);
        self.poll()
    }

    fn finish_deletion(&mut self) -> Option<Stage> {
        self.imports.lost.batch_done(false, &mut self.cores, &mut self.out);
        self.poll()
    }

    fn tick(&mut self, now: u64) -> Option<&'static str> {
        self.imports.get(1).unwrap().tick(now, 500, false, &mut self.out)
    }
}

#[test]
fn an_import_starts_when_the_node_has_joined_and_the_slots_are_empty() {
    let it = &mut Receiver::at(Stage::Preparing);
    assert_eq!(it.receive("CLUSTER SYNCSLOTS ACK"), Some(Stage::Preparing));
    it.cluster = running(b'b');
    it.imports.prepare(1, false, &mut it.cores, &mut it.out);
    assert_eq!(it.poll(), Some(Stage::Preparing));
    assert_eq!([it.finish_deletion(), it.poll()], [Some(Stage::ReceivingSnapshot); 2]);
}

#[test]
fn only_keyed_commands_on_the_slots_are_imported() {
    let valid = ["SET b 1", "DEL b {b}1", "CLUSTER SYNCSLOTS ACK"];
    let keys = ["SET a 1", "DEL a a", "DEL b a", "SET b", "SPUBLISH b 1", "SORT b BY w*"];
    let controls = ["OTHER SYNCSLOTS ACK", "CLUSTER OTHER ACK", "CLUSTER SYNCSLOTS ACK 1"];
    for line in valid.iter().chain(&keys).chain(&controls) {
        let stage = Receiver::at(Stage::ReceivingSnapshot).receive(line);
        assert_eq!(stage == Some(Stage::ReceivingSnapshot), valid.contains(line), "{line}");
    }
}

#[test]
fn control_messages_and_the_cleanup_wait_for_commands_in_flight() {
    let it = &mut Receiver::at(Stage::ReceivingSnapshot);
    it.receive("SET b 1");
    assert_eq!(it.receive("CLUSTER SYNCSLOTS SNAPSHOT-EOF"), Some(Stage::ReceivingSnapshot));
    it.imports.fail(1, "fu\nll", &mut it.cores, &mut it.out);
    assert_eq!(sent(&mut it.out), "*1\r\n$9\r\n-ERR full\r\n");
    assert!(it.poll().is_some() && !it.imports.lost.overlaps(&slots(&[3300])));
    it.import().windows().complete(2 | FOR_SLOTS);
    assert_eq!([it.poll(), it.finish_deletion()], [Some(Stage::CleaningUp), None]);
}

#[test]
fn backpressure_reaches_the_source_and_is_not_its_fault() {
    let it = &mut Receiver::at(Stage::WaitingForAck);
    it.imports.set_throttled(true);
    it.receive(&format!("SET b {}", "x".repeat(LINK_INPUT)));
    assert_eq!((10..20).find_map(|tick| it.tick(tick * 100)), None);
    assert_eq!(sent(&mut it.out), "<pause>");
    it.imports.set_throttled(false);
    (0..PIECES_UNDER_WAY).for_each(|_| _ = it.receive("SET b 1"));
    assert_eq!(it.import().windows().count(), PIECES_UNDER_WAY);
}

#[test]
fn each_barrier_leads_to_the_next_request() {
    let it = &mut Receiver::at(Stage::Syncing);
    it.imports.request_pauses(None, &mut it.out);
    assert!(it.imports.on_durable(1, &mut it.cores, &mut it.out));
    it.imports.request_pauses(None, &mut it.out);
    assert_eq!(it.receive("CLUSTER SYNCSLOTS PAUSED"), Some(Stage::Syncing));
    assert!(!it.imports.on_durable(1, &mut it.cores, &mut it.out));
    assert!(matches!(it.out.messages[..], [(_, Message::Ask(_, Query::Store(StoreQuery::HideSlots(None))))]));
    assert!(it.imports.numbers(|import| !import.is_revealed()).is_empty());
}

#[test]
fn only_a_barrier_fails_for_missing_replicas() {
    for (stage, lacks_replicas, culprit) in
        [(Stage::Syncing, true, "replicas"), (Stage::Syncing, false, "source"), (Stage::Revealing, true, "source")]
    {
        let it = &mut Receiver::at(stage);
        it.import().set_lacks_replicas(lacks_replicas);
        assert!((10..20).find_map(|tick| it.tick(tick * 100)).unwrap().contains(culprit));
        assert_eq!(sent(&mut it.out).matches("ACK").count(), 1);
    }
    assert_eq!(Receiver::at(Stage::CleaningUp).tick(0), None);
}

#[test]
fn a_claim_waits_for_replicas_only_within_the_lease() {
    let it = &mut Receiver::at(Stage::Requested);
    assert!(it.tick(LEASE_MS + 1).is_some() && sent(&mut it.out).is_empty());
    let asked = 6000;
    it.imports.get(1).unwrap().request_failover(asked, &mut it.out);
    assert_eq!(it.tick(asked), None);
    assert!(it.import().claim(&mut starting(b'b'), at(asked)).is_err());
    let cluster = &mut running(b'b');
    assert!(matches!(it.import().claim(cluster, at(asked)), Ok(None)));
    assert!(it.import().claim(cluster, at(asked + LEASE_MS / 2)).is_err());
    assert!(it.import().claim(cluster, at(asked + LEASE_MS + 1)).unwrap_err().contains("expired"));
}

#[test]
fn a_restarted_primary_deletes_only_interrupted_imports_of_foreign_slots() {
    let dir = tempfile::tempdir().unwrap();
    let config = config(&format!("cluster-config-file {}/nodes.conf", dir.path().display()));
    let names = crate::aof::directory::Names { dir: dir.path().into(), folder: "logs".into(), file: "a".into() };
    let commit = GroupCommit::new(coreslot_cores::wake::waker().unwrap().0);
    let aof = AofState::new(LogWriter::start(Directory::open(names).unwrap(), commit).unwrap(), Arc::default());
    Imports::default().write_file(&config, &aof).unwrap();
    for (me, deleted) in [(b'c', slots(&[])), (b'b', slots(&[1]))] {
        let mut imports = Imports::default();
        let mut populated = Vec::from_iter(slots(&[1, 2, 10000]).iter());
        let out = &mut Outgoing::default();
        imports.recover(&mut populated, &slots(&[1, 10000]), &starting(me), String::new, &mut FanOut::new(1), out);
        imports.tick(&config, &aof, true, out);
        assert_eq!(populated.len(), 3 - deleted.len());
        assert_eq!(interrupted_imports(&config, None), Ok(deleted));
    }
    let mut migrations = SlotMigrations { arrived: [job(false)].into(), ..Default::default() };
    migrations.complete_import(&config, &aof);
    assert_eq!((migrations.stats().slots_imported, interrupted_imports(&config, None)), (3, Ok(slots(&[]))));
}

#[test]
fn deletions_wait_for_a_load_unless_the_slot_returns() {
    let mut topology = starting(b'b').topology();
    topology.importing.push((Slot::new(1).unwrap(), 0));
    for (slot, is_replica, batches) in [(0, false, 0), (1, false, 1), (10000, false, 1), (1, true, 0)] {
        let Receiver { imports: Imports { lost, .. }, cores, out, .. } = &mut Receiver::at(Stage::Arriving);
        lost.resume(false, cores, out);
        lost.suspend();
        lost.delete(&[Slot::new(slot).unwrap()], is_replica, cores, out);
        lost.flush_for(&topology, is_replica, cores, out);
        assert_eq!(out.messages.len(), batches);
    }
}

#[test]
fn a_barrier_needs_each_kind_of_copy() {
    let enough = Copies { required: 1, required_disks: 2, connected: 2, acked: 2, eligible: 1, disks: 1 };
    assert_eq!(enough.check(), Ok(()));
    assert_eq!(Copies { eligible: 0, ..enough }.check(), Err(Shortfall::Replicas(0, 1)));
    assert_eq!(Copies { acked: 1, ..enough }.check(), Err(Shortfall::Replicas(1, 2)));
    assert_eq!(Copies { disks: 0, ..enough }.check(), Err(Shortfall::ReplicaDisks(0, 2)));
}
